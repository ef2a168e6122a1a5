//! Job dependencies and shard placement. Pure functions of the catalog, and the only place that
//! decides shard counts.

use eddyline_protocol::control::{BuildJob, ShardPlacement};
use eddyline_protocol::plan::Parallelism;
use eddyline_protocol::{BarrierMutation, Catalog, Edge, EdgeFrom, Fragment, FragmentHead, Job};
use eddyline_types::{FragmentId, JobId, NodeId, vnode};
use std::collections::{BTreeMap, BTreeSet};

/// The jobs that a job reads: owners of the fragments that feed it, and job-bearing relations that
/// its relation names. Plain sources have no job, so jobs over one source stay apart.
pub fn upstream_jobs(catalog: &Catalog, job: &Job) -> BTreeSet<JobId> {
    let named =
        catalog.relations.get(&job.id.into()).into_iter().flat_map(|relation| &relation.depends_on);
    let named: Vec<_> = named.filter_map(|id| catalog.jobs.get(&JobId::from(*id))).collect();
    // The owner of a fragment is nearly always among the named jobs.
    let owner = |fragment| {
        named
            .iter()
            .copied()
            .chain(catalog.jobs.values())
            .find(|other| find(other, fragment).is_some())
    };
    let mut found: BTreeSet<JobId> = outside_edges(job)
        .filter_map(sender)
        .filter_map(owner)
        .chain(named.iter().copied())
        .map(|other| other.id)
        .collect();
    found.remove(&job.id);
    found
}

/// The mutation that connects a new job to running fragments; `None` if it reads no other job.
pub fn attachment(job: &Job) -> Option<BarrierMutation> {
    let edges: Vec<Edge> = outside_edges(job).cloned().collect();
    (!edges.is_empty()).then_some(BarrierMutation::Attach { edges })
}

/// The nodes that may get shards, with their resource groups.
pub type UsableNodes = BTreeMap<NodeId, Option<String>>;

/// The nodes of a group. Without any, those of no group take its place, and else all.
fn nodes_of(nodes: &UsableNodes, group: Option<&str>) -> Vec<NodeId> {
    let of = |group| {
        Vec::from_iter(nodes.iter().filter(|(_, of)| of.as_deref() == group).map(|(id, _)| *id))
    };
    let found = [group, None].into_iter().map(of).find(|found| !found.is_empty());
    found.unwrap_or_else(|| nodes.keys().copied().collect())
}

