//! The jobs of tables and indexes, and the plans that read sources.

use super::fragment::{GraphBuilder, PlannedJob, view_job};
use super::lower::{self, project_plan};
use super::plan::{RowDistribution, StreamOp, StreamPlan, column_expr};
use super::time::inputs::retention;
use super::{MAIN_TABLE, generated, keys};
use arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{Expr as Logical, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::processing_time::PROCTIME;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::ColumnType;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{IndexMethod, KeyPart, RowExpr};
use eddyline_protocol::plan::{LateColumn, MaterializeMode, MaterializeNode, Parallelism};
use eddyline_protocol::{
    Catalog, ColumnDef, FragmentGraph, FragmentHead, OperatorKind, Relation, initial_default,
};
use eddyline_sql::bind::column_values::stored_expr;
use eddyline_sql::bind::{Binder, immutability, parse_stored_expr};
use eddyline_sql::encode::encode_expr;
use eddyline_sql::statement::{NEW_RELATION, ROW_ID};
use eddyline_types::key::has_variants;
use eddyline_types::sql_types::NUMERIC;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// Checks that generated columns can be computed from the others.
pub(crate) fn check_generated(binder: &Binder<'_>, relation: &Relation) -> Result<()> {
    let base = DFSchema::try_from(relation.schema().as_ref().clone()).map_err(from_datafusion)?;
    for column in &relation.columns {
        let Some(text) = &column.generated else { continue };
        let expr = binder.standalone(&parse_stored_expr(text)?, &base, Some(column))?;
        immutability::check_generated(&expr)?;
        let is_volatile = expr
            .has(|part| matches!(part, Logical::ScalarFunction(call) if call.name() == PROCTIME));
        if is_volatile && relation.spec().is_some_and(|spec| spec.retracts() && spec.key.is_empty())
        {
            return Err(Error::unsupported(
                "proctime() is not supported in a source that deletes rows without a key",
            )
            .with_hint("Use a table with a PRIMARY KEY, or type = 'append-only'."));
        }
        for used in expr.column_refs() {
            let refers = relation
                .columns
                .iter()
                .find(|c| c.name == used.name)
                .is_some_and(|c| c.generated.is_some());
            if refers {
                return Err(Error::user(
                    SqlState::INVALID_OBJECT_DEFINITION,
                    format!(
                        "cannot use generated column \"{}\" in column generation expression",
                        used.name
                    ),
                )
                .with_detail("A generated column cannot reference another generated column."));
            }
        }
    }
    Ok(())
}

/// The rows of a connector with all visible columns, and a row id if `need_key`.
pub(crate) fn source_plan(
    catalog: &Catalog,
    relation: &Arc<Relation>,
    need_key: bool,
) -> Result<StreamPlan> {
    let spec = relation
        .spec()
        .ok_or_else(|| Error::internal(format!("{} has no connector", relation.name)))?;
    let need_key = need_key && !spec.retracts();
    let mut schema: Vec<Field> = spec
        .columns
        .iter()
        .map(|c| Field::new(&c.name, c.ty.data_type.clone(), c.nullable))
        .collect();
    // Columns that a table got by ALTER TABLE come after its row id.
    let row_id = relation
        .columns
        .iter()
        .take_while(|c| !c.is_row_id())
        .filter(|c| c.generated.is_none() && !c.is_placeholder())
        .count()
        .min(schema.len());
    if need_key {
        schema.insert(row_id, Field::new(ROW_ID, DataType::Int64, false));
    }
    let source = StreamPlan {
        op: StreamOp::Source { relation: relation.clone(), row_id: need_key },
        inputs: Vec::new(),
        schema,
        key: need_key.then(|| vec![row_id]),
        append_only: !spec.retracts(),
        dist: RowDistribution::Any,
    };
    if relation.columns.iter().all(|c| c.generated.is_none() && !c.is_placeholder()) {
        return Ok(source);
    }
    let base =
        DFSchema::try_from(source.arrow_schema().as_ref().clone()).map_err(from_datafusion)?;
    let (mut exprs, mut plain, mut fields) = (Vec::new(), Vec::new(), Vec::new());
    for column in relation.columns.iter().filter(|c| {
        !c.hidden || c.generated.is_some() || c.is_placeholder() || (need_key && c.is_row_id())
    }) {
        let field = Field::new(&column.name, column.ty.data_type.clone(), column.nullable);
        match &column.generated {
            // As in the rows that were stored before it.
            None if column.is_placeholder() => {
                let value = initial_default::column(
                    initial_default::stored_schema(std::slice::from_ref(column)).field(0),
                    1,
                )?;
                exprs.push(encode_expr(
                    &lit(ScalarValue::try_from_array(&value, 0).map_err(from_datafusion)?),
                    &base,
                )?);
                plain.push(None);
            }
            None => {
                let position = source.schema.iter().position(|f| *f.name() == column.name);
                let position = position.ok_or_else(|| {
                    Error::internal(format!("column {} is not read", column.name))
                })?;
                exprs.push(column_expr(position, &source.schema[position])?);
                plain.push(Some(position));
            }
            Some(text) => {
                let expr = stored_expr(text, &base, column, &Catalog::default(), true).map_err(
                    |error| {
                        let (what, hint) = match error.sqlstate() {
                            SqlState::UNDEFINED_FUNCTION => {
                                ("call a user-defined function", "Call it in a view.")
                            }
                            SqlState::UNDEFINED_OBJECT => {
                                ("name a user-defined type", "Cast it in a view.")
                            }
                            _ => return error,
                        };
                        Error::unsupported(format!(
                            "a generated column of a relation with a connector cannot {what}"
                        ))
                        .with_hint(hint)
                    },
                )?;
                exprs.push(generated::planned(catalog, relation, column, &expr, &base)?);
                plain.push(None);
            }
        }
        fields.push(field);
    }
    project_plan(source, exprs, plain, fields, need_key)
}

/// The job of a table: what INSERT sends and what its connector reads, spread by the key, into the
/// table.
pub(crate) fn plan_table(binder: &Binder<'_>, relation: &Relation) -> Result<FragmentGraph> {
    replan_table(binder.context.catalog, relation)
}

/// The same outside a statement.
pub fn replan_table(catalog: &Catalog, relation: &Relation) -> Result<FragmentGraph> {
    table_graph(
        catalog,
        relation,
        relation.rules.distribution.unwrap_or_else(|| keys::distributed_columns(catalog, relation)),
    )
}

/// The same, distributed by at most the first `distributed` columns of the key.
pub(crate) fn table_graph(
    catalog: &Catalog,
    relation: &Relation,
    distributed: usize,
) -> Result<FragmentGraph> {
    if relation.key.is_empty() {
        let rows = generated::without_nulls(
            relation,
            source_plan(catalog, &Arc::new(relation.clone()), false)?,
        )?;
        return Ok(view_job(
            rows,
            &Vec::from_iter(relation.columns.iter().map(|column| column.name.clone())),
            relation,
        )?
        .graph);
    }
    let mut distribution = keys::distribution(&relation.columns, &relation.key);
    distribution.truncate(distributed);
    if let Some(source) = relation.cdc_source() {
        return super::cdc::plan_table(relation, source, distribution.len());
    }
    let mut builder = GraphBuilder::new(relation);
    let stored = relation.schema();
    let given: Vec<usize> =
        (0..relation.columns.len()).filter(|i| !relation.columns[*i].is_row_id()).collect();
    let has_row_id = given.len() < relation.columns.len();
    let head_schema = Arc::new(stored.project(&given)?);
    // One shard: the changes of a session keep their order.
    let mut dml = builder.begin(head_schema, Parallelism::Single, |_, _| {
        Ok((FragmentHead::Dml { relation: NEW_RELATION }, None))
    })?;
    if has_row_id {
        builder.push(&mut dml, OperatorKind::RowId, stored.clone());
    }
    // At a job's output, the origin of a watermark is its column.
    let watermark = relation.time.watermark.as_ref().map(|def| (def, def.column as u32));
    watermark
        .map_or(Ok(()), |(def, origin)| builder.push_watermark(&mut dml, relation, def, origin))?;
    let mut feeds = vec![builder.close(dml)];
    if relation.spec().is_some_and(|s| !s.is_pushed()) {
        let source = source_plan(catalog, &Arc::new(relation.clone()), has_row_id)?;
        let mut open = builder.open(&source)?;
        watermark.map_or(Ok(()), |(def, origin)| {
            builder.push_watermark(&mut open, relation, def, origin)
        })?;
        for predicate in generated::null_checks(relation, &source.arrow_schema())? {
            builder.push(&mut open, OperatorKind::Filter { predicate }, source.arrow_schema());
        }
        feeds.push(builder.close(open));
    }
    let mut open = builder.receive(&feeds, stored.clone(), distribution.clone())?;
    if let Some((def, origin)) = watermark {
        let column =
            LateColumn { column: def.column, position: def.column, origin, follows: Vec::new() };
        builder.push_late_rows(&mut open, relation, vec![column], None)?;
    }
    builder.expiries.extend(retention(relation));
    builder.push_table(
        MAIN_TABLE,
        relation.name.clone(),
        initial_default::stored_schema(&relation.columns),
        relation.key.clone(),
        distribution.len(),
    );
    // Append-only rows with generated IDs never overwrite an existing row.
    let mode = match (relation.append_only, has_row_id) {
        (true, true) => MaterializeMode::Keyed,
        (true, false) => MaterializeMode::KeepFirst,
        (false, _) => MaterializeMode::Overwrite,
    };
    let node = MaterializeNode { relation: NEW_RELATION, table: MAIN_TABLE, mode };
    builder.push(&mut open, OperatorKind::Materialize(node), stored);
    let output = builder.close(open);
    let mut graph = builder.finish(Some(output));
    keys::set_equality(&mut graph, &relation.columns);
    Ok(graph)
}

/// The job of an index. It stores every column as nullable, so it can stay when its table drops NOT
/// NULL or a column.
pub(crate) fn plan_index(
    index: &Relation,
    table: &Arc<Relation>,
    of: &IndexDef,
) -> Result<PlannedJob> {
    let schema: Vec<Field> =
        table.columns.iter().map(|c| Field::new(&c.name, c.ty.data_type.clone(), true)).collect();
    let op =
        StreamOp::Backfill { relation: table.clone(), columns: (0..table.columns.len()).collect() };
    let mut rows = StreamPlan {
        op,
        inputs: Vec::new(),
        schema,
        key: None,
        append_only: table.append_only,
        dist: RowDistribution::Any,
    };
    match of.details.method {
        IndexMethod::Btree => {}
        IndexMethod::Gin => return super::term_index::plan_index(index, table, of, rows),
        IndexMethod::Hnsw { .. } | IndexMethod::Scan(_) => {
            return super::models::plan_index(index, table, of, rows);
        }
    }
    let mut key: Vec<usize> = of
        .columns
        .iter()
        .chain(table.key.iter().filter(|k| !of.columns.contains(k)))
        .copied()
        .collect();
    let mut columns = table.columns.clone();
    if !of.is_covering() {
        let parts = of
            .keys()
            .into_iter()
            .map(|key| key.value)
            .chain(table.key.iter().copied().map(KeyPart::Column));
        let is_exact = table
            .columns
            .iter()
            .any(|column| has_variants(&column.ty.data_type) && !column.ty.has_canonical_keys);
        let column = |part: KeyPart| match part {
            KeyPart::Column(column) => table.columns[column].clone(),
            KeyPart::Expression(RowExpr { expr, .. }) => {
                let has_canonical_keys = expr.data_type == NUMERIC
                    || of.details.is_unique && !is_exact && has_variants(&expr.data_type);
                ColumnDef::of_type(
                    "",
                    ColumnType { has_canonical_keys, ..ColumnType::new(expr.data_type) },
                )
            }
        };
        columns = parts.clone().map(column).collect();
        let value = |part: KeyPart| match part {
            KeyPart::Column(column) => column_expr(column, &rows.schema[column]),
            KeyPart::Expression(expr) => Ok(expr.expr),
        };
        let exprs = parts.map(value).collect::<Result<Vec<_>>>()?;
        let fields = exprs
            .iter()
            .enumerate()
            .map(|(at, expr)| Field::new(format!("key{}", at + 1), expr.data_type.clone(), true))
            .collect();
        key = (0..exprs.len()).collect();
        if let Some(predicate) = &of.details.predicate {
            rows = lower::filter_plan(rows, predicate.expr.clone());
        }
        rows = project_plan(rows, exprs, vec![None; key.len()], fields, false)?;
    }
    let (names, first): (Vec<String>, _) = (
        rows.schema.iter().map(|field| field.name().clone()).collect(),
        keys::distribution(&columns, &key[..1]),
    );
    let mut job = view_job(StreamPlan { key: Some(key), ..rows }.exchange(first), &names, index)?;
    keys::set_equality(&mut job.graph, &columns);
    job.graph.expiries = retention(table).into_iter().collect();
    Ok(job)
}
