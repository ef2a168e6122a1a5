//! The fast path for a long INSERT of parameters, as pandas and ORMs send. Only its first row is
//! parsed; the others must repeat it with the next numbers.

use super::bulk_insert::{first_row, insert_head, single};
use super::{StatementTree, TextPositions, parse_statements};
use crate::statement::ParsedStatement;
use eddyline_types::Result;
use sqlparser::ast::{self, DataType as Type, Expr, ObjectName, SetExpr};
use std::sync::Arc;

/// INSERT INTO name (columns) VALUES ($1, $2), ($3, $4), ... and clauses without parameters
#[derive(Clone, Debug)]
pub struct ParameterInsertTree {
    pub name: ObjectName,
    pub columns: Vec<ObjectName>,
    pub width: usize,
    pub rows: usize,
    /// Where the first row ends in the text.
    first_end: usize,
    /// Where ON CONFLICT or RETURNING begins.
    clauses_start: Option<usize>,
}

impl ParameterInsertTree {
    pub fn has_clauses(&self) -> bool {
        self.clauses_start.is_some()
    }

    /// The statement with only its first row. The positions of its clauses are not preserved.
    pub fn first(&self, parsed: &ParsedStatement) -> Result<ParsedStatement> {
        let clauses = self.clauses_start.map_or("", |start| &parsed.text[start..]);
        single(parse_statements(&[&parsed.text[..self.first_end], clauses].concat())?, parsed)
    }

    /// The statement parsed without the fast path.
    pub fn planned(&self, parsed: &ParsedStatement) -> Result<ParsedStatement> {
        single(parse_statements(&parsed.text)?, parsed)
    }
}

/// Whether a cell is a parameter, perhaps with a cast that only gives it a type.
fn is_parameter(cell: &Expr) -> bool {
    match cell {
        Expr::Value(value) => matches!(value.value, ast::Value::Placeholder(_)),
        Expr::Cast { expr, data_type, .. } => {
            let is_plain = matches!(
                data_type,
                Type::SmallInt(None)
                    | Type::Integer(None)
                    | Type::Int(None)
                    | Type::BigInt(None)
                    | Type::Real
                    | Type::DoublePrecision
                    | Type::Float8
                    | Type::Float(ast::ExactNumberInfo::None)
                    | Type::Numeric(ast::ExactNumberInfo::None)
                    | Type::Boolean
                    | Type::Text
                    | Type::Varchar(None)
                    | Type::Bytea
                    | Type::Uuid
                    | Type::JSON
                    | Type::JSONB
                    | Type::Date
                    | Type::Timestamp(None, _)
            );
            is_plain && matches!(**expr, Expr::Value(_)) && is_parameter(expr)
        }
        _ => false,
    }
}

/// What stands around the numbers of a row's parameters.
fn separators(row: &str) -> Vec<&str> {
    row.split('$').map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())).collect()
}

/// The text after a row that has these separators, and whose parameters follow `before` others.
fn after_row<'t>(text: &'t str, separators: &[&str], before: usize) -> Option<&'t str> {
    let mut rest = text.strip_prefix(separators[0])?;
    for (separator, number) in separators[1..].iter().zip(before + 1..) {
        rest = rest.strip_prefix(&format!("${number}"))?.strip_prefix(separator)?;
    }
    Some(rest)
}

/// `None` for any other text, including invalid syntax.
pub(super) fn long_insert(text: &str) -> Option<ParsedStatement> {
    let start = first_row(text)?;
    let first_end = start + text[start..].find(')')? + 1;
    let separators = separators(&text[start..first_end]);
    let width = separators.len() - 1;
    let mut rest = after_row(&text[start..], &separators, 0).filter(|_| width > 0)?;
    let mut rows = 1;
    while let Some(next) = rest.trim_start().strip_prefix(',') {
        rest = after_row(next.trim_start(), &separators, rows * width)?;
        rows += 1;
    }
    let (rows_end, clauses) = (text.len() - rest.len(), rest.trim_end());
    let clauses = clauses.strip_suffix(';').unwrap_or(clauses).trim_end();
    if clauses.contains(['$', ';']) {
        return None;
    }
    let (name, insert) = insert_head(&[&text[..first_end], clauses].concat())?;
    let query = insert.source?;
    let SetExpr::Values(values) = &*query.body else { return None };
    let is_whole =
        query.order_by.is_none() && query.limit_clause.is_none() && query.fetch.is_none();
    let [cells] = &values.rows[..] else { return None };
    if cells.len() != width || !is_whole {
        return None;
    }
    let text = &text[..rows_end + clauses.len()];
    let (columns, clauses_start) = (insert.columns, (!clauses.is_empty()).then_some(rows_end));
    let tree = ParameterInsertTree { name, columns, width, rows, first_end, clauses_start };
    cells.iter().all(is_parameter).then(|| ParsedStatement {
        text: text.to_owned(),
        offset: 0,
        tree: StatementTree::ParameterRows(Box::new(tree)),
        positions: Arc::new(TextPositions::new(text)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rows_that_repeat_the_first_are_taken() {
        let rows = |values: &str| {
            let parsed = long_insert(&format!("INSERT INTO t VALUES {values}{:4000}", ""))?;
            let StatementTree::ParameterRows(tree) = parsed.tree else { panic!("no rows") };
            Some((tree.rows, tree.width))
        };
        assert_eq!(rows("($1, $2::TEXT),\n($3, $4::TEXT) ,($5, $6::TEXT);"), Some((3, 2)));
        assert_eq!(rows("($1), ($2) ON CONFLICT DO NOTHING RETURNING a ;"), Some((2, 1)));
        for values in [
            "($1), ($1)",
            "($2), ($1)",
            "($1), ($23)",
            "($1), ($2, $3)",
            "($1, 1), ($2, 1)",
            "($1 + $2), ($3 + $4)",
            "($1::text), ($2::int)",
            "($1::char), ($2::char)",
            "($1::varchar(2)), ($2::varchar(2))",
            "('$1'), ('$2')",
            "($1), ($2),",
            "($1), ($2) RETURNING $1",
            "($1), ($2) LIMIT 1",
            "($1), ($2) UNION SELECT 1",
            "($1), ($2) /* a comment */, (3)",
            "($1), ($2); SELECT 1",
        ] {
            assert_eq!(rows(values), None, "{values}");
        }
    }
}
