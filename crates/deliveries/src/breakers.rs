//! The circuit breakers before deliveries: one an owner of jobs and one an endpoint.
//!
//! The store decides, for all processes together. This process caches the breakers that are not closed and reads them
//! again when the store says that one changed. A delivery behind closed breakers costs no round trip, and its success is
//! reported once a second.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_runtime::Clock;
use bowline_store::StoreError;
use bowline_types::Timestamp;
use metrics::gauge;
use tokio::time::Instant;

use crate::OwnerKind;
use crate::metrics::BREAKERS_OPEN;
use crate::retry::random;
use crate::tables::{
    BREAKERS, BreakerKey, BreakerRecord, BreakerReport, BreakerSettings, BreakerState, DESTINATION, JobStore,
};

/// Time between two reports of successes behind one closed breaker.
const SUCCESS_PERIOD: Duration = Duration::from_secs(1);

/// Time between two lines of the log about jobs that one breaker blocks.
const SKIP_LOG_PERIOD: Duration = Duration::from_secs(10);

/// The longest time that a job waits behind an open breaker before it asks again: an operator may have reset it.
const BLOCKED_MAX: Duration = Duration::from_secs(120);

/// Cool-down after a refused probe: otherwise every job writes a row.
const REFUSED_PERIOD: Duration = Duration::from_secs(5);

/// The longest time that a job waits behind a half-open breaker whose probes are taken; the shortest is a third of it.
const PROBED_MAX: Duration = Duration::from_secs(30);

/// How much later than others a job asks again, for each attempt that it has made: a probe is another job's turn then, and one
/// job that its receiver can't take does not keep a breaker open.
const TURN: Duration = Duration::from_secs(2);

/// Attempts that count for that.
const TURNS_MAX: u32 = 5;

/// How often jobs are released after their breaker closed: once more than needed, since a worker that has not heard of it may be
/// barring one.
const RELEASES: u8 = 2;

/// Releases of jobs behind one breaker in a row.
const RELEASE_CALLS_MAX: u32 = 20;

/// Keys that each map of the cache holds at most.
const KEYS_MAX: usize = 20_000;

/// The breakers.
#[derive(Debug)]
pub(crate) struct Breakers {
    jobs: Arc<dyn JobStore>,
    clock: Arc<dyn Clock>,
    cache: Mutex<BreakerCache>,
    /// Held while the breakers are read, so that deliveries which begin together share a reading.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct BreakerCache {
    /// None before the first reading.
    epoch: Option<u64>,
    not_closed: HashMap<BreakerKey, BreakerRecord>,
    /// Breakers with a failure here since their last success.
    failing: HashSet<BreakerKey>,
    /// When a success was last reported.
    succeeded: HashMap<BreakerKey, Instant>,
    /// When a blocked job was last logged.
    logged: HashMap<BreakerKey, Instant>,
    /// Half-open breakers that refused a probe, until they change.
    refused: HashMap<BreakerKey, Instant>,
    /// Breakers that closed, with how often their jobs are still to be released.
    closed: HashMap<BreakerKey, u8>,
    /// Kinds of owners that had a breaker which was not closed.
    kinds: HashSet<OwnerKind>,
}

/// An attempt that asks to pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Passage<'a> {
    /// The breakers before it.
    pub(crate) keys: &'a [BreakerKey],
    /// The breaker that earlier releases had before its receiver's whole host: it bars until its time is up, and is never
    /// tried out.
    pub(crate) host: Option<&'a BreakerKey>,
    /// Attempts that its job has made.
    pub(crate) tried: u32,
}

/// Whether an attempt may be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BreakerDecision {
    Pass,
    /// Not now; the job asks again after that time, or when the breaker closes.
    Blocked {
        wait: Duration,
        by: BreakerKey,
    },
}

impl Breakers {
    pub(crate) fn new(jobs: Arc<dyn JobStore>, clock: Arc<dyn Clock>) -> Self {
        Self { jobs, clock, cache: Mutex::default(), reading: tokio::sync::Mutex::default() }
    }

