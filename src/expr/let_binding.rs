//! Let bindings, which evaluate an operand once.
//!
//! An expression is a tree, so COALESCE and BETWEEN copy their operand. Nested, they would double
//! at each level, and the copies of a volatile call would differ. Such an operand becomes the
//! argument of a function whose body is the rest. Others are still copied, because the optimizer
//! cannot see into the body.

use crate::compiled::{CompiledExpr, into_column};
use crate::encode::{column_name, positional_schema, too_deep};
use crate::functions::{BOUND_CHAT, CHAT, EMBEDDING};
use crate::guard::{ROUTINE_PREFIX, guarded};
use crate::walk::WalkTree;
use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DataFusionError, Result, internal_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TypeSignature, Volatility,
};
use eddyline_types::Error;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

/// Operators and calls in an operand that is still copied.
const MAX_COPIED: usize = 64;

/// The same in one expression.
pub const MAX_OPERATORS: usize = 200_000;

pub(crate) fn is_coalesce(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == "coalesce" && call.args.len() > 1)
}

/// The operators and calls of an expression once COALESCE has become CASE, or `limit` if there are
/// more.
pub(crate) fn expanded_size(expr: &Expr, limit: usize) -> usize {
    let mut size = 0;
    expr.has(|part| {
        size += usize::from(!matches!(part, Expr::Literal(..) | Expr::Column(_)));
        size += if is_sealed(part) { MAX_COPIED } else { 0 };
        if let (true, Expr::ScalarFunction(call)) = (is_coalesce(part), part) {
            for copied in &call.args[..call.args.len() - 1] {
                size += if size < limit { expanded_size(copied, limit - size) } else { 0 };
            }
        }
        size >= limit
    });
    size.min(limit)
}

/// The operators and calls of an expression, sealed ones included, or `limit` if there are more.
pub fn operators(expr: &Expr, limit: usize) -> usize {
    let mut count = 0;
    expr.has(|part| {
        let own = usize::from(!matches!(part, Expr::Literal(..) | Expr::Column(_)));
        count += function_of(part).and_then(|function| function.sealed_operators).unwrap_or(own);
        count >= limit
    });
    count.min(limit)
}

pub fn is_large(operand: &Expr) -> bool {
    expanded_size(operand, MAX_COPIED + 1) > MAX_COPIED
}

/// Which calls a body may hide from later passes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HiddenCalls {
    /// Immutable built-in functions. The planner of a view gives others an operator of their own.
    Pure,
    All,
}

/// `expr` with each of the `operands` evaluated once, for all rows. It is returned unchanged if the
/// rest has anything that must stay visible, such as a column or a subquery.
pub fn bind(expr: Expr, operands: &[&Expr]) -> Expr {
    // Two such calls are equal, but their values are not.
    let is_ambiguous =
        |at: usize| operands[at].is_volatile() && operands[..at].contains(&operands[at]);
    let mut args = Vec::new();
    let is_operand = |part: &Expr| operands.contains(&part);
    match abstracted(expr.clone(), &is_operand, HiddenCalls::Pure, &mut args) {
        Some(body) if !args.is_empty() && !(0..operands.len()).any(is_ambiguous) => {
            LetFunction::new(body).call(args)
        }
        _ => expr,
    }
}

/// Whether copies of an operand could be many, or could differ.
pub fn must_not_be_copied(operand: &Expr) -> bool {
    is_large(operand) || operand.is_volatile()
}

/// [`bind`], if `expr` has copies of an operand that [must have none](must_not_be_copied).
pub fn without_copies(expr: Expr, operands: &[&Expr]) -> Expr {
    let mut uses_left = operands.iter().filter(|operand| must_not_be_copied(operand)).count();
    let search = expr.apply(|part| {
        Ok(match operands.contains(&part) {
            false => TreeNodeRecursion::Continue,
            true if !must_not_be_copied(part) => TreeNodeRecursion::Jump,
            true if uses_left == 0 => TreeNodeRecursion::Stop,
            true => {
                uses_left -= 1;
                TreeNodeRecursion::Jump
            }
        })
    });
    if matches!(search, Ok(TreeNodeRecursion::Stop)) { bind(expr, operands) } else { expr }
}

fn variable(position: usize) -> Expr {
    Expr::Column(Column::new_unqualified(column_name(position)))
}

