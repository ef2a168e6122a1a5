//! Indexes and constraints in `pg_catalog` and `information_schema`. A primary key appears as the
//! unique index that clients expect.

use super::definitions::Deparse;
use super::postgres::{attribute, namespace_oid, namespaces, oid, relation_of, shown, visible};
use super::table::{SystemRows, flag, int, maybe_text, text};
use arrow::datatypes::DataType;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{
    CheckConstraint, Deferral, ForeignKey, IndexKey, KeyPart, ReferentialAction, is_same_set,
};
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_types::sql_types::is_text;
use eddyline_types::{ObjectId, Result};

/// The index of a primary key has its table's number above this.
const FIRST_KEY_OID: i32 = 1_000_000_000;
/// CHECK constraints and foreign keys have numbers above this.
const FIRST_RULE_OID: i32 = 1_200_000_000;

/// An index as clients see it.
pub(super) struct PgIndex<'c> {
    pub oid: i32,
    pub name: String,
    pub table: &'c Relation,
    pub index: IndexDef,
    pub is_primary: bool,
}

pub(super) fn primary_key(table: &Relation) -> Option<PgIndex<'_>> {
    let shown = || PgIndex {
        oid: FIRST_KEY_OID + table.id.0 as i32,
        name: table.key_name(),
        table,
        index: table.key_index(),
        is_primary: true,
    };
    table.has_primary_key().then(shown)
}

fn secondary<'c>(catalog: &'c Catalog, relation: &Relation) -> Option<PgIndex<'c>> {
    let index = relation.index().cloned()?;
    Some(PgIndex {
        oid: oid(relation),
        name: relation.name.clone(),
        table: catalog.relations.get(&index.table)?,
        index,
        is_primary: false,
    })
}

fn all_indexes(catalog: &Catalog) -> impl Iterator<Item = PgIndex<'_>> {
    visible(catalog)
        .filter_map(|relation| primary_key(relation).or_else(|| secondary(catalog, relation)))
}

pub(super) fn index_of(catalog: &Catalog, oid: i32) -> Option<PgIndex<'_>> {
    let table = oid
        .checked_sub(FIRST_KEY_OID)
        .and_then(|id| catalog.relations.get(&ObjectId(id.try_into().ok()?)));
    table.map_or_else(|| secondary(catalog, relation_of(catalog, oid)?), |table| primary_key(table))
}

impl PgIndex<'_> {
    /// Its keys, then the included columns.
    pub fn parts(&self) -> Vec<KeyPart> {
        self.index
            .keys()
            .into_iter()
            .map(|key| key.value)
            .chain(self.index.details.included.iter().copied().map(KeyPart::Column))
            .collect()
    }

    /// With its expressions as PostgreSQL prints them.
    pub fn deparsed(mut self, catalog: &Catalog, deparse: Deparse, is_pretty: bool) -> Self {
        let details = &mut self.index.details;
        for key in &mut details.keys {
            if let KeyPart::Expression(expr) = &mut key.value
                && let Some(text) = deparse(&expr.sql, catalog, self.table, is_pretty)
            {
                expr.sql.text = if expr.sql.starts_with('(') { format!("({text})") } else { text };
            }
        }
        if let Some(predicate) = &mut details.predicate
            && let Some(text) = deparse(&predicate.sql, catalog, self.table, false)
        {
            // The definition adds the outer parentheses.
            predicate.sql.text = text
                .strip_prefix('(')
                .and_then(|rest| rest.strip_suffix(')'))
                .unwrap_or(&text)
                .to_owned();
        }
        self
    }

    pub fn definition(&self) -> String {
        self.index.definition(&self.name, self.table)
    }
}

fn list(values: impl Iterator<Item = i32>) -> ScalarValue {
    ScalarValue::List(ScalarValue::new_list_nullable(
        &values.map(int).collect::<Vec<_>>(),
        &DataType::Int32,
    ))
}

/// `attnum`.
fn number(table: &Relation, column: usize) -> i32 {
    shown(table).position(|(at, _)| at == column).map_or(0, |at| at as i32 + 1)
}

fn numbers(table: &Relation, columns: &[usize]) -> ScalarValue {
    list(columns.iter().map(|column| number(table, *column)))
}

