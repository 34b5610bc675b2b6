//! Keeps a proxy's pending removals, flushes and one-sided writes (writes acknowledged without a majority) in a file,
//! so that they survive a crash.
//!
//! The cluster client decides what the records mean, and which cluster they belong to. This module only stores its
//! batches:
//!
//! ```text
//! file  = MAGIC, version: u8, boot: u64, batch*
//! batch = length: u32, checksum: u64, records
//! ```
//!
//! A process may be killed in the middle of any write. An append then leaves a torn last batch, whose reply no
//! application has seen, so it can be ignored. A snapshot is written to `PATH.new` and renamed, so it is either
//! complete or not there. That changes the inode, which is why the lock is on `PATH.lock`.
//!
//! Nothing is synced, because the kernel keeps what a crashed process has written, and a sync before each reply
//! would be too slow. While nothing is pending, there is no file.

use rustix::fs::{Mode, OFlags};
use rustix::process::geteuid;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use tracing::{error, warn};
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8] = b"ringcached proxy state\n";

/// The version of the file format, including the format of the cluster client's records.
const FORMAT_VERSION: u8 = 1;

const HEADER_BYTES: usize = MAGIC.len() + 1 + 8;
const BATCH_HEAD_BYTES: usize = 4 + 8;

/// The cluster client compacts the file long before it reaches this size. The file is read in one go, so it has to fit
/// into memory.
const FILE_BYTES_MAX: u64 = 96 << 20;

/// The state file of a proxy. It is locked against other proxies for as long as this value exists.
#[derive(Debug)]
pub struct StateFile {
    path: PathBuf,
    lock: File,
    /// Whether the lock has come from a predecessor, which has handed over the file's contents too.
    is_lock_inherited: bool,
    /// Identifies this boot of the machine. Zero if the operating system provides no boot ID.
    boot_id_hash: u64,
    /// The file and the end of its last batch, once this process has written it.
    open_file: Option<(File, u64)>,
}

/// The batches of records that an earlier process left in a state file.
#[derive(Debug, Default)]
pub(crate) struct SavedBatches {
    /// The contents of the file, without its header.
    bytes: Vec<u8>,
    /// Whether the machine has not been rebooted since the file was written.
    pub(crate) is_same_boot: bool,
}

impl StateFile {
    /// Locks the file at this path, which need not exist. A predecessor may have passed on its
    /// [lock](Self::share_lock).
    ///
    /// # Errors
    /// If another proxy uses the file, or the lock cannot be created.
    pub fn open(path: &Path, inherited_lock: Option<OwnedFd>) -> io::Result<Self> {
        let own_lock =
            open_private(&path_with_suffix(path, ".lock"), OFlags::RDONLY | OFlags::CREATE)?;
        let identity = |file: &File| file.metadata().map(|found| (found.dev(), found.ino())).ok();
        let inherited_lock =
            inherited_lock.map(File::from).filter(|lock| identity(lock) == identity(&own_lock));
        let is_lock_inherited = inherited_lock.is_some();
        let lock = inherited_lock.unwrap_or(own_lock);
        lock.try_lock().map_err(|why| match why {
            TryLockError::WouldBlock => io::Error::other("another proxy is using it"),
            TryLockError::Error(why) => why,
        })?;
        let boot_id_hash = ringcached_os::boot_id().map_or(0, |id| xxh3_64(id.as_bytes()));
        Ok(Self { path: path.to_owned(), lock, is_lock_inherited, boot_id_hash, open_file: None })
    }

