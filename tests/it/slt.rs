//! SQL scripts (`tests/slt/*.slt`, in the format of sqllogictest), run against the server as a
//! client sees it.
//!
//! The expected results are PostgreSQL's: with `EDDYLINE_POSTGRES` (see `harness/postgres.rs`) the
//! same files run against that server, where a materialized view is created as a plain view, since
//! both must equal the batch answer. With `BLESS=1` beside it, its answers are written into the
//! files; what differs on purpose stands in a record of its own with `skipif postgresql`.

use crate::harness::postgres::PostgresServer;
use crate::harness::{TestServer, error_text};
use sqllogictest::{AsyncDB, DBOutput, DefaultColumnType, Runner};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

/// Where a script's tables are in PostgreSQL.
const SCHEMA: &str = "slt";

/// An error with its SQLSTATE.
#[derive(Debug)]
struct StatementError {
    state: Option<String>,
    words: String,
}

impl std::fmt::Display for StatementError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.words)
    }
}

impl std::error::Error for StatementError {}

impl From<tokio_postgres::Error> for StatementError {
    fn from(error: tokio_postgres::Error) -> Self {
        let words = match error.as_db_error() {
            Some(e) => format!("[{}] {}", e.code().code(), e.message()),
            None => error_text(&error),
        };
        StatementError { state: error.code().map(|c| c.code().to_owned()), words }
    }
}

struct Session {
    client: Client,
    postgres: bool,
}

impl Session {
    async fn open(parameters: &str, postgres: bool) -> Result<Self, StatementError> {
        let (client, connection) = tokio_postgres::connect(parameters, NoTls).await?;
        tokio::spawn(async move {
            let _ = connection.await;
        });
        if postgres {
            client.batch_execute(&format!("SET search_path = {SCHEMA}")).await?;
        }
        Ok(Session { client, postgres })
    }
}

/// The letter of a column in a `query` line: what the extended protocol describes must fit what the
/// simple one sends.
fn letter(of: &Type) -> DefaultColumnType {
    match *of {
        Type::INT2 | Type::INT4 | Type::INT8 => DefaultColumnType::Integer,
        Type::FLOAT4 | Type::FLOAT8 | Type::NUMERIC => DefaultColumnType::FloatingPoint,
        _ => DefaultColumnType::Text,
    }
}

#[async_trait::async_trait]
impl AsyncDB for Session {
    type Error = StatementError;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<DefaultColumnType>, StatementError> {
        let sql =
            if self.postgres { sql.replace("MATERIALIZED VIEW", "VIEW") } else { sql.to_owned() };
        let first = sql.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
        let returning = sql.to_ascii_uppercase().contains(" RETURNING ");
        if !returning
            && !["SELECT", "WITH", "VALUES", "SHOW", "EXPLAIN", "FETCH", "TABLE", "EXECUTE"]
                .contains(&first.as_str())
        {
            let done = self.client.simple_query(&sql).await?;
            let count = done.iter().find_map(|m| {
                if let SimpleQueryMessage::CommandComplete(n) = m { Some(*n) } else { None }
            });
            return Ok(DBOutput::StatementComplete(count.unwrap_or(0)));
        }
        let types =
            self.client.prepare(&sql).await?.columns().iter().map(|c| letter(c.type_())).collect();
        let mut rows = Vec::new();
        for message in self.client.simple_query(&sql).await? {
            if let SimpleQueryMessage::Row(row) = message {
                let cell = |i| match row.get(i) {
                    None => "NULL".to_owned(),
                    Some("") => "(empty)".to_owned(),
                    Some(text) => text.to_owned(),
                };
                rows.push((0..row.len()).map(cell).collect());
            }
        }
        Ok(DBOutput::Rows { types, rows })
    }

    async fn shutdown(&mut self) {}

    fn engine_name(&self) -> &str {
        if self.postgres { "postgresql" } else { "eddyline" }
    }

    async fn sleep(time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn error_sql_state(error: &StatementError) -> Option<String> {
        error.state.clone()
    }
}

/// The scripts, sorted.
fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slt");
    let mut all: Vec<_> = std::fs::read_dir(folder)
        .expect("the folder")
        .map(|e| e.expect("an entry").path())
        .collect();
    all.retain(|p| p.extension().is_some_and(|e| e == "slt"));
    all.sort();
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_give_what_postgres_gives() {
    if std::env::var_os("EDDYLINE_POSTGRES").is_some() {
        run_scripts(Some(PostgresServer::start().await)).await;
    }
    run_scripts(None).await;
}

/// Runs the scripts on `reference`, or else each on a new server.
async fn run_scripts(reference: Option<PostgresServer>) {
    let bless = reference.is_some() && std::env::var_os("BLESS").is_some();
    let only = std::env::var("EDDYLINE_SLT").ok();
    let mut failures = Vec::new();
    let mut ran = 0;
    for file in files() {
        let name = file.file_name().expect("a name").to_string_lossy().into_owned();
        if only.as_ref().is_some_and(|o| !name.contains(o.as_str())) {
            continue;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let server = if reference.is_none() { Some(TestServer::start(dir.path())) } else { None };
        let parameters = match (&reference, &server) {
            (Some(reference), _) => {
                reference.connect(SCHEMA).await;
                reference.parameters.clone()
            }
            (None, Some(server)) => format!("postgres://root@{}/dev", server.pg),
            (None, None) => unreachable!("one of the two is there"),
        };
        let postgres = reference.is_some();
        let mut runner = Runner::new(|| Session::open(&parameters, postgres));
        runner.with_column_validator(sqllogictest::strict_column_validator);
        let done = if bless {
            let write = runner.update_test_file(
                &file,
                " ",
                sqllogictest::default_validator,
                sqllogictest::default_normalizer,
                sqllogictest::strict_column_validator,
            );
            write.await.map_err(|e| e.to_string())
        } else {
            runner.run_file_async(&file).await.map_err(|e| e.to_string())
        };
        if let Err(error) = done {
            failures.push(format!("{name}: {error}"));
        }
        ran += 1;
    }
    println!("{ran} scripts");
    assert!(ran > 0);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
