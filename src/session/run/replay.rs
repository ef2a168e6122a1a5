//! REPLAY ERRORS: decodes rejected payloads again and atomically inserts those that succeed.

use super::copy::{insert, quoted};
use super::{query, run_text};
use crate::connectors::AuthorizedConnector;
use crate::defaults::column_defaults;
use crate::outcome::{CommandTag, Notice, StatementOutcome};
use crate::session::Session;
use crate::write::commit;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use eddyline_connect::UndecodedRecord;
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::rejections::{RejectionChange, Rejections, ReplayedRecords};
use eddyline_serving::CancelToken;
use eddyline_sql::statement::apply::literal;
use eddyline_sql::statement::{ReplaySpec, SelectQuery};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Epoch, Error, Result};
use futures::TryStreamExt;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Keys that one query looks up.
const LOOKUP_ROWS: usize = 200;

/// The error records of one message.
struct RejectedMessage {
    hash: u64,
    epochs: Vec<Epoch>,
    /// Its file was rewritten since, and may have another header.
    is_outdated: bool,
}

fn rejected_messages(
    rows: &RecordBatch,
) -> impl Iterator<Item = (UndecodedRecord, RejectedMessage)> {
    let texts = rows.column(0).as_binary::<i32>().iter().zip(rows.column(1).as_string::<i32>());
    let others = rows.column(2).as_list::<i32>().iter().zip(rows.column(3).as_boolean());
    texts.zip(others).filter_map(|((payload, position), (epochs, is_outdated))| {
        let record =
            UndecodedRecord { payload: payload?.to_vec(), position: position.map(str::to_owned) };
        let epochs = epochs?
            .as_primitive::<Int64Type>()
            .values()
            .iter()
            .map(|at| Epoch(*at as u64))
            .collect();
        let hash = xxhash_rust::xxh3::xxh3_64(
            &[position.unwrap_or_default().as_bytes(), payload?].concat(),
        );
        Some((record, RejectedMessage { hash, epochs, is_outdated: is_outdated == Some(true) }))
    })
}