    /// Whether an attempt may pass all of these breakers. An attempt that passes a half-open one MUST be reported.
    ///
    /// # Errors
    /// The store's.
    pub(crate) async fn decide(&self, passage: Passage<'_>) -> Result<BreakerDecision, StoreError> {
        self.refresh().await?;
        let now = self.clock.now();
        let found: Vec<BreakerRecord> = {
            let cache = self.cache();
            if cache.not_closed.is_empty() {
                return Ok(BreakerDecision::Pass);
            }
            let host = passage.host.and_then(|key| cache.not_closed.get(key));
            let host = host.filter(|record| record.state == BreakerState::Open);
            let before = passage.keys.iter().filter_map(|key| cache.not_closed.get(key));
            before.chain(host).cloned().collect()
        };
        let turn = TURN * passage.tried.min(TURNS_MAX);
        // Breakers that refuse without a write come first: a probe that is taken must be used.
        if let Some(open) = found.iter().find(|record| record.state == BreakerState::Open) {
            return Ok(self.blocked(open, until_half_open(open, now).min(BLOCKED_MAX) + turn));
        }
        if let Some(refusing) = found.iter().find(|record| self.has_refused(record)) {
            return Ok(probed(refusing, turn));
        }
        let mut taken = Vec::new();
        for record in found.iter().filter(|record| record.state == BreakerState::HalfOpen) {
            if !self.jobs.take_probe(&record.key, now).await? {
                self.note_refusal(record);
                self.return_probes(taken).await?;
                return Ok(probed(record, turn));
            }
            taken.push(record.key.clone());
        }
        Ok(BreakerDecision::Pass)
    }

    /// The breaker, if it is half open: an attempt that tells nothing of it has taken its probe in vain.
    pub(crate) fn unused_probe(&self, key: BreakerKey) -> Option<BreakerKey> {
        let is_half_open =
            self.cache().not_closed.get(&key).is_some_and(|record| record.state == BreakerState::HalfOpen);
        is_half_open.then_some(key)
    }

    /// Gives back probes that told nothing, so that other jobs try the breakers out.
    ///
    /// # Errors
    /// The store's.
    pub(crate) async fn return_probes(&self, keys: Vec<BreakerKey>) -> Result<(), StoreError> {
        for key in keys {
            self.jobs.return_probe(&key).await?;
            self.cache().refused.remove(&key);
        }
        Ok(())
    }

    fn has_refused(&self, record: &BreakerRecord) -> bool {
        let period = REFUSED_PERIOD.min(Duration::from_secs(record.settings.recovery_secs.into()));
        self.cache().refused.get(&record.key).is_some_and(|at| at.elapsed() < period)
    }

    /// Notes that a breaker refused a probe, unless the breaker has changed since it was read.
    fn note_refusal(&self, record: &BreakerRecord) {
        let mut cache = self.cache();
        if cache.not_closed.get(&record.key).is_some_and(|cache| is_as_before(cache, record)) {
            if cache.refused.len() >= KEYS_MAX {
                forget_old(&mut cache.refused, REFUSED_PERIOD);
            }
            cache.refused.insert(record.key.clone(), Instant::now());
        }
    }

    fn blocked(&self, record: &BreakerRecord, wait: Duration) -> BreakerDecision {
        let mut cache = self.cache();
        let now = Instant::now();
        let is_quiet = cache.logged.get(&record.key).is_none_or(|at| now - *at >= SKIP_LOG_PERIOD);
        if is_quiet {
            if cache.logged.len() >= KEYS_MAX {
                forget_old(&mut cache.logged, SKIP_LOG_PERIOD);
            }
            cache.logged.insert(record.key.clone(), now);
            log_open(record, "a job waits");
        }
        // Spread, so that the jobs behind one breaker do not come back at one moment.
        let wait = wait + Duration::from_millis(500 + random() % 1_000);
        BreakerDecision::Blocked { wait, by: record.key.clone() }
    }

