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
    let label = ValueLabel { tag: seed, used_ms: seed, expires_ms: u64::MAX };
    flash.append(value(seed, len).into(), label, ValueOrigin::Memory, 0)
}

fn begin_read(flash: &Flash, extent: Extent) -> PendingRead {
    flash.read(extent, DiskPriority::Client, || vec![0; extent.len]).unwrap()
}

fn fault(flash: &Flash) -> Option<DiskFault> {
    flash.worst_fault().map(|report| report.fault)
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
        Self { flash: Flash::new(CAPACITY, QUEUE_BYTES, 1), disk: MemoryDisk::default() }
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

    fn read(&self, extent: Extent) -> ReadResult {
        let read = begin_read(&self.flash, extent);
        self.disk.serve(&self.flash);
        let Poll::Ready(result) = read.poll(Waker::noop()) else { panic!("the read is pending") };
        result
    }
}

#[test]
fn values_of_any_length_are_read_back_until_their_pages_are_the_oldest() {
    let rig = Rig::new();
    let lengths = [1, 511, 4088, 4089, 70_000, 1_100_000].into_iter().cycle();
    let mut extents = Vec::new();
    let mut bytes = 0;
    for (seed, len) in (0..120).zip(lengths) {
        extents.push(append(&rig.flash, seed, len).unwrap());
        bytes += len as u64;
        assert_eq!(rig.read(extents[seed as usize]), Ok(value(seed, len)));
    }
    let kept = extents.iter().position(|&extent| rig.flash.contains(extent)).unwrap();
    assert!(extents[119].end() - extents[kept - 1].position > CAPACITY - (64 << 10));
    for (seed, &extent) in (0..).zip(&extents) {
        let is_kept = seed >= kept as u64;
        let expected = is_kept.then(|| value(seed, extent.len)).ok_or(FlashReadError::Gone);
        assert!(rig.read(extent) == expected, "{seed}");
    }
    let overwritten = rig.flash.take_dropped().overwritten;
    assert!(
        (0..kept as u64).eq(overwritten.chunk_by(|a, b| a.tag == b.tag).map(|same| same[0].tag))
    );
    let stats = rig.flash.stats();
    assert!(stats.written_bytes < bytes + bytes / 20, "{stats:?}");
    assert_eq!(stats.worst_fault, None);
}

#[test]
fn pages_whose_values_were_released_are_reused_first() {
    let rig = Rig::new();
    let oldest = rig.store(1, 100_000);
    for seed in 2..400 {
        let extent = append(&rig.flash, seed, 100_000).unwrap();
        rig.disk.serve(&rig.flash);
        rig.flash.release(extent);
    }
    assert!(rig.read(oldest) == Ok(value(1, 100_000)));
    assert!(rig.flash.memory_bytes() < 32 << 10);
}

#[test]
fn background_reads_of_neighbours_are_merged_and_wait_for_clients() {
    let rig = Rig::new();
    let extents: Vec<_> = (0..600).map(|seed| append(&rig.flash, seed, 1000).unwrap()).collect();
    rig.store(0, 100);
    let begin =
        |&extent| rig.flash.read(extent, DiskPriority::Background, || vec![0; 1000]).unwrap();
    let reads: Vec<_> = extents.iter().step_by(3).map(begin).collect();
    let of_client = begin_read(&rig.flash, extents[1]);
    rig.disk.serve_some(&rig.flash, 1);
    assert!(of_client.poll(Waker::noop()).is_ready() && reads[0].poll(Waker::noop()).is_pending());
    rig.disk.serve(&rig.flash);
    for (seed, read) in (0..).step_by(3).zip(reads) {
        assert!(read.poll(Waker::noop()) == Poll::Ready(Ok(value(seed, 1000))), "{seed}");
    }
    assert!(rig.disk.reads() < 15, "{} reads of ten pages", rig.disk.reads());
}

#[test]
fn a_read_that_only_waits_in_the_queue_does_not_fail() {
    let rig = Rig::new();
    let extent = rig.store(1, 1000);
    let reads: Vec<_> = (0..100).map(|_| begin_read(&rig.flash, extent)).collect();
    for _ in 0..4 * TICKS_PER_S {
        rig.disk.serve_some(&rig.flash, 1);
        rig.flash.tick();
    }
    assert!(!reads.iter().any(PendingRead::is_stalled));
    let outcomes = [25, 99].map(|at| reads[at].poll(Waker::noop()).map(Result::err));
    assert_eq!(outcomes, [None, Some(FlashReadError::Busy)].map(Poll::Ready));
    assert_eq!(rig.flash.stats().failed_reads, 0);
}

