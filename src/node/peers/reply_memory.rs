//! Memory for the replies of other nodes, from their arrival until they are written to the client.
//! Batches whose replies exceed one message wait in a queue for the rest.

use ringcached_net::{Budget, Reserved};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Minimum memory for requests and replies in progress. It covers some tens of clients that send
/// items of a megabyte at once, or read them slowly.
pub(crate) const BUFFERS_BYTES_MIN: u64 = 64 << 20;

/// Bytes of replies after which a message between nodes takes no further reply. The remaining
/// requests are not executed until the next call. A message may exceed this by one reply of any
/// length. The requesting node holds the replies until its client has read the earlier ones.
pub const REPLY_BYTES_HIGH: usize = 512 << 10;

/// Approximate number of reply messages that a batch requests from other nodes at a time, once its
/// replies have not fitted into the first ones. Two nodes prepare theirs while the third one's
/// arrive.
pub(crate) const REPLIES_AT_ONCE: usize = 3;

/// The memory for replies of other nodes. It is a part of the budget for all connections.
#[derive(Debug)]
pub(crate) struct ReplyMemory {
    budget: Arc<Budget>,
    /// The length of the longest reply message.
    message_bytes_max: usize,
    permits: Arc<Semaphore>,
}

/// How much of the budget may be in use after a reply has got its memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyShare {
    /// Half, for the first replies to a batch: their length is not known in advance.
    #[default]
    First,
    /// Three quarters, for further requests of a batch that has a permit.
    Next,
    /// Seven eighths, for a single request of a batch that has a permit, so that each batch makes
    /// progress.
    Single,
}

impl Default for ReplyMemory {
    fn default() -> Self {
        Self::new(&Budget::new(BUFFERS_BYTES_MIN as usize), 1 << 20)
    }
}

impl ReplyMemory {
    /// Takes memory from this budget. `item_bytes_max` is the size limit of one item.
    pub(crate) fn new(budget: &Arc<Budget>, item_bytes_max: usize) -> Self {
        let message_bytes_max = REPLY_BYTES_HIGH + item_bytes_max;
        // All permits together use a quarter of the budget.
        let permits = budget.bytes() / 4 / (REPLIES_AT_ONCE * message_bytes_max);
        let permits = Arc::new(Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS)));
        Self { budget: Arc::clone(budget), message_bytes_max, permits }
    }

    /// Reserves memory for a reply message.
    pub(crate) fn reserve(&self, bytes: usize, share: ReplyShare) -> Option<Reserved> {
        self.budget.reserve(bytes, self.kept_free(share))
    }

    /// The share that a batch with a permit may use now.
    pub(crate) fn next_share(&self) -> ReplyShare {
        if self
            .budget
            .has(self.kept_free(ReplyShare::Next) + REPLIES_AT_ONCE * self.message_bytes_max)
        {
            ReplyShare::Next
        } else {
            ReplyShare::Single
        }
    }

    fn kept_free(&self, share: ReplyShare) -> usize {
        match share {
            ReplyShare::First => self.budget.bytes() / 2,
            ReplyShare::Next => self.budget.bytes() / 4,
            ReplyShare::Single => self.budget.bytes() / 8,
        }
    }

    /// Joins the end of the queue for a permit.
    pub(crate) fn queue(&self) -> Permit {
        let permits = Arc::clone(&self.permits);
        // The semaphore is never closed.
        Permit::Queued(Box::pin(async move { permits.acquire_owned().await.ok() }))
    }
}

/// The permission to request the replies that did not fit into the first message, or a place in the
/// queue for it.
pub(crate) enum Permit {
    Queued(Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>>>>),
    Granted(
        #[expect(dead_code, reason = "it is given back when it is dropped")]
        Option<OwnedSemaphorePermit>,
    ),
}

impl Permit {
    pub(crate) fn is_granted(&self) -> bool {
        matches!(self, Self::Granted(_))
    }

    /// Whether the permit was granted by this call. Until then `waker` is woken when it may be.
    pub(crate) fn poll(&mut self, waker: &Waker) -> bool {
        let Self::Queued(queued) = self else { return false };
        let Poll::Ready(permit) = queued.as_mut().poll(&mut Context::from_waker(waker)) else {
            return false;
        };
        *self = Self::Granted(permit);
        true
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_granted() { "Granted" } else { "Queued" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_granted_in_order() {
        let memory = ReplyMemory::new(&Budget::new(8 * REPLIES_AT_ONCE * REPLY_BYTES_HIGH), 0);
        let mut queue = [memory.queue(), memory.queue(), memory.queue()];
        let granted = |queue: &mut [Permit]| {
            for permit in queue.iter_mut() {
                let _ = permit.poll(Waker::noop());
            }
            queue.iter().map(Permit::is_granted).collect::<Vec<_>>()
        };
        assert_eq!(granted(&mut queue), [true, true, false]);
        queue[0] = memory.queue();
        assert_eq!(granted(&mut queue), [false, true, true], "the oldest request comes first");
    }
}
