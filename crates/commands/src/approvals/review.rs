//! Binds a decision to what the person last saw of a request.
//!
//! What was displayed is recorded in a local file per person and request. A decision fails if the data, the documents or
//! the state differ from that record; other people's comments and votes do not matter. The version that passed this
//! comparison is sent with the decision, so the node rejects any later change.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::{env, fs};

use bowline_approvals::proof::hash_of_document;
use bowline_approvals::responses::{Approval, CurrentCallerResponse};
use bowline_approvals::{Document, ReviewedState};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::local::make_folder;
use bowline_terminal::output;
use bowline_terminal::short_id::IdArg;
use bowline_ves::{Hash, canonicalize};
use clap::Args;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ApprovalsConnectionArgs, parse_data, print_response, show};

const VERSION_CONFLICT: &str = "VERSION_CONFLICT";

// The request that a command acts on.
#[derive(Debug, Args)]
pub(super) struct ApprovalTargetArgs {
    /// The request
    id: IdArg,
    /// Fail unless the request has this version [default: compare with what you last saw]
    #[arg(long, value_name = "NUMBER")]
    if_version: Option<u64>,
}

/// The way in which a user saw a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RequestViewKind {
    /// The user saw it in the inbox, or downloaded one of its documents. This never replaces an existing
    /// record, and does not satisfy `requireVersion`.
    Partial,
    /// The user saw it as the result of their own action. Its state is expected to change afterwards.
    Result,
    /// The user viewed it with `instances ID`.
    Full,
}

#[derive(Serialize, Deserialize)]
struct ViewedRequestRecord {
    view: RequestViewKind,
    version: u64,
    state: Option<u8>,
    data: Hash,
    documents: BTreeMap<String, Document>,
}

/// The folder that holds one user's review records.
pub(super) struct ReviewRecordStore(PathBuf);

pub(super) async fn fetch(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    id: Uuid,
) -> Result<Approval, CommandError> {
    listener.fetch(context, &listener.get(&["workflow-instances", &id.to_string()])).await
}

fn stale_view_error(code: &str, problem: &str) -> CommandError {
    CommandError::negative_result(problem).with_code(code)
}

fn state_id(request: &Approval) -> Option<u8> {
    request.current_state.as_ref().map(|state| state.id)
}

/// Whether an event that is to be signed covers exactly this content.
pub(super) fn is_covered_by(request: &Approval, seen: &ReviewedState) -> bool {
    (seen.version, seen.workflow) == (request.version, request.workflow_hash)
        && seen.data == Some(data_hash(request))
        && seen.documents.iter().eq(request.documents.values().map(|document| &document.sha256))
}

/// Hashes the request's data locally, so that a node cannot display one thing and get another signed.
fn data_hash(request: &Approval) -> Hash {
    let text = request.data.to_string();
    hash_of_document(&canonicalize(&text).unwrap_or_else(|_| text.into_bytes()))
}

impl ReviewRecordStore {
    /// Opens the caller's records. They are keyed by user, so they outlast a session and are not shared
    /// between users of one OS account.
    pub(super) async fn open(
        context: &CommandContext,
        listener: &ApprovalsConnectionArgs,
    ) -> Result<Self, CommandError> {
        let CurrentCallerResponse { id, .. } =
            listener.fetch(context, &listener.get(&["auth", "me"])).await?;
        let folder = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
        let base = state.map_or_else(|| context.data_folder().to_owned(), |state| state.join("bowline"));
        Ok(Self(base.join("reviewed").join(id.to_string())))
    }

    /// Returns the caller's records and the current request. Fails if the request differs from what the
    /// caller saw.
    pub(super) async fn check(
        context: &CommandContext,
        listener: &ApprovalsConnectionArgs,
        target: ApprovalTargetArgs,
    ) -> Result<(Self, Approval), CommandError> {
        context.reject_curl()?;
        let reviews = Self::open(context, listener).await?;
        let id = listener.resolve(context, &target.id).await?;
        let current = fetch(context, listener, id).await?;
        let problem = match target.if_version {
            Some(version) => (version != current.version).then(|| {
                stale_view_error(
                    VERSION_CONFLICT,
                    &format!("the request has version {}, not {version}", current.version),
                )
            }),
            None => reviews.compare(&current).unwrap_or_else(|error| {
                Some(CommandError::negative_result(format!(
                    "cannot read {}: {error}",
                    reviews.path(id).display()
                )))
            }),
        };
        match problem {
            None => Ok((reviews, current)),
            Some(problem) => {
                Err(problem
                    .with_hint(format!("review it with `bowline approvals show {id}`, then try again")))
            }
        }
    }

