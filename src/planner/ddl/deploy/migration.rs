//! The statements that give an object another definition.

use super::definition::{NOT_VALID, option_name, option_value};
use super::dump::is_credential;
use super::files::UNSET;
use super::{DefinitionReader, ObjectDefinition, is_same_sql, literal, tokens};
use crate::ddl::current_names::has_plan_of;
use crate::ddl::time::is_own_option;
use eddyline_protocol::catalog::BoundInput;
use eddyline_protocol::{ColumnType, ConnectorSpec, Relation};
use eddyline_types::identifier::quote_ident;
use eddyline_types::sql_types::holds;
use eddyline_types::{Error, Result, SqlState, SqlType};
use sqlparser::tokenizer::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const MODIFIERS: [&str; 12] = [
    "history",
    "tumble",
    "hop",
    "session",
    "system_time",
    "asof",
    "left",
    "desc",
    "first",
    "ties",
    "all",
    "distinct",
];

/// When a step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MigrationPhase {
    /// Before the objects that depend on its own.
    Define,
    /// When all objects exist.
    Link,
    /// Last, and only on request.
    Prune,
}

/// One statement.
#[derive(Clone, Debug)]
pub struct MigrationStep {
    pub phase: MigrationPhase,
    /// `create`, `alter`, `replace` or `drop`.
    pub action: &'static str,
    pub sql: String,
    /// What it may destroy.
    pub loses: Option<&'static str>,
    /// How its result differs from that of the files on an empty database.
    pub caveat: Option<&'static str>,
}

fn step(action: &'static str, sql: String) -> MigrationStep {
    MigrationStep { phase: MigrationPhase::Define, action, sql, loses: None, caveat: None }
}

/// Whether a conversion keeps each value or fails.
fn is_lossless(from: &str, to: &str) -> bool {
    let scale = |name: &str| match name {
        "INT2" | "INT4" | "INT8" => Some(0),
        "NUMERIC" => Some(i32::MAX),
        _ => name.strip_prefix("NUMERIC(")?.strip_suffix(')')?.split_once(',')?.1.parse().ok(),
    };
    scale(from).zip(scale(to)).is_some_and(|(from, to)| from <= to)
        || to.starts_with("CHARACTER VARYING")
        || to.starts_with("JSON") && from.starts_with("JSON")
        || to.contains("(6)")
            && to.starts_with("TIME")
            && SqlType::named(from) == SqlType::named(to)
        || matches!(
            (from, to),
            (_, "TEXT")
                | ("INT2" | "INT4" | "FLOAT4", "FLOAT8")
                | ("DATE" | "TIMESTAMP", "TIMESTAMP" | "TIMESTAMPTZ")
        )
}

type OptionMap = BTreeMap<String, String>;

/// Whether ALTER can give a connector these options.
type IsAlterable = fn(&ConnectorSpec, &OptionMap) -> bool;

impl ObjectDefinition {
    fn alter(&self, phase: MigrationPhase, clause: &str) -> MigrationStep {
        let action = if phase == MigrationPhase::Prune { "drop" } else { "alter" };
        MigrationStep {
            phase,
            action,
            loses: None,
            caveat: None,
            sql: format!("ALTER {} {clause}", self.reference()),
        }
    }

    fn refuse(&self, what: &str) -> Error {
        Error::unsupported(format!("{what} of {} {} cannot be changed", self.kind, self.name))
            .with_hint("Give the new one another name, or drop the old one first.")
    }

    /// The steps that create it.
    pub fn creation(&self) -> Vec<MigrationStep> {
        let unvalidated = self
            .constraints
            .clone()
            .into_iter()
            .filter(|(_, text)| text.ends_with(NOT_VALID))
            .collect();
        let checks = self.constraint_changes(&BTreeMap::new(), &unvalidated, MigrationPhase::Link);
        [
            vec![step("create", self.statement("CREATE"))],
            checks,
            self.links(&ObjectDefinition::default()),
        ]
        .concat()
    }

