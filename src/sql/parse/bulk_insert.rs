//! The fast path for long INSERTs of constants. An AST would take hundreds of times the text's
//! size, so rows are scanned as in COPY.

use super::{StatementTree, TextPositions, parse_statements};
use crate::statement::ParsedStatement;
use arrow::array::{ArrayRef, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use eddyline_types::{Error, Result, value_parse};
use sqlparser::ast::{self, ObjectName, SetExpr};
use std::sync::Arc;

/// Minimum statement length for the fast path, in bytes.
const LONG: usize = 4000;

/// INSERT INTO name (columns) VALUES and constants only.
#[derive(Clone, Debug)]
pub struct BulkInsertTree {
    pub name: ObjectName,
    pub columns: Vec<ObjectName>,
    /// OVERRIDING SYSTEM VALUE.
    pub overriding: bool,
    pub rows: Arc<LiteralRows>,
}

/// Rows of constants as they are written.
#[derive(Debug)]
pub struct LiteralRows {
    columns: Vec<LiteralColumn>,
    /// Where each row starts in the text, and where the first one does.
    starts: Vec<u32>,
}

#[derive(Debug)]
struct LiteralColumn {
    texts: StringArray,
    /// Whether there are whole numbers, other numbers, TRUE or FALSE.
    kinds: [bool; 3],
}

/// How a constant is written.
#[derive(Clone, Copy, PartialEq)]
enum LiteralKind {
    Whole,
    Number,
    Boolean,
    Text,
    Null,
}

impl LiteralRows {
    pub fn width(&self) -> usize {
        self.columns.len()
    }

    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// Converts a column to a type. `Err` has a row that the planner must cast or reject.
    pub fn column(&self, column: usize, to: &DataType) -> std::result::Result<ArrayRef, usize> {
        use DataType as T;
        let LiteralColumn { texts, kinds: [whole, numbers, booleans] } = &self.columns[column];
        let (takes_whole, takes_numbers) = match to {
            T::Int16 | T::Int32 | T::Int64 | T::Utf8 => (true, false),
            T::Float32 | T::Float64 | T::Decimal128(..) | &eddyline_types::sql_types::NUMERIC => {
                (true, true)
            }
            _ => (false, false),
        };
        if (*whole && !takes_whole)
            || (*numbers && !takes_numbers)
            || (*booleans && *to != T::Boolean)
        {
            return Err(0);
        }
        if *to == T::Utf8 {
            return Ok(Arc::new(texts.clone()));
        }
        let texts: Vec<Option<&str>> = texts.iter().collect();
        let is_wrong = |text: &Option<&str>| value_parse::parse_column(to, &[*text]).is_err();
        value_parse::parse_column(to, &texts)
            .map_err(|_| texts.iter().position(is_wrong).unwrap_or(0))
    }

    /// The statement with only one row. Earlier rows are blanked, so error positions are preserved.
    fn with_row_only(&self, text: &str, row: usize) -> String {
        let (first, this) = (self.starts[0] as usize, self.starts[row] as usize);
        let end = self.starts.get(row + 1).map_or(text.len(), |next| *next as usize);
        let skipped = text[first..this].chars();
        let blank: String = match row {
            0 => String::new(),
            _ => skipped.map(|c| if c == '\n' { '\n' } else { '-' }).collect(),
        };
        // One token instead of many; the shortest row and its comma, `(1),`, are as long as an
        // empty comment.
        let blank = blank.get(4..).map_or(String::new(), |inner| format!("/*{inner}*/"));
        format!(
            "{}{blank}{}",
            &text[..first],
            text[this..end].trim_end().trim_end_matches([',', ';'])
        )
    }
}

impl BulkInsertTree {
    /// The statement with one of its rows only, for its error.
    pub fn one(&self, parsed: &ParsedStatement, row: usize) -> Result<ParsedStatement> {
        single(parse_statements(&self.rows.with_row_only(&parsed.text, row))?, parsed)
    }

    /// The statement parsed without the fast path.
    pub fn planned(&self, parsed: &ParsedStatement) -> Result<ParsedStatement> {
        single(parse_statements(&parsed.text)?, parsed)
    }
}

pub(super) fn single(
    mut statements: Vec<ParsedStatement>,
    of: &ParsedStatement,
) -> Result<ParsedStatement> {
    let one = statements.pop().ok_or_else(|| Error::internal("an empty INSERT"))?;
    Ok(ParsedStatement { offset: of.offset, positions: of.positions.clone(), ..one })
}

/// Parses a text that is one long INSERT of constants. `None` for anything else, including invalid
/// syntax.
pub(super) fn long_insert(text: &str) -> Option<ParsedStatement> {
    let first = first_row(text)?;
    let (name, insert) = insert_head(&format!("{}(NULL)", &text[..first]))?;
    let (rows, end) = ValuesScanner { text, at: first }.rows()?;
    let rest = text[end..].trim_start();
    if !rest.strip_prefix(';').unwrap_or(rest).trim().is_empty() {
        return None;
    }
    let tree = BulkInsertTree {
        name,
        columns: insert.columns,
        overriding: insert.overwrite,
        rows: Arc::new(rows),
    };
    Some(ParsedStatement {
        text: text[..end].to_owned(),
        offset: 0,
        tree: StatementTree::Rows(Box::new(tree)),
        positions: Arc::new(TextPositions::new(&text[..end])),
    })
}

/// Parses an INSERT up to its first row with the normal parser.
pub(super) fn insert_head(text: &str) -> Option<(ObjectName, ast::Insert)> {
    let StatementTree::Sql(statement) = parse_statements(text).ok()?.pop()?.tree else {
        return None;
    };
    let ast::Statement::Insert(insert) = *statement else { return None };
    let ast::TableObject::TableName(name) = insert.table.clone() else { return None };
    let query = insert.source.as_ref()?;
    let is_plain = matches!(query.body.as_ref(), SetExpr::Values(_))
        && query.with.is_none()
        && insert.table_alias.is_none();
    is_plain.then_some((name, insert))
}

/// In a long INSERT, the offset after the first VALUES outside parentheses and quoted names.
pub(super) fn first_row(text: &str) -> Option<usize> {
    if text.len() < LONG || !text.trim_start().get(..6)?.eq_ignore_ascii_case("insert") {
        return None;
    }
    let bytes = text.as_bytes();
    let (mut at, mut depth) = (0, 0);
    while at < bytes.len() {
        match bytes[at] {
            b'"' => at += 1 + text[at + 1..].find('"')?,
            b'(' => depth += 1,
            b')' => depth -= 1,
            b'\'' | b'$' | b';' | b'-' | b'/' => return None,
            c if c.is_ascii_alphabetic() || c == b'_' => {
                let end = at
                    + bytes[at..]
                        .iter()
                        .take_while(|c| c.is_ascii_alphanumeric() || **c == b'_')
                        .count();
                if depth == 0 && text[at..end].eq_ignore_ascii_case("values") {
                    let blank = text[end..].len() - text[end..].trim_start().len();
                    return (bytes.get(end + blank) == Some(&b'(')).then_some(end + blank);
                }
                at = end - 1;
            }
            _ => {}
        }
        at += 1;
    }
    None
}

struct ValuesScanner<'a> {
    text: &'a str,
    at: usize,
}

