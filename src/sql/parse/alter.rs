//! ALTER TABLE: columns that come, go, and are said to be otherwise.

use super::Cursor;
use super::create::{ColumnTree, Named, expression, named, parse_column};
use eddyline_protocol::RelationKind;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::Token;

/// `ALTER TABLE [IF EXISTS] [ONLY] name action, ...`.
#[derive(Clone, Debug)]
pub(crate) struct AlterTree {
    /// A table or a source.
    pub kind: RelationKind,
    pub name: ObjectName,
    pub if_exists: bool,
    pub actions: Vec<AlterAction>,
}

/// What is done to one column.
#[derive(Clone, Debug)]
pub(crate) enum AlterAction {
    Add {
        column: Box<ColumnTree>,
        if_not_exists: bool,
    },
    Drop {
        column: Named,
        if_exists: bool,
        cascade: bool,
    },
    Rename {
        column: Named,
        new: Named,
    },
    /// SET DEFAULT; `None`: DROP DEFAULT.
    Default {
        column: Named,
        default: Option<Box<ast::Expr>>,
    },
    /// SET NOT NULL, DROP NOT NULL.
    Required {
        column: Named,
        required: bool,
    },
    Type {
        column: Named,
        data_type: ast::DataType,
    },
}

/// `None`: another statement, or an ALTER TABLE that is not about columns; nothing is then taken.
pub(super) fn parse_alter(c: &mut Cursor<'_>) -> Result<Option<AlterTree>> {
    let kinds = [("table", RelationKind::Table), ("source", RelationKind::Source)];
    let Some((_, kind)) = kinds.into_iter().find(|(word, _)| c.at_words(&["alter", word])) else { return Ok(None) };
    let mut ahead = c.clone();
    let (name, if_exists) = target(&mut ahead)?;
    if !["add", "drop", "rename", "alter"].iter().any(|word| ahead.at_words(&[word])) {
        return Ok(None);
    }
    target(c)?;
    let mut actions = vec![action(c)?];
    while c.eat(&Token::Comma) {
        actions.push(action(c)?);
    }
    Ok(Some(AlterTree { kind, name, if_exists, actions }))
}

fn target(c: &mut Cursor<'_>) -> Result<(ObjectName, bool)> {
    if !c.eat_words(&["alter", "source"]) {
        c.expect_words(&["alter", "table"])?;
    }
    let if_exists = c.eat_words(&["if", "exists"]);
    c.eat_words(&["only"]);
    Ok((c.object_name()?, if_exists))
}

fn action(c: &mut Cursor<'_>) -> Result<AlterAction> {
    if c.eat_words(&["add"]) {
        if !c.eat_words(&["column"]) {
            for (word, what) in [
                ("constraint", "CONSTRAINT"),
                ("primary", "PRIMARY KEY"),
                ("unique", "UNIQUE"),
                ("foreign", "FOREIGN KEY"),
                ("check", "CHECK"),
            ] {
                if c.at_words(&[word]) {
                    return Err(c.refuse(&format!("ALTER TABLE ... ADD {what}")));
                }
            }
        }
        let if_not_exists = c.if_not_exists();
        let mut primary_key = Vec::new();
        let column = Box::new(parse_column(c, &mut primary_key)?);
        if let Some(key) = primary_key.first() {
            return Err(Error::unsupported("a primary key cannot be added to a table")
                .with_hint("Create a table with this key, and INSERT INTO ... SELECT.")
                .with_position(key.position));
        }
        return Ok(AlterAction::Add { column, if_not_exists });
    }
    if c.eat_words(&["drop"]) {
        if !c.eat_words(&["column"]) && c.at_words(&["constraint"]) {
            return Err(c.refuse("ALTER TABLE ... DROP CONSTRAINT"));
        }
        let if_exists = c.eat_words(&["if", "exists"]);
        let column = named(c)?;
        let cascade = c.eat_words(&["cascade"]);
        if !cascade {
            c.eat_words(&["restrict"]);
        }
        return Ok(AlterAction::Drop { column, if_exists, cascade });
    }
    if c.eat_words(&["rename"]) {
        if !c.eat_words(&["column"]) && c.at_words(&["constraint"]) {
            return Err(c.refuse("ALTER TABLE ... RENAME CONSTRAINT"));
        }
        let column = named(c)?;
        c.expect_words(&["to"])?;
        return Ok(AlterAction::Rename { column, new: named(c)? });
    }
    c.expect_words(&["alter"])?;
    c.eat_words(&["column"]);
    let column = named(c)?;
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
        if c.at_words(&["using"]) {
            return Err(c.refuse("ALTER TABLE ... ALTER COLUMN ... TYPE ... USING"));
        }
        return Ok(AlterAction::Type { column, data_type });
    }
    if c.peek().is_none() {
        return Err(Error::user(SqlState::SYNTAX_ERROR, "syntax error at end of input"));
    }
    Err(c.refuse(&format!("ALTER TABLE ... ALTER COLUMN ... {}", c.peek_word().unwrap_or_default().to_uppercase())))
}