    /// Returns a duplicate of the lock's descriptor. Passing it to a successor leaves no moment at which a third
    /// process could take the file, and keeps the file locked if the upgrade fails.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn share_lock(&self) -> io::Result<OwnedFd> {
        self.lock.try_clone().map(OwnedFd::from)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the batches that an earlier process left. A damaged file is not an error, because it must not keep the
    /// proxy from starting. A file that isn't a state file is an error, because it would be overwritten.
    pub(crate) fn read(&self) -> io::Result<SavedBatches> {
        if self.is_lock_inherited {
            return Ok(SavedBatches::default());
        }
        let file = match open_private(&self.path, OFlags::RDONLY) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(SavedBatches::default()),
            file => file?,
        };
        let mut bytes = Vec::with_capacity(file.metadata()?.len().min(FILE_BYTES_MAX) as usize);
        file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        // A power cut may leave a file empty, or full of zeros.
        if !bytes.starts_with(MAGIC) && bytes.iter().take(MAGIC.len()).any(|&byte| byte != 0) {
            return Err(io::Error::other("it is not the state file of a proxy"));
        }
        let path = self.path.display();
        if bytes.len() < HEADER_BYTES || bytes[MAGIC.len()] != FORMAT_VERSION {
            if !bytes.is_empty() {
                error!(
                    "the state file {path} is damaged or from another release, so its pending removals are lost. \
                     If you cannot accept old values, run `ringcached flush`"
                );
            }
            return Ok(SavedBatches::default());
        }
        let is_same_boot = self.boot_id_hash != 0 && bytes.starts_with(&self.header());
        bytes.drain(..HEADER_BYTES);
        let saved = SavedBatches { bytes, is_same_boot };
        let ignored = saved.ignored_bytes().len();
        if saved.has_lost_batches() {
            error!(
                "the last {ignored} bytes of the state file {path} are damaged, so their pending removals are lost. \
                 If you cannot accept old values, run `ringcached flush`"
            );
        } else if ignored > 0 {
            warn!(
                "ignoring an incomplete write of {ignored} bytes at the end of the state file {path}. That is \
                 harmless if the proxy has crashed"
            );
        }
        Ok(saved)
    }

    fn header(&self) -> Vec<u8> {
        [MAGIC, &[FORMAT_VERSION], &self.boot_id_hash.to_le_bytes()].concat()
    }

    /// Adds a batch of records.
    pub(crate) fn append(&mut self, records: &[u8]) -> io::Result<()> {
        let Some((file, end)) = &mut self.open_file else { return self.replace(records) };
        // Truncate a partial write. The records contain keys that applications have chosen, so no part of them may
        // remain after the last batch.
        *end = write_batch(file, *end, records).inspect_err(|_| _ = file.set_len(*end))?;
        Ok(())
    }

    /// Replaces the file with this batch of records, or removes it if there are none.
    pub(crate) fn replace(&mut self, records: &[u8]) -> io::Result<()> {
        if records.is_empty() {
            remove_if_present(&self.path)?;
            self.open_file = None;
            return Ok(());
        }
        let draft = path_with_suffix(&self.path, ".new");
        remove_if_present(&draft)?;
        let file = open_private(&draft, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        let write = || {
            file.write_all_at(&self.header(), 0)?;
            let end = write_batch(&file, HEADER_BYTES as u64, records)?;
            fs::rename(&draft, &self.path).map(|()| end)
        };
        let end = write().inspect_err(|_| _ = fs::remove_file(&draft))?;
        self.open_file = Some((file, end));
        Ok(())
    }
}

impl SavedBatches {
    /// Iterates over the batches, and stops at the first torn or damaged batch.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (checksum, after) = after.split_first_chunk()?;
            let (records, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            (xxh3_64(records) == u64::from_le_bytes(*checksum)).then(|| {
                rest = after;
                records
            })
        })
    }

    /// What follows the last intact batch.
    fn ignored_bytes(&self) -> &[u8] {
        &self.bytes[self.iter().map(|records| BATCH_HEAD_BYTES + records.len()).sum()..]
    }

    /// Whether more is missing than a crash of the proxy explains. That can only cut the last batch short, whereas a
    /// crash of the machine can cut the file anywhere.
    fn has_lost_batches(&self) -> bool {
        let rest = self.ignored_bytes();
        let is_cut_short = rest.first_chunk().is_none_or(|length| {
            let batch_bytes = BATCH_HEAD_BYTES as u64 + u64::from(u32::from_le_bytes(*length));
            (rest.len() as u64 + 1..=FILE_BYTES_MAX).contains(&batch_bytes)
        });
        let is_harmless = rest.is_empty() || is_cut_short && self.is_same_boot;
        !is_harmless
    }
}

/// Writes a batch at `offset`, and returns the offset of its end.
fn write_batch(file: &File, offset: u64, records: &[u8]) -> io::Result<u64> {
    let records_offset = offset + BATCH_HEAD_BYTES as u64;
    let end = records_offset + records.len() as u64;
    if end > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let length = records.len() as u32;
    file.write_all_at(
        &[&length.to_le_bytes()[..], &xxh3_64(records).to_le_bytes()].concat(),
        offset,
    )?;
    file.write_all_at(records, records_offset)?;
    Ok(end)
}

