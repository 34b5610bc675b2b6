//! Several nodes that form one cluster.

use crate::support::folder::Folder;
use crate::support::node::{Node, NodeBuilder};
use crate::support::reservation::Ports;
use crate::support::wait::wait_until;
use std::borrow::Borrow;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::slice;

/// The running nodes of a cluster, as a slice in the order in which they started.
///
/// Nodes are called `node-0`, `node-1` and so on, so keys have the same owners in every run. A node
/// that is started again under its number gets its client port and its warm file back.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    template: NodeBuilder,
    has_warm_files: bool,
    flash_mb: Option<u64>,
    ports: Ports,
    folder: Folder,
}

impl Cluster {
    /// A cluster whose nodes have two workers each. It starts empty unless you ask for nodes.
    pub(crate) fn builder() -> ClusterBuilder {
        let template = Node::builder().threads(2).peer_listen("127.0.0.1:0");
        ClusterBuilder { count: 0, template, has_warm_files: false, flash_mb: None }
    }

    /// Starts or restarts the node with this number, and waits until it is ready.
    #[track_caller]
    pub(crate) fn start_node(&mut self, number: usize) {
        self.push(self.node_builder(number).start());
    }

    /// Like [`Self::start_node`], with flags that only this node gets.
    #[track_caller]
    pub(crate) fn start_node_with(&mut self, number: usize, flags: &str) {
        self.push(self.node_builder(number).flags(flags).start());
    }

    /// The options of the node with this number. It joins through the oldest running node.
    pub(crate) fn node_builder(&self, number: usize) -> NodeBuilder {
        let mut node =
            self.template.clone().id(&format!("node-{number}")).port(self.ports.nth(number));
        if self.has_warm_files {
            node = node.warm_file(self.warm_file(number));
        }
        if let Some(mb) = self.flash_mb {
            node = node.args([format!("--flash={}:{mb}m", self.flash_file(number).display())]);
        }
        if let Some(oldest) = self.first() {
            node = node.join(oldest.peer());
        }
        node
    }

    /// Sets the config file of the nodes that start from now on.
    pub(crate) fn set_config(&mut self, text: &str) {
        self.template = self.template.clone().config(text);
    }

    /// Gives all nodes this config file, and reloads them.
    #[track_caller]
    pub(crate) fn reload(&mut self, text: &str) {
        self.set_config(text);
        for node in &self.nodes {
            let printed = node.reload(text);
            assert!(!printed.starts_with("error"), "{printed}");
        }
    }

    pub(crate) fn push(&mut self, node: Node) {
        self.nodes.push(node);
    }

    /// Takes out the newest node, which runs until it is stopped or dropped.
    pub(crate) fn pop(&mut self) -> Node {
        self.nodes.pop().expect("a running node")
    }

    /// Takes out the node at this index. The later ones move up.
    pub(crate) fn remove(&mut self, index: usize) -> Node {
        self.nodes.remove(index)
    }

    /// The addresses for clients.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.iter().map(Node::address).collect()
    }

    pub(crate) fn warm_file(&self, number: usize) -> PathBuf {
        self.folder.join(format!("node-{number}.warm"))
    }

    pub(crate) fn flash_file(&self, number: usize) -> PathBuf {
        self.folder.join(format!("node-{number}.flash"))
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }
}

impl Deref for Cluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl<'a> IntoIterator for &'a Cluster {
    type Item = &'a Node;
    type IntoIter = slice::Iter<'a, Node>;

    fn into_iter(self) -> Self::IntoIter {
        self.nodes.iter()
    }
}

/// The size of a cluster, and the options that all its nodes share.
#[derive(Debug)]
#[must_use]
pub(crate) struct ClusterBuilder {
    count: usize,
    template: NodeBuilder,
    has_warm_files: bool,
    flash_mb: Option<u64>,
}

