//! ASOF JOIN: each left row with the closest right row that satisfies the whole condition. The
//! first inequality between the sides says what is close.
//!
//! With equalities and that one inequality, it is a window function over the union of the sides,
//! which sorts once and has an incremental operator.
//! Any further condition over both sides makes it a join of which the first row is kept.

use super::QueryBinder;
use super::plans::{self, plain_column};
use crate::bind::expr::null;
use datafusion::common::{Column, DFSchema, JoinType};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, SortExpr, lit,
};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::time_frames;
use eddyline_protocol::RelationKind;
use eddyline_types::{Error, Result, SqlState, key};

/// The parts of an ON condition.
#[derive(Default)]
struct AsOfCondition {
    /// `left op right`.
    order: Option<(Expr, Operator, Expr)>,
    keys: Vec<(Expr, Expr)>,
    left: Vec<Expr>,
    right: Vec<Expr>,
    both: Vec<Expr>,
}

impl AsOfCondition {
    fn of(condition: Expr, left: &DFSchema, right: &DFSchema) -> Self {
        let is_of = |expr: &Expr, schema: &DFSchema| {
            expr.column_refs().iter().all(|column| schema.has_column(column))
        };
        let mut parts = AsOfCondition::default();
        for part in split_conjunction_owned(condition) {
            let sided = match &part {
                Expr::BinaryExpr(BinaryExpr { left: a, op, right: b })
                    if is_of(a, left) && is_of(b, right) =>
                {
                    Some((*a.clone(), *op, *b.clone()))
                }
                Expr::BinaryExpr(BinaryExpr { left: a, op, right: b })
                    if is_of(b, left) && is_of(a, right) =>
                {
                    op.swap().map(|op| (*b.clone(), op, *a.clone()))
                }
                _ => None,
            };
            match sided {
                _ if is_of(&part, right) => parts.right.push(part),
                _ if is_of(&part, left) => parts.left.push(part),
                Some((a, Operator::Eq, b)) => parts.keys.push((a, b)),
                Some(
                    order @ (_, Operator::Gt | Operator::GtEq | Operator::Lt | Operator::LtEq, _),
                ) if parts.order.is_none() => parts.order = Some(order),
                _ => parts.both.push(part),
            }
        }
        parts
    }
}

fn named(expr: Expr, column: &Column) -> Expr {
    expr.alias_qualified(column.relation.clone(), &column.name)
}

fn null_like(expr: &Expr, schema: &DFSchema) -> Result<Expr> {
    null(&expr.get_type(schema).map_err(from_datafusion)?)
}

