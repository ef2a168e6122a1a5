//! `openai_embedding(options, text)`. A view computes it in an operator of its own. In a query it becomes a parameter, which the session
//! fills before the query runs.

use super::literals::parameter;
use super::{Typed, constant};
use crate::bind::ddl::objects::with_connection;
use crate::bind::query::QueryBinder;
use crate::statement::QueryEmbedding;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::Transformed;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{Expr, LogicalPlan, lit};
use eddyline_expr::direct::Formula;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::EMBEDDING;
use eddyline_expr::walk::{Walk, WalkPlan};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::secret_reference;
use eddyline_protocol::declared::DeclaredType;
use eddyline_types::json::{self, Json, Kind, ObjectBuilder};
use eddyline_types::sql_types::JSONB;
use eddyline_types::{Error, Result, SqlState, vector};
use std::sync::Arc;

/// The options and the text of a call.
pub(crate) fn as_call(expr: &Expr) -> Option<&[Expr; 2]> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == EMBEDDING => call.args.as_slice().try_into().ok(),
        _ => None,
    }
}

/// The options in a constant object.
pub(crate) fn endpoint_of(options: &Expr) -> Result<ConnectorSpec> {
    let wrong = |what: &str| Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("the options of openai_embedding() {what}"));
    let bytes = match constant(options)? {
        Some(ScalarValue::LargeBinary(Some(bytes))) if Json(&bytes).kind() == Kind::Object => bytes,
        _ => return Err(wrong("must be a constant JSON object")),
    };
    let options = Json(&bytes).fields().map(|(name, value)| match value.kind() {
        Kind::String | Kind::Number => Ok((name.to_owned(), value.text().to_owned())),
        _ => Err(wrong(&format!("must be strings or numbers, and \"{name}\" is not"))),
    });
    Ok(ConnectorSpec { options: options.collect::<Result<_>>()?, ..ConnectorSpec::default() })
}

impl QueryBinder<'_> {
    /// A call whose options are checked, and complete with those of their connection.
    pub(super) fn embedding(&mut self, options: Typed, text: Typed) -> Result<Typed> {
        let (mut endpoint, context) = (endpoint_of(&self.convert(options, &JSONB)?.expr)?, self.binder.context);
        if let Some(secret) = endpoint.options.remove("api_key_secret") {
            endpoint.options.insert("api_key".into(), secret_reference(&secret));
        }
        // Any reader may call it, and could send requests and keys anywhere.
        if endpoint.options.contains_key("api_base") && !context.catalog.is_superuser(context.user) {
            return Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, "permission denied to set api_base").with_hint("Use a connection."));
        }
        endpoint.options = with_connection(self.binder, &endpoint.options)?;
        context.system.check_endpoint(&endpoint)?;
        let mut object = ObjectBuilder::default();
        endpoint.options.iter().for_each(|(name, value)| json::build::string(value, object.value(name.as_str())));
        let options = Typed::new(lit(ScalarValue::LargeBinary(Some(object.finish()?))), JSONB);
        let dimensions = endpoint.options.get("dimensions").and_then(|length| length.trim().parse().ok());
        let declared = dimensions.map(|_| Arc::new(DeclaredType { dimensions, ..DeclaredType::default() }));
        Ok(self.registered(EMBEDDING, vec![options, text])?.declared_as(declared))
    }
}

/// Replaces each call in a query by a parameter behind those that it has.
pub(crate) fn as_parameters(plan: LogicalPlan, parameters: &[DataType]) -> Result<(LogicalPlan, Vec<QueryEmbedding>)> {
    let mut has_calls = false;
    crate::bind::plans::visit_plan(&plan, &mut |part| has_calls |= as_call(part).is_some());
    if !has_calls {
        return Ok((plan, Vec::new()));
    }
    let (mut calls, mut embeddings) = (Vec::new(), Vec::new());
    let mut replace = |part: Expr| {
        let Some([options, text]) = as_call(&part) else { return Ok(Transformed::no(part)) };
        let at = calls.iter().position(|known| *known == part).unwrap_or(calls.len());
        if at == calls.len() {
            let per_row =
                |_| Error::unsupported("openai_embedding() of a column in a query is not supported").with_hint("Use a materialized view.");
            embeddings.push(QueryEmbedding {
                endpoint: endpoint_of(options)?,
                text: Arc::new(Formula::new(text, parameters, &|_| None).map_err(per_row)?),
            });
            calls.push(part);
        }
        Ok(Transformed::yes(parameter(&format!("${}", parameters.len() + at + 1), Some(vector::data_type())).expr))
    };
    let external = |error: Error| DataFusionError::External(Box::new(error));
    let plan = plan.map_all_up(|node| node.map_own(|expr| expr.map_up(|part| replace(part).map_err(external)))).map_err(from_datafusion)?;
    Ok((plan.data, embeddings))
}
