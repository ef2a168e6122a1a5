//! Pushes the distinct outer values (the domain) down into a subquery. Each operator on the way is
//! then evaluated per value.

use super::detach::{DetachedSubquery, OuterQuery};
use super::pull::rejoined;
use super::ranked::{below_projection, ranked};
use super::{Decorrelator, any_expression, filtered, join_on, only, refers, unsupported};
use crate::bind::expr::opaque;
use arrow::datatypes::{Field, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, JoinType, Result as DfResult};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::expr::{AggregateFunction, Sort as SortExpr};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, Join, Limit, LogicalPlan, LogicalPlanBuilder, Operator,
    Projection, RecursiveQuery, Sort, Union, Values, Window, lit,
};
use eddyline_expr::registry;
use eddyline_expr::walk::WalkTree;
use std::sync::Arc;

/// The distinct values of the outer columns that a subquery refers to.
struct CorrelationDomain {
    outer: LogicalPlan,
    columns: Vec<Column>,
}

/// A plan evaluated for every domain value, and the columns that hold the value.
struct DomainPlan {
    plan: LogicalPlan,
    values: Vec<Column>,
}

/// Null-safe equality.
pub(super) fn same(left: Expr, right: Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr::new(Box::new(left), Operator::IsNotDistinctFrom, Box::new(right)))
}

impl Decorrelator {
    /// [`Decorrelator::detach_with`] for every plan.
    pub(super) fn push_down(
        &mut self,
        plan: &LogicalPlan,
        exprs: Vec<Expr>,
        outer: &OuterQuery,
    ) -> DfResult<(DetachedSubquery, Vec<Expr>)> {
        let schema = outer.schema();
        let mut columns: Vec<Column> = Vec::new();
        let mut fields = Vec::new();
        let mut note = |e: &Expr| {
            e.for_each(|e| {
                if let Expr::OuterReferenceColumn(field, c) = e
                    && schema.has_column(c)
                    && !columns.contains(c)
                {
                    columns.push(c.clone());
                    fields.push(field.clone());
                }
                Ok(TreeNodeRecursion::Continue)
            })
            .map(|_| false)
        };
        for expr in &exprs {
            note(expr)?;
        }
        any_expression(plan, &mut |e| note(e).unwrap_or(false))?;
        let first = outer.first.schema();
        let outer =
            if columns.iter().all(|c| first.has_column(c)) { &outer.first } else { &outer.plan };
        self.has_copied_volatile |= super::shared::is_volatile(outer);
        // The copy must not repeat the side effects of unused calls.
        let outer = crate::side_effects::without_fences(outer)?.unwrap_or_else(|| outer.clone());
        let domain = CorrelationDomain { outer, columns };
        let pushed = self.push(plan, &domain)?;
        let exprs =
            exprs.into_iter().map(|e| domain.placed(e, &pushed.values)).collect::<DfResult<_>>()?;
        let outer_values = fields
            .into_iter()
            .zip(&domain.columns)
            .map(|(f, c)| Expr::OuterReferenceColumn(f, c.clone()));
        let conditions = pushed
            .values
            .iter()
            .cloned()
            .map(Expr::Column)
            .zip(outer_values)
            .map(|(l, r)| same(l, r))
            .collect();
        Ok((DetachedSubquery { plan: pushed.plan, conditions }, exprs))
    }

