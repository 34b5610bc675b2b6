//! The algorithms from crates.io, unmodified.
//!
//! Each crate has one file with its `Algorithm` and its adapter. The file also explains properties
//! of the crate that influence the results. The three best-known ones are always built; the feature
//! `rivals` adds the others.

#[cfg(feature = "rivals")]
mod anchorhash;
#[cfg(feature = "rivals")]
mod conhash;
#[cfg(feature = "rivals")]
mod consistent_choose_k;
#[cfg(feature = "rivals")]
mod consistent_hash;
#[cfg(feature = "rivals")]
mod consistent_hash_ring;
#[cfg(feature = "rivals")]
mod fliphash;
#[cfg(feature = "rivals")]
mod hashring;
#[cfg(feature = "rivals")]
mod hrw_hash;
mod jumphash;
mod ketama;
mod maglev;
#[cfg(feature = "rivals")]
mod mpchash;
#[cfg(feature = "rivals")]
mod pingora_ketama;

mod hasher;
mod member;

use crate::placement::Algorithm;

pub(super) const ALGORITHMS: &[Algorithm] = &[
    #[cfg(feature = "rivals")]
    pingora_ketama::ALGORITHM,
    #[cfg(feature = "rivals")]
    pingora_ketama::ALGORITHM_V2,
    ketama::ALGORITHM,
    #[cfg(feature = "rivals")]
    hashring::ALGORITHM,
    #[cfg(feature = "rivals")]
    consistent_hash::ALGORITHM,
    #[cfg(feature = "rivals")]
    consistent_hash_ring::ALGORITHM,
    #[cfg(feature = "rivals")]
    conhash::ALGORITHM,
    #[cfg(feature = "rivals")]
    mpchash::ALGORITHM,
    #[cfg(feature = "rivals")]
    anchorhash::ALGORITHM,
    jumphash::ALGORITHM,
    #[cfg(feature = "rivals")]
    fliphash::ALGORITHM,
    #[cfg(feature = "rivals")]
    consistent_choose_k::ALGORITHM,
    maglev::ALGORITHM,
    #[cfg(feature = "rivals")]
    hrw_hash::ALGORITHM,
];
