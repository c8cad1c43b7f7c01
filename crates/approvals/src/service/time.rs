//! Applies approvals' deadlines: the first marks an approval as overdue, and the next escalates it.
//!
//! One process applies deadlines at a time. Each event's ID is derived from the approval's `visit` counter,
//! so a deadline takes effect only once, even if another process takes over.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bowline_projection::LeaderTask;
use bowline_runtime::async_trait;
use bowline_store::{Lease, StoreError};
use bowline_types::{EventId, TenantId, Timestamp};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::ApprovalService;
use crate::api_error::ApprovalApiError;
use crate::definition::Outcome;
use crate::instance::Instance;
use crate::people::ADMIN;
use crate::record::{Action, Method, Roles};
use crate::tables::{self, DueApproval};

/// The page size for reading due approvals.
const DUE_PAGE_SIZE: usize = 1_000;
/// The number of approvals processed concurrently, so that their events share a group commit.
const CONCURRENT_APPROVALS_MAX: usize = 128;
/// The maximum number of one organization's overdue approvals that a round holds in memory. Later rounds find the rest.
const TENANT_DUE_MAX: usize = 20_000;
/// The minimum number of events that an organization may write per round. Its share of a round is otherwise a
/// tenth of its overdue approvals.
///
/// A large backlog therefore delays other organizations' next round by only a fraction of a second, while the
/// cost of a round's query is spread over many events.
const TENANT_EVENTS_MIN: usize = 100;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An organization's overdue approvals, longest overdue first, and what remains of its share of the round.
#[derive(Debug, Default)]
struct OverdueApprovalBacklog {
    ids: VecDeque<Uuid>,
    events_left: usize,
}

impl OverdueApprovalBacklog {
    fn add(&mut self, id: Uuid) {
        if self.ids.len() < TENANT_DUE_MAX {
            self.ids.push_back(id);
            self.events_left = TENANT_EVENTS_MIN.max(self.ids.len() / 10);
        }
    }

    fn next(&mut self) -> Option<Uuid> {
        self.events_left = self.events_left.checked_sub(1)?;
        self.ids.pop_front()
    }
}

impl ApprovalService {
    /// Runs one round of applying expired deadlines, and returns the number of events written.
    ///
    /// # Errors
    /// The store failed, or a write failed and none succeeded. The next round applies the remaining deadlines.
    pub async fn apply_due_deadlines(&self) -> Result<usize, ApprovalApiError> {
        let now = self.now();
        let mut backlogs = self.overdue_backlogs(now).await?;
        let mut round_robin: VecDeque<TenantId> = backlogs.keys().copied().collect();
        let mut written = 0;
        let mut failure = None;
        let mut ticks = JoinSet::new();
        loop {
            while ticks.len() < CONCURRENT_APPROVALS_MAX
                && let Some(tenant_id) = round_robin.pop_front()
            {
                if let Some(id) = backlogs.get_mut(&tenant_id).and_then(OverdueApprovalBacklog::next) {
                    let service = self.clone();
                    ticks.spawn(async move { (tenant_id, service.apply_deadline(tenant_id, id, now).await) });
                    round_robin.push_back(tenant_id);
                }
            }
            let Some(ended) = ticks.join_next().await else { break };
            let (tenant_id, ticked) = ended.map_err(|error| StoreError::Internal(error.to_string()))?;
            match ticked {
                Ok(true) => {
                    written += 1;
                    continue;
                }
                Ok(false) => {}
                // One organization's failure must not stop the others.
                Err(refusal) => failure = Some(refusal),
            }
            // Approvals that cannot be processed stay at the front of every round, so they must not use up the share.
            if let Some(backlog) = backlogs.get_mut(&tenant_id) {
                backlog.events_left += 1;
                if !round_robin.contains(&tenant_id) {
                    round_robin.push_back(tenant_id);
                }
            }
        }
        match failure {
            Some(refusal) if written == 0 => Err(refusal),
            _ => Ok(written),
        }
    }

    /// Reads each organization's overdue approvals.
    async fn overdue_backlogs(
        &self,
        now: Timestamp,
    ) -> Result<BTreeMap<TenantId, OverdueApprovalBacklog>, StoreError> {
        let mut backlogs = BTreeMap::<TenantId, OverdueApprovalBacklog>::new();
        let mut after = DueApproval::BEGINNING;
        loop {
            let page = tables::due_approvals(&self.0.engine, false, now, after, DUE_PAGE_SIZE).await?;
            for due in &page {
                backlogs.entry(due.tenant_id).or_default().add(due.id);
            }
            match page.last() {
                Some(last) if page.len() == DUE_PAGE_SIZE => after = *last,
                _ => return Ok(backlogs),
            }
        }
    }

    /// Loads an approval, and rebuilds it from its events if its row is corrupt, so that a corrupt row does not
    /// postpone a deadline.
    async fn load_current_or_replay(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<Option<Instance>, StoreError> {
        match self.load_current::<Instance>(tenant_id, id).await {
            Err(StoreError::Internal(_)) => self.replay::<Instance>(tenant_id, id).await.map(Some),
            found => found,
        }
    }

    pub(super) async fn apply_deadline(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        now: Timestamp,
    ) -> Result<bool, ApprovalApiError> {
        // The row may lag, so the approval's current state decides whether it is overdue.
        let Some(mut instance) = Box::pin(self.load_current_or_replay(tenant_id, id)).await? else {
            return Ok(false);
        };
        let is_due = instance.due_at().is_some_and(|due| due <= now);
        if !is_due {
            return Ok(false);
        }
        let Some(mut action) = instance.next_of_time() else { return Ok(false) };
        let mut clock = self.node_caller(tenant_id, Method::Clock, "the clock".to_owned(), Roles::new());
        if matches!(action, Action::Escalate { to_state } if instance.analysis().outcome(to_state) == Some(Outcome::Approved))
        {
            self.revalidation_cache(tenant_id).revalidate(&mut instance).await?;
            if let Some(hold) = instance.hold() {
                // When events are replayed, a cancellation that is not a transition of the workflow is
                // accepted only from the administrator role.
                clock.actor.roles.insert(ADMIN.to_owned());
                action =
                    Action::Cancel { reason: format!("the deadline would have approved it, but {hold}") };
            }
        }
        let name = format!("{}/{}", instance.visit, action.event_type());
        let event_id = EventId::new(Uuid::new_v5(&id, name.as_bytes()));
        self.write_node_action(&clock, &instance, event_id, action).await
    }
}

/// The background task that applies deadlines. A lease keeps it to one process at a time.
#[derive(Debug)]
pub(crate) struct ApprovalDeadlineTask(pub(crate) ApprovalService);

#[async_trait]
impl LeaderTask for ApprovalDeadlineTask {
    async fn lead(&mut self, _: &Lease) {
        loop {
            match self.0.apply_due_deadlines().await {
                // An organization may have more overdue approvals than its share of one round.
                Ok(written) if written > 0 => continue,
                Ok(_) => {}
                Err(refusal) => {
                    let code = refusal.code();
                    tracing::warn!(component = "approvals", code, "Failed to apply deadlines, retrying");
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            tracing::warn!(component = "approvals", %error, "Failed to acquire the lease for deadlines");
        }
    }
}
