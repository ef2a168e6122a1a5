//! SET SCHEMA and ALTER SCHEMA ... RENAME. Queries know their inputs by ID. The expressions of
//! columns and constraints are rewritten.

use super::current_names::bytes_of;
use super::grants::alter_tag;
use super::{functions, rename, schemas, user_types};
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA, REQUESTS_SCHEMA};
use eddyline_protocol::domain_type::DomainType;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationKind, StoredExpr};
use eddyline_sql::bind::names::idents;
use eddyline_sql::bind::options::ViewOptions;
use eddyline_sql::bind::query::refuse;
use eddyline_sql::bind::stored_names::{self, edited};
use eddyline_sql::bind::{Binder, DependencyNames, references};
use eddyline_sql::parse::parse;
use eddyline_sql::statement::{BoundStatement, DdlStatement};
use eddyline_types::identifier::quote_ident;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::ObjectName;
use std::sync::Arc;

fn check_schema(binder: &Binder<'_>, name: &str) -> Result<()> {
    refuse(&[(
        schemas::check_name(name).is_err() || name == REQUESTS_SCHEMA,
        "moving objects into or out of a system or temporary schema",
    )])?;
    let missing =
        || Error::user(SqlState::INVALID_SCHEMA_NAME, format!("schema \"{name}\" does not exist"));
    binder.schema_exists(name).then_some(()).ok_or_else(missing)
}

pub(super) fn bind_set_schema(
    binder: &Binder<'_>,
    name: &ObjectName,
    schema: &str,
    if_exists: bool,
) -> Result<BoundStatement> {
    let named = match binder.relation(name) {
        Err(e) if if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => {
            return Ok(BoundStatement::Nothing { tag: "ALTER TABLE" });
        }
        found => found?,
    };
    binder.check_relation_owner(named.id)?;
    [&named.schema_name, schema].into_iter().try_for_each(|schema| check_schema(binder, schema))?;
    let table_of =
        |relation: &Relation| relation.index().map(|index| index.table).or(relation.owning_table());
    refuse(&[(
        table_of(&named).is_some(),
        "moving an index or an owned sequence without its table",
    )])?;
    let tag = alter_tag(named.kind());
    if named.schema_name == schema {
        return Ok(BoundStatement::Nothing { tag });
    }
    let attached = binder.context.catalog.relations.values().filter(|other| {
        table_of(other) == Some(named.id) && other.schema_name == named.schema_name
    });
    let moved = std::iter::once(named.id).chain(attached.map(|relation| relation.id)).collect();
    Ok(DdlStatement::of_change(
        tag,
        relocation(binder, &named.schema_name, schema, Some(moved))?,
        false,
    )
    .into())
}

pub(super) fn bind_rename_schema(
    binder: &Binder<'_>,
    old: &str,
    new: &str,
) -> Result<BoundStatement> {
    check_schema(binder, old)?;
    binder.check_owner(&PrivilegeObject::Schema(old.to_owned()))?;
    schemas::check_name(new)?;
    refuse(&[
        (old == DEFAULT_SCHEMA, "renaming the schema public"),
        (new == REQUESTS_SCHEMA, "this schema name"),
    ])?;
    if binder.schema_exists(new) {
        return Err(Error::user(
            SqlState::DUPLICATE_SCHEMA,
            format!("schema \"{new}\" already exists"),
        ));
    }
    Ok(DdlStatement::of_change("ALTER SCHEMA", relocation(binder, old, new, None)?, false).into())
}

fn relocation(
    binder: &Binder<'_>,
    old: &str,
    new: &str,
    moved: Option<Vec<ObjectId>>,
) -> Result<CatalogChange> {
    let before = binder.context.catalog;
    let is_moved = |relation: &Relation| {
        relation.schema_name == old && moved.as_ref().is_none_or(|ids| ids.contains(&relation.id))
    };
    let mut after = before.clone();
    after.schemas.push(new.to_owned());
    after.relations.update_where(is_moved, |relation| new.clone_into(&mut relation.schema_name));
    let plan = Relocation {
        before,
        after,
        moved: before.relations.values().filter(|relation| is_moved(relation)).collect(),
        new,
    };
    plan.moved.iter().try_for_each(|relation| plan.check(binder, relation))?;
    Ok(CatalogChange::Relocate {
        rewritten: plan.all_rewritten()?,
        schemas: [old.to_owned(), new.to_owned()],
        moved,
    })
}

/// Gives columns and expressions the name that a type or sequence has in `after`.
pub(super) fn following_rename(
    binder: &Binder<'_>,
    renamed: &Arc<Relation>,
    after: Catalog,
) -> Result<CatalogChange> {
    let plan = Relocation {
        before: binder.context.catalog,
        after,
        moved: vec![renamed],
        new: &renamed.schema_name,
    };
    Ok(CatalogChange::Relocate {
        rewritten: plan.all_rewritten()?,
        schemas: [plan.new; 2].map(str::to_owned),
        moved: Some(Vec::new()),
    })
}

