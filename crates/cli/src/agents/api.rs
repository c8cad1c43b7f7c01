//! The node's API of agents as the commands call it, for one organization or for all of them.
//!
//! An administrator's key is valid for all organizations. If a request needs one and names none, it is repeated with
//! the remembered tenant, as other commands do. This file refuses to repeat a request for any other reason.

use bowline_client::{ApiError, Call, Client, Socket};
use bowline_types::{Code, TenantId};
use clap::Args;
use serde_json::Value;

use super::contents;
use super::units::text;
use crate::terminal::args::StreamArgs;
use crate::terminal::context::Context;
use crate::terminal::exit::Failure;
use crate::terminal::local::Remembered;

/// The beginning of every path.
const BASE: [&str; 2] = ["api", "v1"];

/// The header that names the organization of a request.
const ORGANIZATION: &str = "x-organization-id";

/// Entries of one page where a command needs a whole list.
pub(super) const PAGE: usize = 100;

/// The organization of the agents.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct OrganizationArgs {
    /// The organization; the key's own if left out, and the remembered one with an administrator's key
    #[arg(long, global = true, value_name = "UUID", env = "BOWLINE_ORGANIZATION")]
    pub(super) organization: Option<TenantId>,
}

/// The API of one node.
pub(super) struct Api<'c> {
    pub(super) context: &'c Context,
    client: Client,
    organization: Option<TenantId>,
}

impl<'c> Api<'c> {
    pub(super) fn new(context: &'c Context, args: OrganizationArgs) -> Result<Self, Failure> {
        Ok(Self { context, client: context.client()?, organization: args.organization })
    }

    /// Makes a call. With `--curl` it only prints the call, and there is no answer.
    pub(super) async fn text(&self, call: Call) -> Result<Option<String>, Failure> {
        let call = match self.organization {
            Some(organization) => call.header(ORGANIZATION, organization),
            None => call,
        };
        if self.context.prints(&self.client, &call) {
            return Ok(None);
        }
        match self.client.text(&call).await {
            Err(error) if lacks_organization(&error) => {
                let remembered = Remembered::load_or_create(self.context.data(), StreamArgs::default())?;
                let call = call.header(ORGANIZATION, remembered.tenant_id);
                Ok(Some(self.client.text(&call).await.map_err(refused)?))
            }
            answered => Ok(Some(answered.map_err(refused)?)),
        }
    }

    /// Opens the WebSocket with messages and agents' changes. Without an organization it has those of all that the key
    /// is valid for.
    pub(super) async fn follow(&self) -> Result<Socket, Failure> {
        let call = Call::get(&["ws"]);
        let call = match self.organization {
            Some(organization) => call.header(ORGANIZATION, organization),
            None => call,
        };
        self.client.socket(&call).await.map_err(refused)
    }

    /// The answer of a call; `null` if it has none.
    pub(super) async fn ask(&self, call: Call) -> Result<Value, Failure> {
        match self.text(call).await? {
            Some(text) if !text.trim().is_empty() => contents::parse(&text),
            _ => Ok(Value::Null),
        }
    }

    /// Every entry of a list, page after page.
    pub(super) async fn all(&self, call: &Call) -> Result<Vec<Value>, Failure> {
        let (mut entries, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let page = call.clone().query("limit", Some(PAGE)).query("cursor", cursor);
            let mut page = self.ask(page).await?;
            if let Some(Value::Array(found)) = page.get_mut("data").map(Value::take) {
                entries.extend(found);
            }
            cursor = match &page["next"] {
                Value::Null => return Ok(entries),
                next => Some(text(next)),
            };
        }
    }
}

/// A refusal about agents, with the next step.
fn refused(error: ApiError) -> Failure {
    let failure = Failure::from(error);
    let next = match failure.code.as_deref() {
        Some("AGENT_NOT_FOUND") => "`bowline agent list` shows the agents",
        Some("AGENT_STATE_CONFLICT") => "`bowline agent show NAME` tells an agent's state",
        Some("INVALID_WASM") => "`bowline agent create NAME` makes a folder with an agent that builds",
        Some("TOO_MANY_AGENTS") => {
            "delete agents, or raise agents.agents_max or agents.per_tenant_max in the node's settings"
        }
        _ => return failure,
    };
    failure.next(next)
}

/// Whether the node refused a call since its credential is for all organizations and the call names none.
fn lacks_organization(error: &ApiError) -> bool {
    let ApiError::Refused { code, .. } = error else { return false };
    code == Code::MissingRequiredField.as_str() && error.names_field(ORGANIZATION)
}

/// `GET` of a path below `/api/v1`.
pub(super) fn get(path: &[&str]) -> Call {
    Call::get(&[&BASE[..], path].concat())
}

/// `POST` to a path below `/api/v1`.
pub(super) fn post(path: &[&str], body: &Value) -> Result<Call, Failure> {
    Ok(Call::post(&[&BASE[..], path].concat(), body)?)
}

/// The entries of a list; none if it is none.
pub(super) fn entries(list: &Value) -> &[Value] {
    match list {
        Value::Array(entries) => entries,
        _ => &[],
    }
}
