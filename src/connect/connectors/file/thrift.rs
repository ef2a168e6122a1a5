//! Repairs a Parquet footer in which a writer used nonstandard field numbers.
//!
//! Thrift skips a field whose type is not the expected one. The `parquet` crate does not look at
//! the type, so it misreads the rest of a footer in which Dremio has put a list where later
//! versions of the format have a number. Those fields only describe indexes, and are cut out.

use std::ops::Range;

/// Field numbers from the footer to a column's metadata: row groups, column chunks, metadata.
const COLUMN_METADATA: [u64; 3] = [4, 1, 3];
/// The first of its fields that reading does not need.
const FIRST_OPTIONAL: u64 = 14;
/// Far above the nesting of a footer.
const MAX_DEPTH: usize = 32;

/// The footer without those fields; `None` if it is not in Thrift's compact protocol.
pub(super) fn without_optional_fields(footer: &[u8]) -> Option<Vec<u8>> {
    let mut walk = ThriftWalker { bytes: footer, at: 0, path: Vec::new(), cuts: Vec::new() };
    walk.fields(0)?;
    let (mut kept, mut from) = (Vec::with_capacity(footer.len()), 0);
    for cut in walk.cuts {
        kept.extend_from_slice(footer.get(from..cut.start)?);
        from = cut.end;
    }
    kept.extend_from_slice(footer.get(from..)?);
    Some(kept)
}

struct ThriftWalker<'a> {
    bytes: &'a [u8],
    at: usize,
    path: Vec<u64>,
    cuts: Vec<Range<usize>>,
}

impl ThriftWalker<'_> {
    fn byte(&mut self) -> Option<u8> {
        self.at += 1;
        self.bytes.get(self.at - 1).copied()
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn skip(&mut self, bytes: u64) -> Option<()> {
        self.at = self
            .at
            .checked_add(usize::try_from(bytes).ok()?)
            .filter(|end| *end <= self.bytes.len())?;
        Some(())
    }

    fn fields(&mut self, depth: usize) -> Option<()> {
        let (mut number, mut cut_from) = (0u64, None);
        loop {
            let (start, header) = (self.at, self.byte()?);
            if header == 0 {
                self.cuts.extend(cut_from.map(|from| from..start));
                return Some(());
            }
            number = if header >> 4 == 0 {
                self.varint()? >> 1
            } else {
                number.checked_add(u64::from(header >> 4))?
            };
            if number >= FIRST_OPTIONAL && self.path == COLUMN_METADATA {
                cut_from.get_or_insert(start);
            }
            // A boolean field has its value in its type.
            if header & 0xf > 2 {
                self.path.push(number);
                self.value(header & 0xf, depth + 1)?;
                self.path.pop();
            }
        }
    }

    fn value(&mut self, kind: u8, depth: usize) -> Option<()> {
        match kind {
            _ if depth > MAX_DEPTH => None,
            1..=3 => self.skip(1),
            4..=6 => self.varint().map(drop),
            7 => self.skip(8),
            8 => self.varint().and_then(|length| self.skip(length)),
            9 | 10 => {
                let header = self.byte()?;
                let count = if header >> 4 == 15 { self.varint()? } else { u64::from(header >> 4) };
                (0..count).try_for_each(|_| self.value(header & 0xf, depth + 1))
            }
            12 => self.fields(depth),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_fields_of_a_columns_metadata_go() {
        let footer = |extra: &[u8]| {
            [&[0x49, 0x1c, 0x19, 0x1c, 0x3c, 0x15, 2][..], extra, &[0, 0, 0xf5, 6, 0, 0]].concat()
        };
        assert_eq!(without_optional_fields(&footer(&[0xe9, 0x1c, 0x15, 0, 0])), Some(footer(&[])));
        assert_eq!(without_optional_fields(&[0x19; 100]), None);
    }
}
