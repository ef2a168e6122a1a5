//! CREATE OR REPLACE, table rewrites and RECOVER: a relation and its dependents are rebuilt, then swapped in at commit.

use super::DdlRun;
use crate::outcome::StatementOutcome;
use crate::prepared::BindEnvironment;
use crate::session::{Session, SessionStatement};
use crate::write::constraints;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_serving::CancelToken;
use eddyline_sql::statement::{BoundStatement, CreateRelation, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;

/// Rebuilds relations of the session's database from their definitions.
pub(crate) async fn rebuild(session: &mut Session, relations: Vec<ObjectId>, cancel: &CancelToken) -> Result<StatementOutcome> {
    let step = DdlStep::Replace(Box::new(ReplaceRelations { relations, successor: ReplacementDefinition::Same }));
    super::run(session, &DdlStatement::new("RECOVER", vec![step]), &[], cancel).await
}

impl DdlRun<'_> {
    pub(super) async fn replace(&mut self, replace: &ReplaceRelations) -> Result<()> {
        // An earlier step may have dropped some.
        let catalog = self.session.catalog();
        let all: Vec<&Arc<Relation>> = replace.relations.iter().filter_map(|id| catalog.relations.get(id)).collect();
        let mut pairs = Vec::new();
        for old in &all {
            let mut create = match (&replace.successor, pairs.is_empty()) {
                (ReplacementDefinition::Table(create, _), true) => CreateRelation::clone(create),
                (ReplacementDefinition::View(parsed), true) => {
                    let binder = BindEnvironment::in_catalog(self.session, self.after(replace, &pairs));
                    created(&binder, &SessionStatement::of(parsed.as_ref().clone()))?
                }
                (successor, _) => self
                    .follower(replace, &pairs, old)
                    .and_then(|new| kept(successor, old, new))
                    .map_err(|e| if pairs.is_empty() { e } else { cannot_rebuild_dependent(old, &e) })?,
            };
            let new = &mut create.relation;
            (new.schema_name, new.name, new.owner) = (old.schema_name.clone(), old.name.clone(), old.owner.clone());
            new.subscription.iter_mut().zip(&old.subscription).for_each(|(new, old)| new.cursors = old.cursors.clone());
            new.index.iter_mut().zip(&old.index).for_each(|(new, old)| new.details.constraint = old.details.constraint);
            let id = self.build(&create).await?;
            if let (ReplacementDefinition::Table(_, load), true) = (&replace.successor, pairs.is_empty()) {
                constraints::check_deferred(self.session, Some(old.id), self.cancel).await?;
                self.load(id, load).await?;
                self.session.transaction.forget(old.id);
                self.new_table = id;
            }
            pairs.push((old.id, id));
        }
        self.session.view.push(CatalogChange::Supersede { pairs: pairs.clone() })?;
        for (_, new) in pairs.into_iter().filter(|_| matches!(replace.successor, ReplacementDefinition::Table(..))) {
            self.validate_unique(&self.relation(new)?).await?;
        }
        Ok(())
    }

    /// Rebinds a dependent's definition against the replacements.
    fn follower(&self, replace: &ReplaceRelations, pairs: &[(ObjectId, ObjectId)], old: &Relation) -> Result<CreateRelation> {
        let statement = self.session.parse(&old.definition)?.into_iter().next().ok_or_else(|| Error::internal("an empty definition"))?;
        let mut catalog = self.after(replace, pairs);
        // A rewrite of a table changes no definition, so a dependent goes on reading what it reads now, whatever its owner's privileges are.
        // pg_dump relies on that: it adds primary keys before it grants.
        if matches!(replace.successor, ReplacementDefinition::Table(..)) && has_distinct_input_names(old, &self.session.catalog()) {
            catalog.roles.values_mut().for_each(|role| role.is_ordinary = false);
        }
        created(&BindEnvironment::for_relation(self.session, catalog, old), &statement)
    }

    /// The catalog with the successors so far, and without any of the old relations.
    fn after(&self, replace: &ReplaceRelations, pairs: &[(ObjectId, ObjectId)]) -> Catalog {
        let (mut catalog, stored) =
            (eddyline_sql::catalog_without(&self.session.catalog(), &replace.relations), self.session.view.stored());
        for (old, new) in pairs.iter().filter_map(|(old, new)| Some((*old, stored.relations.get(new)?))) {
            let schema_name = split_schema(&new.schema_name).1.to_owned();
            // It inherits them at the commit.
            if let Some(privileges) = catalog.grants.remove(&PrivilegeObject::Relation(old)) {
                catalog.grants.insert(PrivilegeObject::Relation(new.id), privileges);
            }
            catalog.relations.insert(new.id, Arc::new(Relation { schema_name, ..Relation::clone(new) }));
            catalog.jobs.extend(stored.jobs.get(&new.id.into()).map(|job| (job.id, job.clone())));
        }
        catalog
    }
}

/// Whether each name in a definition can mean only one of its dependencies.
fn has_distinct_input_names(relation: &Relation, catalog: &Catalog) -> bool {
    let mut names = std::collections::BTreeSet::new();
    let mut inputs = relation.depends_on.iter().filter_map(|id| catalog.relations.get(id));
    inputs.all(|input| names.insert(input.function.as_ref().map_or(&input.name, |function| &function.name)))
}

fn created(binder: &BindEnvironment<'_>, statement: &SessionStatement) -> Result<CreateRelation> {
    let unexpected = || Error::internal("a definition does not create a relation");
    match binder.bind(statement)?.as_ref() {
        BoundStatement::CreateRelation(create) if !create.exists => Ok(create.as_ref().clone()),
        BoundStatement::Ddl(ddl) => match ddl.steps.as_slice() {
            [DdlStep::Lock(table), DdlStep::CreateIndex(index)] => {
                eddyline_sql::plan_index(index, binder.catalog().relations.get(table).ok_or_else(unexpected)?)
            }
            _ => Err(unexpected()),
        },
        _ => Err(unexpected()),
    }
}

/// A rewrite of a table must not change a view, as its `*` would after ADD COLUMN.
fn kept(successor: &ReplacementDefinition, old: &Relation, new: CreateRelation) -> Result<CreateRelation> {
    let names = |view: &Relation| view.columns.iter().filter(|c| !c.hidden).map(|c| c.name.clone()).collect::<Vec<_>>();
    let is_view = matches!(old.kind, RelationKind::View | RelationKind::MaterializedView);
    if is_view && matches!(successor, ReplacementDefinition::Table(..)) && names(old) != names(&new.relation) {
        return Err(Error::unsupported("its query would have other columns"));
    }
    Ok(new)
}

fn cannot_rebuild_dependent(reader: &Relation, error: &Error) -> Error {
    if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE {
        let (kind, name) = (reader.kind.name(), &reader.name);
        let message = format!("{kind} {name} reads the relation, and cannot be rebuilt as its owner {}: {}", reader.owner, error.message());
        return Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("Grant the privilege to that owner, or drop the dependent.");
    }
    let message =
        format!("{} {} reads the relation, and is incompatible with its replacement: {}", reader.kind.name(), reader.name, error.message());
    Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint("Drop it first, or keep the columns that it reads.")
}
