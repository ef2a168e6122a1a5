//! Builds the shards of jobs, all or none.
//!
//! For each local shard it numbers the input channels, creates the operators and starts the task,
//! then waits until all have loaded their state. Remote shards get only a route. Tasks connect
//! their output edges at their first barrier, when all receivers are registered.

mod shard;

use crate::aligner::BarrierAligner;
use crate::chain::ShardFailure;
use crate::collector::BarrierCollector;
use crate::connector_options::altered_connector;
use crate::dispatch::is_connected;
use crate::exchange::RemoteShardId;
use crate::shard_registry::{
    DomainEntry, FragmentEntry, JobEntry, ShardEntry, ShardRegistry, ShardRoute,
};
use eddyline_env::{clock, failpoint};
use eddyline_protocol::control::{BuildJob, BuildRequest, ShardPlacement};
use eddyline_protocol::plan::OperatorKind;
use eddyline_protocol::replacement::InputDifference;
use eddyline_protocol::{Edge, EdgeFrom, Fragment, FragmentGraph, FragmentHead, TableDesc};
use eddyline_types::{
    DomainId, EdgeId, Epoch, Error, FragmentId, JobId, NodeId, Result, ShardId, TableId,
};
use shard::ShardSite;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio_util::sync::DropGuard;

/// A vector index segment is limited to the state memory divided by this. Its writer holds two
/// segments during a rebuild.
const SEGMENT_SHARE: u64 = 4;

/// What the shards of one build share.
struct BuildPlan {
    jobs: Vec<BuildJob>,
    attempt: u64,
    /// Shard placement, including that of running upstream jobs.
    places: ShardPlacement,
    /// Edges that leave each fragment and whose both ends are being built.
    edges: BTreeMap<FragmentId, Vec<Edge>>,
    /// Tables that backfills read.
    upstream: BTreeMap<TableId, Arc<TableDesc>>,
    /// Rows that a backfill reads at a time.
    backfill_rows: usize,
    first_row_id: u64,
}

impl BuildPlan {
    /// The node of each shard of a fragment.
    fn places(&self, fragment: FragmentId) -> Result<&[NodeId]> {
        let places = self.places.get(&fragment).filter(|places| !places.is_empty());
        places
            .map(Vec::as_slice)
            .ok_or_else(|| Error::internal(format!("fragment {fragment} has no place")))
    }
}

struct StartedShard {
    entry: Arc<ShardEntry>,
    ready: oneshot::Receiver<()>,
    /// Stops the shard if the build ends before the shard is ready. It may not be registered yet,
    /// so a reset would miss it.
    stop_on_drop: DropGuard,
}

fn reset_during_build() -> Error {
    Error::cancelled("the job was reset while it was built")
}

