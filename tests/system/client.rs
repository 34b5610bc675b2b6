//! The client library against real memcached servers.

use crate::memcached::Memcached;
use crate::support::client::run;
use ringcached_client::{Client, ClientError};
use std::time::Duration;

#[test]
fn the_client_shards_keys_over_memcached_servers() {
    let one = Memcached::start();
    let other = Memcached::start();
    run(async {
        let cache = Client::connect([&one, &other].map(|node| node.address.to_string())).await?;
        let keys: Vec<String> = (0..200).map(|number| format!("key-{number}")).collect();
        for key in &keys {
            let fetch = async || Ok::<_, ClientError>("1");
            cache.get_or_fetch(key, Duration::from_secs(60), fetch).await?;
            assert_eq!(cache.increment(key, 1).await?, 2);
        }
        assert_eq!(cache.get_many(&keys).await?.len(), 200);
        let share = Client::connect([one.address.to_string()]).await?.get_many(&keys).await?.len();
        assert!((50..150).contains(&share), "{share}");
        Ok(())
    });
}