    /// The report of an attempt for the store; none if it would change nothing there.
    pub(crate) fn report(
        &self,
        key: BreakerKey,
        succeeded: bool,
        settings: BreakerSettings,
    ) -> Option<BreakerReport> {
        let mut cache = self.cache();
        if succeeded {
            let had_failed = cache.failing.remove(&key) || cache.not_closed.contains_key(&key);
            let now = Instant::now();
            let is_reported = cache.succeeded.get(&key).is_some_and(|at| now - *at < SUCCESS_PERIOD);
            if is_reported && !had_failed {
                return None;
            }
            if cache.succeeded.len() >= KEYS_MAX {
                forget_old(&mut cache.succeeded, SUCCESS_PERIOD);
            }
            cache.succeeded.insert(key.clone(), now);
        } else {
            if cache.failing.len() >= KEYS_MAX {
                cache.failing.clear();
            }
            cache.failing.insert(key.clone());
            cache.succeeded.remove(&key);
        }
        drop(cache);
        Some(BreakerReport { key, succeeded, settings })
    }

    /// Writes reports to the store, and returns the breakers that opened.
    ///
    /// # Errors
    /// The store's.
    pub(crate) async fn write(&self, reports: Vec<BreakerReport>) -> Result<Vec<BreakerKey>, StoreError> {
        if reports.is_empty() {
            return Ok(Vec::new());
        }
        let changed = self.jobs.report_deliveries(reports, self.clock.now()).await?;
        let opened = changed.iter().filter(|record| record.state == BreakerState::Open);
        let opened = opened.map(|record| record.key.clone()).collect();
        self.take_note(changed);
        Ok(opened)
    }

    /// Makes breakers half open whose recovery time has passed, and releases the jobs behind those that closed.
    ///
    /// # Errors
    /// The store's.
    pub(crate) async fn sweep(&self) -> Result<(), StoreError> {
        let changed = self.jobs.half_open_breakers(self.clock.now()).await?;
        self.take_note(changed);
        self.refresh().await?;
        self.release().await
    }

    /// Lets jobs ask again at once whose breaker closed. An owner's breaker that an operator closes says that the receiver is
    /// well: the breakers before its endpoints are tried out, too, and not only a minute later.
    async fn release(&self) -> Result<(), StoreError> {
        let closed: Vec<_> = self.cache().closed.iter().map(|(key, left)| (key.clone(), *left)).collect();
        for (key, left) in closed {
            if let BreakerKey::Owner(owner) = &key {
                self.jobs.try_endpoints(*owner).await?;
            }
            for _ in 0..RELEASE_CALLS_MAX {
                if self.jobs.release_barred(&key, self.clock.now()).await? == 0 {
                    break;
                }
            }
            let mut cache = self.cache();
            if left > 1 {
                cache.closed.insert(key, left - 1);
            } else {
                cache.closed.remove(&key);
            }
        }
        Ok(())
    }

    fn take_note(&self, changed: Vec<BreakerRecord>) {
        for record in &changed {
            match record.state {
                BreakerState::Open => log_open(record, "opened"),
                state => {
                    let state = state.as_str();
                    let key = shown(&record.key);
                    tracing::info!(component = "triggers", key, state, "Circuit breaker changed");
                }
            }
        }
        let mut cache = self.cache();
        for record in changed {
            cache.refused.remove(&record.key);
            match record.state {
                BreakerState::Closed => {
                    cache.not_closed.remove(&record.key);
                    cache.closed.insert(record.key, RELEASES);
                }
                BreakerState::Open | BreakerState::HalfOpen => {
                    cache.not_closed.insert(record.key.clone(), record);
                }
            }
        }
        show(&mut cache);
    }

    async fn refresh(&self) -> Result<(), StoreError> {
        let needed = Some(self.jobs.changes().epoch(BREAKERS));
        if self.cache().epoch >= needed {
            return Ok(());
        }
        let _reading = self.reading.lock().await;
        if self.cache().epoch >= needed {
            return Ok(());
        }
        let epoch = self.jobs.changes().epoch(BREAKERS);
        let records = self.jobs.breakers(None).await?;
        let not_closed: HashMap<BreakerKey, BreakerRecord> = records
            .into_iter()
            .filter(|record| record.state != BreakerState::Closed)
            .map(|record| (record.key.clone(), record))
            .collect();
        let mut cache = self.cache();
        let before = std::mem::replace(&mut cache.not_closed, not_closed);
        let BreakerCache { refused, not_closed, closed, .. } = &mut *cache;
        let gone = before.keys().filter(|key| !not_closed.contains_key(*key));
        closed.extend(gone.map(|key| (key.clone(), RELEASES)));
        refused.retain(|key, _| match (before.get(key), not_closed.get(key)) {
            (Some(before), Some(now)) => is_as_before(now, before),
            _ => false,
        });
        cache.epoch = Some(epoch);
        show(&mut cache);
        Ok(())
    }

