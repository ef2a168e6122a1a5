//! COPY FROM STDIN, COPY TO STDOUT and `\copy`.

use super::input::{ShellInput, open_text};
use super::output::{describe, describe_in};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use tokio_postgres::Client;

const CHUNK_BYTES: u64 = 64 << 10;

/// Runs COPY TO STDOUT. The output is opened only once the server has accepted the statement.
pub(super) async fn copy_out<W: Write>(
    client: &Client,
    sql: &str,
    open: impl FnOnce() -> io::Result<W>,
) -> Result<(), String> {
    let mut data =
        std::pin::pin!(client.copy_out(sql).await.map_err(|error| describe_in(&error, sql))?);
    let mut out = open().map_err(|error| error.to_string())?;
    while let Some(bytes) = data.next().await {
        out.write_all(&bytes.map_err(|error| describe(&error))?)
            .map_err(|error| error.to_string())?;
    }
    out.flush().map_err(|error| error.to_string())
}

/// Sends chunks up to an empty one.
async fn copy_in(
    client: &Client,
    sql: &str,
    mut next: impl FnMut() -> io::Result<Vec<u8>>,
) -> Result<(), String> {
    let mut sink =
        std::pin::pin!(client.copy_in(sql).await.map_err(|error| describe_in(&error, sql))?);
    while let Some(chunk) =
        Some(next().map_err(|error| error.to_string())?).filter(|chunk| !chunk.is_empty())
    {
        sink.feed(Bytes::from(chunk)).await.map_err(|error| describe(&error))?;
    }
    println!("COPY {}", sink.finish().await.map_err(|error| describe(&error))?);
    Ok(())
}

/// Runs COPY FROM STDIN with the input's lines up to `\.`.
pub(super) async fn copy_lines(
    client: &Client,
    sql: &str,
    input: &mut ShellInput,
) -> Result<(), String> {
    let (is_terminal, mut has_ended) = (input.is_terminal(), false);
    let mut next = || {
        let line = if has_ended { Vec::new() } else { input.read_line(">> ")? };
        has_ended = line.is_empty() || line.trim_ascii_end() == b"\\.";
        Ok(if has_ended { Vec::new() } else { line })
    };
    let copied = copy_in(client, sql, &mut next).await;
    // After an error, the remaining rows must not run as statements.
    while !is_terminal
        && !io::IsTerminal::is_terminal(&io::stdin())
        && next().is_ok_and(|line| !line.is_empty())
    {}
    copied
}

/// Splits at white space outside of quotes and parentheses.
fn words(text: &str) -> Vec<&str> {
    let (mut quote, mut depth) = (None, 0);
    let is_gap = |c: char| {
        match (quote, c) {
            (Some(open), _) if open == c => quote = None,
            (None, '\'' | '"') => quote = Some(c),
            (None, '(') => depth += 1,
            (None, ')') => depth -= 1,
            _ => {}
        }
        quote.is_none() && depth == 0 && c.is_whitespace()
    };
    text.split(is_gap).filter(|word| !word.is_empty()).collect()
}

/// `\copy table FROM 'file' options`, `\copy {table | (query)} TO 'file' options`.
pub(super) async fn command(
    client: &Client,
    argument: &str,
    input: &mut ShellInput,
) -> Result<(), String> {
    let words = words(argument);
    let at = words
        .iter()
        .position(|word| ["from", "to"].contains(&word.to_lowercase().as_str()))
        .filter(|at| at + 1 < words.len());
    let at = at.ok_or(
        "Usage: \\copy table FROM 'file' CSV HEADER, or \\copy {table | (query)} TO 'file' CSV \
         HEADER",
    )?;
    let (is_out, file) = (words[at].eq_ignore_ascii_case("to"), words[at + 1]);
    let sql = format!(
        "COPY {} {} {}",
        words[..at].join(" "),
        if is_out { "TO STDOUT" } else { "FROM STDIN" },
        words[at + 2..].join(" ")
    );
    let name = file
        .strip_prefix('\'')
        .and_then(|name| name.strip_suffix('\''))
        .map_or(file.to_owned(), |name| name.replace("''", "'"));
    let path = name
        .strip_prefix("~/")
        .zip(std::env::home_dir())
        .map_or(PathBuf::from(&name), |(rest, home)| home.join(rest));
    let named = |error: io::Error| io::Error::other(format!("{name}: {error}"));
    match (file.to_lowercase().as_str(), is_out) {
        ("program" | "pstdin", _) => {
            Err(format!("\\copy with {} is not supported", file.to_uppercase()))
        }
        ("stdin", false) => copy_lines(client, &sql, input).await,
        ("stdout" | "pstdout", true) => copy_out(client, &sql, || Ok(io::stdout())).await,
        (_, true) => {
            copy_out(client, &sql, || {
                std::fs::File::create(&path).map(io::BufWriter::new).map_err(named)
            })
            .await
        }
        (_, false) => {
            let mut file = open_text(&path).map_err(|error| named(error).to_string())?;
            let next = || {
                let mut chunk = Vec::new();
                file.by_ref()
                    .take(CHUNK_BYTES)
                    .read_to_end(&mut chunk)
                    .map(|_| chunk)
                    .map_err(named)
            };
            copy_in(client, &sql, next).await
        }
    }
}
