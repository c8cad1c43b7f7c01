//! Ports for servers that a test starts, and for addresses at which nobody listens.
//!
//! A port that the kernel chose and that was closed again may be the next one that it chooses, for another test. These lie below
//! those that it chooses from. Nothing here listens.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// Linux gives the ports from 32768 on to whoever names none.
const PORTS: std::ops::Range<u32> = 20_000..32_000;

/// Ports that this process has looked at.
static SEEN: AtomicU32 = AtomicU32::new(0);

/// A port of 127.0.0.1 on which nobody listens. No other call in this process returns it before thousands of others.
pub fn free_port() -> u16 {
    let count = PORTS.end - PORTS.start;
    for _ in PORTS {
        // Another process with tests begins elsewhere.
        let turn = std::process::id().wrapping_add(SEEN.fetch_add(1, Ordering::Relaxed)) % count;
        let port = u16::try_from(PORTS.start + turn).unwrap();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no port of {PORTS:?} is free");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn no_port_is_given_twice_or_while_it_is_taken() {
        let taken: Vec<_> = (0..50)
            .map(|_| std::net::TcpListener::bind(("127.0.0.1", super::free_port())).unwrap())
            .collect();
        let mut ports: BTreeSet<u16> = taken.iter().map(|one| one.local_addr().unwrap().port()).collect();
        ports.extend((0..50).map(|_| super::free_port()));
        assert_eq!(ports.len(), 100);
    }
}
