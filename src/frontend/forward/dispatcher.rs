//! Sends the requests of a batch to the nodes that are to execute them, and takes their replies.
//! Whom to ask next is for the callers to decide.

use super::call::{Attempt, Attempts, CallTarget, ExecuteCall};
use super::clock::BatchClock;
use super::hedge::HedgedRead;
use super::mirrored_write;
use super::requests::{DeferredRequests, KeyRequests, State};
use ringcached_calls::{CallOutcome, Replies};
use ringcached_cluster::PlacedKey;
use ringcached_connections::Reserved;
use ringcached_links::CALL_MS;
use ringcached_protocol::item::{Failure, Request};
use ringcached_replication::{
    BatchGuard, FlashWait, MirrorFetch, Primary, ReplyBuilder, SentCopies, Worker,
};
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::{Execute, ForwardedRequest, Reply, Role};
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::Waker;

/// Some calls of a batch.
pub(super) type Calls = SmallVec<[Rc<ExecuteCall>; 2]>;

/// Keys with open requests, and the attempts that are under way for each.
pub(super) type Round = SmallVec<[(KeyRequests, Attempts); 1]>;

/// Makes the calls of one batch. Whatever is asked for between two [sends](Dispatcher::send) goes
/// out as one message for each [`CallTarget`].
#[derive(Debug)]
pub(super) struct Dispatcher {
    worker: Rc<Worker>,
    requests: DeferredRequests,
    clock: BatchClock,
    /// The copies of what the batch had written here before it had to wait.
    own_copies: Option<SentCopies>,
    unsent: RefCell<Calls>,
    /// The calls that this node is going to execute once their values have come from flash.
    loading: RefCell<Vec<Rc<ExecuteCall>>>,
    holdup: Cell<Option<Holdup>>,
}

/// What a batch has waited for longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holdup {
    /// A node that was to execute this request, among others.
    Executor { node: NodeId, request: usize },
    /// A node that was to acknowledge copies.
    Replica(NodeId),
}

impl Dispatcher {
    /// Takes over the requests of the worker's current batch.
    #[inline]
    pub(super) fn new(worker: &Rc<Worker>, requests: DeferredRequests) -> Self {
        Self {
            worker: Rc::clone(worker),
            requests,
            clock: BatchClock::start(worker),
            own_copies: None,
            unsent: RefCell::default(),
            loading: RefCell::default(),
            holdup: Cell::default(),
        }
    }

    pub(super) fn worker(&self) -> &Rc<Worker> {
        &self.worker
    }

