//! A frontend's access to the health model, and `max_staleness`.

use crate::frontend::Frontend;
use crate::session::Session;
use eddyline_env::clock;
use eddyline_system::health::{self, HealthReport};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// How long a report serves further readers.
const REPORT_LIFETIME: Duration = Duration::from_millis(100);
/// The bounds of the time between two samples. Between them, sampling takes a five-hundredth of the
/// time.
const SAMPLE_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];
const SNAPSHOT_TOO_OLD: SqlState = SqlState("72000");

impl Frontend {
    /// Samples health and usage until it is dropped.
    pub async fn run_health_monitor(self) {
        loop {
            let system = self.refreshed_system().await;
            let start = clock::now();
            {
                let catalog = self.catalog();
                self.monitor().record(
                    &catalog,
                    system,
                    health::evaluate(&catalog, &self.frontiers(), system),
                );
            }
            clock::sleep((start.elapsed() * 500).clamp(SAMPLE_INTERVALS[0], SAMPLE_INTERVALS[1]))
                .await;
        }
    }

    /// The health of the relations of all databases.
    pub async fn health(&self) -> Arc<HealthReport> {
        let mut last = self.health_cache().0.lock().await;
        let catalog = self.catalog();
        if let Some((.., report)) = last.as_ref().filter(|(at, version, _)| {
            at.elapsed() < REPORT_LIFETIME && *version == catalog.version
        }) {
            return report.clone();
        }
        let system = self.refreshed_system().await;
        let report = Arc::new(health::evaluate(&catalog, &self.frontiers(), system));
        *last = Some((clock::now(), catalog.version, report.clone()));
        report
    }
}

/// Fails if a relation is, or may be, further behind than `limit_ms`.
pub(crate) async fn check_staleness(
    session: &Session,
    reads: &[ObjectId],
    limit_ms: u64,
) -> Result<()> {
    let report = session.frontend.health().await;
    let catalog = session.frontend.catalog();
    // A stale index is not used.
    let relations = reads
        .iter()
        .filter_map(|id| catalog.relations.get(id))
        .filter(|relation| relation.index().is_none());
    for (relation, health) in
        relations.filter_map(|relation| Some((relation, report.get(&relation.id)?)))
    {
        if let Some(worst) =
            health.worst.as_ref().filter(|_| health.lag_ms > limit_ms || health.is_lower_bound)
        {
            let lag = if health.is_lower_bound {
                "an unknown time".to_owned()
            } else {
                format!("{} ms", health.lag_ms)
            };
            let message = format!(
                "{} \"{}\" is behind by {lag}, and max_staleness is {limit_ms} ms",
                relation.kind().name(),
                relation.name
            );
            return Err(Error::user(SNAPSHOT_TOO_OLD, message)
                .with_detail(worst.cause(&catalog, session.user()))
                .with_hint(worst.reason.remedy));
        }
    }
    Ok(())
}
