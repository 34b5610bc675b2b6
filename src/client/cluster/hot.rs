//! Finds the keys for which other nodes than the primary should answer.

use ringcached_ring::KeyHash;

/// Keys share these, and the most frequent one of each comes to own it.
const SLOTS: usize = 256;

/// The counts are halved after so many reads, so that a key cools down.
const WINDOW_READS: u32 = 8192;

/// Each write has all mirrors fetched again. That only pays if there are this many reads for each node.
const READS_PER_NODE_MIN: u32 = 16;

/// A key is hot if it causes this part of an average node's load.
const SHARE_OF_A_NODE: u32 = 4;

/// With skewed keys, this many cover most reads. They take 256 KiB.
const HIT_SLOTS: usize = 1 << 17;

/// Counts the recent reads of the most frequent keys.
#[derive(Debug)]
pub(super) struct HotReads {
    slots: Box<[(KeyHash, u32); SLOTS]>,
    reads: u32,
}

impl Default for HotReads {
    fn default() -> Self {
        Self { slots: Box::new([(KeyHash(0), 0); SLOTS]), reads: 0 }
    }
}

impl HotReads {
    /// Counts a read, and returns whether its key should be spread over so many nodes.
    #[inline]
    pub(super) fn count_read(&mut self, key: KeyHash, nodes: usize) -> bool {
        self.reads += 1;
        if self.reads == WINDOW_READS {
            self.reads /= 2;
            self.slots.iter_mut().for_each(|(_, count)| *count /= 2);
        }
        let (owner, count) = &mut self.slots[key.0 as usize % SLOTS];
        if *owner != key && *count > 0 {
            *count -= 1;
            return false;
        }
        *owner = key;
        *count += 1;
        let nodes = nodes as u32;
        *count >= (READS_PER_NODE_MIN * nodes).min(WINDOW_READS / 16)
            && *count * SHARE_OF_A_NODE * nodes >= self.reads
    }

    #[inline]
    pub(super) fn count_write(&mut self, key: KeyHash) {
        let (owner, count) = &mut self.slots[key.0 as usize % SLOTS];
        if *owner == key {
            *count = 0;
        }
    }
}

/// The keys that have lately been read or written with a small value, so that a replica most likely has them too. Only those are worth
/// sending to one, because it has to ask the primary about every miss.
#[derive(Debug)]
pub(super) struct RecentHits(Box<[u16]>);

impl Default for RecentHits {
    fn default() -> Self {
        Self(vec![0; HIT_SLOTS].into())
    }
}

impl RecentHits {
    #[inline]
    pub(super) fn record(&mut self, KeyHash(hash): KeyHash, is_hit: bool) {
        self.0[hash as usize % HIT_SLOTS] = if is_hit { (hash >> 48) as u16 } else { 0 };
    }

    #[inline]
    pub(super) fn contains(&self, KeyHash(hash): KeyHash) -> bool {
        self.0[hash as usize % HIT_SLOTS] == (hash >> 48) as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1,000 reads of a key are spread over five nodes, if each comes with `others`.
    fn spread(others: u64, reads_per_write: u64) -> usize {
        let mut hot = HotReads::default();
        let is_spread = |&read: &u64| {
            for other in 0..others {
                assert!(!hot.count_read(KeyHash(2 + read * others + other), 5));
            }
            if read % reads_per_write == 0 {
                hot.count_write(KeyHash(1));
            }
            hot.count_read(KeyHash(1), 5)
        };
        (0..1000).filter(is_spread).count()
    }

    #[test]
    fn only_a_key_that_burdens_its_node_is_spread() {
        assert!(spread(4, 1000) > 900);
        assert_eq!(spread(100, 1000), 0);
    }

    #[test]
    fn a_key_that_is_often_written_stays_with_its_owner() {
        assert_eq!(spread(4, 20), 0);
    }
}
