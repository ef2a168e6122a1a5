//! Finds a [`DirectPlan`]: one relation that is read by keys, in key order or by a vector index, and a key to look each of the others up by.

use super::flat::{FlatQuery, place_of};
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::common::Column;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};
use eddyline_expr::direct::{DirectAccess, DirectExpr, DirectKeyValues, DirectPlan, DirectRead, KeyJoin, KeyRangeRead, NearestRead};
use eddyline_expr::ordering::without_canonical;
use eddyline_protocol::constraint::IndexMethod;
use eddyline_protocol::{Catalog, Relation, TableDesc};
use std::collections::BTreeSet;

/// A condition on a key column.
#[derive(Clone, Copy)]
enum KeyCondition<'e> {
    Compared(Operator, &'e Expr),
    Listed(&'e [Expr]),
    Array(&'e Expr),
}

/// A relation or one of its indexes, with the conditions that its key can use.
struct KeyPath<'q> {
    relation: &'q Relation,
    desc: &'q TableDesc,
    /// For each of the first key columns its condition's number, and what that says.
    fixed: Vec<(usize, KeyCondition<'q>)>,
}

/// How the first relation is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AccessMethod {
    Keys,
    Nearest,
    Range,
}

struct DirectPlanner<'q> {
    query: &'q FlatQuery<'q>,
    catalog: &'q Catalog,
    parameters: &'q [DataType],
    /// The relations read so far.
    placed: Vec<usize>,
    /// Their columns, by relation and position.
    layout: Vec<(usize, usize)>,
    /// The conditions that no key lookup enforces.
    remaining: Vec<&'q Expr>,
    lines: Vec<String>,
}

/// `None`: the query needs the query engine.
pub(super) fn plan(plan: &LogicalPlan, catalog: &Catalog, parameters: &[DataType]) -> Option<DirectPlan> {
    let query = FlatQuery::of(plan, catalog)?;
    let firsts = || (0..query.relations.len()).filter(|at| query.relations[*at].1.is_none());
    let attempt = |first: usize, entry: AccessMethod| {
        let remaining = query.conditions.iter().collect();
        DirectPlanner { query: &query, catalog, parameters, placed: Vec::new(), layout: Vec::new(), remaining, lines: Vec::new() }
            .plan(first, entry)
    };
    [AccessMethod::Keys, AccessMethod::Nearest, AccessMethod::Range]
        .into_iter()
        .find_map(|entry| firsts().find_map(|first| attempt(first, entry)))
}

fn places(expr: &Expr) -> impl Iterator<Item = (usize, usize)> {
    expr.column_refs().into_iter().filter_map(place_of)
}

fn is_signed(of: &DataType) -> bool {
    matches!(of, DataType::Int16 | DataType::Int32 | DataType::Int64)
}

/// Equal intervals and JSON numbers can differ as keys: '1 day' and '24 hours', 1 and 1.0. Operators compare those through a function.
fn has_one_key_per_value(of: &DataType) -> bool {
    !matches!(of, DataType::Interval(_) | DataType::LargeBinary | DataType::Utf8View)
}