    /// Prints the request contained in a response, and records the view.
    pub(super) fn display(
        &self,
        context: &CommandContext,
        response: &str,
        view: RequestViewKind,
    ) -> CommandResult {
        let exit = print_response(context, response, show::print_request)?;
        self.record(&parse_data(response)?, view);
        Ok(exit)
    }

    /// Records a view. A write error, such as a read-only home folder, is only a warning, because the command
    /// itself has succeeded.
    pub(super) fn record(&self, snapshot: &Approval, view: RequestViewKind) {
        let path = self.path(snapshot.id);
        if view == RequestViewKind::Partial && path.exists() {
            return;
        }
        let version = snapshot.version;
        let state = state_id(snapshot);
        let review = ViewedRequestRecord {
            view,
            version,
            state,
            data: data_hash(snapshot),
            documents: snapshot.documents.clone(),
        };
        let write = || -> io::Result<()> {
            make_folder(&self.0)?;
            let file = tempfile::NamedTempFile::new_in(&self.0)?;
            fs::write(&file, serde_json::to_vec(&review)?)?;
            file.persist(&path)?;
            Ok(())
        };
        if let Err(error) = write() {
            output::print_message(&format!(
                "warning: cannot write {}: {error}; decide with --if-version {version}",
                path.display()
            ));
        }
    }

    /// Returns the reason why the caller must view the request again before acting, if there is one.
    pub(super) fn compare(&self, current: &Approval) -> io::Result<Option<CommandError>> {
        let review: Option<ViewedRequestRecord> = match fs::read(self.path(current.id)) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
            read => Some(serde_json::from_slice(&read?)?),
        };
        if current.require_version
            && review.as_ref().is_none_or(|review| review.view == RequestViewKind::Partial)
        {
            let problem = "this workflow requires that you view the request first, or pass --if-version";
            return Ok(Some(stale_view_error("VERSION_REQUIRED", problem)));
        }
        let Some(review) = review else { return Ok(None) };
        let changed = if review.data != data_hash(current) {
            "data"
        } else if review.documents != current.documents {
            "documents"
        } else if review.view == RequestViewKind::Full && review.state != state_id(current) {
            "state"
        } else {
            return Ok(None);
        };
        let problem = format!("the request's {changed} changed after you saw version {}", review.version);
        Ok(Some(stale_view_error(VERSION_CONFLICT, &problem)))
    }

    fn path(&self, id: Uuid) -> PathBuf {
        self.0.join(format!("{id}.json"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reviewed_state_must_match_request_version_workflow_documents_and_data() {
        let offer = hash_of_document(b"300");
        let snapshot = Approval::deserialize(json!({
            "id": Uuid::nil(), "version": 3, "data": { "amount": 300 }, "status": "PENDING_APPROVAL",
            "documents": { "offer": { "sha256": offer, "bytes": 3 } },
            "availableTransitions": [], "currentState": null, "workflowHash": Hash::ZERO, "dataHash": Hash::ZERO,
            "title": "", "workflowId": Uuid::nil(), "workflowName": "", "workflowVersion": 1, "isLate": false,
            "requester": { "id": Uuid::nil(), "name": "" }, "assignees": [], "assignedRoles": [], "votes": [],
            "createdAt": "2030-01-01T00:00:00Z", "updatedAt": "2030-01-01T00:00:00Z",
        }))
        .unwrap();
        let data = Some(hash_of_document(br#"{"amount":300}"#));
        let seen = || ReviewedState {
            version: 3,
            visit: 2,
            workflow: Hash::ZERO,
            documents: vec![offer],
            head: None,
            data,
        };
        assert!(is_covered_by(&snapshot, &seen()));
        for other in [
            ReviewedState { version: 4, ..seen() },
            ReviewedState { workflow: offer, ..seen() },
            ReviewedState { documents: vec![Hash::ZERO], ..seen() },
            ReviewedState { data: Some(offer), ..seen() },
            ReviewedState { data: None, ..seen() },
        ] {
            assert!(!is_covered_by(&snapshot, &other), "{other:?}");
        }
    }
}
