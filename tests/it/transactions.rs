//! Runs `tests/transactions`: transactional DDL, isolation, constraints, and the tools that need them, beside a real PostgreSQL.

use crate::harness::nightly;
use crate::producers::run_pytest;

#[test]
fn scripts_have_the_results_of_postgres() {
    run_pytest("transactions/test_scripts.py", &[]);
}

#[test]
fn a_catalog_change_is_whole_or_absent_after_any_fault() {
    run_pytest("transactions/test_faults.py", if nightly() { &[("DDL_SEEDS", "0:1000")] } else { &[] });
}

#[test]
fn histories_have_no_forbidden_anomaly() {
    run_pytest("transactions/test_histories.py", if nightly() { &[("HISTORY_SECONDS", "60")] } else { &[] });
}

#[test]
fn drivers_get_what_the_protocols_promise() {
    run_pytest("transactions/test_wire.py", &[]);
}

#[test]
fn django_alembic_pgbench_and_pg_dump_work() {
    run_pytest("transactions/test_tools.py", &[]);
}
