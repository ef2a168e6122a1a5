//! ALTER TABLE and ALTER SOURCE: a relation with other columns.
//!
//! New columns come last in storage, dropped ones stay there without a name, so what is stored and what runs over the table keep their places. Views know the
//! columns by the names, and as many of them, as when they were created ([`ColumnDef::name_for`]). What has to be done to rows is done by statements that follow.

use super::alter_checks::{contains_nulls, row_checks};
use super::{create, functions, sequences};
use crate::bind::names::quoted;
use crate::bind::{Binder, dml};
use crate::parse::{AlterAction, AlterTree, ColumnTree, Named, fold, walk_mut};
use crate::statement::{AlterTable, BindContext, Bound};
use crate::stream::table::{check_generated, plan_table};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::plan::EdgeFrom;
use eddyline_protocol::rights::Object;
use eddyline_protocol::{ColumnDef, ConnectorSpec, Edge, Head, Relation, RelationKind};
use eddyline_types::{Error, ObjectId, Result, SqlState, sql_types};
use sqlparser::ast::{self, Ident, VisitorMut};
use std::ops::ControlFlow;
use std::sync::Arc;

const TAG: &str = "ALTER TABLE";

/// Stands for the number that the next relation gets.
const NOW: ObjectId = ObjectId(0);

pub(crate) fn bind_alter(binder: &Binder<'_>, tree: &AlterTree) -> Result<Bound> {
    let old = match binder.relation(&tree.name) {
        Err(e) if tree.if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => return Ok(Bound::Nothing { tag: TAG }),
        found => found?,
    };
    binder.own(&Object::Relation(old.id))?;
    if tree.kind == RelationKind::Source {
        return bind_source(binder, tree, &old);
    }
    if old.kind != RelationKind::Table {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("the columns of {} \"{}\" cannot be altered", old.kind.name(), old.name),
        )
        .with_hint(if old.kind == RelationKind::Source {
            "Use ALTER SOURCE ... ADD COLUMN."
        } else {
            "Drop it, and create it anew."
        }));
    }
    let (table, new) = (format!("{}.{}", quoted(&old.schema_name), quoted(&old.name)), Relation::clone(&old));
    let mut altering = Altering {
        binder,
        old: &old,
        new,
        table,
        nulls: Vec::new(),
        serial: Vec::new(),
        then: Vec::new(),
        undo: Vec::new(),
        dropped: Vec::new(),
    };
    tree.actions.iter().try_for_each(|action| altering.apply(action))?;
    altering.finish()
}

/// A source only gets new columns. Jobs that read it already keep the columns that they were planned with.
fn bind_source(binder: &Binder<'_>, tree: &AlterTree, old: &Relation) -> Result<Bound> {
    if old.kind != RelationKind::Source {
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" is not a source", old.name)));
    }
    if old.is_capture() {
        return Err(Error::unsupported("a source of change data capture has no columns").with_hint("Alter its table."));
    }
    let mut new = old.clone();
    for action in &tree.actions {
        let AlterAction::Add { column, if_not_exists } = action else {
            return Err(Error::unsupported("dropping, renaming or changing a column of a source is not supported")
                .with_hint("Create another source, or a view."));
        };
        let at = |e: Error| e.with_position(column.name.position);
        if is_new_column(&new, &column.name.name, *if_not_exists).map_err(at)? {
            create::check_not_numbered(column)?;
            new.columns.push(ColumnDef { history: vec![(NOW, None)], ..create::column(binder, column).map_err(at)? });
        }
    }
    if new.columns == old.columns {
        return Ok(Bound::Nothing { tag: "ALTER SOURCE" });
    }
    finish_relation(binder, &mut new)?;
    let change = CatalogChange::AlterTable { relation: Box::new(new), graph: None, from: old.columns.clone() };
    Ok(Bound::ChangeCatalog { change: Box::new(change), tag: "ALTER SOURCE", lenient: false })
}

/// Whether a column is to be added.
fn is_new_column(relation: &Relation, name: &str, if_not_exists: bool) -> Result<bool> {
    if relation.columns.iter().any(|c| c.name == name && !c.hidden) {
        let message = format!("column \"{name}\" of relation \"{}\" already exists", relation.name);
        return if if_not_exists { Ok(false) } else { Err(Error::user(SqlState::DUPLICATE_COLUMN, message)) };
    }
    if relation.columns.len() >= create::MAX_COLUMNS {
        let message = format!("tables can have at most {} columns, dropped ones included", create::MAX_COLUMNS);
        return Err(Error::user(SqlState::LIMIT_EXCEEDED, message));
    }
    Ok(true)
}

