//! Parses requests for items ahead of their execution.

use ringcached_protocol::memcache::{ItemRequest, Protocol};
use ringcached_replication::Worker;
use ringcached_store::PREFETCH_MAX;
use smallvec::SmallVec;

/// The next requests for items. They are parsed before the first of them is executed, so that their
/// items are fetched from memory together.
#[derive(Default)]
pub(super) struct ParsedRequests<'a> {
    /// Room for all of them would take 6 KiB, which the compiler copies for each batch.
    requests: SmallVec<[ItemRequest<'a>; 1]>,
    taken: usize,
    /// The length of the input at which parsing stopped at some other command.
    other_at: Option<usize>,
}

impl<'a> ParsedRequests<'a> {
    /// The request at the start of the input, if it is one for an item.
    #[inline]
    pub(super) fn take(
        &mut self,
        protocol: Protocol,
        input: &'a [u8],
        worker: &Worker,
    ) -> Option<&ItemRequest<'a>> {
        if self.other_at == Some(input.len()) {
            return None;
        }
        if self.requests.get(self.taken).is_none_or(|next| next.input().len() != input.len()) {
            self.parse(protocol, input, worker.router().seed());
            if self.requests.len() > 1 {
                worker.prefetch(self.requests.iter().map(|request| request.hash));
            }
        }
        self.taken += 1;
        self.requests.get(self.taken - 1)
    }

    #[inline(never)]
    fn parse(&mut self, protocol: Protocol, mut input: &'a [u8], seed: u64) {
        self.requests.clear();
        self.taken = 0;
        while !input.is_empty() && self.requests.len() < PREFETCH_MAX {
            let Some(request) = ItemRequest::parse(protocol, input, seed) else {
                self.other_at = Some(input.len());
                break;
            };
            input = input.get(request.head_len + request.body_len()..).unwrap_or_default();
            if self.requests.len() == 1 {
                self.requests.reserve(PREFETCH_MAX - 1);
            }
            self.requests.push(request);
        }
    }
}
