//! The format of a warm file. This module opens no file and reads no clock.
//!
//! | bytes | content |
//! |---|---|
//! | 64 | header: `ringwarm`, format, origin, time of writing, last flush, checksum |
//! | … | a chunk with the namespaces, as text |
//! | … | a chunk with the seal of the flash file (8) and the state of its log |
//! | … | chunks of items |
//! | … | chunks of each slot's highest forgotten version |
//! | … | chunks of the floors of flushed prefixes |
//! | … | a chunk for each member, and one if they replace the seeds |
//! | … | chunks of the ring |
//! | … | chunks of the encoded epochs |
//! | … | chunks of the outbox for remotes |
//! | … | chunks of the keys that are still to be removed |
//! | 16 | the end: the head of an empty chunk |
//!
//! A chunk consists of the length of its items in bytes (4 bytes), their number (4), a checksum
//! (8), and the items. An item consists of an [`ItemHead`] with the key, and the value or its
//! position on flash (8). All numbers are little-endian.
//!
//! A chunk with an item count of zero holds forgotten versions instead: for each slot, its number (4) and the highest
//! version that has expired or was evicted in it (8). A chunk with the count [`PREFIX_FLOORS_CHUNK`] holds the flush
//! floors of prefixes: for each, its version (8), the length of the prefix (1) and the prefix. The other kinds of
//! chunks are marked by special counts too. A node without a cluster writes only items and its outbox.
//!
//! The checksum of each chunk is seeded with a hash of the header plus the chunk's index, so a chunk from another file,
//! or from another position in the same file, is rejected.

use ringcached_protocol::item::{
    Expiry, KEY_BYTES_MAX, Key, Meta, RecacheState, ReplicatedBody, ReplicatedItem, Timestamp,
    VERSION_UNIX_MS_MAX, Version,
};
use ringcached_ring::NodeId;
use ringcached_store::Extent;
use std::io;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The size at which a chunk of items is full. Reading or writing a warm file takes this much memory, plus the size of
/// the largest item.
pub(super) const WARM_CHUNK_BYTES: usize = 1 << 20;

/// The first bytes of every warm file, in all formats.
const MAGIC: [u8; 8] = *b"ringwarm";

/// The version of the file format. Only this version is written and read. Nodes are upgraded by restarting them, so a
/// release with a new format must still read this one.
const FORMAT_VERSION: u32 = 1;

pub(super) const HEADER_BYTES: usize = 64;
pub(super) const CHUNK_HEAD_BYTES: usize = 16;
const ITEM_HEAD_BYTES: usize = 34;

/// The maximum size of an encoded item, excluding its value.
pub(super) const ITEM_OVERHEAD_BYTES_MAX: usize = ITEM_HEAD_BYTES + KEY_BYTES_MAX;

/// Special values of a chunk's item count, which mark the other kinds of chunks.
pub(super) const PREFIX_FLOORS_CHUNK: u32 = u32::MAX;
pub(super) const NAMESPACES_CHUNK: u32 = u32::MAX - 1;
pub(super) const EPOCHS_CHUNK: u32 = u32::MAX - 2;
pub(super) const OUTBOX_CHUNK: u32 = u32::MAX - 3;
pub(super) const REMOVALS_CHUNK: u32 = u32::MAX - 4;
pub(super) const RING_CHUNK: u32 = u32::MAX - 5;
pub(super) const MEMBER_CHUNK: u32 = u32::MAX - 6;
pub(super) const OUTDATED_SEEDS_CHUNK: u32 = u32::MAX - 7;
pub(super) const FLASH_CHUNK: u32 = u32::MAX - 8;

/// The header's flags, which say whether the fields of its [`FileOrigin`] are set.
const HAS_CLUSTER_FLAG: u32 = 1;
const HAS_NODE_FLAG: u32 = 2;

/// The flags in the first byte of an encoded item.
const TOMBSTONE_FLAG: u8 = 1;
const STALE_FLAG: u8 = 2;
/// A client has won the right to recache the item.
const WON_FLAG: u8 = 4;
const FETCHED_FLAG: u8 = 8;
const ON_FLASH_FLAG: u8 = 16;
const KNOWN_ITEM_FLAGS: u8 = TOMBSTONE_FLAG | STALE_FLAG | WON_FLAG | FETCHED_FLAG | ON_FLASH_FLAG;

