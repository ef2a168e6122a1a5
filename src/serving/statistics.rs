//! The node's cache of relation statistics. They are sampled when a plan first needs them, and
//! again once the relation has changed enough.

use crate::reader::RelationReader;
use eddyline_env::clock;
use eddyline_expr::cost::RelationStatistics;
use eddyline_types::{Epoch, Result, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Statistics are stale once the row versions have changed by this fraction.
const CHANGE_DIVISOR: usize = 5;
/// Updates need not change that number, so statistics of an earlier epoch also expire.
const MAX_AGE: Duration = Duration::from_secs(600);

struct CachedStatistics {
    statistics: Arc<RelationStatistics>,
    row_versions: usize,
    epoch: Epoch,
    sampled: clock::Instant,
    bytes: usize,
}

pub struct StatisticsCache {
    tables: Mutex<BTreeMap<TableId, CachedStatistics>>,
    capacity_bytes: usize,
}

impl StatisticsCache {
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        StatisticsCache { tables: Mutex::default(), capacity_bytes }
    }

    /// The last statistics, and whether they are still fresh.
    pub fn cached(&self, reader: &RelationReader) -> Option<(Arc<RelationStatistics>, bool)> {
        let row_versions = reader.row_versions().ok()?;
        let tables = self.tables.lock();
        let known = tables
            .get(&reader.desc().id)
            .filter(|known| known.statistics.sample.schema_ref() == reader.schema())?;
        let is_recent = known.epoch == reader.epoch() || known.sampled.elapsed() < MAX_AGE;
        Some((
            known.statistics.clone(),
            is_recent
                && row_versions.abs_diff(known.row_versions) <= known.row_versions / CHANGE_DIVISOR,
        ))
    }

    /// Fresh statistics.
    pub async fn load(&self, reader: &RelationReader) -> Result<Arc<RelationStatistics>> {
        if let Some((statistics, true)) = self.cached(reader) {
            return Ok(statistics);
        }
        let sample = reader.snapshot().sample(reader.desc().id, reader.epoch()).await?;
        let leading_key = reader
            .desc()
            .key
            .first()
            .filter(|_| reader.desc().distribution == 1)
            .map(|key| key.column);
        let statistics = Arc::new(RelationStatistics {
            leading_key,
            ..RelationStatistics::new(reader.schema(), sample.rows, &sample.clusters)?
        });
        let entry = CachedStatistics {
            statistics: statistics.clone(),
            row_versions: reader.row_versions()?,
            epoch: reader.epoch(),
            sampled: clock::now(),
            bytes: statistics.sample.get_array_memory_size(),
        };
        let mut tables = self.tables.lock();
        while tables.values().map(|known| known.bytes).sum::<usize>() > self.capacity_bytes
            && let Some(oldest) =
                tables.iter().min_by_key(|(_, known)| known.sampled).map(|(table, _)| *table)
        {
            tables.remove(&oldest);
        }
        tables.insert(reader.desc().id, entry);
        Ok(statistics)
    }
}
