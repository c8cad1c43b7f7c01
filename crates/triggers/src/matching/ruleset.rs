//! This process's cache of compiled triggers, updated incrementally from the store.
//!
//! A trigger with a `not_followed_by` condition compiles to two rules: one for the first event and one for the
//! follow-up event. Both are in the same index, and are updated together.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bowline_runtime::compute;
use bowline_store::StoreError;
use bowline_types::TenantId;
use metrics::gauge;
use tokio::sync::Mutex;
use uuid::Uuid;

use super::ordering::{OrderedActions, ordered_actions};
use crate::FieldProblem;
use crate::metrics::RULES;
use crate::rules::{NotFollowedByCondition, PackedRule, RuleIndex, TriggerRule};
use crate::tables::{TriggerChange, TriggerRecord, TriggerStore};

/// Number of trigger changes read per query.
const CHANGES_BATCH_MAX: usize = 2_000;

/// The compiled triggers and the revision that they reflect.
#[derive(Debug, Default)]
pub(crate) struct Ruleset {
    triggers: Arc<RwLock<CompiledTriggers>>,
    /// Only the task that holds this lock reads changes.
    progress: Arc<Mutex<RulesetRefreshState>>,
    /// Calls of [`Self::refresh`] so far.
    calls: AtomicU64,
}

/// How far trigger changes have been read.
#[derive(Debug, Default)]
struct RulesetRefreshState {
    revision: u64,
    /// The number of calls made before the last read that found no changes. Those calls need no further read.
    calls_served: u64,
}

/// The compiled triggers, indexed for matching.
#[derive(Debug, Default)]
pub(crate) struct CompiledTriggers {
    pub(crate) index: RuleIndex,
    /// The triggers and endpoints that have ordered actions, including disabled ones.
    pub(super) ordered_actions: HashMap<Uuid, OrderedActions>,
    /// The triggers and endpoints whose new jobs are parked: disabled ones, and those that wait for adoption.
    pub(super) paused_owners: HashSet<Uuid>,
    /// The organizations of the disabled event log triggers. Their streams are matched all the same, or a trigger that is
    /// enabled again would fire for every event that it has missed.
    pub(super) disabled_line_triggers: HashMap<Uuid, TenantId>,
    /// The `not_followed_by` conditions of enabled triggers, by trigger ID.
    follow_ups_by_trigger: HashMap<Uuid, Arc<NotFollowedByCondition>>,
    /// The same conditions by the ID of their follow-up rule. Includes disabled triggers, so that one that is
    /// re-enabled before a watch expires has missed no follow-up.
    follow_ups_by_rule: HashMap<Uuid, Arc<NotFollowedByCondition>>,
}

/// The triggers whose stateless conditions an event passes.
#[derive(Debug, Default)]
pub(crate) struct StatelessMatchCandidates {
    pub(crate) rules: Vec<PackedRule>,
    /// The `not_followed_by` conditions of the triggers in `rules`.
    pub(crate) awaited: Vec<Arc<NotFollowedByCondition>>,
    /// The `not_followed_by` conditions for which this event is a follow-up.
    pub(crate) followed: Vec<Arc<NotFollowedByCondition>>,
}

impl StatelessMatchCandidates {
    /// Whether the event passed any trigger or follow-up rule.
    pub(crate) fn has_any(&self) -> bool {
        !(self.rules.is_empty() && self.followed.is_empty())
    }

    /// Returns the trigger's `not_followed_by` condition, if it has one.
    pub(crate) fn follow_up_condition(&self, trigger_id: Uuid) -> Option<&NotFollowedByCondition> {
        self.awaited.iter().find(|following| following.trigger_id == trigger_id).map(|following| &**following)
    }
}

/// A compiled trigger change.
struct CompiledTriggerChange {
    trigger_id: Uuid,
    /// None if the trigger is not to be matched.
    rule: Option<TriggerRule>,
    following: Option<(NotFollowedByCondition, TriggerRule)>,
    ordered: OrderedActions,
    is_paused: bool,
    /// The organization, if it is a disabled event log trigger.
    disabled_in: Option<TenantId>,
}

