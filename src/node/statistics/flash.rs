//! The figures of the flash tier: under extstore's names in `stats`, as metrics, and for reports.

use super::metrics::{count, set};
use crate::statistics::Statistics;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use ringcached_flash::{DiskFault, FlashStats};
use ringcached_frontend::StatsWriter;
use ringcached_protocol::item::Timestamp;
use ringcached_report::FlashReport;
use ringcached_store::{FlashItemStats, FlashPolicy};

/// The log has no pages, so `stats` divides it into those of extstore's default size.
const PAGE_BYTES: u64 = 64 << 20;

const SECONDS_PER_DAY: f64 = 86_400.0;

fn log_stats(statistics: &Statistics) -> Option<FlashStats> {
    statistics.store.flash().map(|flash| flash.log().stats())
}

/// Adds extstore's lines to `stats`. There is no compaction, so its counters stay at zero.
pub(super) fn general(
    statistics: &Statistics,
    items: &FlashItemStats,
    report: &mut StatsWriter<'_>,
) {
    let Some(log) = log_stats(statistics) else { return };
    let missed = log.failed_reads + log.corrupt_reads;
    let pages = log.capacity.div_ceil(PAGE_BYTES);
    let pages_used = log.used_bytes.div_ceil(PAGE_BYTES);
    report.stat("get_extstore", log.reads + missed);
    report.all("get_aborted_extstore 0 get_oom_extstore 0");
    report.stat("recache_from_extstore", items.promoted);
    report.stat("miss_from_extstore", missed);
    report.stat("badcrc_from_extstore", log.corrupt_reads);
    report.all(
        "extstore_memory_pressure 0.00 extstore_compact_lost 0 extstore_compact_rescues 0 \
         extstore_compact_resc_cold 0 extstore_compact_resc_old 0 extstore_compact_skipped 0",
    );
    let pages_written = log.written_bytes.div_ceil(PAGE_BYTES);
    report.stat("extstore_page_allocs", pages_written);
    report.stat("extstore_page_evictions", pages_written.saturating_sub(pages));
    report.stat("extstore_page_reclaims", 0);
    report.stat("extstore_pages_free", pages - pages_used);
    report.stat("extstore_pages_used", pages_used);
    report.stat("extstore_objects_evicted", items.evicted);
    report.stat("extstore_objects_read", log.reads);
    report.stat("extstore_objects_written", log.appended);
    report.stat("extstore_objects_used", items.items);
    report.stat("extstore_bytes_evicted", items.evicted_bytes);
    report.stat("extstore_bytes_written", log.written_bytes);
    report.stat("extstore_bytes_read", log.read_bytes);
    report.stat("extstore_bytes_used", items.bytes);
    report.stat("extstore_bytes_fragmented", log.used_bytes.saturating_sub(items.bytes));
    report.stat("extstore_limit_maxbytes", log.capacity);
    report.stat("extstore_io_queue", log.pending_reads);
}

/// Adds extstore's lines to `stats settings`. Those that mean nothing here have memcached's defaults.
pub(super) fn settings(statistics: &Statistics, report: &mut StatsWriter<'_>) {
    let in_memcached = FlashPolicy { recache_rate: 2000, ..FlashPolicy::default() };
    let policy =
        statistics.store.flash().map_or(in_memcached, ringcached_store::StoreFlash::policy);
    report.stat("ext_item_size", policy.item_size);
    report.stat("ext_item_age", policy.item_age_s.unwrap_or(u32::MAX));
    report.stat("ext_low_ttl", 0);
    report.stat("ext_recache_rate", policy.recache_rate);
    report.all(
        "ext_wbuf_size 4194304 ext_compact_under 0 ext_drop_under 0 ext_max_sleep 1000000 \
         ext_max_frag 0.80 slab_automove_freeratio 0.010 ext_drop_unread no",
    );
}

pub(super) fn report(
    statistics: &Statistics,
    items: &FlashItemStats,
    now: Timestamp,
) -> Option<FlashReport> {
    let log = log_stats(statistics)?;
    let days = f64::from(statistics.clock.uptime_s(now).max(1)) / SECONDS_PER_DAY;
    let path = statistics.settings.flash.as_ref().map(|config| config.path.display().to_string());
    Some(FlashReport {
        path: path.unwrap_or_default(),
        items: items.items,
        used_bytes: items.bytes,
        limit_bytes: log.capacity,
        written_bytes_per_day: log.written_bytes as f64 / days,
        fault: log.trouble.map(|trouble| trouble.to_string()),
    })
}

/// Records the metrics for one scrape. A node without flash has none.
pub(super) fn record(statistics: &Statistics, items: &FlashItemStats) {
    let Some(log) = log_stats(statistics) else { return };
    set("ringcached_flash_items", "Items whose values are on flash", items.items as f64);
    set("ringcached_flash_used_bytes", "Size of the values on flash", items.bytes as f64);
    set("ringcached_flash_limit_bytes", "Size of the flash file", log.capacity as f64);
    set(
        "ringcached_flash_queued_bytes",
        "Memory of the values that wait to be written to flash",
        log.queued_bytes as f64,
    );
    set("ringcached_flash_pending_reads", "Reads that wait for the disk", log.pending_reads as f64);
    count(
        "ringcached_flash_written_bytes_total",
        "Bytes written to the flash file, which is what wears the disk",
        log.written_bytes,
    );
    count(
        "ringcached_flash_read_bytes_total",
        "Size of the values read from flash",
        log.read_bytes,
    );
    count(
        "ringcached_flash_failed_writes_total",
        "Writes to the flash file that the disk has failed",
        log.failed_writes,
    );
    let name = "ringcached_flash_reads_total";
    describe_counter!(name, "Values asked of the flash file, by outcome");
    for (outcome, reads) in
        [("read", log.reads), ("corrupt", log.corrupt_reads), ("failed", log.failed_reads)]
    {
        counter!(name, "outcome" => outcome).absolute(reads);
    }
    let name = "ringcached_flash_values_total";
    describe_counter!(
        name,
        "Values that went to flash, came back to memory, were evicted from flash, or were refused because the \
         disk was behind"
    );
    for (event, values) in [
        ("stored", log.appended),
        ("promoted", items.promoted),
        ("evicted", items.evicted),
        ("refused", log.refused),
    ] {
        counter!(name, "event" => event).absolute(values);
    }
    let name = "ringcached_flash_fault";
    describe_gauge!(
        name,
        "1 for the worst fault of the disk in the last minute, and 0 for the others"
    );
    let worst = log.trouble.map(|trouble| trouble.fault);
    for fault in DiskFault::ALL {
        gauge!(name, "fault" => fault.name()).set(u8::from(worst == Some(fault)));
    }
}
