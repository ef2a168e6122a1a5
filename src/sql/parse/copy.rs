//! COPY and its options.

use super::create::{CopySource, CopyTree, name_list};
use super::{StatementTree, TokenCursor, check_depth};
use crate::statement::{CopyColumns, CopyOptions, FeedDestination};
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

/// `COPY table (columns) FROM STDIN options`, `COPY table | (query) TO STDOUT options`.
pub(crate) fn parse_copy(c: &mut TokenCursor<'_>) -> Result<StatementTree> {
    c.next();
    let source = if c.eat(&Token::LParen) && c.at_words(&["subscribe"]) {
        let feed = super::feed::parse_subscribe(c, FeedDestination::Rows)?;
        c.expect(&Token::RParen)?;
        CopySource::Feed(Box::new(feed))
    } else if c.has_just_passed(&Token::LParen) {
        let mut query = c.sqlparser(|p| p.parse_query())?;
        check_depth(query.as_mut())?;
        c.expect(&Token::RParen)?;
        CopySource::Query(query)
    } else {
        let name = c.object_name()?;
        let columns = if c.at(&Token::LParen) { name_list(c)? } else { Vec::new() };
        CopySource::Table { name, columns }
    };
    let to = c.eat_words(&["to"]);
    if !to {
        c.expect_words(&["from"])?;
    }
    let refused = c.refuse("COPY with a file or program").with_hint(
        "Use COPY ... FROM STDIN or TO STDOUT, \\copy in psql or eddyline sql, read_csv() for a \
         file on the server, or COPY ... TO 'file' (FORMAT parquet).",
    );
    let file = match c.eat_words(&[if to { "stdout" } else { "stdin" }]) {
        true => None,
        false => Some(
            c.string()
                .ok()
                .filter(|_| to && !matches!(source, CopySource::Feed(_)))
                .ok_or_else(|| refused.clone())?,
        ),
    };
    c.eat_words(&["with"]);
    let (mut raw, mut forced) = (BTreeMap::new(), BTreeMap::new());
    let parentheses = c.eat(&Token::LParen);
    while let Some(word) = c.peek_word() {
        c.next();
        if !parentheses && matches!(word.as_str(), "csv" | "binary") {
            raw.insert("format".to_string(), word);
            continue;
        }
        let old = [&["quote"][..], &["null"], &["not", "null"]]
            .into_iter()
            .find(|rest| word == "force" && c.eat_words(rest));
        let word = old.map_or(word, |rest| format!("force_{}", rest.join("_")));
        if matches!(word.as_str(), "force_quote" | "force_null" | "force_not_null") {
            forced.insert(word, forced_columns(c)?);
            c.eat(&Token::Comma);
            continue;
        }
        c.eat_words(&["as"]);
        let value = match c.peek().map(|t| &t.token) {
            Some(Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_)) => c.string()?,
            Some(Token::Word(_))
                if parentheses
                    || word != "header"
                    || ["true", "false", "match"].iter().any(|value| c.at_words(&[value])) =>
            {
                c.identifier()?
            }
            Some(Token::Number(n, _)) => {
                c.next();
                n.clone()
            }
            _ => "true".to_string(),
        };
        raw.insert(word, value);
        c.eat(&Token::Comma);
    }
    if parentheses {
        c.expect(&Token::RParen)?;
    }
    if file.is_some() {
        raw.remove("format")
            .filter(|format| format.eq_ignore_ascii_case("parquet"))
            .ok_or(refused)?;
        if let Some(name) = raw.keys().chain(forced.keys()).next() {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("cannot specify {} in PARQUET mode", name.to_uppercase()),
            ));
        }
    }
    Ok(StatementTree::Copy(Box::new(CopyTree {
        source,
        to,
        file,
        options: copy_options(raw, forced, to)?,
    })))
}

fn copy_options(
    raw: BTreeMap<String, String>,
    mut forced: BTreeMap<String, CopyColumns>,
    to: bool,
) -> Result<CopyOptions> {
    let (csv, binary) = match raw.get("format").map(|f| f.to_lowercase()).as_deref() {
        None | Some("text") => (false, false),
        Some("csv") => (true, false),
        Some("binary") => (false, true),
        Some(other) => {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("COPY format \"{other}\" not recognized"),
            ));
        }
    };
    if binary
        && let Some(name) =
            raw.keys().find(|k| !matches!(k.as_str(), "format" | "freeze" | "encoding"))
    {
        return Err(Error::user(
            SqlState::SYNTAX_ERROR,
            format!("cannot specify {} in BINARY mode", name.to_uppercase()),
        ));
    }
    let for_csv = raw
        .keys()
        .filter(|name| matches!(name.as_str(), "quote" | "escape"))
        .chain(forced.keys())
        .next();
    if let Some(name) = for_csv.filter(|_| !csv) {
        return Err(Error::unsupported(format!(
            "COPY {} is available only in CSV mode",
            name.to_uppercase()
        )));
    }
    if let Some(name) = forced.keys().find(|name| (*name == "force_quote") != to) {
        return Err(Error::unsupported(format!(
            "COPY {} cannot be used with COPY {}",
            name.to_uppercase(),
            if to { "TO" } else { "FROM" }
        )));
    }
    let one = |name: &str, default: char| match raw.get(name) {
        None => Ok(default),
        Some(s) => {
            let mut chars = s.chars();
            match (chars.next(), chars.next()) {
                (Some(ch), None) if ch.is_ascii() => Ok(ch),
                _ => Err(Error::user(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    format!("COPY {name} must be a single one-byte character"),
                )),
            }
        }
    };
    let quote = one("quote", '"')?;
    // Rows are never frozen, and need not be.
    let known = ["format", "delimiter", "null", "quote", "escape", "header", "encoding", "freeze"];
    if let Some(name) = raw.keys().find(|k| !known.contains(&k.as_str())) {
        return Err(Error::user(
            SqlState::SYNTAX_ERROR,
            format!("option \"{name}\" not recognized"),
        ));
    }
    let header = raw.get("header").map(|h| h.to_lowercase()).unwrap_or_else(|| "false".into());
    let header_match = header == "match";
    if header_match && to {
        return Err(Error::unsupported("cannot use \"match\" with HEADER in COPY TO"));
    }
    Ok(CopyOptions {
        csv,
        binary,
        header: !matches!(header.as_str(), "false" | "off" | "0"),
        header_match,
        delimiter: one("delimiter", if csv { ',' } else { '\t' })?,
        null: raw
            .get("null")
            .cloned()
            .unwrap_or_else(|| if csv { String::new() } else { "\\N".to_string() }),
        quote,
        escape: one("escape", quote)?,
        encoding: raw.get("encoding").map(|name| ClientEncoding::named(name)).transpose()?,
        force_quote: forced.remove("force_quote").unwrap_or_default(),
        force_null: forced.remove("force_null").unwrap_or_default(),
        force_not_null: forced.remove("force_not_null").unwrap_or_default(),
    })
}

/// `*`, `(a, b)`, or the old syntax's `a, b`.
fn forced_columns(c: &mut TokenCursor<'_>) -> Result<CopyColumns> {
    if c.eat(&Token::Mul) {
        return Ok(CopyColumns::All);
    }
    if c.at(&Token::LParen) {
        return Ok(CopyColumns::Named(
            name_list(c)?.into_iter().map(|column| column.name).collect(),
        ));
    }
    let mut names = vec![c.identifier()?];
    while c.eat(&Token::Comma) {
        names.push(c.identifier()?);
    }
    Ok(CopyColumns::Named(names))
}