/// Identifies the node that wrote a warm file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileOrigin {
    /// The fingerprint of the cluster's layout. None for a node without a cluster, whose layout
    /// changes with each start.
    pub(crate) cluster: Option<u64>,
    /// The node's ID. None if the ID was chosen at random.
    pub(crate) node: Option<NodeId>,
}

/// The header of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileHeader {
    pub(super) origin: FileOrigin,
    /// When the file was written. Like all times in the file, it is by the wall clock, because another process reads
    /// it. Writes that other nodes executed after this time are not in the file.
    pub(super) written_at: Timestamp,
    /// Items up to this version were flushed.
    pub(super) flush_floor: Version,
    /// When a scheduled flush is due.
    pub(super) flush_at: Option<Timestamp>,
}

/// The reason why a file was refused. The store may contain some of its items, and must be
/// discarded.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    /// The file is not a warm file, so it may belong to something else and must be left alone.
    #[error("it is not a warm file")]
    NotAWarmFile,
    #[error("it is truncated")]
    Truncated,
    #[error("it is damaged: wrong checksum")]
    Damaged,
    #[error("unknown format {0}")]
    Format(u32),
    #[error(
        "it belongs to another cluster, or the seed has changed, which comes from the secret \
         file or, without one, from /etc/machine-id"
    )]
    OtherCluster,
    /// The file was written by a standalone node, but the node is now configured to join a cluster.
    #[error(
        "the node ran alone: to bring its items into a cluster, start it first, without \
         --join, and let the others join it"
    )]
    WrittenByStandaloneNode,
    #[error("it belongs to a node with a different --node-id")]
    OtherNode,
    /// Another process has used the flash file since the warm file was written. This doesn't apply to a node that joins
    /// others, because it learns from them what has changed.
    #[error("the flash file is from another run, so one of the two files is an old copy")]
    FlashFileMismatch,
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for ReadError {
    fn from(why: io::Error) -> Self {
        match why.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Io(why),
        }
    }
}

impl FileHeader {
    pub(super) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let FileOrigin { cluster, node } = self.origin;
        let flag = |bit: u32, is_set: bool| if is_set { bit } else { 0 };
        let flags = flag(HAS_CLUSTER_FLAG, cluster.is_some()) | flag(HAS_NODE_FLAG, node.is_some());
        let words = [
            cluster.unwrap_or(0),
            node.map_or(0, |node| node.0),
            self.written_at.unix_ms(),
            self.flush_floor.0,
            self.flush_at.map_or(0, Timestamp::unix_ms),
        ];
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend(MAGIC);
        bytes.extend(FORMAT_VERSION.to_le_bytes());
        bytes.extend(flags.to_le_bytes());
        bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes.try_into().expect("a header has a fixed length")
    }

    /// Parses the header from the first bytes of a file. Fails with `Truncated` if there are too few.
    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, ReadError> {
        let magic = &bytes[..bytes.len().min(MAGIC.len())];
        if !MAGIC.starts_with(magic) {
            // A power cut or a bad disk may leave zeros.
            let is_blank = bytes.iter().all(|&byte| byte == 0);
            return Err(if is_blank { ReadError::Damaged } else { ReadError::NotAWarmFile });
        }
        let mut rest = bytes.get(MAGIC.len()..).ok_or(ReadError::Truncated)?;
        let format = read_u32(&mut rest).ok_or(ReadError::Truncated)?;
        if format != FORMAT_VERSION {
            return Err(ReadError::Format(format));
        }
        let (content, checksum) =
            bytes.split_at_checked(HEADER_BYTES - 8).ok_or(ReadError::Truncated)?;
        let checksum =
            checksum.try_into().map(u64::from_le_bytes).map_err(|_| ReadError::Truncated)?;
        if checksum != xxh3_64(content) {
            return Err(ReadError::Damaged);
        }
        Self::read_fields(&mut rest).ok_or(ReadError::Damaged)
    }

    fn read_fields(rest: &mut &[u8]) -> Option<Self> {
        let flags = read_u32(rest)?;
        let mut word = || read_u64(rest);
        let cluster = word()?;
        let node = NodeId(word()?);
        let origin = FileOrigin {
            cluster: (flags & HAS_CLUSTER_FLAG != 0).then_some(cluster),
            node: (flags & HAS_NODE_FLAG != 0).then_some(node),
        };
        let written_at = Timestamp::from_unix_ms(word()?);
        let flush_floor = decode_version(word()?)?;
        let flush_at = Some(word()?).filter(|&at| at != 0).map(Timestamp::from_unix_ms);
        Some(Self { origin, written_at, flush_floor, flush_at })
    }
}

