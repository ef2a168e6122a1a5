//! ClickHouse's data types, parsed from their names.

use eddyline_types::SqlType;
use eddyline_types::time_zone::Zone;
use std::ops::RangeInclusive;

const MAX_DEPTH: usize = 64;
const DAY_NANOS: i128 = 86_400_000_000_000;
/// From 1900 to the end of 2299.
const WIDE_DAYS: RangeInclusive<i128> = -25_567..=120_529;

#[derive(Debug)]
pub(super) enum ClickHouseType {
    Bool,
    /// An integer, or a decimal with its precision and scale.
    Number {
        bytes: usize,
        is_signed: bool,
        digits: Option<(usize, usize)>,
    },
    Float32,
    Float64,
    String,
    FixedString(usize),
    Json,
    Uuid,
    Ipv4,
    Ipv6,
    /// A date or time as a number of ticks since 1970.
    Time {
        bytes: usize,
        tick_nanos: i128,
        range: RangeInclusive<i128>,
        /// In which it shows an instant. A date has none.
        zone: Option<Zone>,
    },
    Enum {
        bytes: usize,
        labels: Vec<(String, i16)>,
    },
    Nullable(Box<ClickHouseType>),
    Array(Box<ClickHouseType>),
    Map(Box<[ClickHouseType; 2]>),
    Tuple(Vec<(Option<String>, ClickHouseType)>),
}

/// The characters outside quotes and inner parentheses.
pub(super) fn top_level(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut quote = None;
    let mut is_escaped = false;
    let mut depth = 0;
    text.char_indices().filter(move |(_, c)| {
        let is_outside = quote.is_none() && depth == 0;
        match (quote, *c) {
            _ if std::mem::take(&mut is_escaped) => {}
            (Some(_), '\\') => is_escaped = true,
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '`') => quote = Some(*c),
            (None, '(') => depth += 1,
            (None, ')') => depth -= 1,
            _ => {}
        }
        is_outside
    })
}

/// The items of a list, up to its closing parenthesis.
pub(super) fn arguments(list: &str) -> Vec<&str> {
    let list = &list[..top_level(list).find(|(_, c)| *c == ')').map_or(list.len(), |(at, _)| at)];
    let mut start = 0;
    let ends = top_level(list).filter(|(_, c)| *c == ',').map(|(at, _)| at).chain([list.len()]);
    ends.map(|end| list[std::mem::replace(&mut start, end + 1)..end].trim())
        .filter(|item| !item.is_empty())
        .collect()
}

/// A name and its arguments.
pub(super) fn call(text: &str) -> (&str, Vec<&str>) {
    text.split_once('(').map_or((text, Vec::new()), |(name, list)| (name, arguments(list)))
}

pub(super) fn unquoted(text: &str) -> String {
    let mut chars = text
        .strip_prefix(['\'', '`'])
        .and_then(|rest| rest.strip_suffix(['\'', '`']))
        .unwrap_or(text)
        .chars();
    let unescaped = |c: char| {
        [('n', '\n'), ('t', '\t'), ('r', '\r')]
            .into_iter()
            .find(|(letter, _)| *letter == c)
            .map_or(c, |(_, control)| control)
    };
    std::iter::from_fn(|| {
        chars.next().and_then(|c| if c == '\\' { chars.next().map(unescaped) } else { Some(c) })
    })
    .collect()
}

