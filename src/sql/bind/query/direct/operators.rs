//! The operators between blocks: aggregates, windows, unnest, UNION ALL and VALUES. Each one's
//! input is a block that computes its operands.

use super::flat::rewritten;
use super::{DirectPlanner, ParameterScope, plans};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{
    Distinct, Expr, LogicalPlan, RecursiveQuery, TableScan, Unnest, Window, lit,
};
use eddyline_expr::direct::{DirectAggregate, DirectNode, DirectSelect, DirectWindow};
use eddyline_expr::encode::{column_name, positional_schema};

/// A node, and the positions of its columns among those of the logical plan.
type PlannedOperator = (DirectNode, Vec<usize>);

/// For EXPLAIN.
pub(super) fn label(plan: &LogicalPlan) -> &'static str {
    match plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_) => "Aggregate",
        LogicalPlan::Window(_) => "Window",
        LogicalPlan::Unnest(_) => "Unnest",
        LogicalPlan::Union(_) => "Union",
        LogicalPlan::Values(_) => "Values",
        LogicalPlan::RecursiveQuery(_) => "Recursion",
        LogicalPlan::TableScan(scan) if work_table(scan).is_some() => "Work table",
        _ => "Subquery",
    }
}

/// The recursion whose previous round a scan reads.
pub(super) fn work_table(scan: &TableScan) -> Option<String> {
    Some(source_as_provider(&scan.source).ok()?.downcast_ref::<CteWorkTable>()?.name().to_owned())
}

fn column_at(plan: &LogicalPlan, at: usize) -> Expr {
    Expr::Column(plan.schema().qualified_field(at).into())
}

fn columns_at(plan: &LogicalPlan, positions: &[usize]) -> Vec<Expr> {
    positions.iter().map(|at| column_at(plan, *at)).collect()
}

/// The conditions on an operator's output that can be applied to its input. `below` gives the value
/// of a column that it passes through.
fn pushed_below(
    pushed: &[Expr],
    output: &DFSchema,
    below: &dyn Fn(usize) -> Option<Expr>,
) -> Vec<Expr> {
    let mut replace = |part: Expr| {
        if let Expr::Column(column) = &part {
            below(output.maybe_index_of_column(column)?)
        } else {
            Some(part)
        }
    };
    pushed.iter().filter_map(|condition| rewritten(condition, &mut replace)).collect()
}

/// The calls over positions in `operands`, to which their arguments are added. Constants stay,
/// since some functions require them.
fn over_operands(calls: &[Expr], operands: &mut Vec<Expr>) -> Option<Vec<Expr>> {
    let mut lift = |argument: Expr| {
        if argument.as_literal().is_some() {
            return Ok(Transformed::no(argument));
        }
        let at = operands.iter().position(|known| *known == argument).unwrap_or_else(|| {
            operands.push(argument);
            operands.len() - 1
        });
        Ok(Transformed::yes(Expr::Column(Column::new_unqualified(column_name(at)))))
    };
    calls
        .iter()
        .map(|call| Some(call.clone().unalias_nested().data.map_children(&mut lift).ok()?.data))
        .collect()
}

/// A block as an operator's input, with the schema of its columns.
fn as_input(select: DirectSelect) -> Option<(Box<DirectNode>, DFSchema)> {
    let fields: Vec<Field> =
        select.output.iter().map(|value| Field::new("", value.data_type().clone(), true)).collect();
    Some((
        Box::new(DirectNode::Select(Box::new(select))),
        positional_schema(&Schema::new(fields)).ok()?,
    ))
}

