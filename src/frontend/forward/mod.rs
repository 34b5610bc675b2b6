//! Has other nodes execute the requests of a batch, and waits for them. Nothing here knows a
//! client's protocol.
//!
//! On the fast path, the first calls answer everything, and no request needs a future. If a call is
//! late or leaves a request open, the batch moves to the slow path, where each key has one.
//!
//! A request whose value is on this node's flash takes the same way, in a call to this node.
//!
//! | concern | module |
//! |---|---|
//! | the order of requests for one key | `requests` |
//! | sending calls and taking their replies | `dispatcher` |
//! | the deadline | `clock` |
//! | retries | `retry` |
//! | writes that were executed here | `own_writes` |
//! | what a failed write leaves to do | `failed_write`, `remover` |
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
mod failed_write;
mod flush;
mod hedge;
mod mirrored_write;
mod own_writes;
mod postponed;
mod read_through;
mod remover;
mod requests;
mod retry;

pub(crate) use answer::Answer;
pub(crate) use dispatcher::Holdup;
pub(crate) use read_through::depends_on_old_item;
pub use remover::Remover;
pub(crate) use requests::DeferredRequests;

use answer::NoReply;
use call::Attempt;
use dispatcher::{Calls, Dispatcher, Round};
use own_writes::OwnWrites;
use requests::State;
use ringcached_connections::Reserved;
use ringcached_protocol::item::{Failure, Timestamp};
use ringcached_remotes::Remotes;
use ringcached_replication::{FlushOrder, Flushes, SentCopies, Worker};
use std::fmt;
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

/// The part of a batch that waits for other nodes.
///
/// Add the batch's requests, and [start](Self::start) it. Then
/// [poll](Self::poll) it until it is ready, and [take](Self::take_next) the answers in order. If
/// one is postponed, deliver those before it, and [go on](Self::fetch_postponed).
pub(crate) struct Forwarding {
    dispatcher: Rc<Dispatcher>,
    path: Path,
    own_writes: OwnWrites,
    /// The number of the first request whose answer has not been taken.
    next: usize,
    /// Its value when postponed requests were last fetched.
    last_fetched_from: Option<usize>,
    /// The memory for the postponed values that were fetched last.
    room: Option<Reserved>,
    has_timed_out: bool,
}

enum Path {
    /// The batch is still being parsed.
    Collecting,
    /// The batch is a flush, which has yet to start.
    Flush(Arc<Flushes>, Box<FlushOrder>),
    /// Nothing has been sent, because items are being brought over from the old fleet.
    Filling(Pin<Box<dyn Future<Output = ()>>>),
    /// The first round, with those of its calls that have not ended.
    Fast(Round, Calls),
    Slow(Pin<Box<dyn Future<Output = Option<Reserved>>>>),
    /// No request is open.
    Done,
}

impl Forwarding {
    /// Begins to collect what the worker's current batch has to wait for.
    #[inline]
    pub(crate) fn new(worker: &Rc<Worker>) -> Self {
        Self::with(worker, DeferredRequests::new(worker.now(), worker.next_write_ids()))
    }

    #[inline]
    fn with(worker: &Rc<Worker>, requests: DeferredRequests) -> Self {
        Self {
            dispatcher: Rc::new(Dispatcher::new(worker, requests)),
            path: Path::Collecting,
            own_writes: OwnWrites::default(),
            next: 0,
            last_fetched_from: None,
            room: None,
            has_timed_out: false,
        }
    }

    /// The requests, before the start.
    #[inline]
    pub(crate) fn requests_mut(&mut self) -> &mut DeferredRequests {
        self.dispatcher_mut().requests_mut()
    }

    #[inline]
    fn dispatcher_mut(&mut self) -> &mut Dispatcher {
        Rc::get_mut(&mut self.dispatcher).expect("nothing shares it before the start")
    }

    /// Has no request executed after this time.
    pub(crate) fn end_by(&self, end: Timestamp) {
        self.dispatcher.clock().end_by(end);
    }

    /// The writes that the batch has executed here.
    #[inline]
    pub(crate) fn own_writes_mut(&mut self) -> &mut OwnWrites {
        &mut self.own_writes
    }

