//! The options of a proxy, and what it says about mistakes in them.

use super::{MISS, STORED, get, hit, set};
use crate::support::certificates::self_signed;
use crate::support::cluster::Cluster;
use crate::support::connection::{Connection, binary_request};
use crate::support::folder::Folder;
use crate::support::http;
use crate::support::node::Node;
use crate::support::proxy::Proxy;
use crate::support::reservation::Ports;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

#[track_caller]
fn assert_serves(proxy: &Proxy) {
    let value = "v".repeat(100_000);
    let requests = [&set("small", "v"), &set("large", &value), &get("large"), "flush_all\r\n"];
    let replies = [STORED, STORED, &hit("large", &value), "OK\r\n"];
    proxy.connect().ask(&requests.concat(), &replies.concat());
}

/// The cluster may be down, and the deletes of the application have to be remembered all the same.
#[test]
#[ignore = "full suite"]
fn a_proxy_starts_without_a_node_and_says_what_to_check() {
    let ports = Ports::reserve();
    let server = format!("127.0.0.1:{}", ports.nth(0));
    let proxy = Proxy::builder(&server).start();
    proxy.wait_for_log(&format!("no node answers at {server}"));
    proxy.connect().ask(&get("k"), MISS);

    let _node = Node::builder().standalone().threads(1).port(ports.nth(0)).start();
    proxy.wait_until_using(1);
    assert_serves(&proxy);
}

#[test]
fn one_of_several_servers_is_enough() {
    let cluster = Cluster::builder().nodes(2).start();
    let ports = Ports::reserve();
    let servers = format!("127.0.0.1:{},localhost:{}", ports.nth(0), cluster[1].address().port());
    let proxy = Proxy::builder(servers).start();
    proxy.wait_until_using(2);
    assert_serves(&proxy);
}

#[test]
fn a_misconfigured_node_does_not_capture_a_starting_proxy() {
    let cluster = Cluster::builder().nodes(2).start();
    let stray = Cluster::builder().nodes(1).flags("--cluster typo").start();
    let servers = format!("{},{}", stray[0].address(), cluster[0].address());
    let proxy = Proxy::builder(servers).flags("--deadline 10s").start();
    assert_serves(&proxy);
    proxy.wait_for_log(&format!("{}: it belongs to another cluster", stray[0].address()));
    assert_eq!(stray[0].count("stats", "cmd_set"), 0);
}

#[test]
fn an_address_that_is_no_node_is_named() {
    let cluster = Cluster::builder().nodes(1).start();
    let proxy = Proxy::of(&cluster);
    Proxy::builder(proxy.address()).assert_fails(1, "is a memcached or another proxy");
    Proxy::builder(http::address(&cluster[0])).assert_fails(1, "a node's port for clients");
    Proxy::builder("http://cache").assert_fails(2, "expected HOST:PORT");
}

#[test]
fn a_port_that_is_taken_is_named() {
    let cluster = Cluster::builder().nodes(1).start();
    let taken = format!("-p {}", cluster[0].address().port());
    Proxy::builder(cluster[0].address()).flags(&taken).assert_fails(1, "choose another port");
}

#[test]
fn the_proxy_logs_in_over_tls_and_names_what_is_missing() {
    let folder = Folder::new();
    let (cert, key) = self_signed(&folder, "node", "127.0.0.1");
    let (other, _) = self_signed(&folder, "other", "127.0.0.1");
    let node = Node::builder()
        .threads(1)
        .peer_listen("127.0.0.1:0")
        .secret_file(folder.secret_file())
        .auth_file(folder.write("users", "ann:word\n"))
        .flags(&format!("-Z --tls-cert {cert} --tls-key {key}"))
        .start();
    let login = |password: &str| {
        let file = folder.write(password, password);
        format!("--ca {cert} --user ann --password-file {}", file.display())
    };
    let proxy = |flags: &str| Proxy::builder(node.address()).flags(flags);

    proxy("").assert_fails(1, "add --tls");
    proxy(&format!("--ca {other}")).assert_fails(1, "--ca has to name the authority");
    proxy(&format!("--ca {cert}")).assert_fails(1, "add --user and --password-file");
    proxy(&login("wrong")).assert_fails(1, "check --user and its password");
    let proxy = proxy(&login("word")).start();
    assert_serves(&proxy);
    assert!(proxy.connect().count("stats settings", "maxbytes") > 0);
}

