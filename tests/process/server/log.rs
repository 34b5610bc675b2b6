//! What the program logs while it runs, and at which level.

use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::reservation::Ports;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::thread;
use tempfile::NamedTempFile;
use time::OffsetDateTime;

#[test]
#[ignore = "full suite"]
fn dropped_clients_are_logged_at_v() {
    let node = Node::builder().flags("-v -c 2 -o idle_timeout=1").start();
    let mut one = node.connect();
    one.ask("version\r\n", "VERSION ");
    let mut two = node.connect();
    two.ask("version\r\n", "VERSION ");
    let peer = two.local_address();
    let mut three = node.connect();
    three.send("version\r\n");
    let refused = three.local_address();
    assert_eq!(three.rest(), "ERROR Too many open connections\r\n");
    node.wait_for_log(&format!("client tcp:{refused} refused: 2 connections are open"));
    let log = node.wait_for_log(&format!("from tcp:{peer} closed: idle_timeout"));
    assert!(!log.contains("connected from"), "{log}");
}

#[test]
fn connections_are_logged_at_vv() {
    let node = Node::builder().flags("-vv").start();
    let mut client = node.connect();
    let peer = client.local_address();
    client.ask("quit\r\n", "");
    node.wait_for_log(&format!("connected from tcp:{peer}"));
    node.wait_for_log(&format!("from tcp:{peer} closed: normal"));
    let mut client = node.connect();
    let peer = client.local_address();
    client.ask("verbosity 1\r\n", "OK\r\n");
    drop(client);
    let mut wrong = node.connect();
    let last = wrong.local_address();
    wrong.ask(&"x".repeat(3000), "");
    drop(wrong);
    let log = node.wait_for_log(&format!("from tcp:{last} closed: refused"));
    assert!(log.contains(&format!("connected from tcp:{peer}")), "{log}");
    assert!(!log.contains(&format!("connected from tcp:{last}")), "{log}");
}

/// The current time, in the format of the log.
fn now() -> String {
    let now = OffsetDateTime::now_utc();
    let (hour, minute, second, ms) = now.to_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", now.date())
}

#[test]
fn log_lines_have_timestamps_but_the_banner_does_not() {
    let before = now();
    let node = Node::builder().flags("-vv").start();
    drop(node.connect());
    node.wait_for_log("closed: ");
    let log = node.stop();
    let after = now();
    assert!(log.starts_with("ringcached ") && log.contains("\nclients  "), "{log}");
    for what in ["connected from tcp:", "shutting down: finishing open requests"] {
        let line = log.lines().find(|line| line.contains(what)).unwrap();
        let (time, rest) = line.split_once(' ').unwrap();
        assert!(rest.contains(what), "{line}");
        // Timestamps sort as text.
        assert_eq!(time.len(), before.len(), "{line}");
        assert!(*before <= *time && *time <= *after, "{before} {line} {after}");
    }
}

/// Runs a node with `JOURNAL_STREAM` set to what `journal` returns for its stderr. Returns its log.
fn log_with_journal(journal: impl Fn(&File) -> String) -> String {
    let log = NamedTempFile::new().unwrap();
    Node::builder()
        .log_file(log.path())
        .env("JOURNAL_STREAM", journal(log.as_file()))
        .start()
        .stop()
}

#[test]
fn timestamps_are_omitted_under_journald() {
    let here = |file: &File| {
        let file = file.metadata().unwrap();
        format!("{}:{}", file.dev(), file.ino())
    };
    let log = log_with_journal(here);
    assert!(log.contains("\nINFO shutting down: "), "{log}");
    // The variable was inherited from another service, whose log goes elsewhere.
    let log = log_with_journal(|file| format!("{}0", here(file)));
    assert!(log.contains("Z INFO shutting down: "), "{log}");
}

#[test]
fn json_log_lines_are_objects() {
    let log = Node::builder().flags("--log-format json").start().stop();
    let line = log.lines().find(|line| line.contains("shutting down: ")).unwrap();
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    assert_eq!(line["level"], "INFO");
    assert!(line["timestamp"].as_str().unwrap().ends_with('Z'), "{line}");
    assert!(line["message"].as_str().unwrap().starts_with("shutting down: "), "{line}");
}

#[test]
fn rust_log_decides_what_is_logged() {
    let node = Node::builder().flags("-vv").env("RUST_LOG", "warn").start();
    drop(node.connect());
    let log = node.stop();
    assert!(!log.contains("INFO") && !log.contains("TRACE"), "{log}");
}

