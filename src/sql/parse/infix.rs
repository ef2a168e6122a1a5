//! Infix and postfix operators that sqlparser lacks or would parse differently.

use super::dialect::{ABOVE_SIGNS, is_word};
use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

enum InfixOperator {
    IsNull,
    Collate,
    Binary(BinaryOperator),
    /// The sign belongs to the right operand.
    Signed(BinaryOperator, UnaryOperator),
    /// sqlparser takes ANY and ALL behind comparisons only.
    Quantified {
        compare_op: BinaryOperator,
        is_all: bool,
    },
    /// `a IS DISTINCT FROM b AND c`: the right side ends before AND.
    DistinctFrom {
        is_negated: bool,
    },
}

/// ESCAPE before more than the one constant that sqlparser takes. It is parsed as an operator on
/// the pattern.
pub(super) fn is_computed_escape(parser: &Parser<'_>) -> bool {
    let [first, second, third] = parser.peek_tokens_ref().map(|token| &token.token);
    is_word(first, "escape")
        && matches!(
            (second, third),
            (Token::LParen, _)
                | (Token::Word(_), Token::LParen)
                | (_, Token::DoubleColon | Token::StringConcat)
        )
        && !is_word(second, "from")
}

/// `<+>`, which the tokenizer takes apart.
pub(super) fn is_l1_distance(parser: &Parser<'_>) -> bool {
    matches!(
        parser.peek_tokens_ref().map(|token| &token.token),
        [Token::Lt, Token::Plus, Token::Gt]
    )
}

/// An operator that consists of `<`, `>`, `=` and `-` cannot end in a sign, but the tokenizer reads
/// `>-1` and `->-1` that way.
pub(super) fn signed_operator(token: &Token) -> Option<(BinaryOperator, UnaryOperator)> {
    use BinaryOperator as B;
    let Token::CustomBinaryOperator(written) = token else { return None };
    let unsigned = written.strip_suffix(['-', '+'])?;
    let op = [B::Arrow, B::LongArrow, B::Gt, B::GtEq, B::Lt, B::LtEq, B::NotEq]
        .into_iter()
        .find(|op| op.to_string() == unsigned)?;
    Some((op, if written.ends_with('-') { UnaryOperator::Minus } else { UnaryOperator::Plus }))
}

/// The right operand of an operator of some precedence, after its sign was consumed.
fn signed_operand(
    parser: &mut Parser<'_>,
    op: UnaryOperator,
    precedence: u8,
) -> Result<Expr, ParserError> {
    let mut operand = Expr::UnaryOp { op, expr: Box::new(parser.parse_subexpr(ABOVE_SIGNS)?) };
    while let Some(next) = Some(parser.get_next_precedence()?).filter(|next| *next > precedence) {
        operand = parser.parse_infix(operand, next)?;
    }
    Ok(operand)
}

impl InfixOperator {
    /// Consumes the next operator if it is one of these.
    fn take(parser: &mut Parser<'_>) -> Option<Self> {
        let custom = |name: &str| InfixOperator::Binary(BinaryOperator::Custom(name.into()));
        let next: [&Token; 4] = parser.peek_tokens_ref().map(|token| &token.token);
        let are_words = |words: &[&str]| next.iter().zip(words).all(|(t, word)| is_word(t, word));
        let (length, operator) = match next {
            [first, ..] if is_word(first, "isnull") => (1, InfixOperator::IsNull),
            [Token::Word(word), ..] if word.keyword == Keyword::COLLATE => {
                (1, InfixOperator::Collate)
            }
            _ if is_computed_escape(parser) => (1, custom("ESCAPE")),
            _ if is_l1_distance(parser) => (3, custom("<+>")),
            _ if are_words(&["is", "distinct", "from"]) => {
                (3, InfixOperator::DistinctFrom { is_negated: false })
            }
            _ if are_words(&["is", "not", "distinct", "from"]) => {
                (4, InfixOperator::DistinctFrom { is_negated: true })
            }
            [first, second, third, _] => {
                let is_operator = matches!(
                    first,
                    Token::CustomBinaryOperator(_)
                        | Token::ShiftLeft
                        | Token::ShiftRight
                        | Token::Overlap
                        | Token::AtArrow
                        | Token::ArrowAt
                );
                let is_quantifier = ["any", "some", "all"].iter().any(|name| is_word(second, name));
                if let Some((op, sign)) = signed_operator(first) {
                    (1, InfixOperator::Signed(op, sign))
                } else if is_operator && is_quantifier && *third == Token::LParen {
                    let compare_op = BinaryOperator::Custom(first.to_string());
                    (2, InfixOperator::Quantified { compare_op, is_all: is_word(second, "all") })
                } else {
                    return None;
                }
            }
        };
        (0..length).for_each(|_| parser.advance_token());
        Some(operator)
    }

    /// Parses what follows the operator.
    fn apply(
        self,
        parser: &mut Parser<'_>,
        left: Expr,
        precedence: u8,
    ) -> Result<Expr, ParserError> {
        let left = Box::new(left);
        Ok(match self {
            InfixOperator::IsNull => Expr::IsNull(left),
            InfixOperator::Collate => {
                Expr::Collate { expr: left, collation: parser.parse_object_name(false)? }
            }
            InfixOperator::Binary(op) => {
                Expr::BinaryOp { left, op, right: Box::new(parser.parse_subexpr(precedence)?) }
            }
            InfixOperator::Signed(op, sign) => Expr::BinaryOp {
                left,
                op,
                right: Box::new(signed_operand(parser, sign, precedence)?),
            },
            InfixOperator::Quantified { compare_op, is_all } => {
                let right = Box::new(parser.parse_prefix()?);
                match is_all {
                    true => Expr::AllOp { left, compare_op, right },
                    false => Expr::AnyOp { left, compare_op, right, is_some: false },
                }
            }
            InfixOperator::DistinctFrom { is_negated } => {
                let right = Box::new(parser.parse_subexpr(precedence)?);
                match is_negated {
                    true => Expr::IsNotDistinctFrom(left, right),
                    false => Expr::IsDistinctFrom(left, right),
                }
            }
        })
    }
}

/// `None` leaves the next operator to sqlparser. That only lends `left`, so the rest of a chain is
/// parsed here too, with one copy instead of one for each operator.
pub(super) fn parse(
    parser: &mut Parser<'_>,
    left: &Expr,
    precedence: u8,
) -> Option<Result<Expr, ParserError>> {
    let first = InfixOperator::take(parser)?;
    let chain = || {
        let mut expr = first.apply(parser, left.clone(), precedence)?;
        loop {
            let next = parser.get_next_precedence()?;
            if next < precedence || parser.peek_token_ref().token == Token::Period {
                return Ok(expr);
            }
            expr = match InfixOperator::take(parser) {
                Some(operator) => operator.apply(parser, expr, next)?,
                None => parser.parse_infix(expr, next)?,
            };
        }
    };
    Some(chain())
}
