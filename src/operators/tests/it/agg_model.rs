//! Each aggregate function, computed naively.

use super::rows::text;
use arrow::datatypes::DataType;
use eddyline_protocol::plan::{AggFunction, OrderedSetCall, OrderedSetKind};

/// The result as text, computed naively from the test values of the arguments.
pub fn model(function: AggFunction, of: &DataType, rows: &[(i64, i64)]) -> String {
    let mut values: Vec<i64> = rows.iter().map(|row| row.0).collect();
    match of {
        DataType::Utf8 => values.sort_by_key(|value| value.to_string()),
        _ => values.sort_unstable(),
    }
    match function {
        AggFunction::Count => values.len().to_string(),
        _ if values.is_empty() => "NULL".into(),
        AggFunction::Sum | AggFunction::Avg if of.is_floating() => {
            float_sum(function == AggFunction::Avg, &values)
        }
        AggFunction::Sum | AggFunction::Avg => exact_sum(function == AggFunction::Avg, of, &values),
        AggFunction::Min | AggFunction::Max => min_max(function == AggFunction::Max, of, &values),
        AggFunction::BoolAnd | AggFunction::BoolOr => {
            boolean(function == AggFunction::BoolOr, &values)
        }
        AggFunction::OrderedSet(set) => ordered_set(set, of, values),
        AggFunction::CoMoment(_) => co_moment(rows),
    }
}

fn float_sum(is_average: bool, values: &[i64]) -> String {
    format!(
        "{:?}",
        values.iter().sum::<i64>() as f64
            / 2.0
            / if is_average { values.len() as f64 } else { 1.0 }
    )
}

fn exact_sum(is_average: bool, of: &DataType, values: &[i64]) -> String {
    let sum: i64 = values.iter().sum();
    if is_average { format!("{:?}", sum as f64 / values.len() as f64) } else { text(of, Some(sum)) }
}

fn min_max(is_max: bool, of: &DataType, sorted: &[i64]) -> String {
    text(of, if is_max { sorted.last() } else { sorted.first() }.copied())
}

fn boolean(is_or: bool, values: &[i64]) -> String {
    if is_or { values.iter().any(|v| v % 2 == 0) } else { values.iter().all(|v| v % 2 == 0) }
        .to_string()
}

fn ordered_set(call: OrderedSetCall, of: &DataType, mut sorted: Vec<i64>) -> String {
    if call.descending {
        sorted.reverse();
    }
    let count = sorted.len() as f64;
    let value = match call.kind {
        OrderedSetKind::Mode => {
            sorted.chunk_by(|a, b| a == b).rev().max_by_key(|run| run.len()).map(|run| run[0])
        }
        OrderedSetKind::Discrete(fraction) => (1..)
            .zip(&sorted)
            .find(|(n, _)| f64::from(*n) >= f64::from_bits(fraction) * count)
            .map(|n| *n.1),
        OrderedSetKind::Continuous(fraction) => {
            let rank = f64::from_bits(fraction) * (count - 1.0);
            let [low, high] =
                [rank.floor(), rank.ceil()].map(|at| sorted[at as usize] as f64 / 2.0);
            return format!("{:?}", low + (high - low) * rank.fract());
        }
    };
    text(of, value)
}

/// Test values are halves, and small enough for one rounding only.
fn co_moment(pairs: &[(i64, i64)]) -> String {
    let (count, sum) =
        (pairs.len() as i64, |term: fn(&(i64, i64)) -> i64| pairs.iter().map(term).sum::<i64>());
    format!(
        "{:?}",
        (count * sum(|(x, y)| x * y) - sum(|pair| pair.0) * sum(|pair| pair.1)) as f64
            / (4 * count) as f64
    )
}
