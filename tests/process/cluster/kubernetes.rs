//! Emulates Kubernetes: starts pods from the manifest of the documentation, probes them, and replaces and
//! removes them under load.

use super::scaling::{SOME_WRITES, assert_no_failures};
use crate::support::http::raw;
use crate::support::load::{assert_has_all_writes, run_under_load};
use crate::support::node::{Node, path, program, stable_port, wait_until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};
use yaml_rust2::{Yaml, YamlLoader};

const MANIFEST: &str = include_str!("../../../docs/deploy/kubernetes.yaml");

/// Ports of the manifest, for clients, other nodes and operators.
const PORTS: [&str; 3] = ["11211", "7946", "12211"];

/// How long a hand-over may be stuck, if the manifest sets no `--drain-timeout`.
const DRAIN_S: i64 = 60;

/// The one-way delay of a request or a reply. Clients that wait leave the processors to the
/// pods.
const NETWORK_DELAY: Duration = Duration::from_millis(1);

/// Client addresses of the pods that get new connections.
type Endpoints = Arc<Mutex<Vec<SocketAddr>>>;

/// The pods of a cluster. Each has an address of its own on this machine, and a new one when it is
/// replaced.
struct StatefulSet {
    /// The specification of each pod.
    spec: Yaml,
    ports: [u16; 3],
    /// The folder with the mounted secret.
    secret: PathBuf,
    addresses: Vec<Ipv4Addr>,
    pods: Vec<Node>,
    endpoints: Endpoints,
}

impl StatefulSet {
    /// Starts as many pods as the manifest says, all at once.
    fn start() -> Self {
        // Each pod has an address of its own, but other programs may have these ports at all addresses.
        // The peer port comes last, because a node also uses the ports after it.
        let first = stable_port();
        let ports = [first, first + 2, first + 1];
        let mut manifest = MANIFEST.to_owned();
        for (port, free) in PORTS.iter().zip(ports) {
            manifest = manifest.replace(port, &free.to_string());
        }
        let objects = YamlLoader::load_from_str(&manifest).unwrap();
        let set = objects.iter().find(|object| object["kind"].as_str() == Some("StatefulSet"));
        let set = &set.unwrap()["spec"];
        assert_eq!(set["podManagementPolicy"].as_str(), Some("Parallel"));
        let mut this = Self {
            spec: set["template"]["spec"].clone(),
            ports,
            secret: mounted_secret(),
            addresses: Vec::new(),
            pods: Vec::new(),
            endpoints: Endpoints::default(),
        };
        this.scale(set["replicas"].as_i64().unwrap() as usize);
        this
    }

    fn container(&self) -> &Yaml {
        &self.spec["containers"][0]
    }

    /// Starts or ends the last pods, all at once.
    fn scale(&mut self, replicas: usize) {
        let end: Vec<Node> = self.pods.drain(replicas.min(self.pods.len())..).collect();
        self.addresses.truncate(replicas);
        self.end(end);
        let new = self.pods.len()..replicas;
        self.addresses.extend(new.clone().map(|_| address()));
        let begun: Vec<Node> = new.map(|ordinal| self.begin(ordinal)).collect();
        for pod in begun {
            self.wait_until_ready(&pod);
            self.pods.push(pod);
        }
    }

    /// Replaces one pod, as an update does.
    fn replace(&mut self, ordinal: usize) {
        let old = self.pods.remove(ordinal);
        self.end(vec![old]);
        self.addresses[ordinal] = address();
        let new = self.begin(ordinal);
        self.wait_until_ready(&new);
        self.pods.insert(ordinal, new);
    }

