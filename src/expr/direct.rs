//! Direct plans: queries that read a few rows by key, and run without the query engine. A prepared statement keeps its plan.
//!
//! The rows of one relation are read, then others are looked up for each of them. The columns of every read are appended to those before it.

use crate::CompiledExpr;
use crate::encode::column_name;
use crate::errors::from_datafusion;
use crate::guard::guarded;
use crate::walk::WalkTree;
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{SortOptions, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Expr;
use eddyline_types::{Error, ObjectId, Result};
use std::sync::Arc;

/// A read of one relation, followed by lookup joins, filters, a sort and a projection.
#[derive(Debug)]
pub struct DirectPlan {
    /// The driving relation.
    pub first: DirectRead,
    /// Its access path.
    pub access: DirectAccess,
    /// Filters on the driving relation alone.
    pub first_filters: Vec<DirectExpr>,
    /// Lookup joins, in execution order.
    pub joins: Vec<KeyJoin>,
    /// Conditions on the joined rows.
    pub filters: Vec<DirectExpr>,
    /// Empty if the rows come in the wanted order.
    pub sort: Vec<(DirectExpr, SortOptions)>,
    /// OFFSET.
    pub skip: Option<DirectExpr>,
    /// LIMIT.
    pub fetch: Option<DirectExpr>,
    /// The result's columns.
    pub output: Vec<DirectExpr>,
    /// For EXPLAIN.
    pub lines: Vec<String>,
}

/// Some columns of a table or a materialized view.
#[derive(Debug)]
pub struct DirectRead {
    /// The relation, or one of its indexes.
    pub relation: ObjectId,
    /// Positions and types.
    pub columns: Vec<(usize, DataType)>,
}

/// The access path of the driving relation.
#[derive(Debug)]
pub enum DirectAccess {
    /// By values of a key prefix that covers the distribution key. At most one column has several values.
    Keys(Vec<DirectKeyValues>),
    /// In key order.
    Range(KeyRangeRead),
    /// By their distance from a vector.
    Nearest(NearestRead),
}

/// The rows that a vector index finds for a vector.
#[derive(Debug)]
pub struct NearestRead {
    /// The index.
    pub index: ObjectId,
    /// The vector.
    pub query: DirectExpr,
}

/// The values of a key column.
#[derive(Debug)]
pub enum DirectKeyValues {
    /// `=` and IN.
    Listed(Vec<DirectExpr>),
    /// `= ANY`.
    Array(DirectExpr),
}

/// A scan with a fixed key prefix and a range on the next key column.
#[derive(Debug)]
pub struct KeyRangeRead {
    /// One value per prefix column.
    pub prefix: Vec<DirectExpr>,
    /// The lower and the upper bound, each with whether it is included.
    pub bounds: [Option<(DirectExpr, bool)>; 2],
    /// Scans in descending key order.
    pub is_reversed: bool,
}

/// A lookup join.
#[derive(Debug)]
pub struct KeyJoin {
    /// The inner relation.
    pub read: DirectRead,
    /// Values of a key prefix that covers the distribution key.
    pub key: Vec<DirectExpr>,
    /// For a LEFT JOIN, the rest of its condition.
    pub outer: Option<Vec<DirectExpr>>,
}

/// An input of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectOperand {
    Column(usize),
    Parameter(usize),
}

/// An expression over the columns read so far and the statement's parameters.
#[derive(Debug)]
pub struct DirectExpr {
    expr: CompiledExpr,
    operands: Vec<DirectOperand>,
    schema: SchemaRef,
}

impl DirectExpr {
    /// `locate` gives the position and type of a column.
    pub fn new(expr: &Expr, parameters: &[DataType], locate: &dyn Fn(&Column) -> Option<(usize, DataType)>) -> Result<Self> {
        let (mut operands, mut fields) = (Vec::new(), Vec::new());
        let numbered = expr.clone().map_up(|part| {
            let found = match &part {
                Expr::Column(column) => locate(column).map(|(at, of)| (DirectOperand::Column(at), of)),
                Expr::Placeholder(parameter) => {
                    let at = parameter.id[1..].parse::<usize>().ok().and_then(|number| number.checked_sub(1));
                    at.and_then(|at| Some((DirectOperand::Parameter(at), parameters.get(at)?.clone())))
                }
                _ => return Ok(Transformed::no(part)),
            };
            let (operand, of) = found.ok_or_else(|| datafusion::common::plan_datafusion_err!("{part} is not known"))?;
            let at = operands.iter().position(|known| *known == operand).unwrap_or_else(|| {
                fields.push(Field::new(column_name(operands.len()), of, true));
                operands.push(operand);
                operands.len() - 1
            });
            Ok(Transformed::yes(Expr::Column(Column::new_unqualified(column_name(at)))))
        });
        let (expr, schema) = (numbered.and_then(|done| guarded(done.data)).map_err(from_datafusion)?, Schema::new(fields));
        Ok(DirectExpr { expr: CompiledExpr::from_logical(&expr, &schema)?, operands, schema: Arc::new(schema) })
    }

    /// The result type.
    pub fn data_type(&self) -> &DataType {
        self.expr.data_type()
    }

    /// One value for each row.
    pub fn evaluate(&self, columns: &[ArrayRef], rows: usize, parameters: &[ArrayRef]) -> Result<ArrayRef> {
        let value = |operand: &DirectOperand| match *operand {
            DirectOperand::Column(at) => Ok(columns[at].clone()),
            DirectOperand::Parameter(at) => match parameters.get(at) {
                Some(given) if rows == 1 => Ok(given.clone()),
                Some(given) => {
                    crate::memory::reserve_copies(given, rows)?;
                    Ok(take(given, &UInt32Array::from_value(0, rows), None)?)
                }
                None => Err(Error::internal("a parameter has no value")),
            },
        };
        if let Some(at) = self.expr.as_column() {
            return value(&self.operands[at]);
        }
        let (values, options) =
            (self.operands.iter().map(value).collect::<Result<_>>()?, RecordBatchOptions::new().with_row_count(Some(rows)));
        self.expr.evaluate_strict(&RecordBatch::try_new_with_options(self.schema.clone(), values, &options)?)
    }
}
