//! GRANT, REVOKE, ALTER DEFAULT PRIVILEGES, and ALTER .. OWNER TO.

use super::Cursor;
use eddyline_protocol::RelationKind;
use eddyline_protocol::rights::{LaterKind, Right};
use eddyline_types::{Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// A statement that changes privileges, role membership or ownership.
#[derive(Clone, Debug)]
pub(crate) enum RightsTree {
    /// `GRANT privileges ON objects TO roles`, or REVOKE. `None` stands for ALL.
    Rights { is_given: bool, rights: Option<Vec<Right>>, on: Objects, roles: Vec<String> },
    /// `GRANT roles TO members`, or REVOKE.
    Members { is_given: bool, roles: Vec<String>, members: Vec<String> },
    /// `ALTER DEFAULT PRIVILEGES [FOR ROLE owners] [IN SCHEMA schemas] GRANT privileges ON kind TO roles`, or REVOKE.
    Later { is_given: bool, rights: Option<Vec<Right>>, kind: LaterKind, owners: Vec<String>, schemas: Vec<String>, roles: Vec<String> },
    /// `ALTER .. name OWNER TO owner`.
    Owner { of: Objects, owner: String, if_exists: bool },
}

/// Objects as a statement names them.
#[derive(Clone, Debug)]
pub(crate) enum Objects {
    /// Relations other than functions; `None`: of any kind.
    Relations(Option<RelationKind>, Vec<ObjectName>),
    /// With their argument types, if given.
    Functions(Vec<(ObjectName, Option<Vec<ast::DataType>>)>),
    /// `ALL ... IN SCHEMA`.
    AllIn(&'static [RelationKind], Vec<String>),
    Schemas(Vec<String>),
    Secrets(Vec<String>),
    Connections(Vec<String>),
    Databases(Vec<String>),
}

const RELATIONS: &[(&[&str], RelationKind)] = &[
    (&["materialized", "view"], RelationKind::MaterializedView),
    (&["view"], RelationKind::View),
    (&["source"], RelationKind::Source),
    (&["sink"], RelationKind::Sink),
    (&["sequence"], RelationKind::Sequence),
    (&["index"], RelationKind::Index),
    (&["subscription"], RelationKind::Subscription),
    (&["type"], RelationKind::Type),
];

/// As in PostgreSQL, ALL TABLES covers every relation that has rows.
const ALL: &[(&str, &[RelationKind])] = &[
    ("tables", &[RelationKind::Table, RelationKind::View, RelationKind::MaterializedView, RelationKind::Source]),
    ("sequences", &[RelationKind::Sequence]),
    ("functions", &[RelationKind::Function]),
    ("routines", &[RelationKind::Function]),
];

/// `None` if this is another statement.
pub(super) fn parse_rights(c: &mut Cursor<'_>) -> Result<Option<RightsTree>> {
    if c.eat_words(&["alter", "default", "privileges"]) {
        return parse_later(c).map(Some);
    }
    if c.at_words(&["alter"]) {
        return parse_owner(c);
    }
    let is_given = c.eat_words(&["grant"]);
    if !is_given && !c.eat_words(&["revoke"]) {
        return Ok(None);
    }
    if c.at_words(&["grant", "option", "for"]) || c.at_words(&["admin", "option", "for"]) {
        return Err(c.refuse("REVOKE GRANT OPTION FOR"));
    }
    let before = if is_given { "to" } else { "from" };
    let names = parse_what(c)?;
    if c.at(&Token::LParen) {
        return Err(c.refuse("a column-level privilege").with_hint("Grant the privilege on a view that has only those columns."));
    }
    let tree = if c.eat_words(&["on"]) {
        let rights = rights(c, names)?;
        let on = parse_named(c)?;
        c.expect_words(&[before])?;
        RightsTree::Rights { is_given, rights, on, roles: roles(c)? }
    } else {
        c.expect_words(&[before])?;
        RightsTree::Members { is_given, roles: names.ok_or_else(|| c.syntax_error())?, members: roles(c)? }
    };
    parse_end(c)?;
    Ok(Some(tree))
}

/// `None`: ALL.
fn parse_what(c: &mut Cursor<'_>) -> Result<Option<Vec<String>>> {
    if c.eat_words(&["all"]) {
        c.eat_words(&["privileges"]);
        return Ok(None);
    }
    words(c).map(Some)
}

fn rights(c: &Cursor<'_>, names: Option<Vec<String>>) -> Result<Option<Vec<Right>>> {
    names.map(|names| names.iter().map(|name| right(c, name)).collect()).transpose()
}

fn parse_later(c: &mut Cursor<'_>) -> Result<RightsTree> {
    let for_owners = c.eat_words(&["for", "role"]) || c.eat_words(&["for", "user"]);
    let owners = if for_owners { words(c)? } else { Vec::new() };
    let schemas = if c.eat_words(&["in", "schema"]) { words(c)? } else { Vec::new() };
    let is_given = c.eat_words(&["grant"]);
    if !is_given {
        c.expect_words(&["revoke"])?;
    }
    let names = parse_what(c)?;
    let rights = rights(c, names)?;
    c.expect_words(&["on"])?;
    let kinds = [
        ("tables", LaterKind::Tables),
        ("sequences", LaterKind::Sequences),
        ("functions", LaterKind::Functions),
        ("routines", LaterKind::Functions),
    ];
    let Some((_, kind)) = kinds.into_iter().find(|(word, _)| c.eat_words(&[word])) else {
        return Err(c.refuse("ALTER DEFAULT PRIVILEGES for objects other than TABLES, SEQUENCES and FUNCTIONS"));
    };
    c.expect_words(&[if is_given { "to" } else { "from" }])?;
    let roles = roles(c)?;
    parse_end(c)?;
    Ok(RightsTree::Later { is_given, rights, kind, owners, schemas, roles })
}

fn parse_end(c: &mut Cursor<'_>) -> Result<()> {
    if c.at_words(&["with"]) {
        return Err(c.refuse("WITH GRANT OPTION or ADMIN OPTION").with_hint("Only owners and superusers can grant privileges."));
    }
    if c.eat_words(&["granted", "by"]) {
        c.identifier()?;
    }
    // Without grant options there are no dependent privileges.
    let _ = c.eat_words(&["cascade"]) || c.eat_words(&["restrict"]);
    Ok(())
}

fn words(c: &mut Cursor<'_>) -> Result<Vec<String>> {
    let mut all = vec![c.identifier()?];
    while c.eat(&Token::Comma) {
        all.push(c.identifier()?);
    }
    Ok(all)
}

fn roles(c: &mut Cursor<'_>) -> Result<Vec<String>> {
    let mut all = Vec::new();
    loop {
        c.eat_words(&["group"]);
        all.push(c.identifier()?);
        if !c.eat(&Token::Comma) {
            return Ok(all);
        }
    }
}

fn right(c: &Cursor<'_>, name: &str) -> Result<Right> {
    if name == "temp" {
        return Ok(Right::Temporary);
    }
    let found = Right::ALL.into_iter().find(|right| right.name().eq_ignore_ascii_case(name));
    found.ok_or_else(|| match name {
        "truncate" => c.refuse("the right to TRUNCATE").with_hint("Who may DELETE may TRUNCATE."),
        "references" | "trigger" | "maintain" => c.refuse(&format!("the right to {}", name.to_uppercase())),
        _ => eddyline_types::Error::user(SqlState::SYNTAX_ERROR, format!("unrecognized privilege type \"{name}\"")),
    })
}

/// What follows ON: a kind, and names.
fn parse_named(c: &mut Cursor<'_>) -> Result<Objects> {
    // A table's name may equal the keyword of an object kind.
    let is_kind = |c: &Cursor<'_>| !matches!(c.rest().get(1).map(|t| &t.token), Some(Token::Comma | Token::Period)) && c.rest().len() > 3;
    if !is_kind(c) {
        return Ok(Objects::Relations(None, names(c)?));
    }
    if c.eat_words(&["all"]) {
        let kinds = ALL.iter().find(|(word, _)| c.eat_words(&[word])).map(|(_, kinds)| *kinds).ok_or_else(|| c.syntax_error())?;
        c.expect_words(&["in", "schema"])?;
        return Ok(Objects::AllIn(kinds, words(c)?));
    }
    for (word, of) in [
        ("schema", Objects::Schemas as fn(Vec<String>) -> Objects),
        ("secret", Objects::Secrets),
        ("connection", Objects::Connections),
        ("database", Objects::Databases),
    ] {
        if c.eat_words(&[word]) {
            return Ok(of(words(c)?));
        }
    }
    if c.eat_words(&["function"]) || c.eat_words(&["routine"]) {
        let mut all = vec![function(c)?];
        while c.eat(&Token::Comma) {
            all.push(function(c)?);
        }
        return Ok(Objects::Functions(all));
    }
    // TABLE means views and sources, too.
    let kind = RELATIONS.iter().find(|(words, _)| c.eat_words(words)).map(|(_, kind)| *kind);
    if kind.is_none() {
        c.eat_words(&["table"]);
    }
    Ok(Objects::Relations(kind, names(c)?))
}

fn names(c: &mut Cursor<'_>) -> Result<Vec<ObjectName>> {
    let mut all = vec![c.object_name()?];
    while c.eat(&Token::Comma) {
        all.push(c.object_name()?);
    }
    Ok(all)
}

/// `name`, or `name(type, ...)`.
fn function(c: &mut Cursor<'_>) -> Result<(ObjectName, Option<Vec<ast::DataType>>)> {
    let name = c.object_name()?;
    if !c.eat(&Token::LParen) {
        return Ok((name, None));
    }
    let mut types = Vec::new();
    while !c.eat(&Token::RParen) {
        c.eat_words(&["in"]);
        // An argument's name parses as a custom type.
        let first = c.sqlparser_element(|p| p.parse_data_type())?;
        types.push(if c.at(&Token::Comma) || c.at(&Token::RParen) { first } else { c.sqlparser_element(|p| p.parse_data_type())? });
        c.eat(&Token::Comma);
    }
    Ok((name, Some(types)))
}

fn parse_owner(c: &mut Cursor<'_>) -> Result<Option<RightsTree>> {
    let is_word =
        |t: &TokenWithSpan, word: &str| matches!(&t.token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word));
    let [.., owner, to, _] = c.rest() else { return Ok(None) };
    if !is_word(owner, "owner") || !is_word(to, "to") {
        return Ok(None);
    }
    c.next();
    let mut if_exists = false;
    let of = match c.rest().iter().position(|t| is_word(t, "if")) {
        Some(at) if is_word(&c.rest()[at + 1], "exists") => {
            if_exists = true;
            let without = [&c.rest()[..at], &c.rest()[at + 2..]].concat();
            let mut inner = Cursor::new(c.text(), c.positions(), &without);
            let of = parse_named(&mut inner)?;
            let left = inner.rest().len();
            while c.rest().len() > left {
                c.next();
            }
            of
        }
        _ => parse_named(c)?,
    };
    c.expect_words(&["owner", "to"])?;
    Ok(Some(RightsTree::Owner { of, owner: c.identifier()?, if_exists }))
}
