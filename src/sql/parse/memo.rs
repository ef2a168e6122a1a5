//! Memoization of operands, which keeps sqlparser's backtracking from taking exponential time.
//!
//! sqlparser tries `CAST(..)` as a keyword and then as a call, `IN (..)` as a query and then as a
//! list, and so on. Nested, each such construct would double the work.

use sqlparser::ast::Expr;
use sqlparser::parser::{Parser, ParserError};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// An entry is dropped when this many others contain a copy of it, which bounds the memory. Two
/// readings of a construct differ in fewer levels.
const MAX_COPIES: u8 = 4;

type Operand = Result<Expr, ParserError>;

#[derive(Debug)]
struct MemoEntry {
    operand: Operand,
    /// The index of the next token.
    end: usize,
    copies: u8,
}

/// The operands of one parser, by the index of their first token. One is stored only when it is
/// parsed again, so a statement without backtracking copies nothing.
#[derive(Debug, Default)]
pub(super) struct OperandMemo {
    /// No operand has started here or later.
    frontier: Cell<usize>,
    entries: RefCell<BTreeMap<usize, MemoEntry>>,
}

impl OperandMemo {
    pub fn get_or_parse(
        &self,
        parser: &mut Parser<'_>,
        parse: impl FnOnce(&mut Parser<'_>) -> Operand,
    ) -> Operand {
        let start = parser.index();
        if start >= self.frontier.get() {
            self.frontier.set(start + 1);
            return parse(parser);
        }
        if let Some(entry) = self.entries.borrow().get(&start) {
            while parser.index() < entry.end {
                parser.advance_token();
            }
            // It has skipped white space.
            if parser.index() > entry.end {
                parser.prev_token();
            }
            return entry.operand.clone();
        }
        let operand = parse(parser);
        let end = parser.index().max(start);
        let mut entries = self.entries.borrow_mut();
        if operand.is_ok() {
            let is_spent = |_: &usize, inner: &mut MemoEntry| {
                inner.copies += 1;
                inner.copies == MAX_COPIES
            };
            entries.extract_if(start..end, is_spent).for_each(drop);
        }
        entries.insert(start, MemoEntry { operand: operand.clone(), end, copies: 0 });
        operand
    }
}
