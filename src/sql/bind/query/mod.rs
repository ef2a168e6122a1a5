//! The query binder: from sqlparser's AST to a typed DataFusion plan, by PostgreSQL's rules.
//!
//! Names are resolved in [`scope`]s, never in a plan's schema. Every plan column has a name that is
//! unique in its statement, so no later rewrite can capture another one. AST nodes are destructured
//! in full: a clause is implemented or refused by name.
//!
//! Reading order: this file, [`scope`], [`select`], [`from`], [`grouping`], then `bind::expr`.

mod as_of;
pub mod client;
mod ctes;
pub(super) mod direct;
pub(crate) mod files;
mod from;
mod grouping;
mod history;
mod joins;
mod limit;
pub(super) mod lookup;
pub(super) mod origin;
pub mod plans;
pub mod scope;
mod select;
mod set_operations;
mod snapshots;
mod statement;
mod table_functions;
pub(crate) mod time_windows;
mod traversal;
mod values;

pub use from::scan;
pub(crate) use statement::locked_rows;
pub use statement::{PlannedQuery, bind_select, bind_text, parse_query};

pub(super) use ctes::shared_queries;

use super::expr::{FunctionFrame, TypeDetail, TypedExpr};
use super::{Binder, output};
use arrow::datatypes::DataType;
use datafusion::common::Column;
use datafusion::logical_expr::{Expr, LogicalPlan, SortExpr};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result};
use scope::{QueryLevel, ScopeColumn};
use sqlparser::ast::{Query, SetExpr, Spanned};

/// Plan columns of one statement. Views and functions are expanded at each use, which can double
/// with every level.
const MAX_NAMES: usize = 1_000_000;

/// What binding learns about a whole statement. If something is learnt after it was needed, the
/// statement is bound again.
#[derive(Default)]
pub struct StatementInference {
    /// Plan names given so far.
    pub names: usize,
    pub parameters: Vec<Option<UnmodifiedType>>,
    /// Parameters that were taken for text because nothing had determined their type.
    pub guessed: Vec<usize>,
    /// Untyped parameters that were compared with a string. A later cast converts them from text.
    pub beside_text: Vec<String>,
    /// Some expression refers to an enclosing query.
    pub correlated: bool,
    /// A system table is read. Its `oid`, `regproc` and `"char"` columns are numbers or text here,
    /// so they compare loosely.
    pub reads_catalog: bool,
    /// The expression is a column's default, generation or watermark.
    pub is_of_column: bool,
    /// The nullable side of an outer join is referred to as a whole row, which is NULL where there
    /// is no match.
    pub marks_matches: bool,
    /// The order in which a function returns its rows matters.
    pub numbers_rows: bool,
    /// A WITH query that calls a volatile function is read twice.
    pub shares_volatile: bool,
    /// A function with side effects has been called so far.
    pub has_side_effects: bool,
}

/// Binds the queries and expressions of one statement.
pub struct QueryBinder<'b> {
    pub binder: &'b Binder<'b>,
    pub inference: &'b mut StatementInference,
    /// The enclosing queries, outermost first.
    pub levels: Vec<QueryLevel>,
    pub ctes: Vec<ctes::CommonTable>,
    /// The SQL function whose body is being bound.
    pub function: Option<FunctionFrame>,
    /// Queries that are being bound, this one included.
    pub nesting: usize,
    /// The next table is that of a query with SKIP LOCKED.
    skips_locked: bool,
    /// The changes of the statement so far; `None`: it may make none.
    pub steps: Option<Vec<super::dml::PendingStep>>,
}

/// Why rows have an order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum OrderSource {
    #[default]
    None,
    /// A set-returning function or VALUES. The keys exist only with
    /// [`StatementInference::numbers_rows`].
    Function,
    /// ORDER BY in a subquery or view.
    Inherited,
    /// The query's own ORDER BY.
    Clause,
    /// The plan ends with the sort.
    Sorted,
}

/// The order of a query's rows. A plan keeps no order between operators, so whatever depends on it
/// sorts by these keys.
#[derive(Clone, Default)]
pub struct RowOrder {
    pub keys: Vec<SortExpr>,
    pub source: OrderSource,
}

/// A bound query. The plan may have further columns, for the order.
#[derive(Clone)]
pub struct RowSet {
    pub plan: LogicalPlan,
    pub columns: Vec<ScopeColumn>,
    pub order: RowOrder,
}

