//! Tests of the rate limiter's guarantees, using a manual clock.
//!
//! Several processes share one store. For any interleaving of their steps, the units admitted in any window
//! stay within the limit. A client that retries after the reported wait is admitted, provided that no other
//! client took units.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bowline_runtime::{ManualClock, async_trait};
use bowline_store::{ApiKeyAncestor, BudgetRecord, Permission};
use bowline_types::Timestamp;
use proptest::prelude::*;

use super::*;

/// An in-memory budget store whose calls can fail before or after taking effect.
#[derive(Debug, Default)]
struct FlakyBudgetStore {
    rows: Mutex<HashMap<String, BudgetRecord>>,
    calls: AtomicU64,
    /// Every n-th call fails; 0 for none.
    failure_interval: AtomicU64,
}

impl FlakyBudgetStore {
    fn swap(&self, budget: BudgetRecord, expected: Option<u64>, now: Timestamp) -> bool {
        let mut rows = self.rows.lock().unwrap();
        if expected.is_none() {
            rows.retain(|_, row| row.expires_at >= now);
        }
        let swaps = rows.get(&budget.name).map(|row| row.version) == expected;
        if swaps {
            rows.insert(budget.name.clone(), budget);
        }
        swaps
    }
}

#[async_trait]
impl BudgetStore for FlakyBudgetStore {
    async fn budget(&self, name: &str) -> Result<Option<BudgetRecord>, StoreError> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        Ok(self.rows.lock().unwrap().get(name).cloned())
    }

    async fn swap_budget(
        &self,
        budget: BudgetRecord,
        expected: Option<u64>,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let call = self.calls.fetch_add(1, Ordering::SeqCst);
        let breaks = self.failure_interval.load(Ordering::SeqCst);
        let broken = breaks > 0 && call.is_multiple_of(breaks);
        if broken && call.is_multiple_of(2) {
            return Err(StoreError::Unavailable("for the test".to_owned()));
        }
        let swaps = self.swap(budget, expected, now);
        if broken && call.is_multiple_of(3) {
            // Hang, so that the caller is dropped before the response arrives.
            std::future::pending::<()>().await;
        }
        if broken {
            return Err(StoreError::OutcomeUnknown("for the test".to_owned()));
        }
        Ok(swaps)
    }
}

struct LimiterSetup {
    budgets: Arc<FlakyBudgetStore>,
    clock: Arc<ManualClock>,
    now: i64,
    config: RateLimitConfig,
}

impl LimiterSetup {
    fn new(per_minute: u64, window_secs: u64) -> Self {
        let config = RateLimitConfig { per_minute, window_secs, entries_max: 100 };
        let now = 1_700_000_000_000_000;
        let clock = Arc::new(ManualClock::at(Timestamp::from_micros(now)));
        Self { budgets: Arc::default(), clock, now, config }
    }

    fn new_limiter(&self) -> TenantRateLimiter {
        TenantRateLimiter::new(self.config, Arc::clone(&self.budgets) as _, Arc::clone(&self.clock) as _)
    }

    fn advance_clock(&mut self, micros: i64) {
        self.now += micros;
        self.clock.set(Timestamp::from_micros(self.now));
    }

    fn calls(&self) -> u64 {
        self.budgets.calls.load(Ordering::SeqCst)
    }
}

fn principal(key_limit: Option<u32>) -> Principal {
    Principal {
        person: None,
        tenant_id: TenantId::from_bytes([1; 16]),
        agent_id: None,
        permissions: vec![Permission::Write],
        store_ids: Vec::new(),
        expires_at: None,
        api_keys: vec![ApiKeyAncestor { key_hash: Hash::new([2; 32]), rate_limit: key_limit }],
        scope: crate::ReadScope::default(),
    }
}

