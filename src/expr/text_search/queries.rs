//! The four ways to turn a text into a `tsquery`.

use super::config::TextSearchConfig;
use super::tokens::{is_letter, is_space};
use eddyline_types::Result;
use eddyline_types::text_search::{QueryBuilder, QueryItem, QueryOperand, TsQuery, parse_query};

const OPERATORS: &str = "!&|()<";

/// Adds one subtree: the lexemes of a text, with the flags of `template`. Stop words count only
/// between them.
fn push_words(
    config: &TextSearchConfig,
    text: &str,
    template: &QueryOperand,
    operator: &QueryItem,
    query: &mut QueryBuilder,
) {
    let mut last = None;
    for (position, lexeme) in config.lexemes(text).enumerate() {
        let Some(lexeme) = lexeme else { continue };
        query.push_operand(QueryOperand {
            lexeme: lexeme.into_owned(),
            weights: template.weights,
            is_prefix: template.is_prefix,
        });
        match (last.replace(position), operator) {
            (None, _) => {}
            (Some(last), QueryItem::Phrase(_)) => query
                .push_postfix(QueryItem::Phrase((position - last).try_into().unwrap_or(u16::MAX))),
            (Some(_), _) => query.push_postfix(operator.clone()),
        }
    }
    if last.is_none() {
        query.push_stop_word();
    }
}

fn push_phrase(config: &TextSearchConfig, text: &str, query: &mut QueryBuilder) {
    push_words(config, text, &QueryOperand::default(), &QueryItem::Phrase(1), query);
}

/// `to_tsquery`.
pub fn to_query(config: &TextSearchConfig, text: &str) -> Result<TsQuery> {
    parse_query(text, &mut |operand, query| {
        push_words(config, &operand.lexeme, &operand, &QueryItem::Phrase(1), query)
    })
}

/// `plainto_tsquery`.
pub fn plain_query(config: &TextSearchConfig, text: &str) -> TsQuery {
    let mut query = QueryBuilder::default();
    push_words(config, text, &QueryOperand::default(), &QueryItem::And, &mut query);
    query.finish()
}

/// `phraseto_tsquery`.
pub fn phrase_query(config: &TextSearchConfig, text: &str) -> TsQuery {
    let mut query = QueryBuilder::default();
    push_phrase(config, text, &mut query);
    query.finish()
}

/// The rest of a text that begins with the word `or` and goes on.
fn after_or(text: &str) -> Option<&str> {
    let rest = text.split_at_checked(2).filter(|(word, _)| word.eq_ignore_ascii_case("or"))?.1;
    let mut later = rest.chars();
    let next = later.next()?;
    (!matches!(next, '-' | '_' | '0'..='9') && !is_letter(next) && !later.all(is_space))
        .then_some(rest)
}

/// `websearch_to_tsquery`, which accepts every text.
pub fn web_query(config: &TextSearchConfig, text: &str) -> TsQuery {
    let is_ignored = |next: char| is_space(next) || OPERATORS.contains(next);
    let mut query = QueryBuilder::default();
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(is_ignored);
        if let Some(negated) = rest.strip_prefix('-') {
            query.push_infix(QueryItem::Not);
            rest = negated;
            continue;
        }
        let words;
        (words, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => {
                let end = rest
                    .char_indices()
                    .skip(1)
                    .find(|(_, next)| is_ignored(*next) || matches!(next, '"' | ':'));
                rest.split_at(end.map_or(rest.len(), |(end, _)| end))
            }
        };
        push_phrase(config, words, &mut query);
        rest = rest.trim_start_matches(is_ignored);
        if rest.is_empty() {
            return query.finish();
        }
        query.push_infix(if after_or(rest).is_some() { QueryItem::Or } else { QueryItem::And });
        rest = after_or(rest).unwrap_or(rest);
    }
}
