//! Evaluation of encoded expressions over batches.
//!
//! A batch is evaluated as a whole. On a data error it is bisected until the failing rows are
//! isolated: those become NULL and are reported. Any other error, such as a broken invariant or an
//! unknown function, fails the call.
//!
//! A batch whose intermediate values are too large is evaluated in parts: see [`crate::memory`].

use crate::blocking::{has_like, is_large_batch};
use crate::encode::{decode, positional_schema};
use crate::errors::{from_datafusion, is_row_error};
use crate::let_binding::{HiddenCalls, bind_in_coalesce};
use crate::memory;
use crate::walk::WalkTree;
use crate::windows::narrowed;
use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Case;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{ColumnarValue, Expr, ExprSchemable};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use datafusion::scalar::ScalarValue;
use eddyline_env::{clock, watchdog};
use eddyline_types::{Error, Result};
use std::cell::LazyCell;
use std::sync::Arc;

/// A row whose expression failed: it evaluates to NULL and is recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowError {
    /// Position in the batch.
    pub row: usize,
    /// SQLSTATE, e.g. 22012.
    pub sqlstate: String,
    /// Message as Postgres would give it.
    pub message: String,
}

/// An expression ready to run over batches of one schema.
#[derive(Clone, Debug)]
pub struct CompiledExpr {
    kind: CompiledForm,
    data_type: DataType,
    /// See [`memory::repeated_constant_bytes`].
    constant_bytes: usize,
    has_side_effects: bool,
}

#[derive(Clone, Debug)]
enum CompiledForm {
    /// The column itself: nothing to compute.
    Column(usize),
    /// The same for every row.
    Constant(ScalarValue),
    /// Everything else, and whether it has one of Arrow's `LIKE`s.
    Physical(Arc<dyn PhysicalExpr>, bool),
}

/// Replaces the functions that DataFusion leaves to its optimizer: `coalesce`, and `now`, which
/// becomes the transaction's time. It also makes [`LIKE`](crate::like) interruptible.
pub fn executable(expr: Expr) -> datafusion::common::Result<Expr> {
    let now = LazyCell::new(|| {
        ScalarValue::TimestampMicrosecond(
            Some(clock::StatementTime::current().transaction as i64),
            Some("UTC".into()),
        )
    });
    let replaced = bind_in_coalesce(expr, HiddenCalls::All)?.data.map_up(|expr| {
        Ok(match expr {
            Expr::ScalarFunction(call) if call.func.name() == "now" => {
                Transformed::yes(Expr::Literal(now.clone(), None))
            }
            Expr::ScalarFunction(mut call)
                if call.func.name() == "coalesce" && call.args.len() > 1 =>
            {
                let last = call.args.pop().map(Box::new);
                let branches = call
                    .args
                    .into_iter()
                    .map(|value| (Box::new(value.clone().is_not_null()), Box::new(value)));
                Transformed::yes(Expr::Case(Case::new(None, branches.collect(), last)))
            }
            other => crate::like::interruptible(other),
        })
    });
    Ok(replaced?.data)
}

/// Stored plans of earlier releases rescale and negate decimals with Arrow's kernels, which would
/// take NaN for a number.
fn with_nan(expr: Expr, input: &Schema) -> Result<Expr> {
    if !expr.has(|part| matches!(part, Expr::Cast(_) | Expr::Negative(_))) {
        return Ok(expr);
    }
    let schema = positional_schema(input)?;
    let is_decimal =
        |operand: &Expr| matches!(operand.get_type(&schema), Ok(DataType::Decimal128(..)));
    let replaced = expr.map_up(|part| {
        Ok(match (part, crate::functions::find("eddy_numeric_negate")) {
            (Expr::Cast(cast), _)
                if !cast.field.data_type().is_integer() && is_decimal(&cast.expr) =>
            {
                Transformed::yes(crate::casts::opaque(*cast.expr, cast.field.data_type())?)
            }
            (Expr::Negative(operand), Some(negate)) if is_decimal(&operand) => {
                Transformed::yes(negate.call(vec![*operand]))
            }
            (other, _) => Transformed::no(other),
        })
    });
    Ok(replaced.map_err(from_datafusion)?.data)
}

