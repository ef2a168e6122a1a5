//! Text to trees: one token stream per statement; our own statements by hand, the rest by sqlparser
//! with the Postgres dialect.
//!
//! The text is tokenised once and split at semicolons. Nesting is limited before anything recursive
//! runs, so that no text, however deep, overflows a stack: it gets SQLSTATE 54001. Syntax errors
//! have Postgres' wording and a position in the whole text.

mod alter;
mod ambiguous_queries;
mod array_parameters;
mod balance;
mod bulk_insert;
mod cdc;
mod conflict_target;
mod constraints;
mod copy;
mod create;
mod cursor;
mod database;
mod dialect;
mod drop;
mod feed;
mod fields;
mod functions;
mod index;
mod infix;
mod integers;
mod limits;
mod locking;
mod memo;
pub mod nested_types;
#[cfg(test)]
mod nesting_tests;
mod objects;
mod options;
mod parameter_insert;
mod privileges;
mod resource_groups;
mod roles;
mod sequences;
mod show;
mod text;
pub(crate) mod token_rewrites;
mod transaction;
pub(crate) mod traversal;
mod unsupported;
pub mod upload_options;
mod using;
mod walk;
mod weight;
mod words;

pub use alter::{AlterAction, AlterTree};
pub(crate) use bulk_insert::BulkInsertTree;
pub use cdc::CdcTree;
pub(crate) use conflict_target::conflict_target;
pub use constraints::{ConstraintKind, ConstraintTree, ReferencesTree};
pub use create::{ColumnTree, CreateTree, CreateViewTree, LikeTree, LocatedName};
pub(crate) use create::{CopySource, CopyTree};
pub(crate) use cursor::TokenCursor;
pub use cursor::fold;
pub use database::DatabaseTree;
pub(crate) use feed::FeedTree;
pub use feed::SubscriptionTree;
pub use fields::spread;
pub use functions::FunctionTree;
pub use index::{IndexKeyTree, IndexTree};
pub use limits::{
    MAX_ARITHMETIC, MAX_COLUMNS, MAX_DEPTH, MAX_ITEMS, MAX_NESTING, MAX_RELATIONS,
    MAX_SET_OPERATIONS, MAX_TEXT,
};
pub(crate) use limits::{check_depth, too_deep};
pub use objects::ObjectTree;
pub(crate) use parameter_insert::ParameterInsertTree;
pub use privileges::{GrantTargets, PrivilegeTree};
pub use resource_groups::ResourceGroupTree;
pub use roles::{RoleClauses, RoleTree};
pub use sequences::{SequenceColumn, SequenceOptions};
pub use show::ShowTree;
pub use text::TextPositions;
pub use transaction::TransactionTree;
pub(crate) use using::JOIN_ALIAS;
pub(crate) use walk::has_query;
pub use walk::{walk, walk_mut};
pub use weight::of_parsed as weight;
pub use weight::of_text as weight_of_text;
pub(crate) use words::SqlWords;

use crate::statement::{
    AdminCommand, CursorOptions, FeedDestination, FetchDirection, ParsedStatement,
};
use eddyline_expr::cancellation;
use eddyline_protocol::RelationKind;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName, Statement};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use std::sync::Arc;

/// Stack that parsing and planning run on. Pages that are not touched cost nothing.
const STACK_BYTES: usize = 256 << 20;

