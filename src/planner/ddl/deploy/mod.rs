//! Pipelines as code: the catalog as SQL, and the statements that lead from one catalog to another.
//!
//! `files` sorts the statements of an APPLY, `definition` describes an object in a canonical form,
//! `dump` prints those, and `migration` compares them. `column_order` keeps the meaning of `*`.

mod column_order;
mod definition;
mod dump;
mod files;
mod migration;
mod tables;

pub use column_order::StoredOrder;
pub(crate) use column_order::reads_by_position;
pub use definition::{DefinitionReader, ObjectDefinition};
pub use eddyline_sql::statement::apply::ApplyRequest;
pub use files::{
    DefinedName, FileStatement, StatementRole, check_variables, file_statements, likely_order,
};
pub use migration::{MigrationPhase, MigrationStep};

use eddyline_sql::parse::{TextPositions, fold};
use eddyline_sql::statement::apply::literal;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Token, Tokenizer};
use std::ops::Range;

/// The tokens of a text with their bytes, without white space and comments. They end at a lexical
/// error.
pub(super) fn tokens(text: &str) -> Vec<(Token, Range<usize>)> {
    let positions = TextPositions::new(text);
    let mut all = Vec::new();
    let _ = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize_with_location_into_buf(&mut all);
    all.retain(|token| !matches!(token.token, Token::Whitespace(_) | Token::EOF));
    all.into_iter()
        .map(|token| {
            (token.token, positions.byte_of(token.span.start)..positions.byte_of(token.span.end))
        })
        .collect()
}

/// Whether two texts differ at most in layout, comments, case and needless quotes.
fn is_same_sql(one: &str, other: &str) -> bool {
    let normalized = |(token, _): (Token, Range<usize>)| match token {
        Token::Word(word) if word.quote_style.is_some() => {
            Token::make_word(&eddyline_types::identifier::quote_ident(&word.value), None)
        }
        Token::Word(word) => Token::make_word(&fold(&word.value, false), None),
        other => other,
    };
    one == other
        || tokens(one).into_iter().map(normalized).eq(tokens(other).into_iter().map(normalized))
}
