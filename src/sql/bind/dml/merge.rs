//! MERGE: one step joins source and target and chooses each row's WHEN clause; then each clause is
//! a step.

use super::update::refuse_append_only;
use super::{PendingStep, TableModification};
use crate::bind::expr::{TypedExpr, aggregate_call, when};
use crate::bind::query::scope::FromItem;
use crate::bind::query::{QueryBinder, plans, refuse, unsupported};
use crate::statement::DmlKind;
use arrow::datatypes::DataType;
use datafusion::common::JoinType;
use datafusion::logical_expr::{Case, Expr, LogicalPlan, lit};
use eddyline_protocol::Relation;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{
    self, JoinConstraint, MergeAction, MergeClause, MergeClauseKind, MergeInsertExpr,
    MergeInsertKind, MergeUpdateExpr, MergeUpdateKind,
};
use std::sync::Arc;

impl QueryBinder<'_> {
    pub(super) fn merge(&mut self, merge: &ast::Merge) -> Result<()> {
        let ast::Merge {
            merge_token: _,
            optimizer_hints: _,
            into: _,
            table,
            source,
            on,
            clauses,
            output,
        } = merge;
        let by_source =
            clauses.iter().any(|clause| clause.clause_kind == MergeClauseKind::NotMatchedBySource);
        refuse(&[
            (output.is_some(), "MERGE with RETURNING"),
            (by_source, "WHEN NOT MATCHED BY SOURCE"),
        ])?;
        if clauses.is_empty() {
            return Err(Error::user(SqlState::SYNTAX_ERROR, "MERGE needs a WHEN clause"));
        }
        let (relation, target) = self.target(table, "merge into")?;
        self.binder.read(&relation)?;
        let (source, old) = (self.table_factor(source, 0)?, plans::columns(&target.plan));
        let key: Vec<Expr> = relation.key.iter().map(|at| old[*at].clone()).collect();
        let source_scope = source.scope.clone();
        let matched =
            self.join(source, target, JoinType::Left, &JoinConstraint::On(on.as_ref().clone()), 0)?;
        let unmatched =
            FromItem { plan: matched.plan.clone(), scope: source_scope, order: Default::default() };
        let (mut branches, mut changes) = (Vec::new(), Vec::new());
        for MergeClause { when_token: _, clause_kind, predicate, action } in clauses {
            let is_matched = *clause_kind == MergeClauseKind::Matched;
            self.enter(if is_matched { &matched } else { &unmatched }, "MERGE");
            let applies =
                if is_matched { key[0].clone().is_not_null() } else { key[0].clone().is_null() };
            let applies =
                when(applies, self.clause("WHEN", predicate.as_ref())?.unwrap_or(lit(true)), None);
            let change = self.merge_action(&relation, &old, action)?;
            self.leave();
            branches.push((
                Box::new(applies),
                Box::new(TypedExpr::literal(change.as_ref().map(|_| changes.len() as i32)).expr),
            ));
            changes.extend(change);
        }
        let column = self.fresh("action");
        let (plan, action) = (
            plans::extend(
                matched.plan,
                vec![Expr::Case(Case::new(None, branches, None)).alias(&column.name)],
            )?,
            Expr::Column(column),
        );
        let rows = self.materialized(plans::filter(plan, Some(action.clone().is_not_null()))?)?;
        self.check_once(rows.clone(), key, "MERGE")?;
        for (number, change) in changes.into_iter().enumerate() {
            let plan = plans::filter(rows.clone(), Some(action.clone().eq(lit(number as i32))))?;
            self.push_step(PendingStep::Modify(Box::new(TableModification { plan, ..change })));
        }
        Ok(())
    }

    /// The change of a clause, without its input; `None`: DO NOTHING.
    fn merge_action(
        &mut self,
        relation: &Arc<Relation>,
        old: &[Expr],
        action: &MergeAction,
    ) -> Result<Option<TableModification>> {
        let (kind, new) = match action {
            MergeAction::DoNothing { .. } => return Ok(None),
            MergeAction::Insert(MergeInsertExpr {
                columns,
                kind: MergeInsertKind::Values(values),
                insert_predicate: None,
                ..
            }) if values.rows.len() == 1 => {
                let given = self
                    .inserted_cells(relation, columns, values)?
                    .into_iter()
                    .map(|(at, mut cells)| (at, cells.remove(0)))
                    .collect();
                return self.inserted(relation, plans::one_row(), given, false).map(Some);
            }
            MergeAction::Update(MergeUpdateExpr {
                update_token: _,
                kind: MergeUpdateKind::Set(assignments),
                update_predicate: None,
                delete_predicate: None,
            }) => (DmlKind::Update, self.updated_row(relation, old, assignments)?),
            MergeAction::Delete { delete_token: _ } => (DmlKind::Delete, Vec::new()),
            other => return Err(unsupported(format!("{other} in MERGE"))),
        };
        refuse_append_only(relation, "WHEN MATCHED")?;
        Ok(Some(TableModification::new(relation, kind, plans::one_row(), [old, &new].concat())))
    }

    /// Adds a step that fails if two source rows change the same target row.
    pub(super) fn check_once(
        &mut self,
        rows: LogicalPlan,
        key: Vec<Expr>,
        command: &str,
    ) -> Result<()> {
        let count = self.fresh("count");
        let matched = plans::filter(rows, Some(key[0].clone().is_not_null()))?;
        let counted = plans::aggregate(
            matched,
            key,
            vec![aggregate_call("count", vec![lit(1i64)])?.alias(&count.name)],
        )?;
        let repeated = self.call(
            "eddy_merge_repeats",
            vec![TypedExpr::new(Expr::Column(count), DataType::Int64), TypedExpr::literal(command)],
        )?;
        self.push_step(PendingStep::Rows(plans::filter(counted, Some(repeated.expr))?));
        Ok(())
    }
}
