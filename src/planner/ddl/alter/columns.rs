//! ALTER TABLE of columns.

use super::{AlterTableBinder, NOW, is_new_column};
use crate::ddl::{cdc, constraints, create, functions, sequences};
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::logical_expr::Volatility;
use eddyline_protocol::ColumnType;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::cdc::INCLUDE_TIMESTAMP;
use eddyline_protocol::{ColumnDef, ConnectorSpec, Relation, initial_default};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::column_values::evaluate_once;
use eddyline_sql::bind::dml::{self, numbering};
use eddyline_sql::parse::{ColumnTree, SequenceColumn, fold, walk_mut};
use eddyline_sql::statement::{BindContext, DdlStep, ValidationRule};
use eddyline_types::identifier::quote_ident;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Ident, VisitorMut};
use std::ops::ControlFlow;
use std::sync::Arc;

impl AlterTableBinder<'_, '_> {
    fn check_unread_by_name(&self, position: usize, what: &str) -> Result<()> {
        let Some(spec) = self.new.spec() else { return Ok(()) };
        if self.new.cdc_source().is_some()
            && spec.options.get(INCLUDE_TIMESTAMP) != Some(&self.new.columns[position].name)
        {
            return Ok(());
        }
        Err(Error::unsupported(format!(
            "{what} a column of a table with a connector is not supported"
        ))
        .with_hint("The connector reads it by this name. Create another table, or a view."))
    }

    /// Whether a table's connector can simply leave a field out.
    fn can_stop_reading(&self, position: usize) -> bool {
        let name = &self.new.columns[position].name;
        let is_named = |(option, value): (&String, &String)| {
            option.starts_with("include.") && value == name
                || option.starts_with(&format!("fields.{name}."))
        };
        self.new.spec().is_some_and(|spec| {
            !matches!(spec.encode.as_str(), "bytes" | "text")
                && !spec.has_snapshots()
                && !spec.options.iter().any(is_named)
        }) && self.new.cdc_source().is_none()
            && !self.new.key.contains(&position)
            && !crate::ddl::deploy::reads_by_position(&self.new)
            && !self.binder.context.catalog.is_upgrading()
    }

    /// Whether the column was added.
    pub(super) fn add(&mut self, tree: &ColumnTree, if_not_exists: bool) -> Result<bool> {
        if !is_new_column(&self.new, &tree.name.name, if_not_exists)? {
            return Ok(false);
        }
        let mut column = create::column(self.binder, tree)?;
        (column.nullable, column.required) = (true, !column.nullable || tree.numbered.is_some());
        column.history = vec![(NOW, None)];
        let has_default =
            column.effective_default().is_some_and(|d| !d.eq_ignore_ascii_case("null"));
        let is_computed = has_default || column.generated.is_some() || tree.numbered.is_some();
        if self.new.cdc_source().is_some() && is_computed {
            return Err(Error::unsupported(
                "a new column of a captured table gets its values from the source, and has no \
                 default",
            ));
        }
        column.initial_default =
            self.constant_default(&column, tree).map(initial_default::encode).transpose()?;
        // Writing the rows checks their NULLs against a domain.
        let fills = (is_computed
            || column.ty.own_domain().is_some() && column.ty.has_domain_constraints())
            && column.initial_default.is_none();
        if self.new.append_only && fills {
            return Err(Error::unsupported(
                "a column with a value for each row cannot be added to an append-only table: its \
                 rows do not change",
            )
            .with_hint(
                "Add the column without a default, then use ALTER COLUMN ... SET DEFAULT. \
                 Existing rows keep NULL.",
            ));
        }
        let position = self.new.columns.len();
        self.fills |= fills;
        if fills {
            column.missing_value = Some(column.effective_default().unwrap_or_default().to_owned());
        }
        if column.required && !is_computed {
            self.validate(ValidationRule::NotNull(position));
        }
        if !self.binder.context.catalog.is_upgrading() {
            cdc::keep_identities(&mut self.new);
        }
        self.new.columns.push(column);
        tree.numbered.iter().try_for_each(|numbered| self.number(position, numbered)).map(|()| true)
    }

