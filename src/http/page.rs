//! Filtering, ordering and keyset pagination of a relation's rows.
//!
//! A page token holds the sort key of the last row, so concurrent inserts and deletes do not shift
//! pages. If the sort key is not unique, the token also counts the returned rows with that key.

use crate::failure::HttpError;
use crate::format::JsonRowLayout;
use crate::query::{self, RelationName, ident};
use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_session::StatementOutcome;
use eddyline_types::Error;
use eddyline_types::key::is_supported;
use eddyline_types::value_text::TextColumn;
use futures::StreamExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Rows of a JSON answer without a `limit`.
const DEFAULT_LIMIT: u64 = 1000;
/// The operators of `?column[name]=value`.
const COMPARISONS: [(&str, &str); 8] = [
    ("eq", "="),
    ("ne", "<>"),
    ("lt", "<"),
    ("lte", "<="),
    ("gt", ">"),
    ("gte", ">="),
    ("like", "LIKE"),
    ("ilike", "ILIKE"),
];

/// A parsed query string.
#[derive(Debug)]
pub(crate) struct PageRequest {
    pub(crate) shape: JsonRowLayout,
    /// `None`: all.
    limit: Option<u64>,
    columns: Vec<String>,
    /// Conditions, with `$1`, `$2`, ... for the parameters.
    filters: Vec<String>,
    parameters: Vec<Option<String>>,
    order: Vec<PageSortKey>,
    /// The sort key is unique.
    is_unique: bool,
    /// Sorting is needed: the client asked for it, or the rows exceed one page.
    is_ordered: bool,
    after: Option<PageToken>,
    /// An SQL constant.
    as_of: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct PageSortKey {
    column: String,
    descending: bool,
}

/// The position after a page's last row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PageToken {
    /// In the syntax of the `order` parameter.
    order: String,
    /// The sort key of the last row.
    values: Vec<Option<String>>,
    /// Number of rows already returned with this sort key.
    same: u64,
}

/// Filled in while a page's rows are read.
#[derive(Default)]
struct PageEnd {
    given: u64,
    has_more: bool,
    place: PageToken,
}

impl PageToken {
    /// Encodes the token for clients.
    pub(crate) fn text(&self) -> String {
        BASE64.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    fn parse(text: &str) -> Option<Self> {
        serde_json::from_slice(&BASE64.decode(text).ok()?).ok()
    }
}

impl PageRequest {
    /// `limited`: the response is buffered in memory.
    pub(crate) fn new(relation: &Relation, query: &str, limited: bool) -> Result<Self, HttpError> {
        let mut pairs = query::pairs(query)?;
        let as_of = query::take(&mut pairs, "as_of")?.map(|text| {
            text.parse::<u64>().map_or_else(|_| query::literal(&text), |epoch| epoch.to_string())
        });
        let names = |list: Option<String>| {
            let list = list.unwrap_or_default();
            list.split(',')
                .map(|name| name.trim().to_owned())
                .filter(|name| !name.is_empty())
                .collect::<Vec<_>>()
        };
        let mut columns = names(query::take(&mut pairs, "columns")?);
        if columns.is_empty() {
            columns =
                relation.columns.iter().filter(|c| !c.hidden).map(|c| c.name.clone()).collect();
        }
        let limit = query::take_number(&mut pairs, "limit")?.or(limited.then_some(DEFAULT_LIMIT));
        let shape = match query::take(&mut pairs, "shape")?.as_deref() {
            None | Some("arrays") => JsonRowLayout::Arrays,
            Some("objects") => JsonRowLayout::Objects,
            Some(other) => {
                return Err(HttpError::bad_request(format!(
                    "parameter \"shape\" must be arrays or objects: \"{other}\""
                )));
            }
        };
        let after = query::take(&mut pairs, "after")?;
        let after = after.map(|text| {
            PageToken::parse(&text).ok_or_else(|| {
                HttpError::bad_request("parameter \"after\" is not a valid page token")
            })
        });
        let after = after.transpose()?;
        let asked = query::take(&mut pairs, "order")?;
        if let (Some(asked), Some(place)) = (&asked, &after)
            && *asked != place.order
        {
            return Err(HttpError::bad_request("parameter \"after\" was issued for another order"));
        }
        let asked =
            asked.or_else(|| after.as_ref().map(|place| place.order.clone())).unwrap_or_default();
        let (order, is_unique) = order(relation, &names(Some(asked.clone())));
        if after.as_ref().is_some_and(|place| place.values.len() != order.len()) {
            return Err(HttpError::bad_request(
                "parameter \"after\" was issued for another relation",
            ));
        }
        let mut page = PageRequest {
            shape,
            limit,
            columns,
            filters: vec![],
            parameters: vec![],
            is_ordered: !asked.is_empty() || after.is_some(),
            order,
            is_unique,
            after: None,
            as_of,
        };
        pairs.into_iter().try_for_each(|(name, value)| page.filter(relation, &name, value))?;
        page.after = Some(after.unwrap_or(PageToken { order: asked, ..PageToken::default() }));
        Ok(page)
    }

