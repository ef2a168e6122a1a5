//! CREATE and DROP. They take effect at once, inside a transaction block too.

use crate::coordinator::Coordinator;
use crate::outcome::{Notice, Outcome, Tag};
use crate::run::copy::quoted;
use crate::run::{capture, dml, jobs, once};
use crate::session::Session;
use eddyline_connect::Redactor;
use eddyline_env::{clock, spawn};
use eddyline_protocol::catalog::{CatalogChange, Secret};
use eddyline_protocol::plan::Head;
use eddyline_protocol::rights::Object;
use eddyline_protocol::{ConnectorSpec, FragmentGraph, Relation, RelationKind};
use eddyline_serving::Cancel;
use eddyline_sql::statement::{CreateRelation, DropRelations};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn noun(kind: RelationKind) -> &'static str {
    match kind {
        RelationKind::Source => "SOURCE",
        RelationKind::Table => "TABLE",
        RelationKind::View => "VIEW",
        RelationKind::MaterializedView => "MATERIALIZED VIEW",
        RelationKind::Sink => "SINK",
        RelationKind::Sequence => "SEQUENCE",
        RelationKind::Function => "FUNCTION",
        RelationKind::Index => "INDEX",
        RelationKind::Subscription => "SUBSCRIPTION",
        RelationKind::Type => "TYPE",
    }
}

/// CREATE of any relation.
pub(crate) async fn create(session: &mut Session, create: &CreateRelation, cancel: &Cancel) -> Result<Outcome> {
    let is_in_background = create.relation.kind == RelationKind::MaterializedView && session.variables.is_on("background_ddl");
    if is_in_background && !create.exists {
        session.check_writable("CREATE MATERIALIZED VIEW")?;
        return jobs::in_background(session, create, cancel).await;
    }
    let named = capture::with_generated_names(&session.frontend.catalog(), create)?;
    let (outcome, relation) = (create_and_wait(session, named.as_ref().unwrap_or(create), cancel).await?, &create.relation);
    if create.exists || !relation.is_capture() && relation.captured_from().is_none() {
        return Ok(outcome);
    }
    let created = session.frontend.catalog().find(&relation.schema_name, &relation.name).map(|relation| relation.id);
    Ok(outcome.with_notices(capture::wait_briefly(session, created.as_slice(), cancel).await))
}

/// Returns when the relation can be read: a view has taken in what was there.
pub(crate) async fn create_and_wait(session: &mut Session, create: &CreateRelation, cancel: &Cancel) -> Result<Outcome> {
    let relation = &Relation { created_ms: clock::unix_millis(), ..create.relation.clone() };
    let tag = format!("CREATE {}", noun(relation.kind));
    session.check_writable(&tag)?;
    let mut notices: Vec<Notice> = create.notices.iter().map(Notice::notice).collect();
    let skipped = || Notice { sqlstate: "42P07", ..Notice::notice(format!("relation \"{}\" already exists, skipping", relation.name)) };
    if create.exists {
        notices.push(skipped());
        return Ok(Outcome::done(Tag::Plain(tag)).with_notices(notices));
    }
    if let Some(spec) = &relation.spec {
        check_connector(session, relation.kind, spec, true, cancel).await?;
    }
    if relation.captured_from().is_some() {
        notices.extend(capture::attach(session, relation, true, cancel).await?);
    }
    let shards = session.variables.shards()?;
    let coordinator = session.frontend.coordinator().clone();
    let token = eddyline_env::random::next_u64();
    let mut unwanted = Unwanted { coordinator: coordinator.clone(), token, is_over: false };
    let creating = create_on_nodes(&*coordinator, token, create, relation, shards, cancel);
    tokio::pin!(creating);
    let mut created = cancel.race(&mut creating).await;
    if let Err(e) = &created
        && cancel.reason().is_some()
    {
        // It may have been done at the same moment; else nothing of it is left when the client gets its answer.
        let _ = coordinator.cancel_create(token).await;
        created = match clock::timeout(CANCEL_TIMEOUT, creating).await {
            Some(Ok(id)) => Ok(id),
            Some(Err(_)) | None => Err(e.clone()),
        };
    }
    unwanted.is_over = true;
    match created {
        // Nothing comes that would close the epoch in which constants enter the view.
        Ok(_) if create.graph.as_ref().is_some_and(|g| g.is_constant()) => {
            if dml::flush(session, cancel).await.is_err() {
                notices.push(Notice::notice("the view gets its rows with the next checkpoint"));
            }
        }
        Ok(id) if create.graph.as_ref().is_some_and(reads_generator) => jobs::first_rows(session, id).await,
        Ok(_) => {}
        Err(e) if create.if_not_exists && e.sqlstate() == SqlState::DUPLICATE_TABLE => notices.push(skipped()),
        Err(e) => return Err(e),
    }
    Ok(Outcome::done(Tag::Plain(tag)).with_notices(notices))
}

/// A generator gives rows at once, and who tries one looks at the view right away.
fn reads_generator(graph: &FragmentGraph) -> bool {
    graph.fragments.iter().any(|f| matches!(&f.head, Head::Source { spec, .. } if eddyline_connect::gives_rows_at_once(spec)))
}

