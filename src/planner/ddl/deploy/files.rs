//! The statements of the files that are applied.

use super::{ApplyRequest, literal, tokens};
use eddyline_protocol::{Catalog, Relation};
use eddyline_sql::bind::names::{folded, idents, quoted};
use eddyline_sql::bind::stored_names::edited;
use eddyline_sql::parse::{
    AlterAction, ObjectTree, RoleTree, StatementTree, TransactionTree, fold, parse_within,
    weight_of_text,
};
use eddyline_sql::statement::{AdminCommand, ParsedStatement, TransactionStatement};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::{ObjectName, Statement};
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

/// Starts the value of a variable that is not set. For a credential it means: as on the server.
pub(super) const UNSET: &str = "\u{1}unset:";

/// Fails if a statement has a variable without a value.
pub fn check_variables(sql: &str) -> Result<()> {
    let Some(name) = sql.split_once(UNSET).and_then(|(_, rest)| rest.split('\'').next()) else {
        return Ok(());
    };
    Err(Error::user(SqlState::UNDEFINED_PARAMETER, format!("variable \"{name}\" is not set"))
        .with_hint(format!("Pass --variable {name}=VALUE.")))
}

/// What a statement creates. A relation's name is in parts, as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefinedName {
    Relation(Vec<String>),
    Function(Vec<String>),
    Index { table: Vec<String>, name: Option<String> },
    Secret(String),
    Connection(String),
}

impl DefinedName {
    /// The relations of a catalog that may be the same object, with those that are part of them.
    pub fn existing(&self, catalog: &Catalog, path: &[String]) -> Vec<ObjectId> {
        let schemas = |parts: &[String]| {
            parts.iter().nth_back(1).map_or(path.to_vec(), |schema| vec![schema.clone()])
        };
        let is_at = |parts: &[String], of: &Relation, name: &String| {
            parts.last() == Some(name) && schemas(parts).first() == Some(&of.schema_name)
        };
        let is_meant = |relation: &Relation| match self {
            DefinedName::Relation(parts) => {
                let table = relation.index().map(|index| index.table).or(relation.owning_table());
                is_at(parts, relation, &relation.name)
                    || table
                        .and_then(|id| catalog.relations.get(&id))
                        .is_some_and(|table| is_at(parts, table, &table.name))
            }
            DefinedName::Function(parts) => {
                relation.function().is_some_and(|function| is_at(parts, relation, &function.name))
            }
            DefinedName::Index { table, name } => relation.index().is_some_and(|index| {
                let is_of_table = || {
                    catalog.relations.get(&index.table).map(|of| &of.name) == table.last()
                        && index.details.constraint.is_none()
                };
                name.as_ref().map_or_else(is_of_table, |name| *name == relation.name)
                    && schemas(table).contains(&relation.schema_name)
            }),
            DefinedName::Secret(_) | DefinedName::Connection(_) => false,
        };
        catalog
            .relations
            .values()
            .filter(|relation| is_meant(relation))
            .map(|relation| relation.id)
            .collect()
    }
}

/// What a statement means in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatementRole {
    /// SET: it holds to the end of its file.
    Setting,
    /// CREATE SCHEMA or CREATE ROLE, which runs if the name is free.
    Prerequisite {
        /// `schema` or `role`.
        kind: &'static str,
        name: String,
    },
    Definition(DefinedName),
    /// ALTER of a relation, which the files must define.
    Amendment(Vec<String>),
    /// GRANT, REVOKE, COMMENT or OWNER TO, which runs last.
    Attribute,
    /// WAIT or FLUSH, which runs after the commit.
    Wait,
    /// BEGIN, COMMIT or CREATE EXTENSION.
    Redundant,
}

fn parts(name: &ObjectName) -> Vec<String> {
    idents(name).iter().map(folded).collect()
}

