//! `eddy_catalog.usage` and `eddy_catalog.history`.

use super::SystemTableContext;
use super::eddy_rows::{HistoryRow, UsageRow};
use super::row::SystemRow;
use super::table::LazyTable;
use crate::health::MinuteSummary;
use arrow::array::{
    ArrayRef, Float64Array, Int32Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use datafusion::catalog::TableProvider;
use eddyline_protocol::Relation;
use eddyline_types::Result;
use futures::StreamExt;
use std::sync::Arc;

fn rounded(rate: f64) -> f64 {
    (rate * 1e3).round() / 1e3
}

pub(super) fn usage(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let Some(monitor) = ctx.system.monitor() else { return };
        for relation in ctx.view.catalog().relations.values().filter(|relation| relation.has_job())
        {
            let usage = monitor.usage(relation.id);
            let bottleneck = usage.bottleneck.as_ref();
            rows.push(UsageRow {
                id: relation.id.0 as i32,
                schema: relation.schema_name.clone(),
                name: relation.name.clone(),
                rows_in_per_second: rounded(usage.rows_in),
                rows_out_per_second: rounded(usage.rows_out),
                busy: rounded(usage.busy),
                backpressure: rounded(usage.backpressure),
                bottleneck: bottleneck.map(|(name, ..)| name.to_string()),
                bottleneck_fragment: bottleneck.map(|(_, fragment, _)| fragment.0 as i32),
                bottleneck_busy: bottleneck.map(|(.., share)| rounded(*share)),
                state_bytes: usage.state_bytes,
                storage_bytes: usage.storage_bytes,
            });
        }
    })
}

/// It can have a million rows, so it is streamed, and built by column.
pub(super) fn history(ctx: SystemTableContext) -> Result<Arc<dyn TableProvider>> {
    let open = move || {
        let (system, relations) =
            (ctx.system.clone(), Vec::from_iter(ctx.view.catalog().relations.values().cloned()));
        let batches = relations.into_iter().filter_map(move |relation| {
            Some(history_of(&relation, &system.monitor()?.minutes(relation.id)))
        });
        futures::stream::iter(batches).boxed()
    };
    super::stream_table::stream_provider(HistoryRow::schema(), Box::new(open))
}

fn history_of(relation: &Relation, minutes: &[(u32, MinuteSummary)]) -> Result<RecordBatch> {
    let summaries = || minutes.iter().map(|(_, summary)| summary);
    let counts = |of: fn(&MinuteSummary) -> u64| {
        Arc::new(Int64Array::from_iter_values(summaries().map(|summary| of(summary) as i64)))
    };
    let rates = |of: fn(&MinuteSummary) -> f32| {
        Arc::new(Float64Array::from_iter_values(
            summaries().map(|summary| rounded(of(summary).into())),
        ))
    };
    let times = TimestampMicrosecondArray::from_iter_values(
        minutes.iter().map(|(minute, _)| i64::from(*minute) * 60_000_000),
    );
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int32Array::from_value(relation.id.0 as i32, minutes.len())),
        Arc::new(StringArray::from_iter_values(summaries().map(|_| &relation.name))),
        Arc::new(times.with_timezone("UTC")),
        Arc::new(StringArray::from_iter_values(summaries().map(|summary| summary.status.name()))),
        counts(|summary| summary.lag_ms),
        rates(|summary| summary.rows_in),
        rates(|summary| summary.rows_out),
        rates(|summary| summary.busy),
        counts(|summary| summary.state_bytes),
        counts(|summary| summary.storage_bytes),
    ];
    Ok(RecordBatch::try_new(HistoryRow::schema(), columns)?)
}
