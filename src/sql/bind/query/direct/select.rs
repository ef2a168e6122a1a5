//! Plans one block: orders its inputs by the cost of their access paths, and applies each condition
//! as soon as its columns are read.

use super::flat::{
    ColumnPlace, Correlation, FlatInput, FlatQuery, FlatSubquery, SUBQUERIES, own_column, place_of,
    reads_subquery, rewritten,
};
use super::paths::{
    KeyCondition, KeyPath, KeyValue, NEAREST_COST, PathFinder, SCAN_COST, TERMS_COST, TermPath,
};
use super::{DirectPlanner, ParameterScope};
use arrow::compute::SortOptions;
use datafusion::common::Column;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};
use eddyline_expr::direct::{AccessPath, DirectStep};
use eddyline_expr::direct::{
    DirectExpr, DirectJoin, DirectKeyValues, DirectOperand, DirectRead, DirectSelect, DirectSource,
    DirectSubplan, DirectSubquery, KeyAccess, MAX_SCANNED_ROWS, NearestRead, SubqueryTest,
    TermRead,
};
use eddyline_protocol::constraint::KeyPart;
use eddyline_protocol::{Catalog, Relation};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A subplan's cost is unknown until it is planned. It halves if conditions can be pushed into it.
const SUBPLAN_COST: usize = 400;

/// How an input is read.
enum InputAccess<'q> {
    Keys(&'q Relation, KeyPath<'q>),
    /// The relation, its vector index and the vector.
    Nearest(&'q Relation, &'q Relation, &'q Expr),
    Terms(&'q Relation, TermPath<'q>),
    AnyOf(&'q Relation, Vec<KeyPath<'q>>),
    Scan(&'q Relation),
    /// With the conditions that its own keys may use.
    Subplan(&'q LogicalPlan, &'q Correlation, Vec<&'q Expr>),
}

impl InputAccess<'_> {
    fn cost(&self) -> usize {
        match self {
            InputAccess::Keys(_, path) => path.cost,
            InputAccess::AnyOf(_, paths) => paths.iter().map(|path| path.cost + 1).sum(),
            InputAccess::Nearest(..) => NEAREST_COST,
            InputAccess::Terms(..) => TERMS_COST,
            InputAccess::Scan(_) => SCAN_COST,
            InputAccess::Subplan(_, _, pushed) => {
                SUBPLAN_COST / (1 + usize::from(!pushed.is_empty()))
            }
        }
    }
}

/// The cheapest way to read an input; `None`: it needs another one first.
fn best_access<'q>(finder: &PathFinder<'_, 'q>) -> Option<InputAccess<'q>> {
    let PathFinder { query, input, placed, .. } = *finder;
    let (own, outer) = &query.inputs[input];
    let with_own = [placed, &[input]].concat();
    if !outer.iter().flatten().all(|condition| query.is_known(condition, &with_own)) {
        return None;
    }
    match own {
        FlatInput::Stored(table) => {
            let nearest = finder
                .nearest(table)
                .map(|(index, vector)| InputAccess::Nearest(table, index, vector));
            let mut paths = finder.paths(table);
            // A part of the primary key, such as a tenant, says little about the number of rows.
            paths.retain(|path| {
                nearest.is_none()
                    || path.relation.id != table.id
                    || path.fixed.len() == path.desc.key.len()
            });
            paths
                .into_iter()
                .map(|path| InputAccess::Keys(table, path))
                .chain(nearest)
                .chain(finder.term_paths(table).map(|path| InputAccess::Terms(table, path)))
                .chain(finder.conditions().iter().filter_map(|condition| {
                    Some(InputAccess::AnyOf(table, finder.alternatives(table, condition)?))
                }))
                .chain([InputAccess::Scan(table)])
                .min_by_key(InputAccess::cost)
        }
        FlatInput::Derived(plan, correlation) => {
            let is_pushed = |condition: &&'q Expr| {
                let narrows = |place: ColumnPlace| {
                    place.0 == input
                        && finder
                            .term(condition, &KeyValue(own_column(place), query.type_of(place)))
                            .is_some()
                };
                !reads_subquery(condition)
                    && query.is_known(condition, &with_own)
                    && query.places(condition).into_iter().any(narrows)
            };
            let is_ready = correlation.arguments.iter().all(|value| query.is_known(value, placed));
            is_ready.then(|| {
                InputAccess::Subplan(
                    plan,
                    correlation,
                    finder.conditions().iter().filter(is_pushed).collect(),
                )
            })
        }
    }
}

