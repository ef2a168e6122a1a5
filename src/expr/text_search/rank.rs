//! `ts_rank` and `ts_rank_cd`. Each step has the precision that PostgreSQL gives it, so that ranks
//! and their ties are equal.

use super::matching::QueryMatcher;
use eddyline_env::watchdog;
use eddyline_types::text_search::{
    Lexeme, LexemePosition, MAX_POSITION, QueryItem, QueryOperand, TsQuery, TsVector,
};
use std::f64::consts::LN_2;

/// Of D, C, B and A.
pub const DEFAULT_WEIGHTS: [f32; 4] = [0.1, 0.2, 0.4, 1.0];
/// The sum of 1 / n² over all n, to the digits that PostgreSQL has.
const INVERSE_SQUARES: f64 = 1.644_934_066_85;
/// The rank of a document that has no two of a conjunction's lexemes.
const NO_PAIR: f32 = 1e-20;

/// The bits of the normalization argument, in the order in which they apply.
mod divide_by {
    pub const LOG_LENGTH: i32 = 1;
    pub const LENGTH: i32 = 2;
    pub const COVER_DISTANCE: i32 = 4;
    pub const DISTINCT: i32 = 8;
    pub const LOG_DISTINCT: i32 = 16;
    pub const ITSELF: i32 = 32;
}

/// A stripped lexeme counts once, at the end.
fn positions(lexeme: &Lexeme<'_>) -> impl Iterator<Item = LexemePosition> + Clone {
    lexeme.positions().chain(
        (lexeme.positions().len() == 0)
            .then_some(LexemePosition { position: MAX_POSITION, weight: 0 }),
    )
}

fn length(document: TsVector<'_>) -> f64 {
    document.lexemes().map(|lexeme| lexeme.positions().len().max(1)).sum::<usize>() as f64
}

fn find<'a>(document: TsVector<'a>, operand: &'a QueryOperand) -> impl Iterator<Item = Lexeme<'a>> {
    document.find(operand.lexeme.as_bytes(), operand.is_prefix)
}

/// Each further occurrence of a lexeme counts less, but the heaviest counts in full.
fn frequency(document: TsVector<'_>, operands: &[&QueryOperand], weights: &[f32; 4]) -> f32 {
    let mut total = 0.0f32;
    for lexeme in operands.iter().flat_map(|operand| find(document, operand)) {
        let (mut sum, mut heaviest, mut its_divisor) = (0.0f32, -1.0f32, 1.0f32);
        for (found, count) in positions(&lexeme).zip(1u32..) {
            let (weight, divisor) = (weights[usize::from(found.weight)], (count * count) as f32);
            sum += weight / divisor;
            if weight > heaviest {
                (heaviest, its_divisor) = (weight, divisor);
            }
        }
        total = (f64::from(total)
            + f64::from(heaviest + sum - heaviest / its_divisor) / INVERSE_SQUARES)
            as f32;
    }
    total / operands.len() as f32
}

fn closeness(distance: u16) -> f32 {
    if distance > 100 {
        1e-30
    } else {
        (1.0 / (1.005 + 0.05 * (f64::from(distance) / 1.5 - 2.0).exp())) as f32
    }
}

/// Each pair of different lexemes counts by how close they are, and the pairs combine as
/// independent probabilities.
fn proximity(document: TsVector<'_>, operands: &[&QueryOperand], weights: &[f32; 4]) -> f32 {
    let mut total = None;
    // Of a prefix, only the last lexeme pairs with later operands.
    let mut earlier: Vec<Lexeme<'_>> = Vec::new();
    for operand in operands {
        let mut last = None;
        for lexeme in find(document, operand) {
            last = Some(lexeme);
            for other in &earlier {
                let is_stripped = lexeme.positions().len() == 0 || other.positions().len() == 0;
                for (a, b) in positions(&lexeme).flat_map(|a| positions(other).map(move |b| (a, b)))
                {
                    let Some(distance) = Some(a.position.abs_diff(b.position))
                        .filter(|gap| *gap > 0)
                        .or(is_stripped.then_some(u16::MAX))
                    else {
                        continue;
                    };
                    let pair = (weights[usize::from(a.weight)]
                        * weights[usize::from(b.weight)]
                        * closeness(distance))
                    .sqrt();
                    total = Some(total.map_or(pair, |total: f32| {
                        (1.0 - (1.0 - f64::from(total)) * (1.0 - f64::from(pair))) as f32
                    }));
                }
            }
        }
        earlier.extend(last);
    }
    total.unwrap_or(NO_PAIR)
}

