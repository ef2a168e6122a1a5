//! What a statement's text says of passwords and keys is shown to nobody who reads the catalog.

use crate::parse::Words;
use eddyline_protocol::RelationKind;
use regex::{Captures, Regex};
use std::borrow::Cow;
use std::sync::LazyLock;

/// `properties.sasl.password = '...'`, and `secret_access_key=...` inside a URL.
static SECRETS: LazyLock<Regex> = LazyLock::new(|| {
    let names = r#"(?:password|secret|secret_access_key|session_token)["']?"#;
    let gap = r"(?:\s|--[^\n]*\n|/\*(?s:.)*?\*/)*";
    let pattern = format!(r#"(?i)({names}{gap}={gap})(secret\s+[\w"]+|'(?:[^']|'')*'|[^&'\s,)]+)"#);
    Regex::new(&pattern).expect("the pattern is right")
});

/// A statement's text for people who did not write it.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    // Most statements are told by how they begin.
    let start = text.trim_start();
    let is_one = ["creat", "alter"].iter().any(|verb| start.get(..5).is_some_and(|first| first.eq_ignore_ascii_case(verb)));
    if !is_one && !start.starts_with("--") && !start.starts_with("/*") {
        return Cow::Borrowed(text);
    }
    let mut words = Words { text, at: 0 };
    let (verb, noun) = (words.next(), words.next());
    let is = |word: &Option<(String, bool)>, any: &[&str]| word.as_ref().is_some_and(|(word, _)| any.contains(&word.as_str()));
    if is(&verb, &["create", "alter"]) && is(&noun, &["secret", "user", "role"]) {
        // The name is next; behind it may be what nobody is to see.
        words.next();
        return Cow::Owned(format!("{} ***", &text[..words.at]));
    }
    SECRETS.replace_all(text, hidden)
}

fn hidden(found: &Captures<'_>) -> String {
    // The name of a secret is none.
    if found[2].to_ascii_lowercase().starts_with("secret ") {
        return found[0].to_owned();
    }
    format!("{}{}", &found[1], if found[2].starts_with('\'') { "'***'" } else { "***" })
}

/// The text that is kept of a statement. Queries of views are kept as they are: they are planned again.
pub(crate) fn definition(kind: RelationKind, text: &str) -> String {
    match kind {
        RelationKind::Source | RelationKind::Table | RelationKind::Sink => SECRETS.replace_all(text, hidden).into_owned(),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_secrets_are_hidden() {
        let text = "CREATE SOURCE s (password VARCHAR) WITH (properties.sasl.password = 'it''s', 'ssl.key.password'='x', topic = 'password', sasl.password = SECRET s, \
                    path = 's3://b/*?access_key_id=me&secret_access_key=abc+/=&region=x')";
        let shown = definition(RelationKind::Source, text);
        let wanted = "CREATE SOURCE s (password VARCHAR) WITH (properties.sasl.password = '***', 'ssl.key.password'='***', topic = 'password', sasl.password = SECRET s, \
                      path = 's3://b/*?access_key_id=me&secret_access_key=***&region=x')";
        assert_eq!(shown, wanted);
        assert_eq!(definition(RelationKind::View, text), text);
        assert_eq!(without_secrets(text), wanted);
        assert_eq!(without_secrets("create secret s with (backend = 'meta') as 'it''s'"), "create secret s ***");
        assert_eq!(
            without_secrets("-- a\n/* b */Alter\tUser /* c */ a WITH PASSWORD E'x' SUPERUSER"),
            "-- a\n/* b */Alter\tUser /* c */ a ***"
        );
        assert_eq!(without_secrets("CREATE SOURCE s WITH (password /* ' */ = 'x')"), "CREATE SOURCE s WITH (password /* ' */ = '***')");
        assert_eq!(without_secrets("SELECT 'password = 1'"), "SELECT 'password = 1'");
    }
}
