//! The identity and the size of this machine.

use crate::{field_bytes, read_linux_file};
use std::path::Path;

/// IDs that all processes of this machine can read, and no other machine. The first outlasts a reboot,
/// but most containers have only the second. The fallback has none.
pub fn machine_ids() -> impl Iterator<Item = String> {
    read_linux_file("/etc/machine-id").into_iter().chain(boot_id())
}

/// An ID that changes whenever [`since_boot`](crate::since_boot) starts over. The fallback has none.
#[must_use]
pub fn boot_id() -> Option<String> {
    read_linux_file("/proc/sys/kernel/random/boot_id")
}

/// The bytes of memory that this process may use: those of the machine, or of its control group if
/// they are fewer. The fallback doesn't know.
#[must_use]
pub fn memory_available() -> Option<u64> {
    let total = field_bytes(&read_linux_file("/proc/meminfo")?, "MemTotal:")?;
    let groups = read_linux_file("/proc/self/cgroup").unwrap_or_default();
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let limits = Path::new(group).ancestors().filter_map(|group| {
        let limit = Path::new("/sys/fs/cgroup").join(group).join("memory.max");
        read_linux_file(limit)?.trim().parse().ok()
    });
    limits.chain([total]).min()
}
