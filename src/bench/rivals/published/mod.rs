//! The algorithms from crates.io, unmodified.
//!
//! Each crate has one file with its `Algorithm` and its adapter. The file also explains properties
//! of the crate that influence the results.

mod anchorhash;
mod conhash;
mod consistent_choose_k;
mod consistent_hash;
mod consistent_hash_ring;
mod fliphash;
mod hashring;
mod hrw_hash;
mod mpchash;
mod pingora_ketama;

mod member;

use crate::placement::Algorithm;

pub(super) const ALGORITHMS: &[Algorithm] = &[
    pingora_ketama::ALGORITHM,
    pingora_ketama::ALGORITHM_V2,
    hashring::ALGORITHM,
    consistent_hash::ALGORITHM,
    consistent_hash_ring::ALGORITHM,
    conhash::ALGORITHM,
    mpchash::ALGORITHM,
    anchorhash::ALGORITHM,
    fliphash::ALGORITHM,
    consistent_choose_k::ALGORITHM,
    hrw_hash::ALGORITHM,
];
