//! The commands that manage people. A person is identified by name or ID; administrators can also use the
//! login.
//!
//! An ambiguous name is rejected, so that an approval never goes to the wrong person.

mod commands;
mod import;
mod passkeys;
pub(super) mod sign_in;

use bowline_approvals::responses::{BasicPersonProfile, PersonProfileResponse};
use bowline_approvals::{Action, normalized};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::response::{self, ApiResponseEnvelope};
use bowline_terminal::short_id::IdArg;
use bowline_types::AgentId;
use serde_json::json;
use uuid::Uuid;

pub(super) use self::commands::{Command, NewPersonArgs, run};
use super::{ApprovalsConnectionArgs, decide};

/// The page size for listing people.
const PAGE_SIZE: usize = 100;

#[derive(Debug, Clone)]
pub(super) struct ResolvedPerson {
    pub(super) id: AgentId,
    pub(super) name: String,
}

/// Asks a person to review an approval.
pub(super) async fn assign(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    id: Uuid,
    person: &str,
) -> CommandResult {
    context.reject_curl()?;
    let ResolvedPerson { id: user_id, name } = find(context, listener, person).await?;
    let approval = id.to_string();
    let path = ["workflow-instances", approval.as_str(), "assign-approver"];
    let call = listener.post(&path, &json!({ "userId": user_id }))?;
    decide::send_and_print(context, listener, id, &call, &Action::Assign { person: user_id, name }).await
}

/// Finds the only person with this ID, short ID, name or login, ignoring case.
pub(super) async fn find(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    person: &str,
) -> Result<ResolvedPerson, CommandError> {
    if let Ok(id) = person.parse::<AgentId>() {
        let call = listener.get(&["users", &id.to_string()]);
        let text = listener.call(context, &call).await?.unwrap_or_default();
        let BasicPersonProfile { name, .. } = response::data(&text)?;
        return Ok(ResolvedPerson { id, name });
    }
    let short_id = person.parse::<IdArg>().ok();
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let call = listener.get(&["users"]).query("limit", Some(PAGE_SIZE)).query("cursor", cursor);
        let text = listener.call(context, &call).await?.unwrap_or_default();
        let ApiResponseEnvelope::<Vec<PersonProfileResponse>, String> { data, next } =
            response::parse(&text)?;
        for listed in data {
            let (id, name, login) = match listed {
                PersonProfileResponse::Whole(one) => (one.id, one.name, Some(one.login)),
                PersonProfileResponse::Named(one) => (one.id, one.name, None),
            };
            let is_named = login.iter().chain([&name]).any(|text| normalized(text) == normalized(person));
            if is_named || short_id.as_ref().is_some_and(|short_id| short_id.matches(id.uuid())) {
                found.push(ResolvedPerson { id, name });
            }
        }
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    match found.as_slice() {
        [only] => Ok(only.clone()),
        [] => Err(CommandError::negative_result(format!("no person has the name {person}")).with_hint(
            "`bowline people list` shows all names; administrators also see the logins, and can use them",
        )),
        several => {
            let ids = several.iter().map(|known| known.id.to_string()).collect::<Vec<_>>().join(", ");
            Err(CommandError::usage(format!("several people have the name {person}: {ids}"))
                .with_hint("specify the person by id"))
        }
    }
}
