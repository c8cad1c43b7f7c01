//! The sections (`LifecycleStep` values) that approvals add to the output of the explain command: who acted,
//! what they did, and the approval's resulting state.
//!
//! An approval's first event has the approval's own ID, so explaining it shows the whole history, followed by whom the
//! approval is waiting for. Chapters are built from the approval's own events, and a viewer sees nothing of another
//! organization.

use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource};
use bowline_runtime::async_trait;
use bowline_store::{StoreError, StoredEvent};
use uuid::Uuid;

use crate::entity::{APPROVAL, ApprovalStreamEntity as _, STORE_ID};
use crate::instance::Instance;
use crate::service::ApprovalService;
use crate::trail::AuditTrailEntry;

/// Supplies the sections of the explain command's output that describe an approval event.
#[derive(Debug)]
pub(crate) struct ApprovalExplainer(pub(crate) ApprovalService);

#[async_trait]
impl LifecycleStepSource for ApprovalExplainer {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let envelope = &subject.event.envelope;
        let tenant_id = envelope.stream.tenant_id;
        let is_seen = subject.viewer.is_none_or(|viewer| viewer == tenant_id);
        if envelope.stream.store_id != STORE_ID || envelope.entity_type != APPROVAL || !is_seen {
            return Ok(Vec::new());
        }
        let Ok(id) = envelope.entity_id.parse::<Uuid>() else { return Ok(Vec::new()) };
        let number = subject.event.receipt.sequence_number;
        let events = self.0.history(tenant_id, id).await?;
        let is_first = events.first().is_some_and(|first| first.receipt.sequence_number == number);
        let until = events.iter().take_while(|event| is_first || event.receipt.sequence_number <= number);
        let mut instance = None;
        let mut steps = Vec::new();
        for event in until {
            instance = Instance::fold(id, instance, event);
            if is_first || event.receipt.sequence_number == number {
                steps.extend(instance.as_ref().and_then(|instance| describe_step(event, instance)));
            }
        }
        if is_first && let Some(instance) = instance {
            steps.extend(describe_waiting(&instance));
            let reason = self.0.blocked_reason(tenant_id, &instance).await?;
            steps.extend(reason.map(|reason| {
                LifecycleStep::pending("approval", format!("nobody can approve it: {reason}"))
            }));
        }
        Ok(steps)
    }
}

/// The step for an event's effect on its approval; `instance` is the approval after the event.
fn describe_step(event: &StoredEvent, instance: &Instance) -> Option<LifecycleStep> {
    let line = AuditTrailEntry::from_event(event, Some(&instance.definition))?;
    let state = instance.here().map_or_else(String::new, |state| state.name.clone());
    let description =
        format!("{} {}; the approval `{}` is in state `{state}`", line.actor, line.told, instance.title);
    let step = LifecycleStep::done("approval", Some(line.at), description)
        .with_detail("approval_id", &instance.id)
        .with_detail("version", instance.version)
        .with_detail("status", instance.status());
    Some(step)
}

/// The step that shows whom an open approval is waiting for, and its deadline.
fn describe_waiting(instance: &Instance) -> Option<LifecycleStep> {
    let state = instance.here()?;
    if instance.outcome().is_some() {
        return None;
    }
    let awaited = instance.awaited_names();
    let waits_for = match awaited.is_empty() {
        true => "any of its readers".to_owned(),
        false => awaited.join(", "),
    };
    let description = format!("the approval waits in state `{}` for {waits_for}", state.name);
    let step = LifecycleStep::pending("approval", description);
    Some(match instance.due_at() {
        Some(due) => step.with_detail("due_at", &due),
        None => step,
    })
}
