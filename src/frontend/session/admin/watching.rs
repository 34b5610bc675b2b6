//! `watch`, and the lines that watchers get about evictions.

use super::Sequel;
use crate::session::client::ClientContext;
use ringcached_connections::Output;
use ringcached_protocol::memcache::Tokens;
use ringcached_protocol::memcache::text::{Refusal, reply};
use ringcached_telemetry::{Topics, Watcher};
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
    if !client.front().settings.watch_enabled {
        return Err(b"CLIENT_ERROR watch commands not allowed\r\n");
    }
    let none = Topics::default();
    let topics = if args.rest().trim_ascii().is_empty() {
        none.with(b"fetchers")
    } else {
        args.try_fold(none, Topics::with)
    };
    let topics = topics.ok_or(Refusal::Unknown.reply())?;
    client.front().watch.join(topics).ok_or(b"WATCHER_TOO_MANY log watcher limit reached\r\n")
}
