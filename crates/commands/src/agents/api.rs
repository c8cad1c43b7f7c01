//! The client that commands use to call the node's agent API, for one organization or for all.
//!
//! An administrator's key is valid for all organizations. If a request requires an organization and specifies
//! none, it is retried with the saved one, as in other commands. Requests are never retried for any other
//! reason.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use bowline_agents::responses::HostedAgentResponse;
use bowline_client::{ApiError, Call, Client, Socket};
use bowline_coordinator::responses::ClusterStatusReport;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::local::SavedStreamDefaults;
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope, VerbatimJson};
use bowline_types::{Code, TenantId};
use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::contents;

/// The common prefix of API paths.
const API_PREFIX: [&str; 2] = ["api", "v1"];

/// The header that names the organization of a request.
const ORGANIZATION_HEADER: &str = "x-organization-id";

/// The page size used when a command fetches an entire list.
pub const PAGE_SIZE: usize = 100;

// The organization that owns the agents.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct OrganizationArgs {
    /// The organization [default: the API key's, or the saved one with an administrator's key]
    #[arg(long, global = true, value_name = "UUID", env = "BOWLINE_ORGANIZATION")]
    pub organization: Option<TenantId>,
}

/// A client for one node's agent API.
pub struct AgentApiClient<'c> {
    pub context: &'c CommandContext,
    client: Client,
    warnings: Mutex<BTreeSet<String>>,
    organization: Option<TenantId>,
}

impl<'c> AgentApiClient<'c> {
    pub fn new(context: &'c CommandContext, args: OrganizationArgs) -> Result<Self, CommandError> {
        Ok(Self {
            context,
            client: context.client()?,
            warnings: Mutex::default(),
            organization: args.organization,
        })
    }

    /// Sends a request and returns the response body. With `--curl`, only prints the request and returns
    /// `None`.
    pub async fn request_text(&self, call: Call) -> Result<Option<String>, CommandError> {
        let call = match self.organization {
            Some(organization) => call.header(ORGANIZATION_HEADER, organization),
            None => call,
        };
        if self.context.print_if_curl(&self.client, &call) {
            return Ok(None);
        }
        match self.send(&call).await {
            Err(error) if lacks_organization(&error) => {
                let call = call.header(ORGANIZATION_HEADER, self.default_organization().await?);
                Ok(Some(self.send(&call).await.map_err(to_failure)?))
            }
            result => Ok(Some(result.map_err(to_failure)?)),
        }
    }

    /// Sends a call, and warns once if its response is incomplete or stale.
    async fn send(&self, call: &Call) -> Result<String, ApiError> {
        let response = self.client.open(call).await?;
        if let Some(nodes) = response.header("bowline-silent-nodes") {
            self.warn(format!("no response from {}", nodes.replace(',', ", ")));
        }
        if response.header("bowline-stale").is_some() {
            self.warn("this node is outside the majority, so its data may be stale".to_owned());
        }
        response.text().await
    }

    /// Prints a warning, unless this command has printed it before.
    pub fn warn(&self, warning: String) {
        if self.warnings.lock().unwrap_or_else(PoisonError::into_inner).insert(warning.clone()) {
            output::print_message(&format!("warning: {warning}"));
        }
    }

    /// Returns the saved organization. On first use, saves the cluster's default so that all nodes show the
    /// same agents.
    pub async fn default_organization(&self) -> Result<TenantId, CommandError> {
        if let Some(remembered) = SavedStreamDefaults::load(self.context.data_folder())? {
            return Ok(remembered.tenant_id);
        }
        let tenant =
            match self.cluster_status().await {
                Ok(Some(status)) => Some(status.default_organization.ok_or_else(|| {
                    CommandError::negative_result("this node has not joined a cluster yet")
                })?),
                Err(failure) if failure.exit == CommandExitCode::Unreachable => return Err(failure),
                _ => None,
            };
        Ok(SavedStreamDefaults::load_or_create(
            self.context.data_folder(),
            StreamArgs { tenant, store: None },
        )?
        .tenant_id)
    }

    /// Returns the cluster's status, or `None` if the node is unclustered or its version does not support
    /// clusters.
    pub async fn cluster_status(&self) -> Result<Option<VerbatimJson<ClusterStatusReport>>, CommandError> {
        match self.client.text(&get(&["cluster"])).await {
            Err(ApiError::Refused { status: 404, .. }) => Ok(None),
            answer => Ok(response::data(&answer?)?),
        }
    }

    /// Opens the WebSocket that streams messages and agent changes. If no organization was specified, it
    /// covers every organization that the key is valid for.
    pub async fn open_event_socket(&self) -> Result<Socket, CommandError> {
        let call = Call::get(&["ws"]);
        let call = match self.organization {
            Some(organization) => call.header(ORGANIZATION_HEADER, organization),
            None => call,
        };
        self.client.socket(&call).await.map_err(to_failure)
    }

    /// Sends a request and deserializes the response. An empty body is treated as `null`.
    pub async fn request_json<T: DeserializeOwned>(&self, call: Call) -> Result<T, CommandError> {
        let text = self.request_text(call).await?.filter(|text| !text.trim().is_empty());
        contents::read(text.as_deref().unwrap_or("null"))
    }

    /// Fetches every page of an agent list.
    pub async fn list_all_agents(
        &self,
        call: &Call,
    ) -> Result<Vec<VerbatimJson<HostedAgentResponse>>, CommandError> {
        let mut entries = Vec::new();
        let mut cursor = None::<u64>;
        loop {
            let page = call.clone().query("limit", Some(PAGE_SIZE)).query("cursor", cursor);
            let page: ApiResponseEnvelope<Vec<VerbatimJson<HostedAgentResponse>>> =
                self.request_json(page).await?;
            entries.extend(page.data);
            cursor = page.next;
            if cursor.is_none() {
                return Ok(entries);
            }
        }
    }
}

/// Converts an API error into a failure, adding a suggested next step for agent errors.
fn to_failure(error: ApiError) -> CommandError {
    if error.advice().is_some() {
        return error.into();
    }
    let failure = CommandError::from(error);
    let next = match failure.code.as_deref() {
        Some("OUTCOME_UNKNOWN") => {
            "check `bowline cluster status`, then repeat the command on a node in the majority"
        }
        Some("AGENT_NOT_FOUND") => "`bowline agent list` shows the agents",
        Some("AGENT_STATE_CONFLICT") => "`bowline agent show NAME` shows an agent's state",
        Some("INVALID_WASM") => "`bowline agent create NAME` creates a working agent project",
        Some("TOO_MANY_AGENTS") => {
            "delete agents, or raise agents.agents_max or agents.per_tenant_max in the node's settings"
        }
        _ => return failure,
    };
    failure.with_hint(next)
}

/// Whether the node rejected a request because the credential covers all organizations and the request
/// specifies none.
fn lacks_organization(error: &ApiError) -> bool {
    let ApiError::Refused { code, .. } = error else { return false };
    code == Code::MissingRequiredField.as_str() && error.names_field(ORGANIZATION_HEADER)
}

/// `GET` of a path below `/api/v1`.
pub fn get(path: &[&str]) -> Call {
    Call::get(&[&API_PREFIX[..], path].concat())
}

/// `POST` to a path below `/api/v1`.
pub fn post(path: &[&str], body: &Value) -> Result<Call, CommandError> {
    Ok(Call::post(&[&API_PREFIX[..], path].concat(), body)?)
}

/// Returns the elements of a JSON array, or an empty slice for any other value.
pub fn entries(list: &Value) -> &[Value] {
    match list {
        Value::Array(entries) => entries,
        _ => &[],
    }
}
