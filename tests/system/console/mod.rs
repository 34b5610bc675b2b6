//! The console in a real browser, with nodes that die and join. `check.mjs` drives the browser.

use crate::browser::Browser;
use crate::support::cluster::{Cluster, listed};
use crate::support::http::address;
use crate::support::wait::wait_until;

#[test]
fn the_console_shows_a_key_a_death_and_a_join() {
    // The key has all its copies again only after the grace period of the dead node.
    let mut cluster = Cluster::builder().nodes(3).profile("local").grace("10s").start();
    let mut browser = Browser::open(&cluster[0]);
    browser.expect("expect-verdict HEALTHY");
    browser.expect("expect-members 3");
    browser.expect("expect-arc node-0 serving");
    let mut client = cluster[0].connect();
    client.ask("set user:7 0 0 5\r\nvalue\r\n", "STORED\r\n");
    let reads = (0..300).map(|key| format!("mg {key}\r\n")).collect::<Vec<_>>().concat();
    client.ask(&reads, &"EN\r\n".repeat(300));
    browser.expect("expect-executing node-1");
    browser.take_picture("light", "LIGHT", 1440);
    browser.expect("find user:7");

    drop(cluster.remove(2));
    browser.expect("click Overview");
    browser.expect("expect-health node-2 down");
    browser.expect("expect-verdict DEGRADED");
    browser.expect("expect-arc node-2 down");
    browser.expect("expect-mark node-2 down");
    browser.take_picture("phone", "LIGHT", 390);
    browser.expect("expect-no-overflow");
    browser.take_picture("dark", "DARK", 1440);
    browser.expect("click Events");
    browser.expect("expect-event-once node node-2 is down");

    cluster.start_node(3);
    wait_until("the new node serves", || listed(&cluster[0]) == 3);
    // A page that is opened later still shows what happened.
    browser.expect(&format!("open http://{}/", address(&cluster[0])));
    browser.expect("expect-arc node-3 new");
    browser.expect("click Metrics");
    browser.expect("expect-lines node-3");
    browser.expect("click Last day");
    browser.expect("expect-mark node-2 down");
    browser.expect("find user:7");
    drop(cluster);
    browser.expect("expect-no-answer");
}

#[test]
fn the_console_stays_responsive_with_a_hundred_members() {
    let cluster = Cluster::builder().nodes(3).profile("local").start();
    let mut browser = Browser::open(&cluster[0]);
    browser.expect("multiply-members 100");
    browser.expect("expect-in-sight All 100 nodes are up");
    browser.expect("expect-smooth");
    browser.expect("expect-arc node-99 serving");
    browser.take_picture("many", "LIGHT", 1440);
}

#[test]
fn the_console_shows_the_forecast_once_there_is_one() {
    let cluster = Cluster::builder()
        .nodes(2)
        .memory_mb(8)
        .config("namespaces.sessions = { prefix = '1', min = '10%' }")
        .start();
    let mut browser = Browser::open(&cluster[0]);
    browser.expect("expect-forecast No forecast yet");
    let mut client = cluster[0].connect();
    let value = "x".repeat(5000);
    for key in 0..2000 {
        client.ask(&format!("ms {key} {}\r\n{value}\r\n", value.len()), "HD\r\n");
    }
    let reads = (0..2000).map(|key| format!("mg {key}\r\n")).collect::<Vec<_>>().concat();
    client.lines(&format!("{reads}get none\r\n"));
    browser.expect("expect-forecast points");
    browser.take_picture("forecast", "LIGHT", 1440);
    browser.take_picture("forecast-phone", "LIGHT", 390);
    browser.expect("expect-no-overflow");
}
