//! The guarantees of the ring, checked on random and on fixed clusters.

mod clusters;
mod errors;
mod golden;
mod hashing;
mod properties;
mod size;
