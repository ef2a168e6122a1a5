//! CREATE SOURCE, TABLE, SINK, VIEW and MATERIALIZED VIEW.

use super::constraints::{self, ConstraintKind, ConstraintTree};
use super::options::{option_list, options};
use super::sequences::{self, SequenceColumn, SequenceOptions};
use super::upload_options::UPLOAD_PREFIX;
use super::{FeedTree, StatementTree, TokenCursor, check_depth};
use crate::statement::CopyOptions;
use eddyline_protocol::RelationKind;
use eddyline_protocol::constraint::OnDuplicate;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::BTreeMap;

/// CREATE SOURCE, TABLE or SINK.
#[derive(Clone, Debug)]
pub struct CreateTree {
    pub or_replace: bool,
    /// For a sink, as in [`CreateViewTree`].
    pub zone: Option<String>,
    pub options_at: Option<usize>,
    /// The bytes of the statement's text that each WITH clause takes.
    pub with_clauses: Vec<std::ops::Range<usize>>,
    pub kind: RelationKind,
    /// CREATE TEMPORARY TABLE.
    pub temporary: bool,
    /// ON COMMIT DROP.
    pub is_dropped_at_commit: bool,
    pub if_not_exists: bool,
    pub name: ObjectName,
    pub columns: Vec<ColumnTree>,
    /// The columns of PRIMARY KEY, from a column or table constraint.
    pub primary_key: Vec<LocatedName>,
    pub key_name: Option<String>,
    /// All other column and table constraints.
    pub constraints: Vec<ConstraintTree>,
    pub likes: Vec<LikeTree>,
    /// ON CONFLICT.
    pub on_duplicate: Option<OnDuplicate>,
    /// `AS query WITH NO DATA`.
    pub has_no_data: bool,
    pub is_unlogged: bool,
    pub append_only: bool,
    pub distributed_by: Vec<LocatedName>,
    /// `WATERMARK FOR column AS expr`.
    pub watermark: Option<(LocatedName, ast::Expr)>,
    /// The options of WITH that are about time, not about the connector.
    pub time_options: BTreeMap<String, String>,
    /// EMIT ON WINDOW CLOSE.
    pub emits_on_close: bool,
    pub options: BTreeMap<String, String>,
    pub format: String,
    pub encode: String,
    pub encode_options: BTreeMap<String, String>,
    /// `CREATE SINK .. FROM relation`.
    pub from: Option<ObjectName>,
    /// `CREATE TABLE .. FROM source TABLE 'name'`.
    pub captured: Option<(ObjectName, String)>,
    /// The column list contains `*`.
    pub has_star: bool,
    /// `CREATE SINK .. INTO table [(columns)]`.
    pub into: Option<(ObjectName, Vec<LocatedName>)>,
    /// `CREATE SINK .. AS query`.
    pub query: Option<(Box<ast::Query>, String)>,
    /// If the columns must be discovered: the statement's text before and after the column list.
    pub without_columns: Option<(String, String)>,
    /// The length of the text after the name of the encoding, if there is one.
    pub after_encoding: Option<usize>,
}

/// `LIKE table [INCLUDING ..]` among the columns.
#[derive(Clone, Debug)]
pub struct LikeTree {
    pub table: ObjectName,
    /// How many declared columns come before it.
    pub after: usize,
    /// `defaults`, `indexes` and so on.
    pub including: Vec<&'static str>,
}

/// A name with its position in the text.
#[derive(Clone, Debug)]
pub struct LocatedName {
    pub name: String,
    pub position: u32,
}

/// A column definition.
#[derive(Clone, Debug)]
pub struct ColumnTree {
    pub name: LocatedName,
    pub data_type: ast::DataType,
    pub not_null: bool,
    pub default: Option<ast::Expr>,
    pub generated: Option<ast::Expr>,
    /// SERIAL and identity columns.
    pub numbered: Option<SequenceColumn>,
}

