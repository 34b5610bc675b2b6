//! Finds the admin port of a node by its client port or its config file, and the proxy on an application server.

use super::http::{self, AdminCredentials, PortKind};
use super::{AdminArgs, AdminPortClient};
use crate::options::CONFIG_FILE_OPTION;
use crate::reach;
use axum::http::Method;
use ringcached_admin::ADMIN_PORT;
use ringcached_node::PORT_ATTEMPTS_MAX;
use ringcached_report::ConfigReport;
use ringcached_terminal::{CliError, Exit};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// Maximum time to wait for a line of the statistics.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum bytes of a `stats` reply to read. The statistics that this module needs are among the first lines.
const STATS_BYTES_MAX: u64 = 64 << 10;

/// Where a proxy listens by default.
const DEFAULT_PROXY_ADDRESS: &str = "127.0.0.1:11211";

/// The port that a command talks to.
pub(super) enum CommandPort {
    /// The admin port of a node.
    Admin(String),
    /// The client port of a node or a proxy.
    Client(String),
}

/// Finds the node or proxy that `args` selects. The default is the one on this machine.
pub(super) fn locate(args: &AdminArgs) -> Result<CommandPort, CliError> {
    let address = args.address()?;
    match probe_port(&address) {
        Ok(PortKind::NodeAdmin) => Ok(CommandPort::Admin(address)),
        Ok(PortKind::ProxyAdmin { client }) => Ok(CommandPort::Client(client)),
        Ok(PortKind::Other) => Ok(CommandPort::Client(address)),
        Err(error)
            if error.exit() == Exit::CannotConnect
                && args.uses_default_target()?
                && has_default_proxy() =>
        {
            Ok(CommandPort::Client(DEFAULT_PROXY_ADDRESS.to_owned()))
        }
        Err(error) => Err(error),
    }
}

/// Whether a proxy listens at the default address. The server must identify itself as a proxy, or `flush` could
/// empty a memcached that happens to run there.
fn has_default_proxy() -> bool {
    fetch_statistic(DEFAULT_PROXY_ADDRESS, "stats", "ringcached_proxy")
        .is_ok_and(|version| version.is_some())
}

/// Returns the address of a node's admin port. `address` is either that port itself or the node's client port.
pub(super) fn resolve_admin_port(address: String) -> Result<String, CliError> {
    if probe_port(&address)? != PortKind::Other {
        return Ok(address);
    }
    query_admin_port(&address)?.ok_or_else(|| no_admin_port_error(&address))
}

pub(super) fn no_admin_port_error(address: &str) -> CliError {
    CliError::failed(format!(
        "{address} is not an admin port and doesn't report one; use the `admin` address that a \
         node printed at startup, usually port {ADMIN_PORT} on its own machine"
    ))
}

/// Asks a client port for the admin port of its node. Returns `None` for a proxy.
pub(super) fn query_admin_port(address: &str) -> Result<Option<String>, CliError> {
    if is_unix_socket(address) {
        return Ok(None);
    }
    let Some(admin) = fetch_statistic(address, "stats cluster", "admin")? else { return Ok(None) };
    match http::probe(&admin) {
        Ok(PortKind::NodeAdmin) => Ok(Some(admin)),
        Ok(_) => Err(CliError::failed(format!(
            "{address} reports {admin} as its admin port, but something else answers there"
        ))),
        Err(error) => Err(CliError::cannot_connect(format!(
            "the node at {address} has its admin port at {admin}, which cannot be reached from \
             here: {error}"
        ))),
    }
}

pub(super) fn is_unix_socket(address: &str) -> bool {
    address.starts_with('/')
}

/// Finds out which kind of port `address` is. If nothing listens at the default admin address, the error suggests
/// another node on this machine. That node isn't used automatically, because it may belong to another cluster.
fn probe_port(address: &str) -> Result<PortKind, CliError> {
    if is_unix_socket(address) {
        return Ok(PortKind::Other);
    }
    http::probe(address).map_err(|error| {
        let is_default = address == format!("127.0.0.1:{ADMIN_PORT}");
        let is_down = is_default && error.exit() == Exit::CannotConnect;
        match is_down.then(|| find_other_local_node(ADMIN_PORT)).flatten() {
            Some(other) => error.with_message(format_args!(
                "{error}. Another node is running on this machine; to ask it, add --server {other}"
            )),
            None if is_down && has_default_proxy() => error.with_message(format_args!(
                "{error}. This machine only has a proxy, and this command needs a node: name one with --server"
            )),
            None if is_down => error.with_message(format_args!(
                "{error}. This machine's node may be stopped, or still starting"
            )),
            None => error,
        }
    })
}

/// Looks for a live node on this machine at the ports after `port`, and returns its admin address.
fn find_other_local_node(port: u16) -> Option<String> {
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
            AdminPortClient::without_secret(address.to_string()).get::<ConfigReport>("/v1/config");
        config.is_ok_and(|config| {
            config
                .options
                .iter()
                .any(|option| option.name == CONFIG_FILE_OPTION && option.values == file)
        })
    })
}

/// The loopback addresses at which local nodes may listen, given that each takes the next free port from `first`
/// on.
fn local_addresses(first: u16) -> impl Iterator<Item = SocketAddr> {
    (first..=first + PORT_ATTEMPTS_MAX).map(|port| (Ipv4Addr::LOCALHOST, port).into())
}

/// Sends a `stats` command to a client port, and returns the value with this name.
fn fetch_statistic(address: &str, command: &str, name: &str) -> Result<Option<String>, CliError> {
    let mut stream = reach::connect(address, STATS_TIMEOUT)?;
    let asked = stream.write_all(format!("{command}\r\n").as_bytes());
    asked.map_err(|error| reach::connection_error(address, &error))?;
    let lines = BufReader::new(stream.take(STATS_BYTES_MAX)).split(b'\n');
    // A closed connection is not an error here, because the port may need TLS or a login.
    let lines = lines.map_while(Result::ok).take_while(|line| line.starts_with(b"STAT "));
    Ok(lines.into_iter().find_map(|line| parse_stat_value(&line, name)))
}

fn parse_stat_value(line: &[u8], name: &str) -> Option<String> {
    let value = str::from_utf8(line).ok()?.strip_prefix(&format!("STAT {name} "))?.trim_end();
    (!value.is_empty()).then(|| value.to_owned())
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
        assert_eq!(find_other_local_node(address.port() - 1), Some(address.to_string()));
        node.join().unwrap();
    }

    #[test]
    fn the_admin_port_is_one_of_the_statistics() {
        assert_eq!(
            parse_stat_value(b"STAT admin 10.0.0.1:12211\r", "admin").unwrap(),
            "10.0.0.1:12211"
        );
        for other in [&b"STAT admin \r"[..], b"STAT 1f:admin 10.0.0.1:1\r", b"END\r", b"\x15\xff"] {
            assert_eq!(parse_stat_value(other, "admin"), None, "{other:?}");
        }
    }
}
