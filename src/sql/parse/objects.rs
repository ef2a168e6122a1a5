//! Dispatches DDL on catalog objects, and parses secrets, connections and connector options.

use super::alter::{self, AlterTree};
use super::feed::{SubscriptionTree, parse_subscription};
use super::index::{self, IndexTree};
use super::options::options;
use super::privileges::{self, PrivilegeTree};
use super::roles::{self, RoleTree};
use super::sequences::{SequenceOptions, parse_options};
use super::{StatementTree, TokenCursor};
use eddyline_protocol::RelationKind;
use eddyline_types::vnode::VNODE_COUNT;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::ObjectName;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::BTreeMap;

/// A statement about a catalog object.
#[derive(Clone, Debug)]
pub enum ObjectTree {
    ResourceGroup(super::ResourceGroupTree),
    /// `CREATE SECRET name [WITH (backend = 'meta')] AS 'value'`; `ALTER SECRET name AS 'value'`.
    SetSecret {
        name: String,
        value: String,
        replace: bool,
        if_not_exists: bool,
    },
    /// `CREATE CONNECTION name WITH (...)`.
    CreateConnection {
        name: String,
        options: BTreeMap<String, String>,
        if_not_exists: bool,
    },
    /// DROP SECRET, DROP CONNECTION.
    Drop {
        secret: bool,
        name: String,
        if_exists: bool,
    },
    /// `ALTER SOURCE | TABLE | SINK name SET (option = value, ...)`, or `SET option = value`;
    /// `None`: DEFAULT. PAUSE and RESUME are an option, too.
    Configure {
        kind: RelationKind,
        name: ObjectName,
        changes: BTreeMap<String, Option<String>>,
    },
    /// `ALTER TABLE | VIEW | MATERIALIZED VIEW | SOURCE | SINK | INDEX | SEQUENCE [IF EXISTS] name
    /// RENAME TO new`.
    Rename {
        name: ObjectName,
        new: String,
        if_exists: bool,
    },
    /// `ALTER TABLE | VIEW | MATERIALIZED VIEW | SOURCE | SINK name SWAP WITH other`.
    Swap {
        name: ObjectName,
        other: ObjectName,
    },
    /// `ALTER TABLE | MATERIALIZED VIEW | SINK | INDEX [IF EXISTS] name SET PARALLELISM = n`; 0:
    /// ADAPTIVE or DEFAULT.
    Parallelism {
        kind: RelationKind,
        name: ObjectName,
        shards: u64,
        if_exists: bool,
    },
    /// `ALTER MATERIALIZED VIEW | SINK | INDEX name SET backfill_rate_limit = n | DEFAULT`.
    BackfillRateLimit {
        name: ObjectName,
        rows_per_second: Option<u64>,
    },
    /// ALTER TABLE of columns and constraints.
    AlterTable(AlterTree),
    /// CREATE FUNCTION in a language other than SQL, and CREATE AGGREGATE.
    CreateFunction(Box<super::FunctionTree>),
    DropAggregate(sqlparser::ast::DropFunction),
    /// CREATE INDEX.
    CreateIndex(IndexTree),
    CreateSubscription(SubscriptionTree),
    /// CREATE DOMAIN, as a column named `value`.
    CreateDomain {
        name: ObjectName,
        column: Box<super::ColumnTree>,
        constraints: Vec<super::ConstraintTree>,
    },
    /// `ALTER kind [IF EXISTS] name SET SCHEMA schema`.
    SetSchema {
        name: ObjectName,
        schema: String,
        if_exists: bool,
    },
    /// `ALTER SCHEMA name RENAME TO new`.
    RenameSchema {
        name: String,
        new: String,
    },
    /// CREATE SEQUENCE.
    CreateSequence {
        name: ObjectName,
        options: SequenceOptions,
        if_not_exists: bool,
    },
    /// ALTER SEQUENCE.
    AlterSequence {
        name: ObjectName,
        options: SequenceOptions,
        if_exists: bool,
    },
    /// Users.
    Role(RoleTree),
    /// GRANT, REVOKE and ownership.
    Privileges(PrivilegeTree),
    Cdc(super::CdcTree),
    /// REFRESH MATERIALIZED VIEW, which has no effect because views are always current.
    Refresh {
        name: ObjectName,
    },
    /// `ALTER SOURCE | TABLE name REFRESH SCHEMA`.
    RefreshSchema {
        kind: RelationKind,
        name: ObjectName,
    },
    /// COMMENT ON a relation, or (`None`) a column.
    Comment {
        kind: Option<RelationKind>,
        name: ObjectName,
        text: Option<String>,
    },
    /// COMMENT ON CONSTRAINT.
    ConstraintComment {
        table: ObjectName,
        constraint: String,
        text: Option<String>,
    },
    /// `DISMISS ERRORS OF relation`.
    DismissErrors(ObjectName),
    /// `REPLAY ERRORS OF relation [INTO table] [WHERE condition]`, or the same with `LATE ROWS`.
    Replay {
        is_late: bool,
        from: ObjectName,
        into: Option<ObjectName>,
        condition: Option<String>,
    },
}

