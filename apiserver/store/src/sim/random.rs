//! The only source of randomness in a run.

/// A seeded pseudorandom number generator.
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        let mut state = seed ^ 0x5DEE_CE66_D1CE_CAFE;
        crate::splitmix::next(&mut state);
        Self(state)
    }

    pub(super) fn next(&mut self) -> u64 {
        crate::splitmix::next(&mut self.0)
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    pub(super) fn below(&mut self, n: u64) -> u64 {
        self.next() % n.max(1)
    }

    /// Returns a number in `low..=high`.
    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True with a probability of `n` in a thousand.
    pub(super) fn permille(&mut self, n: u64) -> bool {
        self.below(1000) < n
    }

    /// Picks a random element.
    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        let place = self.below(from.len() as u64) as usize;
        from.get(place).copied()
    }

    /// Returns a duration around `mean`: usually less, and rarely up to eight times as much.
    pub(super) fn around(&mut self, mean: u64) -> u64 {
        let spread = if self.permille(30) { 8 * mean } else { mean };
        mean / 2 + self.below(spread + 1)
    }
}