    fn push(&mut self, plan: &LogicalPlan, domain: &CorrelationDomain) -> DfResult<DomainPlan> {
        let schema = domain.outer.schema();
        if !any_expression(plan, &mut |e| refers(e, schema))? {
            let values = domain.instance(self)?;
            let plan = LogicalPlanBuilder::from(values.plan).cross_join(plan.clone())?.build()?;
            return Ok(DomainPlan { plan, values: values.values });
        }
        match plan {
            LogicalPlan::Filter(filter) => {
                let below = self.push(&filter.input, domain)?;
                let predicate = domain.placed(filter.predicate.clone(), &below.values)?;
                Ok(DomainPlan {
                    plan: filtered(below.plan, vec![predicate])?,
                    values: below.values,
                })
            }
            LogicalPlan::Projection(p) => {
                let below = self.push(&p.input, domain)?;
                let exprs = domain.all_placed(plan, &p.expr, &below.values)?;
                below.project(exprs)
            }
            LogicalPlan::SubqueryAlias(a) => {
                let renamed = a.input.schema().columns().into_iter().zip(a.schema.iter());
                let exprs = renamed
                    .map(|(c, (q, f))| Expr::Column(c).alias_qualified(q.cloned(), f.name()))
                    .collect();
                self.push(&a.input, domain)?.project(exprs)
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let below = self.push(input, domain)?.with(input.schema().columns())?;
                Ok(DomainPlan {
                    plan: LogicalPlan::Distinct(Distinct::All(Arc::new(below.plan))),
                    values: below.values,
                })
            }
            // An order is of use to a LIMIT only.
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => self.push(&sort.input, domain),
            LogicalPlan::Sort(sort) => {
                let fetch = sort.fetch.map(|n| Box::new(lit(n as i64)));
                let input = Arc::new(LogicalPlan::Sort(Sort { fetch: None, ..sort.clone() }));
                self.push_limit(&Limit { skip: None, fetch, input }, domain)
            }
            LogicalPlan::Limit(limit) => self.push_limit(limit, domain),
            LogicalPlan::Aggregate(aggregate) => self.push_aggregate(plan, aggregate, domain),
            LogicalPlan::Join(join) => self.push_join(join, domain),
            LogicalPlan::Union(union) => self.push_union(union, domain),
            LogicalPlan::Window(window) => self.push_window(plan, window, domain),
            LogicalPlan::Values(values) => self.push_values(values, domain),
            // LATERAL as the first in FROM: there is nothing to be joined with.
            LogicalPlan::Subquery(s) => self.push(&s.subquery, domain),
            LogicalPlan::Unnest(unnest) => {
                let below = self.push(&unnest.input, domain)?;
                let columns = unnest.exec_columns.clone();
                let plan = LogicalPlanBuilder::from(below.plan)
                    .unnest_columns_with_options(columns, unnest.options.clone())?
                    .build()?;
                Ok(DomainPlan { plan, values: below.values })
            }
            LogicalPlan::RecursiveQuery(query) if self.keep_constants => {
                self.push_recursive(query, domain)
            }
            LogicalPlan::RecursiveQuery(_) => {
                Err(unsupported("an outer reference in a recursive query of a view"))
            }
            _ => Err(unsupported("an outer reference in this position")),
        }
    }

    fn push_union(&mut self, union: &Union, domain: &CorrelationDomain) -> DfResult<DomainPlan> {
        let names: Vec<String> = domain.columns.iter().map(|_| self.name()).collect();
        let mut inputs = Vec::new();
        for input in &union.inputs {
            let below = self.push(input, domain)?;
            let columns = input.schema().columns().into_iter().map(Expr::Column);
            let values =
                below.values.into_iter().zip(&names).map(|(c, name)| Expr::Column(c).alias(name));
            let exprs = columns.chain(values).collect();
            inputs.push(Arc::new(LogicalPlan::Projection(Projection::try_new(
                exprs,
                Arc::new(below.plan),
            )?)));
        }
        let plan = LogicalPlan::Union(Union::try_new_with_loose_types(inputs)?);
        Ok(DomainPlan { plan, values: names.into_iter().map(Column::new_unqualified).collect() })
    }

    /// The domain's values join each function's partition key.
    fn push_window(
        &mut self,
        plan: &LogicalPlan,
        window: &Window,
        domain: &CorrelationDomain,
    ) -> DfResult<DomainPlan> {
        let below = self.push(&window.input, domain)?;
        let exprs = domain.all_placed(plan, &window.window_expr, &below.values)?;
        let partition = |e: Expr| {
            e.map_up(|e| {
                Ok(match e {
                    Expr::WindowFunction(mut f) => {
                        f.params
                            .partition_by
                            .extend(below.values.iter().cloned().map(Expr::Column));
                        Transformed::yes(Expr::WindowFunction(f))
                    }
                    other => Transformed::no(other),
                })
            })
        };
        let names = NamePreserver::new(plan);
        let exprs = exprs.into_iter().map(|e| {
            let name = names.save(&e);
            Ok(name.restore(partition(e)?.data))
        });
        let exprs = exprs.collect::<DfResult<Vec<_>>>()?;
        Ok(DomainPlan {
            plan: LogicalPlan::Window(Window::try_new(exprs, Arc::new(below.plan))?),
            values: below.values,
        })
    }

