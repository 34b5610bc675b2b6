//! A client that keeps the memory of all nodes full. Its requests are not checked.

use crate::harness::client::Client;
use crate::harness::world::World;
use std::fmt::Write;

/// Large values fill memory with few requests. These are still small enough to share segments and
/// queues with the items that are checked.
const VALUE_BYTES: usize = 32_000;

/// With one value in this time, a node evicts an item that nobody reads within a few seconds.
const PERIOD_MS: u64 = 16;

/// Only other tombstones displace a tombstone. With this many deletes of the longest keys in each
/// period, that takes about three seconds.
const DELETES: usize = 8;

pub(crate) struct Filler {
    pub(crate) client: Client,
    keys_used: u64,
    due_ms: u64,
}

impl Filler {
    pub(crate) fn new() -> Self {
        Self { client: Client::new(0), keys_used: 0, due_ms: 0 }
    }

    /// Requests that write `count` new values and read them. Only items that were read displace
    /// others that were read.
    pub(crate) fn write_and_read(&mut self, count: usize) -> String {
        let mut requests = String::new();
        for _ in 0..count {
            let key = self.write(&mut requests);
            let _ = write!(requests, "mg {key} s\r\n");
        }
        requests
    }

    /// Continues the current batch, or begins the next one if it is due.
    pub(crate) fn step(&mut self, world: &mut World) {
        if self.client.is_busy() {
            self.client.poll(world);
        } else if world.now_ms() >= self.due_ms {
            self.due_ms = world.now_ms() + PERIOD_MS;
            let mut requests = self.write_and_read(world.random.below(2));
            if requests.is_empty() {
                self.write(&mut requests);
            }
            for _ in 0..DELETES {
                self.keys_used += 1;
                let _ = write!(requests, "delete {:x<250}\r\n", self.keys_used);
            }
            self.client.begin(world, &requests);
        }
    }

    /// Appends a request that writes a new value, and returns its key.
    fn write(&mut self, requests: &mut String) -> String {
        self.keys_used += 1;
        let key = format!("filler-{}", self.keys_used);
        let _ = write!(requests, "set {key} 0 0 {VALUE_BYTES}\r\n{}\r\n", "x".repeat(VALUE_BYTES));
        key
    }
}
