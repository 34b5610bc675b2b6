//! The encoding of a cluster's settings, as a part of rings and node infos.

use bincode::{Decode, Encode};
use ringcached_cluster::ClusterSettings;
use ringcached_ring::COPIES_MAX;

#[derive(Clone, Copy, Encode, Decode)]
pub(crate) struct EncodedSettings {
    namespaces: u64,
    copies: u8,
    strict_quorum: bool,
}

/// Whether a ring can be built with these settings.
pub(crate) fn are_in_bounds(settings: ClusterSettings) -> bool {
    (1..=COPIES_MAX).contains(&settings.copies)
}

impl From<ClusterSettings> for EncodedSettings {
    fn from(ClusterSettings { namespaces, copies, strict_quorum }: ClusterSettings) -> Self {
        Self { namespaces, copies, strict_quorum }
    }
}

impl From<EncodedSettings> for ClusterSettings {
    fn from(EncodedSettings { namespaces, copies, strict_quorum }: EncodedSettings) -> Self {
        Self { namespaces, copies, strict_quorum }
    }
}