/// `ts_rank`.
pub fn frequency_rank(
    weights: &[f32; 4],
    document: TsVector<'_>,
    query: &TsQuery,
    normalization: i32,
) -> f32 {
    let mut operands = Vec::from_iter(query.operands().rev().map(|(_, operand)| operand));
    operands.sort_by_key(|operand| &operand.lexeme);
    operands.dedup_by_key(|operand| &operand.lexeme);
    let distinct = document.lexemes().len() as f64;
    let mut rank = match query.items().last() {
        _ if operands.is_empty() || distinct == 0.0 => return 0.0,
        Some(QueryItem::And | QueryItem::Phrase(_)) if operands.len() > 1 => {
            proximity(document, &operands, weights)
        }
        _ => frequency(document, &operands, weights),
    };
    let mut divide = |flag: i32, divisor: &dyn Fn(f32) -> f64| {
        if normalization & flag != 0 {
            rank = (f64::from(rank) / divisor(rank)) as f32;
        }
    };
    divide(divide_by::LOG_LENGTH, &|_| (length(document) + 1.0).ln() / LN_2);
    divide(divide_by::LENGTH, &|_| length(document));
    divide(divide_by::DISTINCT, &|_| distinct);
    divide(divide_by::LOG_DISTINCT, &|_| (distinct + 1.0).ln() / LN_2);
    divide(divide_by::ITSELF, &|rank| f64::from(rank + 1.0));
    rank
}

/// A lexeme at a position, as an operand of the query.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OperandOccurrence<'a> {
    at: LexemePosition,
    lexeme: &'a [u8],
    item: usize,
}

/// `ts_rank_cd`, after Clarke, Cormack and Tudhope: each shortest stretch that matches counts by
/// its weights, and less for other words in it.
pub fn cover_density_rank(
    weights: &[f32; 4],
    document: TsVector<'_>,
    matcher: &QueryMatcher,
    normalization: i32,
) -> f32 {
    let mut occurrences = Vec::new();
    for (item, operand) in matcher.query.operands() {
        for lexeme in find(document, operand) {
            let accepted = lexeme.positions().filter(|at| operand.accepts_weight(at.weight));
            occurrences.extend(accepted.map(|at| OperandOccurrence {
                at,
                lexeme: lexeme.text,
                item,
            }));
        }
    }
    if occurrences.is_empty() {
        return 0.0;
    }
    occurrences.sort_unstable();
    let words = Vec::from_iter(occurrences.chunk_by(|a, b| (a.at, a.lexeme) == (b.at, b.lexeme)));
    let matches = |first: usize, last: usize| {
        watchdog::safepoint();
        matcher.matches_occurrences(
            words[first..=last]
                .iter()
                .copied()
                .flatten()
                .map(|found| (found.item, found.at.position)),
        )
    };
    let (mut rank, mut start) = (0.0, 0);
    let mut centres = Vec::new();
    while let Some(last) = (start..words.len()).find(|last| matches(start, *last)) {
        let first = (start..=last).rev().find(|first| matches(*first, last)).unwrap_or(start);
        let inverse_weights: f64 = words[first..=last]
            .iter()
            .map(|word| 1.0 / f64::from(weights[usize::from(word[0].at.weight)]))
            .sum();
        let [from, to] = [first, last].map(|word| usize::from(words[word][0].at.position));
        let others = (to - from).checked_sub(last - first).unwrap_or((last - first) / 2);
        rank += (last - first + 1) as f64 / inverse_weights / (1 + others) as f64;
        centres.push((from + to) as f64 / 2.0);
        start = first + 1;
    }
    let inverse_distances: f64 = centres
        .windows(2)
        .filter(|pair| pair[1] > pair[0])
        .map(|pair| 1.0 / (pair[1] - pair[0]))
        .sum();
    let distinct = document.lexemes().len() as f64;
    let mut divide = |flag: i32, divisor: &dyn Fn(f64) -> f64| {
        if normalization & flag != 0 {
            rank /= divisor(rank);
        }
    };
    divide(divide_by::LOG_LENGTH, &|_| (length(document) + 1.0).ln());
    divide(divide_by::LENGTH, &|_| length(document));
    divide(divide_by::COVER_DISTANCE, &|_| {
        if inverse_distances > 0.0 { centres.len() as f64 / inverse_distances } else { 1.0 }
    });
    divide(divide_by::DISTINCT, &|_| distinct);
    divide(divide_by::LOG_DISTINCT, &|_| (distinct + 1.0).ln() / LN_2);
    divide(divide_by::ITSELF, &|rank| rank + 1.0);
    rank as f32
}
