//! Migrates catalog entries stored by earlier releases.

use crate::catalog_without;
use crate::statements::bind_checked;
use crate::stream::table::table_graph;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::DFSchema;
use eddyline_protocol::StoredExpr;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{
    Catalog, ColumnDef, Expr, FragmentGraph, FragmentHead, JobStatus, OperatorKind, Relation,
    RelationKind,
};
use eddyline_sql::bind::column_values::{is_processing_time, standalone};
use eddyline_sql::bind::{Binder, parse_stored_expr, references};
use eddyline_sql::parse::{
    AlterAction, ColumnTree, ObjectTree, StatementTree, on_big_stack, parse,
};
use eddyline_sql::statement::{BindContext, BoundStatement, NoSystemTables};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The reason for which a job is quarantined until it has been rebuilt from its SQL.
pub const AWAITS_REBUILD: &str = "release 7d7718c planned it, and it must be rebuilt";

/// Releases up to b363a0d stored `DEFAULT x NOT NULL` as the default `x IS NOT NULL` of a nullable
/// column, and `AS x NOT NULL` likewise. Returns the table as it was declared, with the names of
/// the repaired columns; `None` if it is not affected.
pub fn repaired_defaults(table: &Relation) -> Option<(Relation, Vec<String>)> {
    const SUFFIX: &str = " IS NOT NULL";
    let mut expressions = table.columns.iter().flat_map(|c| c.default.iter().chain(&c.generated));
    if table.kind() != RelationKind::Table || !expressions.any(|text| text.ends_with(SUFFIX)) {
        return None;
    }
    // Expressions are compared, not names: the column may have been renamed.
    let declared = declared_columns(&table.definition);
    let declared =
        declared.iter().filter(|c| c.not_null).flat_map(|c| c.default.iter().chain(&c.generated));
    let misread: BTreeSet<String> =
        declared.map(|expression| format!("{expression}{SUFFIX}")).collect();
    let (mut repaired, mut names) = (table.clone(), Vec::new());
    for column in &mut repaired.columns {
        if let Some(text) = column
            .default
            .as_mut()
            .or(column.generated.as_mut())
            .filter(|text| misread.contains(&text.text))
        {
            text.text.truncate(text.len() - SUFFIX.len());
            column.required = true;
            names.push(column.name.clone());
        }
    }
    (!names.is_empty()).then_some((repaired, names))
}

/// Releases up to cabf067 did not mark a watermark over `proctime()`. Returns the change that does;
/// `None` if the relation needs none.
pub fn mark_processing_time(old: &Relation) -> Result<Option<CatalogChange>> {
    if !old
        .time
        .watermark
        .as_ref()
        .is_some_and(|def| !def.is_processing_time && is_processing_time(&old.columns[def.column]))
    {
        return Ok(None);
    }
    let mut new = old.clone();
    new.time.watermark.iter_mut().for_each(|def| def.is_processing_time = true);
    let graph = (new.kind() == RelationKind::Table)
        .then(|| table_graph(&Catalog::default(), &new, new.key.len()).map(Box::new))
        .transpose()?;
    Ok(Some(CatalogChange::AlterTable {
        relation: Box::new(new),
        graph,
        from: old.columns.clone(),
    }))
}

/// Releases up to 027af10 did not record what expressions refer to. Returns a relation of one
/// database's catalog that does; `None` if nothing can be added.
pub fn with_references(old: &Relation, catalog: &Catalog) -> Option<Relation> {
    if old.expressions().iter().all(|(_, expr)| expr.references.is_some()) {
        return None;
    }
    let table = old.index().and_then(|index| catalog.relations.get(&index.table));
    let schema = DFSchema::try_from(table.map_or(old, AsRef::as_ref).schema()).ok()?;
    // A function that was dropped may come back, and must then be found. Sequence functions need a
    // session.
    let is_valid = |stored: &StoredExpr| {
        let qualified = references::qualified(stored, &old.schema_name, catalog, &[]);
        let Ok(expr) = parse_stored_expr(&qualified) else { return false };
        let is_missing = |error: Error| {
            [SqlState::UNDEFINED_FUNCTION, SqlState::UNDEFINED_OBJECT].contains(&error.sqlstate())
        };
        let any = ColumnDef::new("value", DataType::Utf8);
        references::calls(&expr, references::SEQUENCE_FUNCTIONS)
            || !standalone(&expr, &schema, &any, catalog, false).is_err_and(is_missing)
    };
    on_big_stack(|| references::with_references(old, catalog, is_valid))
}

/// The columns in the CREATE TABLE and ALTER TABLE statements of a definition.
fn declared_columns(definition: &str) -> Vec<ColumnTree> {
    let mut columns = Vec::new();
    for statement in parse(definition).unwrap_or_default() {
        if let StatementTree::Create(create) = &statement.tree {
            columns.extend(create.columns.iter().cloned());
        } else if let StatementTree::Object(object) = &statement.tree
            && let ObjectTree::AlterTable(alter) = object.as_ref()
        {
            let added = |action: &AlterAction| {
                if let AlterAction::Add { column, .. } = action {
                    Some(ColumnTree::clone(column))
                } else {
                    None
                }
            };
            columns.extend(alter.actions.iter().filter_map(added));
        }
    }
    columns
}

