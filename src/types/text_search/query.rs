//! `tsquery`: lexemes under the operators `!`, `&`, `|` and `<N>`.
//!
//! A query is a list in postfix order, so nothing that walks it recurses. It is stored in
//! PostgreSQL's binary form, which is that list reversed.

use super::{MAX_LEXEME_BYTES, take_number, take_terminated, write_quoted};
use crate::{Error, Result, SqlState};

/// Of a phrase operator.
pub const MAX_DISTANCE: u16 = 16_384;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryOperand {
    pub lexeme: String,
    /// A bit for each weight that matches. Zero matches all.
    pub weights: u8,
    pub is_prefix: bool,
}

impl QueryOperand {
    pub fn accepts_weight(&self, weight: u8) -> bool {
        self.weights == 0 || self.weights >> weight & 1 == 1
    }

    pub fn accepts_lexeme(&self, lexeme: &str) -> bool {
        if self.is_prefix { lexeme.starts_with(&self.lexeme) } else { lexeme == self.lexeme }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryItem {
    Operand(QueryOperand),
    Not,
    And,
    Or,
    /// The right side follows the left at this distance.
    Phrase(u16),
}

impl QueryItem {
    pub fn arity(&self) -> usize {
        match self {
            QueryItem::Operand(_) => 0,
            QueryItem::Not => 1,
            QueryItem::And | QueryItem::Or | QueryItem::Phrase(_) => 2,
        }
    }

    pub fn phrase(distance: i64) -> Result<Self> {
        u16::try_from(distance)
            .ok()
            .filter(|distance| *distance <= MAX_DISTANCE)
            .map(QueryItem::Phrase)
            .ok_or_else(|| {
                let message = format!(
                    "distance in phrase operator must be an integer value between zero and \
                     {MAX_DISTANCE} inclusive"
                );
                Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
            })
    }

    fn precedence(&self) -> u8 {
        match self {
            QueryItem::Or => 1,
            QueryItem::And => 2,
            QueryItem::Phrase(_) => 3,
            QueryItem::Not => 4,
            QueryItem::Operand(_) => 5,
        }
    }
}

/// The empty query matches nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TsQuery(Vec<QueryItem>);

impl TsQuery {
    /// In postfix order.
    pub fn items(&self) -> &[QueryItem] {
        &self.0
    }

    /// With their positions among the items.
    pub fn operands(&self) -> impl DoubleEndedIterator<Item = (usize, &QueryOperand)> {
        self.0.iter().enumerate().filter_map(|(at, item)| {
            if let QueryItem::Operand(operand) = item { Some((at, operand)) } else { None }
        })
    }

    /// Computes a value from the leaves up. `step` gets an item's position, and its left and right
    /// operand; that of `!` is the right one.
    pub fn fold<T>(
        &self,
        mut step: impl FnMut(usize, &QueryItem, Option<T>, Option<T>) -> T,
    ) -> Option<T> {
        let mut stack = Vec::new();
        for (at, item) in self.0.iter().enumerate() {
            let right = stack.pop_if(|_| item.arity() > 0);
            let left = stack.pop_if(|_| item.arity() > 1);
            stack.push(step(at, item, left, right));
        }
        stack.pop()
    }

    /// Applies an operator to its operands. Empty ones are left out.
    pub fn combine(operator: QueryItem, operands: &[&TsQuery]) -> Self {
        let is_whole =
            operands.iter().filter(|query| !query.0.is_empty()).count() == operator.arity();
        TsQuery(
            operands
                .iter()
                .flat_map(|query| query.0.iter().cloned())
                .chain(is_whole.then_some(operator))
                .collect(),
        )
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = (self.0.len() as u32).to_be_bytes().to_vec();
        for item in self.0.iter().rev() {
            match item {
                QueryItem::Operand(operand) => {
                    bytes.extend([1, operand.weights, operand.is_prefix.into()]);
                    bytes.extend(operand.lexeme.bytes().chain([0]));
                }
                QueryItem::Not => bytes.extend([2, 1]),
                QueryItem::And => bytes.extend([2, 2]),
                QueryItem::Or => bytes.extend([2, 3]),
                QueryItem::Phrase(distance) => {
                    bytes.extend([2, 4].into_iter().chain(distance.to_be_bytes()))
                }
            }
        }
        bytes
    }

    /// `None` if the bytes are no query.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let count = take_number::<4>(&mut bytes)?;
        let mut items = Vec::new();
        let mut missing = count.min(1);
        for _ in 0..count {
            let item = match *bytes.split_off(..2)? {
                [1, weights @ 0..16] => {
                    let is_prefix = take_number::<1>(&mut bytes)? != 0;
                    let lexeme = take_terminated(&mut bytes)
                        .filter(|text| (1..=MAX_LEXEME_BYTES).contains(&text.len()))?;
                    QueryItem::Operand(QueryOperand {
                        lexeme: String::from_utf8(lexeme.to_vec()).ok()?,
                        weights,
                        is_prefix,
                    })
                }
                [2, 1] => QueryItem::Not,
                [2, 2] => QueryItem::And,
                [2, 3] => QueryItem::Or,
                [2, 4] => QueryItem::Phrase(take_number::<2>(&mut bytes)? as u16),
                _ => return None,
            };
            missing = missing.checked_sub(1)? + item.arity();
            items.push(item);
        }
        items.reverse();
        (missing == 0 && bytes.is_empty()).then_some(TsQuery(items))
    }

    /// Appends its text.
    pub fn write(&self, out: &mut Vec<u8>) {
        enum Pending<'a> {
            /// An item, and the least precedence that it may have without parentheses.
            Item(usize, u8),
            Infix(&'a QueryItem),
            Close,
        }
        let mut lefts = vec![0; self.0.len()];
        let root = self.fold(|at, _, left, _| {
            lefts[at] = left.unwrap_or(0);
            at
        });
        let mut pending = Vec::from_iter(root.map(|at| Pending::Item(at, 0)));
        while let Some(next) = pending.pop() {
            match next {
                Pending::Close => out.extend(b" )"),
                Pending::Infix(QueryItem::And) => out.extend(b" & "),
                Pending::Infix(QueryItem::Phrase(1)) => out.extend(b" <-> "),
                Pending::Infix(QueryItem::Phrase(distance)) => {
                    out.extend(format!(" <{distance}> ").bytes())
                }
                Pending::Infix(_) => out.extend(b" | "),
                Pending::Item(at, least) if self.0[at].precedence() < least => {
                    out.extend(b"( ");
                    pending.extend([Pending::Close, Pending::Item(at, 0)]);
                }
                Pending::Item(at, _) => match &self.0[at] {
                    QueryItem::Operand(operand) => write_operand(operand, out),
                    QueryItem::Not => {
                        out.push(b'!');
                        pending.push(Pending::Item(at - 1, QueryItem::Not.precedence()));
                    }
                    operator => {
                        // Only the phrase operator is not associative.
                        let right = operator.precedence()
                            + u8::from(matches!(operator, QueryItem::Phrase(_)));
                        pending.extend([
                            Pending::Item(at - 1, right),
                            Pending::Infix(operator),
                            Pending::Item(lefts[at], operator.precedence()),
                        ]);
                    }
                },
            }
        }
    }
}

fn write_operand(operand: &QueryOperand, out: &mut Vec<u8>) {
    write_quoted(operand.lexeme.as_bytes(), out);
    out.extend((operand.is_prefix || operand.weights != 0).then_some(b':'));
    out.extend(operand.is_prefix.then_some(b'*'));
    out.extend(
        (0..4)
            .rev()
            .filter(|weight| operand.weights >> weight & 1 == 1)
            .map(|weight| b'D' - weight),
    );
}

/// A subtree under construction, and the stop words that were removed at its two ends, as a
/// distance.
#[derive(Clone, Copy, Default)]
struct PartialQuery {
    has_items: bool,
    gaps: [u16; 2],
}

/// Builds a query from operands and operators, and removes its stop words. A phrase keeps the
/// distances that they have taken up.
#[derive(Default)]
pub struct QueryBuilder {
    items: Vec<QueryItem>,
    subtrees: Vec<PartialQuery>,
    /// Operators that wait for their right operand. `None` is an opening parenthesis.
    waiting: Vec<Option<QueryItem>>,
}

impl QueryBuilder {
    pub fn push_operand(&mut self, operand: QueryOperand) {
        self.items.push(QueryItem::Operand(operand));
        self.subtrees.push(PartialQuery { has_items: true, gaps: [0; 2] });
    }