/// A statement's tree.
#[derive(Clone, Debug)]
pub enum StatementTree {
    /// A statement parsed by sqlparser.
    Sql(Box<Statement>),
    /// CREATE SOURCE, TABLE, SINK.
    Create(Box<CreateTree>),
    /// CREATE VIEW, CREATE MATERIALIZED VIEW.
    CreateView(Box<CreateViewTree>),
    /// DROP of relations.
    Drop {
        kind: RelationKind,
        if_exists: bool,
        names: Vec<ObjectName>,
        cascade: bool,
    },
    /// SHOW of catalog objects and jobs; DESCRIBE.
    Show(ShowTree),
    /// A command that needs no plan.
    Admin(AdminCommand),
    /// VERIFY MATERIALIZED VIEW.
    Verify {
        view: ObjectName,
    },
    /// `VERIFY SINK name [REPAIR]`.
    VerifySink {
        sink: ObjectName,
        repairs: bool,
    },
    /// Transaction control.
    Transaction(TransactionTree),
    /// CREATE and DROP DATABASE.
    Database(DatabaseTree),
    /// EXPLAIN.
    Explain {
        inner: Box<ParsedStatement>,
        /// ANALYZE.
        analyze: bool,
        /// FORMAT JSON.
        json: bool,
    },
    /// EXPLAIN ANALYZE of a running job.
    ExplainJob {
        name: ObjectName,
    },
    /// PREPARE: the statement has its own tree.
    Prepare {
        name: String,
        types: Vec<ast::DataType>,
        statement: Box<ParsedStatement>,
    },
    /// DECLARE .. CURSOR FOR query.
    Declare {
        name: String,
        query: Box<ast::Query>,
        options: CursorOptions,
    },
    /// FETCH and MOVE; CLOSE.
    Fetch {
        name: String,
        motion: FetchDirection,
        only_moves: bool,
        /// How long a change feed may be waited for.
        timeout: Option<String>,
    },
    /// SUBSCRIBE, and cursors over feeds.
    Subscribe(Box<FeedTree>),
    Close {
        name: Option<String>,
    },
    /// RESET.
    Reset {
        name: Option<String>,
    },
    /// Secrets, connections, options of connectors.
    Object(Box<objects::ObjectTree>),
    /// A statement that is accepted and has no effect.
    Nothing {
        tag: &'static str,
    },
    /// COPY, options resolved.
    Copy(Box<create::CopyTree>),
    /// A long INSERT of constants.
    Rows(Box<BulkInsertTree>),
    /// A long INSERT of parameters.
    ParameterRows(Box<ParameterInsertTree>),
}

impl StatementTree {
    /// The option `timezone` of a view or sink.
    pub fn zone_option(&self) -> Option<&str> {
        match self {
            StatementTree::CreateView(view) => view.zone.as_deref(),
            StatementTree::Create(sink) => sink.zone.as_deref(),
            _ => None,
        }
    }

    /// Whether it is a query that ends in LIMIT or FETCH.
    pub(crate) fn has_limit(&self) -> bool {
        let StatementTree::Sql(statement) = self else { return false };
        let Statement::Query(query) = statement.as_ref() else { return false };
        query.fetch.is_some()
            || matches!(
                query.limit_clause,
                Some(ast::LimitClause::LimitOffset { limit: Some(_), .. })
            )
    }

    /// Whether the statement says EMIT ON WINDOW CLOSE.
    pub fn emits_on_close(&self) -> bool {
        matches!(self, StatementTree::CreateView(view) if view.emits_on_close)
            || matches!(self, StatementTree::Create(sink) if sink.emits_on_close)
    }
}

/// Runs `f` on a stack that is large enough for [`MAX_DEPTH`].
pub fn on_big_stack<T>(f: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(128 << 20, STACK_BYTES, f)
}

/// Splits a text into statements and parses each. As in PostgreSQL, one syntax error rejects the
/// whole text.
pub fn parse(text: &str) -> Result<Vec<ParsedStatement>> {
    parse_within(text, |_| Ok(()))
}

/// Like `parse`, but first calls `room` with the estimated memory in bytes, and fails if that
/// fails.
pub fn parse_within(
    text: &str,
    room: impl FnOnce(usize) -> Result<()>,
) -> Result<Vec<ParsedStatement>> {
    if text.len() > MAX_TEXT {
        return Err(Error::user(
            SqlState::LIMIT_EXCEEDED,
            format!("a statement may have at most {MAX_TEXT} bytes"),
        ));
    }
    match bulk_insert::long_insert(text).or_else(|| parameter_insert::long_insert(text)) {
        Some(insert) => Ok(vec![insert]),
        None => {
            room(weight::of_text(text))?;
            parse_statements(text)
        }
    }
}

/// The tokens of a text, with what sqlparser does not know rewritten.
fn tokenized(text: &str) -> Result<(Arc<TextPositions>, Vec<TokenWithSpan>)> {
    let positions = Arc::new(TextPositions::new(text));
    let tokens = Tokenizer::new(&dialect::PostgresDialect::default(), text)
        .tokenize_with_location()
        .map_err(|e| text::tokenizer_error(e, &positions, text))?;
    let tokens = tokens
        .into_iter()
        .filter(|t| !matches!(t.token, Token::Whitespace(_) | Token::EOF))
        .collect();
    let tokens = integers::in_decimal(tokens, text, &positions)?;
    let tokens = conflict_target::with_targets_packed(text, &positions, tokens);
    let tokens = token_rewrites::rewritten(
        fields::with_stars_named(using::with_aliases_inside(token_rewrites::with_strings_joined(
            tokens,
        ))),
        &positions,
    )?;
    Ok((positions, locking::with_locks_last(tokens)))
}

