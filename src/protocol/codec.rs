//! Serialization for the Raft log and snapshots: one version byte, then bincode.
//!
//! A field declares its first version with [`since`]; older records are read with the field's
//! default. A record is written in [`LAST_RELEASE`] unless it holds something newer (see
//! [`added_in`]), so nodes of the last release read everything during a rolling upgrade.
//!
//! bincode 2 is no longer maintained: it is used in this one module only, so that it can be
//! replaced by a version bump.

use eddyline_types::ErrorCause;
use eddyline_types::{Error, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;
use std::fmt::Display;

/// The version of this release. All from 1 on are read.
pub const VERSION: u8 = 27;
/// The version of release 027af10: the oldest that is written, and that a node of the same cluster
/// may have.
pub const LAST_RELEASE: u8 = 26;

thread_local! {
    /// The version of what is being decoded: bincode does not tell a field whether it is there.
    static READING: Cell<u8> = const { Cell::new(VERSION) };
    /// The version that is being written. A field that it cannot hold raises it.
    static WRITING: Cell<u8> = const { Cell::new(VERSION) };
}

/// The version of what is being decoded.
pub(crate) fn reading() -> u8 {
    READING.get()
}

/// For `#[serde(serialize_with = "...")]`, beside [`since`]: the field needs version `FIRST` unless
/// it has its default value.
pub fn added_in<const FIRST: u8, T, S>(
    value: &T,
    serializer: S,
) -> std::result::Result<S::Ok, S::Error>
where
    T: Serialize + Default + PartialEq,
    S: Serializer,
{
    if WRITING.get() < FIRST && *value == T::default() {
        return serializer.serialize_unit();
    }
    WRITING.set(WRITING.get().max(FIRST));
    value.serialize(serializer)
}

/// For `#[serde(serialize_with = "...")]` in a variant that was not there before version `FIRST`.
pub fn needs<const FIRST: u8, T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    WRITING.set(WRITING.get().max(FIRST));
    value.serialize(serializer)
}

/// The same on a variant without fields.
pub fn variant<const FIRST: u8, S: Serializer>(
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    needs::<FIRST, _, _>(&(), serializer)
}

/// The error for an unknown, higher format version.
pub fn newer(what: &str, version: impl Display) -> Error {
    Error::corruption(format!("{what} was written by a newer release of Eddyline ({version})"))
        .with_cause(ErrorCause::NewerFormat)
}

/// The error for a file that cannot be decoded: it is damaged, unless the reason is [`newer`].
pub fn unreadable(what: impl Display, reason: Error) -> Error {
    if reason.is_caused_by(ErrorCause::NewerFormat) {
        return reason
            .context(format_args!("{what} cannot be read"))
            .with_hint("Run that release or a later one.");
    }
    Error::corruption(format!("{what} is damaged: {reason}"))
}

/// For `#[serde(deserialize_with = "...")]`: a field that was not there before version `FIRST`.
pub fn since<'de, const FIRST: u8, T, D>(deserializer: D) -> std::result::Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    if READING.get() < FIRST { Ok(T::default()) } else { T::deserialize(deserializer) }
}

/// For `#[serde(with = "...")]`: copies a `Vec<u8>` at once instead of byte by byte. The encoding
/// is the same.
pub mod byte_string {
    use serde::{Deserializer, Serializer};

    /// Writes the length and the bytes.
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    /// Borrows before it copies, so that a damaged length allocates nothing.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        <&[u8] as serde::Deserialize>::deserialize(deserializer).map(<[u8]>::to_vec)
    }
}

/// Encodes a value.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    WRITING.set(LAST_RELEASE);
    loop {
        let mut bytes = vec![WRITING.get()];
        bincode::serde::encode_into_std_write(value, &mut bytes, bincode::config::standard())
            .map_err(|e| Error::internal(format!("cannot encode: {e}")))?;
        if bytes[0] == WRITING.get() {
            return Ok(bytes);
        }
    }
}

/// Decodes a value; trailing bytes, an unknown version or malformed bytes are an error of kind
/// `Corruption`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let (version, rest) = bytes.split_first().ok_or_else(|| Error::corruption("empty record"))?;
    match *version {
        0 => return Err(Error::corruption("record has version 0")),
        1..=VERSION => {}
        _ => {
            let versions = format!("codec version {version}; this release reads up to {VERSION}");
            return Err(newer("a record", versions));
        }
    }
    READING.set(*version);
    let decoded = bincode::serde::borrow_decode_from_slice(rest, bincode::config::standard());
    READING.set(VERSION);
    let (value, read) = decoded.map_err(|e| Error::corruption(format!("cannot decode: {e}")))?;
    if read != rest.len() {
        return Err(Error::corruption("record has trailing bytes"));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Before {
        name: String,
        next: u32,
    }

    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Now {
        name: String,
        next: u32,
        #[serde(deserialize_with = "since::<3, _, _>")]
        length: Option<u32>,
    }

    #[test]
    fn what_an_older_version_wrote_has_defaults_for_new_fields() {
        let before =
            vec![Before { name: "a".into(), next: 7 }, Before { name: "b".into(), next: 8 }];
        let mut bytes = encode(&before).expect("encodes");
        bytes[0] = 2;
        let now: Vec<Now> = decode(&bytes).expect("the older version is read");
        assert_eq!(now[1], Now { name: "b".into(), next: 8, length: None });
        let new = vec![Now { name: "c".into(), next: 9, length: Some(3) }];
        assert_eq!(
            decode::<Vec<Now>>(&encode(&new).expect("encodes")).expect("this version is read"),
            new
        );
    }

    #[test]
    fn a_value_is_written_in_the_oldest_version_that_holds_it() {
        #[derive(Serialize)]
        struct Next(u8, #[serde(serialize_with = "added_in::<{ LAST_RELEASE + 1 }, _, _>")] u8);
        assert_eq!(encode(&[Next(7, 0), Next(8, 0)]).unwrap(), [LAST_RELEASE, 7, 8]);
        assert_eq!(encode(&[Next(7, 0), Next(8, 1)]).unwrap(), [LAST_RELEASE + 1, 7, 0, 8, 1]);
    }

    #[test]
    fn a_higher_version_is_newer_and_not_damaged() {
        let message = |bytes: &[u8]| unreadable("it", decode::<u8>(bytes).unwrap_err()).to_string();
        assert!(
            message(&[VERSION + 1, 0]).contains("newer release")
                && !message(&[VERSION + 1, 0]).contains("damaged")
        );
        assert!(message(&[0, 0]).contains("damaged"));
    }
}
