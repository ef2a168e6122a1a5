//! sqlparser's Postgres dialect with Postgres' precedence where the two differ.

use super::ambiguous_queries;
use super::infix::{self, is_computed_escape, is_l1_distance, signed_operator};
use super::memo::OperandMemo;
use eddyline_expr::cancellation;
use sqlparser::ast::{BinaryOperator, DataType, Expr, Ident, TypedString, UnaryOperator};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::any::TypeId;
use std::cell::Cell;

const STOCK: PostgreSqlDialect = PostgreSqlDialect {};

/// What binds tighter than a sign: brackets, `::` and the dot.
pub(super) const ABOVE_SIGNS: u8 = 120;

/// Words that name a column only after AS: gram.y's BareColLabel leaves them out.
#[rustfmt::skip]
const NEEDS_AS: [Keyword; 38] = [
    Keyword::ARRAY, Keyword::AS, Keyword::CHAR, Keyword::CHARACTER, Keyword::CREATE, Keyword::DAY, Keyword::EXCEPT, Keyword::FETCH,
    Keyword::FILTER, Keyword::FOR, Keyword::FROM, Keyword::GRANT, Keyword::GROUP, Keyword::HAVING, Keyword::HOUR, Keyword::INTERSECT,
    Keyword::INTO, Keyword::LIMIT, Keyword::MINUTE, Keyword::MONTH, Keyword::NOTNULL, Keyword::OFFSET, Keyword::ON,
    Keyword::ORDER, Keyword::OVER, Keyword::OVERLAPS, Keyword::PRECISION, Keyword::RETURNING, Keyword::SECOND, Keyword::TO, Keyword::UNION,
    Keyword::VARYING, Keyword::WHERE, Keyword::WINDOW, Keyword::WITH, Keyword::WITHIN, Keyword::WITHOUT, Keyword::YEAR,
];

/// The PostgreSQL dialect with corrected precedence and additional expression syntax. It has state,
/// and serves one parser.
#[derive(Debug, Default)]
pub(crate) struct PostgresDialect {
    /// The statement contains SYSTEM_TIME. In other statements `at` and `before` may be table
    /// names.
    has_versions: bool,
    memo: OperandMemo,
    /// The next operand is left to sqlparser.
    defers_prefix: Cell<bool>,
}

impl PostgresDialect {
    pub fn for_tokens(tokens: &[TokenWithSpan]) -> Self {
        let has_versions = tokens.iter().any(|token| is_word(&token.token, "system_time"));
        PostgresDialect { has_versions, ..Self::default() }
    }
}

pub(super) fn is_word(token: &Token, word: &str) -> bool {
    matches!(token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word))
}

/// Whether a token may follow an item of a select list.
fn ends_item(token: &Token) -> bool {
    matches!(token, Token::Comma | Token::RParen | Token::SemiColon | Token::EOF)
        || matches!(token, Token::Word(word) if NEEDS_AS.contains(&word.keyword))
}

/// Whether a word before a string names a type that sqlparser does not know.
fn is_custom_type(token: &Token) -> bool {
    #[rustfmt::skip]
    const RESERVED: [&str; 22] = [
        "all", "and", "any", "as", "asymmetric", "both", "case", "default", "distinct", "else", "false", "from", "leading", "not", "null",
        "select", "some", "symmetric", "trailing", "true", "variadic", "when",
    ];
    !RESERVED.iter().any(|word| is_word(token, word))
        && matches!(token, Token::Word(_))
        && matches!(
            Parser::new(&STOCK).with_tokens(vec![token.clone()]).parse_data_type(),
            Ok(DataType::Custom(..))
        )
}

