//! jemalloc options, per-thread allocation counters, and purging.

use tikv_jemalloc_ctl::thread::{self, ThreadLocal};
use tikv_jemalloc_ctl::{arenas, raw};

/// As in [`OPTIONS`].
const DECAY_MS: isize = 500;

/// Returns freed memory to the system after 500 ms, also for idle threads.
///
/// Only metadata and allocations from 2 MiB use transparent huge pages: the kernel would fill the
/// gaps between small ones.
// SAFETY: jemalloc declares this symbol as a weak `const char *`. This is a pointer to a static,
// NUL-terminated string.
#[allow(unsafe_code)]
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static OPTIONS: &u8 =
    &b"background_thread:true,dirty_decay_ms:500,muzzy_decay_ms:0,metadata_thp:always,huge_arena_pac_thp:true,oversize_threshold:2097152\0"
        [0];

/// Bytes allocated minus bytes freed by this thread.
pub(crate) fn held_by_thread() -> i64 {
    thread_local! {
        static COUNTERS: Option<(ThreadLocal<u64>, ThreadLocal<u64>)> =
            thread::allocatedp::read().ok().zip(thread::deallocatedp::read().ok());
    }
    let difference = |(taken, given): &(ThreadLocal<u64>, ThreadLocal<u64>)| {
        // SAFETY: the counters are this thread's own, and live as long as it does.
        #[allow(unsafe_code)]
        let (taken, given) = unsafe { (taken.get(), given.get()) };
        taken.wrapping_sub(given).cast_signed()
    };
    COUNTERS.with(|counters| counters.as_ref().map_or(0, difference))
}

/// Makes all arenas return free pages to the system at once, or again after [`DECAY_MS`].
#[allow(unsafe_code)]
pub(crate) fn set_purging(is_on: bool) {
    // The arena of huge allocations is among them.
    for arena in 0..arenas::narenas::read().unwrap_or(0) {
        let name = format!("arena.{arena}.dirty_decay_ms\0");
        // SAFETY: this setting is an `ssize_t`. An arena that is not in use gives an error.
        unsafe { raw::write(name.as_bytes(), if is_on { 0 } else { DECAY_MS }) }.ok();
    }
}