    /// Has the requests executed, and waits for the `copies` of the batch's own writes. A
    /// [flush](Self::flush) has neither.
    #[inline]
    pub(crate) fn start(&mut self, remotes: &Arc<Remotes>, copies: Option<SentCopies>) {
        if matches!(self.path, Path::Flush(..)) {
            return self.start_flush();
        }
        if let Some(copies) = copies {
            self.dispatcher_mut().await_own_copies(copies);
        }
        let requests = self.requests();
        let needs_old_items = remotes.reads_through()
            && (0..requests.len()).any(|number| depends_on_old_item(&requests.get(number)));
        self.path = if needs_old_items {
            let owned = Rc::clone(&self.dispatcher);
            let remotes = Arc::clone(remotes);
            Path::Filling(Box::pin(async move { read_through::fill(&owned, &remotes).await }))
        } else {
            Self::send(&self.dispatcher)
        };
    }

    /// Has requests executed that no client has sent. It must not be called during a batch of the worker.
    fn on_its_own(worker: &Rc<Worker>, requests: DeferredRequests) -> Self {
        let _batch = worker.begin_client_batch();
        let mut forwarding = Self::with(worker, requests);
        forwarding.path = Self::send(&forwarding.dispatcher);
        forwarding
    }

    fn send(dispatcher: &Rc<Dispatcher>) -> Path {
        let round = dispatcher.first_round();
        let calls = dispatcher.send();
        let is_stranded = |(key, attempts): &(_, call::Attempts)| {
            attempts.is_empty() && dispatcher.requests().group_leaves_work(*key)
        };
        if round.iter().any(is_stranded) {
            slow_path(dispatcher, round)
        } else {
            Path::Fast(round, calls)
        }
    }

    /// Has all other nodes flush their items, once the batch [starts](Self::start).
    pub(crate) fn flush(&mut self, flushes: &Arc<Flushes>, order: FlushOrder) {
        self.path = Path::Flush(Arc::clone(flushes), Box::new(order));
    }

    #[cold]
    fn start_flush(&mut self) {
        if let Path::Flush(flushes, order) = mem::replace(&mut self.path, Path::Done) {
            let owned = Rc::clone(&self.dispatcher);
            self.path = Path::Slow(Box::pin(async move {
                flush::flush_others(&owned, &flushes, *order).await;
                None
            }));
        }
    }

    /// Whether everything has failed at once, so that there is nothing to wait for.
    #[inline]
    pub(crate) fn needs_no_wait(&self) -> bool {
        matches!(&self.path, Path::Fast(_, calls) if calls.is_empty()) && self.own_writes.is_empty()
    }

    /// Goes on, and is ready when nothing is left to wait for or the deadline has come. It must not
    /// be called during a batch of the worker.
    pub(crate) fn poll(&mut self, waker: &Waker) -> Poll<()> {
        let dispatcher = Rc::clone(&self.dispatcher);
        let clock = dispatcher.clock();
        clock.begin_poll();
        let are_own_writes_over = self.own_writes.poll(&dispatcher, waker);
        if !are_own_writes_over {
            dispatcher.clear_holdup();
        }
        self.poll_filling(waker);
        if dispatcher.is_loading()
            && matches!(self.path, Path::Fast(..))
            && !clock.is_past_deadline()
        {
            let _batch = dispatcher.resume();
            dispatcher.execute_loaded(waker);
        }
        self.poll_fast_path(waker);
        self.poll_slow_path(waker);
        if matches!(self.path, Path::Done) && are_own_writes_over {
            return Poll::Ready(());
        }
        if clock.is_past_deadline() {
            self.give_up();
            return Poll::Ready(());
        }
        clock.end_poll(waker);
        Poll::Pending
    }

    /// Like [`Self::poll`], for requests that want no values. They are only postponed if their copies
    /// would have made a message too long, and are then sent again at once.
    fn poll_to_the_end(&mut self, waker: &Waker) -> Poll<()> {
        loop {
            ready!(self.poll(waker));
            let is_postponed =
                |number| matches!(*self.requests().state(number), State::Postponed { .. });
            if self.has_timed_out || !(0..self.requests().len()).any(is_postponed) {
                return Poll::Ready(());
            }
            self.path = fetch_again(&self.dispatcher);
        }
    }

