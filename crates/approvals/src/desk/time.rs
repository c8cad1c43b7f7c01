//! Deadlines of approvals: the first marks an approval as late, the next one escalates it.
//!
//! One process applies them at a time. An event's id is made of the visit, so each deadline takes effect once, also after a change
//! of the process.

use std::collections::HashMap;
use std::time::Duration;

use async_trait::async_trait;
use bowline_projection::Term;
use bowline_store::{Lease, StoreError};
use bowline_types::{EventId, TenantId, Timestamp};
use futures_util::future::join_all;
use uuid::Uuid;

use super::Desk;
use crate::instance::Instance;
use crate::record::{Method, Roles};
use crate::refusal::Refusal;
use crate::tables::{self, Due};

/// Approvals of one page.
const DUE_AT_ONCE: usize = 1_000;
/// Approvals that are acted on at the same time: the line writes their events together.
const TOGETHER: usize = 8;
/// Events that one organization gets in a round, so that its flood of late approvals does not delay the others'.
const TENANT_EVENTS_MAX: usize = 100;

const POLL: Duration = Duration::from_secs(1);

impl Desk {
    /// Applies the deadlines that have passed; returns how many events it wrote.
    ///
    /// # Errors
    /// The store failed, or the line refused everything; the next round applies the rest.
    pub async fn let_time_pass(&self) -> Result<usize, Refusal> {
        let now = self.now();
        let (mut written, mut failure, mut after) = (0, None, Due::BEGINNING);
        let mut written_for: HashMap<TenantId, usize> = HashMap::new();
        loop {
            // Those that can't be acted on stay the first ones, and must not keep the others from being seen.
            let due = tables::due(&self.0.engine, false, now, after, DUE_AT_ONCE).await?;
            for together in due.chunks(TOGETHER) {
                let mut begun: HashMap<TenantId, usize> = HashMap::new();
                let mut ticks = Vec::with_capacity(together.len());
                for &Due { tenant_id, id, .. } in together {
                    let before = written_for.get(&tenant_id).copied().unwrap_or_default();
                    let begun_for = begun.entry(tenant_id).or_insert(before);
                    if *begun_for < TENANT_EVENTS_MAX {
                        *begun_for += 1;
                        ticks.push(async move { (tenant_id, self.tick(tenant_id, id, now).await) });
                    }
                }
                for (tenant_id, ticked) in join_all(ticks).await {
                    match ticked {
                        Ok(is_written) => {
                            written += usize::from(is_written);
                            *written_for.entry(tenant_id).or_default() += usize::from(is_written);
                        }
                        // One organization's trouble is not another's.
                        Err(refusal) => failure = Some(refusal),
                    }
                }
            }
            match due.last() {
                Some(last) if due.len() == DUE_AT_ONCE => after = *last,
                _ => break,
            }
        }
        match failure {
            Some(refusal) if written == 0 => Err(refusal),
            _ => Ok(written),
        }
    }

    async fn tick(&self, tenant_id: TenantId, id: Uuid, now: Timestamp) -> Result<bool, Refusal> {
        // The row may be behind: the approval itself tells whether it is late.
        let Some(instance) = self.at_head::<Instance>(tenant_id, id).await? else { return Ok(false) };
        let is_due = instance.due_at().is_some_and(|due| due <= now);
        let Some(action) = instance.next_of_time().filter(|_| is_due) else { return Ok(false) };
        let clock = self.node(tenant_id, Method::Clock, "the clock".to_owned(), Roles::new());
        let name = format!("{}/{}", instance.visit, action.event_type());
        let event_id = EventId::new(Uuid::new_v5(&id, name.as_bytes()));
        self.note(&clock, &instance, event_id, action).await
    }
}

/// Lets time pass whenever no other process does.
#[derive(Debug)]
pub(crate) struct Deadlines(pub(crate) Desk);

#[async_trait]
impl Term for Deadlines {
    async fn lead(&mut self, _: &Lease) {
        loop {
            match self.0.let_time_pass().await {
                // An organization may have more than its share of a round.
                Ok(written) if written > 0 => continue,
                Ok(_) => {}
                Err(refusal) => {
                    let code = refusal.code();
                    tracing::warn!(component = "approvals", code, "Deadlines fell back, retrying");
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn failed(&mut self, error: &StoreError) {
        if !error.is_known_absence() {
            tracing::warn!(component = "approvals", %error, "Lease of the deadlines can't be taken");
        }
    }
}
