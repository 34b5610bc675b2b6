use super::format::{CHUNK_HEAD_BYTES, ChunkHead, HEADER_BYTES};
use super::read::{WarmFileReader, read};
use super::write::{WarmContents, WrittenFile, write};
use super::*;
use crate::warm::format::WARM_CHUNK_BYTES;
use crate::warm::read::WARM_SKIP_BUFFER_BYTES;
use ringcached_cluster::ClusterView;
use ringcached_connections::Stopper;
use ringcached_control::SavedMembers;
use ringcached_namespace::NamespaceList;
use ringcached_protocol::item::{
    Expiry, HashedKey, Key, RecacheState, ReplicatedBody, ReplicatedItem, Version,
};
use ringcached_recovery::{Exporter, Trust};
use ringcached_replication::SharedView;
use ringcached_ring::{KeyHash, Node, Ring};
use ringcached_store::{FullWalk, MergeOutcome, StoreConfig};
use ringcached_wire::{KeyChange, OutboxEntries, OutboxEntry, SavedOutbox, TargetProgress};
use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use tempfile::TempDir;

static NO_MEMBERS: SavedMembers = SavedMembers { infos: Vec::new(), replace_seeds: false };

const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
const SEED: u64 = 11;
const ALONE: FileOrigin = FileOrigin { cluster: None, node: None };

fn later(seconds: u64) -> Timestamp {
    Timestamp::from_unix_ms(NOW.unix_ms() + 1000 * seconds)
}

fn store_of(seed: u64, item_bytes_max: usize) -> Store {
    let config = StoreConfig {
        memory: 64 << 20,
        item_bytes_max,
        seed,
        slot_bits: 8,
        node: 1,
        evicts: true,
        threads: 1,
        flash: None,
    };
    Store::new(&config, NOW)
}

fn empty() -> Store {
    store_of(SEED, 1 << 20)
}

fn put(store: &Store, seed: u64, key: &[u8], copied: &ReplicatedItem<'_>) {
    let merged = store.replica().merge(HashedKey::new(seed, Key::new(key).unwrap()), NOW, copied);
    assert_eq!(merged, MergeOutcome::Stored);
}

fn item(number: u64, value: &[u8]) -> ReplicatedItem<'_> {
    let version = Version(Version::end_of(NOW).0 - 1000 + number);
    let body = ReplicatedBody {
        flags: 0,
        cas: version.0,
        age_ms: 0,
        recache: RecacheState::default(),
        value,
    };
    ReplicatedItem { version, expiry: Expiry::Never, body: Some(body) }
}

/// A store with items of every kind.
fn mixed() -> Store {
    let store = empty();
    put(&store, SEED, b"plain", &item(1, b"value"));
    let expires = ReplicatedItem { expiry: Expiry::after(100, NOW), ..item(2, b"") };
    put(&store, SEED, b"expires", &expires);
    let large = vec![7; 200_000];
    put(&store, SEED, b"large", &item(3, &large));
    let recache = RecacheState { stale: true, won: true };
    let body = ReplicatedBody { flags: 70_000, cas: 42, age_ms: 0, recache, value: b"old" };
    put(&store, SEED, b"stale", &ReplicatedItem { body: Some(body), ..item(4, b"") });
    put(&store, SEED, b"deleted", &ReplicatedItem { body: None, ..item(5, b"") });
    let key = Key::new(b"plain").unwrap();
    store.get(HashedKey::new(SEED, key), NOW, |_| ()).unwrap();
    store
}

/// All items and tombstones, with what clients can see of them.
fn all(store: &Store, now: Timestamp) -> BTreeMap<Vec<u8>, String> {
    let mut walk = FullWalk::default();
    let mut items = BTreeMap::new();
    while store.walk_all(&mut walk, now, |key, found| {
        let mut value = Vec::new();
        let meta = found.meta();
        found.append_value(&mut value);
        let value = (meta.flags, meta.version, meta.cas, meta.recache, meta.fetched, value);
        // The expiry of a tombstone starts anew when it is merged.
        let expiry = (!found.is_tombstone()).then_some(meta.expiry);
        items.insert(key.bytes().to_vec(), format!("{expiry:?} {value:?}"));
        true
    }) {}
    items
}

