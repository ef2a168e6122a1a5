//! ALTER TABLE and ALTER SOURCE for columns and constraints.
//!
//! New columns are appended in storage and dropped ones stay as unnamed columns, so positions in
//! stored rows and running jobs are stable. A view sees the columns and names from when it was
//! created. Changing a type or the key rewrites the table.

mod columns;
mod constraints;
mod options;

pub(super) use columns::rename_in;
pub(crate) use options::bind_options;

use super::{create, drop, index};
use crate::stream::table::{check_generated, plan_table};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::cdc::CDC_TABLE;
use eddyline_protocol::constraint::KeyPart;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{ColumnDef, ConnectorSpec, Relation, RelationBody, RelationKind};
use eddyline_sql::bind::column_values::required_generated;
use eddyline_sql::bind::qualify::qualified_in;
use eddyline_sql::bind::query::refuse;
use eddyline_sql::bind::references;
use eddyline_sql::bind::{Binder, dml};
use eddyline_sql::parse::{AlterAction, AlterTree, LocatedName};
use eddyline_sql::redaction::definition;
use eddyline_sql::statement::{
    BoundStatement, CreateRelation, DdlStatement, DdlStep, NEW_RELATION, ReplaceRelations,
    ReplacementDefinition, ValidationRule,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast;
use std::collections::BTreeMap;
use std::sync::Arc;

const TAG: &str = "ALTER TABLE";

/// A placeholder for the next object ID.
const NOW: ObjectId = ObjectId(0);

pub(crate) fn bind_alter(binder: &Binder<'_>, tree: &AlterTree) -> Result<BoundStatement> {
    let old = match binder.relation(&tree.name) {
        Err(e) if tree.if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => {
            return Ok(BoundStatement::Nothing { tag: TAG });
        }
        found => found?,
    };
    binder.check_owner(&PrivilegeObject::Relation(old.id))?;
    if tree.kind == RelationKind::Source {
        return bind_source(binder, tree, &old);
    }
    if old.kind() != RelationKind::Table {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("the columns of {} \"{}\" cannot be altered", old.kind().name(), old.name),
        )
        .with_hint(if old.kind() == RelationKind::Source {
            "Use ALTER SOURCE ... ADD COLUMN."
        } else {
            "Drop it and create it again."
        }));
    }
    if old.spec().is_some_and(|spec| spec.has_snapshots()) {
        return Err(Error::unsupported(
            "changing the columns or constraints of a copy of an Iceberg table is not supported",
        )
        .with_hint(
            "Create the table again, or use a source, which CREATE OR REPLACE can change.",
        ));
    }
    if old.cdc_source().is_some() && old.append_only {
        return Err(Error::unsupported(
            "the columns of a table of change events cannot be altered",
        ));
    }
    let mut altering = AlterTableBinder {
        binder,
        old: &old,
        new: Relation::clone(&old),
        steps: Vec::new(),
        sequences: Vec::new(),
        renamed: Vec::new(),
        conversions: BTreeMap::new(),
        fills: false,
        is_rewritten: false,
        notices: Vec::new(),
    };
    tree.actions.iter().try_for_each(|action| altering.apply(action))?;
    altering.finish()
}

/// A source only gets new columns. Jobs that read it already keep the columns that they were
/// planned with.
fn bind_source(binder: &Binder<'_>, tree: &AlterTree, old: &Relation) -> Result<BoundStatement> {
    if old.kind() != RelationKind::Source {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a source", old.name),
        ));
    }
    if old.is_cdc() {
        return Err(Error::unsupported("a source of change data capture has no columns")
            .with_hint("Alter its table."));
    }
    if old.spec().is_some_and(|spec| spec.has_snapshots()) {
        return Err(Error::unsupported(
            "altering the columns of an Iceberg source is not supported",
        )
        .with_hint("Use CREATE OR REPLACE SOURCE."));
    }
    let mut new = old.clone();
    for action in &tree.actions {
        if let AlterAction::Watermark(column, expr) = action {
            super::time::alter_watermark(binder, &mut new, column, expr)?;
            continue;
        }
        let AlterAction::Add { column, if_not_exists, constraints } = action else {
            return Err(Error::unsupported(
                "dropping, renaming or changing a column of a source is not supported",
            )
            .with_hint("Use CREATE OR REPLACE SOURCE."));
        };
        refuse(&[(!constraints.is_empty(), "a constraint on a source")])?;
        let at = |e: Error| e.with_position(column.name.position);
        if is_new_column(&new, &column.name.name, *if_not_exists).map_err(at)? {
            create::check_not_numbered(column)?;
            new.columns.push(ColumnDef {
                history: vec![(NOW, None)],
                ..create::column(binder, column).map_err(at)?
            });
        }
    }
    if new == *old {
        return Ok(BoundStatement::Nothing { tag: "ALTER SOURCE" });
    }
    finish_relation(binder, &mut new)?;
    let change = CatalogChange::AlterTable {
        relation: Box::new(new),
        graph: None,
        from: old.columns.clone(),
    };
    Ok(DdlStatement::of_change("ALTER SOURCE", change, false).into())
}