/// The head of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkHead {
    /// The length of the items in bytes. Zero marks the end of the file.
    pub(super) bytes: u32,
    /// The number of items, or a special value such as [`RING_CHUNK`] that marks another kind of chunk.
    pub(super) items: u32,
    pub(super) checksum: u64,
}

impl ChunkHead {
    pub(super) fn to_bytes(self) -> [u8; CHUNK_HEAD_BYTES] {
        let mut bytes = [0; CHUNK_HEAD_BYTES];
        bytes[..4].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.items.to_le_bytes());
        bytes[8..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8; CHUNK_HEAD_BYTES]) -> Self {
        let mut rest = &bytes[..];
        // These reads can't fail, because the array is long enough for all three fields.
        let [bytes, items] =
            [read_u32(&mut rest), read_u32(&mut rest)].map(Option::unwrap_or_default);
        Self { bytes, items, checksum: read_u64(&mut rest).unwrap_or_default() }
    }
}

/// Generates the checksum seed for each chunk of a file, in order.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChecksumSeeds(u64);

impl ChecksumSeeds {
    pub(super) fn of(header: &FileHeader) -> Self {
        Self(xxh3_64(&header.to_bytes()))
    }

    /// Starts the checksum of the next chunk. The caller adds the bytes of its items.
    pub(super) fn start_checksum(&mut self, bytes: u32, items: u32) -> Xxh3 {
        let mut checksum = Xxh3::with_seed(self.0);
        self.0 = self.0.wrapping_add(1);
        checksum.update(&bytes.to_le_bytes());
        checksum.update(&items.to_le_bytes());
        checksum
    }
}

/// An item, as it is stored in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WarmFileItem<'a> {
    pub(super) key: Key<'a>,
    pub(super) replicated: ReplicatedItem<'a>,
    /// Whether clients have read the item since it was written.
    pub(super) is_fetched: bool,
    /// The location of the value if it is on flash. The value in `copied` is then empty.
    pub(super) extent: Option<Extent>,
}

/// An item without its value, which follows in the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct ItemHead<'a> {
    pub(super) key: Key<'a>,
    pub(super) meta: Meta,
    /// The length of the value in bytes. None for a tombstone.
    pub(super) value_len: Option<usize>,
}

impl ItemHead<'_> {
    pub(super) fn append(&self, into: &mut Vec<u8>) {
        let Self { key, meta, value_len } = self;
        let set = |bit: u8, on: bool| if on { bit } else { 0 };
        let item_flags = set(TOMBSTONE_FLAG, value_len.is_none())
            | set(STALE_FLAG, meta.recache.stale)
            | set(WON_FLAG, meta.recache.won)
            | set(FETCHED_FLAG, meta.fetched);
        into.push(item_flags);
        into.push(key.bytes().len() as u8);
        into.extend((value_len.unwrap_or(0) as u32).to_le_bytes());
        into.extend(meta.version.0.to_le_bytes());
        into.extend(meta.expiry.to_u32().to_le_bytes());
        into.extend(meta.flags.to_le_bytes());
        into.extend(meta.cas.to_le_bytes());
        into.extend(meta.age_ms.to_le_bytes());
        into.extend(key.bytes());
    }

    /// Appends an item whose value is on flash. The value's `position` is written in place of the value.
    pub(super) fn append_on_flash(&self, position: u64, into: &mut Vec<u8>) {
        let start = into.len();
        self.append(into);
        into[start] |= ON_FLASH_FLAG;
        into.extend(position.to_le_bytes());
    }
}

