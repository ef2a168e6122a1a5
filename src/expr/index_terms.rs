//! The terms under which a GIN index lists a row, and those that a condition asks for.
//! `docs/FORMAT.md` has their bytes.
//!
//! A search may find too many rows, and never too few.

use crate::functions::kernel::KernelCall;
use crate::ordering::comparable;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, ListBuilder};
use arrow::datatypes::DataType;
use datafusion::logical_expr::Expr;
use eddyline_types::json::{Json, JsonKind};
use eddyline_types::sql_types::JSONB;
use eddyline_types::text_search::{QueryItem, TextSearchType, TsQuery, TsVector, encoded};
use eddyline_types::{KeyCodec, KeyField, Result};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The function that gives the distinct terms of a row, from the values of the index's keys.
pub const INDEX_TERMS: &str = "eddy_index_terms";
/// A larger search is left to a scan.
const MAX_SEARCH_TERMS: usize = 1000;
/// Seeds of hashes: of the root of a document, of what `?` finds, and of an array's elements.
const ROOT: u64 = 0;
const TOP_LEVEL: u64 = 1;
const ELEMENT: u64 = 2;

/// Whether a GIN index has terms for values of a type.
pub fn has_terms(of: &DataType) -> bool {
    match of {
        DataType::List(element) => {
            !element.data_type().is_nested()
                && eddyline_types::key::is_supported(element.data_type())
        }
        _ => *of == JSONB || TextSearchType::of(of) == Some(TextSearchType::Vector),
    }
}

fn term(key: u8, bytes: &[u8]) -> Vec<u8> {
    [&[key], bytes].concat()
}

fn hashed(key: u8, bytes: &[u8], seed: u64) -> Vec<u8> {
    term(key, &xxh3_64_with_seed(bytes, seed).to_be_bytes())
}

/// A term for each scalar, with the keys above it. Arrays are no part of that path.
fn scalar_terms(key: u8, value: Json<'_>, path: u64, terms: &mut Vec<Vec<u8>>) {
    match value.kind() {
        JsonKind::Object => value.fields().for_each(|(name, field)| {
            scalar_terms(key, field, xxh3_64_with_seed(name.as_bytes(), path), terms)
        }),
        JsonKind::Array => {
            value.elements().for_each(|element| scalar_terms(key, element, path, terms))
        }
        // Equal numbers, such as 1 and 1.0, have the same significant digits.
        JsonKind::Number => {
            let digits = value.text().replace('.', "");
            terms.push(hashed(key, digits.trim_matches(['-', '0']).as_bytes(), path));
        }
        JsonKind::String | JsonKind::Null | JsonKind::False | JsonKind::True => {
            terms.push(hashed(key, value.0, path))
        }
    }
}

fn document_terms(key: u8, document: Json<'_>, terms: &mut Vec<Vec<u8>>) {
    scalar_terms(key, document, ROOT, terms);
    let mut add = |name: &str| terms.push(hashed(key, name.as_bytes(), TOP_LEVEL));
    match document.kind() {
        JsonKind::Object => document.fields().for_each(|(name, _)| add(name)),
        JsonKind::Array => document
            .elements()
            .filter(|element| element.kind() == JsonKind::String)
            .for_each(|element| add(element.text())),
        JsonKind::String => add(document.text()),
        JsonKind::Null | JsonKind::Number | JsonKind::False | JsonKind::True => {}
    }
}

/// Elements that SQL takes for equal have one term.
fn element_terms(key: u8, elements: ArrayRef) -> Result<Vec<Vec<u8>>> {
    let values = comparable(elements.clone())?;
    let keys: BinaryArray = KeyCodec::new(vec![KeyField::ascending(values.data_type().clone())])?
        .encode(&[values], elements.len())?;
    Ok((0..elements.len())
        .filter(|at| elements.is_valid(*at))
        .map(|at| hashed(key, keys.value(at), ELEMENT))
        .collect())
}

/// The kernel of [`INDEX_TERMS`].
pub(crate) fn of_rows(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(BinaryBuilder::new());
    for row in 0..call.rows {
        let mut terms = Vec::new();
        for (values, key) in
            call.args.iter().zip(0u8..).filter(|(_, key)| !call.is_null((*key).into(), row))
        {
            let at = call.at(key.into(), row);
            match values.data_type() {
                DataType::List(_) => {
                    terms.append(&mut element_terms(key, values.as_list::<i32>().value(at))?)
                }
                &JSONB => {
                    document_terms(key, Json(values.as_binary::<i64>().value(at)), &mut terms)
                }
                _ => terms.extend(
                    TsVector(encoded(values).value(at))
                        .lexemes()
                        .map(|lexeme| term(key, lexeme.text)),
                ),
            }
        }
        terms.sort_unstable();
        terms.dedup();
        lists.append_value(terms.into_iter().map(Some));
    }
    Ok(Arc::new(lists.finish()))
}

/// What a condition asks of an index's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TermOperator {
    /// `@@`.
    Matches,
    /// `@>`.
    Contains,
    /// `&&`.
    Overlaps,
    /// `?` and `?&`.
    HasAllKeys,
    /// `?|`.
    HasAnyKey,
}