fn header(store: &Store) -> FileHeader {
    let floor = store.flushes().flush_floor(NOW);
    let flush_at = store.flushes().scheduled_flush();
    FileHeader { origin: ALONE, written_at: NOW, flush_floor: floor, flush_at }
}

fn written(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    let WrittenFile { bytes: count, .. } =
        write(only(store), &header(store), NOW, NOW, |_| true, || false, &mut bytes).unwrap();
    assert_eq!(count, bytes.len() as u64);
    bytes
}

fn wanted(now: Timestamp) -> ReadRequirements {
    ReadRequirements { origin: ALONE, joins_cluster: false, seed: SEED, flash_seal: None, now }
}

static NEW_VALUES: Exporter<'_> = Exporter::for_new_values();

fn only(store: &Store) -> WarmContents<'_> {
    WarmContents {
        store,
        exporter: &NEW_VALUES,
        outbox: None,
        ring: None,
        members: &NO_MEMBERS,
        epochs: None,
        removals: &[],
        flash_seal: None,
    }
}

fn read_again(bytes: &[u8], now: Timestamp, store: &Store) -> Result<ReadOutcome, ReadError> {
    read(bytes, bytes.len() as u64, &wanted(now), store)
}

#[test]
fn all_items_are_read_as_they_were_written() {
    let before = mixed();
    let after = store_of(77, 1 << 20);
    let bytes = written(&before);
    // A node alone hashes keys with another seed after each start.
    let wanted = ReadRequirements { seed: 77, ..wanted(later(1)) };
    let read_outcome = read(&bytes[..], bytes.len() as u64, &wanted, &after).unwrap();
    let expected = ReadOutcome {
        items: 4,
        expired: 0,
        refused: 0,
        missing_flash_values: 0,
        bytes: bytes.len() as u64,
        cluster: SavedClusterState::default(),
        outbox: None,
        removals: Vec::new(),
    };
    assert_eq!(read_outcome, expected);
    assert_eq!(all(&after, later(1)), all(&before, NOW));
    assert_eq!(all(&after, later(1)).len(), 5, "a tombstone too");
    let hash = KeyHash::new(77, b"deleted");
    let key = Key::new(b"deleted").unwrap();
    let merged =
        after.replica().merge(HashedKey { key, hash }, later(1), &item(4, b"back from the dead"));
    assert_eq!(merged, MergeOutcome::Outdated);
}

#[test]
fn a_node_of_a_cluster_remembers_its_flushed_prefixes() {
    let before = mixed();
    before.flushes().flush_prefixes(&[b"pl"], before.flushes().next_flush_floor(NOW));
    let origin = FileOrigin { cluster: Some(1), node: Some(NodeId(1)) };
    let header = FileHeader { origin, ..header(&before) };
    let mut bytes = Vec::new();
    write(only(&before), &header, NOW, NOW, |_| true, || false, &mut bytes).unwrap();
    let after = empty();
    let wanted = ReadRequirements { origin, ..wanted(NOW) };
    assert_eq!(read(&bytes[..], bytes.len() as u64, &wanted, &after).unwrap().items, 3);
    let key = HashedKey::new(SEED, Key::new(b"plain").unwrap());
    assert_eq!(after.replica().merge(key, NOW, &item(1, b"value")), MergeOutcome::Outdated);
    assert_eq!(after.replica().forgotten().highest(0), Version::ZERO, "no other key is in doubt");
}