    /// A new column's default, if all rows get the same value. Otherwise the rows are written,
    /// which also reports any error.
    fn constant_default(&self, column: &ColumnDef, tree: &ColumnTree) -> Option<ArrayRef> {
        let mut text = column.default.clone()?.text;
        if column.ty.domain.is_some() {
            return None;
        }
        if let Some(declared) = &column.ty.declared {
            // A cast would cut the texts in a row's fields.
            text = declared
                .fields
                .is_empty()
                .then_some(format!("CAST(({text}) AS {})", tree.data_type))?;
        }
        let expr = self
            .binder
            .standalone(&dml::parse_expr(&text).ok()?, &DFSchema::empty(), Some(column))
            .ok()?;
        let value = evaluate_once(&expr, Volatility::Stable)
            .filter(|value| value.logical_null_count() == 0)?;
        match column.ty.length {
            Some(length) => Some(Arc::new(StringArray::from_iter_values([length
                .fit(value.as_string_opt::<i32>()?.value(0))
                .ok()?]))),
            None => eddyline_expr::assignment::assign(&value, &column.ty.data_type).ok(),
        }
    }

    /// Gives a column a sequence of its own.
    fn number(&mut self, position: usize, numbered: &SequenceColumn) -> Result<()> {
        let sequence =
            sequences::of_column(self.binder, &mut self.new, position, numbered, &self.sequences)?;
        self.sequences.push(sequence);
        Ok(())
    }

    pub(super) fn add_identity(
        &mut self,
        position: usize,
        numbered: &SequenceColumn,
    ) -> Result<()> {
        let column = &self.new.columns[position];
        let problem = match column {
            ColumnDef { identity: Some(_), .. } => "is already an identity column",
            ColumnDef { default: Some(_), .. } => "already has a default value",
            _ if !column.is_required() => "must be declared NOT NULL before identity can be added",
            _ => return self.number(position, numbered),
        };
        Err(Error::user(
            SqlState::NOT_IN_PREREQUISITE_STATE,
            format!("column \"{}\" of relation \"{}\" {problem}", column.name, self.new.name),
        ))
    }

