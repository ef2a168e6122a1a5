//! The target table of DML, and the values of omitted columns.

use super::numbering;
use crate::bind::column_values::evaluate_once;
use crate::bind::expr::{TypedExpr, null};
use crate::bind::query::scope::{FromItem, NameScope, ScopeColumn};
use crate::bind::query::{QueryBinder, RowOrder, plans, refuse};
use crate::bind::{Binder, output, references};
use datafusion::common::DFSchema;
use datafusion::logical_expr::{EmptyRelation, Expr, LogicalPlan};
use eddyline_expr::sequence_calls::READERS;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{ColumnDef, Relation, RelationKind, StoredExpr};
use eddyline_types::nested::has_leaf;
use eddyline_types::sql_types::TIMETZ;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::{self, ObjectName, SelectItem, SetExpr, Spanned};
use std::sync::Arc;

impl Binder<'_> {
    /// The table that a statement changes.
    pub fn target(&self, name: &ObjectName, verb: &str) -> Result<Arc<Relation>> {
        let relation = self.relation(name)?;
        let hint = match relation.kind() {
            RelationKind::Table
                if relation.cdc_source().is_some()
                    && relation.spec().is_some_and(|spec| spec.key.is_empty()) =>
            {
                "A captured table without a key is changed only at its source."
            }
            RelationKind::Table if relation.cdc_source().is_some() && relation.append_only => {
                "A table of change events is filled only by its source."
            }
            RelationKind::Table if relation.key.is_empty() => {
                "A copy of an Iceberg table without a PRIMARY KEY is changed only at its source."
            }
            RelationKind::Table => return Ok(self.with_qualified_defaults(relation)),
            RelationKind::Source => {
                "A source is filled by its connector. Use a table to insert rows."
            }
            RelationKind::View | RelationKind::MaterializedView => {
                "Change the tables that it reads."
            }
            RelationKind::Sink => "A sink is filled by its query.",
            RelationKind::Sequence => "Use ALTER SEQUENCE or setval().",
            RelationKind::Index => "Change its table.",
            RelationKind::Function => "A function has no rows of its own.",
            RelationKind::Type => "A type has no rows.",
            RelationKind::Subscription => "Change the subscribed relation instead.",
        };
        Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("cannot {verb} {} \"{}\"", relation.kind().name(), relation.name),
        )
        .with_hint(hint)
        .with_position(self.parsed.positions.of_location(name.span().start)))
    }

    /// A table whose defaults and generated columns name the sequences and functions of its own
    /// schema or `public`, whatever the writer's search path has before those.
    fn with_qualified_defaults(&self, table: Arc<Relation>) -> Arc<Relation> {
        let mut exprs =
            table.columns.iter().flat_map(|column| column.default.iter().chain(&column.generated));
        let has_own_path =
            table.schema_name == DEFAULT_SCHEMA && self.context.search_path == [DEFAULT_SCHEMA];
        if has_own_path || exprs.all(StoredExpr::is_self_contained) {
            return table;
        }
        let mut qualified = Relation::clone(&table);
        for ColumnDef { default, generated, .. } in &mut qualified.columns {
            for expr in default.iter_mut().chain(generated) {
                expr.text =
                    references::qualified(expr, &table.schema_name, self.context.catalog, &[]);
            }
        }
        Arc::new(qualified)
    }

    /// Binds an expression outside a query, over the columns of a schema, as a value of `column` if
    /// one is given.
    pub fn standalone(
        &self,
        expr: &ast::Expr,
        schema: &DFSchema,
        column: Option<&ColumnDef>,
    ) -> Result<Expr> {
        let plan = LogicalPlan::EmptyRelation(EmptyRelation {
            produce_one_row: true,
            schema: Arc::new(schema.clone()),
        });
        let input = FromItem {
            plan,
            scope: NameScope { tables: Vec::new(), columns: ScopeColumn::all(schema) },
            order: RowOrder::default(),
        };
        let (value, _) = self.infer(|binder| {
            binder.inference.is_of_column = column.is_some();
            binder.enter(&input, "this context");
            match (binder.expr(expr)?, column) {
                (value, Some(column)) => binder.assign(value, column),
                (value, None) => binder.typed(value),
            }
        })?;
        refuse(&[(plans::has_subquery(&value.expr), "a subquery in this context")])
            .map(|()| value.expr)
    }
}

