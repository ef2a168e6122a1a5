//! User-defined types: enums, composite types and domains.

use super::create;
use arrow::datatypes::DataType;
use eddyline_protocol::catalog::{CatalogChange, DEFAULT_SCHEMA};
use eddyline_protocol::constraint::CheckConstraint;
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_protocol::domain_type::DomainType;
use eddyline_protocol::{ColumnDef, ColumnType, Relation, RelationBody, RelationKind, StoredExpr};
use eddyline_sql::BoundStatement;
use eddyline_sql::bind::dml::{self, numbering};
use eddyline_sql::bind::names::{folded, quoted};
use eddyline_sql::bind::query::{refuse, unsupported};
use eddyline_sql::bind::{Binder, declared_types, parse_stored_expr, references};
use eddyline_sql::parse::{ColumnTree, ConstraintKind, ConstraintTree};
use eddyline_sql::statement::{DdlStatement, DdlStep};
use eddyline_types::sql_types::UserType;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{
    self, AlterTypeAddValuePosition as Position, UserDefinedTypeRepresentation as Representation,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// As in PostgreSQL.
const MAX_LABEL_BYTES: usize = 63;
/// Each column has a copy of all levels.
const MAX_DOMAIN_DEPTH: usize = 32;

fn checked(labels: Vec<String>) -> Result<Vec<String>> {
    let mut seen = BTreeSet::new();
    for label in &labels {
        if label.len() > MAX_LABEL_BYTES {
            let error = Error::user(SqlState("42602"), format!("invalid enum label \"{label}\""));
            return Err(
                error.with_detail(format!("Labels must be {MAX_LABEL_BYTES} bytes or less."))
            );
        }
        if !seen.insert(label) {
            return Err(Error::user(
                SqlState::DUPLICATE_OBJECT,
                format!("enum label \"{label}\" already exists"),
            ));
        }
    }
    Ok(labels)
}

pub(super) fn display_name(relation: &Relation) -> String {
    let is_plain = |name: &str| {
        name.bytes()
            .enumerate()
            .all(|(at, b)| b.is_ascii_lowercase() || b == b'_' || (at > 0 && b.is_ascii_digit()))
    };
    let [schema, name] = [&relation.schema_name, &relation.name]
        .map(|name| if is_plain(name) { name.clone() } else { quoted(name) });
    if schema == DEFAULT_SCHEMA { name } else { format!("{schema}.{name}") }
}

pub(crate) fn bind_create(
    binder: &Binder<'_>,
    name: &ast::ObjectName,
    representation: Option<&Representation>,
) -> Result<BoundStatement> {
    let mut ty = match representation {
        Some(Representation::Enum { labels }) => {
            let labels = Some(checked(labels.iter().map(|label| label.value.clone()).collect())?);
            ColumnType {
                declared: Some(Arc::new(DeclaredType { labels, ..DeclaredType::default() })),
                ..ColumnType::new(DataType::Utf8)
            }
        }
        Some(Representation::Composite { attributes }) => {
            let field =
                |ast::UserDefinedTypeCompositeAttributeDef { name, data_type, collation }: &_| {
                    refuse(&[(Option::is_some(collation), "COLLATE in a type")])
                        .and_then(|()| binder.declared_type(&folded(name), data_type))
                };
            declared_types::composite(attributes.iter().map(field).collect::<Result<_>>()?)?
        }
        Some(Representation::Range { .. }) => return Err(unsupported("a range type")),
        Some(Representation::SqlDefinition { .. }) | None => {
            return Err(unsupported("a base type"));
        }
    };
    let mut relation = new_type(binder, name)?;
    Arc::make_mut(ty.declared.get_or_insert_default()).name = display_name(&relation);
    relation.columns = vec![ColumnDef { hidden: true, ..ColumnDef::of_type("", ty) }];
    // The replacement of a function that a field's domain calls must reach the views that cast to
    // this type.
    let is_dependent_type =
        |of: &Arc<Relation>| of.kind() == RelationKind::Type && !of.depends_on.is_empty();
    relation.depends_on = binder
        .reads
        .borrow()
        .iter()
        .copied()
        .filter(|id| binder.context.catalog.relations.get(id).is_some_and(is_dependent_type))
        .collect();
    Ok(super::create::created(relation, None, false, Vec::new()))
}

fn new_type(binder: &Binder<'_>, name: &ast::ObjectName) -> Result<Relation> {
    match create::new_named(binder, name, || Ok(RelationBody::Type), false) {
        Ok(Ok(relation)) => {
            refuse(&[(relation.is_temporary(), "a temporary type")]).map(|()| relation)
        }
        Err(error) if error.sqlstate() != SqlState::DUPLICATE_TABLE => Err(error),
        _ => Err(Error::user(
            SqlState::DUPLICATE_OBJECT,
            format!("type \"{}\" already exists", binder.qualified(name)?.name),
        )),
    }
}

pub(super) fn bind_domain(
    binder: &Binder<'_>,
    name: &ast::ObjectName,
    tree: &ColumnTree,
    constraints: &[ConstraintTree],
) -> Result<BoundStatement> {
    let invalid = || {
        Error::user(SqlState::SYNTAX_ERROR, "a domain can have only DEFAULT, NOT NULL and CHECK")
    };
    if tree.generated.is_some() || tree.numbered.is_some() {
        return Err(invalid());
    }
    let mut relation = new_type(binder, name)?;
    let base = super::create::column(binder, tree)?;
    if base.ty.domain.iter().flat_map(|domain| domain.lineage()).count() >= MAX_DOMAIN_DEPTH {
        return Err(Error::user(
            SqlState::LIMIT_EXCEEDED,
            format!("domains can be nested at most {MAX_DOMAIN_DEPTH} deep"),
        ));
    }
    relation.columns = vec![base.clone()];
    binder.bind_column_expressions(&mut relation);
    let schema =
        datafusion::common::DFSchema::try_from(relation.schema()).map_err(|e| binder.failure(e))?;
    let mut checks: Vec<CheckConstraint> = Vec::new();
    for constraint in constraints {
        let ConstraintKind::Check(condition) = &constraint.kind else { return Err(invalid()) };
        let is_taken = |name: &str| checks.iter().any(|check| check.name == name);
        let name = constraint
            .name
            .clone()
            .unwrap_or_else(|| super::sequences::free_name(&relation.name, "", "check", is_taken));
        if is_taken(&name) {
            return Err(Error::user(
                SqlState::DUPLICATE_OBJECT,
                format!("constraint \"{name}\" for domain \"{}\" already exists", relation.name),
            ));
        }
        checks.push(CheckConstraint {
            name,
            condition: dml::row_condition(binder, &relation, condition, "CHECK")?,
            is_unvalidated: false,
        });
        // Records the functions that it calls.
        binder.standalone(condition, &schema, None)?;
    }
    checks.sort_by(|a, b| a.name.cmp(&b.name));
    numbering::of_default(binder, &base)?;
    let catalog = binder.context.catalog;
    let own_default = relation.columns[0].default.as_ref();
    let named =
        own_default.iter().flat_map(|expr| references::referenced(expr, &relation, catalog));
    let sequences = Vec::from_iter(named.filter(|of| of.sequence().is_some()).map(|of| of.id));
    // Tables of any schema use it.
    let default = match own_default {
        Some(expr) => Some(StoredExpr {
            text: references::qualified(expr, &relation.schema_name, catalog, &[]),
            references: expr.references.clone(),
        }),
        None => base.ty.own_domain().and_then(|parent| parent.default.clone()),
    };
    relation.depends_on = binder.reads.borrow().iter().copied().chain(sequences).collect();
    let domain = DomainType {
        of: UserType { id: relation.id, name: display_name(&relation) },
        parent: base.ty.domain.clone(),
        data_type: base.ty.data_type.clone(),
        default,
        is_required: tree.not_null,
        checks,
    };
    relation.columns = vec![ColumnDef {
        hidden: true,
        ..ColumnDef::of_type("", ColumnType { domain: Some(Arc::new(domain)), ..base.ty.clone() })
    }];
    Ok(DdlStatement::new(
        "CREATE DOMAIN",
        super::create::created(relation, None, false, Vec::new()).into_steps(),
    )
    .into())
}

pub(crate) fn bind_alter(binder: &Binder<'_>, alter: &ast::AlterType) -> Result<BoundStatement> {
    const TAG: &str = "ALTER TYPE";
    let ast::AlterType { name, operation } = alter;
    let ast::AlterTypeOperation::AddValue(ast::AlterTypeAddValue {
        if_not_exists,
        value,
        position,
    }) = operation
    else {
        return Err(unsupported("ALTER TYPE ... RENAME VALUE"));
    };
    let found = binder.declared_type("", &ast::DataType::Custom(name.clone(), Vec::new()))?;
    let found = found.ty.declared.filter(|_| found.ty.domain.is_none());
    let not_an_enum = || Error::user(SqlState::WRONG_OBJECT_TYPE, format!("{name} is not an enum"));
    let (relation, mut labels) =
        found.and_then(|found| found.id.zip(found.labels.clone())).ok_or_else(not_an_enum)?;
    binder.check_relation_owner(relation)?;
    if *if_not_exists && labels.contains(&value.value) {
        return Ok(BoundStatement::Nothing { tag: TAG });
    }
    let find = |label: &String| {
        let missing = || {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("\"{label}\" is not an existing enum label"),
            )
        };
        labels.iter().position(|known| known == label).ok_or_else(missing)
    };
    let at = match position {
        None => labels.len(),
        Some(Position::Before(next)) => find(&next.value)?,
        Some(Position::After(previous)) => find(&previous.value)? + 1,
    };
    labels.insert(at, value.value.clone());
    let labels = checked(labels)?;
    let of = binder.context.catalog.relations.get(&relation).ok_or_else(not_an_enum)?;
    let mut ddl = super::rebinding::follow_labels(binder, of, &labels)?;
    ddl.steps.insert(0, DdlStep::Change(CatalogChange::AddLabel { relation, labels }));
    Ok(ddl.into())
}