    pub(super) fn set_identity(
        &mut self,
        position: usize,
        identity: Option<IdentityGeneration>,
        if_exists: bool,
    ) -> Result<()> {
        let column = &mut self.new.columns[position];
        if column.identity.is_none() {
            let message = format!(
                "column \"{}\" of relation \"{}\" is not an identity column",
                column.name, self.new.name
            );
            return if if_exists {
                Ok(())
            } else {
                Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message))
            };
        }
        if identity.is_none() {
            let relations = numbering::of_default(self.binder, column)?
                .iter()
                .map(|sequence| sequence.id)
                .collect();
            self.steps.push(DdlStep::Drop { relations, cascade: false });
            column.default = None;
        }
        column.identity = identity;
        Ok(())
    }

    pub(super) fn drop(&mut self, position: usize, cascade: bool) -> Result<()> {
        let column = self.new.columns[position].clone();
        if self.new.watermarked_columns().contains(&position) {
            return Err(Error::user(
                SqlState::DEPENDENT_OBJECTS,
                format!(
                    "column \"{}\" has the table's watermark and cannot be dropped",
                    column.name
                ),
            ));
        }
        if !self.can_stop_reading(position) {
            self.check_unread_by_name(position, "dropping")?;
        }
        if self.new.columns.iter().filter(|c| !c.hidden).count() == 1 {
            return Err(Error::unsupported("the only column of a table cannot be dropped")
                .with_hint("Drop the table."));
        }
        let of = format!("column {} of table {}", column.name, self.new.name);
        let mentions = |c: &&ColumnDef| {
            c.generated
                .as_ref()
                .is_some_and(|text| replaced(text, &column.name, None).is_ok_and(|r| r.is_some()))
        };
        let mut details: Vec<String> = Vec::new();
        details.extend(
            self.new
                .columns
                .iter()
                .find(mentions)
                .map(|c| format!("column {} of table {}", c.name, self.new.name)),
        );
        let readers = self.readers_of(position, self.without(position));
        if !details.is_empty() || !cascade && !readers.is_empty() {
            details.extend(readers.iter().map(|r| format!("{} {}", r.kind().name(), r.name)));
            let lines: Vec<String> =
                details.iter().map(|what| format!("{what} depends on {of}")).collect();
            return Err(Error::user(
                SqlState::DEPENDENT_OBJECTS,
                format!("cannot drop {of} because other objects depend on it"),
            )
            .with_detail(lines.join("\n"))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        self.new.rules.checks.retain(|check| !check.condition.columns.contains(&position));
        self.new.rules.foreign_keys.retain(|key| !key.columns.contains(&position));
        self.drop_referencing(&of, cascade, |columns| columns.contains(&position))?;
        if self.new.key.contains(&position) {
            self.drop_primary_key()?;
        }
        let indexes = self
            .binder
            .context
            .catalog
            .all_indexes(self.old.id)
            .filter(|(_, of)| of.uses(position));
        self.drop_relations(
            &readers.into_iter().chain(indexes.map(|(index, _)| index.clone())).collect::<Vec<_>>(),
        )?;
        self.new.columns[position].drop_as(position + 1);
        Ok(())
    }

    /// The table without a column.
    fn without(&self, position: usize) -> Relation {
        let mut table = self.new.clone();
        table.columns[position].drop_as(position + 1);
        table
    }

    /// The relations whose query or running job needs a column that `table` no longer has.
    fn readers_of(&self, position: usize, table: Relation) -> Vec<Arc<Relation>> {
        let known = self.binder.context.catalog;
        let mut catalog = known.clone();
        catalog.relations.insert(self.new.id, Arc::new(table));
        let context = BindContext { catalog: &catalog, ..self.binder.context };
        let needs = |reader: &&Arc<Relation>| {
            let planner = Binder::new(self.binder.parsed, &context, &[], false);
            reader.function().is_some_and(|f| !functions::still_binds(&planner, f))
                || known.runs_over(reader.id, self.new.id, position)
                || reader
                    .spec()
                    .and_then(ConnectorSpec::target_table)
                    .is_some_and(|(id, to)| id == self.new.id && to.contains(&position))
                || (reader.query().is_some()
                    && Binder::new(self.binder.parsed, &context, &[], true)
                        .infer(|b| b.view(reader))
                        .is_err())
        };
        known
            .dependents(self.new.id)
            .filter(|r| r.index().is_none())
            .filter(needs)
            .cloned()
            .collect()
    }

    pub(super) fn rename(&mut self, position: usize, new: &str) -> Result<()> {
        self.check_unread_by_name(position, "renaming")?;
        self.new.cdc_source().map_or(Ok(()), |source| cdc::check_rename(self.binder, source))?;
        if self.has(new) {
            let message =
                format!("column \"{new}\" of relation \"{}\" already exists", self.new.name);
            return Err(Error::user(SqlState::DUPLICATE_COLUMN, message));
        }
        create::check_column_name(new)?;
        let old = self.new.columns[position].name.clone();
        let checks = self.new.rules.checks.iter_mut().map(|check| &mut check.condition.sql);
        self.new
            .columns
            .iter_mut()
            .flat_map(|column| &mut column.generated)
            .chain(checks)
            .try_for_each(|expr| rename_in(&mut expr.text, &old, new))?;
        self.renamed.push((old.clone(), new.to_owned()));
        let column = &mut self.new.columns[position];
        column.name = new.to_owned();
        column.history.push((NOW, Some(old.clone())));
        // Views keep resolving the old name, but function bodies are bound again at every call.
        let readers = self.readers_of(position, self.new.clone());
        let broken = readers.iter().find(|r| r.function().is_some());
        broken.map_or(Ok(()), |f| {
            let message = format!(
                "cannot rename column {old} of table {}: function {} names it",
                self.new.name, f.name
            );
            Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint("Drop the function, and create it with the new name."))
        })
    }

    /// Rejects generated and identity columns, whose default cannot be changed.
    fn check_plain(&self, column: &ColumnDef) -> Result<()> {
        let what = match (&column.generated, column.identity) {
            (Some(_), _) => "a generated column",
            (None, Some(_)) => "an identity column",
            (None, None) => return Ok(()),
        };
        let message =
            format!("column \"{}\" of relation \"{}\" is {what}", column.name, self.new.name);
        Err(Error::user(SqlState::SYNTAX_ERROR, message))
    }

    pub(super) fn set_default(
        &mut self,
        position: usize,
        default: Option<&ast::Expr>,
    ) -> Result<()> {
        self.check_plain(&self.new.columns[position])?;
        let text = default
            .map(|default| dml::default_text(self.binder, default, &self.new.columns[position]))
            .transpose()?;
        self.new.columns[position].default =
            text.map(|text| self.binder.stored_expr(&text, &self.new.schema_name));
        Ok(())
    }

    pub(super) fn require(&mut self, position: usize) {
        let column = &mut self.new.columns[position];
        if column.nullable {
            column.required = true;
            self.validate(ValidationRule::NotNull(position));
        }
    }

    pub(super) fn allow_null(&mut self, position: usize) -> Result<()> {
        let column = &self.new.columns[position];
        if self.new.key.contains(&position) {
            return Err(Error::user(
                SqlState::INVALID_TABLE_DEFINITION,
                format!("column \"{}\" is in a primary key", column.name),
            ));
        }
        if column.identity.is_some() {
            self.check_plain(column)?;
        }
        if !column.nullable
            && self
                .binder
                .context
                .catalog
                .dependents(self.new.id)
                .any(|r| r.has_job() && r.index().is_none())
        {
            // Their plans rely on the column having no NULL.
            let message = format!(
                "what reads table \"{}\" relies on column \"{}\" having no NULL",
                self.new.name, column.name
            );
            self.rewrite("DROP NOT NULL").map_err(|_| {
                Error::user(SqlState::DEPENDENT_OBJECTS, message)
                    .with_hint("Drop the materialized views and sinks that read it first, and create them again.")
            })?;
        }
        let column = &mut self.new.columns[position];
        (column.nullable, column.required) = (true, false);
        Ok(())
    }

    pub(super) fn set_type(
        &mut self,
        position: usize,
        data_type: &ast::DataType,
        using: Option<&ast::Expr>,
    ) -> Result<()> {
        let old = self.new.columns[position].clone();
        let mut new = self.binder.declared_type("", data_type)?;
        // Earlier releases had one type for both, and so allowed this under a view.
        let is_json = [&old, &new]
            .iter()
            .all(|column| eddyline_types::sql_types::is_json(&column.ty.data_type))
            && using.is_none();
        let may_rebuild = self.new.cdc_source().is_some()
            || self
                .binder
                .context
                .settings
                .get("allow_state_loss")
                .is_some_and(|setting| setting == "on");
        // Where a rewrite may be refused, `numeric` and `json` stay in the storage of earlier
        // releases.
        let is_pinned = || {
            self.new.append_only
                || self.new.spec().is_some()
                || !self.readers_of(position, self.without(position)).is_empty()
        };
        let is_newer = new.ty.data_type != old.ty.data_type
            && eddyline_types::sql_types::legacy_storage(&new.ty.data_type) == old.ty.data_type;
        if is_newer
            && using.is_none()
            && new.ty.numeric_modifier().is_none()
            && !may_rebuild
            && is_pinned()
        {
            new.ty.scalar_type = Some(new.ty.sql_type().element().clone());
            new.ty.data_type = old.ty.data_type.clone();
        }
        let keeps_values = using.is_none() && holds_same_values(&old, &new);
        // Stored keys change their form only in a rewrite.
        let has_canonical_keys =
            if keeps_values { old.ty.has_canonical_keys } else { new.ty.has_canonical_keys };
        self.new.columns[position] =
            ColumnDef { ty: ColumnType { has_canonical_keys, ..new.ty }, ..old };
        if keeps_values {
            return Ok(());
        }
        if !may_rebuild && !is_json && self.new.spec().is_none() {
            self.check_has_no_readers(position)?;
        }
        self.check_new_type(position)?;
        using.map_or(Ok(()), |using| self.check_keeps_message_keys(position, using))?;
        self.conversions
            .insert(position, using.cloned().or_else(|| self.as_connector_reads(position)));
        self.rewrite("changing the type of a column")
    }

    /// Later messages must still find the rows of their keys.
    fn check_keeps_message_keys(&self, position: usize, mut using: &ast::Expr) -> Result<()> {
        while let ast::Expr::Cast { expr, .. } | ast::Expr::Nested(expr) = using {
            using = expr;
        }
        let name = &self.new.columns[position].name;
        let is_cast = matches!(using, ast::Expr::Identifier(own) if own.value == *name
            || own.quote_style.is_none() && own.value.to_lowercase() == *name);
        let formats = ["upsert", "debezium"];
        let has_keys = self.new.spec().is_some_and(|spec| formats.contains(&spec.format.as_str()));
        if is_cast || !has_keys || !self.new.key.contains(&position) {
            return Ok(());
        }
        Err(Error::unsupported(format!(
            "USING cannot change the values of key column \"{name}\", which messages refer to"
        ))
        .with_hint("Use a plain cast, and compute the new key in a view."))
    }

    /// A connector reads a time without a zone as UTC, whatever the zone of the session.
    fn as_connector_reads(&self, position: usize) -> Option<ast::Expr> {
        let (old, new) = (self.old.columns.get(position)?, &self.new.columns[position]);
        let gains_zone =
            matches!(old.ty.data_type, DataType::Date32 | DataType::Timestamp(_, None))
                && matches!(new.ty.data_type, DataType::Timestamp(_, Some(_)));
        self.new.spec().filter(|_| gains_zone && self.new.cdc_source().is_none())?;
        dml::parse_expr(&format!("{}::timestamp AT TIME ZONE 'UTC'", quote_ident(&old.name))).ok()
    }

    fn check_has_no_readers(&self, position: usize) -> Result<()> {
        let readers = self.readers_of(position, self.without(position));
        let Some(reader) = readers.first() else { return Ok(()) };
        let detail = format!(
            "{} {} depends on column \"{}\"",
            reader.kind().name(),
            reader.name,
            self.new.columns[position].name
        );
        Err(Error::unsupported("cannot alter type of a column used by a view or rule")
            .with_detail(detail)
            .with_hint("With allow_state_loss, the views that read it are rebuilt."))
    }

    /// Checks the default and the keys of a column whose type has changed.
    fn check_new_type(&mut self, position: usize) -> Result<()> {
        let column = &self.new.columns[position];
        let catalog = self.binder.context.catalog;
        dml::stored_default(self.binder, column).map_err(|error| {
            error.context(format_args!("default for column \"{}\"", column.name))
        })?;
        if self.new.key.contains(&position) && !create::is_key_type(&column.ty.data_type) {
            return Err(Error::unsupported(format!(
                "column \"{}\" has a type that cannot be in a key",
                column.name
            )));
        }
        for (child, key) in catalog.referencing(self.old.id).filter(|(child, key)| {
            child.id != self.old.id && key.parent_columns.contains(&position)
        }) {
            constraints::check_types(child, key, &self.new)?;
            self.steps.extend([
                DdlStep::Lock(child.id),
                DdlStep::Validate {
                    table: child.id,
                    rule: ValidationRule::Constraint(key.name.clone()),
                },
            ]);
        }
        Ok(())
    }
}

