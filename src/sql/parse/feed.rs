//! SUBSCRIBE, CREATE SUBSCRIPTION, and cursors over either.

use super::options::options;
use super::{StatementTree, TokenCursor};
use crate::statement::{FeedBegin, FeedDestination};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::ObjectName;
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

/// A parsed SUBSCRIBE or subscription cursor.
#[derive(Clone, Debug)]
pub struct FeedTree {
    pub name: ObjectName,
    pub begin: FeedBegin,
    pub has_progress: bool,
    /// The last epoch to deliver.
    pub upto: Option<u64>,
    /// A cursor over a subscription, whose rows are as RisingWave gives them.
    pub is_subscription: bool,
    pub to: FeedDestination,
}

/// `SUBSCRIBE [TO] relation [WITH (SNAPSHOT, PROGRESS)] [AS OF epoch] [UP TO epoch]`, from
/// SUBSCRIBE on.
pub(super) fn parse_subscribe(c: &mut TokenCursor<'_>, to: FeedDestination) -> Result<FeedTree> {
    c.expect_words(&["subscribe"])?;
    c.eat_words(&["to"]);
    if c.at(&Token::LParen) {
        return Err(c
            .refuse("SUBSCRIBE to a query")
            .with_hint("Create a materialized view of it, and subscribe to that."));
    }
    let name = c.object_name()?;
    let (mut has_snapshot, mut has_progress) = (None, false);
    if c.eat_words(&["with"]) {
        c.expect(&Token::LParen)?;
        loop {
            let is_snapshot = c.eat_words(&["snapshot"]);
            if !is_snapshot {
                c.expect_words(&["progress"])?;
            }
            c.eat(&Token::Eq);
            let value = !c.eat_words(&["false"]);
            c.eat_words(&["true"]);
            if is_snapshot {
                has_snapshot = Some(value)
            } else {
                has_progress = value
            }
            if c.eat(&Token::RParen) {
                break;
            }
            c.expect(&Token::Comma)?;
        }
    }
    let as_of = if c.eat_words(&["as", "of"]) { Some(epoch(c)?) } else { None };
    let upto = if c.eat_words(&["up", "to"]) { Some(epoch(c)?) } else { None };
    let begin = match (as_of, has_snapshot) {
        (Some(_), Some(true)) => {
            return Err(c.refuse("SNAPSHOT with AS OF").with_hint("Omit the SNAPSHOT option."));
        }
        (Some(epoch), _) => FeedBegin::Epoch(epoch),
        (None, Some(false)) => FeedBegin::Now,
        (None, _) => FeedBegin::Snapshot,
    };
    Ok(FeedTree { name, begin, has_progress, upto, is_subscription: false, to })
}

fn epoch(c: &mut TokenCursor<'_>) -> Result<u64> {
    c.eat_number().ok_or_else(|| c.syntax_error())
}

/// `DECLARE cursor SUBSCRIPTION CURSOR FOR subscription [FULL | SINCE now() | begin() | last |
/// milliseconds]`, from FOR on.
pub(super) fn parse_cursor(c: &mut TokenCursor<'_>, cursor: String) -> Result<StatementTree> {
    c.expect_words(&["for"])?;
    let name = c.object_name()?;
    let call =
        |c: &mut TokenCursor<'_>| c.expect(&Token::LParen).and_then(|()| c.expect(&Token::RParen));
    let begin = if c.eat_words(&["full"]) {
        FeedBegin::Snapshot
    } else if !c.eat_words(&["since"]) {
        FeedBegin::Now
    } else if c.eat_words(&["now"]) || c.eat_words(&["proctime"]) {
        call(c)?;
        FeedBegin::Now
    } else if c.eat_words(&["begin"]) {
        call(c)?;
        FeedBegin::Oldest
    } else if c.eat_words(&["last"]) {
        FeedBegin::Last
    } else {
        FeedBegin::Timestamp(epoch(c)?)
    };
    let tree = FeedTree {
        name,
        begin,
        has_progress: false,
        upto: None,
        is_subscription: true,
        to: FeedDestination::Cursor(cursor),
    };
    Ok(StatementTree::Subscribe(Box::new(tree)))
}

/// CREATE SUBSCRIPTION.
#[derive(Clone, Debug)]
pub struct SubscriptionTree {
    pub name: ObjectName,
    pub if_not_exists: bool,
    pub of: ObjectName,
    pub options: BTreeMap<String, String>,
}

/// `CREATE SUBSCRIPTION [IF NOT EXISTS] name FROM relation [WITH (retention = '1 day')]`, from the
/// name on.
pub(super) fn parse_subscription(c: &mut TokenCursor<'_>) -> Result<SubscriptionTree> {
    let if_not_exists = c.if_not_exists();
    let name = c.object_name()?;
    c.expect_words(&["from"])?;
    let of = c.object_name()?;
    let options = if c.eat_words(&["with"]) { options(c)? } else { BTreeMap::new() };
    if let Some(other) = options.keys().find(|name| *name != "retention") {
        let message = format!("unknown option \"{other}\" of a subscription");
        return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
            .with_hint("There is retention = '1 day'."));
    }
    Ok(SubscriptionTree { name, if_not_exists, of, options })
}

/// The value of FETCH's `WITH (timeout = '1s')`.
pub(super) fn parse_timeout(c: &mut TokenCursor<'_>) -> Result<Option<String>> {
    if !c.eat_words(&["with"]) {
        return Ok(None);
    }
    c.expect(&Token::LParen)?;
    c.expect_words(&["timeout"])?;
    c.expect(&Token::Eq)?;
    let text = c.string()?;
    c.expect(&Token::RParen)?;
    Ok(Some(text))
}