/// CREATE \[MATERIALIZED\] VIEW.
#[derive(Clone, Debug)]
pub struct CreateViewTree {
    pub has_no_data: bool,
    pub materialized: bool,
    pub temporary: bool,
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub name: ObjectName,
    pub columns: Vec<LocatedName>,
    pub query: Box<ast::Query>,
    pub query_text: String,
    /// EMIT ON WINDOW CLOSE.
    pub emits_on_close: bool,
    pub zone: Option<String>,
    /// The other options of WITH.
    pub options: BTreeMap<String, String>,
    /// The byte of the statement's text at which the list of options starts, or would.
    pub options_at: usize,
}

/// COPY.
#[derive(Clone, Debug)]
pub struct CopyTree {
    pub source: CopySource,
    pub to: bool,
    /// The path or URL of a Parquet file to write.
    pub file: Option<String>,
    pub options: CopyOptions,
}

#[derive(Clone, Debug)]
pub enum CopySource {
    Table { name: ObjectName, columns: Vec<LocatedName> },
    Query(Box<ast::Query>),
    Feed(Box<FeedTree>),
}

/// The spellings of CREATE TEMPORARY.
const TEMPORARY: [&[&str]; 6] = [
    &["temp"],
    &["temporary"],
    &["local", "temp"],
    &["local", "temporary"],
    &["global", "temp"],
    &["global", "temporary"],
];

/// `None` if this module does not parse the statement.
pub(crate) fn parse_create(c: &mut TokenCursor<'_>) -> Result<Option<StatementTree>> {
    let or_replace = c.at_words(&["create", "or", "replace"]);
    let after: &[&str] = if or_replace { &["create", "or", "replace"] } else { &["create"] };
    if let Some(words) = TEMPORARY.iter().find(|words| c.at_words(&[after, words].concat())) {
        if c.eat_words(&[after, words, &["view"]].concat()) {
            return Ok(Some(StatementTree::CreateView(Box::new(CreateViewTree {
                or_replace,
                temporary: true,
                ..parse_view(c, false)?
            }))));
        }
        if or_replace || !c.at_words(&[after, words, &["table"]].concat()) {
            return Err(c.refuse("CREATE TEMPORARY of anything but a table or a view"));
        }
        c.eat_words(&[after, words, &["table"]].concat());
        return Ok(Some(StatementTree::Create(Box::new(parse_relation(
            c,
            RelationKind::Table,
            true,
        )?))));
    }
    let at = |c: &TokenCursor<'_>, words: &[&str]| c.at_words(&[after, words].concat());
    if at(c, &["aggregate"]) {
        return Err(c.refuse("CREATE AGGREGATE"));
    }
    // Its rows are as durable as any: UNLOGGED only permits their loss.
    if c.eat_words(&["create", "unlogged", "table"]) {
        return Ok(Some(StatementTree::Create(Box::new(CreateTree {
            is_unlogged: true,
            ..parse_relation(c, RelationKind::Table, false)?
        }))));
    }
    let kind = [
        ("source", RelationKind::Source),
        ("table", RelationKind::Table),
        ("sink", RelationKind::Sink),
    ];
    if let Some((word, kind)) = kind.into_iter().find(|(word, _)| at(c, &[word])) {
        c.eat_words(&[after, &[word]].concat());
        if or_replace && kind == RelationKind::Table {
            return Err(c.refuse(&format!("CREATE OR REPLACE {}", word.to_uppercase())));
        }
        return Ok(Some(StatementTree::Create(Box::new(CreateTree {
            or_replace,
            ..parse_relation(c, kind, false)?
        }))));
    }
    let materialized = at(c, &["materialized", "view"]);
    if !materialized && !at(c, &["view"]) {
        return Ok(None);
    }
    c.eat_words(
        &[after, if materialized { &["materialized", "view"] } else { &["view"] }].concat(),
    );
    Ok(Some(StatementTree::CreateView(Box::new(CreateViewTree {
        or_replace,
        ..parse_view(c, materialized)?
    }))))
}