    fn cache(&self) -> MutexGuard<'_, BreakerCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a breaker kept its state: at most its probes changed.
fn is_as_before(now: &BreakerRecord, before: &BreakerRecord) -> bool {
    (now.state, now.opened_at) == (before.state, before.opened_at)
}

/// How long a job waits behind a half-open breaker whose probes are taken: never longer than until new probes are free. A
/// job that asked again at once would be claimed each time, before all jobs that came later.
fn until_next_probe(recovery_secs: u32, random: u64) -> Duration {
    let most = PROBED_MAX.min(Duration::from_secs(recovery_secs.max(1).into()));
    let least = most / 3;
    let span = u64::try_from((most - least).as_millis()).unwrap_or(0);
    least + Duration::from_millis(random % (span + 1))
}

/// The decision on a job behind a half-open breaker whose probes are taken.
fn probed(record: &BreakerRecord, turn: Duration) -> BreakerDecision {
    let wait = until_next_probe(record.settings.recovery_secs, random()) + turn;
    BreakerDecision::Blocked { wait, by: record.key.clone() }
}

fn until_half_open(record: &BreakerRecord, now: Timestamp) -> Duration {
    let since = record.opened_at.unwrap_or(now);
    let until = since.micros().saturating_add(i64::from(record.settings.recovery_secs) * 1_000_000);
    Duration::from_micros(u64::try_from(until.saturating_sub(now.micros())).unwrap_or(0))
}

fn log_open(record: &BreakerRecord, why: &str) {
    let (key, failures) = (shown(&record.key), record.failure_count);
    let recovery_secs = record.settings.recovery_secs;
    tracing::warn!(component = "triggers", key, failures, recovery_secs, why, "Circuit breaker OPEN");
}

/// `trigger:UUID` or `destination:https://host/path of ORGANIZATION`.
fn shown(key: &BreakerKey) -> String {
    match key {
        BreakerKey::Owner(_) => key.name(),
        BreakerKey::Destination(_) => format!("{DESTINATION}:{}", key.name()),
    }
}

/// Shows how many breakers are not closed, a kind of owners each; a kind that had one goes back to zero.
fn show(cache: &mut BreakerCache) {
    let BreakerCache { not_closed, kinds, .. } = cache;
    let (mut of_owners, mut of_destinations) = (HashMap::<OwnerKind, u32>::new(), 0_u32);
    for key in not_closed.keys() {
        match key {
            BreakerKey::Owner(owner) => *of_owners.entry(owner.kind).or_default() += 1,
            BreakerKey::Destination(_) => of_destinations += 1,
        }
    }
    kinds.extend(of_owners.keys());
    for kind in kinds.iter() {
        let count = of_owners.get(kind).copied().unwrap_or(0);
        gauge!(BREAKERS_OPEN, "kind" => kind.to_string()).set(f64::from(count));
    }
    gauge!(BREAKERS_OPEN, "kind" => DESTINATION).set(f64::from(of_destinations));
}

fn forget_old(times: &mut HashMap<BreakerKey, Instant>, period: Duration) {
    let now = Instant::now();
    times.retain(|_, at| now - *at < period);
    if times.len() >= KEYS_MAX {
        times.clear();
    }
}

#[cfg(test)]
mod tests {
    use bowline_runtime::ManualClock;
    use bowline_store::{LineStore, Schema, SqliteConfig, SqliteStore};
    use uuid::Uuid;

    use super::*;
    use crate::{JobOwner, tables};

    #[test]
    fn who_waits_for_a_try_waits_no_longer_than_until_the_next_one() {
        for (recovery_secs, least, most) in
            [(604_800, 10_000, 30_000), (30, 10_000, 30_000), (6, 2_000, 6_000)]
        {
            let waits = [0, 1, u64::MAX / 3, u64::MAX].map(|random| until_next_probe(recovery_secs, random));
            let bounds = Duration::from_millis(least)..=Duration::from_millis(most);
            assert!(waits.iter().all(|wait| bounds.contains(wait)), "{recovery_secs}: {waits:?}");
            assert_eq!(until_next_probe(recovery_secs, most - least), *bounds.end());
        }
    }