#[test]
fn a_read_that_nobody_waits_for_does_not_reach_the_disk() {
    let rig = Rig::new();
    drop(begin_read(&rig.flash, rig.store(1, 1000)));
    rig.disk.serve(&rig.flash);
    assert_eq!(rig.disk.reads(), 0);
}

#[test]
fn a_value_that_is_overwritten_during_its_read_is_not_called_corrupt() {
    let rig = Rig::new();
    let read = begin_read(&rig.flash, rig.store(1, 1000));
    while append(&rig.flash, 2, 100_000).unwrap().position % (1 << 40) < CAPACITY + 500_000 {
        while rig.flash.perform_write(&rig.disk, &mut BlockBuffer::default()) {}
    }
    rig.disk.serve(&rig.flash);
    assert_eq!(read.poll(Waker::noop()), Poll::Ready(Err(FlashReadError::Gone)));
    assert_eq!(fault(&rig.flash), None);
}

#[test]
fn a_value_with_a_flipped_bit_is_lost_and_has_its_page_checked() {
    for bit in [0, 63, 64, 8 * 3008 - 1] {
        let rig = Rig::new();
        let extent = rig.store(7, 3000);
        rig.disk.flip_bits(|| Some(bit));
        let errors = [(); 2].map(|()| rig.read(extent).err());
        assert_eq!(errors, [FlashReadError::Corrupt, FlashReadError::Gone].map(Some), "{bit}");
        assert_eq!(
            rig.flash.take_dropped().lost,
            [PageValue { tag: 7, position: extent.position }]
        );
        assert_eq!(rig.flash.next_job(0, true).map(|job| job.task), Some(PageTask::Check));
        assert_eq!(fault(&rig.flash), Some(DiskFault::Corrupt));
        pass(&rig.flash, 60 * TICKS_PER_S);
        assert_eq!(fault(&rig.flash), None);
    }
}

#[test]
fn a_check_that_is_not_over_is_made_by_the_next_process() {
    let rig = Rig::new();
    let extent = rig.store(7, 3000);
    rig.disk.flip_bits(|| Some(0));
    assert_eq!(rig.read(extent), Err(FlashReadError::Corrupt));
    let job = rig.flash.next_job(0, true).unwrap();
    let next_process = || {
        let next = Flash::new(CAPACITY, QUEUE_BYTES, 2);
        assert!(next.resume(&rig.flash.save()));
        (next.awaits_refill(), next.next_job(0, true).map(|job| job.task))
    };
    assert_eq!(next_process(), (true, Some(PageTask::Check)));
    rig.flash.end_job(job.page, job.task);
    assert_eq!(next_process(), (false, None));
}

#[test]
fn a_page_is_checked_again_if_its_damage_spreads() {
    let rig = Rig::new();
    for seed in [7, 8] {
        let extent = rig.store(seed, 3000);
        rig.disk.flip_bits(|| Some(extent.position as usize % BLOCK_BYTES * 8));
        assert_eq!(rig.read(extent), Err(FlashReadError::Corrupt));
        let job = rig.flash.next_job(0, true).unwrap();
        rig.flash.mark_refilled(rig.flash.lost_count());
        assert!(rig.flash.awaits_refill(), "the check may find more");
        rig.flash.end_job(job.page, job.task);
        assert!(!rig.flash.awaits_refill());
    }
}

#[test]
fn what_another_log_has_left_in_the_file_does_not_pass() {
    let rig = Rig::new();
    rig.store(1, 3000);
    let other = Rig { flash: Flash::new(CAPACITY, QUEUE_BYTES, 2), disk: MemoryDisk::default() };
    let extent = other.store(1, 3000);
    assert_eq!(Rig { disk: rig.disk, ..other }.read(extent), Err(FlashReadError::Corrupt));
}

#[test]
fn writers_are_slowed_down_briefly_before_values_are_refused() {
    let Rig { flash, disk } = Rig::new();
    let fill_until = |priority| {
        while flash.backlog(priority).is_none() {
            append(&flash, 1, 10_000).unwrap();
        }
        flash.backlog(priority).unwrap()
    };
    let background = fill_until(DiskPriority::Background);
    assert!(flash.backlog(DiskPriority::Client).is_none());
    let client = fill_until(DiskPriority::Client);
    let are_finished =
        || [client, background].map(|backlog| flash.is_backlog_wait_over(backlog, Waker::noop()));
    assert_eq!(are_finished(), [false, false]);
    while append(&flash, 1, 10_000).is_some() {}
    assert!(flash.stats().queued_bytes < QUEUE_BYTES as u64 + 11_000);
    flash.tick();
    assert_eq!(are_finished(), [true, false]);
    assert_eq!((fault(&flash), flash.stats().refused), (Some(DiskFault::Slow), 1));
    disk.serve(&flash);
    assert_eq!(are_finished(), [true, true]);
}