impl QueryBinder<'_> {
    /// The key of the table below filters and projections, if they keep it.
    fn table_key(&self, plan: &LogicalPlan) -> Option<Vec<usize>> {
        match plan {
            LogicalPlan::TableScan(scan) => {
                let table = self
                    .binder
                    .context
                    .catalog
                    .relations
                    .get(&scan.source.downcast_ref::<RelationSource>()?.relation)?;
                (table.kind() == RelationKind::Table).then(|| table.key.clone())
            }
            LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
                self.table_key(plan.inputs()[0])
            }
            LogicalPlan::Projection(projection) => {
                let kept = |key: usize| {
                    projection
                        .expr
                        .iter()
                        .position(|expr| plain_column(expr, projection.input.schema()) == Some(key))
                };
                self.table_key(&projection.input)?.into_iter().map(kept).collect()
            }
            _ => None,
        }
    }

    /// Adds a table's key to the projections above it.
    fn with_table_key(&mut self, plan: &LogicalPlan) -> Option<LogicalPlan> {
        match plan {
            _ if self.table_key(plan).is_some() => Some(plan.clone()),
            LogicalPlan::Filter(filter) => {
                plans::filter(self.with_table_key(&filter.input)?, Some(filter.predicate.clone()))
                    .ok()
            }
            LogicalPlan::Projection(projection) => {
                let input = self.with_table_key(&projection.input)?;
                let columns = plans::columns(&input);
                let key = self
                    .table_key(&input)?
                    .into_iter()
                    .map(|at| columns[at].clone().alias(self.fresh("key").name));
                plans::project(input, projection.expr.iter().cloned().chain(key).collect()).ok()
            }
            _ => None,
        }
    }

    /// Among right rows of equal time the key of their table decides, or else all columns do.
    pub(super) fn as_of_join(
        &mut self,
        left: LogicalPlan,
        right: LogicalPlan,
        kind: JoinType,
        on: Option<Expr>,
    ) -> Result<LogicalPlan> {
        super::refuse(&[
            (!matches!(kind, JoinType::Inner | JoinType::Left), "this kind of ASOF JOIN"),
            (
                on.as_ref().is_some_and(plans::has_subquery),
                "a subquery in the condition of ASOF JOIN",
            ),
        ])?;
        let mut parts =
            AsOfCondition::of(on.clone().unwrap_or(lit(true)), left.schema(), right.schema());
        let Some((own, op, other)) = parts.order.take() else {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                "ASOF JOIN needs an inequality between its sides",
            )
            .with_hint(
                "Write ON l.key = r.key AND l.ts >= r.ts for the latest right row at or before \
                 each left row.",
            ));
        };
        let right = self.with_table_key(&right).unwrap_or(right);
        let key: Vec<Column> = self
            .table_key(&right)
            .into_iter()
            .flatten()
            .map(|at| right.schema().qualified_field(at).into())
            .collect();
        let is_sortable = |column: &Column| {
            right.schema().qualified_field_from_column(column).is_ok_and(|(_, field)| {
                !field.data_type().is_nested() && key::is_supported(field.data_type())
            })
        };
        let ties: Vec<Column> = if key.is_empty() || !key.iter().all(is_sortable) {
            right.schema().columns()
        } else {
            key
        };
        let ties: Vec<Column> = ties.into_iter().filter(is_sortable).collect();
        let is_backward = matches!(op, Operator::Gt | Operator::GtEq);
        if !parts.both.is_empty() {
            let order = std::iter::once(other.sort(!is_backward, false))
                .chain(ties.into_iter().map(|tie| Expr::Column(tie).sort(false, true)));
            return self.first_match(left, right, kind, on.unwrap_or(lit(true)), order.collect());
        }
        let known = parts
            .keys
            .iter()
            .map(|(_, key)| key)
            .chain([&other])
            .map(|value| value.clone().is_not_null());
        let right =
            plans::filter(right, conjunction(known.chain(parts.right).collect::<Vec<_>>()))?;
        // A left row that fails its own conditions gets a key that no right row has.
        parts.keys.extend(conjunction(parts.left).map(|own| (own.is_true(), lit(true))));
        let pairs = [vec![(lit(true), lit(false)), (own, other)], parts.keys].concat();
        self.latest_match([left, right], kind, pairs, op, &ties)
    }

    /// `pairs` are what each side puts into the columns that both share: whether it is the left
    /// one, the time, and the keys.
    fn latest_match(
        &mut self,
        [left, right]: [LogicalPlan; 2],
        kind: JoinType,
        mut pairs: Vec<(Expr, Expr)>,
        op: Operator,
        ties: &[Column],
    ) -> Result<LogicalPlan> {
        let (shared, left_columns, right_columns) =
            (pairs.len(), left.schema().columns(), right.schema().columns());
        let mut labels = vec!["is_left", "time"];
        labels.resize(shared, "key");
        for column in plans::columns(&left) {
            pairs.push((column.clone(), null_like(&column, left.schema())?));
        }
        for column in plans::columns(&right) {
            pairs.push((null_like(&column, right.schema())?, column));
        }
        labels.extend(
            left_columns
                .iter()
                .chain(&right_columns)
                .map(|column| crate::bind::output::shown(&column.name)),
        );
        let columns: Vec<Column> = labels.into_iter().map(|label| self.fresh(label)).collect();
        let (own, other): (Vec<Expr>, Vec<Expr>) = pairs
            .iter()
            .zip(&columns)
            .map(|((a, b), to)| (named(a.clone(), to), named(b.clone(), to)))
            .unzip();
        let rows = plans::union(vec![plans::project(left, own)?, plans::project(right, other)?])?;
        let value = |at: usize| Expr::Column(columns[at].clone());
        let first_right = shared + left_columns.len();
        let ties = ties
            .iter()
            .filter_map(|tie| right_columns.iter().position(|column| column == tie))
            .map(|at| value(first_right + at).sort(true, false));
        let order = [
            value(1).sort(matches!(op, Operator::Gt | Operator::GtEq), true),
            value(0).sort(matches!(op, Operator::GtEq | Operator::LtEq), false),
        ];
        let order: Vec<SortExpr> = order.into_iter().chain(ties).collect();
        let (mut calls, mut matches) = (Vec::new(), Vec::new());
        // The last one is the right row's time, which is never NULL.
        for at in (first_right..columns.len()).chain([1]) {
            let mut call = WindowFunction::new(time_frames::as_of(), vec![value(at), value(0)]);
            (call.params.partition_by, call.params.order_by) =
                ((2..shared).map(value).collect(), order.clone());
            matches.push(self.fresh(crate::bind::output::shown(&columns[at].name)));
            calls.extend(matches.last().map(|column| named(call.into(), column)));
        }
        let is_matched = matches
            .pop()
            .filter(|_| kind == JoinType::Inner)
            .map(|time| Expr::Column(time).is_not_null());
        let rows = plans::filter(
            plans::window(rows, calls)?,
            conjunction([value(0)].into_iter().chain(is_matched)),
        )?;
        // The shared time stands in for the left one, because only it has the watermark of both
        // sides.
        let own =
            (shared..first_right).map(|at| value(if pairs[at].0 == pairs[1].0 { 1 } else { at }));
        let values = own
            .chain(matches.into_iter().map(Expr::Column))
            .zip(left_columns.iter().chain(&right_columns));
        plans::project(rows, values.map(|(value, column)| named(value, column)).collect())
    }

    /// Finds the first match of each distinct set of the left values that the condition reads, and
    /// joins it back.
    fn first_match(
        &mut self,
        left: LogicalPlan,
        right: LogicalPlan,
        kind: JoinType,
        on: Expr,
        order: Vec<SortExpr>,
    ) -> Result<LogicalPlan> {
        let output = [plans::columns(&left), plans::columns(&right)].concat();
        let read: Vec<Column> = left
            .schema()
            .columns()
            .into_iter()
            .filter(|column| on.column_refs().contains(column))
            .collect();
        let copies: Vec<Column> = read
            .iter()
            .map(|column| self.fresh(crate::bind::output::shown(&column.name)))
            .collect();
        let pairs =
            read.iter().cloned().map(Expr::Column).zip(copies.iter().cloned().map(Expr::Column));
        let values = plans::project(
            left.clone(),
            read.iter()
                .zip(&copies)
                .map(|(column, copy)| named(Expr::Column(column.clone()), copy))
                .collect(),
        )?;
        let keys = plans::columns(&values);
        let on = plans::replace(on, &|part| {
            Some(Expr::Column(
                copies[read.iter().position(|column| Some(column) == part.try_as_col())?].clone(),
            ))
        })?;
        let candidates = plans::join(
            plans::aggregate(values, keys.clone(), Vec::new())?,
            right,
            JoinType::Inner,
            Vec::new(),
            Some(on),
        )?;
        let closest = plans::first_rows(candidates, keys, order, self.fresh("closest"))?;
        plans::project(plans::join(left, closest, kind, pairs.collect(), None)?, output)
    }
}