/// The bytes of a hexadecimal listing with comments.
fn from_hex(listing: &str) -> Vec<u8> {
    let lines = listing.lines().filter(|line| !line.starts_with('#'));
    let digits: String = lines.flat_map(str::split_whitespace).collect();
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

/// After an upgrade or a rollback, one release reads the file that another has written.
#[test]
fn the_bytes_of_a_warm_file_never_change() {
    let before = empty();
    before.set_namespaces(&"shop,prefix=shop:".parse::<NamespaceList>().unwrap().into());
    let recache = RecacheState { stale: true, won: true };
    let body = Some(ReplicatedBody { flags: 70_000, cas: 42, age_ms: 0, recache, value: b"value" });
    let expiry = Expiry::At(1_800_000_100);
    put(&before, SEED, b"key", &ReplicatedItem { expiry, body, ..item(2, b"") });
    before.replica().forgotten().raise(3, Version(10));
    before.flushes().raise_prefix_floors(&[(&b"old:"[..], item(1, b"").version)]);
    let epochs = ringcached_recovery::epochs::EpochReport { sequence: 7, ..Default::default() };
    let entry = OutboxEntry { made_ms: 4, change: KeyChange::Delete, key: Some(b"k"[..].into()) };
    let outbox = SavedOutbox {
        history: Some(1),
        nodes_with_kept_entries: vec![2],
        targets: vec![TargetProgress { target: 3, ..TargetProgress::default() }],
        backlog: vec![OutboxEntries { target: 3, entries: vec![entry] }],
    };
    let origin = FileOrigin { cluster: Some(7), node: Some(NodeId(8)) };
    let header =
        FileHeader { origin, written_at: NOW, flush_floor: Version(9), flush_at: Some(later(5)) };

    let ring = lone_ring(SEED);
    let golden = from_hex(include_str!("format-1.hex"));
    let contents = WarmContents {
        store: &before,
        exporter: &NEW_VALUES,
        outbox: Some(&outbox),
        ring: Some(&ring),
        members: &NO_MEMBERS,
        epochs: Some(&epochs),
        removals: b"keys",
        flash_seal: None,
    };
    let mut bytes = Vec::new();
    write(contents, &header, NOW, NOW, |_| true, || false, &mut bytes).unwrap();
    assert_eq!(bytes, golden);

    let after = empty();
    let wanted = ReadRequirements { origin, ..wanted(NOW) };
    let read_outcome = read(&golden[..], golden.len() as u64, &wanted, &after).unwrap();
    assert_eq!((read_outcome.items, read_outcome.outbox), (1, Some(outbox)));
    assert_eq!(
        read_outcome.cluster,
        SavedClusterState {
            ring: Some(ring),
            members: SavedMembers::default(),
            epochs: Some(epochs)
        }
    );
    assert_eq!(read_outcome.removals, b"keys");
    assert!(all(&after, NOW) == all(&before, NOW));
}

#[test]
fn the_members_are_kept() {
    let infos = [1, 2].map(|node| ringcached_replication::testing::info(NodeId(node)));
    let members = SavedMembers { infos: infos.into(), replace_seeds: true };
    let store = empty();
    let origin = FileOrigin { cluster: Some(7), node: Some(NodeId(8)) };
    let header = FileHeader { origin, written_at: NOW, flush_floor: Version::ZERO, flush_at: None };
    let contents = WarmContents { members: &members, ..only(&store) };
    let mut bytes = Vec::new();
    write(contents, &header, NOW, NOW, |_| true, || false, &mut bytes).unwrap();
    let wanted = ReadRequirements { origin, ..wanted(NOW) };
    assert_eq!(
        read(&bytes[..], bytes.len() as u64, &wanted, &store).unwrap().cluster.members,
        members
    );
}

fn lone_ring(seed: u64) -> Ring {
    let slot_bits = empty().replica().slot_count().ilog2() as u8;
    Ring::new(&Layout { seed, slot_bits, copies: 2 }, &[Node::new(NodeId(8))]).unwrap()
}

#[test]
fn a_ring_with_other_slots_is_refused() {
    let store = empty();
    for (seed, is_read) in [(SEED, true), (SEED + 1, false)] {
        let ring = lone_ring(seed);
        let contents = WarmContents { ring: Some(&ring), ..only(&store) };
        let mut bytes = Vec::new();
        write(contents, &header(&store), NOW, NOW, |_| true, || false, &mut bytes).unwrap();
        assert_eq!(read_again(&bytes, NOW, &empty()).is_ok(), is_read);
    }
}

#[test]
fn many_chunks_are_read() {
    let before = empty();
    let after = empty();
    for number in 0..30_000_u64 {
        let value = vec![number as u8; number as usize % 300];
        put(&before, SEED, format!("key-{number}").as_bytes(), &item(number % 1000, &value));
    }
    let bytes = written(&before);
    assert!(bytes.len() > 4 * WARM_CHUNK_BYTES, "{}", bytes.len());
    assert_eq!(read_again(&bytes, NOW, &after).unwrap().items, 30_000);
    assert_eq!(all(&after, NOW), all(&before, NOW));
}

#[test]
fn a_file_cut_anywhere_is_refused() {
    let store = empty();
    put(&store, SEED, b"a", &item(1, b"one"));
    put(&store, SEED, b"b", &item(2, b"two"));
    let bytes = written(&store);
    for end in 0..bytes.len() {
        let why = read_again(&bytes[..end], NOW, &empty()).unwrap_err();
        assert!(matches!(why, ReadError::Truncated), "{end}: {why}");
        // This is what happens if the file shrinks while it is read.
        let why = read(&bytes[..end], bytes.len() as u64, &wanted(NOW), &empty()).unwrap_err();
        assert!(matches!(why, ReadError::Truncated), "{end}: {why}");
    }
    assert_eq!(read_again(&bytes, NOW, &empty()).unwrap().items, 2);
    let longer = [&bytes[..], b"x"].concat();
    assert!(matches!(read_again(&longer, NOW, &empty()), Err(ReadError::Damaged)));
}

#[test]
fn a_changed_byte_is_refused() {
    let store = empty();
    put(&store, SEED, b"a", &item(1, b"one"));
    let bytes = written(&store);
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1 << bit;
            assert!(read_again(&bytes, NOW, &empty()).is_err(), "bit {bit} of byte {at}");
        }
    }
}

