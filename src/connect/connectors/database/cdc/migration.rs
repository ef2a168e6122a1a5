//! Plans the ALTER TABLE statements that make a table match its upstream definition.
//!
//! A plan follows from the catalog and the [`TrackedSchema`] alone, so a reader that restarts
//! halfway plans the rest.

use super::contract::SourceColumn;
use super::schema::{ColumnBinding, TrackedSchema};
use arrow::datatypes::DataType;
use eddyline_formats::quoted;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::SqlType;
use eddyline_types::numeric::{NUMERIC, NumberType};
use eddyline_types::sql_types::{self, holds};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One ALTER TABLE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableMigration {
    pub statement: String,
    /// A variant of a rewrite that keeps the rows of the copy.
    pub conversion: Option<RowConversion>,
    /// In place of a statement: columns by position, with the types that clients are to see.
    pub shown_types: Vec<(usize, Option<SqlType>)>,
    pub(super) kind: MigrationKind,
    pub(super) changes: Vec<ColumnChange>,
    /// The statement without its table.
    pub(super) actions: String,
}

/// A rewrite that converts the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowConversion {
    pub statement: String,
    /// A query that fails or has rows unless the new key identifies the rows of the copy.
    pub obstacle: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MigrationKind {
    /// Of the upstream columns with these numbers.
    Add(Vec<u32>),
    /// Of our column at this position.
    DropOrRename(usize),
    /// Types or the key change. The log cannot be applied without it.
    Rewrite,
    /// Only what the catalog shows changes.
    Modifiers,
}

/// What a statement does to one of our columns, by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ColumnChange {
    /// Its position is not known yet.
    Add(ColumnBinding),
    Drop(usize),
    Rename(usize, String),
    Retype(usize, String),
}

/// A relation's name within its database, as SQL.
pub(super) fn sql_name(relation: &Relation) -> String {
    format!("{}.{}", quoted(split_schema(&relation.schema_name).1), quoted(&relation.name))
}

fn migration(
    table: &Relation,
    kind: MigrationKind,
    changes: Vec<ColumnChange>,
    actions: String,
) -> TableMigration {
    TableMigration {
        statement: format!("ALTER TABLE {} {actions}", sql_name(table)),
        shown_types: Vec::new(),
        conversion: None,
        kind,
        changes,
        actions,
    }
}

fn addition(column: &SourceColumn) -> ColumnChange {
    ColumnChange::Add(ColumnBinding {
        position: 0,
        number: column.number,
        name: column.name.clone(),
        sql_type: column.sql_type.clone(),
    })
}

fn add_column(column: &SourceColumn) -> String {
    format!("ADD COLUMN {} {}", quoted(&column.name), column.sql_type)
}

/// The precision and scale in a [`SourceColumn::sql_type`].
fn numeric_modifier(sql_type: &str) -> Option<(u16, i16)> {
    let (precision, scale) =
        sql_type.strip_prefix("numeric(")?.split_once(')')?.0.split_once(", ")?;
    precision.parse().ok().zip(scale.parse().ok())
}

/// The type that releases up to cabf067 chose in place of a [`SourceColumn::sql_type`]. Their
/// columns keep it.
fn earlier_type(sql_type: &str) -> String {
    let element = sql_type.trim_end_matches("[]");
    let earlier = match (
        element,
        numeric_modifier(element).map(|(precision, scale)| (precision as i16, scale)),
    ) {
        ("json", _) => "jsonb",
        (_, Some((precision @ ..=38, scale @ 0..))) if scale <= precision => element,
        (_, Some((precision, scale @ 0..=38))) if precision - scale <= 38 => "numeric",
        ("timetz", _) | (_, Some(_)) => "text",
        _ if element.ends_with("range") => "text",
        _ => element,
    };
    sql_type.replacen(element, earlier, 1)
}

/// The length of `char(n)`, `varchar(n)` or `vector(n)`.
fn length(column: &ColumnDef) -> Option<u32> {
    column
        .ty
        .length
        .map(|length| length.chars)
        .or_else(|| column.ty.declared.as_ref()?.dimensions.map(u32::from))
}

/// Whether a column has a [`SourceColumn::sql_type`].
pub(super) fn has_type(column: &ColumnDef, sql_type: &str) -> bool {
    if let Some(own) = column.ty.numeric_modifier() {
        return numeric_modifier(sql_type) == Some(own)
            && sql_type.ends_with("[]") == column.ty.data_type.is_nested();
    }
    let wanted = ["char(", "vector("]
        .iter()
        .find_map(|name| sql_type.strip_prefix(name)?.split(')').next()?.parse().ok());
    sql_types::parse_name(sql_type).is_some_and(|parsed| {
        sql_types::sql_name(&parsed) == sql_types::sql_name(&column.ty.data_type)
    }) && (length(column) == wanted || sql_type.ends_with("[]") && length(column).is_none())
}

