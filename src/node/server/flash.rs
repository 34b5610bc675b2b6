//! The flash file of a node, from its start to its stop.

use crate::settings::random_id;
use ringcached_flash::{Flash, FlashFile, FlashFileError, FlashThreads};
use ringcached_store::{FlashPolicy, FlashTier};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tracing::warn;

/// Values that wait for the disk may take this part of the item memory in addition (1 / 4), within these
/// bounds. The lower one has room for what several nodes send at once when this one joins.
const QUEUE_PART: u64 = 4;
const QUEUE_BYTES_MIN: u64 = 16 << 20;
const QUEUE_BYTES_MAX: u64 = 256 << 20;

/// A node's flash file, and how it is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlashConfig {
    /// The path of the file.
    pub path: PathBuf,
    /// Its size.
    pub bytes: u64,
    /// The threads that read it, and so the most reads that the disk gets at once.
    pub readers: usize,
    /// Which values go there.
    pub policy: FlashPolicy,
}

impl FlashConfig {
    /// The default number of [`readers`](Self::readers).
    pub const READERS: usize = 4;

    /// A file with the default settings.
    #[must_use]
    pub fn new(path: PathBuf, bytes: u64) -> Self {
        Self { path, bytes, readers: Self::READERS, policy: FlashPolicy::default() }
    }
}

/// A flash file that is in use.
#[derive(Debug)]
pub(crate) struct OpenFlash {
    tier: FlashTier,
    file: Arc<FlashFile>,
    threads: FlashThreads,
    seal: u64,
}

impl OpenFlash {
    pub(crate) fn open(config: &FlashConfig, memory_bytes: u64) -> Result<Self, FlashFileError> {
        let file = Arc::new(FlashFile::open(&config.path, config.bytes)?);
        let queue_bytes = (memory_bytes / QUEUE_PART).clamp(QUEUE_BYTES_MIN, QUEUE_BYTES_MAX);
        let log = Arc::new(Flash::new(file.capacity(), queue_bytes as usize, random_id().0));
        let threads = FlashThreads::start(&log, &file, config.readers.max(1))?;
        Ok(Self {
            tier: FlashTier { log, policy: config.policy },
            file,
            threads,
            seal: random_id().0,
        })
    }

    pub(crate) fn tier(&self) -> FlashTier {
        self.tier.clone()
    }

    /// A warm file that has this seal was written by the last process that has used the file.
    pub(crate) fn found_seal(&self) -> Option<u64> {
        self.file.found_seal()
    }

    /// Makes the file this process's own. Call it before the node serves, and after all that may stop it from
    /// doing so, because the last warm file no longer matches then.
    pub(crate) fn claim(&self) -> io::Result<()> {
        self.file.seal(self.seal)
    }

    /// Writes the last values. Returns the seal for a warm file.
    pub(crate) fn close(mut self) -> u64 {
        if !self.threads.stop() {
            warn!(
                "the last values could not be written to the flash file, so only their other owners have them"
            );
        }
        self.seal
    }
}
