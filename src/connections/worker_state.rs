//! The state that all connections of a worker share, and the slot of each.

use super::budget::{Budget, Credit, OverBudget, round_to_step};
use super::events::ConnectionEvent;
use super::output::Output;
use super::record::{CloseReason, CloseSignal, ConnectionPhase, ConnectionRecord, NewConnection};
use super::registry::{
    ConnectionCounts, ConnectionPermit, ConnectionRegistry, MemoryUse, WorkerConnections,
};
use super::timeouts::ClientTimeouts;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::sync::Notify;

/// Maximum bytes of one read from a client. A worker has one input buffer for all its connections.
/// A whole pipeline fits, and answering a full buffer takes well under a millisecond, so other
/// connections do not wait long.
pub const INPUT_BYTES: usize = 64 << 10;

/// Seconds between two ticks, at most, unless the worker stalled. A tick that is slightly late may
/// count as two on a clock of whole seconds.
const TICKS_APART_S: u32 = 2;

/// The budget may be overdrawn by one part in this many, against the memory of forwarded requests.
const OVERDRAFT_PARTS: usize = 4;

/// State that all connections of a worker share.
pub(super) struct WorkerState {
    pub(super) input: RefCell<Box<[u8]>>,
    pub(super) output: RefCell<Output>,
    credit: Credit,
    registry: Arc<ConnectionRegistry>,
    index: usize,
    /// The time of the last tick. A clock read for each request would cost too much.
    now_s: Cell<u32>,
    metrics: RuntimeMetrics,
    /// When this thread last found connections ready, with its busy time by then.
    found_ready: Cell<(Instant, Duration)>,
    /// When the connection that is being polled was found ready. None after its first batch.
    pub(super) ready_since: Cell<Option<Instant>>,
    /// Notified when the last connection has closed.
    empty: Notify,
}

impl fmt::Debug for WorkerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerState").field("index", &self.index).finish_non_exhaustive()
    }
}

impl WorkerState {
    /// Creates the state of the worker whose runtime this is called in.
    pub(super) fn new(
        index: usize,
        registry: Arc<ConnectionRegistry>,
        budget: &Arc<Budget>,
    ) -> Self {
        Self {
            input: RefCell::new(vec![0; INPUT_BYTES].into()),
            output: RefCell::default(),
            credit: Credit::new(budget),
            now_s: Cell::new(registry.clock_s()),
            registry,
            index,
            metrics: Handle::current().metrics(),
            found_ready: Cell::new((Instant::now(), Duration::ZERO)),
            ready_since: Cell::default(),
            empty: Notify::new(),
        }
    }

    pub(super) fn connections(&self) -> &WorkerConnections {
        self.registry.worker(self.index)
    }

    pub(super) fn counts(&self) -> &ConnectionCounts {
        self.registry.counts()
    }

    pub(super) fn now_s(&self) -> u32 {
        self.now_s.get()
    }

    /// Starts a poll of a connection, and records when it was found ready.
    pub(super) fn begin_poll(&self) {
        // Tokio updates the busy time whenever it looks for events.
        let busy = self.metrics.worker_total_busy_duration(0);
        if self.found_ready.get().1 != busy {
            self.found_ready.set((Instant::now(), busy));
        }
        self.ready_since.set(Some(self.found_ready.get().0));
    }

    /// Closes connections that have exceeded a timeout. Time in which the worker itself stalled
    /// does not count, because input from that time is still unread.
    pub(super) fn close_overdue(&self, timeouts: &ClientTimeouts) {
        let before_s = self.now_s.replace(self.registry.clock_s());
        let elapsed_s = self.now_s() - before_s;
        for record in self.connections().list().all() {
            if elapsed_s > TICKS_APART_S {
                record.exclude_stall(elapsed_s, self.now_s());
            }
            if let Some(overdue) = timeouts.overdue(record, self.now_s()) {
                overdue.count(self.counts(), record);
                record.send_signal(CloseSignal::Abort);
            }
        }
        let needed = self.credit.budget().take_largest_failed();
        if needed > 0 {
            // For replies of other nodes, only clients that do not read their replies are closed.
            self.registry.request_memory(needed, usize::MAX, MemoryUse::PendingReplies);
        }
    }

