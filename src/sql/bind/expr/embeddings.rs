//! Model calls: `openai_embedding(options, text)` and `openai_chat(options, prompt [, type])`. A
//! view computes each in an operator of its own. In a query it becomes a parameter, which the
//! session fills before the query runs.

mod conditions;
mod subqueries;

pub use conditions::{ModelCalls, replace_calls};
pub(crate) use subqueries::lift_calls;

use super::calls::types_of;
use super::parameters::parameter;
use super::value::{internal, null};
use super::{TypedExpr, constant};
use crate::bind::connections::{check_caps, with_connection};
use crate::bind::query::QueryBinder;
use crate::statement::QueryEmbedding;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility, lit};
use eddyline_expr::direct::DirectExpr;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::functions::{BOUND_CHAT, CHAT, EMBEDDING};
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_protocol::catalog::secret_reference;
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_protocol::{ConnectorSpec, codec};
use eddyline_types::json::{self, Json, JsonKind, ObjectBuilder};
use eddyline_types::sql_types::JSONB;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The options and the text of a call.
pub fn as_call(expr: &Expr) -> Option<&[Expr; 2]> {
    match expr {
        Expr::ScalarFunction(call) if [EMBEDDING, BOUND_CHAT].contains(&call.name()) => {
            call.args.last_chunk()
        }
        _ => None,
    }
}

/// The options of a bound call, and its result type.
pub fn endpoint_of(call: &Expr) -> Result<ConnectorSpec> {
    let (columns, options) =
        match if let Expr::ScalarFunction(call) = call { call.args.as_slice() } else { &[] } {
            [options, _] => (Vec::new(), options),
            [_, Expr::Literal(ScalarValue::Binary(Some(result)), _), options, _] => {
                (vec![codec::decode(result)?], options)
            }
            _ => return Err(Error::internal("a model call has lost its arguments")),
        };
    with_options(ConnectorSpec { columns, ..ConnectorSpec::default() }, options)
}

/// Adds the options in a constant object.
fn with_options(endpoint: ConnectorSpec, options: &Expr) -> Result<ConnectorSpec> {
    let function = endpoint.model_function();
    let wrong = |what: &str| {
        Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("the options of {function} {what}"))
    };
    let bytes = match constant(options)? {
        Some(ScalarValue::LargeBinary(Some(bytes))) if Json(&bytes).kind() == JsonKind::Object => {
            bytes
        }
        _ => return Err(wrong("must be a constant JSON object")),
    };
    let options = Json(&bytes).fields().map(|(name, value)| match value.kind() {
        JsonKind::String | JsonKind::Number => Ok((name.to_owned(), value.text().to_owned())),
        _ => Err(wrong(&format!("must be strings or numbers, and \"{name}\" is not"))),
    });
    Ok(ConnectorSpec { options: options.collect::<Result<_>>()?, ..endpoint })
}

impl QueryBinder<'_> {
    /// Checks the options of a call and completes them with those of their connection. Returns them
    /// also as an argument.
    fn model_options(
        &mut self,
        endpoint: ConnectorSpec,
        options: TypedExpr,
    ) -> Result<(ConnectorSpec, TypedExpr)> {
        let (mut endpoint, context) =
            (with_options(endpoint, &self.convert(options, &JSONB)?.expr)?, self.binder.context);
        if let Some(secret) = endpoint.options.remove("api_key_secret") {
            endpoint.options.insert("api_key".into(), secret_reference(&secret));
        }
        // Any reader may call it, and could send requests and keys anywhere.
        if endpoint.options.contains_key("api_base") && !context.catalog.is_superuser(context.user)
        {
            return Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                "permission denied to set api_base",
            )
            .with_hint("Use a connection."));
        }
        let given = std::mem::take(&mut endpoint.options);
        endpoint.options = with_connection(self.binder, &given)?;
        endpoint.options.extend(check_caps(self.binder, &given)?);
        context.system.check_endpoint(&endpoint)?;
        let mut object = ObjectBuilder::default();
        endpoint
            .options
            .iter()
            .for_each(|(name, value)| json::build::string(value, object.value(name.as_str())));
        let options = TypedExpr::new(lit(ScalarValue::LargeBinary(Some(object.finish()?))), JSONB);
        Ok((endpoint, options))
    }

    pub(super) fn embedding(&mut self, options: TypedExpr, text: TypedExpr) -> Result<TypedExpr> {
        let (endpoint, options) = self.model_options(ConnectorSpec::default(), options)?;
        let dimensions =
            endpoint.options.get("dimensions").and_then(|length| length.trim().parse().ok());
        let declared =
            dimensions.map(|_| Arc::new(DeclaredType { dimensions, ..DeclaredType::default() }));
        Ok(self.registered(EMBEDDING, vec![options, text])?.declared_as(declared))
    }

    /// As in `jsonb_populate_record`, an argument gives the result type. Its value is not used.
    pub(super) fn chat(&mut self, mut args: Vec<TypedExpr>) -> Result<TypedExpr> {
        if !args[1].is_untyped() && args[1].ty != DataType::Utf8 {
            return Err(unknown(CHAT, &types_of(&args)));
        }
        let result =
            args.split_off(2).pop().map_or_else(|| TypedExpr::literal(""), TypedExpr::into_whole);
        if result.is_untyped() {
            let error = Error::user(
                SqlState::DATATYPE_MISMATCH,
                "could not determine the result type of openai_chat()",
            );
            return Err(error.with_hint(
                "Give a NULL of that type as the third argument, such as NULL::boolean.",
            ));
        }
        let column = result.definition("answer");
        let definition = lit(ScalarValue::Binary(Some(codec::encode(&column)?)));
        let (_, options) = self.model_options(
            ConnectorSpec { columns: vec![column], ..ConnectorSpec::default() },
            args.remove(0),
        )?;
        let prompt = self.convert(args.remove(0), &DataType::Utf8)?;
        Ok(TypedExpr {
            expr: internal(
                BOUND_CHAT,
                vec![null(&result.ty)?, definition, options.expr, prompt.expr],
            ),
            ..result
        })
    }
}