impl ShardRegistry {
    /// Creates those shards of jobs that are placed here; returns when all have loaded their state.
    /// An error leaves none of them behind.
    pub async fn build(self: &Arc<Self>, build: BuildRequest) -> Result<()> {
        let BuildRequest { domain, attempt, jobs, places, version, first_row_id } = build;
        self.entries().reserved_row_ids = first_row_id;
        let ids: Vec<JobId> = jobs.iter().map(|j| j.job.id).collect();
        let plan = BuildPlan { first_row_id, ..self.plan(attempt, jobs, places)? };
        self.register(&plan, domain, attempt)?;
        // With an older store version, the state in newer files would appear to be missing.
        self.store().wait_for(version).await;
        if failpoint::hit("actors_slow_build") {
            clock::sleep(std::time::Duration::from_secs(1)).await;
        }
        let started = match self.start(&plan) {
            Ok(started) => started,
            Err(error) => {
                self.abort_build(&ids, attempt).await;
                return Err(error);
            }
        };
        for StartedShard { entry, ready, stop_on_drop } in started {
            if ready.await.is_err() {
                entry.ended.cancelled().await;
                let error = match entry.failure.lock().take() {
                    Some(ShardFailure { operator, error }) => error.context(operator),
                    None => reset_during_build(),
                };
                self.abort_build(&ids, attempt).await;
                return Err(error);
            }
            stop_on_drop.disarm();
        }
        let failed = {
            let mut registry = self.entries();
            // A job may have failed or been reset while the other shards were starting.
            let is_gone = ids.iter().any(|id| !registry.is_built_by(*id, attempt));
            let failure = ids
                .iter()
                .flat_map(|id| registry.fragments_of(*id))
                .flat_map(|f| &f.shards)
                .find_map(|s| s.failure.lock().take());
            if !is_gone && failure.is_none() {
                for id in &ids {
                    if let Some(entry) = registry.jobs.get_mut(id) {
                        entry.is_built = true;
                    }
                }
                let entry = registry.domains.entry(domain).or_insert_with(|| DomainEntry {
                    collector: BarrierCollector::new(attempt),
                    uploads: None,
                });
                if entry.collector.attempt != attempt {
                    *entry =
                        DomainEntry { collector: BarrierCollector::new(attempt), uploads: None };
                }
                None
            } else {
                Some(failure.map_or_else(reset_during_build, |f| f.error.context(f.operator)))
            }
        };
        match failed {
            None => {
                self.built.send_modify(|n| *n += 1);
                Ok(())
            }
            Some(error) => {
                self.abort_build(&ids, attempt).await;
                Err(error)
            }
        }
    }

    /// Stops the shards of this attempt only: its jobs may have been reset and rebuilt by another
    /// attempt.
    async fn abort_build(&self, jobs: &[JobId], attempt: u64) {
        let own: Vec<JobId> = {
            let registry = self.entries();
            jobs.iter().copied().filter(|job| registry.is_built_by(*job, attempt)).collect()
        };
        self.abandon(&own).await;
    }

    /// Stops the jobs' shards and unregisters the jobs.
    pub(crate) async fn abandon(&self, jobs: &[JobId]) {
        let shards: Vec<_> = {
            let mut registry = self.entries();
            jobs.iter().flat_map(|job| registry.remove(*job)).collect()
        };
        shards.iter().for_each(|s| s.stop.cancel());
        for shard in &shards {
            // Ends at its next await; a step of an operator is bounded.
            shard.ended.cancelled().await;
        }
    }

    /// Registers the jobs early, so that a reset finds them during the build.
    fn register(&self, plan: &BuildPlan, domain: DomainId, attempt: u64) -> Result<()> {
        let mut registry = self.entries();
        if let Some(twice) = plan.jobs.iter().find(|b| registry.jobs.contains_key(&b.job.id)) {
            return Err(Error::internal(format!("job {} is built already", twice.job.id)));
        }
        for BuildJob { job, generation, differences, .. } in &plan.jobs {
            if differences.iter().any(|difference| difference.missed.is_some()) {
                // Uploads that were left out of their commits still count as pending.
                self.store().discard(&Vec::from_iter(job.table_ids()));
            }
            job.tables().for_each(|table| self.store().register(&table));
            if let Some(table) = job.graph.materialized().filter(|_| self.config().keeps_past) {
                self.store().keep_history(table);
            }
            registry.jobs.insert(
                job.id,
                JobEntry {
                    job: job.clone(),
                    domain,
                    attempt,
                    built_by: attempt,
                    generation: *generation,
                    last_barrier: Epoch::ZERO,
                    awake_at: Epoch::ZERO,
                    backfilling_at: Epoch::ZERO,
                    is_apart: differences.iter().any(InputDifference::is_from_other_domain),
                    is_built: false,
                    dml: None,
                },
            );
        }
        Ok(())
    }

