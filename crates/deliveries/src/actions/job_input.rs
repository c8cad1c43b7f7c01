//! Converts a stored job into the input from which its request is rendered.

use std::sync::Arc;

use bowline_event_log::authorship::{is_node_agent, is_node_store};
use bowline_outbound::input::{AttemptInput, TemplateEventSource, TemplateOptions};
use bowline_outbound::outcome::AttemptFailure;
use bowline_outbound::owner::JobOwner;
use bowline_types::{AgentId, Timestamp, public_tenant};
use serde::Deserialize;

use crate::tables::{JobRecord, NewJob};

/// Creates the input for a call, whose request is already prepared. The caller's content is never
/// presented as written by the node.
pub(crate) fn call_input(job: &JobRecord, now: Timestamp) -> AttemptInput {
    AttemptInput {
        tenant_id: job.tenant_id,
        job_id: job.job_id,
        owner: job.owner,
        event_id: job.event_id.to_string(),
        is_node_event: false,
        attempt: job.attempts,
        source: Arc::new(TemplateEventSource::empty()),
        signed_event: None,
        trace: None,
        protected: None,
        now,
    }
}

/// Creates the input for an attempt at a job.
///
/// # Errors
/// Fails if the job's event is not a JSON object, which happens only with a damaged row.
pub(crate) fn attempt_input(
    record: &JobRecord,
    owner: JobOwner,
    owner_name: &str,
    options: TemplateOptions,
    now: Timestamp,
) -> Result<AttemptInput, AttemptFailure> {
    let job = &record.job;
    let source = event_source(job, owner, owner_name, options);
    source.check()?;
    let event_id = job.event_id.to_string();
    Ok(AttemptInput {
        tenant_id: job.tenant_id,
        job_id: job.job_id,
        owner,
        event_id,
        is_node_event: is_node_event(job),
        attempt: record.attempts,
        source: Arc::new(source),
        signed_event: None,
        trace: None,
        protected: None,
        now,
    })
}

/// Creates the source of a job's event. Templates refer to the owner as `KIND_id` and `KIND_name`.
pub(super) fn event_source(
    job: &NewJob,
    owner: JobOwner,
    owner_name: &str,
    options: TemplateOptions,
) -> TemplateEventSource {
    let added = vec![
        ("job_id".to_owned(), job.job_id.to_string()),
        (format!("{}_id", owner.kind), owner.id.to_string()),
        (format!("{}_name", owner.kind), owner_name.to_owned()),
        ("event_id".to_owned(), job.event_id.to_string()),
    ];
    TemplateEventSource::new(job.event.to_string(), added, options)
}

fn is_node_event(job: &NewJob) -> bool {
    /// On an organization's stream, trigger matching copies `source_agent_id` from the envelope.
    #[derive(Deserialize)]
    struct EventSignerField {
        source_agent_id: AgentId,
    }
    let has_node_signer = || {
        serde_json::from_str(&job.event)
            .is_ok_and(|signer: EventSignerField| is_node_agent(signer.source_agent_id))
    };
    job.stream.tenant_id != public_tenant() && (is_node_store(job.stream.store_id) || has_node_signer())
}
