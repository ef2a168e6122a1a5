//! Values as JSON documents, in the forms that PostgreSQL's `to_jsonb` gives.

use super::Datum;
use eddyline_types::Result;
use eddyline_types::json::print::write_string;

/// The JSON text of a value.
pub(super) fn text(datum: &Datum<'_>) -> Result<String> {
    let mut out = Vec::new();
    write(datum, &mut out)?;
    Ok(String::from_utf8_lossy(&out).into_owned())
}

fn write(datum: &Datum<'_>, out: &mut Vec<u8>) -> Result<()> {
    match datum {
        Datum::Null => out.extend_from_slice(b"null"),
        Datum::List(items) => {
            out.push(b'[');
            for (at, item) in items.iter().enumerate() {
                out.extend((at > 0).then_some(b','));
                write(item, out)?;
            }
            out.push(b']');
        }
        Datum::Record(fields) => {
            out.push(b'{');
            for (at, (name, value)) in fields.iter().enumerate() {
                out.extend((at > 0).then_some(b','));
                write_string(name, out);
                out.push(b':');
                write(value, out)?;
            }
            out.push(b'}');
        }
        Datum::Document(_) => {
            // Text that is not a single JSON value must not inject into the enclosing document.
            let text = datum.to_text()?;
            Datum::parse_json(&text)?;
            out.extend_from_slice(text.as_bytes());
        }
        Datum::Timestamp(..) => {
            let text = datum.to_text()?.replacen(' ', "T", 1);
            write_string(&if text.ends_with("+00") { text + ":00" } else { text }, out);
        }
        _ if is_bare(datum) => out.extend_from_slice(datum.to_text()?.as_bytes()),
        _ => write_string(&datum.to_text()?, out),
    }
    Ok(())
}

/// Whether its text is JSON already.
fn is_bare(datum: &Datum<'_>) -> bool {
    match datum {
        Datum::Real(value) => value.is_finite(),
        Datum::Double(value) => value.is_finite(),
        Datum::Decimal(digits) => digits.ends_with(|c: char| c.is_ascii_digit()),
        other => matches!(
            other,
            Datum::Boolean(_) | Datum::Integer(_) | Datum::Number(_) | Datum::Json(_)
        ),
    }
}
