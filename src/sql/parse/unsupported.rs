//! Refuses unsupported statements and ALTER actions by name.
//!
//! A message contains only keywords from the lists below, because the statement's text may hold a
//! credential.

use super::TokenCursor;
use eddyline_types::Error;
use sqlparser::tokenizer::Token;

// The lists are comma-separated. The first match counts, so a phrase stands before its prefixes.
const STATEMENTS: &str = "alter system set, alter system reset, checkpoint, do, cluster, reindex, \
                          drop owned, reassign owned, create recursive view, create temp \
                          recursive view, create temporary recursive view, create or replace \
                          recursive view, create or replace temp recursive view, create or \
                          replace temporary recursive view";
const OBJECT_KINDS: &str = "table, materialized view, view, index, source, sink, subscription, \
                            function, routine, schema, database, connection, domain";
const SET_ACTIONS: &str = "set schema, set tablespace, set logged, set unlogged, set access \
                           method, set without cluster, set without oids";
const ACTIONS: &str = "replica identity, enable row level security, disable row level security, force row level \
     security, no force row level security, enable trigger, enable always trigger, enable replica \
     trigger, disable trigger, enable rule, disable rule, enable, disable, attach partition, \
     detach partition, cluster on, inherit, no inherit, of, not of, rename column, rename to, \
     rename, alter column, alter, add column, add, drop column, drop, set parallelism, set, \
     reset, refresh, depends on extension, no depends on extension, connection limit, connection, \
     allow_connections, is_template, with, skip, as, immutable, stable, volatile, strict, called \
     on null input, returns null on null input, leakproof, not leakproof, security definer, \
     security invoker, external security, parallel, cost, rows, support, pause, resume, swap \
     with, validate constraint";

/// Consumes the first matching phrase of a list, and returns it in upper case.
fn eat_phrase(c: &mut TokenCursor<'_>, list: &str) -> Option<String> {
    let first = c.peek_word()?;
    let mut candidates = list.split(", ").filter(|phrase| phrase.starts_with(first.as_str()));
    candidates
        .find(|phrase| c.eat_words(&phrase.split(' ').collect::<Vec<_>>()))
        .map(str::to_uppercase)
}

/// The error for a statement that is not supported. Call it after `parse_object`, which takes the
/// supported forms of ALTER.
pub(super) fn statement(c: &TokenCursor<'_>) -> Option<Error> {
    let mut ahead = c.clone();
    if let Some(name) = eat_phrase(&mut ahead, STATEMENTS) {
        let error = c.refuse(&name);
        return Some(match name.as_str() {
            "CHECKPOINT" => error.with_hint("Use FLUSH."),
            _ if name.ends_with("RECURSIVE VIEW") => {
                error.with_hint("Use CREATE VIEW ... AS WITH RECURSIVE.")
            }
            _ => error,
        });
    }
    if !ahead.eat_words(&["alter"]) {
        return None;
    }
    let kind = eat_phrase(&mut ahead, OBJECT_KINDS)?;
    ahead.eat_words(&["if", "exists"]);
    ahead.eat_words(&["only"]);
    if let Err(error) = ahead.object_name() {
        return Some(error);
    }
    // A function's argument types.
    let mut depth = usize::from(ahead.eat(&Token::LParen));
    while depth > 0 {
        match ahead.next()?.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
    }
    Some(alter_action(&ahead, &kind))
}

/// The error for the ALTER action at the cursor.
pub(super) fn alter_action(c: &TokenCursor<'_>, kind: &str) -> Error {
    let (mut ahead, kind) = (c.clone(), kind.to_uppercase());
    match eat_phrase(&mut ahead, SET_ACTIONS).or_else(|| eat_phrase(&mut ahead, ACTIONS)) {
        Some(action) => c.refuse(&format!("ALTER {kind} ... {action}")),
        None if c.peek().is_none() || c.peek_word().is_some() => c.syntax_error(),
        None => c.refuse(&format!("this form of ALTER {kind}")),
    }
}

/// Whether the cursor is at an action such as `SET SCHEMA s`, and not at an option such as
/// `SET schema.registry = ...`.
pub(super) fn is_at_set_action(c: &TokenCursor<'_>) -> bool {
    let mut ahead = c.clone();
    eat_phrase(&mut ahead, SET_ACTIONS).is_some()
        && !ahead.at(&Token::Period)
        && !ahead.at(&Token::Eq)
        && !ahead.at_words(&["to"])
}