#[test]
#[ignore = "full suite"]
fn a_node_that_returns_with_an_unknown_certificate_is_named_in_the_log() {
    let folder = Folder::new();
    let [old, new] = ["old", "new"].map(|name| self_signed(&folder, name, "127.0.0.1"));
    let ports = Ports::reserve();
    let start = |(cert, key): &(String, String)| {
        let tls = format!("-Z --tls-cert {cert} --tls-key {key}");
        Node::builder().standalone().threads(1).port(ports.nth(0)).flags(&tls).start()
    };
    let node = start(&old);
    let address = node.address();
    let proxy = Proxy::builder(address).flags(&format!("--ca {}", old.0)).start();
    assert_serves(&proxy);
    node.stop();
    proxy.wait_for_log(&format!("cannot use the node at {address}"));
    let _node = start(&new);
    proxy.wait_for_log(&format!("cannot use the node at {address}: TLS: invalid peer certificate"));
}

#[test]
fn the_proxy_presents_a_client_certificate() {
    let folder = Folder::new();
    let (cert, key) = self_signed(&folder, "node", "127.0.0.1");
    let (own, own_key) = self_signed(&folder, "proxy", "127.0.0.1");
    let tls = format!("-Z --tls-cert {cert} --tls-key {key} --tls-ca {own}");
    let node = Node::builder().standalone().threads(1).flags(&tls).start();
    let proxy = Proxy::builder(node.address()).flags(&format!("--ca {cert}"));
    proxy.assert_fails(1, "add --cert and --key");
    assert_serves(&proxy.flags(&format!("--cert {own} --key {own_key}")).start());
}

#[test]
fn applications_get_the_rights_of_the_proxys_user() {
    let config = "namespaces.app.prefix = 'app:'\n\
                  [users.default]\nnamespaces = ['app']\ncommands = ['read', 'write']\n";
    let node = Node::builder().standalone().threads(1).config(config).start();
    let proxy = Proxy::builder(node.address()).start();
    let requests = [&set("app:k", "v"), &set("k", "v"), &get("k"), "flush_all\r\n", &get("app:k")];
    let requests = requests.concat();
    let of_node = node.connect().finish(&requests).unwrap();
    assert!(of_node.contains("permission denied"), "{of_node}");
    assert_eq!(proxy.connect().finish(&requests).unwrap(), of_node);
    assert_eq!(proxy.count("removals_pending"), 0);
}

#[test]
fn only_loopback_is_open_without_logins() {
    let cluster = Cluster::builder().nodes(1).start();
    let builder = Proxy::builder(cluster[0].address());
    assert!(builder.start().address().ip().is_loopback());
    let everywhere = builder.flags("-l 0.0.0.0");
    everywhere.assert_fails(2, "Require logins with --auth-file, or pass --allow-anyone");
    assert!(everywhere.flags("--allow-anyone").start().address().ip().is_unspecified());
}

#[test]
fn an_auth_file_makes_applications_log_in() {
    const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated\r\n";
    let cluster = Cluster::builder().nodes(1).start();
    cluster[0].connect().ask(&set("k", "v"), STORED);
    let folder = Folder::new();
    let users = format!("--auth-file {}", folder.write("users", "ann:word\n").display());
    let proxy = Proxy::builder(cluster[0].address()).flags(&users).start();

    let mut client = proxy.connect();
    for request in ["get k", "delete k", "mg k v", "flush_all", "stats", "lru_crawler mgdump all"] {
        client.ask(&format!("{request}\r\n"), UNAUTHENTICATED);
    }
    client.ask(&set("k", "ann wrong"), "CLIENT_ERROR authentication failure\r\n");
    assert_eq!(proxy.connect().binary_status(&binary_request(0x04, &[], "k", "")), 0x20);
    // A `set` that breaks off would otherwise have its key removed.
    proxy.connect().exchange_last(&set("k", &"v".repeat(500_000)).as_bytes()[..100_000]);

    client.ask(&(set("auth", "ann word") + &get("k auth")), &[STORED, &hit("k", "v")].concat());
    assert_eq!(
        proxy.connect().binary_status(&binary_request(0x21, &[], "PLAIN", "\0ann\0word")),
        0
    );
}

#[test]
fn a_unix_socket_is_private_and_removed_at_the_end() {
    let cluster = Cluster::builder().nodes(1).start();
    let path = cluster.folder().join("socket");
    let builder = Proxy::builder(cluster[0].address()).unix_socket(&path);
    // A proxy that was killed leaves its socket behind.
    drop(builder.start());
    let mut proxy = builder.start();
    assert_eq!(proxy.ready()["client"], path.to_str().unwrap());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    let mut client = Connection::over(UnixStream::connect(&path).unwrap());
    client.ask(&(set("k", "v") + &get("k")), &[STORED, &hit("k", "v")].concat());

    proxy.signal("TERM");
    assert_eq!(proxy.end().code(), Some(0), "{}", proxy.stderr());
    assert!(!path.exists() && proxy.read_ready_file().is_none());
}
