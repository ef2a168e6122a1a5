//! Runs the pytest suites of change data capture, event time, vectors and sinks on a cluster with two compute nodes: a sample always, and all of them nightly.

use crate::producers::run_pytest;

const CLUSTER: [(&str, &str); 1] = [("TESTED_CLUSTER", "1")];

#[test]
fn captured_tables_run_on_other_nodes_than_their_source() {
    run_pytest("databases/test_placement.py", &CLUSTER);
}

#[test]
fn windows_close_on_a_cluster() {
    run_pytest("event_time/test_model.py", &[CLUSTER[0], ("TIME_SEEDS", "0:1")]);
}

#[test]
fn vectors_are_indexed_and_captured_on_a_cluster() {
    run_pytest("models/test_index.py::test_changes_are_found_in_their_own_epoch_and_after_a_kill", &CLUSTER);
    run_pytest("models/test_sinks.py::test_vectors_are_captured_from_pgvector", &CLUSTER);
}

#[test]
fn a_sink_delivers_each_row_once_on_a_cluster() {
    run_pytest("producers/test_sinks.py::test_a_sink_into_a_table_appends_each_row_once_under_kills", &CLUSTER);
}

#[test]
#[ignore = "nightly"]
fn all_tests_of_databases_pass_on_a_cluster() {
    run_pytest("databases", &CLUSTER);
}

#[test]
#[ignore = "nightly"]
fn all_tests_of_event_time_pass_on_a_cluster() {
    run_pytest("event_time", &CLUSTER);
}

#[test]
#[ignore = "nightly"]
fn all_tests_of_vectors_pass_on_a_cluster() {
    for file in ["type", "index", "embeddings", "sinks", "history"] {
        run_pytest(&format!("models/test_{file}.py"), &CLUSTER);
    }
}

#[test]
#[ignore = "nightly"]
fn all_tests_of_sinks_pass_on_a_cluster() {
    run_pytest("producers/test_sinks.py", &CLUSTER);
}