impl StatementRole {
    fn of(parsed: &ParsedStatement) -> Option<Self> {
        let defines =
            |name: &ObjectName| StatementRole::Definition(DefinedName::Relation(parts(name)));
        Some(match &parsed.tree {
            StatementTree::Create(tree)
                if tree.kind == eddyline_protocol::RelationKind::Table && tree.query.is_some() =>
            {
                return None;
            }
            StatementTree::Create(tree) if !tree.temporary => defines(&tree.name),
            StatementTree::CreateView(tree) if !tree.temporary => defines(&tree.name),
            StatementTree::Admin(AdminCommand::Wait | AdminCommand::Flush) => StatementRole::Wait,
            StatementTree::Nothing { .. } => StatementRole::Redundant,
            StatementTree::Transaction(TransactionTree::Ready(
                TransactionStatement::Begin { .. } | TransactionStatement::Commit { .. },
            )) => StatementRole::Redundant,
            StatementTree::Sql(statement) => match statement.as_ref() {
                Statement::Set(_) => StatementRole::Setting,
                Statement::CreateSchema { schema_name, .. } => {
                    use sqlparser::ast::SchemaName;
                    let name = match schema_name {
                        SchemaName::Simple(name) | SchemaName::NamedAuthorization(name, _) => {
                            parts(name).pop()?
                        }
                        SchemaName::UnnamedAuthorization(owner) => folded(owner),
                    };
                    StatementRole::Prerequisite { kind: "schema", name }
                }
                Statement::CreateType { name, .. } => defines(name),
                Statement::AlterType(alter) => StatementRole::Amendment(parts(&alter.name)),
                Statement::CreateFunction(create) => {
                    StatementRole::Definition(DefinedName::Function(parts(&create.name)))
                }
                _ => return None,
            },
            StatementTree::Object(tree) => match tree.as_ref() {
                ObjectTree::CreateFunction(create) => {
                    StatementRole::Definition(DefinedName::Function(parts(&create.name)))
                }
                ObjectTree::SetSecret { name, replace: false, .. } => {
                    StatementRole::Definition(DefinedName::Secret(name.clone()))
                }
                ObjectTree::CreateConnection { name, .. } => {
                    StatementRole::Definition(DefinedName::Connection(name.clone()))
                }
                ObjectTree::CreateIndex(index) => StatementRole::Definition(DefinedName::Index {
                    table: parts(&index.table),
                    name: index.name.clone(),
                }),
                ObjectTree::CreateSubscription(tree) => defines(&tree.name),
                ObjectTree::CreateSequence { name, .. } | ObjectTree::CreateDomain { name, .. } => {
                    defines(name)
                }
                // It would look like a dropped column and a new one.
                ObjectTree::AlterTable(tree)
                    if tree
                        .actions
                        .iter()
                        .any(|action| matches!(action, AlterAction::Rename { .. })) =>
                {
                    return None;
                }
                ObjectTree::AlterTable(tree) => StatementRole::Amendment(parts(&tree.name)),
                ObjectTree::AlterSequence { name, .. } | ObjectTree::Configure { name, .. } => {
                    StatementRole::Amendment(parts(name))
                }
                ObjectTree::Role(RoleTree::Set { name, replace: false, .. }) => {
                    StatementRole::Prerequisite { kind: "role", name: name.clone() }
                }
                ObjectTree::Privileges(_)
                | ObjectTree::Comment { .. }
                | ObjectTree::ConstraintComment { .. } => StatementRole::Attribute,
                _ => return None,
            },
            _ => return None,
        })
    }
}

/// A statement with its place.
#[derive(Clone, Debug)]
pub struct FileStatement {
    /// `file:line`.
    pub origin: String,
    pub text: String,
    pub role: StatementRole,
}

