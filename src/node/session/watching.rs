//! `watch`, and the lines that watchers get about evictions.

use super::state::{Session, UnfinishedRequest};
use crate::observe::watch::{Topic, Topics};
use crate::shared::Shared;
use ringcached_net::Output;
use ringcached_protocol::item::{Timestamp, UriEncoded};
use ringcached_protocol::memcache::Tokens;
use ringcached_protocol::memcache::text::{Refusal, reply};

impl Session {
    pub(super) fn watch(&mut self, args: Tokens<'_>, out: &mut Output) {
        let text = if self.shared().settings.watch_enabled {
            self.subscribe(args)
        } else {
            b"CLIENT_ERROR watch commands not allowed\r\n"
        };
        out.bytes().extend_from_slice(text);
    }

    fn subscribe(&mut self, mut args: Tokens<'_>) -> &'static [u8] {
        let none = Topics::default();
        let topics = if args.rest().trim_ascii().is_empty() {
            none.with(b"fetchers")
        } else {
            args.try_fold(none, Topics::with)
        };
        let Some(topics) = topics else { return Refusal::Unknown.reply() };
        match self.shared().watch.join(topics) {
            None => b"WATCHER_TOO_MANY log watcher limit reached\r\n",
            Some(watcher) => {
                self.unfinished = Some(Box::new(UnfinishedRequest::Watch(watcher)));
                reply::OK
            }
        }
    }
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