/// Checks the new columns, and brings the connector and the definition in line with them.
fn finish_relation(binder: &Binder<'_>, new: &mut Relation) -> Result<()> {
    let read = create::read_columns(new);
    if let Some(spec) = &mut new.spec {
        // A dropped column shifts those behind it.
        spec.key = spec.key.iter().filter_map(|at| read.iter().position(|column| column.name == spec.columns[*at].name)).collect();
        spec.columns = read;
    }
    new.captured_from().map_or(Ok(()), |_| super::capture::check_columns(new))?;
    super::user_types::check_enum_columns(binder, new)?;
    check_generated(binder, new)?;
    new.definition = format!("{};\n{}", new.definition, super::secrets::definition(new.kind, &binder.parsed.text));
    Ok(())
}

struct Altering<'a, 'b> {
    binder: &'a Binder<'b>,
    old: &'a Arc<Relation>,
    new: Relation,
    /// Its name in SQL.
    table: String,
    /// Columns that are NOT NULL already and whose rows are validated again.
    nulls: Vec<String>,
    /// Positions of new SERIAL columns.
    serial: Vec<usize>,
    /// Statements for after it.
    then: Vec<String>,
    /// What takes it back if one of them fails.
    undo: Vec<String>,
    /// Relations that go first.
    dropped: Vec<Arc<Relation>>,
}