/// Parses a text without the bulk INSERT fast path.
fn parse_statements(text: &str) -> Result<Vec<ParsedStatement>> {
    let (positions, tokens) = tokenized(text)?;
    let mut statements = Vec::new();
    let mut rest = tokens.as_slice();
    while !rest.is_empty() {
        cancellation::point();
        let end = rest.iter().position(|t| t.token == Token::SemiColon).unwrap_or(rest.len());
        let one = &rest[..end];
        if !one.is_empty() {
            limits::limit_nesting(one, &positions)?;
            statements.push(on_big_stack(|| parse_one(text, &positions, one))?);
        }
        rest = rest.get(end + 1..).unwrap_or(&[]);
    }
    Ok(statements)
}

/// Parses the tokens of one statement.
pub(crate) fn parse_one(
    text: &str,
    positions: &Arc<TextPositions>,
    tokens: &[TokenWithSpan],
) -> Result<ParsedStatement> {
    let mut cursor = TokenCursor::new(text, positions, tokens);
    let tree = parse_tree(&mut cursor)?;
    cursor.expect_end()?;
    let (start, end) = cursor.byte_range();
    Ok(ParsedStatement {
        text: text[start..end].to_string(),
        offset: positions.chars_before(start),
        tree,
        positions: positions.clone(),
    })
}

/// VERIFY of a view or a sink.
fn parse_verify(c: &mut TokenCursor<'_>) -> Result<Option<StatementTree>> {
    Ok(if c.eat_words(&["verify", "materialized", "view"]) {
        Some(StatementTree::Verify { view: c.object_name()? })
    } else if c.eat_words(&["verify", "sink"]) {
        Some(StatementTree::VerifySink {
            sink: c.object_name()?,
            repairs: c.eat_words(&["repair"]),
        })
    } else {
        None
    })
}

fn parse_tree(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    if let Some(command) = AdminCommand::parse(c)? {
        return Ok(StatementTree::Admin(command));
    }
    if let Some(tree) = objects::parse_object(c)? {
        return Ok(tree);
    }
    if let Some(error) = unsupported::statement(c) {
        return Err(error);
    }
    if let Some(tree) = database::parse(c)? {
        return Ok(StatementTree::Database(tree));
    } else if c.eat_words(&["create", "extension"]) {
        return parse_extension(c);
    } else if c.at_words(&["create"]) {
        if let Some(tree) = create::parse_create(c)? {
            return Ok(tree);
        }
    } else if c.at_words(&["drop"]) {
        if let Some(tree) = drop::parse_drop(c)? {
            return Ok(tree);
        }
    } else if c.at_words(&["show"]) || c.at_words(&["describe"]) || c.at_words(&["desc"]) {
        if let Some(tree) = show::parse_show(c)? {
            return Ok(tree);
        }
    } else if c.at_words(&["explain"]) {
        return parse_explain(c);
    } else if let Some(tree) = parse_verify(c)? {
        return Ok(tree);
    } else if let Some(tree) = transaction::parse(c)? {
        return Ok(StatementTree::Transaction(tree));
    } else if c.at_words(&["prepare"]) {
        return parse_prepare(c);
    } else if c.at_words(&["subscribe"]) {
        return Ok(StatementTree::Subscribe(Box::new(feed::parse_subscribe(
            c,
            FeedDestination::Rows,
        )?)));
    } else if c.at_words(&["declare"]) {
        return parse_declare(c);
    } else if c.eat_words(&["fetch"]) {
        return parse_fetch(c, false);
    } else if c.eat_words(&["move"]) {
        return parse_fetch(c, true);
    } else if c.eat_words(&["close"]) {
        let name = if c.eat_words(&["all"]) { None } else { Some(c.identifier()?) };
        return Ok(StatementTree::Close { name });
    } else if c.eat_words(&["reset"]) {
        return parse_reset(c);
    } else if c.at_words(&["vacuum"]) {
        // Background compaction covers plain VACUUM. Only FULL forces the compactions that it
        // skips.
        let all = c.at_words(&["vacuum", "full"])
            || c.rest().iter().take_while(|t| t.token != Token::RParen).any(|t| word(t) == "full");
        c.skip_all();
        return Ok(if all {
            StatementTree::Admin(AdminCommand::Compact)
        } else {
            StatementTree::Nothing { tag: "VACUUM" }
        });
    } else if c.at_words(&["copy"]) {
        return copy::parse_copy(c);
    }
    let mut statement = if c.at_words(&["insert"]) {
        parse_insert(c)?
    } else {
        c.sqlparser(|p| p.parse_statement())?
    };
    check_depth(&mut statement)?;
    Ok(StatementTree::Sql(Box::new(statement)))
}