/// Whether a column is to be added.
fn is_new_column(relation: &Relation, name: &str, if_not_exists: bool) -> Result<bool> {
    if relation.columns.iter().any(|c| c.name == name && !c.hidden) {
        let message = format!("column \"{name}\" of relation \"{}\" already exists", relation.name);
        return if if_not_exists {
            Ok(false)
        } else {
            Err(Error::user(SqlState::DUPLICATE_COLUMN, message))
        };
    }
    if relation.columns.len() >= create::MAX_COLUMNS {
        let message = format!(
            "tables can have at most {} columns, dropped ones included",
            create::MAX_COLUMNS
        );
        return Err(Error::user(SqlState::LIMIT_EXCEEDED, message));
    }
    Ok(true)
}

/// Checks the new columns, and brings the connector and the definition in line with them.
fn finish_relation(binder: &Binder<'_>, new: &mut Relation) -> Result<()> {
    binder.bind_column_expressions(new);
    let read = create::read_columns(new);
    if let RelationBody::Source(Some(spec)) | RelationBody::Table(Some(spec)) = &mut new.body {
        // Dropping a column shifts the later ones.
        let (key, columns) = if spec.connector == CDC_TABLE {
            (&new.key, &new.columns)
        } else {
            (&spec.key, &spec.columns)
        };
        spec.key = key
            .iter()
            .filter_map(|at| read.iter().position(|column| column.name == columns[*at].name))
            .collect();
        spec.columns = read;
    }
    new.cdc_source().map_or(Ok(()), |_| super::cdc::check_columns(new))?;
    super::user_types::check_columns(binder, new)?;
    check_generated(binder, new)?;
    append_statement(binder, new);
    Ok(())
}

/// Adds the statement to a relation's definition.
fn append_statement(binder: &Binder<'_>, new: &mut Relation) {
    new.definition =
        format!("{};\n{}", new.definition, definition(new.kind(), &binder.parsed.text));
}

struct AlterTableBinder<'a, 'b> {
    binder: &'a Binder<'b>,
    old: &'a Arc<Relation>,
    new: Relation,
    /// All steps except the table's own change, which [`AlterTableBinder::finish`] inserts.
    steps: Vec<DdlStep>,
    /// Sequences of new SERIAL and identity columns.
    sequences: Vec<Relation>,
    /// Old and new names of columns.
    renamed: Vec<(String, String)>,
    /// Columns with another type, each with its USING.
    conversions: BTreeMap<usize, Option<ast::Expr>>,
    /// New columns have values in existing rows.
    fills: bool,
    is_rewritten: bool,
    notices: Vec<String>,
}