impl Altering<'_, '_> {
    fn apply(&mut self, action: &AlterAction) -> Result<()> {
        match action {
            AlterAction::Add { column, if_not_exists } => {
                self.add(column, *if_not_exists).map_err(|e| e.with_position(column.name.position))
            }
            AlterAction::Drop { column, if_exists: true, .. } if !self.has(&column.name) => Ok(()),
            AlterAction::Drop { column, cascade, .. } => self.at(column, |s, position| s.drop(position, *cascade)),
            AlterAction::Rename { column, new } => self.at(column, |s, position| s.rename(position, &new.name)),
            AlterAction::Default { column, default } => self.at(column, |s, position| s.set_default(position, default.as_deref())),
            AlterAction::Required { column, required: true } => self.at(column, |s, position| {
                let column = &mut s.new.columns[position];
                if column.nullable {
                    column.required = true;
                    s.nulls.extend(s.old.columns.get(position).filter(|c| c.required).map(|c| c.name.clone()));
                }
                Ok(())
            }),
            AlterAction::Required { column, required: false } => self.at(column, Self::allow_null),
            AlterAction::Type { column, data_type } => self.at(column, |s, position| s.set_type(position, data_type)),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.new.columns.iter().any(|c| c.name == name && !c.hidden)
    }

    /// Does something with a column; what is wrong with it is said at its name.
    fn at(&mut self, column: &Named, act: impl FnOnce(&mut Self, usize) -> Result<()>) -> Result<()> {
        let done = dml::visible_column(&self.new, &column.name).and_then(|position| act(self, position));
        done.map_err(|e| e.with_position(column.position))
    }

    fn no_connector(&self, what: &str) -> Result<()> {
        if self.new.spec.is_none() {
            return Ok(());
        }
        Err(Error::unsupported(format!("{what} a column of a table with a connector is not supported"))
            .with_hint("The connector reads it by this name. Create another table, or a view."))
    }

    fn add(&mut self, tree: &ColumnTree, if_not_exists: bool) -> Result<()> {
        let name = &tree.name.name;
        if !is_new_column(&self.new, name, if_not_exists)? {
            return Ok(());
        }
        let mut column = create::column(self.binder, tree)?;
        let (table, quoted_name) = (self.table.clone(), quoted(name));
        (column.nullable, column.required) = (true, !column.nullable);
        column.history = vec![(NOW, None)];
        let is_computed = column.default.as_deref().is_some_and(|d| !d.eq_ignore_ascii_case("null")) || column.generated.is_some();
        if self.new.captured_from().is_some() && (is_computed || tree.numbered.is_some()) {
            return Err(Error::unsupported("a new column of a captured table gets its values from the source, and has no default"));
        }
        if self.new.append_only && (is_computed || tree.numbered.is_some()) {
            return Err(Error::unsupported("a column with a default cannot be added to an append-only table: its rows do not change")
                .with_hint("Add it without one, then say ALTER COLUMN ... SET DEFAULT: older rows have NULL."));
        }
        if let Some(numbered) = &tree.numbered {
            if numbered.identity.is_some() {
                return Err(Error::unsupported("an identity column cannot be added to a table").with_hint("Use SERIAL or BIGSERIAL."));
            }
            self.serial.push(self.new.columns.len());
            let is_taken = |name: &str| self.binder.context.catalog.find_any(&self.new.schema_name, name).is_some();
            let sequence = sequences::free_name(&self.new.name, name, "seq", is_taken);
            let full = format!("{}.{}", quoted(&self.new.schema_name), quoted(&sequence));
            let data_type = sql_types::short_name(&column.data_type);
            self.then.push(format!("CREATE SEQUENCE {full} AS {data_type} OWNED BY {table}.{quoted_name}"));
            let default = sequences::next_of(&self.new.schema_name, &sequence);
            self.then.push(format!("ALTER TABLE {table} ALTER COLUMN {quoted_name} SET DEFAULT {default}"));
        }
        if column.generated.is_some() {
            // Whatever is set, generated columns are computed.
            let settable = |c: &&ColumnDef| !c.hidden && c.generated.is_none() && c.identity.is_none();
            let any = self.old.columns.iter().find(settable).map(|c| quoted(&c.name));
            let any = any.ok_or_else(|| Error::unsupported("a generated column needs another one that can be set"))?;
            self.then.push(format!("UPDATE {table} SET {any} = {any}"));
        } else if is_computed || tree.numbered.is_some() {
            self.then.push(format!("UPDATE {table} SET {quoted_name} = DEFAULT WHERE {quoted_name} IS NULL"));
        }
        self.undo.push(format!("DROP COLUMN {quoted_name}"));
        self.new.columns.push(column);
        Ok(())
    }

    fn drop(&mut self, position: usize, cascade: bool) -> Result<()> {
        let column = self.new.columns[position].clone();
        if self.new.key.contains(&position) {
            return Err(Error::unsupported(format!("column \"{}\" is in the primary key and cannot be dropped", column.name))
                .with_hint("Create a table without it, and INSERT INTO ... SELECT."));
        }
        if self.new.watermarked_columns().contains(&position) {
            return Err(Error::user(
                SqlState::DEPENDENT_OBJECTS,
                format!("column \"{}\" has the table's watermark and cannot be dropped", column.name),
            ));
        }
        if self.new.captured_from().is_none() {
            self.no_connector("dropping")?;
        }
        if self.new.columns.iter().filter(|c| !c.hidden).count() == 1 {
            return Err(Error::unsupported("the only column of a table cannot be dropped").with_hint("Drop the table."));
        }
        let mentions =
            |c: &&ColumnDef| c.generated.as_ref().is_some_and(|text| replaced(text, &column.name, None).is_ok_and(|r| r.is_some()));
        let mut details: Vec<String> = Vec::new();
        details.extend(self.new.columns.iter().find(mentions).map(|c| format!("column {} of table {}", c.name, self.new.name)));
        self.new.columns[position].drop_as(position + 1);
        let readers = self.readers_of(position);
        if details.is_empty() && cascade {
            self.dropped.extend(readers);
            return Ok(());
        }
        details.extend(readers.iter().map(|r| format!("{} {}", r.kind.name(), r.name)));
        if details.is_empty() {
            return Ok(());
        }
        let of = format!("column {} of table {}", column.name, self.new.name);
        let lines: Vec<String> = details.iter().map(|what| format!("{what} depends on {of}")).collect();
        Err(Error::user(SqlState::DEPENDENT_OBJECTS, format!("cannot drop {of} because other objects depend on it"))
            .with_detail(lines.join("\n"))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."))
    }

    /// Who cannot do without a column that is not there any more: by their queries, and by what runs.
    fn readers_of(&self, position: usize) -> Vec<Arc<Relation>> {
        let known = self.binder.context.catalog;
        let mut catalog = known.clone();
        catalog.relations.insert(self.new.id, Arc::new(self.new.clone()));
        let context = BindContext { catalog: &catalog, ..self.binder.context };
        let output = known.jobs.get(&self.new.id.into()).and_then(|job| job.graph.output).map(EdgeFrom::Fragment);
        let runs_over = |reader: &Relation| {
            let Some(job) = known.jobs.get(&reader.id.into()) else { return false };
            let scans = |head: &Head| matches!(head, Head::Backfill { upstream, columns, .. } if *upstream == self.new.id && columns.contains(&position));
            // To a backfill all columns go; it says itself which it takes.
            let takes_all = |e: &Edge| job.graph.fragments.iter().any(|f| f.id == e.to && matches!(f.head, Head::Backfill { .. }));
            job.graph.edges.iter().any(|e| Some(e.from) == output && e.columns.contains(&position) && !takes_all(e))
                || job.graph.fragments.iter().any(|f| scans(&f.head))
        };
        let needs = |reader: &&Arc<Relation>| {
            let planner = Binder::new(self.binder.parsed, &context, &[], false);
            reader.function.as_ref().is_some_and(|f| !functions::works(&planner, f))
                || runs_over(reader)
                || reader
                    .spec
                    .as_ref()
                    .and_then(ConnectorSpec::target_table)
                    .is_some_and(|(id, to)| id == self.new.id && to.contains(&position))
                || (reader.query.is_some() && Binder::new(self.binder.parsed, &context, &[], true).infer(|b| b.view(reader)).is_err())
        };
        known.dependents(self.new.id).filter(|r| r.index.is_none()).filter(needs).cloned().collect()
    }

    fn rename(&mut self, position: usize, new: &str) -> Result<()> {
        self.no_connector("renaming")?;
        if self.has(new) {
            let message = format!("column \"{new}\" of relation \"{}\" already exists", self.new.name);
            return Err(Error::user(SqlState::DUPLICATE_COLUMN, message));
        }
        create::check_column_name(new)?;
        let old = self.new.columns[position].name.clone();
        for column in &mut self.new.columns {
            if let Some(text) = &column.generated
                && let Some(text) = replaced(text, &old, Some(new))?
            {
                column.generated = Some(text);
            }
        }
        let column = &mut self.new.columns[position];
        column.name = new.to_owned();
        column.history.push((NOW, Some(old.clone())));
        // Views know the old name, functions are planned again with every call.
        let readers = self.readers_of(position);
        let broken = readers.iter().find(|r| r.function.is_some());
        broken.map_or(Ok(()), |f| {
            let message = format!("cannot rename column {old} of table {}: function {} names it", self.new.name, f.name);
            Err(Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint("Drop the function, and create it with the new name."))
        })
    }

    /// What has a value of its own kind has no default.
    fn check_plain(&self, column: &ColumnDef) -> Result<()> {
        let what = match (&column.generated, column.identity) {
            (Some(_), _) => "a generated column",
            (None, Some(_)) => "an identity column",
            (None, None) => return Ok(()),
        };
        let message = format!("column \"{}\" of relation \"{}\" is {what}", column.name, self.new.name);
        Err(Error::user(SqlState::SYNTAX_ERROR, message))
    }

    fn set_default(&mut self, position: usize, default: Option<&ast::Expr>) -> Result<()> {
        self.check_plain(&self.new.columns[position])?;
        if let Some(default) = default {
            dml::default_expr(self.binder, default, &self.new.columns[position])?;
        }
        self.new.columns[position].default = default.map(ToString::to_string);
        Ok(())
    }

    fn allow_null(&mut self, position: usize) -> Result<()> {
        let column = &self.new.columns[position];
        if self.new.key.contains(&position) {
            return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, format!("column \"{}\" is in a primary key", column.name)));
        }
        if column.identity.is_some() {
            self.check_plain(column)?;
        }
        if !column.nullable && self.binder.context.catalog.dependents(self.new.id).any(|r| r.has_job()) {
            let message = format!("what reads table \"{}\" relies on column \"{}\" having no NULL", self.new.name, column.name);
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint("Drop the materialized views and sinks that read it first, and create them again."));
        }
        let column = &mut self.new.columns[position];
        (column.nullable, column.required) = (true, false);
        Ok(())
    }

    fn set_type(&mut self, position: usize, data_type: &ast::DataType) -> Result<()> {
        let column = &self.new.columns[position];
        let ColumnDef { length, declared, data_type: stored, .. } = self.binder.declared_type("", data_type)?;
        // A precision applies to later writes.
        let is_loosened = declared.as_ref().is_none_or(|new| new.precision.is_some() || declared == column.declared);
        let fits = match (column.length, length) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(old), Some(new)) => old.chars <= new.chars && old.blanks_ignored == new.blanks_ignored,
        };
        if stored != column.data_type || !is_loosened || !fits {
            let message = format!("changing the type of column \"{}\" to {data_type} is not supported", column.name);
            let hint = "Longer texts are. Else add a column of that type, UPDATE it from the old one, drop that, and rename the new one.";
            return Err(Error::unsupported(message).with_hint(hint));
        }
        self.new.columns[position].length = length;
        self.new.columns[position].declared = declared;
        Ok(())
    }

    /// New columns are filled one by one, so with several none can be NOT NULL before the last is filled.
    fn require_after_filling(&mut self) {
        let first = self.old.columns.len();
        let is_only_one = self.new.columns.len() == first + 1;
        for (position, column) in self.new.columns.iter_mut().enumerate().skip(first) {
            if column.required || self.serial.contains(&position) {
                column.required &= is_only_one;
                self.then.push(format!("ALTER TABLE {} ALTER COLUMN {} SET NOT NULL", self.table, quoted(&column.name)));
            }
        }
    }

    fn finish(mut self) -> Result<Bound> {
        let mut checks = row_checks(self.binder, &self.table, self.old, &self.new, &self.serial);
        self.require_after_filling();
        // Indexes have the columns of their tables: they are made anew. One that relies on what goes has to go first.
        let shape = |r: &Relation| r.columns.iter().map(|c| (c.name.clone(), c.data_type.clone(), c.nullable)).collect::<Vec<_>>();
        let indexes: Vec<&Arc<Relation>> =
            self.binder.context.catalog.indexes(self.old.id).filter(|_| shape(&self.new) != shape(self.old)).collect();
        let without = |r: &&Arc<Relation>| format!("DROP INDEX {}.{}", quoted(&r.schema_name), quoted(&r.name));
        let again = |r: &&Arc<Relation>| {
            let of = r.index.as_ref().filter(|of| of.columns.iter().all(|c| !self.new.columns[*c].hidden))?;
            Some(super::index::definition(r, of, &self.new))
        };
        let kept =
            self.old.columns.iter().zip(&self.new.columns).all(|(old, new)| old.hidden == new.hidden && old.nullable == new.nullable);
        let drop = |r: &Arc<Relation>| {
            format!("DROP {} IF EXISTS {}.{} CASCADE", r.kind.name().to_uppercase(), quoted(&r.schema_name), quoted(&r.name))
        };
        let text = [self.binder.parsed.text.clone()];
        let instead: Vec<String> = if !indexes.is_empty() && !kept {
            indexes.iter().map(without).chain(text).chain(indexes.iter().filter_map(again)).collect()
        } else if !self.dropped.is_empty() {
            self.dropped.iter().map(drop).chain(text).collect()
        } else {
            Vec::new()
        };
        for dropped in &self.dropped {
            self.binder.own(&Object::Relation(dropped.id))?;
        }
        let renewed: Vec<String> = indexes.iter().flat_map(|r| [Some(without(r)), again(r)]).flatten().collect();
        self.then.extend(renewed);
        if self.new.columns == self.old.columns && self.nulls.is_empty() {
            return Ok(Bound::Nothing { tag: TAG });
        }
        finish_relation(self.binder, &mut self.new)?;
        // What runs knows types and what may be NULL, not names.
        let stored = |r: &Relation| r.columns.iter().map(|c| (c.data_type.clone(), c.nullable)).collect::<Vec<_>>();
        let is_same = stored(&self.new) == stored(self.old) && self.new.spec == self.old.spec;
        let graph = if is_same { None } else { Some(Box::new(plan_table(self.binder, &self.new)?)) };
        for name in &self.nulls {
            let query = format!("SELECT 1 FROM {} WHERE {} IS NULL LIMIT 1", self.table, quoted(name));
            checks.push((query, Some(contains_nulls(&self.new.name, name))));
        }
        let change = CatalogChange::AlterTable { relation: Box::new(self.new), graph, from: self.old.columns.clone() };
        let undo = if self.undo.is_empty() { None } else { Some(format!("ALTER TABLE {} {}", self.table, self.undo.join(", "))) };
        Ok(Bound::AlterTable(Box::new(AlterTable { change, checks, instead, then: self.then, undo })))
    }
}

/// An expression over columns with another name for one of them; `None`: it does not name that one.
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
                    *ident = Ident::with_quote('"', new);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_follow_the_names_of_their_columns() {
        assert_eq!(replaced("a + f(\"A\", b)", "a", Some("x y")).unwrap().as_deref(), Some("\"x y\" + f(\"A\", b)"));
        assert_eq!(replaced("lower(b) || 'a'", "a", Some("c")).unwrap(), None);
    }
}
