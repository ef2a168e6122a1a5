//! Constraints, of a column or of a table.

use super::create::{LocatedName, name_list, named};
use super::{TokenCursor, check_depth};
use eddyline_protocol::constraint::{Deferral, ReferentialAction};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::Token;

/// `[CONSTRAINT name] kind [DEFERRABLE ..] [NOT VALID]`.
#[derive(Clone, Debug)]
pub struct ConstraintTree {
    pub name: Option<String>,
    pub kind: ConstraintKind,
    /// None for a table's CHECK.
    pub columns: Vec<LocatedName>,
    pub deferral: Deferral,
    pub is_unvalidated: bool,
}

#[derive(Clone, Debug)]
pub enum ConstraintKind {
    PrimaryKey,
    Unique { are_nulls_equal: bool, included: Vec<LocatedName> },
    Check(Box<ast::Expr>),
    ForeignKey(ReferencesTree),
}

/// `REFERENCES table [(columns)] ..`.
#[derive(Clone, Debug)]
pub struct ReferencesTree {
    pub table: ObjectName,
    pub columns: Vec<LocatedName>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
    pub is_match_full: bool,
}

/// Whether a table's constraint follows. Its first words are column names when a type follows.
pub(super) fn is_at_constraint(c: &TokenCursor<'_>) -> bool {
    let has_list = |word: &str| {
        c.at_words(&[word]) && c.rest().get(1).is_some_and(|next| next.token == Token::LParen)
    };
    let beginnings = [
        &["constraint"][..],
        &["primary", "key"],
        &["foreign", "key"],
        &["unique", "nulls"],
        &["unique", "using"],
        &["exclude", "using"],
    ];
    beginnings.iter().any(|words| c.at_words(words))
        || ["unique", "check", "exclude"].into_iter().any(has_list)
}

/// The constraint of a table.
pub(super) fn parse_of_table(c: &mut TokenCursor<'_>) -> Result<ConstraintTree> {
    let name = if c.eat_words(&["constraint"]) { Some(c.identifier()?) } else { None };
    if c.at_words(&["exclude"]) {
        return Err(c.refuse("EXCLUDE"));
    }
    parse(c, name, None)?.ok_or_else(|| c.syntax_error())
}

/// The constraint that follows, if any: of a `column`, or of the table.
pub(super) fn parse(
    c: &mut TokenCursor<'_>,
    name: Option<String>,
    column: Option<&LocatedName>,
) -> Result<Option<ConstraintTree>> {
    let columns = |c: &mut TokenCursor<'_>| match column {
        Some(column) => Ok(vec![column.clone()]),
        None if c.at_words(&["using", "index"]) => Err(c.refuse("a constraint USING INDEX")),
        None => name_list(c),
    };
    let (columns, kind) = if c.eat_words(&["primary", "key"]) {
        let columns = columns(c)?;
        // Flink's only form. As there, a later row replaces the one with its key.
        c.eat_words(&["not", "enforced"]);
        (columns, ConstraintKind::PrimaryKey)
    } else if c.eat_words(&["unique"]) {
        let are_nulls_equal = are_nulls_equal(c);
        (
            columns(c)?,
            ConstraintKind::Unique {
                are_nulls_equal,
                included: if c.eat_words(&["include"]) { name_list(c)? } else { Vec::new() },
            },
        )
    } else if c.eat_words(&["check"]) {
        let condition = parenthesized(c)?;
        // No table inherits here.
        c.eat_words(&["no", "inherit"]);
        (Vec::new(), ConstraintKind::Check(Box::new(condition)))
    } else if if column.is_some() {
        c.at_words(&["references"])
    } else {
        c.eat_words(&["foreign", "key"])
    } {
        (columns(c)?, ConstraintKind::ForeignKey(references(c)?))
    } else {
        return Ok(None);
    };
    let deferral = deferral(c)?;
    let is_unvalidated = column.is_none() && c.eat_words(&["not", "valid"]);
    let refused = match kind {
        ConstraintKind::PrimaryKey if deferral != Deferral::NotDeferrable => {
            "a DEFERRABLE primary key"
        }
        ConstraintKind::Check(_) if deferral != Deferral::NotDeferrable => {
            "a DEFERRABLE CHECK constraint"
        }
        ConstraintKind::PrimaryKey | ConstraintKind::Unique { .. } if is_unvalidated => {
            "NOT VALID for a key"
        }
        _ => return Ok(Some(ConstraintTree { name, kind, columns, deferral, is_unvalidated })),
    };
    Err(c.refuse(refused))
}

