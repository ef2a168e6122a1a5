//! Text search configurations, which turn tokens into lexemes.
//!
//! A view computes a row's lexemes again to retract it, so they must never change: the stemmers'
//! version is pinned.

use super::tokens::{TextToken, TextTokens, TokenKind};
use eddyline_types::text_search::{LexemeMap, LexemePosition, MAX_LEXEME_BYTES, MAX_POSITIONS};
use eddyline_types::{Error, Result, SqlState};
use rust_stemmers::{Algorithm, Stemmer};
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::LazyLock;

/// Of a session that has not set `default_text_search_config`.
pub const DEFAULT_CONFIG: &str = "english";
/// A longer word is not stemmed.
const MAX_STEMMED_BYTES: usize = 1000;
const LANGUAGES: [(&str, Algorithm); 18] = [
    ("english", Algorithm::English),
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// `simple`, or a language.
pub struct TextSearchConfig {
    pub name: &'static str,
    stemmer: Option<Stemmer>,
    stop_words: HashSet<&'static str, foldhash::fast::RandomState>,
}

/// English is first.
static CONFIGS: LazyLock<Vec<TextSearchConfig>> = LazyLock::new(|| {
    let stemmers = LANGUAGES
        .into_iter()
        .map(|(name, algorithm)| (name, Some(Stemmer::create(algorithm))))
        .chain([("simple", None)]);
    let config = |(name, stemmer): (&'static str, _)| {
        let stop_words =
            include_str!("stop_words.tsv").lines().find_map(|line| line.strip_prefix(name));
        TextSearchConfig {
            name,
            stemmer,
            stop_words: stop_words.unwrap_or_default().split_whitespace().collect(),
        }
    };
    stemmers.map(config).collect()
});

/// Character by character, as the C library does.
fn lower_case(text: &str) -> Cow<'_, str> {
    if text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    text.chars().filter_map(|character| character.to_lowercase().next()).collect()
}

/// Whether a token takes up a position, even if it is a stop word.
pub(super) fn is_indexed(token: &TextToken<'_>) -> bool {
    !matches!(token.kind, TokenKind::Blank | TokenKind::Tag | TokenKind::Markup)
        && token.text.len() <= MAX_LEXEME_BYTES
}

impl TextSearchConfig {
    /// Takes the spellings of a `regconfig`.
    pub fn named(name: &str) -> Result<&'static Self> {
        let spelled = lower_case(name.trim());
        let plain = spelled.strip_prefix("pg_catalog.").unwrap_or(&spelled).trim_matches('"');
        CONFIGS.iter().find(|config| config.name == plain).ok_or_else(|| {
            let mut names = Vec::from_iter(CONFIGS.iter().map(|config| config.name));
            names.sort_unstable();
            Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("text search configuration \"{name}\" does not exist"),
            )
            .with_hint(format!("The configurations are {}.", names.join(", ")))
        })
    }

    /// `None` for a stop word.
    pub(super) fn lexeme<'a>(&self, token: &TextToken<'a>) -> Option<Cow<'a, str>> {
        let word = lower_case(token.text);
        let is_word = token.kind == TokenKind::Word
            || token.kind == TokenKind::Compound
                && !word.contains(|next: char| next.is_ascii_digit());
        let language =
            if self.name == "russian" && token.text.is_ascii() { &CONFIGS[0] } else { self };
        let Some(stemmer) =
            language.stemmer.as_ref().filter(|_| is_word && token.text.len() <= MAX_STEMMED_BYTES)
        else {
            // Some letters are longer in lower case.
            return Some(word).filter(|word| word.len() <= MAX_LEXEME_BYTES);
        };
        if language.stop_words.contains(&*word) {
            return None;
        }
        // The crate's Russian stemmer predates this rule of Snowball's.
        let word = if language.name == "russian" && word.contains('ё') {
            word.replace('ё', "е").into()
        } else {
            word
        };
        let stem = if let Cow::Owned(stem) = stemmer.stem(&word) { Some(stem) } else { None };
        Some(stem.filter(|stem| !stem.is_empty()).map_or(word, Cow::Owned))
    }

    /// An item for each position of a text; `None` at a stop word.
    pub(super) fn lexemes<'a>(&self, text: &'a str) -> impl Iterator<Item = Option<Cow<'a, str>>> {
        TextTokens::new(text).filter(is_indexed).map(|token| self.lexeme(&token))
    }
}

/// Makes one `tsvector` of one or more texts.
#[derive(Default)]
pub struct DocumentBuilder {
    lexemes: LexemeMap,
    position: usize,
}

impl DocumentBuilder {
    /// No phrase matches across two texts.
    pub fn add(&mut self, config: &TextSearchConfig, text: &str) {
        let mut has_lexemes = false;
        for lexeme in config.lexemes(text) {
            self.position += 1;
            if let Some(lexeme) = lexeme {
                self.lexemes.add(lexeme.as_bytes(), [LexemePosition::new(self.position, 0)]);
                has_lexemes = true;
            }
        }
        self.position += usize::from(has_lexemes);
    }

    pub fn finish(mut self) -> LexemeMap {
        // PostgreSQL keeps one less here than in a literal.
        self.lexemes.0.values_mut().for_each(|positions| positions.truncate(MAX_POSITIONS - 1));
        self.lexemes
    }
}
