//! The digests and random bytes of `pgcrypto`, and `uuid-ossp`.

use super::Overload;
use super::kernel::{Bytea, Int4, Text, Uuid, functions};
use eddyline_env::{clock, random};
use eddyline_types::{Error, Result, SqlState};
use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use std::sync::LazyLock;

/// From 1582-10-15 to the Unix epoch, in units of 100 ns.
const GREGORIAN_TICKS: u64 = 122_192_928_000_000_000;

/// Whether a function belongs to one of them. It then counts as part of the schema `public`, and a
/// user's function of its name comes first.
pub fn has_function(name: &str) -> bool {
    static NAMES: LazyLock<Vec<&str>> =
        LazyLock::new(|| all().iter().map(|overload| overload.name).chain(["l2_norm"]).collect());
    NAMES.contains(&name)
}

/// An HMAC if there is a key.
fn digest(data: &[u8], key: Option<&[u8]>, algorithm: &str) -> Result<Vec<u8>> {
    macro_rules! with {
        ($hash:ty) => {
            match key {
                Some(key) => Hmac::<$hash>::new_from_slice(key)
                    .expect("a key has any length")
                    .chain_update(data)
                    .finalize()
                    .into_bytes()
                    .to_vec(),
                None => <$hash>::digest(data).to_vec(),
            }
        };
    }
    Ok(match algorithm.to_ascii_lowercase().replace('-', "").as_str() {
        "md5" => with!(Md5),
        "sha1" => with!(Sha1),
        "sha224" => with!(Sha224),
        "sha256" => with!(Sha256),
        "sha384" => with!(Sha384),
        "sha512" => with!(Sha512),
        // Not in pgcrypto, but release 7d7718c has them.
        "blake2b" if key.is_none() => blake2::Blake2b512::digest(data).to_vec(),
        "blake2s" if key.is_none() => blake2::Blake2s256::digest(data).to_vec(),
        "blake3" if key.is_none() => blake3::hash(data).as_bytes().to_vec(),
        _ => {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("unknown hash algorithm \"{algorithm}\""),
            )
            .with_hint("Use md5, sha1, sha224, sha256, sha384 or sha512."));
        }
    })
}

fn random_bytes() -> impl Iterator<Item = u8> {
    std::iter::repeat_with(random::next_u64).flat_map(u64::to_be_bytes)
}

/// The first 16 bytes, with the version and the variant of RFC 9562.
fn uuid(version: u8, source: impl IntoIterator<Item = u8>) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(source).for_each(|(byte, value)| *byte = value);
    bytes[6] = bytes[6] & 0x0f | version << 4;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    bytes
}

pub(super) fn random_uuid() -> [u8; 16] {
    uuid(4, random_bytes())
}

/// The multicast bit says that the node is random, and no hardware address.
fn time_uuid() -> [u8; 16] {
    let time = (clock::unix_millis() * 10_000 + GREGORIAN_TICKS).to_be_bytes();
    let mut bytes =
        uuid(1, [4, 5, 6, 7, 2, 3, 0, 1].map(|at| time[at]).into_iter().chain(random_bytes()));
    bytes[10] |= 1;
    bytes
}

fn namespace(number: u128) -> [u8; 16] {
    (0x6ba7b810_9dad11d1_80b400c0_4fd430c8 | number << 96).to_be_bytes()
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "digest"(data: Text, algorithm: Text) -> Bytea { digest(data.as_bytes(), None, algorithm) }
        "digest"(data: Bytea, algorithm: Text) -> Bytea { digest(data, None, algorithm) }
        "hmac"(data: Text, key: Text, algorithm: Text) -> Bytea { digest(data.as_bytes(), Some(key.as_bytes()), algorithm) }
        "hmac"(data: Bytea, key: Bytea, algorithm: Text) -> Bytea { digest(data, Some(key), algorithm) }
        "gen_random_bytes"(count: Int4) -> Bytea {
            let bytes = (1..=1024).contains(&count).then(|| Vec::from_iter(random_bytes().take(count as usize)));
            bytes.ok_or_else(|| Error::user(SqlState("39000"), "the length must be between 1 and 1024"))
        }
        "uuid_generate_v1"() -> Uuid { time_uuid() }
        "uuid_generate_v1mc"() -> Uuid { time_uuid() }
        "uuid_generate_v3"(space: Uuid, name: Text) -> Uuid { uuid(3, Md5::digest([space, name.as_bytes()].concat())) }
        "uuid_generate_v4"() -> Uuid { random_uuid() }
        "uuid_generate_v5"(space: Uuid, name: Text) -> Uuid { uuid(5, Sha1::digest([space, name.as_bytes()].concat())) }
        "uuid_nil"() -> Uuid { [0u8; 16] }
        "uuid_ns_dns"() -> Uuid { namespace(0) }
        "uuid_ns_url"() -> Uuid { namespace(1) }
        "uuid_ns_oid"() -> Uuid { namespace(2) }
        "uuid_ns_x500"() -> Uuid { namespace(4) }
    }
}
