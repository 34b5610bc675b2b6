//! Sends reads to owners other than the primary.

use super::forwarded_request::Retry;
use super::pending_reply::ReplyState;
use super::quorum_read::{MultiOwnerRead, ReadQuorum};
use super::state::Session;
use crate::command::Executor;
use crate::command::accounting::Accounting;
use crate::router::read_routing::OtherOwners;
use ringcached_net::Output;
use ringcached_protocol::memcache::ItemRequest;
use ringcached_ring::{KeyHash, NodeId};
use ringcached_wire::ExecuteAs;

impl Session {
    /// Asks more than half of the owners of a key. If too few of them can answer, the request is
    /// retried with the primary.
    pub(super) fn ask_majority(&self, hash: KeyHash, retry: Retry) -> ReplyState {
        let Some(owners) = self.router.majority(hash) else {
            return ReplyState::Retry(Box::new(retry));
        };
        let asked = owners.len() as u8;
        let quorum = ReadQuorum::new(self.router.write_ack(), asked, asked, 0);
        let mut read = MultiOwnerRead::new(self.router.slot(hash), quorum, true, retry);
        // If this node is among the owners, it is the first, so a failure here means that no other
        // node has been asked.
        if self.send_reads(&owners, ExecuteAs::ReplicaRead, &mut read) {
            ReplyState::Quorum(Box::new(read))
        } else {
            ReplyState::Retry(Box::new(read.retry))
        }
    }

    /// Asks the owners of a key other than the primary, possibly including this node.
    pub(super) fn ask_owners(
        &self,
        hash: KeyHash,
        primary: Option<NodeId>,
        retry: &Retry,
    ) -> Option<ReplyState> {
        let OtherOwners { owners, required, joining } =
            self.router.readable_owners_except(hash, primary);
        if owners.is_empty() {
            return None;
        }
        // A joining owner answers no reads until its slots are transferred, which takes too long to
        // wait for.
        Some(self.ask_some(hash, &owners, required.saturating_sub(joining).max(1), retry))
    }

    /// Reads this node's own copy while it is the primary without a valid lease. Returns none if a
    /// read needs the answers of several owners.
    ///
    /// The copy has every acknowledged write unless another owner has become primary. That can only
    /// happen unnoticed during a network partition.
    pub(super) fn ask_local_copy(&self, hash: KeyHash, retry: &Retry) -> Option<ReplyState> {
        let others = usize::from(self.router.possible_owners(hash).saturating_sub(1));
        let is_enough = self.router.write_ack().required_read_answers(others) == 1;
        let mut owners = self.router.readable_owners_except(hash, None).owners;
        owners.retain(|&owner| is_enough && self.router.is_me(owner));
        (!owners.is_empty()).then(|| self.ask_some(hash, &owners, 1, retry))
    }

    /// Asks the given owners, of which `answers` have to answer.
    fn ask_some(&self, hash: KeyHash, owners: &[NodeId], answers: u8, retry: &Retry) -> ReplyState {
        let unreachable = owners.iter().filter(|&&owner| self.router.is_unreachable(owner));
        let asked = owners.len() as u8;
        let unreachable = unreachable.count() as u8;
        let quorum = ReadQuorum::new(self.router.write_ack(), answers, asked, unreachable);
        self.counters().reads_hedged.add(u64::from(!retry.too_few_answers));
        let slot = self.router.slot(hash);
        let mut read = MultiOwnerRead::new(slot, quorum, false, retry.clone());
        self.send_reads(owners, ExecuteAs::HedgedRead, &mut read);
        read.settled(true, false, &self.router)
    }

    /// Asks each of these owners, and adds their calls to the quorum read. Returns false if a
    /// majority is needed and this node, one of the owners, cannot answer.
    fn send_reads(&self, owners: &[NodeId], role: ExecuteAs, read: &mut MultiOwnerRead) -> bool {
        let protocol = read.retry.protocol;
        let reads = read.retry.kind.reads;
        for &owner in owners {
            let bytes = &read.retry.bytes;
            if !self.router.is_me(owner) {
                let at = self.router.batch().add_request(owner, role, protocol, reads, &[bytes]);
                read.open_calls.push(at);
                continue;
            }
            let mut reply = Output::default();
            let executor = Executor::new(Accounting::deferred(&self.router), role);
            let request = ItemRequest::parse(protocol, bytes, self.router.seed());
            match request.and_then(|it| executor.read_copy(&it, &mut reply).ok()) {
                Some(answer) => {
                    let reply = reply.take();
                    self.router.batch().add_held_bytes(reply.len());
                    read.add(owner, answer, reply);
                }
                None if read.is_majority => return false,
                None => {}
            }
        }
        true
    }
}
