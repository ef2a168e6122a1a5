//! Batched primary key lookups that bypass SQL planning.

use crate::read_consistency::Access;
use crate::session::Session;
use crate::write::pin::{pin, stale_warnings};
use arrow::array::{Array, ArrayRef, RecordBatch};
use eddyline_protocol::Relation;
use eddyline_serving::CancelToken;
use eddyline_serving::reader::RelationReader;
use eddyline_types::{Epoch, Error, Result, SqlState};

/// The result of a batched lookup.
pub struct KeyLookupRows {
    /// For each row, the index of its key in the request, ascending.
    pub places: Vec<usize>,
    /// The columns that were asked for.
    pub rows: RecordBatch,
    /// The epoch that was read.
    pub epoch: Option<Epoch>,
    /// A warning if the relation is quarantined.
    pub notices: Vec<crate::Notice>,
}

/// Whether a relation is stored and has a key of visible columns.
pub fn has_lookup(relation: &Relation) -> bool {
    relation.table.is_some()
        && !relation.key.is_empty()
        && relation.key.iter().all(|c| !relation.columns[*c].hidden)
}

fn check_readable(session: &Session, relation: &Relation) -> Result<()> {
    if session.catalog().may_select(session.user(), relation) {
        return Ok(());
    }
    let message = format!("permission denied for {} {}", relation.kind().name(), relation.name);
    Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message))
}

/// At which epoch the session would read a relation; `None`: it keeps no rows.
pub(crate) async fn epoch_of(
    session: &mut Session,
    relation: &Relation,
    cancel: &CancelToken,
) -> Result<Option<Epoch>> {
    session.synchronize(Access::Read, cancel).await?;
    check_readable(session, relation)?;
    if relation.table.is_none() {
        return Ok(None);
    }
    let epoch = pin(session, &[relation.id], cancel).await?.epoch(relation.id)?;
    session.publish(Access::Read).await;
    Ok(Some(epoch))
}

/// `key` has one array per column of `relation.key`; NULL matches nothing. Returns `None` if the
/// storage key differs.
pub(crate) async fn lookup(
    session: &mut Session,
    relation: &Relation,
    key: &[ArrayRef],
    columns: &[usize],
    cancel: &CancelToken,
) -> Result<Option<KeyLookupRows>> {
    session.synchronize(Access::Read, cancel).await?;
    check_readable(session, relation)?;
    let point = pin(session, &[relation.id], cancel).await?;
    session.publish(Access::Read).await;
    let reader = RelationReader::new(&point, relation.id)?;
    let stored = reader.desc().key_columns();
    let in_order = stored
        .iter()
        .map(|c| relation.key.iter().position(|k| k == c).and_then(|at| key.get(at)).cloned());
    let in_order: Option<Vec<ArrayRef>> = in_order.collect();
    let Some(in_order) =
        in_order.filter(|all| all.len() == relation.key.len() && !reader.is_weighted())
    else {
        return Ok(None);
    };
    let count = key.first().map_or(0, |k| k.len());
    let keys = reader.desc().key_codec()?.encode(&in_order, count)?;
    let (places, rows) = cancel.race(reader.get(&keys, columns)).await?;
    let is_asked = |place: &usize| key.iter().all(|column| !column.is_null(*place));
    let (epoch, notices) = (Some(reader.epoch()), stale_warnings(&point, &[relation.id]));
    if places.iter().all(is_asked) {
        return Ok(Some(KeyLookupRows { places, rows, epoch, notices }));
    }
    let kept: arrow::array::BooleanArray =
        places.iter().map(|place| Some(is_asked(place))).collect();
    let rows = arrow::compute::filter_record_batch(&rows, &kept)?;
    Ok(Some(KeyLookupRows {
        places: places.into_iter().filter(is_asked).collect(),
        rows,
        epoch,
        notices,
    }))
}
