//! ALTER TABLE: columns and constraints.

use super::TokenCursor;
use super::constraints::{self, ConstraintTree};
use super::create::{ColumnTree, LocatedName, expression, named, parse_column};
use super::sequences::{SequenceColumn, parse_identity};
use eddyline_protocol::RelationKind;
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_protocol::constraint::Deferral;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::Token;

/// `ALTER TABLE [IF EXISTS] [ONLY] name action, ...`.
#[derive(Clone, Debug)]
pub struct AlterTree {
    /// A table or a source.
    pub kind: RelationKind,
    pub name: ObjectName,
    pub if_exists: bool,
    pub actions: Vec<AlterAction>,
}

/// What is done to one column or constraint.
#[derive(Clone, Debug)]
pub enum AlterAction {
    Add {
        column: Box<ColumnTree>,
        constraints: Vec<ConstraintTree>,
        if_not_exists: bool,
    },
    Drop {
        column: LocatedName,
        if_exists: bool,
        cascade: bool,
    },
    Rename {
        column: LocatedName,
        new: LocatedName,
    },
    /// SET DEFAULT; `None`: DROP DEFAULT.
    Default {
        column: LocatedName,
        default: Option<Box<ast::Expr>>,
    },
    /// SET NOT NULL, DROP NOT NULL.
    Required {
        column: LocatedName,
        required: bool,
    },
    Type {
        column: LocatedName,
        data_type: ast::DataType,
        using: Option<Box<ast::Expr>>,
    },
    AddIdentity {
        column: LocatedName,
        numbered: Box<SequenceColumn>,
    },
    /// SET GENERATED; `None`: DROP IDENTITY.
    SetIdentity {
        column: LocatedName,
        identity: Option<IdentityGeneration>,
        if_exists: bool,
    },
    AddConstraint(ConstraintTree),
    DropConstraint {
        name: String,
        if_exists: bool,
        cascade: bool,
    },
    RenameConstraint {
        name: String,
        new: String,
    },
    ValidateConstraint(String),
    /// ENABLE or DISABLE TRIGGER ALL. `None` for USER, as there are no such triggers.
    EnableTriggers(Option<bool>),
    /// SET DISTRIBUTED BY.
    Distribute(Vec<LocatedName>),
    /// `ALTER WATERMARK FOR column AS expr`.
    Watermark(LocatedName, Box<ast::Expr>),
    /// ALTER CONSTRAINT.
    Defer {
        name: String,
        deferral: Deferral,
    },
}

/// Returns `None`, without consuming tokens, for other statements and other forms of ALTER TABLE.
pub(super) fn parse_alter(c: &mut TokenCursor<'_>) -> Result<Option<AlterTree>> {
    let kinds = [("table", RelationKind::Table), ("source", RelationKind::Source)];
    let Some((_, kind)) = kinds.into_iter().find(|(word, _)| c.at_words(&["alter", word])) else {
        return Ok(None);
    };
    let mut ahead = c.clone();
    let (name, if_exists) = target(&mut ahead)?;
    if !["add", "drop", "rename", "alter", "validate"].iter().any(|word| ahead.at_words(&[word]))
        && !ahead.at_words(&["set", "distributed"])
        && triggers(&mut ahead).is_none()
    {
        return Ok(None);
    }
    target(c)?;
    let mut actions = vec![action(c, kind)?];
    while c.eat(&Token::Comma) {
        actions.push(action(c, kind)?);
    }
    Ok(Some(AlterTree { kind, name, if_exists, actions }))
}

fn target(c: &mut TokenCursor<'_>) -> Result<(ObjectName, bool)> {
    if !c.eat_words(&["alter", "source"]) {
        c.expect_words(&["alter", "table"])?;
    }
    let if_exists = c.eat_words(&["if", "exists"]);
    c.eat_words(&["only"]);
    Ok((c.object_name()?, if_exists))
}

fn is_cascading(c: &mut TokenCursor<'_>) -> bool {
    !c.eat_words(&["restrict"]) && c.eat_words(&["cascade"])
}

fn triggers(c: &mut TokenCursor<'_>) -> Option<AlterAction> {
    let forms = [
        ("enable", "all", Some(true)),
        ("disable", "all", Some(false)),
        ("enable", "user", None),
        ("disable", "user", None),
    ];
    forms
        .into_iter()
        .find(|(verb, which, _)| c.eat_words(&[verb, "trigger", which]))
        .map(|(.., state)| AlterAction::EnableTriggers(state))
}