/// Refuses to drop a type while a column of a remaining relation has it.
pub(super) fn check_unused(binder: &Binder<'_>, dropped: &[Arc<Relation>]) -> Result<()> {
    for of in dropped.iter().filter(|relation| relation.kind() == RelationKind::Type) {
        let uses = |user: &&Arc<Relation>| {
            user.columns.iter().any(|c| c.ty.uses_type(of.id))
                && dropped.iter().all(|gone| gone.id != user.id)
        };
        if let Some(user) = binder.context.catalog.relations.values().find(uses) {
            return Err(Error::user(
                SqlState::DEPENDENT_OBJECTS,
                format!("cannot drop type {} because other objects depend on it", of.name),
            )
            .with_detail(format!(
                "a column of {} {} depends on type {}",
                user.kind().name(),
                user.name,
                of.name
            ))
            .with_hint("Drop the column first: CASCADE does not drop columns."));
        }
    }
    Ok(())
}

/// Rejects domains that nothing would enforce. Also rejects a generated column that reads an enum,
/// because its plan would not see labels added later.
pub(crate) fn check_columns(binder: &Binder<'_>, relation: &Relation) -> Result<()> {
    if relation.columns.iter().any(|column| column.ty.has_domain_constraints())
        && relation.spec().is_some_and(|spec| !spec.is_pushed())
    {
        return Err(unsupported("a domain with constraints in a relation with a connector")
            .with_hint("Use its base type."));
    }
    let has_enum = |column: &ColumnDef| {
        column.ty.declared.as_ref().is_some_and(|declared| declared.has_enum())
    };
    if !relation.columns.iter().any(has_enum) {
        return Ok(());
    }
    let schema =
        datafusion::common::DFSchema::try_from(relation.schema()).map_err(|e| binder.failure(e))?;
    for text in relation.columns.iter().filter_map(|column| column.generated.as_ref()) {
        let expr = binder.standalone(&parse_stored_expr(text)?, &schema, None)?;
        let reads_enum = expr
            .column_refs()
            .iter()
            .filter_map(|used| schema.maybe_index_of_column(used))
            .any(|at| has_enum(&relation.columns[at]));
        refuse(&[(reads_enum, "a generated column that reads an enum column")])?;
    }
    Ok(())
}
