//! Decides when a sink compacts and cleans its table. That happens between its commits, so it never
//! conflicts with the sink's own deletes.

use super::{cleanup, compaction};
use crate::IcebergTable;
use crate::read::files::SnapshotFiles;
use eddyline_env::clock::{self, Instant};
use eddyline_formats::writer_pool::WriterPool;
use eddyline_types::{ErrorKind, Result};
use std::time::Duration;

/// How often an idle sink looks at its table.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);
const MAX_ORPHAN_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// What is `None` comes from the table's properties.
#[derive(Clone, Debug)]
pub struct MaintenancePolicy {
    pub compacts: bool,
    /// Snapshots, and with them orphan files.
    pub expires: bool,
    /// An option asks for expiry. Otherwise it needs a retention period in the table, which one
    /// that a sink has created has.
    pub requests_expiry: bool,
    /// The same for orphan removal alone.
    pub requests_orphan_removal: bool,
    pub max_snapshot_age_ms: Option<u64>,
    pub min_snapshots: Option<usize>,
    /// A younger file may belong to a commit in flight.
    pub min_orphan_age: Duration,
}

pub(super) struct TableMaintenance {
    policy: MaintenancePolicy,
    pool: WriterPool,
    next_check: Instant,
    next_compaction: Instant,
    next_expiry: Instant,
    next_orphan_removal: Instant,
    /// Compaction may take as long as the last transaction, so that it keeps up with any load.
    time_budget: Duration,
}

/// Returns whether the task has done anything. A failure delays only that task.
fn report(
    task: &'static str,
    table: &IcebergTable,
    next: &mut Instant,
    outcome: Result<bool>,
) -> bool {
    let result = match &outcome {
        Ok(false) => return false,
        Ok(true) => "done",
        Err(error) if error.kind() == ErrorKind::Conflict => "conflict",
        Err(error) => {
            tracing::warn!(
                task,
                table = table.metadata.table_uuid,
                error = error.message(),
                "maintenance of an Iceberg table failed"
            );
            *next = clock::now() + PAUSE_AFTER_FAILURE;
            "failed"
        }
    };
    metrics::counter!("eddyline_iceberg_maintenance_total", "task" => task, "result" => result)
        .increment(1);
    outcome.is_ok()
}

impl TableMaintenance {
    pub fn new(policy: MaintenancePolicy, pool: WriterPool) -> Self {
        let now = clock::now();
        let next_orphan_removal = now + policy.min_orphan_age.min(PAUSE_AFTER_FAILURE);
        TableMaintenance {
            policy,
            pool,
            next_check: now + IDLE_INTERVAL,
            next_compaction: now,
            next_expiry: now,
            next_orphan_removal,
            time_budget: Duration::ZERO,
        }
    }

    pub fn note_commit(&mut self, took: Duration) {
        self.time_budget = took;
        self.next_check = clock::now();
    }

    pub fn is_due(&self) -> bool {
        clock::now() >= self.next_check
    }

    pub async fn run(&mut self, mut table: IcebergTable, files: &mut SnapshotFiles) {
        let start = clock::now();
        self.next_check = start + IDLE_INTERVAL;
        while self.policy.compacts && start >= self.next_compaction {
            let outcome = compaction::run(&mut table, files, &self.pool).await;
            if !report("compaction", &table, &mut self.next_compaction, outcome) {
                break;
            }
            if start.elapsed() >= self.time_budget {
                self.next_check = start;
                break;
            }
        }
        let may_delete =
            self.policy.expires && table.metadata.property("gc.enabled").unwrap_or(true);
        let expires =
            may_delete && (self.policy.requests_expiry || cleanup::has_retention(&table.metadata));
        if expires && start >= self.next_expiry {
            let outcome = cleanup::expire_snapshots(&mut table, &self.policy).await;
            report("expiry", &table, &mut self.next_expiry, outcome);
        }
        let removes_orphans = expires || may_delete && self.policy.requests_orphan_removal;
        if removes_orphans && start >= self.next_orphan_removal {
            self.next_orphan_removal = start + self.policy.min_orphan_age.min(MAX_ORPHAN_INTERVAL);
            let outcome = cleanup::remove_orphans(&mut table, self.policy.min_orphan_age).await;
            report("orphan_removal", &table, &mut self.next_orphan_removal, outcome);
        }
    }
}
