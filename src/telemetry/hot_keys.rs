//! The keys with the most requests, those with the most traffic, and the key prefixes with the most
//! reads.
//!
//! Each worker samples its requests, and keeps the heaviest keys of each second in sketches of fixed
//! size (Space-Saving). A key that is not in a full sketch replaces the lightest one and inherits its
//! weight. So a key is never missing if it has more than one in [`KEYS_KEPT`] of the requests.
//!
//! Rates cover the last five seconds. A key shows its true rate that soon, and is gone as quickly.

use crate::prefix_loads::prefix_of;
use ringcached_protocol::item::{Op, Timestamp, UriEncoded};
use ringcached_report::{HotKey, KeyPrefix};
use ringcached_ring::KeyHash;
use ringcached_sync::Locked;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::xxh3_64;

/// The average number of requests for each sample on a busy worker.
const REQUESTS_PER_SAMPLE_MAX: u64 = 128;

/// Each second begins with a sample of every request, and the distance grows by one after this many
/// samples. So light traffic is measured well, for at most 256 extra samples a second.
const SAMPLES_PER_DISTANCE: u64 = 4;

const KEYS_KEPT: usize = 256;

/// Keys kept by their traffic, and prefixes. Fewer are of interest, and each sample searches them.
const OTHERS_KEPT: usize = 64;

/// The least samples of a key that is shown. Fewer say nothing of its rate.
const SAMPLES_MIN: u64 = 3;

/// Rates cover the current second, and this many before it.
const PAST_SECONDS: u32 = 4;

/// A sampled request.
#[derive(Clone, Copy, Debug)]
pub struct RequestSample<'a> {
    /// The hash by which the sketches tell keys apart.
    pub hash: KeyHash,
    /// The key, for reports.
    pub key: &'a [u8],
    /// The length of the value; none if there is no item.
    pub value_len: Option<u64>,
    /// What the request does.
    pub op: SampledOp,
    /// The requests that this one stands for: itself, and those since the last sample.
    pub requests: u64,
}

/// The kind of a sampled request.
#[derive(Clone, Copy, Debug)]
pub enum SampledOp {
    /// A read of this node's store.
    Read,
    /// A read that a mirror answers with a value of this length.
    MirrorRead(usize),
    /// Writes a value of this length.
    Store(usize),
    /// A delete, a touch, an increment or a decrement.
    Other,
}

impl SampledOp {
    /// The kind of an operation on this node's store.
    #[must_use]
    pub fn of(op: &Op<'_>) -> Self {
        match op {
            Op::Get(_) => Self::Read,
            Op::Store(store) => Self::Store(store.value.len()),
            _ => Self::Other,
        }
    }
}

/// The hot keys of one worker in each of the last seconds, oldest first. A report shares the
/// sketches instead of copying them, so it hardly holds the worker up.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct HotKeys(Mutex<VecDeque<Arc<HotKeySketches>>>);

/// The samples of one second.
#[derive(Clone, Debug, Default)]
struct HotKeySketches {
    unix_s: u32,
    by_requests: Sketch,
    by_bytes: Sketch,
    by_prefix: Sketch,
    samples: u64,
}

/// The requests of one key, as estimated from some samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyLoad {
    samples: u64,
    requests: u64,
    hits: u64,
    mirror_reads: u64,
    bytes: u64,
}

impl KeyLoad {
    fn and(self, other: Self) -> Self {
        Self {
            samples: self.samples + other.samples,
            requests: self.requests + other.requests,
            hits: self.hits + other.hits,
            mirror_reads: self.mirror_reads + other.mirror_reads,
            bytes: self.bytes + other.bytes,
        }
    }
}

/// The heaviest keys of a stream.
#[derive(Clone, Debug, Default)]
struct Sketch {
    /// The hash, weight, load and text of each key, at equal indexes. Apart they are searched
    /// faster.
    hashes: Vec<KeyHash>,
    weights: Vec<u64>,
    loads: Vec<KeyLoad>,
    keys: Vec<Vec<u8>>,
}

impl Sketch {
    /// Adds a request to a key. At most `keys_kept` keys are kept.
    fn add(&mut self, keys_kept: usize, hash: KeyHash, key: &[u8], weight: u64, load: KeyLoad) {
        let at = self.hashes.iter().position(|&known| known == hash).or_else(|| {
            if self.hashes.len() < keys_kept {
                return None;
            }
            let (at, _) = self.weights.iter().enumerate().min_by_key(|&(_, weight)| weight)?;
            // Only the weight is inherited: it may be that of the new key.
            self.hashes[at] = hash;
            self.loads[at] = KeyLoad::default();
            self.keys[at].clear();
            self.keys[at].extend_from_slice(key);
            Some(at)
        });
        if let Some(at) = at {
            self.weights[at] += weight;
            self.loads[at] = self.loads[at].and(load);
        } else {
            self.hashes.push(hash);
            self.weights.push(weight);
            self.loads.push(load);
            self.keys.push(key.to_vec());
        }
    }