/// Chooses a node for every shard of jobs that are built together. The result includes their
/// upstream fragments.
///
/// Shards are spread starting at the least loaded node. A fragment that reads another's table is
/// colocated with it, because it reads rows that are not uploaded yet. All DML queues are on one
/// node, so that a transaction's changes share an epoch. They stay on `queue_node`, which has the
/// locks of open transactions, while it is usable.
pub fn place(
    catalog: &Catalog,
    jobs: &[BuildJob],
    running: &ShardPlacement,
    load: &BTreeMap<NodeId, usize>,
    usable: &UsableNodes,
    queue_node: Option<NodeId>,
) -> ShardPlacement {
    let mut load: BTreeMap<NodeId, usize> =
        usable.keys().map(|node| (*node, load.get(node).copied().unwrap_or(0))).collect();
    let mut places = ShardPlacement::new();
    let Some(first) = nodes_of(usable, None).first().copied() else { return places };
    let entry = std::cell::LazyCell::new(|| {
        running_queue_node(catalog, running, usable)
            .or(queue_node.filter(|node| usable.contains_key(node)))
            .unwrap_or(first)
    });
    for BuildJob { job, .. } in jobs {
        let nodes = nodes_of(usable, catalog.group_of_job(job.id));
        let mut order = nodes.clone();
        order.sort_by_key(|node| (load[node], *node));
        for fragment in &job.graph.fragments {
            let chosen: Vec<NodeId> = match fragment.parallelism {
                Parallelism::Single if matches!(fragment.head, FragmentHead::Dml { .. }) => {
                    vec![*entry]
                }
                Parallelism::Single => vec![order[0]],
                Parallelism::Default => {
                    let shards = job.parallelism.clamp(1, vnode::VNODE_COUNT as u32);
                    match &fragment.head {
                        // Readers of a source share their fetches if each partition is read on one
                        // node.
                        FragmentHead::Source { relation, spec, .. }
                            if spec.shares_fetches() && JobId::from(*relation) != job.id =>
                        {
                            nodes
                                .iter()
                                .copied()
                                .cycle()
                                .skip(relation.0 as usize % nodes.len())
                                .take(shards as usize)
                                .collect()
                        }
                        _ => order.iter().copied().cycle().take(shards as usize).collect(),
                    }
                }
                // Placed below: the fragment that it follows may be in a later job.
                Parallelism::SameAs(_) => continue,
            };
            for node in &chosen {
                load.entry(*node).and_modify(|shards| *shards += 1);
            }
            places.insert(fragment.id, chosen);
        }
    }
    let followers = |places: &ShardPlacement| -> ShardPlacement {
        let open = jobs
            .iter()
            .flat_map(|j| j.job.graph.fragments.iter().map(move |f| (j, f)))
            .filter(|(_, f)| !places.contains_key(&f.id));
        open.filter_map(|(build, fragment)| {
            let Parallelism::SameAs(edge) = fragment.parallelism else { return None };
            let from = build.job.graph.edges.iter().find(|e| e.id == edge).and_then(sender)?;
            Some((fragment.id, places.get(&from).or_else(|| running.get(&from))?.clone()))
        })
        .collect()
    };
    loop {
        let more = followers(&places);
        if more.is_empty() {
            break;
        }
        places.extend(more);
    }
    let feeding = jobs.iter().flat_map(|j| &j.job.graph.edges).filter_map(sender);
    let feeding: ShardPlacement = feeding
        .filter(|id| !places.contains_key(id))
        .filter_map(|id| Some((id, running.get(&id)?.clone())))
        .collect();
    places.extend(feeding);
    places
}

fn running_queue_node(
    catalog: &Catalog,
    running: &ShardPlacement,
    nodes: &UsableNodes,
) -> Option<NodeId> {
    let fragments = catalog.jobs.values().flat_map(|job| &job.graph.fragments);
    let queues = fragments.filter(|fragment| matches!(fragment.head, FragmentHead::Dml { .. }));
    queues
        .filter_map(|queue| running.get(&queue.id))
        .flatten()
        .copied()
        .find(|n| nodes.contains_key(n))
}

/// The nodes with shards of a job, and those with upstream shards, which need routes to it.
pub fn hosts(job: &Job, places: &ShardPlacement) -> BTreeSet<NodeId> {
    let fragments =
        job.graph.fragments.iter().map(|f| f.id).chain(job.graph.edges.iter().filter_map(sender));
    fragments.filter_map(|id| places.get(&id)).flatten().copied().collect()
}

/// Whether a new placement would put fewer shards on unusable nodes or on those of other groups, or
/// spread them more evenly.
pub fn would_improve(
    catalog: &Catalog,
    jobs: &[BuildJob],
    running: &ShardPlacement,
    nodes: &UsableNodes,
) -> bool {
    let own: BTreeSet<FragmentId> =
        jobs.iter().flat_map(|j| &j.job.graph.fragments).map(|f| f.id).collect();
    let mut others = running.clone();
    others.retain(|fragment, _| !own.contains(fragment));
    let queue_node = running_queue_node(catalog, running, nodes);
    let mut anew = place(catalog, jobs, &others, &load(&others), nodes, queue_node);
    anew.extend(others);
    let cost = |places| {
        let (outside, imbalance) = cost(places, nodes);
        (
            outside,
            jobs.iter().map(|build| strays(catalog, &build.job, places, nodes)).sum::<usize>(),
            imbalance,
        )
    };
    cost(&anew) < cost(running)
}

/// The shards of a job that could be on the nodes of its group, and are not.
fn strays(catalog: &Catalog, job: &Job, places: &ShardPlacement, nodes: &UsableNodes) -> usize {
    let own = nodes_of(nodes, catalog.group_of_job(job.id));
    let is_free = |fragment: &&Fragment| {
        !matches!(fragment.parallelism, Parallelism::SameAs(_))
            && !matches!(fragment.head, FragmentHead::Dml { .. })
    };
    let shards = job.graph.fragments.iter().filter(is_free).filter_map(|of| places.get(&of.id));
    shards.flatten().filter(|node| !own.contains(node)).count()
}

