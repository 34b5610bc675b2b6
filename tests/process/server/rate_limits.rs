//! Rate limits by client address.

use crate::support::node::Node;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2")]
fn each_address_has_its_own_limit_on_linux() {
    let node = Node::builder().flags("--client-rate-limit 2").start();
    let refused = "END\r\nSERVER_ERROR too many requests a second\r\nMN\r\n";
    for from in ["127.0.0.1", "127.0.0.2", "127.0.0.3"] {
        node.connect_from(from).ask("get a b\r\nset c 0 0 1\r\nx\r\nmn\r\n", refused);
    }
    assert_eq!(node.connect_from("127.0.0.4").count("stats", "rate_limited"), 3);
}
