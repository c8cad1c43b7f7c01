//! `bowline approvals approve`, `reject`, `submit` and `transition`: select a transition and take it.
//!
//! The node reports the intent of each transition. `--to` chooses among those that fit the command, and can
//! never reverse the command's meaning.

use bowline_approvals::responses::{AllowedTransition, Approval, Intent};
use bowline_approvals::{Action, Record, normalized};
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::to_plain_text;
use clap::Args;
use serde_json::{Value, json};
use uuid::Uuid;

use super::review::{self, ApprovalTargetArgs, RequestViewKind, ReviewRecordStore};
use super::{API_PREFIX, ApprovalsConnectionArgs, print_response, show, sign};

// The options of a decision.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    target: ApprovalTargetArgs,
    /// The target state's id or name
    #[arg(long, value_name = "STATE")]
    to: Option<String>,
    /// The reason for the decision
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

/// The decision command that the user ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DecisionCommandKind {
    Approve,
    Reject,
    Submit,
    Transition,
}

impl DecisionCommandKind {
    /// Whether the command takes this transition without `--to`.
    fn selects(self, transition: &AllowedTransition) -> bool {
        match self {
            // A workflow may approve a small request as soon as it is submitted.
            Self::Approve | Self::Submit => matches!(transition.intent, Intent::Approve | Intent::Submit),
            Self::Reject => transition.intent == Intent::Reject,
            Self::Transition => false,
        }
    }

    /// Whether `--to` may name this transition.
    fn permits(self, transition: &AllowedTransition) -> bool {
        match self {
            Self::Approve | Self::Submit => {
                transition.outcome.is_none_or(|outcome| outcome == bowline_approvals::Outcome::Approved)
            }
            Self::Reject => matches!(transition.intent, Intent::Reject | Intent::Return | Intent::Cancel),
            Self::Transition => true,
        }
    }
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: Options,
    verb: DecisionCommandKind,
) -> CommandResult {
    let Options { target, to, comment } = options;
    let (reviews, current) = ReviewRecordStore::check(context, listener, target).await?;
    if verb == DecisionCommandKind::Submit && !current.is_draft() {
        return Err(not_allowed("only a draft can be submitted".to_owned()));
    }
    let to_state = match to.map(|state| state_id(&current, &state)).transpose()? {
        None => select(&current, verb)?,
        Some(to) => match current.available_transitions.iter().find(|transition| transition.to_state == to) {
            Some(transition) if verb.permits(transition) => to,
            Some(AllowedTransition { name, intent, .. }) => {
                let intent = to_plain_text(intent);
                return Err(CommandError::usage(format!(
                    "--to {to} contradicts this command: it takes {name:?} (intent: {intent})"
                ))
                .with_hint(format!(
                    "if you mean that, use `bowline approvals transition {} --to {to}`",
                    current.id
                )));
            }
            None => return Err(explain_unavailable(context, listener, &current, to).await),
        },
    };
    show::warn_if_restored(&current);
    show::print_card_warnings(&current);
    let response = take_transition(context, listener, &current, to_state, comment).await?;
    if current.is_draft() {
        warn_if_blocked(context, listener, current.id).await;
    }
    reviews.display(context, &response, RequestViewKind::Result)
}

/// Submits a draft, and returns the response.
pub(super) async fn submit(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    draft: &Approval,
) -> Result<String, CommandError> {
    take_transition(context, listener, draft, select(draft, DecisionCommandKind::Submit)?, None).await
}

/// Warns if nobody can approve the request. The action before it has taken effect, so this cannot fail the command.
pub(super) async fn warn_if_blocked(context: &CommandContext, listener: &ApprovalsConnectionArgs, id: Uuid) {
    match review::fetch(context, listener, id).await.map(|current| current.blocked_reason) {
        Ok(None) => {}
        Ok(Some(reason)) => output::print_message(&format!(
            "warning: nobody can approve this request: {}",
            output::sanitize(&reason, usize::MAX)
        )),
        Err(_) => output::print_message("warning: could not check whether anyone can approve this request"),
    }
}

async fn take_transition(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    current: &Approval,
    to_state: u8,
    comment: Option<String>,
) -> Result<String, CommandError> {
    let body = json!({ "toState": to_state, "comment": comment });
    post_versioned_action(
        context,
        listener,
        current,
        "transition",
        body,
        Action::Transition { to_state, comment },
    )
    .await
}

/// Posts an action that is valid only for this version of the request, and returns the response.
pub(super) async fn post_versioned_action(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    current: &Approval,
    route: &str,
    mut body: Value,
    action: Action,
) -> Result<String, CommandError> {
    body["version"] = current.version.into();
    let call = listener.post(&["workflow-instances", &current.id.to_string(), route], &body)?;
    let is_typed = |id, record: &Record| {
        id == current.id
            && is_same_action(&action, &record.action)
            && review::is_covered_by(current, &record.seen)
    };
    send_action(context, listener, &call, is_typed).await
}