/// `pg_index`.
pub(super) fn indexes(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    all_indexes(catalog).try_for_each(|shown| {
        let (table, details, keys, parts) =
            (shown.table, &shown.index.details, shown.index.keys(), shown.parts());
        let expressions: Vec<String> = parts
            .iter()
            .filter(|part| part.column().is_none())
            .map(|part| part.sql(table))
            .collect();
        let collation = |key: &IndexKey| {
            if key.value.column().is_some_and(|at| is_text(&table.columns[at].ty.data_type)) {
                100
            } else {
                0
            }
        };
        rows.push(&[
            ("indexrelid", int(shown.oid)),
            ("indrelid", int(oid(table))),
            ("indnatts", int(parts.len() as i32)),
            ("indnkeyatts", int(keys.len() as i32)),
            ("indisunique", flag(details.is_unique)),
            ("indnullsnotdistinct", flag(details.are_nulls_equal)),
            ("indisprimary", flag(shown.is_primary)),
            (
                "indimmediate",
                flag(details.constraint.unwrap_or_default() == Deferral::NotDeferrable),
            ),
            ("indisvalid", flag(true)),
            ("indisready", flag(true)),
            ("indislive", flag(true)),
            (
                "indkey",
                list(parts.iter().map(|part| part.column().map_or(0, |at| number(table, at)))),
            ),
            ("indcollation", list(keys.iter().map(collation))),
            ("indclass", list(keys.iter().map(|key| super::index_methods::class(key, table)))),
            (
                "indoption",
                list(
                    keys.iter().map(|key| {
                        i32::from(key.is_descending) + 2 * i32::from(key.are_nulls_first)
                    }),
                ),
            ),
            ("indexprs", maybe_text(Some(expressions.join(", ")).filter(|all| !all.is_empty()))),
            (
                "indpred",
                maybe_text(
                    details.predicate.as_ref().map(|predicate| format!("({})", predicate.sql)),
                ),
            ),
        ])
    })
}

/// The rows of indexes in `pg_attribute`.
pub(super) fn attributes(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for shown in all_indexes(catalog) {
        for (at, part) in shown.parts().into_iter().enumerate() {
            let column = match part.column() {
                Some(column) => ColumnDef {
                    default: None,
                    generated: None,
                    identity: None,
                    ..shown.table.columns[column].clone()
                },
                None => ColumnDef::new(
                    "expr",
                    relation_of(catalog, shown.oid)
                        .map_or(DataType::Utf8, |own| own.columns[at].ty.data_type.clone()),
                ),
            };
            attribute(shown.oid, at, &column, false, rows)?;
        }
    }
    Ok(())
}

/// `pg_indexes`.
pub(super) fn definitions(
    catalog: &Catalog,
    deparse: Deparse,
    rows: &mut SystemRows,
) -> Result<()> {
    all_indexes(catalog).map(|shown| shown.deparsed(catalog, deparse, false)).try_for_each(
        |shown| {
            let (schema, table) = (text(&shown.table.schema_name), text(&shown.table.name));
            rows.push(&[
                ("schemaname", schema),
                ("tablename", table),
                ("indexname", text(&shown.name)),
                ("indexdef", text(shown.definition())),
            ])
        },
    )
}

/// `pg_stat_user_indexes`: nothing is counted.
pub(super) fn statistics(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    all_indexes(catalog).try_for_each(|PgIndex { oid: index, name, table, .. }| {
        rows.push(&[
            ("relid", int(oid(table))),
            ("indexrelid", int(index)),
            ("schemaname", text(&table.schema_name)),
            ("relname", text(&table.name)),
            ("indexrelname", text(name)),
        ])
    })
}

enum ConstraintKind<'c> {
    Key(Box<PgIndex<'c>>),
    Check(&'c CheckConstraint),
    /// With the referenced table.
    Foreign(&'c ForeignKey, &'c Relation),
}

/// A constraint as clients see it.
pub(super) struct PgConstraint<'c> {
    pub oid: i32,
    pub name: String,
    pub table: &'c Relation,
    kind: ConstraintKind<'c>,
}

pub(super) fn first_rule_oid(of: &Relation) -> i32 {
    FIRST_RULE_OID + (of.id.0 % (1 << 18) * 1024) as i32
}

pub(super) fn all_constraints(catalog: &Catalog) -> impl Iterator<Item = PgConstraint<'_>> {
    let keys = all_indexes(catalog).filter(|shown| shown.index.details.constraint.is_some());
    let keys = keys.map(|shown| PgConstraint {
        oid: shown.oid,
        name: shown.name.clone(),
        table: shown.table,
        kind: ConstraintKind::Key(shown.into()),
    });
    keys.chain(visible(catalog).flat_map(move |table| {
        let checks =
            table.rules.checks.iter().map(|check| (&check.name, ConstraintKind::Check(check)));
        let foreign = table.rules.foreign_keys.iter();
        let foreign = foreign.filter_map(move |key| {
            Some((&key.name, ConstraintKind::Foreign(key, catalog.relations.get(&key.parent)?)))
        });
        let first = first_rule_oid(table);
        checks.chain(foreign).zip(first..).map(move |((name, kind), oid)| PgConstraint {
            oid,
            name: name.clone(),
            table,
            kind,
        })
    }))
}