    /// One recursion for all values: the work table has them too, and each step goes on from the
    /// rows of its own value.
    fn push_recursive(
        &mut self,
        query: &RecursiveQuery,
        domain: &CorrelationDomain,
    ) -> DfResult<DomainPlan> {
        let names: Vec<String> = domain.columns.iter().map(|_| self.name()).collect();
        let fields = domain
            .columns
            .iter()
            .map(|c| {
                domain.outer.schema().qualified_field_from_column(c).map(|(_, field)| field.clone())
            })
            .collect::<DfResult<Vec<_>>>()?;
        let widen = |node: LogicalPlan| {
            let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
            if scan.table_name.table() != query.name {
                return Ok(Transformed::no(node));
            }
            let more = names
                .iter()
                .zip(&fields)
                .map(|(name, field)| Arc::new(Field::new(name, field.data_type().clone(), true)));
            let schema = Schema::new(
                scan.source.schema().fields().iter().cloned().chain(more).collect::<Vec<_>>(),
            );
            let source =
                provider_as_source(Arc::new(CteWorkTable::new(&query.name, Arc::new(schema))));
            let outer = fields
                .iter()
                .zip(&domain.columns)
                .map(|(field, c)| Expr::OuterReferenceColumn(field.clone(), c.clone()));
            let own = names.iter().zip(outer).map(|(name, outer)| {
                same(Expr::Column(Column::new(Some(scan.table_name.clone()), name)), outer)
            });
            let rows = filtered(
                LogicalPlanBuilder::scan(scan.table_name.clone(), source, None)?.build()?,
                own.collect(),
            )?;
            only(rows, &node.schema().columns()).map(Transformed::yes)
        };
        let step = query.recursive_term.as_ref().clone().transform_up(widen)?.data;
        let mut term = |plan: &LogicalPlan| {
            let below = self.push(plan, domain)?;
            let values = below
                .values
                .into_iter()
                .zip(&names)
                .map(|(c, name)| opaque(Expr::Column(c)).alias(name));
            let exprs =
                plan.schema().columns().into_iter().map(Expr::Column).chain(values).collect();
            Projection::try_new(exprs, Arc::new(below.plan))
                .map(|rows| Arc::new(LogicalPlan::Projection(rows)))
        };
        let plan = RecursiveQuery::try_new(
            query.name.clone(),
            term(&query.static_term)?,
            term(&step)?,
            query.is_distinct,
        )?;
        Ok(DomainPlan {
            plan: LogicalPlan::RecursiveQuery(plan),
            values: names.into_iter().map(Column::new_unqualified).collect(),
        })
    }

