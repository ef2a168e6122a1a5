//! The DDL with which CDC tables and sinks follow the schemas of their inputs.

use crate::steps;
use eddyline_connect::cdc::TableMigration;
use eddyline_env::spawn;
use eddyline_protocol::Relation;
use eddyline_protocol::database::split_schema;
use eddyline_serving::CancelToken;
use eddyline_session::frontend::Frontend;
use eddyline_session::internal;
use eddyline_session::outcome::Notice;
use eddyline_session::prepared::BindEnvironment;
use eddyline_session::run::run_text;
use eddyline_session::session::Session;
use eddyline_sql::statement::{
    BoundStatement, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use futures::TryStreamExt;
use std::sync::Arc;

fn concurrent() -> Error {
    Error::user(SqlState::SERIALIZATION_FAILURE, "the relation is being altered")
}

/// Alters a relation in a task of its own, because the change may restart the job that asks for
/// it. One runs per relation.
async fn alter_detached<F>(
    frontend: &Frontend,
    id: ObjectId,
    alter: impl FnOnce(Session) -> F,
) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let relation = frontend.catalog().relations.get(&id).cloned().ok_or_else(concurrent)?;
    let session = internal::internal_session(frontend, split_schema(&relation.schema_name).0)?;
    if !frontend.altering().lock().insert(id) {
        return Err(concurrent());
    }
    let frontend = frontend.clone();
    let altering = alter(session);
    let task = spawn::task("automatic schema change", async move {
        let result = altering.await;
        frontend.altering().lock().remove(&id);
        result
    });
    task.await.map_err(|e| Error::internal(format!("a schema change ended: {e}")))?
}

/// Applies a migration, unless the table has changed since it was planned.
pub(crate) async fn migrate_cdc_table(
    frontend: &Frontend,
    table: Arc<Relation>,
    migration: TableMigration,
) -> Result<()> {
    alter_detached(frontend, table.id, |mut session| async move {
        migrate(&mut session, &table, &migration, &CancelToken::default()).await.map(drop)
    })
    .await
}

/// Replaces a sink by one that has the new columns of its relation.
pub async fn add_sink_columns(frontend: &Frontend, sink: ObjectId) -> Result<()> {
    alter_detached(frontend, sink, |mut session| async move {
        let Some(mut entry) = session.catalog().sink_with_new_columns(sink) else {
            return Ok(());
        };
        if let Some(spec) = entry.spec_mut().filter(|spec| spec.has_snapshots()) {
            spec.options
                .insert(eddyline_connect::REPEATED_COLUMNS.into(), spec.columns.len().to_string());
            spec.options.entry(eddyline_connect::FIRST_SINK.into()).or_insert(sink.to_string());
        }
        let replace = ReplaceRelations {
            relations: vec![sink],
            successor: ReplacementDefinition::Rebound(Box::new(entry)),
        };
        let statement = DdlStatement {
            resends_upserts: true,
            ..DdlStatement::new("ALTER SINK", vec![DdlStep::Replace(Box::new(replace))])
        };
        steps::run(&mut session, &statement, &[], &CancelToken::default()).await.map(drop)
    })
    .await
}

/// Converts the rows of the copy if the new types have their values, and a new key is unique in
/// them. Otherwise a rewritten table gets its rows from the source.
pub(crate) async fn migrate(
    session: &mut Session,
    table: &Relation,
    migration: &TableMigration,
    cancel: &CancelToken,
) -> Result<Vec<Notice>> {
    if !migration.shown_types.is_empty() {
        let now = session
            .catalog()
            .relations
            .get(&table.id)
            .filter(|now| now.has_columns(&table.columns))
            .cloned()
            .ok_or_else(concurrent)?;
        let mut relation = Box::new(Relation::clone(&now));
        migration
            .shown_types
            .iter()
            .for_each(|(at, shown)| relation.columns[*at].ty.scalar_type.clone_from(shown));
        let change = eddyline_protocol::catalog::CatalogChange::AlterTable {
            relation,
            graph: None,
            from: now.columns.clone(),
        };
        return Ok(Box::pin(steps::run(
            session,
            &DdlStatement::new("ALTER TABLE", vec![DdlStep::Change(change)]),
            &[],
            cancel,
        ))
        .await?
        .notices);
    }
    let mut conversion = migration.conversion.as_ref().filter(|_| !session.transaction.is_open());
    if let Some(obstacle) = conversion.and_then(|planned| planned.obstacle.as_ref()) {
        let has_obstacle = async {
            Box::pin(run_text(session, obstacle, cancel))
                .await?
                .rows
                .try_any(|rows| async move { rows.num_rows() > 0 })
                .await
        };
        match has_obstacle.await {
            Ok(false) => {}
            Err(error) if !["22", "42", "0A"].contains(&&error.sqlstate().0[..2]) => {
                return Err(error);
            }
            Ok(true) | Err(_) => conversion = None,
        }
    }
    let bound =
        bind(session, conversion.map_or(&migration.statement, |conversion| &conversion.statement));
    if session
        .catalog()
        .relations
        .get(&table.id)
        .is_none_or(|now| now.name != table.name || !now.has_columns(&table.columns))
    {
        return Err(concurrent());
    }
    let bound = bound?;
    let BoundStatement::Ddl(statement) = bound.as_ref() else { return Ok(Vec::new()) };
    let statement = DdlStatement { resends_upserts: true, ..DdlStatement::clone(statement) };
    Ok(Box::pin(steps::run(session, &statement, &[], cancel)).await?.notices)
}

pub(crate) fn bind(session: &Session, text: &str) -> Result<Arc<BoundStatement>> {
    let statement =
        session.parse(text)?.pop().ok_or_else(|| Error::internal("an empty statement"))?;
    BindEnvironment::of(session).bind(&statement)
}
