//! Redacts credentials in SQL text, by the statement's structure and the declared types of options.
//!
//! A credential is the value of an option of a connector, a part of one, an option of a model call,
//! or what follows the name of a secret or a role. The work is done on tokens, so it also covers a
//! statement that is cut off, and a definition that an earlier release damaged.

mod objects;

pub use objects::{redacted_catalog, redacted_definition, redacted_plan};

use crate::parse::{ObjectTree, SqlWords, StatementTree, TextPositions, parse};
use eddyline_expr::functions::{CHAT, EMBEDDING};
use eddyline_protocol::RelationKind;
use eddyline_protocol::connector::options::{self, OptionType, REDACTED};
use eddyline_types::json::{self, Json, JsonKind};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Token, Tokenizer, Whitespace};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

/// Maximum bytes shown of a statement that may hold credentials, because tokenizing it is not
/// charged to a memory budget.
const MAX_SHOWN: usize = 64 << 10;

/// The functions whose first argument has the options of an endpoint.
const MODEL_FUNCTIONS: [&str; 2] = [EMBEDDING, CHAT];

/// The parameters of an object store's URL that hold credentials.
const STORE_CREDENTIALS: [&str; 5] =
    ["secret_access_key=", "session_token=", "account_key=", "sas_token=", "credential="];

/// Where the value of the first of those begins in a URL, or in a part of one.
fn store_credential(text: &str) -> Option<usize> {
    text.match_indices(['?', '&']).find_map(|(at, _)| {
        let name = STORE_CREDENTIALS.iter().find(|name| text[at + 1..].starts_with(**name))?;
        Some(at + 1 + name.len())
    })
}

/// A token and its bytes.
struct Lexeme {
    token: Token,
    bytes: Range<usize>,
}

impl Lexeme {
    fn is_any(&self, words: &[&str]) -> bool {
        matches!(&self.token, Token::Word(word) if word.quote_style.is_none() && words.iter().any(|one| word.value.eq_ignore_ascii_case(one)))
    }

    fn is(&self, word: &str) -> bool {
        self.is_any(&[word])
    }

    fn string(&self) -> Option<&str> {
        string_of(&self.token)
    }

    /// A word, quoted or not, or a string: all can name an option.
    fn name(&self) -> Option<&str> {
        if let Token::Word(word) = &self.token { Some(&word.value) } else { self.string() }
    }
}

fn string_of(token: &Token) -> Option<&str> {
    match token {
        Token::SingleQuotedString(text)
        | Token::EscapedStringLiteral(text)
        | Token::UnicodeStringLiteral(text)
        | Token::NationalStringLiteral(text) => Some(text),
        Token::DollarQuotedString(text) => Some(&text.value),
        _ => None,
    }
}

fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\'', "''"))
}

fn bytes_of(lexemes: &[Lexeme]) -> Option<Range<usize>> {
    Some(lexemes.first()?.bytes.start..lexemes.last()?.bytes.end)
}

/// The lexemes up to the comma or parenthesis that ends an element of a list.
fn element(lexemes: &[Lexeme]) -> &[Lexeme] {
    let mut depth = 0usize;
    let end = lexemes.iter().position(|lexeme| {
        let is_end = depth == 0 && matches!(lexeme.token, Token::Comma | Token::RParen);
        match lexeme.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
            _ => {}
        }
        is_end
    });
    &lexemes[..end.unwrap_or(lexemes.len())]
}

/// The name and the value of `a.b = value` or `a.b TO value`.
fn assignment(lexemes: &[Lexeme]) -> Option<(String, &[Lexeme])> {
    let mut name = lexemes.first()?.name()?.to_lowercase();
    let mut at = 1;
    while lexemes.get(at)?.token == Token::Period {
        name = format!("{name}.{}", lexemes.get(at + 1)?.name()?.to_lowercase());
        at += 2;
    }
    (lexemes[at].token == Token::Eq || lexemes[at].is("to")).then(|| (name, &lexemes[at + 1..]))
}

