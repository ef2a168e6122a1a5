//! Runs `tests/event_time`.

use crate::producers::run_pytest;

#[test]
fn views_over_time_equal_the_model() {
    run_pytest("event_time/test_model.py", &[("TIME_SEEDS", if crate::harness::nightly() { "0:40" } else { "0:3" })]);
}

#[test]
fn watermarks_follow_their_splits_and_late_rows_are_kept() {
    run_pytest("event_time/test_watermarks.py", &[]);
}

#[test]
fn the_engine_makes_no_row_late() {
    run_pytest("event_time/test_lateness.py", &[]);
}

#[test]
fn infinite_and_extreme_times_stop_no_view() {
    run_pytest("event_time/test_extremes.py", &[]);
}

#[test]
fn columns_that_no_field_fills_are_reported() {
    run_pytest("event_time/test_missing_columns.py", &[]);
}

#[test]
fn state_ends_with_time() {
    run_pytest("event_time/test_state.py", &[]);
}

#[test]
fn the_examples_of_the_manual_give_what_it_shows() {
    run_pytest("event_time/test_manual.py", &[]);
}
