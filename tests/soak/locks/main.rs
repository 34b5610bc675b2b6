//! Takes the soak's lock once with the Rust client, and appends its fencing token to a file.

use ringcached_client::Client;
use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::time::Duration;
use std::{env, process};

const TTL: Duration = Duration::from_secs(3);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [address, path] = &arguments[..] else {
        return Err("usage: hold-lock ADDR:PORT FILE".into());
    };
    let mut file = File::options().create(true).append(true).open(path)?;
    let client = Client::connect([address]).await?;
    let lock = client.lock("soak", TTL).await?;
    // A single write, so that the lines of two holders cannot mix.
    file.write_all(format!("{}\n", lock.token()).as_bytes())?;
    tokio::time::sleep(Duration::from_millis(10) * (process::id() % 10)).await;
    Ok(lock.release().await?)
}
