//! Statistics for the binder, which cannot wait for I/O: it notes what it missed, and the statement
//! is bound again once that is sampled.

use crate::session::Session;
use eddyline_env::clock;
use eddyline_expr::cost::{MIN_ROWS, RelationStatistics};
use eddyline_serving::ReadFreshness;
use eddyline_serving::reader::RelationReader;
use eddyline_types::ObjectId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// After this long, a statement is planned without statistics.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(5);

impl Session {
    fn latest_reader(&self, relation: ObjectId) -> Option<RelationReader> {
        RelationReader::new(
            &self
                .frontend
                .serving()
                .pin_in(&*self.view, &[relation], ReadFreshness::Latest)
                .ok()?,
            relation,
        )
        .ok()
    }

    pub fn is_large(&self, relation: ObjectId) -> bool {
        self.latest_reader(relation)
            .is_some_and(|reader| reader.row_versions().is_ok_and(|rows| rows as f64 >= MIN_ROWS))
    }

    /// Adds the relation to `unsampled` if its statistics are missing or stale.
    pub(crate) fn statistics(
        &self,
        relation: ObjectId,
        unsampled: &mut BTreeSet<ObjectId>,
    ) -> Option<Arc<RelationStatistics>> {
        let (statistics, is_fresh) =
            self.frontend.serving().statistics().cached(&self.latest_reader(relation)?).unzip();
        if is_fresh != Some(true) {
            unsampled.insert(relation);
        }
        statistics
    }

    /// A failure only leaves the planner without statistics. Whoever reads the relation reports it.
    pub async fn sample(&self, relations: &BTreeSet<ObjectId>) {
        let readers =
            Vec::from_iter(relations.iter().filter_map(|relation| self.latest_reader(*relation)));
        let loads = Vec::from_iter(
            readers.iter().map(|reader| self.frontend.serving().statistics().load(reader)),
        );
        clock::timeout(SAMPLING_TIMEOUT, futures::future::join_all(loads)).await;
    }
}