fn retry_wait_us(refused: RateLimitRejection) -> i64 {
    match refused.reason {
        RateLimitReason::Later { wait_us, .. } => wait_us,
        other => panic!("{other:?}"),
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

/// Returns the remaining units if the request is admitted. The request is cancelled if the store call blocks.
fn attempt(limiter: &TenantRateLimiter, cost: u64) -> Option<u64> {
    let principal = principal(None);
    let admitted = async {
        tokio::select! {
            biased;
            outcome = limiter.admit(&principal, cost) => outcome.ok().flatten(),
            () = std::future::ready(()) => None,
        }
    };
    block_on(admitted).map(|budget| budget.remaining)
}

/// Delays in thousandths of a window: usually less than a slot, and rarely more than the window.
fn delays() -> impl Strategy<Value = u32> {
    prop_oneof![20 => 0_u32..8, 4 => 0_u32..200, 1 => 0_u32..1_500]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn admitted_units_never_exceed_limit_in_any_window(
        units in 1_u64..400,
        window_secs in 1_u64..120,
        breaks in 0_u64..7,
        steps in prop::collection::vec((0_usize..3, 1_u64..4, delays(), 0_u32..10), 1..300),
    ) {
        let mut setup = LimiterSetup::new(units, window_secs);
        setup.budgets.failure_interval.store(breaks, Ordering::SeqCst);
        let processes = [setup.new_limiter(), setup.new_limiter(), setup.new_limiter()];
        let limit = SlidingWindowLimit::per_minute(units, window_secs);
        let mut admitted: Vec<(i64, u64)> = Vec::new();
        for (process, cost, permille, greed) in steps {
            setup.advance_clock(limit.window_us / 1_000 * i64::from(permille));
            let mut cost = cost.min(limit.units);
            while let Some(remaining) = attempt(&processes[process], cost) {
                admitted.push((setup.now, cost));
                // Occasionally a request takes all remaining units.
                if greed > 0 || remaining == 0 {
                    break;
                }
                cost = remaining;
            }
            let since = setup.now - limit.window_us;
            let sum: u64 = admitted.iter().filter(|(at, _)| *at > since).map(|(_, cost)| cost).sum();
            prop_assert!(sum <= limit.units, "{sum} of {} in one window", limit.units);
        }
    }

    #[test]
    fn retry_after_reported_wait_is_admitted(
        units in 1_u64..200,
        window_secs in 1_u64..120,
        steps in prop::collection::vec((any::<bool>(), 1_u64..60, 0_u32..300), 1..60),
    ) {
        let mut setup = LimiterSetup::new(units, window_secs);
        let [here, there] = [setup.new_limiter(), setup.new_limiter()];
        let limit = SlidingWindowLimit::per_minute(units, window_secs);
        let principal = principal(None);
        for (elsewhere, cost, permille) in steps {
            let cost = cost.min(limit.units);
            let process = if elsewhere { &there } else { &here };
            // Advance by more than a slot, so that every process bases its rejections on a view of all
            // charges.
            setup.advance_clock(limit.window_us / 50 + limit.window_us / 1_000 * i64::from(permille));
            if let Err(refused) = block_on(process.admit(&principal, cost)) {
                let wait = retry_wait_us(refused);
                prop_assert!(wait > 0 && wait <= limit.window_us + limit.window_us / 3, "{wait}");
                setup.advance_clock(wait);
                prop_assert!(block_on(process.admit(&principal, cost)).is_ok(), "after {wait} of {limit:?}");
            }
        }
    }
}

#[test]
fn admissions_and_rejections_rarely_query_the_store() {
    let setup = LimiterSetup::new(1_000, 60);
    let limiter = setup.new_limiter();
    let principal = principal(None);
    for admitted in 1..=1_000 {
        let budget = block_on(limiter.admit(&principal, 1)).unwrap().unwrap();
        assert_eq!((budget.units, budget.remaining), (1_000, 1_000 - admitted));
    }
    assert!(setup.calls() <= 40, "{}", setup.calls());
    let before = setup.calls();
    for _ in 0..1_000 {
        assert!(retry_wait_us(block_on(limiter.admit(&principal, 1)).unwrap_err()) <= 61_000_000);
    }
    assert!(setup.calls() <= before + 2);
}

#[test]
fn crashed_process_lease_is_freed_after_window() {
    let mut setup = LimiterSetup::new(100, 60);
    let principal = principal(None);
    block_on(setup.new_limiter().admit(&principal, 1)).unwrap();
    let other = setup.new_limiter();
    block_on(other.admit(&principal, 95)).unwrap();
    let wait = retry_wait_us(block_on(other.admit(&principal, 5)).unwrap_err());
    assert!((60_000_000..=72_000_000).contains(&wait), "{wait}");
    setup.advance_clock(wait);
    block_on(other.admit(&principal, 5)).unwrap();
    setup.advance_clock(72_000_000 - wait);
    block_on(other.admit(&principal, 95)).unwrap();
}

#[test]
fn a_request_is_charged_to_all_limits_or_to_none() {
    let setup = LimiterSetup::new(100, 60);
    let limiter = setup.new_limiter();
    let narrow = principal(Some(10));
    let wide = principal(None);
    assert_eq!(block_on(limiter.admit(&narrow, 8)).unwrap().unwrap().remaining, 2);
    let refused = block_on(limiter.admit(&narrow, 3)).unwrap_err();
    assert!(matches!(refused.reason, RateLimitReason::Later { scope: "api_key", .. }), "{refused:?}");
    assert_eq!(refused.budget.unwrap().remaining, 2);
    assert_eq!(block_on(limiter.admit(&wide, 1)).unwrap().unwrap().remaining, 91);
    let never = block_on(limiter.admit(&narrow, 11)).unwrap_err();
    assert!(matches!(never.reason, RateLimitReason::Never { scope: "api_key", cost: 11, .. }), "{never:?}");
    assert_eq!(block_on(limiter.admit(&wide, 91)).unwrap().unwrap().remaining, 0);

    let root = Principal { tenant_id: TenantId::NIL, ..principal(Some(1)) };
    assert_eq!(block_on(limiter.admit(&root, 1_000)).unwrap(), None);
}

#[test]
fn child_key_requests_count_against_parent_limit() {
    let setup = LimiterSetup::new(100, 60);
    let limiter = setup.new_limiter();
    let parent = principal(Some(10));
    let child = |hash: u8, rate_limit: u32| {
        let own = ApiKeyAncestor { key_hash: Hash::new([hash; 32]), rate_limit: Some(rate_limit) };
        Principal { api_keys: vec![parent.api_keys[0], own], ..parent.clone() }
    };
    assert_eq!(block_on(limiter.admit(&child(3, 50), 6)).unwrap().unwrap().remaining, 4);
    retry_wait_us(block_on(limiter.admit(&child(4, 50), 5)).unwrap_err());
    assert_eq!(block_on(limiter.admit(&child(4, 50), 4)).unwrap().unwrap().remaining, 0);
    retry_wait_us(block_on(limiter.admit(&parent, 1)).unwrap_err());
}

#[test]
fn evicted_budgets_are_still_enforced_by_store() {
    let setup = LimiterSetup::new(10, 60);
    let config = RateLimitConfig { entries_max: 2, ..setup.config };
    let limiter =
        TenantRateLimiter::new(config, Arc::clone(&setup.budgets) as _, Arc::clone(&setup.clock) as _);
    let tenants: Vec<Principal> =
        (1..=5).map(|n| Principal { tenant_id: TenantId::from_bytes([n; 16]), ..principal(None) }).collect();
    for tenant in &tenants {
        block_on(limiter.admit(tenant, 10)).unwrap();
        assert!(limiter.lock().len() <= 2);
    }
    for tenant in &tenants {
        retry_wait_us(block_on(limiter.admit(tenant, 1)).unwrap_err());
    }
}

#[test]
fn failing_store_is_retried_once_per_second() {
    let mut setup = LimiterSetup::new(100, 60);
    let limiter = setup.new_limiter();
    let principal = principal(None);
    setup.budgets.rows.lock().unwrap().insert(
        "tenant:01010101-0101-0101-0101-010101010101".to_owned(),
        BudgetRecord {
            name: String::new(),
            version: 1,
            charges: "nonsense".to_owned(),
            expires_at: Timestamp::from_micros(i64::MAX),
        },
    );
    for _ in 0..100 {
        let refused = block_on(limiter.admit(&principal, 1)).unwrap_err();
        assert!(matches!(refused.reason, RateLimitReason::Store(StoreError::Internal(_))), "{refused:?}");
    }
    assert_eq!(setup.calls(), 1);
    setup.budgets.rows.lock().unwrap().clear();
    setup.advance_clock(1_000_000);
    block_on(limiter.admit(&principal, 1)).unwrap();
}
