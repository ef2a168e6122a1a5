//! RETURNING. The writer computes a simple list from each changed row; any other is a query over
//! the step's result.

use super::TableModification;
use super::numbering::{drawn_sequences, reads_drawn};
use crate::bind::expr::TypedExpr;
use crate::bind::query::scope::{FromItem, NameScope};
use crate::bind::query::{QueryBinder, RowOrder, RowSet, origin, plans};
use crate::encode::encode_expr;
use crate::statement::{DmlKind, ReturningClause};
use arrow::datatypes::{Field, Schema};
use datafusion::common::{DFSchema, JoinType};
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan, Volatility};
use eddyline_expr::bound::StepSource;
use eddyline_expr::registry;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::Relation;
use eddyline_types::{Result, SqlState};
use sqlparser::ast::SelectItem;
use std::sync::Arc;

/// Whether the writer can compute an expression from a changed row, without the query engine.
fn is_of_row(expr: &Expr) -> bool {
    !expr.has(|part| match part {
        Expr::ScalarFunction(call) => {
            call.func.signature().volatility == Volatility::Stable
                || registry::callable(call.name()).is_none()
        }
        other => matches!(other, Expr::Placeholder(_)) || plans::subquery_of(other).is_some(),
    })
}

fn encoded(
    items: &[(String, TypedExpr)],
    schema: &DFSchema,
    relation: &Relation,
) -> Result<ReturningClause> {
    let exprs = items
        .iter()
        .map(|(_, value)| encode_expr(&value.expr, schema))
        .collect::<Result<Vec<_>>>()?;
    let fields = items.iter().zip(&exprs).map(|((name, value), encoded)| {
        let field = Field::new(name, encoded.data_type.clone(), true);
        let field =
            match value.expr.try_as_col().and_then(|column| schema.maybe_index_of_column(column)) {
                Some(position) if !relation.columns[position].hidden => {
                    origin::from(field, relation, position)
                }
                _ => field,
            };
        origin::with_type(field, &value.definition(name))
    });
    Ok(ReturningClause { output: Arc::new(Schema::new(fields.collect::<Vec<_>>())), exprs })
}

impl QueryBinder<'_> {
    /// The caller adds the step of `change` next.
    pub(super) fn returning(
        &mut self,
        change: &mut TableModification,
        name: &str,
        list: &[SelectItem],
        is_alone: bool,
    ) -> Result<Option<RowSet>> {
        let relation = change.relation.clone();
        let drawn = drawn_sequences(self.binder, change);
        let mut changed = self.stored(&relation, name, false)?;
        changed.scope.tables[0].schema =
            (name == relation.name).then(|| relation.schema_name.clone());
        let before = (self.levels.len(), self.ctes.len(), self.nesting);
        let own = self.list_over(&changed, list);
        let has_star = list.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
        if let Some(others) = change.others.take().filter(|_| has_star || own.is_err()) {
            self.levels.truncate(before.0);
            self.ctes.truncate(before.1);
            self.nesting = before.2;
            let both = self.with_others(change, changed, others)?;
            let items = self.list_over(&both, list)?;
            change.returns_last_number = reads_drawn(self.binder, &drawn, &items);
            return self.project(both.plan, items, RowOrder::default()).map(Some);
        }
        let items = own?;
        change.returns_last_number = reads_drawn(self.binder, &drawn, &items);
        if is_alone
            && items.iter().all(|(_, value)| is_of_row(&value.expr) && !value.has_padded_parts())
        {
            let typed = items.iter().cloned().map(|(name, value)| Ok((name, self.typed(value)?)));
            match encoded(&typed.collect::<Result<Vec<_>>>()?, changed.plan.schema(), &relation) {
                // The query engine takes deeper expressions than can be encoded.
                Err(error) if error.sqlstate() == SqlState::STATEMENT_TOO_COMPLEX => {}
                clause => {
                    change.returning = Some(clause?);
                    return Ok(None);
                }
            }
        }
        self.changed_rows(change, changed.plan)
            .and_then(|plan| self.project(plan, items, RowOrder::default()))
            .map(Some)
    }

    fn list_over(
        &mut self,
        input: &FromItem,
        list: &[SelectItem],
    ) -> Result<Vec<(String, TypedExpr)>> {
        self.enter(input, "RETURNING");
        let items = self.select_list(list)?;
        self.leave();
        Ok(items.into_iter().map(|(name, value)| (name, value.with_own_padding())).collect())
    }

    /// Makes the next step return whole rows, and a scan of the table read those.
    fn changed_rows(
        &mut self,
        change: &mut TableModification,
        mut scan: LogicalPlan,
    ) -> Result<LogicalPlan> {
        let relation = &change.relation;
        let all = relation.columns.iter().zip(plans::columns(&scan)).map(|(column, value)| {
            // New rows have no row id yet.
            let is_unknown = column.is_row_id() && change.kind == DmlKind::Insert;
            (
                column.name.clone(),
                if is_unknown {
                    TypedExpr::literal(0i64)
                } else {
                    TypedExpr::new(value, column.ty.data_type.clone())
                },
            )
        });
        change.returning = Some(encoded(&all.collect::<Vec<_>>(), scan.schema(), relation)?);
        if let LogicalPlan::TableScan(TableScan { source, .. }) = &mut scan {
            *source = Arc::new(StepSource {
                step: self.steps.as_ref().map_or(0, Vec::len),
                schema: relation.schema(),
            });
        }
        Ok(scan)
    }

    /// Computes the matching rows in a step of their own, and joins them to the changed rows on the
    /// key that those end up with.
    fn with_others(
        &mut self,
        change: &mut TableModification,
        changed: FromItem,
        others: NameScope,
    ) -> Result<FromItem> {
        change.add_late_columns(self.binder)?;
        let width = change.relation.columns.len();
        let mut computed = Vec::new();
        for value in &mut change.values[width..] {
            let column = self.fresh("value");
            computed
                .push(std::mem::replace(value, Expr::Column(column.clone())).alias(column.name));
        }
        change.plan = self.materialized(plans::extend(change.plan.clone(), computed)?)?;
        let (stored, last) =
            (plans::columns(&changed.plan), &change.values[change.values.len() - width..]);
        let keys =
            change.relation.key.iter().map(|at| (stored[*at].clone(), last[*at].clone())).collect();
        let plan = plans::join(
            self.changed_rows(change, changed.plan)?,
            change.plan.clone(),
            JoinType::Left,
            keys,
            None,
        )?;
        let NameScope { tables, columns } = changed.scope;
        let scope = NameScope {
            tables: [tables, others.tables].concat(),
            columns: [columns, others.columns].concat(),
        };
        Ok(FromItem { plan, scope, order: RowOrder::default() })
    }
}
