//! File locations: a path or URL with wildcards, split into an object store and a glob pattern.

use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeSet;

/// An object store and a pattern of object names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileLocation {
    /// URL of the store, opened for reading.
    pub(crate) store_url: String,
    /// The prefix of object names in messages and split names.
    pub(crate) shown_prefix: String,
    /// Pattern of object names.
    pub(crate) pattern: GlobPattern,
}

/// A shell pattern: `*` and `?` stay inside a folder, `**` crosses folders, `[a-z]`, `[!a-z]`,
/// `{a,b}`, `\` escapes. Names that start with a dot, and folders that start with `_`, are matched
/// only by patterns that say so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GlobPattern {
    /// The pattern after brace expansion.
    alternatives: Vec<Vec<char>>,
    /// The folder that all matches are in, with a trailing slash, or empty.
    pub(crate) folder: String,
    /// Whether subdirectories can match.
    pub(crate) recursive: bool,
    /// The one name that matches, if there are no wildcards.
    pub(crate) exact: Option<String>,
}

/// The limit on brace expansion.
const MAX_ALTERNATIVES: usize = 1000;
/// The limit on brace pairs, which bounds recursion.
const MAX_BRACES: usize = 100;
/// The maximum pattern length, equal to that of a path.
const MAX_PATTERN: usize = 4096;

impl FileLocation {
    /// Parses a plain path (made absolute), `fs:///dir/*.csv` or
    /// `s3://bucket/prefix/*.csv?region=..`.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let wrong = |why: &str| crate::options::invalid("path", text, why);
        let (store_url, shown_prefix, names) = match text.split_once("://") {
            None | Some(("fs" | "file", _)) => {
                let path = text.split_once("://").map_or(text, |(_, path)| path);
                if path.is_empty() {
                    return Err(wrong("a path such as '/dir/flights-*.csv'"));
                }
                let folder = path.ends_with('/');
                let absolute = std::path::absolute(path)
                    .map_err(|e| wrong(&format!("an absolute path ({e})")))?;
                let absolute = absolute
                    .to_str()
                    .ok_or_else(|| wrong("a path in UTF-8"))?
                    .trim_end_matches('/');
                (
                    "fs:///".to_owned(),
                    "/".to_owned(),
                    format!(
                        "{}{}",
                        absolute.trim_start_matches('/'),
                        if folder { "/" } else { "" }
                    ),
                )
            }
            Some((scheme, _))
                if scheme != "memory" && eddyline_objects::CloudService::of(text).is_none() =>
            {
                return Err(wrong(
                    "a path, fs:///dir/.., s3://bucket/.., azblob://container/.. or \
                     gcs://bucket/..",
                ));
            }
            Some((scheme, rest)) => {
                let (place, query) = rest.split_at(query_start(rest));
                let (bucket, names) = place
                    .split_once('/')
                    .ok_or_else(|| wrong("a URL with a path after the bucket"))?;
                (
                    format!("{scheme}://{bucket}{query}"),
                    format!("{scheme}://{bucket}/"),
                    names.to_owned(),
                )
            }
        };
        let names =
            if names.is_empty() || names.ends_with('/') { format!("{names}*") } else { names };
        Ok(FileLocation { store_url, shown_prefix, pattern: GlobPattern::parse(&names)? })
    }

    /// An object's name as users see it.
    pub(crate) fn shown(&self, name: &str) -> String {
        format!("{}{name}", self.shown_prefix)
    }
}

/// Where `?name=value` begins in a URL; a question mark before anything else is a wildcard.
pub(crate) fn query_start(url: &str) -> usize {
    let is_query = |at: &usize| {
        let rest = &url[at + 1..];
        let name =
            rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        name > 0 && rest[name..].starts_with('=')
    };
    url.match_indices('?').map(|(at, _)| at).find(is_query).unwrap_or(url.len())
}