    /// `column=value`, `column[gt]=value`, `column[in]=a,b`, `column[is]=null`.
    fn filter(&mut self, relation: &Relation, name: &str, value: String) -> Result<(), HttpError> {
        let is_column = relation.columns.iter().any(|c| c.name == name && !c.hidden);
        let (column, comparison) =
            match name.strip_suffix(']').and_then(|rest| rest.rsplit_once('[')) {
                Some(parts) if !is_column => parts,
                _ => (name, "eq"),
            };
        let quoted = ident(column);
        let condition = match comparison {
            "is" => match value.as_str() {
                "null" | "true" | "false" => format!("{quoted} IS {value}"),
                "not_null" => format!("{quoted} IS NOT NULL"),
                _ => {
                    return Err(HttpError::bad_request(format!(
                        "parameter \"{name}\" must be one of null, not_null, true, false: \
                         \"{value}\""
                    )));
                }
            },
            "in" => {
                let mut values = vec![];
                eddyline_formats::csv::each_record(&value, |record| {
                    values.extend(record);
                    Ok::<_, Error>(())
                })?;
                let places: Vec<String> = values
                    .into_iter()
                    .map(|value| self.parameter(Some(value.unwrap_or_default())))
                    .collect();
                if places.is_empty() {
                    "false".into()
                } else {
                    format!("{quoted} IN ({})", places.join(", "))
                }
            }
            other => {
                let Some((_, operator)) = COMPARISONS.iter().find(|(name, _)| *name == other)
                else {
                    let all: Vec<&str> = COMPARISONS.iter().map(|(name, _)| *name).collect();
                    let error = HttpError::bad_request(format!(
                        "\"{other}\" in parameter \"{name}\" is no comparison"
                    ));
                    return Err(
                        error.with_hint(&format!("There are {}, in and is.", all.join(", ")))
                    );
                };
                format!("{quoted} {operator} {}", self.parameter(Some(value)))
            }
        };
        self.filters.push(condition);
        Ok(())
    }

    fn parameter(&mut self, value: Option<String>) -> String {
        self.parameters.push(value);
        format!("${}", self.parameters.len())
    }

    /// The query and its parameters. It gives one row more than the page has, to see whether there
    /// are more.
    pub(crate) fn statement(&self, name: &RelationName) -> (String, Vec<Option<String>>) {
        let (mut conditions, mut parameters) = (self.filters.clone(), self.parameters.clone());
        let place = self.after.as_ref().filter(|place| !place.values.is_empty());
        if let Some(place) = place {
            conditions.push(self.behind(place, &mut parameters));
        }
        let mut shown: Vec<String> = self.columns.iter().map(|column| ident(column)).collect();
        let mut end = String::new();
        if self.is_ordered {
            shown.extend(
                self.order
                    .iter()
                    .enumerate()
                    .map(|(i, order)| format!("{} AS \"place {i}\"", ident(&order.column))),
            );
            let order = self.order.iter().map(|order| {
                format!("{}{}", ident(&order.column), if order.descending { " DESC" } else { "" })
            });
            end = format!(" ORDER BY {}", order.collect::<Vec<_>>().join(", "));
        }
        if let Some(limit) = self.limit {
            end += &format!(" LIMIT {}", limit.saturating_add(1).min(i64::MAX as u64));
        }
        if let Some(place) = place.filter(|_| !self.is_unique) {
            end += &format!(" OFFSET {}", place.same);
        }
        let conditions = if conditions.is_empty() {
            String::new()
        } else {
            format!(" WHERE {}", conditions.join(" AND "))
        };
        let version = self
            .as_of
            .as_ref()
            .map(|time| format!(" FOR SYSTEM_TIME AS OF {time}"))
            .unwrap_or_default();
        (
            format!("SELECT {} FROM {}{version}{conditions}{end}", shown.join(", "), name.quoted()),
            parameters,
        )
    }

