//! Decides whether a query matches. Below a phrase operator, every subquery stands for the set of
//! positions at which it ends.

use eddyline_types::text_search::{QueryItem, QueryOperand, TsQuery, TsVector};

/// The positions at which a subquery ends. Outside a phrase they are not needed, and a match is the
/// set of all positions.
#[derive(Default)]
pub(super) struct PositionSet {
    /// Ascending.
    listed: Vec<u32>,
    /// The set has all positions but those.
    is_complement: bool,
    /// The distance from the start of a match to its end.
    width: u32,
    /// A lexeme is there, but without its positions.
    is_unknown: bool,
}

impl PositionSet {
    pub(super) fn of(mut listed: Vec<u32>) -> Self {
        listed.sort_unstable();
        listed.dedup();
        PositionSet { listed, ..PositionSet::default() }
    }

    fn all_if(is_match: bool) -> Self {
        PositionSet { is_complement: is_match, ..PositionSet::default() }
    }

    fn is_empty(&self) -> bool {
        self.listed.is_empty() && !self.is_complement && !self.is_unknown
    }

    fn is_match(&self) -> bool {
        !self.is_empty() && !self.is_unknown
    }

    /// Applies a binary operator below a phrase operator.
    fn combine(operator: &QueryItem, left: Self, right: Self) -> Self {
        let is_union = *operator == QueryItem::Or;
        let holds = |left: bool, right: bool| if is_union { left || right } else { left && right };
        if !holds(!left.is_empty(), !right.is_empty()) {
            return PositionSet::default();
        }
        let [left_width, right_width] =
            [&left, &right].map(|side| if side.is_empty() { 0 } else { side.width });
        let (width, shifts) = match operator {
            QueryItem::Phrase(distance) => {
                let shift = right_width.saturating_add((*distance).into());
                (left_width.saturating_add(shift), [shift, 0])
            }
            _ => (
                left_width.max(right_width),
                [right_width.saturating_sub(left_width), left_width.saturating_sub(right_width)],
            ),
        };
        let [lefts, rights] = [(&left, shifts[0]), (&right, shifts[1])].map(|(side, shift)| {
            Vec::from_iter(side.listed.iter().map(|position| position.saturating_add(shift)))
        });
        let is_complement = holds(left.is_complement, right.is_complement);
        let is_listed = |position: &&u32| {
            let has = |listed: &[u32], side: &Self| {
                listed.binary_search(position).is_ok() != side.is_complement
            };
            holds(has(&lefts, &left), has(&rights, &right)) != is_complement
        };
        let listed = lefts.iter().chain(&rights).filter(is_listed).copied().collect();
        PositionSet {
            is_complement,
            width,
            is_unknown: left.is_unknown || right.is_unknown,
            ..PositionSet::of(listed)
        }
    }
}

/// A query that is ready to be matched against many documents.
#[derive(Debug, Default)]
pub struct QueryMatcher {
    pub query: TsQuery,
    /// For each item, whether it is below a phrase operator.
    is_in_phrase: Vec<bool>,
}

impl QueryMatcher {
    pub fn new(query: TsQuery) -> Self {
        let mut is_in_phrase = vec![false; query.items().len()];
        let mut inherited = Vec::new();
        for (item, is_inside) in query.items().iter().zip(&mut is_in_phrase).rev() {
            *is_inside = inherited.pop().unwrap_or(false);
            inherited.extend(std::iter::repeat_n(
                *is_inside || matches!(item, QueryItem::Phrase(_)),
                item.arity(),
            ));
        }
        QueryMatcher { query, is_in_phrase }
    }

    /// `@@`.
    pub fn matches(&self, document: TsVector<'_>) -> bool {
        self.evaluate(|at, operand| {
            let mut lexemes = document.find(operand.lexeme.as_bytes(), operand.is_prefix);
            if !self.is_in_phrase[at] {
                // A stripped lexeme has any weight.
                return PositionSet::all_if(lexemes.any(|lexeme| {
                    lexeme.positions().len() == 0
                        || lexeme.positions().any(|found| operand.accepts_weight(found.weight))
                }));
            }
            let mut is_unknown = false;
            let found = lexemes
                .inspect(|lexeme| is_unknown |= lexeme.positions().len() == 0)
                .flat_map(|lexeme| lexeme.positions());
            let listed = found
                .filter(|found| operand.accepts_weight(found.weight))
                .map(|found| found.position.into())
                .collect();
            PositionSet { is_unknown, ..PositionSet::of(listed) }
        })
    }

    /// The same for a stretch of a document, given as the positions of operands: (item, position).
    pub(super) fn matches_occurrences(
        &self,
        occurrences: impl Iterator<Item = (usize, u16)> + Clone,
    ) -> bool {
        self.evaluate(|at, _| {
            let mut own = occurrences
                .clone()
                .filter(|(item, _)| *item == at)
                .map(|(_, position)| position.into());
            if self.is_in_phrase[at] {
                PositionSet::of(own.collect())
            } else {
                PositionSet::all_if(own.next().is_some())
            }
        })
    }

    fn evaluate(&self, mut find: impl FnMut(usize, &QueryOperand) -> PositionSet) -> bool {
        let result = self.query.fold(|at, item, left: Option<PositionSet>, right| {
            let (left, right) = (left.unwrap_or_default(), right.unwrap_or_default());
            match item {
                QueryItem::Operand(operand) => find(at, operand),
                QueryItem::Not => PositionSet { is_complement: !right.is_complement, ..right },
                _ if self.is_in_phrase[at] => PositionSet::combine(item, left, right),
                QueryItem::Phrase(_) => {
                    PositionSet::all_if(PositionSet::combine(item, left, right).is_match())
                }
                QueryItem::And => PositionSet::all_if(left.is_match() && right.is_match()),
                QueryItem::Or => PositionSet::all_if(left.is_match() || right.is_match()),
            }
        });
        result.is_some_and(|result| result.is_match())
    }
}