/// Stored plans of release 7d7718c pass text to functions in the layout that `json` has now.
fn with_plain_text(expr: Expr, input: &Schema) -> Result<Expr> {
    if !expr.has(|part| matches!(part, Expr::ScalarFunction(_))) {
        return Ok(expr);
    }
    let schema = positional_schema(input)?;
    let is_view = |arg: &Expr| matches!(arg.get_type(&schema), Ok(DataType::Utf8View));
    let is_source = |part: &Expr| match part {
        Expr::Cast(cast) => *cast.field.data_type() == DataType::Utf8View,
        _ => matches!(part, Expr::Column(_) | Expr::Literal(..)) && is_view(part),
    };
    if !expr.has(is_source) {
        return Ok(expr);
    }
    let replaced = expr.map_up(|mut part| {
        let is_unresolved =
            matches!(part, Expr::ScalarFunction(_)) && part.get_type(&schema).is_err();
        if is_unresolved && let Expr::ScalarFunction(call) = &mut part {
            call.args
                .iter_mut()
                .filter(|arg| is_view(arg))
                .for_each(|arg| *arg = datafusion::logical_expr::cast(arg.clone(), DataType::Utf8));
        }
        Ok(Transformed::new_transformed(part, is_unresolved))
    });
    Ok(replaced.map_err(from_datafusion)?.data)
}

/// Decodes an expression of any release.
fn restore(bytes: &[u8], input: &Schema) -> Result<Expr> {
    with_nan(with_plain_text(decode(bytes)?, input)?, input)
}

/// The result of an expression with one value per row, if it fits into the current allowance of
/// memory.
pub fn into_column(value: ColumnarValue, rows: usize) -> Result<ArrayRef> {
    match value {
        ColumnarValue::Array(array) => memory::check().map(|()| array),
        ColumnarValue::Scalar(value) => {
            memory::reserve(
                value.size().saturating_sub(size_of::<ScalarValue>()).saturating_mul(rows),
            )?;
            value.to_array_of_size(rows).map_err(from_datafusion)
        }
    }
}

impl CompiledExpr {
    /// Compiles an encoded expression (`protocol::plan::Expr::bytes`) for input columns `input`
    /// (columns are referred to by position).
    pub fn compile(expr: &[u8], input: &Schema) -> Result<Self> {
        Self::from_logical(&restore(expr, input)?, input)
    }

    /// Compiles a logical expression whose columns are named by position
    /// ([`crate::encode::column_name`]).
    pub fn from_logical(expr: &Expr, input: &Schema) -> Result<Self> {
        let schema = positional_schema(input)?;
        let kind = match expr {
            Expr::Column(c) => {
                CompiledForm::Column(schema.index_of_column(c).map_err(from_datafusion)?)
            }
            Expr::Literal(value, _) => CompiledForm::Constant(value.clone()),
            other => {
                let physical = create_physical_expr(
                    &executable(other.clone()).map_err(from_datafusion)?,
                    &schema,
                    &ExecutionProps::new(),
                    &PhysicalPlanningContext::default(),
                )
                .map_err(from_datafusion)?;
                CompiledForm::Physical(physical.clone(), has_like(physical.as_ref()))
            }
        };
        let data_type = match &kind {
            CompiledForm::Column(i) => input.field(*i).data_type().clone(),
            CompiledForm::Constant(value) => value.data_type(),
            CompiledForm::Physical(p, _) => {
                p.data_type(schema.as_arrow()).map_err(from_datafusion)?
            }
        };
        let (constant_bytes, has_side_effects) = match &kind {
            CompiledForm::Column(_) => (0, false),
            CompiledForm::Constant(value) => {
                (value.size().saturating_sub(size_of::<ScalarValue>()), false)
            }
            CompiledForm::Physical(p, _) => {
                (memory::repeated_constant_bytes(p.as_ref()), memory::has_side_effects(p.as_ref()))
            }
        };
        Ok(CompiledExpr { kind, data_type, constant_bytes, has_side_effects })
    }

