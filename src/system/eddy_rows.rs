//! The rows of `eddy_catalog`. The schemas of its tables and docs/reference/catalog.md derive from
//! these declarations.

use super::row::{TimestampValue, system_tables};

system_tables! {
    /// One row per streaming job: a table, materialized view, index, sink or running source.
    jobs: JobsRow {
        /// Job ID, equal to the ID of its relation.
        id: i32,
        /// Schema of the relation.
        schema: Option<String>,
        /// Name of the relation.
        name: Option<String>,
        /// Kind of relation, such as `table` or `materialized view`.
        kind: Option<String>,
        /// `creating`, `running`, `lagging`, `quarantined`, or the recovery phase of its domain.
        status: String,
        /// Backfill progress while the job is being created.
        progress: Option<String>,
        /// ID of the dependency graph that checkpoints together with this job.
        domain: Option<i32>,
        /// Configured number of shards per fragment.
        parallelism: i32,
        /// Running shards of all fragments.
        shards: Option<i32>,
        /// Rows received since the shards started.
        rows_in: Option<u64>,
        /// Rows emitted since the shards started.
        rows_out: Option<u64>,
        /// Error records since the shards started.
        errors: Option<u64>,
        /// Why the job is quarantined, recovering or waiting for a connector.
        reason: Option<String>,
        /// The CREATE statement, with credentials redacted.
        definition: Option<String>,
        /// Creation time.
        created_at: TimestampValue,
    }

    /// One row per source, sink and table with a connector: its delivery guarantee, given the
    /// settings of the other system.
    guarantees: GuaranteesRow {
        /// Relation ID.
        id: i32,
        /// Schema of the relation.
        schema: String,
        /// Name of the relation.
        name: String,
        /// Kind of relation.
        kind: String,
        /// Name of the connector.
        connector: String,
        /// What its options ask for: `exactly once`, `idempotent`, `at least once` or
        /// `at most once`.
        requested: String,
        /// What holds: the same, a weaker one, or `best effort`. NULL until it is checked.
        guarantee: Option<String>,
        /// What limits the guarantee.
        caveat: Option<String>,
        /// What would make it stronger.
        remedy: Option<String>,
        /// When the other system's settings were last read.
        checked_at: TimestampValue,
    }

    /// One row per source, table, view, index and sink: whether it keeps up with the outside world,
    /// and why not.
    health: HealthRow {
        /// Relation ID.
        id: i32,
        /// Schema of the relation.
        schema: String,
        /// Name of the relation.
        name: String,
        /// Kind of relation.
        kind: String,
        /// `healthy`, `degraded`, `lagging`, `stalled` or `failed`.
        status: String,
        /// The status as a number from 0 to 3, for sorting. `degraded` and `lagging` are 1.
        severity: i32,
        /// End-to-end lag, including that of its sources and, for a sink, delivery.
        lag_ms: u64,
        /// The lag above which it is `lagging`.
        target_ms: u64,
        /// A stable code for the cause, such as `source_unavailable`.
        reason: Option<String>,
        /// The relation where the problem starts.
        at_fault: Option<String>,
        /// When the problem began; for a backlog, when its oldest data arrived.
        since: TimestampValue,
        /// The problem, with the last error if the user may see it.
        cause: Option<String>,
        /// What to do about it.
        remedy: Option<String>,
        /// Records that it or its inputs have rejected, and that are neither replayed nor dismissed.
        rejected_rows: u64,
    }

    /// One row per job: why it is slow, and why it is large. Rates cover the last few seconds.
    usage: UsageRow {
        /// Relation ID.
        id: i32,
        /// Schema of the relation.
        schema: String,
        /// Name of the relation.
        name: String,
        /// Rows received per second.
        rows_in_per_second: f64,
        /// Rows emitted per second.
        rows_out_per_second: f64,
        /// Seconds of processing per second, over all shards.
        busy: f64,
        /// Largest share of time that a shard waited for its consumers, from 0 to 1.
        backpressure: f64,
        /// The operator that took the largest share of a shard's time; NULL while idle.
        bottleneck: Option<String>,
        /// Fragment of that operator.
        bottleneck_fragment: Option<i32>,
        /// That share, from 0 to 1.
        bottleneck_busy: Option<f64>,
        /// Memory of its operator state.
        state_bytes: u64,
        /// Size of its rows and operator state in the store; `state_tables` has the parts.
        storage_bytes: u64,
    }

    /// One row per relation and minute of the last day, kept in this frontend's memory.
    history: HistoryRow {
        /// Relation ID.
        id: i32,
        /// Name of the relation.
        name: String,
        /// Start of the minute.
        time: TimestampValue,
        /// Worst sampled health status.
        status: String,
        /// Largest sampled lag.
        lag_ms: u64,
        /// Mean rows received per second.
        rows_in_per_second: f64,
        /// Mean rows emitted per second.
        rows_out_per_second: f64,
        /// Mean seconds of processing per second.
        busy: f64,
        /// Memory of its operator state at the end.
        state_bytes: u64,
        /// Size in the store at the end.
        storage_bytes: u64,
    }

    /// One row per fragment: a chain of operators between two exchanges.
    fragments: FragmentsRow {
        /// Fragment ID.
        id: i32,
        /// Job ID.
        job: i32,
        /// The operators, from input to output.
        operators: String,
        /// Number of shards.
        shards: i32,
        /// Upstream fragments and relations.
        inputs: String,
    }

    /// One row per shard: a parallel instance of a fragment. Counters restart with the shard.
    shards: ShardsRow {
        /// Job ID.
        job: i32,
        /// Fragment ID.
        fragment: i32,
        /// Index within the fragment, from 0.
        shard: i32,
        /// ID of the node that runs it.
        node: Option<u64>,
        /// First virtual node that it owns.
        first_vnode: i32,
        /// Last virtual node that it owns.
        last_vnode: i32,
        /// The operators, from input to output.
        operators: Option<String>,
        /// Rows received.
        rows_in: Option<u64>,
        /// Rows emitted.
        rows_out: Option<u64>,
        /// Processing time, in microseconds.
        busy_us: Option<u64>,
        /// Time under backpressure, in microseconds.
        blocked_us: Option<u64>,
        /// Messages in its mailbox.
        queued: Option<u64>,
        /// Operator state in memory, in bytes.
        state_bytes: Option<u64>,
    }

    /// One row per operator of each running shard. Counters restart with the shard.
    operators: OperatorsRow {
        /// Job ID.
        job: i32,
        /// Fragment ID.
        fragment: i32,
        /// Shard index.
        shard: i32,
        /// Position in the fragment, from 1.
        place: i32,
        /// Operator name and ID.
        operator: String,
        /// Rows received.
        rows_in: u64,
        /// Rows emitted.
        rows_out: u64,
        /// Processing time, in microseconds.
        busy_us: u64,
        /// Rows of state.
        state_rows: u64,
        /// State in memory, in bytes.
        state_bytes: u64,
    }

    /// One row per split of a source and job that reads it. A source without readers has one row.
    sources: SourcesRow {
        /// ID of the source, or of the table with a connector.
        id: i32,
        /// Its schema.
        schema: String,
        /// Its name.
        name: String,
        /// Connector type.
        connector: Option<String>,
        /// ID of the reading job.
        job: Option<i32>,
        /// Name of the reading job.
        read_by: Option<String>,
        /// Partition, file or other unit of parallel reading.
        split: Option<String>,
        /// Offset after the last row read.
        position: Option<String>,
        /// Latest available offset, if known.
        end_position: Option<String>,
        /// `end_position` minus `position`, where both are numbers.
        lag: Option<u64>,
        /// `running`, `paused` or `retrying`.
        status: Option<String>,
        /// Why the reader is retrying.
        last_error: Option<String>,
    }

    /// One row per sink.
    sinks: SinksRow {
        /// Sink ID.
        id: i32,
        /// Its schema.
        schema: String,
        /// Its name.
        name: String,
        /// Connector type.
        connector: Option<String>,
        /// `running`, `paused`, `retrying` or `stopped`.
        status: Option<String>,
        /// Changes delivered since the node started.
        delivered: Option<u64>,
        /// Changes that await delivery.
        backlog: Option<u64>,
        /// When all committed changes had last been delivered.
        caught_up_at: TimestampValue,
        /// Why delivery is retrying or has stopped.
        last_error: Option<String>,
    }

    /// One row per change data capture source.
    cdc_sources: CdcSourcesRow {
        /// Source ID.
        id: i32,
        /// Source name.
        name: String,
        /// `starting`, `streaming`, `paused`, `retrying`, `lost` or `quarantined`.
        status: String,
        /// Position in the upstream log.
        position: Option<String>,
        /// Unread log, in bytes.
        lag_bytes: Option<u64>,
        /// Replication lag, in seconds.
        lag_seconds: Option<f64>,
        /// Log that the upstream server retains for this source, in bytes.
        retained_bytes: Option<u64>,
        /// PostgreSQL replication slot.
        slot: Option<String>,
        /// PostgreSQL publication.
        publication: Option<String>,
        /// Why the source makes no progress.
        last_error: Option<String>,
    }

    /// One row per CDC table.
    cdc_tables: CdcTablesRow {
        /// Table ID.
        id: i32,
        /// Its schema.
        schema: String,
        /// Its name.
        name: String,
        /// Name of its source.
        source: String,
        /// Name of the upstream table.
        source_table: Option<String>,
        /// `snapshot`, `streaming`, `degraded` or `stale`.
        status: String,
        /// Rows copied by the snapshot.
        snapshot_rows: u64,
        /// The upstream server's estimate of the row count.
        estimated_rows: Option<u64>,
        /// Details of the status, such as why the table is stale.
        message: Option<String>,
    }

    /// One row per watermark of each running job, as the minimum over its shards.
    watermarks: WatermarksRow {
        /// Job ID.
        job: i32,
        /// Job name.
        name: Option<String>,
        /// The job itself, or the input that has the column.
        relation: String,
        /// The event time column.
        column_name: String,
        /// The watermark as a time. NULL for integer columns.
        watermark: TimestampValue,
        /// The watermark in the column's unit. NULL before the first row and after the input has
        /// ended.
        value: Option<i64>,
        /// Distance behind the wall clock, in seconds.
        lag_seconds: Option<f64>,
        /// `active`, `idle` or `ended`.
        status: String,
        /// The slowest input that is not idle.
        held_by: Option<String>,
        /// The slowest split of that input.
        held_by_split: Option<String>,
        /// Late rows since the shards started.
        late_rows: u64,
    }

    /// One row per state table of each job.
    state_tables: StateTablesRow {
        /// State table ID.
        id: i32,
        /// Job ID.
        job: i32,
        /// Name of the state table.
        name: String,
        /// Key columns.
        key: String,
        /// Key columns that are hashed to a virtual node.
        distribution: String,
        /// All columns.
        columns: String,
        /// Latest durable epoch.
        committed_epoch: Option<u64>,
        /// Rows in SST files, including old versions and tombstones.
        rows_in_files: u64,
        /// Estimated size in the store.
        storage_bytes: u64,
    }

    /// One row per job, with its latest visible and durable epochs.
    freshness: FreshnessRow {
        /// Job ID.
        job: i32,
        /// Job name.
        name: Option<String>,
        /// Latest epoch that queries can read.
        visible_epoch: u64,
        /// Latest checkpointed epoch.
        durable_epoch: u64,
        /// `visible_epoch` as a time.
        visible_time: TimestampValue,
        /// `durable_epoch` as a time.
        durable_time: TimestampValue,
        /// Lag of the visible epoch, in milliseconds. It excludes source lag.
        behind_ms: u64,
        /// Number of rollbacks to a checkpoint under the current meta leader.
        rollbacks: u64,
    }

    /// Error records of the jobs that you own: rows that were undecodable, failed or came late.
    #[cfg_attr(not(test), allow(dead_code, reason = "its rows are read from the store"))]
    errors: ErrorsRow {
        /// Hash of the operator, position and row.
        id: i64,
        /// When the error was recorded.
        time: TimestampValue,
        /// Epoch of the error.
        epoch: u64,
        /// Job ID.
        job: i32,
        /// Operator that recorded it.
        operator: String,
        /// Category, such as `decode`, `evaluate`, `source`, `constraint`, `late`, `future`, `skew`
        /// or `recursion`.
        kind: String,
        /// The expression or column that failed.
        expression: Option<String>,
        /// Origin of the row as JSON, such as file and line.
        source_position: Option<String>,
        /// The undecodable bytes, up to 8 KiB.
        payload: Option<Vec<u8>>,
        /// The row, as JSON.
        row: Option<String>,
        /// SQLSTATE code.
        sqlstate: String,
        /// Error message.
        message: String,
    }

    /// The most recent barriers of each domain.
    barriers: BarriersRow {
        /// Domain ID.
        domain: i32,
        /// Epoch that the barrier closes.
        epoch: u64,
        /// `initial`, `plain`, `spill` or `checkpoint`.
        kind: String,
        /// Injection time.
        injected_at: TimestampValue,
        /// Rows that entered the domain in this epoch.
        rows: u64,
        /// Microseconds from injection until all shards acknowledged it.
        collect_us: Option<u64>,
        /// Microseconds from injection until its files were uploaded.
        upload_us: Option<u64>,
        /// Microseconds from injection until its commit.
        commit_us: Option<u64>,
    }

    /// One row per SST file in the current version of the store.
    sst_files: SstFilesRow {
        /// Name in the object store.
        object: String,
        /// LSM level.
        level: i32,
        /// Size, in bytes.
        size_bytes: u64,
        /// Number of rows.
        rows: u64,
        /// Number of deletion markers.
        tombstones: u64,
        /// IDs of the state tables that it holds.
        tables: String,
        /// Oldest epoch.
        first_epoch: u64,
        /// Newest epoch.
        last_epoch: u64,
    }

    /// The most recent compactions of each node. A large one has a row per key range.
    compactions: CompactionsRow {
        /// Completion time.
        finished_at: TimestampValue,
        /// Duration, in milliseconds.
        duration_ms: u64,
        /// Output level.
        level: i32,
        /// Files read.
        input_files: u64,
        /// Files written.
        output_files: u64,
        /// Bytes read.
        input_bytes: u64,
        /// Bytes written.
        output_bytes: u64,
        /// The node that ran it; 0 on a standalone server.
        node: u64,
    }

    /// Each node's use of the object store and of its caches since it started. Requests are counted
    /// only for a remote store.
    object_store: ObjectStoreRow {
        /// Node ID; 0 on a standalone server.
        node: u64,
        /// `ok`, `throttled` or `failing`.
        status: String,
        /// Why the last read, write, listing or delete failed, if one did within 20 seconds.
        last_error: Option<String>,
        /// False if the check at startup found that the store ignores or refuses them.
        conditional_writes: bool,
        /// GET and HEAD requests.
        reads: u64,
        /// PUT and POST requests.
        writes: u64,
        /// Pages of listings.
        lists: u64,
        /// Delete requests. A batch counts once.
        deletes: u64,
        /// Requests that got status 429 or 503 and were repeated at a lower rate.
        throttled: u64,
        /// Bytes downloaded.
        read_bytes: u64,
        /// Bytes uploaded.
        written_bytes: u64,
        /// Share of block reads served from memory.
        block_cache_hit_rate: Option<f64>,
        /// Share of the other reads served from the disk cache.
        disk_cache_hit_rate: Option<f64>,
        /// Size of the disk cache.
        disk_cache_bytes: u64,
        /// Its limit in bytes; 0 if it is off.
        disk_cache_capacity: u64,
        /// Files in level 0 of the whole store.
        level_0_files: u64,
        /// Size of all SST files, including garbage and those of backups. Only the node that
        /// collects garbage reports it.
        stored_bytes: Option<u64>,
        /// US dollars a month for the last hour's request rate and `stored_bytes`, at the prices of
        /// S3 Standard. Sum it over the nodes.
        monthly_cost: f64,
    }

    /// The backups in the object store.
    backups: BackupsRow {
        /// The name for `--restore`.
        name: String,
        /// `automatic` or `manual`.
        kind: String,
        /// When it was taken.
        created_at: TimestampValue,
        /// Size of its metadata. It shares SST files with the database.
        size_bytes: u64,
    }

    /// One row per node of the cluster.
    nodes: NodesRow {
        /// Node ID.
        id: u64,
        /// Listen address.
        address: String,
        /// Roles, separated by commas.
        roles: String,
        /// `leader` or `follower` for a meta node, else `running`; `drained`; `away` without recent
        /// heartbeats; `unknown` without a leader.
        state: String,
        /// Start time.
        started_at: TimestampValue,
        /// Eddyline version.
        version: String,
    }

    /// Sessions on this frontend. Ordinary users see only those of their own roles.
    sessions: SessionsRow {
        /// Session ID, as in `pg_backend_pid()`.
        id: i32,
        /// `pg` or `http`.
        protocol: String,
        /// User name.
        user: String,
        /// Database name.
        database: String,
        /// Client address.
        peer: String,
        /// Connection time.
        started_at: TimestampValue,
        /// State, as in `pg_stat_activity`.
        state: String,
        /// The running or last statement, with credentials redacted.
        statement: String,
        /// Whether a statement is running.
        active: bool,
    }

    /// The memory ledger of this node. Ordinary users see only their own roles and the server.
    memory: MemoryRow {
        /// What it is [used for](../storage.md#memory).
        kind: String,
        /// The session's user, or the object's owner or caller. NULL for the server itself.
        role: Option<String>,
        /// Name of the relation or function.
        object: Option<String>,
        /// Session ID, as in `pg_backend_pid()`.
        session: Option<i32>,
        /// Reserved memory.
        bytes: u64,
    }

    /// One row per [resource group](../resource-groups.md).
    resource_groups: ResourceGroupsRow {
        /// Name of the group.
        name: String,
        /// Its share of each node's cores; NULL if it has no limit.
        cpu_percent: Option<i32>,
        /// Its share of each node's memory limit.
        memory_percent: Option<i32>,
        /// Sessions that it may have on each node.
        max_connections: Option<i32>,
        /// Its roles, separated by commas.
        roles: String,
        /// Its databases.
        databases: String,
        /// The IDs of its compute nodes.
        nodes: String,
    }

    /// The effective configuration of this node.
    settings: SettingsRow {
        /// Setting name.
        name: String,
        /// Its value.
        value: String,
        /// Always empty.
        source: String,
    }

    /// Recent logins and audited statements on this frontend. Ordinary users see only those of
    /// their own roles.
    audit: AuditRow {
        /// Event time.
        time: TimestampValue,
        /// `login` or `statement`.
        event: String,
        /// User name.
        user: String,
        /// Client address.
        peer: String,
        /// `pg` or `http`.
        protocol: String,
        /// The statement, with credentials redacted.
        statement: Option<String>,
        /// `00000`, or the SQLSTATE of the error.
        sqlstate: String,
    }

    /// Access tokens, without their values. Ordinary users see only those of their own roles.
    tokens: TokensRow {
        /// Token name.
        name: String,
        /// The user that it authenticates.
        user: String,
        /// Creation time.
        created_at: TimestampValue,
        /// Expiry time, or NULL.
        valid_until: TimestampValue,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::SystemRow;

    #[test]
    fn error_records_are_stored_as_declared() {
        let stored = eddyline_protocol::error_record::errors_schema();
        assert!(ErrorsRow::schema().contains(&stored));
        assert_eq!(ErrorsRow::default().into_values().len(), stored.fields().len());
    }
}
