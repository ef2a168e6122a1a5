//! The source table and column of each result column, for RowDescription. JDBC's metadata and
//! updatable result sets need them.

use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan, TableScan};
use eddyline_expr::bound::RelationSource;
use eddyline_protocol::catalog::FIRST_OID;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_types::wire_column::WireColumn;
use std::sync::Arc;

/// Adds origin metadata to the result columns.
pub(super) fn with_origins(
    output: &SchemaRef,
    types: &[ColumnDef],
    plan: &LogicalPlan,
    catalog: &Catalog,
) -> SchemaRef {
    let fields = output.fields().iter().enumerate().map(|(position, field)| {
        let field = Field::clone(field);
        let Some((scan, column)) = of_column(plan, position) else { return field };
        match scan
            .source
            .downcast_ref::<RelationSource>()
            .map(|source| catalog.relations.get(&source.relation))
        {
            Some(Some(relation)) if relation.columns.get(column).is_some_and(|c| !c.hidden) => {
                from(field, relation, column)
            }
            _ => field,
        }
    });
    Arc::new(Schema::new(
        fields.zip(types).map(|(field, value)| with_type(field, value)).collect::<Vec<_>>(),
    ))
}

/// A result has the type of its expression, and not of its origin: a cast to text leaves no trace
/// in the plan.
pub(crate) fn with_type(field: Field, value: &ColumnDef) -> Field {
    let of = value.ty.stored_as(field.data_type().clone()).sql_type();
    WireColumn::typed(field, &of)
}

/// Marks a field as a column of a relation.
pub(crate) fn from(field: Field, relation: &Relation, column: usize) -> Field {
    let number = relation.columns[..column].iter().filter(|c| !c.hidden).count() as i16 + 1;
    let origin =
        WireColumn { table: FIRST_OID + relation.id.0, column: number, ..WireColumn::default() };
    field.with_metadata(origin.to_metadata())
}

fn of_column(plan: &LogicalPlan, position: usize) -> Option<(&TableScan, usize)> {
    match plan {
        LogicalPlan::TableScan(scan) => Some((
            scan,
            scan.projection.as_ref().map_or(Some(position), |p| p.get(position).copied())?,
        )),
        LogicalPlan::Projection(projection) => {
            match projection.expr.get(position)?.clone().unalias() {
                Expr::Column(column) => of_column(
                    &projection.input,
                    projection.input.schema().maybe_index_of_column(&column)?,
                ),
                _ => None,
            }
        }
        LogicalPlan::Filter(filter) => of_column(&filter.input, position),
        LogicalPlan::Sort(sort) => of_column(&sort.input, position),
        LogicalPlan::Limit(limit) => of_column(&limit.input, position),
        LogicalPlan::SubqueryAlias(alias) => of_column(&alias.input, position),
        LogicalPlan::Join(join)
            if matches!(
                join.join_type,
                JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full
            ) =>
        {
            let left = join.left.schema().fields().len();
            if position < left {
                of_column(&join.left, position)
            } else {
                of_column(&join.right, position - left)
            }
        }
        _ => None,
    }
}
