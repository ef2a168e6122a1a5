//! Keeps decisions from reading the words of an error, which anyone may reword.
//!
//! Our errors have a kind, a SQLSTATE and a cause for that. Only the files that translate another
//! program's errors may search a message.

/// The files that show or copy a hint.
const SHOW_HINTS: &[&str] = &[
    "src/connect/connectors/database/cdc/evolution.rs",
    "src/connect/common/redact.rs",
    "src/connect/source/mod.rs",
    "src/http/failure.rs",
    "src/node/mod.rs",
    "src/pgwire/reply.rs",
    "src/rpc/frame.rs",
    "src/shell/output.rs",
    "src/types/error.rs",
];

/// The files that search messages, and whose messages they are.
const FOREIGN_ERRORS: &[(&str, &str)] = &[
    ("src/connect/connectors/clickhouse/mod.rs", "ClickHouse"),
    ("src/connect/connectors/database/mongodb/client.rs", "MongoDB"),
    ("src/connect/connectors/database/mysql/client.rs", "MySQL"),
    ("src/connect/connectors/database/sink/references.rs", "PostgreSQL and MySQL"),
    ("src/connect/connectors/kafka/client.rs", "librdkafka"),
    ("src/expr/errors.rs", "DataFusion and Arrow"),
    ("src/objects/failure.rs", "opendal"),
    ("src/sql/parse/text.rs", "sqlparser"),
    ("src/udf/flight/mod.rs", "Arrow Flight"),
    ("src/udf/javascript/mod.rs", "QuickJS"),
];

/// How an error's words are read, as a call or from a variable.
const WORDS: &[&str] = &[
    "message()",
    "detail()",
    "error.to_string()",
    "e.to_string()",
    "message",
    "detail",
    "hint",
    "reason",
    "outage",
];
const SEARCHES: &[&str] =
    &[".contains(", ".starts_with(", ".ends_with(", ".strip_suffix(", ".split_once(", ".find("];

/// A file's code before its tests, without comments and white space.
fn code(source: &str) -> String {
    let lines = source.lines().take_while(|line| !line.starts_with("mod tests {"));
    lines
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(str::split_whitespace)
        .collect()
}

/// What a file does wrong.
pub(crate) fn violations(file: &str, source: &str) -> Vec<String> {
    let is_test =
        file.ends_with("_test.rs") || file.split('/').any(|part| part.starts_with("test"));
    if is_test || !file.starts_with("src/") {
        return Vec::new();
    }
    let code = code(source);
    let mut found = Vec::new();
    if code.contains(".hint()") && !SHOW_HINTS.contains(&file) {
        found.push(".hint()".to_owned());
    }
    let compared =
        ["message()==", "message()!=", "detail()==Some(", "hint().is_"].map(String::from);
    let searched = WORDS
        .iter()
        .flat_map(|words| SEARCHES.iter().map(move |search| format!("{words}{search}")));
    if FOREIGN_ERRORS.iter().all(|(foreign, _)| *foreign != file) {
        let is_name = |before: &str| before.ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let occurs = |pattern: &String| {
            code.match_indices(pattern)
                .any(|(at, _)| !(pattern.starts_with("e.") && is_name(&code[..at])))
        };
        found.extend(searched.chain(compared).filter(occurs));
    }
    let report =
        |pattern| format!("{file}: `{pattern}` reads an error's words; decide by an ErrorCause");
    found.into_iter().map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::violations;

    #[test]
    fn a_decision_by_words_is_found_outside_tests_and_translators() {
        for source in [
            "error.hint().is_some_and(|h| h.contains(\"RECOVER\"))",
            "if error\n    .message()\n    .contains(\"x\")",
            "error.message() == cut().message()",
            "reason.starts_with(BUDGET)",
        ] {
            assert!(!violations("src/session/a.rs", source).is_empty(), "{source}");
            assert!(violations("src/session/a.rs", &format!("mod tests {{\n{source}")).is_empty());
        }
        assert!(violations("src/expr/errors.rs", "message.contains(\"x\")").is_empty());
        assert!(violations("src/session/a.rs", "name.to_string().contains(mark)").is_empty());
        assert!(!violations("src/connect/lib.rs", "error.hint().is_none()").is_empty());
    }
}