    fn push_limit(&mut self, limit: &Limit, domain: &CorrelationDomain) -> DfResult<DomainPlan> {
        if let Some(plan) = below_projection(limit)? {
            return self.push(&plan, domain);
        }
        let (order, input) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => (sort.expr.clone(), &sort.input),
            _ => (Vec::new(), &limit.input),
        };
        let below = self.push(input, domain)?;
        let order = order
            .into_iter()
            .map(|s| Ok(SortExpr { expr: domain.placed(s.expr.clone(), &below.values)?, ..s }));
        let order = order.collect::<DfResult<Vec<_>>>()?;
        let keys = below.values.iter().cloned().map(Expr::Column).collect();
        Ok(DomainPlan { plan: ranked(self, below.plan, keys, order, limit)?, values: below.values })
    }

    fn push_aggregate(
        &mut self,
        plan: &LogicalPlan,
        aggregate: &Aggregate,
        domain: &CorrelationDomain,
    ) -> DfResult<DomainPlan> {
        if aggregate.group_expr.iter().any(|e| matches!(e, Expr::GroupingSet(_))) {
            return Err(unsupported("an outer reference below GROUPING SETS"));
        }
        let below = self.push(&aggregate.input, domain)?;
        let mut group = domain.all_placed(plan, &aggregate.group_expr, &below.values)?;
        group.extend(below.values.iter().cloned().map(Expr::Column));
        let calls = domain.all_placed(plan, &aggregate.aggr_expr, &below.values)?;
        let grouped =
            LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(below.plan), group, calls)?);
        if !aggregate.group_expr.is_empty() {
            return Ok(DomainPlan { plan: grouped, values: below.values });
        }
        // Without GROUP BY there is a row for no input, too.
        let all = domain.instance(self)?;
        let equal = all
            .values
            .iter()
            .zip(&below.values)
            .map(|(l, r)| same(Expr::Column(l.clone()), Expr::Column(r.clone())))
            .collect();
        let joined = join_on(all.plan, grouped, JoinType::Left, equal)?;
        let shown = aggregate.schema.iter().zip(&aggregate.aggr_expr);
        let exprs = shown.map(|((q, f), call)| {
            Ok(counted(Expr::Column(Column::from((q, f))), call)?
                .alias_qualified(q.cloned(), f.name()))
        });
        DomainPlan { plan: joined, values: all.values }
            .project(exprs.collect::<DfResult<Vec<_>>>()?)
    }

    fn push_join(&mut self, join: &Join, domain: &CorrelationDomain) -> DfResult<DomainPlan> {
        use JoinType as J;
        let schema = domain.outer.schema();
        let of_left = any_expression(&join.left, &mut |e| refers(e, schema))?;
        let of_right = any_expression(&join.right, &mut |e| refers(e, schema))?;
        let left_decides =
            matches!(join.join_type, J::Inner | J::Left | J::LeftSemi | J::LeftAnti | J::LeftMark);
        let right_decides = matches!(
            join.join_type,
            J::Inner | J::Right | J::RightSemi | J::RightAnti | J::RightMark
        );
        let (left, right, values) = if left_decides && !of_right {
            let left = self.push(&join.left, domain)?;
            (left.plan, join.right.as_ref().clone(), left.values)
        } else if right_decides && !of_left {
            let right = self.push(&join.right, domain)?;
            (join.left.as_ref().clone(), right.plan, right.values)
        } else {
            return self.push_both(join, domain);
        };
        let place = |e: &Expr| domain.placed(e.clone(), &values);
        let on =
            join.on.iter().map(|(l, r)| Ok((place(l)?, place(r)?))).collect::<DfResult<_>>()?;
        let filter = join.filter.as_ref().map(place).transpose()?;
        let plan = rejoined(&Join { on, ..join.clone() }, left, right, filter)?;
        Ok(DomainPlan { plan, values })
    }

    /// Pushes the domain into both sides and joins on it.
    fn push_both(&mut self, join: &Join, domain: &CorrelationDomain) -> DfResult<DomainPlan> {
        let (left, right) = (self.push(&join.left, domain)?, self.push(&join.right, domain)?);
        let column = |c: &Column| Expr::Column(c.clone());
        let mut conditions: Vec<Expr> = left
            .values
            .iter()
            .zip(&right.values)
            .map(|(l, r)| same(column(l), column(r)))
            .collect();
        let null_equal = join.null_equality == datafusion::common::NullEquality::NullEqualsNull;
        for (l, r) in &join.on {
            let (l, r) =
                (domain.placed(l.clone(), &left.values)?, domain.placed(r.clone(), &right.values)?);
            conditions.push(if null_equal { same(l, r) } else { l.eq(r) });
        }
        if let Some(filter) = &join.filter {
            conditions.push(domain.placed(filter.clone(), &left.values)?);
        }
        let plan = join_on(left.plan, right.plan, join.join_type, conditions)?;
        match join.join_type {
            JoinType::Right | JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => {
                Ok(DomainPlan { plan, values: right.values })
            }
            JoinType::Full => {
                let names: Vec<Column> =
                    left.values.iter().map(|_| Column::new_unqualified(self.name())).collect();
                let either = left
                    .values
                    .iter()
                    .zip(&right.values)
                    .map(|(l, r)| coalesce(column(l), column(r)));
                let either = either
                    .zip(&names)
                    .map(|(e, name)| Ok(e?.alias(&name.name)))
                    .collect::<DfResult<Vec<_>>>()?;
                let exprs =
                    join.schema.columns().into_iter().map(Expr::Column).chain(either).collect();
                Ok(DomainPlan {
                    plan: LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?),
                    values: names,
                })
            }
            _ => Ok(DomainPlan { plan, values: left.values }),
        }
    }

    /// Each row of VALUES for each value.
    fn push_values(&mut self, values: &Values, domain: &CorrelationDomain) -> DfResult<DomainPlan> {
        let names: Vec<String> = domain.columns.iter().map(|_| self.name()).collect();
        let mut rows = Vec::new();
        for row in &values.values {
            let all = domain.instance(self)?;
            let cells = row.iter().zip(values.schema.iter());
            let cells = cells.map(|(e, (q, f))| {
                Ok(domain.placed(e.clone(), &all.values)?.alias_qualified(q.cloned(), f.name()))
            });
            let mut exprs = cells.collect::<DfResult<Vec<_>>>()?;
            exprs.extend(
                all.values.iter().zip(&names).map(|(c, name)| Expr::Column(c.clone()).alias(name)),
            );
            rows.push(Arc::new(LogicalPlan::Projection(Projection::try_new(
                exprs,
                Arc::new(all.plan),
            )?)));
        }
        let plan = match rows.len() {
            1 => Arc::unwrap_or_clone(rows.swap_remove(0)),
            _ => LogicalPlan::Union(Union::try_new_with_loose_types(rows)?),
        };
        Ok(DomainPlan { plan, values: names.into_iter().map(Column::new_unqualified).collect() })
    }
}

