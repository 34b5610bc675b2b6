//! Configures the allocator of the C library before a node allocates its memory.

use ringcached_links::LINK_PIECE_BYTES;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
use ringcached_node::BULK_TURN_ROOM_BYTES;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
use ringcached_store::INLINE_VALUE_BYTES_MAX;

/// Maps large blocks one by one, so that freed index tables and large values go back to the system.
///
/// glibc starts like that, but stops after the first such block is freed. Later blocks of that size
/// come from a heap, where free memory stays resident. Measured resident memory:
///
/// | case | without | with this |
/// |---|---|---|
/// | `-m 128`, large values, then small ones | 1.11 x the limit | 1.01 x |
/// | then lowered to 32 MB | 123 MB | 35 MB |
/// | `-m 64`, values of 66 to 120 KB, then larger ones | 1.68 x | 1.05 to 1.07 x |
///
/// Mapping a block costs page faults, which is why the store reuses the memory of large values.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "the C library has no other way to be told")]
pub(super) fn map_large_blocks() {
    // Larger values have blocks of their own.
    const LARGE_BYTES: libc::c_int = INLINE_VALUE_BYTES_MAX as libc::c_int + 1;
    // Buffers that are allocated for each message must stay below the threshold, because mapped
    // ones cost page faults each time.
    const _: () = assert!(BULK_TURN_ROOM_BYTES < INLINE_VALUE_BYTES_MAX);
    const _: () = assert!(LINK_PIECE_BYTES < INLINE_VALUE_BYTES_MAX);
    const KEPT_AT_THE_TOP_BYTES: libc::c_int = 8 << 20;
    // SAFETY: `mallopt` takes two numbers and no pointer, may be called at any time, and refuses
    // unknown parameters. It affects where later blocks come from, not existing blocks.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_AT_THE_TOP_BYTES);
    }
}

/// Other allocators need no configuration.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn map_large_blocks() {}
