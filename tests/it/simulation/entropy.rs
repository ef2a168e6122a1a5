//! Replaces the operating system's entropy with seeded bytes on simulation threads. Hash maps,
//! tokio and unique names depend on it.
#![allow(unsafe_code, reason = "a C function is replaced for the whole test program")]

use eddyline_env::random::seeded;
use rand::Rng;
use rand::rngs::SmallRng;
use std::cell::RefCell;

thread_local! {
    static RANDOM: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// From now on this thread gets the same bytes for the same seed. To be called before it needs any.
pub fn seed(seed: u64) {
    RANDOM.set(Some(seeded(seed)));
}

/// The C library's function of this name, which the standard library and the crate getrandom call.
///
/// # Safety
/// `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    let seeded = RANDOM.try_with(|random| {
        let mut random = random.borrow_mut();
        let Some(random) = random.as_mut().filter(|_| length > 0) else { return false };
        // SAFETY: the caller's promise.
        random.fill_bytes(unsafe { std::slice::from_raw_parts_mut(buffer, length) });
        true
    });
    match seeded {
        Ok(true) => length as isize,
        // SAFETY: the caller's promise.
        _ => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize },
    }
}