/// The options in a statement's `WITH (...)`, `ENCODE x (...)`, `SET (...)` and
/// `SET name TO value`.
fn options_of(statement: &[Lexeme]) -> Vec<(String, &[Lexeme])> {
    let mut found = Vec::new();
    let mut depth = 0usize;
    for (at, lexeme) in statement.iter().enumerate() {
        let behind = |back: usize, word: &str| {
            at.checked_sub(back).is_some_and(|before| statement[before].is(word))
        };
        if depth == 0 && lexeme.is("set") {
            found.extend(assignment(element(&statement[at + 1..])));
        }
        if depth == 0
            && lexeme.token == Token::LParen
            && (behind(1, "with") || behind(1, "set") || behind(2, "encode"))
        {
            let mut rest = &statement[at..];
            while let Some((_, items)) =
                rest.split_first().filter(|(mark, _)| mark.token != Token::RParen)
            {
                let item = element(items);
                found.extend(assignment(item));
                rest = &items[item.len()..];
            }
        }
        match lexeme.token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    found
}

/// A CREATE or ALTER from the kind of its object on. EXPLAIN or PREPARE may come before it.
fn from_noun(statement: &[Lexeme]) -> Option<&[Lexeme]> {
    let rest =
        &statement[statement.iter().position(|lexeme| lexeme.is_any(&["create", "alter"]))? + 1..];
    let modifiers = ["or", "replace", "temp", "temporary", "local", "global", "unlogged"];
    Some(&rest[rest.iter().position(|lexeme| !lexeme.is_any(&modifiers))?..])
}

/// The options of a model call as they may be shown; `None`: the text is no JSON object.
/// `is_argument`: it is known to be such options.
fn model_options(text: &str, is_argument: bool) -> Option<Cow<'_, str>> {
    let bytes =
        json::build::parse(text).ok().filter(|bytes| Json(bytes).kind() == JsonKind::Object)?;
    let object = Json(&bytes);
    let names_model =
        ["model", "connection", "api_base"].iter().any(|name| object.get(name).is_some());
    let is_options = is_argument
        || names_model && object.fields().all(|(name, _)| options::find(name).is_some());
    let mut is_changed = false;
    let mut shown = Vec::new();
    for (name, value) in object.fields() {
        let given = if matches!(value.kind(), JsonKind::String | JsonKind::Number) {
            value.text()
        } else {
            REDACTED
        };
        let redacted = options::redacted(name, given);
        is_changed |= redacted != given || given == REDACTED;
        shown.extend_from_slice(if shown.is_empty() { b"{".as_slice() } else { b", " });
        json::print::write_string(name, &mut shown);
        shown.extend_from_slice(b": ");
        if value.kind() == JsonKind::Number && redacted == given {
            shown.extend_from_slice(given.as_bytes());
        } else {
            json::print::write_string(&redacted, &mut shown);
        }
    }
    Some(if is_options && is_changed {
        Cow::Owned(format!("{}}}", String::from_utf8_lossy(&shown)))
    } else {
        Cow::Borrowed(text)
    })
}

