//! The log on a disk that misbehaves, and on a real file.

use crate::testing::MemoryDisk;
use crate::*;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::task::{Poll, Wake};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

const CAPACITY: u64 = 8 << 20;
const QUEUE_BYTES: usize = 1 << 20;

type ReadResult = Result<Vec<u8>, FlashReadError>;

fn value(seed: u64, len: usize) -> Vec<u8> {
    (0..len).map(|at| (at as u64 * (2 * seed + 1) / 7) as u8).collect()
}

fn append(flash: &Flash, seed: u64, len: usize) -> Option<Extent> {
    flash.append(value(seed, len).into(), seed)
}

fn begin_read(flash: &Flash, extent: Extent, seed: u64) -> PendingRead {
    flash.read(extent, seed, || vec![0; extent.len]).unwrap()
}

fn fault(flash: &Flash) -> Option<DiskFault> {
    flash.trouble().map(|trouble| trouble.fault)
}

fn pass(flash: &Flash, ticks: u64) {
    (0..ticks).for_each(|_| flash.tick());
}

struct Rig {
    flash: Flash,
    disk: MemoryDisk,
}

impl Rig {
    fn new() -> Self {
        Self { flash: Flash::new(CAPACITY, QUEUE_BYTES), disk: MemoryDisk::default() }
    }

    /// Adds a value, and another one that pushes it out of the queue.
    fn store(&self, seed: u64, len: usize) -> Extent {
        let extent = append(&self.flash, seed, len).unwrap();
        self.disk.serve(&self.flash);
        append(&self.flash, 0, BLOCK_BYTES).unwrap();
        self.flash.tick();
        self.disk.serve(&self.flash);
        extent
    }

    fn read(&self, extent: Extent, seed: u64) -> ReadResult {
        let read = begin_read(&self.flash, extent, seed);
        self.disk.serve(&self.flash);
        let Poll::Ready(result) = read.poll(Waker::noop()) else { panic!("the read is pending") };
        result
    }
}

#[test]
fn values_of_any_length_are_read_back_until_the_log_comes_round() {
    let rig = Rig::new();
    let lengths = [1, 511, 4088, 4089, 70_000, 1_100_000].into_iter().cycle();
    let mut extents = Vec::new();
    let mut bytes = 0;
    for (seed, len) in (0..120).zip(lengths) {
        extents.push(append(&rig.flash, seed, len).unwrap());
        bytes += len as u64;
        assert_eq!(rig.read(extents[seed as usize], seed), Ok(value(seed, len)));
    }
    let kept = extents.iter().position(|&extent| rig.flash.has(extent)).unwrap();
    assert!(rig.flash.head() - extents[kept - 1].position > CAPACITY);
    for (seed, &extent) in (0..).zip(&extents) {
        let is_kept = seed >= kept as u64;
        let expected = is_kept.then(|| value(seed, extent.len)).ok_or(FlashReadError::Overwritten);
        assert!(rig.read(extent, seed) == expected, "{seed}");
    }
    let stats = rig.flash.stats();
    assert!(stats.written_bytes < bytes + bytes / 20, "{stats:?}");
    assert_eq!(stats.trouble, None);
}

#[test]
fn a_value_that_is_overwritten_during_its_read_is_not_called_corrupt() {
    let rig = Rig::new();
    let read = begin_read(&rig.flash, rig.store(1, 1000), 1);
    while rig.flash.head() < CAPACITY + 500_000 {
        append(&rig.flash, 2, 100_000).unwrap();
        rig.flash.perform_write(&rig.disk, &mut BlockBuffer::default());
    }
    rig.disk.serve(&rig.flash);
    assert_eq!(read.poll(Waker::noop()), Poll::Ready(Err(FlashReadError::Overwritten)));
    assert_eq!(fault(&rig.flash), None);
}

#[test]
fn a_flipped_bit_or_another_seed_is_noticed() {
    let rig = Rig::new();
    let extent = rig.store(1, 3000);
    assert_eq!(rig.read(extent, 2), Err(FlashReadError::Corrupt));
    for bit in [0, 63, 64, 8 * 3008 - 1] {
        rig.disk.flip_bits(|| Some(bit));
        assert_eq!(rig.read(extent, 1), Err(FlashReadError::Corrupt), "{bit}");
        rig.disk.flip_bits(|| Some(bit));
    }
    assert_eq!(rig.read(extent, 1), Ok(value(1, 3000)));
    assert_eq!(fault(&rig.flash), Some(DiskFault::Corrupt));
    pass(&rig.flash, 60 * TICKS_PER_S);
    assert_eq!(fault(&rig.flash), None);
}

#[test]
fn writers_are_slowed_down_briefly_before_values_are_refused() {
    let Rig { flash, disk } = Rig::new();
    let fill_until = |pace| {
        while flash.backlog(pace).is_none() {
            append(&flash, 1, 10_000).unwrap();
        }
        flash.backlog(pace).unwrap()
    };
    let background = fill_until(WritePace::Background);
    assert!(flash.backlog(WritePace::Client).is_none());
    let client = fill_until(WritePace::Client);
    let are_over = || [client, background].map(|backlog| flash.is_over(backlog, Waker::noop()));
    assert_eq!(are_over(), [false, false]);
    while append(&flash, 1, 10_000).is_some() {}
    assert!(flash.stats().queued_bytes < QUEUE_BYTES as u64 + 11_000);
    flash.tick();
    assert_eq!(are_over(), [true, false]);
    assert_eq!((fault(&flash), flash.stats().refused), (Some(DiskFault::Slow), 1));
    disk.serve(&flash);
    assert_eq!(are_over(), [true, true]);
}

