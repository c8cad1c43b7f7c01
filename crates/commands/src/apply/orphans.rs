//! Disables or deletes a resource that a file created and no longer names.
//!
//! Disabling stops its effects and loses nothing that naming it again would not restore.

use bowline_client::Call;
use bowline_terminal::exit::CommandError;
use serde_json::{Value, json};

use super::api::ApplyApiClient;
use super::file::ApplyResourceKind;

/// A resource that the file created and no longer names.
pub(super) struct OrphanedResource {
    pub(super) kind: ApplyResourceKind,
    pub(super) name: String,
    /// The reason why the resource is neither disabled nor deleted, if any.
    pub(super) prune_blocker: Option<&'static str>,
    /// The name or ID that identifies the resource in API paths.
    pub(super) key: String,
    /// Whether an earlier run has disabled it.
    pub(super) is_disabled: bool,
    /// The resource as the node returned it.
    pub(super) stored: Value,
}

/// What a run does with an orphan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OrphanChange {
    Deleted,
    Disabled,
    Kept(&'static str),
}

impl OrphanedResource {
    /// Creates an orphan for a stored action that can be deleted unconditionally.
    #[cfg(feature = "triggers")]
    pub(super) fn action(name: String) -> Self {
        let kind = ApplyResourceKind::Action;
        Self { kind, key: name.clone(), name, prune_blocker: None, is_disabled: false, stored: Value::Null }
    }

    pub(super) fn change(&self, prunes: bool) -> OrphanChange {
        // These two cannot be disabled, but the file has everything that is needed to create them again.
        let is_restorable =
            matches!(self.kind, ApplyResourceKind::Workflow | ApplyResourceKind::InboundSource);
        match self.prune_blocker {
            Some(reason) => OrphanChange::Kept(reason),
            None if prunes || is_restorable => OrphanChange::Deleted,
            None if self.is_disabled => OrphanChange::Kept("it was disabled, and --prune deletes it"),
            None => OrphanChange::Disabled,
        }
    }

    pub(super) async fn apply(&self, api: &ApplyApiClient, change: OrphanChange) -> Result<(), CommandError> {
        let collection = self.kind.collection();
        let path = ["api", "v1", &collection, &self.key];
        let call = match (change, self.kind) {
            (OrphanChange::Kept(_), _) => return Ok(()),
            (OrphanChange::Deleted, ApplyResourceKind::Workflow) => {
                Call::delete(&["approvals", "api", "v1", "workflows", &self.key])
            }
            (OrphanChange::Deleted, kind) => {
                Call::delete(&path).query("force", (kind == ApplyResourceKind::Agent).then_some(true))
            }
            (OrphanChange::Disabled, ApplyResourceKind::Agent) if self.stored["state"] == "stopped" => {
                return Ok(());
            }
            (OrphanChange::Disabled, ApplyResourceKind::Agent) => {
                Call::post(&["api", "v1", &collection, &self.key, "stop"], &json!({}))?
            }
            (OrphanChange::Disabled, ApplyResourceKind::Action) => {
                let mut definition = self.stored.as_object().cloned().unwrap_or_default();
                definition.retain(|member, _| !["name", "definition_hash"].contains(&member.as_str()));
                definition.insert("callers".to_owned(), json!([]));
                Call::put(&path, &definition)?
            }
            (OrphanChange::Disabled, _) => Call::put(&path, &json!({ "enabled": false }))?,
        };
        let result = api.request_text(call).await;
        result.map(drop).map_err(|error| self.annotate_failure(error.into(), "the file was applied"))
    }

    /// Fails if the API key is not permitted to disable or delete the resource.
    pub(super) async fn check_permission(&self, api: &ApplyApiClient) -> Result<(), CommandError> {
        if matches!(self.kind, ApplyResourceKind::Endpoint | ApplyResourceKind::Trigger) {
            // An empty update needs the same permissions as a deletion. A damaged trigger fails validation
            // with 400, but can still be deleted.
            return match api
                .check(&["api", "v1", &self.kind.collection(), &self.key, "check"], &json!({}))
                .await
            {
                Err(error) if error.status() != Some(400) => Err(error.into()),
                _ => Ok(()),
            };
        }
        Ok(api.require_admin().await?)
    }

    /// Adds context to a failure: the resource's name and the state that the node is left in.
    pub(super) fn annotate_failure(&self, failure: CommandError, state: &str) -> CommandError {
        let cause =
            format!("cannot remove the {} {}: {}; {state}", self.kind.noun(), self.name, failure.cause);
        CommandError { cause, ..failure }
    }
}
