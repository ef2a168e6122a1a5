//! Output column names by PostgreSQL's rules, and spelling suggestions for hints.

use crate::parse::fold;
use sqlparser::ast::{Expr, Query, SelectItem, SetExpr};

/// Marks where a column name stops and the number that makes it unique inside the planner begins.
const MARK: char = '\u{1}';

/// A column name without its uniqueness suffix.
pub fn shown(name: &str) -> &str {
    name.split(MARK).next().unwrap_or(name)
}

/// A name that prints the same and differs from all others.
pub(crate) fn unique(name: &str, number: usize) -> String {
    format!("{name}{MARK}{number}")
}

/// The name of a column without an alias.
pub(crate) fn column_name(expr: &Expr) -> String {
    derive_name(expr).map_or_else(|| "?column?".to_string(), |(name, _)| name)
}

/// The name and whether it is a strong one (a cast then keeps it).
fn derive_name(expr: &Expr) -> Option<(String, bool)> {
    let strong = |name: &str| Some((name.to_string(), true));
    match expr {
        Expr::Identifier(ident) => Some((fold(&ident.value, ident.quote_style.is_some()), true)),
        Expr::CompoundIdentifier(parts) => {
            parts.last().map(|i| (fold(&i.value, i.quote_style.is_some()), true))
        }
        Expr::CompoundFieldAccess { root, access_chain } => {
            derive_name(access_chain.iter().fold(root, |last, step| match step {
                sqlparser::ast::AccessExpr::Dot(field) => field,
                sqlparser::ast::AccessExpr::Subscript(_) => last,
            }))
        }
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => derive_name(inner),
        Expr::Function(f) => {
            let last = f.name.0.last().and_then(|p| p.as_ident())?;
            Some((fold(&last.value, last.quote_style.is_some()), true))
        }
        Expr::Cast { expr, data_type, .. } => match derive_name(expr) {
            Some((name, true)) => Some((name, true)),
            _ => Some((type_name(data_type), false)),
        },
        Expr::TypedString(t) => Some((type_name(&t.data_type), false)),
        Expr::Interval(_) => Some(("interval".into(), false)),
        Expr::Case { else_result, .. } => match else_result.as_deref().and_then(derive_name) {
            Some((name, true)) => Some((name, true)),
            _ => Some(("case".into(), false)),
        },
        Expr::Array(_) => strong("array"),
        Expr::Exists { .. } => strong("exists"),
        Expr::Extract { .. } => strong("extract"),
        Expr::Position { .. } => strong("position"),
        Expr::Substring { shorthand, .. } => {
            strong(if *shorthand { "substr" } else { "substring" })
        }
        Expr::QualifiedWildcard(table, _) => {
            table.0.last()?.as_ident().and_then(|name| derive_name(&Expr::Identifier(name.clone())))
        }
        Expr::IsNormalized { negated: false, .. } => strong("is_normalized"),
        Expr::Overlay { .. } => strong("overlay"),
        Expr::Ceil { .. } => strong("ceil"),
        Expr::Floor { .. } => strong("floor"),
        Expr::AtTimeZone { .. } => strong("timezone"),
        Expr::Trim { trim_where, .. } => match trim_where {
            Some(sqlparser::ast::TrimWhereField::Leading) => strong("ltrim"),
            Some(sqlparser::ast::TrimWhereField::Trailing) => strong("rtrim"),
            _ => strong("btrim"),
        },
        Expr::Tuple(_) => strong("row"),
        Expr::Subquery(query) => first_item(query),
        _ => None,
    }
}

fn first_item(query: &Query) -> Option<(String, bool)> {
    match query.body.as_ref() {
        SetExpr::Select(select) => match select.projection.first()? {
            SelectItem::UnnamedExpr(e) => derive_name(e),
            SelectItem::ExprWithAlias { alias, .. } => {
                Some((fold(&alias.value, alias.quote_style.is_some()), true))
            }
            _ => None,
        },
        SetExpr::Values(_) => Some(("column1".into(), true)),
        SetExpr::Query(inner) => first_item(inner),
        _ => None,
    }
}

/// A type's name as Postgres uses it for a column.
fn type_name(sql: &sqlparser::ast::DataType) -> String {
    match super::types::builtin_type(sql) {
        Ok(of)
            if !matches!(
                sql,
                sqlparser::ast::DataType::Array(_)
                    | sqlparser::ast::DataType::Custom(..)
                    | sqlparser::ast::DataType::Regclass
            ) =>
        {
            of.pg_type().name.into()
        }
        _ => match sql {
            sqlparser::ast::DataType::Array(
                sqlparser::ast::ArrayElemTypeDef::SquareBracket(element, _)
                | sqlparser::ast::ArrayElemTypeDef::Qualified(element, _),
            ) => type_name(element),
            sqlparser::ast::DataType::Custom(name, _) => {
                let name = super::names::path(name).unwrap_or_default().pop().unwrap_or_default();
                name.split(crate::parse::nested_types::SEPARATOR)
                    .find(|part| !part.is_empty())
                    .unwrap_or_default()
                    .to_owned()
            }
            _ => sql.to_string().to_lowercase(),
        },
    }
}

/// The candidate that a mistyped name most probably means.
pub(crate) fn nearest<'a>(
    name: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let limit = (name.chars().count() / 3).clamp(1, 3);
    candidates
        .map(|c| (distance(name, c), c))
        .filter(|(d, _)| *d > 0 && *d <= limit)
        .min()
        .map(|(_, c)| c)
}

/// Edits (insert, remove, replace, swap neighbours) between two words.
fn distance(a: &str, b: &str) -> usize {
    let (a, b): (Vec<char>, Vec<char>) = (a.chars().collect(), b.chars().collect());
    if a.len().abs_diff(b.len()) > 3 {
        return usize::MAX;
    }
    let mut rows = vec![(0..=b.len()).collect::<Vec<usize>>()];
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let cost = usize::from(a[i - 1] != b[j - 1]);
            let mut best = (rows[i - 1][j] + 1).min(row[j - 1] + 1).min(rows[i - 1][j - 1] + cost);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                best = best.min(rows[i - 2][j - 2] + 1);
            }
            row.push(best);
        }
        rows.push(row);
    }
    rows[a.len()][b.len()]
}

/// The text of a plan without the marks of unique names.
pub fn without_marks(text: &str) -> String {
    let mut skipping = false;
    let is_kept = |c: &char| {
        skipping = *c == '\u{1}' || skipping && c.is_ascii_digit();
        !skipping
    };
    text.chars().filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_names_are_found() {
        assert_eq!(
            nearest("page_visit", ["flights", "page_visits"].into_iter()),
            Some("page_visits")
        );
        assert_eq!(nearest("filghts", ["flights"].into_iter()), Some("flights"));
        assert_eq!(nearest("x", ["flights"].into_iter()), None);
        assert_eq!(nearest("abc", ["abc"].into_iter()), None);
    }
}