/// Whether a column holds all values of a [`SourceColumn::sql_type`].
fn holds_type(column: &ColumnDef, sql_type: &str) -> bool {
    has_type(column, sql_type)
        || length(column).is_none()
            && column.ty.numeric_modifier().is_none()
            && sql_types::parse_name(sql_type).is_some_and(|of| {
                holds(&column.ty.data_type, &of)
                    || holds(&column.ty.data_type, &sql_types::legacy_storage(&of))
            })
}

/// Whether a column rounds the values of an upstream type instead of rejecting them.
pub(super) fn rounds(column: &ColumnDef, sql_type: &str) -> bool {
    use DataType as T;
    match (&column.ty.data_type, sql_types::parse_name(sql_type)) {
        (T::Decimal128(_, ours), Some(T::Decimal128(_, theirs) | T::Decimal256(_, theirs))) => {
            *ours < theirs
        }
        (T::Decimal128(..), Some(NUMERIC)) => true,
        (&NUMERIC, Some(theirs)) if theirs.is_sql_numeric() => column
            .ty
            .numeric_modifier()
            .is_some_and(|ours| numeric_modifier(sql_type).is_none_or(|theirs| ours.1 < theirs.1)),
        (T::Date32, Some(T::Timestamp(..)))
        | (T::Decimal128(..) | T::Float32, Some(T::Float64)) => true,
        _ => false,
    }
}

impl TrackedSchema {
    /// Enters the planned changes that the table has by now into the bindings. Returns whether a
    /// new column lacks values.
    pub fn take_committed(&mut self, table: &Relation) -> bool {
        let mut lacks_values = false;
        for change in std::mem::take(&mut self.planned) {
            let position = match &change {
                ColumnChange::Add(new) => table.position_of(&new.name).unwrap_or(usize::MAX),
                ColumnChange::Drop(at)
                | ColumnChange::Rename(at, _)
                | ColumnChange::Retype(at, _) => *at,
            };
            match (
                change,
                table.columns.get(position),
                self.bindings.iter_mut().find(|binding| binding.position == position),
            ) {
                (ColumnChange::Add(new), Some(ours), None) if has_type(ours, &new.sql_type) => {
                    lacks_values |= !self.blank.contains(&new.number);
                    self.shown.insert(new.number);
                    self.bindings.push(ColumnBinding { position, ..new });
                }
                // A new upstream column of its name may have been bound to it meanwhile.
                (ColumnChange::Drop(_), Some(ours), Some(binding)) if ours.hidden => {
                    self.added.extend([binding.number])
                }
                (ColumnChange::Rename(_, name), Some(ours), Some(binding)) if ours.name == name => {
                    binding.name = name
                }
                (ColumnChange::Retype(_, to), Some(ours), Some(binding)) if has_type(ours, &to) => {
                    self.shown.insert(binding.number);
                    binding.sql_type = to;
                }
                (ColumnChange::Add(_), Some(_), _)
                | (_, Some(ColumnDef { hidden: true, .. }), _) => {}
                (change, ..) => self.planned.push(change),
            }
        }
        lacks_values
    }

    /// Marks the upstream changes as handled that need no statement. `is_automatic` stands for
    /// `auto.schema.change`.
    pub fn settle(&mut self, table: &Relation, is_automatic: bool) {
        let Some(definition) = &self.definition else { return };
        for binding in &mut self.bindings {
            let Some((ours, theirs)) =
                table.columns.get(binding.position).zip(definition.column(binding.number))
            else {
                continue;
            };
            if !is_automatic || ours.name == theirs.name {
                binding.name.clone_from(&theirs.name);
            }
            self.shown.extend(
                (ours.ty.scalar_type.is_some() && ours.ty.scalar_type == theirs.shown_type())
                    .then_some(binding.number),
            );
            // A type that the user has chosen stays for as long as it holds the values.
            let is_chosen = || !is_automatic || !has_type(ours, &binding.sql_type);
            if binding.sql_type != theirs.sql_type
                && (binding.sql_type == earlier_type(&theirs.sql_type)
                    || has_type(ours, &theirs.sql_type)
                    || is_chosen() && holds_type(ours, &theirs.sql_type))
            {
                binding.sql_type.clone_from(&theirs.sql_type);
            }
        }
        self.added.retain(|number| {
            is_automatic
                && definition.column(*number).is_some()
                && self.bindings.iter().all(|of| of.number != *number)
        });
    }

