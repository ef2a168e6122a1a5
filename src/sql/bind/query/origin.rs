//! Which column of which relation a column of a result is: RowDescription tells it, and JDBC's metadata and updatable results live by it.

use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan};
use eddyline_expr::bound::RelationSource;
use eddyline_protocol::catalog::FIRST_OID;
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::origin::WireColumn;
use std::sync::Arc;

/// The columns of a result with what is known of where they come from.
pub(super) fn told(output: &SchemaRef, plan: &LogicalPlan, catalog: &Catalog) -> SchemaRef {
    let fields = output.fields().iter().enumerate().map(|(position, field)| match of_column(plan, position, catalog) {
        Some((relation, column)) => Arc::new(from(Field::clone(field), relation, column)),
        None => field.clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// A column that is one of a relation.
pub(crate) fn from(field: Field, relation: &Relation, column: usize) -> Field {
    let definition = &relation.columns[column];
    let number = relation.columns[..column].iter().filter(|c| !c.hidden).count() as i16 + 1;
    let origin = WireColumn {
        table: FIRST_OID + relation.id.0,
        column: number,
        type_oid: definition.length.map(|l| if l.blanks_ignored { 1042 } else { 1043 }),
        modifier: definition.length.map(|l| l.chars as i32 + 4),
    };
    field.with_metadata(origin.to_metadata())
}

fn of_column<'c>(plan: &LogicalPlan, position: usize, catalog: &'c Catalog) -> Option<(&'c Relation, usize)> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            let relation = catalog.relations.get(&scan.source.downcast_ref::<RelationSource>()?.relation)?;
            let column = scan.projection.as_ref().map_or(Some(position), |p| p.get(position).copied())?;
            relation.columns.get(column).filter(|c| !c.hidden)?;
            Some((relation, column))
        }
        LogicalPlan::Projection(projection) => match projection.expr.get(position)?.clone().unalias() {
            Expr::Column(column) => of_column(&projection.input, projection.input.schema().maybe_index_of_column(&column)?, catalog),
            _ => None,
        },
        LogicalPlan::Filter(filter) => of_column(&filter.input, position, catalog),
        LogicalPlan::Sort(sort) => of_column(&sort.input, position, catalog),
        LogicalPlan::Limit(limit) => of_column(&limit.input, position, catalog),
        LogicalPlan::SubqueryAlias(alias) => of_column(&alias.input, position, catalog),
        LogicalPlan::Join(join) if matches!(join.join_type, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full) => {
            let left = join.left.schema().fields().len();
            if position < left { of_column(&join.left, position, catalog) } else { of_column(&join.right, position - left, catalog) }
        }
        _ => None,
    }
}
