//! The process's metrics registry: the `metrics` facade, rendered as Prometheus text.
//!
//! Names have the prefix `eddyline_`, base units, `_total` for counters, few and bounded labels.

use crate::job_series::JobRecorder;
use metrics::Recorder;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use std::sync::{Arc, OnceLock};

static RECORDER: OnceLock<Arc<JobRecorder>> = OnceLock::new();

/// Buckets of all histograms whose name ends in `_seconds`.
const DURATION_BUCKETS: &[f64] =
    &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// Buckets of Raft commit latency, with a boundary at the p99 target of 20 ms.
const RAFT_COMMIT_BUCKETS: &[f64] =
    &[0.0025, 0.005, 0.0075, 0.01, 0.015, 0.02, 0.025, 0.05, 0.1, 0.25, 1.0, 10.0];

/// The help text of each metric. `xtask tidy` fails if one is missing.
const HELP: &[(&str, &str)] = &[
    ("eddyline_backfill_rows_total", "Number of stored rows that backfills have read"),
    ("eddyline_backup_failures_total", "Number of automatic backups that failed"),
    (
        "eddyline_backup_copy_timestamp_seconds",
        "Unix time at which backup_url had the newest backup, in seconds",
    ),
    ("eddyline_backup_interval_seconds", "Value of the backup_interval setting, in seconds"),
    (
        "eddyline_backup_timestamp_seconds",
        "Unix time up to which automatic backups have all commits, in seconds",
    ),
    (
        "eddyline_barrier_latency_seconds",
        "Time from barrier injection until all shards of its domain have processed it, in seconds",
    ),
    (
        "eddyline_cdc_changes_total",
        "Number of row changes that a CDC source has applied from the replication log",
    ),
    (
        "eddyline_cdc_lag_bytes",
        "Size of the replication log that a CDC source has not yet applied, in bytes",
    ),
    (
        "eddyline_cdc_lag_seconds",
        "Age of the oldest change that a CDC source has not yet applied, in seconds",
    ),
    (
        "eddyline_cdc_retained_log_bytes",
        "Size of the WAL that PostgreSQL retains for a source's replication slot, in bytes",
    ),
    (
        "eddyline_cdc_stale_tables",
        "Number of CDC tables that have missed changes and need RESNAPSHOT",
    ),
    (
        "eddyline_checkpoint_duration_seconds",
        "Time from the start of a checkpoint until it is committed, in seconds",
    ),
    ("eddyline_compactions_total", "Number of completed compactions"),
    ("eddyline_connections", "Number of open PostgreSQL protocol connections"),
    (
        "eddyline_connections_refused_total",
        "Number of PostgreSQL protocol connections rejected at the connection limit",
    ),
    ("eddyline_connections_total", "Number of accepted PostgreSQL protocol connections"),
    (
        "eddyline_domain_failures_total",
        "Number of failures in domains (groups of jobs that checkpoint together)",
    ),
    (
        "eddyline_domain_quarantines_total",
        "Number of times that a domain was quarantined after repeated failures",
    ),
    (
        "eddyline_domain_rollbacks_total",
        "Number of times that a domain was rolled back to its last checkpoint",
    ),
    (
        "eddyline_kafka_fetched_rows_total",
        "Number of rows and bad messages read from Kafka, once for all views that share a reader",
    ),
    (
        "eddyline_late_rows_total",
        "Number of rows rejected for being below the watermark or too far ahead of the clock",
    ),
    (
        "eddyline_vector_index_unused_total",
        "Number of vector searches that used a scan because the index did not fit in memory",
    ),
    (
        "eddyline_freshness_seconds",
        "Delay until a job's newest rows became readable, or the age of rows still pending, in \
         seconds",
    ),
    (
        "eddyline_http_request_seconds",
        "Time from an HTTP request until its response starts, in seconds",
    ),
    ("eddyline_http_requests_total", "Number of HTTP requests served, by path and status"),
    (
        "eddyline_job_alignment_seconds_total",
        "Time that a job's shards spent waiting for barrier alignment, in seconds",
    ),
    ("eddyline_job_busy_seconds_total", "Time that a job's shards spent processing, in seconds"),
    (
        "eddyline_job_credit_wait_seconds_total",
        "Time that a job's shards were blocked by downstream backpressure, in seconds",
    ),
    ("eddyline_job_error_rows_total", "Number of rows that a job could not decode or evaluate"),
    ("eddyline_job_state_bytes", "Memory used by a job's operator state, in bytes"),
    ("eddyline_logins_refused_total", "Number of rejected login attempts"),
    (
        "eddyline_memory_bytes",
        "Memory usage by component, in bytes; the process component is the total",
    ),
    ("eddyline_memory_limit_bytes", "Value of the memory_limit setting, in bytes"),
    ("eddyline_memory_reserved_bytes", "Memory in the ledger, by kind and role, in bytes"),
    (
        "eddyline_object_store_bytes_total",
        "Data read from and written to the object store, by operation, in bytes",
    ),
    (
        "eddyline_object_store_hedged_reads_total",
        "Number of object store reads sent a second time because the first was slow",
    ),
    (
        "eddyline_object_store_monthly_cost_dollars",
        "This node's share of the estimated monthly bill of a remote store, in US dollars",
    ),
    (
        "eddyline_object_store_requests_total",
        "Number of object store requests, by operation and outcome",
    ),
    (
        "eddyline_object_store_throttled_total",
        "Number of requests that got status 429 or 503 and were repeated at a lower rate",
    ),
    ("eddyline_operator_rows_in_total", "Number of input rows, by job and operator"),
    ("eddyline_operator_rows_out_total", "Number of output rows, by job and operator"),
    (
        "eddyline_operator_spilled_bytes_total",
        "Bytes of input that operators have sorted in temporary files, by job",
    ),
    ("eddyline_panics_total", "Number of panics in statements, shards and background tasks"),
    (
        "eddyline_prepared_plan_evictions_total",
        "Number of plans of prepared statements that were evicted",
    ),
    ("eddyline_raft_applied_index", "Index of the last applied Raft log entry"),
    ("eddyline_raft_commit_seconds", "Time to commit a proposal to the Raft log, in seconds"),
    ("eddyline_raft_log_append_seconds", "Time to write Raft log entries to disk, in seconds"),
    ("eddyline_raft_log_index", "Index of the last Raft log entry"),
    ("eddyline_raft_snapshot_bytes", "Size of the latest Raft snapshot, in bytes"),
    ("eddyline_raft_term", "Current Raft term number, which increases with every election"),
    ("eddyline_sessions", "Number of open sessions"),
    (
        "eddyline_iceberg_maintenance_total",
        "Number of maintenance runs on Iceberg tables, by task and result",
    ),
    ("eddyline_sink_failures_total", "Number of failed delivery attempts of a sink"),
    ("eddyline_sink_rows_total", "Number of row changes that a sink has delivered"),
    ("eddyline_source_lag_messages", "Number of Kafka messages that a job has not yet read"),
    (
        "eddyline_direct_plan_fallbacks_total",
        "Number of direct plans that left their statement to the query engine",
    ),
    ("eddyline_sql_errors_total", "Number of failed statements, by protocol and SQLSTATE class"),
    (
        "eddyline_sql_seconds",
        "Time from the start of a statement until its last row is sent, in seconds",
    ),
    ("eddyline_statement_panics_total", "Number of statements that ended in a panic"),
    ("eddyline_spilled_bytes", "Size of the temporary files of large transactions, in bytes"),
    (
        "eddyline_store_buffer_bytes",
        "Size of the buffered state that is not yet committed, in bytes",
    ),
    (
        "eddyline_store_memtable_bytes",
        "Size of the committed rows that are in the meta log and not yet in the object store, in \
         bytes",
    ),
    ("eddyline_store_bytes", "Size of the SST files in each level, in bytes"),
    (
        "eddyline_store_cache_lookups_total",
        "Number of block, metadata and disk cache lookups, by kind and outcome",
    ),
    (
        "eddyline_store_compaction_debt_bytes",
        "Size of the SST files not yet merged into the oldest sorted run, in bytes",
    ),
    (
        "eddyline_store_compaction_read_bytes_total",
        "Size of the SST files read by compactions, in bytes",
    ),
    ("eddyline_store_compaction_seconds", "Duration of a compaction, in seconds"),
    (
        "eddyline_store_compaction_written_bytes_total",
        "Size of the SST files written by compactions, in bytes",
    ),
    ("eddyline_store_disk_cache_bytes", "Size of the disk cache, in bytes"),
    ("eddyline_store_files", "Number of SST files in each level"),
    ("eddyline_store_garbage_deleted_total", "Number of SST files deleted by garbage collection"),
    (
        "eddyline_store_upload_seconds",
        "Time to upload a checkpoint's state to the object store, in seconds",
    ),
    (
        "eddyline_store_write_stalls_total",
        "Number of times that writes were delayed by a full buffer or a compaction backlog",
    ),
    (
        "eddyline_store_written_bytes_total",
        "Size of the SST files written by checkpoints and compactions, in bytes",
    ),
    (
        "eddyline_store_written_rows_total",
        "Number of rows written to SST files by checkpoints and compactions",
    ),
    (
        "eddyline_upload_retries_total",
        "Number of retries of failed checkpoint uploads and memtable flushes",
    ),
];