/// Otherwise a node that missed these writes could bring back what they replaced.
#[test]
fn a_cluster_node_remembers_what_it_has_forgotten() {
    let before = mixed();
    before.replica().forgotten().raise(7, Version(70));
    before.replica().forgotten().raise(8, Version(80));
    let origin = FileOrigin { cluster: Some(1), node: Some(NodeId(1)) };
    let mut bytes = Vec::new();
    let header = FileHeader { origin, ..header(&before) };
    write(only(&before), &header, NOW, NOW, |slot| slot != 8, || false, &mut bytes).unwrap();
    let after = empty();
    read(
        &bytes[..],
        bytes.len() as u64,
        &ReadRequirements { origin, ..wanted(later(200)) },
        &after,
    )
    .unwrap();
    assert_eq!([7, 8].map(|slot| after.replica().forgotten().highest(slot).0), [70, 0]);
    let expired = after.replica().slot(KeyHash::new(SEED, b"expires"));
    assert_eq!(after.replica().forgotten().highest(expired), item(2, b"").version);
}

#[test]
fn a_cluster_node_keeps_its_epochs_and_the_namespaces_that_it_followed() {
    let table = |text: &str| text.parse::<NamespaceList>().unwrap().into();
    let before = mixed();
    before.set_namespaces(&table("default,copies=hot"));
    let epochs = ringcached_recovery::epochs::EpochReport { sequence: 7, ..Default::default() };
    let origin = FileOrigin { cluster: Some(1), node: Some(NodeId(1)) };
    let mut bytes = Vec::new();
    let header = FileHeader { origin, ..header(&before) };
    write(
        WarmContents { epochs: Some(&epochs), ..only(&before) },
        &header,
        NOW,
        NOW,
        |_| true,
        || false,
        &mut bytes,
    )
    .unwrap();
    let after = empty();
    after.set_namespaces(&table("outdated,prefix=large,max=4k"));
    let read_outcome =
        read(&bytes[..], bytes.len() as u64, &ReadRequirements { origin, ..wanted(NOW) }, &after)
            .unwrap();
    assert_eq!(after.namespaces().list(), before.namespaces().list());
    assert_eq!(all(&after, NOW), all(&before, NOW));
    assert_eq!(read_outcome.cluster.epochs, Some(epochs));
}