impl<'q> DirectPlanner<'q> {
    fn type_of(&self, (relation, column): (usize, usize)) -> &'q DataType {
        &self.query.relations[relation].0.columns[column].data_type
    }

    /// Whether an expression is a column, or that integer column as a wider one.
    fn is_column(&self, expr: &Expr, place: (usize, usize)) -> bool {
        let (own, expr) = (self.type_of(place), without_canonical(expr));
        let widens = |to: &DataType| is_signed(own) && is_signed(to) && to.primitive_width() >= own.primitive_width();
        let column =
            if let Expr::Cast(cast) = expr { cast.expr.try_as_col().filter(|_| widens(cast.field.data_type())) } else { expr.try_as_col() };
        column.and_then(place_of) == Some(place)
    }

    /// What a condition compares a column with, if that is known before its relation is read.
    fn term(&self, condition: &'q Expr, place: (usize, usize)) -> Option<KeyCondition<'q>> {
        let is_known = |value: &Expr| places(value).all(|(relation, _)| self.placed.contains(&relation));
        match condition {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let sides = [(left, Some(*op), right), (right, op.swap(), left)];
                let (_, op, value) = sides.into_iter().find(|(own, _, value)| self.is_column(own, place) && is_known(value))?;
                Some(KeyCondition::Compared(op?, value))
            }
            Expr::InList(list) if !list.negated && self.is_column(&list.expr, place) && list.list.iter().all(is_known) => {
                Some(KeyCondition::Listed(&list.list))
            }
            Expr::ScalarFunction(call) if call.name() == "eddy_any" && has_one_key_per_value(self.type_of(place)) => {
                let [own, symbol, array] = call.args.as_slice() else { return None };
                (symbol.as_literal()?.try_as_str() == Some(Some("=")) && self.is_column(own, place) && is_known(array))
                    .then_some(KeyCondition::Array(array))
            }
            _ => None,
        }
    }

    /// The access paths of a relation. With `takes_lists`, one key column may have several values.
    fn paths(&self, at: usize, conditions: &[&'q Expr], takes_lists: bool) -> impl Iterator<Item = KeyPath<'q>> {
        let (own, catalog) = (self.query.relations[at].0, self.catalog);
        [own].into_iter().chain(catalog.indexes(own.id).map(AsRef::as_ref)).filter_map(move |relation| {
            // A view without a key has its multiplicities in a further column.
            let desc = catalog
                .rows_table(relation)
                .filter(|desc| desc.schema.fields().len() == relation.columns.len() && desc.has_canonical_numbers())?;
            let mut takes_list = takes_lists;
            let fixed = desc.key.iter().map_while(|key| {
                let terms = || {
                    conditions.iter().enumerate().filter_map(|(number, condition)| Some((number, self.term(condition, (at, key.column))?)))
                };
                let equal = terms().find(|(_, term)| matches!(term, KeyCondition::Compared(Operator::Eq, _)));
                equal.or_else(|| {
                    terms().find(|(_, term)| !matches!(term, KeyCondition::Compared(..))).filter(|_| std::mem::take(&mut takes_list))
                })
            });
            Some(KeyPath { relation, desc, fixed: fixed.collect() })
        })
    }

    /// The most selective path.
    fn by_key(&self, at: usize, conditions: &[&'q Expr], takes_lists: bool) -> Option<KeyPath<'q>> {
        let usable = self.paths(at, conditions, takes_lists).filter(|path| path.fixed.len() >= path.desc.distribution.max(1));
        usable.min_by_key(|path| (path.fixed.len() < path.desc.key.len(), std::cmp::Reverse(path.fixed.len())))
    }

    fn formula(&self, expr: &Expr) -> Option<DirectExpr> {
        let locate = |column: &Column| {
            let place = place_of(column)?;
            Some((self.layout.iter().position(|known| *known == place)?, self.type_of(place).clone()))
        };
        DirectExpr::new(expr, self.parameters, &locate).ok()
    }

    fn formulas<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Option<Vec<DirectExpr>> {
        exprs.into_iter().map(|expr| self.formula(expr)).collect()
    }

    /// The values of a path's columns that have one each.
    fn prefix(&self, path: &KeyPath<'q>) -> Option<Vec<DirectExpr>> {
        path.fixed.iter().map(|(_, term)| if let KeyCondition::Compared(_, value) = term { self.formula(value) } else { None }).collect()
    }

    /// Appends the columns of a relation that the query uses, and drops the conditions that its key answers.
    fn read(&mut self, at: usize, path: &KeyPath<'q>, conditions: &mut Vec<&'q Expr>, how: &str) -> DirectRead {
        let mut numbers = 0..;
        conditions.retain(|_| numbers.next().is_some_and(|number| path.fixed.iter().all(|(used, _)| *used != number)));
        let query = self.query;
        let outer = query.relations.iter().flat_map(|(_, outer)| outer.iter().flatten());
        let exprs = query.output.iter().chain(query.order.iter().map(|key| &key.expr)).chain(outer);
        let used: BTreeSet<(usize, usize)> =
            exprs.chain(conditions.iter().chain(&self.remaining).copied()).flat_map(places).filter(|place| place.0 == at).collect();
        self.layout.extend(&used);
        self.placed.push(at);
        let names: Vec<&str> = path.desc.key.iter().map(|key| path.relation.columns[key.column].name.as_str()).collect();
        let shown = (path.fixed.len() + usize::from(how == "Range scan")).min(names.len());
        self.lines.push(format!("{how}: {} by {}", path.relation.name, names[..shown].join(", ")));
        DirectRead { relation: path.relation.id, columns: used.into_iter().map(|place| (place.1, self.type_of(place).clone())).collect() }
    }

    /// Whether the path must be scanned backwards for the query's order; `None` if it cannot provide that order.
    fn direction(&self, at: usize, path: &KeyPath<'q>) -> Option<bool> {
        let (fixed, rest) = path.desc.key.split_at(path.fixed.len());
        let is_fixed = |expr: &Expr| fixed.iter().any(|key| self.is_column(expr, (at, key.column)));
        let wanted: Vec<_> = self.query.order.iter().filter(|key| !is_fixed(&key.expr)).collect();
        let is_reversed = wanted.first()?.asc == rest.first()?.descending;
        let agrees = wanted.iter().zip(rest).all(|(wanted, key)| {
            let has_nulls = !self.query.relations[at].0.columns[key.column].is_required();
            self.is_column(&wanted.expr, (at, key.column))
                && (wanted.asc == key.descending) == is_reversed
                && (!has_nulls || (wanted.nulls_first != key.nulls_first) == is_reversed)
        });
        // Additional sort keys would order the rows that a join produces from one row.
        (agrees && (wanted.len() <= rest.len() || self.query.relations.len() == 1)).then_some(is_reversed)
    }

    /// A read in key order that LIMIT or two bounds end, and whether that is the query's order.
    fn by_range(&self, at: usize, path: &KeyPath<'q>) -> Option<(KeyRangeRead, bool)> {
        let next = path.desc.key.get(path.fixed.len()).filter(|key| !key.descending)?;
        let bound = |strict: Operator, inclusive: Operator| {
            self.remaining.iter().find_map(|condition| match self.term(condition, (at, next.column))? {
                KeyCondition::Compared(op, value) if op == strict || op == inclusive => Some((self.formula(value)?, op == inclusive)),
                _ => None,
            })
        };
        let (bounds, direction) = ([bound(Operator::Gt, Operator::GtEq), bound(Operator::Lt, Operator::LtEq)], self.direction(at, path));
        let is_bounded = bounds.iter().all(Option::is_some) || direction.is_some() && self.query.limit[1].is_some();
        let prefix = self.prefix(path).filter(|_| is_bounded)?;
        Some((KeyRangeRead { prefix, bounds, is_reversed: direction == Some(true) }, direction.is_some()))
    }

    /// The first read, and whether its rows come in the query's order.
    fn first(&mut self, at: usize, by_keys: bool) -> Option<(DirectRead, DirectAccess, bool)> {
        let mut conditions = self.remaining.clone();
        let paths: Vec<KeyPath<'q>> =
            if by_keys { vec![self.by_key(at, &conditions, true)?] } else { self.paths(at, &conditions, false).collect() };
        let ranges = paths.iter().filter_map(|path| Some((path, self.by_range(at, path)?)));
        let (path, access, is_sorted, how) =
            match ranges.min_by_key(|(_, (range, _))| std::cmp::Reverse(range.bounds.iter().flatten().count())) {
                Some((path, (range, is_sorted))) => (path, DirectAccess::Range(range), is_sorted, "Range scan"),
                None => {
                    let path = paths.first().filter(|_| by_keys)?;
                    let values = path.fixed.iter().map(|(_, term)| match *term {
                        KeyCondition::Compared(_, value) => self.formulas([value]).map(DirectKeyValues::Listed),
                        KeyCondition::Listed(values) => self.formulas(values).map(DirectKeyValues::Listed),
                        KeyCondition::Array(array) => self.formula(array).map(DirectKeyValues::Array),
                    });
                    (path, DirectAccess::Keys(values.collect::<Option<_>>()?), false, "Key lookup")
                }
            };
        self.remaining.clear();
        let read = self.read(at, path, &mut conditions, how);
        self.remaining = conditions;
        Some((read, access, is_sorted))
    }

    /// The first read by a vector index, if the query wants the first rows by its distance. Rows without a distance must come last.
    fn nearest(&mut self, at: usize) -> Option<(DirectRead, DirectAccess, bool)> {
        let (query, relation) = (self.query, self.query.relations[at].0);
        let order = query.order.first().filter(|key| key.asc && !key.nulls_first && query.limit[1].is_some())?;
        let Expr::ScalarFunction(call) = &order.expr else { return None };
        let [left, right] = call.args.as_slice() else { return None };
        let (index, vector) = self.catalog.all_indexes(relation.id).find_map(|(index, of)| {
            let IndexMethod::Hnsw { distance, .. } = of.details.method else { return None };
            let column = of.keys().first()?.value.column().filter(|_| distance.names()[..2].contains(&call.name()))?;
            let (_, vector) = [(left, right), (right, left)].into_iter().find(|(own, _)| self.is_column(own, (at, column)))?;
            Some((index, self.formula(vector)?))
        })?;
        let path = self.paths(at, &[], false).next().filter(|path| path.relation.id == relation.id)?;
        let read = self.read(at, &path, &mut Vec::new(), "");
        self.lines = vec![format!("Vector index scan: {} by {}", relation.name, index.name)];
        Some((read, DirectAccess::Nearest(NearestRead { index: index.id, query: vector }), false))
    }

    /// Looks one more relation up.
    fn join(&mut self) -> Option<KeyJoin> {
        let open = self.query.relations.iter().enumerate().filter(|(at, _)| !self.placed.contains(at));
        let usable = open.filter_map(|(at, (_, outer))| {
            let is_ready = outer.iter().flatten().flat_map(places).all(|(relation, _)| relation == at || self.placed.contains(&relation));
            let conditions = outer.as_ref().map_or_else(|| self.remaining.clone(), |outer| outer.iter().collect());
            Some((at, outer.is_some(), self.by_key(at, &conditions, false).filter(|_| is_ready)?, conditions))
        });
        let (at, is_outer, path, mut conditions) = usable.min_by_key(|(_, _, path, _)| path.fixed.len() < path.desc.key.len())?;
        let key = self.prefix(&path)?;
        let read = self.read(at, &path, &mut conditions, if is_outer { "Left lookup join" } else { "Lookup join" });
        let outer = if is_outer { Some(self.formulas(conditions.iter().copied())?) } else { None };
        if !is_outer {
            self.remaining = conditions;
        }
        Some(KeyJoin { read, key, outer })
    }

    fn plan(mut self, at: usize, entry: AccessMethod) -> Option<DirectPlan> {
        let found = if entry == AccessMethod::Nearest { self.nearest(at) } else { self.first(at, entry == AccessMethod::Keys) };
        let (query, (first, access, is_sorted)) = (self.query, found?);
        let own = self.remaining.extract_if(.., |condition| places(condition).all(|(relation, _)| relation == at)).collect::<Vec<_>>();
        let first_filters = self.formulas(own)?;
        let joins = (1..query.relations.len()).map(|_| self.join()).collect::<Option<_>>()?;
        let sort = query.order.iter().filter(|_| !is_sorted);
        let sort = sort.map(|key| Some((self.formula(&key.expr)?, SortOptions { descending: !key.asc, nulls_first: key.nulls_first })));
        let count = |count: &Option<Expr>| count.as_ref().map_or(Some(None), |count| self.formula(count).map(Some));
        Some(DirectPlan {
            first,
            access,
            first_filters,
            joins,
            filters: self.formulas(self.remaining.iter().copied())?,
            sort: sort.collect::<Option<_>>()?,
            skip: count(&query.limit[0])?,
            fetch: count(&query.limit[1])?,
            output: self.formulas(&query.output)?,
            lines: self.lines.clone(),
        })
    }
}