impl GlobPattern {
    fn parse(text: &str) -> Result<Self> {
        if text.len() > MAX_PATTERN || text.matches('{').count() > MAX_BRACES {
            let message = format!(
                "a file pattern may have {MAX_PATTERN} characters and {MAX_BRACES} pairs of braces"
            );
            return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        let first = text.find(['*', '?', '[', '{', '\\']);
        let folder = match first {
            None => text.rfind('/').map_or("", |at| &text[..=at]),
            Some(wild) => text[..wild].rfind('/').map_or("", |at| &text[..=at]),
        };
        let mut alternatives = vec![];
        expand(&text.chars().collect::<Vec<_>>(), &mut alternatives)?;
        let recursive = first.is_some_and(|wild| text[wild..].contains('/') || text.contains("**"));
        let exact = first.is_none().then(|| text.to_owned());
        Ok(GlobPattern { alternatives, folder: folder.to_owned(), recursive, exact })
    }

    /// Whether the part below its directory names a hidden file or `..`.
    pub(crate) fn names_hidden(&self) -> bool {
        self.alternatives.iter().any(|pattern| {
            let text: String = pattern.iter().filter(|c| **c != '\\').collect();
            text.strip_prefix(&self.folder)
                .unwrap_or(&text)
                .split('/')
                .any(|part| part.starts_with('.'))
        })
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        let name: Vec<char> = name.chars().collect();
        self.alternatives
            .iter()
            .any(|p| GlobMatcher { name: &name, failed: BTreeSet::new() }.matches(p, 0))
    }
}

/// Replaces the first pair of braces by each of its parts, and so on.
fn expand(pattern: &[char], out: &mut Vec<Vec<char>>) -> Result<()> {
    let refuse = |why: &str| {
        let text: String = pattern.iter().collect();
        Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid file pattern \"{text}\": {why}"),
        ))
    };
    let Some(open) =
        (0..pattern.len()).find(|&i| pattern[i] == '{' && (i == 0 || pattern[i - 1] != '\\'))
    else {
        if out.len() == MAX_ALTERNATIVES {
            return refuse("too many alternatives in braces");
        }
        out.push(pattern.to_vec());
        return Ok(());
    };
    let (mut depth, mut starts, mut close) = (0, vec![open + 1], None);
    for i in open..pattern.len() {
        match pattern[i] {
            '{' => depth += 1,
            '}' if depth == 1 => {
                close = Some(i);
                break;
            }
            '}' => depth -= 1,
            ',' if depth == 1 => starts.push(i + 1),
            _ => {}
        }
    }
    let Some(close) = close else { return refuse("a brace is not closed") };
    starts.push(close + 1);
    for part in starts.windows(2) {
        let mut one = pattern[..open].to_vec();
        one.extend_from_slice(&pattern[part[0]..part[1] - 1]);
        one.extend_from_slice(&pattern[close + 1..]);
        expand(&one, out)?;
    }
    Ok(())
}

/// Matches a pattern against a name. Failures after a star are memoized to avoid exponential time.
struct GlobMatcher<'a> {
    name: &'a [char],
    /// Failed pairs of remaining pattern length and position in the name.
    failed: BTreeSet<(usize, usize)>,
}

impl GlobMatcher<'_> {
    /// Whether the pattern matches the name from `at` on.
    fn matches(&mut self, pattern: &[char], at: usize) -> bool {
        let Some((&first, rest)) = pattern.split_first() else { return at == self.name.len() };
        let next = self.name.get(at).copied();
        let hidden = (at == 0 || self.name[at - 1] == '/') && is_hidden(&self.name[at..]);
        match first {
            '*' => {
                if self.failed.contains(&(pattern.len(), at)) {
                    return false;
                }
                let matched = self.star(pattern, rest, at, hidden);
                if !matched {
                    self.failed.insert((pattern.len(), at));
                }
                matched
            }
            '?' => !hidden && next.is_some_and(|c| c != '/') && self.matches(rest, at + 1),
            '[' => match class(rest) {
                Some((set, negated, after)) => {
                    !hidden
                        && next.is_some_and(|c| {
                            c != '/'
                                && set.iter().any(|(from, to)| *from <= c && c <= *to) != negated
                        })
                        && self.matches(after, at + 1)
                }
                None => next == Some('[') && self.matches(rest, at + 1),
            },
            '\\' if !rest.is_empty() => next == Some(rest[0]) && self.matches(&rest[1..], at + 1),
            c => next == Some(c) && self.matches(rest, at + 1),
        }
    }

    fn star(&mut self, pattern: &[char], rest: &[char], at: usize, hidden: bool) -> bool {
        let next = self.name.get(at).copied();
        if let Some(below) = rest.strip_prefix(&['*']) {
            // `**/` also stands for no folder at all.
            let nothing = below.strip_prefix(&['/']).unwrap_or(below);
            return self.matches(nothing, at)
                || (!hidden && next.is_some() && self.matches(pattern, at + 1));
        }
        !hidden
            && (self.matches(rest, at)
                || (next.is_some_and(|c| c != '/') && self.matches(pattern, at + 1)))
    }
}

/// Whether wildcards skip a name's first component. Writers keep unfinished files and manifests in
/// folders such as `_temporary`; `_column=value` is a partition.
fn is_hidden(name: &[char]) -> bool {
    let is_folder = || name.iter().find(|c| matches!(c, '/' | '=')) == Some(&'/');
    name.first() == Some(&'.')
        || name.first() == Some(&'_') && (is_folder() || is_commit_marker(&String::from_iter(name)))
}

/// The files that Hadoop, Spark and Databricks write beside the data. Some hold JSON.
fn is_commit_marker(name: &str) -> bool {
    matches!(name, "_SUCCESS" | "_metadata" | "_common_metadata")
        || !name.contains(['/', '.'])
            && ["_started_", "_committed_"].iter().any(|start| name.starts_with(start))
}