fn new_exporter() -> PrometheusRecorder {
    let exporter = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), DURATION_BUCKETS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(
                Matcher::Full("eddyline_raft_commit_seconds".into()),
                RAFT_COMMIT_BUCKETS,
            )
        })
        .expect("the bucket list is not empty")
        .build_recorder();
    for (name, help) in HELP {
        // The text is the same whatever kind it is described as.
        exporter.describe_gauge((*name).into(), None, (*help).into());
    }
    exporter
}

/// Installs the registry for the process, once. Without it metrics cost nothing and go nowhere.
pub fn install() {
    RECORDER.get_or_init(|| {
        let recorder = Arc::new(JobRecorder::new(new_exporter()));
        metrics::set_global_recorder(recorder.clone())
            .expect("only this function installs a recorder");
        crate::panics::install_hook();
        recorder
    });
}

/// Frees the samples of histograms and the series of dropped jobs.
pub fn run_upkeep(job_exists: impl Fn(u32) -> bool) {
    if let Some(recorder) = RECORDER.get() {
        recorder.exporter.handle().run_upkeep();
        recorder.retain(job_exists);
    }
}

/// The text for `/metrics`; empty if nothing was installed.
pub fn render() -> String {
    let Some(recorder) = RECORDER.get() else { return String::new() };
    let of_jobs = new_exporter();
    recorder.copy_to(&of_jobs);
    [&recorder.exporter, &of_jobs].map(|exporter| as_counters(&exporter.handle().render())).concat()
}