impl ValuesScanner<'_> {
    /// All rows, and where the last one ends.
    fn rows(mut self) -> Option<(LiteralRows, usize)> {
        let mut columns: Vec<(StringBuilder, [bool; 3])> = Vec::new();
        let mut starts = Vec::new();
        let mut own = String::new();
        loop {
            starts.push(u32::try_from(self.at).ok()?);
            self.expect(b'(')?;
            let mut column = 0;
            loop {
                let kind = self.constant(&mut own)?;
                if columns.len() == column && starts.len() == 1 {
                    columns.push((StringBuilder::new(), [false; 3]));
                }
                let (texts, kinds) = columns.get_mut(column)?;
                match kind {
                    LiteralKind::Null => texts.append_null(),
                    _ => texts.append_value(&own),
                }
                if let LiteralKind::Whole | LiteralKind::Number | LiteralKind::Boolean = kind {
                    kinds[kind as usize] = true;
                }
                column += 1;
                if !self.eat(b',') {
                    break;
                }
            }
            self.expect(b')')?;
            if column != columns.len() {
                return None;
            }
            let end = self.at;
            if !self.eat(b',') {
                let columns = columns
                    .into_iter()
                    .map(|(mut texts, kinds)| LiteralColumn { texts: texts.finish(), kinds })
                    .collect();
                return Some((LiteralRows { columns, starts }, end));
            }
            self.skip_blanks();
        }
    }

    fn skip_blanks(&mut self) {
        self.at +=
            self.text.as_bytes()[self.at..].iter().take_while(|c| c.is_ascii_whitespace()).count();
    }

    fn eat(&mut self, byte: u8) -> bool {
        self.skip_blanks();
        let found = self.text.as_bytes().get(self.at) == Some(&byte);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        self.eat(byte).then_some(())
    }

    /// Scans a constant and writes its text to `own`.
    fn constant(&mut self, own: &mut String) -> Option<LiteralKind> {
        own.clear();
        self.skip_blanks();
        let bytes = &self.text.as_bytes()[self.at..];
        match bytes.first()? {
            b'\'' => self.quoted(own),
            b'-' | b'0'..=b'9' => {
                let length =
                    bytes.iter().take_while(|c| matches!(c, b'0'..=b'9' | b'.' | b'-')).count();
                let written = &self.text[self.at..self.at + length];
                let digits = written.strip_prefix('-').unwrap_or(written);
                let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
                let are_digits =
                    |part: &str| !part.is_empty() && part.bytes().all(|c| c.is_ascii_digit());
                // Other forms (`1e3`, `007`, `.5`, `- 1`, `-0`) are rare, and some differ from
                // their canonical text.
                let plain = are_digits(whole)
                    && are_digits(fraction)
                    && (whole == "0" || !whole.starts_with('0'))
                    && written != "-0";
                self.at += length;
                own.push_str(written);
                let ends = !self
                    .text
                    .as_bytes()
                    .get(self.at)
                    .is_some_and(|c| c.is_ascii_alphanumeric() || *c == b'_');
                let kind =
                    if digits.contains('.') { LiteralKind::Number } else { LiteralKind::Whole };
                (plain && ends && whole.len() < 19).then_some(kind)
            }
            _ => {
                let length = bytes.iter().take_while(|c| c.is_ascii_alphabetic()).count();
                let word = &self.text[self.at..self.at + length];
                self.at += length;
                own.push_str(word);
                [
                    ("null", LiteralKind::Null),
                    ("true", LiteralKind::Boolean),
                    ("false", LiteralKind::Boolean),
                ]
                .into_iter()
                .find(|(known, _)| word.eq_ignore_ascii_case(known))
                .map(|(_, kind)| kind)
            }
        }
    }

    fn quoted(&mut self, own: &mut String) -> Option<LiteralKind> {
        loop {
            let start = self.at + 1;
            let end = start + self.text[start..].find('\'')?;
            own.push_str(&self.text[start..end]);
            self.at = end + 1;
            if self.text.as_bytes().get(self.at) != Some(&b'\'') {
                return Some(LiteralKind::Text);
            }
            own.push('\'');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows_of(sql: &str) -> Option<usize> {
        let parsed = long_insert(&format!("{sql}{}", " ".repeat(LONG)))?;
        let StatementTree::Rows(tree) = parsed.tree else { panic!("no rows") };
        Some(tree.rows.len())
    }

    #[test]
    fn only_plain_constants_are_taken() {
        for sql in [
            "INSERT INTO t VALUES (1, 'it''s', NULL), (-2, '', true)",
            "insert into s.\"values\" (a, \"b (\")\nvalues\n(1.50,'(;'),\n ( 0 , null );",
            "INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (1), (2)",
        ] {
            assert_eq!(rows_of(sql), Some(2), "{sql}");
        }
        for sql in [
            "INSERT INTO t VALUES (1, 2), (3)",
            "INSERT INTO t VALUES (1), (1, 2)",
            "INSERT INTO t VALUES (1), (1 + 1)",
            "INSERT INTO t VALUES (1), (now())",
            "INSERT INTO t VALUES (1), ($1)",
            "INSERT INTO t VALUES (1), (DEFAULT)",
            "INSERT INTO t VALUES (1), (1::text)",
            "INSERT INTO t VALUES (1), (E'a')",
            "INSERT INTO t VALUES ('a' 'b')",
            "INSERT INTO t VALUES (1), (2) RETURNING a",
            "INSERT INTO t VALUES (1), (2) ON CONFLICT DO NOTHING",
            "INSERT INTO t VALUES (1), (2); SELECT 1",
            "INSERT INTO t VALUES (1), (2) UNION SELECT 1",
            "INSERT INTO t SELECT * FROM (VALUES (1), (2)) x",
            "INSERT INTO t SELECT 1 UNION VALUES (1), (2)",
            "INSERT INTO t WITH x AS (SELECT 1) VALUES (1), (2)",
            "INSERT INTO t VALUES (1), (2",
            "INSERT INTO t VALUES ('a), (2)",
            "INSERT INTO t VALUES (1), /* x */ (2)",
            "INSERT INTO t VALUES (007), (1e3), (1-1)",
            "SELECT 1",
        ] {
            assert_eq!(rows_of(sql), None, "{sql}");
        }
    }

    #[test]
    fn one_row_stands_where_it_stood() {
        let text = format!("INSERT INTO t VALUES ('é\n'), (2),\n('x'){}", " ".repeat(LONG));
        let parsed = long_insert(&text).expect("rows");
        let StatementTree::Rows(tree) = &parsed.tree else { panic!("no rows") };
        for (row, shown) in ["('é\n')", "(2)", "('x')"].into_iter().enumerate() {
            let one = tree.rows.with_row_only(&parsed.text, row);
            assert!(one.ends_with(shown), "{one}");
            let before = |text: &str| text.chars().take_while(|c| *c != '~').count();
            assert_eq!(
                before(&one.replace(shown, "~")),
                before(&parsed.text.replace(shown, "~")),
                "{one}"
            );
        }
    }
}
