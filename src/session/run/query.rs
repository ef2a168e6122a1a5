//! SELECT: pins a read point, and goes to the point read or to the query engine.

use super::{settings, vectors};
use crate::outcome::{CommandTag, StatementOutcome};
use crate::session::Session;
use crate::write::locks;
pub(crate) use crate::write::pin::{is_readable, pin, read_of, stale_warnings};
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use eddyline_env::clock;
use eddyline_serving::{CancelToken, QueryProfile, QueryRun, ReadPoint, direct};
use eddyline_sql::statement::{KeyLookup, SelectQuery};
use eddyline_types::{Epoch, ObjectId, Result};
use futures::StreamExt;

/// Runs a SELECT.
pub(crate) async fn select(
    session: &mut Session,
    select: &SelectQuery,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    profiled(session, select, parameters, cancel, None).await
}

/// EXPLAIN ANALYZE: runs a SELECT and returns its operator metrics.
pub(crate) async fn analyze(
    session: &mut Session,
    select: &SelectQuery,
    lookup: Option<&str>,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let (start, profile) = (clock::monotonic_nanos(), QueryProfile::default());
    let mut outcome = profiled(session, select, &[], cancel, Some(&profile)).await?;
    let mut rows = 0;
    while let Some(batch) = outcome.rows.next().await {
        rows += batch?.num_rows();
    }
    let mut lines: Vec<String> =
        lookup.map(str::to_owned).into_iter().chain(profile.lines()).collect();
    lines.iter_mut().for_each(|line| *line = eddyline_sql::without_marks(line));
    lines.push(format!("{rows} rows in {:.3} ms", (clock::monotonic_nanos() - start) as f64 / 1e6));
    settings::explain(&lines, false)
}

async fn profiled(
    session: &mut Session,
    select: &SelectQuery,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
    profile: Option<&QueryProfile>,
) -> Result<StatementOutcome> {
    let completed;
    let parameters = match select.embeddings.is_empty() {
        true => parameters,
        false => {
            completed =
                Box::pin(vectors::with_embeddings(session, select, parameters, cancel)).await?;
            &completed
        }
    };
    let point = if select.locking.is_empty() {
        pin(session, &select.reads, cancel).await?
    } else {
        let mut held = locks::none(session);
        let point = Box::pin(locks::selected_rows(
            session,
            &select.locking,
            &select.reads,
            parameters,
            &mut held,
            cancel,
        ))
        .await?;
        if session.transaction.is_open() {
            session.transaction.keep(held);
        }
        point
    };
    let epoch = epoch_of(&point, &select.reads);
    let warnings = stale_warnings(&point, &select.reads);
    if let Some(lookup) =
        select.lookup.as_ref().filter(|lookup| is_readable(&point, lookup.relation))
    {
        let batch = cancel.race(point_read(session, &point, lookup, parameters)).await?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let batch = RecordBatch::try_new_with_options(
            select.query.output.clone(),
            batch.columns().to_vec(),
            &options,
        )?;
        return Ok(StatementOutcome::batch(CommandTag::Rows(select.tag), batch)
            .at(epoch)
            .with_notices(warnings));
    }
    let (optimize, without_rule) = (
        session.variables.is_on("eddy_optimizer"),
        session.variables.get("eddy_disabled_rule").unwrap_or_default(),
    );
    if let Some(plan) =
        select.direct.as_ref().filter(|_| optimize && without_rule.is_empty() && profile.is_none())
        && let Some(batch) = cancel
            .race(direct::run(
                &point,
                vectors::search(session, plan),
                plan,
                parameters,
                &select.query.output,
            ))
            .await?
    {
        return Ok(StatementOutcome::batch(CommandTag::Rows(select.tag), batch)
            .at(epoch)
            .with_notices(warnings));
    }
    let keeps_order =
        without_rule.is_empty() && session.variables.get("join_collapse_limit") == Some("1");
    let without_rule = if keeps_order { "join_order" } else { without_rule };
    let run =
        QueryRun { query: &select.query, parameters, cancel, optimize, without_rule, profile };
    let rows = Box::pin(session.frontend.serving().query(&point, run)).await?;
    Ok(StatementOutcome::rows(CommandTag::Rows(select.tag), rows.schema, rows.rows)
        .at(epoch)
        .with_notices(warnings))
}

async fn point_read(
    session: &Session,
    point: &ReadPoint,
    lookup: &KeyLookup,
    parameters: &[ArrayRef],
) -> Result<RecordBatch> {
    session.frontend.serving().read_point(point, &read_of(lookup, parameters)?).await
}

/// The newest epoch among what is read.
fn epoch_of(point: &ReadPoint, reads: &[ObjectId]) -> Option<Epoch> {
    reads.iter().filter_map(|r| point.epoch(*r).ok()).max()
}
