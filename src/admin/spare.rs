//! A file descriptor in reserve, so that probes are answered when clients have taken all others.

use ringcached_sync::Locked;
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, Mutex};

/// Holds one descriptor, which it gives up for one admin connection at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct SpareDescriptor(Arc<Mutex<Option<UnixDatagram>>>);

impl SpareDescriptor {
    /// Takes a descriptor, unless it has one or none is free.
    pub(super) fn refill(&self) {
        let mut spare = self.0.locked();
        if spare.is_none() {
            *spare = UnixDatagram::unbound().ok();
        }
    }

    /// Frees the descriptor. Use it at once, before a client gets it.
    pub(super) fn release(&self) {
        *self.0.locked() = None;
    }
}
