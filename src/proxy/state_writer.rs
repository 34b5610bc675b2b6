//! Writes the state file on a thread of its own, so that a disk that hangs can't stop the proxy.
//!
//! The cluster client journals its changes while it holds its lock, so that no application gets a reply which a crash
//! would contradict. A write that never returned would therefore block every request, although the nodes are fine. So
//! the client only waits for a limited time, and then goes on as it does after any other failed write. Its further
//! changes are skipped until the disk responds again, and a snapshot then brings the file up to date.

use crate::state_file::StateFile;
use ringcached_client::internal::{JournalUpdate, StateJournal};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;
use tracing::{error, info};

/// The [`StateJournal`] of a proxy.
#[derive(Debug)]
pub(crate) struct StateWriter {
    path: PathBuf,
    /// How long to wait for a write.
    timeout: Duration,
    updates: SyncSender<JournalUpdate>,
    results: Receiver<io::Result<()>>,
    disk: DiskState,
    health: Arc<StateFileHealth>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskState {
    Responsive,
    /// A write has timed out, and has not returned yet.
    Stuck {
        /// Whether it is a snapshot that no change has followed, so that its success would complete the file.
        is_current_snapshot: bool,
    },
    /// That write has returned. Only snapshots are tried, because on a slow disk each append would hold up the requests
    /// again.
    Behind,
}

/// The write errors of a state file, shared with the metrics.
#[derive(Debug, Default)]
pub(crate) struct StateFileHealth {
    error_count: AtomicU64,
    /// Whether a write has failed since the last snapshot.
    is_incomplete: AtomicBool,
}

impl StateWriter {
    /// Starts the thread, which owns the file until this value is dropped.
    pub(crate) fn start(mut file: StateFile, timeout: Duration) -> io::Result<Self> {
        Self::with_disk(file.path().to_owned(), timeout, move |update| match update {
            JournalUpdate::Append(records) => file.append(&records),
            JournalUpdate::Replace(records) => file.replace(&records),
        })
    }

    fn with_disk(
        path: PathBuf,
        timeout: Duration,
        mut write: impl FnMut(JournalUpdate) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (updates, update_receiver) = mpsc::sync_channel(1);
        let (result_sender, results) = mpsc::sync_channel(1);
        thread::Builder::new().name("state-file".into()).spawn(move || {
            update_receiver.iter().try_for_each(|update| result_sender.send(write(update)))
        })?;
        Ok(Self {
            path,
            timeout,
            updates,
            results,
            disk: DiskState::Responsive,
            health: Arc::default(),
        })
    }

    pub(crate) fn health(&self) -> Arc<StateFileHealth> {
        Arc::clone(&self.health)
    }

    /// Takes the result of a write that has timed out, if it has returned since.
    fn collect_late_result(&mut self) {
        if let DiskState::Stuck { is_current_snapshot } = self.disk
            && let Ok(result) = self.results.try_recv()
        {
            self.disk = DiskState::Behind;
            if is_current_snapshot && result.is_ok() {
                self.record_snapshot();
            }
        }
    }

    fn try_write(&mut self, update: JournalUpdate, is_snapshot: bool) -> io::Result<()> {
        match self.disk {
            DiskState::Stuck { .. } => self.disk = DiskState::Stuck { is_current_snapshot: false },
            DiskState::Behind if !is_snapshot => {}
            DiskState::Responsive | DiskState::Behind => {
                self.updates.send(update).map_err(io::Error::other)?;
                if let Ok(result) = self.results.recv_timeout(self.timeout) {
                    return result;
                }
                self.disk = DiskState::Stuck { is_current_snapshot: is_snapshot };
            }
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "its disk does not respond in time"))
    }

    fn record_snapshot(&mut self) {
        self.disk = DiskState::Responsive;
        if self.health.is_incomplete.swap(false, Relaxed) {
            info!("the state file {} is up to date again", self.path.display());
        }
    }

