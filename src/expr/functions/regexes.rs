//! Regular expressions and SIMILAR TO (Postgres' chapter 9.7).
//!
//! Postgres' advanced expressions are translated into the syntax of [`fancy_regex`].

use super::kernel::{Bool, Int4, KernelCall, Text, TextList, functions};
use super::matcher::{Captures, RegexMatcher};
use super::types::ArgType;
use super::{Overload, ResultType};
use arrow::array::{ArrayRef, AsArray, ListBuilder, StringBuilder};
use eddyline_types::{Error, Result, SqlState};
use fancy_regex::RegexBuilder;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

/// Compiled patterns cached per thread.
const CACHE_CAPACITY: usize = 64;

/// A parsed flags argument.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct RegexFlags {
    all: bool,
    any_case: bool,
    /// Newline-sensitive matching for `.`, `^` and `$`.
    lines: bool,
    /// `p`: only `.` is newline-sensitive.
    dots: bool,
    /// `w`: only `^` and `$` are newline-sensitive.
    anchors: bool,
    expanded: bool,
    literal: bool,
}

fn flags(letters: &str) -> Result<RegexFlags> {
    let mut found = RegexFlags::default();
    for letter in letters.chars() {
        match letter {
            'g' => found.all = true,
            'i' => found.any_case = true,
            'c' => found.any_case = false,
            'n' | 'm' => found.lines = true,
            's' => found.lines = false,
            'p' => found.dots = true,
            'w' => found.anchors = true,
            'x' => found.expanded = true,
            't' | 'e' => {}
            'b' => return Err(Error::unsupported("basic regular expressions are not supported")),
            'q' => found.literal = true,
            other => {
                let message = format!("invalid regular expression option: \"{other}\"");
                return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
            }
        }
    }
    Ok(found)
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::user(SqlState("2201B"), format!("invalid regular expression: {why}"))
}

/// Translates a PostgreSQL pattern to `fancy_regex` syntax.
fn translate(pattern: &str) -> Result<String> {
    let mut out = String::with_capacity(pattern.len() + 8);
    let mut rest = pattern.strip_prefix("***:").unwrap_or(pattern);
    let mut chars = rest.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => {
                let Some((_, next)) = chars.next() else {
                    return Err(invalid("invalid escape \\ sequence"));
                };
                match next {
                    'm' => out.push_str("\\b{start}"),
                    'M' => out.push_str("\\b{end}"),
                    'y' => out.push_str("\\b"),
                    'Y' => out.push_str("\\B"),
                    'Z' => out.push_str("\\z"),
                    'A' | 'd' | 'D' | 's' | 'S' | 'w' | 'W' | 'n' | 'r' | 't' | 'f' | 'v' | 'a'
                    | 'x' | 'u' | 'U' => out.extend(['\\', next]),
                    'b' => out.push_str("\\x08"),
                    'e' => out.push_str("\\x1b"),
                    'B' => out.push_str("\\\\"),
                    '1'..='9' => out.extend(['\\', next]),
                    letter if letter.is_alphanumeric() => {
                        return Err(invalid("invalid escape \\ sequence"));
                    }
                    sign => out.push_str(&regex::escape(&sign.to_string())),
                }
            }
            '[' => {
                let end =
                    bracket_end(&rest[at..]).ok_or_else(|| invalid("brackets [] not balanced"))?;
                bracket(&rest[at..at + end], &mut out);
                let after = at + end;
                rest = &rest[after..];
                chars = rest.char_indices().peekable();
            }
            // A literal brace, not a bound.
            '{' if !chars.peek().is_some_and(|(_, d)| d.is_ascii_digit()) => out.push_str("\\{"),
            '(' if rest[at..].starts_with("(?<") && !rest[at + 3..].starts_with(['=', '!']) => {
                return Err(invalid("quantifier operand invalid"));
            }
            other => out.push(other),
        }
    }
    Ok(out)
}