    /// Our columns whose upstream column was dropped, and that still have its values.
    pub fn orphans(&self) -> impl Iterator<Item = usize> {
        self.bindings
            .iter()
            .filter(|binding| {
                !binding.name.is_empty() && self.source_of(binding.position).is_none()
            })
            .map(|of| of.position)
    }

    /// Gives up a change. Returns whether a column must become NULL.
    pub fn decline(&mut self, kind: &MigrationKind) -> bool {
        match kind {
            MigrationKind::Add(numbers) => self.added.retain(|number| !numbers.contains(number)),
            MigrationKind::DropOrRename(position) => {
                let name =
                    self.source_of(*position).map(|theirs| theirs.name.clone()).unwrap_or_default();
                self.bindings
                    .iter_mut()
                    .filter(|binding| binding.position == *position)
                    .for_each(|binding| binding.name.clone_from(&name));
                return name.is_empty();
            }
            MigrationKind::Rewrite => {}
            MigrationKind::Modifiers => self.has_declined_modifiers = true,
        }
        false
    }

    /// The next statement that drops, renames or adds columns.
    pub fn column_migration(&self, table: &Relation) -> Option<TableMigration> {
        let definition = self.definition.as_ref()?;
        let alter = |at: usize, new_name: Option<&str>| {
            let name = quoted(&table.columns.get(at)?.name);
            let (change, action) = match new_name {
                Some(new) => (
                    ColumnChange::Rename(at, new.to_owned()),
                    format!("RENAME COLUMN {name} TO {}", quoted(new)),
                ),
                None => (ColumnChange::Drop(at), format!("DROP COLUMN {name}")),
            };
            Some(migration(table, MigrationKind::DropOrRename(at), vec![change], action))
        };
        if let Some(orphan) = self.orphans().find(|at| !table.key.contains(at)) {
            return alter(orphan, None);
        }
        let new_name = |of: &ColumnBinding| {
            Some((
                of.position,
                definition.column(of.number).filter(|theirs| theirs.name != of.name)?,
            ))
        };
        let renamed = Vec::from_iter(self.bindings.iter().filter_map(new_name));
        let waits = |theirs: &SourceColumn| {
            renamed.iter().any(|(at, _)| table.position_of(&theirs.name) == Some(*at))
        };
        if let Some((at, theirs)) = renamed.iter().min_by_key(|(_, theirs)| waits(theirs)) {
            return match table.position_of(&theirs.name) {
                // It has replaced a dropped column that a view reads, and now fills that one.
                Some(other) if self.source_of(other) == Some(theirs) && !table.key.contains(at) => {
                    alter(*at, None)
                }
                Some(other) if waits(theirs) => {
                    alter(other, Some(&format!("eddyline_renaming_{other}")))
                }
                _ => alter(*at, Some(&theirs.name)),
            };
        }
        let added = definition
            .columns
            .iter()
            .filter(|column| self.added.contains(&column.number) && !column.is_private);
        let (numbers, actions): (Vec<_>, Vec<_>) =
            added.clone().map(|column| (column.number, add_column(column))).unzip();
        (!numbers.is_empty()).then(|| {
            migration(
                table,
                MigrationKind::Add(numbers),
                added.map(addition).collect(),
                actions.join(", "),
            )
        })
    }

    /// The change that shows the upstream lengths and precisions, if those are not shown.
    pub fn modifier_migration(&self, table: &Relation) -> Option<TableMigration> {
        let definition = self.definition.as_ref().filter(|_| !self.has_declined_modifiers)?;
        let outdated = |binding: &ColumnBinding| {
            let (ours, theirs) =
                (table.columns.get(binding.position)?, definition.column(binding.number)?);
            let is_plain = !ours.hidden
                && ours.ty.declared.is_none()
                && ours.ty.without_shown_type().scalar_type.is_none()
                && has_type(ours, &theirs.sql_type);
            (self.shown.contains(&binding.number)
                && is_plain
                && ours.ty.scalar_type != theirs.shown_type())
            .then(|| (binding.position, theirs.shown_type()))
        };
        let shown_types = Some(Vec::from_iter(self.bindings.iter().filter_map(outdated)))
            .filter(|all| !all.is_empty())?;
        Some(TableMigration {
            shown_types,
            ..migration(
                table,
                MigrationKind::Modifiers,
                Vec::new(),
                "a change of a length or precision".into(),
            )
        })
    }