    fn record_error(&self, why: &io::Error) {
        self.health.error_count.fetch_add(1, Relaxed);
        if !self.health.is_incomplete.swap(true, Relaxed) {
            error!(
                "cannot write the state file {}: {why}. The proxy keeps serving, but a crash would now lose pending \
                 removals",
                self.path.display()
            );
        }
    }
}

impl StateJournal for StateWriter {
    fn now_ms(&self) -> u64 {
        journal_clock_ms()
    }

    fn is_complete(&mut self) -> bool {
        self.collect_late_result();
        self.health.is_complete()
    }

    fn write(&mut self, update: JournalUpdate) {
        self.collect_late_result();
        let is_snapshot = matches!(update, JournalUpdate::Replace(_));
        match self.try_write(update, is_snapshot) {
            Ok(()) if is_snapshot => self.record_snapshot(),
            Ok(()) => {}
            Err(why) => self.record_error(&why),
        }
    }
}

impl StateFileHealth {
    pub(crate) fn error_count(&self) -> u64 {
        self.error_count.load(Relaxed)
    }

    /// Whether the file is up to date, because no write has failed since the last snapshot.
    pub(crate) fn is_complete(&self) -> bool {
        !self.is_incomplete.load(Relaxed)
    }
}

/// The clock of the state file's records, which all processes share until the machine is rebooted.
pub(crate) fn journal_clock_ms() -> u64 {
    ringcached_os::since_boot().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Far longer than a write to these fake disks can take.
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    fn append(records: &str) -> JournalUpdate {
        JournalUpdate::Append(records.into())
    }

    fn replace(records: &str) -> JournalUpdate {
        JournalUpdate::Replace(records.into())
    }

    #[test]
    fn only_a_snapshot_makes_up_for_a_failed_write() {
        let disk = |update| {
            if update == append("bad") { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        let mut writer = StateWriter::with_disk(PathBuf::new(), LONG_TIMEOUT, disk).unwrap();
        let completeness =
            [append("1"), append("bad"), append("2"), replace("all")].map(|update| {
                writer.write(update);
                writer.is_complete()
            });
        assert_eq!((completeness, writer.health.error_count()), ([true, false, false, true], 1));
    }

    /// A writer whose first write has timed out. Dropping the sender thaws its disk, and the receiver gets what is
    /// written.
    fn hung_on(update: JournalUpdate) -> (StateWriter, mpsc::Sender<()>, Receiver<JournalUpdate>) {
        let (thaw, frozen) = mpsc::channel();
        let (written_sender, written) = mpsc::channel();
        let disk = move |update| {
            _ = frozen.recv();
            written_sender.send(update).map_err(io::Error::other)
        };
        let mut writer = StateWriter::with_disk(PathBuf::new(), Duration::ZERO, disk).unwrap();
        writer.write(update);
        writer.timeout = LONG_TIMEOUT;
        assert!(!writer.is_complete());
        (writer, thaw, written)
    }

    fn wait_for_late_result(writer: &mut StateWriter) {
        while matches!(writer.disk, DiskState::Stuck { .. }) {
            writer.collect_late_result();
            thread::yield_now();
        }
    }

    #[test]
    fn a_hung_disk_is_waited_for_once_and_then_gets_a_snapshot() {
        let (mut writer, thaw, written) = hung_on(replace("late"));
        writer.write(append("skipped"));
        writer.write(replace("skipped"));
        drop(thaw);
        wait_for_late_result(&mut writer);
        assert!(!writer.is_complete());
        for update in [append("skipped"), replace("all"), append("next")] {
            writer.write(update);
        }
        assert!(writer.is_complete());
        let written: Vec<_> = written.try_iter().collect();
        assert_eq!(written, [replace("late"), replace("all"), append("next")]);
    }

    #[test]
    fn a_late_snapshot_completes_the_file_if_nothing_has_changed_since() {
        let (mut writer, thaw, _written) = hung_on(replace("late"));
        drop(thaw);
        wait_for_late_result(&mut writer);
        assert!(writer.is_complete());
    }
}
