//! The time of a batch that waits: its deadline, and when it next has to be polled.

use ringcached_calls::Timer;
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::Timestamp;
use ringcached_replication::Worker;
use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A node that checks for an answer this many milliseconds late was busy itself. The answer may
/// have arrived already, and wait to be read.
pub(super) const LATE_CHECK_MS: u64 = 10;

/// Keeps the time for one batch. However many of its requests wait, it needs only one timer,
/// because they are all polled together.
#[derive(Debug)]
pub(super) struct BatchClock {
    worker: Rc<Worker>,
    timer: Timer,
    /// The time of the current poll.
    now: Cell<Timestamp>,
    /// The earliest time that anything has asked for during the current poll.
    alarm: Cell<Timestamp>,
    /// The time from which the deadline counts.
    since: Cell<Timestamp>,
    /// The time from then until the deadline.
    patience_ms: Cell<u64>,
    /// The later deadline of a batch whose thread did not run when its time was up.
    extended_to: Cell<Option<Timestamp>>,
    /// The client's own deadline, which nothing extends.
    end: Cell<Timestamp>,
}

impl BatchClock {
    pub(super) fn start(worker: &Rc<Worker>) -> Self {
        let now = worker.now();
        Self {
            worker: Rc::clone(worker),
            timer: Timer::new(worker.rpc().timers()),
            now: Cell::new(now),
            alarm: Cell::new(now),
            since: Cell::new(now),
            patience_ms: Cell::new(worker.rpc().deadline_ms()),
            extended_to: Cell::default(),
            end: Cell::new(NEVER),
        }
    }

    /// Gives the batch another time than that of clients.
    pub(super) fn set_patience_ms(&self, ms: u64) {
        self.patience_ms.set(ms);
    }

    /// Has the batch end by this time, whatever happens.
    pub(super) fn end_by(&self, end: Timestamp) {
        self.end.set(self.end.get().min(end));
    }

    /// Whether the client has [named a deadline](Self::end_by) of its own.
    pub(super) fn has_own_deadline(&self) -> bool {
        self.end.get() != NEVER
    }

    /// Gives the batch all of its time again.
    pub(super) fn restart(&self) {
        self.since.set(self.worker.clock().now());
        self.extended_to.set(None);
    }

    /// Reads the node's clock. The time in which the node was stalled does not count towards the
    /// deadline, because the answers from that time are still unread. A pause that is too short to
    /// be a stall earns one moment to read them.
    pub(super) fn begin_poll(&self) {
        let now = self.worker.clock().now();
        self.now.set(now);
        self.since.set(self.since.get().max(self.worker.resumed_at(now)));
        if self.extended_to.get().is_none() && now > self.deadline().after_ms(LATE_CHECK_MS) {
            self.extended_to.set(Some(now.after_ms(LATE_CHECK_MS)));
        }
        self.alarm.set(self.deadline());
    }

    /// Has the batch polled again at the deadline, or at any earlier time that was asked for.
    pub(super) fn end_poll(&self, waker: &Waker) {
        self.timer.set(self.alarm.get(), waker);
    }

    pub(super) fn now(&self) -> Timestamp {
        self.now.get()
    }

    pub(super) fn deadline(&self) -> Timestamp {
        let deadline = self.since.get().after_ms(self.patience_ms.get());
        self.extended_to.get().map_or(deadline, |later| later.max(deadline)).min(self.end.get())
    }

    /// The middle of the batch's time. A node that has been silent since then is not just busy.
    pub(super) fn halfway(&self) -> Timestamp {
        self.since.get().after_ms(self.patience_ms.get() / 2)
    }

    pub(super) fn is_past_deadline(&self) -> bool {
        self.now() >= self.deadline()
    }

    /// Whether this time has come. If not, the batch is polled again then.
    pub(super) fn has_reached(&self, time: Timestamp) -> bool {
        let has_reached = self.now() >= time;
        if !has_reached {
            self.alarm.set(self.alarm.get().min(time));
        }
        has_reached
    }

    /// Has the batch polled again in a moment, because it waits for something that wakes nobody.
    pub(super) fn poll_again_soon(&self) {
        self.has_reached(self.now().after_ms(RETRY_PAUSE_MS));
    }

    pub(super) async fn sleep_ms(&self, ms: u64) {
        let end = self.now().after_ms(ms);
        poll_fn(|_| if self.has_reached(end) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Waits between two attempts, while the nodes do not agree on a primary.
    pub(super) async fn pause(&self) {
        let has_just_changed = self.worker.router().view(ClusterView::has_new_primaries);
        self.sleep_ms(if has_just_changed { RING_CHANGE_PAUSE_MS } else { RETRY_PAUSE_MS }).await;
    }
}

const NEVER: Timestamp = Timestamp::from_unix_ms(u64::MAX);

/// Milliseconds between two attempts.
const RETRY_PAUSE_MS: u64 = 5;

/// The pause right after a ring change, which the other nodes learn of within a few milliseconds.
const RING_CHANGE_PAUSE_MS: u64 = 1;
