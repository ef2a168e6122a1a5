//! What each job costs: rates between two samples of its shards' counters, and its size.

use crate::{ShardRow, SystemState};
use eddyline_protocol::Catalog;
use eddyline_types::{FragmentId, ObjectId, ShardId, TableId};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Rates are per second.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobUsage {
    pub rows_in: f64,
    pub rows_out: f64,
    /// Seconds of processing, over all shards.
    pub busy: f64,
    /// The largest share of time that a shard waited for its consumers.
    pub backpressure: f64,
    /// The operator that took the largest share of one shard's time, with its fragment and that
    /// share.
    pub bottleneck: Option<(Arc<str>, FragmentId, f64)>,
    pub state_bytes: u64,
    pub storage_bytes: u64,
}

/// The counters of the last sample.
#[derive(Default)]
pub(super) struct UsageCounters {
    shards: BTreeMap<ShardId, ShardRow>,
    rows: BTreeMap<ObjectId, (u64, u64)>,
}

impl UsageCounters {
    /// The usage in the `seconds` since the last call.
    pub fn advance(
        &mut self,
        catalog: &Catalog,
        system: &dyn SystemState,
        seconds: f64,
    ) -> BTreeMap<ObjectId, JobUsage> {
        // A counter falls when its shard restarts.
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
        let (before, stats, sizes) =
            (std::mem::take(self), system.job_stats(), table_sizes(system));
        let mut all = BTreeMap::new();
        for job in catalog.jobs.values() {
            let last = before.rows.get(&job.id.into()).copied().unwrap_or_default();
            let rows = stats.get(&job.id).map_or(last, |stats| (stats.rows_in, stats.rows_out));
            let storage_bytes = job.table_ids().filter_map(|table| sizes.get(&table)).sum();
            let usage = JobUsage {
                rows_in: rate(rows.0, last.0),
                rows_out: rate(rows.1, last.1),
                storage_bytes,
                ..JobUsage::default()
            };
            all.insert(ObjectId::from(job.id), usage);
            self.rows.insert(job.id.into(), rows);
        }
        for shard in system.shards() {
            let Some(usage) = all.get_mut(&shard.job.into()) else { continue };
            let last = before.shards.get(&shard.shard).unwrap_or(&shard);
            usage.state_bytes += shard.state_bytes;
            usage.busy += rate(shard.busy_us, last.busy_us) / 1e6;
            usage.backpressure =
                usage.backpressure.max(rate(shard.blocked_us, last.blocked_us) / 1e6).min(1.0);
            for (operator, last) in shard.parts.iter().zip(&last.parts) {
                let share = (rate(operator.busy_us, last.busy_us) / 1e6).min(1.0);
                if operator.rows_in + operator.rows_out > last.rows_in + last.rows_out
                    && share > usage.bottleneck.as_ref().map_or(0.0, |known| known.2)
                {
                    usage.bottleneck = Some((operator.name.clone(), shard.shard.fragment, share));
                }
            }
            self.shards.insert(shard.shard, shard);
        }
        all
    }
}

/// The bytes of each state table, in files and in the memtable.
pub(crate) fn table_sizes(system: &dyn SystemState) -> HashMap<TableId, u64> {
    let version = system.version();
    let in_files = version.files().flat_map(|file| {
        file.tables.iter().map(move |part| (part.table, file.size_of(part).bytes))
    });
    let mut sizes = HashMap::new();
    for (table, bytes) in in_files
        .chain(version.memtable.blocks().map(|block| (block.table, block.bytes.len() as u64)))
    {
        *sizes.entry(table).or_default() += bytes;
    }
    sizes
}
