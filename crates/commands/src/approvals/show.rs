//! Formats responses of the approvals API for the terminal.
//!
//! This module only prints what the node reports; it makes no decisions.

use std::collections::BTreeMap;

use bowline_approvals::card::ApprovalSummaryCard;
use bowline_approvals::responses::{Approval, ShownRegistration, WorkflowResponse};
use bowline_approvals::{AuditTrailEntry, Document, InferredOutcome, NotificationPreferences, Problem};
use bowline_terminal::exit::CommandError;
use bowline_terminal::output;
use bowline_terminal::response::to_plain_text;

fn join_with_commas(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

pub(super) fn print_workflows(data: Vec<WorkflowResponse>) -> Result<(), CommandError> {
    if data.is_empty() {
        output::print_message("there is no workflow yet: `bowline workflows publish FILE`");
        return Ok(());
    }
    let row = |one: WorkflowResponse| [one.id.to_string(), one.name, one.version.to_string(), one.status];
    output::table(["id", "name", "version", "status"], data.into_iter().map(row))
}

/// Prints a template's inferred outcomes and warnings to standard error.
pub(super) fn print_template_notes(inferred: &[InferredOutcome], warnings: &[Problem]) {
    for InferredOutcome { state, name, outcome, reason } in inferred {
        let name = sanitize_untruncated(name);
        let outcome = to_plain_text(outcome);
        let reason = sanitize_untruncated(reason);
        output::print_message(&format!(
            "inferred: state {state} ({name}) has the outcome {outcome}: {reason}"
        ));
    }
    for warning in warnings {
        output::print_message(&format!(
            "warning: {}: {}",
            sanitize_untruncated(&warning.path),
            sanitize_untruncated(&warning.message)
        ));
        if warning.path == "name" {
            output::print_message(
                "to publish the next version of a workflow, use `bowline workflows update FILE`",
            );
        }
    }
}

/// Makes a value safe to print on a terminal, without truncating it.
fn sanitize_untruncated(value: &str) -> String {
    output::sanitize(value, usize::MAX)
}

/// Builds a request's summary card locally, from the data that a decision signs. The node contributes only
/// warnings.
fn card_of(request: &Approval) -> ApprovalSummaryCard {
    let card =
        ApprovalSummaryCard::new(request.id, &request.data, request.fields.as_deref().unwrap_or_default());
    match &request.card {
        Some(served) => card.with_warnings(&served.warnings),
        None => card,
    }
}

/// Prints the card's warnings to standard error, before a decision.
pub(super) fn print_card_warnings(request: &Approval) {
    for warning in card_of(request).warnings {
        output::print_message(&format!("warning: {}", sanitize_untruncated(&warning)));
    }
}

/// Prints a request's card and documents. They are what the user approves, so nothing is truncated.
pub(super) fn print_content(
    card: &ApprovalSummaryCard,
    documents: &BTreeMap<String, Document>,
) -> Result<(), CommandError> {
    for warning in &card.warnings {
        output::line(&format!("warning: {}", sanitize_untruncated(warning)))?;
    }
    for (label, value) in card.facts() {
        output::line(&format!("{}: {value}", label.to_lowercase()))?;
    }
    for part in card.sections() {
        output::line(&part.title.to_lowercase())?;
        part.lines.iter().try_for_each(|line| output::line(&format!("  {line}")))?;
    }
    let documents = documents.iter().map(|(name, document)| {
        (
            output::sanitize(name, usize::MAX),
            format!("{} bytes, SHA-256 {}", document.bytes, to_plain_text(&document.sha256)),
        )
    });
    print_section("documents", documents.collect())
}

fn print_section(title: &str, lines: Vec<(String, String)>) -> Result<(), CommandError> {
    if !lines.is_empty() {
        output::line(title)?;
    }
    lines.iter().try_for_each(|(label, value)| output::line(&format!("  {label}: {value}")))
}

pub(super) fn print_blocked(data: Vec<Approval>) -> Result<(), CommandError> {
    if data.is_empty() {
        output::print_message("no request is blocked");
    }
    data.iter().try_for_each(|request| {
        output::line(&format!("{}  {}", request.id, sanitize_untruncated(&request.title)))?;
        output::line(&format!("  {}", sanitize_untruncated(&to_plain_text(&request.blocked_reason))))
    })
}

pub(super) fn print_notification_settings(data: Option<NotificationPreferences>) -> Result<(), CommandError> {
    match data {
        Some(NotificationPreferences { email, about }) => {
            let topics = join_with_commas(about.iter().map(to_plain_text));
            output::line(&format!("{email} receives notifications: {topics}"))
        }
        None => output::line("notifications are off"),
    }
}

pub(super) fn print_requests(data: Vec<Approval>) -> Result<(), CommandError> {
    if data.is_empty() {
        output::print_message("no results");
        return Ok(());
    }
    let row = |instance: &Approval| {
        [
            to_plain_text(&instance.id),
            to_plain_text(&instance.title),
            // Put the `(blocked)` marker first, because a narrow terminal truncates the column.
            format!(
                "{}{}",
                if instance.blocked_reason.is_some() { "(blocked) " } else { "" },
                to_plain_text(&instance.status)
            ),
            to_plain_text(&instance.requester.name),
            to_plain_text(&instance.due_at),
            join_with_commas(instance.available_transitions.iter().map(|one| one.name.clone())),
        ]
    };
    output::table(["id", "title", "status", "asked by", "due", "you may"], data.iter().map(row))?;
    data.iter().for_each(warn_if_restored);
    Ok(())
}

/// Prints the inbox. The table omits each request's fields, so a hint explains how to view them.
pub(super) fn print_inbox(data: Vec<Approval>) -> Result<(), CommandError> {
    let has_requests = !data.is_empty();
    print_requests(data)?;
    if has_requests {
        output::print_message("before you decide, read a request's fields with `bowline approvals show ID`");
    }
    Ok(())
}

pub(super) fn warn_if_restored(request: &Approval) {
    if let Some(at) = request.restored_at {
        output::print_message(&format!(
            "warning: request {} may have been decided and acted on before the database was rewound at {at}",
            request.id
        ));
    }
}

pub(super) fn print_request(data: Approval) -> Result<(), CommandError> {
    let transitions = data
        .available_transitions
        .iter()
        .map(|rule| format!("{} (--to {})", to_plain_text(&rule.name), rule.to_state));
    let lines = [
        ("id", to_plain_text(&data.id)),
        ("title", to_plain_text(&data.title)),
        ("status", to_plain_text(&data.status)),
        ("state", to_plain_text(&data.current_state.as_ref().map(|state| &state.name))),
        (
            "workflow",
            format!(
                "{}, version {}",
                to_plain_text(&data.workflow_name),
                to_plain_text(&data.workflow_version)
            ),
        ),
        ("asked by", to_plain_text(&data.requester.name)),
        ("version", to_plain_text(&data.version)),
        ("votes cast", join_with_commas(data.votes.iter().map(|one| one.by.clone()))),
        ("reassigned to", join_with_commas(data.reassigned_to.iter().map(|one| one.name.clone()))),
        ("blocked", to_plain_text(&data.blocked_reason)),
        ("due", to_plain_text(&data.due_at)),
        ("on the chain", data.registration.as_ref().map(format_registration).unwrap_or_default()),
        ("you may", join_with_commas(transitions)),
    ];
    output::fields(lines.into_iter().filter(|(_, value)| !value.is_empty()))?;
    if let Some(at) = data.restored_at {
        output::line(&format!(
            "warning: a restore or failover rewound the database at {at}; this request may already have been decided and acted on"
        ))?;
    }
    data.concerns
        .iter()
        .try_for_each(|concern| output::line(&format!("warning: {}", sanitize_untruncated(concern))))?;
    let listed = if data.seats.len() > 1 { &data.seats[..] } else { &[] };
    let seats = listed.iter().map(|seat| {
        let mark = if seat.is_reassigned { ", with stand-ins" } else { "" };
        (seat.rule.to_string(), format!("{}{mark}", sanitize_untruncated(&seat.description)))
    });
    print_section("rules", seats.collect())?;
    print_content(&card_of(&data), &data.documents)
}

/// Formats an approval's on-chain registration.
fn format_registration(registration: &ShownRegistration) -> String {
    let ShownRegistration { status, chain, workflow_id, problem, .. } = registration;
    join_with_commas(
        [status, chain]
            .into_iter()
            .chain(workflow_id)
            .chain(problem)
            .filter(|part| !part.is_empty())
            .cloned(),
    )
}

pub(super) fn print_problems(problems: &[Problem]) -> Result<(), CommandError> {
    if problems.is_empty() {
        return output::line("no problems found");
    }
    output::table(["path", "message"], problems.iter().map(|one| [one.path.clone(), one.message.clone()]))
}

pub(super) fn print_audit_trail(data: Vec<AuditTrailEntry>) -> Result<(), CommandError> {
    let row = |line: &AuditTrailEntry| {
        let on_behalf = line.on_behalf_of.as_ref().map(|name| format!(" for {name}")).unwrap_or_default();
        let who = format!("{}{on_behalf}", to_plain_text(&line.actor));
        [to_plain_text(&line.number), to_plain_text(&line.at), who, to_plain_text(&line.told)]
    };
    output::table(["number", "at", "who", "what"], data.iter().map(row))
}
