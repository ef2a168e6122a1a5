//! Users: CREATE, ALTER and DROP USER or ROLE; their tokens.

use super::TokenCursor;
use eddyline_protocol::role::RoleOptions;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::tokenizer::Token;

/// A statement about users.
#[derive(Clone, Debug)]
pub enum RoleTree {
    /// CREATE; with `replace` ALTER.
    Set { name: String, clauses: RoleClauses, replace: bool, if_not_exists: bool },
    /// DROP.
    Drop { names: Vec<String>, if_exists: bool },
    /// `CREATE TOKEN name [FOR user] [VALID UNTIL 'time']`.
    CreateToken { name: String, user: Option<String>, valid_until: Option<String> },
    /// DROP TOKEN.
    DropToken { name: String, if_exists: bool },
}

/// The options of CREATE ROLE and ALTER ROLE.
#[derive(Clone, Debug, Default)]
pub struct RoleClauses {
    pub password: Option<String>,
    pub valid_until: Option<String>,
    pub options: RoleOptions,
}

/// `None` if this is another statement.
pub(super) fn parse_role(c: &mut TokenCursor<'_>) -> Result<Option<RoleTree>> {
    for (noun, is_user) in [("user", true), ("role", false)] {
        if c.eat_words(&["create", noun]) {
            let if_not_exists = c.if_not_exists();
            let name = c.identifier()?;
            let mut clauses = parse_options(c)?;
            clauses.options.keeps_password = false;
            clauses.options.superuser.get_or_insert(false);
            clauses.options.login.get_or_insert(is_user);
            return Ok(Some(RoleTree::Set { name, clauses, replace: false, if_not_exists }));
        }
        if c.eat_words(&["alter", noun]) {
            let name = c.identifier()?;
            return Ok(Some(RoleTree::Set {
                name,
                clauses: parse_options(c)?,
                replace: true,
                if_not_exists: false,
            }));
        }
        if c.eat_words(&["drop", noun]) {
            let if_exists = c.eat_words(&["if", "exists"]);
            let mut names = vec![c.identifier()?];
            while c.eat(&Token::Comma) {
                names.push(c.identifier()?);
            }
            return Ok(Some(RoleTree::Drop { names, if_exists }));
        }
    }
    if c.eat_words(&["create", "token"]) {
        let name = c.identifier()?;
        let user = if c.eat_words(&["for"]) { Some(c.identifier()?) } else { None };
        let valid_until = if c.eat_words(&["valid", "until"]) { Some(c.string()?) } else { None };
        return Ok(Some(RoleTree::CreateToken { name, user, valid_until }));
    }
    if c.eat_words(&["drop", "token"]) {
        let if_exists = c.eat_words(&["if", "exists"]);
        return Ok(Some(RoleTree::DropToken { name: c.identifier()?, if_exists }));
    }
    Ok(None)
}

fn parse_options(c: &mut TokenCursor<'_>) -> Result<RoleClauses> {
    let (mut password, mut options, mut valid_until) =
        (None, RoleOptions { keeps_password: true, ..RoleOptions::default() }, None);
    // An attribute that only superusers have here.
    let mut of_superusers = None;
    c.eat_words(&["with"]);
    while let Some(word) = c.peek_word() {
        match word.as_str() {
            "superuser" | "nosuperuser" => options.superuser = Some(word == "superuser"),
            "login" | "nologin" => options.login = Some(word == "login"),
            "createdb" | "createrole" | "bypassrls" => of_superusers = Some(word),
            "inherit" | "nocreatedb" | "nocreaterole" | "nobypassrls" | "noreplication" => {}
            "encrypted" if c.at_words(&["encrypted", "password"]) => {}
            "password" => {
                c.next();
                password = if c.eat_words(&["null"]) { None } else { Some(c.string()?) };
                options.keeps_password = false;
                if password.as_deref() == Some("") {
                    return Err(Error::user(
                        SqlState::INVALID_PARAMETER_VALUE,
                        "a password cannot be empty",
                    ));
                }
                continue;
            }
            "valid" => {
                c.expect_words(&["valid", "until"])?;
                valid_until = Some(c.string()?);
                continue;
            }
            "connection" => {
                c.expect_words(&["connection", "limit"])?;
                let is_negative = c.eat(&Token::Minus);
                let limit = c.eat_number().ok_or_else(|| c.syntax_error())?;
                options.max_sessions = match u32::try_from(limit) {
                    Ok(1) if is_negative => Some(None),
                    Ok(limit) if !is_negative => Some(Some(limit)),
                    _ => {
                        return Err(Error::user(
                            SqlState::INVALID_PARAMETER_VALUE,
                            "invalid connection limit",
                        ));
                    }
                };
                continue;
            }
            other => return Err(c.refuse(&format!("{} for a user", other.to_uppercase()))),
        }
        c.next();
    }
    match of_superusers {
        Some(word) if options.superuser != Some(true) => {
            let message = format!("{} without SUPERUSER is not supported", word.to_uppercase());
            Err(Error::unsupported(message).with_hint(
                "CREATE ON DATABASE allows a role to create schemas, secrets and connections.",
            ))
        }
        _ => Ok(RoleClauses { password, valid_until, options }),
    }
}
