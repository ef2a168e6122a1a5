//! A statement as `pg_stat_statements` shows it: without constants and comments.

use crate::literals::token;
use eddyline_system::StatementShape;
use std::fmt::Write;
use std::hash::{DefaultHasher, Hasher};

/// Statements that agree in so many bytes count as one.
const MAX_BYTES: usize = 2048;

/// The length of the constant or parameter that a text starts with.
fn constant(text: &str) -> Option<usize> {
    match text.as_bytes() {
        [b'$', b'0'..=b'9', ..] => Some(1 + token(&text[1..])?.len()),
        [b'$', ..] => {
            let tag = &text[..text[1..].find('$')? + 2];
            Some(text[tag.len()..].find(tag)? + 2 * tag.len())
        }
        [b'e' | b'E', b'\'', ..] => {
            let mut end = 2;
            loop {
                match text.as_bytes().get(end..)? {
                    [b'\\', ..] | [b'\'', b'\'', ..] => end += 2,
                    [b'\'', ..] => return Some(end + 1),
                    _ => end += 1,
                }
            }
        }
        [b'\'' | b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => token(text).map(str::len),
        _ => None,
    }
}

/// Finds the places where a number is a column's position: the items of ORDER BY and GROUP BY.
#[derive(Default)]
struct OrdinalTracker {
    depth: usize,
    /// The depths of the open lists.
    lists: Vec<usize>,
    starts_item: bool,
}

impl OrdinalTracker {
    fn advance(&mut self, word: &str) {
        let is_by = word.eq_ignore_ascii_case("by");
        if word == ")"
            || ["select", "values", "set", "returning"]
                .iter()
                .any(|keyword| word.eq_ignore_ascii_case(keyword))
        {
            self.lists.retain(|depth| *depth < self.depth);
        }
        self.depth = (self.depth + usize::from(word == "(" || word == "["))
            .saturating_sub(usize::from(word == ")" || word == "]"));
        self.lists.extend(is_by.then_some(self.depth));
        self.starts_item = is_by || word == "," && self.lists.last() == Some(&self.depth);
    }
}

/// `has_options`: it may hold a credential that is no string.
pub(crate) fn of(sql: &str, has_options: bool) -> StatementShape {
    let sql = if has_options { eddyline_sql::without_secrets(sql) } else { sql.into() };
    let (mut rest, mut text, mut hasher, mut constants) =
        (sql.trim(), String::new(), DefaultHasher::new(), 0);
    let mut ordinals = OrdinalTracker::default();
    while text.len() < MAX_BYTES {
        if let Some(length) = constant(rest)
            .filter(|length| !ordinals.starts_item || rest[..*length].parse::<u16>().is_err())
        {
            constants += 1;
            // Writing to a `String` cannot fail.
            let _ = write!(text, "${constants}");
            hasher.write_u8(b'$');
            rest = &rest[length..];
            continue;
        }
        let Some(word) = token(rest) else { break };
        rest = &rest[word.len()..];
        if word.trim().is_empty() || word.starts_with("--") || word.starts_with("/*") {
            text.extend((!text.ends_with(' ')).then_some(' '));
            continue;
        }
        ordinals.advance(word);
        text.push_str(&word[..word.floor_char_boundary(MAX_BYTES)]);
        word.bytes().chain([0]).for_each(|byte| {
            hasher.write_u8(if word.starts_with('"') { byte } else { byte.to_ascii_lowercase() })
        });
    }
    StatementShape {
        id: hasher.finish(),
        text: [text.trim(), if rest.is_empty() { "" } else { " ..." }].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_of_columns_are_kept() {
        let shape = of("SELECT (SELECT a GROUP BY 1), 5 ORDER BY f(a, 7), 2 LIMIT 3", false);
        assert_eq!(shape.text, "SELECT (SELECT a GROUP BY 1), $1 ORDER BY f(a, $2), 2 LIMIT $3");
    }

    #[test]
    fn no_constant_is_kept() {
        let shape = of(
            "/* x */ SELECT t1.a, E'a\\'b', $q$c$q$\n FROM t1 WHERE b='it''s' AND c = 1.5",
            false,
        );
        assert_eq!(shape.text, "SELECT t1.a, $1, $2 FROM t1 WHERE b=$3 AND c = $4");
        assert_eq!(shape.id, of("select t1.a,1,2 from t1 where b = $1 and c = $2", false).id);
        assert!(!of("CREATE CONNECTION c WITH (password = hunter)", true).text.contains("hunter"));
    }
}
