//! An object's definition in a canonical form: with today's names, and without the ALTER statements
//! that led to it.

use super::tables::ColumnClause;
use super::{literal, tokens};
use crate::ddl::current_names::{bytes_of, with_current_names};
use crate::ddl::sequences;
use eddyline_protocol::catalog::{DEFAULT_SCHEMA, secret_name};
use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_sql::bind::names::idents;
use eddyline_sql::bind::qualify;
use eddyline_sql::parse::{CreateTree, ObjectTree, StatementTree, parse};
use eddyline_types::identifier::quote_ident;
use eddyline_types::{Error, ObjectId, Result};
use sqlparser::ast::Statement;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Only ALTER TABLE can add a constraint that ends with this.
pub(super) const NOT_VALID: &str = " NOT VALID";

/// The parts of a CREATE statement. Unqualified names in them are in the default schema.
#[derive(Clone, Debug, Default)]
pub struct ObjectDefinition {
    /// `table`, `secret`, ...
    pub kind: &'static str,
    /// As DROP takes it.
    pub name: String,
    /// `None` for a secret or a connection.
    pub relation: Option<Arc<Relation>>,
    pub(super) columns: Vec<ColumnClause>,
    /// By name.
    pub(super) constraints: BTreeMap<String, String>,
    /// They may form cycles, so they are added when all tables exist.
    pub(super) foreign_keys: BTreeMap<String, String>,
    pub(super) watermark: Option<String>,
    /// The DISTRIBUTED BY clause, or empty.
    pub(super) distribution: String,
    /// What follows the name and the columns. Of an index or a function, what follows CREATE. Of a
    /// secret, its value.
    pub(super) body: String,
    /// The part of the body that is a query.
    pub(super) query: Option<String>,
    /// Without those of its connection.
    pub(super) options: BTreeMap<String, String>,
    pub(super) format: String,
    pub(super) encode_options: BTreeMap<String, String>,
    /// The column of a sequence.
    pub(super) owned_by: Option<String>,
    /// The names of the relations that it depends on.
    pub(super) inputs: BTreeSet<String>,
}

pub(super) fn option_name(name: &str) -> String {
    let is_word = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_lowercase())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    if name.split('.').all(is_word) { name.to_owned() } else { literal(name) }
}

pub(super) fn option_value(value: &str) -> String {
    secret_name(value)
        .map_or_else(|| literal(value), |secret| format!("SECRET {}", quote_ident(secret)))
}

fn list(prefix: &str, items: Vec<String>) -> String {
    if items.is_empty() {
        String::new()
    } else {
        format!("{prefix} (\n    {}\n)", items.join(",\n    "))
    }
}

impl ObjectDefinition {
    /// CREATE SECRET.
    pub fn secret(name: &str, value: String) -> Self {
        ObjectDefinition {
            kind: "secret",
            name: quote_ident(name).into(),
            body: value,
            ..Self::default()
        }
    }

    /// CREATE CONNECTION.
    pub fn connection(name: &str, options: &BTreeMap<String, String>) -> Self {
        ObjectDefinition {
            kind: "connection",
            name: quote_ident(name).into(),
            options: options.clone(),
            ..Self::default()
        }
    }

    /// Only its kind and name.
    pub fn named(relation: &Arc<Relation>) -> Self {
        let name = match relation.function() {
            Some(of) => format!(
                "{}.{}{}",
                quote_ident(&relation.schema_name),
                quote_ident(&of.name),
                &relation.name[of.name.len()..]
            ),
            None => relation.qualified_name(),
        };
        ObjectDefinition {
            kind: relation.as_domain().map_or(relation.kind().name(), |_| "domain"),
            name,
            relation: Some(relation.clone()),
            ..Self::default()
        }
    }

    /// `TABLE public.t`.
    pub fn reference(&self) -> String {
        format!("{} {}", self.kind.to_uppercase(), self.name)
    }

