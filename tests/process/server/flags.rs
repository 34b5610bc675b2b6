//! The server's flags: those of memcached, and those that it refuses.

use super::refusal;
use crate::support::folder::Folder;
use crate::support::node::{Node, NodeBuilder};
use std::fs;

#[test]
fn memcached_command_lines_are_accepted() {
    let folder = Folder::new();
    let flags = "-U 0 -l 127.0.0.1 -m 128 -t 2 -c 200 -I 2m -b 64 -B auto -C -vv -f 1.1 -n 64 \
                 -R 40 -D : -F -X -W -A -r -k -L -o modern,idle_timeout=30,hashpower=20 -P";
    let pid_file = folder.join("pid");
    let node = Node::builder().flags(&format!("{flags} {}", pid_file.display())).start();
    let pid: u32 = fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
    assert_eq!(pid, node.pid());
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
    assert!(log.contains("no effect here: -f, -n, -R, -o modern, -o hashpower"), "{log}");
    assert!(log.contains("-k: memory is not locked"), "{log}");
    assert!(!pid_file.exists());
}

/// A node with arguments that may contain spaces.
fn node_with(words: &[&str]) -> NodeBuilder {
    // The last value wins. The containers don't run as root, so they ignore their `-u`.
    Node::builder().args(words).flags("-p 0 -u root")
}

#[test]
fn the_arguments_of_popular_helm_charts_are_accepted() {
    let charts: [(&str, &[&str]); 3] = [
        (
            "loki",
            &["-m 8192", "--extended=modern,track_sizes", "-I 5m", "-c 16384", "-v", "-u 11211"],
        ),
        ("mimir", &["-m 8192", "-o", "modern", "-I 5m", "-c 16384", "-v", "-u 11211"]),
        (
            "bitnami",
            &[
                "-u",
                "memcached",
                "-p",
                "11211",
                "-v",
                "-m",
                "8192",
                "-c",
                "16384",
                "-t",
                "4",
                "-I",
                "5242880",
            ],
        ),
    ];
    for (chart, arguments) in charts {
        let node = node_with(arguments).start();
        let settings = node.connect().lines("stats settings\r\n");
        for setting in ["maxbytes 8589934592", "maxconns 16384", "item_size_max 5242880"] {
            assert!(settings.contains(&format!("STAT {setting}")), "{chart}: {settings:?}");
        }
        assert_eq!(node.stop().contains("ignoring -o track_sizes"), chart == "loki");
    }
}

#[test]
fn surprises_are_reported_without_the_verbose_flag() {
    let arguments = ["-m", "64MB", "stray", "-o", "drop_privileges,modern"];
    let log = node_with(&arguments).env("KUBERNETES_SERVICE_HOST", "x").start().stop();
    for warning in ["`-m 64MB` as 64", "`stray`", "-o drop_privileges", "add -l 0.0.0.0"] {
        let is_about_it = |line: &str| line.starts_with("warning: ") && line.contains(warning);
        assert!(log.lines().any(is_about_it), "{warning}: {log}");
    }
    assert!(!log.contains("modern"), "{log}");
}

#[test]
fn a_value_that_is_too_large_leads_to_the_flag() {
    let node = Node::builder().flags("-I 1k").start();
    let value = "x".repeat(2000);
    let request = format!("set k 0 0 2000\r\n{value}\r\n");
    node.connect().ask(&request, "SERVER_ERROR object too large for cache\r\n");
    let log = node.wait_for_log("a higher -I");
    assert!(log.contains("refused a value of 2000 bytes from 127.0.0.1"), "{log}");
    let (code, stderr) = refusal(&format!("set k {value} --server {}", node.address()));
    assert!(code == 1 && stderr.contains("a higher -I"), "{stderr}");
}

#[test]
fn invalid_flags_are_refused_with_a_reason() {
    let cases = [
        ("-U 11211", "UDP"),
        ("-d", "systemd"),
        ("-e /dev/shm/x", "--warm-file"),
        ("--extended=modern,ext_path=/data/file,ext_wbuf_size=16", "expected PATH:SIZE"),
        ("--extended=ext_path=/data/a:9G,ext_path=/data/b:9G", "a node has one flash file"),
        ("-I 2k -m 0", "-m"),
        ("-I 40m -m 64", "half of the memory"),
        ("-I 512", "from 1k to 1024m"),
        ("-t 0", "-t: must be"),
        ("-c 0", "-c: must be"),
        ("-S", "--auth-file"),
        ("-Z", "--tls-cert"),
        ("-Z --tls-cert /no/such/file", "/no/such/file"),
        ("-Y /no/such/file", "/no/such/file"),
        ("-o nonsense", "-o nonsense: memcached has no such option"),
        ("-B udp", "ascii"),
        ("--warm-file x --peer-listen 127.0.0.1:0", "--node-id"),
        ("--peer-listen off --join 127.0.0.1:1", "--join needs other nodes"),
        ("--advertise 192.0.2.1", "needs --peer-listen"),
        ("--copies 9", "must be from 1 to 4, or hot"),
        ("--replicas 3", "'--copies'"),
        ("--peer-listen 192.0.2.1:0", "secret"),
        ("--admin-listen 192.0.2.1:0", "secret"),
        ("--peer-ca ca.pem --peer-key key.pem", "all three or none"),
        ("--peer-ca /no/such/ca --peer-cert x --peer-key y", "/no/such/ca: "),
        ("--rate-limit 0", "from 1 to 10000000"),
        ("--client-rate-limit 20M", "from 1 to 10000000"),
        ("--memory 64MB", "MB"),
    ];
    for (line, reason) in cases {
        let (code, stderr) = refusal(line);
        assert_eq!(code, 2, "{line}: {stderr}");
        assert!(stderr.starts_with("error: ") && stderr.contains(reason), "{line}: {stderr}");
    }
}

/// systemd retries after any exit code but 2.
#[test]
fn a_name_that_may_resolve_later_is_no_wrong_flag() {
    let (code, stderr) = refusal("-l no.such.host.invalid");
    assert!(code == 1 && stderr.contains("no.such.host.invalid"), "{code}: {stderr}");
}
