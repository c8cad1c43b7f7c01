//! The client that `bowline apply` uses to call the node's main API for one organization.
//!
//! The organization is resolved first. Otherwise, a key for all organizations would match names in all of
//! them.
#![cfg_attr(
    not(all(feature = "agents", feature = "approvals", feature = "chain", feature = "triggers")),
    allow(dead_code, reason = "each feature uses a part of it")
)]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bowline_client::{ApiError, Call, Client, answers};
use bowline_gateway::responses::WriteCheck;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::organization::default_organization;
use bowline_terminal::response::{self, ApiResponseEnvelope, VerbatimJson};
use bowline_types::TenantId;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::file::{ApplyResourceKind, INLINE_CONTRACT_CALLS};

pub(super) const SETTINGS_PATH: &[&str] = &["api", "v1", "action-settings"];

/// The longest wait for a rate limit, a deployment or a projection.
const WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_ITEMS: usize = 100;
const PAGES_MAX: usize = 1_000;

pub(super) struct ApplyApiClient {
    pub(super) client: Client,
    /// `None` if the API key belongs to one organization.
    pub(super) organization: Option<TenantId>,
    /// Whether resources with secrets are written even if nothing else differs.
    pub(super) updates_secrets: bool,
    /// The data folder, which has this machine's agents.
    #[cfg(feature = "triggers")]
    pub(super) data_folder: std::path::PathBuf,
    /// Cached resource lists, by kind.
    lists: RefCell<BTreeMap<&'static str, Rc<[VerbatimJson<ListedResourceIdentity>]>>>,
}

/// The fields that identify a listed resource of any kind.
#[derive(Deserialize)]
pub(super) struct ListedResourceIdentity {
    /// Actions and inbound sources have no ID.
    id: Option<String>,
    pub(super) name: String,
}

impl ListedResourceIdentity {
    /// Whether the resource has this name or ID.
    pub(super) fn has_name_or_id(&self, kind: ApplyResourceKind, name: &str) -> bool {
        self.id.as_deref() == Some(name) || kind.is_same_name(&self.name, name)
    }
}

