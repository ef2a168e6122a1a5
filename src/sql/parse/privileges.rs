//! GRANT, REVOKE, ALTER DEFAULT PRIVILEGES, and ALTER .. OWNER TO.

use super::TokenCursor;
use eddyline_protocol::RelationKind;
use eddyline_protocol::privileges::{DefaultPrivilegeKind, Privilege};
use eddyline_types::{Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// A statement that changes privileges, role membership or ownership.
#[derive(Clone, Debug)]
pub enum PrivilegeTree {
    /// `GRANT privileges ON objects TO roles`, or REVOKE. `None` stands for ALL.
    Privileges {
        is_grant: bool,
        privileges: Option<Vec<Privilege>>,
        on: GrantTargets,
        roles: Vec<String>,
    },
    /// `GRANT roles TO members`, or REVOKE.
    Members { is_grant: bool, roles: Vec<String>, members: Vec<String> },
    /// `ALTER DEFAULT PRIVILEGES [FOR ROLE owners] [IN SCHEMA schemas] GRANT privileges ON kind TO
    /// roles`, or REVOKE.
    DefaultPrivileges {
        is_grant: bool,
        privileges: Option<Vec<Privilege>>,
        kind: DefaultPrivilegeKind,
        owners: Vec<String>,
        schemas: Vec<String>,
        roles: Vec<String>,
    },
    /// `ALTER .. name OWNER TO owner`.
    Owner { of: GrantTargets, owner: String, if_exists: bool },
}

/// Objects as a statement names them.
#[derive(Clone, Debug)]
pub enum GrantTargets {
    /// Relations other than functions; `None`: of any kind.
    Relations(Option<RelationKind>, Vec<ObjectName>),
    /// With their argument types, if given.
    Functions(Vec<(ObjectName, Option<Vec<ast::DataType>>)>),
    /// `ALL ... IN SCHEMA`.
    AllIn(&'static [RelationKind], Vec<String>),
    Schemas(Vec<String>),
    Secrets(Vec<String>),
    Connections(Vec<String>),
    /// None: CURRENT_CATALOG.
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
    (&["domain"], RelationKind::Type),
];

/// As in PostgreSQL, ALL TABLES covers every relation that has rows.
const ALL: &[(&str, &[RelationKind])] = &[
    (
        "tables",
        &[
            RelationKind::Table,
            RelationKind::View,
            RelationKind::MaterializedView,
            RelationKind::Source,
        ],
    ),
    ("sequences", &[RelationKind::Sequence]),
    ("functions", &[RelationKind::Function]),
    ("routines", &[RelationKind::Function]),
];

/// `None` if this is another statement.
pub(super) fn parse_privileges(c: &mut TokenCursor<'_>) -> Result<Option<PrivilegeTree>> {
    if c.eat_words(&["alter", "default", "privileges"]) {
        return parse_default_privileges(c).map(Some);
    }
    if c.at_words(&["alter"]) {
        return parse_owner(c);
    }
    let is_grant = c.eat_words(&["grant"]);
    if !is_grant && !c.eat_words(&["revoke"]) {
        return Ok(None);
    }
    if c.at_words(&["grant", "option", "for"]) || c.at_words(&["admin", "option", "for"]) {
        return Err(c.refuse("REVOKE GRANT OPTION FOR"));
    }
    let before = if is_grant { "to" } else { "from" };
    let names = parse_privilege_names(c)?;
    if c.at(&Token::LParen) {
        return Err(c
            .refuse("a column-level privilege")
            .with_hint("Grant the privilege on a view that has only those columns."));
    }
    let tree = if c.eat_words(&["on"]) {
        let privileges = privileges(c, names)?;
        let on = parse_named(c)?;
        c.expect_words(&[before])?;
        PrivilegeTree::Privileges { is_grant, privileges, on, roles: roles(c)? }
    } else {
        c.expect_words(&[before])?;
        PrivilegeTree::Members {
            is_grant,
            roles: names.ok_or_else(|| c.syntax_error())?,
            members: roles(c)?,
        }
    };
    parse_end(c)?;
    Ok(Some(tree))
}

/// `None`: ALL.
fn parse_privilege_names(c: &mut TokenCursor<'_>) -> Result<Option<Vec<String>>> {
    if c.eat_words(&["all"]) {
        c.eat_words(&["privileges"]);
        return Ok(None);
    }
    words(c).map(Some)
}

fn privileges(c: &TokenCursor<'_>, names: Option<Vec<String>>) -> Result<Option<Vec<Privilege>>> {
    names.map(|names| names.iter().map(|name| right(c, name)).collect()).transpose()
}

fn parse_default_privileges(c: &mut TokenCursor<'_>) -> Result<PrivilegeTree> {
    let for_owners = c.eat_words(&["for", "role"]) || c.eat_words(&["for", "user"]);
    let owners = if for_owners { words(c)? } else { Vec::new() };
    let schemas = if c.eat_words(&["in", "schema"]) { words(c)? } else { Vec::new() };
    let is_grant = c.eat_words(&["grant"]);
    if !is_grant {
        c.expect_words(&["revoke"])?;
    }
    let names = parse_privilege_names(c)?;
    let privileges = privileges(c, names)?;
    c.expect_words(&["on"])?;
    let kinds = [
        ("tables", DefaultPrivilegeKind::Tables),
        ("sequences", DefaultPrivilegeKind::Sequences),
        ("functions", DefaultPrivilegeKind::Functions),
        ("routines", DefaultPrivilegeKind::Functions),
    ];
    let Some((_, kind)) = kinds.into_iter().find(|(word, _)| c.eat_words(&[word])) else {
        return Err(c.refuse(
            "ALTER DEFAULT PRIVILEGES for objects other than TABLES, SEQUENCES and FUNCTIONS",
        ));
    };
    c.expect_words(&[if is_grant { "to" } else { "from" }])?;
    let roles = roles(c)?;
    parse_end(c)?;
    Ok(PrivilegeTree::DefaultPrivileges { is_grant, privileges, kind, owners, schemas, roles })
}

fn parse_end(c: &mut TokenCursor<'_>) -> Result<()> {
    if c.at_words(&["with"]) {
        return Err(c
            .refuse("WITH GRANT OPTION or ADMIN OPTION")
            .with_hint("Only owners and superusers can grant privileges."));
    }
    if c.eat_words(&["granted", "by"]) {
        c.identifier()?;
    }
    // Without grant options there are no dependent privileges.
    let _ = c.eat_words(&["cascade"]) || c.eat_words(&["restrict"]);
    Ok(())
}

fn words(c: &mut TokenCursor<'_>) -> Result<Vec<String>> {
    let mut all = vec![c.identifier()?];
    while c.eat(&Token::Comma) {
        all.push(c.identifier()?);
    }
    Ok(all)
}

fn roles(c: &mut TokenCursor<'_>) -> Result<Vec<String>> {
    let mut all = Vec::new();
    loop {
        c.eat_words(&["group"]);
        all.push(c.identifier()?);
        if !c.eat(&Token::Comma) {
            return Ok(all);
        }
    }
}

fn right(c: &TokenCursor<'_>, name: &str) -> Result<Privilege> {
    if name == "temp" {
        return Ok(Privilege::Temporary);
    }
    let found = Privilege::ALL.into_iter().find(|right| right.name().eq_ignore_ascii_case(name));
    found.ok_or_else(|| match name {
        "truncate" => c
            .refuse("the TRUNCATE privilege")
            .with_hint("Grant DELETE, which also allows TRUNCATE."),
        "references" | "trigger" | "maintain" => {
            c.refuse(&format!("the {} privilege", name.to_uppercase()))
        }
        _ => eddyline_types::Error::user(
            SqlState::SYNTAX_ERROR,
            format!("unrecognized privilege type \"{name}\""),
        ),
    })
}

/// What follows ON: a kind, and names.
fn parse_named(c: &mut TokenCursor<'_>) -> Result<GrantTargets> {
    // A table's name may equal the keyword of an object kind.
    let is_kind = |c: &TokenCursor<'_>| {
        !matches!(c.rest().get(1).map(|t| &t.token), Some(Token::Comma | Token::Period))
            && c.rest().len() > 3
    };
    if !is_kind(c) {
        return Ok(GrantTargets::Relations(None, names(c)?));
    }
    if c.eat_words(&["all"]) {
        let kinds = ALL
            .iter()
            .find(|(word, _)| c.eat_words(&[word]))
            .map(|(_, kinds)| *kinds)
            .ok_or_else(|| c.syntax_error())?;
        c.expect_words(&["in", "schema"])?;
        return Ok(GrantTargets::AllIn(kinds, words(c)?));
    }
    if c.eat_words(&["database", "current_catalog"]) {
        return Ok(GrantTargets::Databases(Vec::new()));
    }
    for (word, of) in [
        ("schema", GrantTargets::Schemas as fn(Vec<String>) -> GrantTargets),
        ("secret", GrantTargets::Secrets),
        ("connection", GrantTargets::Connections),
        ("database", GrantTargets::Databases),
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
        return Ok(GrantTargets::Functions(all));
    }
    // TABLE means views and sources, too.
    let kind = RELATIONS.iter().find(|(words, _)| c.eat_words(words)).map(|(_, kind)| *kind);
    if kind.is_none() {
        c.eat_words(&["table"]);
    }
    Ok(GrantTargets::Relations(kind, names(c)?))
}

fn names(c: &mut TokenCursor<'_>) -> Result<Vec<ObjectName>> {
    let mut all = vec![c.object_name()?];
    while c.eat(&Token::Comma) {
        all.push(c.object_name()?);
    }
    Ok(all)
}

/// `name`, or `name(type, ...)`.
fn function(c: &mut TokenCursor<'_>) -> Result<(ObjectName, Option<Vec<ast::DataType>>)> {
    let name = c.object_name()?;
    if !c.eat(&Token::LParen) {
        return Ok((name, None));
    }
    let mut types = Vec::new();
    while !c.eat(&Token::RParen) {
        c.eat_words(&["in"]);
        // An argument's name parses as a custom type.
        let first = c.sqlparser_element(|p| p.parse_data_type())?;
        types.push(if c.at(&Token::Comma) || c.at(&Token::RParen) {
            first
        } else {
            c.sqlparser_element(|p| p.parse_data_type())?
        });
        c.eat(&Token::Comma);
    }
    Ok((name, Some(types)))
}

fn parse_owner(c: &mut TokenCursor<'_>) -> Result<Option<PrivilegeTree>> {
    let is_word = |t: &TokenWithSpan, word: &str| matches!(&t.token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word));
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
            let mut inner = TokenCursor::new(c.text(), c.positions(), &without);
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
    Ok(Some(PrivilegeTree::Owner { of, owner: c.identifier()?, if_exists }))
}
