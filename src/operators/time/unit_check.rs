//! Recognizes a stored watermark in the wrong unit.
//!
//! Releases up to cabf067 let an idle input follow another one without converting units, so a date
//! could get a timestamp's microseconds.

use super::derive::{CompiledBound, apply};
use arrow::datatypes::DataType;
use eddyline_protocol::FragmentGraph;
use eddyline_protocol::plan::{ExpiryBound, LateColumn, TimeBound, TimeStep};
use eddyline_protocol::watermark::{ENDED, UNKNOWN};
use eddyline_types::Result;

/// The year 10000 in days since 1970.
const MAX_DAYS: i64 = 2_932_897;
const MAX_MICROS: i64 = MAX_DAYS * 86_400_000_000;
/// No time in seconds or milliseconds is as large, and every time in microseconds since 1974 is
/// larger.
const LEAST_MICROS: i64 = 100_000_000_000_000;

/// Tests the stored watermark of one column.
pub(super) struct UnitCheck {
    data_type: DataType,
    origin: u32,
    /// The terms that convert between integers and timestamps: the column's own, and those of the
    /// inputs that it follows.
    conversions: CompiledBound,
}

/// Whether the first conversion among some steps is between the two kinds of types.
fn converts(steps: &[TimeStep], from: fn(&DataType) -> bool, to: fn(&DataType) -> bool) -> bool {
    let maps = steps.iter().filter_map(|step| {
        if let TimeStep::Map(input, expr) = step { Some((input, &expr.data_type)) } else { None }
    });
    maps.clone().next().is_some_and(|(input, _)| from(input))
        && maps.clone().next_back().is_some_and(|(_, output)| to(output))
}

impl UnitCheck {
    /// `None`: the column follows no other.
    pub fn new(
        graph: &FragmentGraph,
        column: &LateColumn,
        data_type: &DataType,
    ) -> Result<Option<Self>> {
        if column.follows.is_empty() {
            return Ok(None);
        }
        let expiring = graph.expiries.iter().filter_map(|expiry| match &expiry.bound {
            ExpiryBound::Watermark(bound) => Some(bound),
            ExpiryBound::Age(_) => None,
        });
        let terms =
            expiring.chain(graph.closing_bounds()).flat_map(|bound| &bound.0).filter(|term| {
                match term.origin == column.origin {
                    true => converts(&term.steps, DataType::is_integer, DataType::is_temporal),
                    false => {
                        column.follows.contains(&term.origin)
                            && converts(&term.steps, DataType::is_temporal, DataType::is_integer)
                    }
                }
            });
        let conversions = CompiledBound::new(&TimeBound(terms.cloned().collect()))?;
        Ok(Some(UnitCheck { data_type: data_type.clone(), origin: column.origin, conversions }))
    }

    /// Whether the column cannot have reached this time.
    pub fn has_wrong_unit(&self, time: i64) -> Result<bool> {
        match self.data_type {
            _ if time == ENDED => Ok(false),
            DataType::Date32 => Ok(time > MAX_DAYS),
            DataType::Int16 => Ok(time > i16::MAX.into()),
            DataType::Int32 => Ok(time > i32::MAX.into()),
            DataType::Int64 if time > 0 => {
                self.conversions.terms.iter().try_fold(false, |has_wrong_unit, term| {
                    let converted = apply(&term.steps, time)?;
                    Ok(has_wrong_unit
                        || match term.plan.origin == self.origin {
                            true => converted == UNKNOWN || converted > MAX_MICROS,
                            false => time > LEAST_MICROS && (0..LEAST_MICROS).contains(&converted),
                        })
                })
            }
            _ => Ok(false),
        }
    }
}