/// Bytes of the bracket expression that the text starts with.
fn bracket_end(text: &str) -> Option<usize> {
    let mut at = 1 + usize::from(text[1..].starts_with('^'));
    // A leading `]` is literal.
    at += usize::from(text[at..].starts_with(']'));
    while at < text.len() {
        let rest = &text[at..];
        if let Some(kind) = [":", ".", "="].iter().find(|k| rest.starts_with(&format!("[{k}"))) {
            at += 2 + rest[2..].find(&format!("{kind}]"))? + 2;
        } else if let Some(after) = rest.strip_prefix('\\') {
            at += 1 + after.chars().next()?.len_utf8();
        } else if rest.starts_with(']') {
            return Some(at + 1);
        } else {
            at += rest.chars().next()?.len_utf8();
        }
    }
    None
}

/// Writes a bracket expression, escaping characters that are special only to `fancy_regex`.
fn bracket(text: &str, out: &mut String) {
    let mut rest = &text[1..text.len() - 1];
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        rest = after;
    }
    while let Some(c) = rest.chars().next() {
        let mut length = c.len_utf8();
        if rest.starts_with("[:")
            && let Some(end) = rest.find(":]")
        {
            length = end + 2;
            out.push_str(&rest[..length]);
        } else if c == '\\' {
            length += rest[1..].chars().next().map_or(0, char::len_utf8);
            out.push_str(&rest[..length]);
        } else if matches!(c, '[' | ']' | '&' | '~') || (c == '-' && rest[1..].starts_with('-')) {
            out.extend(['\\', c]);
        } else {
            out.push(c);
        }
        rest = &rest[length..];
    }
    out.push(']');
}

#[derive(Default)]
struct RegexCache {
    /// Most calls have one pattern for all rows.
    last: Option<(String, RegexFlags, Rc<RegexMatcher>)>,
    all: HashMap<(String, RegexFlags), Rc<RegexMatcher>>,
}

thread_local! {
    static COMPILED: RefCell<RegexCache> = RefCell::default();
}

fn compiled(pattern: &str, flags: RegexFlags) -> Result<Rc<RegexMatcher>> {
    let flags = RegexFlags { all: false, ..flags };
    COMPILED.with_borrow_mut(|kept| {
        if let Some((last, of, regex)) = &kept.last
            && last == pattern
            && *of == flags
        {
            return Ok(regex.clone());
        }
        let key = (pattern.to_owned(), flags);
        let regex = match kept.all.get(&key) {
            Some(found) => found.clone(),
            None => {
                let built = Rc::new(compile(pattern, flags)?);
                if kept.all.len() >= CACHE_CAPACITY {
                    kept.all.clear();
                }
                kept.all.insert(key.clone(), built.clone());
                built
            }
        };
        kept.last = Some((key.0, flags, regex.clone()));
        Ok(regex)
    })
}

fn compile(pattern: &str, flags: RegexFlags) -> Result<RegexMatcher> {
    let text = match pattern.strip_prefix("***=") {
        Some(literal) => regex::escape(literal),
        None if flags.literal => regex::escape(pattern),
        None => translate(pattern)?,
    };
    let mut options = RegexBuilder::new(&text);
    options
        .case_insensitive(flags.any_case)
        .dot_matches_new_line(!flags.lines && !flags.dots)
        .multi_line(flags.lines || flags.anchors)
        .ignore_whitespace(flags.expanded);
    RegexMatcher::new(&text, &mut options)
}

