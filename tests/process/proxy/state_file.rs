//! Pending removals outlast the proxy's process.

use super::activation::activated;
use super::outage::{end_outage, store_and_stop};
use super::{STORED, assert_fails, get, hit, keys, set, store_all};
use crate::support::cluster::Cluster;
use crate::support::connection::Connection;
use crate::support::node::Node;
use crate::support::proxy::{Proxy, ProxyBuilder};
use crate::support::wait::wait_until;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

/// A node with a warm file, and a proxy as the package runs it.
struct Packaged {
    cluster: Cluster,
    builder: ProxyBuilder,
    address: SocketAddr,
    file: PathBuf,
}

fn packaged() -> Packaged {
    let cluster = Cluster::builder().nodes(1).warm_file().start();
    let file = cluster.folder().join("state");
    let (builder, address) = activated(&cluster);
    let builder = builder.flags(&format!("--state-file {}", file.display()));
    Packaged { cluster, builder, address, file }
}

/// Starts a process that does not wait for the nodes, because an application is waiting for it.
fn restart(builder: &ProxyBuilder, address: SocketAddr) -> Proxy {
    let _waiting = Connection::open(address);
    builder.start()
}

/// Kills the proxy five times, while four clients open a connection for each request, as Django does. A refused
/// connection panics. `exchange` returns whether it has got a reply.
fn crash_under_load(
    packaged: &Packaged,
    mut proxy: Proxy,
    exchange: impl Fn(Connection, usize) -> bool + Sync,
) -> Proxy {
    const CLIENTS: usize = 4;
    const CRASHES: usize = 5;
    let [sent, answered] = [0, 0].map(AtomicUsize::new);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let client = || {
            while !is_over.load(Relaxed) {
                let has_reply =
                    exchange(Connection::open(packaged.address), sent.fetch_add(1, Relaxed));
                answered.fetch_add(has_reply.into(), Relaxed);
            }
        };
        let _clients = [(); CLIENTS].map(|()| scope.spawn(client));
        let _end = SetOnDrop(&is_over);
        for _ in 0..CRASHES {
            let before = answered.load(Relaxed);
            wait_until("the clients are served", || answered.load(Relaxed) > before + 20);
            drop(proxy);
            proxy = restart(&packaged.builder, packaged.address);
        }
        let lost = sent.load(Relaxed) - answered.load(Relaxed).min(sent.load(Relaxed));
        assert!(lost <= (CRASHES + 2) * CLIENTS, "{lost} requests got no reply");
        proxy
    })
}

/// Ends the clients even if the test panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn a_healthy_proxy_writes_nothing_and_refuses_nobody_when_it_crashes() {
    let packaged = packaged();
    let proxy = packaged.builder.start();
    store_all(&mut proxy.connect(), &keys(100), "v");
    assert!(!packaged.file.exists());
    crash_under_load(&packaged, proxy, |mut client, _| {
        client.request(&get("key-1")).inspect(|reply| assert_eq!(reply, &hit("key-1", "v"))).is_ok()
    });
    assert!(!packaged.file.exists());
}

#[test]
fn no_removal_is_lost_whose_error_an_application_has_seen() {
    let mut packaged = packaged();
    let proxy = packaged.builder.start();
    let keys = keys(2000);
    store_and_stop(&mut packaged.cluster, &proxy, &[&keys[..], &["kept".to_owned()]].concat());
    let failed = Mutex::new(Vec::new());
    let proxy = crash_under_load(&packaged, proxy, |mut client, number| {
        let key = &*keys[number % keys.len()];
        let reply = client.request(&format!("delete {key}\r\n"));
        reply.inspect(|_| failed.lock().unwrap().push(key)).is_ok()
    });
    end_outage(&mut packaged.cluster, &proxy, &failed.into_inner().unwrap().join(" "), "kept");
    wait_until("the file is gone", || !packaged.file.exists());
}

#[test]
fn removals_and_flushes_survive_an_upgrade_a_crash_and_a_stop() {
    let Packaged { mut cluster, builder, address, .. } = packaged();
    let mut proxy = builder.start();
    store_and_stop(&mut cluster, &proxy, &["before", "after", "a:flushed", "kept"]);
    assert_fails(&mut proxy.connect(), "delete before\r\n");
    assert_fails(&mut proxy.connect(), "flush_prefix a:\r\n");
    proxy.upgrade();
    assert_fails(&mut proxy.connect(), &set("after", "new"));

    drop(proxy);
    wait_until("the successor has ended", || is_unlocked(&cluster));
    let mut proxy = restart(&builder, address);
    proxy.signal("TERM");
    assert_eq!(proxy.end().code(), Some(0));
    proxy.wait_for_log("stopping with 3 failed sets, deletes or flushes in the state file");

    end_outage(&mut cluster, &restart(&builder, address), "before after a:flushed", "kept");
}

fn is_unlocked(cluster: &Cluster) -> bool {
    fs::File::open(cluster.folder().join("state.lock")).unwrap().try_lock().is_ok()
}

#[test]
fn the_removals_of_one_cluster_are_not_applied_to_another() {
    let Packaged { mut cluster, builder, file, .. } = packaged();
    let proxy = builder.start();
    let other = Cluster::builder().nodes(1).flags("--cluster other").start();
    store_all(&mut other[0].connect(), &["k", "a:k"], "other");
    store_and_stop(&mut cluster, &proxy, &["k"]);
    assert_fails(&mut proxy.connect(), "delete k\r\n");
    assert_fails(&mut proxy.connect(), "flush_prefix a:\r\n");
    drop(proxy);

    let flag = format!("--state-file {}", file.display());
    let proxy = Proxy::builder(other[0].address()).flags(&flag).start();
    proxy.wait_for_removals();
    for key in ["k", "a:k"] {
        proxy.connect().ask(&get(key), &hit(key, "other"));
    }
}

#[test]
fn two_proxies_cannot_share_a_file() {
    let node = Node::builder().threads(1).start();
    let flag = format!("--state-file {}", node.folder().join("state").display());
    let builder = Proxy::builder(node.address()).flags(&flag);
    let mut proxy = builder.start();
    proxy.upgrade();
    builder.assert_fails(1, "another proxy is using it");
    proxy.connect().ask(&set("k", "v"), STORED);
}

#[test]
fn the_proxy_goes_on_if_it_cannot_write_the_file() {
    let Packaged { mut cluster, builder, .. } = packaged();
    let proxy = builder.start();
    store_and_stop(&mut cluster, &proxy, &["k", "kept"]);
    // Permissions would not stop root.
    fs::create_dir(cluster.folder().join("state.new")).unwrap();
    assert_fails(&mut proxy.connect(), "delete k\r\n");
    proxy.wait_for_log("cannot write the state file");
    assert!(proxy.count("state_file_errors") > 0);
    fs::remove_dir(cluster.folder().join("state.new")).unwrap();
    proxy.wait_for_log("is up to date again");
    end_outage(&mut cluster, &proxy, "k", "kept");
}
