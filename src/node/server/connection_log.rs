//! Reports connections that open and close, to the log and to watchers.

use ringcached_connections::{ClientAddress, ConnectionEvent, ConnectionRecord, Transport};
use ringcached_telemetry::{Topic, Watchers, now};
use std::fmt;
use std::sync::Arc;
use tracing::{debug, trace};

/// Listens to the events of client connections.
pub(crate) struct ConnectionLog {
    watch: Arc<Watchers>,
    connections_max: usize,
}

impl ConnectionLog {
    pub(crate) fn new(watch: &Arc<Watchers>, connections_max: usize) -> Self {
        Self { watch: Arc::clone(watch), connections_max }
    }

    /// Reports a connection event.
    pub(crate) fn report(&self, event: &ConnectionEvent<'_>) {
        if self.watch.wants(Topic::ConnectionEvents) {
            self.notify_watchers(event);
        }
        match *event {
            ConnectionEvent::Opened(connection) => {
                trace!("client {} connected from {}", connection.id, connection.peer);
            }
            ConnectionEvent::Closed(connection, reason) => {
                let id = connection.id;
                let peer = &connection.peer;
                if reason.is_kick() {
                    debug!("client {id} from {peer} closed: {reason}");
                } else {
                    trace!("client {id} from {peer} closed: {reason}");
                }
            }
            ConnectionEvent::OverLimit(peer) => {
                let max = self.connections_max;
                debug!("client {peer} refused: {max} connections are open");
            }
            ConnectionEvent::Shortage(error) => {
                debug!("not accepting new clients for now: {error}");
            }
        }
    }

    /// Notifies watchers of opened and closed connections, the only connection events that
    /// memcached reports.
    fn notify_watchers(&self, event: &ConnectionEvent<'_>) {
        let notify = |text: fmt::Arguments<'_>| {
            self.watch.publish(Topic::ConnectionEvents, now(), text);
        };
        match *event {
            ConnectionEvent::Opened(connection) => {
                notify(format_args!("type=conn_new {}", ConnectionName(connection)));
            }
            ConnectionEvent::Closed(connection, reason) => {
                let address = RemoteAddress(connection);
                let client = connection.id;
                notify(format_args!("type=conn_close {address} reason={reason} cfd={client}"));
            }
            ConnectionEvent::OverLimit(_) | ConnectionEvent::Shortage(_) => {}
        }
    }
}

/// The remote end of a connection, in memcached's format.
struct RemoteAddress<'a>(&'a ConnectionRecord);

impl fmt::Display for RemoteAddress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.peer {
            ClientAddress::V4(at) => write!(f, "rip={} rport={}", at.ip(), at.port())?,
            ClientAddress::V6(at) => write!(f, "rip={} rport={}", at.ip(), at.port())?,
            ClientAddress::Unix => f.write_str("rip=unix rport=0")?,
        }
        let local = self.0.transport == Transport::Unix;
        write!(f, " transport={}", if local { "local" } else { "tcp" })
    }
}

/// The remote end and the number of a connection, in memcached's format.
struct ConnectionName<'a>(&'a ConnectionRecord);

impl fmt::Display for ConnectionName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cfd={}", RemoteAddress(self.0), self.0.id)
    }
}