/// Tries each input as the first, and adds the cheapest of the others each time.
fn join_order<'q>(
    query: &'q FlatQuery<'q>,
    catalog: &'q Catalog,
    system: &'q dyn crate::statement::SystemTables,
) -> Option<Vec<(usize, InputAccess<'q>)>> {
    let count = query.inputs.len();
    let starting_with = |first: usize| {
        let mut order: Vec<(usize, InputAccess<'q>)> = Vec::with_capacity(count);
        while order.len() < count {
            let placed: Vec<usize> = order.iter().map(|(input, _)| *input).collect();
            let open = (0..count).filter(|input| {
                if placed.is_empty() { *input == first } else { !placed.contains(input) }
            });
            let usable = open.filter_map(|input| {
                Some((
                    input,
                    best_access(&PathFinder {
                        query,
                        catalog,
                        system,
                        input,
                        placed: &placed,
                        branch: None,
                    })?,
                ))
            });
            order.push(usable.min_by_key(|(_, access)| access.cost())?);
        }
        Some(order)
    };
    // The first input's rows multiply all later reads.
    let cost = |order: &Vec<(usize, InputAccess<'q>)>| {
        order.iter().chain(order.first()).map(|(_, access)| access.cost()).sum::<usize>()
    };
    (0..count.max(1)).filter_map(starting_with).min_by_key(cost)
}

impl DirectPlanner<'_> {
    pub(super) fn select(
        &mut self,
        query: &FlatQuery<'_>,
        scope: &ParameterScope,
    ) -> Option<DirectSelect> {
        let order = join_order(query, self.catalog, self.system)?;
        let is_sorted = matches!(order.first(), Some((_, InputAccess::Keys(_, path))) if path.is_reversed.is_some());
        let sort = if is_sorted { &[] } else { &query.order[..] };
        let needed = query.output.iter().chain(sort.iter().map(|key| &key.expr)).collect();
        let mut block = BlockBuilder {
            query,
            scope,
            needed,
            placed: Vec::new(),
            layout: Vec::new(),
            remaining: query.conditions.iter().collect(),
        };
        let filters = block.ready_conditions()?;
        let joins = order
            .into_iter()
            .map(|(input, access)| block.join(self, input, &access))
            .collect::<Option<_>>()?;
        let can_sort = |joins: &usize| {
            sort.iter().all(|key| {
                !reads_subquery(&key.expr) && query.is_known(&key.expr, &block.placed[..*joins])
            })
        };
        let sorts_after = (1..block.placed.len()).find(can_sort).filter(|_| !sort.is_empty());
        let sort = sort.iter().map(|key| {
            Some((
                block.compile(&key.expr)?,
                SortOptions { descending: !key.asc, nulls_first: key.nulls_first },
            ))
        });
        let count = |count: &Option<Expr>| {
            count.as_ref().map_or(Some(None), |count| block.compile(count).map(Some))
        };
        Some(DirectSelect {
            filters,
            joins,
            sort: sort.collect::<Option<_>>()?,
            sorts_after,
            skip: count(&query.limit[0])?,
            fetch: count(&query.limit[1])?,
            output: block.compile_all(&query.output)?,
        })
    }
}

struct BlockBuilder<'q> {
    query: &'q FlatQuery<'q>,
    scope: &'q ParameterScope,
    /// What is computed after the last join.
    needed: Vec<&'q Expr>,
    /// The inputs read so far.
    placed: Vec<usize>,
    /// Their columns.
    layout: Vec<ColumnPlace>,
    /// The conditions that are not applied yet.
    remaining: Vec<&'q Expr>,
}

/// The key columns that a path uses, for EXPLAIN.
fn key_names(table: &Relation, path: &KeyPath<'_>, is_range: bool) -> String {
    let name = |part: KeyPart| match part {
        KeyPart::Column(at) => table.columns[at].name.clone(),
        KeyPart::Expression(expr) => expr.sql.text,
    };
    let names: Vec<String> = match path
        .relation
        .index()
        .filter(|index| !index.is_covering() && path.relation.id != table.id)
    {
        Some(index) => index.keys().into_iter().map(|key| name(key.value)).collect(),
        None => path.desc.key.iter().map(|key| name(KeyPart::Column(key.column))).collect(),
    };
    names[..names.len().min(path.fixed.len() + usize::from(is_range))].join(", ")
}

impl<'q> BlockBuilder<'q> {
    fn compile(&self, expr: &Expr) -> Option<DirectExpr> {
        self.compile_over(expr, &self.layout)
    }

