//! A client of one node that sends one batch of requests at a time.

use crate::harness::world::World;
use ringcached_connections::{ConnectionHandler, Next, Output};
use ringcached_frontend::Session;
use std::rc::Rc;
use std::task::Waker;

pub(crate) struct Client {
    node: usize,
    session: Option<Session>,
    /// The process that the session belongs to.
    generation: u64,
    /// Requests that the session has not consumed yet.
    input: Vec<u8>,
    out: Output,
    answer: Vec<u8>,
    /// Held while a batch is in flight, so that a leaving node waits for it.
    busy: Option<Rc<()>>,
    /// The longest uninterrupted wait of the batch, without the time in which its node was stalled.
    waited_ms: u64,
    current_wait_ms: u64,
    polled_at_ms: u64,
}

/// How a batch ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BatchResult {
    /// With these replies.
    Answer(String),
    /// The node is gone, so the result is unknown.
    Unknown,
}

impl Client {
    pub(crate) fn new(node: usize) -> Self {
        let out = Output::default();
        let input = Vec::new();
        let answer = Vec::new();
        let waited_ms = 0;
        let current_wait_ms = 0;
        let polled_at_ms = 0;
        let session = None;
        Self {
            node,
            session,
            generation: 0,
            input,
            out,
            answer,
            busy: None,
            waited_ms,
            current_wait_ms,
            polled_at_ms,
        }
    }

    pub(crate) fn node(&self) -> usize {
        self.node
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy.is_some()
    }

    /// The longest uninterrupted wait of the last or current batch. Each piece of output ends a
    /// wait.
    pub(crate) fn waited_ms(&self) -> u64 {
        self.waited_ms
    }

    /// Begins a batch; at another node, if the previous one is gone.
    pub(crate) fn begin(&mut self, world: &mut World, requests: &str) -> Option<BatchResult> {
        while !world.accepts_clients(self.node) {
            self.node = world.random.below(world.regular_nodes);
            self.session = None;
        }
        let generation = world.nodes[self.node].generation;
        if std::mem::replace(&mut self.generation, generation) != generation {
            // The node restarted while this client was idle, which closed the connection.
            self.session = None;
        }
        self.session.get_or_insert_with(|| world.session(self.node));
        self.busy = Some(Rc::clone(&world.nodes[self.node].busy));
        self.waited_ms = 0;
        self.current_wait_ms = 0;
        self.polled_at_ms = world.now_ms();
        self.answer.clear();
        self.input = requests.into();
        self.advance()
    }

    /// Continues the batch and returns its result once it has ended.
    pub(crate) fn poll(&mut self, world: &World) -> Option<BatchResult> {
        let since = std::mem::replace(&mut self.polled_at_ms, world.now_ms());
        if world.nodes[self.node].up.is_none() {
            self.session = None;
            self.busy = None;
            return Some(BatchResult::Unknown);
        }
        if !world.is_up(self.node) {
            return None;
        }
        self.current_wait_ms += self.polled_at_ms - since;
        self.waited_ms = self.waited_ms.max(self.current_wait_ms);
        if self.session.as_mut()?.has_pending_output(Waker::noop()) { self.advance() } else { None }
    }

    fn advance(&mut self) -> Option<BatchResult> {
        loop {
            let progress = self.session.as_mut()?.answer(&self.input, &mut self.out);
            self.input.drain(..progress.used);
            self.answer.extend(self.out.take());
            match progress.next {
                Next::Wait => return None,
                Next::Write => self.current_wait_ms = 0,
                Next::Read if self.input.is_empty() => {
                    self.busy = None;
                    let answer = String::from_utf8(std::mem::take(&mut self.answer)).unwrap();
                    return Some(BatchResult::Answer(answer));
                }
                next => panic!("{next:?} before {}", self.input.escape_ascii()),
            }
        }
    }
}