    /// How far a reservation may exceed the budget. Bulk input gets nothing, so when other nodes cannot
    /// keep up with it, it is refused before small requests are.
    fn overdraft(&self, purpose: MemoryUse) -> usize {
        match purpose {
            MemoryUse::BulkInput => 0,
            MemoryUse::Buffers | MemoryUse::PendingReplies => {
                self.registry.forwarding_bytes().min(self.credit.bytes() / OVERDRAFT_PARTS)
            }
        }
    }

    pub(super) fn return_idle_credit(&self) {
        self.credit.return_idle();
    }

    /// Tells all connections to close, and waits until they have.
    pub(super) async fn close_all(&self, signal: CloseSignal) {
        for record in self.connections().list().all() {
            record.set_close_reason(CloseReason::Shutdown);
            record.send_signal(signal);
        }
        while !self.connections().list().is_empty() {
            self.empty.notified().await;
        }
    }
}

/// A connection's slot in its worker. Dropping it closes the record and releases the slot.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    pub(super) worker: Rc<WorkerState>,
    pub(super) record: Arc<ConnectionRecord>,
}

impl ConnectionSlot {
    pub(super) fn new(
        worker: &Rc<WorkerState>,
        connection: NewConnection,
        permit: ConnectionPermit,
    ) -> Self {
        let registry = &worker.registry;
        let now_s = registry.clock_s();
        let create = |slot| ConnectionRecord::new(connection, slot, now_s);
        let record = worker.connections().list().add(create);
        registry.notify(&ConnectionEvent::Opened(&record));
        // The slot releases the permit when it is dropped.
        permit.keep();
        Self { worker: Rc::clone(worker), record }
    }

    /// Changes the connection's reservation in the memory budget to `bytes`. If the budget is
    /// exhausted, other connections are told to release memory.
    ///
    /// Fails if that is this connection, or if this connection was told to release memory itself.
    #[inline]
    pub(super) fn reserve(&mut self, bytes: usize, purpose: MemoryUse) -> Result<(), OverBudget> {
        let reserved = self.record.reserved();
        let bytes = round_to_step(bytes);
        if reserved == bytes {
            return Ok(());
        }
        self.change_reservation(reserved, bytes, purpose)
    }

    fn change_reservation(
        &mut self,
        reserved: usize,
        bytes: usize,
        purpose: MemoryUse,
    ) -> Result<(), OverBudget> {
        let credit = &self.worker.credit;
        if let Err(error) = credit.resize(reserved, bytes, 0) {
            if self.record.close_signal() == CloseSignal::ReleaseMemory {
                return Err(error);
            }
            let mut releasing = self.worker.overdraft(purpose);
            if releasing < error.missing {
                let needed = error.missing - releasing;
                releasing += self.worker.registry.request_memory(needed, bytes, purpose);
            }
            credit.resize(reserved, bytes, releasing)?;
        }
        self.record.set_reserved(bytes);
        Ok(())
    }

    /// Whether closing the connection would free memory of the budget.
    pub(super) fn can_release_memory(&self) -> bool {
        self.record.reserved() > 0 && self.record.phase() != ConnectionPhase::Forwarding
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.worker.registry.notify(&ConnectionEvent::Closed(&self.record, self.record.reason()));
        let mut list = self.worker.connections().list();
        list.remove(&self.record);
        // The memory is released while the list is locked, before another thread looks for
        // connections to close.
        self.worker.credit.give_back(self.record.reserved());
        if list.is_empty() {
            self.worker.empty.notify_one();
        }
        drop(list);
        self.worker.registry.release_permit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::yield_now;

    /// A client's next request must not seem to have waited while its last one was answered.
    #[tokio::test]
    async fn connections_found_later_have_waited_for_less_time() {
        let worker = WorkerState::new(0, ConnectionRegistry::new(1), &Budget::new(0));
        let found_ready = || {
            worker.begin_poll();
            worker.ready_since.take().unwrap()
        };
        let first = found_ready();
        assert_eq!(found_ready(), first, "no events were looked for since");
        yield_now().await;
        assert!(found_ready() > first);
    }
}
