//! The admin port, as curl and other machines reach it.

use crate::support::certificates::self_signed;
use crate::support::folder::Folder;
use crate::support::http::{address, ask, bearer, raw, token_of_file, token_of_name};
use crate::support::node::Node;
use crate::support::program::{assert_prints, program_path};
use crate::tools::require;
use serde_json::Value;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::{env, fs};

/// Runs the command from the docs with this machine's program, file and port.
#[test]
fn a_node_is_drained_as_the_docs_say_with_curl() {
    require("curl");
    let folder = Folder::new();
    let file = folder.secret_file();
    let node = Node::builder().secret_file(&file).start();
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operations.md");
    let page = fs::read_to_string(page).unwrap();
    let mut lines =
        page.lines().filter(|line| line.contains("admin-token") && line.contains(" | curl "));
    let line = lines.next().expect("the docs show it");
    assert!(line.contains("127.0.0.1:12211"), "{line}");
    let config = folder.write("config", format!("secret-file = '{}'", file.display()));
    let line = line.replace("127.0.0.1:12211", &address(&node).to_string());
    let programs = program_path().with_file_name("");
    let paths = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
    let output = Command::new("sh")
        .arg("-c")
        .arg(&line)
        .env("PATH", paths)
        .env("RINGCACHED_CONFIG", config)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let answer = text(output.stdout);
    let log = text(output.stderr);
    assert!(output.status.success(), "{line}: {log}");
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!(answer["node_id"], node.ready()["node_id"]);
    let (status, log) = node.end();
    assert_eq!(status.code(), Some(0), "{log}");
    assert!(log.contains("drain requested by an operator at 127.0.0.1"), "{log}");
}

/// The address from which this machine reaches others, if it has one.
fn own_address() -> Option<SocketAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    socket.local_addr().ok().filter(|address| !address.ip().is_loopback())
}

/// Probes of an orchestrator, load balancers and Prometheus come from other machines and have no token.
#[test]
fn remote_requests_need_the_token_except_for_probes() {
    let folder = Folder::new();
    let own = own_address().expect("this test needs a non-loopback address and a default route");
    let file = folder.secret_file();
    let node = Node::builder().secret_file(&file).flags("--admin-listen 0.0.0.0:0").start();
    let port = address(&node).port();
    let token = bearer(&token_of_file(&file));
    let outside = SocketAddr::new(own.ip(), port);
    let open = ["/livez", "/readyz", "/safe-to-stop", "/metrics"];
    for (path, host) in open.iter().flat_map(|path| [(path, "cache-0.cache"), (path, "10.0.0.1")]) {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n");
        for address in [outside, address(&node)] {
            let reply = raw(address, request.as_bytes());
            assert!(reply.starts_with("HTTP/1.1 200 "), "{path} of {host} at {address}: {reply}");
        }
        assert_eq!(ask(outside, "POST", path, "").status, 401, "{path}");
    }
    for path in ["/v1/cluster", "/v1/keys/k", "/v1/events", "/no/such/thing"] {
        assert_eq!(ask(outside, "GET", path, "").status, 401, "{path}");
        let by_name = bearer(&token_of_name("ringcached"));
        assert_eq!(ask(outside, "GET", path, &by_name).status, 401, "{path}");
    }
    let response = ask(outside, "GET", "/v1/cluster", &token);
    assert_eq!((response.status, &response.body["cluster"]), (200, &"ringcached".into()));
    // Other nodes are told an address that works for them: that of the peer port.
    assert_eq!(response.body["members"][0]["admin"], format!("127.0.0.1:{port}"));
    assert_eq!(ask(SocketAddr::from(([127, 0, 0, 1], port)), "GET", "/livez", "").status, 200);
}

#[test]
fn with_a_certificate_other_machines_get_only_probes_by_plain_http() {
    let folder = Folder::new();
    let own = own_address().expect("this test needs a non-loopback address and a default route");
    let file = folder.secret_file();
    let (cert, key) = self_signed(&folder, "node", &own.ip().to_string());
    let secret = format!("--secret-file {}", file.display());
    let tls = format!("--admin-tls-cert {cert} --admin-tls-key {key}");
    let node = Node::builder().flags(&format!("--admin-listen 0.0.0.0:0 {secret} {tls}")).start();
    let outside = SocketAddr::new(own.ip(), address(&node).port());
    assert_eq!(ask(outside, "GET", "/readyz", "").status, 200);
    for path in ["/", "/v1/cluster"] {
        assert_eq!(ask(outside, "GET", path, &bearer(&token_of_file(&file))).status, 403, "{path}");
    }
    let status = format!("status --server {outside}");
    assert_prints(&format!("{status} {secret}"), 1, "needs HTTPS");
    assert_prints(&format!("{status} --admin-ca {cert}"), 1, "secret is missing");
    assert_prints(&format!("{status} --admin-ca {cert} {secret}"), 0, "HEALTHY");
}