#[test]
fn files_of_other_nodes_are_refused() {
    let bytes = |origin, written_at| {
        let store = empty();
        let mut bytes = Vec::new();
        let header = FileHeader { origin, written_at, ..header(&store) };
        write(only(&store), &header, NOW, written_at, |_| true, || false, &mut bytes).unwrap();
        bytes
    };
    let mine = FileOrigin { cluster: Some(1), node: Some(NodeId(1)) };
    let joins = std::cell::Cell::new(false);
    let refusal = |origin, written, now| {
        let bytes = bytes(origin, written);
        let joins = joins.get();
        let wanted = ReadRequirements { origin: mine, joins_cluster: joins, ..wanted(now) };
        let read_outcome = read(&bytes[..], bytes.len() as u64, &wanted, &empty());
        read_outcome.err().map_or_default(|why| why.to_string())
    };
    assert_eq!(refusal(mine, NOW, later(86_400)), "", "the other owners confirm its items");
    let cluster = FileOrigin { cluster: Some(2), ..mine };
    assert!(refusal(cluster, NOW, NOW).contains("another cluster"));
    let alone = FileOrigin { cluster: None, node: None };
    assert_eq!(refusal(alone, NOW, later(30)), "", "a node that ran alone begins a cluster");
    joins.set(true);
    assert!(refusal(alone, NOW, NOW).contains("ran alone"), "it would join one");
    joins.set(false);
    let other = FileOrigin { cluster: None, node: Some(NodeId(2)) };
    assert!(refusal(other, NOW, NOW).contains("--node-id"));
    assert!(refusal(FileOrigin { node: Some(NodeId(2)), ..mine }, NOW, NOW).contains("--node-id"));
    assert!(refusal(FileOrigin { node: None, ..mine }, NOW, NOW).contains("--node-id"));
}

#[test]
fn a_clock_that_was_set_back_does_not_shorten_the_expiry() {
    let before = mixed();
    let after = store_of(SEED, 1 << 20);
    let mut bytes = Vec::new();
    let header = FileHeader { written_at: later(7200), ..header(&before) };
    write(only(&before), &header, NOW, later(7200), |_| true, || false, &mut bytes).unwrap();
    assert_eq!(read_again(&bytes, NOW, &after).unwrap().items, 4);
    assert_eq!(all(&after, NOW), all(&before, NOW));
    assert_eq!(all(&after, later(100)).len(), 3, "one item and the tombstone are over");
}

/// Records the largest read that was requested.
struct Watched<R>(R, usize);

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.1 = self.1.max(into.len());
        self.0.read(into)
    }
}

#[test]
fn wrong_lengths_allocate_no_memory() {
    let store = empty();
    let bytes = 3 << 30;
    let wrong_head = ChunkHead { bytes, items: 1, checksum: 0 }.to_bytes();
    // A short file, and a huge sparse one without data.
    for left in [CHUNK_HEAD_BYTES as u64 + 100, 4 << 30] {
        let from = Watched(&wrong_head[..], 0);
        let wanted = wanted(NOW);
        let mut reading = WarmFileReader::new(from, left, &header(&store), &wanted, &store);
        assert!(matches!(reading.read_next_chunk(), Err(ReadError::Truncated)));
        let asked = reading.from.1;
        let taken = reading.body.capacity();
        assert!(asked <= WARM_SKIP_BUFFER_BYTES && taken == 0, "{asked} bytes, {taken} taken");
    }
}

