//! Ports and sockets that are limited to key prefixes.

use crate::support::node::{Node, assert_prints, path, stable_port, wait_until};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

fn replies(mut stream: impl Read + Write, requests: &str) -> String {
    stream.write_all(format!("{requests}quit\r\n").as_bytes()).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    replies
}

#[test]
fn a_listener_keeps_its_clients_to_their_prefixes_with_users_and_without() {
    let users = path("prefix-users");
    fs::write(&users, "root:secret\n").unwrap();
    for flags in [String::new(), format!("-Y {}", users.display())] {
        let port = stable_port();
        let socket = path("prefix.sock");
        let config = path("prefix.toml");
        fs::write(&config, format!("prefix-listen = ['{port}=a:', '{}=b:']", socket.display()))
            .unwrap();
        let node =
            Node::start("prefix-listeners", &format!("--config {} {flags}", config.display()));
        let connect = || TcpStream::connect(("127.0.0.1", port)).unwrap();
        let log_in = "set auth 0 0 11\r\nroot secret\r\n";
        let mut main = node.connect();
        main.ask(log_in, "STORED\r\n");
        main.ask("ms b:1 0\r\n\r\nms c:1 0\r\n\r\n", "HD\r\nHD\r\n");

        for request in [log_in, "get a:1 b:1\r\n", "flush_prefix b:\r\n", "stats cachedump 1 0\r\n"]
        {
            assert!(replies(connect(), request).contains("permission denied"), "{request}");
        }
        let mut binary = connect();
        let mut header = [0; 24];
        (header[0], header[3], header[11]) = (0x80, 3, 3);
        binary.write_all(&[&header[..], b"b:1"].concat()).unwrap();
        binary.read_exact(&mut header).unwrap();
        assert_eq!(header[7], 0x20, "a binary get is denied too");

        assert_eq!(
            replies(connect(), "stats ring\r\nconfig get cluster\r\n"),
            "ERROR\r\nERROR\r\n"
        );
        assert_prints(&format!("set a:1 x --server 127.0.0.1:{port}"), 0, "");
        assert_prints(&format!("set b:1 x --server 127.0.0.1:{port}"), 1, "permission denied");

        assert_eq!(replies(connect(), "mg a:1\r\nflush_all\r\n"), "HD\r\nOK\r\n");
        main.ask("mg a:1\r\nmg b:1\r\n", "EN\r\nHD\r\n");
        assert_eq!(replies(UnixStream::connect(&socket).unwrap(), "flush_all 2\r\n"), "OK\r\n");
        wait_until("the delay is over", || main.lines("get b:1\r\n").is_empty());
        main.ask("mg c:1\r\n", "HD\r\n");
        assert!(node.stop().contains(&format!(":{port} for the keys that begin with `a:`")));
    }
}
