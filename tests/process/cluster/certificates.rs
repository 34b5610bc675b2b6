//! Nodes that authenticate each other with the operator's own certificate authority.

use super::scaling::{SOME_WRITES, assert_no_failures, wait_until_settled};
use crate::support::cluster::{Cluster, listed, wait_until_all_serve};
use crate::support::folder::Folder;
use crate::support::load::{assert_has_all_writes, assert_writes_succeed, run_under_load};
use crate::support::metrics::{scrape, value};
use crate::support::node::Node;
use crate::support::wait::wait_until;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use time::OffsetDateTime;

type Issuer = CertifiedIssuer<'static, KeyPair>;

/// The certificate files of one node, and their issuer.
struct Files {
    folder: Folder,
    issuer: Issuer,
}

impl Files {
    /// Creates a new authority and the files that it signs.
    fn new() -> Self {
        let files = Self { folder: Folder::new(), issuer: authority() };
        files.write();
        files
    }

    fn write(&self) {
        self.write_valid_until(rcgen::date_time_ymd(2100, 1, 1));
    }

    fn write_valid_until(&self, not_after: OffsetDateTime) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["node.test".to_owned()]).unwrap();
        params.not_after = not_after;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        self.put("ca", &self.issuer.pem());
        self.put("cert", &leaf.pem());
        self.put("key", &key.serialize_pem());
    }

    fn path(&self, what: &str) -> PathBuf {
        self.folder.join(format!("peer-{what}.pem"))
    }

    fn put(&self, what: &str, text: &str) {
        fs::write(self.path(what), text).unwrap();
    }

    fn flags(&self) -> String {
        let flag = |what: &str| {
            let file = self.path(what);
            format!("--peer-{what} {} ", file.display())
        };
        ["ca", "cert", "key"].map(flag).concat()
    }
}

fn authority() -> Issuer {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Issuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Starts a node that tries to join, and that these nodes refuse to link.
fn stranger(nodes: &[Node], name: &str, flags: &str) -> Node {
    Node::builder()
        .id(name)
        .threads(1)
        .peer_listen("127.0.0.1:0")
        .join(nodes[0].peer())
        .flags(flags)
        .spawn()
}

#[test]
fn nodes_of_one_authority_link_and_others_are_refused() {
    let ours = Files::new();
    let theirs = Files::new();
    let cluster = Cluster::builder().nodes(2).flags(&ours.flags()).start();
    cluster[0].connect().ask("set k 0 0 1\r\nx\r\n", "STORED\r\n");
    cluster[1].connect().ask("get k\r\n", "VALUE k 0 1\r\nx\r\nEND\r\n");
    for (name, flags) in [("another-authority", theirs.flags()), ("no-authority", String::new())] {
        let stranger = stranger(&cluster, name, &flags);
        let line = " 127.0.0.1: the certificate authority differs";
        cluster[0].wait_for_log(line);
        stranger.wait_for_log(" 127.0.0.1: the ");
        // The refused node does not disturb writes. With two refused nodes this is not checked:
        // each of them has a share of the ring for a while, and some keys have no other owner.
        if name == "another-authority" {
            assert_writes_succeed(&cluster[0], || true);
        }
        assert_eq!(listed(&cluster[0]), 2);
        drop(stranger);
    }
}

#[test]
#[ignore = "full suite"]
fn the_authority_is_replaced_in_three_reloads() {
    let mut files = Files::new();
    let mut cluster = Cluster::builder().nodes(2).flags(&files.flags()).start();
    let reload = |step| {
        cluster[0].signal("HUP");
        let line = "SIGHUP: new links to other nodes will use the new certificates";
        wait_until(line, || cluster[0].stderr().matches(line).count() == step);
        cluster[1].connect().ask("refresh_certs\r\n", "OK\r\n");
        assert_writes_succeed(&cluster[0], || true);
    };
    let new = authority();
    let both = files.issuer.pem() + &new.pem();
    files.put("ca", &both);
    reload(1);
    files.issuer = new;
    files.write();
    files.put("ca", &both);
    reload(2);
    files.put("ca", &files.issuer.pem());
    reload(3);
    cluster.start_node(2);
    wait_until_all_serve(&cluster);
    let linked = |node: &Node| {
        let lines = node.connect().lines("stats cluster\r\n");
        lines.iter().filter(|line| line.ends_with(":linked yes")).count()
    };
    for node in &cluster {
        wait_until("all are linked", || linked(node) == 2);
    }
}

#[test]
#[ignore = "full suite"]
fn a_cluster_moves_to_its_own_authority_and_back_under_load() {
    let files = Files::new();
    let with = |mode| format!("{} --peer-ca-mode {mode}", files.flags());
    let steps = ["allow", "prefer", "require", "prefer", "allow"].map(with);
    let mut cluster = Cluster::builder().nodes(2).profile("local").start();
    let all = cluster.addresses();
    let report = run_under_load(&all, |load| {
        for step in steps.into_iter().chain([String::new()]) {
            for number in 0..2 {
                cluster.remove(0).stop();
                cluster.start_node_with(number, &step);
                wait_until_settled(&cluster);
            }
            load.wait_for_writes(SOME_WRITES);
        }
    });
    assert_no_failures("to an own authority and back", &report);
    assert_has_all_writes(&cluster[0], &report);
}

#[test]
#[ignore = "full suite"]
fn invalid_peer_certificates_are_refused() {
    let files = Files::new();
    let others = Files::new();
    let mut cluster = Cluster::builder().nodes(1).flags(&files.flags()).start();
    let node = &cluster[0];
    let key = fs::read_to_string(files.path("key")).unwrap();
    let cert = fs::read_to_string(files.path("cert")).unwrap();
    let wrongs = [
        ("cert", "nothing".to_owned(), "peer-cert.pem: it contains no certificate"),
        ("ca", others.issuer.pem(), "is not signed by any certificate in"),
        ("key", KeyPair::generate().unwrap().serialize_pem(), "peer-key.pem: "),
    ];
    for (what, text, why) in wrongs {
        files.put(what, &text);
        node.signal("HUP");
        let log = node.wait_for_log(why);
        assert!(
            log.contains("SIGHUP: nothing has changed: certificates for other nodes: "),
            "{log}"
        );
        node.connect().ask("refresh_certs\r\n", "Error loading the certificates");
        let log = node.wait_for_log("refresh_certs: keeping the old certificates: ");
        assert!(!log.contains("new certificates"), "{log}");
        files.put("ca", &files.issuer.pem());
        files.put("cert", &cert);
        files.put("key", &key);
    }
    // The files in use stay in effect.
    cluster.start_node(1);
    wait_until_all_serve(&cluster);
}

#[test]
fn an_expiring_peer_certificate_logs_a_warning() {
    let files = Files::new();
    let in_a_week = OffsetDateTime::now_utc() + Duration::from_hours(7 * 24);
    files.write_valid_until(in_a_week);
    let cluster = Cluster::builder().nodes(1).flags(&files.flags()).start();
    cluster[0].wait_for_log("peer-cert.pem expires in 167 hours");
    let expires_s = || {
        let series = r#"ringcached_certificate_expiry_timestamp_seconds{use="nodes"}"#;
        value(&scrape(&cluster[0]), series).unwrap() as i64
    };
    assert_eq!(expires_s(), in_a_week.unix_timestamp());
    files.write();
    cluster[0].signal("HUP");
    cluster[0].wait_for_log("SIGHUP: new links to other nodes will use the new certificates");
    assert!(expires_s() > in_a_week.unix_timestamp());
}