    fn loads(&self) -> impl Iterator<Item = (&[u8], KeyLoad)> {
        self.keys.iter().map(Vec::as_slice).zip(self.loads.iter().copied())
    }
}

impl HotKeys {
    /// Adds a sampled request, and returns the average number of requests for the next sample.
    pub fn add(&self, sample: RequestSample<'_>, delimiter: u8, now: Timestamp) -> u32 {
        let mut seconds = self.0.locked();
        let unix_s = now.unix_s();
        if seconds.back().is_none_or(|last| last.unix_s < unix_s) {
            seconds.retain(|second| second.is_recent(now));
            seconds.push_back(Arc::new(HotKeySketches { unix_s, ..HotKeySketches::default() }));
        }
        let last = seconds.len() - 1;
        let current = Arc::make_mut(&mut seconds[last]);
        current.add(sample, delimiter);
        (1 + current.samples / SAMPLES_PER_DISTANCE).min(REQUESTS_PER_SAMPLE_MAX) as u32
    }

    fn recent(&self, now: Timestamp) -> Vec<Arc<HotKeySketches>> {
        self.0.locked().iter().filter(|second| second.is_recent(now)).cloned().collect()
    }
}

impl HotKeySketches {
    fn is_recent(&self, now: Timestamp) -> bool {
        now.unix_s().saturating_sub(self.unix_s) <= PAST_SECONDS
    }

    fn add(&mut self, sample: RequestSample<'_>, delimiter: u8) {
        let RequestSample { hash, key, value_len, op, requests } = sample;
        let reads = matches!(op, SampledOp::Read | SampledOp::MirrorRead(_));
        let mirror_reads = if matches!(op, SampledOp::MirrorRead(_)) { requests } else { 0 };
        let bytes = requests * value_len.unwrap_or(0);
        let hits = if reads && value_len.is_some() { requests } else { 0 };
        let load = KeyLoad { samples: 1, requests, hits, mirror_reads, bytes };
        self.samples += 1;
        self.by_requests.add(KEYS_KEPT, hash, key, requests, load);
        if bytes > 0 {
            self.by_bytes.add(OTHERS_KEPT, hash, key, bytes, load);
        }
        if reads && let Some(prefix) = prefix_of(key, delimiter) {
            self.by_prefix.add(OTHERS_KEPT, KeyHash(xxh3_64(prefix)), prefix, requests, load);
        }
    }
}

/// The hot keys of a node.
#[derive(Clone, Debug, Default)]
pub struct HeavyKeys {
    /// The keys with the most requests or the most bytes, the former first.
    pub keys: Vec<HotKey>,
    /// The prefixes with the most reads.
    pub prefixes: Vec<KeyPrefix>,
}

/// The heaviest keys and prefixes of all workers together, at most `count` by each order.
pub fn heaviest(workers: &[HotKeys], count: usize, now: Timestamp) -> HeavyKeys {
    let seconds: Vec<_> = workers.iter().flat_map(|worker| worker.recent(now)).collect();
    let covered_s = f64::from(PAST_SECONDS) + (now.unix_ms() % 1000) as f64 / 1000.0;
    let rate = |amount: u64| amount as f64 / covered_s;
    let mut keys = total_loads(seconds.iter().map(|second| &second.by_requests));
    // A key in both sketches has the greater load in the one that has kept it longer.
    for (key, load) in total_loads(seconds.iter().map(|second| &second.by_bytes)) {
        let known = keys.entry(key).or_default();
        *known = if load.requests > known.requests { load } else { *known };
    }
    let mut heavy = heaviest_by(&keys, |load| load.requests, count);
    for (key, load) in heaviest_by(&keys, |load| load.bytes, count) {
        if !heavy.iter().any(|(known, _)| *known == key) {
            heavy.push((key, load));
        }
    }
    let keys = heavy.into_iter().map(|(key, load)| HotKey {
        key: UriEncoded(key).to_string(),
        requests_per_s: rate(load.requests),
        bytes_per_s: rate(load.bytes),
        mirror_reads_per_s: rate(load.mirror_reads),
    });
    let prefixes = total_loads(seconds.iter().map(|second| &second.by_prefix));
    let prefixes = heaviest_by(&prefixes, |load| load.requests, count);
    let prefixes = prefixes.into_iter().map(|(prefix, load)| KeyPrefix {
        prefix: UriEncoded(prefix).to_string(),
        reads_per_s: rate(load.requests),
        hits_per_s: rate(load.hits),
        ..KeyPrefix::default()
    });
    HeavyKeys { keys: keys.collect(), prefixes: prefixes.collect() }
}

/// The load of each key that was sampled often enough, over all these sketches.
fn total_loads<'a>(sketches: impl Iterator<Item = &'a Sketch>) -> BTreeMap<&'a [u8], KeyLoad> {
    let mut totals: BTreeMap<&[u8], KeyLoad> = BTreeMap::new();
    for (key, load) in sketches.flat_map(Sketch::loads) {
        let total = totals.entry(key).or_default();
        *total = total.and(load);
    }
    totals.retain(|_, load| load.samples >= SAMPLES_MIN);
    totals
}

