//! The stack size of threads that libraries start. actix has no option for those of its arbiters
//! and HTTP workers.

use eddyline_env::spawn::STACK_FACTOR;

/// The standard library reads this variable when the first thread starts.
const VARIABLE: &str = "RUST_MIN_STACK";
const DEFAULT_BYTES: usize = 2 << 20;

/// Applies [`STACK_FACTOR`] to the default size, unless the user has set one. This must be the
/// first call in `main`.
pub(crate) fn scale_default_size() {
    if STACK_FACTOR > 1 && std::env::var_os(VARIABLE).is_none() {
        // SAFETY: no thread has been started that could read the environment.
        #[allow(unsafe_code)]
        unsafe {
            std::env::set_var(VARIABLE, (DEFAULT_BYTES * STACK_FACTOR).to_string());
        }
    }
}
