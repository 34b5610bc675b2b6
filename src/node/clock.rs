//! The clock of a node. It never jumps: it is the wall clock at the start, plus the time that has
//! passed since. Time in which the machine slept counts.
//!
//! Deadlines, leases and expiry therefore do not notice when the machine's clock is set, as in
//! memcached. Only the log shows the current wall clock.

use ringcached_protocol::item::Timestamp;
use rustix::time::{ClockId, clock_gettime};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Latest start time of a node, in milliseconds since 1970. A clock after the year 2090 is wrong,
/// and versions last until 2109.
const START_UNIX_MS_MAX: u64 = 3_786_912_000_000;

#[cfg(target_os = "linux")]
const SINCE_BOOT: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const SINCE_BOOT: ClockId = ClockId::Monotonic;

/// The time since boot and the wall clock, both read at the first use of this clock.
static START: LazyLock<(Duration, u64)> =
    LazyLock::new(|| (since_boot(), wall_ms().min(START_UNIX_MS_MAX)));

/// The current time: the wall clock at the start plus the time that has passed since.
pub(crate) fn now() -> Timestamp {
    let (_, unix_ms) = *START;
    Timestamp::from_unix_ms(unix_ms + elapsed().as_millis() as u64)
}

/// The time since the first use of this clock.
pub(crate) fn elapsed() -> Duration {
    let (since, _) = *START;
    since_boot().saturating_sub(since)
}

/// The machine's wall clock in milliseconds since 1970. It may be wrong, and it may jump.
pub(crate) fn wall_ms() -> u64 {
    // A clock before 1970 counts as zero.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as u64
}

fn since_boot() -> Duration {
    let time = clock_gettime(SINCE_BOOT);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
