//! The priority of threads whose work no client waits for.

/// When all threads are busy, Linux gives such a thread a tenth of the time of a normal one. With
/// less, transfers take longer, and the thread is more often preempted while it holds a lock of the
/// store. With more, requests queue up behind it. Decision 15 has the figures.
const BACKGROUND_NICE: i32 = 10;

/// Lowers the priority of the calling thread. If that fails, it keeps the normal one.
pub(super) fn lower_priority() {
    let _ = rustix::process::nice(BACKGROUND_NICE);
}
