//! The algorithms from crates.io, unmodified.
//!
//! Each crate has one file with its `Algorithm` and its adapter. The file also explains properties
//! of the crate that influence the results.

mod conhash;
mod hashring;
mod pingora_ketama;

mod member;

use crate::placement::Algorithm;

pub(super) const ALGORITHMS: &[Algorithm] = &[
    pingora_ketama::ALGORITHM,
    pingora_ketama::ALGORITHM_V2,
    hashring::ALGORITHM,
    conhash::ALGORITHM,
];
