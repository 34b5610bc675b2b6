//! Memory that a node keeps over a restart.

use super::refusal;
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::wait::wait_until;
use std::fs;
use std::net::{TcpListener, UdpSocket};

/// The number before `word` in the log line that contains `line`.
#[track_caller]
fn number_before(log: &str, line: &str, word: &str) -> u64 {
    let line = log.lines().find(|found| found.contains(line)).unwrap_or_else(|| panic!("{log}"));
    let words: Vec<&str> = line.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    let at = words.iter().position(|found| *found == word).unwrap_or_else(|| panic!("{line}"));
    words[at - 1].parse().unwrap()
}

#[test]
fn items_outlive_a_restart() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let node = Node::builder().warm_file(&file).start();
    let mut client = node.connect();
    client.ask("set plain 7 0 5\r\nvalue\r\nset mortal 0 1000 1\r\nm\r\n", "STORED\r\nSTORED\r\n");
    client.ask("ms own 1 E42\r\nx\r\nmd own I T500\r\n", "HD\r\nHD\r\n");
    client.ask("set gone 0 0 1\r\nx\r\ndelete gone\r\n", "STORED\r\nDELETED\r\n");
    client.ask("set dead 0 -1 1\r\nx\r\n", "STORED\r\n");
    let value = "v".repeat(900_000);
    client.ask(&format!("set large 0 0 900000\r\n{value}\r\n"), "STORED\r\n");
    let tokens = client.lines("gets plain mortal large\r\n");
    let log = node.stop();
    assert_eq!(number_before(&log, "written", "items"), 4, "{log}");
    assert_eq!(number_before(&log, "written", "bytes"), fs::metadata(&file).unwrap().len());
    let node = Node::builder().warm_file(&file).start();
    assert!(!file.exists(), "it is not read twice");
    let log = node.wait_for_log("clients");
    assert_eq!(
        (number_before(&log, "read", "items"), number_before(&log, "read", "expired")),
        (4, 0)
    );
    let mut client = node.connect();
    assert_eq!(client.lines("gets plain mortal large\r\n"), tokens, "flags, values and tokens");
    client.ask("get gone dead\r\n", "END\r\n");
    // The first reader has to refresh the item, as before the restart.
    client.ask("mg own v s\r\n", "VA 1 s1 X W\r\nx\r\n");
    let left = client.lines("mg mortal t\r\nmn\r\nget no\r\n");
    let left: u64 = left[0].strip_prefix("HD t").unwrap().parse().unwrap();
    assert!((900..=1000).contains(&left), "{left}");
    let token = tokens[0].split(' ').nth(4).unwrap();
    client.ask(&format!("cas plain 0 0 1 {token}\r\nx\r\n"), "STORED\r\n");
    client.ask(&format!("cas plain 0 0 1 {token}\r\ny\r\n"), "EXISTS\r\n");
    // The next restart keeps the current values.
    drop(node.stop());
    let node = Node::builder().warm_file(&file).start();
    node.connect().ask("get plain\r\n", "VALUE plain 0 1\r\nx\r\nEND\r\n");
}

#[test]
fn items_deleted_after_loading_stay_deleted() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let node = Node::builder().warm_file(&file).start();
    node.connect().ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    node.stop();
    let node = Node::builder().warm_file(&file).start();
    node.connect().ask("delete k\r\n", "DELETED\r\n");
    drop(node);
    assert!(!file.exists());
    let node = Node::builder().warm_file(&file).start();
    node.connect().ask("get k\r\n", "END\r\n");
    node.wait_for_log("does not exist: the node starts empty");
}

#[test]
fn a_damaged_file_is_refused_with_a_reason() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let node = Node::builder().warm_file(&file).start();
    node.connect().ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    node.stop();
    let whole = fs::read(&file).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() / 2 + 20] ^= 4;
    for (bytes, reason) in [
        (&changed[..], "it is damaged"),
        (&[0; 4096], "it is damaged"),
        (&whole[..70], "it is truncated"),
    ] {
        fs::write(&file, bytes).unwrap();
        let node = Node::builder().warm_file(&file).start();
        let log = node.wait_for_log(&format!("warm file {} refused: {reason}", file.display()));
        assert!(log.contains("the node starts empty"), "{log}");
        node.connect().ask("get k\r\n", "END\r\n");
        assert!(!file.exists() && file.with_extension("warm.refused").exists());
        drop(node);
    }
    fs::write(&file, "notes").unwrap();
    let (status, log) = Node::builder().warm_file(&file).spawn().end();
    assert!(status.code() == Some(1) && log.contains("it is not a warm file"), "{status}: {log}");
    assert_eq!(fs::read(&file).unwrap(), b"notes");
}

