//! The objects that files define, found by a dry run of their statements.

use eddyline_ledger::MemoryKind;
use eddyline_planner::deploy::{
    ApplyRequest, DefinedName, DefinitionReader, FileStatement, ObjectDefinition, StatementRole,
    StoredOrder, check_variables, likely_order,
};
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_serving::CancelToken;
use eddyline_session::outcome::Notice;
use eddyline_session::run::run_text;
use eddyline_session::session::Session;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The settings that a file may change.
const SETTINGS: [&str; 5] = [
    "search_path",
    "timezone",
    "streaming_parallelism",
    "backfill_rate_limit",
    "streaming_rate_limit",
];

/// A statement with the settings of its place in its file.
pub(super) struct ScopedStatement {
    pub statement: FileStatement,
    pub settings: Arc<BTreeMap<String, String>>,
}

impl ScopedStatement {
    pub fn located(&self, error: Error) -> Error {
        error.context(&self.statement.origin).without_position()
    }

    /// Whether it creates a schema or a role that does not exist.
    pub fn is_missing(&self, catalog: &Catalog) -> bool {
        match &self.statement.role {
            StatementRole::Prerequisite { kind: "role", name } => {
                name != ROOT && !catalog.roles.contains_key(name)
            }
            StatementRole::Prerequisite { name, .. } => !has_schema(catalog, name),
            _ => false,
        }
    }

    fn search_path(&self, session: &mut Session) -> Vec<String> {
        session.variables.restore(self.settings.clone());
        let catalog = session.catalog();
        session.variables.search_path(session.user(), |schema| has_schema(&catalog, schema))
    }

    /// Runs it, or changes nothing.
    async fn try_run(&self, session: &mut Session, cancel: &CancelToken) -> Result<()> {
        session.variables.restore(self.settings.clone());
        let kept = session.view.len();
        run_text(session, &self.statement.text, cancel).await.map(drop).map_err(|error| {
            session.view.truncate(kept);
            let is_missing_object = matches!(error.sqlstate().0, "42P01" | "42704");
            self.located(
                check_variables(&self.statement.text)
                    .err()
                    .filter(|_| !is_missing_object)
                    .unwrap_or(error),
            )
        })
    }
}

fn has_schema(catalog: &Catalog, name: &str) -> bool {
    name == eddyline_protocol::catalog::DEFAULT_SCHEMA
        || catalog.schemas.iter().any(|schema| schema == name)
}

/// The statements of all files, roles first.
pub(super) async fn read_files(
    session: &mut Session,
    request: &ApplyRequest,
    cancel: &CancelToken,
) -> Result<Vec<ScopedStatement>> {
    session.variables.set("background_ddl", "off")?;
    let initial = session.variables.all().clone();
    let mut all = Vec::new();
    for file in request.files.keys() {
        let mut room = session.account.charge(MemoryKind::Parser);
        for statement in eddyline_env::spawn::heavy(true, || {
            eddyline_planner::deploy::file_statements(request, file, |bytes| room.resize(bytes))
        })? {
            let scoped = ScopedStatement { statement, settings: session.variables.all().clone() };
            if scoped.statement.role != StatementRole::Setting {
                all.push(scoped);
                continue;
            }
            let bound = eddyline_session::prepared::BindEnvironment::of(session)
                .bind(&session.parse(&scoped.statement.text)?[0]);
            match bound.map_err(|error| scoped.located(error))?.as_ref() {
                eddyline_sql::BoundStatement::SetVariable { name, .. }
                    if SETTINGS.contains(&name.to_lowercase().as_str()) => {}
                _ => {
                    return Err(scoped.located(Error::unsupported(format!(
                        "a file can set only {}",
                        SETTINGS.join(", ")
                    ))));
                }
            }
            check_variables(&scoped.statement.text).map_err(|error| scoped.located(error))?;
            scoped.try_run(session, cancel).await?;
        }
        session.variables.restore(initial.clone());
    }
    all.sort_by_key(|scoped| {
        !matches!(scoped.statement.role, StatementRole::Prerequisite { kind: "role", .. })
    });
    Ok(all)
}

/// An object as the files define it.
pub(super) struct DesiredObject<'a> {
    pub definition: ObjectDefinition,
    /// The statement that creates it.
    pub origin: &'a ScopedStatement,
}

