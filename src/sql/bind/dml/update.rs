//! UPDATE and DELETE.

use super::TableModification;
use super::add_generated;
use super::columns::{is_default, is_generated, settable};
use crate::bind::expr::{TypedExpr, plain_arguments};
use crate::bind::names::folded;
use crate::bind::query::scope::{FromItem, NameScope};
use crate::bind::query::{QueryBinder, plans, refuse, unsupported};
use crate::statement::DmlKind;
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, AssignmentTarget, Expr as Sql, TableFactor, TableWithJoins};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn refuse_append_only(relation: &Relation, verb: &str) -> Result<()> {
    let message = || format!("{verb} is not allowed on append-only table \"{}\"", relation.name);
    if relation.append_only {
        Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message()))
    } else {
        Ok(())
    }
}

fn only_table(table: &TableWithJoins) -> Result<&TableFactor> {
    refuse(&[(!table.joins.is_empty(), "UPDATE or DELETE of a join")])
        .map_err(|e| e.with_hint("Use FROM or USING."))?;
    Ok(&table.relation)
}

impl QueryBinder<'_> {
    /// The changed table with a scan of all its stored columns.
    pub(super) fn target(
        &mut self,
        factor: &TableFactor,
        verb: &str,
    ) -> Result<(Arc<Relation>, FromItem)> {
        let TableFactor::Table {
            name,
            alias,
            args: None,
            version: None,
            sample: None,
            with_ordinality: false,
            ..
        } = factor
        else {
            return Err(unsupported(format!("{factor} as the target of a statement")));
        };
        refuse(&[(
            alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()),
            "renaming the columns of a target",
        )])?;
        let relation = self.binder.target(name, verb)?;
        self.binder.reads.borrow_mut().insert(relation.id);
        let mut item = self.stored(
            &relation,
            &alias.as_ref().map_or_else(|| relation.name.clone(), |alias| folded(&alias.name)),
            true,
        )?;
        item.scope.tables[0].schema = alias.is_none().then(|| relation.schema_name.clone());
        for columns in [&mut item.scope.columns, &mut item.scope.tables[0].columns] {
            columns
                .iter_mut()
                .zip(&relation.columns)
                .for_each(|(column, definition)| column.hidden = definition.hidden);
        }
        Ok((relation, item))
    }

    /// Enters a level over the target and the other tables. The plan has each matching target row
    /// once, its columns first. Also returns the names of the others.
    fn matching_rows(
        &mut self,
        target: FromItem,
        others: &[TableWithJoins],
        selection: Option<&Sql>,
    ) -> Result<(LogicalPlan, Option<NameScope>)> {
        let width = target.scope.columns.len();
        let key = target.scope.tables[0].key.iter().cloned().map(Expr::Column).collect();
        let input = self.cross_joined(target, others)?;
        self.enter(&input, "UPDATE");
        let plan = plans::filter(input.plan, self.clause("WHERE", selection)?)?;
        if others.is_empty() {
            return Ok((plan, None));
        }
        let others = NameScope {
            tables: input.scope.tables[1..].to_vec(),
            columns: input.scope.columns[width..].to_vec(),
        };
        Ok((plans::first_rows(plan, key, Vec::new(), self.fresh("first"))?, Some(others)))
    }

    pub(super) fn update(&mut self, update: &ast::Update) -> Result<(TableModification, String)> {
        let ast::Update {
            update_token: _,
            optimizer_hints: _,
            table,
            assignments,
            from,
            selection,
            returning: _,
            output,
            or,
            order_by,
            limit,
        } = update;
        refuse(&[
            (output.is_some(), "OUTPUT"),
            (or.is_some(), "UPDATE OR"),
            (!order_by.is_empty() || limit.is_some(), "UPDATE with ORDER BY or LIMIT"),
        ])?;
        let others = from.as_ref().map_or(
            &[][..],
            |(ast::UpdateTableFromKind::BeforeSet(tables)
             | ast::UpdateTableFromKind::AfterSet(tables))| tables,
        );
        let (relation, target) = self.target(only_table(table)?, "update")?;
        refuse_append_only(&relation, "UPDATE")?;
        self.binder.read(&relation)?;
        let (name, old) = (target.scope.tables[0].name.clone(), plans::columns(&target.plan));
        let (plan, others) = self.matching_rows(target, others, selection.as_ref())?;
        let new = self.updated_row(&relation, &old, assignments)?;
        self.leave();
        Ok((
            TableModification {
                others,
                ..TableModification::new(&relation, DmlKind::Update, plan, [old, new].concat())
            },
            name,
        ))
    }

    pub(super) fn delete(&mut self, delete: &ast::Delete) -> Result<(TableModification, String)> {
        let ast::Delete {
            delete_token: _,
            optimizer_hints: _,
            tables,
            from,
            using,
            selection,
            returning: _,
            output,
            order_by,
            limit,
        } = delete;
        refuse(&[
            (output.is_some(), "OUTPUT"),
            (!order_by.is_empty() || limit.is_some(), "DELETE with ORDER BY or LIMIT"),
        ])?;
        let (ast::FromTable::WithFromKeyword(from) | ast::FromTable::WithoutKeyword(from)) = from;
        let ([table], []) = (from.as_slice(), tables.as_slice()) else {
            return Err(Error::user(SqlState::SYNTAX_ERROR, "DELETE needs one table"));
        };
        let (relation, target) = self.target(only_table(table)?, "delete from")?;
        refuse_append_only(&relation, "DELETE")?;
        // An unconditional DELETE reveals no rows, so it needs no SELECT privilege.
        if selection.is_some() || using.is_some() {
            self.binder.read(&relation)?;
        }
        let (name, old) = (target.scope.tables[0].name.clone(), plans::columns(&target.plan));
        let (plan, others) =
            self.matching_rows(target, using.as_deref().unwrap_or_default(), selection.as_ref())?;
        self.leave();
        Ok((
            TableModification {
                others,
                ..TableModification::new(&relation, DmlKind::Delete, plan, old)
            },
            name,
        ))
    }

    /// All columns of a row after a SET list.
    pub(super) fn updated_row(
        &mut self,
        relation: &Relation,
        old: &[Expr],
        assignments: &[ast::Assignment],
    ) -> Result<Vec<Expr>> {
        let mut new: BTreeMap<usize, Expr> = old.iter().cloned().enumerate().collect();
        // Whether a column was assigned as a whole.
        let mut assigned: BTreeMap<usize, bool> = BTreeMap::new();
        for ast::Assignment { target, value } in assignments {
            let listed = match value {
                Sql::Function(call) if call.name.to_string().eq_ignore_ascii_case("row") => {
                    plain_arguments(call)?
                }
                _ => Vec::new(),
            };
            let (names, written) = match (target, value) {
                (AssignmentTarget::ColumnName(name), value) => {
                    (std::slice::from_ref(name), std::slice::from_ref(value))
                }
                (AssignmentTarget::Tuple(names), Sql::Tuple(values)) => {
                    (names.as_slice(), values.as_slice())
                }
                (AssignmentTarget::Tuple(names), _) if listed.iter().any(is_default) => {
                    (names.as_slice(), listed.as_slice())
                }
                (AssignmentTarget::Tuple(names), _) => (names.as_slice(), &[][..]),
            };
            let fields = if written.is_empty() {
                self.row_operand(value).and_then(|row| self.fields(row))?
            } else {
                Vec::new()
            };
            if names.len() != written.len() + fields.len() {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "number of columns does not match number of values",
                ));
            }
            for (at, name) in names.iter().enumerate() {
                if is_generated(relation, name) && written.get(at).is_some_and(is_default) {
                    continue;
                }
                let composite = super::columns::composite_of(relation, name);
                let position =
                    composite.map_or_else(|| settable(self.binder, relation, name), Ok)?;
                let column = &relation.columns[position];
                if column.identity == Some(IdentityGeneration::Always)
                    && !written.get(at).is_some_and(is_default)
                {
                    return Err(Error::user(
                        SqlState("428C9"),
                        format!("column \"{}\" can only be updated to DEFAULT", column.name),
                    )
                    .with_detail(format!(
                        "Column \"{}\" is an identity column defined as GENERATED ALWAYS.",
                        column.name
                    )));
                }
                let (part, value) =
                    match written.get(at).map(crate::parse::token_rewrites::assigned_part) {
                        Some((part, value)) => (part, self.value_for(value, column)?),
                        None => (&[][..], fields[at].1.clone()),
                    };
                let steps = name.0[1..]
                    .iter()
                    .filter_map(|field| field.as_ident().filter(|_| composite.is_some()));
                let part = &steps
                    .map(|field| ast::AccessExpr::Dot(Sql::Identifier(field.clone())))
                    .chain(part.to_vec())
                    .collect::<Vec<_>>();
                if assigned
                    .insert(position, part.is_empty())
                    .is_some_and(|was_whole| was_whole || part.is_empty())
                {
                    return Err(Error::user(
                        SqlState::SYNTAX_ERROR,
                        format!("multiple assignments to same column \"{}\"", column.name),
                    ));
                }
                let whole = TypedExpr::new(new[&position].clone(), column.ty.data_type.clone());
                let value = match part.is_empty() {
                    true => self.assign(value, column),
                    false => self.with_part(whole, part, value, &column.name),
                };
                new.insert(position, value.map_err(|e| self.locate(e, name))?.expr);
            }
        }
        add_generated(self.binder, relation, &mut new)?;
        Ok(new.into_values().collect())
    }
}