    #[tokio::test]
    async fn while_somebody_tries_a_breaker_out_nobody_asks_for_it() {
        let folder = tempfile::tempdir().unwrap();
        let schema = Schema::with(&[tables::MIGRATIONS]);
        let config = SqliteConfig { schema, ..SqliteConfig::at(folder.path().join("bowline.db")) };
        let store = SqliteStore::open(config).await.unwrap().0;
        let jobs = tables::open(&store.engine());
        let clock = Arc::new(ManualClock::at(Timestamp::from_micros(1_000_000_000)));
        let pass_time =
            |seconds: i64| clock.set(Timestamp::from_micros(clock.now().micros() + seconds * 1_000_000));
        let breakers = Breakers::new(Arc::clone(&jobs), Arc::clone(&clock) as Arc<dyn Clock>);
        let settings = BreakerSettings { failure_threshold: 1, recovery_secs: 60, half_open_calls_max: 1 };
        let kind = OwnerKind::new("trigger");
        let keys = [1, 2].map(|number| BreakerKey::Owner(JobOwner { kind, id: Uuid::from_u128(number) }));
        let failed = |key: &BreakerKey| breakers.report(key.clone(), false, settings).unwrap();
        breakers.write(keys.iter().map(failed).collect()).await.unwrap();
        // A job that was tried leaves the next probe to others.
        let wait = async |tried| match breakers
            .decide(Passage { keys: &keys[..1], host: None, tried })
            .await
            .unwrap()
        {
            BreakerDecision::Blocked { wait, .. } => wait,
            BreakerDecision::Pass => Duration::ZERO,
        };
        assert!(wait(0).await > Duration::from_secs(59));
        assert!(wait(0).await + Duration::from_secs(2) < wait(2).await);
        pass_time(60);
        breakers.sweep().await.unwrap();
        let probes = async || -> Vec<u32> {
            let records = jobs.breakers(Some(keys.to_vec())).await.unwrap();
            records.into_iter().map(|record| record.probes).collect()
        };
        let is_blocked = |passage| matches!(passage, BreakerDecision::Blocked { wait, .. } if (10..=30).contains(&wait.as_secs()));
        let decide = async |keys: &[BreakerKey]| {
            breakers.decide(Passage { keys, host: None, tried: 0 }).await.unwrap()
        };
        assert_eq!(decide(&keys[..1]).await, BreakerDecision::Pass);
        assert!(is_blocked(decide(&keys[..1]).await));
        // The store would give a probe again; of the other key none is taken in vain either.
        pass_time(60);
        for order in [[0, 1], [1, 0]] {
            let both = order.map(|index| keys[index].clone());
            assert!(is_blocked(decide(&both[..]).await));
        }
        assert_eq!(probes().await, [1, 0]);
        // A reset of the other breaker changes nothing for this one, its own reset does.
        assert!(jobs.reset_breaker(&keys[1], clock.now()).await.unwrap());
        assert!(is_blocked(decide(&keys[..]).await));
        assert!(jobs.reset_breaker(&keys[0], clock.now()).await.unwrap());
        assert_eq!(decide(&keys[..]).await, BreakerDecision::Pass);
        // A breaker that failed again and is half open again gives a new probe.
        breakers.write(vec![failed(&keys[0])]).await.unwrap();
        pass_time(60);
        breakers.sweep().await.unwrap();
        assert_eq!(decide(&keys[..]).await, BreakerDecision::Pass);
        assert_eq!(probes().await, [1, 0]);
        // An attempt that told nothing leaves the probe to the next one.
        assert!(is_blocked(decide(&keys[..]).await));
        let unused: Vec<_> = keys.iter().cloned().filter_map(|key| breakers.unused_probe(key)).collect();
        assert_eq!(unused, keys[..1]);
        breakers.return_probes(unused).await.unwrap();
        assert_eq!(decide(&keys[..]).await, BreakerDecision::Pass);
        store.close().await;
    }
}
