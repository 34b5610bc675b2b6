//! Several nodes that form one cluster.

use crate::support::node::{Node, secret_file, stable_port, wait_until};
use std::borrow::Borrow;

/// Starts `count` nodes that have found each other. No two tests may use the same name.
pub(crate) fn nodes(name: &str, count: usize, flags: &str) -> Vec<Node> {
    let nodes = nodes_at_once(name, count, flags);
    wait_until_all_serve(&nodes);
    nodes
}

/// Starts `count` nodes, and returns as soon as each of them is ready.
pub(crate) fn nodes_at_once(name: &str, count: usize, flags: &str) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for number in 0..count {
        nodes.push(start_another(&nodes, name, number, flags));
    }
    nodes
}

/// Three nodes, of which the last owns almost nothing: others answer whatever it is asked. The
/// seed decides which keys it owns, so a fixed one gives equal results everywhere.
pub(crate) fn start_with_non_owner(name: &str, flags: &str) -> Vec<Node> {
    let flags = format!("--secret-file {} {flags}", secret_file(name).display());
    let mut nodes = nodes_at_once(name, 2, &format!("--weight 20 {flags}"));
    nodes.push(start_another(&nodes, name, 2, &format!("--weight 1 {flags}")));
    wait_until_all_serve(&nodes);
    nodes
}

/// Starts one more node, which joins these.
pub(crate) fn start_another(nodes: &[Node], name: &str, number: usize, flags: &str) -> Node {
    let join = nodes
        .first()
        .map_or(String::new(), |first| format!("--join {}", first.ready["peer"].as_str().unwrap()));
    let name = format!("cluster-{name}-{number}");
    let port = if flags.contains("-p ") { String::new() } else { format!("-p {}", stable_port()) };
    let threads = if flags.contains("-t ") { "" } else { "-t 2" };
    let flags =
        format!("{port} {threads} --peer-listen 127.0.0.1:0 {join} --node-id {name} {flags}");
    Node::start_as(&name, &flags)
}

pub(crate) fn wait_until_all_serve(nodes: &[impl Borrow<Node>]) {
    for node in nodes {
        wait_until("all nodes serve", || listed(node.borrow()) == nodes.len());
    }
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
