//! The log level, which clients and operators may change.

use crate::log::Log;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// The log level of a node.
#[derive(Debug)]
pub struct Verbosity {
    level: AtomicU8,
    log: Option<Arc<Log>>,
}

impl Verbosity {
    /// Without a `log`, the level is only remembered.
    #[must_use]
    pub fn new(level: u8, log: Option<Arc<Log>>) -> Self {
        Self { level: AtomicU8::new(level), log }
    }

    /// The level that was set last.
    pub fn level(&self) -> u8 {
        self.level.load(Ordering::Relaxed)
    }

    /// Changes the log level, unless `RUST_LOG` decides.
    pub fn set(&self, level: u8) {
        self.level.store(level, Ordering::Relaxed);
        if let Some(log) = &self.log {
            log.set_verbosity(level);
        }
    }
}
