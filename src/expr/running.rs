//! Cumulative window functions, whose frame starts with the partition: ranks, counts, sums,
//! minimums and maximums.

use crate::encode::column_name;
use crate::pg_types::NUMERIC;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, WindowFrameBound, WindowFrameUnits};

/// A cumulative window function call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CumulativeWindow {
    /// The function.
    pub what: CumulativeFunction,
    /// The end of its frame.
    pub until: CumulativeFrameEnd,
}

/// The function of a cumulative call. Column indexes refer to the columns that the call reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CumulativeFunction {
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
pub enum CumulativeFrameEnd {
    /// At the current row.
    Row,
    /// At the current row's last peer.
    Peers,
    /// At the end of the partition.
    End,
}

/// Whether values add up (or compare) exactly or as doubles.
fn is_number(data_type: &DataType, sum: &DataType) -> bool {
    match (data_type, sum) {
        (DataType::Decimal128(_, a), DataType::Decimal128(_, b)) => a == b,
        (DataType::Float64, DataType::Float64) | (&NUMERIC, &NUMERIC) => true,
        (
            DataType::Int16 | DataType::Int32 | DataType::Int64,
            DataType::Int16 | DataType::Int32 | DataType::Int64,
        ) => true,
        _ => false,
    }
}

/// Recognizes a cumulative call. `input` holds the columns that it reads, and `output` is its
/// result type.
pub(crate) fn running(expr: &Expr, input: &Schema, output: &DataType) -> Option<CumulativeWindow> {
    let Expr::WindowFunction(function) = expr else { return None };
    let params = &function.params;
    let of = |what| Some(CumulativeWindow { what, until: CumulativeFrameEnd::Row });
    match function.fun.name() {
        "row_number" => return of(CumulativeFunction::RowNumber),
        "rank" => return of(CumulativeFunction::Rank),
        "dense_rank" => return of(CumulativeFunction::DenseRank),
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
        "count" if matches!(params.args.as_slice(), [Expr::Literal(value, _)] if !value.is_null()) => {
            CumulativeFunction::Count(None)
        }
        "count" => CumulativeFunction::Count(Some(column()?)),
        "sum" => CumulativeFunction::Sum(number()?),
        "min" => CumulativeFunction::Min(number()?),
        "max" => CumulativeFunction::Max(number()?),
        _ => return None,
    };
    let unbounded = |value: &ScalarValue| value.is_null();
    let frame = &params.window_frame;
    let until = match (&frame.start_bound, &frame.end_bound) {
        (WindowFrameBound::Preceding(n), WindowFrameBound::CurrentRow) if unbounded(n) => {
            match frame.units {
                WindowFrameUnits::Rows => CumulativeFrameEnd::Row,
                WindowFrameUnits::Range | WindowFrameUnits::Groups => CumulativeFrameEnd::Peers,
            }
        }
        (WindowFrameBound::Preceding(n), WindowFrameBound::Following(m))
            if unbounded(n) && unbounded(m) =>
        {
            CumulativeFrameEnd::End
        }
        _ => return None,
    };
    Some(CumulativeWindow { what, until })
}
