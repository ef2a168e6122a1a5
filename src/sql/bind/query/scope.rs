//! Name resolution: which tables and columns an expression can see.

use super::{QueryBinder, RowOrder, plans};
use crate::bind::expr::{TypeDetail, TypedExpr, when};
use crate::bind::names::folded;
use crate::bind::output;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, DFSchema, DFSchemaRef};
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};
use eddyline_types::sql_types::is_composite;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Ident};
use std::sync::Arc;

/// A column by its SQL name.
#[derive(Clone)]
pub struct ScopeColumn {
    pub name: String,
    pub column: Column,
    pub ty: DataType,
    pub flavor: TypeDetail,
    pub domain: Option<Arc<eddyline_protocol::domain_type::DomainType>>,
    /// The untyped literal or parameter in a select list. It is text unless a set operation or
    /// INSERT gives it a type.
    pub untyped: Option<Box<TypedExpr>>,
    /// It can be named, but is not part of `*` or of the whole row.
    pub hidden: bool,
}

impl ScopeColumn {
    pub fn new(name: &str, column: Column, ty: &DataType) -> Self {
        ScopeColumn {
            name: name.to_owned(),
            column,
            ty: ty.clone(),
            domain: None,
            flavor: TypeDetail::Plain,
            untyped: None,
            hidden: false,
        }
    }

    /// All columns of a schema under their own names.
    pub fn all(schema: &DFSchema) -> Vec<Self> {
        schema
            .iter()
            .map(|(table, field)| {
                ScopeColumn::new(field.name(), Column::from((table, field)), field.data_type())
            })
            .collect()
    }

    pub fn value(&self) -> TypedExpr {
        // See `Catalog::label_text_views`.
        if self.ty == DataType::Utf8View
            && matches!(self.flavor, TypeDetail::Scalar(eddyline_types::SqlType::Text))
        {
            return TypedExpr::new(
                datafusion::logical_expr::cast(Expr::Column(self.column.clone()), DataType::Utf8),
                DataType::Utf8,
            );
        }
        let value = TypedExpr {
            expr: Expr::Column(self.column.clone()),
            ty: self.ty.clone(),
            flavor: self.flavor.clone(),
            domain: self.domain.clone(),
        };
        let is_bpchar = self.ty == DataType::Utf8
            && matches!(self.flavor, TypeDetail::Scalar(eddyline_types::SqlType::Char(None)));
        if is_bpchar { value.without_own_padding() } else { value }
    }

    pub fn as_written(&self) -> TypedExpr {
        self.untyped.as_deref().cloned().unwrap_or_else(|| self.value())
    }
}

/// A named item of FROM.
#[derive(Clone, Default)]
pub struct RangeVariable {
    pub name: String,
    /// Set for a relation without an alias.
    pub schema: Option<String>,
    pub columns: Vec<ScopeColumn>,
    /// The declared primary key, on which all other columns depend.
    pub key: Vec<Column>,
    /// It is on the nullable side of an outer join.
    pub is_nullable: bool,
    /// A column that is NULL exactly where an outer join found no match.
    pub matched: Option<Column>,
    /// A function with a scalar result, for which the name stands.
    pub is_scalar: bool,
}

#[derive(Clone, Default)]
pub struct NameScope {
    pub tables: Vec<RangeVariable>,
    /// What `*` and unqualified names see.
    pub columns: Vec<ScopeColumn>,
}

impl NameScope {
    pub fn of(table: RangeVariable) -> Self {
        NameScope { columns: table.columns.clone(), tables: vec![table] }
    }
}

/// A plan with the names of its tables and columns.
pub struct FromItem {
    pub plan: LogicalPlan,
    pub scope: NameScope,
    pub order: RowOrder,
}

impl FromItem {
    pub fn one_row() -> Self {
        FromItem { plan: plans::one_row(), scope: NameScope::default(), order: RowOrder::default() }
    }
}

/// A call that a plan node of its own computes. Expressions refer to it by its column.
#[derive(Clone)]
pub struct HoistedCall {
    pub kind: CallKind,
    pub expr: Expr,
    pub column: Column,
    pub ty: DataType,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    Aggregate,
    /// `GROUPING` of one expression.
    Grouping,
    Window,
    /// The expression is an array of the function's rows.
    SetReturning,
}

impl CallKind {
    fn is_allowed_in(self, clause: &str) -> bool {
        match clause {
            "SELECT" => true,
            "HAVING" | "window function arguments" => {
                matches!(self, CallKind::Aggregate | CallKind::Grouping)
            }
            "GROUP BY" | "functions in FROM" | "INSERT" => self == CallKind::SetReturning,
            _ => false,
        }
    }