impl DesiredObject<'_> {
    /// The object of the same kind and name that the session sees. Only its owner may compare it,
    /// since that tells of credentials.
    pub fn existing(&self, session: &Session) -> Result<Option<ObjectDefinition>> {
        let catalog = session.catalog();
        let reader = DefinitionReader { catalog: &catalog, database: session.database() };
        let found = match &self.definition.relation {
            None => global_object(session, &self.origin.statement.role)?,
            Some(wanted) => match catalog
                .find_any(&wanted.schema_name, &wanted.name)
                .filter(|found| found.kind() == wanted.kind())
            {
                Some(found) => Some((
                    reader.compared(found, &self.definition)?,
                    PrivilegeObject::Relation(found.id),
                )),
                None => None,
            },
        };
        match found {
            Some((found, id)) if !catalog.owns(session.user(), &id) => Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                format!("must be owner of {} {}", found.kind, found.name),
            )),
            found => Ok(found.map(|(found, _)| found)),
        }
    }
}

/// The secret or connection that a statement names.
fn global_object(
    session: &Session,
    role: &StatementRole,
) -> Result<Option<(ObjectDefinition, PrivilegeObject)>> {
    let catalog = session.catalog();
    Ok(match role {
        StatementRole::Definition(DefinedName::Secret(name))
            if catalog.secrets.contains_key(name) =>
        {
            let options = BTreeMap::from([(
                String::new(),
                eddyline_protocol::catalog::secret_reference(name),
            )]);
            let revealed = session.with_secrets(&eddyline_protocol::ConnectorSpec {
                options,
                ..Default::default()
            })?;
            Some((
                ObjectDefinition::secret(name, revealed.options.into_values().collect()),
                PrivilegeObject::Secret(name.clone()),
            ))
        }
        StatementRole::Definition(DefinedName::Connection(name)) => {
            catalog.connections.get(name).map(|found| {
                (
                    ObjectDefinition::connection(name, &found.options),
                    PrivilegeObject::Connection(name.clone()),
                )
            })
        }
        _ => None,
    })
}

/// All that the files define.
pub(super) struct DesiredObjects<'a> {
    /// Each after those that it needs.
    pub objects: Vec<DesiredObject<'a>>,
    /// Relations that they read and do not define.
    pub external: BTreeSet<ObjectId>,
    /// Each with its table.
    pub owned_sequences: Vec<(Arc<Relation>, Arc<Relation>)>,
    pub notices: Vec<Notice>,
}

impl<'a> DesiredObjects<'a> {
    pub async fn of(
        session: &mut Session,
        statements: &'a [ScopedStatement],
        prunes: bool,
        cancel: &CancelToken,
    ) -> Result<Self> {
        let stored = session.catalog();
        let _dry_run = session.view.dry_run()?;
        for scoped in statements {
            if scoped.is_missing(&session.catalog()) {
                scoped.try_run(session, cancel).await?;
            }
        }
        hide_existing(session, statements)?;
        let origins = define_all(session, statements, cancel).await?;
        let catalog = session.catalog();
        let reader = DefinitionReader { catalog: &catalog, database: session.database() };
        let with_table = |sequence: &Arc<Relation>| {
            Some((sequence.clone(), catalog.relations.get(&sequence.owning_table()?)?.clone()))
        };
        let owned_sequences = origins
            .keys()
            .filter_map(|id| catalog.relations.get(id))
            .filter_map(with_table)
            .collect();
        let mut desired = DesiredObjects {
            owned_sequences,
            objects: Vec::new(),
            external: BTreeSet::new(),
            notices: Vec::new(),
        };
        for origin in statements {
            desired.objects.extend(
                global_object(session, &origin.statement.role)?
                    .map(|(definition, _)| DesiredObject { definition, origin }),
            );
            let ignored = session.parse(&origin.statement.text)?[0].parsed().ignored_options();
            desired.notices.extend(ignored.into_iter().map(|message| {
                Notice::warning("01000", format!("{}: {message}", origin.statement.origin))
            }));
        }
        desired.objects.sort_by_key(|object| object.definition.kind != "secret");
        let tables = origins.keys().filter_map(|id| catalog.relations.get(id));
        let pairs =
            tables.filter_map(|new| Some((new, stored.find_any(&new.schema_name, &new.name)?)));
        let pairs = pairs.filter(|(new, old)| [new.kind(), old.kind()] == [RelationKind::Table; 2]);
        let order = StoredOrder::new(&catalog, pairs, prunes);
        for relation in reader.relations() {
            if let Some(origin) = origins.get(&relation.id) {
                desired.notices.extend(order.is_reordered(&relation).then(|| {
                    Notice::notice(format!(
                        "table {} keeps the order of its columns, so statements must name them",
                        relation.qualified_name()
                    ))
                }));
                let definition =
                    order.definition(reader, &relation).map_err(|error| origin.located(error))?;
                let inputs = relation
                    .depends_on
                    .iter()
                    .chain(relation.rules.foreign_keys.iter().map(|key| &key.parent));
                desired.external.extend(inputs.filter(|id| !origins.contains_key(id)));
                desired.objects.push(DesiredObject { definition, origin });
            }
        }
        Ok(desired)
    }
}

