//! The expressions of direct plans.

use super::DirectSubquery;
use crate::CompiledExpr;
use crate::encode::column_name;
use crate::errors::from_datafusion;
use crate::guard::guarded;
use crate::walk::WalkTree;
use arrow::array::{
    ArrayRef, RecordBatch, RecordBatchOptions, TimestampMicrosecondArray, UInt32Array,
};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Expr;
use eddyline_env::clock::StatementTime;
use eddyline_types::{Error, Result};
use std::sync::Arc;

/// An input of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectOperand {
    Column(usize),
    Parameter(usize),
    /// A position in [`DirectExpr::subqueries`].
    Subquery(usize),
    Now,
}

/// An expression over the columns read so far and the parameters.
#[derive(Debug)]
pub struct DirectExpr {
    /// `None`: the only operand is the value.
    computed: Option<Box<(CompiledExpr, SchemaRef)>>,
    operands: Vec<DirectOperand>,
    data_type: DataType,
    /// The caller runs them first.
    pub subqueries: Vec<DirectSubquery>,
}

impl DirectExpr {
    /// `locate` resolves a column, and gives its type.
    pub fn new(
        expr: &Expr,
        parameters: &[DataType],
        locate: &dyn Fn(&Column) -> Option<(DirectOperand, DataType)>,
    ) -> Result<Self> {
        let (mut operands, mut fields) = (Vec::new(), Vec::new());
        let numbered = expr.clone().map_up(|part| {
            let found = match &part {
                Expr::Column(column) => locate(column),
                Expr::Placeholder(parameter) => {
                    let at = parameter.id[1..]
                        .parse::<usize>()
                        .ok()
                        .and_then(|number| number.checked_sub(1));
                    at.and_then(|at| {
                        Some((DirectOperand::Parameter(at), parameters.get(at)?.clone()))
                    })
                }
                Expr::ScalarFunction(call) if call.name() == "now" => {
                    Some((DirectOperand::Now, crate::pg_types::timestamptz()))
                }
                _ => return Ok(Transformed::no(part)),
            };
            let (operand, of) = found
                .ok_or_else(|| datafusion::common::plan_datafusion_err!("{part} is not known"))?;
            let at = operands.iter().position(|known| *known == operand).unwrap_or_else(|| {
                fields.push(Field::new(column_name(operands.len()), of, true));
                operands.push(operand);
                operands.len() - 1
            });
            Ok(Transformed::yes(Expr::Column(Column::new_unqualified(column_name(at)))))
        });
        let expr = numbered.and_then(|done| guarded(done.data)).map_err(from_datafusion)?;
        if let Expr::Column(_) = expr {
            return Ok(DirectExpr {
                computed: None,
                operands,
                data_type: fields[0].data_type().clone(),
                subqueries: Vec::new(),
            });
        }
        let schema = Arc::new(Schema::new(fields));
        let compiled = CompiledExpr::from_logical(&expr, &schema)?;
        Ok(DirectExpr {
            data_type: compiled.data_type().clone(),
            computed: Some(Box::new((compiled, schema))),
            operands,
            subqueries: Vec::new(),
        })
    }

    /// The result type.
    pub fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// Whether it certainly has the same value for all rows.
    pub fn is_constant(&self) -> bool {
        self.operands
            .iter()
            .all(|operand| matches!(operand, DirectOperand::Parameter(_) | DirectOperand::Now))
    }

    /// One value for each row. A parameter has one value, or one for each row. `subqueries` has the
    /// values of [`Self::subqueries`].
    pub fn evaluate(
        &self,
        columns: &[ArrayRef],
        rows: usize,
        parameters: &[ArrayRef],
        subqueries: &[ArrayRef],
    ) -> Result<ArrayRef> {
        let value = |operand: &DirectOperand| match *operand {
            DirectOperand::Column(at) => Ok(columns[at].clone()),
            DirectOperand::Subquery(at) => Ok(subqueries[at].clone()),
            DirectOperand::Now => Ok(Arc::new(
                TimestampMicrosecondArray::from_value(
                    StatementTime::current().transaction as i64,
                    rows,
                )
                .with_timezone("UTC"),
            ) as _),
            DirectOperand::Parameter(at) => match parameters.get(at) {
                Some(given) if rows == given.len() => Ok(given.clone()),
                Some(given) => {
                    crate::memory::reserve_copies(given, rows)?;
                    Ok(take(given, &UInt32Array::from_value(0, rows), None)?)
                }
                None => Err(Error::internal("a parameter has no value")),
            },
        };
        let Some((expr, schema)) = self.computed.as_deref() else {
            return value(&self.operands[0]);
        };
        let values = self.operands.iter().map(value).collect::<Result<_>>()?;
        expr.evaluate_strict(&RecordBatch::try_new_with_options(
            schema.clone(),
            values,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )?)
    }
}
