//! ALTER TABLE of constraints.

use super::AlterTableBinder;
use crate::ddl::{cdc, constraints, create, index, rename};
use eddyline_protocol::Relation;
use eddyline_protocol::constraint::{Deferral, ForeignKey, is_same_set};
use eddyline_sql::parse::{ConstraintKind, ConstraintTree};
use eddyline_sql::statement::{DdlStep, ValidationRule};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

impl AlterTableBinder<'_, '_> {
    pub(super) fn add_constraint(&mut self, tree: &ConstraintTree) -> Result<()> {
        if !matches!(tree.kind, ConstraintKind::PrimaryKey) {
            self.steps.push(DdlStep::Lock(self.old.id));
            return constraints::add(self.binder, &mut self.new, tree, &mut self.steps);
        }
        if self.new.has_primary_key() {
            let message =
                format!("multiple primary keys for table \"{}\" are not allowed", self.new.name);
            return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        tree.name.iter().try_for_each(|name| {
            constraints::check_name_free(self.binder.context.catalog, &self.new, name, &self.steps)
        })?;
        let key = constraints::positions(&self.new, &tree.columns, "primary key")?;
        key.iter().for_each(|column| {
            (self.new.columns[*column].nullable, self.new.columns[*column].required) =
                (false, false)
        });
        // The row ID keeps its position, because constraints and indexes refer to columns by
        // position.
        std::mem::replace(&mut self.new.key, key)
            .into_iter()
            .for_each(|row_id| self.new.columns[row_id].drop_as(row_id + 1));
        self.new.rules.key_name = tree.name.clone().filter(|name| *name != self.new.key_name());
        create::keep_first_rows(&mut self.new)?;
        self.rewrite("adding a primary key")
    }

    /// As in PostgreSQL, this affects the foreign keys that exist, and only a superuser may change
    /// those.
    pub(super) fn enable_foreign_keys(&mut self, are_enabled: bool) -> Result<()> {
        let catalog = self.binder.context.catalog;
        let has_keys = !self.new.rules.foreign_keys.is_empty()
            || catalog.referencing(self.old.id).next().is_some();
        if has_keys && !catalog.is_superuser(self.binder.context.user) {
            return Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                "permission denied: only a superuser can enable or disable foreign keys",
            ));
        }
        self.new.rules.skips_foreign_keys = has_keys && !are_enabled;
        Ok(())
    }

    pub(super) fn drop_primary_key(&mut self) -> Result<()> {
        match self.new.cdc_source() {
            Some(_) => cdc::add_row_key(&mut self.new),
            None => create::add_row_id(&mut self.new),
        }
        (self.new.rules.key_name, self.new.rules.on_duplicate) = (None, None);
        self.rewrite("dropping the primary key")
    }

    /// Drops the foreign keys that reference some columns of the table, or refuses without CASCADE.
    pub(super) fn drop_referencing(
        &mut self,
        what: &str,
        cascade: bool,
        is_lost: impl Fn(&[usize]) -> bool,
    ) -> Result<()> {
        let (id, own) = (self.old.id, &self.new.rules.foreign_keys);
        let is_meant = |key: &ForeignKey| key.parent == id && is_lost(&key.parent_columns);
        let lost = |child: &Relation, key: &ForeignKey| {
            (is_meant(key) && (child.id != id || !cascade && own.contains(key)))
                .then(|| what.to_owned())
        };
        let steps = constraints::without_foreign_keys(self.binder, cascade, lost)?;
        self.steps.extend(steps);
        self.new.rules.foreign_keys.retain(|key| !is_meant(key));
        Ok(())
    }

    /// The index of a UNIQUE constraint.
    fn unique(&self, name: &str) -> Option<Arc<Relation>> {
        let is_meant = |index: &&Relation| {
            index.name == name && index.index().is_some_and(|of| of.details.constraint.is_some())
        };
        let catalog = self.binder.context.catalog;
        catalog
            .relations
            .get(&index::indexes_after(catalog, &self.new, &self.steps).find(is_meant)?.id)
            .cloned()
    }

    fn check_exists(&self, name: &str) -> Result<()> {
        if constraints::is_named(self.binder.context.catalog, &self.new, name, &self.steps) {
            return Ok(());
        }
        Err(Error::user(
            SqlState::UNDEFINED_OBJECT,
            format!("constraint \"{name}\" of relation \"{}\" does not exist", self.new.name),
        ))
    }

    pub(super) fn drop_constraint(
        &mut self,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> Result<()> {
        match self.check_exists(name) {
            Err(error) if if_exists => self.notices.push(format!("{}, skipping", error.message())),
            found => found?,
        }
        self.new.rules.checks.retain(|check| check.name != name);
        self.new.rules.foreign_keys.retain(|key| key.name != name);
        let (what, catalog) =
            (format!("constraint {name} on table {}", self.new.name), self.binder.context.catalog);
        if let Some(index) = self.unique(name) {
            let table = self.new.clone();
            self.drop_referencing(&what, cascade, |columns| {
                !constraints::is_unique(catalog, &table, columns, |id| id == index.id)
            })?;
            self.drop_relations(&[index])?;
        } else if self.new.has_primary_key() && self.new.key_name() == name {
            let (key, id) = (self.new.key.clone(), self.old.id);
            let is_indexed = catalog.all_indexes(id).any(|(_, of)| of.makes_unique(&key));
            self.drop_referencing(&what, cascade, |columns| {
                is_same_set(columns, &key) && !is_indexed
            })?;
            self.drop_primary_key()?;
        }
        Ok(())
    }

    pub(super) fn rename_constraint(&mut self, name: &str, new: &str) -> Result<()> {
        self.check_exists(name)?;
        constraints::check_name_free(self.binder.context.catalog, &self.new, new, &self.steps)?;
        if let Some(index) = self.unique(name) {
            self.steps.extend(rename::renaming(
                &mut self.binder.context.catalog.clone(),
                index.id,
                new,
            )?);
        } else if self.new.has_primary_key() && self.new.key_name() == name {
            self.new.rules.key_name = Some(new.to_owned());
        }
        let rules = &mut self.new.rules;
        let names = rules
            .checks
            .iter_mut()
            .map(|check| &mut check.name)
            .chain(rules.foreign_keys.iter_mut().map(|key| &mut key.name));
        names.filter(|own| *own == name).for_each(|own| new.clone_into(own));
        Ok(())
    }

    pub(super) fn validate_constraint(&mut self, name: &str) -> Result<()> {
        self.check_exists(name)?;
        let rules = &mut self.new.rules;
        let checks = rules.checks.iter_mut().map(|check| (&check.name, &mut check.is_unvalidated));
        let found = checks
            .chain(rules.foreign_keys.iter_mut().map(|key| (&key.name, &mut key.is_unvalidated)))
            .find(|(own, _)| *own == name);
        let wrong = || {
            Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("constraint \"{name}\" is not a foreign key or check constraint"),
            )
        };
        if std::mem::take(found.ok_or_else(wrong)?.1) {
            self.validate(ValidationRule::Constraint(name.to_owned()));
        }
        Ok(())
    }

    pub(super) fn defer(&mut self, name: &str, deferral: Deferral) -> Result<()> {
        self.check_exists(name)?;
        let wrong = || {
            Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("constraint \"{name}\" is not a foreign key constraint"),
            )
        };
        self.new
            .rules
            .foreign_keys
            .iter_mut()
            .find(|key| key.name == name)
            .ok_or_else(wrong)?
            .deferral = deferral;
        Ok(())
    }
}