impl ClusterBuilder {
    /// Starts the nodes, and waits until each of them knows that all serve.
    #[track_caller]
    pub(crate) fn start(self) -> Cluster {
        let mut cluster = Cluster {
            nodes: Vec::new(),
            template: self.template,
            has_warm_files: self.has_warm_files,
            flash_mb: self.flash_mb,
            ports: Ports::reserve(),
            folder: Folder::new(),
        };
        for number in 0..self.count {
            cluster.start_node(number);
        }
        wait_until_all_serve(&cluster);
        cluster
    }

    /// Starts the nodes and then one more, which owns almost nothing and so forwards nearly all
    /// requests. Without a secret, the few keys that it does own would differ from one boot to the next.
    #[track_caller]
    pub(crate) fn start_with_non_owner(self) -> Cluster {
        let template =
            self.template.env("RINGCACHED_SECRET", "seed = 1\nsecret = only for the tests");
        let mut cluster = Self { template, ..self }.flags("--weight 20").start();
        cluster.start_node_with(cluster.len(), "--weight 1");
        wait_until_all_serve(&cluster);
        cluster
    }

    pub(crate) fn nodes(self, count: usize) -> Self {
        Self { count, ..self }
    }

    /// Gives each node a warm file of its own.
    pub(crate) fn warm_file(self) -> Self {
        Self { has_warm_files: true, ..self }
    }

    /// Gives each node a flash file of this size.
    pub(crate) fn flash_mb(self, size: u64) -> Self {
        Self { flash_mb: Some(size), ..self }
    }

    pub(crate) fn config(self, text: &str) -> Self {
        Self { template: self.template.config(text), ..self }
    }

    pub(crate) fn profile(self, name: &str) -> Self {
        Self { template: self.template.profile(name), ..self }
    }

    pub(crate) fn threads(self, count: usize) -> Self {
        Self { template: self.template.threads(count), ..self }
    }

    /// Has the nodes use all their workers, although a test's load would need only one.
    pub(crate) fn shuffle_connections(self) -> Self {
        Self { template: self.template.shuffle_connections(), ..self }
    }

    pub(crate) fn memory_mb(self, limit: u64) -> Self {
        Self { template: self.template.memory_mb(limit), ..self }
    }

    pub(crate) fn copies(self, count: usize) -> Self {
        Self { template: self.template.copies(count), ..self }
    }

    pub(crate) fn grace(self, period: &str) -> Self {
        Self { template: self.template.grace(period), ..self }
    }

    pub(crate) fn secret_file(self, file: impl AsRef<Path>) -> Self {
        Self { template: self.template.secret_file(file), ..self }
    }

    /// Adds any other flags, separated by spaces.
    pub(crate) fn flags(self, line: &str) -> Self {
        Self { template: self.template.flags(line), ..self }
    }
}

pub(crate) fn wait_until_all_serve(nodes: &[impl Borrow<Node>]) {
    for node in nodes {
        wait_until("all nodes serve", || listed(node.borrow()) == nodes.len());
    }
}

/// Waits until all nodes serve, and none has anything left to send to another.
pub(crate) fn wait_until_caught_up(nodes: &[Node]) {
    wait_until_all_serve(nodes);
    wait_until("no slot is stale", || {
        let lines = nodes.iter().flat_map(|node| node.connect().lines("stats cluster\r\n"));
        lines.filter(|line| line.contains("stale_slots ")).all(|line| line.ends_with(" 0"))
    });
}

/// How many nodes own slots.
pub(crate) fn on_ring(node: &Node) -> usize {
    let lines = node.connect().lines("stats cluster\r\n");
    lines.iter().filter(|line| line.contains(":slots_primary ")).count()
}

/// How many nodes this one lists for clients.
pub(crate) fn listed(node: &Node) -> usize {
    let lines = node.connect().lines("config get cluster\r\n");
    lines.get(2).map_or(0, |line| line.split_whitespace().count())
}