    /// The predicate for rows after a token, including ties if the sort key is not unique. NULL
    /// sorts last, as in PostgreSQL.
    fn behind(&self, place: &PageToken, parameters: &mut Vec<Option<String>>) -> String {
        let mut same: Vec<String> = vec![];
        let mut ways: Vec<String> = vec![];
        for (order, value) in self.order.iter().zip(&place.values) {
            let column = ident(&order.column);
            let (equal, behind) = match value {
                None => (
                    format!("{column} IS NULL"),
                    order.descending.then(|| format!("{column} IS NOT NULL")),
                ),
                Some(value) => {
                    parameters.push(Some(value.clone()));
                    let at = parameters.len();
                    let behind = if order.descending {
                        format!("{column} < ${at}")
                    } else {
                        format!("({column} > ${at} OR {column} IS NULL)")
                    };
                    (format!("{column} = ${at}"), Some(behind))
                }
            };
            if let Some(behind) = behind {
                ways.push(same.iter().chain([&behind]).cloned().collect::<Vec<_>>().join(" AND "));
            }
            same.push(equal);
        }
        if !self.is_unique {
            ways.push(same.join(" AND "));
        }
        if ways.is_empty() { "false".into() } else { format!("({})", ways.join(" OR ")) }
    }

    /// Removes the look-ahead row and the extra columns, and records the page's end.
    fn cut(
        &self,
        outcome: StatementOutcome,
        end: &Arc<Mutex<PageEnd>>,
    ) -> Result<StatementOutcome, Error> {
        let (width, limit, end) = (self.columns.len(), self.limit.unwrap_or(u64::MAX), end.clone());
        let shown: Vec<usize> = (0..width).collect();
        let schema = outcome
            .schema
            .as_ref()
            .map(|schema| schema.project(&shown).map(Arc::new))
            .transpose()?;
        let cut = move |batch: Result<RecordBatch, Error>| {
            let batch = batch?;
            let mut end = end.lock();
            let rows = (batch.num_rows() as u64).min(limit - end.given) as usize;
            end.has_more |= rows < batch.num_rows();
            end.given += rows as u64;
            let batch = batch.slice(0, rows);
            let places: Vec<TextColumn> = batch.columns()[width..]
                .iter()
                .map(|column| TextColumn::new(column.as_ref()))
                .collect();
            for row in 0..rows {
                let value = |(column, place): (usize, &TextColumn)| {
                    (!batch.column(width + column).is_null(row)).then(|| place.text(row))
                };
                let values: Vec<Option<String>> = places.iter().enumerate().map(value).collect();
                let is_same = values == end.place.values;
                end.place.same = if is_same { end.place.same + 1 } else { 1 };
                end.place.values = values;
            }
            Ok(batch.project(&shown)?)
        };
        Ok(StatementOutcome {
            schema: schema.or_else(|| Some(Arc::new(Schema::empty()))),
            rows: outcome.rows.map(cut).boxed(),
            ..outcome
        })
    }

    /// Trims a result to the page. Call the returned function after reading the rows to get the
    /// next page.
    pub(crate) fn take(
        &self,
        outcome: StatementOutcome,
    ) -> Result<(StatementOutcome, impl FnOnce() -> NextPage + use<>), Error> {
        let place = self.after.clone().unwrap_or_default();
        let end = Arc::new(Mutex::new(PageEnd { place, ..PageEnd::default() }));
        let mut outcome = self.cut(outcome, &end)?;
        // The statement's epoch is not that of older rows.
        outcome.epoch.take_if(|_| self.as_of.is_some());
        let (is_ordered, is_empty) = (self.is_ordered, self.limit == Some(0));
        let next = move || {
            let end = std::mem::take(&mut *end.lock());
            match end.has_more && !is_empty {
                false => NextPage::Nothing,
                true if !is_ordered => NextPage::InOrder,
                true => NextPage::At(end.place),
            }
        };
        Ok((outcome, next))
    }

