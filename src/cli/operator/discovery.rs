//! Finds the admin port of a node by its client port or its config file.

use super::Operator;
use super::http::{self, AdminCredentials};
use crate::options::FILE_OPTION;
use crate::reach;
use axum::http::Method;
use ringcached_admin::ADMIN_PORT;
use ringcached_node::PORTS_TRIED;
use ringcached_report::ConfigReport;
use ringcached_terminal::{CliError, Exit};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// Maximum time to wait for a line of the statistics.
const PATIENCE: Duration = Duration::from_secs(5);

/// Maximum bytes of statistics to read. The admin port is among the first lines.
const STATS_BYTES_MAX: u64 = 64 << 10;

/// Returns the address of the node's admin port, given that address or the one for clients.
pub(super) fn admin_port(address: String) -> Result<String, CliError> {
    if is_admin_port(&address)? {
        return Ok(address);
    }
    let Some(admin) = reported_admin_port(&address)? else {
        return Err(CliError::failed(format!(
            "{address} is not an admin port and doesn't report one; use the `admin` address that the \
             node printed at startup, usually port {ADMIN_PORT} on its own machine"
        )));
    };
    match http::answers_at(&admin) {
        Ok(true) => Ok(admin),
        Ok(false) => Err(CliError::failed(format!(
            "{address} reports {admin} as its admin port, but something else answers there"
        ))),
        Err(error) => Err(CliError::cannot_connect(format!(
            "the node at {address} has its admin port at {admin}, which cannot be reached from \
             here: {error}"
        ))),
    }
}

/// Whether an admin port answers at this address. If nothing does at the default one, the error names
/// another node of this machine. It may belong to another cluster, so the user decides.
pub(super) fn is_admin_port(address: &str) -> Result<bool, CliError> {
    http::answers_at(address).map_err(|error| {
        let is_default = address == format!("127.0.0.1:{ADMIN_PORT}");
        let is_down = is_default && error.exit() == Exit::CannotConnect;
        match is_down.then(|| neighbour(ADMIN_PORT)).flatten() {
            Some(other) => error.reworded(format_args!(
                "{error}. Another node is running on this machine; to ask it, add --server {other}"
            )),
            None => error,
        }
    })
}

/// The admin address of another node of this machine, if the one at this port is down.
fn neighbour(port: u16) -> Option<String> {
    local_addresses(port).skip(1).map(|other| other.to_string()).find(|other| {
        let answer =
            http::send_request(other, &Method::GET, "/livez", &AdminCredentials::default());
        answer.is_ok_and(|answer| answer.status == 200)
    })
}

/// The admin address of the node on this machine that was started with this config file.
pub(super) fn node_with_config(file: &Path) -> Option<SocketAddr> {
    let file = [fs::canonicalize(file).ok()?.display().to_string()];
    local_addresses(ADMIN_PORT).find(|address| {
        let config =
            Operator::without_secret(address.to_string()).get::<ConfigReport>("/v1/config");
        config.is_ok_and(|config| {
            config.options.iter().any(|option| option.name == FILE_OPTION && option.values == file)
        })
    })
}

/// Where nodes of this machine listen if each takes the next free port, beginning with `first`.
fn local_addresses(first: u16) -> impl Iterator<Item = SocketAddr> {
    (first..=first + PORTS_TRIED).map(|port| (Ipv4Addr::LOCALHOST, port).into())
}

/// Asks a client port for the admin port of its node.
fn reported_admin_port(address: &str) -> Result<Option<String>, CliError> {
    let mut stream = reach::connect(address, PATIENCE)?;
    let asked = stream.write_all(b"stats cluster\r\n");
    asked.map_err(|error| reach::failed(address, &error))?;
    let lines = BufReader::new(stream.take(STATS_BYTES_MAX)).split(b'\n');
    // A connection that ends is no answer: the port may need TLS or a login.
    let lines = lines.map_while(Result::ok).take_while(|line| line.starts_with(b"STAT "));
    Ok(lines.into_iter().find_map(|line| admin_port_in(&line)))
}

fn admin_port_in(line: &[u8]) -> Option<String> {
    let address = str::from_utf8(line).ok()?.strip_prefix("STAT admin ")?.trim_end();
    (!address.is_empty()).then(|| address.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::thread;

    #[test]
    fn another_node_of_the_machine_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let node = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        });
        assert_eq!(neighbour(address.port() - 1), Some(address.to_string()));
        node.join().unwrap();
    }

    #[test]
    fn the_admin_port_is_one_of_the_statistics() {
        assert_eq!(admin_port_in(b"STAT admin 10.0.0.1:12211\r").unwrap(), "10.0.0.1:12211");
        for other in [&b"STAT admin \r"[..], b"STAT 1f:admin 10.0.0.1:1\r", b"END\r", b"\x15\xff"] {
            assert_eq!(admin_port_in(other), None, "{other:?}");
        }
    }
}