struct Relocation<'a> {
    before: &'a Catalog,
    /// With the new names, and nothing rewritten.
    after: Catalog,
    moved: Vec<&'a Arc<Relation>>,
    new: &'a str,
}

impl Relocation<'_> {
    /// Refuses a move after which some stored name would lose its meaning.
    fn check(&self, binder: &Binder<'_>, moved: &Arc<Relation>) -> Result<()> {
        if self.before.find_any(self.new, &moved.name).is_some() {
            return Err(Error::user(
                SqlState::DUPLICATE_TABLE,
                format!("relation \"{}\" already exists in schema \"{}\"", moved.name, self.new),
            ));
        }
        let [old_path, new_path] =
            [&moved.schema_name, self.new].map(|schema| stored_names::search_path(schema, None));
        let is_ambiguous = ViewOptions::of(moved).search_path.is_none()
            && DependencyNames::of(moved, self.before).differ(&old_path, &new_path);
        let is_broken = |user: &&Arc<Relation>| match user.function() {
            Some(function) => !functions::still_binds(&binder.in_catalog(&self.after), function),
            None if user.id == moved.id => is_ambiguous,
            None => moved.kind() == RelationKind::Function && user.query().is_some(),
        };
        let Some(user) = self.before.dependents(moved.id).chain([moved]).find(is_broken) else {
            return Ok(());
        };
        let message = format!(
            "cannot move {} {}: the definition of {} {} relies on its schema",
            moved.kind().name(),
            moved.name,
            user.kind().name(),
            user.name
        );
        Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
            .with_hint("Drop that first, and create it again."))
    }

    /// Makes an expression of a relation name the same functions, types and sequences after the
    /// move.
    fn rewrite(&self, expr: &mut StoredExpr, of: &Relation) {
        *expr = references::following(expr, of, [self.before, &self.after]);
    }

    fn rename_type(&self, name: &mut String, id: ObjectId) {
        self.after
            .relations
            .get(&id)
            .into_iter()
            .for_each(|of| *name = user_types::display_name(of));
    }

    fn rewrite_domain(&self, domain: &mut Arc<DomainType>, of: &Relation) {
        let own = self.before.relations.get(&domain.of.id).map_or(of, AsRef::as_ref);
        DomainType::expressions_mut(domain).for_each(|expr| self.rewrite(expr, own));
        let domain = Arc::make_mut(domain);
        self.rename_type(&mut domain.of.name, own.id);
        domain.parent.iter_mut().for_each(|parent| self.rewrite_domain(parent, of));
    }

    fn rewrite_column(&self, column: &mut ColumnDef, of: &Relation) {
        if let Some(text) = &mut column.missing_value {
            *text =
                references::following(&text.as_str().into(), of, [self.before, &self.after]).text;
        }
        column.ty.domain.iter_mut().for_each(|domain| self.rewrite_domain(domain, of));
        if let Some(declared) = column.ty.declared.as_mut().map(Arc::make_mut) {
            if !declared.name.is_empty() {
                self.rename_type(&mut declared.name, declared.id.unwrap_or(of.id));
            }
            declared.fields.iter_mut().for_each(|field| self.rewrite_column(field, of));
        }
    }

    /// The relations that change.
    fn all_rewritten(&self) -> Result<Vec<Relation>> {
        let mut rewritten = Vec::new();
        for (was, now) in self.before.relations.values().zip(self.after.relations.values()) {
            rewritten.extend(
                Some(self.rewritten(was, Relation::clone(now))?).filter(|now| *now != **was),
            );
        }
        Ok(rewritten)
    }

    fn rewritten(&self, was: &Relation, mut now: Relation) -> Result<Relation> {
        now.columns.iter_mut().for_each(|column| self.rewrite_column(column, was));
        now.expressions_mut().into_iter().for_each(|expr| self.rewrite(expr, was));
        if let Some((index, table)) =
            now.index().and_then(|index| Some((index, self.after.relations.get(&index.table)?)))
        {
            if now != *was {
                now.definition = index.definition(&now.name, table);
            }
        } else if now.schema_name != was.schema_name {
            let statements = parse(&was.definition)?;
            let edits = statements.iter().filter_map(|statement| {
                let name = idents(rename::subject(&statement.tree)?);
                Some((
                    bytes_of(&statement.positions, &name),
                    format!("{}.{}", quote_ident(self.new), name.last()?),
                ))
            });
            now.definition = edited(&was.definition, edits.collect())
                .ok_or_else(|| Error::internal("names overlap"))?;
        }
        Ok(now)
    }
}
