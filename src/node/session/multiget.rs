//! `get`, `gets`, `gat` and `gats` with several keys. Each key has a route of its own.

use super::state::{RequestStep, Session};
use crate::session::OUTPUT_BYTES_HIGH;
use ringcached_net::Output;
use ringcached_protocol::item::{HashedKey, KEY_BYTES_MAX, Key};
use ringcached_protocol::memcache::Tokens;
use ringcached_protocol::memcache::text::{Read, Refusal, reply};
use ringcached_ring::KeyHash;
use ringcached_store::PREFETCH_MAX;
use ringcached_wire::ExecuteAs;
use smallvec::SmallVec;

impl Session {
    /// Answers a line that reads keys. If the replies grow too long, it stops between two keys. The
    /// line stays in the input, and the next step continues it once the replies are out.
    pub(super) fn multiget(
        &mut self,
        read: &Read<'_>,
        line: &[u8],
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        let is_too_long = |key: &[u8]| key.len() > KEY_BYTES_MAX;
        let mut keys = match self.answered {
            0 if is_too_long(line) && read.keys.into_iter().any(is_too_long) => {
                return self.reply_error(Refusal::BadLine, line, used, out);
            }
            0 => read.keys,
            answered => Tokens::new(&line[answered as usize..]),
        };
        let seed = self.router.seed();
        // An earlier read of one of these keys in the batch has to finish first.
        if read.touch.is_some()
            && self.pending_batch.as_ref().is_some_and(|it| !it.read_from_copies.is_empty())
            && keys.into_iter().any(|key| self.must_wait_for_reads(KeyHash::new(seed, key)))
        {
            return RequestStep::FlushReplies(0);
        }
        let mut chunk = SmallVec::<[_; PREFETCH_MAX]>::new();
        loop {
            chunk.clear();
            while chunk.len() < PREFETCH_MAX
                && let Some(Ok(key)) = keys.next().map(Key::new)
            {
                chunk.push((HashedKey::new(seed, key), keys.rest().len()));
            }
            if chunk.is_empty() {
                self.answered = 0;
                out.bytes().extend_from_slice(reply::END);
                return RequestStep::Done(used);
            }
            if let Some(rest) = self.read_keys(read, &chunk, out) {
                self.answered = (line.len() - rest) as u32;
                return RequestStep::FlushReplies(0);
            }
        }
    }

    /// Answers or forwards some keys, each given with the bytes of the line after it. If the replies
    /// have to go out first, returns that number for the last key that was handled.
    fn read_keys(
        &mut self,
        read: &Read<'_>,
        keys: &[(HashedKey<'_>, usize)],
        out: &mut Output,
    ) -> Option<usize> {
        self.router.prefetch(keys.iter().map(|(key, _)| key.hash));
        let mut hits = 0;
        let mut misses = 0;
        let is_clustered = self.is_clustered;
        let last = keys.iter().find(|&&(key, _)| {
            if !(is_clustered && self.try_forward_read(key, read, out)) {
                let from = out.bytes().len();
                if self.executor(ExecuteAs::Primary).read_one(key, read, out) {
                    hits += 1;
                } else {
                    misses += 1;
                }
                if is_clustered {
                    self.end_request(None, from, out);
                }
            }
            out.len() >= OUTPUT_BYTES_HIGH || is_clustered && self.is_outgoing_full()
        });
        self.accounting().count_reads(hits, misses, read.touch.is_some());
        last.map(|&(_, rest)| rest)
    }
}