/// Translates a SIMILAR TO pattern to an anchored regular expression.
fn similar(pattern: &str, escape: &str) -> Result<String> {
    let mut letters = escape.chars();
    let mark = letters.next();
    if letters.next().is_some() {
        return Err(Error::user(SqlState("22025"), "invalid escape string")
            .with_hint("Escape string must be empty or one character."));
    }
    let mut out = String::from("^(?:");
    let mut chars = pattern.chars();
    let mut in_brackets = false;
    // Two escaped quotes enclose what `substring` returns. What comes before them matches as little
    // as it can.
    let mut separators = [")(", ")(?:"].into_iter();
    let mut quantifiers: Vec<usize> = Vec::new();
    while let Some(c) = chars.next() {
        match c {
            c if Some(c) == mark => match chars.next() {
                Some('"') if !in_brackets => {
                    let message = "SQL regular expression may not contain more than two \
                                   escape-double-quote separators";
                    if separators.len() == 2 {
                        quantifiers.iter().rev().for_each(|end| out.insert(*end, '?'));
                    }
                    out.push_str(
                        separators.next().ok_or_else(|| Error::user(SqlState("2200C"), message))?,
                    );
                }
                next => out.extend(next.into_iter().flat_map(|next| ['\\', next])),
            },
            c if in_brackets => {
                in_brackets = c != ']';
                if c == '\\' {
                    out.push('\\');
                }
                out.push(c);
            }
            '[' => {
                in_brackets = true;
                out.push(c);
            }
            '%' | '*' | '+' | '?' | '}' => {
                out.extend(if c == '%' { vec!['.', '*'] } else { vec![c] });
                quantifiers.push(out.len());
            }
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            '\\' | '.' | '^' | '$' => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    out.push_str(")$");
    Ok(out)
}

pub(super) fn is_match(text: &str, pattern: &str, letters: &str) -> Result<bool> {
    compiled(pattern, flags(letters)?)?.is_match(text)
}

/// Without `g` only the first match is replaced.
fn replace(text: &str, pattern: &str, new: &str, letters: &str) -> Result<String> {
    let flags = flags(letters)?;
    replace_from(text, pattern, new, 1, i32::from(!flags.all), flags)
}

/// Replaces the `number`-th match from character `start` on, or all matches if `number` is 0.
fn replace_from(
    text: &str,
    pattern: &str,
    new: &str,
    start: i32,
    number: i32,
    flags: RegexFlags,
) -> Result<String> {
    start_at(text, start)?;
    if number < 0 {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"n\": {number}"),
        ));
    }
    let regex = compiled(pattern, flags)?;
    let (mut out, mut last) = (String::with_capacity(text.len()), 0);
    for (i, found) in regex.all(text, start_at(text, start)?).enumerate() {
        let found = found?;
        let (Some(whole), true) = (found.get(0), number == 0 || i as i32 + 1 == number) else {
            continue;
        };
        out.push_str(&text[last..whole.start()]);
        expand(&found, new, &mut out);
        last = whole.end();
        super::text::reserve_text(out.len())?;
        if number > 0 {
            break;
        }
    }
    out.push_str(&text[last..]);
    Ok(out)
}

/// `\1` to `\9` are groups, and `\&` is the whole match.
fn expand(found: &Captures<'_>, new: &str, out: &mut String) {
    let mut chars = new.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some(digit @ '1'..='9') => {
                out.push_str(found.get(digit as usize - '0' as usize).map_or("", |m| m.as_str()))
            }
            Some('&') => out.push_str(&found[0]),
            Some('\\') | None => out.push('\\'),
            Some(other) => out.extend(['\\', other]),
        }
    }
}

/// The byte offset of a 1-based character position; `None` if it is past the end.
fn start_at(text: &str, start: i32) -> Result<Option<usize>> {
    if start <= 0 {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"start\": {start}"),
        ));
    }
    Ok(text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(start as usize - 1))
}

fn groups(found: &Captures<'_>) -> Vec<Option<String>> {
    let skip = usize::from(found.len() > 1);
    found.iter().skip(skip).map(|m| m.map(|m| m.as_str().to_owned())).collect()
}

fn only_one(letters: &str, name: &str) -> Result<RegexFlags> {
    let flags = flags(letters)?;
    if flags.all {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("{name}() does not support the \"global\" option"),
        ));
    }
    Ok(flags)
}

