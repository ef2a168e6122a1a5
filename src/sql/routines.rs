//! Calls of functions in other languages, as expressions. A statement evaluates them through its
//! session. A view has operators for them.

use crate::side_effects;
use crate::statement::RoutineRunner;
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, internal_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, Expr, Limit, LogicalPlan,
    Projection, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Sort, TypeSignature,
    Volatility,
};
use eddyline_expr::guard::ROUTINE_PREFIX;
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_protocol::function::{FunctionVolatility, Routine};
use eddyline_types::Error;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

struct RoutineFunction {
    name: String,
    routine: Arc<Routine>,
    /// Tells volatile calls with constant arguments apart, so that they do not share a result.
    site: usize,
    signature: Signature,
    runner: Option<RoutineRunner>,
}

impl RoutineFunction {
    fn new(routine: Arc<Routine>, site: usize, runner: Option<RoutineRunner>) -> Self {
        // The binder would compute an immutable call with constant arguments itself.
        let is_volatile = routine.definition.volatility == FunctionVolatility::Volatile;
        let volatility = if is_volatile { Volatility::Volatile } else { Volatility::Stable };
        let signature =
            Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], volatility);
        RoutineFunction {
            name: format!("{ROUTINE_PREFIX}{}", routine.function.name),
            routine,
            site,
            signature,
            runner,
        }
    }
}

impl std::fmt::Debug for RoutineFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartialEq for RoutineFunction {
    fn eq(&self, other: &Self) -> bool {
        (self.site, &self.routine) == (other.site, &other.routine)
    }
}

impl Eq for RoutineFunction {}

impl Hash for RoutineFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.site, &self.name).hash(state);
    }
}

impl ScalarUDFImpl for RoutineFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.routine.result_type())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let external = |error: Error| DataFusionError::External(Box::new(error));
        let runner = self.runner.as_ref().ok_or_else(|| external(misplaced(&self.routine)))?;
        let columns = args
            .args
            .iter()
            .map(|value| value.to_array(args.number_rows))
            .collect::<Result<Vec<ArrayRef>>>()?;
        runner(&self.routine, columns, args.number_rows).map(ColumnarValue::Array).map_err(external)
    }
}

/// An aggregate whose state a view keeps. Its argument is a row of the function's arguments and a
/// weight.
#[derive(Debug, PartialEq, Eq, Hash)]
struct RoutineAggregate(RoutineFunction);

impl AggregateUDFImpl for RoutineAggregate {
    fn name(&self) -> &str {
        &self.0.name
    }

    fn signature(&self) -> &Signature {
        &self.0.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.0.routine.result_type())
    }

    fn accumulator(&self, _: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        internal_err!("{} is planned only for views", self.0.name)
    }
}

pub fn call(
    routine: Arc<Routine>,
    site: usize,
    runner: Option<RoutineRunner>,
    args: Vec<Expr>,
) -> Expr {
    ScalarUDF::from(RoutineFunction::new(routine, site, runner)).call(args)
}

pub fn aggregate(routine: Arc<Routine>, row: Expr) -> Expr {
    AggregateUDF::from(RoutineAggregate(RoutineFunction::new(routine, 0, None))).call(vec![row])
}

/// The function and the arguments of a call.
pub fn as_call(expr: &Expr) -> Option<(&Arc<Routine>, &[Expr])> {
    let Expr::ScalarFunction(call) = expr else { return None };
    Some((&call.func.inner().downcast_ref::<RoutineFunction>()?.routine, &call.args))
}

/// The same for [`aggregate`].
pub fn as_aggregate(expr: &Expr) -> Option<(&Arc<Routine>, &Expr)> {
    match expr {
        Expr::Alias(alias) => as_aggregate(&alias.expr),
        Expr::AggregateFunction(call) => Some((
            &call.func.inner().downcast_ref::<RoutineAggregate>()?.0.routine,
            call.params.args.first()?,
        )),
        _ => None,
    }
}

pub fn has_call(expr: &Expr) -> bool {
    expr.has(|part| as_call(part).is_some())
}

/// Whether a plan or one of its subqueries calls a function that passes a test.
pub fn plan_calls(plan: &LogicalPlan, test: impl Fn(&Routine) -> bool) -> bool {
    let mut is_found = false;
    crate::bind::plans::visit_plan(plan, &mut |part| {
        is_found |= as_call(part)
            .map(|call| call.0)
            .or(as_aggregate(part).map(|call| call.0))
            .is_some_and(|routine| test(routine));
    });
    is_found
}

/// Moves the calls of a select list above its ORDER BY and LIMIT, unless the order reads them. Only
/// the rows that pass then cost a call, or have a side effect.
pub(crate) fn after_limits(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !plan_calls(&plan, |_| true) && side_effects::count_calls(&plan)? == 0 {
        return Ok(plan);
    }
    Ok(plan
        .map_all_up(|node| Ok(after_limit(&node)?.map_or(Transformed::no(node), Transformed::yes)))?
        .data)
}

fn after_limit(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let LogicalPlan::Limit(limit) = plan else { return Ok(None) };
    if let Some(LogicalPlan::Projection(above)) = crate::unnest::below_projection(limit)? {
        let with_input = |input| {
            Projection::try_new_with_schema(
                above.expr.clone(),
                Arc::new(input),
                above.schema.clone(),
            )
        };
        return after_limit(&above.input)?
            .map(|input| with_input(input).map(LogicalPlan::Projection))
            .transpose();
    }
    let LogicalPlan::Sort(sort) = limit.input.as_ref() else { return Ok(None) };
    let LogicalPlan::Projection(list) = sort.input.as_ref() else { return Ok(None) };
    let (mut early, mut late) = (
        list.input.schema().columns().into_iter().map(Expr::Column).collect::<Vec<_>>(),
        Vec::new(),
    );
    for (expr, column) in list.expr.iter().zip(list.schema.columns()) {
        if sort.expr.iter().any(|key| key.expr.column_refs().contains(&column))
            && !matches!(expr, Expr::Column(_))
        {
            early.push(expr.clone());
            late.push(Expr::Column(column));
        } else {
            late.push(expr.clone());
        }
    }
    let has_late_call =
        late.iter().any(|expr| has_call(expr) || side_effects::has_side_effects(expr));
    // A name of the list may also be one of its input.
    let (true, Ok(early)) = (has_late_call, Projection::try_new(early, list.input.clone())) else {
        return Ok(None);
    };
    let sorted =
        LogicalPlan::Sort(Sort { input: Arc::new(LogicalPlan::Projection(early)), ..sort.clone() });
    let limited = LogicalPlan::Limit(Limit { input: Arc::new(sorted), ..limit.clone() });
    Ok(Some(LogicalPlan::Projection(Projection::try_new_with_schema(
        late,
        Arc::new(limited),
        list.schema.clone(),
    )?)))
}

fn misplaced(routine: &Routine) -> Error {
    Error::unsupported(format!(
        "function {} is not written in SQL, and cannot be called here",
        routine.function.name
    ))
    .with_hint(
        "Call it in a query, or in a column of a subquery. Definitions of tables and indexes, and \
         ON CONFLICT, cannot call it.",
    )
}

/// Refuses calls in an expression that is serialized.
pub(crate) fn check_absent(expr: &Expr) -> eddyline_types::Result<()> {
    let mut found = None;
    expr.has(|part| {
        found = as_call(part).map(|(routine, _)| misplaced(routine));
        found.is_some()
    });
    found.map_or(Ok(()), Err)
}
