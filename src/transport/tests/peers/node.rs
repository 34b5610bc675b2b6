//! A node that only has links to peers, on a thread of its own, and a record of all its events.

use ringcached_cluster::NODE_NAME_BYTES_MAX;
use ringcached_ring::{Layout, NodeId};
use ringcached_transport::Secret;
use ringcached_transport::peers::{
    Lane, LaneConfig, LaneLinks, Link, LinkRefusal, NodeCertificate, PeerHandler,
};
use ringcached_wire::{Hello, Versions, append_frame, layout_fingerprint};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::oneshot;

/// No step of these tests takes this long unless something is broken.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

/// All events of a node so far.
#[derive(Default)]
pub(crate) struct Events {
    pub(crate) links: Vec<Arc<Link>>,
    pub(crate) frames: Vec<(NodeId, Vec<u8>)>,
    pub(crate) idles: usize,
    /// Starts and ends of links in order; `linked 1.7` means generation 7 of node 1.
    pub(crate) log: Vec<String>,
    pub(crate) refused: Vec<String>,
    pub(crate) is_deaf: bool,
}

#[derive(Default)]
pub(crate) struct EventLog {
    told: Mutex<Events>,
    changed: Condvar,
}

impl EventLog {
    pub(crate) fn told(&self) -> MutexGuard<'_, Events> {
        self.told.lock().unwrap()
    }

    fn tell(&self, change: impl FnOnce(&mut Events)) {
        change(&mut self.told());
        self.changed.notify_all();
    }

    /// Waits until `holds` is true.
    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Events) -> bool) {
        let told = self.told();
        let wait = self.changed.wait_timeout_while(told, DEADLINE, |told| !holds(told));
        let (told, ended) = wait.unwrap();
        assert!(
            !ended.timed_out(),
            "{what}: log {:?}, refused {:?}, {} frames",
            told.log,
            told.refused,
            told.frames.len()
        );
    }

    /// Pauses or resumes the reading of frames.
    pub(crate) fn set_deaf(&self, is_deaf: bool) {
        self.tell(|told| told.is_deaf = is_deaf);
    }
}

impl PeerHandler for EventLog {
    fn linked(&self, link: Arc<Link>) {
        self.tell(|told| {
            told.log.push(format!("linked {}.{}", link.node().0, link.generation()));
            told.links.push(link);
        });
    }

    fn frame(&self, link: &Arc<Link>, frame: &[u8]) {
        let told = self.told();
        let mut told = self.changed.wait_while(told, |told| told.is_deaf).unwrap();
        told.frames.push((link.node(), frame.to_vec()));
        drop(told);
        self.changed.notify_all();
    }

    fn idle(&self, _: &Arc<Link>) {
        self.tell(|told| told.idles += 1);
    }

    fn unlinked(&self, link: &Arc<Link>) {
        assert!(link.is_ended());
        self.tell(|told| {
            told.links.retain(|other| !Arc::ptr_eq(other, link));
            told.log.push(format!("unlinked {}.{}", link.node().0, link.generation()));
        });
    }

    fn refused(&self, _: SocketAddr, why: &LinkRefusal) {
        self.tell(|told| told.refused.push(why.to_string()));
    }

    fn cannot_connect(&self, _: NodeId, addr: SocketAddr, why: &LinkRefusal) -> bool {
        self.refused(addr, why);
        true
    }
}

/// The settings that a node starts with.
#[derive(Clone)]
pub(crate) struct NodeSpec {
    pub(crate) id: u64,
    pub(crate) generation: u64,
    pub(crate) secret: &'static str,
    pub(crate) cluster: &'static str,
    pub(crate) versions: Versions,
    pub(crate) listen: SocketAddr,
    pub(crate) identity: Option<NodeCertificate>,
    pub(crate) idle_timeout: Duration,
    pub(crate) outbox_bytes_max: usize,
    pub(crate) lane: u16,
    pub(crate) lanes: &'static [u16],
}

impl NodeSpec {
    pub(crate) fn of(id: u64) -> Self {
        Self {
            id,
            generation: 1,
            secret: "correct horse",
            cluster: "shop",
            versions: Versions::OURS,
            listen: "127.0.0.1:0".parse().unwrap(),
            identity: None,
            idle_timeout: Duration::from_secs(3),
            outbox_bytes_max: 16 << 20,
            lane: 0,
            lanes: &[],
        }
    }

