//! Pseudorandom numbers that repeat with the seed, and the shrinking of what they have generated.

/// The splitmix64 generator: one word of state, and every seed is equally good.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Starts the sequence of this seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number, uniform over all of `u64`.
    #[inline]
    pub fn word(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// A number of at least zero and less than one.
    #[inline]
    pub fn fraction(&mut self) -> f64 {
        (self.word() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// A number less than `end`, which must not be zero.
    #[inline]
    pub fn below(&mut self, end: usize) -> usize {
        (self.word() % end as u64) as usize
    }
}

/// Leaves steps out of a failing test case, until it would pass without any one of the rest.
pub fn shrink<T: Clone>(mut steps: Vec<T>, fails: impl Fn(&[T]) -> bool) -> Vec<T> {
    let mut size = steps.len().div_ceil(2);
    while size > 0 {
        let before = steps.len();
        let mut from = 0;
        while from + size <= steps.len() {
            let shorter = [&steps[..from], &steps[from + size..]].concat();
            if fails(&shorter) {
                steps = shorter;
            } else {
                from += size;
            }
        }
        if steps.len() == before {
            size /= 2;
        }
    }
    steps
}
