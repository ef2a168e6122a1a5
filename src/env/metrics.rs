//! The process's metrics registry: the `metrics` facade, rendered as Prometheus text.
//!
//! Names have the prefix `eddyline_`, base units, `_total` for counters, few and bounded labels.

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Buckets of all histograms whose name ends in `_seconds`.
const SECONDS: &[f64] = &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// The log's own, with a border at 20 ms: 99 of 100 commits are to be faster (docs/scaling.md).
const COMMIT: &[f64] = &[0.0025, 0.005, 0.0075, 0.01, 0.015, 0.02, 0.025, 0.05, 0.1, 0.25, 1.0, 10.0];

/// What each metric tells. `xtask tidy` knows if one is missing here.
const HELP: &[(&str, &str)] = &[
    ("eddyline_barrier_latency_seconds", "From the start of a barrier until all shards of its domain have passed it"),
    ("eddyline_cdc_changes_total", "Row changes that a source has applied from its database's log"),
    ("eddyline_cdc_lag_bytes", "Bytes of the database's log that a source has not applied"),
    ("eddyline_cdc_lag_seconds", "Age of the oldest log that a source has not applied"),
    ("eddyline_cdc_retained_log_bytes", "WAL that PostgreSQL retains for a source's replication slot"),
    ("eddyline_cdc_stale_tables", "Captured tables that have missed changes and need RESNAPSHOT"),
    ("eddyline_checkpoint_duration_seconds", "From the start of a checkpoint until it is committed"),
    ("eddyline_compactions_total", "Compactions that were carried out"),
    ("eddyline_connections", "Connections of the Postgres wire that are open"),
    ("eddyline_connections_refused_total", "Connections of the Postgres wire that were refused: there were too many"),
    ("eddyline_connections_total", "Connections of the Postgres wire that were accepted"),
    ("eddyline_domain_failures_total", "Times that something in a domain of jobs has failed"),
    ("eddyline_domain_quarantines_total", "Times that a domain of jobs was given up after repeated failures"),
    ("eddyline_domain_rollbacks_total", "Times that a domain of jobs went back to its last commit"),
    ("eddyline_late_rows_total", "Rows set aside as below the watermark or too far ahead of the clock"),
    ("eddyline_vector_index_unused_total", "Searches that scanned because the vector index did not fit into memory"),
    ("eddyline_freshness_seconds", "How long the newest rows of the job had waited when they could be read, or wait now"),
    ("eddyline_http_request_seconds", "Time of HTTP requests until their answer begins"),
    ("eddyline_http_requests_total", "HTTP requests that were answered"),
    ("eddyline_job_alignment_seconds_total", "Time that shards of the job have waited for barriers of their other inputs"),
    ("eddyline_job_busy_seconds_total", "Time that shards of the job have computed"),
    ("eddyline_job_credit_wait_seconds_total", "Time that shards of the job have waited for those behind them"),
    ("eddyline_job_error_rows_total", "Rows that could not be decoded or computed"),
    ("eddyline_job_state_bytes", "Memory of the operators of the job"),
    ("eddyline_logins_refused_total", "Logins that were refused"),
    ("eddyline_memory_bytes", "Memory by what holds it; process: all of it"),
    ("eddyline_memory_limit_bytes", "The setting memory_limit"),
    ("eddyline_object_store_bytes_total", "Bytes that were read from and written to the object store"),
    ("eddyline_object_store_hedged_reads_total", "Reads that were asked for a second time because the first answer was late"),
    ("eddyline_object_store_requests_total", "Requests to the object store"),
    ("eddyline_operator_rows_in_total", "Rows that the operators of the job have taken"),
    ("eddyline_operator_rows_out_total", "Rows that the operators of the job have given"),
    ("eddyline_panics_total", "Bugs that ended a piece of work: a statement, a shard, a task"),
    ("eddyline_raft_applied_index", "The newest entry of the meta log that is applied"),
    ("eddyline_raft_commit_seconds", "Time until an entry of the meta log is committed"),
    ("eddyline_raft_log_append_seconds", "Time to write entries of the meta log to the disk"),
    ("eddyline_raft_log_index", "The newest entry of the meta log"),
    ("eddyline_raft_snapshot_bytes", "Size of the newest snapshot of the meta state"),
    ("eddyline_raft_term", "The term of the meta group: it grows with every election"),
    ("eddyline_sessions", "Sessions that are open"),
    ("eddyline_sink_failures_total", "Times that a sink could not deliver and began again"),
    ("eddyline_sink_rows_total", "Changes that sinks have delivered"),
    ("eddyline_source_lag_messages", "Messages of Kafka that wait for the job"),
    ("eddyline_sql_errors_total", "Statements that have failed, by the class of their SQLSTATE"),
    ("eddyline_sql_seconds", "Time of statements until their last row is sent"),
    ("eddyline_statement_panics_total", "Statements that ended with a bug"),
    ("eddyline_store_buffer_bytes", "State that is not yet in files"),
    ("eddyline_store_bytes", "Size of the files of the store by level"),
    ("eddyline_store_cache_lookups_total", "Blocks that were looked for in the cache"),
    ("eddyline_store_compaction_debt_bytes", "Size of the files that are not yet merged into the oldest run"),
    ("eddyline_store_compaction_read_bytes_total", "Bytes of the files that compactions have merged"),
    ("eddyline_store_compaction_seconds", "Time of compactions"),
    ("eddyline_store_compaction_written_bytes_total", "Bytes of the files that compactions have written"),
    ("eddyline_store_files", "Files of the store by level"),
    ("eddyline_store_garbage_deleted_total", "Files that were deleted because nothing needs them"),
    ("eddyline_store_upload_seconds", "Time to write the state of a checkpoint to the object store"),
    ("eddyline_store_write_stalls_total", "Times that operators had to wait because too much state was not yet in files"),
    ("eddyline_store_written_bytes_total", "Bytes that uploads have written"),
    ("eddyline_store_written_rows_total", "Rows that uploads have written"),
    ("eddyline_upload_retries_total", "Uploads that failed and were tried again"),
];