/// The positions of statements, each after the definitions of the names among its words. That is
/// only a guess, since a word may also be a column.
pub fn likely_order(statements: &[&FileStatement]) -> Vec<usize> {
    let mut definitions: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, statement) in statements.iter().enumerate() {
        if let StatementRole::Definition(
            DefinedName::Relation(parts) | DefinedName::Function(parts),
        ) = &statement.role
            && let Some(name) = parts.last()
        {
            definitions.entry(name).or_default().push(at);
        }
    }
    let inputs = |at: usize| {
        let words = tokens(&statements[at].text).into_iter().filter_map(|(token, _)| match token {
            Token::Word(word) => Some(fold(&word.value, word.quote_style.is_some())),
            _ => None,
        });
        Vec::from_iter(words.filter_map(|word| definitions.get(word.as_str())).flatten().copied())
    };
    let (mut order, mut is_seen) = (Vec::new(), vec![false; statements.len()]);
    let mut open = Vec::from_iter((0..statements.len()).rev().map(|at| (at, false)));
    while let Some((at, is_ready)) = open.pop() {
        if is_ready {
            order.push(at);
        } else if !std::mem::replace(&mut is_seen[at], true) {
            open.push((at, true));
            open.extend(inputs(at).into_iter().rev().map(|input| (input, false)));
        }
    }
    order
}

/// Replaces `:'name'`, `:"name"` and `:name`, as psql does.
fn interpolated(request: &ApplyRequest, text: &str) -> String {
    let edit = |pair: &[(Token, std::ops::Range<usize>)]| {
        let [(Token::Colon, colon), (name, bytes)] = pair else { return None };
        // Also a slice and JSON_OBJECT have colons.
        let follows_operand =
            text[..colon.start].ends_with(|c: char| c.is_alphanumeric() || c == '\'');
        let value = match name {
            _ if colon.end != bytes.start => return None,
            Token::SingleQuotedString(name) => literal(
                &request
                    .variables
                    .get(name)
                    .cloned()
                    .or_else(|| (!follows_operand).then(|| format!("{UNSET}{name}")))?,
            ),
            Token::Word(name) if name.quote_style.is_some() => {
                quoted(request.variables.get(&name.value)?)
            }
            Token::Word(name) => request.variables.get(&name.value)?.clone(),
            _ => return None,
        };
        Some((colon.start..bytes.end, value))
    };
    edited(text, tokens(text).windows(2).filter_map(edit).collect())
        .unwrap_or_else(|| text.to_owned())
}

/// The statements of a file. `room` is as in [`parse_within`].
pub fn file_statements(
    request: &ApplyRequest,
    file: &str,
    mut room: impl FnMut(usize) -> Result<()>,
) -> Result<Vec<FileStatement>> {
    let text = request.files[file].trim_start_matches('\u{feff}');
    let interpolations: usize = request
        .variables
        .iter()
        .map(|(name, value)| text.matches(name.as_str()).count() * value.len())
        .sum();
    room(weight_of_text(text) + interpolations)?;
    let text = interpolated(request, text);
    let line_ends: Vec<u32> =
        text.chars().zip(0..).filter(|(c, _)| *c == '\n').map(|(_, at)| at).collect();
    let origin =
        |chars: u32| format!("{file}:{}", line_ends.partition_point(|end| *end < chars) + 1);
    let located = |error: Error| {
        let origin = error.position().map_or(file.to_owned(), |at| origin(at.saturating_sub(1)));
        error.context(origin).without_position()
    };
    let sorted = |parsed: ParsedStatement| {
        let origin = origin(parsed.offset);
        let Some(role) = StatementRole::of(&parsed) else {
            let words: Vec<String> = tokens(&parsed.text)
                .iter()
                .take(1)
                .map(|(word, _)| word.to_string().to_uppercase())
                .collect();
            return Err(Error::unsupported(format!(
                "{origin}: this {} statement cannot be applied",
                words.concat()
            ))
            .with_hint(
                "The files hold definitions, grants and comments. Write rows, rename and \
                     rescale with eddyline sql.",
            ));
        };
        Ok(FileStatement { origin, text: parsed.text, role })
    };
    parse_within(&text, room).map_err(located)?.into_iter().map(sorted).collect()
}