impl<'c> PgConstraint<'c> {
    /// As `pg_get_constraintdef` gives it.
    pub fn definition(
        &self,
        print_check: impl Fn(&CheckConstraint, &Relation) -> String,
        search_path: &[String],
    ) -> String {
        match &self.kind {
            ConstraintKind::Key(key) if key.is_primary => {
                format!("PRIMARY KEY ({})", self.table.column_list(&self.table.key))
            }
            ConstraintKind::Key(key) => key.index.constraint_definition(self.table),
            ConstraintKind::Check(check) => print_check(check, self.table),
            ConstraintKind::Foreign(key, parent) => {
                key.definition(self.table, parent, search_path.contains(&parent.schema_name))
            }
        }
    }

    pub fn comment(&self, catalog: &'c Catalog) -> Option<&'c String> {
        catalog.comments.get(&catalog.constraint_comment_key(self.table, &self.name)?)
    }

    /// `contype`, and the standard's name.
    fn kind(&self) -> (&'static str, &'static str) {
        match &self.kind {
            ConstraintKind::Key(key) if key.is_primary => ("p", "PRIMARY KEY"),
            ConstraintKind::Key(_) => ("u", "UNIQUE"),
            ConstraintKind::Check(_) => ("c", "CHECK"),
            ConstraintKind::Foreign(..) => ("f", "FOREIGN KEY"),
        }
    }

    fn columns(&self) -> &[usize] {
        match &self.kind {
            ConstraintKind::Key(key) => &key.index.columns,
            ConstraintKind::Check(check) => &check.condition.columns,
            ConstraintKind::Foreign(key, _) => &key.columns,
        }
    }

    fn deferral(&self) -> Deferral {
        match &self.kind {
            ConstraintKind::Key(key) => key.index.details.constraint.unwrap_or_default(),
            ConstraintKind::Check(_) => Deferral::NotDeferrable,
            ConstraintKind::Foreign(key, _) => key.deferral,
        }
    }

    /// The unique index that a foreign key references.
    fn referenced(&self, catalog: &'c Catalog) -> Option<PgIndex<'c>> {
        let ConstraintKind::Foreign(key, parent) = self.kind else { return None };
        let unique = || {
            catalog
                .all_indexes(parent.id)
                .find(|(_, index)| index.makes_unique(&key.parent_columns))
        };
        primary_key(parent)
            .filter(|_| is_same_set(&parent.key, &key.parent_columns))
            .or_else(|| secondary(catalog, unique()?.0))
    }

    /// A row of `information_schema` about it and a table.
    fn push(
        &self,
        table: &Relation,
        more: &[(&'static str, ScalarValue)],
        rows: &mut SystemRows,
    ) -> Result<()> {
        let own = [
            ("constraint_schema", text(&self.table.schema_name)),
            ("constraint_name", text(&self.name)),
        ];
        rows.push(
            &[
                &own[..],
                &[("table_schema", text(&table.schema_name)), ("table_name", text(&table.name))],
                more,
            ]
            .concat(),
        )
    }
}

/// `pg_constraint`.
pub(super) fn constraints(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let namespaces = namespaces(catalog);
    let letter = |action| match action {
        ReferentialAction::NoAction => text("a"),
        ReferentialAction::Restrict => text("r"),
        ReferentialAction::Cascade => text("c"),
        ReferentialAction::SetNull => text("n"),
        ReferentialAction::SetDefault => text("d"),
    };
    all_constraints(catalog).try_for_each(|shown| {
        // The first value of a column counts.
        let mut row = match &shown.kind {
            ConstraintKind::Key(key) => vec![("conindid", int(key.oid))],
            ConstraintKind::Check(check) => {
                vec![
                    ("convalidated", flag(!check.is_unvalidated)),
                    ("connoinherit", flag(false)),
                    ("conbin", text(format!("({})", check.condition.sql))),
                ]
            }
            ConstraintKind::Foreign(key, parent) => vec![
                ("convalidated", flag(!key.is_unvalidated)),
                ("conindid", int(shown.referenced(catalog).map_or(0, |index| index.oid))),
                ("confrelid", int(oid(parent))),
                ("confkey", numbers(parent, &key.parent_columns)),
                ("confupdtype", letter(key.on_update)),
                ("confdeltype", letter(key.on_delete)),
                ("confmatchtype", text(if key.is_match_full { "f" } else { "s" })),
            ],
        };
        row.extend([
            ("oid", int(shown.oid)),
            ("conname", text(&shown.name)),
            ("connamespace", int(namespace_oid(&namespaces, &shown.table.schema_name))),
            ("contype", text(shown.kind().0)),
            ("condeferrable", flag(shown.deferral() != Deferral::NotDeferrable)),
            ("condeferred", flag(shown.deferral() == Deferral::InitiallyDeferred)),
            ("conrelid", int(oid(shown.table))),
            ("conkey", numbers(shown.table, shown.columns())),
        ]);
        row.extend(["convalidated", "conislocal", "connoinherit"].map(|name| (name, flag(true))));
        row.extend(["confupdtype", "confdeltype", "confmatchtype"].map(|name| (name, text(" "))));
        rows.push(&row)
    })
}

/// One of the views of `information_schema` about constraints.
pub(super) fn information(
    view: &str,
    catalog: &Catalog,
    deparse: Deparse,
    rows: &mut SystemRows,
) -> Result<()> {
    let yes_no = super::information::yes_no;
    for shown in all_constraints(catalog) {
        let (table, referenced) = (shown.table, shown.referenced(catalog));
        let name =
            |table: &Relation, column: usize| ("column_name", text(&table.columns[column].name));
        match (view, &shown.kind) {
            ("table_constraints", kind) => {
                let is_distinct = match kind {
                    ConstraintKind::Key(key) if !key.is_primary => {
                        yes_no(!key.index.details.are_nulls_equal)
                    }
                    _ => ScalarValue::Null,
                };
                let row = [
                    ("constraint_type", text(shown.kind().1)),
                    ("is_deferrable", yes_no(shown.deferral() != Deferral::NotDeferrable)),
                    ("initially_deferred", yes_no(shown.deferral() == Deferral::InitiallyDeferred)),
                    ("enforced", yes_no(true)),
                    ("nulls_distinct", is_distinct),
                ];
                shown.push(table, &row, rows)?;
            }
            ("check_constraints", ConstraintKind::Check(check)) => {
                let condition = deparse(&check.condition.sql, catalog, table, false)
                    .unwrap_or_else(|| format!("({})", check.condition.sql));
                shown.push(table, &[("check_clause", text(format!("({condition})")))], rows)?
            }
            ("referential_constraints", ConstraintKind::Foreign(key, parent)) => {
                let row = [
                    ("unique_constraint_schema", text(&parent.schema_name)),
                    ("unique_constraint_name", maybe_text(referenced.map(|index| index.name))),
                    ("match_option", text(if key.is_match_full { "FULL" } else { "NONE" })),
                    ("update_rule", text(key.on_update.name())),
                    ("delete_rule", text(key.on_delete.name())),
                ];
                shown.push(table, &row, rows)?;
            }
            ("key_column_usage", kind @ (ConstraintKind::Key(_) | ConstraintKind::Foreign(..))) => {
                for (at, column) in shown.columns().iter().enumerate() {
                    let in_unique = match (kind, &referenced) {
                        (ConstraintKind::Foreign(key, _), Some(unique)) => unique
                            .index
                            .columns
                            .iter()
                            .position(|own| *own == key.parent_columns[at]),
                        _ => None,
                    };
                    let in_unique = (
                        "position_in_unique_constraint",
                        ScalarValue::Int32(in_unique.map(|at| at as i32 + 1)),
                    );
                    shown.push(
                        table,
                        &[
                            name(table, *column),
                            ("ordinal_position", int(at as i32 + 1)),
                            in_unique,
                        ],
                        rows,
                    )?;
                }
            }
            ("constraint_column_usage", ConstraintKind::Foreign(key, parent)) => {
                key.parent_columns
                    .iter()
                    .try_for_each(|column| shown.push(parent, &[name(parent, *column)], rows))?;
            }
            ("constraint_column_usage", _) => shown
                .columns()
                .iter()
                .try_for_each(|column| shown.push(table, &[name(table, *column)], rows))?,
            ("constraint_table_usage", ConstraintKind::Foreign(_, parent)) => {
                shown.push(parent, &[], rows)?
            }
            ("constraint_table_usage", ConstraintKind::Key(_)) => shown.push(table, &[], rows)?,
            _ => {}
        }
    }
    Ok(())
}
