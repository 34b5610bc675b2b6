//! Has other nodes execute the requests of a batch, and waits for them. Nothing here knows a
//! client's protocol.
//!
//! On the fast path, the first calls answer everything, and no request needs a future. If a call is
//! late or leaves a request open, the batch moves to the slow path, where each key has one.
//!
//! | concern | module |
//! |---|---|
//! | the order of requests for one key | `requests` |
//! | sending calls and taking their replies | `dispatcher` |
//! | the deadline | `clock` |
//! | retries | `retry` |
//! | hedged reads | `hedge` |
//! | values that there was no room for | `postponed` |
//! | items that only the old fleet has | `read_through` |
//! | flushes on all nodes | `flush` |
//! | results, and the mirrors that they fill | `answer` |
//! | writes that replace a mirror | `mirrored_write` |

mod answer;
mod call;
mod clock;
mod dispatcher;
mod flush;
mod hedge;
mod mirrored_write;
mod postponed;
mod read_through;
mod requests;
mod retry;

pub(crate) use answer::Answer;
pub(crate) use dispatcher::Holdup;
pub(crate) use read_through::depends_on_old_item;
pub(crate) use requests::DeferredRequests;

use call::Attempt;
use dispatcher::{Calls, Dispatcher, Round};
use requests::State;
use ringcached_calls::CallSet;
use ringcached_connections::Reserved;
use ringcached_protocol::item::Failure;
use ringcached_remotes::Remotes;
use ringcached_replication::{FlushOrder, Flushes, SentCopies, Worker};
use std::fmt;
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The part of a batch that waits for other nodes.
///
/// [Poll](Self::poll) it until it is ready, and [take](Self::take_next) the answers in order. If
/// one is postponed, deliver those before it, and [go on](Self::fetch_postponed).
pub(crate) struct Forwarding {
    dispatcher: Rc<Dispatcher>,
    path: Path,
    /// The number of the first request whose answer has not been taken.
    next: usize,
    /// Its value when postponed requests were last fetched.
    last_fetched_from: Option<usize>,
    /// The memory for the postponed values that were fetched last.
    room: Option<Reserved>,
    has_timed_out: bool,
}

enum Path {
    /// Nothing has been sent, because items are being brought over from the old fleet.
    Filling(Pin<Box<dyn Future<Output = ()>>>),
    /// The first round, with those of its calls that have not ended.
    Fast(Round, Calls),
    Slow(Pin<Box<dyn Future<Output = Option<Reserved>>>>),
    /// No request is open.
    Done,
}

impl Forwarding {
    /// Has these requests executed, and waits for the `copies` of the worker's current batch.
    pub(crate) fn start(
        worker: &Rc<Worker>,
        remotes: &Arc<Remotes>,
        requests: DeferredRequests,
        copies: Option<SentCopies>,
    ) -> Self {
        let needs_old_items =
            || (0..requests.len()).any(|number| depends_on_old_item(&requests.get(number)));
        if !remotes.reads_through() || !needs_old_items() {
            return Self::send(worker, requests, copies);
        }
        let dispatcher = Rc::new(Dispatcher::new(worker, requests, copies));
        let owned = Rc::clone(&dispatcher);
        let remotes = Arc::clone(remotes);
        Self::new(
            dispatcher,
            Path::Filling(Box::pin(async move { read_through::fill(&owned, &remotes).await })),
        )
    }

    fn send(worker: &Rc<Worker>, requests: DeferredRequests, copies: Option<SentCopies>) -> Self {
        let dispatcher = Rc::new(Dispatcher::new(worker, requests, copies));
        let round = dispatcher.first_round();
        let calls = dispatcher.send();
        let is_stranded = |(key, attempts): &(_, call::Attempts)| {
            attempts.is_empty() && dispatcher.requests().group_leaves_work(*key)
        };
        let path = if round.iter().any(is_stranded) {
            slow_path(&dispatcher, round)
        } else {
            Path::Fast(round, calls)
        };
        Self::new(dispatcher, path)
    }

