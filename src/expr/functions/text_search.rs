//! Functions and operators of `tsvector` and `tsquery`. The binder adds the configuration where a
//! call leaves it out.

use super::json_modify::strings;
use super::kernel::{
    Bool, Emit, Float4, Float4List, Int4, JsonText, Jsonb, KernelType, Text, TextList, functions,
};
use super::types::ArgType;
use super::{Overload, ResultType};
use crate::text_search::{
    DEFAULT_WEIGHTS, DocumentBuilder, HeadlineOptions, QueryMatcher, TextSearchConfig,
    cover_density_rank, frequency_rank, headline, phrase_query, plain_query, to_query, web_query,
};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder};
use arrow::datatypes::Float32Type;
use eddyline_types::json::scan::JsonScanner;
use eddyline_types::json::{self, Json, JsonKind};
use eddyline_types::text_search::{
    Lexeme, LexemeMap, LexemePosition, QueryItem, TextSearchType, TsQuery, TsVector, check_lexeme,
    encoded,
};
use eddyline_types::{Error, Result, SqlState};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// `tsvector`.
struct Document;
/// `tsquery`.
struct Query;

macro_rules! encoded_builder {
    ($of:expr) => {
        const IS_VARIABLE: bool = true;
        type Builder = BinaryBuilder;

        fn builder(rows: usize) -> BinaryBuilder {
            BinaryBuilder::with_capacity(rows, 0)
        }

        fn null(builder: &mut BinaryBuilder) {
            builder.append_null();
        }

        fn finish(mut builder: BinaryBuilder) -> ArrayRef {
            $of.column(builder.finish())
        }
    };
}

impl KernelType for Document {
    const TYPE: ArgType = ArgType::TsVector;
    type Item<'a> = TsVector<'a>;
    type Column<'a> = &'a BinaryArray;
    encoded_builder!(TextSearchType::Vector);

    fn column(array: &ArrayRef) -> &BinaryArray {
        encoded(array)
    }

    fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
        TsVector(column.value(row))
    }
}

impl KernelType for Query {
    const TYPE: ArgType = ArgType::TsQuery;
    type Item<'a> = Rc<QueryMatcher>;
    /// With the last query, which is mostly that of all rows.
    type Column<'a> = (&'a BinaryArray, RefCell<(&'a [u8], Rc<QueryMatcher>)>);
    encoded_builder!(TextSearchType::Query);

    fn column(array: &ArrayRef) -> Self::Column<'_> {
        (encoded(array), RefCell::default())
    }

    fn get<'a>((queries, last): &Self::Column<'a>, row: usize) -> Self::Item<'a> {
        let (bytes, mut last) = (queries.value(row), last.borrow_mut());
        if last.0 != bytes {
            *last = (bytes, Rc::new(QueryMatcher::new(TsQuery::decode(bytes).unwrap_or_default())));
        }
        last.1.clone()
    }
}

impl Emit<Document> for LexemeMap {
    fn emit(self, out: &mut BinaryBuilder) -> Result<()> {
        self.encode().map(|bytes| out.append_value(bytes))
    }
}

impl Emit<Query> for TsQuery {
    fn emit(self, out: &mut BinaryBuilder) -> Result<()> {
        out.append_value(self.encode());
        Ok(())
    }
}

fn config(name: &str) -> Result<&'static TextSearchConfig> {
    TextSearchConfig::named(name)
}

fn document_of<T: AsRef<str>>(name: &str, texts: impl IntoIterator<Item = T>) -> Result<LexemeMap> {
    let (config, mut document) = (config(name)?, DocumentBuilder::default());
    texts.into_iter().for_each(|text| document.add(config, text.as_ref()));
    Ok(document.finish())
}

/// The string values of a document, in its order.
fn json_strings<'a>(value: Json<'a>, found: &mut Vec<&'a str>) {
    match value.kind() {
        JsonKind::String => found.push(value.text()),
        JsonKind::Array => value.elements().for_each(|element| json_strings(element, found)),
        JsonKind::Object => value.fields().for_each(|(_, field)| json_strings(field, found)),
        JsonKind::Null | JsonKind::Number | JsonKind::False | JsonKind::True => {}
    }
}

/// The same for `json`, whose keys are in the order of its text.
fn json_text_strings(text: &str) -> Result<Vec<String>> {
    let (mut scanner, mut found) = (JsonScanner::new(text), Vec::new());
    while let Some(start) = text[scanner.at..].find('"').map(|offset| scanner.at + offset) {
        scanner.at = start;
        scanner.value(0).map_err(|_| Error::internal("a json value is malformed"))?;
        let quoted = &text[start..scanner.at];
        if scanner.peek() != Some(b':') {
            found.push(Json(&json::parse(quoted)?).text().to_owned());
        }
    }
    Ok(found)
}

