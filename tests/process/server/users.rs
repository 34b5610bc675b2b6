//! Users with rights, from a file.

use crate::support::connection::Connection;
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::program;
use argon2::password_hash::PasswordHasher;
use argon2::{Argon2, Params};
use rcgen::{CertificateParams, DnType, KeyPair};
use std::fs;
use std::path::PathBuf;

/// A hash whose check takes this much memory.
fn hash(password: &str, kib: u32) -> String {
    let argon2 = Argon2::from(Params::new(kib, 1, 1, None).unwrap());
    argon2.hash_password(password.as_bytes()).unwrap().to_string()
}

const NO_KEY: &str = "CLIENT_ERROR permission denied: no access to this key\r\n";

#[test]
fn rights_are_reloaded() {
    let folder = Folder::new();
    let password = folder.write("password", hash("secret", 64));
    let namespaces = "namespaces = { a.prefix = 'a:', b.prefix = 'b:' }";
    let app = format!("{namespaces}\n[users.app]\npassword-file = '{}'\n", password.display());
    let users = folder.write("rights", format!("{app}namespaces = ['a']\ncommands = [\"read\"]\n"));
    let node = Node::builder().config_file(&users).start();
    let mut client = node.connect();
    client.ask("get a:1\r\n", "CLIENT_ERROR unauthenticated\r\n");
    let failed = "CLIENT_ERROR authentication failure\r\n";
    client.ask("set auth 0 0 9\r\napp wrong\r\nset auth 0 0 5\r\nb\ta c\r\n", &failed.repeat(2));
    let log = node.wait_for_log(" as user app failed: wrong name or password");
    assert_eq!(
        log.matches("WARN login by 127.0.0.1:").count(),
        1,
        "the warning is rate-limited: {log}"
    );
    client.ask("set auth 0 0 10\r\napp secret\r\nget a:1\r\n", "STORED\r\nEND\r\n");
    client.ask("get b:1\r\nget b:2\r\nmn\r\n", &format!("{NO_KEY}{NO_KEY}MN\r\n"));
    let log = node.wait_for_log(" as user app was denied: no access to this key");
    assert_eq!(
        log.matches("WARN get by 127.0.0.1:").count(),
        1,
        "the warning is rate-limited: {log}"
    );

    fs::write(&users, format!("{app}namespace = 'b'\n")).unwrap();
    node.signal("HUP");
    let log = node.wait_for_log("SIGHUP: nothing has changed: ");
    assert!(
        log.contains("rights:4: unknown setting `namespace`; did you mean `namespaces`?"),
        "{log}"
    );
    client.ask("get a:1\r\n", "END\r\n");

    fs::write(&users, format!("{app}namespaces = ['b']\ncommands = [\"read\", \"stats\"]\n"))
        .unwrap();
    node.signal("HUP");
    node.wait_for_log("SIGHUP: 1 user");
    client.ask("get b:1\r\nget a:1\r\n", &format!("END\r\n{NO_KEY}"));
    assert_eq!(client.count("stats", "requests_denied"), 3);
}

/// A self-signed certificate with this common name and host name, and its key.
fn certificate(folder: &Folder, name: &str, host: &str) -> (PathBuf, PathBuf) {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap().pem();
    (
        folder.write(&format!("{name}.pem"), &certificate),
        folder.write(&format!("{name}.key"), key.serialize_pem()),
    )
}

#[test]
fn certificates_log_in() {
    let folder = Folder::new();
    let (chain, key) = certificate(&folder, "node", "127.0.0.1");
    let known = [("billing", "x.test"), ("any", "web.test"), ("stranger", "y.test")];
    let known = known.map(|(name, host)| certificate(&folder, name, host));
    let all = known.iter().map(|(certificate, _)| fs::read_to_string(certificate).unwrap());
    let authorities = folder.write("clients.pem", all.collect::<String>());
    let users = "[users.billing]\ncommands = [\"write\"]\nnamespaces = 'all'\n\
                 [users.\"web.test\"]\ncommands = [\"read\"]\nnamespaces = 'all'\n";
    let users = folder.write("certified", users);
    let chain = chain.display();
    let key = key.display();
    let node = Node::builder()
        .config_file(&users)
        .flags(&format!("-Z --tls-cert {chain} --tls-key {key} --tls-ca {}", authorities.display()))
        .start();
    let ask = |command: &str, (certificate, key): &(PathBuf, PathBuf)| {
        let at = node.address();
        let mine = certificate.display();
        let key = key.display();
        let access = format!("--server {at} --ca {chain} --cert {mine} --key {key}");
        let output = program(&format!("{command} {access}")).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    let [billing, web, stranger] = &known;
    assert_eq!(ask("set k v", billing), "");
    assert!(ask("get k", billing).contains("needs the `read` permission"));
    assert_eq!(ask("get k", web), "");
    assert!(ask("set k v", web).contains("needs the `write` permission"));
    assert!(ask("get k", stranger).contains("requires a login"));
}

/// A wrong password keeps the node busy for long. Many must neither stop it nor fill its memory.
#[test]
#[ignore = "full suite"]
fn a_flood_of_logins_delays_nobody_else() {
    const CHECK_KIB: u32 = 16 << 10;
    const FLOOD: usize = 300;
    let folder = Folder::new();
    let users = ["ann", "bob"].map(|name| {
        let rights = "commands = [\"read\", \"stats\"]\nnamespaces = 'all'";
        format!("[users.{name}]\npassword = \"{}\"\n{rights}\n", hash(name, CHECK_KIB))
    });
    let users = folder.write("flooded", users.concat());
    let node = Node::builder().threads(1).config_file(&users).start();
    let mut ann = node.connect_from("127.0.0.2");
    ann.ask("set auth 0 0 7\r\nann ann\r\n", "STORED\r\n");
    let peak_kb = node.peak_kb();
    let flood: Vec<Connection> = (0..FLOOD)
        .map(|number| {
            let mut client = node.connect_from("127.0.0.1");
            let login = format!("set auth 0 0 8\r\nann {number:04}\r\n");
            client.send(login);
            client
        })
        .collect();
    ann.ask("get k\r\n", "END\r\n");
    node.connect_from("127.0.0.2").ask("set auth 0 0 7\r\nann ann\r\n", "STORED\r\n");
    node.connect_from("127.0.0.3").ask("set auth 0 0 7\r\nbob bob\r\n", "STORED\r\n");
    let finished = ann.count("stats", "auth_cmds");
    assert!(finished < FLOOD, "most of the {} still wait", flood.len());
    let grown_kb = node.peak_kb() - peak_kb;
    assert!(grown_kb < u64::from(CHECK_KIB), "one check at a time: {grown_kb} KiB");
}
