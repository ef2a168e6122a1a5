//! CREATE DATABASE and DROP DATABASE.

use super::TokenCursor;
use eddyline_types::Result;
use sqlparser::tokenizer::Token;

#[derive(Clone, Debug)]
pub enum DatabaseTree {
    Create {
        name: String,
        owner: Option<String>,
        resource_group: Option<String>,
        if_not_exists: bool,
    },
    Drop {
        name: String,
        if_exists: bool,
        is_forced: bool,
    },
}

/// `None`: another statement.
pub(super) fn parse(c: &mut TokenCursor<'_>) -> Result<Option<DatabaseTree>> {
    if c.eat_words(&["drop", "database"]) {
        let (if_exists, name) = (c.eat_words(&["if", "exists"]), c.identifier()?);
        c.eat_words(&["with"]);
        let is_forced = c.eat(&Token::LParen);
        if is_forced {
            c.expect_words(&["force"])?;
            c.expect(&Token::RParen)?;
        }
        return Ok(Some(DatabaseTree::Drop { name, if_exists, is_forced }));
    }
    if !c.eat_words(&["create", "database"]) {
        return Ok(None);
    }
    let (if_not_exists, name, mut owner) = (c.if_not_exists(), c.identifier()?, None);
    let mut resource_group = None;
    c.eat_words(&["with"]);
    while c.peek().is_some() {
        let option = c.identifier()?;
        c.eat(&Token::Eq);
        let value = if c.peek().is_some_and(|next| matches!(next.token, Token::Word(_))) {
            c.identifier()?
        } else {
            c.string()?
        };
        // Accept only values that match the fixed settings of every database.
        let accepted: &[&str] = match option.as_str() {
            "owner" => {
                owner = Some(value);
                continue;
            }
            "resource_group" => {
                resource_group = Some(value);
                continue;
            }
            "encoding" => &["utf8", "utf-8", "unicode"],
            "template" => &["template0", "template1"],
            "locale" | "lc_collate" | "lc_ctype" => &["c", "posix", "c.utf-8", "c.utf8"],
            "locale_provider" => &["libc"],
            "tablespace" => &["pg_default"],
            _ => &[],
        };
        if value != "default" && !accepted.contains(&value.to_lowercase().as_str()) {
            return Err(
                c.refuse(&format!("CREATE DATABASE with {} {value}", option.to_uppercase()))
            );
        }
    }
    Ok(Some(DatabaseTree::Create { name, owner, resource_group, if_not_exists }))
}