    fn links(&self, old: &ObjectDefinition) -> Vec<MigrationStep> {
        let mut steps =
            self.constraint_changes(&old.foreign_keys, &self.foreign_keys, MigrationPhase::Link);
        if self.owned_by != old.owned_by {
            steps.push(self.alter(
                MigrationPhase::Link,
                &format!("OWNED BY {}", self.owned_by.as_deref().unwrap_or("NONE")),
            ));
        }
        steps
    }

    /// Takes from the old definition the credentials whose variables are not set, and whether it is
    /// paused.
    pub fn completed_by(&self, old: &ObjectDefinition) -> ObjectDefinition {
        let mut wanted = self.clone();
        // Earlier releases did not record that columns were inferred.
        wanted
            .encode_options
            .retain(|name, _| name != "inferred" || old.encode_options.contains_key(name));
        wanted.with_credentials_of(old)
    }

    fn with_credentials_of(&self, old: &ObjectDefinition) -> ObjectDefinition {
        let mut new = self.clone();
        for (options, stored) in
            [(&mut new.options, &old.options), (&mut new.encode_options, &old.encode_options)]
        {
            for (name, value) in stored {
                if options.get(name).map_or(name == "paused", |given| {
                    given.starts_with(UNSET) && is_credential(name, value)
                }) {
                    options.insert(name.clone(), value.clone());
                }
            }
        }
        if new.kind == "secret" && new.body.starts_with(UNSET) {
            new.body.clone_from(&old.body);
        }
        // A stored credential must not be sent to another server.
        if new.options != old.options || new.encode_options != old.encode_options {
            new.options.extend(self.options.clone());
            new.encode_options.clone_from(&self.encode_options);
        }
        new
    }

    /// The steps that turn `old` into this.
    pub fn migration(
        &self,
        old: &ObjectDefinition,
        is_alterable: IsAlterable,
    ) -> Result<Vec<MigrationStep>> {
        let has_same_body = is_same_sql(&self.body, &old.body);
        let lateness = self.watermark_change(old);
        let has_same_clauses = has_same_body
            && self.watermark.is_some() == old.watermark.is_some()
            && (&self.format, &self.encode_options) == (&old.format, &old.encode_options);
        let is_captured = self.relation.as_ref().is_some_and(|relation| relation.is_cdc());
        let replacement = || vec![step("replace", self.statement("CREATE OR REPLACE"))];
        let steps = match self.kind {
            "secret" => Vec::from_iter(
                (self.body != old.body).then(|| step("alter", self.statement("ALTER"))),
            ),
            "table" if !has_same_clauses => {
                return Err(self
                    .refuse("the watermark, format, source, INCLUDE, APPEND ONLY or ON CONFLICT"));
            }
            "table" => {
                let constraints = self.constraint_changes(
                    &old.constraints,
                    &self.constraints,
                    MigrationPhase::Define,
                );
                let mut steps = [
                    self.with_caveats(self.column_changes(old)?),
                    constraints,
                    self.option_changes(old, is_alterable)?,
                ]
                .concat();
                if !self.distribution.is_empty() && self.distribution != old.distribution {
                    steps.push(
                        self.alter(MigrationPhase::Define, &format!("SET{}", self.distribution)),
                    );
                }
                // A column takes its constraints with it, and a key forbids NULL.
                steps.sort_by_key(|step| {
                    step.sql.contains(" DROP COLUMN ") && step.phase == MigrationPhase::Prune
                        || step.sql.ends_with(" DROP NOT NULL")
                });
                steps
            }
            "source" | "sink" => {
                let columns = |of: &ObjectDefinition| {
                    of.columns.iter().map(|column| format!("{column}, ")).collect::<String>()
                };
                match self.option_changes(old, is_alterable) {
                    Ok(steps)
                        if has_same_clauses
                            && self.has_watermark_column_of(old)
                            && is_same_sql(&columns(self), &columns(old)) =>
                    {
                        steps
                    }
                    Err(error) if is_captured => return Err(error),
                    _ => replacement(),
                }
            }
            _ if has_same_body && self.options == old.options => Vec::new(),
            "index" | "connection" => {
                vec![
                    step("replace", format!("DROP {}", self.reference())),
                    step("replace", self.statement("CREATE")),
                ]
            }
            "sequence" => {
                let cycle = if self.body.ends_with(" CYCLE") { "" } else { " NO CYCLE" };
                vec![
                    self.alter(
                        MigrationPhase::Define,
                        &format!("{}{cycle}", self.body.trim_start()),
                    ),
                ]
            }
            "domain" => return Err(self.refuse("the type, default and constraints")),
            "type" => self
                .new_labels(old)
                .ok_or_else(|| self.refuse("the fields and the existing labels"))?,
            "subscription" => return Err(self.refuse("the relation and the retention")),
            _ => replacement(),
        };
        let lateness = lateness.filter(|_| steps.iter().all(|step| step.action != "replace"));
        Ok([self.links(old), steps, Vec::from_iter(lateness)].concat())
    }

