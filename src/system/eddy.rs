//! `eddy_catalog`: what runs, how far it is, which files it has, what failed.

use super::eddy_rows::{
    BarriersRow, FragmentsRow, FreshnessRow, JobsRow, MemoryRow, NodesRow, OperatorsRow,
    SessionsRow, SettingsRow, ShardsRow, SinksRow, SourcesRow, StateTablesRow,
};
use super::row::TimestampValue;
use super::state::ShardRow;
use super::table::{LazyTable, LiveTable};
use super::{SystemTableContext, storage};
use datafusion::catalog::TableProvider;
use eddyline_env::clock;
use eddyline_ledger::{LedgerEntry, MemoryLedger, OwnerName};
use eddyline_protocol::plan::{EdgeFrom, FragmentHead, Parallelism};
use eddyline_protocol::{
    Catalog, FragmentGraph, Job, JobStatus, Relation, RelationKind, StoreVersion,
};
use eddyline_types::{FragmentId, ShardId, TableId, VNODE_COUNT, vnode};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) use super::eddy_rows::NAMES;

/// A table by its name.
pub(crate) fn table(ctx: &SystemTableContext, name: &str) -> Option<Arc<dyn TableProvider>> {
    let system = ctx.system.clone();
    let ctx = ctx.clone();
    let table = match name {
        "health" => super::health_tables::table(ctx),
        "guarantees" => super::guarantees::table(ctx),
        "usage" => super::usage::usage(ctx),
        "history" => super::usage::history(ctx).ok()?,
        "jobs" => jobs(ctx),
        "fragments" => fragments(ctx),
        "shards" => shards(ctx),
        "operators" => operators(ctx),
        "sources" => sources(ctx),
        "sinks" => sinks(ctx),
        "cdc_sources" => super::cdc::sources(ctx),
        "cdc_tables" => super::cdc::tables(ctx),
        "watermarks" => super::watermarks::table(ctx),
        "state_tables" => state_tables(ctx),
        "freshness" => freshness(ctx),
        "errors" => super::errors::table(ctx),
        "barriers" => barriers(ctx),
        "sst_files" => storage::sst_files(ctx),
        "compactions" => {
            LazyTable::of_fetched_rows(move || storage::compactions(ctx.system.clone()))
        }
        "object_store" => {
            LazyTable::of_fetched_rows(move || storage::object_store(ctx.system.clone()))
        }
        "backups" => LazyTable::of_fetched_rows(move || storage::backups(ctx.system.clone())),
        "nodes" => nodes(ctx),
        "sessions" => sessions(ctx),
        "memory" => memory(ctx),
        "resource_groups" => super::resource_groups::table(ctx),
        "settings" => settings(ctx),
        "audit" => super::audit::audit(ctx),
        "tokens" => super::privileges::tokens(ctx),
        _ => return None,
    };
    let is_live = matches!(
        name,
        "health"
            | "jobs"
            | "shards"
            | "operators"
            | "sources"
            | "sinks"
            | "guarantees"
            | "cdc_sources"
            | "cdc_tables"
            | "watermarks"
    );
    Some(if is_live { Arc::new(LiveTable { table, system }) } else { table })
}

fn status(status: &JobStatus) -> (&'static str, Option<&str>) {
    match status {
        JobStatus::Creating => ("creating", None),
        JobStatus::Running => ("running", None),
        JobStatus::Quarantined { reason } => ("quarantined", Some(reason)),
    }
}

fn jobs(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        let (stats, domains) = (ctx.system.job_stats(), ctx.system.domains());
        let sources = ctx.system.sources();
        let replacements = ctx.view.replacements();
        let published =
            catalog.jobs.values().map(|job| (catalog.relations.get(&job.id.into()), job));
        for (relation, job) in
            published.chain(replacements.iter().map(|(relation, job)| (Some(relation), job)))
        {
            let job_stats = stats.get(&job.id);
            let domain = domains.iter().find(|d| d.jobs.contains(&job.id));
            let fault = catalog.upstream_faults(&[job.id.into()]).pop();
            let (state, reason) = match (status(&job.status), domain) {
                _ if catalog.lag_of(job.id).is_some() => ("lagging", fault.as_deref()),
                // It is to run and does not, or what it does cannot be made durable.
                (("running", None), Some(d)) if d.phase != "running" => {
                    (d.phase.as_str(), d.last_error_for(&catalog, &ctx.user))
                }
                (("running", None), _) => {
                    let of_source = sources
                        .iter()
                        .filter(|s| s.job == job.id)
                        .find_map(|s| s.outage.as_deref());
                    (
                        "running",
                        of_source.or_else(|| job_stats?.outage.as_deref()).or(fault.as_deref()),
                    )
                }
                (told, _) => told,
            };
            rows.push(JobsRow {
                id: job.id.0 as i32,
                schema: relation.map(|r| r.schema_name.clone()),
                name: relation.map(|r| r.name.clone()),
                kind: relation.map(|r| r.kind().name()).map(Into::into),
                status: state.into(),
                progress: (job.status == JobStatus::Creating)
                    .then(|| progress(job, job_stats, &ctx.system.version())),
                domain: domain.map(|d| d.id.0 as i32),
                parallelism: job.parallelism as i32,
                shards: job_stats.map(|f| f.shards as i32),
                rows_in: job_stats.map(|f| f.rows_in),
                rows_out: job_stats.map(|f| f.rows_out),
                errors: job_stats.map(|f| f.errors),
                reason: ctx.failure(&catalog, job.id.into(), reason).map(Into::into),
                definition: relation.map(|r| r.definition.clone()),
                created_at: TimestampValue::of_millis(relation.map_or(0, |r| r.created_ms)),
            });
        }
    })
}

