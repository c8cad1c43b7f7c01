//! Withholds an event from triggers if its type belongs to another signer: the node, or an inbound source.
//!
//! The event is then recorded as set aside, so that neither a forgery nor an accidental clash of names goes unnoticed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bowline_store::StoreError;
use bowline_types::{TenantId, Timestamp};

use super::MatchingContext;
use super::ruleset::StatelessMatchCandidates;
use crate::rules::EventFacts;
use crate::rules::signer::EventTypeOwners;

/// How long the list of an organization's inbound sources is reused.
const CACHE_MICROS: i64 = 1_000_000;
const CACHED_TENANTS_MAX: usize = 10_000;

/// The owners of event types by organization, with the time at which they were read.
#[derive(Debug, Default)]
pub(super) struct TypeOwnerCache(Mutex<HashMap<TenantId, (Timestamp, Arc<EventTypeOwners>)>>);

impl MatchingContext {
    /// Removes the triggers that do not accept the event's signer. Returns the reason if it removed any.
    pub(super) async fn withhold_if_forged(
        &self,
        facts: &EventFacts,
        passed: &mut StatelessMatchCandidates,
    ) -> Result<Option<String>, StoreError> {
        if facts.is_node_event {
            return Ok(None);
        }
        let Some(tenant_id) = facts.tenant_id else { return Ok(None) };
        let Some(problem) = self.type_owners(tenant_id).await?.signer_problem(facts) else { return Ok(None) };
        let count = passed.rules.len() + passed.followed.len();
        passed.rules.retain(|rule| rule.unpack().chooses_signer());
        passed.followed.retain(|following| following.chooses_signer);
        Ok((passed.rules.len() + passed.followed.len() < count).then_some(problem))
    }

    async fn type_owners(&self, tenant_id: TenantId) -> Result<Arc<EventTypeOwners>, StoreError> {
        let lock = || self.type_owners.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.clock.now();
        let is_fresh = |read_at: &Timestamp| (0..CACHE_MICROS).contains(&(now.micros() - read_at.micros()));
        if let Some((_, owners)) = lock().get(&tenant_id).filter(|(read_at, _)| is_fresh(read_at)) {
            return Ok(Arc::clone(owners));
        }
        let owners = Arc::new(EventTypeOwners::read(&self.ports, tenant_id).await?);
        let mut cached = lock();
        if cached.len() >= CACHED_TENANTS_MAX {
            cached.clear();
        }
        cached.insert(tenant_id, (now, Arc::clone(&owners)));
        Ok(owners)
    }
}