    /// A connector's table keeps its rows when its columns change.
    fn with_caveats(&self, mut steps: Vec<MigrationStep>) -> Vec<MigrationStep> {
        let table = self.relation.as_ref().filter(|table| table.cdc_source().is_none());
        let has_connector = table.is_some_and(|table| table.spec().is_some());
        for step in steps.iter_mut().filter(|step| step.phase == MigrationPhase::Define) {
            step.caveat = has_connector.then_some("the rows that it has are not read again");
        }
        steps
    }

    fn has_watermark_column_of(&self, old: &ObjectDefinition) -> bool {
        let column =
            |of: &ObjectDefinition| Some(of.relation.as_ref()?.time.watermark.as_ref()?.column);
        column(self) == column(old)
    }

    fn watermark_change(&self, old: &ObjectDefinition) -> Option<MigrationStep> {
        let (new, old) = self.watermark.as_ref().zip(old.watermark.as_ref())?;
        (!is_same_sql(new, old))
            .then(|| self.alter(MigrationPhase::Define, &format!("ALTER {new}")))
    }

    fn new_labels(&self, old: &ObjectDefinition) -> Option<Vec<MigrationStep>> {
        let labels = |of: &ObjectDefinition| {
            of.relation.as_ref()?.columns.first()?.ty.declared.as_ref()?.labels.clone()
        };
        let mut kept = labels(old)?.into_iter().peekable();
        let mut steps = Vec::new();
        for label in labels(self)? {
            if kept.next_if_eq(&label).is_none() {
                let before = kept
                    .peek()
                    .map(|next| format!(" BEFORE {}", literal(next)))
                    .unwrap_or_default();
                steps.push(self.alter(
                    MigrationPhase::Define,
                    &format!("ADD VALUE {}{before}", literal(&label)),
                ));
            }
        }
        kept.peek().is_none().then_some(steps)
    }

    /// A CDC table follows upstream renames, so a file with the former name would add a column that
    /// nothing fills.
    fn check_not_renamed(&self, old: &ObjectDefinition, name: &str) -> Result<()> {
        let columns = old
            .relation
            .iter()
            .filter(|table| table.cdc_source().is_some())
            .flat_map(|table| &table.columns);
        let mut unlisted = columns.filter(|now| {
            !now.hidden && self.columns.iter().all(|listed| listed.name != quote_ident(&now.name))
        });
        match unlisted.find(|now| {
            now.history
                .iter()
                .flat_map(|(_, former)| former)
                .any(|former| quote_ident(former) == name)
        }) {
            Some(now) => Err(Error::user(
                SqlState::UNDEFINED_COLUMN,
                format!(
                    "column {name} of table {} was renamed to {}",
                    self.name,
                    quote_ident(&now.name)
                ),
            )
            .with_hint("Use the new name in the files.")),
            None => Ok(()),
        }
    }

    /// A captured table cannot refuse a value, so it has NULL for one that does not fit.
    fn narrows_captured(&self, old: &ObjectDefinition, name: &str) -> bool {
        let type_in = |of: &ObjectDefinition| {
            let table = of.relation.as_ref().filter(|table| table.cdc_source().is_some())?;
            let mut columns = table.columns.iter().filter(|column| !column.hidden);
            Some(columns.find(|column| quote_ident(&column.name) == name)?.ty.clone())
        };
        type_in(old).zip(type_in(self)).is_some_and(|(old, new)| {
            let whole =
                |of: &ColumnType| of.numeric_modifier().map(|(all, scale)| all as i16 - scale);
            !holds(&new.data_type, &old.data_type)
                || whole(&new).is_some_and(|new| whole(&old).is_some_and(|old| new < old))
        })
    }