/// A cheap test for options of a model call, to avoid tokenizing other statements.
pub fn mentions_models(text: &str) -> bool {
    let has = |name: &&str| {
        text.as_bytes().windows(name.len()).any(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    text.contains("api_") || MODEL_FUNCTIONS.iter().any(has)
}

/// A cheap test for the URL of a function that reads files. That of an object store may also be an
/// argument, a default or a constant that reaches such a function elsewhere.
fn mentions_file_urls(text: &str) -> bool {
    let has = |name: &&str| {
        text.as_bytes().windows(name.len()).any(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut marks = crate::bind::query::files::FILE_FUNCTIONS.iter().chain(&["copy"]);
    text.contains("://") && marks.any(has) || store_credential(text).is_some()
}

/// Whether an expression or a query may hold credentials.
pub fn mentions_credentials(text: &str) -> bool {
    mentions_models(text) || mentions_file_urls(text)
}

/// A constant without the credentials of a store's URL, which may be put together from several.
fn store_url(text: &str) -> Cow<'_, str> {
    match (options::redacted("path", text), store_credential(text)) {
        (Cow::Borrowed(_), Some(at)) if at < text.len() => {
            format!("{}{REDACTED}", &text[..at]).into()
        }
        (shown, _) => shown,
    }
}

/// A line of a plan without the credentials of stores. Constants appear in any operator's text.
pub fn redacted_line(line: &str) -> String {
    let (mut shown, mut rest) = (String::new(), line);
    while let Some(at) = store_credential(rest) {
        shown.extend([&rest[..at], REDACTED]);
        rest = rest[at..].trim_start_matches(|c: char| !"&'\" ".contains(c));
    }
    shown + rest
}

/// A text, its tokens, and what is to be replaced in it.
struct Redaction<'a> {
    text: &'a str,
    comments: Vec<Range<usize>>,
    edits: Vec<(Range<usize>, String)>,
}

impl<'a> Redaction<'a> {
    /// What follows an unterminated quote is redacted.
    fn of(text: &'a str) -> (Self, Vec<Lexeme>) {
        let positions = TextPositions::new(text);
        let mut tokens = Vec::new();
        let is_whole = Tokenizer::new(&PostgreSqlDialect {}, text)
            .tokenize_with_location_into_buf(&mut tokens)
            .is_ok();
        let mut redaction = Redaction { text, comments: Vec::new(), edits: Vec::new() };
        let mut lexemes = Vec::new();
        let mut end = 0;
        for token in tokens {
            let bytes = end..positions.byte_of(token.span.end).max(end);
            end = bytes.end;
            match token.token {
                Token::Whitespace(
                    Whitespace::SingleLineComment { .. } | Whitespace::MultiLineComment(_),
                ) => redaction.comments.push(bytes),
                Token::Whitespace(_) | Token::EOF => {}
                token => lexemes.push(Lexeme { token, bytes }),
            }
        }
        redaction.edits.extend((!is_whole).then(|| (end..text.len(), REDACTED.to_owned())));
        (redaction, lexemes)
    }

    fn hide(&mut self, lexemes: &[Lexeme], shown: &str) {
        self.edits.extend(bytes_of(lexemes).map(|bytes| (bytes, shown.to_owned())));
    }

    /// The options of connectors, and the values of secrets and passwords.
    fn options(&mut self, statement: &[Lexeme]) {
        if let Some(at) = statement
            .iter()
            .position(|lexeme| lexeme.is("files"))
            .filter(|at| statement[..*at].iter().any(|verb| verb.is("apply")))
        {
            return self.hide(&statement[at + 1..], REDACTED);
        }
        let Some(object) = from_noun(statement)
            .or(statement.first().filter(|verb| verb.is("set")).map(|_| statement))
        else {
            return;
        };
        let noun = &object[0];
        if noun.is_any(&["secret", "user", "role"]) {
            let name = if object.get(2).is_some_and(|word| word.is("not")) { 4 } else { 1 };
            return self.hide(object.get(name + 1..).unwrap_or_default(), REDACTED);
        }
        for pair in
            object.windows(2).filter(|pair| pair[0].is("password") && pair[1].string().is_some())
        {
            self.hide(&pair[1..], &quoted(REDACTED));
        }
        if !noun.is_any(&["source", "sink", "table", "connection", "set"]) {
            return;
        }
        let given = options_of(object);
        let has_connector = noun.is_any(&["source", "sink", "connection"])
            || given.iter().any(|(name, _)| name == "connector" || name == "connection")
            || statement[0].is("alter")
                && given
                    .iter()
                    .any(|(_, value)| value.iter().any(|lexeme| lexeme.string().is_some()));
        for (name, value) in &given {
            let is_reference = matches!(value, [word, name] if word.is("secret") && matches!(name.token, Token::Word(_)));
            let is_default = matches!(value, [word] if word.is("default"));
            // A table's `connector` may be misspelt or forgotten. Storage parameters are numbers or
            // booleans.
            let is_text =
                |text: &str| text.parse::<f64>().is_err() && text.parse::<bool>().is_err();
            let may_be_secret = has_connector
                || noun.is("table") && value.iter().filter_map(Lexeme::string).any(is_text);
            if is_reference || is_default || !may_be_secret && options::find(name).is_none() {
                continue;
            }
            // A string continues in one on a later line.
            let strings: Option<String> = value.iter().map(Lexeme::string).collect();
            let written = strings.unwrap_or_else(|| {
                bytes_of(value).map_or(String::new(), |bytes| self.text[bytes].to_owned())
            });
            if let Cow::Owned(shown) = options::redacted(name, &written) {
                self.hide(value, &quoted(&shown));
            }
        }
        if has_connector {
            self.commented_options(statement);
        }
    }

    /// An option that is commented out still has its value.
    fn commented_options(&mut self, statement: &[Lexeme]) {
        let Some(within) = bytes_of(statement) else { return };
        for bytes in self.comments.iter().filter(|bytes| within.contains(&bytes.start)) {
            let comment = self.text[bytes.clone()].trim_end();
            let names = comment.split('=').rev().skip(1).filter_map(|before| {
                before
                    .trim_end_matches([' ', '\'', '"'])
                    .rsplit(|c: char| !c.is_alphanumeric() && !"._-".contains(c))
                    .next()
            });
            let mut types = names
                .filter_map(|name| options::find(&name.trim_start_matches('-').to_lowercase()))
                .map(|option| option.value);
            if types.any(|of| {
                matches!(of, OptionType::Secret | OptionType::Url(_) | OptionType::Location)
            }) {
                self.edits
                    .push((bytes.start..bytes.start + comment.len(), format!("/* {REDACTED} */")));
            }
        }
    }

    /// The options of a model call: in a call, in a constant that a function passes on, and in the
    /// body of a new function.
    fn model_calls(&mut self, statement: &[Lexeme], has_bodies: bool) {
        let is_function =
            has_bodies && from_noun(statement).is_some_and(|object| object[0].is("function"));
        let mut at = 0;
        while let Some(lexeme) = statement.get(at) {
            at += 1;
            if lexeme.name().is_some_and(|name| {
                MODEL_FUNCTIONS.iter().any(|function| name.eq_ignore_ascii_case(function))
            }) && statement.get(at).is_some_and(|next| next.token == Token::LParen)
            {
                let argument = element(&statement[at + 1..]);
                self.model_argument(argument);
                at += argument.len() + 1;
            } else if let Some(text) = lexeme.string().filter(|text| mentions_models(text)) {
                let shown = model_options(text, false)
                    .or_else(|| is_function.then(|| redacted_with(text, false)));
                if let Some(Cow::Owned(shown)) = shown {
                    self.hide(std::slice::from_ref(lexeme), &quoted(&shown));
                }
            }
        }
    }

    /// The URLs of files: in any constant, and in the body of a new function.
    fn file_urls(&mut self, statement: &[Lexeme], has_bodies: bool) {
        let is_function =
            has_bodies && from_noun(statement).is_some_and(|object| object[0].is("function"));
        let mut is_value = false;
        for (at, lexeme) in statement.iter().enumerate() {
            let Some(text) = lexeme.string() else { continue };
            let shown = if is_function && at > 0 && statement[at - 1].is("as") {
                redacted_with(text, false)
            } else if is_value && statement[at - 1].token == Token::StringConcat {
                REDACTED.into()
            } else {
                store_url(text)
            };
            is_value = store_credential(text) == Some(text.len());
            if shown != text {
                self.hide(std::slice::from_ref(lexeme), &quoted(&shown));
            }
        }
    }

    fn model_argument(&mut self, argument: &[Lexeme]) {
        let strings = || {
            argument
                .iter()
                .filter_map(|lexeme| Some((std::slice::from_ref(lexeme), lexeme.string()?)))
        };
        // Options that an expression puts together cannot be told from their names.
        let has_credentials = strings().any(|(_, text)| {
            text.replace("api_key_secret", "").contains("api_key") || text.contains(['@', '?'])
        });
        for (lexeme, text) in strings() {
            match model_options(text, true) {
                Some(Cow::Owned(shown)) => self.hide(lexeme, &quoted(&shown)),
                None if has_credentials => self.hide(lexeme, &quoted(REDACTED)),
                Some(Cow::Borrowed(_)) | None => {}
            }
        }
    }

    fn finish(mut self) -> Cow<'a, str> {
        if self.edits.is_empty() {
            return Cow::Borrowed(self.text);
        }
        self.edits.sort_by_key(|(bytes, _)| (bytes.start, std::cmp::Reverse(bytes.end)));
        let mut shown = String::new();
        let mut end = 0;
        for (bytes, replacement) in &self.edits {
            if bytes.start >= end {
                shown.push_str(&self.text[end..bytes.start]);
                shown.push_str(replacement);
            }
            end = end.max(bytes.end);
        }
        Cow::Owned(shown + &self.text[end..])
    }
}

fn statements(lexemes: &[Lexeme]) -> impl Iterator<Item = &[Lexeme]> {
    lexemes.split(|lexeme| lexeme.token == Token::SemiColon)
}

pub fn redacted_with(text: &str, has_bodies: bool) -> Cow<'_, str> {
    let (mut redaction, lexemes) = Redaction::of(text);
    for statement in statements(&lexemes) {
        redaction.options(statement);
        redaction.model_calls(statement, has_bodies);
    }
    if mentions_file_urls(text) {
        statements(&lexemes).for_each(|statement| redaction.file_urls(statement, has_bodies));
    }
    redaction.finish()
}

