//! How far an idle input follows the inputs that it shares a window with.
//!
//! It is treated as if it had seen a row at the other input's event time, in its own unit, and
//! keeps its declared lateness behind that.
//! It moves no further than the windows need to close, so a row in an open window is never late.

use super::derive::{CompiledBound, CompiledStep, CompiledTerm, apply};
use eddyline_protocol::plan::TimeStep;
use eddyline_protocol::watermark::{ENDED, UNKNOWN, Watermark};
use eddyline_types::Result;

/// The input that the idle ones of a bound follow: the slowest active one, or the most advanced if
/// all are idle.
pub(super) struct LeadingInput<'a> {
    term: &'a CompiledTerm,
    pub watermark: &'a Watermark,
    /// Its watermark after the term's steps.
    pub reached: i64,
}

/// A watermark without regard to idle inputs; for an input that has ended, its last one.
fn progress(watermark: &Watermark) -> i64 {
    watermark.active.as_ref().map_or(watermark.high, |(time, _)| *time)
}

/// The least time in `(above, most]` that the steps take to `target` or beyond, by binary search;
/// `most` if there is none.
fn invert(steps: &[CompiledStep], target: i64, mut above: i64, mut most: i64) -> Result<i64> {
    while above.abs_diff(most) > 1 {
        let middle = above.midpoint(most);
        let result = apply(steps, middle)?;
        // A step fails only for times that are too far from zero.
        let is_reached = if result == UNKNOWN { middle > 0 } else { result >= target };
        *(if is_reached { &mut most } else { &mut above }) = middle;
    }
    Ok(most)
}

/// How many steps convert a unit, and the sum of the shifts that follow them.
fn split_shifts(steps: &[TimeStep]) -> (usize, i64) {
    let conversions =
        steps.iter().rposition(|step| matches!(step, TimeStep::Map(..))).map_or(0, |last| last + 1);
    let shifts = steps[conversions..]
        .iter()
        .map(|step| if let TimeStep::Shift(by) = step { *by } else { 0 });
    (conversions, shifts.fold(0, i64::saturating_add))
}

impl<'a> LeadingInput<'a> {
    /// Among the terms of a bound whose origins are accepted.
    pub fn of(
        bound: &'a CompiledBound,
        watermarks: &'a [Watermark],
        accepts: impl Fn(u32) -> bool,
    ) -> Result<Option<Self>> {
        let mut all = Vec::new();
        for term in bound.terms.iter().filter(|term| accepts(term.plan.origin)) {
            let Some(watermark) = term.input(watermarks) else { continue };
            all.push(LeadingInput {
                term,
                watermark,
                reached: apply(&term.steps, progress(watermark))?,
            });
        }
        let (active, idle): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|leader| leader.watermark.active.is_some());
        let slowest = active.into_iter().min_by_key(|leader| leader.reached);
        Ok(slowest.or_else(|| idle.into_iter().max_by_key(|leader| leader.reached)))
    }

    /// The watermark that an idle input would have after a row at the leader's event time.
    pub fn limit_for(&self, term: &CompiledTerm, idle: &Watermark) -> Result<i64> {
        if self.reached == UNKNOWN {
            return Ok(UNKNOWN);
        }
        // Their common suffix of steps applies after the inputs are combined.
        let (theirs, own) = (&self.term.plan.steps, &term.plan.steps);
        let shared = theirs.iter().rev().zip(own.iter().rev()).take_while(|(a, b)| a == b).count();
        let (their_steps, their_shift) = split_shifts(&theirs[..theirs.len() - shared]);
        let (own_steps, own_shift) = split_shifts(&own[..own.len() - shared]);
        let event_time =
            progress(self.watermark).saturating_add(self.watermark.lateness).min(ENDED - 1);
        let converted = apply(&self.term.steps[..their_steps], event_time)?;
        if converted == UNKNOWN {
            return Ok(UNKNOWN);
        }
        // The range of a join may put the idle input behind the leader, but never ahead.
        let target = converted.saturating_add(their_shift.saturating_sub(own_shift).min(0));
        let time = if own_steps == 0 {
            target
        } else {
            invert(&term.steps[..own_steps], target, UNKNOWN, ENDED - 1)?
        };
        Ok(if apply(&term.steps, time)? == UNKNOWN {
            UNKNOWN
        } else {
            time.saturating_sub(idle.lateness)
        })
    }
}

/// Raises the watermark `time` of an input as far as it has to go for the windows of a bound to
/// close.
pub(super) fn closing_time(
    bound: &CompiledBound,
    own: &Watermark,
    follows: &[u32],
    watermarks: &[Watermark],
    mut time: i64,
) -> Result<i64> {
    let leader = if own.active.is_none() {
        LeadingInput::of(bound, watermarks, |origin| follows.contains(&origin))?
    } else {
        None
    };
    for term in bound.terms.iter().filter(|term| term.plan.origin == own.origin) {
        // The input may be a view that has idle inputs itself.
        let mut limit = progress(own);
        let mut target = apply(&term.steps, limit)?;
        if let Some(leader) = &leader {
            limit = limit.max(leader.limit_for(term, own)?);
            target = target.max(leader.reached).min(apply(&term.steps, limit)?);
        }
        if limit > time && target > apply(&term.steps, time)? {
            time = invert(&term.steps, target, time, limit)?;
        }
    }
    Ok(time)
}