/// Creates; again if a node went away meanwhile that was to run a part of it. Nothing is left of the attempt before.
pub(crate) async fn create_on_nodes(
    coordinator: &dyn Coordinator,
    token: u64,
    create: &CreateRelation,
    relation: &Relation,
    shards: u32,
    cancel: &Cancel,
) -> Result<ObjectId> {
    let mut attempts = 1;
    loop {
        let created = coordinator.create(token, relation.clone(), create.graph.clone(), create.sequences.clone(), shards).await;
        let is_away = created.as_ref().is_err_and(|e| e.sqlstate() == SqlState::CANNOT_CONNECT_NOW);
        if !is_away || attempts == CREATE_ATTEMPTS || cancel.reason().is_some() || !coordinator.catch_up().await {
            return created;
        }
        attempts += 1;
    }
}

/// So many nodes may go away one after the other during one CREATE.
const CREATE_ATTEMPTS: usize = 5;
/// How long a cancelled CREATE may take to leave.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Ends a CREATE whose client went away.
struct Unwanted {
    coordinator: Arc<dyn Coordinator>,
    token: u64,
    is_over: bool,
}

impl Drop for Unwanted {
    fn drop(&mut self) {
        if !self.is_over {
            let (coordinator, token) = (self.coordinator.clone(), self.token);
            spawn::task("cancel of a CREATE", async move { coordinator.cancel_create(token).await });
        }
    }
}

/// DROP of relations.
pub(crate) async fn drop_relations(session: &mut Session, drop: &DropRelations, cancel: &Cancel) -> Result<Outcome> {
    let tag = format!("DROP {}", noun(drop.kind));
    session.check_writable(&tag)?;
    let mut notices: Vec<Notice> = drop.notices.iter().map(Notice::notice).collect();
    if !drop.relations.is_empty() {
        notices.extend(drop_with_captures(session, drop.relations.clone(), drop.cascade, cancel).await?);
        drop.relations.iter().for_each(|table| session.transaction.forget(*table));
        once::forget_dropped(&session.frontend);
    }
    Ok(Outcome::done(Tag::Plain(tag)).with_notices(notices))
}

/// Drops relations, and what they need in the databases that they capture. Returns warnings about that.
pub(crate) async fn drop_with_captures(session: &Session, relations: Vec<ObjectId>, cascade: bool, cancel: &Cancel) -> Result<Vec<Notice>> {
    let before = session.frontend.catalog();
    cancel.race(session.frontend.coordinator().drop_relations(relations, cascade)).await?;
    Ok(capture::release(session, &before).await)
}

/// Whether a connector can be used so: its options are good and, if it `reaches` out, what it connects to is there.
async fn check_connector(session: &Session, kind: RelationKind, spec: &ConnectorSpec, reaches: bool, cancel: &Cancel) -> Result<()> {
    let revealed = session.frontend.with_secrets(spec)?;
    let is_sink = kind == RelationKind::Sink;
    let check = async {
        if is_sink { eddyline_connect::validate_sink(&revealed) } else { eddyline_connect::validate(&revealed) }?;
        if !reaches {
            return Ok(());
        }
        let is_superuser = session.frontend.catalog().is_superuser(session.user());
        if !is_superuser {
            eddyline_connect::access::check_own_key(&revealed)?;
        }
        session.frontend.limits().access.check(&revealed, is_superuser)?;
        if is_sink { eddyline_connect::reach_sink(&revealed).await } else { eddyline_connect::reach(&revealed).await }
    };
    Redactor::new(spec, &revealed).result(cancel.race(check).await)
}

/// Names and types of the columns that a connector's schema has.
async fn schema_columns(session: &Session, spec: &ConnectorSpec, cancel: &Cancel) -> Result<Vec<(String, String)>> {
    let revealed = session.frontend.with_secrets(spec)?;
    Redactor::new(spec, &revealed).result(cancel.race(eddyline_connect::registered_columns(&revealed)).await)
}

/// A CREATE statement with the columns of its schema.
pub(crate) async fn with_columns(session: &Session, spec: &ConnectorSpec, before: &str, after: &str, cancel: &Cancel) -> Result<String> {
    let columns = schema_columns(session, spec, cancel).await?;
    let columns: Vec<String> = columns.iter().map(|(name, data_type)| format!("{} {data_type}", quoted(name))).collect();
    Ok(format!("{before}{}{after}", columns.join(", ")))
}