    fn compile_over(&self, expr: &Expr, layout: &[ColumnPlace]) -> Option<DirectExpr> {
        let subqueries: BTreeSet<ColumnPlace> = expr
            .column_refs()
            .into_iter()
            .filter_map(place_of)
            .filter(|place| place.0 == SUBQUERIES)
            .collect();
        let locate = |column: &Column| {
            let place = place_of(column)?;
            let operand = match subqueries.iter().position(|known| *known == place) {
                Some(at) => DirectOperand::Subquery(at),
                None => DirectOperand::Column(layout.iter().position(|known| *known == place)?),
            };
            Some((operand, self.query.type_of(place).clone()))
        };
        let mut compiled = DirectExpr::new(expr, &self.scope.types, &locate).ok()?;
        for place in &subqueries {
            let subquery = &self.query.subqueries[place.1];
            let guards = self.compile_all(&super::guards::guards_of(expr, &own_column(*place)))?;
            let test = match &subquery.test {
                SubqueryTest::Scalar => SubqueryTest::Scalar,
                SubqueryTest::Exists => SubqueryTest::Exists,
                SubqueryTest::Any(value, op) => SubqueryTest::Any(self.compile(value)?, *op),
            };
            compiled.subqueries.push(DirectSubquery {
                plan: self.subplan(subquery)?,
                test,
                guards,
                data_type: subquery.data_type.clone(),
            });
        }
        Some(compiled)
    }

    fn subplan(&self, subquery: &FlatSubquery) -> Option<DirectSubplan> {
        Some(DirectSubplan {
            node: subquery.node.clone(),
            arguments: self.compile_all(&subquery.arguments)?,
        })
    }

    fn compile_all<'e>(
        &self,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> Option<Vec<DirectExpr>> {
        exprs.into_iter().map(|expr| self.compile(expr)).collect()
    }

    /// Takes the conditions whose columns are read, those with subqueries last.
    fn ready_conditions(&mut self) -> Option<Vec<DirectExpr>> {
        let mut ready: Vec<_> = self
            .remaining
            .extract_if(.., |condition| self.query.is_known(condition, &self.placed))
            .collect();
        ready.sort_by_key(|condition| reads_subquery(condition));
        self.compile_all(ready)
    }

    /// The columns of an input that anything still reads.
    fn used_columns(&self, input: usize) -> Vec<usize> {
        let of_joins = self.query.inputs.iter().flat_map(|(own, outer)| {
            let arguments = if let FlatInput::Derived(_, correlation) = own {
                &correlation.arguments[..]
            } else {
                &[]
            };
            outer.iter().flatten().chain(arguments)
        });
        let places = self
            .needed
            .iter()
            .chain(&self.remaining)
            .copied()
            .chain(of_joins)
            .flat_map(|expr| self.query.places(expr));
        Vec::from_iter(BTreeSet::from_iter(
            places.filter(|place| place.0 == input).map(|place| place.1),
        ))
    }

    fn key_access(&self, path: &KeyPath<'q>) -> Option<KeyAccess> {
        let prefix = path.fixed.iter().map(|term| match term {
            KeyCondition::Compared(_, value) => self.compile(value).map(DirectKeyValues::One),
            KeyCondition::Listed(values) => {
                self.compile_all(values.iter().copied()).map(DirectKeyValues::Listed)
            }
            KeyCondition::Array(array) => self.compile(array).map(DirectKeyValues::Array),
            KeyCondition::Selected(subquery) => {
                self.subplan(subquery).map(DirectKeyValues::Selected)
            }
            KeyCondition::Implied(..) => None,
        });
        let [low, high] = path.bounds.map(|bound| {
            bound.map_or(Some(None), |(value, is_included)| {
                Some(Some((self.compile(value)?, is_included)))
            })
        });
        let compared = path.fixed.iter().filter_map(|term| {
            if let KeyCondition::Compared(_, value) = term { Some(*value) } else { None }
        });
        let is_correlated = compared
            .chain(path.bounds.iter().flatten().map(|bound| bound.0))
            .any(|value| !self.query.is_known(value, &[]));
        Some(KeyAccess {
            index: None,
            prefix: prefix.collect::<Option<_>>()?,
            bounds: [low?, high?],
            is_reversed: path.is_reversed,
            is_correlated,
        })
    }

