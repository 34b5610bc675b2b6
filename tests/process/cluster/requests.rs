//! Any node answers requests for any key.

use crate::support::cluster::Cluster;
use crate::support::node::Node;

#[test]
#[ignore = "full suite"]
fn every_key_is_readable_through_every_node() {
    let cluster = Cluster::builder().nodes(3).start();
    let mut clients: Vec<_> = cluster.iter().map(Node::connect).collect();
    for number in 0..200 {
        let key = format!("key-{number}");
        let value = format!("value of {number}");
        let writer = &mut clients[number % 3];
        writer.ask(&format!("set {key} 7 0 {}\r\n{value}\r\n", value.len()), "STORED\r\n");
        for client in &mut clients {
            let expected = format!("VALUE {key} 7 {}\r\n{value}\r\nEND\r\n", value.len());
            client.ask(&format!("get {key}\r\n"), &expected);
        }
    }
}

#[test]
#[ignore = "full suite"]
fn pipelines_are_answered_in_order() {
    let cluster = Cluster::builder().nodes(3).start();
    let mut client = cluster[1].connect();
    let mut request = String::new();
    let mut reply = String::new();
    for number in 0..500 {
        request += &format!("set k{number} 0 0 4\r\n{number:04}\r\nget k{number}\r\n");
        reply += &format!("STORED\r\nVALUE k{number} 0 4\r\n{number:04}\r\nEND\r\n");
        request += &format!("mg k{number} v O{number} k\r\nincr k{number} 1\r\n");
        reply += &format!("VA 4 O{number} kk{number}\r\n{number:04}\r\n{}\r\n", number + 1);
    }
    client.ask(&request, &reply);
}

#[test]
#[ignore = "full suite"]
fn multigets_are_answered_in_the_order_asked() {
    let cluster = Cluster::builder().nodes(3).start();
    let mut writer = cluster[0].connect();
    let mut line = "get".to_owned();
    let mut reply = String::new();
    for number in 0..100 {
        if number % 3 > 0 {
            writer.ask(&format!("set m{number} 0 0 1\r\nx\r\n"), "STORED\r\n");
            reply += &format!("VALUE m{number} 0 1\r\nx\r\n");
        }
        line += &format!(" m{number}");
    }
    cluster[2].connect().ask(&format!("{line}\r\n"), &format!("{reply}END\r\n"));
}

#[test]
fn large_values_cross_nodes() {
    let cluster = Cluster::builder().nodes(3).start();
    let value = "x".repeat(900_000);
    for number in 0..6 {
        let set = format!("set large{number} 0 0 900000\r\n{value}\r\n");
        cluster[number % 3].connect().ask(&set, "STORED\r\n");
        let reply = format!("VALUE large{number} 0 900000\r\n{value}\r\nEND\r\n");
        cluster[(number + 1) % 3].connect().ask(&format!("get large{number}\r\n"), &reply);
    }
}

#[test]
#[ignore = "full suite"]
fn replies_larger_than_a_frame_arrive_complete() {
    let cluster = Cluster::builder().nodes(3).start();
    let value = "y".repeat(500_000);
    let mut line = "get".to_owned();
    let mut reply = String::new();
    let mut client = cluster[0].connect();
    for number in 0..40 {
        client.ask(&format!("set p{number} 0 0 500000\r\n{value}\r\n"), "STORED\r\n");
        line += &format!(" p{number}");
        reply += &format!("VALUE p{number} 0 500000\r\n{value}\r\n");
    }
    client.ask(&format!("{line}\r\n"), &format!("{reply}END\r\n"));
}

#[test]
#[ignore = "full suite"]
fn increments_count_exactly_once() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster[0].connect().ask("set n 0 0 1\r\n0\r\n", "STORED\r\n");
    std::thread::scope(|scope| {
        for node in &cluster {
            scope.spawn(|| {
                let mut client = node.connect();
                for _ in 0..200 {
                    let lines = client.lines("incr n 1\r\nget none\r\n");
                    assert!(lines[0].parse::<u64>().is_ok(), "{lines:?}");
                }
            });
        }
    });
    cluster[1].connect().ask("get n\r\n", "VALUE n 0 3\r\n600\r\nEND\r\n");
}

#[test]
#[ignore = "full suite"]
fn recaches_have_one_winner_in_the_cluster() {
    let cluster = Cluster::builder().nodes(3).start();
    for number in 0..20 {
        let request = format!("mg recache{number} v N30\r\nget none\r\n");
        let wins = |node: &&Node| node.connect().lines(&request)[0].ends_with('W');
        let winners = cluster.iter().filter(wins);
        assert_eq!(winners.count(), 1, "recache{number}");
    }
}