    /// Starts the program in the environment of a container.
    fn begin(&self, ordinal: usize) -> Node {
        let name = format!("ringcached-{ordinal}");
        let ip = self.addresses[ordinal];
        let zone = ["a", "b", "c"][ordinal % 3].to_owned();
        let mut command = program("");
        command.env_clear();
        for argument in self.container()["args"].as_vec().unwrap() {
            command.arg(argument.as_str().unwrap());
        }
        for variable in self.container()["env"].as_vec().unwrap() {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("status.podIP") => ip.to_string(),
                Some("metadata.name") => name.clone(),
                Some("metadata.labels['topology.kubernetes.io/zone']") => zone.clone(),
                Some(other) => panic!("{other}"),
                None => self.on_this_machine(variable["value"].as_str().unwrap(), ip),
            };
            command.env(variable["name"].as_str().unwrap(), value);
        }
        let mut node = Node::begin_as_told(&format!("kubernetes-{name}"), command);
        let [client, _, admin] = self.ports.map(|port| SocketAddr::from((ip, port)).to_string());
        node.ready = json!({ "client": client, "admin": admin });
        node
    }

    /// Replaces what exists only in a pod by what a test can have.
    fn on_this_machine(&self, value: &str, ip: Ipv4Addr) -> String {
        if let Some(port) = value.strip_prefix("dns://ringcached-peers") {
            let peers = self.addresses.iter().map(|address| format!("{address}{port}"));
            return peers.collect::<Vec<_>>().join(",");
        }
        let value = value.replace("0.0.0.0", &ip.to_string());
        value.replace("/etc/ringcached", self.secret.to_str().unwrap())
    }

    /// Probes a pod until it gets clients.
    fn wait_until_ready(&self, pod: &Node) {
        for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
            wait_until(probe, || self.succeeds(probe, pod));
        }
        self.endpoints.lock().unwrap().push(pod.address());
    }

    fn succeeds(&self, probe: &str, pod: &Node) -> bool {
        let get = &self.container()[probe]["httpGet"];
        assert_eq!(get["port"].as_str(), Some("admin"));
        let admin = pod.ready["admin"].as_str().unwrap().parse().unwrap();
        let request =
            format!("GET {} HTTP/1.1\r\nHost: {admin}\r\n\r\n", get["path"].as_str().unwrap());
        TcpStream::connect(admin).is_ok()
            && raw(admin, request.as_bytes()).starts_with("HTTP/1.1 200 ")
    }

    /// Ends pods like the kubelet.
    fn end(&self, pods: Vec<Node>) {
        let pause_s =
            self.container()["lifecycle"]["preStop"]["sleep"]["seconds"].as_i64().unwrap();
        let limit_s = self.spec["terminationGracePeriodSeconds"].as_i64().unwrap();
        assert!(pause_s + DRAIN_S < limit_s, "the node could be killed before it has ended");
        // The pause lets endpoint changes propagate, which is immediate here.
        self.endpoints.lock().unwrap().retain(|at| pods.iter().all(|pod| pod.address() != *at));
        for pod in &pods {
            pod.signal("TERM");
        }
        for pod in pods {
            let (status, log) = pod.end();
            assert_eq!(status.code(), Some(0), "{log}");
        }
    }
}

/// An address of this machine that no other test uses.
fn address() -> Ipv4Addr {
    static USED: Mutex<u8> = Mutex::new(0);
    let mut used = USED.lock().unwrap();
    *used += 1;
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 128 | high, low, *used)
}

/// A folder like the one that Kubernetes makes for a Secret.
fn mounted_secret() -> PathBuf {
    let folder = path("kubernetes-secret");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(folder.join("..2026_12_24")).unwrap();
    // Every user can read it: the usual mode is 0644.
    fs::write(folder.join("..2026_12_24/secret"), "correct horse battery staple\n").unwrap();
    symlink("..2026_12_24", folder.join("..data")).unwrap();
    symlink("..data/secret", folder.join("secret")).unwrap();
    folder
}

/// The Service for clients: passes each new connection on to a pod, in turn.
fn service(endpoints: Endpoints) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let pass_on = |mut from: TcpStream, mut to: TcpStream| {
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                thread::sleep(NETWORK_DELAY);
                if to.write_all(&bytes[..length]).is_err() {
                    break;
                }
            }
            // When one side ends the connection, the other one is told.
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    thread::spawn(move || {
        for (number, client) in listener.incoming().enumerate() {
            // No pod is told to end before this connection is open.
            let pods = endpoints.lock().unwrap();
            let pod = TcpStream::connect(pods[number % pods.len()]).unwrap();
            drop(pods);
            let client = client.unwrap();
            pod.set_nodelay(true).unwrap();
            client.set_nodelay(true).unwrap();
            pass_on(client.try_clone().unwrap(), pod.try_clone().unwrap());
            pass_on(pod, client);
        }
    });
    address
}

#[test]
fn rolling_updates_and_scaling_fail_no_request() {
    let mut set = StatefulSet::start();
    let service = service(Arc::clone(&set.endpoints));
    let report = run_under_load(&[service, service], |load| {
        // An update replaces all pods, beginning with the last one.
        for ordinal in (0..set.pods.len()).rev() {
            load.wait_for_writes(SOME_WRITES);
            set.replace(ordinal);
        }
        for replicas in [4, 2] {
            load.wait_for_writes(SOME_WRITES);
            set.scale(replicas);
        }
        load.wait_for_writes(SOME_WRITES);
    });
    assert_no_failures("pods are replaced, added and removed", &report);
    for pod in &set.pods {
        assert_has_all_writes(pod, &report);
    }
}
