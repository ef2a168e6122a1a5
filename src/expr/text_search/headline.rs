//! `ts_headline`: excerpts of a text, with the words of a query marked. It chooses the excerpts
//! that PostgreSQL 15 does.

use super::config::{TextSearchConfig, is_indexed};
use super::matching::QueryMatcher;
use super::tokens::{TextToken, TextTokens, TokenKind, is_space};
use eddyline_types::text_search::{LexemePosition, MAX_LEXEME_BYTES};
use eddyline_types::{Error, Result, SqlState};
use std::cmp::Reverse;
use std::ops::Range;

#[derive(Clone, Debug)]
pub struct HeadlineOptions {
    min_words: usize,
    max_words: usize,
    /// An excerpt does not end in a word of at most so many bytes.
    short_word: usize,
    /// Zero asks for the one best excerpt.
    max_fragments: usize,
    highlights_all: bool,
    start_mark: String,
    stop_mark: String,
    delimiter: String,
}

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// Takes a name or a value from the front. In quotes, a quote is doubled.
fn take_word(text: &mut &str, ends: char) -> Option<String> {
    let Some(quote) = text.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let word;
        (word, *text) =
            text.split_at(text.find(|next| next == ends || is_space(next)).unwrap_or(text.len()));
        return Some(word.to_owned()).filter(|word| !word.is_empty());
    };
    let mut parts = Vec::new();
    while let Some(quoted) = text.strip_prefix(quote) {
        let part;
        (part, *text) = quoted.split_once(quote)?;
        parts.push(part);
    }
    let word = parts.join(&quote.to_string());
    Some(if quote == '\'' { word.replace(r"\\", r"\") } else { word })
}

fn take_option(text: &mut &str) -> Option<(String, String)> {
    let name = take_word(text, '=')?;
    *text = text.trim_start().strip_prefix('=')?.trim_start();
    Some((name, take_word(text, ',')?))
}

impl HeadlineOptions {
    /// Parses a list such as `MaxWords=10, StartSel="<em>"`.
    pub fn parse(text: &str) -> Result<Self> {
        let mut counts =
            [("minwords", 15), ("maxwords", 35), ("shortword", 3), ("maxfragments", 0)];
        let mut marks = [("startsel", "<b>"), ("stopsel", "</b>"), ("fragmentdelimiter", " ... ")]
            .map(|(name, mark)| (name, mark.to_owned()));
        let (mut highlights_all, mut rest) = (false, text);
        loop {
            rest = rest.trim_start_matches(|next| next == ',' || is_space(next));
            if rest.is_empty() {
                break;
            }
            let (name, value) = take_option(&mut rest).ok_or_else(|| {
                Error::user(
                    SqlState::SYNTAX_ERROR,
                    format!("invalid parameter list format: \"{text}\""),
                )
            })?;
            if let Some((_, count)) =
                counts.iter_mut().find(|(known, _)| known.eq_ignore_ascii_case(&name))
            {
                let not_a_number = |_| {
                    Error::user(
                        SqlState::INVALID_TEXT,
                        format!("invalid input syntax for type integer: \"{value}\""),
                    )
                };
                *count = value.trim().parse::<i32>().map_err(not_a_number)?;
            } else if let Some((_, mark)) =
                marks.iter_mut().find(|(known, _)| known.eq_ignore_ascii_case(&name))
            {
                *mark = value;
            } else if name.eq_ignore_ascii_case("highlightall") {
                highlights_all = ["1", "on", "true", "t", "y", "yes"]
                    .iter()
                    .any(|yes| yes.eq_ignore_ascii_case(&value));
            } else {
                return Err(invalid(format!("unrecognized headline parameter: \"{name}\"")));
            }
        }
        let counts = counts.map(|(_, count)| count);
        let rules = [
            (counts[0] < counts[1], "MinWords should be less than MaxWords"),
            (counts[0] > 0, "MinWords should be positive"),
            (counts[2] >= 0, "ShortWord should be >= 0"),
            (counts[3] >= 0, "MaxFragments should be >= 0"),
        ];
        if let Some((_, rule)) = rules.iter().find(|(holds, _)| !holds && !highlights_all) {
            return Err(invalid(*rule));
        }
        let [min_words, max_words, short_word, max_fragments] =
            counts.map(|count| count.max(0) as usize);
        let [start_mark, stop_mark, delimiter] = marks.map(|(_, mark)| mark);
        Ok(HeadlineOptions {
            min_words,
            max_words,
            short_word,
            max_fragments,
            highlights_all,
            start_mark,
            stop_mark,
            delimiter,
        })
    }
}

/// A token. One that several operands match is repeated for each.
#[derive(Clone, Copy)]
struct HeadlineToken<'a> {
    token: TextToken<'a>,
    /// The operand's position among the query's items, and the lexeme's position.
    occurrence: Option<(usize, u16)>,
    is_repeated: bool,
}

impl HeadlineToken<'_> {
    /// A compound or a URL is shown by its parts.
    fn has_parts(&self) -> bool {
        matches!(self.token.kind, TokenKind::Compound | TokenKind::Url)
    }

    fn is_word(&self) -> bool {
        !self.has_parts() && !matches!(self.token.kind, TokenKind::Blank | TokenKind::Tag)
    }

    fn is_hit(&self) -> bool {
        self.occurrence.is_some() && !self.is_repeated
    }
}