#[test]
fn an_item_that_is_too_large_now_is_skipped() {
    let before = store_of(SEED, 8 << 20);
    put(&before, SEED, b"small", &item(1, b"value"));
    put(&before, SEED, b"large", &item(2, &vec![1; 5 << 20]));
    put(&before, SEED, b"beyond", &item(3, &vec![1; 1_200_000]));
    let after = empty();
    let read_outcome = read_again(&written(&before), NOW, &after).unwrap();
    assert_eq!((read_outcome.items, read_outcome.refused), (1, 2));
    assert_eq!(all(&after, NOW).into_keys().collect::<Vec<_>>(), [b"small"]);
}

#[test]
fn items_that_have_expired_since_are_counted() {
    let after = empty();
    let read_outcome = read_again(&written(&mixed()), later(100), &after).unwrap();
    assert_eq!((read_outcome.items, read_outcome.expired), (3, 1));
}

#[test]
fn flushed_items_do_not_return() {
    let before = mixed();
    let floor = before.flushes().flush(NOW, NOW).unwrap();
    let after = empty();
    assert_eq!(read_again(&written(&before), NOW, &after).unwrap().items, 0);
    assert_eq!(after.flushes().flush_floor(NOW), floor);
    // Other nodes may still have the item.
    let hash = KeyHash::new(SEED, b"plain");
    let key = Key::new(b"plain").unwrap();
    assert_eq!(
        after.replica().merge(HashedKey { key, hash }, NOW, &item(1, b"value")),
        MergeOutcome::Outdated
    );
}

#[test]
fn a_scheduled_flush_survives_a_restart() {
    let before = mixed();
    before.flushes().flush(later(10), NOW);
    let bytes = written(&before);
    let soon = empty();
    let late = empty();
    read_again(&bytes, later(5), &soon).unwrap();
    assert_eq!(all(&soon, later(5)).len(), 5);
    // Asking for the floor carries out a flush that is due.
    let _ = soon.flushes().flush_floor(later(10));
    assert_eq!(all(&soon, later(10)).len(), 0);
    read_again(&bytes, later(20), &late).unwrap();
    assert_eq!(all(&late, later(20)).len(), 0);
}

#[test]
fn a_stop_without_waiting_writes_no_file() {
    let store = mixed();
    let mut bytes = Vec::new();
    let outcome = write(only(&store), &header(&store), NOW, NOW, |_| true, || true, &mut bytes);
    assert_eq!(outcome.unwrap_err().to_string(), "the node was told to stop immediately");
    assert!(read_again(&bytes, NOW, &empty()).is_err());
}

/// A directory that is removed after the test.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("memory")
    }

    fn names(&self) -> Vec<String> {
        let names = fs::read_dir(&self.0).unwrap();
        let mut names: Vec<String> =
            names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn begin(&self) -> io::Result<LoadedState> {
        let file = WarmFile { path: self.file(), node: None };
        let layout = Layout { seed: SEED, ..Layout::default() };
        WarmRestart::load(file, &layout, None, None, NOW, empty)
    }

    /// Writes the memory of a node that ends.
    fn end(begun: LoadedState, store: &Store, stop_state: StateAtShutdown) -> String {
        let warm = begun.consumed_file.unwrap().discard().unwrap();
        warm.write(only(store), stop_state, &Stopper::default()).unwrap()
    }
}

/// The state at the stop of node 1 of this many.
fn stop_state(nodes: u64) -> StateAtShutdown {
    let layout = Layout { seed: SEED, copies: 1, slot_bits: 8 };
    let nodes: Vec<Node> = (1..=nodes).map(|id| Node::new(NodeId(id))).collect();
    let view = SharedView::new(ClusterView::settled(&Ring::new(&layout, &nodes).unwrap()));
    StateAtShutdown {
        now: NOW,
        wall_now: NOW,
        view: view.reader(),
        node: NodeId(1),
        is_joining: false,
    }
}

