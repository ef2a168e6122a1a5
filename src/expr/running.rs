//! Cumulative window functions, whose frame starts with the partition: ranks, counts, sums, minimums and maximums.

use crate::encode::column_name;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, WindowFrameBound, WindowFrameUnits};

/// A cumulative window function call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Running {
    /// The function.
    pub what: Fold,
    /// The end of its frame.
    pub until: Until,
}

/// The function of a cumulative call. Column indexes refer to the columns that the call reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Fold {
    RowNumber,
    Rank,
    DenseRank,
    /// Counts rows, or the non-NULL values of a column.
    Count(Option<usize>),
    Sum(usize),
    Min(usize),
    Max(usize),
}

/// Where a frame that begins with its partition ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// At the current row.
    Row,
    /// At the current row's last peer.
    Peers,
    /// At the end of the partition.
    End,
}

/// Whether values add up (or compare) as integers of 128 bits or as doubles.
fn is_number(data_type: &DataType, sum: &DataType) -> bool {
    match (data_type, sum) {
        (DataType::Decimal128(_, a), DataType::Decimal128(_, b)) => a == b,
        (DataType::Float64, DataType::Float64) => true,
        (DataType::Int16 | DataType::Int32 | DataType::Int64, DataType::Int16 | DataType::Int32 | DataType::Int64) => true,
        _ => false,
    }
}

/// Recognizes a cumulative call. `input` holds the columns that it reads, and `output` is its result type.
pub(crate) fn running(expr: &Expr, input: &Schema, output: &DataType) -> Option<Running> {
    let Expr::WindowFunction(function) = expr else { return None };
    let params = &function.params;
    let of = |what| Some(Running { what, until: Until::Row });
    match function.fun.name() {
        "row_number" => return of(Fold::RowNumber),
        "rank" => return of(Fold::Rank),
        "dense_rank" => return of(Fold::DenseRank),
        _ => {}
    }
    if params.filter.is_some() || params.distinct || params.null_treatment.is_some() {
        return None;
    }
    let column = || match params.args.as_slice() {
        [Expr::Column(c)] => (0..input.fields().len()).find(|i| column_name(*i) == c.name),
        _ => None,
    };
    let number = || column().filter(|c| is_number(input.field(*c).data_type(), output));
    let what = match function.fun.name() {
        "count" if matches!(params.args.as_slice(), [Expr::Literal(value, _)] if !value.is_null()) => Fold::Count(None),
        "count" => Fold::Count(Some(column()?)),
        "sum" => Fold::Sum(number()?),
        "min" => Fold::Min(number()?),
        "max" => Fold::Max(number()?),
        _ => return None,
    };
    let unbounded = |value: &ScalarValue| value.is_null();
    let frame = &params.window_frame;
    let until = match (&frame.start_bound, &frame.end_bound) {
        (WindowFrameBound::Preceding(n), WindowFrameBound::CurrentRow) if unbounded(n) => match frame.units {
            WindowFrameUnits::Rows => Until::Row,
            WindowFrameUnits::Range | WindowFrameUnits::Groups => Until::Peers,
        },
        (WindowFrameBound::Preceding(n), WindowFrameBound::Following(m)) if unbounded(n) && unbounded(m) => Until::End,
        _ => return None,
    };
    Some(Running { what, until })
}
