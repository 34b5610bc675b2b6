//! How a node stops: on a signal, or on the `shutdown` command.

use crate::support::node::Node;

#[test]
fn sigterm_finishes_open_requests_and_exits() {
    let node = Node::builder().start();
    let mut client = node.connect();
    client.ask("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    let mut idle = node.connect();
    idle.ask("version\r\n", "VERSION ");
    client.send(b"get k\r\n");
    let log = node.stop();
    assert_eq!(client.rest(), "VALUE k 0 1\r\nv\r\nEND\r\n");
    assert!(log.contains("shutting down"), "{log}");
}

#[test]
fn shutdown_needs_to_be_allowed() {
    let node = Node::builder().start();
    node.connect().ask("shutdown\r\n", "SERVER_ERROR: shutdown not enabled\r\n");
    for command in ["shutdown\r\n", "shutdown graceful\r\n"] {
        let node = Node::builder().flags("-A").start();
        node.connect().send(command);
        assert_eq!(node.end().0.code(), Some(0));
    }
}