#[test]
fn nobody_waits_for_a_disk_that_hangs_and_it_is_used_again_when_it_is_back() {
    let rig = Rig::new();
    let extent = rig.store(1, 5000);
    let queued = append(&rig.flash, 2, QUEUE_BYTES).unwrap();
    let first = begin_read(&rig.flash, extent);
    rig.flash.tick();
    assert!(!first.is_stalled());
    pass(&rig.flash, TICKS_PER_S - 1);
    assert!(first.poll(Waker::noop()).is_pending() && first.is_stalled());
    rig.flash.tick();
    for read in [first, begin_read(&rig.flash, extent), begin_read(&rig.flash, extent)] {
        assert_eq!(read.poll(Waker::noop()), Poll::Ready(Err(FlashReadError::Failed)));
    }
    assert_eq!(rig.flash.stats().pending_reads, 1, "one read finds out when the disk is back");
    assert!(rig.flash.backlog(DiskPriority::Background).is_none());
    assert!(matches!(begin_read(&rig.flash, queued).poll(Waker::noop()), Poll::Ready(Ok(_))));
    assert_eq!(fault(&rig.flash), Some(DiskFault::Hung));
    rig.disk.serve(&rig.flash);
    assert_eq!(rig.read(extent), Ok(value(1, 5000)));
    assert_eq!(fault(&rig.flash), Some(DiskFault::Slow));
}

#[test]
fn a_hang_ends_without_a_further_read_even_if_none_had_reached_the_disk() {
    let rig = Rig::new();
    let extent = rig.store(1, 5000);
    drop(begin_read(&rig.flash, extent));
    pass(&rig.flash, 5 * TICKS_PER_S);
    assert_eq!((fault(&rig.flash), rig.flash.stats().failed_reads), (Some(DiskFault::Hung), 1));
    rig.disk.serve(&rig.flash);
    assert_eq!(rig.read(extent), Ok(value(1, 5000)));
}

#[test]
fn a_failed_write_is_repeated_for_a_second_and_then_given_up() {
    for (ticks, expected) in [(5, Ok(value(1, 100_000))), (10, Err(FlashReadError::Gone))] {
        let rig = Rig::new();
        rig.disk.fail(Some(io::ErrorKind::StorageFull));
        let extent = append(&rig.flash, 1, 100_000).unwrap();
        for _ in 0..ticks {
            rig.disk.serve(&rig.flash);
            rig.flash.tick();
        }
        rig.disk.fail(None);
        rig.store(2, 100);
        assert!(rig.read(extent) == expected, "{ticks}");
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
    let begin = || rig.flash.read(extent, DiskPriority::Client, || vec![0; extent.len]);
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
    let flash = Arc::new(Flash::new(file.capacity(), QUEUE_BYTES, 1));
    let threads = FlashThreads::start(&flash, &file, 2).unwrap();
    (flash, file, threads)
}

#[test]
fn the_next_process_continues_a_log_that_was_stopped() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("flash");
    let (flash, file, mut threads) = start(&path);
    assert_eq!(file.seal_at_open(), None);
    file.seal(7).unwrap();
    let extents = [600_000, 10].map(|len| append(&flash, 1, len).unwrap());
    assert!(threads.stop());
    let saved = flash.save();
    drop(file);

    let (flash, file, threads) = start(&path);
    assert_eq!(file.seal_at_open(), Some(7));
    assert!(!flash.resume(&saved[8..]) && flash.resume(&saved));
    for extent in extents {
        assert_eq!(flash.restore(extent, ValueLabel::default()), extent);
        assert!(wait_for(&begin_read(&flash, extent)) == Ok(value(1, extent.len)));
    }
    drop((threads, file));
    assert!(FlashFile::open(&path, u64::MAX).is_err());
    assert_eq!(FlashFile::open(&path, CAPACITY).unwrap().seal_at_open(), Some(7));
    assert_eq!(FlashFile::open(&path, 2 * CAPACITY).unwrap().seal_at_open(), None);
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
        assert!(matches!(FlashFile::open(&path, CAPACITY), Err(FlashFileError::NotAFlashFile)));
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