/// The keys with the greatest loads of one kind.
fn heaviest_by<'a>(
    all: &BTreeMap<&'a [u8], KeyLoad>,
    kind: impl Fn(&KeyLoad) -> u64,
    count: usize,
) -> Vec<(&'a [u8], KeyLoad)> {
    let keys = all.iter().filter(|(_, load)| kind(load) > 0);
    let mut keys: Vec<(&[u8], KeyLoad)> = keys.map(|(&key, &load)| (key, load)).collect();
    keys.sort_by_key(|(_, load)| std::cmp::Reverse(kind(load)));
    keys.truncate(count);
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};
    use rand_xoshiro::SplitMix64;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

    /// Adds a read that stands for a hundred, and returns the distance to the next sample.
    fn add(worker: &HotKeys, key: &str, value_len: Option<u64>, now: Timestamp) -> u32 {
        let key = key.as_bytes();
        let hash = KeyHash(xxh3_64(key));
        let op = SampledOp::Read;
        worker.add(RequestSample { hash, key, value_len, op, requests: 100 }, b':', now)
    }

    /// Key `n` gets a share of the requests in proportion to `1 / n`.
    #[test]
    fn the_hottest_of_many_keys_are_found() {
        let workers = [HotKeys::default(), HotKeys::default()];
        let mut random = SplitMix64::seed_from_u64(1);
        for number in 0..40_000 {
            let key = 1_000_000_f64.powf(random.random()) as u32;
            add(&workers[number % 2], &key.to_string(), Some(10), NOW.after_ms(number as u64 / 10));
        }
        let keys = heaviest(&workers, 10, NOW.after_ms(4000)).keys;
        let numbers = keys.iter().map(|key| key.key.parse::<u32>().unwrap());
        assert!(numbers.take(10).filter(|&key| key <= 10).count() >= 9, "{keys:?}");
        // A twentieth of a million requests per second.
        let expected = 1e6 / 1e6_f64.log2();
        assert_eq!(keys[0].key, "1");
        assert!((0.9..1.1).contains(&(keys[0].requests_per_s / expected)), "{keys:?}");
        assert_eq!((keys[0].bytes_per_s / keys[0].requests_per_s).round() as u64, 10);
    }

    #[test]
    fn a_rare_key_with_a_large_value_is_found() {
        let worker = [HotKeys::default()];
        for number in 0..2000 {
            add(&worker[0], &number.to_string(), Some(1), NOW);
        }
        for (key, value_len, samples) in [("large", Some(1 << 20), 3), ("hot", None, 4)] {
            for _ in 0..samples {
                add(&worker[0], key, value_len, NOW);
            }
        }
        let keys = heaviest(&worker, 9, NOW).keys;
        let names: Vec<&str> = keys.iter().map(|key| &*key.key).collect();
        assert_eq!(names, ["hot", "large"], "keys with one sample are left out");
        let workers = [(); 3].map(|()| HotKeys::default());
        for worker in &workers {
            add(worker, "all", None, NOW);
        }
        assert_eq!(heaviest(&workers, 9, NOW).keys.len(), 1, "samples of all workers count");
    }

    #[test]
    fn prefixes_have_their_hit_ratio() {
        let worker = [HotKeys::default()];
        for number in 0..30 {
            add(&worker[0], &format!("user:{number}"), (number % 3 == 0).then_some(5), NOW);
        }
        add(&worker[0], "no-prefix", Some(1), NOW);
        let prefixes = heaviest(&worker, 5, NOW).prefixes;
        assert_eq!(prefixes.len(), 1);
        assert_eq!(prefixes[0].prefix, "user");
        assert_eq!((prefixes[0].reads_per_s / prefixes[0].hits_per_s).round() as u64, 3);
    }

    #[test]
    fn a_key_shows_its_rate_within_five_seconds_and_fades_as_fast() {
        let worker = [HotKeys::default()];
        let rate = |ms| {
            let keys = heaviest(&worker, 1, NOW.after_ms(ms)).keys;
            keys.first().map(|key| key.requests_per_s.round() as u64)
        };
        for ms in (600..9600).step_by(25) {
            if ms >= 5600 {
                assert_eq!(rate(ms), Some(4000), "after {ms} ms");
            }
            add(&worker[0], "hot", None, NOW.after_ms(ms));
        }
        assert_eq!((rate(11_000), rate(14_600)), (Some(2600), None));
        assert_eq!(worker[0].0.locked().len(), 5);
    }

    #[test]
    fn samples_thin_out_within_each_second() {
        let worker = HotKeys::default();
        let distances: Vec<u32> = (0..1000).map(|_| add(&worker, "k", None, NOW)).collect();
        assert_eq!((distances[0], distances[999]), (1, 128));
        assert_eq!(add(&worker, "k", None, NOW.after_ms(1000)), 1);
    }
}
