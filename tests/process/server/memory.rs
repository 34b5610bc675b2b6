//! The memory of the process, as the system reports it.

use crate::support::node::Node;
use std::fs;

const LIMIT_MB: u64 = 64;

/// The number of page faults so far.
fn page_faults(node: &Node) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap();
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    after_name.split(' ').nth(7).unwrap().parse().unwrap()
}

/// The peak without the program's own code, of which the kernel maps up to a megabyte more in one run than in another.
fn peak_data_kb(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let files = status.lines().find_map(|line| line.strip_prefix("RssFile:")).unwrap();
    node.peak_kb() - files.trim_end_matches("kB").trim().parse::<u64>().unwrap()
}

#[test]
#[ignore = "full suite"]
fn large_values_of_changing_sizes_stay_within_the_limit() {
    let node = Node::builder().memory_mb(LIMIT_MB).threads(2).start();
    let mut client = node.connect();
    let empty = node.peak_kb();
    let mut write = |count: usize, least: usize, step: usize| {
        for number in 0..count {
            let value = "x".repeat(least + number * 7919 % step);
            let set = format!("set k{number} 0 0 {}\r\n{value}\r\n", value.len());
            client.ask(&set, "STORED\r\n");
        }
    };
    // Twice the memory limit, in sizes that would fragment a general heap.
    write(1500, 66_000, 54_000);
    write(200, 400_000, 600_000);
    write(1500, 3_000, 2_000);
    let taken = node.peak_kb() - empty;
    assert!(taken < LIMIT_MB * 1024 * 11 / 10, "{taken} kB are taken at -m {LIMIT_MB}");
}

#[test]
#[ignore = "full suite"]
fn an_index_that_grows_and_shrinks_stays_within_the_limit() {
    const LIMIT_MB: u64 = 100;
    let node = Node::builder().memory_mb(LIMIT_MB).threads(1).start();
    let mut client = node.connect();
    let empty = peak_data_kb(&node);
    let mut keys = 0..;
    for (batches, len) in [(1200, 100), (400, 1000), (2500, 20), (400, 1000)] {
        let rest = format!("0 0 {len} noreply\r\n{}\r\n", "x".repeat(len));
        for _ in 0..batches {
            let sets: Vec<_> =
                keys.by_ref().take(1000).map(|key| format!("set {key} {rest}")).collect();
            client.send(sets.concat());
            // This weighs the index. The crawler does so on a timer, which would make the peak depend on the
            // speed of the machine.
            client.lines("stats slabs\r\n");
        }
        let taken = peak_data_kb(&node) - empty;
        assert!(
            taken < LIMIT_MB * 1024 * 107 / 100,
            "{taken} kB are taken with values of {len} bytes"
        );
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn memory_that_many_namespaces_give_up_is_not_kept_twice_on_linux() {
    let namespaces: Vec<_> =
        (0..32).map(|n| format!("namespaces.n{n}.prefix = '{n}:'\n")).collect();
    let node = Node::builder().memory_mb(LIMIT_MB).threads(2).config(&namespaces.concat()).start();
    let mut client = node.connect();
    let empty = node.peak_kb();
    // Small segments fill the memory, and then have to make way for large values.
    for (count, least) in [(16_000, 3000), (400, 200_000)] {
        for number in 0..count {
            let value = "x".repeat(least + number * 7919 % 3000);
            let set =
                format!("set {}:{number} 0 0 {} noreply\r\n{value}\r\n", number % 32, value.len());
            client.send(set);
        }
    }
    client.ask("mn\r\n", "MN\r\n");
    let taken = node.peak_kb() - empty;
    assert!(taken < LIMIT_MB * 1024 * 23 / 20, "{taken} kB are taken at -m {LIMIT_MB}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn large_values_reuse_memory_on_linux() {
    const WRITES: usize = 400;
    let node = Node::builder().memory_mb(LIMIT_MB).threads(1).start();
    let mut client = node.connect();
    let mut write = |count: usize, keys: usize| {
        for number in 0..count {
            let value = "x".repeat(100_000 + number * 7919 % 2_000);
            let set = format!("set k{} 0 0 {}\r\n{value}\r\n", number % keys, value.len());
            client.ask(&set, "STORED\r\n");
        }
    };
    write(20, 10);
    let before = page_faults(&node);
    write(WRITES, 10);
    // Each value has 25 pages.
    let faults = page_faults(&node) - before;
    assert!(faults < 2 * WRITES as u64, "{faults} page faults for {WRITES} values overwritten");
    write(1000, 1000);
    let before = page_faults(&node);
    write(WRITES, 1000);
    let faults = page_faults(&node) - before;
    assert!(faults < 2 * WRITES as u64, "{faults} page faults for {WRITES} values at the limit");
}
