//! CREATE FUNCTION in a language other than SQL, and CREATE and DROP AGGREGATE.

use super::options::options;
use super::{ObjectTree, StatementTree, TokenCursor};
use eddyline_protocol::function::FunctionVolatility;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub struct FunctionTree {
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub is_aggregate: bool,
    pub name: ObjectName,
    pub arguments: Vec<ast::OperateFunctionArg>,
    pub returns: Option<ast::FunctionReturnType>,
    pub language: Option<String>,
    /// The source, or the name on a server.
    pub body: Option<String>,
    /// USING LINK.
    pub link: Option<String>,
    pub volatility: Option<FunctionVolatility>,
    pub strict: Option<bool>,
    pub options: Option<BTreeMap<String, String>>,
}

fn is_word(token: &TokenWithSpan, word: &str) -> bool {
    matches!(&token.token, Token::Word(found) if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word))
}

/// Whether the clauses of CREATE FUNCTION name a language that is parsed here.
fn is_procedural(c: &TokenCursor<'_>) -> bool {
    let is_language = |token: &TokenWithSpan| {
        let name = if let Token::SingleQuotedString(name) = &token.token {
            name.clone()
        } else {
            token.token.to_string()
        };
        ["javascript", "python", "link"].iter().any(|known| name.eq_ignore_ascii_case(known))
    };
    c.rest().windows(2).any(|pair| {
        is_word(&pair[0], "language") && is_language(&pair[1])
            || is_word(&pair[0], "using") && is_word(&pair[1], "link")
    })
}

pub(super) fn parse(c: &mut TokenCursor<'_>) -> Result<Option<StatementTree>> {
    if c.eat_words(&["drop", "aggregate"]) {
        return parse_drop(c).map(Some);
    }
    let mut ahead = c.clone();
    let or_replace = ahead.eat_words(&["create", "or", "replace"]);
    let is_create = or_replace || ahead.eat_words(&["create"]);
    let is_aggregate = ahead.eat_words(&["aggregate"]);
    if !is_create || !(is_aggregate || ahead.eat_words(&["function"]) && is_procedural(&ahead)) {
        return Ok(None);
    }
    *c = ahead;
    let mut tree = FunctionTree {
        or_replace,
        if_not_exists: c.if_not_exists(),
        is_aggregate,
        name: c.object_name()?,
        arguments: arguments(c)?,
        returns: None,
        language: None,
        body: None,
        link: None,
        volatility: None,
        strict: None,
        options: None,
    };
    if is_aggregate && c.at(&Token::LParen) {
        return Err(c
            .refuse("CREATE AGGREGATE with a state function")
            .with_hint("Use LANGUAGE javascript or LANGUAGE python."));
    }
    while c.peek().is_some() {
        if !clause(c, &mut tree)? {
            return Err(Error::user(SqlState::SYNTAX_ERROR, "conflicting or redundant options"));
        }
    }
    Ok(Some(StatementTree::Object(Box::new(ObjectTree::CreateFunction(Box::new(tree))))))
}

fn arguments(c: &mut TokenCursor<'_>) -> Result<Vec<ast::OperateFunctionArg>> {
    c.expect(&Token::LParen)?;
    let mut all = Vec::new();
    while !c.eat(&Token::RParen) {
        if !all.is_empty() {
            c.expect(&Token::Comma)?;
        }
        if let Some(mode) = ["out", "inout", "variadic"].iter().find(|mode| c.at_words(&[mode])) {
            return Err(c.refuse(&format!("an argument that is {}", mode.to_uppercase())));
        }
        c.eat_words(&["in"]);
        let is_end = |c: &TokenCursor<'_>| {
            c.at(&Token::Comma)
                || c.at(&Token::RParen)
                || c.at(&Token::Eq)
                || c.at_words(&["default"])
        };
        let mut ahead = c.clone();
        let is_unnamed = ahead.sqlparser_element(|p| p.parse_data_type()).is_ok() && is_end(&ahead);
        let name =
            if is_unnamed { None } else { Some(ast::Ident::with_quote('"', c.identifier()?)) };
        let data_type = c.sqlparser_element(|p| p.parse_data_type())?;
        let has_default = c.eat_words(&["default"]) || c.eat(&Token::Eq);
        let default_expr = has_default.then(|| super::create::expression(c)).transpose()?;
        all.push(ast::OperateFunctionArg { mode: None, name, data_type, default_expr });
    }
    Ok(all)
}

