//! Estimates which key prefixes fill the memory. It reads the sample that is taken for the forecast,
//! on the crawler's thread, so requests pay nothing for it.

use ringcached_forecast::{AccessKind, KeyAccess};
use ringcached_protocol::item::{Timestamp, UriEncoded};
use ringcached_report::PrefixLoad;
use std::collections::{BTreeMap, VecDeque};
use xxhash_rust::xxh3::xxh3_64;

/// Rates cover ten seconds, like those of the evictions that they explain.
const WINDOW_S: u32 = 10;

/// Maximum prefixes in one second, because clients choose them. A busy one is among the first.
const PREFIXES_MAX: usize = 128;

/// The store's header, padding and index entry, roughly.
const ITEM_OVERHEAD_BYTES: u64 = 40;

/// The sampled reads and writes of this node's clients in the last seconds.
#[derive(Debug, Default)]
pub struct PrefixLoads {
    /// Oldest first.
    seconds: VecDeque<SampledSecond>,
    /// Hashes of keys that were written lately, by their lowest byte. Rewriting a key takes no more memory.
    written: BTreeMap<u8, u64>,
}

#[derive(Debug)]
struct SampledSecond {
    unix_s: u32,
    loads: BTreeMap<Vec<u8>, PrefixLoad>,
}

impl PrefixLoads {
    /// Adds an access that stands for `one_in` others.
    pub fn add(&mut self, access: &KeyAccess<'_>, one_in: u64, delimiter: u8, now: Timestamp) {
        let key = access.key.bytes();
        let per_s = one_in as f64 / f64::from(WINDOW_S);
        let mut load = PrefixLoad::default();
        match access.kind {
            AccessKind::Hit | AccessKind::Miss => load.reads_per_s = per_s,
            AccessKind::Write => {
                load.writes_per_s = per_s;
                let hash = xxh3_64(key);
                if self.written.insert(hash as u8, hash) != Some(hash) {
                    let bytes =
                        ITEM_OVERHEAD_BYTES + key.len() as u64 + u64::from(access.value_len);
                    load.added_bytes_per_s = per_s * bytes as f64;
                    load.samples = 1;
                }
            }
            AccessKind::Touch | AccessKind::Update | AccessKind::Delete => return,
        }
        let prefix = prefix_of(key, delimiter).unwrap_or_default();
        let loads = &mut self.second(now).loads;
        if let Some(sum) = loads.get_mut(prefix) {
            sum.add(&load);
        } else if loads.len() < PREFIXES_MAX {
            loads.insert(
                prefix.to_vec(),
                PrefixLoad { prefix: UriEncoded(prefix).to_string(), ..load },
            );
        }
    }

    /// See [`PrefixLoad::heaviest`].
    #[must_use]
    pub fn heaviest(&self, now: Timestamp) -> Vec<PrefixLoad> {
        let recent = self.seconds.iter().filter(|second| second.is_recent(now));
        PrefixLoad::heaviest(recent.flat_map(|second| second.loads.values()))
    }

    fn second(&mut self, now: Timestamp) -> &mut SampledSecond {
        let unix_s = now.unix_s();
        if self.seconds.back().is_none_or(|last| last.unix_s < unix_s) {
            self.seconds.retain(|second| second.is_recent(now));
            self.seconds.push_back(SampledSecond { unix_s, loads: BTreeMap::new() });
        }
        let last = self.seconds.len() - 1;
        &mut self.seconds[last]
    }
}

impl SampledSecond {
    fn is_recent(&self, now: Timestamp) -> bool {
        now.unix_s().saturating_sub(self.unix_s) < WINDOW_S
    }
}

/// The part of a key before the first delimiter. Django begins every key with `:1:`, which tells none
/// apart, so the prefix of such a key goes on to the third.
pub(crate) fn prefix_of(key: &[u8], delimiter: u8) -> Option<&[u8]> {
    let mut ends = (0..key.len()).filter(|&at| key[at] == delimiter);
    let end = match ends.next()? {
        0 => ends.take(2).last()?,
        end => end,
    };
    Some(&key[..end])
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_protocol::item::Key;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

    fn add(loads: &mut PrefixLoads, key: &str, kind: AccessKind) {
        loads.add(&KeyAccess::new(Key::new(key.as_bytes()).unwrap(), kind), 20, b':', NOW);
    }

    #[test]
    fn a_key_that_is_rewritten_takes_its_memory_once() {
        let mut loads = PrefixLoads::default();
        for _ in 0..50 {
            add(&mut loads, "beat:1", AccessKind::Write);
        }
        for number in 0..5 {
            add(&mut loads, &format!("bulk:{number}"), AccessKind::Write);
            add(&mut loads, "plain", AccessKind::Miss);
        }
        let heaviest = loads.heaviest(NOW);
        let rates = heaviest.iter().map(|load| {
            (&*load.prefix, load.reads_per_s, load.writes_per_s, load.added_bytes_per_s)
        });
        assert_eq!(
            rates.collect::<Vec<_>>(),
            [("bulk", 0.0, 10.0, 460.0), ("beat", 0.0, 100.0, 92.0), ("", 10.0, 0.0, 0.0)]
        );
        assert_eq!(loads.heaviest(NOW.after_ms(10_000)), []);
    }

    #[test]
    fn a_key_that_begins_with_the_delimiter_has_a_longer_prefix() {
        for (key, prefix) in [("a:b:c", Some("a")), (":1:report:7", Some(":1:report")), ("a", None)]
        {
            assert_eq!(prefix_of(key.as_bytes(), b':'), prefix.map(str::as_bytes));
        }
    }

    #[test]
    fn prefixes_are_bounded() {
        let mut loads = PrefixLoads::default();
        for number in 0..=PREFIXES_MAX {
            add(&mut loads, &format!("{number}:"), AccessKind::Write);
        }
        assert_eq!(loads.second(NOW).loads.len(), PREFIXES_MAX);
    }
}
