//! Tells the user of an unoptimised build how to get the fast one.

/// Prints the notice, if it applies. A server, the demo and a benchmark call this once as they
/// start.
pub(crate) fn warn_if_unoptimised() {
    if cfg!(unoptimised) {
        eprintln!(
            "eddyline: this build is unoptimised, and about ten times slower; `cargo run \
             --release` builds the fast one"
        );
    }
}
