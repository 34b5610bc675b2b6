//! Events of client connections, for logs and `watch`.

use super::record::{ClientAddress, CloseReason, ConnectionRecord};
use std::fmt;
use std::io;
use std::sync::OnceLock;

/// An event of a client connection.
#[derive(Debug)]
pub enum ConnectionEvent<'a> {
    /// The connection is being served.
    Opened(&'a ConnectionRecord),
    /// The connection has ended.
    Closed(&'a ConnectionRecord, CloseReason),
    /// The connection was refused because the limit was reached.
    OverLimit(&'a ClientAddress),
    /// Accepting is paused after an error, such as a lack of file descriptors.
    Shortage(&'a io::Error),
}

/// The callback for connection events, empty until it is set.
#[derive(Default)]
pub(super) struct EventListener(OnceLock<EventCallback>);

type EventCallback = Box<dyn Fn(&ConnectionEvent<'_>) + Send + Sync>;

impl EventListener {
    pub(super) fn set(&self, callback: impl Fn(&ConnectionEvent<'_>) + Send + Sync + 'static) {
        let _ = self.0.set(Box::new(callback));
    }

    pub(super) fn notify(&self, event: &ConnectionEvent<'_>) {
        if let Some(callback) = self.0.get() {
            callback(event);
        }
    }
}

impl fmt::Debug for EventListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventListener").finish_non_exhaustive()
    }
}