    /// The statement that starts with `verb`. `value` prints the value of an option, or with an
    /// empty name that of a secret.
    pub(super) fn statement_with(
        &self,
        verb: &str,
        value: &mut dyn FnMut(&str, &str) -> String,
    ) -> String {
        match self.kind {
            "secret" => return format!("{verb} {} AS {}", self.reference(), value("", &self.body)),
            "index" | "function" => return format!("{verb} {}", self.body),
            _ => {}
        }
        let validated = self.constraints.iter().filter(|(_, text)| !text.ends_with(NOT_VALID));
        let constraints = validated.map(|(name, text)| format!("CONSTRAINT {name} {text}"));
        let items = self
            .columns
            .iter()
            .map(ColumnClause::to_string)
            .chain(constraints)
            .chain(self.watermark.clone());
        let [options, encode_options] =
            [(" WITH", &self.options), ("", &self.encode_options)].map(|(prefix, options)| {
                list(
                    prefix,
                    options
                        .iter()
                        .map(|(name, text)| {
                            format!("{} = {}", option_name(name), value(name, text))
                        })
                        .collect(),
                )
            });
        format!(
            "{verb} {}{}{}{options}{}{encode_options}",
            self.reference(),
            list("", items.collect()) + &self.distribution,
            self.body,
            self.format
        )
    }

    /// The statement that starts with `verb`, with its credentials.
    pub fn statement(&self, verb: &str) -> String {
        self.statement_with(verb, &mut |_, value| option_value(value))
    }
}

/// Reads definitions from the catalog of one database.
#[derive(Clone, Copy)]
pub struct DefinitionReader<'a> {
    pub catalog: &'a Catalog,
    pub database: &'a str,
}

