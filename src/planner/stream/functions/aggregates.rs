//! User-defined aggregates. Each that can follow its input's changes gets an aggregation of its
//! own, which is joined to the others by the group. Any other is computed from all rows of a
//! changed group.

use super::lift::{CallLifter, join_on, project};
use crate::stream::time::filter::has_now;
use datafusion::common::{JoinType, Result};
use datafusion::error::DataFusionError;
use datafusion::functions_aggregate::expr_fn::array_agg;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprFunctionExt, ExprSchemable, LogicalPlan, Projection, Union, ident,
};
use eddyline_expr::bound::RelationSource;
use eddyline_protocol::Catalog;
use eddyline_sql::bind::expr::null;
use eddyline_sql::bind::plans::{columns, one_row};
use eddyline_sql::routines::{self, as_aggregate};
use std::sync::Arc;

pub(super) struct AggregatePlanner<'a> {
    pub catalog: &'a Catalog,
    /// EMIT ON WINDOW CLOSE.
    pub closes: bool,
}

impl AggregatePlanner<'_> {
    fn is_append_only(&self, plan: &LogicalPlan) -> bool {
        match plan {
            LogicalPlan::TableScan(scan) => {
                let source = scan
                    .source
                    .downcast_ref::<RelationSource>()
                    .filter(|source| !source.is_history);
                let relation =
                    source.and_then(|source| self.catalog.relations.get(&source.relation));
                relation.is_some_and(|relation| relation.append_only && relation.table.is_some())
            }
            LogicalPlan::Filter(filter) => {
                !has_now(&filter.predicate) && self.is_append_only(&filter.input)
            }
            LogicalPlan::Projection(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Unnest(_)
            | LogicalPlan::Union(_) => {
                plan.inputs().into_iter().all(|input| self.is_append_only(input))
            }
            _ => false,
        }
    }

    fn is_incremental(&self, aggregate: &Aggregate, call: &Expr) -> bool {
        let has_sets = aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_)));
        let follows_changes = as_aggregate(call).is_some_and(|(routine, _)| {
            routine.has_retraction() || self.is_append_only(&aggregate.input)
        });
        follows_changes && !has_sets && !self.closes
    }
}

impl CallLifter<'_> {
    pub(super) fn aggregate(&mut self, aggregate: Aggregate) -> Result<LogicalPlan> {
        if aggregate.aggr_expr.iter().all(|call| as_aggregate(call).is_none()) {
            return Ok(LogicalPlan::Aggregate(aggregate));
        }
        let keys = aggregate.schema.fields().len() - aggregate.aggr_expr.len();
        let (mut ordinary, mut parts, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for call in &aggregate.aggr_expr {
            let name = self.name();
            values.push(ident(&name));
            match as_aggregate(call) {
                Some((routine, row)) if self.aggregates.is_incremental(&aggregate, call) => {
                    parts.push(self.incremental(&aggregate, routine, row, &name)?);
                }
                Some((routine, row)) => {
                    ordinary.push(
                        array_agg(row.clone())
                            .filter(row.clone().is_not_null())
                            .build()?
                            .alias(&name),
                    );
                    values.last_mut().into_iter().for_each(|value| {
                        *value = routines::call(routine.clone(), 0, None, vec![ident(&name)])
                    });
                }
                None => ordinary.push(call.clone().unalias().alias(name)),
            }
        }
        let mut plan = match parts.pop_if(|_| ordinary.is_empty()) {
            Some(part) => part,
            None => Arc::new(LogicalPlan::Aggregate(Aggregate::try_new(
                aggregate.input.clone(),
                aggregate.group_expr.clone(),
                ordinary,
            )?)),
        };
        let group = Vec::from_iter(columns(&plan).into_iter().take(keys));
        for part in parts {
            let on = group.iter().cloned().zip(columns(&part)).collect();
            plan = join_on([plan, part], JoinType::Inner, on, None)?;
        }
        self.node(LogicalPlan::Projection(Projection::try_new_with_schema(
            [group, values].concat(),
            plan,
            aggregate.schema,
        )?))
    }

    /// The groups with one call.
    fn incremental(
        &mut self,
        of: &Aggregate,
        routine: &Arc<eddyline_protocol::function::Routine>,
        row: &Expr,
        name: &str,
    ) -> Result<Arc<LogicalPlan>> {
        let exprs = of
            .group_expr
            .iter()
            .chain([row])
            .map(|expr| expr.clone().unalias().alias(self.name()))
            .collect();
        let mut input = project(of.input.clone(), exprs)?;
        if of.group_expr.is_empty() {
            // A row that is NULL is skipped, and makes the one group exist.
            let nothing = null(&row.get_type(of.input.schema())?)
                .map_err(|error| DataFusionError::External(Box::new(error)))?;
            let padding =
                project(Arc::new(one_row()), vec![nothing.alias(input.schema().field(0).name())])?;
            input = Arc::new(LogicalPlan::Union(Union::try_new_with_loose_types(vec![
                input, padding,
            ])?));
        }
        let mut group = columns(&input);
        let call = group.pop().map(|row| routines::aggregate(routine.clone(), row).alias(name));
        Ok(Arc::new(LogicalPlan::Aggregate(Aggregate::try_new(
            input,
            group,
            Vec::from_iter(call),
        )?)))
    }
}
