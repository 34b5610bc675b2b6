//! Who may use the admin port: read-only tokens, TLS and client certificates, and the log of changes.

use crate::support::certificates::self_signed;
use crate::support::folder::Folder;
use crate::support::http::{address, ask, bearer, get, token_of_file};
use crate::support::node::Node;
use crate::support::program::{assert_prints, program};

#[test]
fn the_read_only_token_reads_everything_and_changes_nothing() {
    let folder = Folder::new();
    let file = folder.secret_file();
    // With users, even local programs need a token to see keys.
    let users = folder.write("users", "ann:word\n");
    let secret = format!("--secret-file {}", file.display());
    let node = Node::builder().auth_file(&users).flags(&secret).start();
    let token = assert_prints(&format!("secret admin-token --read-only {secret}"), 0, "");
    let token = format!("Authorization: Bearer {}\r\n", token.trim_end());
    assert_eq!(get(&node, "/v1/keys/k").status, 401);
    assert_eq!(ask(address(&node), "GET", "/v1/keys/k", &token).status, 200);
    let description = get(&node, "/v1/openapi.json").body;
    let paths = description["paths"].as_object().unwrap();
    let changes: Vec<&String> =
        paths.keys().filter(|&path| paths[path]["post"].is_object()).collect();
    assert!(changes.len() >= 5, "{changes:?}");
    for path in changes {
        let reply = ask(address(&node), "POST", &path.replace(['{', '}'], ""), &token);
        assert_eq!((reply.status, &reply.body["error"]), (403, &"this token is read-only".into()));
    }
    let full = bearer(&token_of_file(&file));
    assert_eq!(ask(address(&node), "POST", "/v1/reload", &full).status, 200);
}

#[test]
fn a_change_is_logged_with_the_name_of_the_user() {
    let node = Node::builder().start();
    let mut reload = program(&format!("reload --server {}", address(&node)));
    assert!(reload.env("USER", "root").env("SUDO_USER", "ann").output().unwrap().status.success());
    node.wait_for_log(r#"reload by an operator at 127.0.0.1 (user "ann")"#);
}

#[test]
fn commands_use_https_and_the_certificate_can_be_renewed() {
    let folder = Folder::new();
    let (cert, key) = self_signed(&folder, "node", "127.0.0.1");
    let node =
        Node::builder().flags(&format!("--admin-tls-cert {cert} --admin-tls-key {key}")).start();
    let admin = format!("--server {}", address(&node));
    assert_prints(&format!("status {admin} --admin-ca {cert}"), 0, "HEALTHY");
    // Probes and commands on this machine need no certificates.
    assert_eq!(get(&node, "/readyz").status, 200);

    self_signed(&folder, "node", "127.0.0.1");
    assert_prints(&format!("status {admin} --admin-ca {cert}"), 1, "--admin-ca has to match");
    assert_prints(&format!("reload {admin}"), 0, "the admin port will use the new certificates");
    assert_prints(&format!("status {admin} --admin-ca {cert}"), 0, "HEALTHY");

    let plain = Node::builder().start();
    let line = format!("status --server {} --admin-ca {cert}", address(&plain));
    assert_prints(&line, 1, "--admin-tls-cert");
}

#[test]
fn changes_can_require_a_client_certificate_whose_name_is_logged() {
    let folder = Folder::new();
    let (cert, key) = self_signed(&folder, "node", "127.0.0.1");
    let (anns, anns_key) = self_signed(&folder, "ann", "ann");
    let (eves, eves_key) = self_signed(&folder, "eve", "eve");
    let flags = format!("--admin-tls-cert {cert} --admin-tls-key {key} --admin-tls-ca {anns}");
    let node = Node::builder().flags(&flags).start();
    let plain = format!("--server {}", address(&node));
    let https = format!("{plain} --admin-ca {cert}");
    for access in [&plain, &https] {
        assert_prints(&format!("status {access}"), 0, "HEALTHY");
        assert_prints(&format!("reload {access}"), 1, "changes need a client certificate");
    }
    let reload = |cert, key| format!("reload {https} --admin-cert {cert} --admin-key {key}");
    assert_prints(&reload(eves, eves_key), 1, "error: ");
    assert_prints(&reload(anns, anns_key), 0, "");
    let log = node.wait_for_log(r#"reload by an operator at 127.0.0.1 (certificate "ann")"#);
    assert_eq!(log.matches("reload by").count(), 1, "{log}");
}
