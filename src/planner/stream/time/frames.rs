//! How far window functions look back and ahead, in rows and in time.

use super::monotone::shifted;
use datafusion::common::DFSchema;
use datafusion::logical_expr::{Expr as Logical, WindowFrameBound, WindowFrameUnits};
use eddyline_expr::time_frames::session_of;
use eddyline_expr::windows;
use eddyline_protocol::plan::RetainedRows;
use eddyline_sql::bind::query::plans::fixed_length;

/// One direction of a frame.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameExtent {
    pub rows: usize,
    pub time: i64,
}

/// What the calls of one operator read around a row. `None`: without limit.
#[derive(Clone, Debug)]
pub(crate) struct FrameReach {
    pub back: Option<FrameExtent>,
    pub ahead: Option<FrameExtent>,
    /// The gap, if the calls find sessions.
    pub session: Option<i64>,
    /// Output columns that stay above the time's watermark, each by some distance, besides the time
    /// itself.
    pub finality: Vec<(usize, i64)>,
}

fn extent(units: &str, length: Option<i64>) -> Option<FrameExtent> {
    match (units, length?.checked_abs()?) {
        (_, 0) => Some(FrameExtent::default()),
        ("rows", rows) => Some(FrameExtent { rows: usize::try_from(rows).ok()?, time: 0 }),
        ("range", time) => Some(FrameExtent { rows: 0, time }),
        _ => None,
    }
}

/// The extents of a call of `eddy_frame`.
fn framed(args: &[Logical], schema: &DFSchema) -> Option<[Option<FrameExtent>; 2]> {
    let [_, words, from, to, key, ..] = args else { return None };
    let words: Vec<&str> = words.as_literal()?.try_as_str()??.split(' ').collect();
    let [function, units, start, end, ..] = words[..] else { return None };
    let side = |kind: &str, outward: &str, value: &Logical| match kind {
        "unbounded" => None,
        _ if kind != outward => Some(FrameExtent::default()),
        _ if units != "range" => extent(units, fixed_length(value.as_literal()?)),
        _ => {
            let ((base, shift), (key, key_shift)) = (shifted(value, schema), shifted(key, schema));
            extent(units, shift.checked_sub(key_shift).filter(|_| base == key))
        }
    };
    (!matches!(function, "lag" | "lead" | "ntile"))
        .then(|| [side(start, "preceding", from), side(end, "following", to)])
}

fn extents(call: &Logical, schema: &DFSchema) -> [Option<FrameExtent>; 2] {
    let Logical::WindowFunction(function) = call else { return [None, None] };
    let (frame, none) = (&function.params.window_frame, Some(FrameExtent::default()));
    let units = match frame.units {
        WindowFrameUnits::Rows => "rows",
        WindowFrameUnits::Range => "range",
        WindowFrameUnits::Groups => "groups",
    };
    match (function.fun.name(), windows::reach(call)) {
        ("eddy_frame", _) => framed(&function.params.args, schema).unwrap_or_default(),
        (_, Some((back, ahead))) => [back, ahead].map(|rows| Some(FrameExtent { rows, time: 0 })),
        ("row_number" | "rank" | "dense_rank" | "lag", None) => [None, none],
        ("lead" | "percent_rank" | "cume_dist" | "ntile", None) => [None, None],
        _ => [
            if let WindowFrameBound::Preceding(by) = &frame.start_bound {
                extent(units, fixed_length(by))
            } else {
                none
            },
            if let WindowFrameBound::Following(by) = &frame.end_bound {
                extent(units, fixed_length(by))
            } else {
                none
            },
        ],
    }
}

impl FrameReach {
    /// Of calls over `schema`, each with the position of its result.
    pub(crate) fn of(calls: &[(usize, Logical)], schema: &DFSchema) -> Self {
        let gap = calls.first().and_then(|(_, call)| session_of(call)).map(|(_, gap)| gap);
        if gap.is_some()
            && calls.iter().all(|(_, call)| session_of(call).map(|(_, gap)| gap) == gap)
        {
            let is_end = |call: &Logical| matches!(call, Logical::WindowFunction(f) if f.params.args[2] == datafusion::logical_expr::lit(true));
            let finality =
                calls.iter().filter(|(_, call)| is_end(call)).map(|(at, _)| (*at, 1)).collect();
            return FrameReach { back: None, ahead: None, session: gap, finality };
        }
        let widest = |side: usize| {
            calls.iter().try_fold(FrameExtent::default(), |all, (_, call)| {
                let one = extents(call, schema)[side].filter(|_| session_of(call).is_none())?;
                Some(FrameExtent { rows: all.rows.max(one.rows), time: all.time.max(one.time) })
            })
        };
        FrameReach { back: widest(0), ahead: widest(1), session: None, finality: Vec::new() }
    }

    /// How far below the watermark rows are still needed, and which older ones.
    pub(crate) fn needs(&self) -> Option<(i64, RetainedRows)> {
        if let Some(gap) = self.session {
            return Some((0, RetainedRows::OpenSession(gap)));
        }
        let (back, ahead) = self.back.zip(self.ahead)?;
        // The rows that can still change may be of any age, and so may their ranges.
        if ahead.rows > 0 && back.time > 0 {
            return None;
        }
        Some((
            back.time.checked_add(ahead.time)?,
            RetainedRows::Last(back.rows.checked_add(ahead.rows)?),
        ))
    }
}
