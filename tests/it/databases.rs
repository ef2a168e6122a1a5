//! Runs `tests/databases`: change data capture and sinks, against real PostgreSQL and MySQL servers.

use crate::harness::nightly;
use crate::producers::run_pytest;

#[test]
fn captured_tables_follow_their_source() {
    run_pytest("databases/test_capture.py", &[]);
}

#[test]
fn the_log_of_postgres_leaves_no_silent_gap() {
    run_pytest("databases/test_postgres.py", &[]);
}

#[test]
fn the_log_of_mysql_leaves_no_silent_gap() {
    run_pytest("databases/test_mysql.py", &[]);
}

#[test]
fn balances_agree_at_every_read_under_kills() {
    run_pytest("databases/test_bank.py", if nightly() { &[("BANK_SECONDS", "600"), ("BANK_SCALE", "5")] } else { &[] });
}

#[test]
fn sinks_deliver_each_change_once() {
    run_pytest("databases/test_sinks.py", if nightly() { &[("SINK_OUTAGE_SECONDS", "60")] } else { &[] });
}

#[test]
fn the_example_and_the_manual_work() {
    run_pytest("databases/test_example.py", &[]);
}