/// Its ranges are positions in `tokens`.
struct ExcerptChooser<'a> {
    tokens: Vec<HeadlineToken<'a>>,
    options: &'a HeadlineOptions,
}

impl ExcerptChooser<'_> {
    fn words(&self, range: Range<usize>) -> usize {
        self.tokens[range].iter().filter(|token| token.is_word()).count()
    }

    fn hits(&self, range: Range<usize>) -> usize {
        self.tokens[range].iter().filter(|token| token.is_hit()).count()
    }

    /// Whether an excerpt may begin or end with a token.
    fn is_boundary(&self, at: usize) -> bool {
        let own = &self.tokens[at];
        own.is_hit()
            || own.is_word()
                && !matches!(own.token.kind, TokenKind::Number | TokenKind::Markup)
                && own.token.text.len() > self.options.short_word
    }

    /// The tokens of a sequence up to the one that completes so many words.
    fn take_words(
        &self,
        tokens: impl Iterator<Item = usize>,
        mut count: usize,
    ) -> impl Iterator<Item = usize> {
        tokens.take_while(move |at| {
            let has_room = count > 0;
            count = count.saturating_sub(self.tokens[*at].is_word().into());
            has_room
        })
    }

    /// For each word of the query in the text, the shortest stretch from there on that matches.
    fn covers(&self, matcher: &QueryMatcher) -> Vec<Range<usize>> {
        let reach = (self.options.max_words * 10)
            .max(100)
            .saturating_mul(self.options.max_fragments.max(1));
        let found = Vec::from_iter(
            self.tokens.iter().enumerate().filter_map(|(at, token)| Some((at, token.occurrence?))),
        );
        let cover = |first: usize| {
            let mut ends =
                (first..found.len()).take_while(|last| found[*last].0 - found[first].0 < reach);
            let last = ends.find(|last| {
                matcher.matches_occurrences(
                    found[first..=*last].iter().map(|(_, occurrence)| *occurrence),
                )
            })?;
            Some(found[first].0..found[last].0 + 1)
        };
        (0..found.len()).filter_map(cover).collect()
    }

    /// Fits a cover to the wanted number of words, and to a boundary where it can.
    fn excerpt(&self, cover: &Range<usize>) -> Range<usize> {
        let HeadlineOptions { min_words, max_words, .. } = *self.options;
        let mut last = self.take_words(cover.clone(), max_words).last().unwrap_or(cover.start);
        let mut words = self.words(cover.start..last + 1);
        if words >= max_words {
            let mut at = (last + 1).min(cover.end - 1);
            while words > min_words && !self.is_boundary(at) {
                words -= usize::from(self.tokens[at].is_word());
                at -= 1;
                last = at;
            }
            return cover.start..last + 1;
        }
        let is_complete = |words: usize, at: usize| {
            words >= max_words || words >= min_words && self.is_boundary(at)
        };
        while !is_complete(words, last) && last + 1 < self.tokens.len() {
            last += 1;
            words += usize::from(self.tokens[last].is_word());
        }
        let mut earlier = (0..cover.start).rev();
        let first = (words < min_words).then(|| {
            earlier.find(|at| {
                words += usize::from(self.tokens[*at].is_word());
                is_complete(words, *at)
            })
        });
        first.map_or(cover.start, |first| first.unwrap_or(0))..last + 1
    }

    /// The first among those that have their whole cover, the most hits, and a good end.
    fn best_excerpt(&self, covers: &[Range<usize>]) -> Option<Range<usize>> {
        let excerpts = covers.iter().map(|cover| (self.excerpt(cover), cover.end));
        let best = excerpts.min_by_key(|(range, end)| {
            Reverse((range.end >= *end, self.hits(range.clone()), self.is_boundary(range.end - 1)))
        });
        best.map(|(range, _)| range)
    }

    /// Cuts a cover into fragments that begin and end with hits. Each has its numbers of hits and
    /// of words.
    fn split(&self, cover: &Range<usize>, fragments: &mut Vec<(Range<usize>, usize, usize)>) {
        let mut start = cover.start;
        while start < cover.end {
            start =
                (start..cover.end).find(|at| self.tokens[*at].is_hit()).unwrap_or(cover.end - 1);
            let taken = self
                .take_words(start..cover.end, self.options.max_words)
                .last()
                .map_or(start, |last| last + 1);
            let (mut words, mut end) = (self.words(start..taken), cover.end);
            if taken + 1 < cover.end {
                end = (start..=taken).rfind(|at| self.tokens[*at].is_hit()).unwrap_or(start) + 1;
                words = words.saturating_sub(self.words(end..taken + 1));
            }
            fragments.push((start..end, self.hits(start..taken), words));
            start = end;
        }
    }

    /// Marks the fragments with the most hits in the fewest words, and the words around them.
    fn choose_fragments(&self, covers: &[Range<usize>], is_shown: &mut [bool]) {
        let mut fragments = Vec::new();
        covers.iter().for_each(|cover| self.split(cover, &mut fragments));
        for _ in 0..self.options.max_fragments {
            let Some((core, _, words)) =
                fragments.iter().min_by_key(|(_, hits, words)| (Reverse(*hits), *words)).cloned()
            else {
                return;
            };
            let room = self.options.max_words.saturating_sub(words);
            let before =
                self.take_words((0..core.start).rev(), room / 2).take_while(|at| !is_shown[*at]);
            let start = before.filter(|at| self.is_boundary(*at)).last().unwrap_or(core.start);
            let after = self
                .take_words(core.end..self.tokens.len(), room - self.words(start..core.start))
                .take_while(|at| !is_shown[*at]);
            let end =
                after.filter(|at| self.is_boundary(*at)).last().map_or(core.end, |last| last + 1);
            (start..end).for_each(|at| is_shown[at] = !self.tokens[at].is_repeated);
            fragments.retain(|(other, ..)| other.end <= start || other.start >= end);
        }
    }
}