fn split(text: &str, pattern: &str, letters: &str, name: &str) -> Result<Vec<Option<String>>> {
    let regex = compiled(pattern, only_one(letters, name)?)?;
    let (mut parts, mut last) = (Vec::new(), 0);
    for found in regex.all(text, Some(0)) {
        let Some(found) = found?.get(0) else { continue };
        // An empty match at either end, or directly after another match, does not split.
        if found.range().is_empty() && (found.start() == last || found.start() == text.len()) {
            continue;
        }
        parts.push(Some(text[last..found.start()].to_owned()));
        last = found.end();
    }
    parts.push(Some(text[last..].to_owned()));
    Ok(parts)
}

/// The first group if there is one, else the whole match.
fn substring(text: &str, pattern: &str) -> Result<Option<String>> {
    let regex = compiled(pattern, RegexFlags::default())?;
    Ok(regex
        .captures(text, 0)?
        .and_then(|found| found.get(usize::from(found.len() > 1)).map(|m| m.as_str().to_owned())))
}

fn nth<'t>(
    pattern: &str,
    flags: RegexFlags,
    text: &'t str,
    start: i32,
    number: i32,
) -> Result<Option<Captures<'t>>> {
    start_at(text, start)?;
    if number <= 0 {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"n\": {number}"),
        ));
    }
    let regex = compiled(pattern, flags)?;
    regex
        .all(text, start_at(text, start)?)
        .zip(1..)
        .find_map(|(found, at)| (at == number || found.is_err()).then_some(found))
        .transpose()
}

fn check_group(number: i32) -> Result<()> {
    match number {
        0.. => Ok(()),
        _ => Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"subexpr\": {number}"),
        )),
    }
}

/// A pattern without groups is its own first group.
fn group<'t>(found: &Captures<'t>, number: i32) -> Option<fancy_regex::Match<'t>> {
    found.get(if found.len() == 1 && number == 1 { 0 } else { number as usize })
}

fn place(
    text: &str,
    pattern: &str,
    start: i32,
    number: i32,
    end: i32,
    letters: &str,
    sub: i32,
) -> Result<i32> {
    if !matches!(end, 0 | 1) {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"endoption\": {end}"),
        ));
    }
    check_group(sub)?;
    let Some(found) = nth(pattern, only_one(letters, "regexp_instr")?, text, start, number)? else {
        return Ok(0);
    };
    let at = group(&found, sub).map(|m| if end == 1 { m.end() } else { m.start() });
    Ok(at.map_or(0, |at| text[..at].chars().count() as i32 + 1))
}

fn part(
    text: &str,
    pattern: &str,
    start: i32,
    number: i32,
    letters: &str,
    sub: i32,
) -> Result<Option<String>> {
    check_group(sub)?;
    let found = nth(pattern, only_one(letters, "regexp_substr")?, text, start, number)?;
    Ok(found.and_then(|found| group(&found, sub)).map(|m| m.as_str().to_owned()))
}

