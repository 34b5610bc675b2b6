//! The client among slow servers and refused writes.

use crate::support::client::run;
use crate::support::cluster::{Cluster, listed};
use crate::support::node::Node;
use crate::support::wait::{TIMEOUT, wait_until};
use ringcached::LocalNode;
use ringcached_client::{Client, ClientError};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;
use tokio::sync::Notify;

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a server that answers each command line by a script. Returns its address.
fn scripted_server(script: impl Fn(&str) -> String + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = move |stream: TcpStream| {
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        while let Some(line) = lines.next() {
            if line.starts_with("ms ") {
                lines.next();
            }
            let _ = (&stream).write_all(script(&line).as_bytes());
        }
    };
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    address
}

/// Starts a server that knows only meta commands, and answers these by a script.
fn plain_server(script: impl Fn(&str) -> &'static str + Clone + Send + 'static) -> String {
    scripted_server(move |line| {
        if line.starts_with('m') { script(line) } else { "ERROR\r\n" }.into()
    })
}

#[test]
#[ignore = "full suite"]
fn slow_servers_get_the_whole_timeout() {
    run(async {
        let timeout = Duration::from_secs(4);
        let server = plain_server(move |_| {
            thread::sleep(timeout / 3);
            "EN\r\n"
        });
        let cache = Client::builder().nodes([server]).timeout(timeout).connect().await?;
        assert_eq!(cache.get("k").await.unwrap(), None);
        assert!(!cache.delete("k").await.unwrap());
        Ok(())
    });
}

#[test]
fn the_client_tries_the_next_seed_after_a_refusal() {
    let cluster = Cluster::builder().nodes(1).profile("local").threads(1).start();
    run(async {
        let full = scripted_server(|_| "ERROR Too many open connections\r\n".into());
        assert!(matches!(Client::connect([&full]).await, Err(ClientError::Refused(_))));
        Client::connect([full, cluster[0].address().to_string()]).await?.set("k", "v", None).await
    });
}