    /// Has all other nodes flush their items.
    pub(crate) fn flush(worker: &Rc<Worker>, flushes: &Arc<Flushes>, order: FlushOrder) -> Self {
        let flushes = Arc::clone(flushes);
        let dispatcher =
            Rc::new(Dispatcher::new(worker, DeferredRequests::new(worker.now()), None));
        let owned = Rc::clone(&dispatcher);
        let path = Path::Slow(Box::pin(async move {
            flush::flush_others(&owned, &flushes, order).await;
            None
        }));
        Self::new(dispatcher, path)
    }

    fn new(dispatcher: Rc<Dispatcher>, path: Path) -> Self {
        Self {
            dispatcher,
            path,
            next: 0,
            last_fetched_from: None,
            room: None,
            has_timed_out: false,
        }
    }

    /// Whether everything has failed at once, so that there is nothing to wait for.
    #[inline]
    pub(crate) fn needs_no_wait(&self) -> bool {
        matches!(&self.path, Path::Fast(_, calls) if calls.is_empty())
            && self.dispatcher.own_copies().is_none_or(|copies| copies.completion.is_complete())
    }

    /// Goes on, and is ready when nothing is left to wait for or the deadline has come. It must not
    /// be called during a batch of the worker.
    pub(crate) fn poll(&mut self, waker: &Waker) -> Poll<()> {
        let dispatcher = Rc::clone(&self.dispatcher);
        let clock = dispatcher.clock();
        clock.begin_poll();
        let are_copies_answered = dispatcher.are_own_copies_answered(waker);
        if !are_copies_answered {
            dispatcher.clear_holdup();
        }
        self.poll_filling(waker);
        self.poll_fast_path(waker);
        self.poll_slow_path(waker);
        if matches!(self.path, Path::Done) && are_copies_answered {
            return Poll::Ready(());
        }
        if clock.is_past_deadline() {
            self.give_up();
            return Poll::Ready(());
        }
        clock.end_poll(waker);
        Poll::Pending
    }

    fn poll_filling(&mut self, waker: &Waker) {
        if let Path::Filling(future) = &mut self.path
            && future.as_mut().poll(&mut Context::from_waker(waker)).is_ready()
        {
            let dispatcher = Rc::clone(&self.dispatcher);
            self.path = Path::Slow(Box::pin(async move {
                retry::finish_round(&dispatcher, dispatcher.later_round()).await;
                None
            }));
        }
    }

    fn poll_fast_path(&mut self, waker: &Waker) {
        let Path::Fast(round, calls) = &mut self.path else { return };
        let dispatcher = &self.dispatcher;
        let requests = dispatcher.requests();
        let mut is_stuck = false;
        calls.retain(|call| {
            let whole = Attempt { call: Rc::clone(call), positions: 0..call.requests().len() };
            let has_ended = dispatcher.has_ended(&whole, waker);
            is_stuck |= if has_ended {
                call.requests().iter().any(|&number| requests.leaves_work(number))
            } else {
                hedge::is_late(dispatcher, call)
            };
            !has_ended
        });
        if !requests.is_any_open() {
            self.path = Path::Done;
        } else if is_stuck {
            self.path = slow_path(dispatcher, mem::take(round));
        }
    }

    fn poll_slow_path(&mut self, waker: &Waker) {
        let Path::Slow(future) = &mut self.path else { return };
        let dispatcher = &self.dispatcher;
        let _batch = dispatcher.worker().begin_client_batch();
        // A call may end as soon as it is sent, and otherwise has to be given the waker.
        loop {
            if let Poll::Ready(room) = future.as_mut().poll(&mut Context::from_waker(waker)) {
                self.room = room;
                self.path = Path::Done;
                return;
            }
            if dispatcher.clock().is_past_deadline() || dispatcher.send().is_empty() {
                return;
            }
        }
    }