/// An action on the table as a whole.
fn table_action(c: &mut TokenCursor<'_>) -> Result<Option<AlterAction>> {
    if c.eat_words(&["set", "distributed"]) {
        c.expect_words(&["by"])?;
        return super::create::name_list(c).map(AlterAction::Distribute).map(Some);
    }
    if c.eat_words(&["alter", "watermark", "for"]) {
        let column = named(c)?;
        c.expect_words(&["as"])?;
        return Ok(Some(AlterAction::Watermark(column, Box::new(expression(c)?))));
    }
    Ok(triggers(c))
}

fn action(c: &mut TokenCursor<'_>, kind: RelationKind) -> Result<AlterAction> {
    if let Some(action) = table_action(c)? {
        return Ok(action);
    }
    if c.eat_words(&["add"]) {
        if !c.eat_words(&["column"]) && constraints::is_at_constraint(c) {
            return constraints::parse_of_table(c).map(AlterAction::AddConstraint);
        }
        let (if_not_exists, mut constraints) = (c.if_not_exists(), Vec::new());
        return Ok(AlterAction::Add {
            column: Box::new(parse_column(c, &mut constraints)?),
            constraints,
            if_not_exists,
        });
    }
    if c.eat_words(&["drop", "constraint"]) {
        let if_exists = c.eat_words(&["if", "exists"]);
        return Ok(AlterAction::DropConstraint {
            name: c.identifier()?,
            if_exists,
            cascade: is_cascading(c),
        });
    }
    if c.eat_words(&["drop"]) {
        c.eat_words(&["column"]);
        let if_exists = c.eat_words(&["if", "exists"]);
        return Ok(AlterAction::Drop { column: named(c)?, if_exists, cascade: is_cascading(c) });
    }
    if c.eat_words(&["validate", "constraint"]) {
        return c.identifier().map(AlterAction::ValidateConstraint);
    }
    if c.eat_words(&["alter", "constraint"]) {
        return Ok(AlterAction::Defer {
            name: c.identifier()?,
            deferral: constraints::deferral(c)?,
        });
    }
    if c.eat_words(&["rename", "constraint"]) {
        let name = c.identifier()?;
        c.expect_words(&["to"])?;
        return Ok(AlterAction::RenameConstraint { name, new: c.identifier()? });
    }
    if c.eat_words(&["rename"]) {
        c.eat_words(&["column"]);
        let column = named(c)?;
        c.expect_words(&["to"])?;
        return Ok(AlterAction::Rename { column, new: named(c)? });
    }
    if c.at_words(&["set"]) && !super::unsupported::is_at_set_action(c) {
        return Err(c.refuse("SET in a list of ALTER actions"));
    }
    if !c.eat_words(&["alter"]) {
        return Err(super::unsupported::alter_action(c, kind.name()));
    }
    c.eat_words(&["column"]);
    let column = named(c)?;
    column_action(c, column)
}

/// What follows `ALTER COLUMN name`.
fn column_action(c: &mut TokenCursor<'_>, column: LocatedName) -> Result<AlterAction> {
    if c.eat_words(&["add"]) {
        return Ok(AlterAction::AddIdentity {
            column,
            numbered: Box::new(parse_identity(c)?.ok_or_else(|| c.syntax_error())?),
        });
    }
    let identities = [
        (&["drop", "identity"][..], None),
        (&["set", "generated", "always"], Some(IdentityGeneration::Always)),
        (&["set", "generated", "by", "default"], Some(IdentityGeneration::ByDefault)),
    ];
    if let Some((_, identity)) = identities.into_iter().find(|(words, _)| c.eat_words(words)) {
        return Ok(AlterAction::SetIdentity {
            column,
            identity,
            if_exists: identity.is_none() && c.eat_words(&["if", "exists"]),
        });
    }
    if c.eat_words(&["set", "default"]) {
        return Ok(AlterAction::Default { column, default: Some(Box::new(expression(c)?)) });
    }
    if c.eat_words(&["drop", "default"]) {
        return Ok(AlterAction::Default { column, default: None });
    }
    for (words, required) in [(["set", "not", "null"], true), (["drop", "not", "null"], false)] {
        if c.eat_words(&words) {
            return Ok(AlterAction::Required { column, required });
        }
    }
    if c.eat_words(&["set", "data", "type"]) || c.eat_words(&["type"]) {
        let data_type = c.sqlparser_element(|p| p.parse_data_type())?;
        constraints::skip_collation(c)?;
        let using = if c.eat_words(&["using"]) { Some(Box::new(expression(c)?)) } else { None };
        return Ok(AlterAction::Type { column, data_type, using });
    }
    if c.peek().is_none() {
        return Err(Error::user(SqlState::SYNTAX_ERROR, "syntax error at end of input"));
    }
    Err(c.refuse(&format!(
        "ALTER TABLE ... ALTER COLUMN ... {}",
        c.peek_word().unwrap_or_default().to_uppercase()
    )))
}
