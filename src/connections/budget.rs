//! The memory budget that all client connections of a node share.
//!
//! The budget covers incomplete requests, partly received large values and unsent replies,
//! including the large values in them. Replies received from other nodes count until they are sent
//! to clients.
//!
//! One counter for all of that would be written by every worker for every forwarded read. So each
//! thread borrows [`Credit`] from the [`Budget`] in chunks, and reuses what it has released. A byte
//! is either in the budget's pool, idle in a thread's account, or reserved.
//!
//! Idle credit cannot starve other threads. An account keeps no more than its share, a worker
//! returns it once a second, and any thread takes it back as soon as the pool runs low.
//!
//! No other memory depends on these numbers, so relaxed ordering is enough.

use std::iter;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::{self, ThreadId};

/// Granularity in bytes at which the memory of connections is accounted. Less is not counted, so a
/// batch that ends within a request costs no accounting. The connection limit bounds what is not
/// counted.
pub const BUDGET_STEP_BYTES: usize = 4 << 10;

/// All accounts together may keep one part in this many of the budget idle. Calls for values of
/// unknown size use as much, so a busy worker needs no more than its share.
const IDLE_PARTS: usize = 2;

/// The pool is low once it holds less than one part in this many of the budget. No credit stays
/// idle then, so all of it is back long before a reservation has to fail.
const LOW_PARTS: usize = 4;

/// An account's share has this many chunks. They are small, because other threads count them as
/// taken.
const CHUNKS_PER_SHARE: usize = 32;

/// The memory for requests and replies in progress. Threads reserve it through their [`Credit`].
#[derive(Debug)]
#[repr(align(128))]
pub struct Budget {
    /// Bytes that no thread has borrowed. It is negative while memory is in use that other connections
    /// are about to release.
    pool: AtomicIsize,
    bytes: usize,
    /// The most idle bytes that one account keeps.
    share_bytes: AtomicUsize,
    /// The largest reservation that failed since the last [`Budget::take_largest_failed`].
    largest_failed: AtomicUsize,
    /// A linked list that only grows, so that it can be read without a lock.
    first_account: OnceLock<Arc<CreditAccount>>,
}

/// The bytes that one thread has borrowed, on cache lines of their own.
#[derive(Debug)]
#[repr(align(128))]
struct CreditAccount {
    owner: ThreadId,
    /// Only the owner writes this, so a load and a store are enough.
    reserved: AtomicUsize,
    idle: AtomicUsize,
    next: OnceLock<Arc<Self>>,
}

