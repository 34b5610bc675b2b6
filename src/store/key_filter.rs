//! A Bloom filter of keys that any thread adds to without a lock.

use ringcached_ring::KeyHash;
use std::sync::atomic::{AtomicU64, Ordering};

/// A filter takes at least this part of the memory. With as many keys as the node holds items of a
/// kilobyte, it then mistakes one other key in forty for one of them.
const MEMORY_PART: u64 = 1024;

/// The bits that each key sets. With two, a filter that is a tenth as full would err a hundred times as often.
const PROBES: u64 = 4;

/// A set of keys that errs only by including too many. Its pages take no memory until they are written.
#[derive(Debug)]
pub(super) struct KeyFilter(Box<[AtomicU64]>);

impl KeyFilter {
    pub(super) fn for_memory(bytes: u64) -> Self {
        Self(bytemuck::zeroed_slice_box((bytes / MEMORY_PART / 8).next_power_of_two() as usize))
    }

    pub(super) fn insert(&self, hash: KeyHash) {
        for (word, bit) in self.bits_of(hash) {
            word.fetch_or(bit, Ordering::AcqRel);
        }
    }

    pub(super) fn may_contain(&self, hash: KeyHash) -> bool {
        self.bits_of(hash).all(|(word, bit)| word.load(Ordering::Acquire) & bit != 0)
    }

    pub(super) fn clear(&self) {
        for word in self.0.iter().filter(|word| word.load(Ordering::Relaxed) != 0) {
            word.store(0, Ordering::Release);
        }
    }

    pub(super) fn words(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|word| word.load(Ordering::Acquire))
    }

    /// Adds the keys of another filter. Both sizes are powers of two, so they need not be equal.
    pub(super) fn insert_words(&self, words: &[u64]) {
        let pairs = self.0.iter().cycle().zip(words.iter().cycle());
        for (word, &bits) in pairs.take(self.0.len().max(words.len())) {
            if bits != 0 {
                word.fetch_or(bits, Ordering::AcqRel);
            }
        }
    }

    fn bits_of(&self, hash: KeyHash) -> impl Iterator<Item = (&AtomicU64, u64)> {
        let step = hash.0.rotate_left(32) | 1;
        (0..PROBES).map(move |probe| {
            let bit = hash.0.wrapping_add(step.wrapping_mul(probe));
            (&self.0[(bit / 64) as usize & (self.0.len() - 1)], 1 << (bit % 64))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: u32) -> KeyHash {
        KeyHash::new(1, &number.to_le_bytes())
    }

    fn filter_with(keys: u32) -> KeyFilter {
        let filter = KeyFilter::for_memory(10_000 << 10);
        (0..keys).for_each(|number| filter.insert(hash(number)));
        filter
    }

    #[test]
    fn a_key_for_each_kilobyte_of_memory_leads_to_few_mistakes() {
        let filter = filter_with(10_000);
        let mistakes = (10_000..20_000).filter(|&it| filter.may_contain(hash(it))).count();
        assert!(mistakes < 10_000 / 40, "{mistakes}");
    }

    #[test]
    fn keys_carry_over_to_a_filter_of_any_size() {
        let words: Vec<u64> = filter_with(100).words().collect();
        for memory_bytes in [1 << 20, 10_000 << 10, 1 << 28] {
            let other = KeyFilter::for_memory(memory_bytes);
            other.insert_words(&words);
            assert!((0..200).filter(|&it| other.may_contain(hash(it))).eq(0..100));
        }
    }
}
