//! A file descriptor in reserve, so that probes are answered when clients have taken all others.
//!
//! A client that got it would keep it. So clients are only accepted while it is in reserve.

use ringcached_sync::Locked;
use rustix::io::Errno;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::Mutex;
use std::task::Poll;

/// Like the limit on descriptors, it belongs to the whole process.
static RESERVE: Mutex<Reserve> = Mutex::new(Reserve { users: 0, spare: None });

struct Reserve {
    users: usize,
    spare: Option<UnixDatagram>,
}

impl Reserve {
    /// Fails if a descriptor is wanted and none is free.
    fn refill(&mut self) -> io::Result<()> {
        if self.users > 0 && self.spare.is_none() {
            match UnixDatagram::unbound() {
                Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => {
                    return Err(error);
                }
                opened => self.spare = opened.ok(),
            }
        }
        Ok(())
    }
}

/// Keeps one descriptor from the clients for as long as it lives.
#[derive(Debug)]
pub struct SpareDescriptor(());

impl SpareDescriptor {
    /// Takes a descriptor now, or else before the next client does.
    #[must_use]
    pub fn reserve() -> Self {
        let mut reserve = RESERVE.locked();
        reserve.users += 1;
        _ = reserve.refill();
        Self(())
    }

    /// Frees the descriptor for `open`, which must not block.
    pub fn lend<T>(&self, open: impl FnOnce() -> T) -> T {
        let mut reserve = RESERVE.locked();
        reserve.spare = None;
        let opened = open();
        _ = reserve.refill();
        opened
    }
}

impl Drop for SpareDescriptor {
    fn drop(&mut self) {
        let mut reserve = RESERVE.locked();
        reserve.users -= 1;
        reserve.spare = None;
    }
}

/// Polls for a client, unless it would get the spare descriptor.
pub(crate) fn leaving_spare<T>(
    accept: impl FnOnce() -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    let mut reserve = RESERVE.locked();
    reserve.refill()?;
    accept()
}
