//! Notices of changed items, for clients that keep copies of what they read.
//!
//! A read with the flag `A` asks the node to announce the item's next change. Clients get the notices
//! by `watch changes`. To keep them short and the node's memory small, a notice names no key, but a
//! bucket: one of 262,144 parts of all keys.

use std::fmt;
use xxhash_rust::xxh3::xxh3_64;

/// The number of buckets, as a power of two.
const BUCKET_BITS: u32 = 18;

/// A part of all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyBucket(u32);

/// The keys with some prefix. It does not name the prefix, which may be another application's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixBucket {
    len: usize,
    bucket: KeyBucket,
}

/// Items that may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeNotice {
    /// Those of one bucket.
    Bucket(KeyBucket),
    /// Those of a prefix that was flushed.
    Prefix(PrefixBucket),
    /// All items.
    All,
    /// None: the node only says that it is alive.
    None,
}

impl KeyBucket {
    /// The number of buckets.
    pub const COUNT: usize = 1 << BUCKET_BITS;

    /// The bucket of a key: the highest bits of its XXH3 hash.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self((xxh3_64(key) >> (u64::BITS - BUCKET_BITS)) as u32)
    }

    fn parse(number: &str) -> Option<Self> {
        number.parse().ok().filter(|&number| (number as usize) < Self::COUNT).map(Self)
    }

    /// The number of the bucket, below [`KeyBucket::COUNT`].
    #[must_use]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl PrefixBucket {
    /// The keys that begin with these bytes, and very few others.
    #[must_use]
    pub fn of(prefix: &[u8]) -> Self {
        Self { len: prefix.len(), bucket: KeyBucket::of(prefix) }
    }

    /// Whether a key is one of these.
    #[must_use]
    pub fn covers(self, key: &[u8]) -> bool {
        key.get(..self.len).is_some_and(|prefix| KeyBucket::of(prefix) == self.bucket)
    }
}

impl ChangeNotice {
    /// Reads a line that a watcher gets. Returns none if it is no notice.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let line = std::str::from_utf8(line).ok()?.trim_end();
        // The node had more to say than the client has read.
        if line.starts_with("skipped=") {
            return Some(Self::All);
        }
        match line.split_once("type=changed bucket=")?.1 {
            "all" => Some(Self::All),
            "none" => Some(Self::None),
            rest => Some(match rest.strip_prefix("all prefix=") {
                Some(prefix) => {
                    let (len, bucket) = prefix.split_once(':')?;
                    Self::Prefix(PrefixBucket {
                        len: len.parse().ok()?,
                        bucket: KeyBucket::parse(bucket)?,
                    })
                }
                None => Self::Bucket(KeyBucket::parse(rest)?),
            }),
        }
    }
}

impl fmt::Display for ChangeNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("type=changed bucket=")?;
        match self {
            Self::Bucket(bucket) => write!(f, "{}", bucket.0),
            Self::Prefix(prefix) => write!(f, "all prefix={}:{}", prefix.len, prefix.bucket.0),
            Self::All => f.write_str("all"),
            Self::None => f.write_str("none"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_read_as_written() {
        let bucket = KeyBucket::of(b"key");
        assert_eq!(bucket, KeyBucket((xxh3_64(b"key") >> 46) as u32));
        let prefix = ChangeNotice::Prefix(PrefixBucket::of(b"app:"));
        for notice in [prefix, ChangeNotice::Bucket(bucket), ChangeNotice::All, ChangeNotice::None]
        {
            let line = format!("ts=1.500000 gid=7 {notice}\n");
            assert_eq!(ChangeNotice::parse(line.as_bytes()), Some(notice));
        }
        assert_eq!(ChangeNotice::parse(b"skipped=3\n"), Some(ChangeNotice::All));
        for line in ["type=changed bucket=262144", "type=changed bucket=", "OK", "type=item_get"] {
            assert_eq!(ChangeNotice::parse(line.as_bytes()), None, "{line}");
        }
    }

    /// A near cache of another release can read no other line.
    #[test]
    fn the_text_of_notices_never_changes() {
        for (notice, bucket) in [
            (ChangeNotice::Bucket(KeyBucket::of(b"key")), "192424"),
            (ChangeNotice::Prefix(PrefixBucket::of(b"app:")), "all prefix=4:245147"),
            (ChangeNotice::All, "all"),
            (ChangeNotice::None, "none"),
        ] {
            assert_eq!(notice.to_string(), format!("type=changed bucket={bucket}"));
        }
    }
}