impl TermOperator {
    /// The operator and the other operand, if a condition compares a key of type `of` in a way that
    /// its terms can answer.
    pub fn of_condition<'e>(
        condition: &'e Expr,
        of: &DataType,
        is_key: &dyn Fn(&Expr) -> bool,
    ) -> Option<(Self, &'e Expr)> {
        let Expr::ScalarFunction(call) = condition else { return None };
        let [left, right] = call.args.as_slice() else { return None };
        let (is_left, other) = [(true, left, right), (false, right, left)]
            .into_iter()
            .find(|(_, own, _)| is_key(own))
            .map(|(side, _, other)| (side, other))?;
        let operator = match (call.name(), is_left) {
            ("@@", _) if *of != JSONB => TermOperator::Matches,
            ("@>", true) | ("<@", false) => TermOperator::Contains,
            ("&&", _) => TermOperator::Overlaps,
            ("?" | "?&", true) if *of == JSONB => TermOperator::HasAllKeys,
            ("?|", true) if *of == JSONB => TermOperator::HasAnyKey,
            _ => return None,
        };
        Some((operator, other))
    }
}

/// A set of rows, by their terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TermQuery {
    Term(Vec<u8>),
    Prefix(Vec<u8>),
    /// Without parts, all rows.
    All(Vec<TermQuery>),
    /// Without parts, no row.
    Any(Vec<TermQuery>),
}

/// What some conditions ask of an index.
#[derive(Clone, Debug)]
pub struct TermSearch {
    pub query: TermQuery,
    /// All rows of the query meet the conditions.
    pub is_exact: bool,
}

impl Default for TermSearch {
    fn default() -> Self {
        TermSearch { query: TermQuery::All(Vec::new()), is_exact: true }
    }
}

impl TermSearch {
    /// Adds a condition on the key with this number. `operands` has the other operand in a row.
    pub fn add(
        &mut self,
        key: u8,
        operator: TermOperator,
        operands: &ArrayRef,
        row: usize,
    ) -> Result<()> {
        if operands.is_null(row) {
            *self = TermSearch { query: TermQuery::Any(Vec::new()), is_exact: true };
            return Ok(());
        }
        let mut terms = Vec::new();
        match (operator, operands.data_type()) {
            (TermOperator::Matches, _) => {
                self.add_text(
                    key,
                    &TsQuery::decode(encoded(operands).value(row)).unwrap_or_default(),
                );
                return Ok(());
            }
            (TermOperator::Contains, &JSONB) => {
                scalar_terms(key, Json(operands.as_binary::<i64>().value(row)), ROOT, &mut terms)
            }
            (TermOperator::Contains | TermOperator::Overlaps, _) => {
                terms = element_terms(key, operands.as_list::<i32>().value(row))?
            }
            (TermOperator::HasAllKeys | TermOperator::HasAnyKey, _) => {
                let names = operands
                    .as_list_opt::<i32>()
                    .map_or_else(|| operands.slice(row, 1), |lists| lists.value(row));
                terms.extend(
                    names
                        .as_string::<i32>()
                        .iter()
                        .flatten()
                        .map(|name| hashed(key, name.as_bytes(), TOP_LEVEL)),
                );
            }
        }
        self.is_exact = false;
        let is_union = matches!(operator, TermOperator::Overlaps | TermOperator::HasAnyKey);
        if !is_union || terms.len() <= MAX_SEARCH_TERMS {
            let terms = terms.into_iter().take(MAX_SEARCH_TERMS).map(TermQuery::Term).collect();
            self.intersect(if is_union { TermQuery::Any(terms) } else { TermQuery::All(terms) });
        }
        Ok(())
    }

    fn intersect(&mut self, query: TermQuery) {
        self.query = TermQuery::joined(
            false,
            std::mem::replace(&mut self.query, TermQuery::All(Vec::new())),
            query,
        );
    }

    fn add_text(&mut self, key: u8, query: &TsQuery) {
        if query.operands().count() > MAX_SEARCH_TERMS {
            self.is_exact = false;
            return;
        }
        let found = query.fold(|_, item, left, right| {
            self.is_exact &= matches!(item, QueryItem::And | QueryItem::Or)
                || matches!(item, QueryItem::Operand(own) if own.weights == 0);
            match (item, left.zip(right)) {
                (QueryItem::Operand(own), _) if own.is_prefix => {
                    TermQuery::Prefix(term(key, own.lexeme.as_bytes()))
                }
                (QueryItem::Operand(own), _) => TermQuery::Term(term(key, own.lexeme.as_bytes())),
                (operator, Some((left, right))) => {
                    TermQuery::joined(*operator == QueryItem::Or, left, right)
                }
                // A negation holds for rows with any terms.
                (_, None) => TermQuery::All(Vec::new()),
            }
        });
        self.intersect(found.unwrap_or(TermQuery::Any(Vec::new())));
    }
}

impl TermQuery {
    /// The union or the intersection, with nested ones of the same kind spread out.
    fn joined(is_union: bool, left: TermQuery, right: TermQuery) -> TermQuery {
        let parts = |side: TermQuery| match (side, is_union) {
            (TermQuery::Any(parts), true) | (TermQuery::All(parts), false) => parts,
            (other, _) => vec![other],
        };
        let mut all = parts(left);
        all.append(&mut parts(right));
        if is_union { TermQuery::Any(all) } else { TermQuery::All(all) }
    }
}