    /// Columns are matched by name, so their order does not count.
    fn column_changes(&self, old: &ObjectDefinition) -> Result<Vec<MigrationStep>> {
        let mut steps = Vec::new();
        for column in &self.columns {
            let Some(was) = old.columns.iter().find(|was| was.name == column.name) else {
                self.check_not_renamed(old, &column.name)?;
                steps.push(self.alter(MigrationPhase::Define, &format!("ADD COLUMN {column}")));
                continue;
            };
            if !is_same_sql(&column.generation, &was.generation) {
                return Err(self.refuse(&format!("the GENERATED clause in column {}", column.name)));
            }
            if column.data_type != was.data_type {
                let name = &column.name;
                let is_outdated =
                    !was.default.is_empty() && !is_same_sql(&column.default, &was.default);
                steps.extend(is_outdated.then(|| {
                    self.alter(MigrationPhase::Define, &format!("ALTER COLUMN {name} DROP DEFAULT"))
                }));
                let loses = (!is_lossless(&was.data_type, &column.data_type)
                    || self.narrows_captured(old, name))
                .then_some("what the column's new type cannot hold");
                steps.push(MigrationStep {
                    loses,
                    ..self.alter(
                        MigrationPhase::Define,
                        &format!("ALTER COLUMN {name} TYPE {}", column.data_type),
                    )
                });
            }
            let default = if column.default.is_empty() {
                "DROP DEFAULT".into()
            } else {
                format!("SET{}", column.default)
            };
            let changes = [
                (!is_same_sql(&column.default, &was.default), default),
                (
                    column.is_required != was.is_required,
                    format!("{} NOT NULL", if column.is_required { "SET" } else { "DROP" }),
                ),
            ];
            let changes = changes.into_iter().filter(|(differs, _)| *differs);
            steps.extend(changes.map(|(_, change)| {
                self.alter(
                    MigrationPhase::Define,
                    &format!("ALTER COLUMN {} {change}", column.name),
                )
            }));
        }
        let gone = old
            .columns
            .iter()
            .filter(|was| self.columns.iter().all(|column| column.name != was.name));
        steps.extend(gone.map(|column| MigrationStep {
            loses: Some("the column's values"),
            ..self.alter(MigrationPhase::Prune, &format!("DROP COLUMN {}", column.name))
        }));
        Ok(steps)
    }

    fn constraint_changes(
        &self,
        old: &BTreeMap<String, String>,
        new: &BTreeMap<String, String>,
        phase: MigrationPhase,
    ) -> Vec<MigrationStep> {
        // Generated names depend on the order of creation, and on former names of columns.
        let is_in = |all: &BTreeMap<String, String>, text: &str| {
            all.values().any(|other| {
                is_same_sql(other.trim_end_matches(NOT_VALID), text.trim_end_matches(NOT_VALID))
            })
        };
        let mut gone: BTreeSet<&String> =
            old.iter().filter(|(_, text)| !is_in(new, text)).map(|(name, _)| name).collect();
        let mut steps = Vec::new();
        for (name, text) in new.iter().filter(|(_, text)| !is_in(old, text)) {
            let clause = match old.contains_key(name) {
                true if gone.remove(name) => {
                    format!("DROP CONSTRAINT {name}, ADD CONSTRAINT {name} {text}")
                }
                true => format!("ADD {text}"),
                false => format!("ADD CONSTRAINT {name} {text}"),
            };
            steps.push(self.alter(phase, &clause));
        }
        steps.extend(
            gone.into_iter()
                .map(|name| self.alter(MigrationPhase::Prune, &format!("DROP CONSTRAINT {name}"))),
        );
        steps
    }