impl Ruleset {
    /// Locks the cached triggers for reading.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, CompiledTriggers> {
        self.triggers.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Loads trigger changes from the store. Afterwards the cache has every trigger that was created before this call.
    /// Concurrent calls share a read.
    pub(crate) async fn refresh(&self, tables: &dyn TriggerStore) -> Result<(), StoreError> {
        self.refresh_with(|revision| tables.trigger_changes(revision, CHANGES_BATCH_MAX)).await
    }

    async fn refresh_with<F>(&self, changes_after: impl Fn(u64) -> F) -> Result<(), StoreError>
    where
        F: Future<Output = Result<Vec<TriggerChange>, StoreError>>,
    {
        let call = self.calls.fetch_add(1, Ordering::SeqCst) + 1;
        let mut progress = Arc::clone(&self.progress).lock_owned().await;
        while progress.calls_served < call {
            let calls = self.calls.load(Ordering::SeqCst);
            let changes = changes_after(progress.revision).await?;
            let Some(last) = changes.last().map(TriggerChange::revision) else {
                progress.calls_served = calls;
                break;
            };
            let known = Arc::clone(&self.triggers);
            // Compiling a large trigger takes milliseconds. The closure owns the progress lock, because it keeps
            // running if the caller is cancelled.
            let put = compute(move || {
                // Compile before taking the write lock, so that other lanes keep matching.
                let compiled: Vec<CompiledTriggerChange> = changes.iter().map(compile).collect();
                let mut known = known.write().unwrap_or_else(PoisonError::into_inner);
                compiled.into_iter().for_each(|change| known.apply_change(change));
                gauge!(RULES).set((known.index.len() - known.follow_ups_by_rule.len()) as f64);
                progress.revision = last;
                progress
            });
            progress = put.await.map_err(|error| StoreError::Internal(error.to_string()))?;
        }
        Ok(())
    }
}

impl CompiledTriggers {
    /// Separates the triggers that an event passes from the follow-up rules that it passes.
    pub(crate) fn partition_passed(&self, passed: Vec<PackedRule>) -> StatelessMatchCandidates {
        if self.follow_ups_by_rule.is_empty() {
            return StatelessMatchCandidates { rules: passed, ..StatelessMatchCandidates::default() };
        }
        let mut sorted = StatelessMatchCandidates::default();
        for rule in passed {
            let id = rule.trigger_id();
            if let Some(following) = self.follow_ups_by_rule.get(&id) {
                sorted.followed.push(Arc::clone(following));
                continue;
            }
            sorted.awaited.extend(self.follow_ups_by_trigger.get(&id).cloned());
            sorted.rules.push(rule);
        }
        sorted
    }

    fn apply_change(&mut self, change: CompiledTriggerChange) {
        let CompiledTriggerChange { trigger_id, rule, following, ordered, is_paused, disabled_in } = change;
        match disabled_in {
            Some(tenant_id) => self.disabled_line_triggers.insert(trigger_id, tenant_id),
            None => self.disabled_line_triggers.remove(&trigger_id),
        };
        if is_paused {
            self.paused_owners.insert(trigger_id);
        } else {
            self.paused_owners.remove(&trigger_id);
        }
        if ordered.is_empty() {
            self.ordered_actions.remove(&trigger_id);
        } else {
            self.ordered_actions.insert(trigger_id, ordered);
        }
        self.follow_ups_by_trigger.remove(&trigger_id);
        let second = NotFollowedByCondition::rule_id(trigger_id);
        if self.follow_ups_by_rule.remove(&second).is_some() {
            self.index.remove(second);
        }
        let is_matched = rule.is_some();
        match rule {
            Some(rule) => self.index.insert(rule),
            None => self.index.remove(trigger_id),
        }
        let Some((following, rule)) = following else { return };
        let following = Arc::new(following);
        if is_matched {
            self.follow_ups_by_trigger.insert(trigger_id, Arc::clone(&following));
        }
        self.follow_ups_by_rule.insert(second, following);
        self.index.insert(rule);
    }
}