impl Budget {
    /// A budget of which nothing is used yet.
    #[must_use]
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            pool: AtomicIsize::new(isize::try_from(bytes).unwrap_or(isize::MAX)),
            bytes,
            share_bytes: AtomicUsize::new(bytes / IDLE_PARTS),
            largest_failed: AtomicUsize::new(0),
            first_account: OnceLock::new(),
        })
    }

    /// The size of the whole budget.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The reserved part of the budget, without idle credit. This reads every thread's account, so it
    /// is meant for statistics.
    pub fn used(&self) -> usize {
        self.accounts().map(|account| account.reserved.load(Relaxed)).sum()
    }

    /// The part of the budget that is not [used](Self::used).
    pub fn free(&self) -> usize {
        self.bytes.saturating_sub(self.used())
    }

    /// The largest reservation for a reply of another node that failed since the last call, or zero
    /// if none failed.
    pub(super) fn take_largest_failed(&self) -> usize {
        self.largest_failed.swap(0, Relaxed)
    }

    fn accounts(&self) -> impl Iterator<Item = &Arc<CreditAccount>> {
        iter::successors(self.first_account.get(), |account| account.next.get())
    }

    /// The calling thread's account, which is opened on first use.
    fn own_account(&self) -> Arc<CreditAccount> {
        let owner = thread::current().id();
        let open = || {
            Arc::new(CreditAccount {
                owner,
                reserved: AtomicUsize::new(0),
                idle: AtomicUsize::new(0),
                next: OnceLock::new(),
            })
        };
        let mut account = self.first_account.get_or_init(open);
        while account.owner != owner {
            account = account.next.get_or_init(open);
        }
        self.share_bytes.fetch_min(self.bytes / IDLE_PARTS / self.accounts().count(), Relaxed);
        Arc::clone(account)
    }

    #[inline]
    fn low_mark(&self) -> isize {
        (self.bytes / LOW_PARTS) as isize
    }

    /// Takes bytes from the pool, if at least `floor` remain in it.
    fn withdraw(&self, bytes: usize, floor: isize) -> Result<(), OverBudget> {
        let bytes = bytes as isize;
        let subtract = |pool: isize| (pool - bytes >= floor).then_some(pool - bytes);
        let taken = self.pool.fetch_update(Relaxed, Relaxed, subtract);
        taken.map(drop).map_err(|pool| OverBudget { missing: (bytes - pool) as usize })
    }

    /// Moves an account's idle credit to the pool, except for `kept_bytes`.
    fn recall(&self, account: &CreditAccount, kept_bytes: usize) {
        if account.idle.load(Relaxed) > kept_bytes {
            let excess = account.idle.fetch_min(kept_bytes, Relaxed).saturating_sub(kept_bytes);
            self.pool.fetch_add(excess as isize, Relaxed);
        }
    }

    /// Covers a reservation that the account's idle credit does not, and adds a chunk for the next
    /// ones unless the pool is low.
    #[cold]
    fn lend(&self, account: &CreditAccount, bytes: usize, floor: isize) -> Result<(), OverBudget> {
        self.recall(account, 0);
        let chunk = self.share_bytes.load(Relaxed) / CHUNKS_PER_SHARE;
        if self.withdraw(bytes + chunk, floor.max(self.low_mark())).is_ok() {
            account.idle.fetch_add(chunk, Relaxed);
            return Ok(());
        }
        for other in self.accounts() {
            self.recall(other, 0);
        }
        self.withdraw(bytes, floor)
    }
}

/// One thread's access to a [`Budget`]. Under a steady load, reserving and releasing write only to
/// that thread's own account. All credits that a thread creates for a budget share the account.
#[derive(Clone, Debug)]
pub struct Credit(Rc<CreditLine>);

/// Kept behind an `Rc`, so that a reservation changes no reference count that threads share.
#[derive(Debug)]
struct CreditLine {
    budget: Arc<Budget>,
    account: Arc<CreditAccount>,
}

impl Credit {
    /// The calling thread's credit. Create it once, and only on threads that reserve memory, because
    /// each of them makes the others' shares smaller.
    #[must_use]
    pub fn new(budget: &Arc<Budget>) -> Self {
        Self(Rc::new(CreditLine { budget: Arc::clone(budget), account: budget.own_account() }))
    }