impl RowSet {
    /// The plan with exactly the query's columns.
    pub fn into_plan(self) -> Result<LogicalPlan> {
        plans::project(
            self.plan,
            self.columns.into_iter().map(|c| Expr::Column(c.column)).collect(),
        )
    }

    pub fn items(&self) -> Vec<(String, TypedExpr)> {
        self.columns.iter().map(|column| (column.name.clone(), column.value())).collect()
    }
}

pub fn unsupported(construct: impl std::fmt::Display) -> Error {
    Error::unsupported(format!("{construct} is not supported"))
}

/// Refuses the first of these clauses that is present.
pub fn refuse(clauses: &[(bool, &str)]) -> Result<()> {
    clauses.iter().find(|(present, _)| *present).map_or(Ok(()), |(_, name)| Err(unsupported(name)))
}

impl Binder<'_> {
    /// Runs `bind` until it learns nothing new. Also returns the parameter types; undetermined ones
    /// are text.
    pub fn infer<T>(
        &self,
        bind: impl Fn(&mut QueryBinder<'_>) -> Result<T>,
    ) -> Result<(T, Vec<UnmodifiedType>)> {
        let text = UnmodifiedType::from(DataType::Utf8);
        let parameters = self.types.clone();
        let mut inference = StatementInference { parameters, ..StatementInference::default() };
        loop {
            let before =
                (inference.marks_matches, inference.numbers_rows, inference.shares_volatile);
            let bound = bind(&mut QueryBinder::new(self, &mut inference));
            let guessed = std::mem::take(&mut inference.guessed);
            let guessed_right = guessed
                .iter()
                .all(|at| inference.parameters[*at].as_ref().is_none_or(|known| *known == text));
            if guessed_right
                && before
                    == (inference.marks_matches, inference.numbers_rows, inference.shares_volatile)
            {
                return Ok((
                    bound?,
                    inference
                        .parameters
                        .into_iter()
                        .map(|known| known.unwrap_or_else(|| text.clone()))
                        .collect(),
                ));
            }
        }
    }
}

impl<'b> QueryBinder<'b> {
    fn new(binder: &'b Binder<'b>, inference: &'b mut StatementInference) -> Self {
        QueryBinder {
            binder,
            inference,
            levels: Vec::new(),
            ctes: Vec::new(),
            function: None,
            nesting: 0,
            skips_locked: false,
            steps: None,
        }
    }

    /// A plan column that is displayed as `name`.
    pub fn fresh(&mut self, name: &str) -> Column {
        self.inference.names += 1;
        Column::new_unqualified(output::unique(name, self.inference.names))
    }

    /// Gives an error the position of a node, unless it has one or the node is not part of the
    /// statement's text.
    pub fn locate(&self, error: Error, node: &dyn Spanned) -> Error {
        if error.position().is_some() || self.function.is_some() || self.binder.viewing.is_some() {
            return error;
        }
        match node.span().start {
            start if start.line > 0 => {
                error.with_position(self.binder.positions().of_location(start))
            }
            _ => error,
        }
    }

    pub fn query(&mut self, query: &Query) -> Result<RowSet> {
        eddyline_expr::cancellation::point();
        let Query {
            with,
            body,
            order_by,
            limit_clause,
            fetch,
            locks,
            for_clause,
            settings,
            format_clause,
            pipe_operators,
        } = query;
        refuse(&[
            (
                !locks.is_empty() && (self.binder.for_view || self.function.is_some()),
                "FOR UPDATE in a view or function",
            ),
            (for_clause.is_some(), "FOR XML, JSON or BROWSE"),
            (settings.is_some(), "SETTINGS"),
            (format_clause.is_some(), "FORMAT"),
            (!pipe_operators.is_empty(), "the pipe operator"),
        ])?;
        if self.inference.names > MAX_NAMES {
            return Err(crate::parse::too_deep());
        }
        let visible = self.ctes.len();
        self.nesting += 1;
        self.with(with.as_ref())?;
        if !locks.is_empty() && !self.binder.locking.borrow().contains(query) {
            self.binder.locking.borrow_mut().push(query.clone());
        }
        self.skips_locked =
            locks.iter().any(|lock| lock.nonblock == Some(sqlparser::ast::NonBlock::SkipLocked));
        let order_by = select::sort_items(order_by.as_ref())?;
        let rows = match body.as_ref() {
            SetExpr::Select(select) => self.select(select, order_by)?,
            other => {
                let rows = self.set_expr(other)?;
                self.order_result(rows, order_by)?
            }
        };
        let rows = self.limit(rows, !order_by.is_empty(), limit_clause.as_ref(), fetch.as_ref())?;
        self.nesting -= 1;
        self.ctes.truncate(visible);
        Ok(rows)
    }

