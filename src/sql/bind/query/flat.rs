//! A query as relations, conditions, order and limit, with every expression over the relations' own columns.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, JoinType, NullEquality};
use datafusion::logical_expr::utils::split_conjunction_owned;
use datafusion::logical_expr::{Expr, Join, LogicalPlan, SortExpr, Volatility};
use eddyline_expr::bound::{RelationSource, SECURITY_BARRIER};
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::{Catalog, Relation};

const MAX_RELATIONS: usize = 8;
/// Maximum expression size, excluding IN lists. Expressions are evaluated on a thread with a normal stack.
const MAX_NODES: usize = 200;

/// A select-project-join query in normal form.
#[derive(Default)]
pub(super) struct FlatQuery<'c> {
    /// Each with its condition if it is the right side of a LEFT JOIN.
    pub relations: Vec<(&'c Relation, Option<Vec<Expr>>)>,
    pub conditions: Vec<Expr>,
    pub order: Vec<SortExpr>,
    /// OFFSET and LIMIT.
    pub limit: [Option<Expr>; 2],
    pub output: Vec<Expr>,
}

fn own_column(relation: usize, column: usize) -> Expr {
    Expr::Column(Column::new_unqualified(format!("{relation}:{column}")))
}

/// The relation's number in the query, and the column's position in it.
pub(super) fn place_of(column: &Column) -> Option<(usize, usize)> {
    let (relation, position) = column.name.split_once(':')?;
    Some((relation.parse().ok()?, position.parse().ok()?))
}

/// Whether an expression is small, and has the same value whenever it is computed from one row.
fn is_plain(expr: &Expr) -> bool {
    let mut budget = 0..MAX_NODES;
    !expr.has(|part| match part {
        Expr::Literal(..) | Expr::Placeholder(_) => false,
        Expr::ScalarFunction(call) if call.func.signature().volatility != Volatility::Immutable => true,
        Expr::OuterReferenceColumn(..) => true,
        // The items of an IN list are often cast to the column's type.
        Expr::Cast(cast) if matches!(*cast.expr, Expr::Placeholder(_)) => false,
        other => super::plans::subquery_of(other).is_some() || budget.next().is_none(),
    })
}

/// An expression over the columns of `input`, which have these `values`.
fn inlined(expr: &Expr, input: &datafusion::common::DFSchema, values: &[Expr]) -> Option<Expr> {
    let replaced = Some(expr).filter(|expr| is_plain(expr))?.clone().map_up(|part| {
        Ok(match part {
            Expr::Column(column) => Transformed::yes(values[input.index_of_column(&column)?].clone()),
            Expr::Alias(alias) => Transformed::yes(*alias.expr),
            other => Transformed::no(other),
        })
    });
    Some(replaced.ok()?.data).filter(is_plain)
}

impl<'c> FlatQuery<'c> {
    /// `None` if the plan has other operators.
    pub fn of(plan: &LogicalPlan, catalog: &'c Catalog) -> Option<Self> {
        let mut query = FlatQuery::default();
        query.output = query.columns(plan, catalog, AllowedClauses::Top)?;
        Some(query)
    }

    /// Adds a plan to the query and returns the expressions of its columns.
    fn columns(&mut self, plan: &LogicalPlan, catalog: &'c Catalog, level: AllowedClauses) -> Option<Vec<Expr>> {
        match plan {
            // Its conditions would be evaluated together with those above it.
            LogicalPlan::SubqueryAlias(alias) if alias.alias.table() == SECURITY_BARRIER => None,
            LogicalPlan::SubqueryAlias(alias) => self.columns(&alias.input, catalog, level),
            LogicalPlan::Projection(projection) => {
                let input = self.columns(&projection.input, catalog, level)?;
                projection.expr.iter().map(|expr| inlined(expr, projection.input.schema(), &input)).collect()
            }
            LogicalPlan::Limit(limit) if level == AllowedClauses::Top => {
                self.limit = [&limit.skip, &limit.fetch].map(|count| count.as_deref().cloned());
                self.columns(&limit.input, catalog, AllowedClauses::Limited).filter(|_| self.limit.iter().flatten().all(is_plain))
            }
            LogicalPlan::Sort(sort) if level != AllowedClauses::Rows && sort.fetch.is_none() => {
                let input = self.columns(&sort.input, catalog, AllowedClauses::Rows)?;
                let keys = sort.expr.iter().map(|key| Some(key.with_expr(inlined(&key.expr, sort.input.schema(), &input)?)));
                self.order = keys.collect::<Option<_>>()?;
                Some(input)
            }
            LogicalPlan::Filter(filter) => {
                let input = self.columns(&filter.input, catalog, AllowedClauses::Rows)?;
                self.conditions.extend(split_conjunction_owned(inlined(&filter.predicate, filter.input.schema(), &input)?));
                Some(input)
            }
            LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNothing => self.join(join, catalog),
            LogicalPlan::TableScan(scan) if scan.filters.is_empty() && scan.fetch.is_none() && scan.projection.is_none() => {
                let source =
                    scan.source.downcast_ref::<RelationSource>().filter(|source| source.as_of.is_none() && !source.skips_locked)?;
                let relation = catalog.relations.get(&source.relation).filter(|_| self.relations.len() < MAX_RELATIONS)?;
                self.relations.push((relation, None));
                Some((0..relation.columns.len()).map(|column| own_column(self.relations.len() - 1, column)).collect())
            }
            _ => None,
        }
    }

    fn join(&mut self, join: &Join, catalog: &'c Catalog) -> Option<Vec<Expr>> {
        let is_outer = [JoinType::Inner, JoinType::Left].iter().position(|kind| *kind == join.join_type)? == 1;
        let mut both = self.columns(&join.left, catalog, AllowedClauses::Rows)?;
        let (relations, conditions) = (self.relations.len(), self.conditions.len());
        let right = self.columns(&join.right, catalog, AllowedClauses::Rows)?;
        // Without a match all its columns are NULL, which a computed one would not be.
        if is_outer && (self.relations.len() > relations + 1 || right.iter().any(|value| value.try_as_col().is_none())) {
            return None;
        }
        both.extend(right);
        for condition in join.on.iter().map(|(left, right)| left.clone().eq(right.clone())).chain(join.filter.clone()) {
            self.conditions.extend(split_conjunction_owned(inlined(&condition, &join.schema, &both)?));
        }
        if is_outer {
            self.relations[relations].1 = Some(self.conditions.split_off(conditions));
        }
        Some(both)
    }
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
