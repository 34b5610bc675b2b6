//! Ten tasks ask for the same slow query at once, and only one of them runs it.
//!
//! Start a node, then: `cargo run --example cached_query -- 127.0.0.1:11211`

use ringcached_client::{Client, ClientError};
use std::time::Duration;
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:11211".to_owned());
    let cache = Client::connect([address]).await?;
    cache.delete("best-seller").await?;

    let mut tasks = JoinSet::new();
    for _ in 0..10 {
        let cache = cache.clone();
        let ttl = Duration::from_secs(60);
        tasks.spawn(async move { cache.get_or_fetch("best-seller", ttl, slow_query).await });
    }
    for answer in tasks.join_all().await {
        println!("best seller: {}", answer?.escape_ascii());
    }
    Ok(())
}

async fn slow_query() -> Result<&'static str, ClientError> {
    println!("running the query");
    tokio::time::sleep(Duration::from_millis(200)).await;
    Ok("umbrella")
}