fn parse_view(c: &mut TokenCursor<'_>, materialized: bool) -> Result<CreateViewTree> {
    let if_not_exists = c.if_not_exists();
    let name = c.object_name()?;
    let columns = if c.at(&Token::LParen) { name_list(c)? } else { Vec::new() };
    let (has_options, options_at) = (c.eat_words(&["with"]), c.byte() - c.byte_range().0);
    let mut options = if has_options { option_list(c, true)? } else { BTreeMap::new() };
    let zone = options.remove("timezone");
    c.expect_words(&["as"])?;
    let (query, query_text) = parse_query(c)?;
    if !materialized && c.at_words(&EMIT_ON_CLOSE) {
        return Err(c
            .refuse("EMIT ON WINDOW CLOSE in a view that is not materialized")
            .with_hint("Put it on the materialized view or sink that reads this one."));
    }
    let emits_on_close = parse_emit(c);
    // A materialized view is always populated; pg_dump writes this and a REFRESH.
    let has_no_data = materialized && has_no_data(c);
    Ok(CreateViewTree {
        has_no_data,
        materialized,
        temporary: false,
        or_replace: false,
        if_not_exists,
        name,
        columns,
        query,
        query_text,
        emits_on_close,
        zone,
        options,
        options_at,
    })
}

fn has_no_data(c: &mut TokenCursor<'_>) -> bool {
    !c.eat_words(&["with", "data"]) && c.eat_words(&["with", "no", "data"])
}

/// What follows ON CONFLICT in CREATE TABLE.
fn on_duplicate(c: &mut TokenCursor<'_>) -> Result<OnDuplicate> {
    let policies = [
        (&["do", "nothing"][..], OnDuplicate::Ignore),
        (&["ignore"], OnDuplicate::Ignore),
        (&["do", "update", "full"], OnDuplicate::Overwrite),
        (&["overwrite"], OnDuplicate::Overwrite),
        (&["do", "update", "if", "not", "null"], OnDuplicate::UpdateIfNotNull),
        (&["error"], OnDuplicate::Error),
    ];
    policies
        .into_iter()
        .find(|(words, _)| c.eat_words(words))
        .map(|(_, policy)| policy)
        .ok_or_else(|| c.syntax_error())
}

const EMIT_ON_CLOSE: [&str; 4] = ["emit", "on", "window", "close"];
const EMIT_IMMEDIATELY: [&str; 2] = ["emit", "immediately"];

/// Whether EMIT ON WINDOW CLOSE follows.
fn parse_emit(c: &mut TokenCursor<'_>) -> bool {
    !c.eat_words(&EMIT_IMMEDIATELY) && c.eat_words(&EMIT_ON_CLOSE)
}

/// A query up to EMIT or the end of the statement, and its text.
fn parse_query(c: &mut TokenCursor<'_>) -> Result<(Box<ast::Query>, String)> {
    // After UNNEST, sqlparser takes WITH for the start of WITH OFFSET.
    let data_clause =
        [&["with", "data"][..], &["with", "no", "data"]].into_iter().find_map(|words| {
            c.rest()
                .len()
                .checked_sub(words.len())
                .filter(|at| c.rest()[*at..].iter().map(super::word).eq(words.iter().copied()))
        });
    if let Some(end) = emit_position(c.rest()).or(data_clause) {
        return query_of(c, end);
    }
    let start = c.byte();
    let mut query = c.sqlparser(|p| p.parse_query())?;
    check_depth(query.as_mut())?;
    Ok((query, c.text()[start..c.byte()].trim_end().to_string()))
}

/// The position of an EMIT clause, which sqlparser would take for an alias.
fn emit_position(tokens: &[TokenWithSpan]) -> Option<usize> {
    let is_at = |at: usize, words: &[&str]| {
        tokens[at..].iter().take(words.len()).map(super::word).eq(words.iter().copied())
    };
    (0..tokens.len()).find(|at| {
        is_at(*at, &EMIT_ON_CLOSE) || is_at(*at, &EMIT_IMMEDIATELY) && at + 2 == tokens.len()
    })
}

/// Parses the next `length` tokens as a query. Also returns its text.
fn query_of(c: &mut TokenCursor<'_>, length: usize) -> Result<(Box<ast::Query>, String)> {
    let (start, tokens) = (c.byte(), &c.rest()[..length]);
    let mut inner = TokenCursor::new(c.text(), c.positions(), tokens);
    let mut query = inner.sqlparser(|p| p.parse_query())?;
    inner.expect_end()?;
    check_depth(query.as_mut())?;
    for _ in tokens {
        c.next();
    }
    Ok((query, c.text()[start..c.byte()].trim_end().to_string()))
}

