//! CREATE OR REPLACE of a view that is there: the new one and all that reads it are built beside the old ones, and take their places at once.

use crate::outcome::{Outcome, Tag};
use crate::prepared::Binder;
use crate::run::ddl;
use crate::session::{Session, Statement};
use crate::temporary;
use eddyline_env::{clock, spawn};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::Cancel;
use eddyline_sql::statement::{Bound, CreateRelation, Replace};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// Old ones stay for so long, for statements that have found them by their name and not yet read them.
const GRACE: Duration = Duration::from_secs(3);

/// See the module's documentation.
pub(crate) async fn replace(session: &mut Session, replace: &Replace, cancel: &Cancel) -> Result<Outcome> {
    let tag = format!("CREATE {}", ddl::noun(replace.kind));
    session.check_writable(&tag)?;
    let coordinator = session.frontend.coordinator().clone();
    // Whatever happens, what is in such a schema goes: at the latest when the node starts again.
    let schema = temporary::schema_name(session.frontend.node());
    coordinator.change_catalog(CatalogChange::CreateSchema(schema.clone())).await?;
    let mut outcome = Outcome::done(Tag::Plain(tag));
    let done = async {
        let mut pairs = vec![];
        for old in &replace.relations {
            let built = build(session, replace, *old, &pairs, &schema, cancel).await?;
            outcome.notices.extend(built.1);
            pairs.push((*old, built.0));
        }
        cancel.check()?;
        coordinator.change_catalog(CatalogChange::Swap { pairs }).await
    }
    .await;
    let pause = if done.is_ok() { GRACE } else { Duration::ZERO };
    let dropped = spawn::task("drop of replaced relations", async move {
        clock::sleep(pause).await;
        if let Err(error) = temporary::drop_schema(coordinator.as_ref(), &schema).await {
            tracing::warn!(%error, schema, "replaced relations stay until the next start");
        }
    });
    if done.is_err() {
        // Nothing is left when the client hears of it.
        let _ = dropped.await;
    }
    done.map(|()| outcome)
}

/// Makes the successor of one relation; `pairs`: those that are made already.
async fn build(
    session: &mut Session,
    replace: &Replace,
    old: ObjectId,
    pairs: &[(ObjectId, ObjectId)],
    schema: &str,
    cancel: &Cancel,
) -> Result<(ObjectId, Vec<crate::outcome::Notice>)> {
    let catalog = session.frontend.catalog();
    let known = catalog.relations.get(&old).ok_or_else(|| Error::user(SqlState::UNDEFINED_TABLE, "a relation was dropped meanwhile"))?;
    let staged = staged(&catalog, replace, pairs);
    let (text, binder) = match (&replace.statement, pairs) {
        (Some(statement), []) => (statement, Binder::in_catalog(session, staged)),
        _ => (&known.definition, Binder::for_relation(session, staged, known)),
    };
    let bind = || {
        let statement = session.parse(text)?.into_iter().next().ok_or_else(|| Error::internal("an empty definition"))?;
        bind(&binder, &statement)
    };
    let mut create = bind().map_err(|e| if pairs.is_empty() { e } else { cannot_follow(known, &e) })?;
    let name = format!("{old} {}", known.name);
    create.relation = Relation { schema_name: schema.to_owned(), name: name.clone(), owner: known.owner.clone(), ..create.relation };
    if let (Some(new), Some(old)) = (&mut create.relation.subscription, &known.subscription) {
        new.cursors = old.cursors.clone();
    }
    let created = ddl::create_and_wait(session, &create, cancel).await?;
    let id = session.frontend.catalog().find_any(schema, &name).map(|r| r.id);
    Ok((id.ok_or_else(|| Error::internal("what was created is not there"))?, created.notices))
}

fn bind(binder: &Binder<'_>, statement: &Statement) -> Result<CreateRelation> {
    match binder.bind(statement)?.as_ref() {
        Bound::CreateRelation(create) if !create.exists => Ok(create.as_ref().clone()),
        _ => Err(Error::internal("a definition does not create a relation")),
    }
}

/// What exists when all is done: the new ones in the places of the old ones.
fn staged(catalog: &Catalog, replace: &Replace, pairs: &[(ObjectId, ObjectId)]) -> Catalog {
    let mut staged = eddyline_sql::without(catalog, &replace.relations);
    for (old, new) in pairs {
        if let (Some(old), Some(relation)) = (catalog.relations.get(old), staged.relations.get_mut(new)) {
            let relation = Arc::make_mut(relation);
            (relation.schema_name, relation.name) = (old.schema_name.clone(), old.name.clone());
        }
    }
    staged
}

/// What reads the view does not fit to the new one.
fn cannot_follow(reader: &Relation, error: &Error) -> Error {
    let message = format!("{} {} reads the view, and does not fit to the new one: {}", reader.kind.name(), reader.name, error.message());
    Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint("Drop it first, or keep the columns that it reads.")
}
