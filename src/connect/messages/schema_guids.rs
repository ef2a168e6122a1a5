//! Schemas that a message names by GUID, as Confluent's clients do from version 8 on: the byte 1
//! and 16 bytes, in a header or before the data.

use eddyline_formats::message::schema_prefix;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The headers of a key's and a value's schema.
pub(crate) const SCHEMA_HEADERS: [&str; 2] = ["__key_schema_id", "__value_schema_id"];
/// A registry's own IDs are positive 32-bit integers.
const FIRST_NUMBER: u32 = 1 << 31;

/// Goes before a GUID that came in a header, to tell it from the bytes of a raw key.
const FROM_HEADER: &[u8] = b"\x01schema header";

/// A key or value with the content of its schema header before it.
pub(crate) fn with_header<'a>(
    header: Option<&[u8]>,
    data: Option<&'a [u8]>,
) -> Option<Cow<'a, [u8]>> {
    let mark =
        if header.is_some_and(|header| header.starts_with(&[1])) { FROM_HEADER } else { &[] };
    data.map(|data| header.map_or(data.into(), |header| [mark, header, data].concat().into()))
}

/// Numbers GUIDs, so that the decoder sees the wire format with IDs.
#[derive(Default)]
pub(crate) struct SchemaGuids {
    numbers: BTreeMap<[u8; 16], u32>,
    last: u32,
}

impl SchemaGuids {
    /// `None` unless the bytes start with a GUID. If they `may_be_raw`, only a header's counts.
    pub fn reframe(&mut self, message: &[u8], may_be_raw: bool) -> Option<Vec<u8>> {
        let message = message.strip_prefix(FROM_HEADER).or((!may_be_raw).then_some(message))?;
        let ([1, guid @ ..], body) = message.split_first_chunk::<17>()? else { return None };
        let number = self.numbers.entry(*guid).or_insert_with(|| {
            self.last = self.last.wrapping_add(1);
            self.last | FIRST_NUMBER
        });
        Some([&schema_prefix(*number), body].concat())
    }

    pub fn guid(&self, number: u32) -> Option<String> {
        let (guid, _) = self.numbers.iter().find(|(_, own)| **own == number)?;
        Some(
            [0..4, 4..6, 6..8, 8..10, 10..16]
                .map(|at| eddyline_formats::to_hex(&guid[at]))
                .join("-"),
        )
    }

    pub fn forget(&mut self, number: u32) {
        self.numbers.retain(|_, own| *own != number);
    }
}
