//! Decides whether an upsert sink can be rebuilt without loss. Its successor deletes nothing, so it
//! must have the same keys.

use super::dependents::ReplacementCatalogs;
use arrow::array::RecordBatch;
use eddyline_protocol::plan::SinkMode;
use eddyline_protocol::{Catalog, ColumnDef, FragmentGraph, JobStatus, OperatorKind, Relation};
use eddyline_serving::{CancelToken, QueryRun};
use eddyline_session::prepared::BindEnvironment;
use eddyline_session::run::copy::quoted;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_session::write::pin;
use eddyline_sql::statement::{BoundStatement, SelectQuery};
use eddyline_types::{Result, sql_types};
use futures::TryStreamExt;

/// The key columns of an upsert sink.
fn upsert_key(graph: &FragmentGraph) -> Option<Vec<ColumnDef>> {
    let sink = graph
        .operators()
        .find_map(|kind| if let OperatorKind::Sink(sink) = kind { Some(sink) } else { None })?;
    sink.log.as_ref().filter(|log| log.mode == SinkMode::Upserts)?;
    sink.key.iter().map(|at| sink.spec.columns.get(*at).cloned()).collect()
}

/// A query for a digest of a sink's keys, converted to these types.
fn key_digest(
    session: &Session,
    catalog: &Catalog,
    sink: &Relation,
    key: &[ColumnDef],
) -> Option<SelectQuery> {
    let value = |column: &ColumnDef| {
        format!(
            "md5({}::{}::text)",
            quoted(&column.name),
            sql_types::sql_name(&column.ty.data_type)
        )
    };
    let values = key.iter().map(value).collect::<Vec<_>>().join(", ");
    let columns = sink
        .spec()?
        .columns
        .iter()
        .map(|column| quoted(&column.name))
        .collect::<Vec<_>>()
        .join(", ");
    let hash =
        format!("translate(left(md5(concat({values})), 18), 'abcdef', '012345')::numeric(38, 0)");
    let sql = format!("SELECT count(*), sum({hash}) FROM ({}\n) keys({columns})", sink.query()?);
    match BindEnvironment::for_relation(session, catalog.clone(), sink)
        .bind(&session.parse(&sql).ok()?.pop()?)
        .ok()?
        .as_ref()
    {
        BoundStatement::Query(select) if select.embeddings.is_empty() => {
            Some(SelectQuery::clone(select))
        }
        _ => None,
    }
}

/// The digests of the keys before and after; `None` if the target would not recognize the new keys
/// as the old ones.
fn key_digests(
    session: &Session,
    catalogs: &ReplacementCatalogs,
    sink: &Relation,
) -> Option<[SelectQuery; 2]> {
    let spec = sink.spec().filter(|_| !catalogs.before.faults.contains_key(&sink.id))?;
    // A quarantined sink has missed deletes, so its target may have more keys than its query.
    let job = catalogs
        .before
        .jobs
        .get(&sink.id.into())
        .filter(|job| !matches!(job.status, JobStatus::Quarantined { .. }))?;
    let old = upsert_key(&job.graph)?;
    let new = upsert_key(&catalogs.rebuild(session, sink).ok()?.graph?)?;
    // A database converts keys to its own types. Elsewhere their encoding identifies them.
    let converts = spec.writes_table();
    let identity = |column: &ColumnDef| {
        let is_same_text = column.ty.data_type.is_integer() && spec.encode == "json";
        (column.name.clone(), (!converts && !is_same_text).then(|| column.ty.data_type.clone()))
    };
    old.iter().map(identity).eq(new.iter().map(identity)).then_some(())?;
    // The old keys stay as they are unless the new type holds them, so that rounding shows as a
    // difference.
    let common = Vec::from_iter(old.into_iter().zip(new).map(|(old, new)| {
        if sql_types::holds(&new.ty.data_type, &old.ty.data_type) { new } else { old }
    }));
    Some([
        key_digest(session, &catalogs.before, sink, &common)?,
        key_digest(session, &catalogs.after, &catalogs.redirected(sink), &common)?,
    ])
}

/// Whether the definitions allow what [`keeps_keys`] checks in the rows.
pub(super) fn may_keep_keys(
    session: &Session,
    catalogs: &ReplacementCatalogs,
    sink: &Relation,
) -> bool {
    key_digests(session, catalogs, sink).is_some()
}

/// Whether a relation is an upsert sink that has the same keys over its replaced inputs.
pub(super) async fn keeps_keys(
    session: &Session,
    catalogs: &ReplacementCatalogs,
    sink: &Relation,
    cancel: &CancelToken,
) -> Result<bool> {
    let Some(sides) = key_digests(session, catalogs, sink) else { return Ok(false) };

    commit::flush(session, cancel).await?;
    let point = pin::latest(session, &[sides[0].reads.as_slice(), &sides[1].reads].concat())?;
    let mut digests = Vec::new();
    for side in &sides {
        let run = QueryRun {
            query: &side.query,
            parameters: &[],
            cancel,
            optimize: true,
            without_rule: "",
            profile: None,
        };
        let batches: Vec<RecordBatch> =
            session.frontend.serving().query(&point, run).await?.rows.try_collect().await?;
        digests.push(
            batches.iter().find(|batch| batch.num_rows() > 0).map(|batch| batch.columns().to_vec()),
        );
    }
    Ok(digests[0] == digests[1])
}