    fn set_expr(&mut self, body: &SetExpr) -> Result<RowSet> {
        match body {
            SetExpr::Select(select) => self.select(select, &[]),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let (first, second) = (self.set_expr(left)?, self.set_expr(right)?);
                self.set_operation(*op, *set_quantifier, first, second).map_err(|e| {
                    match right.as_ref() {
                        SetExpr::Select(select) => self.locate(
                            e,
                            select
                                .projection
                                .first()
                                .map_or(select.as_ref() as &dyn Spanned, |item| item),
                        ),
                        other => self.locate(e, other),
                    }
                })
            }
            SetExpr::Values(values) => self.values(values),
            SetExpr::Table(_) => {
                Err(unsupported("TABLE in this position").with_hint("Use SELECT * FROM."))
            }
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => {
                Err(Error::unsupported(
                    "a data-modifying statement must be at the top level of a statement or of its \
                     WITH clause",
                ))
            }
        }
    }

    /// Computes named values over a plan and carries its order along.
    pub fn project(
        &mut self,
        plan: LogicalPlan,
        items: Vec<(String, TypedExpr)>,
        mut order: RowOrder,
    ) -> Result<RowSet> {
        let (mut computed, mut columns) = (Vec::new(), Vec::new());
        for (name, value) in items {
            let untyped = value.is_untyped().then(|| Box::new(value.clone()));
            let TypedExpr { expr, ty, flavor, domain } = self.typed(value)?.into_whole();
            let column = self.fresh(&name);
            computed.push((expr, column.clone()));
            columns.push(ScopeColumn { name, column, ty, flavor, untyped, domain, hidden: false });
        }
        for key in &mut order.keys {
            let at =
                computed.iter().position(|(expr, _)| *expr == key.expr).unwrap_or(computed.len());
            if at == computed.len() {
                computed.push((key.expr.clone(), self.fresh(plans::label(&key.expr))));
            }
            key.expr = Expr::Column(computed[at].1.clone());
        }
        let exprs = computed.into_iter().map(|(expr, column)| expr.alias(column.name)).collect();
        Ok(RowSet { plan: plans::project(plan, exprs)?, columns, order })
    }

    /// The keys of an order that something depends on.
    pub fn rely_on(&mut self, order: &RowOrder) -> Vec<SortExpr> {
        self.inference.numbers_rows |= order.source == OrderSource::Function;
        order.keys.clone()
    }

    /// The rows as a statement returns them: in order, and with catalog identifiers as names.
    pub fn result(&mut self, mut rows: RowSet) -> Result<RowSet> {
        let RowOrder { keys, source } = std::mem::take(&mut rows.order);
        if source == OrderSource::Clause
            || (source == OrderSource::Inherited && !self.binder.for_view)
        {
            rows.plan = plans::sort(rows.plan, keys);
        }
        let is_for_client = !self.binder.for_view;
        let is_padded = |value: &TypedExpr| is_for_client && value.has_padded_parts();
        if rows.columns.iter().all(|column| {
            !is_padded(&column.value())
                && matches!(
                    column.flavor,
                    TypeDetail::Plain
                        | TypeDetail::Char(_)
                        | TypeDetail::Scalar(_)
                        | TypeDetail::Declared(_)
                )
        }) {
            return Ok(rows);
        }
        let mut shown = |value: TypedExpr| {
            if is_padded(&value) {
                Ok(TypedExpr { expr: self.padded(value.clone())?.expr, ..value })
            } else {
                self.displayed(value)
            }
        };
        let items = rows
            .items()
            .into_iter()
            .map(|(name, value)| Ok((name, shown(value)?)))
            .collect::<Result<_>>()?;
        self.project(rows.plan, items, RowOrder::default())
    }
}