#[test]
fn a_file_is_read_once() {
    let folder = Folder::new();
    let first = folder.begin().unwrap();
    assert!(first.summary.contains("does not exist"), "{}", first.summary);
    assert_eq!(folder.names(), ["memory.new"]);
    let said = Folder::end(first, &mixed(), stop_state(1));
    assert!(said.contains("written: 4 items, "), "{said}");
    assert_eq!(folder.names(), ["memory"]);
    assert_eq!(fs::metadata(folder.file()).unwrap().mode() & 0o777, 0o600);
    let second = folder.begin().unwrap();
    assert!(second.summary.contains("read: 4 items, "), "{}", second.summary);
    assert_eq!(all(&second.store, NOW), all(&mixed(), NOW));
    let second = second.consumed_file.unwrap().discard().unwrap();
    assert_eq!(folder.names(), ["memory.new"], "the file is removed before the node serves");
    // The process ends without writing a file.
    drop(second);
    assert!(folder.names().is_empty());
    assert!(folder.begin().unwrap().summary.contains("does not exist"));
}

/// Nothing has changed since the file was written.
#[test]
fn a_node_that_does_not_start_leaves_its_file() {
    let folder = Folder::new();
    let whole = written(&mixed());
    let mut damaged = whole.clone();
    damaged[HEADER_BYTES] ^= 1;
    for (bytes, said) in [(whole, "read: 4 items, "), (damaged, "refused: it is damaged")] {
        fs::write(folder.file(), &bytes).unwrap();
        for _ in 0..2 {
            let begun = folder.begin().unwrap();
            assert!(begun.summary.contains(said), "{}", begun.summary);
            drop(begun);
            assert_eq!(fs::read(folder.file()).unwrap(), bytes);
        }
    }
}

#[test]
fn a_refused_file_is_renamed() {
    let folder = Folder::new();
    let mut bytes = written(&mixed());
    let end = bytes.len() - CHUNK_HEAD_BYTES - 1;
    bytes[end] ^= 1;
    fs::write(folder.file(), &bytes).unwrap();
    let begun = folder.begin().unwrap();
    let said = &begun.summary;
    assert!(said.contains("refused: it is damaged") && said.contains("memory.refused"), "{said}");
    assert!(all(&begun.store, NOW).is_empty(), "not even what came before the damage");
    assert_eq!(folder.names(), ["memory", "memory.new"]);
    assert!(Folder::end(begun, &mixed(), stop_state(1)).contains("written"));
    assert_eq!(folder.names(), ["memory", "memory.refused"]);
    assert!(folder.begin().unwrap().summary.contains("read: 4 items"));
}

#[test]
fn a_file_of_another_kind_is_left_as_it_is_and_prevents_the_start() {
    let folder = Folder::new();
    fs::write(folder.file(), "somebody's notes").unwrap();
    let why = folder.begin().unwrap_err().to_string();
    assert_eq!(why, "it is not a warm file; remove it, or choose another path");
    assert_eq!(folder.names(), ["memory"]);
    fs::remove_file(folder.file()).unwrap();
    fs::create_dir(folder.file()).unwrap();
    assert!(folder.begin().is_err(), "a folder");
}

#[test]
fn two_nodes_never_share_a_file() {
    let folder = Folder::new();
    let first = folder.begin().unwrap();
    let why = folder.begin().unwrap_err().to_string();
    assert!(why.contains("another running node uses this file"), "{why}");
    drop(first);
    assert!(folder.begin().is_ok());
    let nowhere = WarmFile { path: folder.0.path().join("no/such/folder"), node: None };
    let why = WarmRestart::load(nowhere, &Layout::default(), None, None, NOW, empty).unwrap_err();
    assert!(why.to_string().contains("cannot open"), "{why}");
}

