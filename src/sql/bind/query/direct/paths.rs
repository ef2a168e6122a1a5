//! Access paths: which conditions the key of a relation or an index can answer, and what reading by
//! it costs.

use super::flat::{FlatQuery, FlatSubquery, SUBQUERIES, own_column, place_of, rewritten};
use arrow::datatypes::DataType;
use datafusion::logical_expr::utils::{split_binary, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use eddyline_expr::cost::RelationStatistics;
use eddyline_expr::direct::SubqueryTest;
use eddyline_expr::index_terms::TermOperator;
use eddyline_expr::ordering::{KEY_BOUND, without_canonical};
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{IndexKey, IndexMethod, KeyPart, RowExpr};
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{Catalog, Relation, TableDesc};

/// Costs are guesses at the number of rows read.
pub(super) const UNIQUE_COST: usize = 1;
const PREFIX_COST: usize = 120;
/// A search is taken to be narrower than a prefix, such as a tenant.
pub(super) const TERMS_COST: usize = 60;
pub(super) const NEAREST_COST: usize = 150;
/// A LIMIT in key order, on a path without conditions.
const FIRST_ROWS_COST: usize = 2000;
pub(super) const SCAN_COST: usize = 10_000;
/// Operands of an OR that are each read by their own key.
const MAX_BRANCHES: usize = 32;
/// Statistics rule out a path that reads so many times the rows of another.
const MAX_ROWS_RATIO: f64 = 4.0;
/// By the number of bounds, as PostgreSQL assumes for parameters.
const RANGE_SELECTIVITY: [f64; 3] = [1.0, 0.33, 0.005];

/// A condition on a key column.
#[derive(Clone)]
pub(super) enum KeyCondition<'q> {
    Compared(Operator, &'q Expr),
    /// A bound that the condition implies.
    Implied(Operator, &'q Expr),
    Listed(Vec<&'q Expr>),
    Array(&'q Expr),
    Selected(&'q FlatSubquery),
}

/// A relation or one of its indexes, with the conditions that its key can use.
pub(super) struct KeyPath<'q> {
    pub relation: &'q Relation,
    pub desc: &'q TableDesc,
    /// For each of the first key columns.
    pub fixed: Vec<KeyCondition<'q>>,
    /// On the next one, each with whether it is included.
    pub bounds: [Option<(&'q Expr, bool)>; 2],
    /// The conditions that all its rows meet.
    pub answered: Vec<&'q Expr>,
    /// If it gives the query's order: whether that is descending.
    pub is_reversed: Option<bool>,
    pub cost: usize,
}

/// A GIN index, with the conditions that it can answer.
pub(super) struct TermPath<'q> {
    pub index: &'q Relation,
    pub conditions: Vec<TermCondition<'q>>,
}

pub(super) struct TermCondition<'q> {
    pub whole: &'q Expr,
    /// The number of the index's key.
    pub key: u8,
    pub operator: TermOperator,
    pub operand: &'q Expr,
}

/// Finds the ways to read one input after some others.
pub(super) struct PathFinder<'a, 'q> {
    pub query: &'q FlatQuery<'q>,
    pub catalog: &'q Catalog,
    pub system: &'q dyn crate::statement::SystemTables,
    pub input: usize,
    pub placed: &'a [usize],
    /// One operand of an OR, taken as a further condition.
    pub branch: Option<&'q Expr>,
}

fn is_signed(of: &DataType) -> bool {
    matches!(of, DataType::Int16 | DataType::Int32 | DataType::Int64)
}

/// Equal intervals and JSON numbers can differ as keys: '1 day' and '24 hours', 1 and 1.0.
/// Operators compare those through a function.
fn has_one_key_per_value(of: &DataType) -> bool {
    !matches!(of, DataType::Interval(_) | DataType::LargeBinary | DataType::Utf8View)
}

/// The value of a key column in terms of the block's inputs.
pub(super) struct KeyValue<'q>(pub Expr, pub &'q DataType);

impl KeyValue<'_> {
    /// Whether an expression is this value, or this integer as a wider one.
    fn is(&self, expr: &Expr) -> bool {
        let (KeyValue(own, of), expr) = (self, without_canonical(expr));
        let widens = |to: &DataType| {
            is_signed(of) && is_signed(to) && to.primitive_width() >= of.primitive_width()
        };
        expr == own
            || matches!(expr, Expr::Cast(cast) if widens(cast.field.data_type()) && *cast.expr == *own)
    }
}

impl<'q> PathFinder<'_, 'q> {
    /// The conditions that may drop rows of the input.
    pub fn conditions(&self) -> &'q [Expr] {
        self.query.inputs[self.input].1.as_ref().unwrap_or(&self.query.conditions)
    }

    /// What a condition says about a key column, if that is known before its input is read.
    pub fn term(&self, condition: &'q Expr, key: &KeyValue<'_>) -> Option<KeyCondition<'q>> {
        use Operator::{Eq, Gt, GtEq, Lt, LtEq, Or};
        let is_constant = |value: &Expr| self.query.is_known(value, &[]);
        let equal = |term: &'q Expr| {
            if let KeyCondition::Compared(Eq, value) = self.term(term, key)? {
                Some(value)
            } else {
                None
            }
        };
        match condition {
            Expr::BinaryExpr(BinaryExpr { op: Or, .. }) => {
                let terms = split_binary(condition, Or);
                let fixed = |term: &'q Expr| split_conjunction(term).into_iter().find_map(equal);
                // If the bound is NULL, the run falls back.
                if let [test, Expr::IsNull(bound)] = terms[..]
                    && matches!(&**bound, Expr::ScalarFunction(call) if call.name() == KEY_BOUND)
                {
                    return self.term(test, key);
                }
                // A page after a row: `a > x OR a = x AND b > y`.
                if let Some(KeyCondition::Compared(op @ (Gt | Lt), value)) =
                    self.term(terms[0], key)
                {
                    let is_implied = terms[1..].iter().all(|term| fixed(term) == Some(value));
                    return is_implied.then_some(KeyCondition::Implied(
                        if op == Gt { GtEq } else { LtEq },
                        value,
                    ));
                }
                terms
                    .into_iter()
                    .map(|term| equal(term).filter(|value| is_constant(value)))
                    .collect::<Option<_>>()
                    .map(KeyCondition::Listed)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | Gt | GtEq | Lt | LtEq), right }) => {
                let sides = [(left, Some(*op), right), (right, op.swap(), left)];
                let (_, op, value) = sides.into_iter().find(|(own, _, value)| {
                    key.is(own) && self.query.is_known(value, self.placed)
                })?;
                Some(KeyCondition::Compared(op?, value))
            }
            Expr::InList(list)
                if !list.negated && key.is(&list.expr) && list.list.iter().all(is_constant) =>
            {
                Some(KeyCondition::Listed(list.list.iter().collect()))
            }
            Expr::ScalarFunction(call)
                if call.name() == "eddy_any" && has_one_key_per_value(key.1) =>
            {
                let [own, symbol, array] = call.args.as_slice() else { return None };
                (symbol.as_literal()?.try_as_str() == Some(Some("="))
                    && key.is(own)
                    && is_constant(array))
                .then_some(KeyCondition::Array(array))
            }
            Expr::Column(column) => {
                let subquery = &self.query.subqueries
                    [place_of(column).filter(|place| place.0 == SUBQUERIES)?.1];
                let is_in = matches!(&subquery.test, SubqueryTest::Any(own, Eq) if key.is(own));
                (is_in && subquery.arguments.iter().all(is_constant))
                    .then_some(KeyCondition::Selected(subquery))
            }
            _ => None,
        }
    }

    /// An expression of an index's definition over the input's columns.
    fn of_index(&self, stored: &RowExpr) -> Option<Expr> {
        rewritten(
            &eddyline_expr::encode::decode(&stored.expr.bytes).ok()?,
            &mut |part| match part {
                Expr::Column(column) => {
                    Some(own_column((self.input, column.name.get(1..)?.parse().ok()?)))
                }
                other => Some(other),
            },
        )
    }

    /// The declared keys of an index; `None` if it may lack rows that the query needs.
    fn index_keys(&self, index: &IndexDef) -> Option<Vec<Expr>> {
        if let Some(predicate) = &index.details.predicate {
            self.of_index(predicate).filter(|all| {
                split_conjunction(all).into_iter().all(|term| self.conditions().contains(term))
            })?;
        }
        let value = |key: IndexKey| match key.value {
            KeyPart::Column(at) => Some(own_column((self.input, at))),
            KeyPart::Expression(expr) => self.of_index(&expr),
        };
        index.keys().into_iter().map(value).collect()
    }

    /// The GIN indexes that can answer some conditions.
    pub fn term_paths(&self, table: &'q Relation) -> impl Iterator<Item = TermPath<'q>> {
        self.catalog
            .all_indexes(table.id)
            .filter(|(_, of)| of.details.method == IndexMethod::Gin)
            .filter_map(|(index, of)| {
                let mut conditions = Vec::new();
                for ((value, declared), key) in
                    self.index_keys(of)?.iter().zip(of.keys()).zip(0u8..)
                {
                    conditions.extend(self.conditions().iter().filter_map(|whole| {
                        let (operator, operand) = TermOperator::of_condition(
                            whole,
                            declared.value.data_type(table),
                            &|own| own == value,
                        )?;
                        self.query.is_known(operand, self.placed).then_some(TermCondition {
                            whole,
                            key,
                            operator,
                            operand,
                        })
                    }));
                }
                (!conditions.is_empty()).then_some(TermPath { index, conditions })
            })
    }

    /// The key of the relation or of an index; `None` if the index may lack rows that the query
    /// needs.
    fn key(
        &self,
        table: &Relation,
        relation: &Relation,
        desc: &'q TableDesc,
    ) -> Option<Vec<KeyValue<'q>>> {
        let column = |at: usize| own_column((self.input, at));
        let values: Vec<Expr> = match relation
            .index()
            .filter(|index| !index.is_covering() && relation.id != table.id)
        {
            None => desc.key.iter().map(|key| column(key.column)).collect(),
            Some(index) => {
                self.catalog.rows_table(table).filter(|own| {
                    index.details.method == IndexMethod::Btree && own.key_columns() == table.key
                })?;
                self.index_keys(index)?
                    .into_iter()
                    .chain(table.key.iter().copied().map(column))
                    .collect()
            }
        };
        Some(
            values
                .into_iter()
                .zip(&desc.key)
                .map(|(value, key)| KeyValue(value, desc.schema.field(key.column).data_type()))
                .collect(),
        )
    }

    /// The paths that read less than a scan.
    pub fn paths(&self, table: &'q Relation) -> Vec<KeyPath<'q>> {
        let indexes = self.catalog.all_indexes(table.id).map(|(index, _)| index.as_ref());
        let mut paths: Vec<_> = [table]
            .into_iter()
            .chain(indexes)
            .filter_map(|relation| self.path(table, relation))
            .filter(|path| path.cost < SCAN_COST)
            .collect();
        let has_choice =
            paths.len() > usize::from(self.branch.is_none() && self.query.inputs.len() == 1);
        let is_open = has_choice && paths.iter().all(|path| path.cost > UNIQUE_COST + 1);
        if let Some(statistics) = (is_open && self.system.is_large(table.id))
            .then(|| self.system.statistics(table.id))
            .flatten()
        {
            let rows = |path: &KeyPath<'q>| self.estimated_rows(table, path, &statistics);
            let fewest = paths.iter().filter_map(rows).fold(f64::INFINITY, f64::min);
            let stops_early = |path: &KeyPath<'_>| {
                path.is_reversed.is_some()
                    && self.query.limit[1].is_some()
                    && fewest > FIRST_ROWS_COST as f64
            };
            paths.retain(|path| {
                stops_early(path) || rows(path).is_none_or(|rows| rows <= fewest * MAX_ROWS_RATIO)
            });
            // A prefix with few distinct values, such as a flag.
            for path in paths.iter_mut().filter(|path| {
                !path.fixed.is_empty()
                    && (path.is_reversed.is_none() || self.query.limit[1].is_none())
            }) {
                let excess =
                    rows(path).map_or(0, |rows| (rows as usize).saturating_sub(PREFIX_COST));
                path.cost = path.cost.saturating_add(excess).min(SCAN_COST - 1);
            }
        }
        paths
    }

    /// One path for each operand of an OR, if all have one that does not depend on other inputs.
    pub fn alternatives(
        &self,
        table: &'q Relation,
        condition: &'q Expr,
    ) -> Option<Vec<KeyPath<'q>>> {
        let branches = Some(split_binary(condition, Operator::Or))
            .filter(|all| (2..=MAX_BRANCHES).contains(&all.len()) && !table.key.is_empty())?;
        let best = |branch| {
            PathFinder { placed: &[], branch: Some(branch), ..*self }
                .paths(table)
                .into_iter()
                .min_by_key(|path| path.cost)
        };
        branches.into_iter().map(best).collect()
    }

    /// Whether an expression is a key's value, or equals it in every row of the result.
    fn sorts_like(&self, key: &KeyValue<'_>, expr: &Expr) -> bool {
        let equates = |condition: &Expr| {
            let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = condition else {
                return false;
            };
            key.is(left) && **right == *expr || key.is(right) && **left == *expr
        };
        key.is(expr) || self.query.conditions.iter().any(equates)
    }

    /// For average values, since the plan serves any parameters. `None` for an index of
    /// expressions, or a partial one.
    fn estimated_rows(
        &self,
        table: &Relation,
        path: &KeyPath<'q>,
        statistics: &RelationStatistics,
    ) -> Option<f64> {
        path.relation.index().is_none_or(|index| index.details.predicate.is_none()).then_some(())?;
        let key = self.key(table, path.relation, path.desc)?;
        let distinct = key[..path.fixed.len()]
            .iter()
            .map(|value| statistics.distinct.get(place_of(value.0.try_as_col()?)?.1));
        Some(
            (statistics.rows / distinct.product::<Option<f64>>()?
                * RANGE_SELECTIVITY[path.bounds.iter().flatten().count()])
            .max(1.0),
        )
    }

    fn path(&self, table: &'q Relation, relation: &'q Relation) -> Option<KeyPath<'q>> {
        // A view without a key has its multiplicities in a further column.
        let desc = self.catalog.rows_table(relation).filter(|desc| {
            desc.schema.fields().len() == relation.columns.len() && desc.has_canonical_numbers()
        })?;
        let key = self.key(table, relation, desc)?;
        let mut path = KeyPath {
            relation,
            desc,
            fixed: Vec::new(),
            bounds: [None, None],
            answered: Vec::new(),
            is_reversed: None,
            cost: 0,
        };
        let is_required = |value: &KeyValue<'_>| {
            value
                .0
                .try_as_col()
                .and_then(place_of)
                .is_some_and(|place| table.columns[place.1].is_required())
        };
        let (mut has_list, mut is_correlated) = (false, false);
        for (value, column) in key.iter().zip(&desc.key) {
            // Lists do not combine with values of the rows so far.
            let finder = PathFinder { placed: if has_list { &[] } else { self.placed }, ..*self };
            let terms: Vec<_> = self
                .conditions()
                .iter()
                .chain(self.branch.into_iter().flat_map(split_conjunction))
                .filter_map(|condition| Some((condition, finder.term(condition, value)?)))
                .collect();
            let is_list = |term: &KeyCondition<'_>| {
                !matches!(term, KeyCondition::Compared(..) | KeyCondition::Implied(..))
            };
            let equal = terms
                .iter()
                .find(|(_, term)| matches!(term, KeyCondition::Compared(Operator::Eq, _)));
            let Some((condition, term)) = equal.or_else(|| {
                terms.iter().find(|(_, term)| is_list(term) && !has_list && !is_correlated)
            }) else {
                if !column.descending {
                    path.bound(&terms, is_required(value), value.1);
                }
                break;
            };
            has_list |= is_list(term);
            is_correlated |= matches!(term, KeyCondition::Compared(_, other) if !self.query.is_known(other, &[]));
            path.fixed.push(term.clone());
            path.answered.push(condition);
        }
        let width = path.fixed.len();
        if self.is_driving() && !has_list && width < key.len() {
            let has_nulls = |at: usize| {
                !is_required(&key[at]) && (at > width || path.bounds.iter().all(Option::is_none))
            };
            path.is_reversed = self.direction(&key, &desc.key, width, &has_nulls);
        }
        let index = relation.index();
        let unique_width = index
            .filter(|index| index.details.is_unique)
            .map_or(key.len(), |index| index.keys().len());
        let stops_early = path.is_reversed.is_some() && self.query.limit[1].is_some();
        let is_partial = index.is_some_and(|index| index.details.predicate.is_some());
        let rows = PREFIX_COST.checked_div(width * width).unwrap_or(SCAN_COST)
            / (1 + usize::from(is_partial));
        path.cost = match (width, path.bounds.iter().flatten().count()) {
            (1.., _) if width >= unique_width => UNIQUE_COST + usize::from(has_list),
            (0, 0) if stops_early => FIRST_ROWS_COST / (1 + usize::from(is_partial)),
            (0, bounds) => rows / [1, 6, 16][bounds] / (1 + usize::from(stops_early)),
            (_, bounds) => {
                3 + rows / (1 + bounds + usize::from(stops_early))
                    + usize::from(width < desc.distribution)
            }
        };
        Some(path)
    }

    /// Whether the input is read first, so that its order is that of the block's rows.
    fn is_driving(&self) -> bool {
        self.placed.is_empty() && self.branch.is_none() && self.query.inputs[self.input].1.is_none()
    }

    /// Whether a key must be scanned backwards for the query's order; `None` if it cannot provide
    /// that order.
    fn direction(
        &self,
        key: &[KeyValue<'_>],
        columns: &[KeyColumn],
        fixed: usize,
        has_nulls: &dyn Fn(usize) -> bool,
    ) -> Option<bool> {
        let wanted: Vec<_> = self
            .query
            .order
            .iter()
            .filter(|wanted| !key[..fixed].iter().any(|value| value.is(&wanted.expr)))
            .collect();
        let is_reversed = wanted.first()?.asc == columns[fixed].descending;
        let agrees = wanted.iter().zip(fixed..key.len()).all(|(wanted, at)| {
            self.sorts_like(&key[at], &wanted.expr)
                && (wanted.asc == columns[at].descending) == is_reversed
                && (!has_nulls(at)
                    || (wanted.nulls_first != columns[at].nulls_first) == is_reversed)
        });
        // Additional sort keys would order the rows that a join produces from one row.
        (agrees && (fixed + wanted.len() <= key.len() || self.query.inputs.len() == 1))
            .then_some(is_reversed)
    }

    /// A vector index and the vector, if the query wants the first rows by their distance from it.
    /// Rows without a distance must come last.
    pub fn nearest(&self, table: &Relation) -> Option<(&'q Relation, &'q Expr)> {
        let order = self.query.order.first().filter(|key| {
            key.asc && !key.nulls_first && self.query.limit[1].is_some() && self.is_driving()
        })?;
        let Expr::ScalarFunction(call) = &order.expr else { return None };
        let [left, right] = call.args.as_slice() else { return None };
        self.catalog.all_indexes(table.id).find_map(|(index, of)| {
            let IndexMethod::Hnsw { distance, .. } = of.details.method else { return None };
            let name = call.name().replacen("halfvec_", "vector_", 1);
            let column = self
                .index_keys(of)?
                .pop()
                .filter(|_| distance.names()[..2].contains(&name.as_str()))?;
            let (_, vector) = [(left, right), (right, left)]
                .into_iter()
                .find(|(own, other)| **own == column && self.query.is_known(other, &[]))?;
            Some((index.as_ref(), vector))
        })
    }
}

impl<'q> KeyPath<'q> {
    /// Takes a lower and an upper bound from the conditions on the column after the prefix.
    fn bound(&mut self, terms: &[(&'q Expr, KeyCondition<'q>)], is_required: bool, of: &DataType) {
        let mut answered = Vec::new();
        for (condition, term) in terms {
            let (KeyCondition::Compared(op, value) | KeyCondition::Implied(op, value)) = term
            else {
                continue;
            };
            let bound = &mut self.bounds[usize::from(matches!(op, Operator::Lt | Operator::LtEq))];
            if bound.is_none() {
                *bound = Some((value, matches!(op, Operator::LtEq | Operator::GtEq)));
                answered.extend(matches!(term, KeyCondition::Compared(..)).then_some(*condition));
            }
        }
        // An open range holds the NULLs too.
        if (is_required || self.bounds.iter().all(Option::is_some)) && !of.is_floating() {
            self.answered.extend(answered);
        }
    }
}