/// Replaces operands and parameters by variables, and adds them to `args`.
fn abstracted(
    expr: Expr,
    is_operand: &dyn Fn(&Expr) -> bool,
    hidden: HiddenCalls,
    args: &mut Vec<Expr>,
) -> Option<Expr> {
    let mut is_closed = true;
    let body = expr.transform_down(|part| {
        if matches!(part, Expr::Literal(..)) {
            return Ok(Transformed::no(part));
        }
        if !matches!(part, Expr::Placeholder(_)) && !is_operand(&part) {
            is_closed &= may_be_hidden(&part, hidden);
            return Ok(Transformed::no(part));
        }
        let position = args.iter().position(|arg| *arg == part).unwrap_or_else(|| {
            args.push(part);
            args.len() - 1
        });
        Ok(Transformed::new(variable(position), true, TreeNodeRecursion::Jump))
    });
    body.ok().filter(|_| is_closed).map(|body| body.data)
}

pub(crate) fn may_be_hidden(node: &Expr, hidden: HiddenCalls) -> bool {
    match node {
        Expr::ScalarFunction(call) => {
            hidden == HiddenCalls::All
                || call.func.signature().volatility == Volatility::Immutable
                    && ![EMBEDDING, CHAT, BOUND_CHAT].contains(&call.name())
        }
        Expr::BinaryExpr(_)
        | Expr::Not(_)
        | Expr::Negative(_)
        | Expr::IsNull(_)
        | Expr::IsNotNull(_)
        | Expr::IsTrue(_)
        | Expr::IsNotTrue(_)
        | Expr::IsFalse(_)
        | Expr::IsNotFalse(_)
        | Expr::Like(_)
        | Expr::InList(_)
        | Expr::Case(_)
        | Expr::Cast(_)
        | Expr::TryCast(_) => true,
        _ => false,
    }
}

/// Whether evaluating it for rows that do not need it can make no difference.
pub(crate) fn is_input(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) | Expr::ScalarSubquery(_) => true,
        // Such as `now()`, which only the optimizer can evaluate.
        Expr::ScalarFunction(call) => {
            call.args.is_empty()
                && call.func.signature().volatility == Volatility::Stable
                && !call.name().starts_with(ROUTINE_PREFIX)
        }
        _ => false,
    }
}

/// Binds the large and the volatile arguments of each COALESCE. An argument is still evaluated only
/// if those before it are NULL.
pub(crate) fn bind_in_coalesce(expr: Expr, hidden: HiddenCalls) -> Result<Transformed<Expr>> {
    let must_bind = |arg: &Expr| is_large(arg) || hidden == HiddenCalls::All && arg.is_volatile();
    expr.map_up(|part| {
        let (func, mut args) = match (is_coalesce(&part), part) {
            (true, Expr::ScalarFunction(call)) if call.args.iter().rev().skip(1).any(must_bind) => {
                (call.func, call.args)
            }
            (_, other) => return Ok(Transformed::no(other)),
        };
        for at in (0..args.len() - 1).rev() {
            if !must_bind(&args[at]) {
                continue;
            }
            let mut inputs = vec![args[at].clone()];
            let later = args[at + 1..]
                .iter()
                .map(|arg| abstracted(arg.clone(), &is_input, hidden, &mut inputs));
            if let Some(body) = [Some(variable(0))].into_iter().chain(later).collect() {
                args.truncate(at);
                args.push(LetFunction::new(func.call(body)).call(inputs));
            }
        }
        let bound = if args.len() == 1 { args.remove(0) } else { func.call(args) };
        if is_coalesce(&bound) && expanded_size(&bound, MAX_OPERATORS) == MAX_OPERATORS {
            return Err(external(too_deep()));
        }
        Ok(Transformed::yes(bound))
    })
}

/// `expr` as a function of its inputs. All its other parts [may be hidden](may_be_hidden).
pub(crate) fn seal(expr: Expr) -> Expr {
    let mut args = Vec::new();
    match abstracted(expr.clone(), &is_input, HiddenCalls::Pure, &mut args) {
        Some(body) => {
            let sealed_operators = Some(operators(&body, MAX_OPERATORS + 1));
            LetFunction { sealed_operators, ..LetFunction::new(body) }.call(args)
        }
        None => expr,
    }
}

fn function_of(expr: &Expr) -> Option<&LetFunction> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.func.inner().downcast_ref()
}

pub(crate) fn is_sealed(expr: &Expr) -> bool {
    function_of(expr).is_some_and(|function| function.sealed_operators.is_some())
}

