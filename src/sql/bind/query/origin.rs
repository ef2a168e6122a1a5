//! The source table and column of each result column, for RowDescription. JDBC's metadata and updatable result sets need them.

use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan, TableScan};
use eddyline_expr::bound::RelationSource;
use eddyline_protocol::catalog::FIRST_OID;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_types::wire_column::WireColumn;
use std::sync::Arc;

/// Adds origin metadata to the result columns.
pub(super) fn with_origins(output: &SchemaRef, types: &[ColumnDef], plan: &LogicalPlan, catalog: &Catalog) -> SchemaRef {
    let fields = output.fields().iter().enumerate().map(|(position, field)| {
        let field = Field::clone(field);
        let Some((scan, column)) = of_column(plan, position) else { return field };
        match scan.source.downcast_ref::<RelationSource>().map(|source| catalog.relations.get(&source.relation)) {
            Some(Some(relation)) if relation.columns.get(column).is_some_and(|c| !c.hidden) => from(field, relation, column),
            // asyncpg reads the kind of a type as the bytes of a `"char"`.
            None if scan.source.schema().field(column).name() == "typtype" => {
                field.with_metadata(WireColumn { table: 0, column: 0, type_oid: Some(18), modifier: None }.to_metadata())
            }
            _ => field,
        }
    });
    Arc::new(Schema::new(fields.zip(types).map(|(field, value)| with_padding(field, value)).collect::<Vec<_>>()))
}

/// A result is `char(n)`, and so is padded, by the type of its expression: a cast to text leaves no trace in the plan.
pub(crate) fn with_padding(field: Field, value: &ColumnDef) -> Field {
    let known = WireColumn::of(&field).unwrap_or(WireColumn { table: 0, column: 0, type_oid: None, modifier: None });
    let (type_oid, modifier) = match value.text_length().filter(|length| length.blanks_ignored) {
        Some(length) => (Some(1042), Some(length.chars as i32 + 4)),
        None if known.type_oid == Some(1042) => (None, None),
        None => return field,
    };
    field.with_metadata(WireColumn { type_oid, modifier, ..known }.to_metadata())
}

/// Marks a field as a column of a relation.
pub(crate) fn from(field: Field, relation: &Relation, column: usize) -> Field {
    let definition = &relation.columns[column];
    let number = relation.columns[..column].iter().filter(|c| !c.hidden).count() as i16 + 1;
    let origin = WireColumn {
        table: FIRST_OID + relation.id.0,
        column: number,
        type_oid: definition.text_length().map(|l| if l.blanks_ignored { 1042 } else { 1043 }),
        modifier: definition.text_length().map(|l| l.chars as i32 + 4),
    };
    field.with_metadata(origin.to_metadata())
}

fn of_column(plan: &LogicalPlan, position: usize) -> Option<(&TableScan, usize)> {
    match plan {
        LogicalPlan::TableScan(scan) => Some((scan, scan.projection.as_ref().map_or(Some(position), |p| p.get(position).copied())?)),
        LogicalPlan::Projection(projection) => match projection.expr.get(position)?.clone().unalias() {
            Expr::Column(column) => of_column(&projection.input, projection.input.schema().maybe_index_of_column(&column)?),
            _ => None,
        },
        // Some system tables are unions. A union of users' relations has no origin.
        LogicalPlan::Union(union) => {
            of_column(union.inputs.last()?, position).filter(|(scan, _)| scan.source.downcast_ref::<RelationSource>().is_none())
        }
        LogicalPlan::Filter(filter) => of_column(&filter.input, position),
        LogicalPlan::Sort(sort) => of_column(&sort.input, position),
        LogicalPlan::Limit(limit) => of_column(&limit.input, position),
        LogicalPlan::SubqueryAlias(alias) => of_column(&alias.input, position),
        LogicalPlan::Join(join) if matches!(join.join_type, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full) => {
            let left = join.left.schema().fields().len();
            if position < left { of_column(&join.left, position) } else { of_column(&join.right, position - left) }
        }
        _ => None,
    }
}
