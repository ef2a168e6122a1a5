//! jemalloc options, per-thread allocation counters, and purging.

use std::ffi::{c_char, c_int, c_void};
use std::ptr::null_mut;
use tikv_jemalloc_ctl::thread::{self, ThreadLocal};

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

/// Returns the free pages of all arenas to the system now.
#[allow(unsafe_code)]
pub(crate) fn purge() {
    // The wrappers of `tikv_jemalloc_ctl` all read or write a value, which this command forbids.
    unsafe extern "C" {
        #[link_name = "_rjem_mallctl"]
        fn mallctl(
            name: *const c_char,
            old: *mut c_void,
            old_size: *mut usize,
            new: *mut c_void,
            new_size: usize,
        ) -> c_int;
    }
    // SAFETY: the name is a C string, and no value is passed. 4096 is `MALLCTL_ARENAS_ALL`.
    unsafe { mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
}