impl AlterTableBinder<'_, '_> {
    fn apply(&mut self, action: &AlterAction) -> Result<()> {
        match action {
            AlterAction::Add { column, constraints, if_not_exists } => {
                let is_new = self
                    .add(column, *if_not_exists)
                    .map_err(|e| e.with_position(column.name.position))?;
                constraints
                    .iter()
                    .filter(|_| is_new)
                    .try_for_each(|constraint| self.add_constraint(constraint))
            }
            AlterAction::Drop { column, if_exists: true, .. } if !self.has(&column.name) => Ok(()),
            AlterAction::Drop { column, cascade, .. } => {
                self.at(column, |s, position| s.drop(position, *cascade))
            }
            AlterAction::Rename { column, new } => {
                self.at(column, |s, position| s.rename(position, &new.name))
            }
            AlterAction::Default { column, default } => {
                self.at(column, |s, position| s.set_default(position, default.as_deref()))
            }
            AlterAction::Required { column, required: true } => {
                self.position(column).map(|position| self.require(position))
            }
            AlterAction::Required { column, required: false } => self.at(column, Self::allow_null),
            AlterAction::Type { column, data_type, using } => {
                self.at(column, |s, position| s.set_type(position, data_type, using.as_deref()))
            }
            AlterAction::AddIdentity { column, numbered } => {
                self.at(column, |s, position| s.add_identity(position, numbered))
            }
            AlterAction::SetIdentity { column, identity, if_exists } => {
                self.at(column, |s, at| s.set_identity(at, *identity, *if_exists))
            }
            AlterAction::AddConstraint(constraint) => self.add_constraint(constraint),
            AlterAction::DropConstraint { name, if_exists, cascade } => {
                self.drop_constraint(name, *if_exists, *cascade)
            }
            AlterAction::RenameConstraint { name, new } => self.rename_constraint(name, new),
            AlterAction::ValidateConstraint(name) => self.validate_constraint(name),
            AlterAction::EnableTriggers(state) => {
                state.map_or(Ok(()), |are_enabled| self.enable_foreign_keys(are_enabled))
            }
            AlterAction::Distribute(columns) => {
                super::constraints::distribute(&mut self.new, columns)?;
                self.rewrite("SET DISTRIBUTED BY")
            }
            AlterAction::Watermark(column, expr) => {
                super::time::alter_watermark(self.binder, &mut self.new, column, expr)
            }
            AlterAction::Defer { name, deferral } => self.defer(name, *deferral),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.new.columns.iter().any(|c| c.name == name && !c.hidden)
    }

    fn position(&self, column: &LocatedName) -> Result<usize> {
        dml::visible_column(&self.new, &column.name).map_err(|e| e.with_position(column.position))
    }

    /// Applies an action to a column and reports errors at the position of its name.
    fn at(
        &mut self,
        column: &LocatedName,
        act: impl FnOnce(&mut Self, usize) -> Result<()>,
    ) -> Result<()> {
        act(self, self.position(column)?).map_err(|e| e.with_position(column.position))
    }

    fn validate(&mut self, rule: ValidationRule) {
        self.steps
            .extend([DdlStep::Lock(self.old.id), DdlStep::Validate { table: self.old.id, rule }]);
    }

    fn rewrite(&mut self, what: &str) -> Result<()> {
        let spec = self.new.spec().filter(|_| self.new.cdc_source().is_none());
        let has_time = self.new.time != Default::default() && self.new.cdc_source().is_none();
        let watermark = self.new.time.watermark.as_ref();
        let obstacle = match spec {
            _ if has_time && spec.is_none_or(ConnectorSpec::is_pushed) => {
                Some("a watermark or a retention period")
            }
            _ if watermark.is_some_and(|def| self.conversions.contains_key(&def.column)) => {
                Some("a watermark on that column")
            }
            Some(spec) if spec.acknowledges() => Some("a connector that acknowledges messages"),
            Some(spec) if spec.has_snapshots() => Some("a connector that reads snapshots"),
            Some(_) if self.binder.context.catalog.is_upgrading() => {
                Some("a connector during an upgrade")
            }
            _ => None,
        };
        if let Some(obstacle) = obstacle {
            return Err(Error::unsupported(format!(
                "{what} is not supported in a table with {obstacle}"
            ))
            .with_hint("Create another table, and INSERT INTO ... SELECT."));
        }
        self.is_rewritten = true;
        Ok(())
    }

    /// Drops relations with what depends on them.
    fn drop_relations(&mut self, relations: &[Arc<Relation>]) -> Result<()> {
        relations
            .iter()
            .filter(|r| r.index().is_none())
            .try_for_each(|r| self.binder.check_owner(&PrivilegeObject::Relation(r.id)))?;
        let relations: Vec<ObjectId> =
            drop::dependents_first(self.binder, relations).iter().map(|r| r.id).collect();
        self.steps
            .extend((!relations.is_empty()).then_some(DdlStep::Drop { relations, cascade: true }));
        Ok(())
    }

    /// Brings the records of the indexes that stay in line with the columns.
    fn redefined_indexes(&self) -> Result<Vec<DdlStep>> {
        let mut steps = Vec::new();
        for old in index::indexes_after(self.binder.context.catalog, self.old, &self.steps)
            .filter(|index| index.id != NEW_RELATION)
        {
            let mut new = old.clone();
            let RelationBody::Index(of) = &mut new.body else { continue };
            let keys = of.details.keys.iter_mut().filter_map(|key| {
                if let KeyPart::Expression(expr) = &mut key.value { Some(expr) } else { None }
            });
            for expr in keys.chain(&mut of.details.predicate) {
                self.renamed
                    .iter()
                    .try_for_each(|(from, to)| columns::rename_in(&mut expr.sql.text, from, to))?;
            }
            if of.is_covering() && !self.is_rewritten {
                new.columns = index::mirrored(&self.new.columns[..old.columns.len()]);
            }
            if !self.renamed.is_empty() {
                new.definition = of.definition(&old.name, &self.new);
            }
            steps.extend((new != *old).then(|| super::constraints::redefined(old, new)));
        }
        Ok(steps)
    }

    /// The table's own change, and the values of its new columns.
    fn in_place(&self) -> Result<Vec<DdlStep>> {
        // The running job depends on types and nullability, not on names.
        let stored = |r: &Relation| {
            r.columns.iter().map(|c| (c.ty.data_type.clone(), c.nullable)).collect::<Vec<_>>()
        };
        let checked = required_generated;
        let is_same = stored(&self.new) == stored(self.old)
            && self.new.spec() == self.old.spec()
            && self.new.time == self.old.time
            && checked(&self.new) == checked(self.old);
        let graph =
            if is_same { None } else { Some(Box::new(plan_table(self.binder, &self.new)?)) };
        let change = CatalogChange::AlterTable {
            relation: Box::new(self.new.clone()),
            graph,
            from: self.old.columns.clone(),
        };
        let fill = self
            .fills
            .then(|| {
                dml::fill_new_columns(
                    self.binder,
                    &Arc::new(self.new.clone()),
                    self.old.columns.len(),
                )
            })
            .transpose()?;
        Ok(std::iter::once(DdlStep::Change(change))
            .chain(fill.map(|dml| DdlStep::Fill(Box::new(dml))))
            .collect())
    }

    /// The steps that rewrite the table. Constraints on converted columns are bound and validated
    /// again.
    fn rewritten(&mut self) -> Result<Vec<DdlStep>> {
        let is_converted =
            |columns: &[usize]| columns.iter().any(|column| self.conversions.contains_key(column));
        let (mut table, mut names) = (self.new.clone(), Vec::new());
        for check in
            table.rules.checks.iter_mut().filter(|check| is_converted(&check.condition.columns))
        {
            let text = qualified_in(
                &check.condition.sql,
                self.binder.context.catalog,
                &self.new.schema_name,
            );
            let bound =
                dml::row_condition(self.binder, &self.new, &dml::parse_expr(&text)?, "CHECK")?;
            (check.condition.expr, check.condition.columns) = (bound.expr, bound.columns);
            names.extend((!check.is_unvalidated).then(|| check.name.clone()));
        }
        for key in table
            .rules
            .foreign_keys
            .iter()
            .filter(|key| is_converted(&key.columns) || key.parent == table.id)
        {
            let parent = self
                .binder
                .context
                .catalog
                .relations
                .get(&key.parent)
                .filter(|parent| parent.id != table.id);
            super::constraints::check_types(&table, key, parent.map_or(&table, |parent| parent))?;
            self.steps.push(DdlStep::Lock(key.parent));
            names.extend((!key.is_unvalidated).then(|| key.name.clone()));
        }
        names.into_iter().for_each(|name| self.validate(ValidationRule::Constraint(name)));
        let has_load =
            table.cdc_source().is_none() || self.conversions.values().any(Option::is_some);
        if table.cdc_source().is_some() {
            super::cdc::prepare_rewrite(&mut table, has_load)?;
        }
        (table.id, table.table) = (NEW_RELATION, Some(crate::stream::MAIN_TABLE));
        table.columns.iter_mut().for_each(|column| column.history.clear());
        table
            .columns
            .iter_mut()
            .for_each(|column| (column.initial_default, column.added_ms) = (None, 0));
        let load = has_load
            .then(|| {
                dml::converted_rows(
                    self.binder,
                    self.old,
                    &Arc::new(table.clone()),
                    &self.conversions,
                )
            })
            .transpose()?;
        let graph = plan_table(self.binder, &table)?;
        let successor = ReplacementDefinition::Table(
            Box::new(CreateRelation::new(table, Some(graph))),
            load.map(Box::new),
        );
        for step in &mut self.steps {
            match step {
                DdlStep::Validate { table, .. } if *table == self.old.id => *table = NEW_RELATION,
                DdlStep::CreateIndex(index) => index.depends_on = vec![NEW_RELATION],
                _ => {}
            }
        }
        Ok(vec![DdlStep::Replace(Box::new(ReplaceRelations {
            relations: self.binder.context.catalog.with_dependents([self.old.id]),
            successor,
        }))])
    }

    /// Warnings about other expressions that name the sequence of a dropped column or identity.
    fn left_dangling(&self) -> Vec<String> {
        let mut after = self.binder.context.catalog.clone();
        after.relations.insert(self.old.id, Arc::new(self.new.clone()));
        let is_lost = |name: &String| {
            let mut columns = self.old.columns.iter().zip(&self.new.columns);
            columns.find(|(old, _)| old.name == *name).is_some_and(|(old, new)| {
                new.hidden || old.identity.is_some() && new.identity.is_none()
            })
        };
        let is_dropped = |of: &&Arc<Relation>| {
            let owner = of.sequence().and_then(|sequence| sequence.owner.as_ref());
            owner.is_some_and(|(table, column)| *table == self.old.id && is_lost(column))
        };
        let dropped = Vec::from_iter(after.relations.values().filter(is_dropped).cloned());
        if dropped.is_empty() { Vec::new() } else { references::left_dangling(&after, &dropped) }
    }

    fn finish(mut self) -> Result<BoundStatement> {
        let warnings = self.left_dangling();
        let mut own = Vec::new();
        // DISTRIBUTED BY goes with the primary key that it referred to.
        if self.new.key != self.old.key
            && (self.new.rules.distribution == self.old.rules.distribution
                || !self.new.has_primary_key())
        {
            self.new.rules.distribution = None;
        }
        if self.new != **self.old || self.is_rewritten {
            // Test frameworks switch foreign keys off and on all the time, which must not grow the
            // definition.
            let rules = eddyline_protocol::constraint::TableConstraints {
                skips_foreign_keys: self.old.rules.skips_foreign_keys,
                ..self.new.rules.clone()
            };
            if self.is_rewritten || **self.old != (Relation { rules, ..self.new.clone() }) {
                finish_relation(self.binder, &mut self.new)?;
            }
            own.extend(self.sequences.iter().map(|sequence| {
                DdlStep::Create(Box::new(CreateRelation::new(sequence.clone(), None)))
            }));
            own.extend(self.redefined_indexes()?);
            own.extend(if self.is_rewritten { self.rewritten()? } else { self.in_place()? });
        }
        self.steps.extend((self.fills || self.is_rewritten).then_some(DdlStep::Lock(self.old.id)));
        let phase = |step: &DdlStep| match step {
            DdlStep::Lock(table) => (0, *table),
            DdlStep::Change(_) | DdlStep::Drop { .. } => (1, NEW_RELATION),
            _ => (2, NEW_RELATION),
        };
        self.steps.sort_by_key(phase);
        self.steps
            .dedup_by(|a, b| matches!((a, b), (DdlStep::Lock(a), DdlStep::Lock(b)) if a == b));
        let at = self.steps.partition_point(|step| phase(step).0 < 2);
        self.steps.splice(at..at, own);
        Ok(DdlStatement { notices: self.notices, warnings, ..DdlStatement::new(TAG, self.steps) }
            .into())
    }
}