    /// Compiles an encoded expression for batches that hold only the columns that it refers to:
    /// returns their positions in `input`, in the order in which a batch must have them. For
    /// expressions over rows that are costly to put together (join conditions).
    pub fn compile_narrow(expr: &[u8], input: &Schema) -> Result<(Self, Vec<usize>)> {
        let (narrow, positions) = narrowed(restore(expr, input)?, input)?;
        let compiled = Self::from_logical(&narrow, &input.project(&positions)?)?;
        Ok((compiled, positions))
    }

    /// Casts the result to a type. A stored plan keeps its column types even if a function's return
    /// type has changed.
    pub fn with_result_type(self, data_type: &DataType) -> Self {
        match self.kind {
            CompiledForm::Physical(..) => CompiledExpr { data_type: data_type.clone(), ..self },
            CompiledForm::Column(_) | CompiledForm::Constant(_) => self,
        }
    }

    /// Type of the result.
    pub fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// The input column, if the expression is a plain column reference.
    pub fn as_column(&self) -> Option<usize> {
        match &self.kind {
            CompiledForm::Column(i) => Some(*i),
            CompiledForm::Constant(_) | CompiledForm::Physical(..) => None,
        }
    }

    /// One value per row. A vectorised failure is retried on halves: failing rows give NULL and are
    /// pushed to `errors`, in row order.
    pub fn evaluate(&self, batch: &RecordBatch, errors: &mut Vec<RowError>) -> Result<ArrayRef> {
        match self.evaluate_strict(batch) {
            Ok(array) => Ok(array),
            Err(e) if is_row_error(&e) => {
                let mut parts = Vec::new();
                self.isolate(batch, 0, e, &mut parts, errors)?;
                let parts: Vec<&dyn Array> = parts.iter().map(|p| p.as_ref()).collect();
                Ok(arrow::compute::concat(&parts)?)
            }
            Err(e) => Err(e),
        }
    }

    /// One value per row, or the error of some failing row: for statements, where an error ends the
    /// statement.
    pub fn evaluate_strict(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        if self.as_column().is_some() {
            return self.evaluate_whole(batch);
        }
        memory::evaluate_in_parts(batch, self.has_side_effects, |part| self.evaluate_whole(part))
    }

    fn evaluate_whole(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let rows = batch.num_rows();
        memory::reserve(self.constant_bytes.saturating_mul(rows))?;
        let (physical, has_like) = match &self.kind {
            CompiledForm::Column(i) => return Ok(batch.column(*i).clone()),
            CompiledForm::Constant(value) => {
                return value.to_array_of_size(rows).map_err(from_datafusion);
            }
            CompiledForm::Physical(physical, has_like) => (physical, *has_like),
        };
        if rows == 0 {
            return Ok(arrow::array::new_empty_array(&self.data_type));
        }
        let value = watchdog::block_in_place_if(
            || has_like && is_large_batch(batch),
            || physical.evaluate(batch),
        );
        let array = into_column(value.map_err(from_datafusion)?, rows)?;
        if array.len() != rows {
            return Err(Error::internal(format!(
                "an expression gave {} values for {rows} rows",
                array.len()
            )));
        }
        if array.data_type() != &self.data_type {
            return Ok(arrow::compute::cast(&array, &self.data_type)?);
        }
        Ok(array)
    }