    fn has_answered_all(&self) -> bool {
        let requests = self.requests();
        (0..requests.len()).all(|number| requests.is_answered(number))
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
        let _batch = dispatcher.resume();
        // A call may end as soon as it is sent, and otherwise has to be given the waker.
        loop {
            if let Poll::Ready(room) = future.as_mut().poll(&mut Context::from_waker(waker)) {
                self.room = room;
                self.path = Path::Done;
                return;
            }
            if dispatcher.clock().is_past_deadline() {
                return;
            }
            let has_sent = !dispatcher.send().is_empty();
            if !dispatcher.execute_loaded(waker) && !has_sent {
                return;
            }
        }
    }

    /// Fails what the deadline has cut short.
    fn give_up(&mut self) {
        self.has_timed_out = true;
        self.path = Path::Done;
        self.dispatcher.discard_unsent();
        self.own_writes.stop(&self.dispatcher);
        if let Some(Holdup::Executor { node, .. }) = self.holdup() {
            self.dispatcher.worker().rpc().record_timeout(node, self.dispatcher.clock().halfway());
        }
        let requests = self.dispatcher.requests();
        let is_starved = self.last_fetched_from == Some(self.next) && self.is_next_postponed();
        for number in self.next..requests.len() {
            let failure = match *requests.state(number) {
                State::Postponed { .. } if !is_starved => continue,
                State::Postponed { .. } if requests.wants_value(number) => Failure::NoMemory,
                State::Open { .. } | State::Postponed { .. } => Failure::TimedOut,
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
        let state = requests.set_state(number, State::Delivered);
        failed_write::settle(&self.dispatcher, number, &state);
        let result = match state {
            State::Answered(call, position) => Ok((call, position)),
            State::TooLong { value_len } => Err(NoReply::TooLong(value_len)),
            State::Hidden => Err(NoReply::Hidden),
            // Whatever has stopped the retry, the first attempt may have been executed.
            State::Failed(failure)
                if failure.has_changed_nothing() && requests.is_in_doubt(number) =>
            {
                Err(NoReply::Failed(Failure::Unacknowledged))
            }
            State::Failed(failure) => Err(NoReply::Failed(failure)),
            _ => Err(NoReply::Failed(Failure::TimedOut)),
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
        self.path = if is_repeated {
            fetch_again(&self.dispatcher)
        } else {
            self.dispatcher.clock().restart();
            let dispatcher = Rc::clone(&self.dispatcher);
            Path::Slow(Box::pin(async move { Some(postponed::fetch_window(&dispatcher).await) }))
        };
    }

    /// Whether all live owners have the next of the writes that the batch has executed here.
    #[inline]
    pub(crate) fn take_next_own(&mut self) -> bool {
        self.own_writes.take_next(&self.dispatcher)
    }

    /// The bytes of memory that the requests and copies take. Replies have their own reservations.
    pub(crate) fn held(&self) -> usize {
        self.requests().memory_bytes() + self.dispatcher.own_copies().map_or(0, SentCopies::bytes)
    }

    /// What the batch has waited for longest, if it has called anyone.
    pub(crate) fn holdup(&self) -> Option<Holdup> {
        self.dispatcher.holdup()
    }
}

impl Drop for Forwarding {
    /// Settles the writes that nobody waits for any more, as when their connection has closed. They may or
    /// may not be executed.
    fn drop(&mut self) {
        self.own_writes.abandon(&self.dispatcher);
        let requests = self.requests();
        let worker = self.dispatcher.worker();
        for number in self.next..requests.len() {
            mirrored_write::abandon(requests, number, worker);
            let state = requests.set_state(number, State::Delivered);
            failed_write::settle(&self.dispatcher, number, &state);
        }
    }
}

/// Sends postponed requests again after a pause, because the other node has more to send than its link
/// takes.
fn fetch_again(dispatcher: &Rc<Dispatcher>) -> Path {
    let dispatcher = Rc::clone(dispatcher);
    Path::Slow(Box::pin(async move {
        dispatcher.clock().pause().await;
        Some(postponed::fetch_window(&dispatcher).await)
    }))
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