/// Opens a regular file that belongs to this user, without following a symlink. Anyone who can write the state file can
/// make the proxy remove keys, and anyone who can read it learns keys, which may be session IDs.
fn open_private(path: &Path, access: OFlags) -> io::Result<File> {
    // Without NONBLOCK, a named pipe would keep the call from returning.
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let refusal = || {
        io::Error::other(format!("{} has to be a regular file of the proxy's user", path.display()))
    };
    let file = match rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR) {
        Err(rustix::io::Errno::LOOP) => return Err(refusal()),
        opened => File::from(opened?),
    };
    let found = file.metadata()?;
    if found.is_file() && found.uid() == geteuid().as_raw() { Ok(file) } else { Err(refusal()) }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn path_with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use tempfile::{TempDir, tempdir};

    fn new_file() -> (TempDir, PathBuf, StateFile) {
        let folder = tempdir().unwrap();
        let path = folder.path().join("state");
        let file = StateFile::open(&path, None).unwrap();
        (folder, path, file)
    }

    fn batches(file: &StateFile) -> Vec<String> {
        file.read().unwrap().iter().map(|records| String::from_utf8_lossy(records).into()).collect()
    }

    #[test]
    fn the_bytes_of_a_state_file_never_change() {
        let (_folder, path, mut file) = new_file();
        file.append(b"one").unwrap();
        let golden = [
            &b"ringcached proxy state\n\x01"[..],
            &file.boot_id_hash.to_le_bytes(),
            b"\x03\0\0\0\xa0\xe1\x1f\x32\xa7\xab\x1f\x91one",
        ];
        assert_eq!(fs::read(path).unwrap(), golden.concat());
    }

    #[test]
    fn a_snapshot_replaces_the_batches_before_it() {
        let (_folder, path, mut file) = new_file();
        file.append(b"one").unwrap();
        file.append(b"two").unwrap();
        assert_eq!(batches(&file), ["one", "two"]);
        file.replace(b"both").unwrap();
        file.append(b"three").unwrap();
        assert_eq!(batches(&file), ["both", "three"]);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        file.replace(b"").unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_torn_or_damaged_batch_ends_the_file() {
        let (_folder, path, mut file) = new_file();
        file.append(b"one").unwrap();
        let intact = fs::read(&path).unwrap().len();
        file.append(b"two").unwrap();
        let whole = fs::read(&path).unwrap();
        for at in intact..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x80;
            for bytes in [&whole[..at], &damaged] {
                fs::write(&path, bytes).unwrap();
                assert_eq!(batches(&file), ["one"]);
            }
        }
    }

    #[test]
    fn only_a_torn_batch_without_a_reboot_is_harmless() {
        let (_folder, path, mut file) = new_file();
        file.boot_id_hash = 1;
        file.append(b"one").unwrap();
        file.append(b"two").unwrap();
        let whole = fs::read(&path).unwrap();
        let torn = &whole[..whole.len() - 1];
        let mut damaged = whole.clone();
        damaged[HEADER_BYTES + BATCH_HEAD_BYTES] ^= 1;
        for (bytes, boot, is_loss) in
            [(&whole[..], 2, false), (torn, 1, false), (torn, 2, true), (&damaged, 1, true)]
        {
            fs::write(&path, bytes).unwrap();
            file.boot_id_hash = boot;
            assert_eq!(file.read().unwrap().has_lost_batches(), is_loss, "{bytes:?}, boot {boot}");
        }
    }

    #[test]
    fn only_a_file_of_another_kind_is_an_error() {
        let (_folder, path, mut file) = new_file();
        file.append(b"one").unwrap();
        let mut other_version = fs::read(&path).unwrap();
        other_version[MAGIC.len()] += 1;
        for bytes in [&other_version[..], MAGIC, &[0; 100], b""] {
            fs::write(&path, bytes).unwrap();
            assert_eq!(batches(&file), [""; 0]);
        }
        fs::write(&path, "root:x:0:0").unwrap();
        assert!(file.read().is_err());
    }

    #[test]
    fn a_reboot_is_noticed() {
        let (_folder, _, mut file) = new_file();
        for (written, read, is_same) in [(1, 1, true), (1, 2, false), (0, 0, false)] {
            file.boot_id_hash = written;
            file.replace(b"one").unwrap();
            file.boot_id_hash = read;
            assert_eq!(file.read().unwrap().is_same_boot, is_same);
        }
    }

    #[test]
    fn links_are_never_followed() {
        let (folder, path, mut file) = new_file();
        let target = folder.path().join("target");
        fs::write(&target, "").unwrap();
        for name in ["state", "state.new", "other.lock"] {
            symlink(&target, folder.path().join(name)).unwrap();
        }
        assert!(file.read().is_err());
        assert!(StateFile::open(&folder.path().join("other"), None).is_err());
        file.append(b"one").unwrap();
        assert!(!path.is_symlink() && fs::read(&target).unwrap().is_empty());
    }

    #[test]
    fn only_a_successor_can_share_the_lock() {
        let (_folder, path, file) = new_file();
        let (_other_folder, _, other) = new_file();
        assert!(StateFile::open(&path, None).is_err());
        assert!(StateFile::open(&path, other.share_lock().ok()).is_err());
        let successor = StateFile::open(&path, file.share_lock().ok()).unwrap();
        drop(file);
        assert!(successor.is_lock_inherited && StateFile::open(&path, None).is_err());
    }

    #[test]
    fn the_file_is_bounded_and_recovers_with_a_snapshot() {
        let (_folder, _, mut file) = new_file();
        file.append(b"one").unwrap();
        file.open_file.as_mut().unwrap().1 = FILE_BYTES_MAX - BATCH_HEAD_BYTES as u64 - 1;
        assert!(file.append(b"22").is_err());
        file.append(b"1").unwrap();
        file.replace(b"all").unwrap();
        assert_eq!(batches(&file), ["all"]);
    }
}
