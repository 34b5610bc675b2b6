//! What a node reports to systemd.

use crate::support::node::{Node, PATIENCE, path, program};
use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The socket of a service manager.
struct Manager {
    socket: UnixDatagram,
    /// The address as systemd passes it on.
    address: String,
}

impl Manager {
    /// Listens at a path.
    fn at_path(name: &str) -> Self {
        let path = path(&format!("{name}.notify"));
        let _ = fs::remove_file(&path);
        let address = path.to_str().unwrap().to_owned();
        Self::new(UnixDatagram::bind(path).unwrap(), address)
    }

    /// Listens at a name without a file.
    fn at_abstract_name(name: &str) -> Self {
        let name = format!("ringcached-{name}-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        Self::new(UnixDatagram::bind_addr(&address).unwrap(), format!("@{name}"))
    }

    fn new(socket: UnixDatagram, address: String) -> Self {
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { socket, address }
    }

    /// Starts a node without waiting until it serves.
    fn begin(&self, name: &str, flags: &str) -> Node {
        let mut command = program(&format!("-p 0 {flags}"));
        command.env("NOTIFY_SOCKET", &self.address);
        command.arg("--ready-file").arg(path(&format!("{name}.ready")));
        Node::begin_as_told(name, command)
    }

    /// The lines of the next message.
    #[track_caller]
    fn next(&self) -> Vec<String> {
        let mut bytes = [0; 4096];
        let length = self.socket.recv(&mut bytes).expect("a message in time");
        String::from_utf8_lossy(&bytes[..length]).lines().map(str::to_owned).collect()
    }
}

/// The seconds that a message asks for.
fn extension_s(message: &[String]) -> u64 {
    let time = message.iter().find_map(|line| line.strip_prefix("EXTEND_TIMEOUT_USEC="));
    time.unwrap_or_else(|| panic!("{message:?}")).parse::<u64>().unwrap() / 1_000_000
}

#[test]
fn systemd_is_notified_of_start_reload_and_stop() {
    let managers = [Manager::at_path("notify-path"), Manager::at_abstract_name("notify-name")];
    for (number, manager) in managers.iter().enumerate() {
        let node = manager.begin(&format!("notify-{number}"), "--drain-timeout 100");
        assert!(extension_s(&manager.next()) >= 60);
        assert_eq!(manager.next(), ["READY=1", "STATUS=serving"]);
        node.signal("HUP");
        let reloading = manager.next();
        assert_eq!(reloading[0], "RELOADING=1");
        assert!(reloading[1].starts_with("MONOTONIC_USEC="), "{reloading:?}");
        assert_eq!(manager.next(), ["READY=1"]);
        node.signal("TERM");
        let stopping = manager.next();
        assert_eq!(stopping[0], "STOPPING=1");
        assert!(extension_s(&stopping) > 100, "{stopping:?}");
        assert_eq!(node.end().0.code(), Some(0));
    }
}

/// The end of a reload must not look like the end of the start.
#[test]
fn a_joining_node_does_not_report_ready() {
    let manager = Manager::at_path("notify-joins");
    let node = manager.begin("notify-joins", "--peer-listen 127.0.0.1:0 --join 127.0.0.1:1");
    assert!(extension_s(&manager.next()) >= 60);
    node.wait_for_log("not in a cluster yet");
    node.signal("HUP");
    node.wait_for_log("SIGHUP: ");
    node.signal("TERM");
    assert_eq!(manager.next()[0], "STOPPING=1");
}

#[test]
fn systemd_is_told_why_a_start_failed() {
    let manager = Manager::at_path("notify-fails");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = manager.begin("notify-fails", &format!("-l {}", taken.local_addr().unwrap()));
    assert_eq!(manager.next()[0], "STATUS=starting");
    let [status] = &manager.next()[..] else { panic!("one line") };
    assert!(status.starts_with("STATUS=") && status.contains(" is taken"), "{status}");
    assert_eq!(node.end().0.code(), Some(1));
    let file = path("notify-fails.toml");
    fs::write(&file, "tls = 5\n").unwrap();
    for (flags, why) in [
        ("-t 0".to_owned(), "-t: must be from 1 to 1024".to_owned()),
        (
            format!("--config {}", file.display()),
            format!("{}:1: expected true or false", file.display()),
        ),
    ] {
        let node = manager.begin("notify-fails", &flags);
        assert_eq!(manager.next(), [format!("STATUS={why}")]);
        assert_eq!(node.end().0.code(), Some(2));
    }
}

/// An address may be left over from a service that has ended.
#[test]
fn a_node_needs_no_service_manager() {
    let gone =
        Manager { address: path("notify-gone").display().to_string(), ..Manager::at_path("x") };
    let mut node = gone.begin("notify-gone", "");
    node.become_ready();
    node.wait_for_log("WARN cannot report to systemd: ");
}

/// A large warm file may take longer than systemd waits by itself.
#[test]
fn a_warm_file_extends_the_start_timeout() {
    let manager = Manager::at_path("notify-warm");
    let file = path("notify-warm.file");
    let node = manager.begin("notify-warm", &format!("-m 10g --warm-file {}", file.display()));
    assert!(extension_s(&manager.next()) > 500);
    drop(node);
}
