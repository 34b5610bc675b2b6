//! A service manager holds the proxy's sockets, as systemd does.

use super::{MISS, STORED, get, hit, set, store_all};
use crate::support::cluster::Cluster;
use crate::support::connection::Connection;
use crate::support::proxy::{Proxy, ProxyBuilder};
use crate::support::wait::wait_until;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

/// A proxy for the cluster's first node, and the address that stays open for as long as the builder exists.
pub(super) fn activated(cluster: &Cluster) -> (ProxyBuilder, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (Proxy::builder(cluster[0].address()).activated(&listener), listener.local_addr().unwrap())
}

#[track_caller]
fn assert_serves_at(path: &Path) {
    let mut client = UnixStream::connect(path).unwrap();
    client.write_all(b"mn\r\n").unwrap();
    let mut reply = [0; 4];
    client.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"MN\r\n");
}

#[test]
fn a_connection_that_arrives_after_a_crash_is_served_by_the_next_process() {
    let cluster = Cluster::builder().nodes(1).start();
    let (builder, address) = activated(&cluster);
    let crashed = builder.start();
    assert_eq!(crashed.address(), address);
    crashed.connect().ask(&set("k", "v"), STORED);
    drop(crashed);
    let mut client = Connection::open(address);
    client.send(set("other", "v") + &get("k"));
    let _proxy = builder.start();
    client.ask("", &[STORED, &hit("k", "v")].concat());
}

/// The client may have written a newer value on another connection since.
#[test]
fn a_set_whose_client_has_stopped_waiting_for_the_start_becomes_a_removal() {
    let cluster = Cluster::builder().nodes(1).start();
    let (builder, address) = activated(&cluster);
    Connection::open(address).send(set("k", "older"));
    store_all(&mut cluster[0].connect(), &["k"], "newer");
    let _proxy = builder.start();
    wait_until("the key is removed", || cluster[0].connect().request(&get("k")).unwrap() == MISS);
}

#[test]
fn the_start_does_not_wait_for_nodes_while_an_application_waits() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let (builder, address) = activated(&cluster);
    drop(cluster.pop());
    let mut client = Connection::open(address);
    let proxy = builder.start();
    client.ask(&get("k"), MISS);
    proxy.wait_for_log("is listening");
    assert!(!proxy.stderr().contains("no node answers at"), "{}", proxy.stderr());
}

#[test]
fn the_sockets_survive_both_kinds_of_upgrade_and_a_stop() {
    let cluster = Cluster::builder().nodes(1).start();
    let path = cluster.folder().join("socket");
    let upgrades = format!("--upgrade-socket {}", cluster.folder().join("upgrade").display());
    let (builder, address) = activated(&cluster);
    let builder = builder.activated(&UnixListener::bind(&path).unwrap()).flags(&upgrades);
    let mut proxy = builder.start();
    let mut client = proxy.connect();
    client.ask(&set("k", "v"), STORED);

    proxy.upgrade();
    let mut last = Proxy::builder(cluster[0].address()).without_address().flags(&upgrades).start();
    assert_eq!([proxy.address(), last.address()], [address; 2]);
    client.ask(&get("k"), &hit("k", "v"));
    assert_serves_at(&path);

    last.signal("TERM");
    assert_eq!(last.end().code(), Some(0));
    let _restarted = builder.start();
    assert_serves_at(&path);
}

#[test]
fn sockets_that_cannot_work_are_refused() {
    let builder = || Proxy::builder("127.0.0.1:1");
    let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
    builder().activated(&datagrams).assert_fails(2, "use ListenStream=");
    let (connection, _other_end) = UnixStream::pair().unwrap();
    builder().activated(&connection).assert_fails(2, "use Accept=no");
}

/// Many clients would wait forever.
#[test]
#[ignore = "full suite"]
fn a_proxy_that_cannot_start_closes_the_waiting_connections() {
    for (address, flags, advice) in [
        ("127.0.0.1:0", "-s socket", "remove -p, -l and -s"),
        ("127.0.0.1:0", "--dedline 1s", "--deadline"),
        ("0.0.0.0:0", "", "--allow-anyone"),
    ] {
        let listener = TcpListener::bind(address).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        Proxy::builder("127.0.0.1:1").activated(&listener).flags(flags).assert_fails(2, advice);
        client.set_nonblocking(true).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
    }
}