fn count(text: &str, pattern: &str, start: i32, letters: &str) -> Result<i32> {
    start_at(text, start)?;
    let regex = compiled(pattern, only_one(letters, "regexp_count")?)?;
    regex.all(text, start_at(text, start)?).try_fold(0, |count, found| found.map(|_| count + 1))
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = functions! {
        "~"(text: Text, pattern: Text) -> Bool { is_match(text, pattern, "") }
        "~*"(text: Text, pattern: Text) -> Bool { is_match(text, pattern, "i") }
        "!~"(text: Text, pattern: Text) -> Bool { !is_match(text, pattern, "")? }
        "!~*"(text: Text, pattern: Text) -> Bool { !is_match(text, pattern, "i")? }
        "similar_to"(text: Text, pattern: Text, escape: Text) -> Bool { is_match(text, &similar(pattern, escape)?, "") }
        "substring"(text: Text, pattern: Text) -> Text { substring(text, pattern) }
        "substring"(text: Text, pattern: Text, escape: Text) -> Text { substring(text, &similar(pattern, escape)?) }
        "regexp_like"(text: Text, pattern: Text) -> Bool { is_match(text, pattern, "") }
        "regexp_like"(text: Text, pattern: Text, flags: Text) -> Bool {
            only_one(flags, "regexp_like")?;
            is_match(text, pattern, flags)
        }
        "regexp_match"(text: Text, pattern: Text) -> TextList { compiled(pattern, RegexFlags::default())?.captures(text, 0)?.map(|f| groups(&f)) }
        "regexp_match"(text: Text, pattern: Text, flags: Text) -> TextList {
            compiled(pattern, only_one(flags, "regexp_match")?)?.captures(text, 0)?.map(|f| groups(&f))
        }
        "regexp_replace"(text: Text, pattern: Text, new: Text) -> Text { replace(text, pattern, new, "") }
        "regexp_replace"(text: Text, pattern: Text, new: Text, flags: Text) -> Text { replace(text, pattern, new, flags) }
        "regexp_replace"(text: Text, pattern: Text, new: Text, start: Int4) -> Text {
            replace_from(text, pattern, new, start, 1, RegexFlags::default())
        }
        "regexp_replace"(text: Text, pattern: Text, new: Text, start: Int4, number: Int4) -> Text {
            replace_from(text, pattern, new, start, number, RegexFlags::default())
        }
        "regexp_replace"(text: Text, pattern: Text, new: Text, start: Int4, number: Int4, letters: Text) -> Text {
            replace_from(text, pattern, new, start, number, flags(letters)?)
        }
        "regexp_split_to_array"(text: Text, pattern: Text) -> TextList { split(text, pattern, "", "regexp_split_to_array") }
        "regexp_split_to_array"(text: Text, pattern: Text, flags: Text) -> TextList { split(text, pattern, flags, "regexp_split_to_array") }
        "regexp_count"(text: Text, pattern: Text) -> Int4 { count(text, pattern, 1, "") }
        "regexp_count"(text: Text, pattern: Text, start: Int4) -> Int4 { count(text, pattern, start, "") }
        "regexp_count"(text: Text, pattern: Text, start: Int4, flags: Text) -> Int4 { count(text, pattern, start, flags) }
        "regexp_instr"(text: Text, pattern: Text) -> Int4 { place(text, pattern, 1, 1, 0, "", 0) }
        "regexp_instr"(text: Text, pattern: Text, start: Int4) -> Int4 { place(text, pattern, start, 1, 0, "", 0) }
        "regexp_instr"(text: Text, pattern: Text, start: Int4, number: Int4) -> Int4 { place(text, pattern, start, number, 0, "", 0) }
        "regexp_instr"(text: Text, pattern: Text, start: Int4, number: Int4, end: Int4) -> Int4 { place(text, pattern, start, number, end, "", 0) }
        "regexp_instr"(text: Text, pattern: Text, start: Int4, number: Int4, end: Int4, flags: Text) -> Int4 {
            place(text, pattern, start, number, end, flags, 0)
        }
        "regexp_instr"(text: Text, pattern: Text, start: Int4, number: Int4, end: Int4, flags: Text, sub: Int4) -> Int4 {
            place(text, pattern, start, number, end, flags, sub)
        }
        "regexp_substr"(text: Text, pattern: Text) -> Text { part(text, pattern, 1, 1, "", 0) }
        "regexp_substr"(text: Text, pattern: Text, start: Int4) -> Text { part(text, pattern, start, 1, "", 0) }
        "regexp_substr"(text: Text, pattern: Text, start: Int4, number: Int4) -> Text { part(text, pattern, start, number, "", 0) }
        "regexp_substr"(text: Text, pattern: Text, start: Int4, number: Int4, flags: Text) -> Text { part(text, pattern, start, number, flags, 0) }
        "regexp_substr"(text: Text, pattern: Text, start: Int4, number: Int4, flags: Text, sub: Int4) -> Text {
            part(text, pattern, start, number, flags, sub)
        }
    };
    let lists = |args| Overload {
        name: "eddy_regexp_matches",
        args,
        variadic: false,
        returns: ResultType::Type(ArgType::List(&ArgType::List(&ArgType::Text))),
        kernel: matches,
    };
    all.extend([
        lists(&[ArgType::Text, ArgType::Text]),
        lists(&[ArgType::Text, ArgType::Text, ArgType::Text]),
    ]);
    all
}