/// Declares `_total` gauges as counters. The facade's counters are integers, so sums of seconds are
/// recorded as gauges.
fn as_counters(text: &str) -> String {
    let line = |line: &str| match line
        .strip_prefix("# TYPE ")
        .and_then(|rest| rest.strip_suffix("_total gauge\n"))
    {
        Some(name) => format!("# TYPE {name}_total counter\n"),
        None => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_of_a_dropped_job_go_with_its_last_handle() {
        install();
        let state = |job: &'static str| metrics::gauge!("eddyline_job_state_bytes", "job" => job);
        let shown = || {
            ["1", "2", "3"].map(|job| {
                render().contains(&format!("eddyline_job_state_bytes{{job=\"{job}\"}} 1.5"))
            })
        };
        ["1", "2", "3"].into_iter().for_each(|job| state(job).set(1.5));
        let held = state("2");
        run_upkeep(|job| job == 1);
        assert_eq!(shown(), [true, true, false]);
        drop(held);
        run_upkeep(|job| job == 1);
        assert_eq!(shown(), [true, false, false]);
    }

    #[test]
    fn totals_are_counters() {
        let text = "# HELP a_total x\n# TYPE a_total gauge\na_total 1.5\n# TYPE b gauge\nb 1\n";
        assert_eq!(as_counters(text), text.replace("a_total gauge", "a_total counter"));
    }
}
