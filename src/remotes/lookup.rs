//! Asks the servers of the old fleet for keys that this cluster lacks.


use futures_util::future::{Either, join_all, select};
use ringcached_client::internal::{RemoteItem, RemoteServer};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A connection to a server that has items for this cluster.
#[derive(Debug)]
pub struct LookupSource {
    target: u64,
    server: Arc<RemoteServer>,
    timeout: Duration,
    /// It has kept clients waiting, and is left alone until it answers a heartbeat.
    is_slow: AtomicBool,
}

impl LookupSource {
    pub fn new(target: u64, server: Arc<RemoteServer>, timeout: Duration) -> Self {
        Self { target, server, timeout, is_slow: AtomicBool::new(false) }
    }

    pub fn target(&self) -> u64 {
        self.target
    }

    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// Records how long a heartbeat has taken.
    pub fn record_round_trip(&self, time: Duration) {
        self.is_slow.store(time > self.timeout, Ordering::Relaxed);
    }

    async fn fetch(
        &self,
        keys: &[&[u8]],
        room_bytes: usize,
        timeout: impl Future<Output = ()>,
    ) -> Vec<Option<RemoteItem>> {
        match select(pin!(self.server.fetch(keys, room_bytes)), pin!(timeout)).await {
            Either::Left((Ok(items), _)) => items,
            Either::Left((Err(_), _)) | Either::Right(_) => {
                self.is_slow.store(true, Ordering::Relaxed);
                Vec::new()
            }
        }
    }
}

/// The item of each key, from whichever source has it in time. Each may send `room_bytes`.
pub async fn look_up<F: Future<Output = ()>>(
    sources: &[Arc<LookupSource>],
    keys: &[&[u8]],
    room_bytes: usize,
    sleep: impl Fn(Duration) -> F,
) -> Vec<Option<RemoteItem>> {
    let fetches =
        sources.iter().map(|source| source.fetch(keys, room_bytes, sleep(source.timeout)));
    let answers = join_all(fetches).await;
    let agreed_item =
        |at| agreed(answers.iter().filter_map(|items| Option::as_ref(items.get(at)?)));
    (0..keys.len()).map(agreed_item).collect()
}

/// After a fleet was resized, a server may still have an old value of a key that it no longer gets.
/// Only the old clients know which one counts, so different values are a miss.
fn agreed<'a>(mut items: impl Iterator<Item = &'a RemoteItem>) -> Option<RemoteItem> {
    let first = items.next()?;
    items.all(|item| item.value == first.value && item.flags == first.flags).then(|| first.clone())
}