    pub(crate) fn hello(&self) -> Hello {
        let name = format!("node-{}", self.id);
        assert!(name.len() <= NODE_NAME_BYTES_MAX);
        Hello {
            versions: self.versions,
            cluster: self.cluster.into(),
            slot_bits: 16,
            layout: layout_fingerprint(&Layout::default()),
            node: NodeId(self.id),
            name: name.into(),
            generation: self.generation,
            lane: self.lane,
            lanes: self.lanes.into(),
            bulk: 0,
        }
    }

    fn config(&self) -> LaneConfig {
        let minted = || {
            let secret = Secret::new(self.secret).unwrap();
            NodeCertificate::from_secret(&secret, self.cluster, NodeId(self.id)).unwrap()
        };
        let identity = self.identity.clone().unwrap_or_else(minted);
        let mut config = LaneConfig::new(identity, self.hello(), self.listen);
        config.idle_timeout = self.idle_timeout;
        config.outbox_bytes_max = self.outbox_bytes_max;
        config.frame_bytes_max = config.frame_bytes_max.min(self.outbox_bytes_max);
        config
    }

    pub(crate) fn start(&self) -> Node {
        let ear = Arc::new(EventLog::default());
        let (ready, started) = std::sync::mpsc::channel();
        let (end, ended) = oneshot::channel();
        let config = self.config();
        let handler = Arc::clone(&ear);
        let thread = std::thread::spawn(move || {
            let options = LocalOptions::default();
            let runtime = Builder::new_current_thread().enable_all().build_local(options).unwrap();
            runtime.block_on(async {
                let (peers, lane) = bind_retrying(&config);
                tokio::task::spawn_local(lane.run(Rc::new(handler)));
                let peers = Arc::new(peers);
                ready.send(Arc::clone(&peers)).unwrap();
                if ended.await == Ok(End::Stop) {
                    peers.stop().await;
                }
            });
        });
        let peers = started.recv_timeout(DEADLINE).unwrap();
        let addr = peers.local_addr();
        Node { birth: self.clone(), ear, addr, end, peers, thread }
    }
}

/// The address of a killed node becomes free only a moment later.
fn bind_retrying(config: &LaneConfig) -> (LaneLinks, Lane) {
    let began = Instant::now();
    loop {
        match LaneLinks::bind(config.clone()) {
            Ok(bound) => return bound,
            Err(error) => assert!(began.elapsed() < DEADLINE, "{error}"),
        }
        std::thread::yield_now();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Stop,
    Kill,
}

pub(crate) struct Node {
    pub(crate) birth: NodeSpec,
    pub(crate) ear: Arc<EventLog>,
    pub(crate) addr: SocketAddr,
    pub(crate) peers: Arc<LaneLinks>,
    end: oneshot::Sender<End>,
    thread: JoinHandle<()>,
}

impl Node {
    pub(crate) fn meet(&self, other: &Self) {
        self.peers.add_peer(NodeId(other.birth.id), 0, other.addr, other.birth.generation);
    }

    /// Waits for the link to another node.
    pub(crate) fn link(&self, other: &Self) -> Arc<Link> {
        let node = NodeId(other.birth.id);
        let generation = other.birth.generation;
        let is_it = |link: &&Arc<Link>| link.node() == node && link.generation() == generation;
        self.ear.until("no link", |told| told.links.iter().any(|link| is_it(&link)));
        Arc::clone(self.ear.told().links.iter().find(is_it).unwrap())
    }

    pub(crate) fn log(&self) -> Vec<String> {
        self.ear.told().log.clone()
    }

    /// Sends a frame to another node and waits until it has arrived.
    pub(crate) fn talk_to(&self, other: &Self, words: &[u8]) {
        send(&self.link(other), words);
        let came = (NodeId(self.birth.id), words.to_vec());
        other.ear.until("no frame", |told| told.frames.contains(&came));
    }

    /// Ends the node like `kill -9`: its peers get no notice.
    pub(crate) fn kill(self) -> NodeSpec {
        self.ended(End::Kill)
    }

    pub(crate) fn stop(self) -> NodeSpec {
        self.ended(End::Stop)
    }

    fn ended(self, end: End) -> NodeSpec {
        self.ear.told().links.clear();
        let birth = NodeSpec { listen: self.addr, ..self.birth };
        drop(self.peers);
        assert!(self.end.send(end).is_ok());
        self.thread.join().unwrap();
        birth
    }
}

/// Two nodes that know each other; the first one has the smaller ID.
pub(crate) fn pair() -> (Node, Node) {
    let one = NodeSpec::of(1).start();
    let two = NodeSpec::of(2).start();
    one.meet(&two);
    two.meet(&one);
    (one, two)
}

pub(crate) fn send(link: &Link, words: &[u8]) {
    link.send(|into| append_frame(into, |into| into.extend_from_slice(words))).unwrap();
}
