//! `pg_stat_statements`: the calls, rows and times of each statement on one frontend.

use super::SystemTableContext;
use super::postgres::database_oid;
use super::privileges::role_oid;
use super::table::{SystemRows, int, text};
use arrow::datatypes::DataType;
use datafusion::logical_expr::ScalarUDF;
use eddyline_env::clock;
use eddyline_types::{Error, Result, SqlState};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

/// Beyond this, the tenth with the least total time is dropped.
const MAX_STATEMENTS: usize = 2000;

/// A statement's text with parameters in the place of its constants.
#[derive(Clone, Debug)]
pub struct StatementShape {
    pub id: u64,
    pub text: String,
}

/// Times are milliseconds.
#[derive(Clone, Copy, Default)]
struct StatementTotals {
    calls: u64,
    rows: u64,
    total: f64,
    squares: f64,
    min: f64,
    max: f64,
}

struct StatementEntry {
    user: String,
    database: String,
    shape: StatementShape,
    totals: Mutex<StatementTotals>,
}

/// By a hash of user, database and shape.
#[derive(Default)]
pub struct StatementStatistics(Mutex<HashMap<u64, Arc<StatementEntry>>>);

/// One execution, which counts when it is dropped.
pub struct StatementCall {
    entry: Arc<StatementEntry>,
    start: clock::Instant,
    /// Returned or changed. `None`: it has failed, and does not count.
    pub rows: Option<u64>,
}

impl StatementStatistics {
    /// Tracks an execution that began at `start`.
    pub fn call(
        &self,
        user: &str,
        database: &str,
        shape: &StatementShape,
        start: clock::Instant,
    ) -> StatementCall {
        let mut entries = self.0.lock();
        if entries.len() > MAX_STATEMENTS {
            let idle = entries.iter().filter(|(_, entry)| Arc::strong_count(entry) == 1);
            let mut by_time =
                Vec::from_iter(idle.map(|(key, entry)| (entry.totals.lock().total, *key)));
            by_time.sort_by(|a, b| a.0.total_cmp(&b.0));
            by_time.iter().take(MAX_STATEMENTS / 10).for_each(|(_, key)| drop(entries.remove(key)));
        }
        let key = entries.hasher().hash_one((user, database, shape.id));
        let new = || {
            Arc::new(StatementEntry {
                user: user.into(),
                database: database.into(),
                shape: shape.clone(),
                totals: Mutex::default(),
            })
        };
        StatementCall {
            entry: entries.entry(key).or_insert_with(new).clone(),
            start,
            rows: Some(0),
        }
    }
}

impl Drop for StatementCall {
    fn drop(&mut self) {
        let Some(rows) = self.rows else { return };
        let (time, mut totals) =
            (self.start.elapsed().as_secs_f64() * 1e3, self.entry.totals.lock());
        *totals = StatementTotals {
            calls: totals.calls + 1,
            rows: totals.rows + rows,
            total: totals.total + time,
            squares: totals.squares + time * time,
            min: if totals.calls == 0 { time } else { totals.min.min(time) },
            max: totals.max.max(time),
        };
    }
}

pub(super) fn rows(ctx: &SystemTableContext, rows: &mut SystemRows) -> Result<()> {
    let catalog = ctx.view.catalog();
    let entries = ctx
        .system
        .statements()
        .map(|all| Vec::from_iter(all.0.lock().values().cloned()))
        .unwrap_or_default();
    for entry in entries.iter().filter(|entry| ctx.may_see_role(&catalog, &entry.user)) {
        let totals = *entry.totals.lock();
        if totals.calls == 0 {
            continue;
        }
        let mean = totals.total / totals.calls as f64;
        rows.push(&[
            ("userid", int(role_oid(&catalog, &entry.user))),
            ("dbid", int(database_oid(&catalog, &entry.database))),
            ("toplevel", true.into()),
            ("queryid", entry.shape.id.cast_signed().into()),
            ("query", text(&entry.shape.text)),
            ("calls", totals.calls.cast_signed().into()),
            ("rows", totals.rows.cast_signed().into()),
            ("total_exec_time", totals.total.into()),
            ("min_exec_time", totals.min.into()),
            ("max_exec_time", totals.max.into()),
            ("mean_exec_time", mean.into()),
            (
                "stddev_exec_time",
                (totals.squares / totals.calls as f64 - mean * mean).max(0.0).sqrt().into(),
            ),
            // As with `track_planning = off`. Tools add this time to the other.
            ("plans", 0i64.into()),
            ("total_plan_time", 0f64.into()),
        ])?;
    }
    Ok(())
}

pub(super) fn reset_function(ctx: SystemTableContext) -> ScalarUDF {
    super::functions::volatile("pg_stat_statements_reset", DataType::Utf8, move |arguments| {
        if !ctx.view.catalog().is_superuser(&ctx.user) {
            return Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                "permission denied for function pg_stat_statements_reset",
            ));
        }
        if !arguments.is_empty() {
            return Err(Error::unsupported(
                "pg_stat_statements_reset() with arguments is not supported",
            ));
        }
        ctx.system.statements().into_iter().for_each(|all| all.0.lock().clear());
        Ok(Some(text("")))
    })
}
