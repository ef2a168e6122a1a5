//! CREATE INDEX.

use super::create::{LocatedName, name_list, named};
use super::options::options;
use super::{TokenCursor, check_depth, constraints};
use eddyline_protocol::constraint::Deferral;
use eddyline_types::{Error, Result};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

/// `CREATE [UNIQUE] INDEX [CONCURRENTLY] [[IF NOT EXISTS] name] ON table [USING method] (keys)
/// [INCLUDE (columns)] [WHERE condition]`.
#[derive(Clone, Debug)]
pub struct IndexTree {
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub table: ObjectName,
    pub keys: Vec<IndexKeyTree>,
    pub included: Vec<LocatedName>,
    pub predicate: Option<ast::Expr>,
    pub is_unique: bool,
    pub are_nulls_equal: bool,
    /// It stands for a UNIQUE constraint.
    pub constraint: Option<Deferral>,
    /// USING and WITH, unless it is a B-tree.
    pub method: Option<(String, BTreeMap<String, String>)>,
    /// The names of the storage parameters that tune only PostgreSQL's B-tree or GIN.
    pub ignored: Vec<String>,
}

/// `column | (expression) [class] [ASC | DESC] [NULLS FIRST | LAST]`.
#[derive(Clone, Debug)]
pub struct IndexKeyTree {
    pub value: ast::Expr,
    pub position: u32,
    pub class: Option<String>,
    pub is_descending: bool,
    pub are_nulls_first: bool,
}

impl IndexKeyTree {
    pub fn of_column(column: &LocatedName) -> Self {
        let value = ast::Expr::Identifier(ast::Ident::with_quote('"', &column.name));
        IndexKeyTree {
            value,
            position: column.position,
            class: None,
            is_descending: false,
            are_nulls_first: false,
        }
    }
}

/// `None`: another statement.
pub(super) fn parse_index(c: &mut TokenCursor<'_>) -> Result<Option<IndexTree>> {
    let is_unique = c.eat_words(&["create", "unique", "index"]);
    if !is_unique && !c.eat_words(&["create", "index"]) {
        return Ok(None);
    }
    c.eat_words(&["concurrently"]);
    let if_not_exists = c.if_not_exists();
    let name = if c.at_words(&["on"]) { None } else { Some(c.identifier()?) };
    c.expect_words(&["on"])?;
    c.eat_words(&["only"]);
    let table = c.object_name()?;
    let method = if c.eat_words(&["using"]) { Some(c.identifier()?) } else { None };
    let method = method.filter(|method| !matches!(method.as_str(), "btree" | "hash"));
    if let Some(method) = method
        .as_ref()
        .filter(|method| !matches!(method.as_str(), "hnsw" | "ivfflat" | "flat" | "gin"))
    {
        return Err(Error::unsupported(format!(
            "index access method \"{method}\" is not supported"
        ))
        .with_hint("Omit the USING clause to create a default index."));
    }
    let keys = keys(c)?;
    let included = if c.eat_words(&["include"]) { name_list(c)? } else { Vec::new() };
    let are_nulls_equal = constraints::are_nulls_equal(c);
    let mut options = if c.eat_words(&["with"]) { options(c)? } else { BTreeMap::new() };
    if method.is_none()
        && options.keys().any(|name| !matches!(name.as_str(), "fillfactor" | "deduplicate_items"))
    {
        return Err(c.refuse("this storage parameter of an index"));
    }
    let is_ignored = |name: &str| {
        method.as_ref().is_none_or(|method| {
            method == "gin" && ["fastupdate", "gin_pending_list_limit"].contains(&name)
        })
    };
    let ignored =
        options.extract_if(.., |name, _| is_ignored(name)).map(|(name, _)| name).collect();
    let method = method.map(|method| (method, options));
    let mut predicate =
        if c.eat_words(&["where"]) { Some(c.sqlparser(|p| p.parse_expr())?) } else { None };
    predicate.iter_mut().try_for_each(check_depth)?;
    Ok(Some(IndexTree {
        name,
        if_not_exists,
        table,
        keys,
        included,
        predicate,
        is_unique,
        are_nulls_equal,
        constraint: None,
        method,
        ignored,
    }))
}

/// `(key, ..)`.
pub(super) fn keys(c: &mut TokenCursor<'_>) -> Result<Vec<IndexKeyTree>> {
    c.expect(&Token::LParen)?;
    let mut keys = vec![key(c)?];
    while c.eat(&Token::Comma) {
        keys.push(key(c)?);
    }
    c.expect(&Token::RParen).map(|()| keys)
}

fn key(c: &mut TokenCursor<'_>) -> Result<IndexKeyTree> {
    let position = c.peek().map_or(0, |t| c.positions().of_location(t.span.start));
    let is_expression = c.at(&Token::LParen)
        || c.rest().get(1).is_some_and(|next| matches!(next.token, Token::LParen | Token::Period));
    let mut value = if is_expression {
        c.sqlparser_element(|p| p.parse_expr())?
    } else {
        IndexKeyTree::of_column(&named(c)?).value
    };
    check_depth(&mut value)?;
    constraints::skip_collation(c)?;
    let mut class = None;
    while c.peek_word().is_some_and(|word| !matches!(word.as_str(), "asc" | "desc" | "nulls"))
        && class.is_none()
        || c.eat(&Token::Period)
    {
        class = Some(c.identifier()?);
    }
    let is_descending = !c.eat_words(&["asc"]) && c.eat_words(&["desc"]);
    let are_nulls_first =
        c.eat_words(&["nulls", "first"]) || !c.eat_words(&["nulls", "last"]) && is_descending;
    Ok(IndexKeyTree { value, position, class, is_descending, are_nulls_first })
}