/// These extensions are built in. PostgreSQL has `plpgsql` from the start, so dumps name it even if
/// nothing uses it.
fn parse_extension(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    c.if_not_exists();
    let name = c.identifier()?;
    let schema = match name.as_str() {
        "vector" | "pgcrypto" | "uuid-ossp" | "pg_stat_statements" => "public",
        "plpgsql" | "eddyline" => "pg_catalog",
        _ => {
            return Err(Error::unsupported(format!("extension \"{name}\" is not supported"))
                .with_hint(
                    "The extensions are vector, pg_stat_statements, pgcrypto and uuid-ossp.",
                ));
        }
    };
    c.eat_words(&["with"]);
    if c.eat_words(&["schema"]) && c.identifier()? != schema {
        return Err(Error::unsupported(format!(
            "extension \"{name}\" in a schema other than {schema} is not supported"
        )));
    }
    c.eat_words(&["cascade"]);
    Ok(StatementTree::Nothing { tag: "CREATE EXTENSION" })
}

/// INSERT. sqlparser lacks OVERRIDING SYSTEM VALUE, so the clause is stored in Hive's `overwrite`
/// flag.
fn parse_insert(c: &mut TokenCursor<'_>) -> Result<Statement> {
    let overriding =
        c.rest().windows(3).position(|w| word(&w[0]) == "overriding" && word(&w[2]) == "value");
    let Some(at) = overriding else { return c.sqlparser(|p| p.parse_statement()) };
    if word(&c.rest()[at + 1]) != "system" {
        return Err(c.refuse("OVERRIDING USER VALUE"));
    }
    let tokens = [&c.rest()[..at], &c.rest()[at + 3..]].concat();
    let mut inner = TokenCursor::new(c.text(), c.positions(), &tokens);
    let mut statement = inner.sqlparser(|p| p.parse_statement())?;
    inner.expect_end()?;
    c.skip_all();
    if let Statement::Insert(insert) = &mut statement {
        insert.overwrite = true;
    }
    Ok(statement)
}

/// A word in lower case; empty for other tokens.
fn word(token: &TokenWithSpan) -> String {
    match &token.token {
        Token::Word(w) if w.quote_style.is_none() => w.value.to_lowercase(),
        _ => String::new(),
    }
}

fn parse_explain(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    c.next();
    let (mut analyze, mut json) = (c.eat_words(&["analyze"]), false);
    c.eat_words(&["verbose"]);
    if c.eat(&Token::LParen) {
        // Other options select details that are always shown.
        while !c.eat(&Token::RParen) {
            if c.eat_words(&["analyze"]) {
                analyze = !c.at_words(&["false"]) && !c.at_words(&["off"]);
            } else if c.eat_words(&["format"]) {
                json = c.eat_words(&["json"]);
                if !json && !c.eat_words(&["text"]) {
                    return Err(c
                        .refuse("EXPLAIN in this format")
                        .with_hint("Formats are TEXT and JSON."));
                }
            } else if c.next().is_none() {
                return Err(c.syntax_error());
            }
        }
    }
    if analyze && json {
        return Err(c.refuse("EXPLAIN ANALYZE in format JSON"));
    }
    if analyze && (c.eat_words(&["materialized", "view"]) || c.eat_words(&["sink"])) {
        return Ok(StatementTree::ExplainJob { name: c.object_name()? });
    }
    let inner = parse_inner(c)?;
    Ok(StatementTree::Explain { inner: Box::new(inner), analyze, json })
}

/// The statement inside EXPLAIN or PREPARE, which cannot be nested.
fn parse_inner(c: &mut TokenCursor<'_>) -> Result<ParsedStatement> {
    if c.at_words(&["explain"]) || c.at_words(&["prepare"]) {
        return Err(c.syntax_error());
    }
    let inner = parse_one(c.text(), c.positions(), c.rest())?;
    c.skip_all();
    Ok(inner)
}

