//! Does the [jobs](PageJob) of the flash log, so that it has free pages when values arrive.
//!
//! A value that has to outlive its page is loaded like any other, and then appended again. Its stub is only changed if it
//! still has the old extent, so nothing is locked in between. If clients write faster than pages are cleaned, the log
//! overwrites its oldest ones, and only the rescues are missed.

use super::{FlashLoad, StoreFlash};
use crate::index::PREFETCH_MAX;
use crate::log::record::USES_MAX;
use ringcached_flash::{DiskPriority, PageJob, PageTask, PageValue};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::KeyHash;
use std::collections::VecDeque;
use std::task::Waker;

/// The values that one tick looks at. That keeps up with a million a second.
const VALUES_PER_TICK_MAX: usize = 100_000;

/// The most bytes that are being loaded. Each tick ends the loads of the last, so ten times this is rewritten in a second.
const LOAD_BYTES_MAX: usize = 8 << 20;

/// The pages that are being cleaned, in the order in which they are finished.
#[derive(Debug, Default)]
pub(crate) struct PageCleaner {
    /// The job whose values have not all been looked at, and how many have.
    current: Option<(PageJob, usize)>,
    steps: VecDeque<CleaningStep>,
    loading_bytes: usize,
}

#[derive(Debug)]
enum CleaningStep {
    Load(FlashLoad, PageTask),
    EndJob(u64, PageTask),
}

/// What has become of a value of a page that is being cleaned.
pub(crate) enum ValueVerdict {
    /// It is gone, or nothing more can be done for it.
    Settled,
    Loading(FlashLoad),
    /// The disk has too many reads at the moment.
    Later,
}

impl PageCleaner {
    pub(super) fn tick(&mut self, flash: StoreFlash<'_>, now: Timestamp) {
        // The values that this tick rewrites are about to make the disk look busy.
        let has_time = flash.log.has_time_to_spare();
        let now_ms = flash.store.shared.version_time(now).unix_ms();
        let bytes_max = LOAD_BYTES_MAX.min(flash.log.burst_bytes());
        self.finish_steps(flash, now);
        for _ in 0..VALUES_PER_TICK_MAX {
            if self.current.is_none() {
                self.current = flash.log.next_job(now_ms, has_time).map(|job| (job, 0));
            }
            let Some((job, done)) = &mut self.current else { break };
            let Some(&value) = job.values.get(*done) else {
                self.steps.push_back(CleaningStep::EndJob(job.page, job.task));
                self.current = None;
                if self.steps.len() == 1 {
                    self.finish_steps(flash, now);
                }
                continue;
            };
            if self.loading_bytes >= bytes_max {
                break;
            }
            if done.is_multiple_of(PREFETCH_MAX) {
                flash.prefetch(&job.values[*done..]);
            }
            match flash.judge(value, job.task, has_time, now) {
                ValueVerdict::Settled => {}
                ValueVerdict::Loading(load) => {
                    self.loading_bytes += load.extent().len;
                    self.steps.push_back(CleaningStep::Load(load, job.task));
                }
                ValueVerdict::Later => break,
            }
            *done += 1;
        }
    }

    /// Stops at the first load that is not over, or when more writes would slow down clients.
    fn finish_steps(&mut self, flash: StoreFlash<'_>, now: Timestamp) {
        let is_due = |step: &mut CleaningStep| match step {
            CleaningStep::Load(load, _) => {
                load.is_over(Waker::noop()) && flash.log.backlog(DiskPriority::Client).is_none()
            }
            CleaningStep::EndJob(..) => true,
        };
        while let Some(step) = self.steps.pop_front_if(is_due) {
            match step {
                CleaningStep::Load(load, task) => {
                    self.loading_bytes -= load.extent().len;
                    if task != PageTask::Check {
                        flash.rewrite(&load, now);
                    }
                }
                CleaningStep::EndJob(page, task) => flash.log.end_job(page, task),
            }
        }
    }
}

impl StoreFlash<'_> {
    /// Loads the records of the first of these values into the processor's cache.
    pub(crate) fn prefetch(self, values: &[PageValue]) {
        let hashes = values.iter().take(PREFETCH_MAX).map(|value| KeyHash(value.tag));
        self.store.prefetch(&hashes.collect::<Vec<_>>());
    }

    /// Evicts a value, or begins to load it.
    fn judge(
        self,
        value: PageValue,
        task: PageTask,
        has_time: bool,
        now: Timestamp,
    ) -> ValueVerdict {
        let shared = &self.store.shared;
        let verdict = self.with_stub(value, |log, live, queue| {
            if shared.is_garbage(live.record, now) {
                log.remove_expired(shared, live.hash, live.place, live.record);
                return ValueVerdict::Settled;
            }
            if task == PageTask::Expire {
                return ValueVerdict::Settled;
            }
            if let PageTask::Evict { keep_after_ms, rarely_read_after_ms } = task {
                let is_rarely_read = live.record.is_fetched() && live.record.uses() < USES_MAX;
                let after_ms = if is_rarely_read { rarely_read_after_ms } else { keep_after_ms };
                let is_recent = shared.flash_label(live.hash, live.record).used_ms > after_ms;
                if !(has_time && is_recent && self.log.may_rescue()) {
                    log.evict(shared, live, queue);
                    return ValueVerdict::Settled;
                }
            }
            let load =
                self.load(live.hash, &shared.stored_item(live.record), DiskPriority::Background, 0);
            load.map_or(ValueVerdict::Later, ValueVerdict::Loading)
        });
        verdict.unwrap_or(ValueVerdict::Settled)
    }
}