    pub fn push_stop_word(&mut self) {
        self.subtrees.push(PartialQuery::default());
    }

    /// Applies an operator to the last operands.
    pub fn push_postfix(&mut self, operator: QueryItem) {
        let right = self.subtrees.pop().unwrap_or_default();
        if operator == QueryItem::Not {
            self.items.extend(right.has_items.then_some(operator));
            return self.subtrees.push(right);
        }
        let left = self.subtrees.pop().unwrap_or_default();
        let (operator, gaps) = if let QueryItem::Phrase(distance) = operator {
            let between = distance.saturating_add(left.gaps[1]).saturating_add(right.gaps[0]);
            let outer = |own: PartialQuery, side: usize| {
                if own.has_items { own.gaps[side] } else { between }
            };
            (QueryItem::Phrase(between), [outer(left, 0), outer(right, 1)])
        } else {
            let gaps = match (left.has_items, right.has_items) {
                (true, false) => left.gaps,
                (false, true) => right.gaps,
                (false, false) => left.gaps.max(right.gaps),
                (true, true) => [0; 2],
            };
            (operator, gaps)
        };
        self.items.extend((left.has_items && right.has_items).then_some(operator));
        self.subtrees.push(PartialQuery { has_items: left.has_items || right.has_items, gaps });
    }

    /// Takes an operator at its place in the text.
    pub fn push_infix(&mut self, operator: QueryItem) {
        if operator != QueryItem::Not {
            self.reduce(operator.precedence());
        }
        self.waiting.push(Some(operator));
    }

    fn reduce(&mut self, precedence: u8) {
        while let Some(Some(operator)) = self
            .waiting
            .pop_if(|last| last.as_ref().is_some_and(|last| last.precedence() >= precedence))
        {
            self.push_postfix(operator);
        }
    }

    pub(super) fn open(&mut self) {
        self.waiting.push(None);
    }

    /// Returns whether a parenthesis was open.
    pub(super) fn close(&mut self) -> bool {
        self.reduce(0);
        self.waiting.pop().is_some()
    }

    pub fn finish(mut self) -> TsQuery {
        self.reduce(0);
        TsQuery(self.items)
    }
}