impl CorrelationDomain {
    /// A copy of the domain with fresh column names.
    fn instance(&self, unnest: &mut Decorrelator) -> DfResult<DomainPlan> {
        let names: Vec<String> = self.columns.iter().map(|_| unnest.name()).collect();
        let exprs = self
            .columns
            .iter()
            .zip(&names)
            .map(|(c, name)| Expr::Column(c.clone()).alias(name))
            .collect();
        let all =
            LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(self.outer.clone()))?);
        let plan = LogicalPlan::Distinct(Distinct::All(Arc::new(all)));
        Ok(DomainPlan { plan, values: names.into_iter().map(Column::new_unqualified).collect() })
    }

    /// The expression with the domain's columns in place of outer references.
    fn placed(&self, expr: Expr, values: &[Column]) -> DfResult<Expr> {
        let placed = expr.map_up(|e| {
            Ok(match &e {
                Expr::OuterReferenceColumn(_, c) => {
                    match self.columns.iter().position(|d| d == c) {
                        Some(i) => Transformed::yes(Expr::Column(values[i].clone())),
                        None => Transformed::no(e),
                    }
                }
                _ => Transformed::no(e),
            })
        });
        Ok(placed?.data)
    }

    /// [`CorrelationDomain::placed`] for the expressions of a node, whose names stay.
    fn all_placed(
        &self,
        plan: &LogicalPlan,
        exprs: &[Expr],
        values: &[Column],
    ) -> DfResult<Vec<Expr>> {
        let names = NamePreserver::new(plan);
        exprs.iter().map(|e| Ok(names.save(e).restore(self.placed(e.clone(), values)?))).collect()
    }
}

impl DomainPlan {
    /// These expressions, and the values.
    fn project(self, mut exprs: Vec<Expr>) -> DfResult<DomainPlan> {
        exprs.extend(self.values.iter().cloned().map(Expr::Column));
        Ok(DomainPlan {
            plan: LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(self.plan))?),
            values: self.values,
        })
    }

    /// These columns, and the values.
    fn with(self, mut columns: Vec<Column>) -> DfResult<DomainPlan> {
        columns.extend(self.values.iter().cloned());
        Ok(DomainPlan { plan: only(self.plan, &columns)?, values: self.values })
    }
}

fn coalesce(first: Expr, second: Expr) -> DfResult<Expr> {
    let function = registry::scalar("coalesce");
    let function = function.ok_or_else(|| {
        datafusion::error::DataFusionError::Internal("coalesce is not registered".into())
    })?;
    Ok(function.call(vec![first, second]))
}

/// What an aggregate call gives where a join found no group for it: 0 for counts.
pub(super) fn counted(column: Expr, call: &Expr) -> DfResult<Expr> {
    let counts =
        |f: &AggregateFunction| matches!(f.func.name(), "count" | "regr_count" | "approx_distinct");
    match call.clone().unalias_nested().data {
        Expr::AggregateFunction(f) if counts(&f) => coalesce(column, lit(0i64)),
        _ => Ok(column),
    }
}
