//! Other algorithms to compare with ringcached's own ring: three textbook algorithms written here,
//! and the crates that a Rust programmer would otherwise choose.
//!
//! Every adapter shows its crate at its best. The adapter uses this crate's hash if the other crate
//! accepts one, and passes keys without copying. It stores a node's index in the other crate's
//! result, so a lookup costs only that crate's own work. `build` refuses setups that the crate does
//! not support. Nothing here measures anything.
//!
//! Left out: lfchring 0.1.3. Dropping its ring frees neither the virtual nodes nor the nodes, and a
//! clone of its ring panics at the first lookup. The crate is also unsound: replaced states are
//! dropped later and maybe on another thread, yet its nodes need be neither `Send` nor `'static`.

mod btree_ring;
mod fit;
mod published;
mod rendezvous;
mod vec_ring;
mod walk;

#[cfg(test)]
mod tests;

use crate::placement::Algorithm;

/// The origin of the three textbook algorithms.
const ORIGIN: &str = concat!("ringcached ", env!("CARGO_PKG_VERSION"));

/// The algorithms that need no other crate.
const OURS: &[Algorithm] = &[vec_ring::ALGORITHM, btree_ring::ALGORITHM, rendezvous::ALGORITHM];

/// All algorithms that were compiled in.
pub(super) fn all() -> impl Iterator<Item = &'static Algorithm> {
    OURS.iter().chain(published::ALGORITHMS)
}