/// Whether a table has the key of one of some rows.
async fn has_any_key(
    session: &mut Session,
    table: &Relation,
    into: &str,
    rows: &RecordBatch,
    cancel: &CancelToken,
) -> Result<bool> {
    let names = Vec::from_iter(table.key.iter().map(|at| &table.columns[*at].name));
    let columns = names.iter().map(|name| rows.column_by_name(name));
    let Some(columns) = columns.collect::<Option<Vec<_>>>() else { return Ok(true) };
    let key = Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ");
    for start in (0..rows.num_rows()).step_by(LOOKUP_ROWS) {
        let values = |row: usize| {
            let texts = columns.iter().map(|of| literal(&TextColumn::new(of.as_ref()).text(row)));
            format!("({})", Vec::from_iter(texts).join(", "))
        };
        let keys = Vec::from_iter((start..rows.num_rows().min(start + LOOKUP_ROWS)).map(values));
        let text = format!("SELECT FROM {into} WHERE ({key}) IN ({}) LIMIT 1", keys.join(", "));
        let found = Box::pin(run_text(session, &text, cancel)).await?;
        if found.rows.try_any(|rows| async move { rows.num_rows() > 0 }).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Why replayed rows may not give what they would have given in their turn.
async fn doubt(
    session: &mut Session,
    table: &Relation,
    into: &str,
    rows: &RecordBatch,
    cancel: &CancelToken,
) -> Result<Option<String>> {
    let spec = table.spec();
    let mut options = spec.iter().flat_map(|spec| spec.options.keys());
    let known = [
        (table.time.watermark.is_some(), "those below the watermark are late"),
        (options.any(|name| name.starts_with("include.")), "their INCLUDE columns are NULL"),
        (
            spec.is_some_and(|spec| !matches!(spec.format.as_str(), "" | "plain")),
            "later messages may have changed or deleted them",
        ),
    ];
    if let Some((_, doubt)) = known.into_iter().find(|(holds, _)| *holds) {
        return Ok(Some(doubt.to_owned()));
    }
    if let Some(reader) = session.catalog().arrival_dependent(table.id) {
        return Ok(Some(format!("\"{}\" has gone on without them", reader.name)));
    }
    let has_key =
        table.has_primary_key() && has_any_key(session, table, into, rows, cancel).await?;
    Ok(has_key.then(|| "some have the keys of rows that may be newer".to_owned()))
}

fn doubt_warning(doubt: &str) -> Notice {
    let message =
        format!("the rows are replayed, but {doubt}; they count as rejected until DISMISS ERRORS");
    Notice::warning("01000", message)
}

/// The change that keeps messages from being replayed again. `is_all`: no other is left.
/// `is_complete`: they no longer count as rejected.
fn settlement<'a>(
    spec: &ReplaySpec,
    known: &Rejections,
    messages: impl Iterator<Item = &'a RejectedMessage> + Clone,
    is_all: bool,
    is_complete: bool,
) -> CatalogChange {
    let epochs = messages.clone().flat_map(|message| &message.epochs);
    let count = epochs
        .clone()
        .filter(|at| {
            is_complete && known.epochs.as_ref().is_some_and(|counted| counted.contains(at))
        })
        .count();
    let mut replayed = ReplayedRecords {
        revision: known.replayed.revision + 1,
        ..ReplayedRecords::clone(&known.replayed)
    };
    let newest = epochs.max().copied().unwrap_or_default();
    // A later record may have been replayed before.
    if is_all && replayed.others.is_empty() {
        replayed.until = replayed.until.max(newest);
    } else {
        replayed.others.extend(messages.map(|message| message.hash));
    }
    let (table, replayed) = (spec.from.id, Arc::new(replayed));
    CatalogChange::Rejections(RejectionChange::Replay { table, count: count as u64, replayed })
}

pub(crate) async fn replay(
    session: &mut Session,
    errors: &SelectQuery,
    replay: &ReplaySpec,
    into: &str,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    session.check_writable("REPLAY ERRORS")?;
    let AuthorizedConnector { spec, redactor, .. } = session
        .frontend
        .authorizer(&session.view.stored())
        .connector(&replay.from, &replay.connector)?;
    if replay.is_own {
        // Records are counted when they are committed.
        commit::flush(session, cancel).await?;
    }
    let catalog = session.catalog();
    let known = session.view.stored().rejections.get(&replay.from.id).cloned();
    let known = known.filter(|_| replay.is_own).unwrap_or_default();
    let is_new = |(_, message): &(UndecodedRecord, RejectedMessage)| {
        message.epochs.iter().any(|at| *at > known.replayed.until)
            && !known.replayed.others.contains(&message.hash)
    };
    let mut found = query::select(session, errors, &[], cancel).await?;
    let (mut records, mut messages, mut outdated) = (Vec::new(), Vec::new(), 0);
    while let Some(batch) = found.rows.try_next().await? {
        for (record, message) in rejected_messages(&batch).filter(is_new) {
            if message.is_outdated {
                outdated += 1;
                continue;
            }
            records.push(record);
            messages.push(message);
        }
    }
    drop(found);
    let schema = catalog.named(into, &[]).map_or(DEFAULT_SCHEMA, |table| &table.schema_name);
    let defaults = column_defaults(&catalog, schema, &spec.columns);
    let access = &session.frontend.limits().access;
    let decoded =
        cancel.race(eddyline_connect::replay_records(&spec, &defaults, &records, access)).await;
    let (rows, refused) = redactor.result(decoded)?;
    let mut notices = skipped_notices(&refused, records.len(), outdated);
    if known.count > 0 && records.is_empty() && outdated == 0 && !replay.is_filtered {
        notices.push(Notice::notice(format!(
            "{} rejected records were not kept, or were replayed before; DISMISS ERRORS accepts that",
            known.count
        )));
    }
    let count = rows.num_rows() as u64;
    if count > 0 {
        let doubt = match replay.is_own {
            true => doubt(session, &replay.from, into, &rows, cancel).await?,
            false => None,
        };
        notices.extend(doubt.as_deref().map(doubt_warning));
        let refused = BTreeSet::from_iter(refused.iter().map(|(at, _)| *at));
        let done = messages.iter().enumerate().filter(|(at, _)| !refused.contains(at));
        let is_all = refused.is_empty() && outdated == 0 && !replay.is_filtered;
        let change =
            settlement(replay, &known, done.map(|(_, done)| done), is_all, doubt.is_none());
        let change = (replay.is_own && !catalog.is_upgrading()).then_some(change);
        write(session, into, rows, change, cancel).await?;
    }
    Ok(StatementOutcome::done(CommandTag::Affected("REPLAY", count)).with_notices(notices))
}

fn skipped_notices(refused: &[(usize, Error)], all: usize, outdated: usize) -> Vec<Notice> {
    let undecoded = refused.first().map(|(_, first)| {
        format!("{} of {all} messages still cannot be decoded; first error: {first}", refused.len())
    });
    let outdated = (outdated > 0).then(|| {
        format!("{outdated} records are not replayed, because their files were rewritten and may have other headers")
    });
    undecoded.into_iter().chain(outdated).map(Notice::notice).collect()
}

/// Inserts rows, in one transaction with a change of the catalog.
async fn write(
    session: &mut Session,
    into: &str,
    rows: RecordBatch,
    change: Option<CatalogChange>,
    cancel: &CancelToken,
) -> Result<()> {
    let columns = Vec::from_iter(rows.schema().fields().iter().map(|field| field.name().clone()));
    let is_own = session.begin_autocommit();
    let written = insert(session, into, &columns, rows, cancel).await;
    let written = written.and_then(|_| change.map_or(Ok(()), |change| session.view.push(change)));
    commit::end_autocommit(session, is_own, written, cancel).await.map(drop)
}
