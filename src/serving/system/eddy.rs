//! `eddy_catalog`: what runs, how far it is, which files it has, what failed.

use super::eddy_columns::columns_of;
use super::state::ShardRow;
use super::table::{LazyTable, LiveTable, flag, int, long, maybe_text, text, time};
use super::{SystemTableContext, storage};
use datafusion::catalog::TableProvider;
use datafusion::scalar::ScalarValue;
use eddyline_env::clock;
use eddyline_protocol::plan::{EdgeFrom, FragmentHead, Parallelism};
use eddyline_protocol::{Catalog, FragmentGraph, Job, JobStatus, Relation, RelationKind, StoreVersion};
use eddyline_types::{FragmentId, ShardId, TableId, VNODE_COUNT, vnode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All tables.
pub const NAMES: &[&str] = &[
    "jobs",
    "fragments",
    "shards",
    "operators",
    "sources",
    "sinks",
    "cdc_sources",
    "cdc_tables",
    "watermarks",
    "state_tables",
    "freshness",
    "errors",
    "barriers",
    "sst_files",
    "compactions",
    "object_store",
    "backups",
    "nodes",
    "sessions",
    "settings",
    "audit",
    "tokens",
];

/// A table by its name.
pub(crate) fn table(ctx: &SystemTableContext, name: &str) -> Option<Arc<dyn TableProvider>> {
    let system = ctx.system.clone();
    let ctx = ctx.clone();
    let table = match name {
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
        "compactions" => LazyTable::fetched(columns_of(name), move |rows| storage::compactions(ctx.system.clone(), rows)),
        "object_store" => LazyTable::fetched(columns_of(name), move |rows| storage::object_store(ctx.system.clone(), rows)),
        "backups" => LazyTable::fetched(columns_of(name), move |rows| storage::backups(ctx.system.clone(), rows)),
        "nodes" => nodes(ctx),
        "sessions" => sessions(ctx),
        "settings" => settings(ctx),
        "audit" => super::audit::audit(ctx),
        "tokens" => super::privileges::tokens(ctx),
        _ => return None,
    };
    let is_live = matches!(name, "jobs" | "shards" | "operators" | "sources" | "sinks" | "cdc_sources" | "cdc_tables" | "watermarks");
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
    LazyTable::provider(columns_of("jobs"), move |rows| {
        let catalog = ctx.view.catalog();
        let (stats, domains) = (ctx.system.job_stats(), ctx.system.domains());
        let sources = ctx.system.sources();
        let replacements = ctx.view.replacements();
        let published = catalog.jobs.values().map(|job| (catalog.relations.get(&job.id.into()), job));
        for (relation, job) in published.chain(replacements.iter().map(|(relation, job)| (Some(relation), job))) {
            let job_stats = stats.get(&job.id);
            let domain = domains.iter().find(|d| d.jobs.contains(&job.id));
            let fault = catalog.upstream_faults(&[job.id.into()]).pop();
            let (state, reason) = match (status(&job.status), domain) {
                // It is to run and does not, or what it does cannot be made durable.
                (("running", None), Some(d)) if d.phase != "running" => (d.phase.as_str(), d.last_error_for(&catalog, &ctx.user)),
                (("running", None), _) => {
                    let of_source = sources.iter().filter(|s| s.job == job.id).find_map(|s| s.outage.as_deref());
                    ("running", of_source.or_else(|| job_stats?.outage.as_deref()).or(fault.as_deref()))
                }
                (told, _) => told,
            };
            rows.push(&[
                ("id", int(job.id.0 as i32)),
                ("schema", maybe_text(relation.map(|r| r.schema_name.clone()))),
                ("name", maybe_text(relation.map(|r| r.name.clone()))),
                ("kind", maybe_text(relation.map(|r| r.kind.name()))),
                ("status", text(state)),
                ("progress", maybe_text((job.status == JobStatus::Creating).then(|| progress(job, job_stats, &ctx.system.version())))),
                ("domain", ScalarValue::Int32(domain.map(|d| d.id.0 as i32))),
                ("parallelism", int(job.parallelism as i32)),
                ("shards", ScalarValue::Int32(job_stats.map(|f| f.shards as i32))),
                ("rows_in", job_stats.map_or(ScalarValue::Null, |f| long(f.rows_in))),
                ("rows_out", job_stats.map_or(ScalarValue::Null, |f| long(f.rows_out))),
                ("errors", job_stats.map_or(ScalarValue::Null, |f| long(f.errors))),
                ("reason", maybe_text(ctx.failure(&catalog, job.id.into(), reason))),
                ("definition", maybe_text(relation.map(|r| r.definition.clone()))),
                ("created_at", relation.map_or(ScalarValue::Null, |r| time(r.created_ms))),
            ])?;
        }
        Ok(())
    })
}

/// How much of its upstream tables a job has read that is being created.
fn progress(job: &Job, stats: Option<&eddyline_protocol::control::JobStats>, version: &StoreVersion) -> String {
    let (read, backfill) = stats.map(|stats| (stats.rows_in, stats.backfill)).unwrap_or_default();
    let is_read =
        |table: &TableId| job.graph.fragments.iter().any(|f| matches!(&f.head, FragmentHead::Backfill { table: t, .. } if t == table));
    let all: u64 = version.stored_rows().filter(|(table, _)| is_read(table)).map(|(_, rows)| rows).sum();
    // The scans' positions survive a restart. A table on one vnode has only the row count, which includes concurrent changes.
    let percent = match backfill.progress {
        0 => (100 * read).checked_div(all),
        progress => (100 * progress).checked_div(backfill.scans * eddyline_protocol::backfill::COMPLETE),
    };
    let mut parts = vec![format!("{read} rows")];
    parts.extend(percent.map(|percent| format!("{} %", percent.min(99))));
    parts.extend(backfill.remaining_seconds.map(|seconds| format!("about {seconds} s left")));
    parts.extend((job.options.backfill_rate_limit == Some(0)).then(|| "paused".to_owned()));
    parts.join(", ")
}

/// How many shards a fragment has.
fn shard_count(job: &Job, graph: &FragmentGraph, catalog: &Catalog, parallelism: Parallelism) -> u32 {
    match parallelism {
        Parallelism::Single => 1,
        Parallelism::Default => job.parallelism.max(1),
        Parallelism::SameAs(edge) => {
            let from = graph.edges.iter().find(|e| e.id == edge).map(|e| e.from);
            match from {
                Some(EdgeFrom::Fragment(id)) => fragment_shards(catalog, id),
                Some(EdgeFrom::Relation(relation)) => catalog.output_of(relation).map_or(1, |id| fragment_shards(catalog, id)),
                None => 1,
            }
        }
    }
}

fn fragment_shards(catalog: &Catalog, id: FragmentId) -> u32 {
    let found = catalog.jobs.values().find_map(|j| j.graph.fragments.iter().find(|f| f.id == id).map(|f| (j, f)));
    found.map_or(1, |(job, fragment)| shard_count(job, &job.graph, catalog, fragment.parallelism))
}

fn fragments(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("fragments"), move |rows| {
        let catalog = ctx.view.catalog();
        for job in catalog.jobs.values() {
            for fragment in &job.graph.fragments {
                let operators: Vec<&str> =
                    std::iter::once(fragment.head.name()).chain(fragment.chain.iter().map(|n| n.kind.name())).collect();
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
                rows.push(&[
                    ("id", int(fragment.id.0 as i32)),
                    ("job", int(job.id.0 as i32)),
                    ("operators", text(operators.join(" -> "))),
                    ("shards", int(shard_count(job, &job.graph, &catalog, fragment.parallelism) as i32)),
                    ("inputs", text(inputs.join(", "))),
                ])?;
            }
        }
        Ok(())
    })
}