    fn check(self, clause: &str) -> Result<()> {
        let (state, calls) = match self {
            _ if self.is_allowed_in(clause) => return Ok(()),
            CallKind::Aggregate => (SqlState::GROUPING_ERROR, "aggregate functions"),
            CallKind::Grouping => (SqlState::GROUPING_ERROR, "grouping operations"),
            CallKind::Window if clause == "aggregate function arguments" => {
                (SqlState::GROUPING_ERROR, "window functions")
            }
            CallKind::Window => (SqlState("42P20"), "window functions"),
            CallKind::SetReturning => (SqlState::FEATURE_NOT_SUPPORTED, "set-returning functions"),
        };
        Err(Error::user(state, format!("{calls} are not allowed in {clause}")))
    }
}

/// One query whose expressions are being bound.
pub struct QueryLevel {
    pub scope: NameScope,
    pub schema: DFSchemaRef,
    pub order: RowOrder,
    /// The clause being bound, as error messages name it.
    pub clause: &'static str,
    pub calls: Vec<HoistedCall>,
    pub windows: Vec<(String, ast::WindowSpec)>,
    /// The select list. Later clauses may use its names inside expressions, which PostgreSQL does
    /// not allow.
    pub outputs: Vec<(String, TypedExpr)>,
    /// Subqueries that were bound, so that GROUP BY and ORDER BY recognise a repeated one.
    pub subqueries: Vec<(ast::Expr, TypedExpr)>,
    /// Column references outside aggregates, for the position of a grouping error.
    pub references: Vec<(Column, Ident)>,
    /// A hypothetical-set aggregate has a column in its direct arguments.
    pub ranks_column: bool,
    /// No clause looks for its keys inside expressions, so deep ones are sealed as they are bound.
    pub seals_early: bool,
}

impl QueryLevel {
    pub fn type_of(&self, column: &Column) -> Option<&DataType> {
        let input =
            self.schema.maybe_index_of_column(column).map(|at| self.schema.field(at).data_type());
        input.or_else(|| self.calls.iter().find(|call| call.column == *column).map(|call| &call.ty))
    }

    /// An expression of this level as a subquery sees it.
    pub fn correlate(&self, expr: Expr) -> Result<Expr> {
        plans::replace(expr, &|part| {
            let column = part.try_as_col()?;
            Some(Expr::OuterReferenceColumn(
                Arc::new(Field::new(&column.name, self.type_of(column)?.clone(), true)),
                column.clone(),
            ))
        })
    }

    /// The inverse of [`QueryLevel::correlate`].
    pub fn localize(&self, expr: Expr) -> Result<Expr> {
        plans::replace(expr, &|part| match part {
            Expr::OuterReferenceColumn(_, column) => {
                self.type_of(column).map(|_| Expr::Column(column.clone()))
            }
            _ => None,
        })
    }

    /// Refuses the hoisted calls in an expression that `clause` does not allow.
    pub fn check_calls(&self, expr: &Expr, clause: &str) -> Result<()> {
        let used = expr.column_refs();
        self.calls
            .iter()
            .filter(|call| used.contains(&call.column))
            .try_for_each(|call| call.kind.check(clause))
    }

    pub fn reads_set_function(&self, expr: &Expr) -> bool {
        self.calls.iter().any(|call| {
            call.kind == CallKind::SetReturning && expr.column_refs().contains(&call.column)
        })
    }

    pub fn take_calls(&mut self, kind: CallKind) -> Vec<HoistedCall> {
        self.calls.extract_if(.., |call| call.kind == kind).collect()
    }
}

/// What `*` stands for.
pub fn shown(columns: &[ScopeColumn]) -> Vec<(String, TypedExpr)> {
    columns
        .iter()
        .filter(|column| !column.hidden)
        .map(|column| (column.name.clone(), column.value()))
        .collect()
}

pub(crate) fn find_column<'c>(
    columns: &'c [ScopeColumn],
    name: &str,
) -> Result<Option<&'c ScopeColumn>> {
    let mut found = columns.iter().filter(|column| column.name == name);
    match (found.next(), found.next()) {
        (_, Some(_)) => Err(Error::user(
            SqlState::AMBIGUOUS_COLUMN,
            format!("column reference \"{name}\" is ambiguous"),
        )),
        (first, None) => Ok(first),
    }
}