/// Whether a bracket that was just opened holds VALUES, or a query whose first part has brackets of
/// its own.
fn starts_query(parser: &Parser<'_>) -> bool {
    let at = |ahead: usize| &parser.token_at(parser.index() + ahead).token;
    if parser.index() == 0 || parser.token_at(parser.index() - 1).token != Token::LParen {
        return false;
    }
    let opened = (0..).take_while(|ahead| *at(*ahead) == Token::LParen).count();
    if opened == 0 {
        return is_word(at(0), "values") && *at(1) == Token::LParen;
    }
    if !["select", "values", "with"].iter().any(|word| is_word(at(opened), word)) {
        return false;
    }
    let (mut depth, mut next) = (opened, opened);
    while depth > 0 && *at(next) != Token::EOF {
        depth = depth + usize::from(*at(next) == Token::LParen)
            - usize::from(*at(next) == Token::RParen);
        next += 1;
    }
    ["union", "intersect", "except", "limit", "offset", "fetch"]
        .iter()
        .any(|word| is_word(at(next), word))
}

/// Expressions of PostgreSQL that start with a word which sqlparser would take for a column or
/// call.
fn keyword_prefix(parser: &mut Parser<'_>) -> Result<Option<Expr>, ParserError> {
    let [first, second, third, fourth, fifth] = parser.peek_tokens_ref().map(|token| &token.token);
    let is_string = |token: &Token| matches!(token, Token::SingleQuotedString(_));
    if starts_query(parser) {
        return parser.parse_query().map(|query| Some(Expr::Subquery(query)));
    }
    let is_qualified_type =
        matches!((first, second, third), (Token::Word(_), Token::Period, Token::Word(_)));
    if (is_string(second) && is_custom_type(first))
        || (is_qualified_type && is_string(fourth))
        || (is_word(first, "interval") && *second == Token::LParen && is_string(fifth))
    {
        let (data_type, value) = (parser.parse_data_type()?, parser.parse_value()?);
        return Ok(Some(Expr::TypedString(TypedString {
            data_type,
            value,
            uses_odbc_syntax: false,
        })));
    }
    let is_operand = !matches!(second, Token::Comma | Token::RParen | Token::Eq | Token::EOF)
        && !is_word(second, "from");
    if let Some(prefix) = ["SYMMETRIC", "ASYMMETRIC", "VARIADIC"]
        .into_iter()
        .find(|word| is_word(first, word) && is_operand)
    {
        parser.next_token();
        let value = Box::new(parser.parse_subexpr(STOCK.prec_value(Precedence::Between))?);
        return Ok(Some(Expr::Prefixed { prefix: Ident::new(prefix), value }));
    }
    if matches!(first, Token::Word(word) if word.value == super::token_rewrites::PART) {
        let root = Expr::Identifier(parser.parse_identifier()?);
        let left = Box::new(parser.parse_compound_expr(root, Vec::new())?);
        parser.expect_token(&Token::Eq)?;
        return Ok(Some(Expr::BinaryOp {
            left,
            op: BinaryOperator::Assignment,
            right: Box::new(parser.parse_expr()?),
        }));
    }
    if parser.parse_keywords(&[Keyword::GROUPING, Keyword::SETS]) {
        parser.expect_token(&Token::LParen)?;
        let set = |p: &mut Parser<'_>| {
            Ok(if p.consume_tokens(&[Token::LParen, Token::RParen]) {
                Vec::new()
            } else {
                vec![p.parse_expr()?]
            })
        };
        let sets = parser.parse_comma_separated(set)?;
        return parser.expect_token(&Token::RParen).map(|_| Some(Expr::GroupingSets(sets)));
    }
    Ok(None)
}

/// An operand that sqlparser lacks or would parse differently. `-2 ^ 2` is 4: signs come before
/// every operator.
fn own_prefix(parser: &mut Parser<'_>) -> Result<Option<Expr>, ParserError> {
    let other = STOCK.prec_value(Precedence::PgOther);
    let (op, precedence) = match &parser.peek_token_ref().token {
        Token::Minus => (UnaryOperator::Minus, ABOVE_SIGNS),
        Token::Plus => (UnaryOperator::Plus, ABOVE_SIGNS),
        Token::PGSquareRoot => (UnaryOperator::PGSquareRoot, other),
        Token::PGCubeRoot => (UnaryOperator::PGCubeRoot, other),
        Token::AtSign => (UnaryOperator::PGAbs, other),
        Token::Tilde => (UnaryOperator::BitwiseNot, other),
        token if ambiguous_queries::is_marker(token) => {
            return ambiguous_queries::parse_operand(parser).map(Some);
        }
        // After a syntax error, sqlparser would go on with CASE as a column.
        token if is_word(token, "case") && is_word(&parser.peek_nth_token_ref(1).token, "when") => {
            parser.advance_token();
            return parser.parse_case_expr().map(Some);
        }
        // The same for ARRAY, as a column with a subscript.
        token
            if is_word(token, "array")
                && parser.peek_nth_token_ref(1).token == Token::LBracket
                && is_word(&parser.peek_nth_token_ref(2).token, "array") =>
        {
            parser.advance_token();
            parser.advance_token();
            return parser.parse_array_expr(true).map(Some);
        }
        _ => return keyword_prefix(parser),
    };
    parser.next_token();
    Ok(Some(Expr::UnaryOp { op, expr: Box::new(parser.parse_subexpr(precedence)?) }))
}