/// The part of a text that is shown if it may hold credentials.
fn beginning(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_SHOWN)]
}

/// Statements that have been parsed, as they may be shown or logged. They may be cut off.
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let verb = SqlWords { text, at: 0 }.next();
    let has_options = verb.is_some_and(|(verb, _)| {
        matches!(verb.as_str(), "create" | "alter" | "explain" | "prepare" | "set" | "apply")
    });
    if has_options || text.contains(';') || mentions_credentials(text) {
        redacted_with(beginning(text), true)
    } else {
        Cow::Borrowed(text)
    }
}

/// Whether a text that does not parse may hold credentials: it is anything but queries and DML
/// without model calls.
fn may_hold_credentials(text: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let marks = [
        "create",
        "alter",
        "secret",
        "password",
        "connector",
        "connection",
        "source",
        "sink",
        "user",
        "role",
        "apply",
    ];
    let verb = SqlWords { text, at: 0 }.next();
    let is_query = verb.is_some_and(|(verb, _)| {
        matches!(verb.as_str(), "select" | "insert" | "update" | "delete" | "with" | "values")
    });
    let marks = &marks[..if is_query { 2 } else { marks.len() }];
    mentions_credentials(text)
        || words.any(|word| marks.iter().any(|mark| word.eq_ignore_ascii_case(mark)))
}

