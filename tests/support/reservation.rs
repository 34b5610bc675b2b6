//! Shares out ports and networks among the tests on this machine, whichever process they run in.

use ringcached_os::abstract_address;
use rustix::fs::{FlockOperation, flock};
use socket2::{Domain, Socket, Type};
use std::env;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;

/// Well-known services use the ports below.
const PORTS_FROM: u16 = 15_000;

/// The least number of ports to choose from, even if ephemeral ports take up nearly all.
const PORTS_MIN: u16 = 10_000;

/// Enough for the client ports of a cluster, or for all ports of a node with two workers.
const BLOCK_LEN: u16 = 8;

/// A number that no other test gets until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    number: u16,
    _lock: OwnedFd,
}

impl Reservation {
    /// Yields the numbers that are still free for this kind of resource. It starts at a random one,
    /// so that a test is unlikely to meet what the previous one left behind.
    pub(crate) fn available(kind: &str, numbers: Range<u16>) -> impl Iterator<Item = Self> {
        let count = numbers.len();
        let skipped = RandomState::new().hash_one(kind) as usize % count;
        numbers.cycle().skip(skipped).take(count).filter_map(move |number| {
            Some(Self { number, _lock: try_lock(&format!("ringcached-test-{kind}-{number}"))? })
        })
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }
}

/// Takes a lock that the kernel frees however the process ends. An abstract socket leaves no file behind.
fn try_lock(name: &str) -> Option<OwnedFd> {
    if let Ok(address) = abstract_address(name.as_bytes()) {
        return UnixDatagram::bind_addr(&address).ok().map(OwnedFd::from);
    }
    let file = File::create(env::temp_dir().join(name)).ok()?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
    Some(file.into())
}

/// A block of consecutive free ports outside the ephemeral range. An ephemeral port could be taken
/// by an outgoing connection while its node is away, and a client could even connect to itself.
#[derive(Debug)]
pub(crate) struct Ports(Reservation);

impl Ports {
    pub(crate) fn reserve() -> Self {
        // Without this file, the least range is used. It is below the ephemeral ports of macOS.
        let ephemeral =
            fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
        let end: u16 = ephemeral.split_whitespace().next().map_or(0, |port| port.parse().unwrap());
        let blocks = PORTS_FROM / BLOCK_LEN..end.max(PORTS_FROM + PORTS_MIN) / BLOCK_LEN;
        Reservation::available("ports", blocks).map(Self).find(Self::are_free).expect("free ports")
    }

    pub(crate) fn nth(&self, index: usize) -> u16 {
        self.all().nth(index).expect("a port within the block")
    }

    fn all(&self) -> Range<u16> {
        let first = self.0.number() * BLOCK_LEN;
        first..first + BLOCK_LEN
    }

    /// Whether no other program uses them. The probe doesn't listen, because a child process of
    /// another test may hold on to its socket for a moment, which would keep the node out.
    fn are_free(&self) -> bool {
        self.all().all(|port| {
            let probe = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            probe.set_reuse_address(true).unwrap();
            probe.bind(&SocketAddrV4::new(Ipv4Addr::LOCALHOST, port).into()).is_ok()
        })
    }
}
