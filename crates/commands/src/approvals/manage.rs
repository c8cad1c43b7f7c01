//! `bowline approvals cancel`, `reassign`, `edit` and `resubmit`.
//!
//! Like a decision, each applies only to the request as the person last saw it.

use bowline_approvals::responses::{Approval, Intent};
use bowline_approvals::{Action, Named};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

use super::decide::{post_versioned_action, submit, warn_if_blocked};
use super::fields::RequestDataArgs;
use super::review::{ApprovalTargetArgs, RequestViewKind, ReviewRecordStore};
use super::{ApprovalsConnectionArgs, parse_data, people};

#[derive(Debug, Args)]
pub(super) struct CancelOptions {
    #[command(flatten)]
    target: ApprovalTargetArgs,
    /// The reason; required when an administrator overrides the workflow
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ReassignOptions {
    #[command(flatten)]
    target: ApprovalTargetArgs,
    /// Each person's name, login or id
    #[arg(required = true, value_name = "PERSON")]
    people: Vec<String>,
    /// The reason
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// The rule under which they vote, as numbered by `instances ID` [default: the one with the highest quorum]
    #[arg(long, value_name = "NUMBER")]
    rule: Option<usize>,
}

#[derive(Debug, Args)]
pub(super) struct EditOptions {
    #[command(flatten)]
    target: ApprovalTargetArgs,
    #[command(flatten)]
    changes: RequestDataArgs,
}

#[derive(Debug, Args)]
pub(super) struct ResubmitOptions {
    #[command(flatten)]
    target: ApprovalTargetArgs,
    #[command(flatten)]
    changes: RequestDataArgs,
    /// Leave it as a draft, for example to replace a document
    #[arg(long)]
    draft: bool,
}

pub(super) async fn cancel(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: CancelOptions,
) -> CommandResult {
    let (reviews, current) = ReviewRecordStore::check(context, listener, options.target).await?;
    let body = json!({ "reason": options.reason });
    let action =
        match current.available_transitions.iter().find(|transition| transition.intent == Intent::Cancel) {
            Some(transition) => Action::Transition { to_state: transition.to_state, comment: options.reason },
            None => Action::Cancel { reason: options.reason.unwrap_or_default() },
        };
    let response = post_versioned_action(context, listener, &current, "cancel", body, action).await?;
    reviews.display(context, &response, RequestViewKind::Result)
}

pub(super) async fn reassign(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: ReassignOptions,
) -> CommandResult {
    let (reviews, current) = ReviewRecordStore::check(context, listener, options.target).await?;
    let mut approvers = Vec::new();
    for person in &options.people {
        let people::ResolvedPerson { id, name } = people::find(context, listener, person).await?;
        approvers.push(Named { id, name });
    }
    // The event lists each person once, ordered by id.
    approvers.sort_by_key(|person| person.id);
    approvers.dedup();
    let ids: Vec<_> = approvers.iter().map(|person| person.id).collect();
    let mut body = json!({ "userIds": ids, "reason": options.reason });
    if let Some(rule) = options.rule {
        body["rule"] = rule.into();
    }
    let seat =
        options.rule.or_else(|| current.seats.iter().find(|seat| seat.is_default).map(|seat| seat.rule));
    let action =
        Action::Reassign { approvers, reason: options.reason, rules: seat.map(|rule| [rule].into()) };
    let response = post_versioned_action(context, listener, &current, "reassign", body, action).await?;
    warn_if_blocked(context, listener, current.id).await;
    reviews.display(context, &response, RequestViewKind::Result)
}

pub(super) async fn edit(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: EditOptions,
) -> CommandResult {
    let (reviews, current) = ReviewRecordStore::check(context, listener, options.target).await?;
    let data = options.changes.apply(&current.data, current.fields.as_deref().unwrap_or_default())?;
    let data =
        data.ok_or_else(|| CommandError::usage("nothing to change").with_hint("pass --field or --values"))?;
    let body = json!({ "data": data });
    let response =
        post_versioned_action(context, listener, &current, "update-data", body, Action::Change { data })
            .await?;
    warn_if_blocked(context, listener, current.id).await;
    reviews.display(context, &response, RequestViewKind::Result)
}

pub(super) async fn resubmit(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: ResubmitOptions,
) -> CommandResult {
    let (reviews, current) = ReviewRecordStore::check(context, listener, options.target).await?;
    let data = options.changes.apply(&current.data, current.fields.as_deref().unwrap_or_default())?;
    let body = json!({ "data": data });
    let mut response =
        post_versioned_action(context, listener, &current, "resubmit", body, Action::Resubmit { data })
            .await?;
    if !options.draft {
        let draft: Approval = parse_data(&response)?;
        let submitted = submit(context, listener, &draft).await;
        response = submitted.inspect_err(|_| {
            output::print_message(&format!("{} was reopened and stays a draft", draft.id))
        })?;
    }
    warn_if_blocked(context, listener, current.id).await;
    reviews.display(context, &response, RequestViewKind::Result)
}