/// The groups of every match, or of the first match without `g`.
fn matches(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let column = |i: usize| call.args[i].as_string::<i32>();
    let mut out = ListBuilder::new(ListBuilder::new(StringBuilder::new()));
    for row in 0..call.rows {
        crate::memory::check()?;
        if (0..call.args.len()).any(|i| call.is_null(i, row)) {
            out.append_null();
            continue;
        }
        let text = |i: usize| column(i).value(call.at(i, row));
        let flags = flags(if call.args.len() > 2 { text(2) } else { "" })?;
        let regex = compiled(text(1), flags)?;
        for found in regex.all(text(0), Some(0)).take(if flags.all { usize::MAX } else { 1 }) {
            groups(&found?)
                .into_iter()
                .for_each(|group| out.values().values().append_option(group));
            out.values().append(true);
        }
        out.append(true);
    }
    Ok(Arc::new(out.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_postgres() {
        for (text, pattern, expected) in [
            ("foobar", "o(.)b", true),
            ("a b", "\\mb\\M", true),
            ("a\nb", "a.b", true),
            ("a{b", "a{b", true),
            ("a[b", "[[]b", true),
            ("]", "[]]", true),
            ("x&&y", "[&&]", true),
            ("Z", "[[:upper:]]", true),
            ("ab", "^b", false),
        ] {
            assert_eq!(is_match(text, pattern, "").unwrap(), expected, "{text} ~ {pattern}");
        }
        for wrong in ["(", "[a", "a**b\\", "(a)\\2", "(?<a>b)"] {
            assert!(is_match("a", wrong, "").is_err(), "{wrong}");
        }
        assert!(
            is_match(&"a".repeat(60), "^(a|aa)+\\1(?=b)", "")
                .unwrap_err()
                .message()
                .contains("steps")
        );
        assert!(flags("z").is_err());
    }

    #[test]
    fn texts_are_replaced_and_split() {
        assert_eq!(replace("foobar", "o+", "X", "").unwrap(), "fXbar");
        assert_eq!(replace("foobarbaz", "b(..)", "X\\1Y", "g").unwrap(), "fooXarYXazY");
        assert_eq!(replace("abc", "b*", "-", "g").unwrap(), "-a--c-");
        assert_eq!(
            replace_from("A PostgreSQL function", "a|e|i|o|u", "X", 1, 3, flags("i").unwrap())
                .unwrap(),
            "A PostgrXSQL function"
        );
        let parts = |text, pattern| {
            split(text, pattern, "", "").unwrap().into_iter().flatten().collect::<Vec<_>>()
        };
        assert_eq!(parts("hello world", "\\s+"), ["hello", "world"]);
        assert_eq!(parts("abc", ""), ["a", "b", "c"]);
    }

    #[test]
    fn similar_patterns_fit_whole_texts() {
        for (text, pattern, expected) in [
            ("abc", "abc", true),
            ("abc", "a", false),
            ("abc", "%(b|d)%", true),
            ("abc", "(b|c)%", false),
            ("a.c", "a.c", true),
            ("abc", "a.c", false),
            ("a_", "a\\_", true),
        ] {
            assert_eq!(
                is_match(text, &similar(pattern, "\\").unwrap(), "").unwrap(),
                expected,
                "{text} {pattern}"
            );
        }
    }
}
