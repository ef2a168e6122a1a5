//! A block as inputs, conditions, order and limit, with every expression over the inputs' own
//! columns.

use super::{DirectPlanner, ParameterScope, plans};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinType, NullEquality, plan_datafusion_err};
use datafusion::logical_expr::expr::SetQuantifier;
use datafusion::logical_expr::utils::split_conjunction_owned;
use datafusion::logical_expr::{Expr, Join, LogicalPlan, SortExpr, lit};
use eddyline_expr::bound::{RelationSource, SECURITY_BARRIER};
use eddyline_expr::direct::DirectStep;
use eddyline_expr::direct::{DirectNode, SubqueryTest};
use eddyline_expr::registry::CELL;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::Relation;
use std::sync::Arc;

const MAX_INPUTS: usize = 12;
/// Maximum expression size, excluding IN lists. Expressions are evaluated on a thread with a normal
/// stack.
const MAX_NODES: usize = 200;

/// An input's number in its block, and a column's position in it.
pub(super) type ColumnPlace = (usize, usize);
/// The input whose columns are the values of the block's subqueries.
pub(super) const SUBQUERIES: usize = MAX_INPUTS;

/// A select-project-join query in normal form.
#[derive(Default)]
pub(super) struct FlatQuery<'p> {
    /// Each with its conditions if it is the right side of a LEFT JOIN.
    pub inputs: Vec<(FlatInput<'p>, Option<Vec<Expr>>)>,
    pub subqueries: Vec<FlatSubquery>,
    pub conditions: Vec<Expr>,
    pub order: Vec<SortExpr>,
    /// OFFSET and LIMIT.
    pub limit: [Option<Expr>; 2],
    pub output: Vec<Expr>,
}

pub(super) enum FlatInput<'p> {
    Stored(&'p Relation),
    /// A plan that cannot be merged into the block. A lateral one has arguments.
    Derived(&'p LogicalPlan, Correlation),
}

/// A subplan's parameters, and the values of those that it adds.
#[derive(Clone)]
pub(super) struct Correlation {
    pub scope: ParameterScope,
    pub arguments: Vec<Expr>,
}

pub(super) struct FlatSubquery {
    pub node: Arc<DirectNode>,
    pub arguments: Vec<Expr>,
    pub test: SubqueryTest<Expr>,
    pub data_type: DataType,
}

pub(super) fn own_column((input, column): ColumnPlace) -> Expr {
    Expr::Column(Column::new_unqualified(format!("{input}:{column}")))
}

pub(super) fn place_of(column: &Column) -> Option<ColumnPlace> {
    let (input, position) = column.name.split_once(':')?;
    Some((input.parse().ok()?, position.parse().ok()?))
}

/// Replaces the parts of an expression, children first; `None` if that fails for one.
pub(super) fn rewritten(
    expr: &Expr,
    rewrite: &mut dyn FnMut(Expr) -> Option<Expr>,
) -> Option<Expr> {
    let done = expr.clone().map_up(|part| {
        rewrite(part).map(Transformed::yes).ok_or_else(|| plan_datafusion_err!("no direct plan"))
    });
    Some(done.ok()?.data)
}

/// Whether an expression is small, and has the same value whenever a statement computes it from one
/// row.
fn is_plain(expr: &Expr) -> bool {
    let mut budget = 0..MAX_NODES;
    !expr.has(|part| match part {
        Expr::Literal(..) | Expr::Placeholder(_) => false,
        // The items of an IN list are often cast to the column's type.
        Expr::Cast(cast) if matches!(*cast.expr, Expr::Placeholder(_)) => false,
        other => other.is_volatile_node() || budget.next().is_none(),
    })
}

impl FlatQuery<'_> {
    pub fn type_of(&self, (input, column): ColumnPlace) -> &DataType {
        match self.inputs.get(input) {
            Some((FlatInput::Stored(relation), _)) => &relation.columns[column].ty.data_type,
            Some((FlatInput::Derived(plan, _), _)) => plan.schema().field(column).data_type(),
            None => &self.subqueries[column].data_type,
        }
    }

    /// The input columns that an expression reads, through its subqueries too.
    pub fn places(&self, expr: &Expr) -> Vec<ColumnPlace> {
        let mut places = Vec::new();
        plans::visit(expr, &mut |part| match part.try_as_col().and_then(place_of) {
            Some((SUBQUERIES, at)) => {
                let FlatSubquery { arguments, test, .. } = &self.subqueries[at];
                let compared =
                    if let SubqueryTest::Any(value, _) = test { Some(value) } else { None };
                places
                    .extend(arguments.iter().chain(compared).flat_map(|value| self.places(value)));
            }
            other => places.extend(other),
        });
        places
    }

    /// Whether an expression can be computed from some inputs.
    pub fn is_known(&self, expr: &Expr, inputs: &[usize]) -> bool {
        self.places(expr).iter().all(|(input, _)| inputs.contains(input))
    }
}

