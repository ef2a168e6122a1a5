//! INSERT ... ON CONFLICT.

use super::TableModification;
use super::columns::{stored_default, visible_column};
use super::generated::encode_late;
use super::maintenance::{index_expr, row_condition, without_parentheses};
use super::update::refuse_append_only;
use crate::bind::Binder;
use crate::bind::names::folded;
use crate::bind::query::{QueryBinder, plans};
use crate::encode::{calls_session, encode_expr};
use crate::statement::{ConflictClause, DmlKind};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Column, DFSchema, DFSchemaRef, JoinType};
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_expr::errors::from_datafusion;
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{Deferral, KeyPart};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::{
    self, ConflictTarget, DoUpdate, JoinConstraint, OnConflict, OnConflictAction,
};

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
    pub fn encode(
        self,
        binder: &Binder<'_>,
        relation: &Relation,
        arbiters: Vec<ObjectId>,
        parameters: &[DataType],
    ) -> Result<ConflictClause> {
        let ConflictAction::Update { row, filter, schema, stored: _ } = self else {
            return Ok(ConflictClause { arbiters, update: None, late: Vec::new(), filter: None });
        };
        let fields: Vec<Field> = parameters
            .iter()
            .enumerate()
            .map(|(at, ty)| Field::new(format!("${}", at + 1), ty.clone(), true))
            .collect();
        let schema = DFSchema::try_from_qualified_schema("parameters", &Schema::new(fields))
            .and_then(|more| schema.join(&more));
        let schema = schema.map_err(from_datafusion)?;
        let column = |part: &Expr| {
            if let Expr::Placeholder(p) = part {
                Some(Expr::Column(Column::new(Some("parameters"), &p.id)))
            } else {
                None
            }
        };
        let encode = |expr: Expr| encode_expr(&plans::replace(expr, &column)?, &schema);
        Ok(ConflictClause {
            arbiters,
            late: encode_late(binder, relation, &row)?,
            update: Some(row.into_iter().map(encode).collect::<Result<_>>()?),
            filter: filter.map(encode).transpose()?,
        })
    }
}

/// The keys on which rows conflict: see [`ConflictClause::arbiters`].
fn arbiters(binder: &Binder<'_>, relation: &Relation, on: &OnConflict) -> Result<Vec<ObjectId>> {
    let primary = relation
        .has_primary_key()
        .then(|| (relation.id, relation.key_name(), relation.key_index()));
    let unique = binder
        .context
        .catalog
        .unique_indexes(relation.id)
        .map(|(index, of)| (index.id, index.name.clone(), of.clone()));
    let mut keys: Vec<(ObjectId, String, IndexDef)> = primary.into_iter().chain(unique).collect();
    match &on.conflict_target {
        None if matches!(on.action, OnConflictAction::DoNothing) => {}
        None => {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            ));
        }
        Some(ConflictTarget::Columns(names)) => {
            let (parts, predicate) = inferred(binder, relation, names)?;
            // An earlier release may have planned the same text in another way.
            let replanned = |own: &eddyline_protocol::constraint::RowExpr| {
                index_expr(binder, relation, &super::parse_expr(&own.sql).ok()?)
                    .ok()
                    .map(|again| again.expr.bytes)
            };
            let is_same = |own: &KeyPart, given: &KeyPart| match (own, given) {
                (KeyPart::Expression(own), KeyPart::Expression(given)) => {
                    own.expr.bytes == given.expr.bytes
                        || replanned(own).as_ref() == Some(&given.expr.bytes)
                }
                _ => own == given,
            };
            keys.retain(|(_, _, index)| {
                let own: Vec<KeyPart> = index.keys().into_iter().map(|key| key.value).collect();
                let is_implied = index.details.predicate.as_ref().is_none_or(|own| {
                    predicate.as_ref() == Some(&own.expr.bytes)
                        || predicate.is_some() && predicate == replanned(own)
                });
                is_implied
                    && own.iter().all(|own| parts.iter().any(|given| is_same(own, given)))
                    && parts.iter().all(|given| own.iter().any(|own| is_same(own, given)))
            });
            keys.truncate(1);
            if keys.is_empty() {
                return Err(Error::user(
                    SqlState("42P10"),
                    "there is no unique or exclusion constraint matching the ON CONFLICT \
                     specification",
                ));
            }
        }
        Some(ConflictTarget::OnConstraint(name)) => {
            let name = name.0.last().and_then(|p| p.as_ident()).map(folded).unwrap_or_default();
            keys.retain(|(_, own, index)| *own == name && index.details.constraint.is_some());
            if keys.is_empty() {
                let message =
                    format!("constraint \"{name}\" for table \"{}\" does not exist", relation.name);
                return Err(Error::user(SqlState::UNDEFINED_OBJECT, message));
            }
        }
    }
    if keys.iter().any(|(_, _, index)| {
        index.details.constraint.is_some_and(|deferral| deferral != Deferral::NotDeferrable)
    }) {
        return Err(Error::user(
            SqlState::NOT_IN_PREREQUISITE_STATE,
            "ON CONFLICT does not support deferrable unique constraints as arbiters",
        ));
    }
    Ok(keys.into_iter().map(|(id, ..)| id).collect())
}