#[test]
fn nobody_waits_for_a_disk_that_hangs_and_it_is_used_again_when_it_is_back() {
    let rig = Rig::new();
    let extent = rig.store(1, 5000);
    let queued = append(&rig.flash, 2, QUEUE_BYTES).unwrap();
    let first = begin_read(&rig.flash, extent, 1);
    pass(&rig.flash, TICKS_PER_S);
    assert!(first.poll(Waker::noop()).is_pending());
    rig.flash.tick();
    for read in [first, begin_read(&rig.flash, extent, 1), begin_read(&rig.flash, extent, 1)] {
        assert_eq!(read.poll(Waker::noop()), Poll::Ready(Err(FlashReadError::Failed)));
    }
    assert_eq!(rig.flash.stats().pending_reads, 1, "one read finds out when the disk is back");
    assert!(rig.flash.backlog(WritePace::Background).is_none());
    assert!(matches!(begin_read(&rig.flash, queued, 2).poll(Waker::noop()), Poll::Ready(Ok(_))));
    assert_eq!(fault(&rig.flash), Some(DiskFault::Hung));
    rig.disk.serve(&rig.flash);
    assert_eq!(rig.read(extent, 1), Ok(value(1, 5000)));
    assert_eq!(fault(&rig.flash), Some(DiskFault::Slow));
}

#[test]
fn a_failed_write_is_repeated_for_a_second_and_then_given_up() {
    for (ticks, expected) in [(5, Ok(value(1, 100_000))), (10, Err(FlashReadError::Corrupt))] {
        let rig = Rig::new();
        rig.disk.fail(Some(io::ErrorKind::StorageFull));
        let extent = append(&rig.flash, 1, 100_000).unwrap();
        for _ in 0..ticks {
            rig.disk.serve(&rig.flash);
            rig.flash.tick();
        }
        rig.disk.fail(None);
        rig.store(2, 100);
        assert!(rig.read(extent, 1) == expected, "{ticks}");
        assert_eq!(
            (fault(&rig.flash), rig.flash.stats().failed_writes),
            (Some(DiskFault::Full), ticks)
        );
    }
}

#[test]
fn reads_are_limited_until_their_values_are_dropped() {
    let rig = Rig::new();
    let extent = rig.store(1, 1 << 20);
    let begin = || rig.flash.read(extent, 1, || vec![0; extent.len]);
    let mut reads: Vec<_> = std::iter::from_fn(begin).take(100).collect();
    rig.disk.serve(&rig.flash);
    assert!(reads.len() == 32 && begin().is_none());
    reads.pop();
    assert!(begin().is_some());
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn wait_for(read: &PendingRead) -> ReadResult {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(result) = read.poll(&waker) {
            return result;
        }
        thread::park();
    }
}

fn start(path: &std::path::Path) -> (Arc<Flash>, Arc<FlashFile>, FlashThreads) {
    let file = Arc::new(FlashFile::open(path, CAPACITY).unwrap());
    let flash = Arc::new(Flash::new(file.capacity(), QUEUE_BYTES));
    let threads = FlashThreads::start(&flash, &file, 2).unwrap();
    (flash, file, threads)
}

#[test]
fn the_next_process_continues_a_log_that_was_stopped() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("flash");
    let (flash, file, mut threads) = start(&path);
    assert_eq!(file.found_seal(), None);
    file.seal(7).unwrap();
    let extents = [600_000, 10].map(|len| append(&flash, 1, len).unwrap());
    assert!(threads.stop());
    let head = flash.head();
    drop(file);

    let (flash, file, threads) = start(&path);
    assert_eq!(file.found_seal(), Some(7));
    flash.resume(head);
    for extent in extents {
        assert!(wait_for(&begin_read(&flash, extent, 1)) == Ok(value(1, extent.len)));
    }
    drop((threads, file));
    assert!(FlashFile::open(&path, u64::MAX).is_err());
    assert_eq!(FlashFile::open(&path, CAPACITY).unwrap().found_seal(), Some(7));
    assert_eq!(FlashFile::open(&path, 2 * CAPACITY).unwrap().found_seal(), None);
}

#[test]
fn a_file_belongs_to_one_node_and_one_user() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("flash");
    fs::write(&path, "").unwrap();
    let _first = FlashFile::open(&path, CAPACITY).unwrap();
    assert!(matches!(FlashFile::open(&path, CAPACITY), Err(FlashFileError::Locked)));
    let found = fs::metadata(&path).unwrap();
    assert_eq!((found.permissions().mode() & 0o777, found.len()), (0o600, CAPACITY));
}

#[test]
fn a_file_of_something_else_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("other");
    for contents in [&b"root"[..], &[0; 10_000]] {
        fs::write(&path, contents).unwrap();
        let permissions = fs::metadata(&path).unwrap().permissions();
        assert!(matches!(FlashFile::open(&path, CAPACITY), Err(FlashFileError::Foreign)));
        assert!(fs::read(&path).unwrap() == contents);
        assert_eq!(fs::metadata(&path).unwrap().permissions(), permissions);
    }
    assert!(matches!(FlashFile::open(folder.path(), CAPACITY), Err(FlashFileError::NotAFile)));
}

#[test]
fn a_file_that_is_removed_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("flash");
    let (flash, _file, _threads) = start(&path);
    fs::remove_file(&path).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while fault(&flash) != Some(DiskFault::Vanished) {
        assert!(Instant::now() < deadline);
        flash.tick();
        thread::yield_now();
    }
}