/// How much of its upstream tables a job has read that is being created.
fn progress(
    job: &Job,
    stats: Option<&eddyline_protocol::control::JobStats>,
    version: &StoreVersion,
) -> String {
    let (read, backfill) = stats.map(|stats| (stats.rows_in, stats.backfill)).unwrap_or_default();
    let is_read = |table: &TableId| {
        job.graph
            .fragments
            .iter()
            .any(|f| matches!(&f.head, FragmentHead::Backfill { table: t, .. } if t == table))
    };
    let all: u64 =
        version.stored_rows().filter(|(table, _)| is_read(table)).map(|(_, rows)| rows).sum();
    // The scans' positions survive a restart. A table on one vnode has only the row count, which
    // includes concurrent changes.
    let percent = match backfill.progress {
        0 => (100 * read).checked_div(all),
        progress => {
            (100 * progress).checked_div(backfill.scans * eddyline_protocol::backfill::COMPLETE)
        }
    };
    let mut parts = vec![format!("{read} rows")];
    parts.extend(percent.map(|percent| format!("{} %", percent.min(99))));
    parts.extend(backfill.remaining_seconds.map(|seconds| format!("about {seconds} s left")));
    parts.extend((job.options.backfill_rate_limit == Some(0)).then(|| "paused".to_owned()));
    parts.join(", ")
}

/// How many shards a fragment has.
fn shard_count(
    job: &Job,
    graph: &FragmentGraph,
    catalog: &Catalog,
    parallelism: Parallelism,
) -> u32 {
    match parallelism {
        Parallelism::Single => 1,
        Parallelism::Default => job.parallelism.max(1),
        Parallelism::SameAs(edge) => {
            let from = graph.edges.iter().find(|e| e.id == edge).map(|e| e.from);
            match from {
                Some(EdgeFrom::Fragment(id)) => fragment_shards(catalog, id),
                Some(EdgeFrom::Relation(relation)) => {
                    catalog.output_of(relation).map_or(1, |id| fragment_shards(catalog, id))
                }
                None => 1,
            }
        }
    }
}

fn fragment_shards(catalog: &Catalog, id: FragmentId) -> u32 {
    let found = catalog
        .jobs
        .values()
        .find_map(|j| j.graph.fragments.iter().find(|f| f.id == id).map(|f| (j, f)));
    found.map_or(1, |(job, fragment)| shard_count(job, &job.graph, catalog, fragment.parallelism))
}

fn fragments(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for job in catalog.jobs.values() {
            for fragment in &job.graph.fragments {
                let operators: Vec<&str> = std::iter::once(fragment.head.name())
                    .chain(fragment.chain.iter().map(|n| n.kind.name()))
                    .collect();
                let inputs: Vec<String> = job
                    .graph
                    .edges
                    .iter()
                    .filter(|e| e.to == fragment.id)
                    .map(|e| match e.from {
                        EdgeFrom::Fragment(id) => id.to_string(),
                        EdgeFrom::Relation(id) => format!("relation {id}"),
                    })
                    .collect();
                rows.push(FragmentsRow {
                    id: fragment.id.0 as i32,
                    job: job.id.0 as i32,
                    operators: operators.join(" -> "),
                    shards: shard_count(job, &job.graph, &catalog, fragment.parallelism) as i32,
                    inputs: inputs.join(", "),
                });
            }
        }
    })
}