    /// Enables sorting.
    pub(crate) fn put_in_order(&mut self) {
        self.is_ordered = true;
    }
}

/// What follows a page.
pub(crate) enum NextPage {
    Nothing,
    /// There are more rows, so the query must be repeated with sorting to get a token.
    InOrder,
    At(PageToken),
}

/// The sort key, and whether it is unique: the requested columns, then the primary key or else all
/// sortable columns.
fn order(relation: &Relation, asked: &[String]) -> (Vec<PageSortKey>, bool) {
    let mut all: Vec<PageSortKey> = vec![];
    let mut add = |column: &str, descending| {
        if all.iter().all(|order| order.column != column) {
            all.push(PageSortKey { column: column.to_owned(), descending });
        }
    };
    for name in asked {
        // The whole text may itself be a column name.
        let is_column = relation.columns.iter().any(|c| c.name == *name && !c.hidden);
        match name.strip_prefix('-') {
            Some(column) if !is_column => add(column, true),
            _ => add(name, false),
        }
    }
    let key: Vec<&ColumnDef> = relation.key.iter().map(|i| &relation.columns[*i]).collect();
    let is_unique = !key.is_empty() && key.iter().all(|c| !c.hidden);
    let visible = relation.columns.iter().filter(|c| !c.hidden && is_supported(&c.ty.data_type));
    let rest: Vec<&ColumnDef> = if is_unique { key } else { visible.collect() };
    rest.into_iter().for_each(|column| add(&column.name, false));
    (all, is_unique)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::tests::relation;

    fn sql(query: &str) -> Result<(String, Vec<Option<String>>), String> {
        let page = PageRequest::new(&relation(), query, true).map_err(|e| e.to_string())?;
        Ok(page.statement(&RelationName::parse("v")))
    }

    fn text(value: &str) -> Option<String> {
        Some(value.to_owned())
    }

    #[test]
    fn query_strings_become_queries() {
        assert_eq!(
            sql("").unwrap(),
            (r#"SELECT "a", "b", "n" FROM "public"."v" LIMIT 1001"#.into(), vec![])
        );
        let (query, parameters) =
            sql("columns=n&a=1&n[gte]=2&b[in]=x,%22y,z%22&n[is]=not_null&limit=5").unwrap();
        assert_eq!(
            query,
            r#"SELECT "n" FROM "public"."v" WHERE "a" = $1 AND "n" >= $2 AND "b" IN ($3, $4) AND "n" IS NOT NULL LIMIT 6"#
        );
        assert_eq!(parameters, [text("1"), text("2"), text("x"), text("y,z")]);
        let (query, _) = sql("order=-n,b&columns=n&limit=5").unwrap();
        let places = r#""n" AS "place 0", "b" AS "place 1", "a" AS "place 2""#;
        assert_eq!(
            query,
            format!(
                r#"SELECT "n", {places} FROM "public"."v" ORDER BY "n" DESC, "b", "a" LIMIT 6"#
            )
        );
        for (wrong, part) in [
            ("n[near]=1", "no comparison"),
            ("n[is]=5", "one of null"),
            ("after=x", "page token"),
            ("shape=x", "arrays or objects"),
            ("limit=x", "non-negative integer"),
            ("limit=1&limit=2", "twice"),
        ] {
            let error = sql(wrong).unwrap_err();
            assert!(error.contains(part), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_page_begins_behind_the_one_before() {
        let place =
            PageToken { order: "-n".into(), values: vec![None, text("5"), text("x")], same: 1 };
        assert_eq!(PageToken::parse(&place.text()), Some(place.clone()));
        let (query, parameters) = sql(&format!("after={}", place.text())).unwrap();
        let behind = [
            r#""n" IS NOT NULL"#,
            r#""n" IS NULL AND ("a" > $1 OR "a" IS NULL)"#,
            r#""n" IS NULL AND "a" = $1 AND ("b" > $2 OR "b" IS NULL)"#,
        ];
        assert!(
            query.contains(&format!(
                "WHERE ({}) ORDER BY \"n\" DESC, \"a\", \"b\"",
                behind.join(" OR ")
            )),
            "{query}"
        );
        assert_eq!(parameters, [text("5"), text("x")]);
        assert!(
            sql(&format!("order=n&after={}", place.text())).unwrap_err().contains("another order")
        );
        let other = PageToken { values: vec![None], ..place };
        assert!(sql(&format!("after={}", other.text())).unwrap_err().contains("another relation"));
    }

    #[test]
    fn without_a_key_rows_are_counted() {
        let mut relation = relation();
        relation.columns[0].hidden = true;
        let place = PageToken { order: String::new(), values: vec![text("x"), None], same: 3 };
        let page = PageRequest::new(&relation, &format!("after={}", place.text()), true).unwrap();
        let (query, _) = page.statement(&RelationName::parse("v"));
        assert!(
            query.contains(r#"OR "b" = $1 AND "n" IS NULL)"#)
                && query.ends_with("LIMIT 1001 OFFSET 3"),
            "{query}"
        );
    }
}