/// Where a credential could begin in a text without a known structure: at its first string or
/// comment, or behind its first `=` or the like.
fn first_value(text: &str) -> Option<usize> {
    let (redaction, lexemes) = Redaction::of(text);
    let mut is_secret = false;
    let mut is_next = false;
    let value = lexemes.iter().find(|lexeme| {
        let is_value = is_next || lexeme.string().is_some();
        is_secret |= lexeme.is("secret");
        is_next = lexeme.token == Token::Eq
            || lexeme.is_any(&["password", "to"])
            || is_secret && lexeme.is("as");
        is_value
    });
    let comment =
        redaction.comments.iter().find(|bytes| text[(*bytes).clone()].contains(['=', '\'']));
    let unterminated = redaction.edits.first().map(|(bytes, _)| bytes);
    [value.map(|lexeme| &lexeme.bytes), comment, unterminated]
        .into_iter()
        .flatten()
        .map(|bytes| bytes.start)
        .min()
}

/// A text that does not parse, as it may be shown or logged: up to where a credential could begin.
pub fn unparsed_without_secrets(text: &str) -> Cow<'_, str> {
    if !may_hold_credentials(text) {
        return Cow::Borrowed(text);
    }
    let text = beginning(text);
    first_value(text)
        .map_or(Cow::Borrowed(text), |at| Cow::Owned(format!("{}{REDACTED}", &text[..at])))
}