/// Replaces each call in a query by an additional parameter.
pub(crate) fn as_parameters(
    plan: LogicalPlan,
    parameters: &[DataType],
) -> Result<(LogicalPlan, Vec<QueryEmbedding>)> {
    if !conditions::plan_has_call(&plan) {
        return Ok((plan, Vec::new()));
    }
    let mut replacer = QueryCalls {
        calls: ModelCalls::default(),
        given: parameters.len(),
        types: parameters.to_vec(),
    };
    let plan = replacer.replace_in_plan(plan, &[]).map_err(from_datafusion)?;
    let embedding = |(call, text): (&Expr, Expr)| {
        let endpoint = endpoint_of(call)?;
        let per_row = |_| {
            Error::unsupported(format!(
                "{} of a column in a query is not supported",
                endpoint.model_function()
            ))
            .with_hint("Use a materialized view.")
        };
        Ok(QueryEmbedding {
            text: Arc::new(DirectExpr::new(&text, &replacer.types, &|_| None).map_err(per_row)?),
            endpoint,
        })
    };
    Ok((plan, replacer.calls.texts().map(embedding).collect::<Result<_>>()?))
}

/// The calls of a query so far.
struct QueryCalls {
    calls: ModelCalls,
    /// How many parameters the statement has.
    given: usize,
    /// The types of those parameters, then one for each call.
    types: Vec<DataType>,
}

/// The conditions that all input rows of a node have met, and its own if it is a filter.
fn filters(plan: &LogicalPlan) -> Vec<Expr> {
    let passes_rows = |input: &&LogicalPlan| {
        use LogicalPlan::{Filter, Limit, Projection, Sort, SubqueryAlias, Window};
        matches!(
            input,
            Filter(_) | Limit(_) | Projection(_) | Sort(_) | SubqueryAlias(_) | Window(_)
        )
    };
    let chain = std::iter::successors(Some(plan), |plan| {
        if let [only] = plan.inputs()[..] { Some(only).filter(passes_rows) } else { None }
    });
    let predicates = chain.filter_map(|plan| {
        if let LogicalPlan::Filter(filter) = plan { Some(&filter.predicate) } else { None }
    });
    predicates
        .flat_map(split_conjunction)
        .filter(|condition| !conditions::has_call(condition))
        .cloned()
        .collect()
}

impl QueryCalls {
    fn replace_in_plan(
        &mut self,
        plan: LogicalPlan,
        outer: &[Expr],
    ) -> Result<LogicalPlan, DataFusionError> {
        let conditions = [outer, &filters(&plan)].concat();
        let plan = plan
            .map_children(|input| self.replace_in_plan(input, &conditions).map(Transformed::yes))?
            .data;
        let mut replace = |part: Expr, conditions: &[Expr]| self.replace(part, conditions);
        Ok(plan
            .map_own(|expr| replace_calls(expr, &conditions, &mut replace).map(Transformed::yes))?
            .data)
    }

    /// Whether a condition has one value that can be computed before the query runs.
    fn is_known(&self, condition: &Expr) -> bool {
        let varies = |part: &Expr| matches!(part, Expr::ScalarFunction(call) if call.func.signature().volatility != Volatility::Immutable);
        !condition.has(varies) && DirectExpr::new(condition, &self.types, &|_| None).is_ok()
    }

    fn replace(&mut self, part: Expr, conditions: &[Expr]) -> Result<Expr, DataFusionError> {
        if let Expr::ScalarSubquery(scalar) = &part {
            let plan = self.replace_in_plan(LogicalPlan::clone(&scalar.subquery), conditions)?;
            return Ok(Expr::ScalarSubquery(scalar.with_plan(Arc::new(plan))));
        }
        let known: Vec<Expr> = conditions
            .iter()
            .flat_map(split_conjunction)
            .filter(|part| self.is_known(part))
            .cloned()
            .collect();
        let is_result = |part: &Expr| matches!(part, Expr::Placeholder(p) if p.id[1..].parse().is_ok_and(|number: usize| number > self.given));
        let reads_results = known.iter().any(|condition| condition.has(is_result));
        let result = endpoint_of(&part)
            .map_err(|error| DataFusionError::External(Box::new(error)))?
            .model_result_type();
        let number = self.given + self.calls.add(part, known, reads_results) + 1;
        self.types.resize(self.types.len().max(number), result.clone());
        Ok(parameter(&format!("${number}"), Some(result)).expr)
    }
}