/// Installs the registry for the process; later calls give the same handle. Without it metrics cost nothing and go nowhere.
pub fn install() -> &'static PrometheusHandle {
    HANDLE.get_or_init(|| {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), SECONDS)
            .and_then(|builder| builder.set_buckets_for_metric(Matcher::Full("eddyline_raft_commit_seconds".into()), COMMIT))
            .expect("the bucket list is not empty");
        let handle = builder.install_recorder().expect("only this function installs a recorder");
        metrics::counter!("eddyline_panics_total").increment(0);
        let told = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            metrics::counter!("eddyline_panics_total").increment(1);
            told(panic);
        }));
        for (name, help) in HELP {
            // The text is the same whatever kind it is described as.
            metrics::describe_gauge!(*name, *help);
        }
        handle
    })
}

/// The text for `/metrics`; empty if nothing was installed.
pub fn render() -> String {
    HANDLE
        .get()
        .map(|h| {
            h.run_upkeep();
            as_counters(&h.render())
        })
        .unwrap_or_default()
}

/// The facade counts in whole numbers, so sums of seconds are gauges to it. To Prometheus they are what their names say.
fn as_counters(text: &str) -> String {
    let line = |line: &str| match line.strip_prefix("# TYPE ").and_then(|rest| rest.strip_suffix("_total gauge\n")) {
        Some(name) => format!("# TYPE {name}_total counter\n"),
        None => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_are_counters() {
        let text = "# HELP a_total x\n# TYPE a_total gauge\na_total 1.5\n# TYPE b gauge\nb 1\n";
        assert_eq!(as_counters(text), text.replace("a_total gauge", "a_total counter"));
    }
}