/// The keys of a conflict target, and its encoded predicate.
fn inferred(
    binder: &Binder<'_>,
    relation: &Relation,
    names: &[ast::Ident],
) -> Result<(Vec<KeyPart>, Option<Vec<u8>>)> {
    let (values, predicate) = crate::parse::conflict_target(names)?;
    let part = |value: &ast::Expr| match without_parentheses(value) {
        ast::Expr::Identifier(name) => visible_column(relation, &folded(name)).map(KeyPart::Column),
        other => index_expr(binder, relation, other).map(KeyPart::Expression),
    };
    let predicate = predicate
        .map(|condition| row_condition(binder, relation, &condition, "WHERE"))
        .transpose()?;
    Ok((
        values.iter().map(part).collect::<Result<_>>()?,
        predicate.map(|predicate| predicate.expr.bytes),
    ))
}

impl QueryBinder<'_> {
    pub(super) fn on_conflict(
        &mut self,
        relation: &Relation,
        name: &str,
        on: &OnConflict,
    ) -> Result<Option<(Vec<ObjectId>, ConflictAction)>> {
        let arbiters = arbiters(self.binder, relation, on)?;
        if arbiters.is_empty() {
            return Ok(None);
        }
        let OnConflictAction::DoUpdate(DoUpdate { assignments, selection }) = &on.action else {
            return Ok(Some((arbiters, ConflictAction::Nothing)));
        };
        refuse_append_only(relation, "ON CONFLICT DO UPDATE")?;
        let (stored, excluded) =
            (self.stored(relation, name, false)?, self.stored(relation, "excluded", false)?);
        let (old, scan) = (plans::columns(&stored.plan), Box::new(stored.plan.clone()));
        let both = self.join(stored, excluded, JoinType::Inner, &JoinConstraint::None, 0)?;
        self.enter(&both, "UPDATE");
        let (row, filter) = (
            self.updated_row(relation, &old, assignments)?,
            self.clause("WHERE", selection.as_ref())?,
        );
        self.leave();
        Ok(Some((
            arbiters,
            ConflictAction::Update {
                row,
                filter,
                schema: both.plan.schema().clone(),
                stored: scan,
            },
        )))
    }

    /// The writer cannot run subqueries or the session's functions. An upsert with one becomes an
    /// update of the keys that exist and an insert of the others.
    pub(super) fn without_conflict_subqueries(
        &mut self,
        mut change: TableModification,
    ) -> Result<Vec<TableModification>> {
        let needs_query = |expr: &Expr| plans::has_subquery(expr) || calls_session(expr);
        let has_query = |(_, action): &mut (_, ConflictAction)| match action {
            ConflictAction::Update { row, filter, .. } => {
                row.iter().chain(&*filter).any(needs_query)
            }
            _ => false,
        };
        let Some((arbiters, ConflictAction::Update { row, filter, schema, stored })) =
            change.conflict.take_if(has_query)
        else {
            return Ok(vec![change]);
        };
        change.add_late_columns(self.binder)?;
        let TableModification { relation, plan, mut values, numbered, .. } = change;
        let key = self
            .binder
            .context
            .catalog
            .relations
            .get(&arbiters[0])
            .and_then(|index| index.index().cloned())
            .unwrap_or_else(|| relation.key_index());
        let is_plain =
            relation.has_primary_key() && key.is_covering() && !key.details.are_nulls_equal;
        crate::bind::query::refuse(&[(
            !is_plain,
            "a subquery or session function in ON CONFLICT DO UPDATE with this kind of unique index",
        )])?;
        refuse_append_only(&relation, "ON CONFLICT DO UPDATE")?;
        self.binder.read(&relation)?;
        for (at, _) in numbered {
            values[at] = stored_default(self.binder, &relation.columns[at])?;
        }
        let excluded = schema.columns().split_off(values.len());
        let named = values
            .into_iter()
            .zip(excluded)
            .map(|(value, column)| value.alias_qualified(column.relation, column.name));
        let proposed = self.materialized(plans::project(plan, named.collect())?)?;
        let (old, new) = (plans::columns(&stored), plans::columns(&proposed));
        self.check_once(
            proposed.clone(),
            key.columns.iter().map(|at| new[*at].clone()).collect(),
            "ON CONFLICT DO UPDATE",
        )?;
        let keys: Vec<(Expr, Expr)> =
            key.columns.iter().map(|at| (new[*at].clone(), old[*at].clone())).collect();
        let joined = |kind: JoinType| {
            plans::join(proposed.clone(), (*stored).clone(), kind, keys.clone(), None)
        };
        Ok(vec![
            TableModification::new(
                &relation,
                DmlKind::Update,
                plans::filter(joined(JoinType::Inner)?, filter)?,
                [old, row].concat(),
            ),
            TableModification::new(&relation, DmlKind::Insert, joined(JoinType::LeftAnti)?, new),
        ])
    }
}