impl QueryBinder<'_> {
    pub fn enter(&mut self, input: &FromItem, clause: &'static str) {
        self.levels.push(QueryLevel {
            scope: input.scope.clone(),
            schema: input.plan.schema().clone(),
            order: input.order.clone(),
            clause,
            calls: Vec::new(),
            windows: Vec::new(),
            outputs: Vec::new(),
            subqueries: Vec::new(),
            references: Vec::new(),
            ranks_column: false,
            seals_early: false,
        });
    }

    pub fn leave(&mut self) {
        self.levels.pop();
    }

    pub fn level(&mut self) -> &mut QueryLevel {
        self.levels.last_mut().expect("expressions are bound inside a level")
    }

    /// The levels that names can refer to, innermost first. A function's body does not see its
    /// caller.
    pub fn visible_levels(&self) -> impl Iterator<Item = (usize, &QueryLevel)> {
        self.levels
            .iter()
            .enumerate()
            .skip(self.function.as_ref().map_or(0, |function| function.depth))
            .rev()
    }

    /// Registers a call with the query at `depth` and returns its column.
    pub fn hoist(
        &mut self,
        depth: usize,
        kind: CallKind,
        name: &str,
        expr: Expr,
        ty: DataType,
    ) -> Result<TypedExpr> {
        kind.check(self.levels[depth].clause)?;
        let same = self.levels[depth]
            .calls
            .iter()
            .find(|call| call.kind == kind && call.expr == expr && !expr.is_volatile());
        let column = same.map(|call| call.column.clone()).unwrap_or_else(|| {
            let column = self.fresh(name);
            self.levels[depth].calls.push(HoistedCall {
                kind,
                expr,
                column: column.clone(),
                ty: ty.clone(),
            });
            column
        });
        self.imported(depth, TypedExpr::new(Expr::Column(column), ty))
    }

    /// A value of the query at `depth` as the innermost one sees it.
    pub fn imported(&mut self, depth: usize, value: TypedExpr) -> Result<TypedExpr> {
        if depth + 1 == self.levels.len() {
            return Ok(value);
        }
        self.inference.correlated = true;
        let flavor = match value.flavor {
            TypeDetail::Row(fields) => TypeDetail::Row(
                fields
                    .iter()
                    .map(|field| self.imported(depth, field.clone()))
                    .collect::<Result<_>>()?,
            ),
            other => other,
        };
        Ok(TypedExpr {
            expr: self.levels[depth].correlate(value.expr)?,
            ty: value.ty,
            flavor,
            domain: value.domain,
        })
    }

    /// A plan as a subquery, with its references to the enclosing queries.
    pub fn subquery(&self, plan: LogicalPlan) -> Subquery {
        let mut outer_ref_columns: Vec<Expr> = Vec::new();
        if self.inference.correlated {
            plans::visit_plan(&plan, &mut |part| {
                let is_outer = matches!(part, Expr::OuterReferenceColumn(_, c) if self.levels.iter().any(|level| level.type_of(c).is_some()));
                if is_outer && !outer_ref_columns.contains(part) {
                    outer_ref_columns.push(part.clone());
                }
            });
        }
        Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Default::default() }
    }

    fn find_table(&self, path: &[String]) -> Result<Option<(usize, &RangeVariable)>> {
        let (schema, name) = match path {
            [name] => (None, name),
            [schema, name] => (Some(self.binder.schema_named(schema)), name),
            [database, schema, name] if database == self.binder.context.database => {
                (Some(schema.as_str()), name)
            }
            _ => return Ok(None),
        };
        for (depth, level) in self.visible_levels() {
            let mut found =
                level.scope.tables.iter().filter(|t| {
                    t.name == *name && (schema.is_none() || t.schema.as_deref() == schema)
                });
            match (found.next(), found.next()) {
                (Some(table), None) => return Ok(Some((depth, table))),
                (Some(_), Some(_)) => {
                    return Err(Error::user(
                        SqlState("42P09"),
                        format!("table reference \"{name}\" is ambiguous"),
                    ));
                }
                (None, _) => {}
            }
        }
        Ok(None)
    }

    fn missing_table(&self, path: &[String]) -> Error {
        let name = path.last().map_or("", String::as_str);
        let error = Error::user(
            SqlState::UNDEFINED_TABLE,
            format!("missing FROM-clause entry for table \"{name}\""),
        );
        match output::nearest(
            name,
            self.visible_levels()
                .flat_map(|(_, level)| &level.scope.tables)
                .map(|table| table.name.as_str()),
        ) {
            Some(near) => error
                .with_hint(format!("Perhaps you meant to reference the table alias \"{near}\".")),
            None => error,
        }
    }

    fn missing_column(&self, table: Option<&str>, name: &str) -> Error {
        if matches!(name, "ctid" | "xmin" | "xmax" | "cmin" | "cmax" | "tableoid")
            && !self.inference.reads_catalog
        {
            return super::unsupported(format!("the system column {name}"));
        }
        let shown = table.map_or(format!("\"{name}\""), |table| format!("{table}.{name}"));
        let error =
            Error::user(SqlState::UNDEFINED_COLUMN, format!("column {shown} does not exist"));
        let mut tables = self
            .visible_levels()
            .flat_map(|(_, level)| &level.scope.tables)
            .filter(|t| table.is_none_or(|name| name == t.name));
        match tables.find_map(|t| {
            Some((
                &t.name,
                output::nearest(name, t.columns.iter().map(|column| column.name.as_str()))?,
            ))
        }) {
            Some((table, near)) => error.with_hint(format!(
                "Perhaps you meant to reference the column \"{table}.{near}\"."
            )),
            None => error,
        }
    }

    /// The columns of `table.*`.
    pub fn table_columns(&mut self, path: &[String]) -> Result<Vec<(String, TypedExpr)>> {
        let (depth, table) = self.find_table(path)?.ok_or_else(|| self.missing_table(path))?;
        shown(&table.columns)
            .into_iter()
            .map(|(name, value)| Ok((name, self.imported(depth, value)?)))
            .collect()
    }

    /// A table's row as one value.
    pub fn whole_row(&mut self, path: &[String]) -> Result<TypedExpr> {
        let (depth, table) = self.find_table(path)?.ok_or_else(|| self.missing_table(path))?;
        let table = table.clone();
        if table.is_scalar {
            return self.imported(depth, table.columns[0].value());
        }
        self.inference.marks_matches |= table.is_nullable;
        let row = self.row(shown(&table.columns))?.into_whole();
        let expr = match table.matched {
            Some(matched) => when(Expr::Column(matched).is_not_null(), row.expr, None),
            None => row.expr,
        };
        self.imported(depth, TypedExpr { expr, ..row })
    }

    /// A column, a function argument, a whole row, or a field of one of them.
    pub fn reference(&mut self, parts: &[Ident]) -> Result<TypedExpr> {
        let path: Vec<String> = parts.iter().map(folded).collect();
        let (name, qualifier) =
            path.split_last().ok_or_else(|| Error::internal("an empty name"))?;
        let table = self.find_table(qualifier)?;
        let found = match table {
            Some((depth, table)) => {
                find_column(&table.columns, name)?.map(|column| (depth, column))
            }
            None if qualifier.is_empty() => {
                let mut each = self.visible_levels().map(|(depth, level)| {
                    Ok(find_column(&level.scope.columns, name)?.map(|c| (depth, c)))
                });
                each.find_map(Result::<_>::transpose).transpose()?
            }
            None => None,
        };
        if let Some((depth, column)) = found {
            let (value, column) = (column.value(), column.column.clone());
            if matches!(self.levels[depth].clause, "SELECT" | "HAVING") {
                self.levels[depth].references.push((column, parts[0].clone()));
            }
            return self.imported(depth, value);
        }
        if let Some((depth, argument)) =
            self.function.as_ref().and_then(|function| function.named(qualifier, name))
        {
            return self.imported(depth, argument);
        }
        if table.is_some() && matches!(name.as_str(), "to_json" | "to_jsonb" | "row_to_json") {
            return self.whole_row(qualifier).and_then(|row| self.call(name, vec![row]));
        }
        if let Some((_, table)) = table {
            return Err(self.missing_column(Some(&table.name), name));
        }
        if let Some((_, value)) =
            self.level().outputs.iter().find(|(output, _)| output == name && qualifier.is_empty())
        {
            return Ok(value.clone());
        }
        if self.find_table(&path)?.is_some() {
            return self.whole_row(&path);
        }
        if qualifier.is_empty() {
            let is_function = matches!(name.as_str(), "current_schema" | "current_role")
                && parts[0].quote_style.is_none();
            return if is_function {
                self.call(name, Vec::new())
            } else {
                Err(self.missing_column(None, name))
            };
        }
        match self.reference(&parts[..qualifier.len()]) {
            Ok(row) if is_composite(&row.ty) => self.field(row, name),
            _ => Err(self.missing_table(qualifier)),
        }
    }
}