/// Reads the next item of a chunk, and advances `rest` past it. Returns `None` if the bytes are invalid.
pub(super) fn read_item<'a>(rest: &mut &'a [u8]) -> Option<WarmFileItem<'a>> {
    let [item_flags, key_len] = *rest.split_off(..2)?.first_chunk()?;
    let value_len = read_u32(rest)? as usize;
    let version = decode_version(read_u64(rest)?)?;
    let expiry = Expiry::from_u32(read_u32(rest)?);
    let flags = read_u32(rest)?;
    let cas = read_u64(rest)?;
    let age_ms = read_u32(rest)?;
    let key = Key::new(rest.split_off(..usize::from(key_len))?).ok()?;
    let position =
        if item_flags & ON_FLASH_FLAG == 0 { None } else { Some(read_flash_position(rest)?) };
    let extent = position.map(|position| Extent { position, len: value_len });
    let value = rest.split_off(..if extent.is_some() { 0 } else { value_len })?;
    let is_tombstone = item_flags & TOMBSTONE_FLAG != 0;
    if item_flags & !KNOWN_ITEM_FLAGS != 0 || is_tombstone && value_len > 0 {
        return None;
    }
    let recache =
        RecacheState { stale: item_flags & STALE_FLAG != 0, won: item_flags & WON_FLAG != 0 };
    let body = (!is_tombstone).then_some(ReplicatedBody { flags, cas, age_ms, recache, value });
    let replicated = ReplicatedItem { version, expiry, body };
    Some(WarmFileItem { key, replicated, is_fetched: item_flags & FETCHED_FLAG != 0, extent })
}

/// Reads the seal, the random number that ties a warm file to its flash file, and advances `rest` past it.
pub(super) fn read_flash_seal(rest: &mut &[u8]) -> Option<u64> {
    read_u64(rest)
}

fn read_flash_position(rest: &mut &[u8]) -> Option<u64> {
    read_u64(rest).filter(|&position| position <= Extent::LOST_POSITION)
}

/// The size of one entry in a chunk of forgotten versions: a slot number and a version.
pub(super) const FORGOTTEN_ENTRY_BYTES: usize = 12;

pub(super) fn append_forgotten_version(slot: u32, version: Version, into: &mut Vec<u8>) {
    into.extend(slot.to_le_bytes());
    into.extend(version.0.to_le_bytes());
}

/// Reads a slot number and the slot's highest forgotten version, and advances `rest` past them. Returns `None` if the
/// bytes are invalid.
pub(super) fn read_forgotten_version(rest: &mut &[u8]) -> Option<(u32, Version)> {
    Some((read_u32(rest)?, decode_version(read_u64(rest)?)?))
}

/// Decodes a version. Returns `None` if it is so high that later writes couldn't get higher versions.
fn decode_version(word: u64) -> Option<Version> {
    Some(Version(word)).filter(|version| version.unix_ms() <= VERSION_UNIX_MS_MAX)
}

fn read_u32(rest: &mut &[u8]) -> Option<u32> {
    rest.split_off(..4)?.try_into().ok().map(u32::from_le_bytes)
}

