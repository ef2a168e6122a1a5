//! Functions of arguments of any type and number: `concat`, `format`, `||` with text on one side,
//! counts of NULLs.

use super::arrays::{elements, range};
use super::kernel::KernelCall;
use super::text::{quote_ident, quote_literal};
use super::types::ArgType;
use super::{Overload, ResultType};
use arrow::array::{Array, ArrayRef, AsArray, Int32Array, StringBuilder};
use arrow::datatypes::DataType;
use eddyline_types::text_style::TextStyle;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The texts of all arguments.
struct ArgumentTexts<'a> {
    call: &'a KernelCall<'a>,
    columns: Vec<TextColumn<'a>>,
}

impl<'a> ArgumentTexts<'a> {
    fn new(call: &'a KernelCall<'a>) -> Self {
        ArgumentTexts {
            call,
            columns: call.args.iter().map(|a| TextColumn::new(a.as_ref())).collect(),
        }
    }

    /// `None`: NULL.
    fn get(&self, argument: usize, row: usize) -> Option<String> {
        (!self.call.is_null(argument, row))
            .then(|| self.columns[argument].text(self.call.at(argument, row)))
    }

    /// The text that a cast gives, with booleans spelled out.
    fn cast(&self, argument: usize, row: usize) -> Option<String> {
        let text = self.get(argument, row)?;
        Some(match (&self.columns[argument], text.as_str()) {
            (TextColumn::Bool(_), "t") => "true".into(),
            (TextColumn::Bool(_), _) => "false".into(),
            (TextColumn::Network(values), _) => eddyline_types::network::InetValue::decode(
                values.value(self.call.at(argument, row)),
            )
            .text(true),
            _ => text,
        })
    }
}