impl ClickHouseType {
    /// `None` for a type that is not supported.
    pub fn parse(text: &str, server_zone: &str, depth: usize) -> Option<Self> {
        let inner = |text: &str| {
            if depth < MAX_DEPTH { Self::parse(text, server_zone, depth + 1) } else { None }
        };
        let label = |pair: &&str| {
            pair.rsplit_once(" = ")
                .and_then(|(label, number)| Some((unquoted(label), number.parse().ok()?)))
        };
        let member = |text: &&str| match top_level(text).find(|(_, c)| *c == ' ') {
            Some((at, _)) => Some((Some(unquoted(&text[..at])), inner(text[at..].trim())?)),
            None => Some((None, inner(text)?)),
        };
        let (name, given) = call(text);
        let zone = |at: usize| {
            Zone::named(&given.get(at).map_or(server_zone.into(), |of| unquoted(of))).ok()
        };
        Some(match (name, given.as_slice()) {
            ("Bool", _) => Self::Bool,
            ("Float32", _) => Self::Float32,
            ("Float64", _) => Self::Float64,
            ("String", _) => Self::String,
            ("FixedString", [length]) => {
                Self::FixedString(length.parse().ok().filter(|length| *length < 1 << 24)?)
            }
            // A typed path converts its values in silence.
            ("JSON", _)
                if given
                    .iter()
                    .all(|part| part.starts_with("max_dynamic_") || part.starts_with("SKIP ")) =>
            {
                Self::Json
            }
            ("UUID", _) => Self::Uuid,
            ("IPv4", _) => Self::Ipv4,
            ("IPv6", _) => Self::Ipv6,
            ("Date", _) => Self::Time {
                bytes: 2,
                tick_nanos: DAY_NANOS,
                range: 0..=u16::MAX.into(),
                zone: None,
            },
            ("Date32", _) => {
                Self::Time { bytes: 4, tick_nanos: DAY_NANOS, range: WIDE_DAYS, zone: None }
            }
            ("DateTime", _) => Self::Time {
                bytes: 4,
                tick_nanos: 1_000_000_000,
                range: 0..=u32::MAX.into(),
                zone: Some(zone(0)?),
            },
            ("DateTime64", [precision, ..]) => {
                let tick_nanos = 10_i128.pow(9_u32.checked_sub(precision.parse().ok()?)?);
                let [first, end] = [*WIDE_DAYS.start(), WIDE_DAYS.end() + 1]
                    .map(|day| day * DAY_NANOS / tick_nanos);
                Self::Time {
                    bytes: 8,
                    tick_nanos,
                    range: first..=(end - 1).min(i64::MAX.into()),
                    zone: Some(zone(1)?),
                }
            }
            ("Decimal", [precision, scale]) => {
                let precision: usize = precision.parse().ok()?;
                let (_, bytes) = [(9, 4), (18, 8), (38, 16), (76, 32)]
                    .into_iter()
                    .find(|(most, _)| precision <= *most)?;
                Self::Number {
                    bytes,
                    is_signed: true,
                    digits: Some((
                        precision,
                        scale.parse().ok().filter(|scale| *scale <= precision)?,
                    )),
                }
            }
            ("Enum8" | "Enum16", [_, ..]) => Self::Enum {
                bytes: if name == "Enum8" { 1 } else { 2 },
                labels: given.iter().map(label).collect::<Option<_>>()?,
            },
            ("LowCardinality", [of]) | ("SimpleAggregateFunction", [_, of]) => inner(of)?,
            ("Nullable", [of]) => Self::Nullable(Box::new(inner(of)?)),
            ("Array", [of]) => Self::Array(Box::new(inner(of)?)),
            ("Map", [key, value]) => Self::Map(Box::new([inner(key)?, inner(value)?])),
            ("Tuple", members) => Self::Tuple(members.iter().map(member).collect::<Option<_>>()?),
            _ => {
                let bits: usize = name
                    .trim_start_matches('U')
                    .strip_prefix("Int")?
                    .parse()
                    .ok()
                    .filter(|bits| (8..=256).contains(bits))?;
                Self::Number { bytes: bits / 8, is_signed: !name.starts_with('U'), digits: None }
            }
        })
    }

    /// Whether it holds some values of a type.
    pub fn takes(&self, ours: &SqlType) -> bool {
        use SqlType as S;
        let is_text = matches!(ours, S::Text | S::Varchar(_) | S::Char(_) | S::Enum(_));
        let is_number = matches!(
            ours,
            S::SmallInt | S::Integer | S::BigInt | S::Oid | S::Real | S::Double | S::Numeric(_)
        );
        match (self, ours) {
            (Self::String | Self::FixedString(_), _)
            | (_, S::Unknown)
            | (Self::Bool | Self::Number { .. }, S::Boolean) => true,
            (Self::Nullable(inner), _) => inner.takes(ours),
            (Self::Number { .. } | Self::Float32 | Self::Float64, _) => is_number,
            (Self::Json, _) => {
                is_text || matches!(ours, S::Json | S::Jsonb | S::Map(_) | S::Composite(..))
            }
            (Self::Uuid, S::Uuid) | (Self::Ipv4 | Self::Ipv6, S::Inet) => true,
            (Self::Uuid | Self::Ipv4 | Self::Ipv6 | Self::Enum { .. }, _) => is_text,
            (Self::Time { .. }, _) => matches!(ours, S::Date | S::Timestamp(_) | S::Timestamptz(_)),
            (Self::Array(inner), S::Array(element)) => inner.takes(element) || inner.takes(ours),
            (Self::Array(inner), S::Vector(_) | S::HalfVector(_)) => inner.takes(&S::Real),
            (Self::Map(theirs), S::Map(own)) => {
                theirs.iter().zip(own.iter()).all(|(theirs, own)| theirs.takes(own))
            }
            (Self::Tuple(members), S::Composite(_, fields)) => {
                let field =
                    |name: &Option<String>, at: usize| member_of(fields, name.as_deref(), at);
                members.len() == fields.len()
                    && members
                        .iter()
                        .zip(0..)
                        .all(|((name, of), at)| field(name, at).is_some_and(|own| of.takes(own)))
            }
            (Self::Bool | Self::Array(_) | Self::Map(_) | Self::Tuple(_), _) => false,
        }
    }
}

/// The field for a member of a tuple: by its name if it has one, else by its position.
pub(super) fn member_of<'a, T>(
    fields: &'a [(impl AsRef<str>, T)],
    name: Option<&str>,
    at: usize,
) -> Option<&'a T> {
    let at = name.map_or(Some(at), |name| {
        eddyline_formats::changes::find_column(fields.iter().map(|(own, _)| own.as_ref()), name)
    })?;
    fields.get(at).map(|(_, field)| field)
}
