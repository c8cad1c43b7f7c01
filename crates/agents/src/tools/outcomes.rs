//! Wakes the tool calls that wait for named actions, which can take days.
//!
//! One task per organization follows its journal while any call waits, so idle cost does not grow with their number. A wake-up
//! is only a hint: the woken call reads its own state, and also does so periodically.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bowline_causation::{Journal, names};
use bowline_store::{ReadQuery, StoreError};
use bowline_types::TenantId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use uuid::Uuid;

use super::Tools;
use super::named::CallsRequest;
use super::native::RETRY_INTERVAL;

const PAGE_EVENTS: usize = 500;
const PAGE_BYTES: usize = 4 << 20;
const WAIT_TIME_MAX: Duration = Duration::from_secs(10);

type WaitersByTenant = HashMap<TenantId, HashMap<Uuid, Weak<Notify>>>;

/// An organization has an entry for as long as its task runs.
#[derive(Debug, Default)]
pub(super) struct CallWaiters(Mutex<WaitersByTenant>);

/// The calls that have an outcome in a range of the journal.
#[derive(Serialize, Deserialize)]
pub(super) struct EndedCalls {
    ids: Vec<Uuid>,
    /// The last sequence number that was read.
    through: u64,
}

#[derive(Deserialize)]
struct OutcomePayload {
    call_id: Uuid,
}

impl Tools {
    /// Notified when a call may have ended. The caller MUST read the call's state after this.
    pub(super) fn watch(&self, tenant_id: TenantId, id: Uuid) -> Arc<Notify> {
        let (notify, mut waiters) = (Arc::new(Notify::new()), self.waiters());
        if !waiters.contains_key(&tenant_id) {
            let tools = self.clone();
            let task = async move { tools.0.stop.run_until_cancelled(tools.follow(tenant_id)).await };
            self.0.calls.spawn_on(task, &self.0.runtime);
        }
        waiters.entry(tenant_id).or_default().insert(id, Arc::downgrade(&notify));
        notify
    }

    async fn follow(&self, tenant_id: TenantId) {
        let mut after = None;
        loop {
            let Ok(EndedCalls { mut ids, through }) =
                self.query_calls(CallsRequest::Ended(tenant_id, after)).await
            else {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            };
            let mut all = self.waiters();
            let waiters = all.entry(tenant_id).or_default();
            waiters.retain(|_, notify| notify.strong_count() > 0);
            if waiters.is_empty() {
                all.remove(&tenant_id);
                return;
            }
            if after.replace(through).is_none() {
                ids.extend(waiters.keys());
            }
            ids.iter().filter_map(|id| waiters.get(id)?.upgrade()).for_each(|notify| notify.notify_one());
        }
    }

    fn waiters(&self) -> MutexGuard<'_, WaitersByTenant> {
        self.0.waiters.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EndedCalls {
    /// Reads the journal after a number, or only its head. If it has not grown, this waits before it returns.
    pub(super) async fn read(
        journal: &Journal,
        tenant_id: TenantId,
        after: Option<u64>,
    ) -> Result<Self, StoreError> {
        let (reader, stream) = (&journal.line().reader, Journal::stream(tenant_id));
        let mut growth = reader.growth(stream);
        growth.forget();
        let head = reader.head(stream).await?.map_or(0, |head| head.head);
        if after == Some(head) {
            tokio::time::timeout(WAIT_TIME_MAX, growth.wait()).await.ok();
        }
        let Some(after) = after.filter(|after| *after < head) else {
            return Ok(Self { ids: Vec::new(), through: head });
        };
        let page = reader
            .read(ReadQuery { bytes_max: PAGE_BYTES, ..ReadQuery::from(stream, after + 1, PAGE_EVENTS) })
            .await?;
        let outcomes = page.events.iter().map(|event| &event.envelope).filter(|envelope| {
            envelope.event_type.starts_with(names::ACTION_PREFIX)
                && envelope.event_type != names::ACTION_REQUESTED
        });
        let outcomes = outcomes
            .filter_map(|envelope| serde_json::from_str::<OutcomePayload>(envelope.payload.text()).ok());
        let through = page.events.last().map_or(head, |last| last.receipt.sequence_number);
        Ok(Self { ids: outcomes.map(|outcome| outcome.call_id).collect(), through })
    }
}