#[test]
#[ignore = "full suite"]
fn an_endpoint_lists_the_servers() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    let [a, b, c] = ["VA 1\r\na\r\n", "VA 1\r\nb\r\n", "VA 1\r\nc\r\n"]
        .map(|reply| plain_server(move |_| reply).replace(':', "||"));
    let endpoint = scripted_server(move |line| {
        let asked = (line == "config get cluster").then(|| ASKED.fetch_add(1, Ordering::Relaxed));
        let list = match asked {
            Some(0) => format!("1\n{a} {b}\n"),
            // Without a new list, the old one stays.
            None | Some(1) => return "ERROR\r\n".into(),
            Some(_) => format!("2\n{b} {c}\n"),
        };
        format!("CONFIG cluster 0 {}\r\n{list}\r\nEND\r\n", list.len())
    });
    run(async {
        let cache = Client::builder().nodes([endpoint]).timeout(TIMEOUT).connect().await?;
        loop {
            let found = cache.get_many((0..100).map(|number| format!("key-{number}"))).await?;
            let servers: BTreeSet<_> = found.values().map(|value| value[0]).collect();
            if servers == BTreeSet::from(*b"bc") {
                return Ok(());
            }
            assert_eq!(servers, BTreeSet::from(*b"ab"));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}

#[test]
#[ignore = "full suite"]
fn a_node_of_another_cluster_gets_no_request() {
    let [own, stranger] = ["--cluster own", "--cluster other"]
        .map(|name| Cluster::builder().nodes(1).profile("local").threads(1).flags(name).start());
    let standalone = Node::builder().standalone().start();
    let seeds = [&own[0], &stranger[0], &standalone].map(|node| node.address().to_string());
    run(async {
        let cache = Client::builder().nodes(seeds).timeout(TIMEOUT / 5).connect().await?;
        cache.set("k", "v", None).await?;
        drop(own);
        assert!(cache.set("k", "v", None).await.is_err());
        Ok(())
    });
    assert_eq!([&stranger[0], &standalone].map(|node| node.count("stats", "cmd_set")), [0, 0]);
}

#[test]
#[ignore = "full suite"]
fn a_lone_node_among_the_seeds_does_not_hide_the_cluster() {
    let cluster = Cluster::builder().nodes(2).start();
    let stray = Cluster::builder().nodes(1).flags("--cluster typo").start();
    let seeds = [&stray[0], &cluster[0]].map(|node| node.address().to_string());
    run(async {
        let cache = Client::builder().nodes(seeds).timeout(TIMEOUT).connect().await?;
        cache.set("k", "v", None).await?;
        Ok(())
    });
    cluster[1].connect().ask("mg k v\r\n", "VA 1\r\nv\r\n");
}

#[test]
#[ignore = "full suite"]
fn an_add_that_is_refused_until_its_timeout_is_not_unconfirmed() {
    let slow = plain_server(|_| {
        thread::sleep(Duration::from_millis(150));
        "SERVER_ERROR not enough live nodes for writes\r\n"
    });
    run(async {
        let cache = Client::builder().nodes([slow]).timeout(TIMEOUT / 5).connect().await?;
        let refused = cache.add("k", "v", None).await;
        assert!(matches!(refused, Err(ClientError::Refused(_))), "{refused:?}");
        Ok(())
    });
}

#[test]
fn a_refused_recache_ends_at_once() {
    static REFUSALS: AtomicUsize = AtomicUsize::new(0);
    let server = plain_server(|line| {
        if !line.contains(" N") {
            return "EN\r\n";
        }
        REFUSALS.fetch_add(1, Ordering::Relaxed);
        "SERVER_ERROR not enough live nodes for writes\r\n"
    });
    run(async {
        let cache = Client::builder().nodes([server]).timeout(TIMEOUT).connect().await?;
        let fetch = async || Ok::<_, ClientError>("computed");
        assert_eq!(cache.get_or_fetch("k", MINUTE, fetch).await?, "computed");
        Ok(())
    });
    assert_eq!(REFUSALS.load(Ordering::Relaxed), 1);
}

#[test]
#[ignore = "full suite"]
fn a_query_goes_on_while_its_right_to_recache_is_extended() {
    static EXTENDING: Notify = Notify::const_new();
    static WENT_ON: Barrier = Barrier::new(2);
    static EXTENSIONS: AtomicUsize = AtomicUsize::new(0);
    let server = plain_server(|line| match line {
        "mg k v c t" => "EN\r\n",
        "mg k c" => {
            EXTENDING.notify_one();
            WENT_ON.wait();
            "HD c7\r\n"
        }
        _ if line.contains(" N") => "VA 0 c7 W\r\n\r\n",
        _ => {
            EXTENSIONS.fetch_add((line == "mg k T5").into(), Ordering::Relaxed);
            "HD\r\n"
        }
    });
    run(async {
        let cache = Client::builder().nodes([server]).timeout(TIMEOUT / 2).connect().await?;
        let fetch = async || {
            EXTENDING.notified().await;
            WENT_ON.wait();
            Ok::<_, ClientError>("computed")
        };
        cache.get_or_fetch("k", MINUTE, fetch).await.map(drop)
    });
    assert_eq!(
        EXTENSIONS.load(Ordering::Relaxed),
        1,
        "the extension neither timed out nor was cut"
    );
}

#[test]
fn a_lock_survives_a_failed_read() {
    let server = plain_server(|line| match line {
        "mg job v" => "EN\r\n",
        _ if line.starts_with("mg") => "SERVER_ERROR out of memory\r\n",
        _ => "HD c7\r\n",
    });
    run(async {
        let cache = Client::builder().nodes([server]).timeout(TIMEOUT).connect().await?;
        assert_eq!(cache.try_lock("job", MINUTE).await?.map(|lock| lock.token()), Some(7));
        Ok(())
    });
}

#[test]
fn cached_queries_need_no_writes() {
    let mut cluster = Cluster::builder()
        .nodes(2)
        .profile("local")
        .threads(1)
        .flags("--min-nodes-for-writes 2")
        .start();
    run(async {
        let cache = Client::connect([cluster[0].address().to_string()]).await?;
        cache.set("old", "cached", MINUTE).await?;
        drop(cluster.pop());
        wait_until("one node is left", || listed(&cluster[0]) == 1);
        let cache = Client::connect([cluster[0].address().to_string()]).await?;
        let fetch = async || Ok::<_, ClientError>("computed");
        assert_eq!(cache.get_or_fetch("new", MINUTE, fetch).await?, "computed");
        assert_eq!(cache.get_or_fetch("old", MINUTE, fetch).await?, "cached");
        Ok(())
    });
}

#[test]
#[ignore = "full suite"]
fn a_local_node_needs_its_majority() {
    run(async {
        let first = LocalNode::builder().min_nodes_for_writes(2).start().await.unwrap();
        let refused = first.add("k", "v", None).await;
        assert!(matches!(refused, Err(ClientError::Refused(_))), "{refused:?}");
        let _second = LocalNode::builder().join([first.peer_address()]).start().await.unwrap();
        // The protocol reads so many seconds as a date.
        first.lock("job", MINUTE * 60 * 24 * 31).await?.release().await
    });
}

#[test]
#[ignore = "full suite"]
fn waiting_for_a_lock_survives_a_stall() {
    let node = Node::builder().standalone().flags("--admin-listen off").start();
    run(async {
        let cache = Client::connect([node.address().to_string()]).await?;
        node.stall();
        let resume = async {
            for _ in 0..2 {
                assert!(cache.get("k").await.is_err());
            }
            node.signal("CONT");
        };
        tokio::join!(cache.lock("job", TIMEOUT), resume).0?.release().await
    });
}

#[test]
fn the_longest_duration_means_forever() {
    let node = Node::builder().standalone().flags("--admin-listen off").start();
    run(async {
        let builder = Client::builder().nodes([node.address().to_string()]);
        let cache = builder.timeout(Duration::MAX).connect().await?;
        let century = MINUTE * 60 * 24 * 36_500;
        for (value, ttl) in [("first", Duration::MAX), ("second", century)] {
            let fetch = async || Ok::<_, ClientError>(value);
            assert_eq!(cache.get_or_fetch("k", ttl, fetch).await?, "first");
        }
        Ok(())
    });
}

#[test]
fn debug_output_shows_no_secrets() {
    let builders =
        (Client::builder().user("shop", "s3cret"), LocalNode::builder().secret("s3cret"));
    assert!(!format!("{builders:?}").contains("s3cret"));
}