fn shards(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        let running: BTreeMap<ShardId, ShardRow> =
            ctx.system.shards().into_iter().map(|s| (s.shard, s)).collect();
        let nodes = ctx.system.nodes();
        let only = nodes.first().filter(|_| nodes.len() == 1).map(|n| n.id);
        for job in catalog.jobs.values() {
            for fragment in &job.graph.fragments {
                let count = shard_count(job, &job.graph, &catalog, fragment.parallelism);
                for index in 0..count.min(VNODE_COUNT as u32) {
                    let range = if fragment.parallelism == Parallelism::Single {
                        0..1
                    } else {
                        vnode::range_of_shard(index, count)
                    };
                    let stats = running.get(&ShardId { fragment: fragment.id, index });
                    let job_stats = |of: fn(&ShardRow) -> u64| stats.map(of);
                    rows.push(ShardsRow {
                        operators: stats.map(|f| f.operators.clone()),
                        rows_in: job_stats(|f| f.rows_in),
                        rows_out: job_stats(|f| f.rows_out),
                        busy_us: job_stats(|f| f.busy_us),
                        blocked_us: job_stats(|f| f.blocked_us),
                        queued: job_stats(|f| f.queued),
                        state_bytes: job_stats(|f| f.state_bytes),
                        job: job.id.0 as i32,
                        fragment: fragment.id.0 as i32,
                        shard: index as i32,
                        node: only.or(stats.map(|f| f.node.0.into())),
                        first_vnode: range.start as i32,
                        last_vnode: range.end as i32 - 1,
                    });
                }
            }
        }
    })
}

fn operators(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        for shard in ctx.system.shards() {
            for (place, part) in shard.parts.iter().enumerate() {
                rows.push(OperatorsRow {
                    job: shard.job.0 as i32,
                    fragment: shard.shard.fragment.0 as i32,
                    shard: shard.shard.index as i32,
                    place: place as i32 + 1,
                    operator: part.name.to_string(),
                    rows_in: part.rows_in,
                    rows_out: part.rows_out,
                    busy_us: part.busy_us,
                    state_rows: part.state_rows,
                    state_bytes: part.state_bytes,
                });
            }
        }
    })
}

fn running_or_paused(relation: &Relation) -> &'static str {
    if is_paused(relation) { "paused" } else { "running" }
}

pub(crate) fn is_paused(relation: &Relation) -> bool {
    let has = |name: &str, value: &str| {
        relation.spec().and_then(|spec| spec.options.get(name)).is_some_and(|own| own == value)
    };
    has("paused", "true") || has("source_rate_limit", "0") || has("sink_rate_limit", "0")
}

fn sources(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, running) = (ctx.view.catalog(), ctx.system.sources());
        for relation in catalog
            .relations
            .values()
            .filter(|r| r.kind() != RelationKind::Sink && r.spec().is_some())
        {
            let unread = SourcesRow {
                id: relation.id.0 as i32,
                schema: relation.schema_name.clone(),
                name: relation.name.clone(),
                connector: relation.spec().map(|s| s.connector.clone()),
                status: is_paused(relation).then(|| "paused".into()),
                ..SourcesRow::default()
            };
            let mut splits = running.iter().filter(|s| s.source == relation.id).peekable();
            rows.extend(splits.peek().is_none().then(|| unread.clone()));
            for split in splits {
                let reader = catalog.relations.get(&split.job.into()).map(|r| r.name.clone());
                let numbers = (
                    split.offset.parse::<u64>().ok(),
                    split.end.as_ref().and_then(|e| e.parse::<u64>().ok()),
                );
                // File names and snapshot keys are values of the source.
                let is_visible = catalog.may_see_inputs(&ctx.user, relation.id);
                let is_split = !split.split.is_empty() && is_visible;
                rows.push(SourcesRow {
                    job: Some(split.job.0 as i32),
                    read_by: reader,
                    split: is_split.then(|| split.split.clone()),
                    position: is_split.then(|| split.offset.clone()),
                    end_position: split.end.clone().filter(|_| is_visible),
                    lag: numbers.0.zip(numbers.1).map(|(at, end)| end.saturating_sub(at)),
                    status: Some(
                        if split.outage.is_some() {
                            "retrying"
                        } else {
                            running_or_paused(relation)
                        }
                        .into(),
                    ),
                    last_error: ctx
                        .failure(&catalog, relation.id, split.outage.as_deref())
                        .map(Into::into),
                    ..unread.clone()
                });
            }
        }
    })
}

