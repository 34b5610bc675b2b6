//! The keys with the most requests, those with the most traffic, and the key prefixes with the most
//! reads.
//!
//! Each worker samples one request in about a hundred, and keeps the heaviest keys in sketches of
//! fixed size (Space-Saving). A key that is not in a full sketch replaces the lightest one and
//! inherits its weight. So a key is never missing if it has more than one in [`KEYS_KEPT`] of the
//! requests.

use ringcached_protocol::item::{Op, Timestamp, UriEncoded};
use ringcached_report::{HotKey, KeyPrefix};
use ringcached_ring::KeyHash;
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// The average number of requests for each sample.
pub(crate) const REQUESTS_PER_SAMPLE: u32 = 128;

const KEYS_KEPT: usize = 256;

/// Keys kept by their traffic, and prefixes. Fewer are of interest, and each sample searches them.
const OTHERS_KEPT: usize = 64;

/// The least samples of a key that is shown. One alone says nothing of its rate.
const SAMPLES_MIN: u64 = 2;

/// All loads are halved after this time, so that old requests fade.
const HALF_LIFE_S: u32 = 60;

/// A sampled request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestSample<'a> {
    pub(crate) hash: KeyHash,
    pub(crate) key: &'a [u8],
    /// The length of the value; none if there is no item.
    pub(crate) value_len: Option<u64>,
    pub(crate) reads: bool,
}

/// The kind of a sampled request.
#[derive(Clone, Copy)]
pub(crate) enum SampledOp {
    Read,
    /// Writes a value of this length.
    Store(usize),
    Other,
}

impl SampledOp {
    pub(crate) fn of(op: &Op<'_>) -> Self {
        if matches!(op, Op::Get(_)) { Self::Read } else { Self::Other }
    }
}

/// The hot keys of one worker.
#[derive(Debug, Default)]
pub(crate) struct HotKeys(Mutex<HotKeySketches>);

#[derive(Clone, Debug, Default)]
struct HotKeySketches {
    by_requests: Sketch,
    by_bytes: Sketch,
    by_prefix: Sketch,
    /// The samples of all keys.
    samples: u64,
    /// When the loads were halved last, in seconds since 1970.
    halved_s: u32,
    /// The time before that which the loads cover, halved with them.
    covered_s: f64,
}

/// The requests of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyLoad {
    requests: u64,
    reads: u64,
    hits: u64,
    bytes: u64,
}

impl KeyLoad {
    fn and(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            reads: self.reads + other.reads,
            hits: self.hits + other.hits,
            bytes: self.bytes + other.bytes,
        }
    }

    fn halved(self) -> Self {
        Self {
            requests: self.requests / 2,
            reads: self.reads / 2,
            hits: self.hits / 2,
            bytes: self.bytes / 2,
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

    fn halve(&mut self) {
        self.weights.iter_mut().for_each(|weight| *weight /= 2);
        self.loads.iter_mut().for_each(|load| *load = load.halved());
    }

    fn loads(self) -> impl Iterator<Item = (Vec<u8>, KeyLoad)> {
        self.keys.into_iter().zip(self.loads)
    }
}

impl HotKeys {
    /// Adds a sampled request. A key's prefix ends before the first `delimiter`.
    pub(crate) fn add(&self, sample: RequestSample<'_>, delimiter: u8, now: Timestamp) {
        let RequestSample { hash, key, value_len, reads } = sample;
        let reads = u64::from(reads);
        let bytes = value_len.unwrap_or(0);
        let hits = reads * u64::from(value_len.is_some());
        let load = KeyLoad { requests: 1, reads, hits, bytes };
        let mut sketches = self.0.locked();
        sketches.fade(now);
        sketches.samples += 1;
        sketches.by_requests.add(KEYS_KEPT, hash, key, 1, load);
        if bytes > 0 {
            sketches.by_bytes.add(OTHERS_KEPT, hash, key, bytes, load);
        }
        if let Some(end) = key.iter().position(|&byte| byte == delimiter).filter(|_| reads > 0) {
            let prefix = &key[..end];
            let hash = KeyHash(xxh3_64(prefix));
            sketches.by_prefix.add(OTHERS_KEPT, hash, prefix, 1, load);
        }
    }
}

impl HotKeySketches {
    fn fade(&mut self, now: Timestamp) {
        let passed_s = now.unix_s().saturating_sub(self.halved_s);
        if self.halved_s == 0 {
            self.halved_s = now.unix_s();
        } else if passed_s / HALF_LIFE_S >= u64::BITS {
            // Nothing is left of what was there.
            *self = Self { halved_s: now.unix_s(), ..Self::default() };
        } else {
            for _ in 0..passed_s / HALF_LIFE_S {
                self.halved_s += HALF_LIFE_S;
                self.covered_s = f64::midpoint(self.covered_s, f64::from(HALF_LIFE_S));
                self.samples /= 2;
                self.by_requests.halve();
                self.by_bytes.halve();
                self.by_prefix.halve();
            }
        }
    }

    /// The requests per second that one sample stands for.
    fn rate_per_sample(&self, now: Timestamp) -> f64 {
        let covered_s = self.covered_s + f64::from(now.unix_s().saturating_sub(self.halved_s));
        f64::from(REQUESTS_PER_SAMPLE) / covered_s.max(1.0)
    }
}

/// The hot keys of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeavyKeys {
    /// The requests per second for all keys.
    pub(crate) requests_per_s: f64,
    /// The keys with the most requests or the most bytes, the former first.
    pub(crate) keys: Vec<HotKey>,
    /// The prefixes with the most reads.
    pub(crate) prefixes: Vec<KeyPrefix>,
}

