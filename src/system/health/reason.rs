//! The states of the health model, and the reasons for them.

/// In ascending severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthStatus {
    #[default]
    Healthy,
    /// Current, but without some input that was rejected, or with a weaker guarantee.
    Degraded,
    /// Further behind than its target.
    Lagging,
    /// Blocked until the cause goes away.
    Stalled,
    /// Stopped or incomplete until a user acts.
    Failed,
}

impl HealthStatus {
    /// From 0 to 3.
    pub fn severity(self) -> u8 {
        match self {
            Self::Healthy => 0,
            Self::Degraded | Self::Lagging => 1,
            Self::Stalled => 2,
            Self::Failed => 3,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Lagging => "lagging",
            Self::Stalled => "stalled",
            Self::Failed => "failed",
        }
    }
}

/// A kind of problem. Its code is a stable label for alerts.
#[derive(Debug, PartialEq, Eq)]
pub struct HealthReason {
    pub code: &'static str,
    pub status: HealthStatus,
    /// Completes a sentence that begins with the object at fault.
    pub problem: &'static str,
    pub remedy: &'static str,
}

macro_rules! reasons {
    ($($name:ident, $code:literal, $status:ident, $problem:literal, $remedy:literal;)*) => {
        $(pub(super) const $name: &HealthReason = &HealthReason { code: $code, status: HealthStatus::$status, problem: $problem, remedy: $remedy };)*
    };
}

reasons! {
    REJECTED_ROWS, "rejected_rows", Degraded, "has rejected input", "Find it in eddy_catalog.errors. Fix the cause and run REPLAY ERRORS, or run DISMISS ERRORS.";
    DROPPED_COLUMN, "dropped_column", Degraded, "reads a column that its source has dropped", "Replace it with a query without that column, or add the column at the source again.";
    WEAK_GUARANTEE, "weak_guarantee", Degraded, "has a weaker guarantee than it asks for", "Find the remedy in eddy_catalog.guarantees, or accept it with validate = 'false'.";
    SOURCE_BACKLOG, "source_backlog", Lagging, "has a backlog", "Raise source_rate_limit, or the parallelism of the jobs that read it.";
    SOURCE_BLOCKED, "source_blocked", Lagging, "waits for an upstream writer", "Commit or abort its transaction, or wait until that times out.";
    SINK_BACKLOG, "sink_backlog", Lagging, "has undelivered changes", "Check the target's response time, and sink_rate_limit.";
    MODEL_SLOW, "model_slow", Lagging, "waits for a model", "Check the endpoint's response time and rate limit.";
    FUNCTION_BACKLOG, "function_backlog", Lagging, "has rows that waited for a function", "Wait until it has caught up, or make the function faster.";
    PROCESSING, "processing", Lagging, "is slow to process its input", "Find its bottleneck in eddy_catalog.usage.";
    FELL_BEHIND, "fell_behind", Lagging, "has fallen behind its inputs", "Wait until it has caught up, or make its query cheaper.";
    BACKFILL, "backfill", Lagging, "is loading existing rows", "Follow its progress in eddy_catalog.jobs or eddy_catalog.cdc_tables.";
    WATERMARK, "watermark", Lagging, "holds the watermark back", "Find the split in eddy_catalog.watermarks; set watermark.idle_timeout.";
    STORE_SLOW, "store_slow", Lagging, "waits for checkpoint uploads", "Check the object store's response time, and eddy_catalog.object_store.";
    COMPACTION, "compaction", Lagging, "has too many uncompacted files", "Check that a compactor runs, or add one.";
    SOURCE_DOWN, "source_unavailable", Stalled, "cannot be read", "Check the upstream system and the connection options.";
    SINK_DOWN, "sink_unavailable", Stalled, "cannot deliver", "Check the target and the connection options.";
    MODEL_DOWN, "model_unavailable", Stalled, "cannot reach its model", "Check the endpoint and its credentials.";
    MODEL_BUDGET, "model_budget", Stalled, "has used up its model budget", "Wait for the next period, or replace it with a higher budget.";
    FUNCTION_STALLED, "function_stalled", Stalled, "gets no results from a function", "Check its server or interpreter, or replace the function.";
    STORE_DOWN, "store_unavailable", Stalled, "cannot write a checkpoint", "Check the object store and its credentials.";
    META_DOWN, "meta_unavailable", Stalled, "has no meta leader", "Start a majority of the meta nodes.";
    RECOVERING, "recovering", Stalled, "is restarting", "Check eddy_catalog.nodes and the log.";
    CLOCK, "clock", Stalled, "runs on a time that differs from the clock", "Correct the clock. If it is right, run ALTER SYSTEM RESET CLOCK.";
    PAUSED, "paused", Stalled, "is paused", "Run ALTER ... RESUME, or raise its rate limit above 0.";
    QUARANTINED, "quarantined", Failed, "is quarantined", "Fix the cause, then run RECOVER.";
    DAMAGED, "damaged", Failed, "has a damaged file", "Put the file back from a copy and run VERIFY STORE, or run REPAIR.";
    NEEDS_REBUILD, "needs_rebuild", Failed, "may differ from its query", "Run REPAIR on it.";
    RENAMED_COLUMN, "renamed_column", Failed, "reads a column that has lost its name to another", "Replace it, or apply its files, with the name of the column that it should read.";
    SINK_STOPPED, "sink_stopped", Failed, "has stopped", "Fix the cause, then run ALTER SINK ... RESUME.";
    DIVERGED, "sink_diverged", Failed, "no longer matches its target", "Create the sink again.";
    INCOMPLETE, "incomplete", Failed, "has missed upstream data", "Check eddy_catalog.cdc_tables, then run ALTER ... RESNAPSHOT.";
}