#[test]
fn clients_that_change_a_node_are_named() {
    let node = Node::builder().flags("-A").start();
    let mut client = node.connect();
    let address = client.local_address();
    client.ask("flush_all\r\nflush_all\r\n", "OK\r\nOK\r\n");
    client.ask("cache_memlimit 64\r\nverbosity 0\r\n", "OK\r\nOK\r\n");
    client.ask("shutdown graceful\r\n", "");
    let (_, log) = node.end();
    for line in [
        "WARN flush_all by ADDRESS: all items are gone",
        "INFO cache_memlimit by ADDRESS: the memory limit is now 64 MiB",
        "INFO verbosity by ADDRESS: the log level is now 0",
        "INFO shutdown by ADDRESS: stopping after the requests in flight",
    ] {
        let line = line.replace("ADDRESS", &address.to_string());
        assert_eq!(log.matches(&line).count(), 1, "{line}: {log}");
    }
    let node = Node::builder().start();
    // `flush_all` of the binary protocol, with a delay of 60 seconds.
    let flush = b"\x80\x08\0\0\x04\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x3c";
    let mut client = node.connect();
    let address = client.local_address();
    client.send(flush);
    node.wait_for_log(&format!("WARN flush_all by {address}: all items expire in 60 s"));
    assert!(node.stop().contains("INFO received SIGTERM"));
}

#[test]
fn eviction_is_logged_once() {
    let node = Node::builder().memory_mb(8).start();
    let mut client = node.connect();
    let value = "v".repeat(100_000);
    for number in 0..200 {
        client.ask(&format!("set {number} 0 0 100000\r\n{value}\r\n"), "STORED\r\n");
    }
    node.wait_for_log("memory is full: the least used items will be evicted from now on");
    let log = node.stop();
    assert_eq!(log.matches("memory is full").count(), 1, "{log}");
}

#[test]
fn watchers_see_how_long_evicted_items_had_left() {
    let node = Node::builder().memory_mb(8).start();
    let mut watcher = node.connect();
    watcher.ask("watch evictions\r\n", "OK\r\n");
    let mut client = node.connect();
    let value = "v".repeat(100_000);
    let mut line = String::new();
    thread::scope(|scope| {
        let reader = scope.spawn(|| line = watcher.line());
        // Evictions are recorded from the moment the node notices a watcher.
        for number in 0.. {
            client.ask(&format!("set {number} 0 100000 100000\r\n{value}\r\n"), "STORED\r\n");
            if reader.is_finished() {
                break;
            }
        }
    });
    let left = line.split_once(" ttl=").unwrap().1.split_once(' ').unwrap().0;
    assert!((99_000..=100_000).contains(&left.parse().unwrap()), "{line}");
}

#[test]
fn watchers_see_connections_open_and_close() {
    let node = Node::builder().threads(2).start();
    let mut watcher = node.connect();
    watcher.ask("watch connevents\r\n", "OK\r\n");
    let mut client = node.connect();
    let port = client.local_address().port();
    client.ask("mn\r\nquit\r\n", "MN\r\n");
    let came = watcher.line();
    let went = watcher.line();
    let who = format!("rip=127.0.0.1 rport={port} transport=tcp");
    assert!(came.contains(&format!("type=conn_new {who} cfd=")), "{came}");
    assert!(went.contains(&format!("type=conn_close {who} reason=normal cfd=")), "{went}");
}

#[test]
fn stats_settings_reflects_the_flags() {
    let node = Node::builder()
        .flags("-o no_maxconns_fast,read_buf_mem_limit=9,ssl_chain_cert=unused.pem")
        .start();
    let settings = node.connect().lines("stats settings\r\n");
    for line in ["maxconns_fast no", "read_buf_mem_limit 9437184", "ssl_enabled no"] {
        assert!(settings.contains(&format!("STAT {line}")), "{line}: {settings:?}");
    }
}

#[test]
fn a_single_node_is_a_cluster_of_one() {
    let node = Node::builder().start();
    let ip = node.address().ip();
    let port = node.address().port();
    let mut client = node.connect();
    let lines = client.lines("config get cluster\r\n");
    let version: u32 = lines[1].parse().unwrap();
    assert!((1..1 << 31).contains(&version));
    let nodes = format!("{version}\n{ip}|{ip}|{port}\n");
    let head = format!("CONFIG cluster 0 {}", nodes.len());
    assert_eq!(lines, [head, version.to_string(), format!("{ip}|{ip}|{port}"), String::new()]);
    client.ask("config set cluster 0 3\r\n", "ERROR\r\n");
}

#[test]
#[ignore = "full suite"]
fn a_blocked_stderr_does_not_prevent_shutdown() {
    let node = Node::builder().flags("-vv").blocked_stderr().start();
    // More lines than the pipe and the queue in front of it hold.
    for _ in 0..3000 {
        node.connect().ask("mn\r\n", "MN\r\n");
    }
    node.signal("HUP");
    node.signal("TERM");
    assert_eq!(node.end().0.code(), Some(0));
}

/// There are no other nodes that could have the data, and there is no data.
#[test]
#[ignore = "full suite"]
fn a_node_without_data_stops_without_a_warning() {
    let folder = Folder::new();
    let unused = Ports::reserve();
    let options = Node::builder()
        .peer_listen("127.0.0.1:0")
        .secret_file(folder.secret_file())
        .join(format!("127.0.0.1:{}", unused.nth(0)));
    let alone = options.clone().flags("--bootstrap").start();
    let waiting = options.spawn();
    waiting.wait_for_log("no node answers");
    for node in [alone, waiting] {
        let log = node.stop();
        assert!(log.contains("INFO there is no data to hand over"), "{log}");
    }
}
