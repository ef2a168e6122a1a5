//! Runs SQL over the PostgreSQL wire protocol.

use super::TIMEOUT;
use std::time::{Duration, Instant};
use tokio_postgres::{Client, SimpleQueryMessage};

/// Rows of a query as text, NULL as `NULL`.
pub async fn rows(client: &Client, sql: &str) -> Vec<Vec<String>> {
    let messages =
        client.simple_query(sql).await.unwrap_or_else(|e| panic!("{sql}: {}", error_text(&e)));
    let cells = |row: &tokio_postgres::SimpleQueryRow| {
        (0..row.len()).map(|i| row.get(i).unwrap_or("NULL").to_owned()).collect()
    };
    messages
        .iter()
        .filter_map(|m| if let SimpleQueryMessage::Row(row) = m { Some(cells(row)) } else { None })
        .collect()
}

/// The single value of a query.
pub async fn value(client: &Client, sql: &str) -> String {
    let rows = rows(client, sql).await;
    assert_eq!(rows.len(), 1, "{sql}: {rows:?}");
    rows[0][0].clone()
}

/// Runs statements.
pub async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.unwrap_or_else(|e| panic!("{sql}: {}", error_text(&e)));
}

/// SQLSTATE and message of a statement that must fail.
pub async fn refused(client: &Client, sql: &str) -> (String, String) {
    let error = client.simple_query(sql).await.expect_err(sql);
    let db = error.as_db_error().unwrap_or_else(|| panic!("{sql}: {}", error_text(&error)));
    (db.code().code().to_owned(), db.message().to_owned())
}

/// SQLSTATE, message and detail.
pub fn error_text(error: &tokio_postgres::Error) -> String {
    error.as_db_error().map_or_else(
        || error.to_string(),
        |e| format!("[{}] {} {:?}", e.code().code(), e.message(), e.detail()),
    )
}

/// Polls a query until its rows satisfy `fits`.
pub async fn until(
    client: &Client,
    sql: &str,
    fits: impl Fn(&[Vec<String>]) -> bool,
) -> Vec<Vec<String>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let now = rows(client, sql).await;
        if fits(&now) {
            return now;
        }
        assert!(Instant::now() < deadline, "{sql} stays at {now:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Retries a statement after any error, for at most `TIMEOUT`.
pub async fn run_with_retries(client: &Client, sql: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = client.batch_execute(sql).await {
        assert!(Instant::now() < deadline, "{sql}: {error:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
