//! Functions and operators of `inet` and `cidr` (section 9.12 of PostgreSQL's manual).

use super::Overload;
use super::kernel::{Bool, Emit, Int4, Int8, KernelType, Text, functions};
use super::types::ArgType;
use arrow::array::{ArrayRef, AsArray, FixedSizeBinaryArray};
use eddyline_types::network::{self, InetValue};
use eddyline_types::{Error, Result, SqlState};

struct NetworkType<const IS_CIDR: bool>;
type Inet = NetworkType<false>;
type Cidr = NetworkType<true>;

impl<const IS_CIDR: bool> KernelType for NetworkType<IS_CIDR> {
    const TYPE: ArgType = if IS_CIDR { ArgType::Cidr } else { ArgType::Inet };
    type Item<'a> = InetValue;
    type Column<'a> = &'a FixedSizeBinaryArray;
    type Builder = Vec<Option<InetValue>>;

    fn column(array: &ArrayRef) -> &FixedSizeBinaryArray {
        array.as_fixed_size_binary()
    }

    fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
        InetValue::decode(column.value(row))
    }

    fn builder(rows: usize) -> Self::Builder {
        Vec::with_capacity(rows)
    }

    fn null(builder: &mut Self::Builder) {
        builder.push(None);
    }

    fn finish(builder: Self::Builder) -> ArrayRef {
        network::column(builder, &Self::TYPE.arrow())
    }
}

impl<const IS_CIDR: bool> Emit<NetworkType<IS_CIDR>> for InetValue {
    fn emit(self, out: &mut Vec<Option<InetValue>>) -> Result<()> {
        out.push(Some(self));
        Ok(())
    }
}

fn all_bits(value: InetValue) -> u128 {
    InetValue { prefix: 0, ..value }.host_mask()
}

fn covers(outer: InetValue, inner: InetValue) -> bool {
    outer.prefix <= inner.prefix
        && InetValue { prefix: outer.prefix, ..inner }.network() == outer.network()
}

fn same_family(a: InetValue, b: InetValue) -> Result<()> {
    if a.width == b.width {
        Ok(())
    } else {
        Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "cannot combine addresses from different families",
        ))
    }
}

fn combined(a: InetValue, b: InetValue, address: u128) -> Result<InetValue> {
    same_family(a, b).map(|()| InetValue { address, prefix: a.prefix.max(b.prefix), ..a })
}

fn out_of_range() -> Error {
    Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "result is out of range")
}

fn moved(value: InetValue, by: i128) -> Result<InetValue> {
    let address =
        value.address.checked_add_signed(by).filter(|address| *address <= all_bits(value));
    Ok(InetValue { address: address.ok_or_else(out_of_range)?, ..value })
}

fn with_prefix(value: InetValue, bits: i32) -> Result<InetValue> {
    let prefix = if bits == -1 {
        Some(value.width)
    } else {
        u8::try_from(bits).ok().filter(|bits| *bits <= value.width)
    };
    Ok(InetValue {
        prefix: prefix.ok_or_else(|| {
            Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("invalid mask length: {bits}"))
        })?,
        ..value
    })
}

/// Without the octets behind the prefix.
fn abbreviated(value: InetValue) -> String {
    let octets = usize::from(value.prefix.div_ceil(8).max(1));
    let host = value.host();
    let host = match host.strip_suffix("::") {
        _ if value.width == 32 => host.split('.').take(octets).collect::<Vec<_>>().join("."),
        Some(words) if words.split(':').count() == octets.div_ceil(2).max(2) => words.to_owned(),
        _ => host,
    };
    format!("{host}/{}", value.prefix)
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "<<"(a: Inet, b: Inet) -> Bool { covers(b, a) && a.prefix != b.prefix }
        "<<="(a: Inet, b: Inet) -> Bool { covers(b, a) }
        ">>"(a: Inet, b: Inet) -> Bool { covers(a, b) && a.prefix != b.prefix }
        ">>="(a: Inet, b: Inet) -> Bool { covers(a, b) }
        "&&"(a: Inet, b: Inet) -> Bool { covers(a, b) || covers(b, a) }
        "~"(a: Inet) -> Inet { InetValue { address: a.address ^ all_bits(a), ..a } }
        "&"(a: Inet, b: Inet) -> Inet { combined(a, b, a.address & b.address) }
        "|"(a: Inet, b: Inet) -> Inet { combined(a, b, a.address | b.address) }
        "+"(a: Inet, by: Int8) -> Inet { moved(a, by.into()) }
        "+"(by: Int8, a: Inet) -> Inet { moved(a, by.into()) }
        "-"(a: Inet, by: Int8) -> Inet { moved(a, -i128::from(by)) }
        "-"(a: Inet, b: Inet) -> Int8 { same_family(a, b)?; i64::try_from(a.address.wrapping_sub(b.address) as i128).map_err(|_| out_of_range()) }
        "abbrev"(a: Inet) -> Text { a.text(false) }
        "abbrev"(a: Cidr) -> Text { abbreviated(a) }
        "broadcast"(a: Inet) -> Inet { InetValue { address: a.address | a.host_mask(), ..a } }
        "family"(a: Inet) -> Int4 { i32::from(a.family()) }
        "host"(a: Inet) -> Text { a.host() }
        "hostmask"(a: Inet) -> Inet { InetValue { address: a.host_mask(), prefix: a.width, ..a } }
        "inet_merge"(a: Inet, b: Inet) -> Cidr {
            same_family(a, b)?;
            (0..=a.prefix).rev().map(|prefix| InetValue { prefix, ..a }).find(|merged| covers(*merged, b))
        }
        "inet_same_family"(a: Inet, b: Inet) -> Bool { a.width == b.width }
        "masklen"(a: Inet) -> Int4 { i32::from(a.prefix) }
        "netmask"(a: Inet) -> Inet { InetValue { address: a.host_mask() ^ all_bits(a), prefix: a.width, ..a } }
        "network"(a: Inet) -> Cidr { a }
        "set_masklen"(a: Inet, bits: Int4) -> Inet { with_prefix(a, bits) }
        "set_masklen"(a: Cidr, bits: Int4) -> Cidr { with_prefix(a, bits) }
    }
}