fn parse_prepare(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    c.next();
    let name = c.identifier()?;
    let mut types = Vec::new();
    if c.eat(&Token::LParen) {
        loop {
            types.push(c.sqlparser_element(|p| p.parse_data_type())?);
            if !c.eat(&Token::Comma) {
                break;
            }
        }
        c.expect(&Token::RParen)?;
    }
    c.expect_words(&["as"])?;
    let statement = parse_inner(c)?;
    Ok(StatementTree::Prepare { name, types, statement: Box::new(statement) })
}

fn parse_declare(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    c.next();
    let name = c.identifier()?;
    if c.eat_words(&["subscription", "cursor"]) {
        return feed::parse_cursor(c, name);
    }
    let mut options = CursorOptions::default();
    while !c.eat_words(&["cursor"]) {
        if c.eat_words(&["scroll"]) {
            options.scroll = true;
        } else if c.eat_words(&["binary"]) {
            options.binary = true;
        } else if !(c.eat_words(&["no", "scroll"])
            || c.eat_words(&["insensitive"])
            || c.eat_words(&["asensitive"]))
        {
            return Err(c.syntax_error());
        }
    }
    if c.eat_words(&["with", "hold"]) {
        options.hold = true;
    } else {
        c.eat_words(&["without", "hold"]);
    }
    c.expect_words(&["for"])?;
    if c.at_words(&["subscribe"]) {
        return Ok(StatementTree::Subscribe(Box::new(feed::parse_subscribe(
            c,
            FeedDestination::Cursor(name),
        )?)));
    }
    let mut query = c.sqlparser(|p| p.parse_query())?;
    check_depth(query.as_mut())?;
    Ok(StatementTree::Declare { name, query, options })
}

fn parse_fetch(c: &mut TokenCursor<'_>, only_moves: bool) -> Result<StatementTree> {
    let motion = if c.eat_words(&["next"]) {
        FetchDirection::Forward(Some(1))
    } else if c.eat_words(&["prior"]) {
        FetchDirection::Backward(Some(1))
    } else if c.eat_words(&["first"]) {
        FetchDirection::Absolute(1)
    } else if c.eat_words(&["last"]) {
        FetchDirection::Absolute(-1)
    } else if c.eat_words(&["absolute"]) {
        FetchDirection::Absolute(signed_count(c)?.ok_or_else(|| c.syntax_error())?)
    } else if c.eat_words(&["relative"]) {
        FetchDirection::Relative(signed_count(c)?.ok_or_else(|| c.syntax_error())?)
    } else if c.eat_words(&["all"]) || c.eat_words(&["forward", "all"]) {
        FetchDirection::Forward(None)
    } else if c.eat_words(&["backward", "all"]) {
        FetchDirection::Backward(None)
    } else {
        let back = c.eat_words(&["backward"]);
        if !back {
            c.eat_words(&["forward"]);
        }
        let count = signed_count(c)?.unwrap_or(1);
        match if back { count.checked_neg().unwrap_or(i64::MAX) } else { count } {
            0 => FetchDirection::Relative(0),
            n if n > 0 => FetchDirection::Forward(Some(n.unsigned_abs())),
            n => FetchDirection::Backward(Some(n.unsigned_abs())),
        }
    };
    if !c.eat_words(&["from"]) {
        c.eat_words(&["in"]);
    }
    let name = c.identifier()?;
    Ok(StatementTree::Fetch { name, motion, only_moves, timeout: feed::parse_timeout(c)? })
}

/// A number with an optional sign.
fn signed_count(c: &mut TokenCursor<'_>) -> Result<Option<i64>> {
    let negative = c.eat(&Token::Minus);
    if !negative {
        c.eat(&Token::Plus);
    }
    match c.eat_number() {
        Some(n) => {
            let n = i64::try_from(n).map_err(|_| c.syntax_error())?;
            Ok(Some(if negative { -n } else { n }))
        }
        None if negative => Err(c.syntax_error()),
        None => Ok(None),
    }
}

fn parse_reset(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    if c.eat_words(&["all"]) {
        return Ok(StatementTree::Reset { name: None });
    }
    let mut name =
        if c.eat_words(&["time", "zone"]) { "timezone".to_owned() } else { c.identifier()? };
    while c.eat(&Token::Period) {
        name.push('.');
        name.push_str(&c.identifier()?);
    }
    Ok(StatementTree::Reset { name: Some(name) })
}
