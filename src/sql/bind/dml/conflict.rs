//! ON CONFLICT: what becomes of a new row whose key is taken.

use super::Modification;
use super::columns::{column_position, stored_default};
use super::update::refuse_append_only;
use crate::bind::names::folded;
use crate::bind::query::{QueryBinder, plans};
use crate::encode::encode_expr;
use crate::statement::{Conflict, DmlKind};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Column, DFSchema, DFSchemaRef, JoinType};
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_expr::errors::from_datafusion;
use eddyline_protocol::Relation;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ConflictTarget, DoUpdate, JoinConstraint, OnConflict, OnConflictAction};

pub(super) enum ConflictAction {
    Nothing,
    /// Expressions over the stored row and the excluded one.
    Update {
        row: Vec<Expr>,
        filter: Option<Expr>,
        schema: DFSchemaRef,
        stored: Box<LogicalPlan>,
    },
}

impl ConflictAction {
    /// Parameters become further columns.
    pub fn encode(self, parameters: &[DataType]) -> Result<Conflict> {
        let ConflictAction::Update { row, filter, schema, stored: _ } = self else { return Ok(Conflict { update: None, filter: None }) };
        let fields: Vec<Field> =
            parameters.iter().enumerate().map(|(at, ty)| Field::new(format!("${}", at + 1), ty.clone(), true)).collect();
        let schema = DFSchema::try_from_qualified_schema("parameters", &Schema::new(fields)).and_then(|more| schema.join(&more));
        let schema = schema.map_err(from_datafusion)?;
        let column =
            |part: &Expr| if let Expr::Placeholder(p) = part { Some(Expr::Column(Column::new(Some("parameters"), &p.id))) } else { None };
        let encode = |expr: Expr| encode_expr(&plans::replace(expr, &column)?, &schema);
        Ok(Conflict { update: Some(row.into_iter().map(encode).collect::<Result<_>>()?), filter: filter.map(encode).transpose()? })
    }
}

/// Whether rows can conflict: the primary key is the only constraint.
fn has_arbiter(relation: &Relation, on: &OnConflict) -> Result<bool> {
    let has_key = relation.key.iter().all(|c| !relation.columns[*c].hidden);
    let is_key = match &on.conflict_target {
        None if matches!(on.action, OnConflictAction::DoNothing) => has_key,
        None => {
            return Err(Error::user(SqlState::SYNTAX_ERROR, "ON CONFLICT DO UPDATE requires inference specification or constraint name"));
        }
        Some(ConflictTarget::Columns(names)) => {
            let mut named = names.iter().map(|n| column_position(relation, &folded(n))).collect::<Result<Vec<_>>>()?;
            let mut key = relation.key.clone();
            named.sort_unstable();
            key.sort_unstable();
            has_key && named == key
        }
        Some(ConflictTarget::OnConstraint(name)) => {
            let name = name.0.last().and_then(|p| p.as_ident()).map(folded).unwrap_or_default();
            if name != format!("{}_pkey", relation.name) {
                let message = format!("constraint \"{name}\" for table \"{}\" does not exist", relation.name);
                return Err(Error::user(SqlState::UNDEFINED_OBJECT, message));
            }
            has_key
        }
    };
    if !is_key && on.conflict_target.is_some() {
        return Err(Error::user(SqlState("42P10"), "there is no unique or exclusion constraint matching the ON CONFLICT specification"));
    }
    Ok(is_key)
}

impl QueryBinder<'_> {
    pub(super) fn on_conflict(&mut self, relation: &Relation, name: &str, on: &OnConflict) -> Result<Option<ConflictAction>> {
        if !has_arbiter(relation, on)? {
            return Ok(None);
        }
        let OnConflictAction::DoUpdate(DoUpdate { assignments, selection }) = &on.action else { return Ok(Some(ConflictAction::Nothing)) };
        let (stored, excluded) = (self.stored(relation, name, false)?, self.stored(relation, "excluded", false)?);
        let (old, scan) = (plans::columns(&stored.plan), Box::new(stored.plan.clone()));
        let both = self.join(stored, excluded, JoinType::Inner, &JoinConstraint::None, 0)?;
        self.enter(&both, "UPDATE");
        let (row, filter) = (self.updated_row(relation, &old, assignments)?, self.clause("WHERE", selection.as_ref())?);
        self.leave();
        Ok(Some(ConflictAction::Update { row, filter, schema: both.plan.schema().clone(), stored: scan }))
    }

    /// The writer cannot run subqueries. An upsert with one becomes an update of the keys that exist and an insert of the others.
    pub(super) fn without_conflict_subqueries(&mut self, mut change: Modification) -> Result<Vec<Modification>> {
        let has_subquery = |action: &mut ConflictAction| matches!(action, ConflictAction::Update { row, filter, .. } if row.iter().chain(&*filter).any(plans::has_subquery));
        let Some(ConflictAction::Update { row, filter, schema, stored }) = change.conflict.take_if(has_subquery) else {
            return Ok(vec![change]);
        };
        let Modification { relation, plan, mut values, numbered, .. } = change;
        refuse_append_only(&relation, "ON CONFLICT DO UPDATE")?;
        self.binder.read(&relation)?;
        for (at, _) in numbered {
            values[at] = stored_default(self.binder, &relation.columns[at])?;
        }
        let excluded = schema.columns().split_off(values.len());
        let named = values.into_iter().zip(excluded).map(|(value, column)| value.alias_qualified(column.relation, column.name));
        let proposed = self.materialized(plans::project(plan, named.collect())?)?;
        let (old, new) = (plans::columns(&stored), plans::columns(&proposed));
        self.check_once(proposed.clone(), relation.key.iter().map(|at| new[*at].clone()).collect(), "ON CONFLICT DO UPDATE")?;
        let keys: Vec<(Expr, Expr)> = relation.key.iter().map(|at| (new[*at].clone(), old[*at].clone())).collect();
        let joined = |kind: JoinType| plans::join(proposed.clone(), (*stored).clone(), kind, keys.clone(), None);
        Ok(vec![
            Modification::new(&relation, DmlKind::Update, plans::filter(joined(JoinType::Inner)?, filter)?, [old, row].concat()),
            Modification::new(&relation, DmlKind::Insert, joined(JoinType::LeftAnti)?, new),
        ])
    }
}