impl CreateTree {
    /// A statement without any clause.
    fn named(kind: RelationKind, name: ObjectName) -> Self {
        CreateTree {
            or_replace: false,
            kind,
            temporary: false,
            is_dropped_at_commit: false,
            if_not_exists: false,
            name,
            columns: Vec::new(),
            primary_key: Vec::new(),
            key_name: None,
            constraints: Vec::new(),
            likes: Vec::new(),
            on_duplicate: None,
            has_no_data: false,
            is_unlogged: false,
            append_only: false,
            distributed_by: Vec::new(),
            watermark: None,
            time_options: BTreeMap::new(),
            emits_on_close: false,
            options: BTreeMap::new(),
            format: String::new(),
            encode: String::new(),
            encode_options: BTreeMap::new(),
            from: None,
            captured: None,
            has_star: false,
            into: None,
            query: None,
            without_columns: None,
            after_encoding: None,
            zone: None,
            options_at: None,
            with_clauses: Vec::new(),
        }
    }
}

fn parse_relation(
    c: &mut TokenCursor<'_>,
    kind: RelationKind,
    temporary: bool,
) -> Result<CreateTree> {
    let if_not_exists = c.if_not_exists();
    let name = c.object_name()?;
    let mut tree = CreateTree { temporary, if_not_exists, ..CreateTree::named(kind, name) };
    let has_list = kind != RelationKind::Sink && c.at(&Token::LParen);
    let columns_at = c.byte() + usize::from(has_list);
    if has_list {
        parse_columns(c, &mut tree)?;
    }
    // A watermark's days are those of a time zone, which its definition must name.
    tree.options_at =
        tree.watermark.as_ref().map(|_| c.byte().min(c.byte_range().1) - c.byte_range().0);
    let has_no_columns = tree.columns.is_empty() && tree.likes.is_empty();
    let has_other_elements =
        !tree.primary_key.is_empty() || tree.watermark.is_some() || !tree.constraints.is_empty();
    while parse_table_clause(c, &mut tree)?
        || parse_connector_clause(c, &mut tree)?
        || parse_input_clause(c, &mut tree)?
    {}
    if kind == RelationKind::Sink {
        tree.options_at.get_or_insert(c.byte().min(c.byte_range().1) - c.byte_range().0);
    }
    if has_no_columns && discovers_columns(&tree) {
        let (start, end) = c.byte_range();
        let after = &c.text()[columns_at..end];
        // `*` stands for the discovered columns.
        let star = after
            .trim_start()
            .strip_prefix('*')
            .map(|rest| rest.trim_start().trim_start_matches(','));
        let (before, after) = (&c.text()[start..columns_at], star.unwrap_or(after));
        let others = if has_other_elements { ", " } else { "" };
        let (open, close) = if has_list { ("", others) } else { (" (", ")") };
        tree.without_columns = Some((format!("{before}{open}"), format!("{close}{after}")));
    }
    Ok(tree)
}