pub(super) fn reads_subquery(expr: &Expr) -> bool {
    expr.has(|part| matches!(part.try_as_col().and_then(place_of), Some((SUBQUERIES, _))))
}

impl<'c> DirectPlanner<'c> {
    /// See [`DirectPlanner::block`].
    pub(super) fn flatten<'p>(
        &mut self,
        plan: &'p LogicalPlan,
        scope: &ParameterScope,
        output: &[Expr],
        pushed: &[Expr],
    ) -> Option<FlatQuery<'p>>
    where
        'c: 'p,
    {
        let mut flattener = BlockFlattener { planner: self, scope, query: FlatQuery::default() };
        let values = flattener.columns(plan, AllowedClauses::Top)?;
        flattener.query.output = output
            .iter()
            .map(|expr| flattener.inlined(expr, plan.schema(), &values))
            .collect::<Option<_>>()?;
        if flattener.query.limit == [None, None] {
            pushed
                .iter()
                .try_for_each(|condition| flattener.require(condition, plan.schema(), &values))?;
        }
        Some(flattener.query)
    }
}

struct BlockFlattener<'a, 'c, 'p> {
    planner: &'a mut DirectPlanner<'c>,
    scope: &'a ParameterScope,
    query: FlatQuery<'p>,
}

/// The clauses still allowed further down the plan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AllowedClauses {
    Top,
    /// ORDER BY, but no LIMIT.
    Limited,
    /// Neither.
    Rows,
}

/// Whether a plan only filters and renames one relation. Then all its columns are NULL in a LEFT
/// JOIN without a match.
fn is_single_relation(plan: &LogicalPlan) -> bool {
    let is_column = |expr: &Expr| {
        matches!(expr, Expr::Column(_))
            || matches!(expr, Expr::Alias(alias) if alias.expr.try_as_col().is_some())
    };
    !plan.has(|node| match node {
        LogicalPlan::Projection(projection) => !projection.expr.iter().all(is_column),
        other => !matches!(
            other,
            LogicalPlan::TableScan(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_)
        ),
    })
}

impl<'p, 'c: 'p> BlockFlattener<'_, 'c, 'p> {
    /// An expression over the columns of `input`, which have these `values`.
    fn inlined(&mut self, expr: &Expr, input: &DFSchema, values: &[Expr]) -> Option<Expr> {
        let replaced =
            rewritten(Some(expr).filter(|expr| is_plain(expr))?, &mut |part| match part {
                Expr::Column(column) => Some(values[input.maybe_index_of_column(&column)?].clone()),
                Expr::OuterReferenceColumn(_, column) => {
                    Some(self.scope.outer.iter().rfind(|(known, _)| *known == column)?.1.clone())
                }
                Expr::Alias(alias) => Some(*alias.expr),
                Expr::ScalarFunction(mut call) if call.name() == CELL => call.args.pop(),
                other if plans::subquery_of(&other).is_some() => {
                    self.subquery(&other, input, values)
                }
                other => Some(other),
            });
        replaced.filter(is_plain)
    }

    fn require(&mut self, condition: &Expr, input: &DFSchema, values: &[Expr]) -> Option<()> {
        let terms = split_conjunction_owned(self.inlined(condition, input, values)?);
        self.query.conditions.extend(terms.into_iter().filter(|term| *term != lit(true)));
        Some(())
    }

