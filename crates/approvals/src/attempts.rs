//! Rate limits on sign-in attempts, per login and per source address, in five-minute windows in this process's memory.
//!
//! A counter is never dropped before its window ends, so filling the table unlocks nothing. When the table is full, new keys share
//! a fixed number of overflow counters, which can only overcount. Rejected attempts allocate nothing, so one source can neither
//! fill the table nor lock out other sources.
//!
//! This is a lockout, which `governor` cannot express: its keyed state is unbounded, and a success cannot refund an attempt.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(300);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of keys that have their own counter.
const TRACKED_KEYS_MAX: usize = 20_000;
/// The number of shared overflow counters per scope.
const OVERFLOW_SLOTS: u64 = 1 << 16;

/// The rate limiter for sign-in attempts.
#[derive(Debug, Default)]
pub(crate) struct SignInRateLimiter {
    /// Randomly keyed, so that a caller cannot choose keys that share a counter.
    hasher: RandomState,
    table: Mutex<SignInCounterTable>,
}

#[derive(Debug, Default)]
struct SignInCounterTable {
    exact: HashMap<SignInCounterKey, SignInAttemptCounter>,
    overflow: HashMap<SignInCounterKey, SignInAttemptCounter>,
    swept_at: Option<Instant>,
}

type SignInCounterKey = (SignInLimitScope, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum SignInLimitScope {
    NameAtAddress,
    Name,
    /// An IPv4 address or an IPv6 /64 network. Many users, such as a whole office, may share one.
    Address,
    /// An IPv6 /48, which providers assign to one customer.
    Site,
}

#[derive(Debug, Clone, Copy)]
struct SignInAttemptCounter {
    ends_at: Instant,
    count: u32,
}

impl SignInRateLimiter {
    /// Counts an attempt for a login name from an address. `max` is the limit per window for that pair of name and
    /// address.
    ///
    /// # Errors
    /// The number of seconds until another attempt is allowed.
    pub(crate) fn admit(&self, name: &str, address: IpAddr, max: u32) -> Result<(), u64> {
        self.admit_at(name, address, max, Instant::now())
    }

    /// Checks the name's limits without counting an attempt.
    pub(crate) fn peek(&self, name: &str, address: IpAddr, max: u32) -> Result<(), u64> {
        let table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let [name_at_address, name, ..] = self.keys(name, address);
        check(&[name_at_address, name].map(|key| (key, table.get(key, now))), max, now)
    }

    /// Subtracts one successful attempt from the name's counters. Earlier failures still count, because they may be
    /// someone else's guesses.
    pub(crate) fn refund(&self, name: &str, address: IpAddr) {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let [name_at_address, name, ..] = self.keys(name, address);
        for key in [name_at_address, name] {
            if let Some(counter) = table.exact.get_mut(&key) {
                counter.count = counter.count.saturating_sub(1);
            }
        }
    }

    fn admit_at(&self, name: &str, address: IpAddr, max: u32, now: Instant) -> Result<(), u64> {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.sweep(now);
        let counters = self.keys(name, address).map(|key| (key, table.get(key, now)));
        let [name_at_address, of_name, ..] = counters;
        // All clients of a published container port or of an unnamed proxy share a private address. One of them must not
        // lock out an account that nobody has guessed at.
        let is_spared = is_private(address) && of_name.1.count == 0;
        check(if is_spared { std::slice::from_ref(&name_at_address) } else { &counters }, max, now)?;
        for (key, counter) in counters {
            table.set(key, SignInAttemptCounter { count: counter.count + 1, ..counter });
        }
        Ok(())
    }

    fn keys(&self, name: &str, address: IpAddr) -> [SignInCounterKey; 4] {
        [
            (SignInLimitScope::NameAtAddress, self.hasher.hash_one((name, network(address, 64)))),
            (SignInLimitScope::Name, self.hasher.hash_one(name)),
            (SignInLimitScope::Address, self.hasher.hash_one(network(address, 64))),
            (SignInLimitScope::Site, self.hasher.hash_one(network(address, 48))),
        ]
    }
}

impl SignInLimitScope {
    fn limit(self, max: u32) -> u32 {
        max.saturating_mul(match self {
            Self::NameAtAddress => 1,
            Self::Name | Self::Address => 10,
            Self::Site => 100,
        })
    }
}

impl SignInCounterTable {
    /// Returns a key's counter for the current window. A key that gets its own counter later starts from its overflow
    /// counter, so it gains no attempts.
    fn get(&self, key: SignInCounterKey, now: Instant) -> SignInAttemptCounter {
        let counter = self.exact.get(&key).or_else(|| self.overflow.get(&overflow_key(key))).copied();
        counter
            .filter(|counter| counter.ends_at > now)
            .unwrap_or(SignInAttemptCounter { ends_at: now + WINDOW, count: 0 })
    }

    fn set(&mut self, key: SignInCounterKey, counter: SignInAttemptCounter) {
        if self.exact.len() < TRACKED_KEYS_MAX || self.exact.contains_key(&key) {
            self.exact.insert(key, counter);
        } else {
            self.overflow.insert(overflow_key(key), counter);
        }
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_none_or(|at| now >= at + SWEEP_INTERVAL) {
            self.exact.retain(|_, counter| counter.ends_at > now);
            self.overflow.retain(|_, counter| counter.ends_at > now);
            self.swept_at = Some(now);
        }
    }
}

fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_private() || address.is_loopback(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

/// Fails with the seconds to wait if a counter has reached its limit.
fn check(counters: &[(SignInCounterKey, SignInAttemptCounter)], max: u32, now: Instant) -> Result<(), u64> {
    let exhausted = counters.iter().filter(|((scope, _), counter)| counter.count >= scope.limit(max));
    exhausted.map(|(_, counter)| counter.ends_at.duration_since(now).as_secs() + 1).max().map_or(Ok(()), Err)
}

fn overflow_key((scope, hash): SignInCounterKey) -> SignInCounterKey {
    (scope, hash % OVERFLOW_SLOTS)
}

/// Returns the IPv6 network with the given prefix length. An IPv4 address is returned unchanged.
fn network(address: IpAddr, prefix_bits: u32) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !(u128::MAX >> prefix_bits)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_name_and_address_have_separate_limits() {
        let attempts = SignInRateLimiter::default();
        let admit = |name: &str, address: &str| attempts.admit(name, address.parse().unwrap(), 2).is_ok();
        let here = "10.0.0.1";
        assert!(admit("a", here) && admit("a", here) && !admit("a", here));
        assert!(admit("a", "10.0.0.2"), "another address is not locked out");
        attempts.refund("a", here.parse().unwrap());
        assert!(admit("a", here));
        let guessed = (0..50).filter(|n| admit("victim", &format!("10.0.1.{n}"))).count();
        assert_eq!(guessed, 20, "all addresses together");
        let admitted = (0..30).filter(|n| admit(&format!("b{n}"), "2001:db8::1")).count();
        assert_eq!(admitted, 20);
        assert!(!admit("c", "2001:db8::2") && admit("c", "2001:db8:0:1::2"));
    }

    #[test]
    fn guesses_from_a_shared_private_address_do_not_lock_out_another_account() {
        let attempts = SignInRateLimiter::default();
        let admit = |name: &str| attempts.admit(name, [172, 17, 0, 1].into(), 2).is_ok();
        for n in 0..50 {
            admit(&format!("guess{n}"));
        }
        assert!(admit("ann"));
        assert!(!admit("ann"), "only a refunded attempt leaves the account spared");
    }

    #[test]
    fn full_table_keeps_lockouts_and_limits_new_names() {
        let attempts = SignInRateLimiter::default();
        let start = Instant::now();
        let admit = |name: &str, source: u32, secs| {
            attempts
                .admit_at(name, source.to_be_bytes().into(), 10, start + Duration::from_secs(secs))
                .is_ok()
        };
        let admitted = |name, source, secs| (0..20).filter(|_| admit(name, source, secs)).count();
        assert_eq!(admitted("locked", 1, 0), 10);
        for source in 10..25_000 {
            admit(&source.to_string(), source, 0);
        }
        assert_eq!(attempts.table.lock().unwrap().exact.len(), TRACKED_KEYS_MAX);
        assert_eq!(admitted("locked", 1, 299), 0);
        assert!((1..=10).contains(&admitted("new", 2, 299)));
        assert_eq!(admitted("locked", 1, 600), 10);
    }

    #[test]
    fn one_client_network_cannot_fill_the_sign_in_rate_limit_table() {
        let attempts = SignInRateLimiter::default();
        for n in 0..25_000 {
            for source in [IpAddr::from([192, 0, 2, 1]), IpAddr::from([0x2001, 0xdb8, 0, n, 0, 0, 0, 1])] {
                attempts.admit(&n.to_string(), source, 10).ok();
            }
        }
        assert!(attempts.table.lock().unwrap().exact.len() < TRACKED_KEYS_MAX / 5);
        assert_eq!(attempts.admit("1", [192, 0, 2, 2].into(), 10), Ok(()));
    }
}
