//! Runs a job unless another program is running it. Start it twice at once to see both cases.
//!
//! Start a node, then: `cargo run --example locked_job -- 127.0.0.1:11211`

use ringcached_client::Client;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:11211".to_owned());
    let cache = Client::connect([address]).await?;

    let Some(lock) = cache.try_lock("nightly-report", Duration::from_secs(10)).await? else {
        println!("another program is writing the report");
        return Ok(());
    };
    println!("writing the report, with fencing token {}", lock.token());
    tokio::time::sleep(Duration::from_secs(1)).await;
    lock.release().await?;
    Ok(())
}
