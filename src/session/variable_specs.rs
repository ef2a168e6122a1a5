//! The variables that PostgreSQL and RisingWave clients set, with their defaults and the values
//! that they take.
//!
//! A variable that is listed here without being read anywhere is accepted so that drivers and
//! scripts work: see docs/sessions.md.

/// What values a variable takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VariableKind {
    Text,
    Bool,
    Integer,
    /// An integer within inclusive bounds.
    Range(i64, i64),
    /// A duration: milliseconds, or a number with ms, s, min, h.
    Millis,
    Choice(&'static [&'static str]),
    ReadOnly,
}

pub(crate) struct VariableSpec {
    pub name: &'static str,
    pub default: &'static str,
    pub kind: VariableKind,
    /// Sent to Postgres clients when it changes.
    pub reported: bool,
    pub description: &'static str,
}

const fn spec(
    name: &'static str,
    default: &'static str,
    kind: VariableKind,
    description: &'static str,
) -> VariableSpec {
    VariableSpec { name, default, kind, reported: false, description }
}

const fn reported(
    name: &'static str,
    default: &'static str,
    kind: VariableKind,
    description: &'static str,
) -> VariableSpec {
    VariableSpec { name, default, kind, reported: true, description }
}

/// The version of Postgres whose catalog and behaviour clients may expect.
pub const SERVER_VERSION: &str = "15.0";

/// The description of settings that are accepted and ignored.
const NO_EFFECT: &str = "Accepted for compatibility; has no effect.";

const ISOLATION: VariableKind = VariableKind::Choice(&[
    "read committed",
    "read uncommitted",
    "repeatable read",
    "serializable",
]);