fn read_u64(rest: &mut &[u8]) -> Option<u64> {
    rest.split_off(..8)?.try_into().ok().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FileHeader {
        FileHeader {
            origin: FileOrigin { cluster: Some(7), node: Some(NodeId(0xff)) },
            written_at: Timestamp::from_unix_ms(1_800_000_000_000),
            flush_floor: Version(9),
            flush_at: None,
        }
    }

    /// Every program that knows this format must be able to read its files.
    #[test]
    fn the_bytes_of_a_header_never_change() {
        let text = header().to_bytes().escape_ascii().to_string();
        let words = r"ringwarm\x01\x00\x00\x00\x03\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\xff";
        assert!(text.starts_with(words), "{text}");
        let flushes = FileHeader { flush_at: Some(Timestamp::from_unix_ms(5)), ..header() };
        let no_origin = FileHeader { origin: FileOrigin { cluster: None, node: None }, ..header() };
        for header in [header(), flushes, no_origin] {
            assert_eq!(FileHeader::from_bytes(&header.to_bytes()).unwrap(), header);
        }
    }

    #[test]
    fn a_header_that_is_cut_or_changed_is_refused() {
        let bytes = header().to_bytes();
        for end in 0..bytes.len() {
            let why = FileHeader::from_bytes(&bytes[..end]).unwrap_err();
            assert!(matches!(why, ReadError::Truncated), "{end}");
        }
        for at in 0..bytes.len() {
            let mut bytes = bytes;
            bytes[at] ^= 1;
            let why = FileHeader::from_bytes(&bytes).unwrap_err();
            assert!(match at {
                0..8 => matches!(why, ReadError::NotAWarmFile),
                8..12 => matches!(why, ReadError::Format(_)),
                _ => matches!(why, ReadError::Damaged),
            });
        }
        assert!(matches!(FileHeader::from_bytes(b"root:x:0:0"), Err(ReadError::NotAWarmFile)));
        assert!(matches!(FileHeader::from_bytes(&[0; HEADER_BYTES]), Err(ReadError::Damaged)));
    }

    #[test]
    fn a_chunk_from_another_place_has_another_checksum() {
        let mut seeds = ChecksumSeeds::of(&header());
        let mut others = ChecksumSeeds::of(&FileHeader { flush_floor: Version(10), ..header() });
        let sums =
            [seeds.start_checksum(1, 1), seeds.start_checksum(1, 1), others.start_checksum(1, 1)]
                .map(|checksum| checksum.digest());
        assert!(sums[0] != sums[1] && sums[0] != sums[2] && sums[1] != sums[2]);
    }

    #[test]
    fn items_are_read_as_they_were_written() {
        let recache = RecacheState { stale: true, won: false };
        let expiry = Expiry::At(1_800_000_100);
        let version = Version(0x0102_0304_0506_0708);
        let meta = Meta {
            flags: 70_000,
            expiry,
            version,
            cas: 12,
            age_ms: 34,
            recache,
            fetched: true,
            accessed_s: 0,
        };
        let mut bytes = Vec::new();
        let key = Key::new(b"user:1").unwrap();
        ItemHead { key, meta, value_len: Some(3) }.append(&mut bytes);
        bytes.extend(b"v\r\n");
        ItemHead { key, meta, value_len: None }.append(&mut bytes);
        assert_eq!([bytes[0], bytes[43]], [0b1010, 0b1011], "the flags never change");
        let mut rest = &bytes[..];
        let body = ReplicatedBody { flags: 70_000, cas: 12, age_ms: 34, recache, value: b"v\r\n" };
        let replicated = ReplicatedItem { version, expiry, body: Some(body) };
        assert_eq!(
            read_item(&mut rest),
            Some(WarmFileItem { key, replicated, is_fetched: true, extent: None })
        );
        let replicated = ReplicatedItem { body: None, ..replicated };
        assert_eq!(
            read_item(&mut rest),
            Some(WarmFileItem { key, replicated, is_fetched: true, extent: None })
        );
        assert!(rest.is_empty() && read_item(&mut rest).is_none());
        bytes[0] |= 0x80;
        assert!(read_item(&mut &bytes[..]).is_none(), "an unknown flag");
    }

    #[test]
    fn an_item_cut_anywhere_is_none() {
        let meta = Meta {
            flags: 0,
            expiry: Expiry::Never,
            version: Version(1),
            cas: 1,
            age_ms: 0,
            recache: RecacheState::default(),
            fetched: false,
            accessed_s: 0,
        };
        let mut bytes = Vec::new();
        let key = Key::new(b"key").unwrap();
        ItemHead { key, meta, value_len: Some(5) }.append(&mut bytes);
        bytes.extend(b"value");
        for end in 0..bytes.len() {
            assert!(read_item(&mut &bytes[..end]).is_none(), "{end}");
        }
        assert!(read_item(&mut &bytes[..]).is_some());
    }
}
