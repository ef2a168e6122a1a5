//! The watermark of a column, computed from those of the origins.

use super::UnaryExpr;
use super::idle::LeadingInput;
use crate::linear::{emit_pending, unexpected_state};
use crate::{OpContext, Operator, OperatorStep, StateRows};
use arrow::array::Int64Array;
use eddyline_expr::time_frames::{integers, times};
use eddyline_protocol::Barrier;
use eddyline_protocol::plan::{DerivedWatermark, TimeBound, TimeStep, TimeTerm};
use eddyline_protocol::watermark::{ENDED, UNKNOWN, Watermark, WatermarkStatus};
use eddyline_types::{Chunk, Result};

pub(super) enum CompiledStep {
    Shift(i64),
    Map(UnaryExpr),
}

pub(super) struct CompiledTerm {
    pub plan: TimeTerm,
    pub steps: Vec<CompiledStep>,
}

impl CompiledTerm {
    pub fn input<'w>(&self, watermarks: &'w [Watermark]) -> Option<&'w Watermark> {
        watermarks.iter().find(|watermark| watermark.origin == self.plan.origin)
    }

    /// The lateness of its input in the unit of its result.
    fn lateness(&self, input: &Watermark) -> Result<i64> {
        if input.lateness == 0 {
            return Ok(0);
        }
        let ends = [apply(&self.steps, 0)?, apply(&self.steps, -input.lateness)?];
        Ok(if ends.contains(&UNKNOWN) { 0 } else { ends[0].saturating_sub(ends[1]) })
    }
}

/// A [`TimeBound`], ready to run.
pub struct CompiledBound {
    pub(super) terms: Vec<CompiledTerm>,
}

/// Applies steps to a watermark. If one fails, the result is unknown.
pub(super) fn apply(steps: &[CompiledStep], mut time: i64) -> Result<i64> {
    for step in steps {
        time = match step {
            _ if time == UNKNOWN || time == ENDED => time,
            CompiledStep::Shift(by) => time.saturating_add(*by).min(ENDED - 1),
            CompiledStep::Map(expr) => {
                let result = expr.evaluate(times(&Int64Array::from(vec![time]), expr.input())?)?;
                integers(&result)?
                    .iter()
                    .flatten()
                    .next()
                    .map_or(UNKNOWN, |time| time.min(ENDED - 1))
            }
        };
    }
    Ok(time)
}

impl CompiledBound {
    /// Compiles its steps.
    pub fn new(bound: &TimeBound) -> Result<Self> {
        let step = |step: &TimeStep| match step {
            TimeStep::Shift(by) => Ok(CompiledStep::Shift(*by)),
            TimeStep::Map(input, expr) => UnaryExpr::new(expr, input).map(CompiledStep::Map),
        };
        let terms = bound.0.iter().map(|term| {
            Ok(CompiledTerm {
                plan: term.clone(),
                steps: term.steps.iter().map(step).collect::<Result<_>>()?,
            })
        });
        Ok(CompiledBound { terms: terms.collect::<Result<_>>()? })
    }

    /// The column's lower bound under a barrier's watermarks.
    pub fn low(&self, watermarks: &[Watermark]) -> Result<i64> {
        self.terms.iter().try_fold(ENDED, |low, term| {
            Ok(low.min(apply(
                &term.steps,
                term.input(watermarks).map_or(UNKNOWN, |watermark| watermark.low),
            )?))
        })
    }

    /// The column's event time before its lateness is subtracted. Idle inputs are ignored.
    pub fn event_time(&self, watermarks: &[Watermark]) -> Result<i64> {
        let watermark = self.watermark(0, watermarks)?;
        let time = watermark.without_idle();
        Ok(if time == UNKNOWN { time } else { time.saturating_add(watermark.lateness) })
    }

    /// Includes how far a downstream job may close windows while inputs are idle.
    fn watermark(&self, origin: u32, watermarks: &[Watermark]) -> Result<Watermark> {
        let mut merged = Watermark {
            origin,
            low: self.low(watermarks)?,
            active: None,
            high: UNKNOWN,
            lateness: 0,
        };
        let Some(leader) = LeadingInput::of(self, watermarks, |_| true)? else { return Ok(merged) };
        merged.high = leader.reached;
        for (term, input) in
            self.terms.iter().filter_map(|term| Some((term, term.input(watermarks)?)))
        {
            merged.lateness = merged.lateness.max(term.lateness(input)?);
            if self.terms.len() > 1 && input.active.is_none() && input.low != ENDED {
                merged.high = merged
                    .high
                    .min(apply(&term.steps, input.high.max(leader.limit_for(term, input)?))?);
            }
        }
        merged.active =
            leader.watermark.active.as_ref().map(|(_, holder)| (merged.high, holder.clone()));
        Ok(merged)
    }
}

/// Replaces the watermarks of its input, where a job reads another one or ends.
pub struct DeriveWatermarks {
    derived: Vec<(DerivedWatermark, CompiledBound)>,
    latest: Vec<Watermark>,
    pending: Option<Chunk>,
}

impl DeriveWatermarks {
    /// An operator that gives these watermarks and no others.
    pub fn new(all: &[DerivedWatermark]) -> Result<Self> {
        let derived = all
            .iter()
            .map(|one| Ok((one.clone(), CompiledBound::new(&one.bound)?)))
            .collect::<Result<_>>()?;
        Ok(DeriveWatermarks { derived, latest: Vec::new(), pending: None })
    }
}

impl Operator for DeriveWatermarks {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.pending = Some(chunk);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        Ok(emit_pending(&mut self.pending))
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        self.latest = self
            .derived
            .iter()
            .map(|(one, bound)| bound.watermark(one.origin, &cx.watermarks))
            .collect::<Result<_>>()?;
        cx.watermarks.clone_from(&self.latest);
        Ok(())
    }

    fn watermarks(&self) -> Vec<WatermarkStatus> {
        let status = |((derived, _), latest): (&(DerivedWatermark, _), &Watermark)| {
            let holder = latest.active.as_ref().map(|(_, holder)| holder.clone());
            Some(WatermarkStatus {
                label: derived.label.clone()?,
                time: latest.low,
                holder,
                late_rows: 0,
            })
        };
        self.derived.iter().zip(&self.latest).filter_map(status).collect()
    }
}
