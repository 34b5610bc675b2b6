//! The client and `ringcached lock` among slow servers, refused writes and commands that linger.

use crate::client::{FLAGS, run};
use crate::node::{Node, PATIENCE, path, program, stable_port, wait_until};
use crate::nodes::{listed, nodes};
use ringcached::client::{Client, ClientError, LocalNode};
use std::fs::{self, File};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a server with one reply for `stats`. It misses all items, after a delay.
async fn fake_server(statistics: &'static str, delay: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut lines = BufReader::new(stream).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    let mut reply = statistics;
                    if !line.starts_with("stats") {
                        tokio::time::sleep(delay).await;
                        reply = "EN\r\n";
                    }
                    let _ = lines.get_mut().write_all(reply.as_bytes()).await;
                }
            });
        }
    });
    address
}

#[test]
fn slow_servers_get_the_whole_timeout() {
    run(async {
        let timeout = Duration::from_secs(4);
        let server = fake_server("ERROR\r\n", timeout / 3).await;
        let cache = Client::builder().nodes([server]).timeout(timeout).connect().await?;
        assert_eq!(cache.get("k").await, Ok(None));
        assert_eq!(cache.delete("k").await, Ok(false));
        Ok(())
    });
}

#[test]
fn a_refusing_seed_is_passed_over() {
    let nodes = nodes("client-seed", 1, FLAGS);
    run(async {
        let full = fake_server("ERROR Too many open connections\r\n", Duration::ZERO).await;
        assert!(matches!(Client::connect([&full]).await, Err(ClientError::Refused(_))));
        Client::connect([full, nodes[0].address().to_string()]).await?.set("k", "v", None).await
    });
}

#[test]
fn cached_queries_need_no_writes() {
    let mut nodes = nodes("client-minority", 2, &format!("{FLAGS} --min-nodes-for-writes 2"));
    run(async {
        let cache = Client::connect([nodes[0].address().to_string()]).await?;
        cache.set("old", "cached", MINUTE).await?;
        drop(nodes.pop());
        wait_until("one node is left", || listed(&nodes[0]) == 1);
        let cache = Client::connect([nodes[0].address().to_string()]).await?;
        let fetch = async || Ok::<_, ClientError>("computed");
        assert_eq!(cache.get_or_fetch("new", MINUTE, fetch).await?, "computed");
        assert_eq!(cache.get_or_fetch("old", MINUTE, fetch).await?, "cached");
        Ok(())
    });
}

#[test]
fn a_local_node_needs_its_majority() {
    run(async {
        let first = LocalNode::builder().min_nodes_for_writes(2).start().await?;
        let refused = first.add("k", "v", None).await;
        assert!(matches!(refused, Err(ClientError::Refused(_))), "{refused:?}");
        let _second = LocalNode::builder().join([first.peer_address()]).start().await?;
        // The protocol reads so many seconds as a date.
        first.lock("job", MINUTE * 60 * 24 * 31).await?.release().await
    });
}

#[test]
fn a_stall_ends_no_wait_for_a_lock() {
    let node = Node::start("client-lock-stall", "--peer-listen off --admin-listen off");
    run(async {
        let cache = Client::connect([node.address().to_string()]).await?;
        node.stall();
        let resume = async {
            for _ in 0..2 {
                assert!(cache.get("k").await.is_err());
            }
            node.signal("CONT");
        };
        tokio::join!(cache.lock("job", PATIENCE), resume).0?.release().await
    });
}

#[test]
fn debug_output_shows_no_secrets() {
    let builders =
        (Client::builder().user("shop", "s3cret"), LocalNode::builder().secret("s3cret"));
    assert!(!format!("{builders:?}").contains("s3cret"));
}

#[test]
fn a_lock_outlasts_all_its_processes() {
    let nodes = nodes("client-lock-orphan", 1, FLAGS);
    let job = format!("lock job --server {}", nodes[0].address());
    // The shell ends at once. One orphan is stopped; the other tries to get the lock for some time.
    let second = format!("{} {job} --no-wait -- echo twice", env!("CARGO_BIN_EXE_ringcached"));
    let script = format!(
        "sleep 600 & trap '' TERM; (for try in $(seq 10); do {second}; done; echo over) & exit 7"
    );
    let output = program(&format!("{job} -- sh -c")).arg(script).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "over\n");
    assert_eq!(output.status.code(), Some(7));
}

#[test]
fn lead_waits_for_the_first_node() {
    let (port, log) = (stable_port(), path("client-lead-early.log"));
    let mut lead = program(&format!("lead job --server 127.0.0.1:{port} -- true"));
    let mut lead = lead.stderr(File::create(&log).unwrap()).spawn().unwrap();
    wait_until("it finds no node", || fs::metadata(&log).unwrap().len() > 0);
    let flags = format!("-p {port} --peer-listen off --admin-listen off");
    let _node = Node::start_as("client-lead-early", &flags);
    wait_until("the command has run", || lead.try_wait().unwrap().is_some());
    assert!(lead.wait().unwrap().success());
}