    /// Evaluates the halves of a batch that failed with `error`; `base` is its first row's position
    /// in the whole.
    fn isolate(
        &self,
        batch: &RecordBatch,
        base: usize,
        error: Error,
        parts: &mut Vec<ArrayRef>,
        errors: &mut Vec<RowError>,
    ) -> Result<()> {
        let rows = batch.num_rows();
        if rows == 1 {
            errors.push(RowError {
                row: base,
                sqlstate: error.sqlstate().0.to_string(),
                message: error.message().to_string(),
            });
            parts.push(new_null_array(&self.data_type, 1));
            return Ok(());
        }
        let middle = rows / 2;
        for (offset, length) in [(0, middle), (middle, rows - middle)] {
            let half = batch.slice(offset, length);
            match self.evaluate_strict(&half) {
                Ok(array) => parts.push(array),
                // Depth is the logarithm of the batch's rows.
                Err(e) if is_row_error(&e) => {
                    self.isolate(&half, base + offset, e, parts, errors)?
                }
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::encode;
    use crate::operators::Arithmetic;
    use arrow::array::{AsArray, Int64Array, StringArray};
    use arrow::datatypes::{Field, Int64Type};
    use datafusion::common::DFSchema;
    use datafusion::logical_expr::{cast, col, lit};

    fn batch(a: Vec<Option<i64>>, b: Vec<Option<i64>>, s: Vec<Option<&str>>) -> RecordBatch {
        let schema = Schema::new(vec![
            Field::new("a", DataType::Int64, true),
            Field::new("b", DataType::Int64, true),
            Field::new("s", DataType::Utf8, true),
        ]);
        RecordBatch::try_new(
            Arc::new(schema),
            vec![
                Arc::new(Int64Array::from(a)),
                Arc::new(Int64Array::from(b)),
                Arc::new(StringArray::from(s)),
            ],
        )
        .unwrap()
    }

    fn compile(expr: Expr, batch: &RecordBatch) -> CompiledExpr {
        let schema = DFSchema::try_from(batch.schema().as_ref().clone()).unwrap();
        CompiledExpr::compile(&encode(&expr, &schema).unwrap(), &batch.schema()).unwrap()
    }

    /// The first release stored calls of DataFusion's functions, which the build no longer
    /// contains.
    #[test]
    fn stored_calls_of_hash_functions_keep_their_results() {
        let batch = batch(vec![None], vec![None], vec![Some("abc")]);
        let call = |name: &str, args: Vec<Expr>| crate::registry::scalar(name).unwrap().call(args);
        let shown = |expr: Expr| {
            let values = compile(expr, &batch).evaluate_strict(&batch).unwrap();
            arrow::util::display::array_value_to_string(&values, 0).unwrap()
        };
        for (name, start) in [
            ("md5", "90015098"),
            ("sha224", "23097d22"),
            ("sha256", "ba7816bf"),
            ("sha384", "cb00753f"),
            ("sha512", "ddaf35a1"),
        ] {
            for of in [DataType::Utf8, DataType::Utf8View, DataType::Binary] {
                let argument = cast(col("s"), of.clone());
                assert!(
                    shown(call(name, vec![argument.clone()])).starts_with(start),
                    "{name}({of})"
                );
                assert!(
                    shown(call("digest", vec![argument, lit(name)])).starts_with(start),
                    "digest({of}, {name})"
                );
            }
        }
        for (name, start) in
            [("blake2b", "ba80a53f"), ("blake2s", "508c5e8c"), ("blake3", "6437b3ac")]
        {
            assert!(shown(call("digest", vec![col("s"), lit(name)])).starts_with(start), "{name}");
        }
    }

    #[test]
    fn results_keep_the_type_that_a_plan_was_made_with() {
        let batch = batch(vec![Some(1), None], vec![Some(2), Some(3)], vec![None, None]);
        for data_type in [DataType::Utf8View, DataType::Utf8] {
            let expr = compile(cast(col("a") + lit(1i64), DataType::Utf8), &batch)
                .with_result_type(&data_type);
            assert_eq!(expr.evaluate_strict(&batch).unwrap().data_type(), &data_type);
            assert_eq!(expr.evaluate_strict(&batch.slice(0, 0)).unwrap().data_type(), &data_type);
        }
    }

    #[test]
    fn columns_and_literals_need_no_kernel() {
        let batch = batch(vec![Some(1), None], vec![Some(2), Some(3)], vec![None, None]);
        assert_eq!(compile(col("b"), &batch).as_column(), Some(1));
        let seven = compile(lit(7i64), &batch).evaluate(&batch, &mut Vec::new()).unwrap();
        assert_eq!(seven.as_primitive::<Int64Type>().values(), &[7, 7]);
    }

    #[test]
    fn only_poison_rows_become_null() {
        let rows = 1000usize;
        let bad = [0usize, 1, 499, 500, 998, 999];
        let a: Vec<_> = (0..rows).map(|i| Some(i as i64 * 10)).collect();
        let b: Vec<_> = (0..rows).map(|i| Some(if bad.contains(&i) { 0 } else { 5 })).collect();
        let batch = batch(a, b, vec![None; rows]);
        let expr = compile(Arithmetic::Divide.call(col("a"), col("b")), &batch);
        let mut errors = Vec::new();
        let out = expr.evaluate(&batch, &mut errors).unwrap();
        let out = out.as_primitive::<Int64Type>();
        for i in 0..rows {
            assert_eq!(out.is_null(i), bad.contains(&i), "row {i}");
            if out.is_valid(i) {
                assert_eq!(out.value(i), i as i64 * 2);
            }
        }
        assert_eq!(errors.iter().map(|e| e.row).collect::<Vec<_>>(), bad);
        assert!(errors.iter().all(|e| e.sqlstate == "22012" && e.message == "division by zero"));
    }

    #[test]
    fn failures_say_what_postgres_says() {
        let batch = batch(
            vec![Some(i64::MAX), Some(3_000_000_000)],
            vec![Some(1), Some(0)],
            vec![Some("12"), Some("abc")],
        );
        let check = |expr: Expr, row: usize, sqlstate: &str, message: &str| {
            let mut errors = Vec::new();
            compile(expr, &batch).evaluate(&batch, &mut errors).unwrap();
            let found = errors.iter().find(|e| e.row == row).expect("the row fails");
            assert_eq!((found.sqlstate.as_str(), found.message.as_str()), (sqlstate, message));
        };
        check(Arithmetic::Add.call(col("a"), col("b")), 0, "22003", "bigint out of range");
        check(Arithmetic::Multiply.call(col("a"), lit(2i64)), 0, "22003", "bigint out of range");
        check(Arithmetic::Modulo.call(col("a"), col("b")), 1, "22012", "division by zero");
        check(
            cast(col("s"), DataType::Int64),
            1,
            "22P02",
            "invalid input syntax for type bigint: \"abc\"",
        );
        check(cast(col("a"), DataType::Int32), 1, "22003", "integer out of range");
        check(
            cast(col("s"), DataType::Timestamp(arrow::datatypes::TimeUnit::Microsecond, None)),
            1,
            "22007",
            "invalid input syntax for type timestamp: \"abc\"",
        );
        check(
            cast(col("s"), DataType::Boolean),
            1,
            "22P02",
            "invalid input syntax for type boolean: \"abc\"",
        );
        check(
            cast(col("s"), DataType::Decimal128(10, 2)),
            1,
            "22P02",
            "invalid input syntax for type numeric: \"abc\"",
        );
        check(cast(col("a"), DataType::Decimal128(5, 2)), 0, "22003", "numeric field overflow");
    }

    #[test]
    fn malformed_bytes_are_corruption() {
        let schema = Schema::empty();
        for bytes in [&[][..], &[9, 1, 2], &[1, 255, 255, 255]] {
            assert_eq!(
                CompiledExpr::compile(bytes, &schema).unwrap_err().kind(),
                eddyline_types::ErrorKind::Corruption
            );
        }
    }
}