#[test]
#[ignore = "full suite"]
fn a_file_of_another_node_is_refused() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let refused = |flags: &str, reason: &str| {
        let node = Node::builder().warm_file(&file).flags(flags).start();
        node.wait_for_log(reason);
        node.connect().ask("get k\r\nset k 0 0 1\r\nv\r\n", "END\r\nSTORED\r\n");
        node.stop();
        assert!(file.exists());
    };
    let cluster = "--peer-listen 127.0.0.1:0";
    refused("--node-id a", "does not exist");
    refused("--node-id b", "it belongs to a node with a different --node-id");
    let begins_cluster = Node::builder().warm_file(&file).id("b").flags(cluster).start();
    begins_cluster.connect().ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
    begins_cluster.stop();
    refused(&format!("--node-id b {cluster} --cluster x"), "it belongs to another cluster");
    let node =
        Node::builder().warm_file(&file).id("b").flags(&format!("{cluster} --cluster x")).start();
    node.connect().ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
}

#[test]
fn two_nodes_do_not_share_a_file() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let _node = Node::builder().warm_file(&file).start();
    let (code, stderr) = refusal(&format!("-p 0 --warm-file {}", file.display()));
    assert!(
        code == 1 && stderr.contains("another running node uses this file"),
        "{code}: {stderr}"
    );
    let (code, stderr) = refusal("-p 0 --warm-file /no/such/folder/file");
    assert!(code == 1 && stderr.contains("cannot open /no/such/folder: "), "{code}: {stderr}");
}

/// A port is still taken, as if the previous process had not ended yet. The node logs each
/// conflict, and has its memory back once they are solved.
#[test]
#[ignore = "full suite"]
fn a_failed_start_keeps_the_file() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let alone = format!("--node-id a --warm-file {}", file.display());
    let cluster = format!("{alone} --peer-listen 127.0.0.1:0");
    let taken_tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let tcp = taken_tcp.local_addr().unwrap();
    let udp = taken_udp.local_addr().unwrap();
    let refused = |flags: &str| {
        let client = (format!("{flags} -l 127.0.0.1 -p {}", tcp.port()), "is taken");
        let admin = (format!("{flags} -p 0 --admin-listen {tcp}"), "is taken");
        let nowhere = |flag| (format!("{flags} -p 0 {flag} /no/such/folder/file"), "cannot write");
        vec![client, admin, nowhere("-P"), nowhere("--ready-file")]
    };
    let peer = format!("{alone} -p 0 --peer-listen {udp}");
    let peer = (peer, "needed for links to other nodes, is taken");
    let mut of_cluster = refused(&cluster);
    of_cluster.push(peer);
    for (flags, refusals) in [(&alone, refused(&alone)), (&cluster, of_cluster)] {
        let node = Node::builder().flags(flags).start();
        node.connect().ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
        node.stop_by("INT");
        let bytes = fs::read(&file).unwrap();
        for (flags, why) in refusals {
            let (code, stderr) = refusal(&flags);
            assert!(code == 1 && stderr.contains(why), "{flags}: {code}: {stderr}");
            assert_eq!(fs::read(&file).ok().as_ref(), Some(&bytes), "{flags}");
        }
        let node = Node::builder().flags(flags).start();
        node.wait_for_log("read: 1 items");
        node.connect().ask("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
        drop(node);
        assert!(!file.exists());
    }
}

#[test]
fn an_immediate_shutdown_writes_no_file() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let node = Node::builder().warm_file(&file).flags("-A").start();
    let mut client = node.connect();
    client.ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    client.send(b"shutdown\r\n");
    let (status, log) = node.end();
    assert_eq!(status.code(), Some(0));
    assert!(log.contains("not written: the node was told to stop immediately"), "{log}");
    wait_until("its draft is gone", || !file.with_extension("warm.new").exists());
    assert!(!file.exists());
}

#[test]
fn a_file_that_cannot_be_written_fails_the_stop() {
    let folder = Folder::new();
    let file = folder.join("memory.warm");
    let node = Node::builder().warm_file(&file).start();
    fs::create_dir(&file).unwrap();
    node.signal("TERM");
    let (status, log) = node.end();
    assert_eq!(status.code(), Some(1), "{log}");
    let is_reported = |line: &str| line.contains("ERROR") && line.contains("will start empty");
    assert!(log.lines().any(is_reported), "{log}");
}