/// A text that has not been bound, as other sessions may see it: up to its first value, since a
/// misspelt name could hide a credential.
pub fn unbound_without_secrets(text: &str) -> Cow<'_, str> {
    let text = beginning(text);
    let lower = text.to_ascii_lowercase();
    let after_marks = ["password", "secret", "identified", "://"]
        .map(|mark| lower.find(mark).map(|at| at + mark.len()));
    let end = after_marks
        .into_iter()
        .chain([first_value(text)])
        .flatten()
        .min()
        .filter(|end| *end < text.len());
    end.map_or(Cow::Borrowed(text), |end| Cow::Owned(format!("{}{REDACTED}", &text[..end])))
}

/// Whether a syntax error must not quote the text from this byte on: it is in a statement that
/// takes credentials, behind its first value.
pub(crate) fn may_be_credential(text: &str, at: usize) -> bool {
    let before = &text[..at];
    let start = before
        .rfind(';')
        .filter(|end| before[..*end].matches('\'').count().is_multiple_of(2))
        .map_or(0, |end| end + 1);
    let statement = beginning(&text[start..]);
    let words: Vec<String> = SqlWords { text: statement, at: 0 }.map(|(word, _)| word).collect();
    let has = |any: &[&str]| words.iter().any(|word| any.contains(&word.as_str()));
    let nouns = [
        "secret",
        "user",
        "role",
        "source",
        "sink",
        "connection",
        "connector",
        "password",
        "apply",
    ];
    let takes_credentials = has(&MODEL_FUNCTIONS)
        || mentions_file_urls(statement)
        || may_hold_credentials(statement) && has(&nouns);
    takes_credentials && first_value(statement).is_some_and(|value| start + value <= at)
}

/// The text that is stored of a statement. Its query is stored as written, since it is planned
/// again: [`redacted_definition`] is for display.
pub fn definition(kind: RelationKind, text: &str) -> String {
    if !matches!(kind, RelationKind::Source | RelationKind::Table | RelationKind::Sink) {
        return text.to_owned();
    }
    let (mut redaction, lexemes) = Redaction::of(text);
    statements(&lexemes).for_each(|statement| redaction.options(statement));
    redaction.finish().into_owned()
}