/// The excerpts of a text for a query.
pub fn headline(
    config: &TextSearchConfig,
    text: &str,
    matcher: &QueryMatcher,
    options: &HeadlineOptions,
) -> String {
    let (mut tokens, mut position) = (Vec::new(), 0);
    for token in TextTokens::new(text).filter(|token| token.text.len() <= MAX_LEXEME_BYTES) {
        position += usize::from(is_indexed(&token));
        let lexeme = is_indexed(&token).then(|| config.lexeme(&token)).flatten();
        let operands =
            matcher.query.operands().rev().filter(|(_, operand)| {
                lexeme.as_ref().is_some_and(|own| operand.accepts_lexeme(own))
            });
        let mut occurrences =
            operands.map(|(item, _)| (item, LexemePosition::new(position, 0).position));
        tokens.push(HeadlineToken { token, occurrence: occurrences.next(), is_repeated: false });
        tokens.extend(occurrences.map(|occurrence| HeadlineToken {
            token,
            occurrence: Some(occurrence),
            is_repeated: true,
        }));
    }
    let chooser = ExcerptChooser { tokens, options };
    let mut is_shown = vec![false; chooser.tokens.len()];
    let mut has_fragments = false;
    if options.max_fragments > 0 {
        let covers = chooser.covers(matcher);
        chooser.choose_fragments(&covers, &mut is_shown);
        has_fragments = !covers.is_empty();
    } else if options.highlights_all {
        is_shown.fill(true);
    } else if let Some(excerpt) = chooser.best_excerpt(&chooser.covers(matcher)) {
        is_shown[excerpt].fill(true);
    }
    // A fragment of only repeated tokens shows nothing, but still counts as a match.
    if !has_fragments && !is_shown.contains(&true) {
        chooser
            .take_words(0..chooser.tokens.len(), options.min_words)
            .for_each(|at| is_shown[at] = true);
    }
    let shown =
        Vec::from_iter(chooser.tokens.iter().zip(is_shown).filter(|(token, _)| !token.is_repeated));
    let mut out = String::new();
    for (number, fragment) in shown.chunk_by(|a, b| a.1 == b.1).filter(|run| run[0].1).enumerate() {
        out.extend((number > 0).then_some(options.delimiter.as_str()));
        for (own, _) in fragment.iter().filter(|(own, _)| !own.has_parts()) {
            match own.token.kind {
                TokenKind::Tag if !options.highlights_all => out.push(' '),
                _ if own.is_hit() => {
                    out.extend([&options.start_mark, own.token.text, &options.stop_mark])
                }
                _ => out.push_str(own.token.text),
            }
        }
    }
    out
}