/// Gives a column another name in the text of an expression.
pub(crate) fn rename_in(text: &mut String, old: &str, new: &str) -> Result<()> {
    if let Some(renamed) = replaced(text, old, Some(new))? {
        *text = renamed;
    }
    Ok(())
}

/// Renames a column in an expression; `None` if the expression does not mention it.
fn replaced(text: &str, old: &str, new: Option<&str>) -> Result<Option<String>> {
    struct Names<'a> {
        old: &'a str,
        new: Option<&'a str>,
        found: bool,
    }
    impl VisitorMut for Names<'_> {
        type Break = ();
        fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
            if let ast::Expr::Identifier(ident) = expr
                && fold(&ident.value, ident.quote_style.is_some()) == self.old
            {
                self.found = true;
                if let Some(new) = self.new {
                    *ident = if eddyline_types::identifier::quote_ident(new) == new {
                        Ident::new(new)
                    } else {
                        Ident::with_quote('"', new)
                    };
                }
            }
            ControlFlow::Continue(())
        }
    }
    let mut expr = dml::parse_expr(text)?;
    let mut names = Names { old, new, found: false };
    let _ = walk_mut(&mut expr, &mut names);
    Ok(names.found.then(|| expr.to_string()))
}

/// Whether every stored value of `old` is the same value of `new`.
fn holds_same_values(old: &ColumnDef, new: &ColumnDef) -> bool {
    let keeps_fields =
        new.ty.interval_fields().is_none_or(|fields| old.ty.interval_fields() == Some(fields));
    let keeps_numbers = new
        .ty
        .numeric_modifier()
        .is_none_or(|modifier| old.ty.numeric_modifier() == Some(modifier));
    let keeps_domain = !new.ty.has_domain_constraints() || new.ty.domain == old.ty.domain;
    let keeps_declaration = new.ty.declared.is_none() || new.ty.declared == old.ty.declared;
    let fits = match (old.ty.length, new.ty.length) {
        (old, None) => old.is_none_or(|old| !old.blanks_ignored),
        (None, Some(_)) => false,
        (Some(old), Some(new)) => {
            old.chars <= new.chars && old.blanks_ignored == new.blanks_ignored
        }
    };
    new.ty.data_type == old.ty.data_type
        && fits
        && keeps_numbers
        && keeps_fields
        && keeps_domain
        && keeps_declaration
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_follow_the_names_of_their_columns() {
        assert_eq!(
            replaced("a + f(\"A\", b)", "a", Some("x y")).unwrap().as_deref(),
            Some("\"x y\" + f(\"A\", b)")
        );
        assert_eq!(replaced("lower(b) || 'a'", "a", Some("c")).unwrap(), None);
    }
}
