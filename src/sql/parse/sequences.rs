//! CREATE and ALTER SEQUENCE, and columns that take their numbers from one: SERIAL, GENERATED .. AS
//! IDENTITY.

use super::{TokenCursor, signed_count};
use eddyline_protocol::catalog::IdentityGeneration;
use eddyline_types::Result;
use sqlparser::ast::{self, ObjectName};
use sqlparser::tokenizer::Token;

/// The options of a sequence. Omitted ones keep their default or previous value.
#[derive(Clone, Debug, Default)]
pub struct SequenceOptions {
    pub data_type: Option<ast::DataType>,
    pub increment: Option<i64>,
    /// `Some(None)`: NO MINVALUE.
    pub min: Option<Option<i64>>,
    pub max: Option<Option<i64>>,
    pub start: Option<i64>,
    /// RESTART, maybe WITH a number.
    pub restart: Option<Option<i64>>,
    pub cache: Option<i64>,
    pub cycles: Option<bool>,
    /// `table.column`; `Some(None)`: OWNED BY NONE.
    pub owner: Option<Option<ObjectName>>,
    /// SEQUENCE NAME, of an identity column.
    pub name: Option<ObjectName>,
}

/// A column whose default is the next number of a sequence of its own.
#[derive(Clone, Debug)]
pub struct SequenceColumn {
    /// `None`: SERIAL.
    pub identity: Option<IdentityGeneration>,
    pub options: SequenceOptions,
}

/// Parses options up to the first token that starts none.
pub(super) fn parse_options(c: &mut TokenCursor<'_>) -> Result<SequenceOptions> {
    let mut options = SequenceOptions::default();
    loop {
        if c.eat_words(&["as"]) {
            options.data_type = Some(c.sqlparser_element(|p| p.parse_data_type())?);
        } else if c.eat_words(&["increment"]) {
            c.eat_words(&["by"]);
            options.increment = Some(number(c)?);
        } else if c.eat_words(&["no", "minvalue"]) {
            options.min = Some(None);
        } else if c.eat_words(&["minvalue"]) {
            options.min = Some(Some(number(c)?));
        } else if c.eat_words(&["no", "maxvalue"]) {
            options.max = Some(None);
        } else if c.eat_words(&["maxvalue"]) {
            options.max = Some(Some(number(c)?));
        } else if c.eat_words(&["start"]) {
            c.eat_words(&["with"]);
            options.start = Some(number(c)?);
        } else if c.eat_words(&["restart"]) {
            c.eat_words(&["with"]);
            options.restart = Some(signed_count(c)?);
        } else if c.eat_words(&["cache"]) {
            options.cache = Some(number(c)?);
        } else if c.eat_words(&["no", "cycle"]) {
            options.cycles = Some(false);
        } else if c.eat_words(&["cycle"]) {
            options.cycles = Some(true);
        } else if c.eat_words(&["owned", "by"]) {
            options.owner =
                Some(if c.eat_words(&["none"]) { None } else { Some(c.object_name()?) });
        } else {
            return Ok(options);
        }
    }
}

fn number(c: &mut TokenCursor<'_>) -> Result<i64> {
    signed_count(c)?.ok_or_else(|| c.syntax_error())
}

/// The integer type of SMALLSERIAL, SERIAL and BIGSERIAL.
pub(super) fn serial(data_type: &ast::DataType) -> Option<ast::DataType> {
    let ast::DataType::Custom(name, _) = data_type else { return None };
    match name.to_string().to_lowercase().as_str() {
        "serial" | "serial4" => Some(ast::DataType::Int(None)),
        "bigserial" | "serial8" => Some(ast::DataType::BigInt(None)),
        "smallserial" | "serial2" => Some(ast::DataType::SmallInt(None)),
        _ => None,
    }
}

/// `GENERATED ALWAYS | BY DEFAULT AS IDENTITY [(options)]`; `None`: something else.
pub(super) fn parse_identity(c: &mut TokenCursor<'_>) -> Result<Option<SequenceColumn>> {
    let identity = if c.eat_words(&["generated", "always", "as", "identity"]) {
        IdentityGeneration::Always
    } else if c.eat_words(&["generated", "by", "default", "as", "identity"]) {
        IdentityGeneration::ByDefault
    } else {
        return Ok(None);
    };
    let mut options = SequenceOptions::default();
    if c.eat(&Token::LParen) {
        let name = if c.eat_words(&["sequence", "name"]) { Some(c.object_name()?) } else { None };
        options = SequenceOptions { name, ..parse_options(c)? };
        c.expect(&Token::RParen)?;
    }
    Ok(Some(SequenceColumn { identity: Some(identity), options }))
}
