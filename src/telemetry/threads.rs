//! Numbers the threads that have counters, a heartbeat and a lane of their own.

/// The threads of a node. The workers come first, then the control thread and the transfer thread.
#[derive(Clone, Copy, Debug)]
pub struct Threads {
    workers: usize,
}

impl Threads {
    /// The threads of a node with this many workers, and at least one.
    #[must_use]
    pub fn with_workers(workers: usize) -> Self {
        Self { workers: workers.max(1) }
    }

    /// The number of the control thread.
    #[must_use]
    pub fn control(self) -> usize {
        self.workers
    }

    /// The number of the transfer thread.
    #[must_use]
    pub fn transfer(self) -> usize {
        self.workers + 1
    }

    /// How many threads have a number.
    #[must_use]
    pub fn count(self) -> usize {
        self.workers + 2
    }

    /// The lane of a thread. The control thread has the first, and the transfer thread the last.
    #[must_use]
    pub fn lane(self, thread: usize) -> usize {
        if thread == self.control() { 0 } else { (thread + 1).min(self.transfer()) }
    }
}
