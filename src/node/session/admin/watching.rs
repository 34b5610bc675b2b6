//! `watch`, and the lines that watchers get about evictions.

use super::Sequel;
use crate::observe::watch::{Topic, Topics, Watcher};
use crate::session::client::ClientContext;
use crate::shared::Shared;
use ringcached_connections::Output;
use ringcached_protocol::item::{Timestamp, UriEncoded};
use ringcached_protocol::memcache::Tokens;
use ringcached_protocol::memcache::text::{Refusal, reply};
use std::sync::Arc;

pub(super) fn text(client: ClientContext<'_>, args: Tokens<'_>, out: &mut Output) -> Sequel {
    let subscribed = subscribe(client, args);
    out.bytes().extend_from_slice(subscribed.as_ref().err().unwrap_or(&reply::OK));
    subscribed.map_or(Sequel::Continue, Sequel::Watch)
}

/// The error is the reply.
fn subscribe(
    client: ClientContext<'_>,
    mut args: Tokens<'_>,
) -> Result<Arc<Watcher>, &'static [u8]> {
    if !client.shared().settings.watch_enabled {
        return Err(b"CLIENT_ERROR watch commands not allowed\r\n");
    }
    let none = Topics::default();
    let topics = if args.rest().trim_ascii().is_empty() {
        none.with(b"fetchers")
    } else {
        args.try_fold(none, Topics::with)
    };
    let topics = topics.ok_or(Refusal::Unknown.reply())?;
    client.shared().watch.join(topics).ok_or(b"WATCHER_TOO_MANY log watcher limit reached\r\n")
}

impl Shared {
    /// Reports the items that were evicted since the last call to watchers.
    pub(crate) fn report_evictions(&self, now: Timestamp) {
        let wanted = self.watch.wants(Topic::Evictions);
        for evicted in self.store.take_evicted(wanted) {
            let key = UriEncoded(&evicted.key);
            let meta = &evicted.meta;
            let size = evicted.memory;
            let fetched = if meta.fetched { "yes" } else { "no" };
            let ttl = meta.expiry.left_s(now).map_or(-1, i64::from);
            let idle = meta.idle_s(now);
            let text = format_args!(
                "type=eviction key={key} fetch={fetched} ttl={ttl} la={idle} clsid=1 size={size}"
            );
            self.watch.publish(Topic::Evictions, now, text);
        }
    }
}