    /// Fails what the deadline has cut short.
    fn give_up(&mut self) {
        self.has_timed_out = true;
        self.path = Path::Done;
        self.dispatcher.discard_unsent();
        if let Some(Holdup::Executor { node, .. }) = self.holdup() {
            self.dispatcher.worker().rpc().record_timeout(node, self.dispatcher.clock().halfway());
        }
        let requests = self.dispatcher.requests();
        let is_starved = self.last_fetched_from == Some(self.next) && self.is_next_postponed();
        for number in self.next..requests.len() {
            let failure = match *requests.state(number) {
                State::Open { .. } => Failure::TimedOut,
                State::Postponed { .. } if is_starved => Failure::NoMemory,
                _ => continue,
            };
            requests.set_state(number, State::Failed(failure));
        }
    }

    /// Whether the deadline has ended a wait.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    pub(crate) fn requests(&self) -> &DeferredRequests {
        self.dispatcher.requests()
    }

    /// The number of the first request whose answer has not been taken.
    pub(crate) fn next_request(&self) -> usize {
        self.next
    }

    /// Takes the answer to the next request, with its number, unless that has been postponed.
    pub(crate) fn take_next(&mut self) -> Option<(usize, Answer)> {
        if self.is_next_postponed() {
            return None;
        }
        let number = self.next;
        self.next += 1;
        let requests = self.dispatcher.requests();
        let result = match requests.set_state(number, State::Delivered) {
            State::Answered(call, position) => Ok((call, position)),
            State::Failed(failure) => Err(failure),
            _ => Err(Failure::TimedOut),
        };
        let answer = Answer::new(requests, number, result);
        let worker = self.dispatcher.worker();
        if worker.keeps_mirrors() {
            answer.update_mirror(requests, number, worker);
        }
        Some((number, answer))
    }

    fn is_next_postponed(&self) -> bool {
        matches!(*self.requests().state(self.next), State::Postponed { .. })
    }

    /// Releases the memory for the values that have been taken. Their connection now holds them.
    pub(crate) fn release_room(&mut self) {
        self.room = None;
    }

    /// Starts to fetch the next postponed values. The time that the client has taken to read the
    /// earlier ones does not count towards the deadline.
    pub(crate) fn fetch_postponed(&mut self) {
        let is_repeated = self.last_fetched_from.replace(self.next) == Some(self.next);
        let dispatcher = Rc::clone(&self.dispatcher);
        if !is_repeated {
            dispatcher.clock().restart();
        }
        self.path = Path::Slow(Box::pin(async move {
            // The other node has more to send than its link takes.
            if is_repeated {
                dispatcher.clock().pause().await;
            }
            Some(postponed::fetch_window(&dispatcher).await)
        }));
    }

    /// Whether all live owners have acknowledged these calls of the batch's own copies.
    pub(crate) fn are_acknowledged(&self, calls: CallSet) -> bool {
        self.dispatcher.own_copies().and_then(|copies| copies.completion.is_met(calls))
            == Some(true)
    }

    /// The bytes of memory that the requests and copies take. Replies have their own reservations.
    pub(crate) fn held(&self) -> usize {
        self.requests().bytes() + self.dispatcher.own_copies().map_or(0, SentCopies::bytes)
    }

    /// What the batch has waited for longest, if it has called anyone.
    pub(crate) fn holdup(&self) -> Option<Holdup> {
        self.dispatcher.holdup()
    }
}

impl Drop for Forwarding {
    /// The writes of a connection that has closed may be executed all the same.
    fn drop(&mut self) {
        let requests = self.requests();
        let worker = self.dispatcher.worker();
        for number in self.next..requests.len() {
            mirrored_write::abandon(requests, number, worker);
        }
    }
}

fn slow_path(dispatcher: &Rc<Dispatcher>, round: Round) -> Path {
    let dispatcher = Rc::clone(dispatcher);
    Path::Slow(Box::pin(async move {
        retry::finish_round(&dispatcher, round).await;
        None
    }))
}

impl fmt::Debug for Forwarding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarding").field("next", &self.next).finish_non_exhaustive()
    }
}
