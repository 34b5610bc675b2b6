//! `stats`

use crate::statistics::Statistics;
use ringcached_access::RequestsPerS;
use ringcached_frontend::{StatsWriter, VERSION};
use ringcached_os::CpuTime;
use ringcached_protocol::item::Timestamp;
use ringcached_store::StoreStats;
use ringcached_telemetry::ConnectionCount;

/// Writes the general statistics. Connections and items are counted only once, since that takes
/// work. Values that appear in several places thus agree.
pub(super) fn report(statistics: &Statistics, now: Timestamp, report: &mut StatsWriter<'_>) {
    let count = statistics.connection_count();
    let figures = statistics.store.stats();
    process(statistics, now, report);
    connections(statistics, &count, report);
    requests(statistics, &figures, report);
    super::flash::general(statistics, &figures.flash, report);
    bounds(statistics, &count, &figures, report);
    log(statistics, &count, report);
    items(&figures, report);
}

fn process(statistics: &Statistics, now: Timestamp, report: &mut StatsWriter<'_>) {
    let cpu = CpuTime::so_far();
    report.stat("pid", std::process::id());
    report.stat("uptime", statistics.clock.uptime_s(now));
    report.stat("time", now.unix_s());
    report.stat("version", VERSION);
    report.stat("libevent", "none");
    report.stat("pointer_size", usize::BITS);
    report.stat("rusage_user", format_args!("{:.6}", cpu.user.as_secs_f64()));
    report.stat("rusage_system", format_args!("{:.6}", cpu.system.as_secs_f64()));
}

fn connections(statistics: &Statistics, count: &ConnectionCount, report: &mut StatsWriter<'_>) {
    report.stat("max_connections", statistics.settings.connections_max);
    report.stat("curr_connections", count.current);
    report.stat("total_connections", count.total);
    report.stat("rejected_connections", count.rejected);
    report.stat("connection_structures", count.current);
    report.all(
        "response_obj_oom 0 response_obj_count 0 response_obj_bytes 0 read_buf_count 0 \
         read_buf_bytes 0 read_buf_bytes_free 0",
    );
    report.stat("read_buf_oom", count.out_of_memory);
    report.stat("reserved_fds", 0);
}

fn requests(statistics: &Statistics, figures: &StoreStats, report: &mut StatsWriter<'_>) {
    let sums = statistics.requests.sums().as_in_memcached();
    report.stat("cmd_get", sums.cmd_get);
    report.stat("cmd_set", sums.cmd_set);
    report.stat("cmd_flush", sums.cmd_flush);
    report.stat("cmd_touch", sums.cmd_touch);
    report.stat("cmd_meta", sums.cmd_meta);
    report.stat("get_hits", sums.get_hits);
    report.stat("get_misses", sums.get_misses);
    report.stat("get_expired", figures.reads_expired);
    report.stat("get_flushed", figures.reads_flushed);
    report.stat("delete_misses", sums.delete_misses);
    report.stat("delete_hits", sums.delete_hits);
    report.stat("incr_misses", sums.incr_misses);
    report.stat("incr_hits", sums.incr_hits);
    report.stat("decr_misses", sums.decr_misses);
    report.stat("decr_hits", sums.decr_hits);
    report.stat("cas_misses", sums.cas_misses);
    report.stat("cas_hits", sums.cas_hits);
    report.stat("cas_badval", sums.cas_badval);
    report.stat("touch_hits", sums.touch_hits);
    report.stat("touch_misses", sums.touch_misses);
    report.stat("store_too_large", sums.store_too_large);
    report.stat("store_no_memory", sums.store_no_memory);
    report.stat("auth_cmds", sums.auth_cmds);
    report.stat("auth_errors", sums.auth_errors);
    if statistics.rates.requests_per_s() != RequestsPerS::default()
        || statistics.settings.users.is_some()
    {
        report.stat("rate_limited", sums.rate_limited);
    }
    if statistics.settings.users.is_some() {
        report.stat("requests_denied", sums.requests_denied);
    }
    report.stat("bytes_read", sums.bytes_read);
    report.stat("bytes_written", sums.bytes_written);
}

fn bounds(
    statistics: &Statistics,
    count: &ConnectionCount,
    figures: &StoreStats,
    report: &mut StatsWriter<'_>,
) {
    report.stat("limit_maxbytes", statistics.memory.limit_bytes());
    report.stat("accepting_conns", u8::from(count.accepting));
    report.stat("listen_disabled_num", count.listening_paused);
    report.stat("time_in_listen_disabled_us", count.listening_paused_us);
    report.stat("threads", statistics.settings.threads);
    report.stat("conn_yields", count.yields);
    if statistics.settings.idle_timeout_s > 0 {
        report.stat("idle_kicks", count.idle_kicks);
    }
    // The smallest power of two that holds the index, in words of eight bytes.
    let words = (figures.index_bytes / 8).max(1).next_power_of_two();
    report.stat("hash_power_level", words.trailing_zeros());
    report.stat("hash_bytes", figures.index_bytes);
    report.all(
        "hash_is_expanding 0 slab_reassign_rescues 0 slab_reassign_chunk_rescues 0 \
         slab_reassign_inline_reclaim 0 slab_reassign_busy_items 0 slab_reassign_busy_deletes 0 \
         slab_reassign_busy_nomem 0 slab_reassign_last_busy_status none slab_reassign_running 0 \
         slabs_moved 0 lru_crawler_running 0 lru_crawler_starts 0 lru_maintainer_juggles 0 \
         malloc_fails 0",
    );
}

fn log(statistics: &Statistics, count: &ConnectionCount, report: &mut StatsWriter<'_>) {
    let watch = statistics.watch.count();
    report.stat("log_worker_dropped", 0);
    report.stat("log_worker_written", watch.sent + watch.skipped);
    report.stat("log_watcher_skipped", watch.skipped);
    report.stat("log_watcher_sent", watch.sent);
    report.stat("log_watchers", watch.watchers);
    if let Some(tls) = &count.tls {
        report.stat("ssl_handshake_errors", tls.handshake_errors);
        report.stat("ssl_proto_errors", tls.protocol_errors);
        report.stat("time_since_server_cert_refresh", tls.certificates_age_s);
    }
    report.stat("unexpected_napi_ids", 0);
    report.stat("round_robin_fallback", 0);
}

fn items(figures: &StoreStats, report: &mut StatsWriter<'_>) {
    report.stat("bytes", figures.bytes);
    report.stat("curr_items", figures.items);
    report.stat("total_items", figures.total_items);
    report.stat("slab_global_page_pool", 0);
    report.stat("expired_unfetched", figures.expired_unfetched);
    report.stat("evicted_unfetched", figures.evicted_unfetched);
    report.stat("evicted_active", 0);
    // As in memcached, those from flash only count as `extstore_objects_evicted`.
    report.stat("evictions", figures.evicted - figures.flash.evicted);
    report.stat("reclaimed", figures.expired);
    report.stat("crawler_reclaimed", figures.crawled);
    report.stat("crawler_items_checked", figures.looked_at);
    report.all(
        "lrutail_reflocked 0 moves_to_cold 0 moves_to_warm 0 moves_within_lru 0 direct_reclaims 0 \
         lru_bumps_dropped 0",
    );
}
