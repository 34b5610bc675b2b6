//! One call that asks a node to execute some of a batch's requests. The node may be this one.

use ringcached_calls::{CallOutcome, Completion, Peers, Replies, Value};
use ringcached_connections::Reserved;
use ringcached_protocol::item::Timestamp;
use ringcached_replication::{FlashWait, PendingReplies, Worker};
use ringcached_ring::NodeId;
use ringcached_wire::{Reply, Role};
use smallvec::SmallVec;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

/// Whom a call asks, and for what. Requests with the same target share a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallTarget {
    pub(super) node: NodeId,
    pub(super) role: Role,
    /// Reads have calls of their own, because the reply to a write waits for its replicas.
    pub(super) only_reads: bool,
}

/// A call, from its first request until its last reply has been delivered.
#[derive(Debug)]
pub(super) struct ExecuteCall {
    target: CallTarget,
    /// The numbers of its requests within the batch.
    requests: RefCell<SmallVec<[usize; 2]>>,
    flight: RefCell<Flight>,
    outcome: OnceCell<CallOutcome>,
    room: RefCell<Option<Reserved>>,
    patience: Cell<Patience>,
}

#[derive(Debug)]
enum Flight {
    /// The call is still taking requests, or has ended.
    None,
    Remote(Arc<Completion>),
    /// This node is going to execute the call after this wait, with this many bytes for its replies.
    Loading(Box<FlashWait>, usize),
    Local(Box<PendingReplies>),
}

/// How much longer the reads in a call wait before other owners are asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// This node executes the call itself, or it has not been sent yet.
    Unlimited,
    /// The call was sent at this time.
    Since(Timestamp),
    Until(Timestamp),
    Over,
}

impl ExecuteCall {
    pub(super) fn new(target: CallTarget) -> Self {
        Self {
            target,
            requests: RefCell::default(),
            flight: RefCell::new(Flight::None),
            outcome: OnceCell::new(),
            room: RefCell::default(),
            patience: Cell::new(Patience::Unlimited),
        }
    }

    pub(super) fn target(&self) -> CallTarget {
        self.target
    }

    pub(super) fn requests(&self) -> Ref<'_, [usize]> {
        Ref::map(self.requests.borrow(), SmallVec::as_slice)
    }

    /// Adds the requests for one key.
    pub(super) fn add(self: &Rc<Self>, numbers: impl Iterator<Item = usize>) -> Attempt {
        let mut requests = self.requests.borrow_mut();
        let first = requests.len();
        requests.extend(numbers);
        Attempt { call: Rc::clone(self), positions: first..requests.len() }
    }

    /// Records that another node has been called. `room` is the memory for its reply.
    pub(super) fn sent(&self, completion: Arc<Completion>, room: Option<Reserved>, at: Timestamp) {
        self.patience.set(Patience::Since(at));
        self.flight.replace(Flight::Remote(completion));
        self.room.replace(room);
    }

    /// Keeps the memory for the reply of a call that this node executes itself.
    pub(super) fn set_room(&self, room: Option<Reserved>) {
        self.room.replace(room);
    }

    /// Records that this node has to wait for its disk before it executes the requests.
    pub(super) fn loading(&self, wait: Box<FlashWait>, room_bytes: usize) {
        self.flight.replace(Flight::Loading(wait, room_bytes));
    }

    /// Takes that wait if it is over. If not, `waker` is woken when it may be.
    pub(super) fn take_loaded(
        &self,
        worker: &Worker,
        waker: &Waker,
    ) -> Option<(Box<FlashWait>, usize)> {
        match self.flight.replace(Flight::None) {
            Flight::Loading(wait, room_bytes) if wait.is_over(worker, waker) => {
                Some((wait, room_bytes))
            }
            flight => {
                self.flight.replace(flight);
                None
            }
        }
    }

    /// Records that this node has executed the requests itself.
    pub(super) fn executed(&self, pending: PendingReplies) {
        self.flight.replace(Flight::Local(Box::new(pending)));
    }

    /// How the call has ended, as of the last [`ExecuteCall::poll`].
    pub(super) fn outcome(&self) -> Option<&CallOutcome> {
        self.outcome.get()
    }

    /// How the call has ended. If it has not, `waker` is woken when it does.
    pub(super) fn poll(&self, waker: &Waker, peers: &Peers) -> Option<&CallOutcome> {
        let has_landed = match &*self.flight.borrow() {
            Flight::None | Flight::Loading(..) => false,
            Flight::Remote(completion) => completion.is_over(waker),
            Flight::Local(pending) => pending.is_over(waker),
        };
        if !has_landed {
            return self.outcome();
        }
        let outcome = match self.flight.replace(Flight::None) {
            Flight::Local(pending) => CallOutcome::Replied(Box::new(pending.into_replies(peers))),
            Flight::Remote(completion) => completion.take(0).unwrap_or(CallOutcome::Lost),
            Flight::None | Flight::Loading(..) => CallOutcome::Unsent,
        };
        if let Some(room) = &mut *self.room.borrow_mut() {
            room.shrink_to(outcome.replies().map_or(0, Replies::value_bytes));
        }
        Some(self.outcome.get_or_init(|| outcome))
    }

    /// The replica that this node's own execution of the call is waiting for.
    pub(super) fn awaited_replica(&self) -> Option<NodeId> {
        match &*self.flight.borrow() {
            Flight::Local(pending) => pending.copies()?.slowest_receiver(),
            Flight::None | Flight::Loading(..) | Flight::Remote(_) => None,
        }
    }

    pub(super) fn patience(&self) -> Patience {
        self.patience.get()
    }

    pub(super) fn set_patience(&self, patience: Patience) {
        self.patience.set(patience);
    }
}

/// The requests for one key within a call.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) call: Rc<ExecuteCall>,
    pub(super) positions: Range<usize>,
}

impl Attempt {
    /// Whether the primary has executed a write, and has failed to get it to another owner.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.has_reply(|reply| matches!(reply, Reply::Unconfirmed))
    }

    /// Whether the node has the item, and its disk cannot return the value.
    pub(super) fn is_unreadable(&self) -> bool {
        self.has_reply(|reply| matches!(reply, Reply::Unreadable))
    }

    fn has_reply(&self, is_wanted: impl Fn(Reply<Value<'_>>) -> bool) -> bool {
        let replies = self.call.outcome().and_then(CallOutcome::replies);
        replies.is_some_and(|replies| {
            self.positions.clone().filter_map(|at| replies.get(at)).any(is_wanted)
        })
    }
}

/// The attempts for one key that run at the same time. Only reads have more than one.
pub(super) type Attempts = SmallVec<[Attempt; 1]>;