    fn keyed_read(
        &self,
        planner: &mut DirectPlanner<'_>,
        (table, path): (&Relation, &KeyPath<'q>),
        columns: &[usize],
        is_outer: bool,
    ) -> Option<(DirectRead, KeyAccess)> {
        let key = self.key_access(path)?;
        let is_range = path.fixed.is_empty()
            || path.is_reversed.is_some()
            || path.bounds.iter().any(Option::is_some);
        let how = match (key.is_correlated, is_outer, is_range) {
            (true, true, _) => AccessPath::LeftLookupJoin,
            (true, false, _) => AccessPath::LookupJoin,
            (false, _, true) => AccessPath::RangeScan,
            (false, _, false) => AccessPath::KeyLookup,
        };
        planner.explain(
            self.scope,
            DirectStep::Read {
                path: how,
                relation: path.relation.name.clone(),
                by: key_names(table, path, is_range),
            },
        );
        let read =
            |relation: &Relation| DirectRead { relation: relation.id, columns: columns.to_vec() };
        Some(match path.relation.id == table.id || path.relation.index()?.is_covering() {
            true => (read(path.relation), key),
            false => (read(table), KeyAccess { index: Some(path.relation.id), ..key }),
        })
    }

    fn term_read(
        &self,
        (input, table): (usize, &Relation),
        path: &TermPath<'q>,
        columns: &[usize],
    ) -> Option<TermRead> {
        let read = path.conditions.iter().flat_map(|own| self.query.places(own.whole));
        let further = BTreeSet::from_iter(
            read.filter(|place| place.0 == input && !columns.contains(&place.1))
                .map(|place| place.1),
        );
        let checked = Vec::from_iter(columns.iter().copied().chain(further));
        let layout = Vec::from_iter(
            checked.iter().map(|column| (input, *column)).chain(self.layout.iter().copied()),
        );
        let checker = BlockBuilder {
            layout,
            needed: Vec::new(),
            placed: Vec::new(),
            remaining: Vec::new(),
            ..*self
        };
        Some(TermRead {
            index: path.index.id,
            conditions: path
                .conditions
                .iter()
                .map(|own| Some((own.key, own.operator, self.compile(own.operand)?)))
                .collect::<Option<_>>()?,
            is_correlated: path.conditions.iter().any(|own| !self.query.is_known(own.operand, &[])),
            checks: checker.compile_all(path.conditions.iter().map(|own| own.whole))?,
            checked_types: checked
                .iter()
                .map(|column| self.query.type_of((input, *column)).clone())
                .collect(),
            checked: DirectRead { relation: table.id, columns: checked },
        })
    }

    fn join(
        &mut self,
        planner: &mut DirectPlanner<'_>,
        input: usize,
        access: &InputAccess<'q>,
    ) -> Option<DirectJoin> {
        let mut outer: Option<Vec<&Expr>> = self.query.inputs[input].1.as_ref().map(Vec::from_iter);
        if let InputAccess::Keys(_, path) = access {
            outer
                .as_mut()
                .unwrap_or(&mut self.remaining)
                .retain(|condition| !path.answered.contains(condition));
        }
        if let InputAccess::Terms(_, path) = access {
            outer
                .as_mut()
                .unwrap_or(&mut self.remaining)
                .retain(|condition| path.conditions.iter().all(|own| own.whole != *condition));
        }
        let (source, columns) = self.source(planner, input, access, outer.is_some())?;
        let own: Vec<ColumnPlace> = columns.into_iter().map(|column| (input, column)).collect();
        let hash_keys = outer
            .as_ref()
            .unwrap_or(&self.remaining)
            .iter()
            .filter_map(|condition| self.hash_key(condition, &own))
            .collect();
        let types = own.iter().map(|place| self.query.type_of(*place).clone()).collect();
        self.layout.extend(own);
        self.placed.push(input);
        let outer =
            outer.map_or(Some(None), |conditions| self.compile_all(conditions).map(Some))?;
        Some(DirectJoin { source, types, hash_keys, outer, filters: self.ready_conditions()? })
    }

    /// How an input is read, and which of its columns that gives.
    fn source(
        &mut self,
        planner: &mut DirectPlanner<'_>,
        input: usize,
        access: &InputAccess<'q>,
        is_outer: bool,
    ) -> Option<(DirectSource, Vec<usize>)> {
        let mut columns = self.used_columns(input);
        let read =
            |relation: &Relation| DirectRead { relation: relation.id, columns: columns.clone() };
        planner.summary.cost += access.cost();
        let source = match access {
            InputAccess::Keys(table, path) => {
                let (read, key) = self.keyed_read(planner, (table, path), &columns, is_outer)?;
                DirectSource::Keys(read, key)
            }
            InputAccess::AnyOf(table, paths) => {
                columns =
                    Vec::from_iter(BTreeSet::from_iter(columns.iter().chain(&table.key).copied()));
                let reads = paths
                    .iter()
                    .map(|path| self.keyed_read(planner, (table, path), &columns, false))
                    .collect::<Option<_>>()?;
                DirectSource::AnyOf(
                    reads,
                    table
                        .key
                        .iter()
                        .map(|key| columns.partition_point(|column| column < key))
                        .collect(),
                )
            }
            InputAccess::Nearest(table, index, vector) => {
                planner.explain(self.scope, index_scan(AccessPath::VectorIndexScan, table, index));
                planner.summary.uses_vector_index = true;
                DirectSource::Nearest(
                    read(table),
                    NearestRead { index: index.id, query: self.compile(vector)? },
                )
            }
            InputAccess::Terms(table, path) => {
                planner
                    .explain(self.scope, index_scan(AccessPath::GinIndexScan, table, path.index));
                DirectSource::Terms(read(table), self.term_read((input, table), path, &columns)?)
            }
            InputAccess::Scan(table) => {
                planner.explain(
                    self.scope,
                    DirectStep::Scan { relation: table.name.clone(), max_rows: MAX_SCANNED_ROWS },
                );
                planner.summary.scanned.push(table.id);
                DirectSource::Scan(read(table))
            }
            InputAccess::Subplan(plan, correlation, pushed) => {
                let (subplan, given) =
                    self.cheapest_subplan(planner, (input, plan), correlation, pushed, &columns)?;
                return Some((DirectSource::Subplan(subplan), given));
            }
        };
        Some((source, columns))
    }

    /// A subplan runs once for each row only if that gives it better keys.
    fn cheapest_subplan(
        &self,
        planner: &mut DirectPlanner<'_>,
        (input, plan): (usize, &LogicalPlan),
        correlation: &Correlation,
        pushed: &[&'q Expr],
        columns: &[usize],
    ) -> Option<(DirectSubplan, Vec<usize>)> {
        let constant: Vec<&Expr> = pushed
            .iter()
            .copied()
            .filter(|condition| self.query.is_known(condition, &[input]))
            .collect();
        let before = std::mem::take(&mut planner.summary);
        let attempts = [constant.as_slice(), pushed]
            .into_iter()
            .take(1 + usize::from(constant.len() < pushed.len()))
            .filter_map(|pushed| {
                planner.summary = before.clone();
                let derived = self.derived(planner, (input, plan), correlation, pushed, columns)?;
                Some((derived, std::mem::take(&mut planner.summary)))
            });
        let (derived, summary) = attempts.min_by_key(|(_, summary)| summary.cost)?;
        planner.summary = summary;
        Some(derived)
    }

    /// The sides of an equality between the rows so far and the columns of the next input.
    fn hash_key(&self, condition: &Expr, own: &[ColumnPlace]) -> Option<[DirectExpr; 2]> {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = condition else {
            return None;
        };
        if self.placed.is_empty() || reads_subquery(condition) {
            return None;
        }
        let (known, added) =
            if self.query.is_known(left, &self.placed) { (left, right) } else { (right, left) };
        let sides = [self.compile(known)?, self.compile_over(added, own)?];
        let of = sides[0].data_type();
        (of == sides[1].data_type() && !of.is_floating() && !of.is_nested()).then_some(sides)
    }

    /// Plans a derived input, and returns the positions of its columns too. The other inputs'
    /// columns in `pushed` become its arguments.
    fn derived(
        &self,
        planner: &mut DirectPlanner<'_>,
        (input, plan): (usize, &LogicalPlan),
        correlation: &Correlation,
        pushed: &[&Expr],
        columns: &[usize],
    ) -> Option<(DirectSubplan, Vec<usize>)> {
        let Correlation { mut scope, mut arguments } = correlation.clone();
        let mut inside = |part: Expr| match part.try_as_col().and_then(place_of) {
            Some((own, at)) if own == input => {
                Some(Expr::Column(plan.schema().qualified_field(at).into()))
            }
            Some(place) => {
                arguments.push(part);
                Some(scope.add(self.query.type_of(place)))
            }
            None => Some(part),
        };
        let pushed = pushed
            .iter()
            .map(|condition| rewritten(condition, &mut inside))
            .collect::<Option<Vec<_>>>()?;
        planner.explain(self.scope, DirectStep::Operator(super::operators::label(plan)));
        let (node, columns) = planner.operator(plan, &scope, columns, &pushed)?;
        Some((
            DirectSubplan { node: Arc::new(node), arguments: self.compile_all(&arguments)? },
            columns,
        ))
    }
}

fn index_scan(path: AccessPath, table: &Relation, index: &Relation) -> DirectStep {
    DirectStep::Read { path, relation: table.name.clone(), by: index.name.clone() }
}