    /// Makes a parameter of each column of `input` that a subplan refers to.
    fn correlation(
        &self,
        plan: &LogicalPlan,
        input: &DFSchema,
        values: &[Expr],
    ) -> Option<Correlation> {
        let (mut scope, mut arguments) = (self.scope.nested()?, Vec::new());
        let mut visit = |part: &Expr| {
            if let Expr::OuterReferenceColumn(_, column) = part
                && let Some(at) = input.maybe_index_of_column(column)
                && scope.outer[self.scope.outer.len()..].iter().all(|(known, _)| known != column)
            {
                let parameter = scope.add(input.field(at).data_type());
                scope.outer.push((column.clone(), parameter));
                arguments.push(values[at].clone());
            }
        };
        let walked = plan.apply_with_subqueries(|node| {
            node.apply_expressions(|expr| {
                plans::visit(expr, &mut visit);
                Ok(TreeNodeRecursion::Continue)
            })
        });
        walked.ok().map(|_| Correlation { scope, arguments })
    }

    /// Plans a subquery, and returns the column of its value.
    fn subquery(&mut self, expr: &Expr, input: &DFSchema, values: &[Expr]) -> Option<Expr> {
        let plan = plans::subquery_of(expr)?.subquery.as_ref();
        // The EXISTS of a row comparison can be NULL.
        let is_opaque = |condition: &Expr| matches!(condition, Expr::ScalarFunction(call) if call.name() == CELL);
        let compares_rows =
            matches!(plan, LogicalPlan::Filter(filter) if is_opaque(&filter.predicate));
        let (test, is_negated) = match expr {
            Expr::ScalarSubquery(_) => (SubqueryTest::Scalar, false),
            Expr::Exists(exists) if !compares_rows => (SubqueryTest::Exists, exists.negated),
            Expr::SetComparison(test) => match test.quantifier {
                SetQuantifier::Any => (SubqueryTest::Any(Expr::clone(&test.expr), test.op), false),
                SetQuantifier::All => {
                    (SubqueryTest::Any(Expr::clone(&test.expr), test.op.negate()?), true)
                }
            },
            _ => return None,
        };
        let Correlation { scope, arguments } = self.correlation(plan, input, values)?;
        // Chains of subqueries that are each other's arguments would be copied exponentially often.
        let is_chained = |value: &Expr| reads_subquery(value) && self.query.subqueries.len() > 3;
        if arguments.iter().any(is_chained)
            || matches!(&test, SubqueryTest::Any(value, _) if is_chained(value))
        {
            return None;
        }
        self.planner.explain(self.scope, DirectStep::Operator("Subquery"));
        let is_exists = matches!(test, SubqueryTest::Exists);
        let mut query = self.planner.flatten(
            plan,
            &scope,
            &plans::columns(plan)[..usize::from(!is_exists)],
            &[],
        )?;
        if is_exists {
            query.limit[1].get_or_insert(lit(1i64));
        }
        let select = self.planner.select(&query, &scope)?;
        let data_type = if matches!(test, SubqueryTest::Scalar) {
            select.output[0].data_type().clone()
        } else {
            DataType::Boolean
        };
        self.query.subqueries.push(FlatSubquery {
            node: Arc::new(DirectNode::Select(Box::new(select))),
            arguments,
            test,
            data_type,
        });
        let value = own_column((SUBQUERIES, self.query.subqueries.len() - 1));
        Some(if is_negated { Expr::Not(Box::new(value)) } else { value })
    }

    fn add_input(&mut self, input: FlatInput<'p>, width: usize) -> Option<Vec<Expr>> {
        let at = Some(self.query.inputs.len()).filter(|at| *at < MAX_INPUTS)?;
        self.query.inputs.push((input, None));
        Some((0..width).map(|column| own_column((at, column))).collect())
    }

    fn derived(&mut self, plan: &'p LogicalPlan) -> Option<Vec<Expr>> {
        let correlation = Correlation { scope: self.scope.nested()?, arguments: Vec::new() };
        self.add_input(FlatInput::Derived(plan, correlation), plan.schema().fields().len())
    }