fn sinks(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, running) = (ctx.view.catalog(), ctx.system.sinks());
        for relation in catalog.relations.values().filter(|r| r.kind() == RelationKind::Sink) {
            let sink = running.iter().find(|s| s.job == relation.id.into());
            let status = sink.map(|s| match (s.is_stopped, &s.error) {
                (true, _) => "stopped",
                (false, Some(_)) => "retrying",
                (false, None) => running_or_paused(relation),
            });
            // A blackhole sink has no delivery task to report a status.
            let discards = relation.spec().is_some_and(|spec| spec.discards());
            let status = status.or(discards.then_some(running_or_paused(relation)));
            rows.push(SinksRow {
                id: relation.id.0 as i32,
                schema: relation.schema_name.clone(),
                name: relation.name.clone(),
                connector: relation.spec().map(|s| s.connector.clone()),
                status: status.map(Into::into),
                delivered: sink.map(|s| s.delivered),
                backlog: sink.map(|s| s.backlog),
                caught_up_at: TimestampValue::of_millis(sink.map_or(0, |s| s.caught_up_ms)),
                last_error: ctx
                    .failure(&catalog, relation.id, sink.and_then(|s| s.error.as_deref()))
                    .map(Into::into),
            });
        }
    })
}

fn state_tables(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, version) = (ctx.view.catalog(), ctx.system.version());
        let sizes = crate::health::usage::table_sizes(&*ctx.system);
        let mut in_files: std::collections::BTreeMap<TableId, u64> = Default::default();
        for (table, count) in version.stored_rows() {
            *in_files.entry(table).or_default() += count;
        }
        for job in catalog.jobs.values() {
            let held = job.held_table().filter(|table| sizes.contains_key(&table.id));
            for table in job.graph.tables.iter().chain(&held) {
                let name = |i: usize| table.schema.field(i).name().as_str();
                let key: Vec<&str> = table.key.iter().map(|k| name(k.column)).collect();
                let all: Vec<&str> = (0..table.schema.fields().len()).map(name).collect();
                rows.push(StateTablesRow {
                    id: table.id.0 as i32,
                    job: job.id.0 as i32,
                    name: table.name.clone(),
                    key: key.join(", "),
                    distribution: key[..table.distribution].join(", "),
                    columns: all.join(", "),
                    committed_epoch: version.committed.get(&table.id).map(|e| e.0),
                    storage_bytes: sizes.get(&table.id).copied().unwrap_or(0),
                    rows_in_files: in_files.get(&table.id).copied().unwrap_or(0),
                });
            }
        }
    })
}

fn freshness(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, frontiers, domains) =
            (ctx.view.catalog(), ctx.view.frontiers(), ctx.system.domains());
        for (job, frontier) in
            frontiers.jobs.iter().filter(|(job, _)| catalog.relations.contains_key(&(**job).into()))
        {
            let domain = domains.iter().find(|d| d.jobs.contains(job) && d.phase == "running");
            let name = catalog.relations.get(&(*job).into()).map(|r| r.name.clone());
            rows.push(FreshnessRow {
                job: job.0 as i32,
                name,
                visible_epoch: frontier.collected.0,
                durable_epoch: frontier.committed.0,
                visible_time: TimestampValue::of_millis(frontier.collected.millis()),
                durable_time: TimestampValue::of_millis(frontier.committed.millis()),
                behind_ms: frontier.behind_ms(
                    domain.map(|d| *d.skipped.get(job).unwrap_or(&d.epoch)),
                    clock::unix_millis(),
                ),
                rollbacks: u64::from(frontier.generation as u32),
            });
        }
    })
}

fn barriers(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        for b in ctx.system.barriers() {
            rows.push(BarriersRow {
                domain: b.domain.0 as i32,
                epoch: b.epoch.0,
                kind: b.kind,
                injected_at: TimestampValue::of_millis(b.injected_ms),
                rows: b.rows,
                collect_us: b.collect_us,
                upload_us: b.upload_us,
                commit_us: b.commit_us,
            });
        }
    })
}

fn nodes(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        for n in ctx.system.nodes() {
            rows.push(NodesRow {
                id: n.id,
                address: n.address,
                roles: n.roles,
                state: n.state,
                started_at: TimestampValue::of_millis(n.started_ms),
                version: n.version,
            });
        }
    })
}

fn sessions(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for s in ctx.system.sessions().into_iter().filter(|s| ctx.may_see_role(&catalog, &s.user)) {
            let active = s.state == "active";
            rows.push(SessionsRow {
                id: s.id,
                protocol: s.protocol,
                user: s.user,
                database: s.database,
                peer: s.peer,
                started_at: TimestampValue::of_millis(s.started_ms),
                state: s.state,
                statement: s.statement,
                active,
            });
        }
    })
}

fn memory(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for LedgerEntry { kind, owner, bytes } in MemoryLedger::global().entries() {
            let OwnerName { role, object, session, .. } = owner;
            if role.as_ref().is_none_or(|role| ctx.may_see_role(&catalog, role)) {
                let (kind, bytes) = (kind.name().into(), bytes as u64);
                rows.push(MemoryRow { kind, role, object, session, bytes });
            }
        }
    })
}

fn settings(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        for s in ctx.system.settings() {
            rows.push(SettingsRow { name: s.name, value: s.value, source: s.source });
        }
    })
}