/// The rates of a key, per second.
#[derive(Clone, Copy, Debug, Default)]
struct KeyRates {
    /// The samples behind these rates.
    samples: u64,
    requests: f64,
    reads: f64,
    hits: f64,
    bytes: f64,
}

/// The heaviest keys and prefixes of all workers together, at most `count` by each order.
pub(crate) fn heaviest(workers: &[HotKeys], count: usize, now: Timestamp) -> HeavyKeys {
    let mut keys = BTreeMap::new();
    let mut prefixes = BTreeMap::new();
    let mut all_per_s = 0.0;
    for worker in workers {
        let mut worker = worker.0.locked();
        worker.fade(now);
        let rate = worker.rate_per_sample(now);
        let sketches = worker.clone();
        drop(worker);
        all_per_s += sketches.samples as f64 * rate;
        // A key that is in both sketches has the greater load in the one that it entered first.
        let mut own: BTreeMap<Vec<u8>, KeyLoad> = sketches.by_bytes.loads().collect();
        for (key, load) in sketches.by_requests.loads() {
            let known = own.entry(key).or_default();
            *known = if load.requests >= known.requests { load } else { *known };
        }
        add_rates(&mut keys, own, rate);
        add_rates(&mut prefixes, sketches.by_prefix.loads(), rate);
    }
    keys.retain(|_, rates| rates.samples >= SAMPLES_MIN);
    let mut heavy = heaviest_by(&keys, |rates| rates.requests, count);
    for (key, rates) in heaviest_by(&keys, |rates| rates.bytes, count) {
        if !heavy.iter().any(|(known, _)| *known == key) {
            heavy.push((key, rates));
        }
    }
    let keys = heavy.into_iter().map(|(key, rates)| HotKey {
        key: UriEncoded(key).to_string(),
        requests_per_s: rates.requests,
        bytes_per_s: rates.bytes,
    });
    let prefixes = heaviest_by(&prefixes, |rates| rates.reads, count);
    let prefixes = prefixes.into_iter().map(|(prefix, rates)| KeyPrefix {
        prefix: UriEncoded(prefix).to_string(),
        reads_per_s: rates.reads,
        hits_per_s: rates.hits,
    });
    HeavyKeys { requests_per_s: all_per_s, keys: keys.collect(), prefixes: prefixes.collect() }
}

fn add_rates(
    all: &mut BTreeMap<Vec<u8>, KeyRates>,
    loads: impl IntoIterator<Item = (Vec<u8>, KeyLoad)>,
    rate: f64,
) {
    for (key, load) in loads {
        let rates = all.entry(key).or_default();
        rates.samples += load.requests;
        rates.requests += load.requests as f64 * rate;
        rates.reads += load.reads as f64 * rate;
        rates.hits += load.hits as f64 * rate;
        rates.bytes += load.bytes as f64 * rate;
    }
}