    /// Adds a plan to the query and returns the expressions of its columns.
    fn columns(&mut self, plan: &'p LogicalPlan, level: AllowedClauses) -> Option<Vec<Expr>> {
        use LogicalPlan as P;
        self.planner.steps.next()?;
        match plan {
            // Its conditions must not be evaluated together with those above it.
            P::SubqueryAlias(alias) if alias.alias.table() == SECURITY_BARRIER => {
                self.derived(&alias.input)
            }
            P::SubqueryAlias(alias) => self.columns(&alias.input, level),
            P::EmptyRelation(empty)
                if empty.produce_one_row && empty.schema.fields().is_empty() =>
            {
                Some(Vec::new())
            }
            P::Projection(projection) => {
                let input = self.columns(&projection.input, level)?;
                projection
                    .expr
                    .iter()
                    .map(|expr| self.inlined(expr, projection.input.schema(), &input))
                    .collect()
            }
            P::Limit(limit) if level == AllowedClauses::Top => {
                self.query.limit =
                    [&limit.skip, &limit.fetch].map(|count| count.as_deref().cloned());
                self.columns(&limit.input, AllowedClauses::Limited)
                    .filter(|_| self.query.limit.iter().flatten().all(is_plain))
            }
            P::Sort(sort) if level != AllowedClauses::Rows => {
                let input = self
                    .columns(&sort.input, AllowedClauses::Rows)
                    .filter(|_| sort.fetch.is_none())?;
                let keys = sort.expr.iter().map(|key| {
                    Some(key.with_expr(self.inlined(&key.expr, sort.input.schema(), &input)?))
                });
                self.query.order = keys.collect::<Option<_>>()?;
                Some(input)
            }
            P::Filter(filter) => {
                let input = self.columns(&filter.input, AllowedClauses::Rows)?;
                self.require(&filter.predicate, filter.input.schema(), &input).map(|()| input)
            }
            P::Join(join) if join.null_equality == NullEquality::NullEqualsNothing => {
                self.join(join)
            }
            P::RecursiveQuery(_) => self.derived(plan),
            P::TableScan(scan) if super::operators::work_table(scan).is_some() => {
                self.derived(plan)
            }
            P::TableScan(scan)
                if scan.filters.is_empty() && scan.fetch.is_none() && scan.projection.is_none() =>
            {
                let source = scan
                    .source
                    .downcast_ref::<RelationSource>()
                    .filter(|source| source.as_of.is_none() && !source.skips_locked)?;
                let relation = self.planner.catalog.relations.get(&source.relation)?;
                // A step of ALTER TABLE reads the columns that the table is going to have.
                let is_current = relation
                    .columns
                    .iter()
                    .map(|column| &column.ty.data_type)
                    .eq(source.schema.fields().iter().map(|field| field.data_type()));
                self.add_input(FlatInput::Stored(relation), relation.columns.len())
                    .filter(|_| is_current)
            }
            P::Limit(_)
            | P::Sort(_)
            | P::Aggregate(_)
            | P::Distinct(_)
            | P::Window(_)
            | P::Union(_)
            | P::Unnest(_)
            | P::Values(_) => self.derived(plan),
            _ => None,
        }
    }

    fn join(&mut self, join: &'p Join) -> Option<Vec<Expr>> {
        let (first, second) = match join.join_type {
            JoinType::Inner | JoinType::Left => (&join.left, &join.right),
            JoinType::Right => (&join.right, &join.left),
            _ => return None,
        };
        let is_outer = join.join_type != JoinType::Inner;
        let kept = self.columns(first, AllowedClauses::Rows)?;
        let (inputs, conditions) = (self.query.inputs.len(), self.query.conditions.len());
        let added = match second.as_ref() {
            LogicalPlan::Subquery(lateral) => {
                let correlation = self.correlation(&lateral.subquery, first.schema(), &kept)?;
                self.add_input(
                    FlatInput::Derived(&lateral.subquery, correlation),
                    second.schema().fields().len(),
                )?
            }
            other if is_outer && !is_single_relation(other) => self.derived(other)?,
            other => self.columns(other, AllowedClauses::Rows)?,
        };
        let both =
            if join.join_type == JoinType::Right { [added, kept] } else { [kept, added] }.concat();
        for condition in join
            .on
            .iter()
            .map(|(left, right)| left.clone().eq(right.clone()))
            .chain(join.filter.clone())
        {
            self.require(&condition, &join.schema, &both)?;
        }
        if is_outer {
            self.query.inputs[inputs].1 = Some(self.query.conditions.split_off(conditions));
        }
        Some(both)
    }
}
