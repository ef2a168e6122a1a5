//! The catalog and plans as they may be shown.

use super::{mentions_credentials, redacted_with};
use crate::bind::expr::embeddings::{as_call, endpoint_of};
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan, lit};
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_protocol::connector::options;
use eddyline_protocol::constraint::{IndexDetails, KeyPart};
use eddyline_protocol::{Catalog, Relation, StoredExpr};

/// A relation's definition as it may be shown. An earlier release may have stored it with
/// credentials.
pub fn redacted_definition(relation: &Relation) -> String {
    redacted_with(&relation.definition, true).into_owned()
}

/// The catalog as system tables may show it: without credentials in definitions, queries, functions
/// and options.
pub fn redacted_catalog(catalog: &Catalog) -> Catalog {
    let mut shown = catalog.clone();
    let may_have_credentials = |relation: &Relation| {
        relation.spec().is_some()
            || relation.function().is_some()
            || relation.index().is_some_and(|index| index.columns.is_empty())
            || mentions_credentials(&relation.definition)
    };
    shown.relations.update_where(may_have_credentials, |relation| {
        relation.definition = redacted_definition(relation);
        let redact = |text: &mut String| {
            if mentions_credentials(text) {
                *text = redacted_with(text, false).into_owned();
            }
        };
        relation.query_mut().into_iter().for_each(redact);
        if let Some(function) = relation.function_mut() {
            function
                .arguments
                .iter_mut()
                .flat_map(|argument| &mut argument.default)
                .for_each(redact);
            redact(&mut function.body);
        }
        if let Some(index) = relation.index_mut() {
            let IndexDetails { keys, predicate, .. } = &mut index.details;
            let keys = keys.iter_mut().filter_map(|key| match &mut key.value {
                KeyPart::Expression(expr) => Some(expr),
                KeyPart::Column(_) => None,
            });
            keys.chain(predicate).for_each(|expr| redact(&mut expr.sql.text));
        }
        for column in &mut relation.columns {
            column
                .default
                .iter_mut()
                .chain(&mut column.generated)
                .for_each(|expr| redact(&mut expr.text));
        }
        let given = relation
            .spec_mut()
            .into_iter()
            .flat_map(|spec| spec.options.iter_mut().chain(&mut spec.encode_options));
        given.for_each(|(name, value)| *value = options::redacted(name, value).into_owned());
    });
    redact_checks(&mut shown);
    for (name, value) in
        shown.connections.values_mut().flat_map(|connection| &mut connection.options)
    {
        *value = options::redacted(name, value).into_owned();
    }
    shown
}

/// Redacts the check constraints of tables, and the checks and defaults of their columns' domains.
fn redact_checks(catalog: &mut Catalog) {
    let has_checks = |relation: &Relation| {
        let domains = relation.columns.iter().flat_map(|column| {
            std::iter::successors(column.ty.domain.as_ref(), |domain| domain.parent.as_ref())
        });
        let mut checks =
            relation.rules.checks.iter().chain(domains.clone().flat_map(|domain| &domain.checks));
        checks.any(|check| mentions_credentials(&check.condition.sql))
            || domains.flat_map(|domain| &domain.default).any(|text| mentions_credentials(text))
    };
    catalog.relations.update_where(has_checks, |relation| {
        let redact = |expr: &mut StoredExpr| expr.text = redacted_with(expr, false).into_owned();
        relation.rules.checks.iter_mut().for_each(|check| redact(&mut check.condition.sql));
        for column in &mut relation.columns {
            let mut next = column.ty.domain.as_mut();
            while let Some(domain) = next.map(std::sync::Arc::make_mut) {
                domain
                    .checks
                    .iter_mut()
                    .map(|check| &mut check.condition.sql)
                    .chain(&mut domain.default)
                    .for_each(redact);
                next = domain.parent.as_mut();
            }
        }
    });
}

/// A plan as EXPLAIN may show it. A model call has the options of its connection, so only the model
/// is left of them.
pub fn redacted_plan(plan: &LogicalPlan) -> Option<LogicalPlan> {
    let redact = |mut part: Expr| {
        let model = as_call(&part).map(|_| {
            endpoint_of(&part).ok().and_then(|mut endpoint| endpoint.options.remove("model"))
        });
        let (Some(model), Expr::ScalarFunction(call)) = (model, &mut part) else {
            return Ok(Transformed::no(part));
        };
        let options = call.args.len() - 2;
        call.args[options] = lit(model.unwrap_or_default());
        Ok(Transformed::yes(part))
    };
    plan.clone()
        .map_all_up(|node| node.map_own(|expr| expr.map_up(redact)))
        .ok()
        .map(|plan| plan.data)
}