/// The catalog of release 7d7718c, migrated. The caller rewrites every state table whose schema
/// differs.
///
/// Tables get today's types. Views and sinks are marked with [`AWAITS_REBUILD`], except that one
/// which reads a source keeps its plan and state where possible: the source may not have the old
/// rows any more.
pub fn migrated_catalog(old: &Catalog) -> Catalog {
    let mut catalog = Catalog { version: old.version + 1, ..old.clone() };
    let mut changed: BTreeSet<ObjectId> = BTreeSet::new();
    for (id, before) in old.relations.iter().filter(|(_, relation)| relation.needs_migration) {
        let mut relation = Relation { needs_migration: false, ..Relation::clone(before) };
        let mut is_changed = relation.depends_on.iter().any(|upstream| changed.contains(upstream));
        // A table or plain view whose definition is refused today stays as it is.
        let retyped = matches!(relation.kind(), RelationKind::Table | RelationKind::View)
            .then(|| on_big_stack(|| retyped(&catalog, &relation)));
        let job = catalog.jobs.get_mut(&(*id).into()).map(Arc::make_mut);
        match (retyped, job) {
            (Some(Ok((view, _))), None) => relation = view,
            (Some(Ok((table, Some(mut graph)))), Some(job)) => {
                let keeps_state = graph.take_over(job.id, &job.graph, |_| None);
                if keeps_state {
                    is_changed = table.columns != relation.columns;
                    (relation, job.graph) = (table, Arc::new(graph));
                }
            }
            (None, Some(job)) if job.status != JobStatus::Creating => {
                is_changed |= !keeps_plan(&job.graph);
                add_carry_columns(Arc::make_mut(&mut job.graph));
                if is_changed {
                    job.status = JobStatus::Quarantined { reason: AWAITS_REBUILD.into() };
                }
            }
            _ => {}
        }
        changed.extend(is_changed.then_some(*id));
        catalog.relations.insert(*id, Arc::new(relation));
    }
    catalog
}

/// A table or plain view with the column types that its definition gives today, and a table's plan.
fn retyped(catalog: &Catalog, old: &Relation) -> Result<(Relation, Option<FragmentGraph>)> {
    let parsed =
        parse(&old.definition)?.pop().ok_or_else(|| Error::internal("an empty definition"))?;
    let context = BindContext {
        catalog: &catalog_without(catalog, &[old.id]),
        search_path: std::slice::from_ref(&old.schema_name),
        temporary: "",
        user: "root",
        database: "",
        settings: &BTreeMap::new(),
        system: &NoSystemTables,
    };
    let binder = Binder::new(&parsed, &context, &[], false);
    let BoundStatement::CreateRelation(today) = bind_checked(&binder)? else {
        return Err(Error::internal("a definition does not create a relation"));
    };
    let mut new = old.clone();
    let retype = |column: &mut ColumnDef| {
        if let Some(declared) = today.relation.columns.iter().find(|c| c.name == column.name) {
            column.ty.data_type = eddyline_types::sql_types::legacy_storage(&declared.ty.data_type);
        }
    };
    new.columns.iter_mut().for_each(retype);
    if let Some(spec) = new.spec_mut() {
        spec.columns.iter_mut().for_each(retype);
        today.relation.spec().into_iter().for_each(|declared| spec.key.clone_from(&declared.key));
    }
    let graph = today
        .graph
        .is_some()
        .then(|| table_graph(&Catalog::default(), &new, new.key.len()))
        .transpose()?;
    Ok((new, graph))
}

/// Whether a job reads a source, and all functions of its plan still exist.
fn keeps_plan(graph: &FragmentGraph) -> bool {
    let mut expressions: Vec<&Expr> = Vec::new();
    for fragment in &graph.fragments {
        if let FragmentHead::Join(join) = &fragment.head {
            expressions.extend(&join.residual);
        }
        for node in &fragment.chain {
            if let OperatorKind::Filter { predicate } = &node.kind {
                expressions.push(predicate);
            } else if let OperatorKind::Project { exprs } = &node.kind {
                expressions.extend(exprs);
            }
        }
    }
    graph.fragments.iter().any(|f| matches!(f.head, FragmentHead::Source { .. }))
        && expressions
            .iter()
            .all(|expression| eddyline_expr::encode::decode(&expression.bytes).is_ok())
}

/// The state of a float sum ended with `_N_neg_inf, _N_count`; now `_N_carry` follows.
fn add_carry_columns(graph: &mut FragmentGraph) {
    let nodes = graph.fragments.iter().flat_map(|f| &f.chain);
    let states: Vec<_> = nodes
        .filter_map(|node| {
            if let OperatorKind::HashAgg(agg) = &node.kind { Some(agg.state) } else { None }
        })
        .collect();
    for table in graph.tables.iter_mut().filter(|table| states.contains(&table.id)) {
        let mut fields = table.schema.fields().to_vec();
        for (at, field) in table.schema.fields().iter().enumerate().skip(table.key.len()).rev() {
            if let Some(call) = field.name().strip_suffix("neg_inf") {
                fields.insert(
                    at + 2,
                    Arc::new(Field::new(format!("{call}carry"), DataType::Int64, false)),
                );
            }
        }
        table.schema = Arc::new(Schema::new(fields));
    }
}
