//! Runs a translated regular expression. Plain patterns take linear time. Lookaround, back
//! references and the search for the longest alternative backtrack, within a step limit.

use crate::blocking::SLOW_REGEX_STEPS;
use eddyline_env::watchdog;
use eddyline_types::{Error, Result, SqlState};
use fancy_regex::{Regex, RegexBuilder};

/// Backtracking steps of one search.
const MAX_STEPS: usize = 1_000_000;
/// The size limit of a compiled pattern.
const MAX_BYTES: usize = 16 << 20;

pub(super) type Captures<'t> = fancy_regex::Captures<'t, str>;

pub(super) struct RegexMatcher {
    /// Takes the first alternative that matches.
    first: Regex,
    /// Takes the longest, as PostgreSQL does. Only for greedy patterns with alternatives.
    longest: Option<Regex>,
}

fn failure(error: fancy_regex::Error) -> Error {
    let message = match error {
        fancy_regex::Error::RuntimeError(_) => format!(
            "regular expression is too complex: it takes over {MAX_STEPS} backtracking steps"
        ),
        fancy_regex::Error::ParseError(_, why) => {
            format!("invalid regular expression: {}", why.to_string().to_lowercase())
        }
        _ => "invalid regular expression: it is too large, or has an invalid range, bound or back \
              reference"
            .to_owned(),
    };
    Error::user(SqlState("2201B"), message)
}

impl RegexMatcher {
    pub fn new(pattern: &str, options: &mut RegexBuilder) -> Result<RegexMatcher> {
        let first = options
            .backtrack_limit(MAX_STEPS)
            .delegate_size_limit(MAX_BYTES)
            .build()
            .map_err(failure)?;
        let prefers_longest = pattern.contains('|')
            && !["*?", "+?", "??", "}?"].iter().any(|lazy| pattern.contains(lazy));
        Ok(RegexMatcher {
            first,
            longest: prefers_longest
                .then(|| options.leftmost_longest(true).build())
                .transpose()
                .map_err(failure)?,
        })
    }

    fn may_be_slow(&self, text: &str) -> bool {
        text.len().saturating_mul(self.first.as_str().len()) > SLOW_REGEX_STEPS
    }

    pub fn is_match(&self, text: &str) -> Result<bool> {
        watchdog::block_in_place_if(
            || self.may_be_slow(text),
            || self.first.is_match(text).map_err(failure),
        )
    }

    /// The first match at or after a byte offset.
    pub fn captures<'t>(&self, text: &'t str, from: usize) -> Result<Option<Captures<'t>>> {
        watchdog::block_in_place_if(|| self.may_be_slow(text), || self.search(text, from))
    }

    fn search<'t>(&self, text: &'t str, from: usize) -> Result<Option<Captures<'t>>> {
        let found = self.first.captures_from_pos(text, from).map_err(failure)?;
        match (found.as_ref().and_then(|found| found.get(0)), &self.longest) {
            (Some(whole), Some(longest)) if whole.end() < text.len() => {
                longest.captures_from_pos(text, whole.start()).map_err(failure)
            }
            _ => Ok(found),
        }
    }

    /// All matches from a byte offset, up to the first error. `^` and lookbehind still see the
    /// preceding text.
    pub fn all<'t>(
        &self,
        text: &'t str,
        mut from: Option<usize>,
    ) -> impl Iterator<Item = Result<Captures<'t>>> {
        std::iter::from_fn(move || {
            let found = self.captures(text, from.take()?).transpose()?;
            from = found.as_ref().ok().and_then(|found| found.get(0)).and_then(|whole| {
                Some(
                    whole.end()
                        + if whole.range().is_empty() {
                            text[whole.end()..].chars().next()?.len_utf8()
                        } else {
                            0
                        },
                )
            });
            Some(found)
        })
    }
}