fn shards(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("shards"), move |rows| {
        let catalog = ctx.view.catalog();
        let running: BTreeMap<ShardId, ShardRow> = ctx.system.shards().into_iter().map(|s| (s.shard, s)).collect();
        let nodes = ctx.system.nodes();
        let only = nodes.first().filter(|_| nodes.len() == 1).map(|n| n.id);
        for job in catalog.jobs.values() {
            for fragment in &job.graph.fragments {
                let count = shard_count(job, &job.graph, &catalog, fragment.parallelism);
                for index in 0..count.min(VNODE_COUNT as u32) {
                    let range = if fragment.parallelism == Parallelism::Single { 0..1 } else { vnode::range_of_shard(index, count) };
                    let stats = running.get(&ShardId { fragment: fragment.id, index });
                    let job_stats = |of: fn(&ShardRow) -> u64| stats.map_or(ScalarValue::Null, |f| long(of(f)));
                    rows.push(&[
                        ("operators", maybe_text(stats.map(|f| f.operators.clone()))),
                        ("rows_in", job_stats(|f| f.rows_in)),
                        ("rows_out", job_stats(|f| f.rows_out)),
                        ("busy_us", job_stats(|f| f.busy_us)),
                        ("blocked_us", job_stats(|f| f.blocked_us)),
                        ("queued", job_stats(|f| f.queued)),
                        ("state_bytes", job_stats(|f| f.state_bytes)),
                        ("job", int(job.id.0 as i32)),
                        ("fragment", int(fragment.id.0 as i32)),
                        ("shard", int(index as i32)),
                        ("node", only.or(stats.map(|f| f.node.0.into())).map_or(ScalarValue::Null, long)),
                        ("first_vnode", int(range.start as i32)),
                        ("last_vnode", int(range.end as i32 - 1)),
                    ])?;
                }
            }
        }
        Ok(())
    })
}