    /// The statement that gives the table the upstream types and key, if it needs one.
    pub fn rewrite(&self, table: &Relation) -> Option<TableMigration> {
        let definition =
            self.definition.as_ref().filter(|of| !table.append_only && !of.is_schemaless)?;
        let new_type = |of: &ColumnBinding| {
            let theirs =
                definition.column(of.number).filter(|theirs| theirs.sql_type != of.sql_type)?;
            Some((table.columns.get(of.position)?, theirs.sql_type.clone()))
        };
        let mut retyped = Vec::from_iter(self.bindings.iter().filter_map(new_type));
        let ours = |theirs: &SourceColumn| table.columns.get(self.positions(theirs.number).min()?);
        let key = Vec::from_iter(definition.key.iter().filter_map(|name| definition.named(name)));
        let names = key.iter().map(|theirs| ours(theirs).map_or(&theirs.name, |ours| &ours.name));
        let key_list = Vec::from_iter(names.map(|name| quoted(name))).join(", ");
        let missing = || key.iter().copied().filter(|theirs| ours(theirs).is_none());
        let retypes = self.bindings.iter().filter_map(|binding| {
            Some(ColumnChange::Retype(binding.position, new_type(binding)?.1))
        });
        let changes = Vec::from_iter(retypes.chain(missing().map(addition)));
        let mut actions = Vec::new();
        let mut obstacle = None;
        if self.own_key(table) != key.iter().map(|theirs| Some(theirs.number)).collect() {
            actions.extend(
                table
                    .has_primary_key()
                    .then(|| format!("DROP CONSTRAINT {}", quoted(&table.key_name()))),
            );
            actions.extend(missing().map(add_column));
            actions.extend((!key.is_empty()).then(|| format!("ADD PRIMARY KEY ({key_list})")));
            obstacle = Some(format!(
                "SELECT 1 FROM {} GROUP BY {key_list} HAVING count(*) > 1 OR num_nulls({key_list}) > 0",
                sql_name(table)
            ));
        } else if retyped.is_empty() {
            return None;
        }
        let plan = |retyped: &[(&ColumnDef, String)], converts: bool| {
            let actions = retyped
                .iter()
                .map(|(column, to)| type_change(column, to, converts))
                .chain(actions.clone());
            let actions = actions.collect::<Vec<_>>().join(", ");
            migration(table, MigrationKind::Rewrite, changes.clone(), actions)
        };
        let plain = plan(&retyped, false);
        let first_key = key.first().and_then(|theirs| ours(theirs));
        let Some(first_key) =
            first_key.filter(|_| retyped.iter().all(|(ours, to)| widens(ours, to)))
        else {
            return Some(plain);
        };
        if retyped.is_empty() {
            // USING makes a rewrite keep the rows.
            retyped.push((first_key, same_type(first_key, key[0])));
        }
        let conversion = RowConversion { statement: plan(&retyped, true).statement, obstacle };
        Some(TableMigration { conversion: Some(conversion), ..plain })
    }

    /// The upstream numbers of the columns in the table's primary key.
    fn own_key(&self, table: &Relation) -> BTreeSet<Option<u32>> {
        let key = table.key.iter().filter(|_| table.has_primary_key());
        key.map(|at| self.source_of(*at).map(|theirs| theirs.number)).collect()
    }
}

fn type_change(column: &ColumnDef, to: &str, converts: bool) -> String {
    let name = quoted(&column.name);
    let using = if converts { format!(" USING {name}::{to}") } else { String::new() };
    format!("ALTER COLUMN {name} TYPE {to}{using}")
}

/// A name of the type that a column has now, preferably the upstream one.
fn same_type(ours: &ColumnDef, theirs: &SourceColumn) -> String {
    if has_type(ours, &theirs.sql_type) {
        theirs.sql_type.clone()
    } else {
        sql_types::sql_name(&ours.ty.data_type)
    }
}

/// Whether a [`SourceColumn::sql_type`] has every value of a column. The source's own conversion may
/// give other values, so any further cast would show rows that never existed.
fn widens(column: &ColumnDef, to: &str) -> bool {
    let old = &column.ty.data_type;
    let own =
        column.ty.numeric_modifier().map(|(precision, scale)| (precision as i16 - scale, scale));
    let own = own.or(sql_types::digits(old).map(|(whole, scale)| (whole.into(), scale.into())));
    let has_room = numeric_modifier(to).is_none_or(|(precision, scale)| {
        own.is_some_and(|own| own.0 <= precision as i16 - scale && own.1 <= scale)
    });
    sql_types::parse_name(to).is_some_and(|new| {
        has_room
            && holds(&new, old)
            && (new.is_number() || matches!(new, DataType::Timestamp(_, None)))
    })
}