pub(crate) fn body_of(expr: &Expr) -> Option<&Expr> {
    function_of(expr).map(|function| &function.body)
}

/// The expression without let bindings, which have no stored form.
pub(crate) fn inlined(expr: Expr) -> Result<Expr> {
    let inline = |part: Expr| {
        let (Some(body), Expr::ScalarFunction(call)) = (body_of(&part), &part) else {
            return Ok(Transformed::no(part));
        };
        let whole = inlined(body.clone())?.map_up(|leaf| {
            let position =
                |column: &Column| (0..call.args.len()).find(|at| column.name == column_name(*at));
            Ok(match leaf.try_as_col().and_then(position) {
                Some(at) => Transformed::yes(call.args[at].clone()),
                None => Transformed::no(leaf),
            })
        })?;
        let mut nodes = 0..MAX_OPERATORS;
        if whole.data.has(|_| nodes.next().is_none()) {
            return Err(external(too_deep()));
        }
        Ok(Transformed::yes(whole.data))
    };
    Ok(expr.map_up(inline)?.data)
}

fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Evaluates `body`, whose columns are the arguments.
#[derive(Debug)]
struct LetFunction {
    /// DataFusion tells expressions apart by their names, so it depends on the body.
    name: String,
    body: Expr,
    signature: Signature,
    /// Set if the body stands for a large expression, to its operators: see [`crate::sealing`].
    sealed_operators: Option<usize>,
    field: ByArguments<FieldRef>,
    compiled: ByArguments<CompiledExpr>,
}

/// What was computed for the first types that a function's arguments had.
#[derive(Debug)]
struct ByArguments<T>(OnceLock<(Schema, T)>);

impl<T: Clone> ByArguments<T> {
    fn get(&self, arguments: &Schema, compute: impl FnOnce() -> Result<T>) -> Result<T> {
        if let Some((_, known)) = self.0.get().filter(|(known, _)| known == arguments) {
            return Ok(known.clone());
        }
        let computed = compute()?;
        self.0.get_or_init(|| (arguments.clone(), computed.clone()));
        Ok(computed)
    }
}

fn variables<'t>(types: impl Iterator<Item = &'t DataType>) -> Schema {
    let field = |(at, of): (usize, &DataType)| Field::new(column_name(at), of.clone(), true);
    Schema::new(Vec::from_iter(types.enumerate().map(field)))
}

impl PartialEq for LetFunction {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || self.name == other.name && self.body == other.body
    }
}

impl Eq for LetFunction {}

impl Hash for LetFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl LetFunction {
    fn new(body: Expr) -> Self {
        let mut hasher = std::hash::DefaultHasher::new();
        body.hash(&mut hasher);
        let name = format!("let_{:016x}", hasher.finish());
        let mut volatility = Volatility::Immutable;
        body.has(|part| {
            if let Expr::ScalarFunction(call) = part {
                volatility = volatility.max(call.func.signature().volatility);
            }
            false
        });
        let arguments = vec![TypeSignature::VariadicAny, TypeSignature::Nullary];
        LetFunction {
            name,
            body,
            signature: Signature::one_of(arguments, volatility),
            sealed_operators: None,
            field: ByArguments(OnceLock::new()),
            compiled: ByArguments(OnceLock::new()),
        }
    }

    fn call(self, args: Vec<Expr>) -> Expr {
        ScalarUDF::from(self).call(args)
    }
}

impl ScalarUDFImpl for LetFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("the type of a let binding depends on the fields of its arguments")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        crate::cancellation::point();
        let arguments = variables(args.arg_fields.iter().map(|field| field.data_type()));
        self.field.get(&arguments, || {
            let schema = positional_schema(&arguments).map_err(external)?;
            Ok(Arc::new(Field::clone(&self.body.to_field(&schema)?.1).with_name(&self.name)))
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let columns = args.args.into_iter().map(|arg| into_column(arg, args.number_rows));
        let columns = columns.collect::<Result<Vec<_>, Error>>().map_err(external)?;
        let arguments = variables(columns.iter().map(|column| column.data_type()));
        let body = self.compiled.get(&arguments, || {
            CompiledExpr::from_logical(&guarded(self.body.clone())?, &arguments).map_err(external)
        })?;
        let rows = RecordBatchOptions::new().with_row_count(Some(args.number_rows));
        let batch = RecordBatch::try_new_with_options(Arc::new(arguments), columns, &rows)?;
        body.evaluate_strict(&batch).map(ColumnarValue::Array).map_err(external)
    }
}
