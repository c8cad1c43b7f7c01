//! Deletes data from erased events that remains in condition state.
//!
//! Watches store one payload field. Averages and counters are keyed by the payload's `agent_id`, so they can
//! be found only while the payload exists.

use bowline_causation::ErasedPayloadCopyRemover;
use bowline_runtime::async_trait;
use bowline_store::{Engine, StoreError, StoredEvent, writing};
use bowline_types::StreamId;
use uuid::Uuid;

use crate::rules::EventFacts;

pub(crate) struct ConditionEraser(pub(crate) Engine);

#[async_trait]
impl ErasedPayloadCopyRemover for ConditionEraser {
    async fn before_removal(&self, stream: StreamId, events: &[StoredEvent]) -> Result<(), StoreError> {
        let mut subjects: Vec<String> = events.iter().filter_map(payload_subject).collect();
        subjects.sort_unstable();
        subjects.dedup();
        if subjects.is_empty() {
            return Ok(());
        }
        writing!(self.0, delete_state(stream, &subjects))
    }

    async fn erase_copies(&self, stream: StreamId, events: &[StoredEvent]) -> Result<(), StoreError> {
        // Matching may have written more state since `before_removal` was first called.
        self.before_removal(stream, events).await?;
        let ids: Vec<Uuid> = events.iter().map(|event| event.envelope.event_id.uuid()).collect();
        writing!(self.0, delete_watches(stream, &ids))
    }
}

/// The subject under which an event's condition state is stored, or `None` if it does not come from the
/// payload.
fn payload_subject(event: &StoredEvent) -> Option<String> {
    let subject = EventFacts::from_event(event).ok()?.subject;
    let signer = event.envelope.source_agent_id.to_string();
    (!subject.is_empty() && subject != signer).then_some(subject)
}

mod sqlite {
    use rusqlite::{Connection, Result};

    use super::{StreamId, Uuid};

    pub(super) fn delete_state(connection: &Connection, stream: StreamId, subjects: &[String]) -> Result<()> {
        // The range contains the subject itself and the same subject with a `#` suffix (see
        // `ConditionStateName::subject`).
        let mut delete = connection.prepare(
            "DELETE FROM trigger_state WHERE (trigger_id, condition_id) IN (
                 SELECT trigger_id, condition_id FROM triggers JOIN trigger_conditions USING (trigger_id)
                 WHERE tenant_id = ?1 AND deleted_at IS NULL)
             AND tenant_id = ?1 AND store_id = ?2 AND subject >= ?3 AND subject < ?3 || '$'
             AND instr(subject || '#', ?3 || '#') = 1",
        )?;
        for subject in subjects {
            delete.execute((stream.tenant_id.as_bytes(), stream.store_id.as_bytes(), subject))?;
        }
        Ok(())
    }

    pub(super) fn delete_watches(connection: &Connection, stream: StreamId, events: &[Uuid]) -> Result<()> {
        for table in ["event_watches", "event_follows"] {
            let mut delete = connection.prepare(&format!(
                "DELETE FROM {table} INDEXED BY {table}_occurrence WHERE tenant_id = ?1 AND store_id = ?2 AND occurrence = ?3"
            ))?;
            for event in events {
                delete.execute((
                    stream.tenant_id.as_bytes(),
                    stream.store_id.as_bytes(),
                    event.as_bytes(),
                ))?;
            }
        }
        Ok(())
    }
}

mod postgres {
    use sqlx::{PgConnection, Result};

    use super::{StreamId, Uuid};

    pub(super) async fn delete_state(
        connection: &mut PgConnection,
        stream: StreamId,
        subjects: &[String],
    ) -> Result<()> {
        let sql = "DELETE FROM trigger_state
             WHERE trigger_id IN (SELECT trigger_id FROM triggers WHERE tenant_id = $1 AND deleted_at IS NULL)
             AND tenant_id = $1 AND store_id = $2
             AND EXISTS (SELECT FROM UNNEST($3::text[]) AS k (erased) WHERE starts_with(subject || '#', erased || '#'))";
        let delete = sqlx::query(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
        delete.bind(subjects).execute(connection).await.map(drop)
    }

    pub(super) async fn delete_watches(
        connection: &mut PgConnection,
        stream: StreamId,
        events: &[Uuid],
    ) -> Result<()> {
        let sql = "WITH watches AS (DELETE FROM event_watches WHERE tenant_id = $1 AND store_id = $2 AND occurrence = ANY($3))
             DELETE FROM event_follows WHERE tenant_id = $1 AND store_id = $2 AND occurrence = ANY($3)";
        let delete = sqlx::query(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
        delete.bind(events).execute(connection).await.map(drop)
    }
}
