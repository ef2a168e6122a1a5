//! Collects runtime statistics from the compute nodes.

use super::services::{FIGURES, Nodes};
use bytes::Bytes;
use eddyline_actors::{Directory, ShardDetail, SinkDetail, SourceDetail, Worker};
use eddyline_protocol::codec;
use eddyline_protocol::control::JobFigures;
use eddyline_protocol::node::Role;
use eddyline_raft_meta::Meta;
use eddyline_types::{NodeId, Result};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A node that does not respond in time is omitted from the result.
const WAIT: Duration = Duration::from_secs(1);

/// Statistics of one compute node, or merged over all.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Figures {
    pub jobs: JobFigures,
    pub shards: Vec<ShardDetail>,
    /// One entry per source split.
    pub sources: Vec<SourceDetail>,
    pub sinks: Vec<SinkDetail>,
}

impl Figures {
    /// The statistics of the local worker.
    pub fn of(worker: &Worker) -> Self {
        Figures { jobs: worker.figures(), shards: worker.shards(), sources: worker.sources(), sinks: worker.sinks() }
    }

    fn add(&mut self, other: Figures) {
        for (job, more) in other.jobs {
            let figure = self.jobs.entry(job).or_default();
            figure.rows_in += more.rows_in;
            figure.rows_out += more.rows_out;
            figure.errors += more.errors;
            figure.shards += more.shards;
            figure.outage = figure.outage.take().or(more.outage);
        }
        self.shards.extend(other.shards);
        self.sources.extend(other.sources);
        self.sinks.extend(other.sinks);
    }

    /// Fetches and merges the statistics of all compute nodes.
    pub async fn of_all(meta: &Meta, nodes: &Nodes) -> Self {
        let computes: Vec<NodeId> = meta.nodes().into_iter().filter(|(_, node)| node.does(Role::Compute)).map(|(id, _)| id).collect();
        let ask = async |node: NodeId| -> Result<Option<Figures>> {
            let Some(peer) = nodes.peer(node) else { return Ok(None) };
            codec::decode(&peer.call(FIGURES, Bytes::new(), WAIT).await?).map(Some)
        };
        let mut all = Figures::default();
        join_all(computes.into_iter().map(ask)).await.into_iter().flatten().flatten().for_each(|figures| all.add(figures));
        all
    }
}