    /// Starts the shards of registered jobs.
    fn start(self: &Arc<Self>, plan: &BuildPlan) -> Result<Vec<StartedShard>> {
        let mut started = Vec::new();
        for build in &plan.jobs {
            for fragment in &build.job.graph.fragments {
                let shards = self.start_fragment(plan, build, fragment)?;
                let routes = self.routes(plan, build, fragment, &shards)?;
                let entry = FragmentEntry {
                    job: build.job.id,
                    schema: fragment.output_schema(),
                    operators: operators(fragment),
                    is_backfill: matches!(fragment.head, FragmentHead::Backfill { .. }),
                    is_entry: is_entry(&build.job.graph, fragment),
                    is_output: is_output(&build.job.graph, fragment),
                    shards: shards.iter().map(|s| s.entry.clone()).collect(),
                    routes,
                };
                let mut registry = self.entries();
                if !registry.is_built_by(build.job.id, plan.attempt) {
                    return Err(reset_during_build());
                }
                // Under the registry's lock, so that a later change of the catalog finds the
                // fragment.
                if let Some(spec) =
                    altered_connector(&self.config().catalog.borrow(), build.job.id, fragment)
                {
                    entry
                        .shards
                        .iter()
                        .for_each(|shard| drop(shard.options.send_replace(spec.clone())));
                }
                registry.fragments.insert(fragment.id, entry);
                started.extend(shards);
            }
        }
        Ok(started)
    }

    fn plan(&self, attempt: u64, jobs: Vec<BuildJob>, places: ShardPlacement) -> Result<BuildPlan> {
        let mut tables: BTreeMap<TableId, Arc<TableDesc>> = BTreeMap::new();
        let registry = self.entries();
        let running = jobs
            .iter()
            .flat_map(|j| registry.senders_of(&j.job))
            .filter_map(|(_, sender)| registry.jobs.get(&sender.job));
        for graph in running.map(|e| &e.job.graph).chain(jobs.iter().map(|j| &j.job.graph)) {
            tables.extend(graph.tables.iter().map(|t| (t.id, Arc::new(t.clone()))));
        }
        drop(registry);
        let mut edges: BTreeMap<FragmentId, Vec<Edge>> = BTreeMap::new();
        let built: BTreeSet<FragmentId> =
            jobs.iter().flat_map(|j| j.job.graph.fragments.iter().map(|f| f.id)).collect();
        for edge in jobs.iter().flat_map(|j| &j.job.graph.edges) {
            let from = sender(edge)?;
            if built.contains(&from) {
                edges.entry(from).or_default().push(edge.clone());
            }
        }
        Ok(BuildPlan {
            jobs,
            attempt,
            places,
            edges,
            upstream: tables,
            backfill_rows: self.config().backfill_rows,
            first_row_id: 0,
        })
    }

    fn start_fragment(
        self: &Arc<Self>,
        plan: &BuildPlan,
        build: &BuildJob,
        fragment: &Fragment,
    ) -> Result<Vec<StartedShard>> {
        let places = plan.places(fragment.id)?;
        let own = places.iter().enumerate().filter(|(_, node)| **node == self.config().node);
        own.map(|(index, _)| {
            let shard = ShardId { fragment: fragment.id, index: index as u32 };
            self.start_shard(ShardSite { plan, build, fragment, shard, count: places.len() as u32 })
        })
        .collect()
    }

    /// Routes to all shards of a fragment.
    fn routes(
        self: &Arc<Self>,
        plan: &BuildPlan,
        build: &BuildJob,
        fragment: &Fragment,
        started: &[StartedShard],
    ) -> Result<Vec<ShardRoute>> {
        let places = plan.places(fragment.id)?;
        let route = |(index, node): (usize, &NodeId)| {
            let shard = ShardId { fragment: fragment.id, index: index as u32 };
            let (_, channels) = channels(plan, build, fragment, shard.index, places.len() as u32)?;
            let here =
                started.iter().find(|s| s.entry.shard == shard).map(|s| s.entry.post.clone());
            let post = match here {
                Some(post) => post,
                None => self.exchange.post(
                    self,
                    *node,
                    build.job.id,
                    RemoteShardId { built_by: plan.attempt, shard },
                )?,
            };
            Ok(ShardRoute { index: shard.index, post, channels })
        };
        places.iter().enumerate().map(route).collect()
    }
}

