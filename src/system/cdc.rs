//! `eddy_catalog.cdc_sources` and `eddy_catalog.cdc_tables`: the progress of change data capture.

use super::SystemTableContext;
use super::eddy_rows::{CdcSourcesRow, CdcTablesRow};
use super::state::SourceRow;
use super::table::LazyTable;
use datafusion::catalog::TableProvider;
use eddyline_env::clock;
use eddyline_protocol::cdc::{
    CdcLogStatus, CdcTablePhase, CdcTableStatus, LOG_SPLIT, SNAPSHOT_REQUEST, table_split,
};
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::{Catalog, JobStatus, Relation};
use eddyline_types::ObjectId;
use std::sync::Arc;

/// A reader that has reported nothing for longer is held up, and its lag grows.
const REPORT_SECONDS: f64 = 3.0;

const DEGRADED: &str = "the table could not hold some values; see eddy_catalog.errors. Change the \
                        column's type, or correct them at the source and run ALTER TABLE ... \
                        RESNAPSHOT.";

/// The status of a CDC source.
#[derive(Clone, Debug, Default)]
pub struct CdcSourceRow {
    /// `starting`, `streaming`, `paused`, `retrying`, `lost` or `quarantined`.
    pub status: &'static str,
    /// The position in the upstream log.
    pub position: Option<String>,
    pub log: CdcLogStatus,
    /// Why it makes no progress.
    pub error: Option<String>,
}

fn quarantine(catalog: &Catalog, relation: ObjectId) -> Option<String> {
    match &catalog.jobs.get(&relation.into())?.status {
        JobStatus::Quarantined { reason } => Some(reason.clone()),
        JobStatus::Creating | JobStatus::Running => None,
    }
}

fn option<'a>(relation: &'a Relation, name: &str) -> Option<&'a str> {
    relation.spec()?.options.get(name).map(String::as_str)
}

/// What the reader of a source reports.
pub fn cdc_source_row(catalog: &Catalog, splits: &[SourceRow], source: &Relation) -> CdcSourceRow {
    let split = splits.iter().find(|split| split.source == source.id && split.split == LOG_SPLIT);
    let mut log: CdcLogStatus =
        split.and_then(|split| serde_json::from_str(split.end.as_ref()?).ok()).unwrap_or_default();
    if log.measured_ms > 0 {
        log.lag_seconds += (clock::unix_millis().saturating_sub(log.measured_ms) as f64 / 1e3
            - REPORT_SECONDS)
            .max(0.0);
    }
    let position = split.map(|split| split.offset.clone()).filter(|position| !position.is_empty());
    let (quarantined, outage) =
        (quarantine(catalog, source.id), split.and_then(|split| split.outage.clone()));
    let states = [
        (quarantined.is_some(), "quarantined"),
        (log.is_lost, "lost"),
        (outage.is_some(), "retrying"),
        (super::eddy::is_paused(source), "paused"),
        (position.is_none(), "starting"),
    ];
    let status =
        states.into_iter().find(|(holds, _)| *holds).map_or("streaming", |(_, status)| status);
    CdcSourceRow { status, position, log, error: quarantined.or(outage) }
}

/// What it reports of a table. A table that it has not taken up, or whose RESNAPSHOT it has not
/// seen, waits for its snapshot.
pub fn table_status(catalog: &Catalog, splits: &[SourceRow], table: &Relation) -> CdcTableStatus {
    let name = table_split(table.id);
    let reported = splits
        .iter()
        .find(|split| split.split == name)
        .and_then(|split| serde_json::from_str::<CdcTableStatus>(&split.offset).ok());
    let status = reported.unwrap_or_default();
    let source = table
        .cdc_source()
        .and_then(|id| catalog.relations.get(&id))
        .map(|source| cdc_source_row(catalog, splits, source));
    let lost = source
        .filter(|source| source.status == "lost" && status.phase != CdcTablePhase::Snapshot)
        .and_then(|source| source.error);
    match (quarantine(catalog, table.id), lost) {
        (Some(reason), _) => {
            CdcTableStatus { phase: CdcTablePhase::Stale, message: Some(reason), ..status }
        }
        _ if status.request != option(table, SNAPSHOT_REQUEST).unwrap_or_default() => {
            CdcTableStatus { source_table: status.source_table, ..CdcTableStatus::default() }
        }
        (None, Some(reason)) => {
            CdcTableStatus { phase: CdcTablePhase::Stale, message: Some(reason), ..status }
        }
        (None, None) => status,
    }
}

pub(super) fn sources(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, splits) = (ctx.view.catalog(), ctx.system.sources());
        for source in catalog.relations.values().filter(|relation| relation.is_cdc()) {
            let row = cdc_source_row(&catalog, &splits, source);
            rows.push(CdcSourcesRow {
                id: source.id.0 as i32,
                name: source.name.clone(),
                status: row.status.into(),
                position: row.position,
                lag_bytes: row.log.lag_bytes,
                lag_seconds: (row.log.measured_ms > 0).then_some(row.log.lag_seconds),
                retained_bytes: row.log.retained_bytes,
                slot: option(source, "slot.name").map(Into::into),
                publication: option(source, "publication.name").map(Into::into),
                last_error: ctx
                    .failure(&catalog, source.id, row.error.or(row.log.import_error).as_deref())
                    .map(Into::into),
            });
        }
    })
}

pub(super) fn tables(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, splits) = (ctx.view.catalog(), ctx.system.sources());
        for (table, source) in catalog
            .relations
            .values()
            .filter_map(|table| Some((table, catalog.relations.get(&table.cdc_source()?)?)))
        {
            let mut status = table_status(&catalog, &splits, table);
            let phase = match status.phase {
                CdcTablePhase::Snapshot => "snapshot",
                CdcTablePhase::Streaming
                    if catalog.faults.get(&table.id) == Some(&RelationFault::Degraded) =>
                {
                    status.message = Some(DEGRADED.to_owned());
                    "degraded"
                }
                CdcTablePhase::Streaming => "streaming",
                CdcTablePhase::Stale => "stale",
            };
            rows.push(CdcTablesRow {
                id: table.id.0 as i32,
                schema: table.schema_name.clone(),
                name: table.name.clone(),
                source: source.name.clone(),
                source_table: Some(status.source_table).filter(|name| !name.is_empty()),
                status: phase.into(),
                snapshot_rows: status.snapshot_rows,
                estimated_rows: status.estimated_rows,
                message: ctx.failure(&catalog, table.id, status.message.as_deref()).map(Into::into),
            });
        }
    })
}