fn operators(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("operators"), move |rows| {
        for shard in ctx.system.shards() {
            for (place, part) in shard.parts.iter().enumerate() {
                rows.push(&[
                    ("job", int(shard.job.0 as i32)),
                    ("fragment", int(shard.shard.fragment.0 as i32)),
                    ("shard", int(shard.shard.index as i32)),
                    ("place", int(place as i32 + 1)),
                    ("operator", text(&*part.name)),
                    ("rows_in", long(part.rows_in)),
                    ("rows_out", long(part.rows_out)),
                    ("busy_us", long(part.busy_us)),
                    ("state_rows", long(part.state_rows)),
                    ("state_bytes", long(part.state_bytes)),
                ])?;
            }
        }
        Ok(())
    })
}

fn running_or_paused(relation: &Relation) -> &'static str {
    if is_paused(relation) { "paused" } else { "running" }
}

pub(super) fn is_paused(relation: &Relation) -> bool {
    let has = |name: &str, value: &str| relation.spec.as_ref().and_then(|spec| spec.options.get(name)).is_some_and(|own| own == value);
    has("paused", "true") || has("source_rate_limit", "0") || has("sink_rate_limit", "0")
}

fn sources(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("sources"), move |rows| {
        let (catalog, running) = (ctx.view.catalog(), ctx.system.sources());
        for relation in catalog.relations.values().filter(|r| r.kind != RelationKind::Sink && r.spec.is_some()) {
            let head = [
                ("id", int(relation.id.0 as i32)),
                ("schema", text(&relation.schema_name)),
                ("name", text(&relation.name)),
                ("connector", maybe_text(relation.spec.as_ref().map(|s| s.connector.clone()))),
            ];
            let mut splits = running.iter().filter(|s| s.source == relation.id).peekable();
            if splits.peek().is_none() {
                rows.push(&[head.as_slice(), &[("status", maybe_text(is_paused(relation).then_some("paused")))]].concat())?;
            }
            for split in splits {
                let reader = catalog.relations.get(&split.job.into()).map(|r| r.name.clone());
                let numbers = (split.offset.parse::<u64>().ok(), split.end.as_ref().and_then(|e| e.parse::<u64>().ok()));
                let lag = if let (Some(at), Some(end)) = numbers { long(end.saturating_sub(at)) } else { ScalarValue::Null };
                // File names and snapshot keys are values of the source.
                let is_visible = catalog.may_see_inputs(&ctx.user, relation.id);
                let is_split = !split.split.is_empty() && is_visible;
                let rest = [
                    ("job", int(split.job.0 as i32)),
                    ("read_by", maybe_text(reader)),
                    ("split", maybe_text(is_split.then_some(&split.split))),
                    ("position", maybe_text(is_split.then_some(&split.offset))),
                    ("end_position", maybe_text(split.end.as_ref().filter(|_| is_visible))),
                    ("lag", lag),
                    ("status", text(if split.outage.is_some() { "retrying" } else { running_or_paused(relation) })),
                    ("last_error", maybe_text(ctx.failure(&catalog, relation.id, split.outage.as_deref()))),
                ];
                rows.push(&[head.clone().as_slice(), &rest].concat())?;
            }
        }
        Ok(())
    })
}

fn sinks(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("sinks"), move |rows| {
        let (catalog, running) = (ctx.view.catalog(), ctx.system.sinks());
        for relation in catalog.relations.values().filter(|r| r.kind == RelationKind::Sink) {
            let sink = running.iter().find(|s| s.job == relation.id.into());
            let status = sink.map(|s| match (s.is_stopped, &s.error) {
                (true, _) => "stopped",
                (false, Some(_)) => "retrying",
                (false, None) => running_or_paused(relation),
            });
            // A blackhole sink has no delivery task to report a status.
            let discards = relation.spec.as_ref().is_some_and(|spec| spec.discards());
            let status = status.or(discards.then_some(running_or_paused(relation)));
            let caught_up = sink.filter(|s| s.caught_up_ms > 0).map_or(ScalarValue::Null, |s| time(s.caught_up_ms));
            rows.push(&[
                ("id", int(relation.id.0 as i32)),
                ("schema", text(&relation.schema_name)),
                ("name", text(&relation.name)),
                ("connector", maybe_text(relation.spec.as_ref().map(|s| s.connector.clone()))),
                ("status", maybe_text(status)),
                ("delivered", sink.map_or(ScalarValue::Null, |s| long(s.delivered))),
                ("backlog", sink.map_or(ScalarValue::Null, |s| long(s.backlog))),
                ("caught_up_at", caught_up),
                ("last_error", maybe_text(ctx.failure(&catalog, relation.id, sink.and_then(|s| s.error.as_deref())))),
            ])?;
        }
        Ok(())
    })
}

