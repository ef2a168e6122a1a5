//! The time slice of a thread, which no safe library sets. See `sched_setattr(2)`.
#![allow(unsafe_code)]

use std::time::Duration;

const ATTRIBUTE_BYTES: usize = size_of::<libc::sched_attr>();

fn attributes(thread: u32) -> Option<libc::sched_attr> {
    // SAFETY: all its fields are integers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes at most `ATTRIBUTE_BYTES`.
    let status = unsafe {
        libc::syscall(libc::SYS_sched_getattr, thread, &raw mut attributes, ATTRIBUTE_BYTES, 0)
    };
    (status == 0).then_some(attributes)
}

/// Older kernels ignore it. The threads that it starts have the default.
pub(super) fn set(thread: u32, slice: Duration) {
    let is_ordinary = |now: &libc::sched_attr| now.sched_policy == libc::SCHED_OTHER as u32;
    let Some(mut attributes) = attributes(thread).filter(is_ordinary) else { return };
    attributes.sched_runtime = slice.as_nanos() as u64;
    attributes.sched_flags = libc::SCHED_FLAG_RESET_ON_FORK as u64;
    // SAFETY: the kernel reads the size that it has stored in `attributes`.
    unsafe { libc::syscall(libc::SYS_sched_setattr, thread, &raw const attributes, 0) };
}