fn tree(object: ObjectTree) -> Option<StatementTree> {
    Some(StatementTree::Object(Box::new(object)))
}

fn parse_rename(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    let kinds = [
        &["materialized", "view"][..],
        &["table"],
        &["view"],
        &["source"],
        &["sink"],
        &["index"],
        &["sequence"],
        &["type"],
        &["domain"],
    ];
    let mut ahead = c.clone();
    if !ahead.eat_words(&["alter"]) || !kinds.into_iter().any(|words| ahead.eat_words(words)) {
        return Ok(None);
    }
    let if_exists = ahead.eat_words(&["if", "exists"]);
    ahead.eat_words(&["only"]);
    let name = ahead.object_name()?;
    let found = if ahead.eat_words(&["rename", "to"]) {
        ObjectTree::Rename { name, new: ahead.identifier()?, if_exists }
    } else if !if_exists && ahead.eat_words(&["swap", "with"]) {
        ObjectTree::Swap { name, other: ahead.object_name()? }
    } else {
        return Ok(None);
    };
    *c = ahead;
    Ok(Some(found))
}

fn parse_relocation(c: &mut TokenCursor<'_>) -> Option<ObjectTree> {
    const KINDS: [&str; 9] = [
        "materialized view",
        "table",
        "view",
        "source",
        "sink",
        "sequence",
        "subscription",
        "type",
        "domain",
    ];
    let mut ahead = c.clone();
    ahead.eat_words(&["alter"]).then_some(())?;
    let found = if ahead.eat_words(&["schema"]) {
        let name = ahead.identifier().ok().filter(|_| ahead.eat_words(&["rename", "to"]))?;
        ObjectTree::RenameSchema { name, new: ahead.identifier().ok()? }
    } else {
        KINDS.iter().find(|kind| ahead.eat_words(&Vec::from_iter(kind.split(' '))))?;
        let if_exists = ahead.eat_words(&["if", "exists"]);
        ahead.eat_words(&["only"]);
        let name = ahead.object_name().ok().filter(|_| {
            super::unsupported::is_at_set_action(&ahead) && ahead.eat_words(&["set", "schema"])
        })?;
        ObjectTree::SetSchema { name, schema: ahead.identifier().ok()?, if_exists }
    };
    *c = ahead;
    Some(found)
}

fn parse_backfill_rate_limit(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    let mut ahead = c.clone();
    if !ahead.eat_words(&["alter"])
        || ![&["materialized", "view"][..], &["sink"], &["index"]]
            .into_iter()
            .any(|words| ahead.eat_words(words))
    {
        return Ok(None);
    }
    let Some(name) =
        ahead.object_name().ok().filter(|_| ahead.eat_words(&["set", "backfill_rate_limit"]))
    else {
        return Ok(None);
    };
    *c = ahead;
    if !c.eat_words(&["to"]) {
        c.expect(&Token::Eq)?;
    }
    let rows_per_second = if c.eat_words(&["default"]) {
        None
    } else {
        Some(c.eat_number().ok_or_else(|| c.syntax_error())?)
    };
    Ok(Some(ObjectTree::BackfillRateLimit { name, rows_per_second }))
}

