//! How accounts share a limit: each may hold up to twice of what is free, so that a newcomer finds room without a list of all
//! accounts.

/// The share of an account, as a multiple of the free units.
const TIMES_OF_THE_FREE: u64 = 2;

/// The most units that an account may hold which holds `held` while `free` are free. Alone it gets two thirds of a limit; the
/// more accounts there are, the smaller is the share of each. Less than `held` if others came later: it keeps what it has, and
/// gets no more.
pub fn share_max(held: u64, free: u64) -> u64 {
    held.saturating_add(free).min(free.saturating_mul(TIMES_OF_THE_FREE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_leaves_room_for_the_next_account() {
        let mut free = 900;
        let mut take_all = || {
            let mut held = 0;
            while held < share_max(held, free) {
                (held, free) = (held + 1, free - 1);
            }
            held
        };
        assert_eq!([take_all(), take_all(), take_all()], [600, 200, 67]);
        assert_eq!((share_max(0, 1), share_max(5, 0), share_max(1, u64::MAX)), (1, 0, u64::MAX));
    }
}