/// `NULLS [NOT] DISTINCT`.
pub(super) fn are_nulls_equal(c: &mut TokenCursor<'_>) -> bool {
    !c.eat_words(&["nulls", "distinct"]) && c.eat_words(&["nulls", "not", "distinct"])
}

/// `(expression)`.
pub(super) fn parenthesized(c: &mut TokenCursor<'_>) -> Result<ast::Expr> {
    c.expect(&Token::LParen)?;
    let mut expr = c.sqlparser_element(|p| p.parse_expr())?;
    check_depth(&mut expr)?;
    c.expect(&Token::RParen).map(|()| expr)
}

fn references(c: &mut TokenCursor<'_>) -> Result<ReferencesTree> {
    c.expect_words(&["references"])?;
    let table = c.object_name()?;
    let columns = if c.at(&Token::LParen) { name_list(c)? } else { Vec::new() };
    if c.at_words(&["match", "partial"]) {
        return Err(c.refuse("MATCH PARTIAL"));
    }
    let is_match_full = !c.eat_words(&["match", "simple"]) && c.eat_words(&["match", "full"]);
    let mut tree = ReferencesTree {
        table,
        columns,
        on_delete: Default::default(),
        on_update: Default::default(),
        is_match_full,
    };
    loop {
        if c.eat_words(&["on", "delete"]) {
            tree.on_delete = action(c)?;
        } else if c.eat_words(&["on", "update"]) {
            tree.on_update = action(c)?;
        } else {
            return Ok(tree);
        }
    }
}

fn action(c: &mut TokenCursor<'_>) -> Result<ReferentialAction> {
    let actions = [
        (&["no", "action"][..], ReferentialAction::NoAction),
        (&["restrict"], ReferentialAction::Restrict),
        (&["cascade"], ReferentialAction::Cascade),
        (&["set", "null"], ReferentialAction::SetNull),
        (&["set", "default"], ReferentialAction::SetDefault),
    ];
    let (_, action) = actions
        .into_iter()
        .find(|(words, _)| c.eat_words(words))
        .ok_or_else(|| c.syntax_error())?;
    if c.at(&Token::LParen) {
        Err(c.refuse("SET NULL or SET DEFAULT with a column list"))
    } else {
        Ok(action)
    }
}

/// `[[NOT] DEFERRABLE] [INITIALLY DEFERRED | IMMEDIATE]`, in any order.
pub(super) fn deferral(c: &mut TokenCursor<'_>) -> Result<Deferral> {
    let (mut is_deferrable, mut is_deferred) = (None, false);
    loop {
        if c.eat_words(&["deferrable"]) {
            is_deferrable = Some(true);
        } else if c.eat_words(&["not", "deferrable"]) {
            is_deferrable = Some(false);
        } else if c.eat_words(&["initially", "deferred"]) {
            is_deferred = true;
        } else if !c.eat_words(&["initially", "immediate"]) {
            break;
        }
    }
    match (is_deferrable, is_deferred) {
        (Some(false), true) => Err(Error::user(
            SqlState::SYNTAX_ERROR,
            "constraint declared INITIALLY DEFERRED must be DEFERRABLE",
        )),
        (_, true) => Ok(Deferral::InitiallyDeferred),
        (Some(true), false) => Ok(Deferral::InitiallyImmediate),
        (_, false) => Ok(Deferral::NotDeferrable),
    }
}

/// Skips `COLLATE name`. All text is ordered by code point.
pub(super) fn skip_collation(c: &mut TokenCursor<'_>) -> Result<bool> {
    if !c.eat_words(&["collate"]) {
        return Ok(false);
    }
    let mut name = named(c)?;
    while c.eat(&Token::Period) {
        name = named(c)?;
    }
    crate::bind::check_collation(&name.name)
        .map(|()| true)
        .map_err(|error| error.with_position(name.position))
}
