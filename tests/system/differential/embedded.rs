//! A node that runs inside the test process.

use ringcached_net::Stop;
use ringcached_node::{Running, ServerConfig, Settings};
use std::net::SocketAddr;

/// A separate node; it stops when this value is dropped.
pub(crate) struct EmbeddedNode(Option<Running>);

impl EmbeddedNode {
    pub(crate) fn start() -> Self {
        let settings = Settings { threads: 1, ..Settings::default() };
        Self(Some(Running::start(ServerConfig { settings, ..ServerConfig::default() }).unwrap()))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.0.as_ref().unwrap().addresses()[0]
    }
}

impl Drop for EmbeddedNode {
    fn drop(&mut self) {
        if let Some(running) = self.0.take() {
            running.stopper().stop(Stop::Now);
            running.wait().unwrap();
        }
    }
}