impl QueryBinder<'_> {
    /// An expression, or the column's default for the keyword DEFAULT.
    pub(super) fn value_for(
        &mut self,
        written: &ast::Expr,
        column: &ColumnDef,
    ) -> Result<TypedExpr> {
        if is_default(written) {
            Ok(TypedExpr::new(stored_default(self.binder, column)?, column.ty.data_type.clone()))
        } else {
            self.expr(written)
        }
    }
}

pub(crate) fn is_default(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Identifier(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default"))
}

/// The expression of a DEFAULT, in the column's type.
pub(crate) fn default_expr(
    binder: &Binder<'_>,
    default: &ast::Expr,
    column: &ColumnDef,
) -> Result<Expr> {
    binder.standalone(default, &DFSchema::empty(), Some(column))
}

/// Checks a DEFAULT, and returns the text to store. A constant local time gets the offset of this
/// session, and not that of each writer.
pub fn default_text(
    binder: &Binder<'_>,
    default: &ast::Expr,
    column: &ColumnDef,
) -> Result<StoredExpr> {
    let expr = default_expr(binder, default, column)?;
    let literal = match super::without_parentheses(default) {
        ast::Expr::Cast { expr, .. } => {
            if let ast::Expr::Value(value) = &**expr {
                Some(value)
            } else {
                None
            }
        }
        ast::Expr::TypedString(ast::TypedString { value, .. }) | ast::Expr::Value(value) => {
            Some(value)
        }
        _ => None,
    };
    let has_zone = has_leaf(&column.ty.data_type, &|leaf| {
        matches!(*leaf, arrow::datatypes::DataType::Timestamp(_, Some(_)) | TIMETZ)
    });
    // Words such as `now` have no digits.
    let is_fixed = (has_zone || column.ty.interval_fields().is_some())
        && literal.is_some_and(|value| value.to_string().contains(|c: char| c.is_ascii_digit()));
    let value = is_fixed
        .then(|| evaluate_once(&expr, datafusion::logical_expr::Volatility::Stable))
        .flatten();
    let text = value.map_or_else(
        || default.to_string(),
        |value| format!("'{}'", TextColumn::new(&value).text(0).replace('\'', "''")),
    );
    Ok(text.into())
}

/// The default of a column of an existing table, NULL if it has none.
pub fn stored_default(binder: &Binder<'_>, column: &ColumnDef) -> Result<Expr> {
    match column.effective_default() {
        Some(text) => default_expr(binder, &parse_expr(text)?, column),
        None => null(&column.ty.data_type),
    }
}

/// Whether the statement or a default may read the number that a row has just drawn.
fn reads_sequences(binder: &Binder<'_>, relation: &Relation) -> bool {
    let mut defaults = relation.columns.iter().filter_map(ColumnDef::effective_default);
    matches!(&binder.parsed.tree, crate::parse::StatementTree::Sql(tree) if references::calls(tree, READERS))
        || defaults.any(|text| parse_expr(text).is_ok_and(|expr| references::calls(&expr, READERS)))
}

/// The sequence of a column's default, if it can number all rows at once.
pub(super) fn batched_sequence(
    binder: &Binder<'_>,
    relation: &Relation,
    column: &ColumnDef,
) -> Result<Option<Arc<Relation>>> {
    // Only a recorded sequence numbers rows with the privileges of the table's owner.
    let is_read = |sequence: &Relation| {
        let object = PrivilegeObject::Relation(sequence.id);
        reads_sequences(binder, relation)
            && binder.context.catalog.has_privilege(binder.context.user, Privilege::Usage, &object)
    };
    Ok(numbering::of_default(binder, column)?.filter(|sequence| !is_read(sequence)))
}

/// The default of an omitted column. A sequence default is recorded in `numbered` at `place`, and
/// filled in once the row count is known.
pub(crate) fn omitted_column_value(
    binder: &Binder<'_>,
    relation: &Relation,
    column: &ColumnDef,
    place: usize,
    numbered: &mut Vec<(usize, ObjectId)>,
) -> Result<Expr> {
    // Columns that are computed from others need their values at once.
    let is_alone = relation.columns.iter().all(|c| c.generated.is_none());
    match batched_sequence(binder, relation, column)?.filter(|_| is_alone) {
        Some(sequence) => {
            numbered.push((place, sequence.id));
            null(&column.ty.data_type)
        }
        None => stored_default(binder, column),
    }
}

/// Parses an expression stored in the catalog.
pub fn parse_expr(text: &str) -> Result<ast::Expr> {
    let parsed = crate::parse::parse(&format!("SELECT {text}"))?
        .pop()
        .ok_or_else(|| Error::internal("an empty expression"))?;
    if let crate::parse::StatementTree::Sql(statement) = parsed.tree
        && let ast::Statement::Query(query) = *statement
        && let SetExpr::Select(select) = *query.body
        && let Some(SelectItem::UnnamedExpr(expr)) = select.projection.into_iter().next()
    {
        return Ok(expr);
    }
    Err(Error::internal(format!("\"{text}\" is no expression")))
}

/// The composite column whose field a dotted name means.
pub(super) fn composite_of(relation: &Relation, name: &ObjectName) -> Option<usize> {
    let position =
        column_position(relation, &crate::bind::names::folded(name.0.first()?.as_ident()?)).ok()?;
    (name.0.len() > 1
        && matches!(relation.columns[position].ty.data_type, arrow::datatypes::DataType::Struct(_)))
    .then_some(position)
}

pub(super) fn is_generated(relation: &Relation, name: &ObjectName) -> bool {
    let name = name
        .0
        .last()
        .and_then(|part| part.as_ident())
        .map(crate::bind::names::folded)
        .unwrap_or_default();
    relation
        .columns
        .iter()
        .any(|column| column.name == name && !column.hidden && column.generated.is_some())
}

/// A column that a statement may set.
pub(crate) fn settable(
    binder: &Binder<'_>,
    relation: &Relation,
    name: &ObjectName,
) -> Result<usize> {
    let at = |e: Error| e.with_position(binder.parsed.positions.of_location(name.span().start));
    let last =
        name.0.last().and_then(|p| p.as_ident()).ok_or_else(|| {
            Error::user(SqlState::SYNTAX_ERROR, format!("\"{name}\" is no column"))
        })?;
    column_position(relation, &crate::parse::fold(&last.value, last.quote_style.is_some()))
        .map_err(at)
}

/// The position of a visible column.
pub fn visible_column(relation: &Relation, name: &str) -> Result<usize> {
    let Some(position) = relation.columns.iter().position(|c| c.name == name && !c.hidden) else {
        let error = Error::user(
            SqlState::UNDEFINED_COLUMN,
            format!("column \"{name}\" of relation \"{}\" does not exist", relation.name),
        );
        let near = output::nearest(
            name,
            relation.columns.iter().filter(|c| !c.hidden).map(|c| c.name.as_str()),
        );
        return Err(match near {
            Some(near) => error.with_hint(format!("Perhaps you meant \"{near}\".")),
            None => error,
        });
    };
    Ok(position)
}

/// The position of a visible column that is not generated.
pub fn column_position(relation: &Relation, name: &str) -> Result<usize> {
    let position = visible_column(relation, name)?;
    if relation.columns[position].generated.is_some() {
        return Err(Error::user(
            SqlState("428C9"),
            format!("column \"{name}\" can only be updated to DEFAULT"),
        )
        .with_detail(format!("Column \"{name}\" is a generated column.")));
    }
    Ok(position)
}

/// Whether columns are listed, and which ones get values.
pub(crate) fn insert_targets(
    binder: &Binder<'_>,
    relation: &Relation,
    columns: &[ObjectName],
) -> Result<(bool, Vec<usize>)> {
    let mut targets = Vec::new();
    for name in columns {
        refuse(&[(
            composite_of(relation, name).is_some(),
            "a field in the column list of INSERT",
        )])?;
        let position = settable(binder, relation, name)?;
        if targets.contains(&position) {
            let column = &relation.columns[position].name;
            return Err(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{column}\" specified more than once"),
            )
            .with_position(binder.parsed.positions.of_location(name.span().start)));
        }
        targets.push(position);
    }
    if !columns.is_empty() {
        return Ok((true, targets));
    }
    let all = (0..relation.columns.len())
        .filter(|i| !relation.columns[*i].hidden && relation.columns[*i].generated.is_none());
    Ok((false, all.collect()))
}

pub(crate) fn check_width(width: usize, targets: usize, listed: bool) -> Result<()> {
    if width > targets {
        return Err(Error::user(
            SqlState::SYNTAX_ERROR,
            "INSERT has more expressions than target columns",
        ));
    }
    if width < targets && listed {
        return Err(Error::user(
            SqlState::SYNTAX_ERROR,
            "INSERT has more target columns than expressions",
        ));
    }
    Ok(())
}