fn sender(edge: &Edge) -> Result<FragmentId> {
    match edge.from {
        EdgeFrom::Fragment(from) => Ok(from),
        EdgeFrom::Relation(relation) => {
            Err(Error::internal(format!("edge {} still comes from relation {relation}", edge.id)))
        }
    }
}

fn edge_of(graph: &FragmentGraph, id: EdgeId) -> Result<&Edge> {
    graph
        .edges
        .iter()
        .find(|e| e.id == id)
        .ok_or_else(|| Error::internal(format!("edge {id} is not in the graph")))
}

/// Input edges of a fragment with the port of each.
fn ports(head: &FragmentHead) -> Vec<(EdgeId, usize)> {
    match head {
        FragmentHead::Source { .. } | FragmentHead::Dml { .. } => Vec::new(),
        FragmentHead::Receive { edges } => edges.iter().map(|e| (*e, 0)).collect(),
        FragmentHead::Join(join) => vec![(join.left.edge, 0), (join.right.edge, 1)],
        FragmentHead::Recursion(recursion) => {
            recursion.edges().into_iter().enumerate().map(|(port, edge)| (edge, port)).collect()
        }
        FragmentHead::Backfill { edge, .. } => vec![(*edge, 0)],
        FragmentHead::DynamicFilter(filter) => filter.edges().iter().copied().zip(0..).collect(),
        FragmentHead::Cdc(capture) => capture.edges.iter().copied().zip(0..).collect(),
        FragmentHead::IndexJoin(join) => join.edges.into_iter().zip(0..).collect(),
        FragmentHead::TemporalJoin(join) => join.edges.into_iter().zip(0..).collect(),
    }
}

type ChannelNumbers = BTreeMap<(EdgeId, u32), u32>;

fn channels(
    plan: &BuildPlan,
    build: &BuildJob,
    fragment: &Fragment,
    index: u32,
    count: u32,
) -> Result<(BarrierAligner, ChannelNumbers)> {
    let (graph, mut numbers, mut port_of) = (&build.job.graph, BTreeMap::new(), Vec::new());
    let own = build.differences.iter().find(|difference| difference.fragment == fragment.id);
    if own.is_some_and(InputDifference::is_from_other_domain) {
        return Ok((BarrierAligner::new(port_of), numbers));
    }
    for (id, port) in ports(&fragment.head) {
        let edge = edge_of(graph, id)?;
        let from = sender(edge)?;
        let senders = plan.places(from)?.len() as u32;
        for sender in
            (0..senders).filter(|s| is_connected(&edge.dispatch, *s, senders, index, count))
        {
            numbers.insert((id, sender), port_of.len() as u32);
            port_of.push(port);
        }
    }
    if port_of.is_empty() && !ports(&fragment.head).is_empty() {
        return Err(Error::internal(format!(
            "shard {index} of fragment {} has no input",
            fragment.id
        )));
    }
    Ok((BarrierAligner::new(port_of), numbers))
}

fn operators(fragment: &Fragment) -> String {
    std::iter::once(fragment.head.name())
        .chain(fragment.chain.iter().map(|n| n.kind.name()))
        .collect::<Vec<_>>()
        .join(" > ")
}

fn is_entry(graph: &FragmentGraph, fragment: &Fragment) -> bool {
    let own = |edge: &Edge| matches!(edge.from, EdgeFrom::Fragment(from) if graph.fragments.iter().any(|f| f.id == from));
    let inputs = ports(&fragment.head);
    inputs.is_empty() || inputs.iter().any(|(id, _)| edge_of(graph, *id).is_ok_and(|e| !own(e)))
}

fn is_output(graph: &FragmentGraph, fragment: &Fragment) -> bool {
    graph.output == Some(fragment.id)
        || fragment.chain.last().is_some_and(|n| matches!(n.kind, OperatorKind::Sink(_)))
}