fn texts(
    call: &KernelCall<'_>,
    value: impl Fn(&ArgumentTexts<'_>, usize) -> Result<Option<String>>,
) -> Result<ArrayRef> {
    let texts = ArgumentTexts::new(call);
    let mut out = StringBuilder::with_capacity(call.rows, call.rows * 16);
    for row in 0..call.rows {
        crate::memory::check()?;
        out.append_option(value(&texts, row)?);
    }
    Ok(Arc::new(out.finish()))
}

fn concat(call: &KernelCall<'_>) -> Result<ArrayRef> {
    texts(call, |t, row| Ok(Some((0..call.args.len()).filter_map(|i| t.get(i, row)).collect())))
}

fn concat_ws(call: &KernelCall<'_>) -> Result<ArrayRef> {
    texts(call, |t, row| {
        Ok(t.get(0, row).map(|by| {
            (1..call.args.len()).filter_map(|i| t.get(i, row)).collect::<Vec<_>>().join(&by)
        }))
    })
}

fn join(call: &KernelCall<'_>) -> Result<ArrayRef> {
    texts(call, |t, row| Ok(t.cast(0, row).zip(t.cast(1, row)).map(|(left, right)| left + &right)))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn unterminated() -> Error {
    invalid("unterminated format() type specifier").with_hint("For a single \"%\" use \"%%\".")
}

/// Takes the number that the text begins with.
fn take_number(rest: &mut &str) -> Result<Option<usize>> {
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    let (number, after) = rest.split_at(digits);
    *rest = after;
    if digits == 0 {
        Ok(None)
    } else {
        number
            .parse()
            .map(Some)
            .map_err(|_| Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "number is out of range"))
    }
}

/// The arguments of `format()` in one row.
struct FormatArguments<'a, 't> {
    texts: &'a ArgumentTexts<'t>,
    row: usize,
    /// The one after the argument that was used last.
    next: usize,
}

impl FormatArguments<'_, '_> {
    /// The argument at a position, or else the next one.
    fn take(&mut self, position: Option<usize>) -> Result<Option<String>> {
        let position = position.unwrap_or(self.next);
        if position == 0 {
            return Err(invalid("format specifies argument 0, but arguments are numbered from 1"));
        }
        if position >= self.texts.columns.len() {
            return Err(invalid("too few arguments for format()"));
        }
        self.next = position + 1;
        Ok(self.texts.get(position, self.row))
    }
}

/// `%[position$][-][width]type`.
struct FormatSpecifier {
    position: Option<usize>,
    on_the_left: bool,
    width: usize,
    letter: char,
}

/// Takes a specifier from the text after its `%`.
fn take_specifier(
    rest: &mut &str,
    arguments: &mut FormatArguments<'_, '_>,
) -> Result<FormatSpecifier> {
    let mut position = None;
    let mut width = take_number(rest)?;
    if let Some(after) = rest.strip_prefix('$') {
        *rest = after;
        position = Some(width.take().ok_or_else(unterminated)?);
    }
    let mut on_the_left = false;
    while let Some(after) = rest.strip_prefix('-') {
        on_the_left = true;
        *rest = after;
    }
    if let Some(after) = rest.strip_prefix('*') {
        *rest = after;
        let from = take_number(rest)?;
        if from.is_some() {
            *rest = rest
                .strip_prefix('$')
                .ok_or_else(|| invalid("width argument position must be ended by \"$\""))?;
        }
        let given: i64 = arguments
            .take(from)?
            .as_deref()
            .unwrap_or("0")
            .parse()
            .map_err(|_| invalid("width must be a number"))?;
        on_the_left |= given < 0;
        width = Some(given.unsigned_abs() as usize);
    } else if width.is_none() {
        width = take_number(rest)?;
    }
    let letter = rest.chars().next().ok_or_else(unterminated)?;
    *rest = &rest[letter.len_utf8()..];
    if !matches!(letter, 's' | 'I' | 'L') {
        return Err(invalid(format!("unrecognized format() type specifier \"{letter}\""))
            .with_hint("For a single \"%\" use \"%%\"."));
    }
    Ok(FormatSpecifier { position, on_the_left, width: width.unwrap_or(0), letter })
}

fn format(template: &str, t: &ArgumentTexts<'_>, row: usize) -> Result<String> {
    let mut out = String::with_capacity(template.len() + 16);
    let mut arguments = FormatArguments { texts: t, row, next: 1 };
    let mut rest = template;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        let FormatSpecifier { position, on_the_left, width, letter } =
            take_specifier(&mut rest, &mut arguments)?;
        let value = match (letter, arguments.take(position)?) {
            ('I', None) => {
                return Err(Error::user(
                    SqlState::NULL_NOT_ALLOWED,
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
            ('I', Some(name)) => quote_ident(&name).into_owned(),
            ('L', None) => "NULL".into(),
            ('L', Some(text)) => quote_literal(&text),
            (_, text) => text.unwrap_or_default(),
        };
        if width > 1 << 28 {
            return Err(super::text::too_long());
        }
        super::text::reserve_text(out.len() + width.max(value.len()))?;
        let padding = " ".repeat(width.saturating_sub(value.chars().count()));
        out.push_str(&if on_the_left { value + &padding } else { padding + &value });
    }
    out.push_str(rest);
    Ok(out)
}

/// `format(template, VARIADIC array)`.
fn format_array(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let values = elements(call, 1);
    texts(call, |t, row| {
        let listed = range(call, 1, row).into_iter().flatten().map(|at| values.slice(at, 1));
        let spread = KernelCall {
            args: [call.args[0].slice(0, 1)].into_iter().chain(listed).collect(),
            rows: 1,
            result: call.result,
        };
        t.get(0, row).map(|template| format(&template, &ArgumentTexts::new(&spread), 0)).transpose()
    })
}

fn count(call: &KernelCall<'_>, of_null: bool) -> Result<ArrayRef> {
    let counted = (0..call.rows).map(|row| {
        (0..call.args.len()).filter(|i| call.is_null(*i, row) == of_null).count() as i32
    });
    Ok(Arc::new(Int32Array::from_iter_values(counted)))
}

/// Joins elements. NULLs are omitted unless a null string is given.
fn array_to_string(call: &KernelCall<'_>) -> Result<ArrayRef> {
    fn write(
        elements: &ArrayRef,
        by: &str,
        null: Option<&str>,
        first: &mut bool,
        out: &mut String,
    ) {
        if let DataType::List(_) = elements.data_type() {
            let lists = elements.as_list::<i32>();
            (0..lists.len())
                .filter(|i| lists.is_valid(*i))
                .for_each(|i| write(&lists.value(i), by, null, first, out));
            return;
        }
        let texts = TextColumn::new(elements.as_ref());
        for i in 0..elements.len() {
            let text =
                if elements.is_valid(i) { Some(texts.text(i)) } else { null.map(str::to_owned) };
            if let Some(text) = text {
                if !std::mem::take(first) {
                    out.push_str(by);
                }
                out.push_str(&text);
            }
        }
    }
    let lists = call.args[0].as_list::<i32>();
    texts(call, |t, row| {
        let Some(by) = t.get(1, row).filter(|_| !call.is_null(0, row)) else { return Ok(None) };
        let null = if call.args.len() > 2 { t.get(2, row) } else { None };
        let mut out = String::new();
        write(&lists.value(call.at(0, row)), &by, null.as_deref(), &mut true, &mut out);
        Ok(Some(out))
    })
}

pub(super) fn all() -> Vec<Overload> {
    let text = ResultType::Type(ArgType::Text);
    let new =
        |name, args, variadic, returns, kernel| Overload { name, args, variadic, returns, kernel };
    vec![
        new("concat", &[ArgType::Any], true, text, concat),
        new("concat_ws", &[ArgType::Text, ArgType::Any], true, text, concat_ws),
        new("format", &[ArgType::Text], false, text, |call| {
            texts(call, |t, row| {
                t.get(0, row).map(|template| format(&template, t, row)).transpose()
            })
        }),
        new("format", &[ArgType::Text, ArgType::Any], true, text, |call| {
            texts(call, |t, row| {
                t.get(0, row).map(|template| format(&template, t, row)).transpose()
            })
        }),
        new("eddy_format", &[ArgType::Text, ArgType::AnyArray], false, text, format_array),
        new("eddy_styled", &[ArgType::Any, ArgType::Text], true, text, |call| {
            // Stored constraints of earlier releases have fewer settings.
            let style = TextStyle::parse([1, 2, 3, 4].map(|at| {
                call.args.get(at).map_or("", |setting| setting.as_string::<i32>().value(0))
            }));
            let column = TextColumn::new(call.args[0].as_ref()).styled(style);
            texts(call, |_, row| Ok((!call.is_null(0, row)).then(|| column.text(call.at(0, row)))))
        }),
        new("||", &[ArgType::Text, ArgType::AnyNonArray], false, text, join),
        new("||", &[ArgType::AnyNonArray, ArgType::Text], false, text, join),
        new("quote_literal", &[ArgType::AnyElement], false, text, |call| {
            texts(call, |t, row| Ok(t.cast(0, row).map(|v| quote_literal(&v))))
        }),
        new("quote_nullable", &[ArgType::AnyElement], false, text, |call| {
            texts(call, |t, row| {
                Ok(Some(t.cast(0, row).map_or("NULL".into(), |v| quote_literal(&v))))
            })
        }),
        new("num_nulls", &[ArgType::Any], true, ResultType::Type(ArgType::Int4), |call| {
            count(call, true)
        }),
        new("num_nonnulls", &[ArgType::Any], true, ResultType::Type(ArgType::Int4), |call| {
            count(call, false)
        }),
        new("array_to_string", &[ArgType::AnyArray, ArgType::Text], false, text, array_to_string),
        new(
            "array_to_string",
            &[ArgType::AnyArray, ArgType::Text, ArgType::Text],
            false,
            text,
            array_to_string,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{BooleanArray, StringArray};

    #[test]
    fn templates_are_filled_as_in_postgres() {
        let args: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from(vec!["%"])),
            Arc::new(StringArray::from(vec!["a b"])),
            Arc::new(StringArray::from(vec![None::<&str>])),
            Arc::new(Int32Array::from(vec![-6])),
            Arc::new(BooleanArray::from(vec![true])),
        ];
        let call = KernelCall { args, rows: 1, result: &DataType::Utf8 };
        let t = ArgumentTexts::new(&call);
        for (template, expected) in [
            ("%s-%s|%1$I|%1$L|%2$L", "a b-|\"a b\"|'a b'|NULL"),
            ("%-5s|%5s|", "a b  |     |"),
            ("%3$*3$s|", "-6    |"),
            ("100%%", "100%"),
            ("%4$s", "t"),
        ] {
            assert_eq!(format(template, &t, 0).unwrap(), expected, "{template}");
        }
        for wrong in ["%", "%x", "%9$s", "%0$s", "%2$I"] {
            assert!(format(wrong, &t, 0).is_err(), "{wrong}");
        }
    }
}