/// The lexemes for which `change` gives positions.
fn rebuilt<'a, P: IntoIterator<Item = LexemePosition>>(
    document: TsVector<'a>,
    change: impl Fn(Lexeme<'a>) -> Option<P>,
) -> LexemeMap {
    LexemeMap(
        document
            .lexemes()
            .filter_map(|lexeme| {
                Some((lexeme.text.to_vec(), change(lexeme)?.into_iter().collect()))
            })
            .collect(),
    )
}

fn concatenated(left: TsVector<'_>, right: TsVector<'_>) -> LexemeMap {
    let shift = left
        .lexemes()
        .filter_map(|lexeme| lexeme.positions().next_back())
        .map(|last| usize::from(last.position))
        .max()
        .unwrap_or(0);
    let mut both = rebuilt(left, |lexeme| Some(lexeme.positions()));
    for lexeme in right.lexemes() {
        both.add(
            lexeme.text,
            lexeme
                .positions()
                .map(|at| LexemePosition::new(usize::from(at.position) + shift, at.weight)),
        );
    }
    both
}

fn weight_named(text: &str) -> Result<u8> {
    let unknown = || {
        Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("unrecognized weight: \"{text}\""))
    };
    text.chars().next().and_then(LexemePosition::weight_of).ok_or_else(unknown)
}

fn weighted(
    document: TsVector<'_>,
    weight: &str,
    is_chosen: impl Fn(&[u8]) -> bool,
) -> Result<LexemeMap> {
    let weight = weight_named(weight)?;
    Ok(rebuilt(document, |lexeme| {
        let is_chosen = is_chosen(lexeme.text);
        Some(
            lexeme
                .positions()
                .map(move |at| if is_chosen { LexemePosition { weight, ..at } } else { at }),
        )
    }))
}

fn lexeme_set(lexemes: &ArrayRef) -> BTreeSet<&[u8]> {
    strings(lexemes).flatten().map(str::as_bytes).collect()
}

fn without_nulls<'a>(texts: &'a ArrayRef, what: &str) -> Result<Vec<&'a str>> {
    strings(texts).collect::<Option<_>>().ok_or_else(|| {
        Error::user(SqlState::NULL_NOT_ALLOWED, format!("{what} array may not contain nulls"))
    })
}

fn from_array(lexemes: &ArrayRef) -> Result<LexemeMap> {
    let mut document = LexemeMap::default();
    for lexeme in without_nulls(lexemes, "lexeme")? {
        if lexeme.is_empty() {
            return Err(Error::user(
                SqlState("2200F"),
                "lexeme array may not contain empty strings",
            ));
        }
        check_lexeme(lexeme)?;
        document.add(lexeme.as_bytes(), []);
    }
    Ok(document)
}

fn filtered(document: TsVector<'_>, weights: &ArrayRef) -> Result<LexemeMap> {
    let weights: Vec<u8> =
        without_nulls(weights, "weight")?.into_iter().map(weight_named).collect::<Result<_>>()?;
    Ok(rebuilt(document, |lexeme| {
        Some(Vec::from_iter(lexeme.positions().filter(|at| weights.contains(&at.weight))))
            .filter(|kept| !kept.is_empty())
    }))
}

/// A negative weight stands for the default.
fn rank_weights(given: &ArrayRef) -> Result<[f32; 4]> {
    if given.len() < DEFAULT_WEIGHTS.len() {
        return Err(Error::user(SqlState("2202E"), "array of weight is too short"));
    }
    if given.null_count() > 0 {
        return Err(Error::user(
            SqlState::NULL_NOT_ALLOWED,
            "array of weight must not contain nulls",
        ));
    }
    let given = given.as_primitive::<Float32Type>();
    let weights = std::array::from_fn(|at| {
        if given.value(at) >= 0.0 { given.value(at) } else { DEFAULT_WEIGHTS[at] }
    });
    if weights.iter().any(|weight| *weight > 1.0) {
        Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, "weight out of range"))
    } else {
        Ok(weights)
    }
}

fn has_lexemes(whole: &QueryMatcher, part: &QueryMatcher) -> bool {
    let own = BTreeSet::from_iter(whole.query.operands().map(|(_, operand)| &operand.lexeme));
    part.query.operands().all(|(_, operand)| own.contains(&operand.lexeme))
}

