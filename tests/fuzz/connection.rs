//! Drives a client's session as its socket would, but never blocks.

use crate::node::SmallNode;
use ringcached_connections::{ConnectionHandler, Next, Output};
use ringcached_frontend::{OUTPUT_BYTES_HIGH, Session};
use std::task::Waker;

/// A short input can ask for gigabytes, so the client stops reading here.
const REPLIES_BYTES_MAX: usize = 2 << 20;

pub(crate) struct Connection {
    pub(crate) replies: Vec<u8>,
    session: Session,
    input: Vec<u8>,
    next: Next,
}

impl Connection {
    pub(crate) fn open(node: &SmallNode) -> Self {
        Self {
            replies: Vec::new(),
            session: node.parts.session(0),
            input: Vec::new(),
            next: Next::Read,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.next == Next::Close
    }

    pub(crate) fn has_stopped_reading(&self) -> bool {
        self.replies.len() > REPLIES_BYTES_MAX
    }

    /// Sends text, and takes all replies so far.
    pub(crate) fn ask(&mut self, requests: &str) -> String {
        self.send(requests.as_bytes());
        String::from_utf8_lossy(&std::mem::take(&mut self.replies)).into_owned()
    }

    /// Lets the session work until it needs more input, or has to wait for another node.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        while !self.has_stopped_reading() {
            let mut out = Output::default();
            let is_body = matches!(self.next, Next::Body(_));
            let progress = match self.next {
                Next::Close => return,
                Next::Wait if !self.session.has_pending_output(Waker::noop()) => return,
                Next::Body(len) if self.input.len() < len => return,
                Next::Body(len) => {
                    self.session.body(self.input.drain(..len).as_slice().to_vec(), &mut out)
                }
                Next::Read | Next::Write | Next::Wait => self.session.answer(&self.input, &mut out),
            };
            assert!(
                out.len() < OUTPUT_BYTES_HIGH + (2 << 20),
                "one turn wrote {} bytes",
                out.len()
            );
            self.replies.append(&mut out.take());
            self.input.drain(..progress.used);
            self.next = progress.next;
            if self.next == Next::Read && !is_body {
                return;
            }
        }
    }
}
