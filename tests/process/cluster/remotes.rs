//! Old fleets and other regions, when nothing goes wrong. `tests/system/remotes` has the faults, and
//! real memcached servers.

use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::assert_prints;
use crate::support::reservation::Ports;
use crate::support::wait::wait_until;

const SET: &str = "set key 7 0 3\r\nold\r\n";
const GET: &str = "get key\r\n";
const HIT: &str = "VALUE key 7 3\r\nold\r\nEND\r\n";

fn has_item(node: &Node) -> bool {
    !node.connect().lines(GET).is_empty()
}

#[test]
fn an_import_copies_the_items_of_an_old_server() {
    let old = Node::builder().start();
    old.connect().ask(SET, "STORED\r\n");
    let new = Node::builder().start();
    assert_prints(&format!("import --from {} --server {}", old.address(), new.address()), 0, "");
    new.connect().ask(GET, HIT);
}

#[test]
fn an_old_server_fills_misses_and_loses_what_is_overwritten() {
    let old = Node::builder().start();
    old.connect().ask(SET, "STORED\r\n");
    let fleet = format!("[fleets.old]\nservers = ['{}']\nread-through = true", old.address());
    let new = Node::builder().config(&fleet).start();
    wait_until("the item is read through", || has_item(&new));
    new.connect().ask(GET, HIT);
    old.connect().ask(GET, HIT);
    new.connect().ask("set key 0 0 3\r\nnew\r\n", "STORED\r\n");
    wait_until("the old value is gone", || !has_item(&old));
}

#[test]
fn a_delete_reaches_the_other_region() {
    let ports = Ports::reserve();
    let [here, there] = [(0, 1), (1, 0)].map(|(own, other)| {
        let link = format!(
            "remotes.name = 'r{own}'\n[regions.r{other}]\nservers = ['127.0.0.1:{}']\ninsecure = true",
            ports.nth(other)
        );
        Node::builder().port(ports.nth(own)).config(&link).start()
    });
    let delete_here = || {
        there.connect().ask(SET, "STORED\r\n");
        here.connect().ask("delete key\r\n", "NOT_FOUND\r\n");
        wait_until("the delete arrives", || !has_item(&there));
    };
    there.connect().ask("ms other 1\r\nx\r\n", "HD\r\n");
    delete_here();
    there.connect().ask("mg other\r\n", "HD\r\n");
}

#[test]
#[ignore = "full suite"]
fn a_delete_outlasts_a_stop_of_all_nodes_while_the_old_server_is_away() {
    let folder = Folder::new();
    let ports = Ports::reserve();
    let old = Node::builder().port(ports.nth(0)).warm_file(folder.write("old.warm", ""));
    let server = old.start();
    server.connect().ask(&format!("{SET}ms other 1 q\r\nx\r\n"), "STORED\r\n");
    server.stop();

    let fleet = format!("[fleets.old]\nservers = ['127.0.0.1:{}']", ports.nth(0));
    let new = Node::builder().config(&fleet).warm_file(folder.write("new.warm", ""));
    let node = new.start();
    node.connect().ask("delete key\r\n", "NOT_FOUND\r\n");
    node.stop();

    let server = old.start();
    assert!(has_item(&server));
    let _node = new.start();
    wait_until("the delete arrives", || !has_item(&server));
    server.connect().ask("mg other\r\n", "HD\r\n");
}

#[test]
fn status_says_how_many_items_were_dropped_for_a_remote() {
    let node = Node::builder().start();
    let writes = "ms a:1 0 q\r\n\r\nms a:2 0 q\r\n\r\nms b:1 0 q\r\n\r\n";
    node.connect().ask(&format!("{writes}remote flush a:\r\n"), "OK\r\n");
    assert_prints(&format!("status --server {}", node.address()), 0, "dropped about 2 items");
}
