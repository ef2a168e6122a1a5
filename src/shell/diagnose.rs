//! `eddyline ctl diagnose`: writes a diagnostic report without user rows or secrets.

use super::output::{describe, objects};
use eddyline_env::clock;
use eddyline_session::without_secrets;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::Client;

const METRICS_TIMEOUT: Duration = Duration::from_secs(10);
/// Columns with user data, which are redacted entirely. In the `QUOTING` columns only quoted text
/// is.
const PRIVATE: [&str; 2] = ["payload", "row"];
const QUOTING: [(&str, char); 4] =
    [("message", '"'), ("last_error", '"'), ("reason", '"'), ("statement", '\'')];
/// Columns with SQL text.
const SQL: [&str; 2] = ["statement", "definition"];
/// Row limit for long tables; the newest rows are kept.
const ROWS: usize = 10_000;

/// Writes the file; gives its path.
pub(super) async fn diagnose(
    client: &Client,
    http: Option<String>,
    host: &str,
    file: Option<PathBuf>,
) -> Result<PathBuf, String> {
    let of = |error: tokio_postgres::Error| describe(&error);
    let names = "SELECT table_name FROM information_schema.tables WHERE table_schema = \
                 'eddy_catalog' ORDER BY 1";
    let mut tables = serde_json::Map::new();
    for name in objects(client, names)
        .await
        .map_err(of)?
        .iter()
        .filter_map(|row| row["table_name"].as_str())
    {
        let rows = match objects(client, &format!("SELECT * FROM eddy_catalog.{name} LIMIT {ROWS}"))
            .await
        {
            Ok(rows) => rows.into_iter().map(redact_row).collect(),
            // A failing table must not abort the report.
            Err(error) => json!({ "error": describe(&error) }),
        };
        tables.insert(name.to_owned(), rows);
    }
    let address = tables["settings"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|row| row["name"] == "http_listen");
    let port = address
        .and_then(|row| row["value"].as_str()?.rsplit_once(':'))
        .map(|(_, port)| port.to_owned());
    let metrics = match http.or_else(|| port.map(|port| format!("{host}:{port}"))) {
        Some(address) => clock::timeout(METRICS_TIMEOUT, metrics(&address))
            .await
            .unwrap_or_else(|| Err("timed out".into())),
        None => Err("the server's HTTP address is unknown".into()),
    };
    let metrics = metrics.unwrap_or_else(|why| format!("# {why}"));
    let told = json!({ "asked_by": env!("CARGO_PKG_VERSION"), "at_ms": clock::unix_millis(), "tables": tables, "metrics": metrics });
    let file = file.unwrap_or_else(|| {
        format!("eddyline-diagnosis-{}.json", clock::unix_millis() / 1000).into()
    });
    write(&file, &told).map_err(|e| format!("{}: {e}", file.display()))?;
    Ok(file)
}

fn write(file: &Path, told: &Value) -> std::io::Result<()> {
    std::fs::write(file, serde_json::to_string_pretty(told)? + "\n")
}

/// Removes user data and credentials from a row.
fn redact_row(mut row: Value) -> Value {
    for (name, value) in row.as_object_mut().into_iter().flatten() {
        if PRIVATE.contains(&name.as_str()) && !value.is_null() {
            *value = "left out".into();
        } else if let Value::String(text) = value {
            // The server may be of a release that shows credentials.
            if SQL.contains(&name.as_str()) {
                *text = without_secrets(text).into_owned();
            }
            if let Some((_, quote)) = QUOTING.iter().find(|(of, _)| of == name) {
                *text = unquoted(text, *quote);
            }
        }
    }
    row
}

/// A text without what stands between quotes.
fn unquoted(text: &str, quote: char) -> String {
    let outside = |(n, part)| if n % 2 == 0 { part } else { "..." };
    text.split(quote).enumerate().map(outside).collect::<Vec<_>>().join(&quote.to_string())
}

async fn metrics(address: &str) -> Result<String, String> {
    let read = async {
        let mut socket = TcpStream::connect(address).await?;
        socket
            .write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())
            .await?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = read.await.map_err(|e| format!("http://{address}/metrics: {e}"))?;
    answer
        .split_once("\r\n\r\n")
        .map(|(_, body)| body.to_owned())
        .ok_or_else(|| format!("http://{address}/metrics returned an unexpected response"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_rows_and_passwords_are_redacted() {
        let told = redact_row(
            json!({"payload": "abc", "row": null, "n": 1, "statement": "ALTER USER u PASSWORD 'hidden'"}),
        );
        assert_eq!(
            (&told["payload"], &told["row"], &told["n"]),
            (&json!("left out"), &Value::Null, &json!(1))
        );
        assert!(!told.to_string().contains("hidden"), "{told}");
        let told = redact_row(
            json!({"message": "column \"n\": \"many\" is no number", "definition": "SELECT 'a'"}),
        );
        assert_eq!(
            told,
            json!({"message": "column \"...\": \"...\" is no number", "definition": "SELECT 'a'"})
        );
    }
}