/// The keys with the greatest rates of one kind.
fn heaviest_by(
    all: &BTreeMap<Vec<u8>, KeyRates>,
    kind: impl Fn(&KeyRates) -> f64,
    count: usize,
) -> Vec<(&[u8], KeyRates)> {
    let keys = all.iter().filter(|(_, rates)| kind(rates) > 0.0);
    let mut keys: Vec<(&[u8], KeyRates)> = keys.map(|(key, rates)| (&key[..], *rates)).collect();
    keys.sort_by(|(_, one), (_, other)| kind(other).total_cmp(&kind(one)));
    keys.truncate(count);
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

    fn sample(number: u32, key: &[u8], value_len: Option<u64>) -> RequestSample<'_> {
        let hash = KeyHash(u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        RequestSample { hash, key, value_len, reads: true }
    }

    /// Key `n` gets a share of the requests in proportion to `1 / n`.
    #[test]
    fn the_hottest_of_many_keys_are_found() {
        let workers = [HotKeys::default(), HotKeys::default()];
        let mut state = 1_u64;
        for number in 0..200_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let uniform = (state >> 11) as f64 / (1_u64 << 53) as f64;
            let key = 1_000_000_f64.powf(uniform) as u32;
            let text = key.to_string();
            workers[number % 2].add(sample(key, text.as_bytes(), Some(10)), b':', NOW);
        }
        let keys = heaviest(&workers, 10, NOW.after_ms(10_000)).keys;
        let numbers = keys.iter().map(|key| key.key.parse::<u32>().unwrap());
        assert!(numbers.take(10).filter(|&key| key <= 10).count() >= 9, "{keys:?}");
        // A twentieth of the requests, which took ten seconds.
        let expected = 200_000.0 * f64::from(REQUESTS_PER_SAMPLE) / 10.0 / 1e6_f64.log2();
        assert_eq!(keys[0].key, "1");
        assert!((0.9..1.1).contains(&(keys[0].requests_per_s / expected)), "{keys:?}");
        assert_eq!((keys[0].bytes_per_s / keys[0].requests_per_s).round() as u64, 10);
    }

    #[test]
    fn a_rare_key_with_a_large_value_is_found() {
        let worker = [HotKeys::default()];
        for number in 0..2000 {
            worker[0].add(sample(number, number.to_string().as_bytes(), Some(1)), b':', NOW);
        }
        (0..2).for_each(|_| worker[0].add(sample(9999, b"large", Some(1 << 20)), b':', NOW));
        (0..3).for_each(|_| worker[0].add(sample(7777, b"hot", None), b':', NOW));
        let keys = heaviest(&worker, 9, NOW).keys;
        let names: Vec<&str> = keys.iter().map(|key| &*key.key).collect();
        assert_eq!(names, ["hot", "large"], "keys with one sample are left out");
        let workers = [HotKeys::default(), HotKeys::default()];
        for worker in &workers {
            worker.add(sample(1, b"both", None), b':', NOW);
        }
        assert_eq!(heaviest(&workers, 9, NOW).keys.len(), 1, "samples of all workers count");
    }

    #[test]
    fn prefixes_have_their_hit_ratio() {
        let worker = [HotKeys::default()];
        for number in 0..30 {
            let found = (number % 3 == 0).then_some(5);
            worker[0].add(sample(number, format!("user:{number}").as_bytes(), found), b':', NOW);
        }
        worker[0].add(sample(77, b"no-prefix", Some(1)), b':', NOW);
        let prefixes = heaviest(&worker, 5, NOW).prefixes;
        assert_eq!(prefixes.len(), 1);
        assert_eq!(prefixes[0].prefix, "user");
        assert_eq!((prefixes[0].reads_per_s / prefixes[0].hits_per_s).round() as u64, 3);
    }

    #[test]
    fn old_requests_fade() {
        let workers = [HotKeys::default()];
        (0..100).for_each(|_| workers[0].add(sample(1, b"old", Some(1)), b':', NOW));
        let later = NOW.after_ms(121_000);
        (0..50).for_each(|_| workers[0].add(sample(2, b"new", Some(1)), b':', later));
        let keys = heaviest(&workers, 10, later).keys;
        let names: Vec<&str> = keys.iter().map(|key| &*key.key).collect();
        assert_eq!(names, ["new", "old"]);
        assert!(heaviest(&workers, 10, later.after_ms(3_600_000)).keys.is_empty());
        assert!(heaviest(&workers, 10, later.after_ms(36_000_000)).keys.is_empty());
    }
}