/// REFRESH SCHEMA: adds a column for each field of the newest schema that none reads.
pub(crate) async fn refresh_schema(session: &mut Session, relation: &Relation, cancel: &Cancel) -> Result<Outcome> {
    let tag = if relation.kind == RelationKind::Source { "ALTER SOURCE" } else { "ALTER TABLE" };
    session.check_writable(tag)?;
    let fields = schema_columns(session, &relation.spec.clone().unwrap_or_default(), cancel).await?;
    let is_field = |column: &str| fields.iter().any(|(name, _)| name == column);
    // A column reads the field of its exact name, else one in another case.
    let is_read =
        |field: &str| relation.columns.iter().any(|c| c.name == field || !is_field(&c.name) && c.name.eq_ignore_ascii_case(field));
    let new = fields.iter().filter(|(name, _)| !is_read(name));
    let new: Vec<String> = new.map(|(name, data_type)| format!("ADD COLUMN {} {data_type}", quoted(name))).collect();
    let alter = format!("{tag} {}.{} {}", quoted(&relation.schema_name), quoted(&relation.name), new.join(", "));
    super::in_steps(session, &Vec::from_iter((!new.is_empty()).then_some(alter)), None, tag, cancel).await
}

/// Secrets, connections, other options for a connector. `lenient`: what is there already, or is not, is no error.
pub(crate) async fn change_catalog(
    session: &mut Session,
    change: &CatalogChange,
    tag: &str,
    lenient: bool,
    cancel: &Cancel,
) -> Result<Outcome> {
    session.check_writable(tag)?;
    if let CatalogChange::Configure { relation, options, .. } = change {
        let found = session.frontend.catalog().relations.get(relation).cloned();
        let found = found.ok_or_else(|| Error::user(SqlState::UNDEFINED_TABLE, "the relation was dropped meanwhile"))?;
        let old = found.spec.clone().unwrap_or_default();
        if let Some(name) = eddyline_connect::fixed_option(&old, options) {
            let message = format!("option \"{name}\" of {} \"{}\" cannot be changed", found.kind.name(), found.name);
            return Err(Error::unsupported(message).with_hint("It says what is read or written: create another one."));
        }
        let reaches = eddyline_connect::needs_reach(&old.options, options);
        check_connector(session, found.kind, &ConnectorSpec { options: options.clone(), ..old }, reaches, cancel).await?;
    }
    let done = Outcome::done(Tag::Plain(tag.to_owned()));
    let changed = cancel.race(session.frontend.coordinator().change_catalog(change.clone())).await;
    if let CatalogChange::SetSequence { relation, .. } = change {
        session.frontend.blocks().forget(*relation);
    }
    match changed {
        Err(e) if lenient && matches!(e.sqlstate().0, "42710" | "42704") => {
            Ok(done.with_notices([Notice { sqlstate: e.sqlstate().0, ..Notice::notice(format!("{}, skipping", e.message())) }]))
        }
        other => other.map(|()| done),
    }
}

/// CREATE SECRET, ALTER SECRET.
pub(crate) async fn set_secret(
    session: &mut Session,
    name: &str,
    value: &str,
    replace: bool,
    if_not_exists: bool,
    cancel: &Cancel,
) -> Result<Outcome> {
    let secret = Secret { sealed: session.frontend.vault().seal(value)?, owner: session.user().to_owned() };
    let tag = if replace { "ALTER SECRET" } else { "CREATE SECRET" };
    change_catalog(session, &CatalogChange::SetSecret(name.to_owned(), secret, replace), tag, if_not_exists, cancel).await
}

/// CREATE SCHEMA.
pub(crate) async fn create_schema(session: &mut Session, name: &str, if_not_exists: bool) -> Result<Outcome> {
    session.check_writable("CREATE SCHEMA")?;
    let exists = session.frontend.catalog().schemas.iter().any(|s| s == name) || name == eddyline_protocol::catalog::DEFAULT_SCHEMA;
    match (exists, if_not_exists) {
        (true, true) => {
            let notice = Notice { sqlstate: "42P06", ..Notice::notice(format!("schema \"{name}\" already exists, skipping")) };
            Ok(Outcome::done(Tag::Plain("CREATE SCHEMA".into())).with_notices([notice]))
        }
        (true, false) => Err(Error::user(SqlState::DUPLICATE_SCHEMA, format!("schema \"{name}\" already exists"))),
        (false, _) => {
            let coordinator = session.frontend.coordinator();
            coordinator.change_catalog(CatalogChange::CreateSchema(name.to_owned())).await?;
            // Until then it is root's, and so is that of somebody whom the catalog does not know.
            if session.frontend.catalog().roles.contains_key(session.user()) {
                let owner = session.user().to_owned();
                coordinator.change_catalog(CatalogChange::SetOwner { object: Object::Schema(name.to_owned()), owner }).await?;
            }
            Ok(Outcome::done(Tag::Plain("CREATE SCHEMA".into())))
        }
    }
}

/// DROP SCHEMA, with what is in it.
pub(crate) async fn drop_schema(session: &mut Session, name: &str, relations: &[ObjectId], cancel: &Cancel) -> Result<Outcome> {
    session.check_writable("DROP SCHEMA")?;
    let coordinator = session.frontend.coordinator().clone();
    let mut notices = Vec::new();
    if !relations.is_empty() {
        notices = drop_with_captures(session, relations.to_vec(), true, cancel).await?;
        once::forget_dropped(&session.frontend);
    }
    coordinator.change_catalog(CatalogChange::DropSchema(name.to_owned())).await?;
    Ok(Outcome::done(Tag::Plain("DROP SCHEMA".into())).with_notices(notices))
}