/// Frees the names that the statements define, for the rest of the dry run.
fn hide_existing(session: &mut Session, statements: &[ScopedStatement]) -> Result<()> {
    let mut names = Vec::new();
    let mut relations = Vec::new();
    let mut defined = BTreeMap::new();
    for scoped in statements {
        let StatementRole::Definition(name) = &scoped.statement.role else { continue };
        let path = scoped.search_path(session);
        // With OR REPLACE or IF NOT EXISTS, the order of the files would decide.
        if let DefinedName::Relation(parts) = name
            && let Some(first) = defined.insert(
                (parts.iter().nth_back(1).or(path.first()).cloned(), parts.last()),
                &scoped.statement.origin,
            )
        {
            return Err(scoped.located(Error::user(
                SqlState::DUPLICATE_TABLE,
                format!("\"{}\" is also defined at {first}", parts.join(".")),
            )));
        }
        relations.extend(name.existing(&session.catalog(), &path));
        names.push(name);
    }
    let hidden = StagingOwner {
        node: session.frontend.node(),
        transaction: 0,
        secrets: BTreeMap::new(),
        replaces: None,
    };
    session.view.edit_simulated(|catalog| {
        catalog.staged.extend(relations.into_iter().map(|id| (id, hidden.clone())));
        catalog.secrets.retain(|name, _| !names.contains(&&DefinedName::Secret(name.clone())));
        catalog
            .connections
            .retain(|name, _| !names.contains(&&DefinedName::Connection(name.clone())));
    });
    Ok(())
}

/// Runs definitions in an order in which they succeed. Returns the statement of each new relation.
async fn define_all<'a>(
    session: &mut Session,
    statements: &'a [ScopedStatement],
    cancel: &CancelToken,
) -> Result<BTreeMap<ObjectId, &'a ScopedStatement>> {
    let before = session.catalog();
    let mut origins = BTreeMap::new();
    let mut open: Vec<_> = statements
        .iter()
        .filter(|scoped| {
            matches!(
                scoped.statement.role,
                StatementRole::Definition(_) | StatementRole::Amendment(_)
            )
        })
        .collect();
    while !open.is_empty() {
        let mut failed = Vec::new();
        for scoped in open.iter().copied() {
            cancel.check()?;
            if let StatementRole::Amendment(parts) = &scoped.statement.role {
                let name = parts
                    .iter()
                    .map(|part| eddyline_session::run::copy::quoted(part))
                    .collect::<Vec<_>>()
                    .join(".");
                if session
                    .catalog()
                    .named(&name, &scoped.search_path(session))
                    .is_none_or(|found| before.relations.contains_key(&found.id))
                {
                    failed.push((
                        scoped,
                        scoped.located(Error::user(
                            SqlState::UNDEFINED_TABLE,
                            format!("the files alter {name} and do not define it"),
                        )),
                    ));
                    continue;
                }
            }
            failed.extend(scoped.try_run(session, cancel).await.err().map(|error| (scoped, error)));
            let catalog = session.catalog();
            let is_new =
                |id: &&ObjectId| !before.relations.contains_key(id) && !origins.contains_key(*id);
            let new = Vec::from_iter(catalog.relations.keys().rev().take_while(is_new));
            origins.extend(new.into_iter().map(|id| (*id, scoped)));
        }
        if failed.len() == open.len() {
            return Err(root_cause(&failed));
        }
        let again = Vec::from_iter(failed.iter().map(|(scoped, _)| &scoped.statement));
        open = likely_order(&again).into_iter().map(|at| failed[at].0).collect();
    }
    Ok(origins)
}

/// The first error that does not just name what another failed statement defines.
fn root_cause(failed: &[(&ScopedStatement, Error)]) -> Error {
    let is_consequence = |error: &Error| {
        let is_named = |(other, _): &(&ScopedStatement, Error)| match &other.statement.role {
            StatementRole::Definition(
                DefinedName::Relation(parts) | DefinedName::Function(parts),
            ) => error
                .message()
                .split(['"', '.', ' ', '('])
                .skip_while(|word| !word.ends_with(':'))
                .any(|word| parts.last().is_some_and(|name| name == word)),
            _ => false,
        };
        matches!(error.sqlstate().0, "42P01" | "42704" | "42883") && failed.iter().any(is_named)
    };
    failed.iter().find(|(_, error)| !is_consequence(error)).unwrap_or(&failed[0]).1.clone()
}
