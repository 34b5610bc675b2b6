//! Connects to a host name that has several addresses, some of which may be dead.
//!
//! A dead machine doesn't refuse a connection, so trying one address after the other would spend the whole timeout on
//! it. Instead, the attempts overlap, as in Happy Eyeballs (RFC 8305).

use futures_util::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// The maximum number of addresses that are used from one host name.
pub(super) const ADDRESSES_PER_HOST_MAX: usize = 64;

/// The head start that each attempt gets over the next one.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Connects to the first address of a `host:port` that answers. The caller must apply a timeout.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = lookup_host(address).await?.take(ADDRESSES_PER_HOST_MAX);
    let stream = first_success(addresses.map(TcpStream::connect).collect()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Starts each attempt after a delay, or as soon as an earlier one has failed. If all fail, returns the last error.
async fn first_success<T>(attempts: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut last_error = io::Error::other("the host has no address");
    loop {
        running.extend(waiting.next());
        match timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(why))) => last_error = why,
            Ok(None) => return Err(last_error),
            Err(_elapsed) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use std::io::ErrorKind;

    /// An attempt with this result, or one that never ends.
    async fn attempt(result: Option<Result<u8, ErrorKind>>) -> io::Result<u8> {
        match result {
            Some(result) => Ok(result?),
            None => pending().await,
        }
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hold_up_the_others() {
        let results = [None, Some(Err(ErrorKind::ConnectionRefused)), Some(Ok(3)), Some(Ok(4))];
        let connected = first_success(results.map(attempt).into());
        assert_eq!(timeout(Duration::from_secs(10), connected).await.unwrap().unwrap(), 3);
    }

    #[tokio::test]
    async fn connecting_fails_once_every_address_has() {
        let results = [ErrorKind::ConnectionRefused, ErrorKind::HostUnreachable];
        let failed = first_success(results.map(|why| attempt(Some(Err(why)))).into()).await;
        assert_eq!(failed.unwrap_err().kind(), ErrorKind::HostUnreachable);
    }
}
