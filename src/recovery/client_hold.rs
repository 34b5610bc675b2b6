//! Keeps a node that has been cut off from answering with old values when its link is back.
//!
//! Clients reach such a node sooner than its peers do. It keeps greeting those, so it only has to let a
//! client wait until they would have answered. If they don't, the client is on this side of the outage, and
//! is not held up again.

use dashmap::DashMap;
use ringcached_protocol::item::Timestamp;
use ringcached_sync::Locked;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

/// Decides which clients have to wait. The control thread turns it on and off, and workers ask.
#[derive(Debug)]
pub struct ClientHold {
    /// How long a client waits after its first request, or [`OFF`].
    wait_ms: AtomicU64,
    /// When each client's first request has arrived since the peers fell silent. Local ones have no address.
    first_heard: DashMap<Option<IpAddr>, Timestamp>,
    waiting: Mutex<Vec<Waker>>,
}

const OFF: u64 = u64::MAX;

/// Further clients don't wait. A node that hears so many is hardly the one that is cut off.
const CLIENTS_MAX: usize = 1 << 14;

impl Default for ClientHold {
    fn default() -> Self {
        Self {
            wait_ms: AtomicU64::new(OFF),
            first_heard: DashMap::new(),
            waiting: Mutex::default(),
        }
    }
}

impl ClientHold {
    /// Whether [`Self::holds`] has to be asked.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.wait_ms.load(Ordering::Acquire) != OFF
    }

    /// Whether the requests that a client has sent by now have to wait. None waits beyond the deadline.
    #[cold]
    pub fn holds(&self, client: Option<IpAddr>, deadline_ms: u64, now: Timestamp) -> bool {
        let wait_ms = self.wait_ms.load(Ordering::Acquire);
        let known = self.first_heard.get(&client).map(|first| *first);
        if wait_ms == OFF || known.is_none() && self.first_heard.len() >= CLIENTS_MAX {
            return false;
        }
        let first = known.unwrap_or_else(|| *self.first_heard.entry(client).or_insert(now));
        now < first.after_ms(wait_ms.min(deadline_ms))
    }

    /// Wakes a task at the controller's next tick, so that it asks again.
    pub fn wake_soon(&self, waker: &Waker) {
        self.waiting.locked().push(waker.clone());
    }

    /// Sets how long a client waits after its first request, or lets all pass and forgets them.
    pub(crate) fn set_wait(&self, wait: Option<Duration>) {
        if self.is_on() != wait.is_some() {
            self.first_heard.clear();
            self.first_heard.shrink_to_fit();
        }
        self.wait_ms.store(wait.map_or(OFF, |wait| wait.as_millis() as u64), Ordering::Release);
        let waiting = std::mem::take(&mut *self.waiting.locked());
        waiting.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Option<Duration> = Some(Duration::from_millis(1500));

    fn holds(hold: &ClientHold, client: u8, at_ms: u64) -> bool {
        hold.holds(Some([10, 0, 0, client].into()), 5000, Timestamp::from_unix_ms(at_ms))
    }

    #[test]
    fn a_client_waits_once_in_each_outage_unless_it_was_heard_as_that_began() {
        let hold = ClientHold::default();
        hold.set_wait(Some(Duration::ZERO));
        assert!(!holds(&hold, 1, 0));
        hold.set_wait(WAIT);
        assert!(!holds(&hold, 1, 2000));
        assert_eq!(
            [2000, 3499, 3500, 60_000].map(|at| holds(&hold, 2, at)),
            [true, true, false, false]
        );
        hold.set_wait(None);
        assert!(!holds(&hold, 3, 61_000));
        hold.set_wait(WAIT);
        assert!(holds(&hold, 2, 62_000));
    }

    #[test]
    fn no_client_waits_beyond_the_deadline() {
        let hold = ClientHold::default();
        hold.set_wait(WAIT);
        assert_eq!(
            [0, 100].map(|at| hold.holds(None, 100, Timestamp::from_unix_ms(at))),
            [true, false]
        );
    }
}
