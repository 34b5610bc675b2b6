//! What a proxy does about the connections that wait at the sockets of its service manager while no process
//! serves them.
//!
//! Those sockets make a crash short, because an application that reconnects is served by the next process.
//! The price is that nobody refuses it either, and many clients have no timeout. So a proxy must never leave
//! a connection waiting for long, whether it is looking for nodes or cannot start at all.

use futures_util::future::select_all;
use ringcached_os::{activated_sockets, waiting_connections};
use std::future::pending;
use std::os::fd::{AsFd, OwnedFd};
use std::thread;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// How long a process that cannot start stays. The service manager starts the next one at once, so this also
/// keeps the two from spinning.
const TURN_AWAY_TIME: Duration = Duration::from_secs(1);
const TURN_AWAY_PERIOD: Duration = Duration::from_millis(5);

/// Ends when a connection is waiting at one of these listeners.
pub(super) async fn application_waits(listeners: &[OwnedFd]) {
    // A listener cannot wait without accepting, but a stream can, and it takes any kind of socket.
    let watch = |listener: &OwnedFd| TcpStream::from_std(listener.try_clone().ok()?.into()).ok();
    let watched: Vec<_> = listeners.iter().filter_map(watch).collect();
    if watched.is_empty() {
        return pending().await;
    }
    _ = select_all(watched.iter().map(|listener| Box::pin(listener.readable()))).await;
}

/// Closes the connections that arrive at the service manager's sockets for a while, if there are such sockets.
pub(crate) fn turn_applications_away() {
    let listeners = activated_sockets().unwrap_or_default();
    let until = Instant::now() + TURN_AWAY_TIME;
    while !listeners.is_empty() && Instant::now() < until {
        let waiting = listeners.iter().flat_map(|listener| waiting_connections(listener.as_fd()));
        waiting.take_while(|_| Instant::now() < until).for_each(drop);
        thread::sleep(TURN_AWAY_PERIOD);
    }
}