type CharacterClass<'a> = (Vec<(char, char)>, bool, &'a [char]);

/// Parses the class after `[`: its ranges, whether it is negated, and the rest of the pattern.
fn class(pattern: &[char]) -> Option<CharacterClass<'_>> {
    let negated = matches!(pattern.first(), Some('!' | '^'));
    let mut i = usize::from(negated);
    let start = i;
    let mut set = vec![];
    while let Some(&c) = pattern.get(i) {
        if c == ']' && i > start {
            return Some((set, negated, &pattern[i + 1..]));
        }
        if pattern.get(i + 1) == Some(&'-') && pattern.get(i + 2).is_some_and(|e| *e != ']') {
            set.push((c, pattern[i + 2]));
            i += 3;
        } else {
            set.push((c, c));
            i += 1;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_split_into_store_and_pattern() {
        let p = FileLocation::parse("/data/in/flights-*.csv").unwrap();
        assert_eq!(
            (p.store_url.as_str(), p.pattern.folder.as_str(), p.pattern.recursive),
            ("fs:///", "data/in/", false)
        );
        assert_eq!(p.shown("data/in/flights-1.csv"), "/data/in/flights-1.csv");
        let p = FileLocation::parse("s3://bucket/a/**/x-?.parquet?region=eu&endpoint=http://h")
            .unwrap();
        assert_eq!(p.store_url, "s3://bucket?region=eu&endpoint=http://h");
        assert_eq!((p.pattern.folder.as_str(), p.pattern.recursive), ("a/", true));
        assert!(p.pattern.exact.is_none());
        let p = FileLocation::parse("file:///data/x.csv").unwrap();
        assert_eq!(p.pattern.exact.as_deref(), Some("data/x.csv"));
        assert!(FileLocation::parse("/data/").unwrap().pattern.matches("data/x.csv"));
        assert_eq!(
            FileLocation::parse("").unwrap_err().sqlstate(),
            SqlState::INVALID_PARAMETER_VALUE
        );
        assert!(FileLocation::parse("/data/{a,b").is_err());
    }

    #[test]
    fn patterns_match_as_in_a_shell() {
        let cases = [
            ("a/*.csv", "a/x.csv", true),
            ("a/*.csv", "a/b/x.csv", false),
            ("a/*.csv", "a/.x.csv", false),
            ("a/.*.csv", "a/.x.csv", true),
            ("a/**/*.csv", "a/x.csv", true),
            ("a/**/*.csv", "a/b/c/x.csv", true),
            ("a/**", "a/b/c/x.csv", true),
            ("a/**", "a/.git/x", false),
            ("a/**/*.json", "a/_temporary/0/x.json", false),
            ("a/**", "a/b/_eddyline/k/0", false),
            ("a/*/x", "a/_b/x", false),
            ("a/**", "a/b/_SUCCESS", false),
            ("a/*", "a/_committed_17", false),
            ("a/**", "a/_started_on=1/x", true),
            ("a/?b/x", "a/_b/x", false),
            ("a/_*/x", "a/_b/x", true),
            ("a/**/_b/*", "a/c/_b/x", true),
            ("_a/**", "_a/b_c/_x.json", true),
            ("a/**", "a/_day=1/x", true),
            ("*", "", true),
            ("a/x?.csv", "a/xé.csv", true),
            ("a/x[0-9].csv", "a/x5.csv", true),
            ("a/x[!0-9].csv", "a/x5.csv", false),
            ("a/[x.csv", "a/[x.csv", true),
            ("a/{x,y{1,2}}.csv", "a/y2.csv", true),
            ("a/{x,y{1,2}}.csv", "a/y.csv", false),
            ("a/\\*.csv", "a/*.csv", true),
            ("a/\\*.csv", "a/b.csv", false),
            ("a/x.csv", "a/x.csv.gz", false),
            ("a/**/b*/**/x", "a/1/2/b3/4/x", true),
        ];
        for (pattern, name, wanted) in cases {
            assert_eq!(
                GlobPattern::parse(pattern).unwrap().matches(name),
                wanted,
                "{pattern} {name}"
            );
        }
    }

    #[test]
    fn patterns_cost_what_they_are_long() {
        for bad in ["{".repeat(50_000), "{a}".repeat(1000), "{a,b}".repeat(20), "x".repeat(100_000)]
        {
            assert_eq!(
                GlobPattern::parse(&bad).unwrap_err().sqlstate(),
                SqlState::INVALID_PARAMETER_VALUE
            );
        }
        let stars = GlobPattern::parse(&"*a".repeat(500)).unwrap();
        assert!(!stars.matches(&format!("{}b", "a".repeat(1000))));
        assert!(stars.matches(&"a".repeat(1000)));
    }
}