/// By lower-case name.
pub(crate) const SPECS: &[VariableSpec] = &[
    spec(
        "allow_state_loss",
        "off",
        VariableKind::Bool,
        "A change may rebuild dependents whose state cannot be computed again.",
    ),
    reported("application_name", "", VariableKind::Text, "Name of the client application."),
    spec(
        "backfill_rate_limit",
        "default",
        VariableKind::Text,
        "Rows per second that a new job reads from each existing table; 0 pauses.",
    ),
    spec(
        "background_ddl",
        "off",
        VariableKind::Bool,
        "CREATE MATERIALIZED VIEW returns when its job has begun.",
    ),
    spec("batch_parallelism", "default", VariableKind::Text, NO_EFFECT),
    spec("bytea_output", "hex", VariableKind::Choice(&["hex", "escape"]), "Text form of bytea."),
    spec("check_function_bodies", "on", VariableKind::Bool, NO_EFFECT),
    reported("client_encoding", "UTF8", VariableKind::Text, "Encoding of the client."),
    spec("client_min_messages", "notice", VariableKind::Text, "Accepted; all notices are sent."),
    reported(
        "datestyle",
        "ISO, MDY",
        VariableKind::Text,
        "Text form of dates, and the order of their fields.",
    ),
    spec(
        "default_text_search_config",
        "pg_catalog.english",
        VariableKind::Text,
        "Text search configuration of calls that name none.",
    ),
    spec(
        "default_transaction_isolation",
        "read committed",
        ISOLATION,
        "The isolation level that transactions start with.",
    ),
    reported(
        "default_transaction_read_only",
        "off",
        VariableKind::Bool,
        "Transactions start read only.",
    ),
    spec("enable_share_plan", "on", VariableKind::Bool, NO_EFFECT),
    spec("escape_string_warning", "on", VariableKind::Bool, NO_EFFECT),
    spec(
        "extra_float_digits",
        "1",
        VariableKind::Integer,
        "Text form of floats; above 0 the shortest that reads back the same.",
    ),
    spec(
        "idle_in_transaction_session_timeout",
        "5min",
        VariableKind::Millis,
        "Disconnects a client that is idle this long inside a transaction; 0 disables.",
    ),
    spec(
        "idle_session_timeout",
        "0",
        VariableKind::Millis,
        "Disconnects a client that is idle this long outside a transaction; 0 disables.",
    ),
    spec(
        "implicit_flush",
        "off",
        VariableKind::Bool,
        "INSERT, UPDATE and DELETE return after their change is visible even if \
         synchronous_commit is off.",
    ),
    reported("in_hot_standby", "off", VariableKind::ReadOnly, "Whether the server only reads."),
    reported(
        "integer_datetimes",
        "on",
        VariableKind::ReadOnly,
        "Timestamps are integers on the wire.",
    ),
    reported(
        "intervalstyle",
        "postgres",
        VariableKind::Choice(&["postgres", "iso_8601", "postgres_verbose", "sql_standard"]),
        "Text form of intervals.",
    ),
    spec("jit", "off", VariableKind::Bool, NO_EFFECT),
    spec("lc_collate", "C", VariableKind::ReadOnly, "Order of text: by code point."),
    spec("lc_ctype", "C.UTF-8", VariableKind::ReadOnly, "Classes of characters."),
    spec("lc_messages", "C", VariableKind::Text, "Language of messages."),
    spec("lc_monetary", "C", VariableKind::Text, NO_EFFECT),
    spec("lc_numeric", "C", VariableKind::Text, NO_EFFECT),
    spec("lc_time", "C", VariableKind::Text, NO_EFFECT),
    spec("eddy_disabled_rule", "", VariableKind::Text, "An optimizer rule that SELECT leaves out."),
    spec(
        "eddy_optimizer",
        "on",
        VariableKind::Bool,
        "Enables the optional optimizer rules for SELECT.",
    ),
    spec(
        "standard_catalog",
        "off",
        VariableKind::Bool,
        "Leaves materialized views out of information_schema, and eddy_catalog out of the lists \
         of tables.",
    ),
    spec("lock_timeout", "0", VariableKind::Millis, "Maximum wait for a lock; 0 disables."),
    spec(
        "max_staleness",
        "0",
        VariableKind::Millis,
        "A read fails if its relations lag by more; 0 disables.",
    ),
    spec("max_identifier_length", "63", VariableKind::ReadOnly, "Longest name in bytes."),
    spec(
        "max_index_keys",
        "32",
        VariableKind::ReadOnly,
        "Most columns of a key that drivers may expect.",
    ),
    spec(
        "on_duplicate_key",
        "overwrite",
        VariableKind::Choice(&["overwrite", "error"]),
        "What INSERT does with an existing primary key, unless the table has an ON CONFLICT \
         policy.",
    ),
    spec("query_mode", "auto", VariableKind::Choice(&["auto", "local", "distributed"]), NO_EFFECT),
    spec(
        "read_consistency",
        "linearizable",
        VariableKind::Choice(&["linearizable", "stale"]),
        "stale: on a cluster, SELECT may miss writes through other frontends, and needs no leader.",
    ),
    spec(
        "read_freshness",
        "latest",
        VariableKind::Choice(&["latest", "committed"]),
        "Which epoch SELECT reads: the newest, or the newest that survives a crash.",
    ),
    spec("role", NO_ROLE, VariableKind::Text, "The current role; none means the session user."),
    spec("row_security", "on", VariableKind::Bool, NO_EFFECT),
    spec("rw_implicit_flush", "off", VariableKind::Bool, "The same as implicit_flush."),
    spec(
        "search_path",
        "\"$user\", public",
        VariableKind::Text,
        "Schemas in which names are looked up.",
    ),
    reported("server_encoding", "UTF8", VariableKind::ReadOnly, "Encoding of stored text."),
    reported(
        "server_version",
        SERVER_VERSION,
        VariableKind::ReadOnly,
        "The version of Postgres that clients may expect.",
    ),
    spec("server_version_num", "150000", VariableKind::ReadOnly, "server_version as an integer."),
    reported("session_authorization", "", VariableKind::ReadOnly, "The user."),
    reported(
        "is_superuser",
        "on",
        VariableKind::ReadOnly,
        "Whether the login user is a superuser.",
    ),
    spec("sink_decouple", "default", VariableKind::Text, NO_EFFECT),
    reported(
        "standard_conforming_strings",
        "on",
        VariableKind::Choice(&["on"]),
        "Backslashes in '...' are characters.",
    ),
    spec(
        "statement_timeout",
        "0",
        VariableKind::Millis,
        "A statement that runs longer is cancelled; 0: never.",
    ),
    spec(
        "streaming_enable_delta_join",
        "on",
        VariableKind::Bool,
        "Joins in new jobs read existing indexes instead of copying their inputs.",
    ),
    spec("streaming_max_parallelism", "256", VariableKind::Integer, NO_EFFECT),
    spec(
        "streaming_parallelism",
        "default",
        VariableKind::Text,
        "Shards of the parallel fragments of new jobs; default: --parallelism.",
    ),
    spec(
        "streaming_rate_limit",
        "default",
        VariableKind::Text,
        "Used if backfill_rate_limit is default; 0: no limit.",
    ),
    spec("streaming_use_arrangement_backfill", "on", VariableKind::Bool, NO_EFFECT),
    spec("streaming_use_snapshot_backfill", "on", VariableKind::Bool, NO_EFFECT),
    spec(
        "synchronous_commit",
        "on",
        VariableKind::Choice(&["on", "off", "local", "remote_write", "remote_apply"]),
        "INSERT, UPDATE and DELETE return after their change is durable.",
    ),
    spec("synchronize_seqscans", "on", VariableKind::Bool, NO_EFFECT),
    spec("tcp_keepalives_idle", "0", VariableKind::Integer, NO_EFFECT),
    reported("timezone", "UTC", VariableKind::Text, "Time zone of timestamps with time zone."),
    spec("transaction_isolation", "read committed", ISOLATION, "Isolation of the transaction."),
    spec("transaction_read_only", "off", VariableKind::Bool, "The transaction only reads."),
    spec(
        "visibility_mode",
        "default",
        VariableKind::Choice(&["default", "all", "checkpoint"]),
        "checkpoint: the same as read_freshness = committed.",
    ),
    spec("xmloption", "content", VariableKind::Text, NO_EFFECT),
    spec("default_table_access_method", "heap", VariableKind::Choice(&["heap"]), NO_EFFECT),
    spec("default_tablespace", "", VariableKind::Choice(&["", "pg_default"]), NO_EFFECT),
    spec("default_transaction_deferrable", "off", VariableKind::Bool, NO_EFFECT),
    spec("default_with_oids", "off", VariableKind::Choice(&["off"]), NO_EFFECT),
    spec(
        "transaction_timeout",
        "0",
        VariableKind::Choice(&["0"]),
        "Only 0; see idle_in_transaction_session_timeout.",
    ),
    spec("default_statistics_target", "100", VariableKind::Text, NO_EFFECT),
    spec("default_toast_compression", "pglz", VariableKind::Text, NO_EFFECT),
    spec("deadlock_timeout", "1s", VariableKind::Text, NO_EFFECT),
    spec("effective_cache_size", "4GB", VariableKind::Text, NO_EFFECT),
    spec("effective_io_concurrency", "1", VariableKind::Text, NO_EFFECT),
    spec("enable_bitmapscan", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_hashagg", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_hashjoin", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_indexonlyscan", "on", VariableKind::Bool, NO_EFFECT),
    spec(
        "enable_indexscan",
        "on",
        VariableKind::Bool,
        "Off: searches for the nearest vectors are exact.",
    ),
    spec(
        "hnsw.ef_search",
        "40",
        VariableKind::Range(1, 1000),
        "Candidates of a search in a vector index. More give a higher recall.",
    ),
    spec(
        "batch_hnsw_ef_search",
        "0",
        VariableKind::Range(0, 1000),
        "Replaces hnsw.ef_search, unless it is 0.",
    ),
    spec(
        "hnsw.iterative_scan",
        "strict_order",
        VariableKind::Choice(&["strict_order", "relaxed_order", "off"]),
        "Accepted; a search always goes on until it has its rows, and sorts them.",
    ),
    spec(
        "hnsw.max_scan_tuples",
        "20000",
        VariableKind::Range(1, i32::MAX as i64),
        "Candidates after which a search becomes an exact scan.",
    ),
    spec("max_parallel_maintenance_workers", "2", VariableKind::Text, NO_EFFECT),
    spec("enable_material", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_mergejoin", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_nestloop", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_seqscan", "on", VariableKind::Bool, NO_EFFECT),
    spec("enable_sort", "on", VariableKind::Bool, NO_EFFECT),
    spec("from_collapse_limit", "8", VariableKind::Text, NO_EFFECT),
    spec("geqo", "on", VariableKind::Bool, NO_EFFECT),
    spec(
        "join_collapse_limit",
        "8",
        VariableKind::Text,
        "With 1, joins run in the order in which they are written.",
    ),
    spec("log_min_duration_statement", "-1", VariableKind::Text, NO_EFFECT),
    spec("log_min_messages", "warning", VariableKind::Text, NO_EFFECT),
    spec("log_statement", "none", VariableKind::Text, NO_EFFECT),
    spec("maintenance_work_mem", "64MB", VariableKind::Text, NO_EFFECT),
    spec("max_parallel_workers_per_gather", "2", VariableKind::Text, NO_EFFECT),
    spec("plan_cache_mode", "auto", VariableKind::Text, NO_EFFECT),
    spec("random_page_cost", "4", VariableKind::Text, NO_EFFECT),
    spec("seq_page_cost", "1", VariableKind::Text, NO_EFFECT),
    spec("tcp_keepalives_count", "0", VariableKind::Text, NO_EFFECT),
    spec("tcp_keepalives_interval", "0", VariableKind::Text, NO_EFFECT),
    spec("temp_buffers", "8MB", VariableKind::Text, NO_EFFECT),
    spec("work_mem", "4MB", VariableKind::Text, NO_EFFECT),
];

/// The value of `role` before SET ROLE.
pub(crate) const NO_ROLE: &str = "none";
