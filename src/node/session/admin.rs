//! `version`, `verbosity`, `cache_memlimit`, `shutdown`, `quit`, and the dispatch of other admin
//! commands to their files.

use super::state::{RequestStep, Session};
use super::tuning::{lru, slabs};
use crate::command::answer;
use crate::observe::repeated_lines::Requester;
use crate::settings::{MEMORY_BYTES_MAX, VERSION};
use crate::shared::ShutdownMode;
use ringcached_net::Output;
use ringcached_protocol::memcache::text::{AdminCommand, reply};
use std::fmt;
use tracing::info;

/// Minimum bytes of item memory: memcached's lower bound for `cache_memlimit`.
const MEMORY_BYTES_MIN: u64 = 8 << 20;

/// A larger limit is refused: the client probably gave bytes instead of mebibytes.
const MEBIBYTES_PLAUSIBLE_MAX: u32 = 1_000_000_000;

impl Session {
    pub(super) fn admin(
        &mut self,
        admin: &AdminCommand<'_>,
        used: usize,
        out: &mut Output,
    ) -> RequestStep {
        match *admin {
            AdminCommand::FlushAll { delay, noreply } => {
                return self.flush_all(delay, noreply, used, out);
            }
            AdminCommand::Version => {
                let line = [b"VERSION ", VERSION.as_bytes(), reply::CRLF].concat();
                out.bytes().extend_from_slice(&line);
            }
            AdminCommand::Verbosity { level, noreply } => {
                self.set_verbosity(level);
                answer(noreply, reply::OK, out);
            }
            AdminCommand::MemoryLimit { mebibytes, noreply } => {
                answer(noreply, self.limit_memory(mebibytes), out);
            }
            AdminCommand::Quit => return RequestStep::Close(used),
            AdminCommand::Shutdown(mode) => return self.shut_down(mode, used, out),
            AdminCommand::Stats(args) => return self.stats(args, used, out),
            AdminCommand::Slabs(args) => answer(false, self.log_tuning("slabs", slabs(args)), out),
            AdminCommand::Lru(args) => answer(false, self.log_tuning("lru", lru(args)), out),
            AdminCommand::Crawler(args) => return self.crawler(args, used, out),
            AdminCommand::Watch(args) => self.watch(args, out),
            AdminCommand::RefreshCertificates => answer(false, self.refresh_certificates(), out),
            AdminCommand::ConfigCluster => self.config_cluster(out),
        }
        RequestStep::Done(used)
    }

    /// The client, for a log line about its command. None if the log named it a moment ago.
    pub(super) fn requester(&self, command: &str) -> Option<Requester> {
        let shared = self.shared();
        shared.requesters.find(command, self.client_address(), shared.now())
    }

    /// Logs a command that changes how this node works.
    pub(super) fn log_change(&self, command: &str, change: impl fmt::Display) {
        if let Some(client) = self.requester(command) {
            info!("{command} by {client}: {change}");
        }
    }

    fn refresh_certificates(&self) -> &'static [u8] {
        let Some(refresh) = &self.shared().on_refresh_certificates else {
            return b"Error TLS not enabled\r\n";
        };
        if refresh() {
            self.log_change("refresh_certs", "new connections will use the new certificates");
            return reply::OK;
        }
        self.log_change("refresh_certs", "keeping the old certificates");
        b"Error loading the certificates; keeping the current ones\r\n"
    }

    pub(super) fn set_verbosity(&self, level: u64) {
        let level = u8::try_from(level).unwrap_or(u8::MAX);
        self.shared().set_verbosity(level);
        self.log_change("verbosity", format_args!("the log level is now {level}"));
    }

    fn limit_memory(&self, mebibytes: u32) -> &'static [u8] {
        let bytes = u64::from(mebibytes) << 20;
        if bytes < MEMORY_BYTES_MIN {
            return b"MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m\r\n";
        }
        if mebibytes > MEBIBYTES_PLAUSIBLE_MAX {
            return b"MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes\r\n";
        }
        if bytes > MEMORY_BYTES_MAX {
            return b"MEMLIMIT_ADJUST_FAILED more than any machine has\r\n";
        }
        if bytes < self.shared().store.memory_min() {
            return b"MEMLIMIT_ADJUST_FAILED too little for the largest items\r\n";
        }
        self.shared().limit_memory(bytes);
        self.log_change("cache_memlimit", format_args!("the memory limit is now {mebibytes} MiB"));
        reply::OK
    }

    fn shut_down(&mut self, mode: Option<&[u8]>, used: usize, out: &mut Output) -> RequestStep {
        let shared = self.shared();
        if !shared.settings.shutdown_enabled {
            answer(false, b"SERVER_ERROR: shutdown not enabled\r\n", out);
            return RequestStep::Done(used);
        }
        let (shutdown_mode, effect) = match mode {
            None => (ShutdownMode::Now, "stopping immediately"),
            Some(b"graceful") => (ShutdownMode::Graceful, "stopping after the requests in flight"),
            Some(_) => {
                answer(false, b"CLIENT_ERROR invalid shutdown mode\r\n", out);
                return RequestStep::Done(used);
            }
        };
        self.log_change("shutdown", effect);
        (shared.on_shutdown)(shutdown_mode);
        RequestStep::Close(used)
    }
}