impl DirectPlanner<'_> {
    /// Plans a derived input that gives at least the `wanted` columns. For `pushed`, see
    /// [`DirectPlanner::block`].
    pub(super) fn operator(
        &mut self,
        plan: &LogicalPlan,
        scope: &ParameterScope,
        wanted: &[usize],
        pushed: &[Expr],
    ) -> Option<PlannedOperator> {
        let all = || (0..plan.schema().fields().len()).collect();
        let node = match plan {
            LogicalPlan::Aggregate(own) => {
                return self.aggregate(plan, &own.group_expr, &own.aggr_expr, scope, pushed);
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                return self.aggregate(plan, &plans::columns(input), &[], scope, pushed);
            }
            LogicalPlan::Distinct(Distinct::On(_)) => return None,
            LogicalPlan::Window(window) => return self.window(window, scope, wanted, pushed),
            LogicalPlan::Unnest(unnest) => return self.unnest(unnest, scope, wanted, pushed),
            LogicalPlan::TableScan(scan) if work_table(scan).is_some() => {
                return Some((DirectNode::WorkTable(work_table(scan)?), all()));
            }
            LogicalPlan::RecursiveQuery(RecursiveQuery {
                name,
                static_term,
                recursive_term,
                is_distinct,
                ..
            }) => {
                let [start, step] = [static_term, recursive_term]
                    .map(|term| self.block(term, scope, &plans::columns(term), &[]).map(Box::new));
                return Some((
                    DirectNode::Recursive {
                        name: name.clone(),
                        start: start?,
                        step: step?,
                        is_distinct: *is_distinct,
                    },
                    all(),
                ));
            }
            LogicalPlan::Union(union) => {
                let inputs = union.inputs.iter().map(|input| {
                    self.block(
                        input,
                        scope,
                        &columns_at(input, wanted),
                        &pushed_below(pushed, plan.schema(), &|at| Some(column_at(input, at))),
                    )
                });
                DirectNode::Union(inputs.collect::<Option<_>>()?)
            }
            LogicalPlan::Values(list) => {
                let rows = list.values.iter().map(|row| {
                    self.block(
                        &plans::one_row(),
                        scope,
                        &Vec::from_iter(wanted.iter().map(|at| row[*at].clone())),
                        &[],
                    )
                });
                DirectNode::Union(rows.collect::<Option<_>>()?)
            }
            _ => self.block(plan, scope, &columns_at(plan, wanted), pushed)?,
        };
        Some((node, wanted.to_vec()))
    }

    fn aggregate(
        &mut self,
        plan: &LogicalPlan,
        keys: &[Expr],
        calls: &[Expr],
        scope: &ParameterScope,
        pushed: &[Expr],
    ) -> Option<PlannedOperator> {
        if keys.iter().any(|key| matches!(key, Expr::GroupingSet(_)))
            || keys.len() + calls.len() != plan.schema().fields().len().max(1)
        {
            return None;
        }
        // Without keys there is a row even for no input, but every pushed condition reads a column,
        // so none passes.
        let pushed = pushed_below(pushed, plan.schema(), &|at| keys.get(at).cloned());
        let mut operands = keys.to_vec();
        let calls = over_operands(calls, &mut operands)?;
        let mut query = self.flatten(plan.inputs()[0], scope, &operands, &pushed)?;
        let before = self.summary.clone();
        let mut select = self.select(&query, scope)?;
        // The least or greatest value is the first one in key order.
        if let ([], [Expr::AggregateFunction(call)], [value], [None, None]) =
            (keys, &calls[..], &query.output[..], &query.limit)
            && let name @ ("min" | "max") = call.func.name()
            && call.params.filter.is_none()
            && call.params.order_by.is_empty()
        {
            query.conditions.push(value.clone().is_not_null());
            (query.order, query.limit[1]) =
                (vec![value.clone().sort(name == "min", name == "max")], Some(lit(1i64)));
            let whole = std::mem::replace(&mut self.summary, before);
            match self.select(&query, scope).filter(|first| first.sort.is_empty()) {
                Some(first) => select = first,
                None => self.summary = whole,
            }
        }
        let (input, schema) = as_input(select)?;
        let calls = calls
            .iter()
            .map(|call| DirectAggregate::new(call, &schema).ok())
            .collect::<Option<_>>()?;
        Some((
            DirectNode::Aggregate { input, keys: keys.len(), calls },
            (0..plan.schema().fields().len()).collect(),
        ))
    }

    fn window(
        &mut self,
        window: &Window,
        scope: &ParameterScope,
        wanted: &[usize],
        pushed: &[Expr],
    ) -> Option<PlannedOperator> {
        let width = window.input.schema().fields().len();
        let partitions_all = |column: &Expr| {
            window
                .window_expr
                .iter()
                .all(|call| matches!(call.clone().unalias(), Expr::WindowFunction(call) if call.params.partition_by.contains(column)))
        };
        let pushed = pushed_below(pushed, &window.schema, &|at| {
            (at < width).then(|| column_at(&window.input, at)).filter(partitions_all)
        });
        let kept: Vec<usize> = wanted.iter().copied().filter(|at| *at < width).collect();
        let mut operands = columns_at(&window.input, &kept);
        let calls = over_operands(&window.window_expr, &mut operands)?;
        let query = self.flatten(&window.input, scope, &operands, &pushed)?;
        let (input, schema) = as_input(self.select(&query, scope)?)?;
        let calls = calls
            .iter()
            .map(|call| DirectWindow::new(call, &schema).ok())
            .collect::<Option<_>>()?;
        Some((
            DirectNode::Window { input, kept: kept.len(), calls },
            kept.into_iter().chain(width..window.schema.fields().len()).collect(),
        ))
    }

    fn unnest(
        &mut self,
        unnest: &Unnest,
        scope: &ParameterScope,
        wanted: &[usize],
        pushed: &[Expr],
    ) -> Option<PlannedOperator> {
        let [(array, _)] = unnest.list_type_columns[..] else { return None };
        let DataType::List(_) = unnest.input.schema().field(array).data_type() else { return None };
        let pushed = pushed_below(pushed, &unnest.schema, &|at| {
            (at != array).then(|| column_at(&unnest.input, at))
        });
        let columns: Vec<usize> =
            wanted.iter().copied().filter(|at| *at != array).chain([array]).collect();
        let input = Box::new(self.block(
            &unnest.input,
            scope,
            &columns_at(&unnest.input, &columns),
            &pushed,
        )?);
        Some((DirectNode::Unnest(input), columns))
    }
}