impl ApplyApiClient {
    pub(super) async fn connect(
        context: &CommandContext,
        options: &super::Options,
    ) -> Result<Self, CommandError> {
        let organization = options.organization;
        let updates_secrets = options.update_secrets;
        context.wait_for_local_server().await?;
        let mut api = Self {
            client: context.client()?,
            organization,
            updates_secrets,
            #[cfg(feature = "triggers")]
            data_folder: context.data_folder().to_owned(),
            lists: RefCell::default(),
        };
        if organization.is_none() {
            match api.send(Call::get(&["api", "v1", "schemas"]).query("limit", Some(1))).await {
                Ok(_) => {}
                // The key does not belong to a single organization.
                Err(error) if error.status() == Some(400) => {
                    api.organization = Some(default_organization(context).await?);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(api)
    }

    /// Like [`Self::request_text`], and parses the response.
    pub(super) async fn send(&self, call: Call) -> Result<Value, ApiError> {
        answers::parse(&self.request_text(call).await?)
    }

    /// Retries only after 429, which guarantees that the request had no effect.
    pub(super) async fn request_text(&self, mut call: Call) -> Result<String, ApiError> {
        if let Some(organization) = self.organization {
            call = call.header("x-organization-id", organization);
        }
        let started = Instant::now();
        loop {
            match self.client.text(&call).await {
                Err(ApiError::Refused { status: 429, retry_after: Some(backoff), .. })
                    if started.elapsed().saturating_add(backoff) < WAIT_MAX =>
                {
                    tokio::time::sleep(backoff.max(POLL_INTERVAL)).await;
                }
                response => return response,
            }
        }
    }

    /// Like [`Self::send`], and reads the response's `data`.
    pub(super) async fn request_data<T: DeserializeOwned>(&self, call: Call) -> Result<T, ApiError> {
        Ok(response::read::<ApiResponseEnvelope<T>>(&self.send(call).await?)?.data)
    }

    /// Validates a write at a check route.
    pub(super) async fn check(&self, path: &[&str], body: &Value) -> Result<WriteCheck, ApiError> {
        self.request_data(Call::post(path, body)?).await
    }

    /// Fails unless the key has the `admin` permission. It checks with a dry run of the current settings,
    /// which requires nothing else.
    pub(super) async fn require_admin(&self) -> Result<(), ApiError> {
        let settings = self.request_data(Call::get(SETTINGS_PATH)).await?;
        self.check_settings(&settings).await
    }

    pub(super) async fn check_settings(&self, settings: &Value) -> Result<(), ApiError> {
        let body = json!({ INLINE_CONTRACT_CALLS: settings[INLINE_CONTRACT_CALLS], "dry_run": true });
        self.send(Call::put(SETTINGS_PATH, &body)?).await.map(drop)
    }

    /// All items in `member` of a paginated response.
    pub(super) async fn list<T: DeserializeOwned>(
        &self,
        call: &Call,
        member: &str,
    ) -> Result<Vec<T>, CommandError> {
        let mut all = Vec::new();
        let mut cursor = None;
        for _ in 0..PAGES_MAX {
            let page =
                self.send(call.clone().query("limit", Some(PAGE_ITEMS)).query("cursor", cursor)).await?;
            all.extend(response::read::<Vec<T>>(&page[member])?);
            cursor = match &page["next"] {
                Value::Null => return Ok(all),
                next => Some(json_to_string(next)),
            };
        }
        Err(CommandError::negative_result(format!("the list has more than {PAGES_MAX} pages")))
    }

    /// All workflows, actions, endpoints, triggers or inbound sources.
    pub(super) async fn list_all(
        &self,
        kind: ApplyResourceKind,
    ) -> Result<Rc<[VerbatimJson<ListedResourceIdentity>]>, CommandError> {
        if !self.lists.borrow().contains_key(kind.noun()) {
            let call = Call::get(&["api", "v1", &kind.collection()]);
            let list: Vec<VerbatimJson<ListedResourceIdentity>> = match kind {
                ApplyResourceKind::Workflow => {
                    let call = Call::get(&["approvals", "api", "v1", "workflows"]);
                    self.list(&call.query("status", Some("PUBLISHED")), "data").await?
                }
                ApplyResourceKind::Action | ApplyResourceKind::InboundSource => {
                    self.request_data(call).await?
                }
                _ => self.list(&call, "data").await?,
            };
            self.lists.borrow_mut().insert(kind.noun(), list.into());
        }
        Ok(Rc::clone(&self.lists.borrow()[kind.noun()]))
    }

    /// Finds the entry of [`Self::list_all`] with this name or ID. The node allows duplicate names, but they are
    /// an error here.
    pub(super) async fn find<T: DeserializeOwned>(
        &self,
        kind: ApplyResourceKind,
        name: &str,
    ) -> Result<Option<VerbatimJson<T>>, CommandError> {
        let all = self.list_all(kind).await?;
        let mut found = all.iter().filter(|item| item.has_name_or_id(kind, name));
        match (found.next(), found.next()) {
            (Some(one), Some(other)) => {
                let cause = format!(
                    "the {} {} and {} are both named {name}",
                    kind.plural(),
                    json!(one.id),
                    json!(other.id)
                );
                Err(CommandError::negative_result(cause).with_hint("rename or delete one of them"))
            }
            (only, _) => Ok(only.map(|only| response::read(&only.document)).transpose()?),
        }
    }

    /// Makes the next [`Self::find`] read this kind's list again.
    pub(super) fn invalidate(&self, kind: ApplyResourceKind) {
        self.lists.borrow_mut().remove(kind.noun());
    }

    pub(super) async fn agent(&self, name: &str) -> Result<Option<Value>, CommandError> {
        match self.send(Call::get(&["api", "v1", "agents", name])).await {
            Err(ApiError::Refused { code, .. }) if code == "AGENT_NOT_FOUND" => Ok(None),
            response => Ok(Some(response?)),
        }
    }
}

/// Sleeps before the next poll, or fails once the wait has been too long.
pub(super) async fn sleep_before_next_poll(started: Instant, awaited: &str) -> Result<(), CommandError> {
    if started.elapsed() > WAIT_MAX {
        return Err(CommandError::new(
            CommandExitCode::Unreachable,
            format!("timed out waiting for {awaited}"),
        ));
    }
    tokio::time::sleep(POLL_INTERVAL).await;
    Ok(())
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn json_to_string(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
