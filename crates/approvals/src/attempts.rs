//! The limit of attempts to sign in, for each name and for each address. One address alone can't lock a person out everywhere.
//!
//! Attempts are counted in this process's memory, in windows of five minutes.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(300);

/// Names and addresses that are remembered.
const TRACKED_MAX: usize = 20_000;

/// Attempts from one address, and under one name from all addresses, for each under one name from one address. A whole office may be
/// behind one address.
const IN_ALL: u32 = 10;

/// Counts attempts.
#[derive(Debug, Default)]
pub(crate) struct Attempts(Mutex<HashMap<String, (Instant, u32)>>);

impl Attempts {
    /// Counts an attempt under a name from an address, `max` of which are allowed for the two together.
    ///
    /// # Errors
    /// The seconds until there may be another one.
    pub(crate) fn admit(&self, name: &str, address: IpAddr, max: u32) -> Result<(), u64> {
        let mut tracked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if tracked.len() >= TRACKED_MAX {
            tracked.retain(|_, (since, _)| since.elapsed() < WINDOW);
            // Otherwise an attack from many addresses would lock all people out.
            if tracked.len() >= TRACKED_MAX {
                tracked.clear();
            }
        }
        let (from, of_name) = (format!("from {}", network(address)), format!("as {name}"));
        let in_all = max.saturating_mul(IN_ALL);
        for (key, max) in [(format!("{from} {of_name}"), max), (from, in_all), (of_name, in_all)] {
            let (since, count) = tracked.entry(key).or_insert_with(|| (Instant::now(), 0));
            if since.elapsed() >= WINDOW {
                (*since, *count) = (Instant::now(), 0);
            }
            if *count >= max {
                return Err(WINDOW.saturating_sub(since.elapsed()).as_secs() + 1);
            }
            *count += 1;
        }
        Ok(())
    }

    /// Forgets the attempts under a name after a successful sign-in.
    pub(crate) fn forget(&self, name: &str, address: IpAddr) {
        let mut tracked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for key in [format!("from {} as {name}", network(address)), format!("as {name}")] {
            tracked.remove(&key);
        }
    }
}

/// An IPv6 caller has a whole network of addresses, of 64 bits.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_and_an_address_have_limits_of_their_own() {
        let attempts = Attempts::default();
        let admit = |name: &str, address: &str| attempts.admit(name, address.parse().unwrap(), 2).is_ok();
        let here = "10.0.0.1";
        assert!(admit("a", here) && admit("a", here) && !admit("a", here));
        assert!(admit("a", "10.0.0.2"), "another address is not locked out");
        attempts.forget("a", here.parse().unwrap());
        assert!(admit("a", here));
        let guessed = (0..50).filter(|n| admit("victim", &format!("10.0.1.{n}"))).count();
        assert_eq!(guessed, 20, "all addresses together");
        let admitted = (0..30).filter(|n| admit(&format!("b{n}"), "2001:db8::1")).count();
        assert_eq!(admitted, 20);
        assert!(!admit("c", "2001:db8::2") && admit("c", "2001:db8:0:1::2"));
    }
}
