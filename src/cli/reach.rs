//! Connects to nodes, with uniform timeouts and error messages for all commands.

use ringcached_terminal::CliError;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Timeout for connecting and for sending a request.
const CONNECT_AND_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to a node. A read fails if no data arrives within `read_timeout`.
pub(super) fn connect(address: &str, read_timeout: Duration) -> Result<TcpStream, CliError> {
    let refused =
        |why: io::Error| CliError::cannot_connect(format!("cannot connect to {address}: {why}"));
    let mut last = io::Error::other("no such address");
    for at in address.to_socket_addrs().map_err(refused)? {
        match TcpStream::connect_timeout(&at, CONNECT_AND_WRITE_TIMEOUT) {
            Ok(stream) => {
                stream.set_read_timeout(Some(read_timeout)).map_err(refused)?;
                stream.set_write_timeout(Some(CONNECT_AND_WRITE_TIMEOUT)).map_err(refused)?;
                return Ok(stream);
            }
            Err(why) => last = why,
        }
    }
    Err(refused(last))
}

/// The address at which programs on this machine reach a listener.
pub(super) fn local_address(listener: SocketAddr) -> SocketAddr {
    match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listener.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listener.port()).into(),
        _ => listener,
    }
}

/// Converts an I/O error of a connection to an error message.
pub(super) fn connection_error(address: &str, why: &io::Error) -> CliError {
    match why.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            CliError::timed_out(format!("{address} did not answer in time"))
        }
        _ => CliError::failed(format!("{address}: {why}")),
    }
}