/// The connection that a definition names, and the options that it gives itself. The relation's
/// other options are the connection's.
pub fn connection_of(definition: &str) -> Option<(String, BTreeSet<String>)> {
    if !definition.to_lowercase().contains("connection") {
        return None;
    }
    let statements = parse(definition).ok()?;
    let StatementTree::Create(create) = &statements.first()?.tree else { return None };
    let mut own: BTreeSet<String> = create.options.keys().cloned().collect();
    for statement in &statements {
        if let StatementTree::Object(object) = &statement.tree
            && let ObjectTree::Configure { changes, .. } = object.as_ref()
        {
            own.extend(changes.keys().cloned());
        }
    }
    Some((create.options.get("connection")?.clone(), own))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `%` stands for a credential.
    fn assert_redacted(pattern: &str) {
        assert_eq!(without_secrets(&pattern.replace('%', "hush")), pattern.replace('%', REDACTED));
    }

    #[test]
    fn options_are_redacted_by_their_types() {
        for pattern in [
            "CREATE SOURCE s (password VARCHAR) WITH (properties.sasl.password = '%', 'ssl.key.password'='%', topic = 'password', password = SECRET s)",
            "create table é (a int) with (connector = 'file', path = 's3://b/x-?.csv?access_key_id=%&secret_access_key=%&region=x')",
            "CREATE TABLE t (a int) WITH (connector = 'kafka') FORMAT PLAIN ENCODE AVRO (schema.registry = 'http://u:%@h', schema.registry.password = '%')",
            "EXPLAIN CREATE SINK k AS SELECT * FROM t WHERE is_secret = false AND password = 'a' WITH (url = 'https://%@h/p?key=%&%', \"HTTP\".header.x = '%')",
            "CREATE CONNECTION c WITH (redis.url = 'redis://u:%@h:1/0', jdbc.url = 'jdbc:mysql://h:1/d?user=a@b&password=%', pasword /* ' */ = '%')",
            "SELECT 1; ALTER SINK k SET redis.password TO '%'; ALTER TABLE t SET (signature.secret = '%', source_rate_limit = 1)",
            "-- a\n/* b */Alter\tUser /* c */ a %",
            "SET redis.password TO '%'",
            "SELECT openai_embedding('{\"model\": \"m\", \"api_key\": \"%\"}', 'api_key')",
            "CREATE VIEW v AS SELECT embed('{\"model\": \"m\", \"api_key\": \"%\"}'), '{\"api_key\": \"data\"}'",
            "CREATE TABLE t (password text DEFAULT 'a', CHECK (password = 'b')) WITH (fillfactor = 70)",
            "UPDATE t SET password = 'a;'",
        ] {
            assert_redacted(pattern);
        }
    }

    #[test]
    fn every_spelling_of_a_value_is_redacted() {
        for value in [
            "'it''s hush'",
            "E'a\\'hush'",
            "$x$a, hush)$x$",
            "'a'\n'hush'",
            "hush",
            "***'hush'",
            "'a' /* password = 'hush' */",
            "'hush",
        ] {
            let shown = without_secrets(&format!(
                "CREATE SINK k FROM t WITH (password = {value}, host = h)"
            ))
            .into_owned();
            assert!(!shown.contains("hush"), "{shown}");
        }
        for text in [
            "CREATE SINK k FROM t WITH (redis.url = 'redis://u:a/b@c?d=hush@h')",
            "CREATE SINK k FROM t WITH (redis.url = 'redis://u:a?hush@h')",
            "CREATE SINK k FROM t WITH (redis.url = 'redis://u:hush/a#b?c@h:1')",
            "CREATE CONNECTION c WITH (host = 'host=h password=hush')",
            "CREATE TABLE t (a int) WITH (conector = 'kafka', sasl.password = 'hush')",
            "CREATE SINK k FROM t WITH (jdbc.url = 'jdbc:sqlserver://h;user=a;password=hush')",
            "CREATE SINK k FROM t WITH (path = 's3://b/?endpoint=http://u:hush@h')",
            "CREATE SINK k FROM t WITH (\n--password = 'hush',\nhost = 'h')",
            "CREATE SECRET IF NOT EXISTS s WITH (backend = 'meta') AS 'hush'",
            "CREATE FUNCTION f() RETURNS int AS $$ SELECT 1 FROM read_csv('s3://b?key=hush') $$",
            "CREATE FUNCTION f(u text DEFAULT 'gcs://b?credential=hush') RETURNS int RETURN 1",
            "SELECT * FROM load('s3://b/' || 'x.csv?secret_access_key=hush')",
            "SELECT * FROM load('s3://b/x.csv?secret_access_key=' || 'hush')",
            "SELECT Openai_Embedding(jsonb_build_object('model', 'm', 'api_key', 'hush'), 'a')",
            "CREATE FUNCTION f(t text) RETURNS vector LANGUAGE sql AS $$ SELECT \
             openai_embedding('{\"api_key\": \"hush\"}', t) $$",
        ] {
            assert!(!without_secrets(text).contains("hush"), "{}", without_secrets(text));
        }
    }

    #[test]
    fn text_that_does_not_parse_ends_before_its_first_value() {
        for text in [
            "CRATE SOURCE s WITH (password = 'hush')",
            "CREATE SOURCE s WITH (password 'hush')",
            "CREATE SOURCE s WITH (password = 'it's hush')",
            "SELECT 1 CREATE SECRET s AS 'hush'",
            "CREATE SECRET s AS hush",
            "ALTER USER u PASSWORD hush",
            "ALTR USER u PASSWORD 'hush",
            "ALTER USER u PASSWORD 'hush",
        ] {
            let shown =
                format!("{} {:?}", unparsed_without_secrets(text), parse(text).unwrap_err());
            assert!(!shown.contains("hush"), "{shown}");
        }
        assert_eq!(unparsed_without_secrets("SELECT 'a' FROM FROM"), "SELECT 'a' FROM FROM");
    }

    #[test]
    fn a_stored_query_is_as_written() {
        let text = "CREATE SINK k AS SELECT openai_embedding('{\"api_key\": \"a\"}', b) FROM t \
                    WHERE is_secret = false WITH (password = '%')";
        assert_eq!(
            definition(RelationKind::Sink, &text.replace('%', "hush")),
            text.replace('%', REDACTED)
        );
    }
}
