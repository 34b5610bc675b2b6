//! Client authentication.

use crate::tests::client::{Client, transcript};
use crate::tests::transcripts::binary::{request, status_of};

#[test]
fn unauthenticated_clients_can_only_log_in() {
    transcript(
        &mut Client::of_user("ann", "secret"),
        &[
            ("get a\r\nversion\r\n", &"CLIENT_ERROR unauthenticated\r\n".repeat(2)),
            ("ms a 6\r\nquit\r\n\r\n", "CLIENT_ERROR unauthenticated\r\n"),
            ("set a 0 0 9\r\nann wrong\r\n", "CLIENT_ERROR authentication failure\r\n"),
            ("set a 0 0 3\r\nann\r\n", "CLIENT_ERROR bad authentication token format\r\n"),
            ("set a 0 0 3000\r\n", "CLIENT_ERROR bad authentication token format\r\n"),
            (&format!("{}\r\nget a\r\n", "x".repeat(3000)), "CLIENT_ERROR unauthenticated\r\n"),
            ("set _ _ _ 10\r\nann secret\r\n", "STORED\r\n"),
            ("set a 0 0 1\r\n1\r\nget a\r\n", "STORED\r\nVALUE a 0 1\r\n1\r\nEND\r\n"),
        ],
    );
}

#[test]
fn quit_or_mn_before_login_closes_the_connection() {
    for line in ["mn\r\n", "quit\r\n"] {
        let mut client = Client::of_user("ann", "secret");
        assert_eq!(client.ask(line), "");
        assert!(client.closed);
    }
}

#[test]
fn login_attempts_are_counted() {
    let mut client = Client::of_user("ann", "secret");
    client.ask("set a 0 0 9\r\nann wrong\r\nset a 0 0 10\r\nann secret\r\n");
    let stats = client.ask("stats\r\n");
    assert!(stats.contains("STAT auth_cmds 2\r\nSTAT auth_errors 1\r\n"));
}

#[test]
fn binary_clients_log_in_with_sasl() {
    let mut client = Client::of_user("ann", "secret");
    let answer = client.send(&request(0x20, b"", b"", b""));
    assert!(answer.ends_with(b"PLAIN"));
    let answer = client.send(&request(0x21, b"", b"PLAIN", b"\0ann\0wrong"));
    assert_eq!(status_of(&answer), 0x20);
    let answer = client.send(&request(0x21, b"", b"PLAIN", b"\0ann\0secret"));
    assert_eq!((status_of(&answer), &answer[24..]), (0, &b"Authenticated"[..]));
    assert_eq!(status_of(&client.send(&request(0x0a, b"", b"", b""))), 0);
    let mut anonymous = client.another();
    assert_eq!(status_of(&anonymous.send(&request(0x0a, b"", b"", b""))), 0x20);
    assert!(anonymous.closed);
}

#[test]
fn only_two_binary_requests_succeed_before_a_login() {
    const VERSION: u8 = 0x0b;
    const SASL_LIST: u8 = 0x20;
    let first = Client::of_user("ann", "secret");
    let shapes = [
        (0, "", ""),
        (4, "", ""),
        (0, "k", ""),
        (0, "k", "1"),
        (4, "k", ""),
        (8, "k", "1"),
        (20, "k", ""),
    ];
    for opcode in (0..=u8::MAX).filter(|opcode| ![VERSION, SASL_LIST].contains(opcode)) {
        for (extras, key, value) in shapes {
            let packet = request(opcode, &vec![0; extras], key.as_bytes(), value.as_bytes());
            let status = status_of(&first.another().send(&packet));
            // Invalid, unauthenticated or unknown.
            assert!(matches!(status, 0x04 | 0x20 | 0x81), "{opcode:#x}: {status:#x}");
        }
    }
}

#[test]
fn switching_protocols_does_not_avoid_the_login() {
    let mut text = Client::of_user("ann", "secret");
    let packet = [b"\n", &request(0x1a, b"", b"k", b"1")[..], b"\n"].concat();
    assert_eq!(text.send(&packet), b"CLIENT_ERROR unauthenticated\r\n".repeat(2));
    let mut binary = text.another();
    binary.send(&request(0x20, b"", b"", b""));
    assert_eq!(binary.ask(&"version\r\n".repeat(3)), "");
    assert!(binary.closed);
}
