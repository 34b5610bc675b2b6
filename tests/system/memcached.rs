//! Runs memcached, as the distribution packages it.

use crate::support::folder::Folder;
use crate::support::wait::wait_until;
use crate::tools::require;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A separate memcached; it ends when this value is dropped.
pub(crate) struct Memcached {
    child: Child,
    pub(crate) address: SocketAddr,
    /// The version that it reports.
    pub(crate) version: String,
}

impl Memcached {
    pub(crate) fn start() -> Self {
        require("memcached");
        let stderr = Command::new("memcached").arg("-V").output().unwrap();
        let version = String::from_utf8_lossy(&stderr.stdout).trim().to_owned();
        // memcached chooses a free port and writes it to this file.
        let folder = Folder::new();
        let ports = folder.join("ports");
        let mut command = Command::new("memcached");
        command.args(["-l", "127.0.0.1", "-U", "0", "-t", "1", "-p", "-1"]);
        command.env("MEMCACHED_PORT_FILENAME", &ports);
        // Without these threads: they hold items for a moment, and requests then change such items
        // differently.
        command.args(["-o", "no_lru_maintainer,no_lru_crawler"]);
        // Room for all items: large values must not evict others.
        command.args(["-m", "1024"]);
        if rustix::process::geteuid().is_root() {
            // Another user might not be allowed to write to the folder of the tests.
            command.args(["-u", "root"]);
        }
        let child = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut memcached = Self { child, address, version };
        let port = memcached.port(&ports);
        memcached.address.set_port(port);
        memcached
    }

    /// Waits for the port file, which appears complete.
    fn port(&mut self, ports: &Path) -> u16 {
        wait_until("memcached serves", || {
            assert!(self.child.try_wait().unwrap().is_none(), "memcached ended");
            ports.exists()
        });
        let text = fs::read_to_string(ports).unwrap();
        let port = text.lines().find_map(|line| line.strip_prefix("TCP INET: "));
        port.expect("a TCP port").trim().parse().unwrap()
    }
}

impl Drop for Memcached {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