    /// The size of the whole budget.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.budget.bytes
    }

    /// The unreserved part of the budget, less the idle credit of other threads.
    /// [`Credit::reserve`] can get that too.
    #[must_use]
    #[inline]
    pub fn free(&self) -> usize {
        let CreditLine { budget, account } = &*self.0;
        account.idle.load(Relaxed).saturating_add_signed(budget.pool.load(Relaxed))
    }

    /// Reserves memory for a reply of another node, if at least `keep_free` bytes remain free
    /// afterwards.
    #[must_use]
    pub fn reserve(&self, bytes: usize, keep_free: usize) -> Option<Reserved> {
        let bytes = round_to_step(bytes);
        if bytes > 0 && self.take(bytes, keep_free as isize).is_err() {
            self.0.budget.largest_failed.fetch_max(bytes, Relaxed);
            return None;
        }
        Some(Reserved { credit: self.clone(), bytes })
    }

    /// Reserves memory that the caller has just seen to be [free](Self::free), with plenty to spare.
    #[must_use]
    #[inline]
    pub fn reserve_unchecked(&self, bytes: usize) -> Reserved {
        let bytes = round_to_step(bytes);
        if bytes > 0 {
            // Without a floor, this cannot fail.
            let _ = self.take(bytes, isize::MIN);
        }
        Reserved { credit: self.clone(), bytes }
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// Changes the reservation of a connection from `from` to `to` bytes, both multiples of the
    /// step. `releasing` bytes count as free already, because other connections are about to
    /// release them.
    pub(super) fn resize(
        &self,
        from: usize,
        to: usize,
        releasing: usize,
    ) -> Result<(), OverBudget> {
        match to.checked_sub(from) {
            Some(more) => self.take(more, -(releasing as isize)),
            None => {
                self.give_back(from - to);
                Ok(())
            }
        }
    }

    /// Reserves memory if at least `floor` bytes remain free. A negative floor overdraws the budget.
    #[inline]
    fn take(&self, bytes: usize, floor: isize) -> Result<(), OverBudget> {
        let CreditLine { budget, account } = &*self.0;
        let is_covered = budget.pool.load(Relaxed) >= floor
            && account.idle.fetch_update(Relaxed, Relaxed, |idle| idle.checked_sub(bytes)).is_ok();
        if !is_covered {
            budget.lend(account, bytes, floor)?;
        }
        account.reserved.store(account.reserved.load(Relaxed) + bytes, Relaxed);
        Ok(())
    }

    pub(super) fn give_back(&self, bytes: usize) {
        let CreditLine { budget, account } = &*self.0;
        account.reserved.store(account.reserved.load(Relaxed) - bytes, Relaxed);
        if budget.pool.load(Relaxed) < budget.low_mark() {
            budget.pool.fetch_add(bytes as isize, Relaxed);
            return;
        }
        let share = budget.share_bytes.load(Relaxed);
        if account.idle.fetch_add(bytes, Relaxed) + bytes > share {
            budget.recall(account, share - share / CHUNKS_PER_SHARE);
        }
    }

    /// Returns this thread's idle credit, so that it does not keep what only a past burst needed.
    pub(super) fn return_idle(&self) {
        self.0.budget.recall(&self.0.account, 0);
    }
}

/// A reservation in the memory budget, released on drop.
#[derive(Debug)]
pub struct Reserved {
    credit: Credit,
    bytes: usize,
}

impl Reserved {
    /// The reserved bytes.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Releases what exceeds this many bytes.
    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(round_to_step(bytes));
        if excess > 0 {
            self.bytes -= excess;
            self.credit.give_back(excess);
        }
    }
}

impl Drop for Reserved {
    #[inline]
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.credit.give_back(self.bytes);
        }
    }
}

/// The memory budget is exhausted. The reservation stays as it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OverBudget {
    /// The number of missing bytes.
    pub(super) missing: usize,
}

