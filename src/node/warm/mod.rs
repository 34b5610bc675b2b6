//! Keeps a node's items across a restart, in a warm file that is written at shutdown and read at startup.
//!
//! **A file is never read twice**, because items deleted after the first time would reappear. So a
//! file that was read is removed before its node serves. A refused warm file is renamed: a later start
//! might accept it, for example with other options, but by then its data is out of date.
//! If a node fails to start, its file stays as it was, because nothing has changed since.
//!
//! A running node holds a lock on the draft, the temporary file that later becomes the warm file. So no other process
//! can start with the same warm file until this one has finished writing it.

mod draft;
pub(crate) mod format;
mod read;
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod write;

use crate::server::cluster_config::ClusterConfig;
use draft::{
    DraftFile, OTHER_OWNER_MESSAGE, error_with_path, is_owned_by_current_user, with_suffix,
};
use format::{FileHeader, FileOrigin, ReadError};
use read::{ReadOutcome, ReadRequirements};
use ringcached_cluster::{ClusterView, NodeState};
use ringcached_connections::{Stop, Stopper};
use ringcached_control::SavedMembers;
use ringcached_protocol::item::Timestamp;
use ringcached_recovery::epochs::EpochReport;
use ringcached_replication::ReplicationParts;
use ringcached_ring::{Layout, NodeId, Ring};
use ringcached_store::Store;
use ringcached_sync::{SlotSet, Subscriber};
use ringcached_wire::{SavedOutbox, layout_fingerprint};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use write::WarmContents;

/// The configuration of the file in which a node's items are kept across a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WarmFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The node's ID. None for a node without a cluster that was given no ID.
    pub node: Option<NodeId>,
}

/// A running node's exclusive claim on its warm file, with which it writes the file at shutdown.
#[derive(Debug)]
pub(crate) struct WarmRestart {
    path: PathBuf,
    origin: FileOrigin,
    draft: DraftFile,
}

/// What a node knew about its cluster when it stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedClusterState {
    /// The ring that determined which items the node held.
    pub(crate) ring: Option<Ring>,
    pub(crate) members: SavedMembers,
    pub(crate) epochs: Option<EpochReport>,
}

/// The store and the saved state that a node starts with, loaded from the warm file if there is one.
#[derive(Debug)]
pub(crate) struct LoadedState {
    pub(crate) store: Store,
    pub(crate) outbox: Option<SavedOutbox>,
    pub(crate) cluster: SavedClusterState,
    /// The encoded removals that the last process has left pending.
    pub(crate) removals: Vec<u8>,
    /// The file to discard before the node serves. `None` if the node has no warm file configured.
    pub(crate) consumed_file: Option<ConsumedFile>,
    /// The log line about the file.
    pub(crate) summary: String,
    /// Whether the file was refused.
    pub(crate) is_refused: bool,
}

impl LoadedState {
    pub(crate) fn without_file(store: Store) -> Self {
        Self {
            store,
            outbox: None,
            cluster: SavedClusterState::default(),
            removals: Vec::new(),
            consumed_file: None,
            summary: String::new(),
            is_refused: false,
        }
    }
}

/// A file that must be removed or renamed before the node serves.
#[derive(Debug)]
pub(crate) struct ConsumedFile {
    warm: WarmRestart,
    disposal: FileDisposal,
}

impl ConsumedFile {
    pub(crate) fn path(&self) -> &Path {
        &self.warm.path
    }

    /// Removes or renames the file. Call this when nothing else can keep the node from serving.
    ///
    /// # Errors
    /// If the file could not be removed or renamed durably, so that the next start might read it again.
    pub(crate) fn discard(self) -> io::Result<WarmRestart> {
        let WarmRestart { path, draft, .. } = &self.warm;
        let result = match self.disposal {
            FileDisposal::Remove => fs::remove_file(path),
            FileDisposal::Rename => fs::rename(path, with_suffix(path, REFUSED_SUFFIX)),
        };
        match result {
            Err(why) if why.kind() == io::ErrorKind::NotFound => {}
            Err(why) => return Err(error_with_path(path, "cannot remove the old file", &why)),
            Ok(()) => draft.sync_folder()?,
        }
        Ok(self.warm)
    }
}

