//! Limits on the size and nesting of a statement. They bound the stack depth and the time of
//! planning.

use super::{TextPositions, balance, walk, walk_mut};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::ops::ControlFlow;

/// Nested parentheses, CASEs and subqueries that a statement may have.
pub const MAX_NESTING: usize = 200;

/// Depth that an expression may have when chains of operators are counted (`a + b + c` has depth
/// 2).
pub const MAX_DEPTH: usize = 1500;

/// The same for `+ - * / % ^`: the planner's work grows with the cube of such a chain.
pub const MAX_ARITHMETIC: usize = 250;

/// Set operations that a statement may have.
pub const MAX_SET_OPERATIONS: usize = 500;

/// Maximum tables, functions, subqueries and common table expressions in FROM.
/// Each may add a level to the plan, and join planning considers all pairs.
pub const MAX_RELATIONS: usize = 500;

/// Columns of a result, as in Postgres.
pub const MAX_ITEMS: usize = 1664;

/// Columns of a table, as in Postgres.
pub const MAX_COLUMNS: usize = 1600;

/// Maximum parts of a dotted name. It exceeds what any valid name has.
pub(super) const MAX_PARTS: usize = 16;

/// Tables that one SELECT may join: the planner's work grows with their cube.
const MAX_JOINS: usize = 200;

/// Bytes of text that a statement may have.
pub const MAX_TEXT: usize = 16 << 20;

/// Counts brackets, CASEs and set operations before anything recursive looks at the tokens.
pub(super) fn limit_nesting(tokens: &[TokenWithSpan], positions: &TextPositions) -> Result<()> {
    let (mut depth, mut sets, mut brackets, mut queries, mut parts) =
        (0usize, 0usize, 0usize, 0usize, 0usize);
    let mut previous = None;
    for token in tokens {
        // `int[][][]` nests without nesting brackets.
        match (&token.token, previous.replace(&token.token)) {
            (Token::LBracket, Some(Token::RBracket)) => brackets += 1,
            (Token::RBracket, _) => {}
            (Token::LBracket, _) => brackets = 1,
            (Token::Period, _) => parts += 1,
            (_, Some(Token::Period)) => {}
            _ => parts = 0,
        }
        match &token.token {
            Token::LParen | Token::LBracket | Token::LBrace => depth += 1,
            Token::RParen | Token::RBracket | Token::RBrace => depth = depth.saturating_sub(1),
            Token::Word(w) if w.quote_style.is_none() => {
                match w.value.to_ascii_lowercase().as_str() {
                    "case" => depth += 1,
                    "end" => depth = depth.saturating_sub(1),
                    "union" | "except" | "intersect" => sets += 1,
                    "select" => queries += 1,
                    _ => {}
                }
            }
            _ => {}
        }
        let too_many = sets > MAX_SET_OPERATIONS
            || queries > MAX_SET_OPERATIONS + MAX_RELATIONS
            || parts > MAX_PARTS;
        if depth > MAX_NESTING || brackets > MAX_NESTING || too_many {
            return Err(too_deep().with_position(positions.of_location(token.span.start)));
        }
    }
    Ok(())
}

fn is_arithmetic(expr: &ast::Expr) -> bool {
    use ast::BinaryOperator as B;
    matches!(
        expr,
        ast::Expr::BinaryOp {
            op: B::Plus | B::Minus | B::Multiply | B::Divide | B::Modulo | B::PGExp,
            ..
        }
    )
}

fn limit_items(count: usize) -> ControlFlow<Error> {
    if count <= MAX_ITEMS {
        return ControlFlow::Continue(());
    }
    ControlFlow::Break(Error::user(
        SqlState("54011"),
        format!("target lists can have at most {MAX_ITEMS} entries"),
    ))
}

/// The error of a text that is nested too deeply.
pub(crate) fn too_deep() -> Error {
    Error::user(SqlState::STATEMENT_TOO_COMPLEX, "statement is nested too deeply")
        .with_detail(format!(
            "Parentheses may be nested {MAX_NESTING} deep, chains of operators {MAX_DEPTH} long, \
             of arithmetic {MAX_ARITHMETIC}; {MAX_RELATIONS} tables and subqueries may be read, \
             {MAX_JOINS} joined."
        ))
        .with_hint("Write long chains of OR as IN (...), or split the statement.")
}

/// Balances chains of AND and OR, then rejects trees that are too deep for later recursive passes.
pub(crate) fn check_depth(node: &mut (impl ast::Visit + ast::VisitMut)) -> Result<()> {
    struct Balance;
    impl ast::VisitorMut for Balance {
        type Break = ();
        fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
            balance::balance(expr);
            ControlFlow::Continue(())
        }
    }
    struct Depth {
        depth: usize,
        arithmetic: usize,
        relations: usize,
    }
    impl Depth {
        fn relation(&mut self) -> ControlFlow<Error> {
            self.relations += 1;
            if self.relations > MAX_RELATIONS {
                ControlFlow::Break(too_deep())
            } else {
                ControlFlow::Continue(())
            }
        }
    }
    impl ast::Visitor for Depth {
        type Break = Error;
        fn pre_visit_query(&mut self, query: &ast::Query) -> ControlFlow<Error> {
            if let ast::SetExpr::Values(values) = query.body.as_ref() {
                limit_items(values.rows.iter().map(|r| r.len()).max().unwrap_or(0))?;
            }
            self.relation()
        }
        fn pre_visit_select(&mut self, select: &ast::Select) -> ControlFlow<Error> {
            if select.from.iter().map(|t| 1 + t.joins.len()).sum::<usize>() > MAX_JOINS {
                return ControlFlow::Break(too_deep());
            }
            limit_items(select.projection.len())
        }
        fn pre_visit_table_factor(&mut self, _: &ast::TableFactor) -> ControlFlow<Error> {
            self.relation()
        }
        fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<Error> {
            self.depth += 1;
            self.arithmetic += usize::from(is_arithmetic(expr));
            if self.depth > MAX_DEPTH || self.arithmetic > MAX_ARITHMETIC {
                return ControlFlow::Break(too_deep());
            }
            ControlFlow::Continue(())
        }
        fn post_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<Error> {
            self.depth -= 1;
            self.arithmetic -= usize::from(is_arithmetic(expr));
            ControlFlow::Continue(())
        }
    }
    let _ = walk_mut(node, &mut Balance);
    match walk(node, &mut Depth { depth: 0, arithmetic: 0, relations: 0 }) {
        ControlFlow::Break(error) => Err(error),
        ControlFlow::Continue(()) => Ok(()),
    }
}
