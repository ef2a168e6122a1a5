//! `inet` and `cidr`: an IPv4 or IPv6 address with a prefix length.
//!
//! A `cidr` is stored as the family (4 or 6), the network in 16 bytes, and the prefix length. An
//! `inet` appends the address in 16 bytes. These bytes sort in PostgreSQL's order.

use crate::value_parse::invalid;
use crate::{Error, Result, SqlState};
use arrow::array::{ArrayRef, FixedSizeBinaryArray};
use arrow::datatypes::DataType;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// Bytes of an `inet`.
pub const INET_BYTES: i32 = 34;
/// Bytes of a `cidr`.
pub const CIDR_BYTES: i32 = 18;
/// The Arrow type of `inet`.
pub const INET: DataType = DataType::FixedSizeBinary(INET_BYTES);
/// The Arrow type of `cidr`.
pub const CIDR: DataType = DataType::FixedSizeBinary(CIDR_BYTES);

/// Whether a type is `inet` or `cidr`.
pub fn is_network(data_type: &DataType) -> bool {
    *data_type == INET || *data_type == CIDR
}

/// A value of either type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InetValue {
    /// Bits of an address of its family: 32 or 128.
    pub width: u8,
    /// The address as a number.
    pub address: u128,
    /// Bits of the network part.
    pub prefix: u8,
}

impl InetValue {
    /// Reads stored bytes.
    pub fn decode(bytes: &[u8]) -> InetValue {
        let address = if bytes.len() == INET_BYTES as usize { &bytes[18..] } else { &bytes[1..17] };
        InetValue {
            width: if bytes[0] == 4 { 32 } else { 128 },
            address: number(address),
            prefix: bytes[17],
        }
    }

    /// The stored bytes of an `inet`, which start with those of its `cidr`.
    pub fn encode(self) -> [u8; INET_BYTES as usize] {
        let mut bytes = [self.family(); INET_BYTES as usize];
        bytes[1..17].copy_from_slice(&self.network().address.to_be_bytes());
        bytes[17] = self.prefix;
        bytes[18..].copy_from_slice(&self.address.to_be_bytes());
        bytes
    }

    /// Reads PostgreSQL's binary format.
    pub fn from_wire(bytes: &[u8]) -> Option<InetValue> {
        let ([2, prefix, _, length @ 4, address @ ..] | [3, prefix, _, length @ 16, address @ ..]) =
            bytes
        else {
            return None;
        };
        let is_valid = address.len() == usize::from(*length) && *prefix <= length * 8;
        is_valid.then(|| InetValue { width: length * 8, address: number(address), prefix: *prefix })
    }

    /// Appends PostgreSQL's binary format.
    pub fn write_wire(self, is_cidr: bool, out: &mut Vec<u8>) {
        out.extend([self.family() / 2, self.prefix, u8::from(is_cidr), self.width / 8]);
        out.extend(&self.address.to_be_bytes()[usize::from(16 - self.width / 8)..]);
    }

    /// 4 or 6.
    pub fn family(self) -> u8 {
        if self.width == 32 { 4 } else { 6 }
    }

    /// The bits behind the prefix.
    pub fn host_mask(self) -> u128 {
        u128::MAX.checked_shr(128 - u32::from(self.width) + u32::from(self.prefix)).unwrap_or(0)
    }

    /// With the bits behind the prefix cleared.
    pub fn network(self) -> InetValue {
        InetValue { address: self.address & !self.host_mask(), ..self }
    }

    /// The address alone.
    pub fn host(self) -> String {
        match (self.width, self.address) {
            (32, address) => Ipv4Addr::from(address as u32).to_string(),
            // An IPv4-compatible address.
            (_, address @ 0x1_0000..=0xffff_ffff) => {
                format!("::{}", Ipv4Addr::from(address as u32))
            }
            (_, address) => Ipv6Addr::from(address).to_string(),
        }
    }

    /// The prefix of a single address is left out unless `always_prefix`.
    pub fn text(self, always_prefix: bool) -> String {
        if always_prefix || self.prefix < self.width {
            format!("{}/{}", self.host(), self.prefix)
        } else {
            self.host()
        }
    }

    /// Parses a value of one of the two types.
    pub fn parse(text: &str, data_type: &DataType) -> Result<InetValue> {
        let value = parse(text, *data_type == CIDR).ok_or_else(|| invalid(data_type, text))?;
        if *data_type == CIDR && value != value.network() {
            let error =
                Error::user(SqlState::INVALID_TEXT, format!("invalid cidr value: \"{text}\""));
            return Err(error.with_detail("Value has bits set to right of mask."));
        }
        Ok(value)
    }
}

fn number(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0, |number, byte| number << 8 | u128::from(*byte))
}

fn parse(text: &str, is_cidr: bool) -> Option<InetValue> {
    let byte = |digits: &str| digits.parse::<u8>().ok().filter(|_| !digits.starts_with('+'));
    let (address, prefix) = text
        .split_once('/')
        .map_or(Some((text, None)), |(address, prefix)| Some((address, Some(byte(prefix)?))))?;
    if let Ok(address) = address.parse::<Ipv6Addr>() {
        return (prefix <= Some(128)).then(|| InetValue {
            width: 128,
            address: address.into(),
            prefix: prefix.unwrap_or(128),
        });
    }
    let octets = address.splitn(4, '.').map(byte).collect::<Option<Vec<u8>>>()?;
    let given = 8 * octets.len() as u8;
    // A short network has at least the prefix of its address class.
    let prefix = prefix.unwrap_or(match octets[0] {
        _ if !is_cidr => 32,
        224 if given == 8 => 4,
        128..192 => given.max(16),
        192..224 => given.max(24),
        240.. => 32,
        _ => given,
    });
    (prefix <= 32 && (is_cidr || prefix < given + 8)).then(|| InetValue {
        width: 32,
        address: number(&octets) << (32 - given),
        prefix,
    })
}

/// A column of one of the two types.
pub fn column(values: Vec<Option<InetValue>>, data_type: &DataType) -> ArrayRef {
    let width = if *data_type == CIDR { CIDR_BYTES } else { INET_BYTES };
    let stored = |value: &Option<InetValue>| {
        value.map_or([0; INET_BYTES as usize], InetValue::encode).into_iter().take(width as usize)
    };
    let bytes: Vec<u8> = values.iter().flat_map(stored).collect();
    Arc::new(FixedSizeBinaryArray::new(
        width,
        bytes.into(),
        Some(values.iter().map(Option::is_some).collect()),
    ))
}
