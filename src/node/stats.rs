//! Collects runtime statistics from the compute nodes.

use super::services::{DELAYS, PeerPool, STATS};
use bytes::Bytes;
use eddyline_actors::{PeerDirectory, ShardDetail, SinkDetail, SourceDetail, StreamWorker};
use eddyline_protocol::codec::{self, added_in, since};
use eddyline_protocol::control::StatsByJob;
use eddyline_protocol::guarantee::GuaranteeCheck;
use eddyline_protocol::node::NodeRole;
use eddyline_raft_meta::MetaHandle;
use eddyline_types::{JobId, NodeId, ObjectId, Result};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A node that does not respond in time is omitted from the result.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Statistics of one compute node, or merged over all.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ComputeStats {
    pub jobs: StatsByJob,
    pub shards: Vec<ShardDetail>,
    /// One entry per source split.
    pub sources: Vec<SourceDetail>,
    pub sinks: Vec<SinkDetail>,
    /// See [`StreamWorker::guarantee_checks`].
    #[serde(serialize_with = "added_in::<27, _, _>", deserialize_with = "since::<27, _, _>")]
    pub guarantees: Vec<(ObjectId, JobId, GuaranteeCheck)>,
    /// They come from a call of their own.
    #[serde(skip)]
    pub delays: Vec<eddyline_protocol::delay::StageDelay>,
}

impl ComputeStats {
    /// The statistics of the local worker.
    pub fn of(worker: &StreamWorker) -> Self {
        ComputeStats {
            jobs: worker.stats(),
            shards: worker.shards(),
            sources: worker.sources(),
            sinks: worker.sinks(),
            guarantees: worker.guarantee_checks(),
            delays: Vec::new(),
        }
    }

    fn add(&mut self, other: ComputeStats) {
        for (job, more) in other.jobs {
            let figure = self.jobs.entry(job).or_default();
            figure.rows_in += more.rows_in;
            figure.rows_out += more.rows_out;
            figure.errors += more.errors;
            figure.shards += more.shards;
            figure.backfill.merge(more.backfill);
            figure.is_over_budget |= more.is_over_budget;
            figure.outage = figure.outage.take().or(more.outage);
        }
        self.shards.extend(other.shards);
        self.sources.extend(other.sources);
        self.sinks.extend(other.sinks);
        self.guarantees.extend(other.guarantees);
        self.delays.extend(other.delays);
    }

    /// Fetches and merges the statistics of all compute nodes.
    pub async fn of_all(meta: &MetaHandle, nodes: &PeerPool) -> Self {
        let computes: Vec<NodeId> = meta
            .nodes()
            .into_iter()
            .filter(|(_, node)| node.has_role(NodeRole::Compute))
            .map(|(id, _)| id)
            .collect();
        let ask = async |node: NodeId| -> Result<Option<ComputeStats>> {
            let Some(peer) = nodes.peer(node) else { return Ok(None) };
            let call = |method| peer.call(method, Bytes::new(), FETCH_TIMEOUT);
            let (stats, delays) = futures::future::join(call(STATS), call(DELAYS)).await;
            Ok(Some(ComputeStats {
                delays: delays.and_then(|bytes| codec::decode(&bytes)).unwrap_or_default(),
                ..codec::decode(&stats?)?
            }))
        };
        let mut all = ComputeStats::default();
        join_all(computes.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .flatten()
            .for_each(|stats| all.add(stats));
        all
    }
}
