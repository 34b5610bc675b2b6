//! How a node starts: its banner, its ports and sockets, and its ready file.

use super::refusal;
use crate::support::connection::Connection;
use crate::support::folder::Folder;
use crate::support::node::Node;
use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;

#[test]
fn the_banner_shows_addresses_and_next_steps() {
    let folder = Folder::new();
    let ready_file = folder.join("ready");
    let node = Node::builder().id("00000000000000ff").ready_file(&ready_file).start();
    let address = node.address();
    let id = node.ready()["node_id"].clone();
    assert_eq!(id, "00000000000000ff");
    assert_eq!(node.ready()["pid"], node.pid());
    let peer = node.peer();
    assert!(address.ip().is_loopback());
    let admin = node.ready()["admin"].as_str().unwrap().to_owned();
    let log = node.stop();
    assert!(log.contains(&format!("admin    http://{admin}")), "{log}");
    assert!(log.contains(&format!("others join with --join {peer}")), "{log}");
    assert!(log.starts_with("ringcached "), "{log}");
    assert!(log.contains("00000000000000ff") && log.contains(&address.to_string()), "{log}");
    assert!(log.contains("1 member") && log.contains("| nc 127.0.0.1"), "{log}");
    assert!(!ready_file.exists(), "the ready file is removed at shutdown");
}

/// Otherwise any user of the machine could start another node and so bypass passwords, certificates
/// and file permissions.
#[test]
fn a_node_with_access_control_has_no_peers_without_a_secret() {
    let folder = Folder::new();
    let users = folder.write("users", "ann:secret\n");
    let guards = [
        (format!("-Y {}", users.display()), "a password"),
        (format!("-s {}", folder.join("socket").display()), "permissions"),
    ];
    for (guard, why) in guards {
        let node = Node::builder().flags(&guard).start();
        assert!(node.ready()["peer"].is_null());
        let stderr = node.stop();
        assert!(stderr.contains("peers    none: ") && stderr.contains(why), "{stderr}");
        for flag in ["--peer-listen 127.0.0.1:0", "--join 127.0.0.1:1", "--cluster c"] {
            let (code, stderr) = refusal(&format!("-p 0 {guard} {flag}"));
            assert_eq!(code, 2, "{flag}: {stderr}");
            assert!(stderr.contains(why) && stderr.contains("--secret-file"), "{flag}: {stderr}");
        }
    }
    let node = Node::builder().standalone().start();
    assert!(node.ready()["peer"].is_null() && !node.stop().contains("peers "));
}

/// The node logs how to join the other one, but does not join by itself: people run several caches
/// on one machine.
#[test]
fn a_second_node_is_told_how_to_join_the_first() {
    // If another process has the default peer port, both nodes name that port.
    let one = Node::builder().default_port().start();
    let two = Node::builder().default_port().start();
    assert_ne!(one.ready()["peer"], two.ready()["peer"]);
    two.wait_for_log("peers    not joined: restart with --join 127.0.0.1:7946 ");
    assert_eq!(one.connect().lines("config get cluster\r\n")[2].split(' ').count(), 1);
}

#[test]
fn explicit_port_that_is_taken_is_an_error() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    for line in [format!("-p {port}"), format!("-l 127.0.0.1:{port}")] {
        let (code, stderr) = refusal(&line);
        assert_eq!(code, 1, "{stderr}");
        assert!(stderr.contains(&format!("port {port} of 127.0.0.1 is taken")), "{stderr}");
        assert!(stderr.contains("-p 0"), "{stderr}");
    }
    let (code, stderr) = refusal(&format!("-p 0 --admin-listen 127.0.0.1:{port}"));
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains(&format!("port {port} is taken; choose another one")), "{stderr}");
}

#[test]
fn default_port_moves_on_when_taken() {
    // Another test may hold the default port for a while, so either node may get it, but not both.
    let one = Node::builder().default_port().start();
    let two = Node::builder().default_port().start();
    assert_ne!(one.address(), two.address());
    let moved = if two.address().port() == 11211 { one } else { two };
    moved.connect().ask("get k\r\n", "END\r\n");
    assert!(moved.stop().contains("(port 11211 is taken)"));
}

#[test]
fn listening_on_all_interfaces_logs_a_warning() {
    let log = Node::builder().flags("-l 0.0.0.0").start().stop();
    assert!(log.contains("warning: anyone who can reach 0.0.0.0"), "{log}");
    let log = Node::builder().flags("-l 127.0.0.1").start().stop();
    assert!(!log.contains("warning"), "{log}");
}

#[test]
fn the_port_is_written_to_memcacheds_port_file() {
    let folder = Folder::new();
    let file = folder.join("ports");
    let node = Node::builder()
        .flags("-p -1 -l 127.0.0.1 --admin-listen off")
        .env("MEMCACHED_PORT_FILENAME", &file)
        .start();
    let written = fs::read_to_string(&file).unwrap();
    assert_eq!(written, format!("TCP INET: {}\n", node.address().port()));
}

#[test]
fn a_unix_socket_replaces_tcp() {
    let folder = Folder::new();
    let socket = folder.join("socket");
    let node =
        Node::builder().default_port().flags(&format!("-s {} -a 600", socket.display())).start();
    assert!(node.ready()["client"].is_null());
    let client = Connection::over(UnixStream::connect(&socket).unwrap());
    assert_eq!(client.finish("get k\r\n").unwrap(), "END\r\n");
}

/// A killed node leaves its ready file behind, which must not be mistaken for that of the next
/// node. A running node keeps its own.
#[test]
#[ignore = "full suite"]
fn a_stale_ready_file_is_removed_at_startup() {
    let folder = Folder::new();
    let left = folder.join("ready");
    let dead = Node::builder().ready_file(&left).start();
    let pid = dead.pid();
    let next = Node::builder()
        .flags("--listen 127.0.0.1")
        .peer_listen("127.0.0.1:0")
        .join("127.0.0.1:1")
        .ready_file(&left);
    let joins = next.spawn();
    joins.wait_for_log("127.0.0.1:1");
    assert!(left.exists(), "the ready file stays while process {pid} runs");
    drop(joins);
    drop(dead);
    let joins = next.spawn();
    joins.wait_for_log("127.0.0.1:1");
    assert!(!left.exists());
}
