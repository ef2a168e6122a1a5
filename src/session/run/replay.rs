//! REPLAY ERRORS: decodes rejected payloads again and atomically inserts those that succeed.

use super::copy::insert;
use super::query;
use crate::connectors::AuthorizedConnector;
use crate::defaults::column_defaults;
use crate::outcome::{CommandTag, Notice, StatementOutcome};
use crate::session::Session;
use crate::write::commit;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use eddyline_connect::UndecodedRecord;
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::rejections::{RejectionChange, Rejections, ReplayedRecords};
use eddyline_serving::CancelToken;
use eddyline_sql::statement::{ReplaySpec, SelectQuery};
use eddyline_types::{Epoch, Result};
use futures::TryStreamExt;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The error records of one message.
struct RejectedMessage {
    hash: u64,
    epochs: Vec<Epoch>,
}

fn rejected_messages(
    rows: &RecordBatch,
) -> impl Iterator<Item = (UndecodedRecord, RejectedMessage)> {
    let texts = rows.column(0).as_binary::<i32>().iter().zip(rows.column(1).as_string::<i32>());
    texts.zip(rows.column(2).as_list::<i32>().iter()).filter_map(|((payload, position), epochs)| {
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
        Some((record, RejectedMessage { hash, epochs }))
    })
}

/// The change that keeps messages from being replayed again. `is_all`: no other is left.
fn settlement<'a>(
    spec: &ReplaySpec,
    known: &Rejections,
    messages: impl Iterator<Item = &'a RejectedMessage> + Clone,
    is_all: bool,
) -> CatalogChange {
    let epochs = messages.clone().flat_map(|message| &message.epochs);
    let count = epochs
        .clone()
        .filter(|at| known.epochs.as_ref().is_some_and(|counted| counted.contains(at)))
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
    let known = session
        .view
        .stored()
        .rejections
        .get(&replay.from.id)
        .filter(|_| replay.is_own)
        .cloned()
        .unwrap_or_default();
    let is_new = |(_, message): &(UndecodedRecord, RejectedMessage)| {
        message.epochs.iter().any(|at| *at > known.replayed.until)
            && !known.replayed.others.contains(&message.hash)
    };
    let mut found = query::select(session, errors, &[], cancel).await?;
    let (mut records, mut messages) = (Vec::new(), Vec::new());
    while let Some(batch) = found.rows.try_next().await? {
        for (record, message) in rejected_messages(&batch).filter(is_new) {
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
    let notice = refused.first().map(|(_, first)| {
        let (left, all) = (refused.len(), records.len());
        Notice::notice(format!(
            "{left} of {all} messages still cannot be decoded; first error: {first}"
        ))
    });
    let count = rows.num_rows() as u64;
    if count > 0 {
        let refused = BTreeSet::from_iter(refused.iter().map(|(at, _)| *at));
        let done = messages
            .iter()
            .enumerate()
            .filter(|(at, _)| !refused.contains(at))
            .map(|(_, message)| message);
        let change = settlement(replay, &known, done, refused.is_empty() && !replay.is_filtered);
        let columns =
            Vec::from_iter(rows.schema().fields().iter().map(|field| field.name().clone()));
        let is_own = session.begin_autocommit();
        let mut written = insert(session, into, &columns, rows, cancel).await.map(drop);
        if replay.is_own && !catalog.is_upgrading() {
            written = written.and_then(|()| session.view.push(change));
        }
        commit::end_autocommit(session, is_own, written, cancel).await?;
    }
    Ok(StatementOutcome::done(CommandTag::Affected("REPLAY", count)).with_notices(notice))
}