/// Whether the action that the node asks to have signed matches the user's command. For a reassignment, the
/// node may add the rules for rejecting and returning.
fn is_same_action(typed: &Action, requested: &Action) -> bool {
    match (typed, requested) {
        (Action::Reassign { approvers, reason, rules: typed_rules }, Action::Reassign { rules, .. }) => {
            typed_rules.iter().zip(rules).all(|(typed_rules, rules)| typed_rules.is_subset(rules))
                && *requested
                    == Action::Reassign {
                        approvers: approvers.clone(),
                        reason: reason.clone(),
                        rules: rules.clone(),
                    }
        }
        _ => typed == requested,
    }
}

/// Sends an action on an approval and prints the result. Signs the action locally if the user holds the key.
pub(super) async fn send_and_print(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    id: Uuid,
    call: &Call,
    action: &Action,
) -> CommandResult {
    let text = send_action(context, listener, call, |approval_id, known| {
        approval_id == id && known.action == *action
    })
    .await?;
    print_response(context, &text, show::print_request)
}

/// Sends an action and returns the response. If the node requires the user's own signature, signs the event
/// locally, provided that `is_typed` confirms it matches the command.
pub(super) async fn send_action(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    call: &Call,
    is_typed: impl Fn(Uuid, &Record) -> bool,
) -> Result<String, CommandError> {
    let client = listener.client(context)?;
    let refused = match client.text(call).await {
        // No local signature was needed, because the node holds this user's key.
        Ok(text) => return Ok(text),
        Err(refused) => refused,
    };
    let Some(file) = &listener.signing_key else { return Err(refused.into()) };
    let (id, event) = sign::sign_requested_event(refused, file, is_typed)?;
    let id = id.to_string();
    let path = [API_PREFIX.as_slice(), &["workflow-instances", &id, "events"]].concat();
    Ok(client.text(&listener.add_organization_header(Call::post_bytes(&path, event.into()))).await?)
}

/// Asks the node why a transition is unavailable. The transition's intent is unknown here, so this uses a
/// read-only route.
async fn explain_unavailable(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    current: &Approval,
    to_state: u8,
) -> CommandError {
    let body = json!({ "toState": to_state, "version": current.version });
    let reason =
        match listener.post(&["workflow-instances", &current.id.to_string(), "transition", "text"], &body) {
            Ok(call) => listener.call(context, &call).await.err(),
            Err(failure) => Some(failure),
        };
    reason.unwrap_or_else(|| not_allowed(format!("no transition to state {to_state} is available to you")))
}

fn not_allowed(cause: String) -> CommandError {
    CommandError::negative_result(cause).with_code("TRANSITION_NOT_ALLOWED")
}

/// The id of the state that `--to` names.
fn state_id(current: &Approval, state: &str) -> Result<u8, CommandError> {
    if let Ok(id) = state.parse() {
        return Ok(id);
    }
    let is_named = |transition: &&AllowedTransition| {
        transition.state_name.as_deref().map(normalized) == Some(normalized(state))
    };
    let mut named = current.available_transitions.iter().filter(is_named);
    match (named.next(), named.next()) {
        (Some(only), None) => Ok(only.to_state),
        _ => Err(CommandError::usage(format!(
            "{state:?} does not name exactly one state that is available to you"
        ))
        .with_hint(format!("`bowline approvals show {}` lists their ids", current.id))),
    }
}

/// Returns the target state of the only available transition that fits the command.
fn select(current: &Approval, verb: DecisionCommandKind) -> Result<u8, CommandError> {
    let meant: Vec<&AllowedTransition> =
        current.available_transitions.iter().filter(|transition| verb.selects(transition)).collect();
    match meant.as_slice() {
        [only] => Ok(only.to_state),
        [] if current.proof_hash.is_some() => {
            Err(not_allowed(format!("you may not take this action on a request that is {}", current.status))
                .with_hint(format!("it has ended; view it with `bowline approvals show {}`", current.id)))
        }
        [] => {
            let status = &current.status;
            let reason = current.blocked_reason.clone().or_else(|| describe_deciders(current));
            let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            Err(not_allowed(format!("you may not take this action on a request that is {status}{reason}"))
                .with_hint(format!(
                    "view it with `bowline approvals show {}`; pass --to STATE to get the node's reason. To decide as a \
                     person, pass the token of `bowline approvals sign-in` in --api-key",
                    current.id
                )))
        }
        _ => {
            let names = meant.iter().map(|meant| format!("{} ({})", meant.to_state, meant.name));
            let names = names.collect::<Vec<_>>().join(", ");
            Err(CommandError::usage(format!("several transitions are possible: {names}"))
                .with_hint("choose one with --to STATE"))
        }
    }
}

/// Says whose decision an open request awaits. It names the requester, who is usually excluded from deciding.
fn describe_deciders(current: &Approval) -> Option<String> {
    let progress = current.progress.as_ref()?;
    let sentence = format!("{progress}; it was requested by {}", current.requester.name);
    Some(output::sanitize(&sentence, usize::MAX))
}