/// Returns whether the clause is the first of its kind.
fn clause(c: &mut TokenCursor<'_>, tree: &mut FunctionTree) -> Result<bool> {
    use FunctionVolatility::{Immutable, Stable, Volatile};
    let volatilities = [("immutable", Immutable), ("stable", Stable), ("volatile", Volatile)];
    Ok(if c.eat_words(&["strict"]) || c.eat_words(&["returns", "null", "on", "null", "input"]) {
        tree.strict.replace(true).is_none()
    } else if c.eat_words(&["called", "on", "null", "input"]) {
        tree.strict.replace(false).is_none()
    } else if let Some((_, volatility)) =
        volatilities.into_iter().find(|(word, _)| c.eat_words(&[word]))
    {
        tree.volatility.replace(volatility).is_none()
    } else if c.eat_words(&["returns"]) {
        let kind = if c.eat_words(&["setof"]) {
            ast::FunctionReturnType::SetOf
        } else {
            ast::FunctionReturnType::DataType
        };
        tree.returns.replace(kind(c.sqlparser_element(|p| p.parse_data_type())?)).is_none()
    } else if c.eat_words(&["language"]) {
        tree.language.replace(word_or_string(c)?.to_lowercase()).is_none()
    } else if c.eat_words(&["as"]) {
        tree.body.replace(word_or_string(c)?).is_none()
    } else if c.eat_words(&["using", "link"]) {
        tree.link.replace(c.string()?).is_none()
    } else if c.eat_words(&["with"]) {
        tree.options.replace(options(c)?).is_none()
    } else if let Some((name, value)) = dumped_setting(c)? {
        match name.as_str() {
            "link" => tree.link.replace(value).is_none(),
            "aggregate" => {
                tree.is_aggregate |= eddyline_types::value_parse::parse_bool(&value)?;
                true
            }
            _ => tree.options.get_or_insert_default().insert(name, value).is_none(),
        }
    } else if [["parallel", "safe"], ["security", "invoker"], ["runtime", "quickjs"]]
        .iter()
        .any(|words| c.eat_words(words))
        || tree.is_aggregate && c.eat_words(&["append", "only"])
    {
        // These say what always holds, or what an aggregate without retract() shows by itself.
        true
    } else {
        let known = [
            "parallel",
            "security",
            "leakproof",
            "cost",
            "rows",
            "set",
            "window",
            "support",
            "transform",
            "runtime",
            "using",
        ];
        let word = c
            .peek_word()
            .filter(|word| known.contains(&word.as_str()))
            .ok_or_else(|| c.syntax_error())?;
        return Err(
            c.refuse(&format!("{} in a function that is not written in SQL", word.to_uppercase()))
        );
    })
}

/// `SET "eddyline.name" TO 'value'`, as pg_dump prints what PostgreSQL has no clause for.
fn dumped_setting(c: &mut TokenCursor<'_>) -> Result<Option<(String, String)>> {
    let mut ahead = c.clone();
    let name = ahead.eat_words(&["set"]).then(|| ahead.identifier().ok()).flatten();
    let Some(name) = name.as_deref().and_then(|name| name.strip_prefix("eddyline.")) else {
        return Ok(None);
    };
    ahead.expect_words(&["to"])?;
    *c = ahead;
    Ok(Some((name.to_owned(), c.string()?)))
}

/// A word keeps its case, since it may be a name in another language.
fn word_or_string(c: &mut TokenCursor<'_>) -> Result<String> {
    let text = match c.peek().map(|token| &token.token) {
        Some(Token::Word(word)) => word.value.clone(),
        Some(Token::DollarQuotedString(text)) => text.value.clone(),
        _ => return c.string(),
    };
    c.next();
    Ok(text)
}

fn parse_drop(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    let (if_exists, mut aggregates) = (c.eat_words(&["if", "exists"]), Vec::new());
    while aggregates.is_empty() || c.eat(&Token::Comma) {
        aggregates.push(ast::FunctionDesc {
            name: c.object_name()?,
            args: c.at(&Token::LParen).then(|| arguments(c)).transpose()?,
        });
    }
    let drop_behavior = c.eat_words(&["cascade"]).then_some(ast::DropBehavior::Cascade);
    if drop_behavior.is_none() {
        c.eat_words(&["restrict"]);
    }
    Ok(StatementTree::Object(Box::new(ObjectTree::DropAggregate(ast::DropFunction {
        if_exists,
        func_desc: aggregates,
        drop_behavior,
    }))))
}
