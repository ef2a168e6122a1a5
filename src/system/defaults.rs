//! Prints constant defaults as PostgreSQL does. ORMs parse that text, and take any other for a
//! computed default.

use eddyline_protocol::ColumnDef;
use eddyline_types::SqlType;
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;

const KEYWORDS: [&str; 6] = [
    "CURRENT_DATE",
    "CURRENT_TIME",
    "CURRENT_TIMESTAMP",
    "LOCALTIME",
    "LOCALTIMESTAMP",
    "CURRENT_USER",
];

/// `None` for NULL, and for an identity column.
pub(super) fn printed(column: &ColumnDef) -> Option<String> {
    let written =
        column.default.as_deref().filter(|text| column.identity.is_none() && *text != "NULL")?;
    let (name, arguments) = written.split_once('(').unwrap_or((written, ")"));
    let is_call = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && arguments.trim_start_matches(|c: char| c.is_ascii_digit()) == ")";
    Some(match string(written, column).or_else(|| number(written)) {
        Some(constant) => constant,
        None if is_call && KEYWORDS.contains(&name.to_uppercase().as_str()) => {
            written.to_uppercase()
        }
        None if is_call => written.to_lowercase(),
        None => written.to_owned(),
    })
}

fn number(written: &str) -> Option<String> {
    let of = match written.parse::<i64>() {
        Ok(whole) if i32::try_from(whole).is_ok() => SqlType::Integer,
        Ok(_) => SqlType::BigInt,
        Err(_) => written.parse::<f64>().ok().map(|_| SqlType::Numeric(None))?,
    };
    Some(of.constant(written))
}

/// A string, alone or with a cast to the column's type.
fn string(written: &str, column: &ColumnDef) -> Option<String> {
    let of = column.ty.sql_type().unmodified();
    let (quoted, rest) = written.strip_prefix('\'')?.rsplit_once('\'')?;
    let is_own_type =
        rest.is_empty() || !rest.contains('(') && SqlType::named(rest.strip_prefix("::")?)? == of;
    if !is_own_type || quoted.replace("''", "").contains('\'') {
        return None;
    }
    let text = quoted.replace("''", "'");
    let value = match of.element() {
        SqlType::Map(_) | SqlType::Composite(None, _) => return None,
        // Their text has digits, white space or a local time that a value would lose.
        SqlType::Numeric(_) | SqlType::Json | SqlType::Timestamptz(_) | SqlType::Composite(..) => {
            text
        }
        _ => parse_column(&column.ty.data_type, &[Some(&text)])
            .map_or(text, |value| TextColumn::new(value.as_ref()).text(0)),
    };
    // PostgreSQL reads only an interval with its modifier.
    Some(
        if matches!(of, SqlType::Interval(_)) && rest.is_empty() {
            column.ty.sql_type()
        } else {
            of
        }
        .constant(&value),
    )
}