fn state_tables(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("state_tables"), move |rows| {
        let (catalog, version) = (ctx.view.catalog(), ctx.system.version());
        let mut in_files: std::collections::BTreeMap<TableId, u64> = Default::default();
        for (table, count) in version.stored_rows() {
            *in_files.entry(table).or_default() += count;
        }
        for job in catalog.jobs.values() {
            for table in &job.graph.tables {
                let name = |i: usize| table.schema.field(i).name().as_str();
                let key: Vec<&str> = table.key.iter().map(|k| name(k.column)).collect();
                let all: Vec<&str> = (0..table.schema.fields().len()).map(name).collect();
                rows.push(&[
                    ("id", int(table.id.0 as i32)),
                    ("job", int(job.id.0 as i32)),
                    ("name", text(&table.name)),
                    ("key", text(key.join(", "))),
                    ("distribution", text(key[..table.distribution].join(", "))),
                    ("columns", text(all.join(", "))),
                    ("committed_epoch", version.committed.get(&table.id).map_or(ScalarValue::Null, |e| long(e.0))),
                    ("rows_in_files", long(in_files.get(&table.id).copied().unwrap_or(0))),
                ])?;
            }
        }
        Ok(())
    })
}

fn freshness(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("freshness"), move |rows| {
        let (catalog, frontiers, domains) = (ctx.view.catalog(), ctx.view.frontiers(), ctx.system.domains());
        for (job, frontier) in &frontiers.jobs {
            let domain = domains.iter().find(|d| d.jobs.contains(job) && d.phase == "running");
            let name = catalog.relations.get(&(*job).into()).map(|r| r.name.clone());
            rows.push(&[
                ("job", int(job.0 as i32)),
                ("name", maybe_text(name)),
                ("visible_epoch", long(frontier.collected.0)),
                ("durable_epoch", long(frontier.committed.0)),
                ("visible_time", time(frontier.collected.millis())),
                ("durable_time", time(frontier.committed.millis())),
                ("behind_ms", long(frontier.behind_ms(domain.map(|d| *d.skipped.get(job).unwrap_or(&d.epoch)), clock::unix_millis()))),
                // The rest of it tells leaders apart.
                ("rollbacks", long(u64::from(frontier.generation as u32))),
            ])?;
        }
        Ok(())
    })
}

fn barriers(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("barriers"), move |rows| {
        for b in ctx.system.barriers() {
            let micros = |us: Option<u64>| us.map_or(ScalarValue::Null, long);
            rows.push(&[
                ("domain", int(b.domain.0 as i32)),
                ("epoch", long(b.epoch.0)),
                ("kind", text(b.kind)),
                ("injected_at", time(b.injected_ms)),
                ("rows", long(b.rows)),
                ("collect_us", micros(b.collect_us)),
                ("upload_us", micros(b.upload_us)),
                ("commit_us", micros(b.commit_us)),
            ])?;
        }
        Ok(())
    })
}

fn nodes(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("nodes"), move |rows| {
        for n in ctx.system.nodes() {
            rows.push(&[
                ("id", long(n.id)),
                ("address", text(n.address)),
                ("roles", text(n.roles)),
                ("state", text(n.state)),
                ("started_at", time(n.started_ms)),
                ("version", text(n.version)),
            ])?;
        }
        Ok(())
    })
}

fn sessions(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("sessions"), move |rows| {
        let catalog = ctx.view.catalog();
        for s in ctx.system.sessions().into_iter().filter(|s| ctx.may_see_role(&catalog, &s.user)) {
            let active = s.state == "active";
            rows.push(&[
                ("id", int(s.id)),
                ("protocol", text(s.protocol)),
                ("user", text(s.user)),
                ("database", text(s.database)),
                ("peer", text(s.peer)),
                ("started_at", time(s.started_ms)),
                ("state", text(s.state)),
                ("statement", text(s.statement)),
                ("active", flag(active)),
            ])?;
        }
        Ok(())
    })
}

fn settings(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns_of("settings"), move |rows| {
        for s in ctx.system.settings() {
            rows.push(&[("name", text(s.name)), ("value", text(s.value)), ("source", text(s.source))])?;
        }
        Ok(())
    })
}
