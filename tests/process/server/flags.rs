//! The server's flags: those of memcached, and those that it refuses.

use super::refusal;
use crate::support::node::{Node, path};
use std::fs;

#[test]
fn memcached_command_lines_are_accepted() {
    let flags = "-U 0 -l 127.0.0.1 -m 128 -t 2 -c 200 -I 2m -b 64 -B auto -C -vv -f 1.1 -n 64 \
                 -R 40 -D : -F -X -W -A -r -k -L -o modern,idle_timeout=30,hashpower=20 -P";
    let pid_file = path("script.pid");
    let node = Node::start("script", &format!("{flags} {}", pid_file.display()));
    let pid: u32 = fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
    assert_eq!(pid, node.child.id());
    let settings = node.connect().lines("stats settings\r\n");
    for line in [
        "STAT maxbytes 134217728",
        "STAT maxconns 200",
        "STAT item_size_max 2097152",
        "STAT num_threads 2",
        "STAT idle_timeout 30",
    ] {
        assert!(settings.iter().any(|setting| setting == line), "{line}: {settings:?}");
    }
    node.connect().ask("flush_all\r\n", "CLIENT_ERROR flush_all not allowed\r\n");
    let log = node.stop();
    assert!(log.contains("ignored: -f, -n, -R, -o modern, -o hashpower"), "{log}");
    assert!(log.contains("-k: memory is not locked"), "{log}");
    assert!(!pid_file.exists());
}

#[test]
fn invalid_flags_are_refused_with_a_reason() {
    let cases = [
        ("-U 11211", "UDP"),
        ("-d", "systemd"),
        ("-e /dev/shm/x", "memory only"),
        ("-I 2k -m 0", "-m"),
        ("-I 40m -m 64", "half of the memory"),
        ("-I 512", "from 1k to 1024m"),
        ("-t 0", "threads"),
        ("-c 0", "connection"),
        ("-S", "--auth-file"),
        ("-Z", "--tls-cert"),
        ("-Z --tls-cert /no/such/file", "/no/such/file"),
        ("-Y /no/such/file", "/no/such/file"),
        ("-o nonsense", "illegal suboption `nonsense`"),
        ("-l no.such.host.invalid", "no.such.host.invalid"),
        ("-B udp", "ascii"),
        ("--warm-file x --peer-listen 127.0.0.1:0", "--node-id"),
        ("--peer-listen off --join 127.0.0.1:1", "--join needs other nodes"),
        ("--advertise 192.0.2.1", "needs --peer-listen"),
        ("--copies 9", "--copies: from 1 to 4"),
        ("--peer-listen 192.0.2.1:0", "secret"),
        ("--admin-listen 192.0.2.1:0", "secret"),
        ("--peer-ca ca.pem --peer-key key.pem", "all three or none"),
        ("--peer-ca /no/such/ca --peer-cert x --peer-key y", "/no/such/ca: "),
        ("--rate-limit 0", "from 1 to 10000000"),
        ("--client-rate-limit 20M", "from 1 to 10000000"),
        ("-m 64MB", "MB"),
    ];
    for (line, reason) in cases {
        let (code, stderr) = refusal(line);
        assert_eq!(code, 2, "{line}: {stderr}");
        assert!(stderr.starts_with("error: ") && stderr.contains(reason), "{line}: {stderr}");
    }
}
