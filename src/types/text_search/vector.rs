//! `tsvector`: sorted, distinct lexemes with their positions.
//!
//! The bytes sort as PostgreSQL sorts the values, and allow a binary search. `docs/FORMAT.md` has
//! the layout.

use super::{take_number, take_terminated, write_quoted};
use crate::{Error, Result, SqlState};
use std::collections::BTreeMap;

pub const MAX_LEXEME_BYTES: usize = 2046;
/// Later words of a document all have this position.
pub const MAX_POSITION: u16 = 16_383;
/// Of one lexeme.
pub const MAX_POSITIONS: usize = 256;
const MAX_VECTOR_BYTES: usize = (1 << 20) - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LexemePosition {
    /// From 1.
    pub position: u16,
    /// From 0 for D, the default, to 3 for A.
    pub weight: u8,
}

impl LexemePosition {
    pub fn new(position: usize, weight: u8) -> Self {
        LexemePosition { position: position.min(MAX_POSITION.into()) as u16, weight }
    }

    /// The weight that a letter names.
    pub fn weight_of(letter: char) -> Option<u8> {
        "DCBA".find(letter.to_ascii_uppercase()).map(|weight| weight as u8)
    }
}

/// A `tsvector` that is being built. Positions may be added in any order.
#[derive(Clone, Debug, Default)]
pub struct LexemeMap(pub BTreeMap<Vec<u8>, Vec<LexemePosition>>);

impl LexemeMap {
    pub fn add(&mut self, lexeme: &[u8], positions: impl IntoIterator<Item = LexemePosition>) {
        match self.0.get_mut(lexeme) {
            Some(known) => known.extend(positions),
            None => drop(self.0.insert(lexeme.to_vec(), positions.into_iter().collect())),
        }
    }

    pub fn encode(self) -> Result<Vec<u8>> {
        let mut bytes = vec![0; 8];
        let mut offsets = Vec::with_capacity(4 * self.0.len());
        // What PostgreSQL would need for the entries, by which it sorts and limits values.
        let mut size = 0;
        for (lexeme, mut positions) in self.0 {
            positions.sort_unstable_by_key(|at| (at.position, !at.weight));
            positions.dedup_by_key(|at| at.position);
            positions.truncate(MAX_POSITIONS);
            offsets.extend((bytes.len() as u32).to_be_bytes());
            bytes.push(positions.is_empty().into());
            bytes.extend(&lexeme);
            bytes.push(0);
            bytes.extend((!(positions.len() as u16)).to_be_bytes());
            bytes.extend(
                positions
                    .iter()
                    .flat_map(|at| (!(at.position << 2 | u16::from(at.weight))).to_be_bytes()),
            );
            size += lexeme.len();
            if !positions.is_empty() {
                size = size.next_multiple_of(2) + 2 + 2 * positions.len();
            }
        }
        if size > MAX_VECTOR_BYTES {
            let message = format!(
                "string is too long for tsvector ({size} bytes, max {MAX_VECTOR_BYTES} bytes)"
            );
            return Err(Error::user(SqlState::LIMIT_EXCEEDED, message));
        }
        bytes[..4].copy_from_slice(&((size + offsets.len()) as u32).to_be_bytes());
        bytes[4..8].copy_from_slice(&(offsets.len() as u32 / 4).to_be_bytes());
        bytes.append(&mut offsets);
        Ok(bytes)
    }

    pub(super) fn from_wire(mut bytes: &[u8]) -> Option<Self> {
        let mut map = LexemeMap::default();
        for _ in 0..take_number::<4>(&mut bytes)? {
            let lexeme = take_terminated(&mut bytes)
                .filter(|text| (1..=MAX_LEXEME_BYTES).contains(&text.len()))?;
            std::str::from_utf8(lexeme).ok()?;
            let positions = (0..take_number::<2>(&mut bytes)?).map(|_| {
                let bits = take_number::<2>(&mut bytes)?;
                Some(LexemePosition::new(bits & usize::from(MAX_POSITION), (bits >> 14) as u8))
                    .filter(|at| at.position > 0)
            });
            map.add(lexeme, positions.collect::<Option<Vec<_>>>()?);
        }
        bytes.is_empty().then_some(map)
    }
}

/// One entry of a [`TsVector`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Lexeme<'a> {
    /// In UTF-8.
    pub text: &'a [u8],
    positions: &'a [[u8; 2]],
}

impl<'a> Lexeme<'a> {
    /// In ascending order. A stripped lexeme has none.
    pub fn positions(
        &self,
    ) -> impl ExactSizeIterator<Item = LexemePosition> + DoubleEndedIterator + Clone + use<'a> {
        self.positions
            .iter()
            .map(|bytes| !u16::from_be_bytes(*bytes))
            .map(|bits| LexemePosition { position: bits >> 2, weight: bits as u8 & 3 })
    }
}

/// An encoded `tsvector`.
#[derive(Clone, Copy, Debug)]
pub struct TsVector<'a>(pub &'a [u8]);

impl<'a> TsVector<'a> {
    fn offsets(self) -> &'a [[u8; 4]] {
        let count = self.0.get(4..).and_then(|mut bytes| take_number::<4>(&mut bytes)).unwrap_or(0);
        self.0[self.0.len().saturating_sub(4 * count)..].as_chunks().0
    }

    fn entry(self, offset: &[u8; 4]) -> Lexeme<'a> {
        let read = |mut bytes: &'a [u8]| {
            let text = take_terminated(&mut bytes)?;
            let count = !(take_number::<2>(&mut bytes)? as u16);
            Some(Lexeme { text, positions: bytes.as_chunks().0.get(..count.into())? })
        };
        self.0.get(u32::from_be_bytes(*offset) as usize + 1..).and_then(read).unwrap_or_default()
    }

    /// In the order of their bytes.
    pub fn lexemes(self) -> impl ExactSizeIterator<Item = Lexeme<'a>> {
        self.offsets().iter().map(move |offset| self.entry(offset))
    }

    /// The lexemes that equal a text, or begin with it.
    pub fn find(self, text: &[u8], is_prefix: bool) -> impl Iterator<Item = Lexeme<'a>> {
        let offsets = self.offsets();
        // Reads a lexeme only as far as it equals the text.
        let is_less = |offset: &[u8; 4]| {
            let terminated =
                self.0.get(u32::from_be_bytes(*offset) as usize + 1..).unwrap_or_default();
            terminated.iter().take_while(|byte| **byte != 0).lt(text)
        };
        let later = offsets[offsets.partition_point(is_less)..].iter();
        later.map(move |offset| self.entry(offset)).take_while(move |own| {
            if is_prefix { own.text.starts_with(text) } else { own.text == text }
        })
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        for (index, lexeme) in self.lexemes().enumerate() {
            out.extend((index > 0).then_some(b' '));
            write_quoted(lexeme.text, out);
            for (index, at) in lexeme.positions().enumerate() {
                out.push(if index == 0 { b':' } else { b',' });
                out.extend(at.position.to_string().bytes());
                out.extend((at.weight > 0).then_some(b'D' - at.weight));
            }
        }
    }

    pub(super) fn write_wire(self, out: &mut Vec<u8>) {
        out.extend((self.lexemes().len() as u32).to_be_bytes());
        for lexeme in self.lexemes() {
            out.extend(lexeme.text);
            out.push(0);
            out.extend((lexeme.positions().len() as u16).to_be_bytes());
            out.extend(
                lexeme
                    .positions()
                    .flat_map(|at| (u16::from(at.weight) << 14 | at.position).to_be_bytes()),
            );
        }
    }
}