/// The state of a node during shutdown, after it has closed its client connections and before it leaves the cluster.
#[derive(Debug)]
pub(crate) struct StateAtShutdown {
    now: Timestamp,
    /// The time in `now`, by the wall clock.
    wall_now: Timestamp,
    view: Subscriber<ClusterView>,
    node: NodeId,
    is_joining: bool,
}

impl StateAtShutdown {
    /// Records the state. Call this before other nodes learn of the stop, because the node misses
    /// all deletes after that.
    pub(crate) fn capture(parts: &ReplicationParts) -> Self {
        let now = parts.clock.now();
        let node = parts.me;
        let mut view = parts.view.reader();
        view.pin();
        let is_joining = parts
            .overviews
            .last()
            .info
            .as_ref()
            .is_some_and(|info| info.state == NodeState::Joining);
        Self {
            now,
            wall_now: Timestamp::from_unix_ms(parts.clock.wall_ms()),
            view,
            node,
            is_joining,
        }
    }

    /// The slots that this node owns, now or after the current ring change. Only these are saved, because the node
    /// isn't told about writes to other slots.
    fn kept_slots(&mut self) -> SlotSet {
        self.view.view().slots_kept_by(self.node).into_iter().collect()
    }
}

impl WarmRestart {
    /// Locks the warm file and loads it into a new store. If the file is missing, damaged, or from another cluster or
    /// node, the store is empty.
    ///
    /// # Errors
    /// If no warm file could be written at shutdown, because the draft can't be created or locked, or another kind of
    /// file is in the way.
    pub(crate) fn load(
        file: WarmFile,
        layout: &Layout,
        cluster: Option<&ClusterConfig>,
        flash_seal: Option<u64>,
        now: Timestamp,
        empty: impl Fn() -> Store,
    ) -> io::Result<LoadedState> {
        let WarmFile { path, node } = file;
        let origin = FileOrigin { cluster: cluster.map(|_| layout_fingerprint(layout)), node };
        let joins_cluster = cluster.is_some_and(|cluster| !cluster.join.is_empty());
        let wanted = ReadRequirements { origin, joins_cluster, seed: layout.seed, flash_seal, now };
        let draft = DraftFile::open(&path)?;
        let started = Instant::now();
        let mut loaded = LoadedState::without_file(empty());
        let shown = path.display();
        let outcome = open(&path).and_then(|found| {
            let Some((content, bytes)) = found else {
                return Ok(format!("warm file {shown} does not exist: the node starts empty"));
            };
            let read_outcome = read::read(content, bytes, &wanted, &loaded.store)?;
            let summary = format_read_summary(&path, &read_outcome, started.elapsed());
            loaded.outbox = read_outcome.outbox;
            loaded.cluster = read_outcome.cluster;
            loaded.removals = read_outcome.removals;
            Ok(summary)
        });
        let is_refused = outcome.is_err();
        let (summary, disposal) = match outcome {
            Ok(summary) => (summary, FileDisposal::Remove),
            // Running without a warm file would go unnoticed until a restart of all nodes loses the cache.
            Err(why @ ReadError::NotAWarmFile) => {
                return Err(io::Error::other(format!("{why}; remove it, or choose another path")));
            }
            Err(why) => {
                // The store may contain items from before the error, so it is discarded.
                loaded.store = empty();
                let renamed = with_suffix(&path, REFUSED_SUFFIX);
                let end = format!("the node starts empty, and renames it to {}", renamed.display());
                (format!("warm file {shown} refused: {why}; {end}"), FileDisposal::Rename)
            }
        };
        let consumed_file = Some(ConsumedFile { warm: Self { path, origin, draft }, disposal });
        Ok(LoadedState { consumed_file, summary, is_refused, ..loaded })
    }