/// Parses one clause about the table itself, if one is next.
fn parse_table_clause(c: &mut TokenCursor<'_>, tree: &mut CreateTree) -> Result<bool> {
    let kind = tree.kind;
    let temporary = tree.temporary;
    if c.eat_words(&["append", "only"]) && kind == RelationKind::Table {
        tree.append_only = true;
    } else if kind == RelationKind::Table && c.eat_words(&["distributed", "by"]) {
        tree.distributed_by = name_list(c)?;
    } else if temporary && c.eat_words(&["on", "commit", "preserve", "rows"]) {
    } else if temporary && c.eat_words(&["on", "commit", "drop"]) {
        tree.is_dropped_at_commit = true;
    } else if temporary && c.at_words(&["on", "commit"]) {
        return Err(c
            .refuse("ON COMMIT DELETE ROWS")
            .with_hint("Use ON COMMIT DROP, or TRUNCATE the table."));
    } else if kind == RelationKind::Table && c.eat_words(&["on", "conflict"]) {
        tree.on_duplicate = Some(on_duplicate(c)?);
    } else if c.at_words(&["with", "version", "column"]) {
        return Err(c
            .refuse("WITH VERSION COLUMN")
            .with_hint("Use INSERT ... ON CONFLICT DO UPDATE ... WHERE."));
    } else if c.at_words(&["inherits"]) || c.at_words(&["partition"]) {
        return Err(c.refuse("table inheritance or partitioning"));
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Parses INCLUDE, WITH, EMIT or FORMAT, if one is next.
fn parse_connector_clause(c: &mut TokenCursor<'_>, tree: &mut CreateTree) -> Result<bool> {
    let offset = |c: &TokenCursor<'_>| c.byte().min(c.byte_range().1) - c.byte_range().0;
    let (kind, start) = (tree.kind, offset(c));
    if kind != RelationKind::Sink && c.eat_words(&["include"]) {
        include(c, tree)?;
    } else if c.eat_words(&["with"]) {
        tree.options_at = (kind == RelationKind::Sink || tree.watermark.is_some())
            .then(|| c.byte() - c.byte_range().0);
        tree.options.extend(options(c)?);
        tree.with_clauses.push(start..offset(c));
        let is_about_time = |name: &str| {
            kind != RelationKind::Sink
                && (name.starts_with("watermark.")
                    || name.starts_with(UPLOAD_PREFIX)
                    || name == "retention_seconds")
        };
        tree.time_options.extend(tree.options.extract_if(.., |name, _| is_about_time(name)));
        tree.zone =
            tree.options_at.and_then(|_| tree.options.remove("timezone")).or(tree.zone.take());
    } else if kind == RelationKind::Sink
        && (c.at_words(&EMIT_ON_CLOSE) || c.at_words(&EMIT_IMMEDIATELY))
    {
        tree.emits_on_close = parse_emit(c);
    } else if c.eat_words(&["format"]) {
        tree.format = c.identifier()?.to_lowercase();
        if c.eat_words(&["encode"]) {
            tree.encode = c.identifier()?.to_lowercase();
            tree.after_encoding = Some(c.byte_range().1.saturating_sub(c.byte()));
            if c.at(&Token::LParen) {
                tree.encode_options = options(c)?;
            }
        }
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Parses FROM, INTO or AS, if one is next.
fn parse_input_clause(c: &mut TokenCursor<'_>, tree: &mut CreateTree) -> Result<bool> {
    match tree.kind {
        RelationKind::Sink if c.eat_words(&["from"]) => tree.from = Some(c.object_name()?),
        RelationKind::Table if c.eat_words(&["from"]) => {
            let source = c.object_name()?;
            c.expect_words(&["table"])?;
            tree.captured = Some((source, c.string()?));
        }
        RelationKind::Sink if c.eat_words(&["into"]) => {
            let table = c.object_name()?;
            let columns = if c.at(&Token::LParen) { name_list(c)? } else { Vec::new() };
            tree.into = Some((table, columns));
        }
        RelationKind::Sink if c.eat_words(&["as"]) => tree.query = Some(sink_query(c)?),
        RelationKind::Table if c.eat_words(&["as"]) => {
            tree.query = Some(parse_query(c)?);
            tree.has_no_data = has_no_data(c);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Whether a schema, a sample or an upstream table can supply the columns.
fn discovers_columns(tree: &CreateTree) -> bool {
    let has_schema = ["schema.registry", "schema.location"]
        .iter()
        .any(|name| tree.encode_options.contains_key(*name));
    let has_connector =
        ["connector", "connection"].iter().any(|name| tree.options.contains_key(*name));
    let may_sample = has_connector && (tree.has_star || tree.columns.is_empty());
    tree.kind != RelationKind::Sink && (has_schema || may_sample || tree.captured.is_some())
}

/// `INCLUDE offset AS name`: a column for what a message carries besides its value. The connector
/// learns of it by an option.
fn include(c: &mut TokenCursor<'_>, tree: &mut CreateTree) -> Result<()> {
    let position = c.peek().map_or(0, |t| c.positions().of_location(t.span.start));
    let mut what = c.identifier()?.to_lowercase();
    let data_type = match what.as_str() {
        "header" => {
            let header = c.string()?;
            what = format!("header.{header}");
            if c.eat_words(&["varchar"]) || c.eat_words(&["text"]) {
                ast::DataType::Text
            } else {
                c.eat_words(&["bytea"]);
                ast::DataType::Bytea
            }
        }
        "key" => ast::DataType::Bytea,
        "topic" | "subject" => ast::DataType::Text,
        "payload" => ast::DataType::JSONB,
        "partition" => ast::DataType::Int(None),
        "offset" => ast::DataType::BigInt(None),
        "timestamp" => ast::DataType::Timestamp(None, ast::TimezoneInfo::WithTimeZone),
        _ => {
            return Err(Error::unsupported(format!(
                "INCLUDE {} is not supported",
                what.to_uppercase()
            ))
            .with_hint(
                "Known are KEY, PAYLOAD, TOPIC, SUBJECT, PARTITION, OFFSET, TIMESTAMP and HEADER \
                 'name'.",
            )
            .with_position(position));
        }
    };
    let name = if c.eat_words(&["as"]) {
        c.identifier()?
    } else {
        format!("_message_{}", what.replace('.', "_"))
    };
    tree.options.insert(format!("include.{what}"), name.clone());
    tree.columns.push(ColumnTree {
        name: LocatedName { name, position },
        data_type,
        not_null: false,
        default: None,
        generated: None,
        numbered: None,
    });
    Ok(())
}

/// The query of a sink ends where `WITH (name = ` begins: that is no query syntax.
fn sink_query(c: &mut TokenCursor<'_>) -> Result<(Box<ast::Query>, String)> {
    let rest = c.rest();
    let with = rest.windows(2).rposition(|w| {
        w[1].token == Token::LParen
            && matches!(&w[0].token, Token::Word(v) if v.quote_style.is_none() && v.value.eq_ignore_ascii_case("with"))
    });
    let end = with.unwrap_or(rest.len());
    query_of(c, emit_position(&rest[..end]).unwrap_or(end))
}

fn parse_columns(c: &mut TokenCursor<'_>, tree: &mut CreateTree) -> Result<()> {
    c.expect(&Token::LParen)?;
    while !c.eat(&Token::RParen) {
        if c.eat(&Token::Mul) {
            // `(*, PRIMARY KEY (id))`: the columns are discovered.
            tree.has_star = true;
            if c.eat(&Token::RParen) {
                return Ok(());
            }
            c.expect(&Token::Comma)?;
            continue;
        } else if c.at_words(&["watermark", "for"]) {
            parse_watermark(c, tree)?;
        } else if constraints::is_at_constraint(c) {
            tree.constraints.push(constraints::parse_of_table(c)?);
        } else if c.eat_words(&["like"]) {
            tree.likes.push(parse_like(c, tree.columns.len())?);
        } else {
            let column = parse_column(c, &mut tree.constraints)?;
            tree.columns.push(column);
            if tree.columns.len() > super::MAX_COLUMNS {
                return Err(Error::user(
                    SqlState("54011"),
                    format!("tables can have at most {} columns", super::MAX_COLUMNS),
                ));
            }
        }
        for key in tree
            .constraints
            .extract_if(.., |constraint| matches!(constraint.kind, ConstraintKind::PrimaryKey))
        {
            if !tree.primary_key.is_empty() {
                let error = Error::user(
                    SqlState::INVALID_TABLE_DEFINITION,
                    "multiple primary keys are not allowed",
                );
                return Err(error.with_position(key.columns[0].position));
            }
            (tree.primary_key, tree.key_name) = (key.columns, key.name);
        }
        if c.eat(&Token::RParen) {
            return Ok(());
        }
        c.expect(&Token::Comma)?;
    }
    Ok(())
}

fn parse_like(c: &mut TokenCursor<'_>, after: usize) -> Result<LikeTree> {
    const ALL: [&str; 9] = [
        "comments",
        "compression",
        "constraints",
        "defaults",
        "generated",
        "identity",
        "indexes",
        "statistics",
        "storage",
    ];
    let mut like = LikeTree { table: c.object_name()?, after, including: Vec::new() };
    loop {
        let is_included = c.eat_words(&["including"]);
        if !is_included && !c.eat_words(&["excluding"]) {
            return Ok(like);
        }
        let meant = if c.eat_words(&["all"]) {
            ALL.to_vec()
        } else {
            vec![
                ALL.into_iter()
                    .find(|word| c.eat_words(&[word]))
                    .ok_or_else(|| c.syntax_error())?,
            ]
        };
        like.including.retain(|word| !meant.contains(word));
        like.including.extend(meant.into_iter().filter(|_| is_included));
    }
}

fn parse_watermark(c: &mut TokenCursor<'_>, tree: &mut CreateTree) -> Result<()> {
    if tree.watermark.is_some() {
        return Err(c.refuse("more than one WATERMARK"));
    }
    c.expect_words(&["watermark", "for"])?;
    let column = named(c)?;
    c.expect_words(&["as"])?;
    tree.watermark = Some((column, expression(c)?));
    if c.at_words(&["with", "ttl"]) {
        return Err(c
            .refuse("WATERMARK ... WITH TTL")
            .with_hint("Use an APPEND ONLY table with retention_seconds."));
    }
    Ok(())
}

/// A column definition. Its constraints, but for NOT NULL, are added to the table's.
pub(super) fn parse_column(
    c: &mut TokenCursor<'_>,
    table: &mut Vec<ConstraintTree>,
) -> Result<ColumnTree> {
    let position = c.peek().map_or(0, |t| c.positions().of_location(t.span.start));
    let name = LocatedName { name: c.identifier()?, position };
    parse_column_type(c, name, table)
}

/// What follows the name of a column or a domain.
pub(super) fn parse_column_type(
    c: &mut TokenCursor<'_>,
    name: LocatedName,
    table: &mut Vec<ConstraintTree>,
) -> Result<ColumnTree> {
    let data_type = c.sqlparser_element(|p| p.parse_data_type())?;
    let serial = sequences::serial(&data_type);
    let numbered = serial
        .as_ref()
        .map(|_| SequenceColumn { identity: None, options: SequenceOptions::default() });
    let data_type = serial.unwrap_or(data_type);
    let mut column =
        ColumnTree { name, data_type, not_null: false, default: None, generated: None, numbered };
    loop {
        let name = if c.eat_words(&["constraint"]) { Some(c.identifier()?) } else { None };
        if let Some(constraint) = constraints::parse(c, name, Some(&column.name))? {
            table.push(constraint);
        } else if let Some(identity) = sequences::parse_identity(c)? {
            column.numbered = Some(identity);
        } else if c.eat_words(&["not", "null"]) {
            column.not_null = true;
        } else if c.eat_words(&["null"]) {
        } else if c.eat_words(&["default"]) {
            column.default = Some(expression(c)?);
        } else if c.eat_words(&["generated", "always", "as"]) {
            column.generated = Some(constraints::parenthesized(c)?);
            c.eat_words(&["stored"]);
        } else if c.eat_words(&["as"]) {
            column.generated = Some(expression(c)?);
        } else if !constraints::skip_collation(c)? {
            return Ok(column);
        }
    }
}

/// A name with its position.
pub(super) fn named(c: &mut TokenCursor<'_>) -> Result<LocatedName> {
    let position = c.peek().map_or(0, |t| c.positions().of_location(t.span.start));
    Ok(LocatedName { name: c.identifier()?, position })
}

pub(super) fn expression(c: &mut TokenCursor<'_>) -> Result<ast::Expr> {
    let mut expr = c.column_expression()?;
    check_depth(&mut expr)?;
    Ok(expr)
}

/// `(a, b, c)`.
pub(super) fn name_list(c: &mut TokenCursor<'_>) -> Result<Vec<LocatedName>> {
    c.expect(&Token::LParen)?;
    let mut names = Vec::new();
    loop {
        let position = c.peek().map_or(0, |t| c.positions().of_location(t.span.start));
        names.push(LocatedName { name: c.identifier()?, position });
        if c.eat(&Token::RParen) {
            return Ok(names);
        }
        c.expect(&Token::Comma)?;
    }
}
