//! SEARCH and CYCLE of a recursive query. The tree carries them as text, in the name of
//! `Cte::from`.

use super::dialect::PostgresDialect;
use sqlparser::ast::{Expr, Ident};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

const PREFIX: char = '\u{3}';
/// Far more than real clauses have. It also bounds the nesting of their constants.
const MAX_TOKENS: usize = 200;

pub(crate) struct SearchClause {
    pub depth_first: bool,
    pub columns: Vec<Ident>,
    pub sequence: Ident,
}

pub(crate) struct CycleClause {
    pub columns: Vec<Ident>,
    pub mark: Ident,
    /// The mark of a row that closes a cycle, and of any other.
    pub values: [Expr; 2],
    pub path: Ident,
}

#[derive(Default)]
pub(crate) struct TraversalClauses {
    pub search: Option<SearchClause>,
    pub cycle: Option<CycleClause>,
}

fn eat(parser: &mut Parser<'_>, word: &str) -> bool {
    let found = super::word(parser.peek_token_ref()) == word;
    if found {
        parser.advance_token();
    }
    found
}

/// `a, b SET c`.
fn columns(parser: &mut Parser<'_>) -> Result<(Vec<Ident>, Ident), ParserError> {
    let columns = parser.parse_comma_separated(Parser::parse_identifier)?;
    parser.expect_keyword_is(Keyword::SET)?;
    Ok((columns, parser.parse_identifier()?))
}

impl TraversalClauses {
    fn parse(parser: &mut Parser<'_>) -> Result<Self, ParserError> {
        let mut clauses = TraversalClauses::default();
        if eat(parser, "search") {
            let depth_first = super::word(&parser.next_token()) == "depth";
            parser.expect_keywords(&[Keyword::FIRST, Keyword::BY])?;
            let (columns, sequence) = columns(parser)?;
            clauses.search = Some(SearchClause { depth_first, columns, sequence });
        }
        if eat(parser, "cycle") {
            let (columns, mark) = columns(parser)?;
            let mut values =
                [true, false].map(|truth| Expr::value(sqlparser::ast::Value::Boolean(truth)));
            if eat(parser, "to") {
                values[0] = parser.parse_prefix()?;
                parser.expect_keyword_is(Keyword::DEFAULT)?;
                values[1] = parser.parse_prefix()?;
            }
            parser.expect_keyword_is(Keyword::USING)?;
            clauses.cycle =
                Some(CycleClause { columns, mark, values, path: parser.parse_identifier()? });
        }
        Ok(clauses)
    }

    /// The clauses that [`collapsed`] made a name of.
    pub fn of(name: &Ident) -> Option<Self> {
        TraversalClauses::parse(
            &mut Parser::new(&PostgresDialect::default())
                .try_with_sql(name.value.strip_prefix(PREFIX)?)
                .ok()?,
        )
        .ok()
    }
}

/// The number of tokens of the clauses that start here, and the name that stands for them.
pub(super) fn collapsed(first: &TokenWithSpan, rest: &[TokenWithSpan]) -> Option<(usize, String)> {
    let tokens: Vec<TokenWithSpan> =
        [first].into_iter().chain(rest).take(MAX_TOKENS).cloned().collect();
    let dialect = PostgresDialect::default();
    let mut parser = Parser::new(&dialect).with_tokens_with_locations(tokens.clone());
    TraversalClauses::parse(&mut parser).ok()?;
    let spelt = |token: &TokenWithSpan| match &token.token {
        Token::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
        Token::Word(word) if word.quote_style.is_some() => {
            format!("\"{}\"", word.value.replace('"', "\"\""))
        }
        other => other.to_string(),
    };
    let words: Vec<String> = tokens.iter().take(parser.index()).map(spelt).collect();
    Some((words.len(), format!("{PREFIX}{}", words.join(" "))))
}
