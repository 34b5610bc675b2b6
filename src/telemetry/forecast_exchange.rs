//! What other threads give to the forecast, and what they get from it.

use crate::key_sample::LIST_BYTES_HIGH;
use ringcached_forecast::{SampleCounts, SampleRate};
use ringcached_report::{ForecastInput, PrefixLoad};
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_wire::SampledAccesses;
use std::mem;
use std::sync::Mutex;

/// The most bytes and batches that wait for the next round. Any more are dropped.
const INBOX_BYTES_MAX: usize = 4 * LIST_BYTES_HIGH;
const INBOX_BATCHES_MAX: usize = 1024;

/// The batches from other nodes, and the latest results. No lock is held during the simulation.
#[derive(Debug, Default)]
pub struct ForecastExchange {
    inbox: Mutex<Vec<(NodeId, SampleBatch)>>,
    results: Mutex<ForecastResults>,
}

/// The contents of a [`SampledAccesses`].
#[derive(Debug)]
pub struct SampleBatch {
    pub rate: SampleRate,
    pub wanted_rate: SampleRate,
    pub are_too_many: bool,
    pub accesses: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub struct ForecastResults {
    pub rate: SampleRate,
    /// By the name of the namespace.
    pub counts: Vec<(String, SampleCounts)>,
    pub inputs: Vec<ForecastInput>,
    pub prefix_loads: Vec<PrefixLoad>,
}

impl ForecastExchange {
    pub fn receive(&self, from: NodeId, message: &SampledAccesses<'_>) {
        let mut inbox = self.inbox.locked();
        let bytes: usize = inbox.iter().map(|(_, batch)| batch.accesses.len()).sum();
        if inbox.len() < INBOX_BATCHES_MAX && bytes + message.accesses.len() <= INBOX_BYTES_MAX {
            let batch = SampleBatch {
                rate: SampleRate::new(message.zero_bits),
                wanted_rate: SampleRate::new(message.wanted_zero_bits),
                are_too_many: message.are_too_many,
                accesses: message.accesses.to_vec(),
            };
            inbox.push((from, batch));
        }
    }

    pub fn take_received(&self) -> Vec<(NodeId, SampleBatch)> {
        mem::take(&mut *self.inbox.locked())
    }

    pub fn publish(&self, results: ForecastResults) {
        *self.results.locked() = results;
    }

    pub fn results(&self) -> ForecastResults {
        self.results.locked().clone()
    }
}

impl SampleBatch {
    #[must_use]
    pub fn to_message(&self) -> SampledAccesses<'_> {
        SampledAccesses {
            zero_bits: self.rate.zero_bits(),
            wanted_zero_bits: self.wanted_rate.zero_bits(),
            are_too_many: self.are_too_many,
            accesses: &self.accesses,
        }
    }
}