fn parse_parallelism(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    let is_word = |t: &TokenWithSpan, word: &str| matches!(&t.token, Token::Word(w) if w.value.eq_ignore_ascii_case(word));
    if !c.rest().windows(2).any(|pair| is_word(&pair[0], "set") && is_word(&pair[1], "parallelism"))
    {
        return Ok(None);
    }
    let kinds = [
        (&["alter", "materialized", "view"][..], RelationKind::MaterializedView),
        (&["alter", "table"][..], RelationKind::Table),
        (&["alter", "sink"][..], RelationKind::Sink),
        (&["alter", "index"][..], RelationKind::Index),
        (&["alter", "source"][..], RelationKind::Source),
    ];
    let Some((_, kind)) = kinds.into_iter().find(|(words, _)| c.eat_words(words)) else {
        return Ok(None);
    };
    let if_exists = c.eat_words(&["if", "exists"]);
    let name = c.object_name()?;
    c.expect_words(&["set", "parallelism"])?;
    if !c.eat(&Token::Eq) {
        c.eat_words(&["to"]);
    }
    let is_default = c.eat_words(&["adaptive"]) || c.eat_words(&["default"]);
    let shards = if is_default { 0 } else { c.eat_number().ok_or_else(|| c.syntax_error())? };
    if !is_default && !(1..=VNODE_COUNT as u64).contains(&shards) {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("parallelism must be between 1 and {VNODE_COUNT}"),
        ));
    }
    Ok(Some(ObjectTree::Parallelism { kind, name, shards, if_exists }))
}