macro_rules! as_stock {
    ($($name:ident)*) => {
        $(fn $name(&self) -> bool {
            STOCK.$name()
        })*
    };
}

impl Dialect for PostgresDialect {
    /// sqlparser enables some syntax by the dialect's type ID.
    fn dialect(&self) -> TypeId {
        TypeId::of::<PostgreSqlDialect>()
    }

    fn support_map_literal_syntax(&self) -> bool {
        true
    }

    fn supports_window_function_null_treatment_arg(&self) -> bool {
        true
    }

    /// Lets `WITH q AS (..) FROM name` through: see [`super::traversal`].
    fn supports_from_first_insert(&self) -> bool {
        true
    }

    /// With this, sqlparser would parse each argument twice.
    fn supports_named_fn_args_with_expr_name(&self) -> bool {
        false
    }

    fn supports_table_versioning(&self) -> bool {
        cancellation::point();
        self.has_versions
    }

    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        if self.defers_prefix.take() {
            return None;
        }
        cancellation::point();
        Some(self.memo.get_or_parse(parser, |parser| match own_prefix(parser)? {
            Some(expr) => Ok(expr),
            None => {
                self.defers_prefix.set(true);
                parser.parse_prefix()
            }
        }))
    }

    fn parse_infix(
        &self,
        parser: &mut Parser<'_>,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        infix::parse(parser, left, precedence)
    }

    /// Regular expressions and `OPERATOR(...)` are operators like all others, not comparisons.
    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        cancellation::point();
        if signed_operator(&parser.peek_token_ref().token)
            .is_some_and(|(op, _)| !matches!(op, BinaryOperator::Arrow | BinaryOperator::LongArrow))
        {
            return Some(Ok(STOCK.prec_value(Precedence::Eq)));
        }
        match &parser.peek_token_ref().token {
            Token::Lt if is_l1_distance(parser) => Some(Ok(STOCK.prec_value(Precedence::PgOther))),
            Token::Tilde
            | Token::TildeAsterisk
            | Token::ExclamationMarkTilde
            | Token::ExclamationMarkTildeAsterisk
            | Token::Spaceship => Some(Ok(STOCK.prec_value(Precedence::PgOther))),
            Token::Word(w) if w.keyword == Keyword::OPERATOR => {
                Some(Ok(STOCK.prec_value(Precedence::PgOther)))
            }
            // Operators of other dialects, which PostgreSQL takes for an alias.
            Token::Word(w)
                if matches!(
                    w.keyword,
                    Keyword::MEMBER
                        | Keyword::MATCH
                        | Keyword::DIV
                        | Keyword::GLOB
                        | Keyword::REGEXP
                        | Keyword::RLIKE
                        | Keyword::XOR
                ) && ends_item(&parser.peek_nth_token_ref(1).token) =>
            {
                Some(Ok(STOCK.prec_unknown()))
            }
            token if is_word(token, "isnull") => Some(Ok(STOCK.prec_value(Precedence::Is))),
            _ if is_computed_escape(parser) => Some(Ok(STOCK.prec_value(Precedence::Like) + 1)),
            _ => STOCK.get_next_precedence(parser),
        }
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        STOCK.prec_value(precedence)
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        STOCK.identifier_quote_style(identifier)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        STOCK.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        cancellation::point();
        STOCK.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        STOCK.is_identifier_part(ch)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        STOCK.is_custom_operator_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        STOCK.is_reserved_for_identifier(keyword)
    }

    fn is_column_alias(&self, keyword: &Keyword, _: &mut Parser<'_>) -> bool {
        !NEEDS_AS.contains(keyword)
    }

    as_stock! {
        allow_extract_custom
        allow_extract_single_quotes
        supports_alter_column_type_using
        supports_array_typedef_with_brackets
        supports_bitwise_shift_operators
        supports_comma_separated_trim
        supports_comment_on
        supports_comment_optimizer_hint
        supports_create_index_with_clause
        supports_create_table_like_parenthesized
        supports_empty_projections
        supports_explain_with_utility_options
        supports_factorial_operator
        supports_filter_during_aggregation
        supports_geometric_types
        supports_group_by_expr
        supports_insert_table_alias
        supports_interval_options
        supports_listen_notify
        supports_load_extension
        supports_named_fn_args_with_colon_operator
        supports_nested_comments
        supports_notnull_operator
        supports_numeric_literal_underscores
        supports_select_wildcard_with_alias
        supports_set_names
        supports_string_escape_constant
        supports_unicode_string_literal
        supports_xml_expressions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a bracket around every operator.
    fn explicit(expr: &Expr) -> String {
        match expr {
            Expr::BinaryOp { left, op, right } => {
                format!("({} {op} {})", explicit(left), explicit(right))
            }
            Expr::UnaryOp { op, expr } => format!("({op} {})", explicit(expr)),
            Expr::IsDistinctFrom(a, b) => format!("({} <> {})", explicit(a), explicit(b)),
            Expr::IsNotDistinctFrom(a, b) => format!("({} = {})", explicit(a), explicit(b)),
            Expr::IsNull(e) => format!("({} null)", explicit(e)),
            Expr::Like { expr, pattern, .. } => {
                format!("({} like {})", explicit(expr), explicit(pattern))
            }
            Expr::Between { expr, low, high, .. } => {
                format!("({} in {}..{})", explicit(expr), explicit(low), explicit(high))
            }
            Expr::Cast { expr, data_type, .. } => format!("({}::{data_type})", explicit(expr)),
            Expr::Nested(e) => explicit(e),
            other => other.to_string(),
        }
    }

    #[test]
    fn operators_bind_as_in_postgres() {
        for (text, expected) in [
            ("a IS DISTINCT FROM b AND c", "((a <> b) AND c)"),
            ("x AND a IS DISTINCT FROM b OR c", "((x AND (a <> b)) OR c)"),
            (
                "NOT a IS NOT DISTINCT FROM b AND c IS DISTINCT FROM d AND e",
                "(((NOT (a = b)) AND (c <> d)) AND e)",
            ),
            ("a IS DISTINCT FROM (b AND c)", "(a <> (b AND c))"),
            ("a IS DISTINCT FROM b + 1 > c", "(a <> ((b + 1) > c))"),
            ("NOT a = b", "(NOT (a = b))"),
            ("a = b IS NULL", "((a = b) null)"),
            ("a < b LIKE c", "(a < (b like c))"),
            ("2 ^ 3 ^ 2", "((2 ^ 3) ^ 2)"),
            ("-2 ^ 2", "((- 2) ^ 2)"),
            ("- a::int + b", "((- (a::INT)) + b)"),
            ("a - -b * c", "(a - ((- b) * c))"),
            ("a || b + 1", "(a || (b + 1))"),
            ("a ~ b || c", "((a ~ b) || c)"),
            ("a || b LIKE c || d", "((a || b) like (c || d))"),
            ("a BETWEEN b AND c AND d", "((a in b..c) AND d)"),
            ("a / b * c % d", "(((a / b) * c) % d)"),
            ("a OR b AND c", "(a OR (b AND c))"),
        ] {
            let dialect = PostgresDialect::default();
            let mut parser = Parser::new(&dialect).try_with_sql(text).unwrap();
            assert_eq!(explicit(&parser.parse_expr().unwrap()), expected, "{text}");
        }
    }
}
