//! The addresses at which an agent looks for members. Resolving names is up to [`super::seeds`].

use crate::detector::FailureDetector;
use crate::seeds::SEEDS_MAX;
use ringcached_wire::gossip::{Identity, Recipient};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The addresses of the seeds, and whom each may introduce.
#[derive(Debug, Default)]
pub(crate) struct SeedAddresses(BTreeMap<SocketAddr, Recipient>);

impl SeedAddresses {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces the addresses. One that stays is still tied to the member that was met there.
    pub(crate) fn set(&mut self, seeds: impl Iterator<Item = SocketAddr>) {
        let recipient = |seed| self.0.get(&seed).copied().unwrap_or(Recipient::Anyone);
        self.0 = seeds.take(SEEDS_MAX).map(|seed| (seed, recipient(seed))).collect();
    }

    /// Ties the address of each seed to the member that has it, because it may be reused later.
    pub(crate) fn tie_to_members(&mut self, detector: &FailureDetector) {
        for member in detector.live_members() {
            if let Some(to) = self.0.get_mut(&member.address) {
                *to = Recipient::any_process_of(member.node());
            }
        }
    }

    /// Seeds at whose address no member is known.
    pub(crate) fn unknown(&self, detector: &FailureDetector) -> Vec<(SocketAddr, Recipient)> {
        let known = |seed| detector.live_members().any(|member| member.address == seed);
        self.0.iter().map(|(&seed, &to)| (seed, to)).filter(|&(seed, _)| !known(seed)).collect()
    }

    /// The recipient of a greeting to a member: that very process, unless its address is a seed.
    pub(crate) fn recipient(&self, member: Identity) -> Recipient {
        self.0.get(&member.address).copied().unwrap_or_else(|| member.into())
    }
}