    fn option_changes(
        &self,
        old: &ObjectDefinition,
        is_alterable: IsAlterable,
    ) -> Result<Vec<MigrationStep>> {
        let spec = old.relation.as_ref().and_then(|relation| relation.spec());
        let mut set = Vec::new();
        let mut reset = Vec::new();
        for name in BTreeSet::from_iter(self.options.keys().chain(old.options.keys())) {
            let value = self.options.get(name);
            if value == old.options.get(name) {
                continue;
            }
            value.map_or(Ok(()), |value| super::check_variables(value))?;
            let probe = |spec: &ConnectorSpec| {
                spec.options.clone().into_iter().chain([(name.clone(), UNSET.to_owned())]).collect()
            };
            if !is_own_option(name) && !spec.is_some_and(|spec| is_alterable(spec, &probe(spec))) {
                return Err(self.refuse(&format!("option \"{name}\"")));
            }
            match value {
                Some(value) => set.push(format!("{} = {}", option_name(name), option_value(value))),
                None => reset.push(format!("SET {} = DEFAULT", option_name(name))),
            }
        }
        let clauses =
            (!set.is_empty()).then(|| format!("SET ({})", set.join(", "))).into_iter().chain(reset);
        let retention = |of: &ObjectDefinition| of.relation.as_ref()?.time.retention_seconds;
        let loses = (retention(self).zip(retention(old)).is_some_and(|(new, old)| new < old))
            .then_some("the rows beyond its new retention");
        let alter =
            |clause: String| MigrationStep { loses, ..self.alter(MigrationPhase::Define, &clause) };
        Ok(clauses.map(alter).collect())
    }
}

impl DefinitionReader<'_> {
    /// Whether the columns that a relation was bound to have their names, and are the first of those
    /// that the files give its inputs.
    fn has_same_columns(&self, existing: &Relation, wanted: &ObjectDefinition) -> bool {
        let wanted = wanted.relation.iter().flat_map(|of| &of.inputs);
        existing.inputs.iter().all(|old| {
            let Some(now) = self.catalog.relations.get(&old.id) else { return true };
            let names =
                |of: &BoundInput| Vec::from_iter(of.columns.iter().map(|(name, _)| name.clone()));
            let mut same =
                wanted.clone().filter(|new| (&new.schema, &new.name) == (&old.schema, &old.name));
            old.displaced_in(now).next().is_none()
                && same.all(|new| names(new).starts_with(&names(old)))
        })
    }

    /// The definition that a wanted one is compared with.
    ///
    /// If its text is unchanged and only a `*` stands for more columns today, a relation with state
    /// that cannot be recomputed stays as it is.
    pub fn compared(
        &self,
        existing: &Arc<Relation>,
        wanted: &ObjectDefinition,
    ) -> Result<ObjectDefinition> {
        if !crate::rewire::irrecoverable_state(self.catalog, existing).is_empty()
            && self.has_same_columns(existing, wanted)
        {
            let written = self.as_written(existing)?;
            if written.inputs == wanted.inputs && is_same_sql(&written.body, &wanted.body) {
                return Ok(written);
            }
        }
        let mut current = self.definition(existing)?;
        if self.catalog.displaced_column(existing).is_some() {
            // Only a replacement binds its names again.
            return Ok(ObjectDefinition { body: String::new(), ..current });
        }
        // A plan's text may omit constants and modifiers.
        let skeleton = |text: &str| {
            let is_kept = |token: &Token| match token {
                Token::Word(word) => MODIFIERS.contains(&word.value.to_lowercase().as_str()),
                other => !matches!(
                    other,
                    Token::Period | Token::Comma | Token::LParen | Token::RParen | Token::Mul
                ),
            };
            Vec::from_iter(tokens(text).into_iter().map(|(token, _)| token).filter(is_kept).map(
                |token| {
                    if let Token::Word(word) = token {
                        word.value.to_lowercase()
                    } else {
                        token.to_string()
                    }
                },
            ))
        };
        if let Some((old, new)) = current.query.as_ref().zip(wanted.query.as_ref())
            && !is_same_sql(old, new)
            && skeleton(old) == skeleton(new)
            && has_plan_of(new, existing, self.catalog, self.database)
        {
            current.body = current.body.replacen(old, new, 1);
        }
        Ok(current)
    }
}
