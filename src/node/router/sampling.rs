//! Samples requests, to find the hot keys.

use super::Router;
use crate::observe::hot_keys::{RequestSample, SampledOp};
use ringcached_protocol::item::HashedKey;

impl Router {
    /// Counts some of the requests for the hot keys: on a busy worker, about one in a hundred.
    #[inline]
    pub(super) fn sample(&self, key: HashedKey<'_>, op: SampledOp) {
        match self.until_sample.get() {
            0 => self.take_sample(key, op),
            left => self.until_sample.set(left - 1),
        }
    }

    #[cold]
    fn take_sample(&self, key: HashedKey<'_>, op: SampledOp) {
        let now = self.now();
        let value_len = match op {
            SampledOp::Store(len) => Some(len as u64),
            _ => self.shared.store.peek(key, now, |found| found.value_len() as u64),
        };
        let HashedKey { key, hash } = key;
        let reads = matches!(op, SampledOp::Read);
        let delimiter = self.shared.settings.prefix_delimiter;
        let requests = u64::from(self.sample_gap.get()) + 1;
        let sample = RequestSample { hash, key: key.bytes(), value_len, reads, requests };
        let distance = self.shared.hot_keys[self.worker].add(sample, delimiter, now);
        // Requests may come in a rhythm, so the distances are random (xorshift).
        let mut state = self.sample_state.get();
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        self.sample_state.set(state);
        self.sample_gap.set(state % (2 * distance - 1));
        self.until_sample.set(self.sample_gap.get());
    }
}
