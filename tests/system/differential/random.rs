//! Pseudo-random draws, equal in every run with the same seed.

pub(crate) struct Random(ringcached_random::Random);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(ringcached_random::Random::new(seed))
    }

    /// A number below `end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.below(end)
    }

    /// True once in `times` draws.
    pub(crate) fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.0.word() as u8).collect()
    }
}