fn compile(change: &TriggerChange) -> CompiledTriggerChange {
    let record = match change {
        TriggerChange::Deleted { trigger_id, .. } => {
            return CompiledTriggerChange {
                trigger_id: *trigger_id,
                rule: None,
                following: None,
                ordered: OrderedActions::new(),
                is_paused: false,
                disabled_in: None,
            };
        }
        TriggerChange::Put(record) => record,
    };
    let trigger_id = record.trigger_id;
    let compiled = compile_rules(record).map_err(|problems| report_damage(record, &problems));
    let (rule, following) = compiled.unwrap_or((None, None));
    let is_paused = !record.delivers();
    let is_disabled_on_line = rule.is_none() && record.registry.as_deref() == Some(crate::rules::LINE);
    let disabled_in = is_disabled_on_line.then_some(record.tenant_id);
    CompiledTriggerChange {
        trigger_id,
        rule,
        following,
        ordered: ordered_actions(record),
        is_paused,
        disabled_in,
    }
}

/// Logs and counts a stored trigger that does not compile. The other triggers are still matched.
pub(super) fn report_damage(record: &TriggerRecord, problems: &[FieldProblem]) {
    let trigger_id = record.trigger_id;
    let error = StoreError::damaged(FieldProblem::format_list(problems));
    tracing::error!(component = "triggers", %trigger_id, %error, "Trigger is damaged and does not fire; replace its conditions");
}

type CompiledTriggerRules = (Option<TriggerRule>, Option<(NotFollowedByCondition, TriggerRule)>);

fn compile_rules(record: &TriggerRecord) -> Result<CompiledTriggerRules, Vec<FieldProblem>> {
    // An endpoint without event types receives only what triggers send to it. Compiled without conditions, it would
    // match everything.
    let is_matched = if record.is_endpoint() { !record.conditions.is_empty() } else { record.enabled };
    let rule = if is_matched { Some(TriggerRule::compile(record)?) } else { None };
    Ok((rule, NotFollowedByCondition::compile(record)?))
}

#[cfg(test)]
mod tests {
    use bowline_deliveries::tables::BreakerSettings;
    use bowline_types::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::tables::ConditionRecord;

    fn record(enabled: bool) -> TriggerRecord {
        let config = json!({
            "time_window": "10m", "conditions": [{"condition_type": "event_type_equals", "value": "order.paid"}],
        });
        let condition = ConditionRecord {
            condition_id: Uuid::from_u128(2),
            condition_type: "not_followed_by".to_owned(),
            field: None,
            operator: None,
            value: None,
            config: Some(config.to_string()),
        };
        TriggerRecord {
            trigger_id: Uuid::from_u128(1),
            tenant_id: TenantId::NIL,
            name: "t".to_owned(),
            description: None,
            chain_id: None,
            registry: Some("line".to_owned()),
            enabled,
            is_stateful: true,
            breaker: BreakerSettings::default(),
            conditions: vec![condition],
            actions: Vec::new(),
            created_at: Timestamp::from_micros(0),
            updated_at: Timestamp::from_micros(0),
            revision: 1,
            author: None,
        }
    }

    #[tokio::test]
    async fn concurrent_refreshes_share_one_subsequent_read() {
        let rules = Ruleset::default();
        let readings = AtomicU64::new(0);
        let read = |_| async {
            readings.fetch_add(1, Ordering::SeqCst);
            tokio::task::yield_now().await;
            Ok(Vec::new())
        };
        let call = || rules.refresh_with(read);
        tokio::try_join!(call(), call(), call(), call()).unwrap();
        // The first read was already in flight when the other calls arrived.
        assert_eq!(readings.load(Ordering::SeqCst), 2);
        rules.refresh_with(read).await.unwrap();
        assert_eq!(readings.load(Ordering::SeqCst), 3);
    }

    #[test]
    fn disabled_trigger_keeps_its_follow_up_rule() {
        let mut known = CompiledTriggers::default();
        let mut counts = |change: &TriggerChange| {
            known.apply_change(compile(change));
            [known.index.len(), known.follow_ups_by_trigger.len(), known.follow_ups_by_rule.len()]
        };
        let put = |enabled| TriggerChange::Put(Box::new(record(enabled)));
        assert_eq!(counts(&put(true)), [2, 1, 1]);
        assert_eq!(counts(&put(false)), [1, 0, 1]);
        assert_eq!(counts(&put(true)), [2, 1, 1]);
        let deleted = TriggerChange::Deleted { trigger_id: Uuid::from_u128(1), revision: 2 };
        assert_eq!(counts(&deleted), [0, 0, 0]);
    }
}
