//! Rate limits by client address.

use crate::support::node::Node;

#[test]
fn each_address_has_its_own_limit() {
    let node = Node::start("client-rates", "--client-rate-limit 2");
    let refused = "END\r\nSERVER_ERROR too many requests a second\r\nMN\r\n";
    for from in ["127.0.0.1", "127.0.0.2", "127.0.0.3"] {
        node.connect_from(from).ask("get a b\r\nset c 0 0 1\r\nx\r\nmn\r\n", refused);
    }
    let lines = node.connect_from("127.0.0.4").lines("stats\r\n");
    assert!(lines.iter().any(|line| line == "STAT rate_limited 3"), "{lines:?}");
}
