//! Translates CEWCE's templates into workflows.
//!
//! CEWCE ignores a template's roles when a request is decided, and its editor gives every transition the role `USER`. Taken
//! literally, that would let every registered user approve, so such roles are replaced by those that CEWCE accepts.

use bowline_approvals::migration::{MACHINE, MigrationChange};
use bowline_approvals::{ApprovalService, Definition, Outcome, Roles, State, Transition};
use bowline_types::TenantId;
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use super::{ReportedSourceRow, read, to_import_error};
use crate::source::SourceDatabaseSnapshot;
use crate::{ImportError, ImportReport, ImportRun};

const TABLE: &str = "workflow_templates";
/// The roles that CEWCE lets approve and reject.
const DECIDING_ROLES: [&str; 4] = ["ADMIN", "APPROVER", "MANAGER", "SENIOR_APPROVER"];
/// Roles that can never approve or reject in CEWCE.
const OTHER_ROLES: [&str; 6] = ["AUDITOR", "CUSTOMER", "REQUESTER", "USER", "VIEWER", MACHINE];
/// The roles given on registration with an email address and with a wallet, respectively. CEWCE lets both
/// create requests.
const REQUESTING_ROLES: [&str; 2] = ["USER", "REQUESTER"];
const SLA_DAYS: u32 = 7;