    /// Begins another batch of the worker, in which these requests go on. If they have a deadline of their own,
    /// that says whether their client still waits, so a stall is no reason to refuse them.
    pub(super) fn resume(&self) -> BatchGuard<'_> {
        let batch = self.worker.begin_client_batch();
        if self.clock.has_own_deadline() {
            self.worker.mark_requests_fresh();
        }
        batch
    }

    pub(super) fn requests(&self) -> &DeferredRequests {
        &self.requests
    }

    pub(super) fn requests_mut(&mut self) -> &mut DeferredRequests {
        &mut self.requests
    }

    #[inline]
    pub(super) fn await_own_copies(&mut self, copies: SentCopies) {
        self.own_copies = Some(copies);
    }

    pub(super) fn clock(&self) -> &BatchClock {
        &self.clock
    }

    pub(super) fn own_copies(&self) -> Option<&SentCopies> {
        self.own_copies.as_ref()
    }

    /// Whether the batch's own copies are all answered. If not, `waker` is woken when they are.
    pub(super) fn are_own_copies_answered(&self, waker: &Waker) -> bool {
        self.own_copies().is_none_or(|copies| copies.is_over(waker))
    }

    /// Makes the first attempt for every key, within the batch that has deferred the requests.
    pub(super) fn first_round(&self) -> Round {
        self.round(|key| self.requests.placed(key))
    }

    /// Makes the first attempt for every key in a later batch, when the ring may have changed.
    pub(super) fn later_round(&self) -> Round {
        self.round(|_| None)
    }

    fn round(&self, placed: impl Fn(KeyRequests) -> Option<PlacedKey>) -> Round {
        // The keys are listed first, because an attempt may fail some of their requests.
        let mut round = Round::with_capacity(self.requests.len());
        round.extend(self.requests.open_keys().map(|key| (key, Attempts::new())));
        for (key, attempts) in &mut round {
            *attempts = self.first_attempts(*key, placed(*key));
        }
        round
    }

    /// Asks the primary, or for reads whichever owner is best.
    pub(super) fn first_attempts(&self, key: KeyRequests, placed: Option<PlacedKey>) -> Attempts {
        let placed = &placed.unwrap_or_else(|| self.worker.router().place(key.hash()));
        let primary = self.worker.router().primary(placed);
        if self.requests.only_reads(key) {
            HedgedRead::new(self, key, Attempts::new()).begin(placed, primary)
        } else {
            self.ask_primary(key, primary).into_iter().collect()
        }
    }

    /// Asks a node to execute the open requests for a key.
    pub(super) fn ask(&self, key: KeyRequests, node: NodeId, role: Role) -> Attempt {
        let target = CallTarget { node, role, only_reads: self.requests.only_reads(key) };
        let mut unsent = self.unsent.borrow_mut();
        let at = unsent.iter().position(|call| call.target() == target).unwrap_or_else(|| {
            unsent.push(Rc::new(ExecuteCall::new(target)));
            unsent.len() - 1
        });
        unsent[at].add(self.requests.open_of(key))
    }

    /// Asks the primary of a key, if there is one. Requests that no node is going to execute fail.
    pub(super) fn ask_primary(&self, key: KeyRequests, primary: Primary) -> Option<Attempt> {
        for number in self.requests.open_of(key) {
            if let Some(failure) = self.hopeless(key.hash(), self.requests.reads(number), primary) {
                self.requests.set_state(number, State::Failed(failure));
            }
        }
        match primary {
            _ if !self.requests.has_open(key) => None,
            Primary::Me => Some(self.ask(key, self.me(), Role::Primary)),
            // If this node turns out to be fenced, the writes that have waited for it are too old to be sent.
            Primary::Other(_)
                if !self.requests.only_reads(key)
                    && self.worker.router().may_be_fenced(self.worker.now()) =>
            {
                None
            }
            Primary::Other(node) => Some(self.ask(key, node, Role::Primary)),
            Primary::NoneYet | Primary::OwnersDown => None,
        }
    }

    /// The owners of a key that serve.
    pub(super) fn serving_owners(&self, hash: KeyHash) -> SmallVec<[NodeId; 4]> {
        self.worker.router().view(|view| {
            let serving =
                view.read_owners(hash).iter().filter(|&owner| view.roster().executes(owner));
            serving.map(|owner| view.node(owner)).collect()
        })
    }

    /// Why it would be pointless to wait for a request, if it would.
    fn hopeless(&self, hash: KeyHash, reads: bool, primary: Primary) -> Option<Failure> {
        let silence = |node| {
            if self.worker.rpc().peers().is_unreachable(node) {
                return Some(Failure::Unreachable);
            }
            // Otherwise each batch of a long pipeline would wait for the whole deadline.
            (self.requests.are_overdue() && self.worker.rpc().is_timing_out(node))
                .then_some(Failure::TimedOut)
        };
        let refusal = if reads { None } else { self.worker.write_refusal() };
        refusal.or_else(|| match primary {
            Primary::OwnersDown => Some(Failure::OwnersDown),
            Primary::Other(node) => {
                let failure = silence(node)?;
                let may_answer = |owner| silence(owner).is_none();
                if reads && self.serving_owners(hash).into_iter().any(may_answer) {
                    None
                } else {
                    Some(failure)
                }
            }
            Primary::Me | Primary::NoneYet => None,
        })
    }

    /// Sends the calls that have been asked for, and returns them.
    pub(super) fn send(&self) -> Calls {
        let calls = self.unsent.take();
        for call in &calls {
            if call.target().node == self.me() {
                self.execute_here(call);
            } else {
                self.send_call(call);
            }
        }
        calls
    }

    /// Forgets the calls that have been asked for, and those that wait for the disk.
    pub(super) fn discard_unsent(&self) {
        self.unsent.take();
        self.loading.take();
    }

    fn send_call(&self, call: &ExecuteCall) {
        let CallTarget { node, role, .. } = call.target();

        let now = self.worker.now();
        let numbers = call.requests();
        let (room_bytes, room) = self.reserve_room(&numbers);
        let cluster_now = self.worker.store().versions().version_time(now);
        let requests = numbers.iter().map(|&number| {
            self.requests.mark_forwarded(number);
            let Request { key, op, wanted } = self.requests.get(number);
            let tag = self.requests.tag_to_send(number, cluster_now);
            // A retry has given up its mirror, because the item may have changed since.
            let fetch = self.requests.mirror_fetch(number);
            let mirror = if self.requests.is_in_doubt(number) {
                None
            } else {
                fetch.map(MirrorFetch::request)
            };
            ForwardedRequest { key: key.key, op, wanted, mirror, tag }
        });
        let time_left_ms = (self.clock.deadline().since(now).as_millis() as u64).min(CALL_MS);
        let execute = Execute {
            call: 0,
            deadline_ms: cluster_now.unix_ms() + time_left_ms,
            role,
            clock_s: self.requests.parsed_at().unix_s(),
            room_bytes: room_bytes as u32,
            requests: requests.collect(),
        };
        let shared = self.requests.large_values(&numbers);
        call.sent(self.worker.forward(node, execute, &shared), room, now);
    }

    fn execute_here(&self, call: &Rc<ExecuteCall>) {
        let numbers = call.requests();
        let (room_bytes, room) = self.reserve_room(&numbers);
        call.set_room(room);
        let requests = numbers.iter().map(|&number| {
            (
                self.requests.get(number),
                (!self.requests.reads(number)).then(|| self.requests.tag(number)),
            )
        });
        if let Some(wait) = FlashWait::begin(&self.worker, requests, room_bytes) {
            call.loading(wait, room_bytes);
            self.loading.borrow_mut().push(Rc::clone(call));
        } else {
            self.execute(call, room_bytes, None);
        }
    }

    #[inline]
    pub(super) fn is_loading(&self) -> bool {
        !self.loading.borrow().is_empty()
    }

    /// Executes the calls that have waited for the disk, within a batch of the worker. Returns whether there
    /// were any. `waker` is woken for the others.
    pub(super) fn execute_loaded(&self, waker: &Waker) -> bool {
        let mut loading = self.loading.borrow_mut();
        let before = loading.len();
        loading.retain(|call| {
            let Some((loaded, room_bytes)) = call.take_loaded(&self.worker, waker) else {
                return true;
            };
            self.execute(call, room_bytes, Some(&loaded));
            false
        });
        loading.len() < before
    }

    fn execute(&self, call: &ExecuteCall, room_bytes: usize, loaded: Option<&FlashWait>) {
        let numbers = call.requests();
        let mut replies = ReplyBuilder::new(&self.worker, call.target().role, room_bytes, loaded);
        let cluster_now = self.worker.store().versions().version_time(self.worker.now());
        for &number in &*numbers {
            let mut request = self.requests.get(number);
            request.op = request.op.by_other_clock(self.requests.parsed_at(), self.worker.now());
            let tag = self.requests.tag_to_send(number, cluster_now);
            replies.execute(&request, tag, self.requests.large_value(number));
        }
        call.executed(replies.finish());
    }

    fn reserve_room(&self, numbers: &[usize]) -> (usize, Option<Reserved>) {
        let values = numbers.iter().filter_map(|&number| self.requests.room_for_value(number));
        self.worker.rpc().reply_memory().room_for_call(values)
    }

    /// Whether an attempt has ended. If so, this takes the replies to those of its requests that are
    /// still open. If not, `waker` is woken when it ends.
    pub(super) fn has_ended(&self, attempt: &Attempt, waker: &Waker) -> bool {
        let Attempt { call, positions } = attempt;
        let numbers = &call.requests()[positions.clone()];
        let outcome = match call.poll(waker, self.worker.rpc().peers()) {
            Some(outcome) if !self.leaves_out_live_owner(outcome) => outcome,
            // The owner that was left out has kept serving, and may lack these writes.
            Some(_) if !self.worker.router().executes(call.target().node) => &CallOutcome::Lost,
            _ => {
                self.set_holdup(call, numbers[0]);
                return false;
            }
        };
        let memory = self.worker.rpc().reply_memory();
        for (position, &number) in positions.clone().zip(numbers) {
            let fetch = self.requests.mirror_fetch(number);
            let reply = outcome.replies().and_then(|replies| replies.get(position));
            if fetch.is_some()
                && let Some(reply @ (Reply::Done(..) | Reply::ForMirror(..) | Reply::Failed(_))) =
                    &reply
            {
                mirrored_write::end(
                    &self.requests,
                    number,
                    call.target().node,
                    reply,
                    &self.worker,
                );
            }
            let state = match reply {
                _ if !self.requests.is_open(number) => continue,
                Some(Reply::ForMirror(response, None, terms))
                    if self.requests.reads(number)
                        && !fetch.is_some_and(|fetch| fetch.confirm(&response, terms)) =>
                {
                    continue;
                }
                Some(Reply::Done(..) | Reply::ForMirror(..)) => {
                    State::Answered(Rc::clone(call), position)
                }
                Some(Reply::Failed(failure)) => State::Failed(failure),
                Some(Reply::Postponed { value_len })
                    if self.requests.get(number).wanted.is_exceeded_by(value_len) =>
                {
                    State::TooLong { value_len }
                }
                // Waiting for it would hold up all of this worker's other large values.
                Some(Reply::Postponed { value_len })
                    if self.requests.wants_value(number) && !memory.could_hold(value_len) =>
                {
                    State::Failed(Failure::NoMemory)
                }
                Some(Reply::Postponed { value_len }) => State::Postponed { value_len },
                Some(Reply::Refused | Reply::Unreadable) => continue,
                None if matches!(outcome, CallOutcome::Unsent) => continue,
                Some(Reply::Unconfirmed) | None => {
                    self.prepare_retry(number);
                    continue;
                }
            };
            self.requests.set_state(number, state);
        }
        true
    }

    /// Whether a primary has left an owner out of these writes that this node still lets serve. If
    /// so, the batch is polled again soon.
    ///
    /// Usually the news that the owner is down is only moments away. But a primary that was cut off
    /// has declared healthy owners down, and one of them may take over without the writes.
    fn leaves_out_live_owner(&self, outcome: &CallOutcome) -> bool {
        let left_out = outcome.replies().map_or(&[][..], Replies::left_out);
        let has_live_owner = left_out.iter().any(|&owner| self.worker.router().executes(owner));
        if has_live_owner {
            self.clock.poll_again_soon();
        }
        has_live_owner
    }

    /// Prepares for the next attempt at a request that may have been executed.
    #[cold]
    fn prepare_retry(&self, number: usize) {
        if !self.requests.reads(number) {
            self.requests.mark_in_doubt(number);
            mirrored_write::abandon(&self.requests, number, &self.worker);
            self.worker.counters().writes_retried.add(1);
        }
    }

    /// Records that the batch waits for this call.
    fn set_holdup(&self, call: &ExecuteCall, request: usize) {
        let CallTarget { node, role, .. } = call.target();
        // An owner that answers in place of a late one is not to blame.
        if role != Role::HedgedRead || self.holdup.get().is_none() {
            let executor = Holdup::Executor { node, request };
            self.holdup.set(Some(call.awaited_replica().map_or(executor, Holdup::Replica)));
        }
    }

    /// Records that the batch waits for its own copies, unless one of its calls says otherwise.
    pub(super) fn clear_holdup(&self) {
        self.holdup.set(None);
    }

    /// What the batch was last seen waiting for.
    pub(super) fn holdup(&self) -> Option<Holdup> {
        self.holdup.get().or_else(|| self.own_copies()?.slowest_receiver().map(Holdup::Replica))
    }

    pub(super) fn me(&self) -> NodeId {
        self.worker.router().me()
    }
}
