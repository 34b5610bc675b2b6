//! The console in a real browser, with nodes that die and join. `check.mjs` drives the browser.

use crate::browser::Browser;
use crate::support::cluster::{listed, nodes, start_another};
use crate::support::node::wait_until;

#[test]
#[ignore = "needs chromium, node and playwright-core"]
fn the_console_shows_the_ring_a_key_a_death_and_a_join() {
    // The key has all its copies again only after the grace period of the dead node.
    let options = "--profile local --grace 10s";
    let mut nodes = nodes("console", 3, options);
    let mut browser = Browser::open(&nodes[0]);
    nodes[0].connect().ask("set user:7 0 0 5\r\nvalue\r\n", "STORED\r\n");
    browser.expect("expect-ring");
    browser.expect("expect-verdict HEALTHY");
    browser.expect("expect-members 3");
    browser.expect("find user:7");
    for (scheme, width) in [("LIGHT", 1440), ("DARK", 1440), ("LIGHT", 390)] {
        browser.take_picture(&format!("{scheme}-{width}"), scheme, width);
    }
    drop(nodes.remove(2));
    browser.expect("expect-health cluster-console-2 suspect down");
    browser.expect("expect-verdict DEGRADED");
    nodes.push(start_another(&nodes, "console", 3, options));
    browser.expect("expect-share cluster-console-3");
    wait_until("the new node serves", || listed(&nodes[0]) == 3);
    browser.expect("find user:7");
    drop(nodes);
    browser.expect("expect-no-answer");
}

#[test]
#[ignore = "needs chromium, node and playwright-core"]
fn the_console_stays_responsive_with_a_hundred_members() {
    let nodes = nodes("console-many", 3, "--profile local");
    let mut browser = Browser::open(&nodes[0]);
    browser.expect("multiply-members 100");
    browser.expect("expect-in-sight Nodes: 100 serving");
    browser.expect("expect-smooth");
    browser.expect("expect-ring");
    browser.take_picture("many", "LIGHT", 1440);
}
