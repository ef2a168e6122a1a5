//! The job of a GIN index: each row's terms, each with the row's key.

use super::fragment::{PlannedJob, view_job};
use super::keys;
use super::lower::{expression, filter_plan, project_plan};
use super::plan::{RowDistribution, StreamOp, StreamPlan, column_expr};
use arrow::datatypes::{DataType, Field};
use datafusion::common::DFSchema;
use datafusion::logical_expr::ident;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions;
use eddyline_expr::index_terms::INDEX_TERMS;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::KeyPart;
use eddyline_protocol::plan::UnnestNode;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::{Error, Result};

/// `rows` has all rows and columns of the table.
pub(super) fn plan_index(
    index: &Relation,
    table: &Relation,
    of: &IndexDef,
    mut rows: StreamPlan,
) -> Result<PlannedJob> {
    if let Some(predicate) = &of.details.predicate {
        rows = filter_plan(rows, predicate.expr.clone());
    }
    let keys = Vec::from_iter(of.keys().into_iter().map(|key| key.value));
    let value = |part: KeyPart| match part {
        KeyPart::Column(column) => column_expr(column, &rows.schema[column]),
        KeyPart::Expression(value) => Ok(value.expr),
    };
    let count = keys.len();
    let values = keys
        .into_iter()
        .chain(table.key.iter().copied().map(KeyPart::Column))
        .map(value)
        .collect::<Result<Vec<_>>>()?;
    let rows = numbered_projection(rows, values)?;

    let schema = DFSchema::from_unqualified_fields(
        rows.schema.iter().cloned().collect(),
        arrow::datatypes::Metadata::new(),
    )
    .map_err(from_datafusion)?;
    let function = functions::find(INDEX_TERMS)
        .ok_or_else(|| Error::internal("the function of index terms is not registered"))?;
    let terms = expression(
        &function.call(rows.schema[..count].iter().map(|field| ident(field.name())).collect()),
        &schema,
    );
    let table_key = (count..rows.schema.len()).map(|at| column_expr(at, &rows.schema[at]));
    let values = [terms].into_iter().chain(table_key).collect::<Result<_>>()?;
    let lists = numbered_projection(rows, values)?;

    let all = Vec::from_iter(0..lists.schema.len());
    let op = StreamOp::Unnest(UnnestNode {
        columns: all.iter().map(|at| (*at, *at == 0)).collect(),
        numbered: false,
    });
    let mut entries = StreamPlan { key: Some(all), dist: RowDistribution::Any, ..lists.above(op) };
    entries.schema[0] = entries.schema[0].clone().with_data_type(DataType::Binary);
    let names = Vec::from_iter(entries.schema.iter().map(|field| field.name().clone()));
    let mut job = view_job(entries.exchange(vec![0]), &names, index)?;
    let columns = [ColumnDef::new("", DataType::Binary)]
        .into_iter()
        .chain(table.key.iter().map(|at| table.columns[*at].clone()));
    keys::set_equality(&mut job.graph, &Vec::from_iter(columns));
    Ok(job)
}

pub(super) fn numbered_projection(
    rows: StreamPlan,
    values: Vec<eddyline_protocol::plan::Expr>,
) -> Result<StreamPlan> {
    let fields = values
        .iter()
        .zip(1..)
        .map(|(value, number)| Field::new(format!("key{number}"), value.data_type.clone(), true))
        .collect();
    let plain = vec![None; values.len()];
    project_plan(rows, values, plain, fields, false)
}
