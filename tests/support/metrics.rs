//! Reads a node's `/metrics`.

use crate::support::http::{address, raw};
use crate::support::node::Node;

pub(crate) fn scrape(node: &Node) -> String {
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {}\r\n\r\n", address(node));
    let reply = raw(address(node), request.as_bytes());
    let (head, text) = reply.split_once("\r\n\r\n").unwrap();
    assert!(head.to_lowercase().contains("content-type: text/plain; version=0.0.4"), "{head}");
    text.to_owned()
}

/// The value of one series, named with its labels.
pub(crate) fn value(text: &str, series: &str) -> Option<f64> {
    let values = text.lines().filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    let values: Vec<f64> = values.map(|value| value.parse().unwrap()).collect();
    assert!(values.len() < 2, "{series} is there more than once");
    values.first().copied()
}
