//! Reloading users, options and certificates while the node runs.

use crate::support::connection::Connection;
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::{assert_prints, program};
use ringcached_credentials::crypto_provider;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// The reply to a new client that logs in with this name and password.
fn login(node: &Node, pair: &str) -> String {
    node.connect().request(&format!("set a 0 0 {}\r\n{pair}\r\n", pair.len())).unwrap()
}

#[test]
fn users_are_reloaded() {
    let folder = Folder::new();
    let users = folder.write("users", "ann:one\n");
    let node = Node::builder().auth_file(&users).start();
    assert_eq!(login(&node, "ann one"), "STORED\r\n");
    fs::write(&users, "bob:two\ncarol:three\n").unwrap();
    node.signal("HUP");
    node.wait_for_log("SIGHUP: 2 users");
    assert_eq!(login(&node, "bob two"), "STORED\r\n");
    assert_eq!(login(&node, "ann one"), "CLIENT_ERROR authentication failure\r\n");
    fs::write(&users, "dan:four\nno colon\n").unwrap();
    node.signal("HUP");
    let log = node.wait_for_log("SIGHUP: nothing has changed");
    assert!(log.contains("/users:2: "), "{log}");
    assert_eq!(login(&node, "bob two"), "STORED\r\n");
    assert_eq!(login(&node, "dan four"), "CLIENT_ERROR authentication failure\r\n");
    assert!(!log.contains("warning"), "{log}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the size of the machine's memory")]
fn a_reload_warns_of_more_memory_than_the_machine_has_on_linux() {
    let folder = Folder::new();
    let file = folder.write("options.toml", "memory = 64\n");
    let node = Node::builder().config_file(&file).start();
    fs::write(&file, "memory = \"4000g\"\n").unwrap();
    let admin = node.ready()["admin"].as_str().unwrap();
    assert_prints(&format!("reload --server {admin}"), 0, "the kernel will kill the node");
    node.wait_for_log("the kernel will kill the node");
}

