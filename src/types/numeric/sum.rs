//! A sum from which values can be retracted.

use super::{Numeric, Rounding};
use crate::{Error, Result};

/// The classes of values that have no scale.
const NEGATIVE_INFINITY: u16 = u16::MAX - 2;
const INFINITY: u16 = u16::MAX - 1;
const NAN: u16 = u16::MAX;

/// A sum has the largest scale among its values, so it counts the values of each scale.
#[derive(Clone, Debug, Default)]
pub struct NumericSum {
    finite: Numeric,
    /// By scale or class, ascending. No count is zero.
    counts: Vec<(u16, i64)>,
}

impl NumericSum {
    /// Like [`NumericSum::add`], for a row of a column.
    #[inline(always)]
    pub fn add_row(&mut self, values: &super::NumericReader, row: usize, weight: i64) {
        if let ([(class, count @ 1..)], Numeric::Small(_, scale), 1) =
            (&mut self.counts[..], &self.finite, weight)
            && u32::from(*class) == *scale
            && values.add_narrow(row, &mut self.finite)
        {
            *count += 1;
        } else {
            self.add(&values.get(row), weight);
        }
    }

    /// A negative weight retracts.
    #[inline]
    pub fn add(&mut self, value: &Numeric, weight: i64) {
        let class = match value {
            Numeric::NegativeInfinity => NEGATIVE_INFINITY,
            Numeric::Infinity => INFINITY,
            Numeric::NaN => NAN,
            Numeric::Small(_, scale) | Numeric::Big(_, scale) => {
                self.finite = self.finite.plus(&value.times(&weight.into()));
                *scale as u16
            }
        };
        self.count(class, weight);
    }

    #[inline]
    fn count(&mut self, class: u16, weight: i64) {
        match self.counts.binary_search_by_key(&class, |(class, _)| *class) {
            Ok(at) if self.counts[at].1 == -weight => _ = self.counts.remove(at),
            Ok(at) => self.counts[at].1 += weight,
            Err(at) if weight != 0 => self.counts.insert(at, (class, weight)),
            Err(_) => {}
        }
    }

    pub fn clear(&mut self) {
        self.finite = Numeric::ZERO;
        self.counts.clear();
    }

    /// Whether adding it to another sum changes nothing.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty() && self.finite.is_zero()
    }

    /// `None` without values.
    pub fn total(&self) -> Result<Option<Numeric>> {
        Ok(Some(match self.counts[..] {
            [] => return Ok(None),
            [.., (NAN, _)] | [.., (NEGATIVE_INFINITY, _), (INFINITY, _)] => Numeric::NaN,
            [.., (INFINITY, _)] => Numeric::Infinity,
            [.., (NEGATIVE_INFINITY, _)] => Numeric::NegativeInfinity,
            [.., (scale, _)] => self.finite.round(scale.into(), Rounding::TowardZero)?,
        }))
    }

    /// Appends the stored form, which docs/FORMAT.md defines.
    pub fn write(&self, out: &mut Vec<u8>) {
        if self.is_empty() {
            return;
        }
        out.extend((self.counts.len() as u16).to_le_bytes());
        for (class, count) in &self.counts {
            out.extend(class.to_le_bytes());
            out.extend(count.to_le_bytes());
        }
        // A retracted value may have left a large scale behind.
        let is_padded =
            self.counts.last().is_none_or(|(scale, _)| i64::from(*scale) < self.finite.scale());
        if is_padded { self.finite.trimmed().encode(out) } else { self.finite.encode(out) }
    }

    /// Adds a sum in its stored form.
    pub fn add_stored(&mut self, bytes: &[u8]) -> Result<()> {
        const ENTRY_BYTES: usize = 10;
        let Some((entries, rest)) = bytes.split_first_chunk() else { return Ok(()) };
        let parts = rest.split_at_checked(usize::from(u16::from_le_bytes(*entries)) * ENTRY_BYTES);
        let (entries, finite) =
            parts.ok_or_else(|| Error::corruption("the state of a sum is truncated"))?;
        for [low, high, count @ ..] in entries.as_chunks::<ENTRY_BYTES>().0 {
            self.count(u16::from_le_bytes([*low, *high]), i64::from_le_bytes(*count));
        }
        self.finite = self.finite.plus(&Numeric::decode(finite));
        Ok(())
    }
}