/// Rounds down to a multiple of the step, so less than one step costs nothing.
#[inline]
pub(super) fn round_to_step(bytes: usize) -> usize {
    bytes - bytes % BUDGET_STEP_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering::SeqCst;
    use std::sync::atomic::fence;

    fn over_by(missing: usize) -> Result<(), OverBudget> {
        Err(OverBudget { missing })
    }

    #[test]
    fn connections_share_the_budget() {
        let budget = Budget::new(64 << 10);
        let credit = Credit::new(&budget);
        assert_eq!(credit.resize(0, 48 << 10, 0), Ok(()));
        assert_eq!(credit.resize(0, 20 << 10, 0), over_by(4 << 10));
        assert_eq!(credit.resize(0, 16 << 10, 0), Ok(()));
        assert_eq!(credit.resize(48 << 10, 0, 0), Ok(()));
        assert_eq!(credit.resize(16 << 10, 64 << 10, 0), Ok(()));
        credit.give_back(64 << 10);
        assert_eq!(credit.resize(0, 64 << 10, 0), Ok(()));
    }

    #[test]
    fn memory_being_released_is_granted_once() {
        let budget = Budget::new(8 << 10);
        let credit = Credit::new(&budget);
        let large = 8 << 10;
        credit.resize(0, large, 0).unwrap();
        assert_eq!(credit.resize(0, 4 << 10, 0), over_by(4 << 10));
        assert_eq!(credit.resize(0, 4 << 10, large), Ok(()));
        assert_eq!(credit.resize(4 << 10, 8 << 10, large), Ok(()));
        assert_eq!(credit.resize(0, 4 << 10, large), over_by(12 << 10));
        assert_eq!(budget.used(), 16 << 10, "more than the budget, for a moment");
        credit.give_back(large);
        assert_eq!(credit.resize(0, 4 << 10, 0), over_by(4 << 10));
        credit.give_back(8 << 10);
        assert_eq!(credit.resize(0, 8 << 10, 0), Ok(()));
    }

    #[test]
    fn a_reservation_keeps_some_free_and_ends_on_drop() {
        let budget = Budget::new(64 << 10);
        let credit = Credit::new(&budget);
        assert!(credit.reserve(52 << 10, 16 << 10).is_none());
        assert_eq!((budget.take_largest_failed(), budget.take_largest_failed()), (52 << 10, 0));
        let reserved = credit.reserve(48 << 10, 16 << 10).unwrap();
        assert!(credit.reserve(BUDGET_STEP_BYTES - 1, 32 << 10).is_some(), "under a step is free");
        assert_eq!(credit.resize(0, 16 << 10, 0), Ok(()));
        assert_eq!(credit.resize(0, 4 << 10, 0), over_by(4 << 10));
        drop(reserved);
        assert_eq!(budget.free(), 48 << 10);
    }

    #[test]
    fn less_than_a_step_is_free() {
        assert_eq!(round_to_step(BUDGET_STEP_BYTES - 1), 0);
        assert_eq!(round_to_step(2 * BUDGET_STEP_BYTES + 1), 2 * BUDGET_STEP_BYTES);
    }

    fn leave_idle_on_another_thread(budget: &Arc<Budget>, bytes: usize) {
        thread::scope(|scope| {
            scope.spawn(|| drop(Credit::new(budget).reserve(bytes, 0).unwrap()));
        });
    }

    #[test]
    fn a_steady_load_leaves_the_pool_alone() {
        let budget = Budget::new(64 << 20);
        let credit = Credit::new(&budget);
        drop([(); 8].map(|()| credit.reserve_unchecked(1 << 20)));
        let shared = || (budget.pool.load(Relaxed), Arc::strong_count(&budget));
        let before = shared();
        let mut calls = [(); 8].map(|()| credit.reserve_unchecked(1 << 20));
        assert_eq!((shared(), budget.used()), (before, 8 << 20));
        calls[0].shrink_to(100);
        assert_eq!((shared(), budget.used()), (before, 7 << 20));
        drop(calls);
        assert_eq!((shared(), budget.used()), (before, 0));
        assert_eq!(Credit::new(&budget).free(), 64 << 20, "a thread has one account");
        credit.return_idle();
        assert_eq!(budget.pool.load(Relaxed), 64 << 20);
    }

    #[test]
    fn idle_credit_is_limited_and_goes_to_a_thread_that_needs_it() {
        let budget = Budget::new(64 << 20);
        let credit = Credit::new(&budget);
        leave_idle_on_another_thread(&budget, 40 << 20);
        assert_eq!(budget.used(), 0);
        assert!((48 << 20..50 << 20).contains(&credit.free()));
        let all = credit.reserve(64 << 20, 0).unwrap();
        assert_eq!(budget.used(), all.bytes());
        assert!(credit.reserve(BUDGET_STEP_BYTES, 0).is_none());
    }

    #[test]
    fn competing_threads_neither_exceed_nor_lose_memory() {
        const BYTES: usize = 64 * BUDGET_STEP_BYTES;
        let budget = Budget::new(BYTES);
        let held = AtomicUsize::new(0);
        let compete = || {
            let credit = Credit::new(&budget);
            for steps in (1..60).cycle().take(50_000) {
                if let Some(reserved) = credit.reserve(steps * BUDGET_STEP_BYTES, 0) {
                    fence(SeqCst);
                    assert!(held.fetch_add(reserved.bytes(), Relaxed) + reserved.bytes() <= BYTES);
                    held.fetch_sub(reserved.bytes(), Relaxed);
                    fence(SeqCst);
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(compete);
            }
        });
        assert_eq!(budget.used(), 0);
        let credit = Credit::new(&budget);
        assert_eq!(credit.resize(0, 2 * BYTES, 0), over_by(BYTES));
    }
}
