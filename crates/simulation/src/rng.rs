//! Numbers that a seed decides: SplitMix64 (Steele, Lea and Flood, 2014), small and good enough to choose what happens.
//!
//! It makes no secrets: the seed gives every number.

/// A source of numbers.
#[derive(Debug, Clone)]
pub(crate) struct Rng(u64);

/// One step of SplitMix64.
pub(crate) const fn step(state: u64) -> (u64, u64) {
    let state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (state, mixed ^ (mixed >> 31))
}

impl Rng {
    /// The numbers of a seed for one purpose, which is any number: other purposes get other numbers.
    pub(crate) fn new(seed: u64, purpose: u64) -> Self {
        Self(step(seed ^ step(purpose).1).1)
    }

    /// Any number.
    pub(crate) fn next(&mut self) -> u64 {
        let (state, number) = step(self.0);
        self.0 = state;
        number
    }

    /// A number below `end`; 0 if that is 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.next().checked_rem(end).unwrap_or(0)
    }

    /// A number of `first..=last`.
    pub(crate) fn among(&mut self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    /// A place in a list of that length.
    pub(crate) fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// Yes in so many of a hundred cases.
    pub(crate) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    /// Bytes for an id or a key.
    pub(crate) fn bytes<const N: usize>(&mut self) -> [u8; N] {
        std::array::from_fn(|_| self.next().to_le_bytes()[0])
    }
}