#[test]
fn a_draft_that_is_a_link_is_not_followed() {
    let folder = Folder::new();
    let other = folder.0.path().join("other");
    fs::write(&other, "somebody's notes").unwrap();
    std::os::unix::fs::symlink(&other, with_suffix(&folder.file(), "new")).unwrap();
    assert!(folder.begin().is_err());
    assert_eq!(fs::read(&other).unwrap(), b"somebody's notes");
}

#[test]
fn only_keys_that_the_node_owns_are_written() {
    let folder = Folder::new();
    let store = empty();
    for number in 0..1000 {
        put(&store, SEED, format!("key-{number}").as_bytes(), &item(number, b"value"));
    }
    let said = Folder::end(folder.begin().unwrap(), &store, stop_state(2));
    let begun = folder.begin().unwrap();
    let kept = all(&begun.store, NOW).len();
    assert!((400..600).contains(&kept), "{kept} of 1000, as one of two: {said}");
    let slots = stop_state(2).kept_slots();
    let keeps = |key: &Vec<u8>| slots.contains(store.replica().slot(KeyHash::new(SEED, key)));
    assert_eq!(all(&store, NOW).keys().filter(|&key| keeps(key)).count(), kept);
}

#[test]
fn a_node_that_waits_for_its_slots_keeps_all_items() {
    let folder = Folder::new();
    let stop_state = StateAtShutdown { is_joining: true, node: NodeId(99), ..stop_state(1) };
    Folder::end(folder.begin().unwrap(), &mixed(), stop_state);
    assert_eq!(all(&folder.begin().unwrap().store, NOW).len(), all(&mixed(), NOW).len());
}

#[test]
fn the_slots_that_a_bridge_withholds_are_not_written() {
    let store = mixed();
    let slot_of = |key: &[u8]| store.replica().slot(KeyHash::new(SEED, key));
    let trust = Trust::default();
    trust.mark_contested(slot_of(b"plain"), NOW);
    let contents = WarmContents { exporter: &trust.exporter(), ..only(&store) };
    let mut expected = all(&store, NOW);
    expected.retain(|key, _| slot_of(key) != slot_of(b"plain"));
    let without_slots = StateAtShutdown { is_joining: true, node: NodeId(99), ..stop_state(1) };
    for state in [stop_state(1), without_slots] {
        let folder = Folder::new();
        let warm = folder.begin().unwrap().consumed_file.unwrap().discard().unwrap();
        let said = warm.write(contents, state, &Stopper::default()).unwrap();
        assert!(all(&folder.begin().unwrap().store, NOW).keys().eq(expected.keys()), "{said}");
    }
}

#[test]
fn the_file_of_an_empty_memory_has_only_a_header() {
    assert_eq!(written(&empty()).len(), HEADER_BYTES + CHUNK_HEAD_BYTES);
}

#[test]
fn a_floor_above_all_future_writes_is_refused() {
    let store = empty();
    let header = FileHeader { flush_floor: Version(u64::MAX), ..header(&store) };
    let mut bytes = Vec::new();
    write(only(&store), &header, NOW, NOW, |_| true, || false, &mut bytes).unwrap();
    assert!(matches!(read_again(&bytes, NOW, &empty()), Err(ReadError::Damaged)));
}

#[test]
fn a_file_that_cannot_be_written_is_a_failure_unless_the_node_was_drained() {
    let drained = StateAtShutdown { node: NodeId(99), ..stop_state(1) };
    for (state, is_failure) in [(stop_state(1), true), (drained, false)] {
        let folder = Folder::new();
        let warm = folder.begin().unwrap().consumed_file.unwrap().discard().unwrap();
        fs::create_dir(folder.file()).unwrap();
        let written = warm.write(only(&empty()), state, &Stopper::default());
        assert_eq!(written.is_err(), is_failure, "{written:?}");
    }
}