#[derive(Deserialize)]
struct TemplateRow {
    id: String,
    name: String,
    description: Option<String>,
    status: String,
    /// `states` and `transitions` are parsed only for a published template.
    states: Value,
    transitions: Value,
    sla_days: Option<u32>,
    escalation_days: Option<u32>,
    form_schema: Option<Value>,
    #[serde(rename = "onChainWorkflowId")]
    on_chain_id: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SourceState {
    id: u8,
    name: String,
    #[serde(default)]
    is_initial: bool,
    #[serde(default)]
    is_terminal: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SourceTransition {
    from_state: u8,
    to_state: u8,
    name: String,
    #[serde(default)]
    required_roles: Roles,
    conditions: Option<Value>,
}

/// A template that could be read.
pub(super) struct ParsedCewceTemplate {
    id: String,
    label: String,
    /// `None` unless the template is published.
    definition: Option<Definition>,
}

pub(super) async fn read_templates(
    source: &mut SourceDatabaseSnapshot,
    report: &mut ImportReport,
    has_chain: bool,
) -> Result<Vec<ParsedCewceTemplate>, ImportError> {
    let mut templates = Vec::new();
    for row in read::<TemplateRow>(source, report, TABLE).await? {
        let label = format!("Template `{}` ({})", row.name, row.id);
        let mut notes = Vec::new();
        let mut definition = None;
        if row.status != "PUBLISHED" {
            notes.push(format!("has the status {}, so it accepts no requests here", row.status));
        } else {
            match translate(&row, has_chain, &mut notes) {
                Ok(translated) => definition = Some(translated),
                Err(error) => {
                    report.add_problem(TABLE, format!("id={}", row.id), format!("{label}: {error}"));
                    continue;
                }
            }
        }
        for note in notes {
            report.add_difference(format!("{label}: {note}."));
        }
        templates.push(ParsedCewceTemplate { id: row.id, label, definition });
    }
    Ok(templates)
}

pub(super) async fn write(
    import: &mut ImportRun<'_>,
    service: &ApprovalService,
    tenant_id: TenantId,
    templates: &[ParsedCewceTemplate],
) -> Result<(), ImportError> {
    import.progress.begin("templates", templates.len() as u64);
    for ParsedCewceTemplate { id, label, definition } in templates {
        let workflow_id = Uuid::new_v5(&tenant_id.uuid(), format!("template/{id}").as_bytes());
        let result = Box::pin(service.migrate_workflow(tenant_id, workflow_id, definition.clone())).await;
        let result = result.map_err(to_import_error)?;
        if definition.is_some() || result.change != MigrationChange::Unchanged {
            ReportedSourceRow { table: TABLE, kind: "templates", id, label: label.clone() }
                .report(&mut import.report, result);
        }
        import.progress.advance(1);
    }
    Ok(())
}

fn translate(
    row: &TemplateRow,
    has_chain: bool,
    notes: &mut Vec<String>,
) -> Result<Definition, serde_json::Error> {
    let mut states: Vec<State> =
        Vec::<SourceState>::deserialize(&row.states)?.into_iter().map(translate_state).collect();
    // One of CEWCE's seed templates marks no state as initial; CEWCE keeps drafts in state 0.
    if !states.iter().any(|state| state.is_initial)
        && let Some(draft) = states.iter_mut().find(|state| state.id == 0)
    {
        draft.is_initial = true;
    }
    let mut transitions = Vec::new();
    for source in Vec::<SourceTransition>::deserialize(&row.transitions)? {
        let from = states.iter().find(|state| state.id == source.from_state);
        if from.is_some_and(|state| state.is_terminal) {
            notes.push(format!("`{}` leaves a final state and is dropped; use `resubmit`", source.name));
            continue;
        }
        transitions.push(translate_transition(source, &states, notes));
    }
    transitions.extend(customer_rejection(&states, &transitions));
    if row.form_schema.is_some() {
        notes.push("its form schema is not imported; declare `fields`".to_owned());
    }
    match row.on_chain_id {
        Some(number) if has_chain => {
            notes.push(format!(
                "its first approval records it on the chain again, because record {number} has CEWCE's hash"
            ));
        }
        Some(_) => {
            notes.push("is not recorded on a chain; set `approvals.casper` and import again".to_owned())
        }
        None => {}
    }
    let sla_days = row.sla_days.unwrap_or(SLA_DAYS);
    Ok(Definition {
        name: row.name.clone(),
        description: row.description.clone().unwrap_or_default(),
        states,
        transitions,
        sla_days,
        // CEWCE's default escalation is earlier than its deadline, which a workflow does not allow.
        escalation_days: row.escalation_days.unwrap_or(sla_days).max(sla_days),
        on_chain: row.on_chain_id.is_some() && has_chain,
        fields: Vec::new(),
        require_version: false,
        distinct_approvers: None,
        require_passkey: false,
        document_roles: Roles::new(),
        explicit_outcomes: false,
    })
}

/// Translates a state. CEWCE infers outcomes from a substring of the name or from the contract's state
/// number, so it would treat `Not approved` as an approval. Here such a state gets no outcome, which makes
/// the template invalid.
fn translate_state(SourceState { id, name, is_initial, is_terminal }: SourceState) -> State {
    let words = name.to_lowercase();
    let is_negated =
        ["not", "non", "unappr", "disappr", "den", "declin"].iter().any(|part| words.contains(part));
    let outcome = match id {
        _ if !is_terminal => Outcome::Undetermined,
        _ if words.contains("reject") => Outcome::Rejected,
        _ if words.contains("cancel") => Outcome::Cancelled,
        11 => Outcome::Rejected,
        30 => Outcome::Cancelled,
        _ if (id == 10 || words.contains("approv")) && !is_negated => Outcome::Approved,
        _ => Outcome::Undetermined,
    };
    State {
        id,
        name,
        is_initial,
        is_terminal,
        outcome,
        escalate_to: None,
        sla_hours: None,
        escalation_hours: None,
    }
}

fn translate_transition(source: SourceTransition, states: &[State], notes: &mut Vec<String>) -> Transition {
    let SourceTransition { from_state, to_state, name, mut required_roles, conditions } = source;
    let leaves_draft = states.iter().any(|state| state.id == from_state && state.is_initial);
    let end =
        states.iter().find(|state| state.id == to_state && state.is_terminal).map(|state| state.outcome);
    let is_requesters_step = end == Some(Outcome::Cancelled) || (leaves_draft && end.is_none());
    if !is_requesters_step {
        let declared = required_roles.clone();
        required_roles.retain(|role| !OTHER_ROLES.contains(&role.as_str()));
        if required_roles.is_empty() {
            required_roles = DECIDING_ROLES.map(str::to_owned).into();
        }
        if required_roles != declared {
            let roles: Vec<&str> = required_roles.iter().map(String::as_str).collect();
            notes.push(format!("`{name}` from state {from_state} is for {}", roles.join(", ")));
        }
    } else if REQUESTING_ROLES.iter().any(|role| required_roles.contains(*role)) {
        required_roles.extend(REQUESTING_ROLES.map(str::to_owned));
    }
    if conditions.is_some_and(|value| value.as_object().is_none_or(|members| !members.is_empty())) {
        notes.push(format!("the conditions of `{name}` are not imported; CEWCE never evaluated them"));
    }
    plain_transition(from_state, to_state, name, required_roles)
}

/// Adds a transition that rejects a draft, if there is none. A customer acts as the requester and needs it to
/// decline.
fn customer_rejection(states: &[State], transitions: &[Transition]) -> Option<Transition> {
    let draft = states.iter().find(|state| state.is_initial)?.id;
    let rejected = states.iter().find(|state| state.is_terminal && state.outcome == Outcome::Rejected)?.id;
    let exists = transitions.iter().any(|rule| rule.from_state == draft && rule.to_state == rejected);
    (!exists).then(|| plain_transition(draft, rejected, "Decline".to_owned(), Roles::new()))
}

fn plain_transition(from_state: u8, to_state: u8, name: String, required_roles: Roles) -> Transition {
    Transition {
        from_state,
        to_state,
        name,
        required_roles,
        conditions: Vec::new(),
        quorum: 1,
        four_eyes: true,
        needs_wallet: false,
        approvers: None,
        requester_only: None,
    }
}