fn joined(operator: QueryItem, left: &QueryMatcher, right: &QueryMatcher) -> TsQuery {
    TsQuery::combine(operator, &[&left.query, &right.query])
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = functions! {
        "eddy_ts_config"(name: Text) -> Text { config(name)?.name }
        "to_tsvector"(name: Text, text: Text) -> Document { document_of(name, [text])? }
        "to_tsvector"(name: Text, json: JsonText) -> Document { document_of(name, json_text_strings(json)?)? }
        "to_tsvector"(name: Text, json: Jsonb) -> Document {
            let mut texts = Vec::new();
            json_strings(json, &mut texts);
            document_of(name, texts)?
        }
        "to_tsquery"(name: Text, text: Text) -> Query { to_query(config(name)?, text)? }
        "plainto_tsquery"(name: Text, text: Text) -> Query { plain_query(config(name)?, text) }
        "phraseto_tsquery"(name: Text, text: Text) -> Query { phrase_query(config(name)?, text) }
        "websearch_to_tsquery"(name: Text, text: Text) -> Query { web_query(config(name)?, text) }
        "@@"(document: Document, query: Query) -> Bool { query.matches(document) }
        "@@"(query: Query, document: Document) -> Bool { query.matches(document) }
        "ts_rank"(document: Document, query: Query) -> Float4 { frequency_rank(&DEFAULT_WEIGHTS, document, &query.query, 0) }
        "ts_rank"(document: Document, query: Query, by: Int4) -> Float4 { frequency_rank(&DEFAULT_WEIGHTS, document, &query.query, by) }
        "ts_rank"(weights: Float4List, document: Document, query: Query) -> Float4 { frequency_rank(&rank_weights(&weights)?, document, &query.query, 0) }
        "ts_rank"(weights: Float4List, document: Document, query: Query, by: Int4) -> Float4 { frequency_rank(&rank_weights(&weights)?, document, &query.query, by) }
        "ts_rank_cd"(document: Document, query: Query) -> Float4 { cover_density_rank(&DEFAULT_WEIGHTS, document, &query, 0) }
        "ts_rank_cd"(document: Document, query: Query, by: Int4) -> Float4 { cover_density_rank(&DEFAULT_WEIGHTS, document, &query, by) }
        "ts_rank_cd"(weights: Float4List, document: Document, query: Query) -> Float4 { cover_density_rank(&rank_weights(&weights)?, document, &query, 0) }
        "ts_rank_cd"(weights: Float4List, document: Document, query: Query, by: Int4) -> Float4 { cover_density_rank(&rank_weights(&weights)?, document, &query, by) }
        "ts_headline"(name: Text, text: Text, query: Query) -> Text { headline(config(name)?, text, &query, &HeadlineOptions::parse("")?) }
        "ts_headline"(name: Text, text: Text, query: Query, options: Text) -> Text { headline(config(name)?, text, &query, &HeadlineOptions::parse(options)?) }
        "||"(left: Document, right: Document) -> Document { concatenated(left, right) }
        "length"(document: Document) -> Int4 { document.lexemes().len() as i32 }
        "strip"(document: Document) -> Document { rebuilt(document, |_| Some([])) }
        "setweight"(document: Document, weight: Text) -> Document { weighted(document, weight, |_| true)? }
        "setweight"(document: Document, weight: Text, lexemes: TextList) -> Document {
            let chosen = lexeme_set(&lexemes);
            weighted(document, weight, |lexeme| chosen.contains(lexeme))?
        }
        "ts_delete"(document: Document, text: Text) -> Document { rebuilt(document, |own| (own.text != text.as_bytes()).then(|| own.positions())) }
        "ts_delete"(document: Document, lexemes: TextList) -> Document {
            let deleted = lexeme_set(&lexemes);
            rebuilt(document, |own| (!deleted.contains(own.text)).then(|| own.positions()))
        }
        "ts_filter"(document: Document, weights: TextList) -> Document { filtered(document, &weights)? }
        "array_to_tsvector"(lexemes: TextList) -> Document { from_array(&lexemes)? }
        "tsvector_to_array"(document: Document) -> TextList { Vec::from_iter(document.lexemes().map(|own| String::from_utf8(own.text.to_vec()).ok())) }
        "&&"(left: Query, right: Query) -> Query { joined(QueryItem::And, &left, &right) }
        "||"(left: Query, right: Query) -> Query { joined(QueryItem::Or, &left, &right) }
        "<->"(left: Query, right: Query) -> Query { joined(QueryItem::Phrase(1), &left, &right) }
        "tsquery_phrase"(left: Query, right: Query) -> Query { joined(QueryItem::Phrase(1), &left, &right) }
        "tsquery_phrase"(left: Query, right: Query, distance: Int4) -> Query { joined(QueryItem::phrase(distance.into())?, &left, &right) }
        "!!"(query: Query) -> Query { TsQuery::combine(QueryItem::Not, &[&query.query]) }
        "@>"(whole: Query, part: Query) -> Bool { has_lexemes(&whole, &part) }
        "<@"(part: Query, whole: Query) -> Bool { has_lexemes(&whole, &part) }
        "numnode"(query: Query) -> Int4 { query.query.items().len() as i32 }
    };
    all.push(Overload {
        name: crate::index_terms::INDEX_TERMS,
        args: &[ArgType::Any],
        variadic: true,
        returns: ResultType::Type(ArgType::List(&ArgType::Bytea)),
        kernel: crate::index_terms::of_rows,
    });
    all
}

/// Whether a function came with text search. One of that name that a user has defined takes
/// precedence, as it did in earlier releases.
pub fn is_text_search_function(name: &str) -> bool {
    matches!(name, "strip" | "setweight" | "numnode")
        || ["tsvector", "tsquery"].iter().any(|of| name.contains(of))
        || name.starts_with("ts_")
}
