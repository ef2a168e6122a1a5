//! `eddy_catalog.watermarks`: how far event time is in each job, and which input holds it back.

use super::SystemTableContext;
use super::eddy_rows::WatermarksRow;
use super::row::TimestampValue;
use super::state::ShardRow;
use super::table::LazyTable;
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::watermark::{ENDED, UNKNOWN};
use eddyline_types::JobId;
use std::collections::BTreeMap;
use std::sync::Arc;

const DAY_MICROS: i64 = 86_400_000_000;

/// One watermark of one job, over all its shards.
#[derive(Clone, Debug)]
pub struct WatermarkRow {
    /// The table, view or sink that has it.
    pub job: JobId,
    /// The job itself, or one of its inputs.
    pub relation: String,
    /// A column of that.
    pub column: String,
    /// In the column's own unit; `None` before the first row and after the last.
    pub value: Option<i64>,
    /// The same in microseconds since 1970, unless the column is an integer.
    pub micros: Option<i64>,
    /// `active`, `idle` or `ended`.
    pub status: &'static str,
    /// The slowest input that is not idle, and its split.
    pub held_by: Option<(String, String)>,
    /// Rows set aside since the job's shards started.
    pub late_rows: u64,
}

/// The watermarks of all running jobs.
pub fn watermark_rows(catalog: &Catalog, shards: &[ShardRow]) -> Vec<WatermarkRow> {
    let mut merged = BTreeMap::new();
    for (job, status) in shards.iter().flat_map(|shard| {
        shard.parts.iter().flat_map(|part| &part.watermarks).map(|status| (shard.job, status))
    }) {
        let (time, holder, late_rows) = merged
            .entry((job, status.label.relation, status.label.column))
            .or_insert((ENDED, None, 0));
        if status.time < *time || status.time == *time && holder.is_none() {
            (*time, *holder) = (status.time, status.holder.as_ref());
        }
        *late_rows += status.late_rows;
    }
    let mut rows = Vec::new();
    for ((job, relation, column), (time, holder, late_rows)) in merged {
        let Some((relation, column)) = catalog
            .relations
            .get(&relation)
            .and_then(|relation| Some((relation, relation.columns.get(column)?)))
        else {
            continue;
        };
        let value = Some(time).filter(|time| ![UNKNOWN, ENDED].contains(time));
        let unit = match column.ty.data_type {
            DataType::Timestamp(..) => Some(1),
            DataType::Date32 => Some(DAY_MICROS),
            _ => None,
        };
        let status = match holder {
            _ if time == ENDED => "ended",
            Some(_) => "active",
            None => "idle",
        };
        let held_by = holder.and_then(|holder| {
            Some((catalog.relations.get(&holder.relation)?.name.clone(), holder.split.to_string()))
        });
        let micros = value.zip(unit).and_then(|(value, unit)| value.checked_mul(unit));
        rows.push(WatermarkRow {
            job,
            relation: relation.name.clone(),
            column: column.name.clone(),
            value,
            micros,
            status,
            held_by,
            late_rows,
        });
    }
    rows
}

impl WatermarkRow {
    /// How far it is behind the wall clock.
    pub fn lag_seconds(&self) -> Option<f64> {
        self.micros.map(|micros| (clock::unix_micros() as f64 - micros as f64) / 1e6)
    }
}

pub(super) fn table(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for row in watermark_rows(&catalog, &ctx.system.shards()) {
            // A watermark is a value of a column upstream.
            let is_visible = catalog.may_see_failure(&ctx.user, row.job.into());
            let row = if is_visible {
                row
            } else {
                WatermarkRow { value: None, micros: None, held_by: None, ..row }
            };
            let (held_by, split) = row.held_by.clone().unzip();
            rows.push(WatermarksRow {
                job: row.job.0 as i32,
                name: catalog
                    .relations
                    .get(&row.job.into())
                    .map(|relation| &relation.name)
                    .map(Into::into),
                relation: row.relation.clone(),
                column_name: row.column.clone(),
                watermark: TimestampValue(row.micros),
                value: row.value,
                lag_seconds: row.lag_seconds(),
                status: row.status.into(),
                held_by,
                held_by_split: split,
                late_rows: row.late_rows,
            });
        }
    })
}