impl DefinitionReader<'_> {
    /// Whether a relation has a statement of its own.
    fn is_standalone(&self, relation: &Relation) -> bool {
        let owner = relation.sequence().and_then(|sequence| sequence.owner.as_ref());
        let column = owner.and_then(|(table, name)| {
            self.catalog.relations.get(table)?.columns.iter().find(|column| column.name == *name)
        });
        !relation.is_temporary()
            && !relation.is_retired()
            && relation.schema_name != eddyline_protocol::catalog::REQUESTS_SCHEMA
            && column.is_none_or(|column| column.identity.is_none())
            && relation.index().is_none_or(|index| index.details.constraint.is_none())
    }

    /// The relations with a statement, each after those that it needs. The order depends only on
    /// their names.
    pub fn relations(&self) -> Vec<Arc<Relation>> {
        use RelationKind as K;
        let kinds = [
            K::Type,
            K::Sequence,
            K::Function,
            K::Source,
            K::Table,
            K::Index,
            K::View,
            K::MaterializedView,
            K::Subscription,
            K::Sink,
        ];
        let mut open: Vec<_> = self
            .catalog
            .relations
            .values()
            .filter(|relation| self.is_standalone(relation))
            .collect();
        open.sort_by_key(|relation| {
            (
                kinds.iter().position(|kind| *kind == relation.kind()),
                &relation.schema_name,
                &relation.name,
            )
        });
        let mut waiting: BTreeSet<ObjectId> = open.iter().map(|relation| relation.id).collect();
        let mut ordered = Vec::new();
        while !open.is_empty() {
            let is_ready = |relation: &&Arc<Relation>| {
                let is_waiting = |id: &ObjectId| *id != relation.id && waiting.contains(id);
                !relation.depends_on.iter().any(is_waiting)
                    && !relation
                        .columns
                        .iter()
                        .any(|column| column.ty.user_types().iter().any(is_waiting))
            };
            let next = open.remove(open.iter().position(is_ready).unwrap_or(0));
            waiting.remove(&next.id);
            ordered.push(next.clone());
        }
        ordered
    }

    pub(super) fn get(&self, id: ObjectId) -> Result<&Arc<Relation>> {
        self.catalog
            .relations
            .get(&id)
            .ok_or_else(|| Error::internal(format!("relation {id} is missing")))
    }

    /// A query or an expression for the default search path, without a comment at its end.
    pub(super) fn qualified(&self, text: &str, of: &Relation) -> String {
        let end = tokens(text).last().map_or(0, |(_, bytes)| bytes.end);
        qualify::qualified(&text[..end], self.catalog, Some(of), &[DEFAULT_SCHEMA.to_owned()])
    }

    /// A relation's definition with today's names.
    pub fn definition(&self, relation: &Arc<Relation>) -> Result<ObjectDefinition> {
        self.as_written(
            &with_current_names(relation, self.catalog, self.database)
                .map_or_else(|| relation.clone(), Arc::new),
        )
    }

    /// A relation's definition with its query as it was written.
    pub(super) fn as_written(&self, relation: &Arc<Relation>) -> Result<ObjectDefinition> {
        let mut object = ObjectDefinition::named(relation);
        let inputs = relation.depends_on.iter().filter_map(|id| self.catalog.relations.get(id));
        object.inputs = inputs
            .filter(|input| input.index().is_none())
            .map(|input| input.qualified_name())
            .collect();
        object.query = relation.query().map(|text| self.qualified(text, relation));
        if let Some(index) = relation.index() {
            let table = self.get(index.table)?;
            object.body = self.qualified(
                index.definition(&relation.name, table).trim_start_matches("CREATE "),
                table,
            );
        } else if let Some(sequence) = relation.sequence() {
            object.body = format!(
                " AS {} {}",
                eddyline_types::sql_types::short_name(&sequence.data_type),
                sequences::options_clause(sequence)
            );
            if let Some((table, column)) = &sequence.owner {
                object.owned_by =
                    Some(format!("{}.{}", self.get(*table)?.qualified_name(), quote_ident(column)));
            }
        } else if let Some(subscription) = relation.subscription() {
            let seconds = subscription.retention_ms as f64 / 1000.0;
            object.body = format!(
                " FROM {} WITH (retention = '{seconds} seconds')",
                self.get(subscription.of)?.qualified_name()
            );
        } else if let Some((domain, base)) = relation.as_domain() {
            object.body = format!(
                " AS {}{}",
                self.type_name(&base)?,
                if domain.is_required { " NOT NULL" } else { "" }
            );
            object.body.extend(domain.default.iter().map(|default| format!(" DEFAULT {default}")));
            for check in &domain.checks {
                object.body += &format!(
                    "\n    CONSTRAINT {} CHECK ({})",
                    quote_ident(&check.name),
                    self.qualified(&check.condition.sql, relation)
                );
            }
        } else if let Some(declared) = relation
            .columns
            .first()
            .and_then(|of| of.ty.declared.as_ref())
            .filter(|_| relation.kind() == RelationKind::Type)
        {
            let fields = declared.fields.iter().map(|field| {
                Ok(format!("{} {}", quote_ident(&field.name), self.type_name(field)?))
            });
            object.body = match &declared.labels {
                Some(labels) => format!(
                    " AS ENUM ({})",
                    labels.iter().map(|label| literal(label)).collect::<Vec<_>>().join(", ")
                ),
                None => format!(" AS ({})", fields.collect::<Result<Vec<_>>>()?.join(", ")),
            };
        } else {
            self.read_text(relation, &mut object).map_err(|error| {
                error.context(format!("the definition of {}", object.name)).without_position()
            })?;
        }
        Ok(object)
    }

    fn read_text(&self, relation: &Relation, object: &mut ObjectDefinition) -> Result<()> {
        let unexpected = || Error::internal("it is no CREATE statement");
        let statements = parse(&relation.definition)?;
        let create = statements.first().ok_or_else(unexpected)?;
        let after = |name| &relation.definition[bytes_of(&create.positions, &idents(name)).end..];
        let emit = if create.tree.emits_on_close() { "\nEMIT ON WINDOW CLOSE" } else { "" };
        let zone = create.tree.zone_option().map(|zone| ("timezone".to_owned(), zone.to_owned()));
        match &create.tree {
            StatementTree::CreateView(view) => {
                let names: Vec<_> = view
                    .columns
                    .iter()
                    .map(|column| quote_ident(&column.name).into_owned())
                    .collect();
                let options = BTreeMap::from_iter(view.options.clone().into_iter().chain(zone));
                let options = options
                    .iter()
                    .map(|(name, value)| format!("{} = {}", option_name(name), literal(value)))
                    .collect();
                object.body = format!(
                    "{}{} AS\n{}{emit}",
                    list("", names),
                    list(" WITH", options),
                    self.qualified(&view.query_text, relation)
                );
            }
            StatementTree::Create(tree) => {
                object.options = tree
                    .options
                    .clone()
                    .into_iter()
                    .chain(tree.time_options.clone())
                    .chain(zone)
                    .collect();
                for statement in &statements {
                    if let StatementTree::Object(alter) = &statement.tree
                        && let ObjectTree::Configure { changes, .. } = alter.as_ref()
                    {
                        object.options.retain(|name, _| !changes.contains_key(name));
                        object.options.extend(
                            changes
                                .iter()
                                .filter_map(|(name, value)| Some((name.clone(), value.clone()?))),
                        );
                    }
                }
                read_connector(relation, tree, object);
                match relation.kind() {
                    RelationKind::Sink => object.body = self.sink_body(relation, tree)? + emit,
                    _ => self.read_table(relation, tree, &statements, object)?,
                }
            }
            StatementTree::Object(tree) => {
                let (ObjectTree::CreateFunction(tree), Some(function)) =
                    (tree.as_ref(), relation.function())
                else {
                    return Err(unexpected());
                };
                let kind = if tree.is_aggregate { "AGGREGATE" } else { "FUNCTION" };
                object.body = format!(
                    "{kind} {}.{}{}",
                    quote_ident(&relation.schema_name),
                    quote_ident(&function.name),
                    after(&tree.name)
                );
            }
            StatementTree::Sql(statement) => {
                let (Statement::CreateFunction(tree), Some(function)) =
                    (statement.as_ref(), relation.function())
                else {
                    return Err(unexpected());
                };
                let rest = after(&tree.name).replacen(
                    &function.body,
                    &qualify::qualified(
                        &function.body,
                        self.catalog,
                        Some(relation),
                        &[DEFAULT_SCHEMA.to_owned()],
                    ),
                    1,
                );
                object.body = format!(
                    "FUNCTION {}.{}{rest}",
                    quote_ident(&relation.schema_name),
                    quote_ident(&function.name)
                );
            }
            _ => return Err(unexpected()),
        }
        Ok(())
    }

    fn sink_body(&self, sink: &Relation, tree: &CreateTree) -> Result<String> {
        let mut body = String::new();
        if let Some((table, columns)) = sink.spec().and_then(|spec| spec.target_table()) {
            let table = self.get(table)?;
            body = format!(" INTO {} ({})", table.qualified_name(), table.column_list(&columns));
        }
        Ok(match (&tree.from, &tree.query) {
            (Some(from), _) => {
                body + self
                    .qualified(&format!("SELECT * FROM {from}"), sink)
                    .trim_start_matches("SELECT *")
            }
            (_, query) => format!(
                "{body} AS\n{}",
                self.qualified(query.as_ref().map_or("", |(_, text)| text), sink)
            ),
        })
    }
}

/// The stored text says which options are the relation's own, and the connector has their values.
fn read_connector(relation: &Relation, tree: &CreateTree, object: &mut ObjectDefinition) {
    let Some(spec) = relation.spec() else {
        return object
            .options
            .retain(|name, _| name == "timezone" || crate::ddl::time::is_own_option(name));
    };
    for (name, value) in &mut object.options {
        spec.options.get(name).into_iter().for_each(|stored| value.clone_from(stored));
    }
    for (keyword, value) in [("FORMAT", &tree.format), ("ENCODE", &tree.encode)]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
    {
        object.format += &format!(" {keyword} {}", value.to_uppercase());
    }
    object.encode_options.clone_from(&spec.encode_options);
}