/// A rule of the grammar. It returns `None` for another statement.
type ObjectRule = fn(&mut TokenCursor<'_>) -> Result<Option<ObjectTree>>;

/// The first rule that matches wins.
const RULES: &[ObjectRule] = &[
    |c| Ok(super::resource_groups::parse(c)?.map(ObjectTree::ResourceGroup)),
    parse_rename,
    |c| Ok(parse_relocation(c)),
    |c| Ok(privileges::parse_privileges(c)?.map(ObjectTree::Privileges)),
    refuse_view_options,
    parse_secret,
    parse_connection,
    |c| Ok(roles::parse_role(c)?.map(ObjectTree::Role)),
    parse_replay,
    parse_refresh,
    parse_comment,
    parse_create_subscription,
    parse_domain,
    parse_sequence,
    parse_backfill_rate_limit,
    parse_parallelism,
    |c| Ok(index::parse_index(c)?.map(ObjectTree::CreateIndex)),
    |c| Ok(alter::parse_alter(c)?.map(ObjectTree::AlterTable)),
    parse_drop_secret_or_connection,
    |c| parse_alter_connector(c, "source", RelationKind::Source),
    |c| parse_alter_connector(c, "table", RelationKind::Table),
    |c| parse_alter_connector(c, "sink", RelationKind::Sink),
];

/// `None` if this is another statement.
pub(super) fn parse_object(c: &mut TokenCursor<'_>) -> Result<Option<StatementTree>> {
    if let Some(capture) = super::cdc::parse_cdc(c)? {
        return Ok(tree(ObjectTree::Cdc(capture)));
    }
    if let Some(function) = super::functions::parse(c)? {
        return Ok(Some(function));
    }
    for rule in RULES {
        if let Some(object) = rule(c)? {
            return Ok(tree(object));
        }
    }
    Ok(None)
}

fn refuse_view_options(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    let opens_options = |pair: &[TokenWithSpan]| {
        let Token::Word(word) = &pair[0].token else { return false };
        pair[1].token == Token::LParen
            && matches!(word.value.to_lowercase().as_str(), "set" | "reset")
    };
    if c.at_words(&["alter", "view"]) && c.rest().windows(2).any(opens_options) {
        return Err(c
            .refuse("ALTER VIEW ... SET or RESET of options")
            .with_hint("Use CREATE OR REPLACE VIEW ... WITH (...)."));
    }
    Ok(None)
}

fn parse_secret(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if c.eat_words(&["create", "secret"]) {
        let if_not_exists = c.if_not_exists();
        let name = c.identifier()?;
        if c.eat_words(&["with"]) {
            let given = options(c)?;
            if given.iter().any(|(name, value)| name != "backend" || value != "meta") {
                return Err(c.refuse("CREATE SECRET with a backend other than 'meta'"));
            }
        }
        c.expect_words(&["as"])?;
        let value = c.string()?;
        return Ok(Some(ObjectTree::SetSecret { name, value, replace: false, if_not_exists }));
    }
    if c.eat_words(&["alter", "secret"]) {
        let name = c.identifier()?;
        c.expect_words(&["as"])?;
        let value = c.string()?;
        return Ok(Some(ObjectTree::SetSecret {
            name,
            value,
            replace: true,
            if_not_exists: false,
        }));
    }
    Ok(None)
}

fn parse_connection(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if !c.eat_words(&["create", "connection"]) {
        return Ok(None);
    }
    let if_not_exists = c.if_not_exists();
    let name = c.identifier()?;
    c.expect_words(&["with"])?;
    Ok(Some(ObjectTree::CreateConnection { name, options: options(c)?, if_not_exists }))
}

fn parse_replay(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if c.eat_words(&["dismiss", "errors", "of"]) {
        return Ok(Some(ObjectTree::DismissErrors(c.object_name()?)));
    }
    let is_late = c.eat_words(&["replay", "late", "rows", "of"]);
    if !is_late && !c.eat_words(&["replay", "errors", "of"]) {
        return Ok(None);
    }
    let from = c.object_name()?;
    let into = if c.eat_words(&["into"]) { Some(c.object_name()?) } else { None };
    let condition = if c.eat_words(&["where"]) {
        let start = c.byte();
        c.skip_all();
        Some(c.text()[start..c.byte()].to_owned())
    } else {
        None
    };
    Ok(Some(ObjectTree::Replay { is_late, from, into, condition }))
}

fn parse_refresh(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if !c.eat_words(&["refresh", "materialized", "view"]) {
        return Ok(None);
    }
    c.eat_words(&["concurrently"]);
    let name = c.object_name()?;
    if c.eat_words(&["with"]) {
        c.eat_words(&["no"]);
        c.expect_words(&["data"])?;
    }
    Ok(Some(ObjectTree::Refresh { name }))
}

fn parse_comment(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if c.eat_words(&["comment", "on", "constraint"]) {
        let constraint = c.identifier()?;
        c.expect_words(&["on"])?;
        let table = c.object_name()?;
        let text = parse_comment_text(c)?;
        return Ok(Some(ObjectTree::ConstraintComment { table, constraint, text }));
    }
    if !c.eat_words(&["comment", "on"]) {
        return Ok(None);
    }
    let kinds = [
        (&["materialized", "view"][..], Some(RelationKind::MaterializedView)),
        (&["table"], Some(RelationKind::Table)),
        (&["view"], Some(RelationKind::View)),
        (&["source"], Some(RelationKind::Source)),
        (&["sink"], Some(RelationKind::Sink)),
        (&["sequence"], Some(RelationKind::Sequence)),
        (&["index"], Some(RelationKind::Index)),
        (&["subscription"], Some(RelationKind::Subscription)),
        (&["type"], Some(RelationKind::Type)),
        (&["domain"], Some(RelationKind::Type)),
        (&["column"], None),
    ];
    let Some((_, kind)) = kinds.into_iter().find(|(words, _)| c.eat_words(words)) else {
        return Err(
            c.refuse(&format!("COMMENT ON {}", c.peek_word().unwrap_or_default().to_uppercase()))
        );
    };
    let name = c.object_name()?;
    Ok(Some(ObjectTree::Comment { kind, name, text: parse_comment_text(c)? }))
}

fn parse_comment_text(c: &mut TokenCursor<'_>) -> Result<Option<String>> {
    c.expect_words(&["is"])?;
    if c.eat_words(&["null"]) { Ok(None) } else { Ok(Some(c.string()?)) }
}

fn parse_create_subscription(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if !c.eat_words(&["create", "subscription"]) {
        return Ok(None);
    }
    Ok(Some(ObjectTree::CreateSubscription(parse_subscription(c)?)))
}

fn parse_domain(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if !c.eat_words(&["create", "domain"]) {
        return Ok(None);
    }
    let name = c.object_name()?;
    c.eat_words(&["as"]);
    let mut constraints = Vec::new();
    let column = super::create::parse_column_type(
        c,
        super::LocatedName { name: "value".into(), position: 0 },
        &mut constraints,
    )?;
    Ok(Some(ObjectTree::CreateDomain { name, column: Box::new(column), constraints }))
}

fn parse_sequence(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    if c.eat_words(&["create", "sequence"]) {
        let if_not_exists = c.if_not_exists();
        let name = c.object_name()?;
        let options = parse_options(c)?;
        return Ok(Some(ObjectTree::CreateSequence { name, options, if_not_exists }));
    }
    if c.eat_words(&["alter", "sequence"]) {
        let if_exists = c.eat_words(&["if", "exists"]);
        let name = c.object_name()?;
        return Ok(Some(ObjectTree::AlterSequence { name, options: parse_options(c)?, if_exists }));
    }
    Ok(None)
}

fn parse_drop_secret_or_connection(c: &mut TokenCursor<'_>) -> Result<Option<ObjectTree>> {
    for (what, secret) in [("secret", true), ("connection", false)] {
        if c.eat_words(&["drop", what]) {
            let if_exists = c.eat_words(&["if", "exists"]);
            return Ok(Some(ObjectTree::Drop { secret, name: c.identifier()?, if_exists }));
        }
    }
    Ok(None)
}

/// `ALTER what name` with PAUSE, RESUME, REFRESH SCHEMA or SET.
fn parse_alter_connector(
    c: &mut TokenCursor<'_>,
    what: &str,
    kind: RelationKind,
) -> Result<Option<ObjectTree>> {
    if !c.at_words(&["alter", what]) {
        return Ok(None);
    }
    if let Some((name, verb)) = named_and(c, &["pause", "resume"]) {
        let paused = (verb == "pause").then(|| "true".to_owned());
        let changes = BTreeMap::from([("paused".to_owned(), paused)]);
        return Ok(Some(ObjectTree::Configure { kind, name, changes }));
    }
    if kind != RelationKind::Sink
        && let Some((name, _)) = named_and(c, &["refresh schema"])
    {
        return Ok(Some(ObjectTree::RefreshSchema { kind, name }));
    }
    let sets = c
        .rest()
        .iter()
        .skip(2)
        .take(6)
        .any(|t| matches!(&t.token, Token::Word(w) if w.value.eq_ignore_ascii_case("set")));
    if !sets {
        return Ok(None);
    }
    c.eat_words(&["alter", what]);
    let name = c.object_name()?;
    if super::unsupported::is_at_set_action(c) {
        return Err(super::unsupported::alter_action(c, what));
    }
    c.expect_words(&["set"])?;
    let changes = if c.at(&Token::LParen) {
        options(c)?.into_iter().map(|(n, v)| (n, Some(v))).collect()
    } else {
        one_option(c)?
    };
    Ok(Some(ObjectTree::Configure { kind, name, changes }))
}

/// Consumes `name VERB` only if the statement ends there, because the verbs may be names in other
/// statements.
pub(super) fn named_and<'v>(
    c: &mut TokenCursor<'_>,
    verbs: &[&'v str],
) -> Option<(ObjectName, &'v str)> {
    let mut ahead = c.clone();
    ahead.next();
    ahead.next();
    let name = ahead.object_name().ok()?;
    let verb = verbs.iter().find(|verb| ahead.eat_words(&verb.split(' ').collect::<Vec<_>>()))?;
    if !ahead.rest().is_empty() {
        return None;
    }
    *c = ahead;
    Some((name, verb))
}

/// `name = value`, `name TO value`.
fn one_option(c: &mut TokenCursor<'_>) -> Result<BTreeMap<String, Option<String>>> {
    let mut name = c.identifier()?.to_lowercase();
    while c.eat(&Token::Period) {
        name.push('.');
        name.push_str(&c.identifier()?.to_lowercase());
    }
    let name = eddyline_protocol::connector::options::canonical_name(&name).to_owned();
    if !c.eat_words(&["to"]) {
        c.expect(&Token::Eq)?;
    }
    if c.eat_words(&["default"]) {
        return Ok(BTreeMap::from([(name, None)]));
    }
    let value = match c.eat_number() {
        Some(number) => number.to_string(),
        None => c.string()?,
    };
    Ok(BTreeMap::from([(name, Some(value))]))
}
