//! Stores authenticated messages that cannot be converted to events, and reports their sources.
//!
//! Some senders never retry, so the raw body is stored as a dead letter, subject to the dead letter quotas.
//! Credentials and signatures are not stored.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_event_log::EventLogHandle;
use bowline_runtime::{CheckFinding, Fact, HealthCheck};
use bowline_store::sql::{decode, sql};
use bowline_store::{Diagnostics, LetterReason, NewDeadLetter, StoreError};
use bowline_types::EventId;
use serde_json::json;
use uuid::Uuid;

use crate::formats::InboundRequest;
use crate::source::InboundSourceRecord;

const KEPT_HEADERS: [&str; 5] = ["content-type", "ce-", "webhook-id", "svix-id", "x-github-"];

const FAILING_SOURCES_SQL: &str =
    "SELECT substr(event_type, 9) AS source, count(*) AS letters FROM dead_letter_events
    WHERE event_type LIKE 'inbound:%' AND status <> 'resolved' GROUP BY event_type ORDER BY 2 DESC LIMIT 10";

/// Source names with their dead letter counts.
type FailingSources = Vec<(String, i64)>;

pub(crate) const CHECKS: &[HealthCheck<Fact<FailingSources>>] = &[HealthCheck {
    name: "inbound",
    about: "every authenticated inbound message became an event",
    evaluate: check_failing_sources,
}];

/// Stores a request as a dead letter. It uses the event's ID, if known, so that a successful redelivery
/// resolves it.
pub(crate) async fn store_dead_letter(
    line: &EventLogHandle,
    source: &InboundSourceRecord,
    event_id: Option<EventId>,
    request: &InboundRequest<'_>,
    problem: &str,
) -> Result<(), StoreError> {
    let mut headers = request.headers.clone();
    headers.retain(|name, _| KEPT_HEADERS.iter().any(|prefix| name.starts_with(prefix)));
    let payload = json!({ "headers": headers, "body_base64": STANDARD.encode(request.body) }).to_string();
    let letter = NewDeadLetter {
        event_id: event_id
            .unwrap_or_else(|| EventId::new(Uuid::new_v5(&source.agent_id().uuid(), payload.as_bytes()))),
        stream: source.stream,
        event_type: format!("inbound:{}", source.name),
        reason: LetterReason::InvariantViolation,
        // PostgreSQL's `text` type cannot store NUL.
        error_message: problem.replace('\0', " "),
        follower: String::new(),
        sequence_number: None,
        payload,
        metadata: "{}".to_owned(),
    };
    if !line.dead_letters.insert(letter).await? {
        tracing::error!(
            component = "inbound", tenant_id = %source.stream.tenant_id, source = source.name,
            "A rejected inbound message was not kept: delete dead letters, or raise line.dead_letters"
        );
    }
    Ok(())
}

pub(crate) async fn failing_sources(inspector: &dyn Diagnostics) -> Result<FailingSources, StoreError> {
    decode(&sql(FAILING_SOURCES_SQL).inspect(inspector).await?, |row| {
        Ok((row.get("source")?, row.get("letters")?))
    })
}

fn check_failing_sources(failing: &Fact<FailingSources>) -> CheckFinding {
    match failing {
        Err(reason) => CheckFinding::skipped(format!("no store: {reason}")),
        Ok(sources) if sources.is_empty() => CheckFinding::ok("no inbound source has rejected messages"),
        Ok(sources) => {
            let finding = CheckFinding::warn(
                "inbound sources have messages that did not become events",
                "see the causes with `bowline dead-letters list`, fix them and have the sender deliver again",
            );
            sources
                .iter()
                .fold(finding, |finding, (source, count)| finding.with_evidence(source.clone(), *count))
        }
    }
}
