//! The warm file, from its bytes to a node that starts with it.
//!
//! - If a node accepts a file, the one that it writes next is accepted too, and adds or changes no item.
//! - No file keeps a node from reading its own writes.
//!
//! An input is a file whose checksums may be wrong, since no fuzzer could guess them. The node has
//! flash if the file seems to have a chunk about that.

use crate::connection::Connection;
use crate::contains;
use crate::node::{START, SmallNode, empty_store, empty_store_with_flash, items, layout};
use crate::script::TICK;
use ringcached_node::Settings;
use ringcached_node::testing::{NodeHost, read_warm_file, repair_checksums, write_warm_file};
use ringcached_ring::NodeId;

const ME: NodeId = NodeId(1);

/// How that chunk begins: with the end of its length, and its kind.
const FLASH_CHUNK: &[u8] = b"\0\0\xf7\xff\xff\xff";

pub(crate) fn check(input: &[u8]) {
    restart(input);
}

/// Returns the number of items after two restarts, or none if the file is refused.
fn restart(input: &[u8]) -> Option<usize> {
    let mut file = input.to_vec();
    repair_checksums(&mut file);
    let new_store = if contains(input, FLASH_CHUNK) { empty_store_with_flash } else { empty_store };
    let store = new_store(ME);
    let (ring, epochs, outbox) = read_warm_file(&file, &store, layout().seed, START)?;

    let next_file = write_warm_file(&store, ring.as_ref(), epochs.as_ref(), outbox.as_ref(), START);
    let next_store = new_store(ME);
    let saved = read_warm_file(&next_file, &next_store, layout().seed, START);
    assert_eq!(saved, Some((ring.clone(), epochs.clone(), outbox.clone())));
    let before = items(&store, START);
    let after = items(&next_store, START);
    // Namespaces may leave no room for an item, or shorten its life.
    assert!(after.iter().all(|(key, (_, value))| before[key].1 == *value));

    let node = SmallNode::new(ME, Settings::default(), store, &NodeHost::default());
    if let Some(outbox) = outbox {
        node.parts.replication.remotes.restore(outbox);
    }
    node.add_remote();
    let mut client = Connection::open(&node);
    if client.ask("set k 0 0 3\r\nnew\r\n") == "STORED\r\n" {
        assert_eq!(client.ask("mg k v\r\n"), "VA 3\r\nnew\r\n");
    }
    let mut controller = node.controller(&[ME], ring, epochs);
    for _ in 0..3 {
        node.advance(TICK);
        controller.handle_tick(node.now()).unwrap();
        while let Some(build) = controller.poll_ring_build() {
            controller.handle_built_rings(build.build()).unwrap();
        }
    }
    Some(after.len())
}

#[test]
fn the_corpus_has_the_current_format() {
    assert_eq!(restart(include_bytes!("corpus/warm_file/every-chunk")), Some(2));
    // One of these has lost its value, which another node may have.
    assert_eq!(restart(include_bytes!("corpus/warm_file/values-on-flash")), Some(3));
}
