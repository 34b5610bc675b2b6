//! Sends the deferred frames that no other frame has taken along. One timer serves all links of a
//! lane, so a busy lane does not set one for each frame.

use crate::link::Link;
use ringcached_sync::Locked;
use std::mem;
use std::sync::{Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// How long a deferred frame waits for another. QUIC would soon send a packet anyway, with nothing but
/// an acknowledgement.
pub const DEFERRAL: Duration = Duration::from_millis(7);

/// The links of a lane that have had frames deferred since their last flush.
#[derive(Default)]
pub(crate) struct DeferredLinks {
    links: Mutex<Vec<Weak<Link>>>,
    has_links: Notify,
}

impl DeferredLinks {
    pub(crate) fn add(&self, link: Weak<Link>) {
        let mut links = self.links.locked();
        links.push(link);
        if links.len() == 1 {
            self.has_links.notify_one();
        }
    }

    /// Flushes the links for as long as the lane runs.
    pub(crate) async fn run(&self) {
        let mut due = Vec::new();
        loop {
            self.has_links.notified().await;
            sleep(DEFERRAL).await;
            mem::swap(&mut due, &mut self.links.locked());
            for link in due.drain(..).filter_map(|link| link.upgrade()) {
                link.flush();
            }
        }
    }
}
