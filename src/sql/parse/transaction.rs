//! Statements about transactions: BEGIN, SET TRANSACTION, SET CONSTRAINTS, LOCK TABLE, and LISTEN
//! and NOTIFY, which take effect at commit.

use super::TokenCursor;
use crate::statement::{IsolationLevel, TableLock, TransactionModes, TransactionStatement};
use eddyline_types::Result;
use sqlparser::ast::ObjectName;
use sqlparser::tokenizer::Token;

#[derive(Clone, Debug)]
pub enum TransactionTree {
    /// A statement that needs no name resolution.
    Ready(TransactionStatement),
    Lock {
        tables: Vec<ObjectName>,
        mode: TableLock,
        nowait: bool,
    },
}

/// `None`: another statement.
pub(super) fn parse(c: &mut TokenCursor<'_>) -> Result<Option<TransactionTree>> {
    let statement = if c.eat_words(&["begin"]) || c.eat_words(&["start", "transaction"]) {
        let _ = c.eat_words(&["work"]) || c.eat_words(&["transaction"]);
        TransactionStatement::Begin(modes(c)?)
    } else if c.eat_words(&["abort"]) {
        let _ = c.eat_words(&["work"]) || c.eat_words(&["transaction"]);
        TransactionStatement::Rollback {
            chains: !c.eat_words(&["and", "no", "chain"]) && c.eat_words(&["and", "chain"]),
        }
    } else if c.eat_words(&["set", "session", "characteristics", "as", "transaction"]) {
        TransactionStatement::SetDefaults(modes(c)?)
    } else if eat_set_transaction(c) {
        TransactionStatement::Set(modes(c)?)
    } else if c.eat_words(&["set", "constraints"]) {
        set_constraints(c)?
    } else if c.eat_words(&["listen"]) {
        TransactionStatement::Listen(c.identifier()?)
    } else if c.eat_words(&["unlisten"]) {
        TransactionStatement::Unlisten(if c.eat(&Token::Mul) {
            None
        } else {
            Some(c.identifier()?)
        })
    } else if c.eat_words(&["notify"]) {
        TransactionStatement::Notify {
            channel: c.identifier()?,
            payload: if c.eat(&Token::Comma) { c.string()? } else { String::new() },
        }
    } else if c.eat_words(&["lock"]) {
        return lock(c).map(Some);
    } else {
        return Ok(None);
    };
    Ok(Some(TransactionTree::Ready(statement)))
}

fn eat_set_transaction(c: &mut TokenCursor<'_>) -> bool {
    let forms: [&[&str]; 3] = [
        &["set", "transaction"],
        &["set", "local", "transaction"],
        &["set", "session", "transaction"],
    ];
    let has_modes = |form: &&[&str]| {
        ["read", "isolation", "not", "deferrable"]
            .iter()
            .any(|mode| c.at_words(&[form, &[*mode][..]].concat()))
    };
    forms.into_iter().find(has_modes).is_some_and(|form| c.eat_words(form))
}

fn modes(c: &mut TokenCursor<'_>) -> Result<TransactionModes> {
    let mut modes = TransactionModes::default();
    while c.peek().is_some() {
        if c.eat_words(&["read", "only"]) {
            modes.read_only = Some(true);
        } else if c.eat_words(&["read", "write"]) {
            modes.read_only = Some(false);
        } else if c.eat_words(&["isolation", "level"]) {
            let level = IsolationLevel::ALL
                .into_iter()
                .find(|level| c.eat_words(&level.name().split(' ').collect::<Vec<_>>()));
            modes.isolation = Some(level.ok_or_else(|| c.syntax_error())?);
        // A transaction that only reads never fails to serialize here, so it has nothing to wait
        // for.
        } else if !c.eat_words(&["deferrable"]) && !c.eat_words(&["not", "deferrable"]) {
            return Err(c.syntax_error());
        }
        c.eat(&Token::Comma);
    }
    Ok(modes)
}

fn set_constraints(c: &mut TokenCursor<'_>) -> Result<TransactionStatement> {
    let mut names = Vec::new();
    while !(names.is_empty() && c.eat_words(&["all"])) && (names.is_empty() || c.eat(&Token::Comma))
    {
        let first = c.identifier()?;
        names.push(if c.eat(&Token::Period) { c.identifier()? } else { first });
    }
    let are_deferred = c.eat_words(&["deferred"]);
    if !are_deferred {
        c.expect_words(&["immediate"])?;
    }
    Ok(TransactionStatement::SetConstraints { names, are_deferred })
}

fn lock(c: &mut TokenCursor<'_>) -> Result<TransactionTree> {
    c.eat_words(&["table"]);
    let mut tables = Vec::new();
    while tables.is_empty() || c.eat(&Token::Comma) {
        c.eat_words(&["only"]);
        tables.push(c.object_name()?);
    }
    let modes = [
        (&["access", "share"][..], TableLock::Read),
        (&["row", "share"], TableLock::Read),
        (&["row", "exclusive"], TableLock::Write),
        (&["share", "update", "exclusive"], TableLock::Write),
        (&["share", "row", "exclusive"], TableLock::Exclusive),
        (&["share"], TableLock::Exclusive),
        (&["exclusive"], TableLock::Exclusive),
        (&["access", "exclusive"], TableLock::Exclusive),
    ];
    let mut mode = TableLock::Exclusive;
    if c.eat_words(&["in"]) {
        mode = modes
            .into_iter()
            .find(|(words, _)| c.eat_words(words))
            .ok_or_else(|| c.syntax_error())?
            .1;
        c.expect_words(&["mode"])?;
    }
    Ok(TransactionTree::Lock { tables, mode, nowait: c.eat_words(&["nowait"]) })
}