#[test]
fn options_are_reloaded_atomically() {
    let folder = Folder::new();
    let file = folder.write("options.toml", "memory = 64\nslow-request = \"1h\"\n");
    let node = Node::builder().config_file(&file).start();
    let setting = |name| node.stat("stats settings", name);
    assert_eq!(setting("maxbytes"), (64 << 20).to_string());

    let admin = node.ready()["admin"].as_str().unwrap();
    let reload = || {
        let output = program(&format!("reload --server {admin}")).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    fs::write(&file, "memory = \"128m\"\nslow-request = \"1h\"\nthreads = 2\n").unwrap();
    let (code, stderr) = reload();
    assert!(stderr.ends_with(": memory = 128m; needs a restart: threads\n"), "{stderr}");
    assert_eq!((code, setting("maxbytes")), (Some(0), (128 << 20).to_string()));

    fs::write(&file, "memory = 256\nslow-request = \"soon\"\n").unwrap();
    let (code, stderr) = reload();
    assert!(stderr.contains("options.toml:2: "), "{stderr}");
    assert_eq!((code, setting("maxbytes")), (Some(1), (128 << 20).to_string()));
    node.signal("HUP");
    node.wait_for_log(": `soon` is not a unit here; write us, ms, s, m or h\n");
    fs::write(&file, "listen = 127.0.0.1\n").unwrap();
    node.signal("HUP");
    node.wait_for_log(":1: string values must be quoted\n");

    fs::write(&file, "memory = 256\nverbose = 1\n").unwrap();
    node.signal("HUP");
    node.wait_for_log("SIGHUP: memory = 256; slow-request = 10ms; verbose = 1");
    assert_eq!(setting("verbosity"), "1");
}

#[test]
fn rate_limits_change_for_connected_clients() {
    let folder = Folder::new();
    let file = folder.write("options.toml", "");
    let node = Node::builder().config_file(&file).start();
    let mut client = node.connect();
    let mut answered = || client.request("get a b c d e f g h\r\n").unwrap();
    assert_eq!(answered(), "END\r\n");

    fs::write(&file, "rate-limit = 4\n").unwrap();
    node.signal("HUP");
    node.wait_for_log("SIGHUP: rate-limit = 4");
    // A request of eight keys is admitted once the limit is not used up.
    assert_eq!(
        [answered(), answered()],
        ["END\r\n", "SERVER_ERROR too many requests a second\r\n"]
    );

    fs::write(&file, "").unwrap();
    node.signal("HUP");
    node.wait_for_log("SIGHUP: rate-limit = none");
    assert_eq!([answered(), answered()], ["END\r\n", "END\r\n"]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_memory_limit_above_the_machines_logs_a_warning_on_linux() {
    let machine = fs::read_to_string("/proc/meminfo").unwrap();
    let total_kb = machine.lines().next().unwrap().split_whitespace().nth(1).unwrap();
    let node = Node::builder().memory_mb(total_kb.parse::<u64>().unwrap() / 500).start();
    assert!(node.stop().contains("warning: -m is "));
}

#[test]
fn a_world_readable_auth_file_logs_a_warning() {
    let folder = Folder::new();
    let users = folder.write("users", "ann:one\n");
    fs::set_permissions(&users, Permissions::from_mode(0o644)).unwrap();
    let node = Node::builder().auth_file(&users).start();
    assert_eq!(login(&node, "ann one"), "STORED\r\n");
    assert!(node.stop().contains("warning: -Y"));
}

/// A self-signed certificate, in the files that the program reads.
struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    pem: String,
}

impl Certificate {
    fn new(folder: &Folder) -> Self {
        let chain = folder.join("chain.pem");
        let key = folder.join("key.pem");
        let mut certificate = Self { chain, key, pem: String::new() };
        certificate.renew();
        certificate
    }

    fn renew(&mut self) {
        let made = rcgen::generate_simple_self_signed(["cache.test".to_owned()]).unwrap();
        self.pem = made.cert.pem();
        fs::write(&self.chain, &self.pem).unwrap();
        fs::write(&self.key, made.signing_key.serialize_pem()).unwrap();
    }

    /// The reply to a client that trusts only this certificate.
    fn ask(&self, node: &Node, request: &str) -> io::Result<String> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = "cache.test".try_into().unwrap();
        let session = ClientConnection::new(Arc::new(config), name).unwrap();
        let stream = StreamOwned::new(session, node.connect().into_stream());
        Connection::over(stream).finish(&format!("{request}\r\n"))
    }
}

#[test]
fn certificates_are_reloaded() {
    let folder = Folder::new();
    let mut certificate = Certificate::new(&folder);
    let chain = certificate.chain.display();
    let key = certificate.key.display();
    let key = key.to_string();
    let flags = format!("-Z --tls-cert {chain} --tls-key {key} -o ssl_min_version=3");
    let node = Node::builder().flags(&flags).start();
    assert_eq!(certificate.ask(&node, "mn").unwrap(), "MN\r\n");
    let settings = certificate.ask(&node, "stats settings").unwrap();
    for line in ["ssl_enabled yes", &format!("ssl_key {key}"), "ssl_min_version tlsv1.3"] {
        assert!(settings.contains(&format!("STAT {line}\r\n")), "{line}: {settings}");
    }

    certificate.renew();
    certificate.ask(&node, "mn").unwrap_err();
    node.signal("HUP");
    node.wait_for_log("SIGHUP: new connections will use the new certificates");
    assert_eq!(certificate.ask(&node, "mn").unwrap(), "MN\r\n");

    let stats = certificate.ask(&node, "stats").unwrap();
    for name in ["ssl_handshake_errors 1", "ssl_proto_errors 0", "time_since_server_cert_refresh "]
    {
        assert!(stats.contains(&format!("STAT {name}")), "{name}: {stats}");
    }

    let old = Certificate { pem: certificate.pem.clone(), ..Certificate::new(&folder) };
    assert_eq!(old.ask(&node, "refresh_certs").unwrap(), "OK\r\n");
    old.ask(&node, "mn").unwrap_err();
    let new = Certificate { pem: fs::read_to_string(&old.chain).unwrap(), ..old };
    assert_eq!(new.ask(&node, "mn").unwrap(), "MN\r\n");

    fs::write(&new.chain, "no certificate").unwrap();
    let refused = new.ask(&node, "refresh_certs").unwrap();
    assert!(refused.starts_with("Error loading the certificates"), "{refused}");
    node.signal("HUP");
    node.wait_for_log("SIGHUP: nothing has changed");
    assert_eq!(new.ask(&node, "mn").unwrap(), "MN\r\n");
}