/// The number of shards on each node.
pub fn load(places: &ShardPlacement) -> BTreeMap<NodeId, usize> {
    let mut load = BTreeMap::new();
    places.values().flatten().for_each(|node| *load.entry(*node).or_default() += 1);
    load
}

/// The number of shards on unusable nodes, and the imbalance of the rest.
fn cost(places: &ShardPlacement, nodes: &UsableNodes) -> (usize, usize) {
    let load = load(places);
    let outside =
        load.iter().filter(|(node, _)| !nodes.contains_key(node)).map(|(_, shards)| shards).sum();
    (outside, load.values().map(|shards| shards * shards).sum())
}

/// Splits jobs into connected components, in the order of their smallest member. `upstream` gives
/// the jobs that a job reads; links to jobs outside the set do not count.
pub fn components(
    jobs: &BTreeSet<JobId>,
    upstream: impl Fn(JobId) -> BTreeSet<JobId>,
) -> Vec<BTreeSet<JobId>> {
    let mut links: BTreeMap<JobId, BTreeSet<JobId>> =
        jobs.iter().map(|j| (*j, BTreeSet::new())).collect();
    for job in jobs {
        for other in upstream(*job).into_iter().filter(|o| jobs.contains(o)) {
            links.entry(*job).or_default().insert(other);
            links.entry(other).or_default().insert(*job);
        }
    }
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for start in jobs {
        if !seen.insert(*start) {
            continue;
        }
        let mut component = BTreeSet::from([*start]);
        let mut open = vec![*start];
        while let Some(job) = open.pop() {
            for next in links.get(&job).into_iter().flatten() {
                if seen.insert(*next) {
                    component.insert(*next);
                    open.push(*next);
                }
            }
        }
        found.push(component);
    }
    found
}

/// A job and all jobs of the set that read it, directly or not.
pub fn downstream(
    jobs: &BTreeSet<JobId>,
    start: JobId,
    upstream: impl Fn(JobId) -> BTreeSet<JobId>,
) -> BTreeSet<JobId> {
    let mut found = BTreeSet::from([start]);
    loop {
        let more: Vec<JobId> = jobs
            .iter()
            .copied()
            .filter(|j| !found.contains(j) && upstream(*j).iter().any(|u| found.contains(u)))
            .collect();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

fn sender(edge: &Edge) -> Option<FragmentId> {
    match edge.from {
        EdgeFrom::Fragment(id) => Some(id),
        // Replaced when the job was entered into the catalog.
        EdgeFrom::Relation(_) => None,
    }
}

fn outside_edges(job: &Job) -> impl Iterator<Item = &Edge> {
    job.graph.edges.iter().filter(|e| sender(e).is_some_and(|id| find(job, id).is_none()))
}

fn find(job: &Job, id: FragmentId) -> Option<&Fragment> {
    job.graph.fragments.iter().find(|f| f.id == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_and_downstream_follow_links_inside_the_set() {
        let jobs: BTreeSet<JobId> = (1..=6).map(JobId).collect();
        // 3 reads 1 and 2, 4 reads 3, 6 reads 5 and (outside) 9.
        let upstream = |j: JobId| -> BTreeSet<JobId> {
            match j.0 {
                3 => [JobId(1), JobId(2)].into(),
                4 => [JobId(3)].into(),
                6 => [JobId(5), JobId(9)].into(),
                _ => BTreeSet::new(),
            }
        };
        let found = components(&jobs, upstream);
        assert_eq!(
            found,
            vec![
                BTreeSet::from([JobId(1), JobId(2), JobId(3), JobId(4)]),
                BTreeSet::from([JobId(5), JobId(6)])
            ]
        );
        assert_eq!(
            downstream(&jobs, JobId(1), upstream),
            BTreeSet::from([JobId(1), JobId(3), JobId(4)])
        );
        assert_eq!(downstream(&jobs, JobId(4), upstream), BTreeSet::from([JobId(4)]));
    }
}
