//! Reapplies erasures, legal holds and hold releases after a restore.
//!
//! A request was checked against the holds when it was accepted, so it is not checked again. Its payloads are
//! removed before the node serves requests, and the reconciler completes the remaining steps.

use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_store::continuity::{self, CarryOverTable, ContinuityEntry};
use bowline_store::erasures::{
    self, EntityRef, ErasureStage, ErasureSubject, HOLD_CHANGES, LegalHoldRecord, REQUEST_CHANGES,
    StoredErasureRequest,
};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{StoreId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

use crate::plan::ErasurePlan;
use crate::reconciler::{ErasureReconciler, describe_error};

const RELEASE: &str = "hold_release";
const HOLD: &str = "hold";

pub(crate) const TABLES: &[CarryOverTable] = &[
    CarryOverTable {
        kind: RELEASE,
        since_version: continuity::CONTINUITY_SINCE,
        change_kind: HOLD_CHANGES,
        sqlite: "SELECT json_array(hex(tenant_id), hex(store_id), hex(hold_id)) FROM released_holds",
        postgres: "SELECT json_build_array(tenant_id, store_id, hold_id)::text FROM released_holds",
        parse_entry: |row| {
            let (tenant_id, store_id, id): (TenantId, StoreId, Uuid) = serde_json::from_str(row)?;
            Ok(ContinuityEntry::new(id, 1, (StreamId::new(tenant_id, store_id), id)))
        },
    },
    CarryOverTable {
        kind: "erasure",
        since_version: 84,
        change_kind: REQUEST_CHANGES,
        sqlite: "SELECT json_array(hex(tenant_id), hex(store_id), hex(request_id), requested_at, details) FROM erasure_requests",
        postgres: "SELECT json_build_array(tenant_id, store_id, request_id, (extract(epoch FROM requested_at) * 1e6)::bigint, details)::text
             FROM erasure_requests",
        parse_entry: |row| {
            let (tenant_id, store_id, id, micros, details): (TenantId, StoreId, Uuid, i64, String) = serde_json::from_str(row)?;
            let details: ErasurePlan = serde_json::from_str(&details)?;
            // The number of events serves as the version, because a plan only grows. The exception is a
            // restored database, which omits the events that it lacks.
            let version = 1 + details.events.len() as i64;
            Ok(ContinuityEntry::new(format!("{micros:020}/{id}"), version, (StreamId::new(tenant_id, store_id), id, micros, details)))
        },
    },
    CarryOverTable {
        kind: HOLD,
        since_version: 84,
        change_kind: HOLD_CHANGES,
        sqlite: "SELECT details FROM legal_holds",
        postgres: "SELECT details FROM legal_holds",
        parse_entry: |row| serde_json::from_str::<LegalHoldRecord>(row).map(|hold| ContinuityEntry::new(hold.id, 1, hold)),
    },
];

pub(crate) struct ErasureCarryOver(pub(crate) Arc<ErasureReconciler>);

impl std::fmt::Debug for ErasureCarryOver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ErasureCarrier").finish_non_exhaustive()
    }
}

#[async_trait]
impl CarryOverHandler for ErasureCarryOver {
    fn tables(&self) -> &'static [CarryOverTable] {
        TABLES
    }

    async fn apply(&self, kind: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        match kind {
            RELEASE => {
                let (stream, id) = entry.parse()?;
                erasures::reinstate_release(&self.0.engine(), stream, id).await
            }
            HOLD => erasures::reinstate_hold(&self.0.engine(), &entry.parse()?).await,
            _ => self.reapply_erasure(entry.parse()?).await,
        }
    }
}

impl ErasureCarryOver {
    async fn reapply_erasure(&self, erasure: (StreamId, Uuid, i64, ErasurePlan)) -> Result<(), StoreError> {
        let (stream, id, micros, mut details) = erasure;
        let engine = self.0.engine();
        match erasures::request(&engine, id).await? {
            Some(request) if request.stage != ErasureStage::Payloads => return Ok(()),
            Some(request) => details = ErasurePlan::from_request(&request)?,
            None => {
                let subjects = self.retain_existing_events(stream.tenant_id, &mut details).await?;
                if subjects.is_empty() && details.rejected_events.is_empty() {
                    return Ok(());
                }
                let requested_at = Timestamp::from_micros(micros);
                let request = StoredErasureRequest {
                    id,
                    stream,
                    requested_at,
                    stage: ErasureStage::Payloads,
                    revision: 0,
                    details: details.to_json()?,
                };
                erasures::reinstate(&engine, request, subjects).await?;
            }
        }
        let Err(error) = Box::pin(self.0.remove(stream, &details)).await else { return Ok(()) };
        // Erasing a copy may be deferred, for example by a delivery that was in flight during the backup. A
        // payload that is still readable is an error.
        for event in &details.events {
            match self
                .0
                .line()
                .store
                .event(StreamId::new(stream.tenant_id, event.store_id), event.event_id)
                .await
            {
                Ok(Some(stored)) if event.erases_payload && !stored.envelope.payload.is_removed() => {
                    return Err(error);
                }
                Ok(_) | Err(StoreError::ArchiveUnavailable(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.0.record_problem(id, &describe_error(error));
        Ok(())
    }

    /// Removes from the plan the events that the restored database does not contain, and returns the subjects
    /// to erase.
    async fn retain_existing_events(
        &self,
        tenant_id: TenantId,
        details: &mut ErasurePlan,
    ) -> Result<Vec<ErasureSubject>, StoreError> {
        let mut subjects = Vec::new();
        for mut event in std::mem::take(&mut details.events) {
            let stream = StreamId::new(tenant_id, event.store_id);
            match self.0.line().store.event(stream, event.event_id).await {
                Ok(Some(stored)) => event.sequence_number = stored.receipt.sequence_number,
                Ok(None) => continue,
                // The event exists, because only existing events are looked up in the archive.
                Err(StoreError::ArchiveUnavailable(_)) => {}
                Err(error) => return Err(error),
            }
            if event.erases_payload || event.erases_document.is_some() {
                // The entity can stay empty because only the hold check reads it.
                let entity = EntityRef { entity_type: String::new(), entity_id: String::new() };
                subjects.push(ErasureSubject {
                    stream,
                    entity,
                    event: Some((event.event_id, event.sequence_number)),
                });
            }
            details.events.push(event);
        }
        Ok(subjects)
    }
}
