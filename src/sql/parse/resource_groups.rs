//! Statements about resource groups.

use super::TokenCursor;
use super::options::options;
use eddyline_protocol::resource_group::GroupMember;
use eddyline_types::Result;
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub enum ResourceGroupTree {
    Create {
        name: String,
        options: BTreeMap<String, String>,
        if_not_exists: bool,
    },
    Alter {
        name: String,
        options: BTreeMap<String, String>,
    },
    Drop {
        name: String,
        if_exists: bool,
    },
    /// `ALTER ROLE | DATABASE name SET RESOURCE_GROUP TO group`; `None` for RESET.
    Assign {
        member: GroupMember,
        group: Option<String>,
    },
}

/// `None`: another statement.
pub(super) fn parse(c: &mut TokenCursor<'_>) -> Result<Option<ResourceGroupTree>> {
    Ok(Some(if c.eat_words(&["create", "resource", "group"]) {
        let (if_not_exists, name) = (c.if_not_exists(), c.identifier()?);
        let options = if c.eat_words(&["with"]) { options(c)? } else { BTreeMap::new() };
        ResourceGroupTree::Create { name, options, if_not_exists }
    } else if c.eat_words(&["alter", "resource", "group"]) {
        let name = c.identifier()?;
        c.expect_words(&["set"])?;
        ResourceGroupTree::Alter { name, options: options(c)? }
    } else if c.eat_words(&["drop", "resource", "group"]) {
        let if_exists = c.eat_words(&["if", "exists"]);
        ResourceGroupTree::Drop { name: c.identifier()?, if_exists }
    } else {
        return parse_assignment(c);
    }))
}

fn parse_assignment(c: &mut TokenCursor<'_>) -> Result<Option<ResourceGroupTree>> {
    let mut ahead = c.clone();
    let member: fn(String) -> GroupMember = if ahead.eat_words(&["alter", "database"]) {
        GroupMember::Database
    } else if ahead.eat_words(&["alter", "role"]) || ahead.eat_words(&["alter", "user"]) {
        GroupMember::Role
    } else {
        return Ok(None);
    };
    let Ok(member) = ahead.identifier().map(member) else { return Ok(None) };
    let group = if ahead.eat_words(&["reset", "resource_group"]) {
        None
    } else if ahead.eat_words(&["set", "resource_group"]) {
        if !ahead.eat_words(&["to"]) {
            ahead.expect(&Token::Eq)?;
        }
        Some(if ahead.peek().is_some_and(|next| matches!(next.token, Token::Word(_))) {
            ahead.identifier()?
        } else {
            ahead.string()?
        })
    } else {
        return Ok(None);
    };
    *c = ahead;
    Ok(Some(ResourceGroupTree::Assign { member, group }))
}
