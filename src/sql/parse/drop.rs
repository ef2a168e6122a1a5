//! DROP of relations.

use super::{StatementTree, TokenCursor};
use eddyline_protocol::RelationKind;
use eddyline_types::Result;
use sqlparser::tokenizer::Token;

/// DROP of any kind of relation; `None` if this is another statement.
pub(crate) fn parse_drop(c: &mut TokenCursor<'_>) -> Result<Option<StatementTree>> {
    let kinds = [
        (&["drop", "source"][..], RelationKind::Source),
        (&["drop", "table"][..], RelationKind::Table),
        (&["drop", "view"][..], RelationKind::View),
        (&["drop", "materialized", "view"][..], RelationKind::MaterializedView),
        (&["drop", "sink"][..], RelationKind::Sink),
        (&["drop", "sequence"][..], RelationKind::Sequence),
        (&["drop", "index"][..], RelationKind::Index),
        (&["drop", "subscription"][..], RelationKind::Subscription),
        (&["drop", "type"][..], RelationKind::Type),
        (&["drop", "domain"][..], RelationKind::Type),
    ];
    let Some((words, kind)) = kinds.into_iter().find(|(words, _)| c.at_words(words)) else {
        return Ok(None);
    };
    c.eat_words(words);
    if kind == RelationKind::Index {
        c.eat_words(&["concurrently"]);
    }
    let if_exists = c.eat_words(&["if", "exists"]);
    let mut names = vec![c.object_name()?];
    while c.eat(&Token::Comma) {
        names.push(c.object_name()?);
    }
    let cascade = c.eat_words(&["cascade"]);
    if !cascade {
        c.eat_words(&["restrict"]);
    }
    Ok(Some(StatementTree::Drop { kind, if_exists, names, cascade }))
}