    /// Writes the warm file, and returns a line for the log. The store must not change any more.
    ///
    /// # Errors
    /// If the file could not be written although the next start needs it.
    pub(crate) fn write(
        self,
        contents: WarmContents<'_>,
        mut stop_state: StateAtShutdown,
        stopper: &Stopper,
    ) -> io::Result<String> {
        let shown = self.path.display().to_string();
        let started = Instant::now();
        let store = contents.store;
        let now = stop_state.now;
        let wall_now = stop_state.wall_now;
        let flushes_in_ms = |at: Timestamp| at.unix_ms().saturating_sub(now.unix_ms());
        let header = FileHeader {
            origin: self.origin,
            written_at: wall_now,
            flush_floor: store.flushes().flush_floor(now),
            flush_at: store
                .flushes()
                .scheduled_flush()
                .map(|at| wall_now.after_ms(flushes_in_ms(at))),
        };
        let is_aborted = || stopper.requested() == Some(Stop::Now);
        let kept = stop_state.kept_slots();
        // A joining node that owns no slots yet keeps all the items that it had.
        let keeps_all = stop_state.is_joining && kept.is_empty();
        let is_drained = !keeps_all && kept.is_empty();
        let keeps = |slot| keeps_all || kept.contains(slot);
        let Self { path, draft, .. } = self;
        let written =
            write::write(contents, &header, now, wall_now, keeps, is_aborted, draft.file());
        match written.and_then(|written| draft.persist(&path).map(|()| written)) {
            Ok(written) => Ok(format!(
                "warm file {shown} written: {} items, {} bytes, {} ms",
                written.items,
                written.bytes,
                started.elapsed().as_millis()
            )),
            // Don't return an error, because a service manager would then restart the node.
            Err(why) if is_aborted() || is_drained => {
                Ok(format!("warm file {shown} not written: {why}"))
            }
            Err(why) => Err(io::Error::new(
                why.kind(),
                format!(
                    "warm file {shown} not written: {why}. This node will start empty, and items \
                     that no other node has are lost. Fix that before you stop another node"
                ),
            )),
        }
    }
}

/// The suffix of a refused file.
const REFUSED_SUFFIX: &str = "refused";

/// What happens to a file that must not be read again.
#[derive(Clone, Copy, Debug)]
enum FileDisposal {
    Remove,
    Rename,
}

/// Opens the file, and returns it with its length. None if there is no file.
fn open(path: &Path) -> Result<Option<(BufReader<File>, u64)>, ReadError> {
    match fs::metadata(path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(why) => return Err(ReadError::Io(why)),
        // Opening a pipe would block until another process writes to it.
        Ok(data) if !data.is_file() => return Err(ReadError::NotAWarmFile),
        Ok(_) => {}
    }
    let file = File::open(path).map_err(ReadError::Io)?;
    let found = file.metadata().map_err(ReadError::Io)?;
    if !is_owned_by_current_user(&found) {
        return Err(ReadError::Io(io::Error::other(OTHER_OWNER_MESSAGE)));
    }
    Ok(Some((BufReader::new(file), found.len())))
}

fn format_read_summary(path: &Path, read_outcome: &ReadOutcome, took: Duration) -> String {
    let ReadOutcome { items, expired, refused, missing_flash_values, bytes, .. } = read_outcome;
    let missing_flash_values = match missing_flash_values {
        0 => String::new(),
        items => format!(
            ", {items} values left out because the flash file is missing, has another size or was used since"
        ),
    };
    let refused = match refused {
        0 => String::new(),
        refused => format!(", {refused} refused"),
    };
    format!(
        "warm file {} read: {items} items, {bytes} bytes, {} ms, {expired} expired{refused}{missing_flash_values}",
        path.display(),
        took.as_millis()
    )
}
