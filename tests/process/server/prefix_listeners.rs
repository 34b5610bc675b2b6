//! Ports and sockets that are limited to key prefixes.

use crate::support::connection::{Connection, binary_request};
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::assert_prints;
use crate::support::reservation::Ports;
use crate::support::wait::wait_until;
use std::os::unix::net::UnixStream;

#[test]
#[ignore = "full suite"]
fn a_listener_keeps_its_clients_to_their_prefixes_with_users_and_without() {
    let folder = Folder::new();
    let users = folder.write("users", "root:secret\n");
    for flags in [String::new(), format!("-Y {}", users.display())] {
        let ports = Ports::reserve();
        let port = ports.nth(0);
        let socket = folder.join("socket");
        let config = folder.write(
            "options.toml",
            format!("[namespaces.a]\nprefix = 'a:'\nport = {port}\n[namespaces.b]\nprefix = 'b:'\nport = '{}'", socket.display()),
        );
        let node = Node::builder().config_file(&config).flags(&flags).start();
        let connect = || Connection::open(([127, 0, 0, 1], port).into());
        let log_in = "set auth 0 0 11\r\nroot secret\r\n";
        let mut main = node.connect();
        main.ask(log_in, "STORED\r\n");
        main.ask("ms b:1 0\r\n\r\nms c:1 0\r\n\r\n", "HD\r\nHD\r\n");

        for request in [log_in, "get a:1 b:1\r\n", "flush_prefix b:\r\n", "stats cachedump 1 0\r\n"]
        {
            assert!(connect().finish(request).unwrap().contains("permission denied"), "{request}");
        }
        let get = binary_request(0x00, &[], "b:1", "");
        assert_eq!(connect().binary_status(&get), 0x20, "a binary get is denied too");

        assert_eq!(
            connect().finish("stats ring\r\nconfig get cluster\r\n").unwrap(),
            "ERROR\r\nERROR\r\n"
        );
        assert_prints(&format!("set a:1 x --server 127.0.0.1:{port}"), 0, "");
        assert_prints(&format!("set b:1 x --server 127.0.0.1:{port}"), 1, "permission denied");

        assert_eq!(connect().finish("mg a:1\r\nflush_all\r\n").unwrap(), "HD\r\nOK\r\n");
        main.ask("mg a:1\r\nmg b:1\r\n", "EN\r\nHD\r\n");
        let unix = Connection::over(UnixStream::connect(&socket).unwrap());
        assert_eq!(unix.finish("flush_all 2\r\n").unwrap(), "OK\r\n");
        wait_until("the delay is over", || main.lines("get b:1\r\n").is_empty());
        main.ask("mg c:1\r\n", "HD\r\n");
        assert!(node.stop().contains(&format!(":{port} for the keys that begin with `a:`")));
    }
}
