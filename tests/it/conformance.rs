//! Statements for the constructs of PostgreSQL's manual, with the answers of PostgreSQL 15
//! (`tests/conformance/*.cases`).
//!
//! A case is a line of statements, then its answer on an indented line. A further indented line
//! marks a known gap: `refused`, `refused in a view`, or `differs: reason`. A mark that no longer
//! holds fails the test too. Each case is rolled back. With `EDDYLINE_POSTGRES` and `BLESS=1` the
//! answers are recorded anew. `EDDYLINE_CASES` names one file to run instead of all.

use crate::harness::postgres::PostgresServer;
use crate::harness::{TestServer, error_text, run, sized};
use eddyline_expr::rules;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio_postgres::types::Kind;
use tokio_postgres::{Client, SimpleQueryMessage};

const TABLES: &str = include_str!("../conformance/tables.sql");
const CHANGES: &str = include_str!("../conformance/changes.sql");
const VIEWS_AT_ONCE: usize = 25;

#[derive(Default)]
struct Case {
    sql: String,
    answer: String,
    mark: String,
}

impl Case {
    fn is_query(&self) -> bool {
        !["; ", "INSERT ", "UPDATE", "DELETE ", "MERGE ", "SET "]
            .iter()
            .any(|word| self.sql.contains(word))
    }

    /// Whether it is a query over relations that is answered correctly.
    fn has_plan(&self) -> bool {
        self.is_query()
            && self.sql.contains(" FROM ")
            && !self.answer.starts_with("error")
            && matches!(&*self.mark, "" | "refused in a view")
    }
}

fn files() -> Vec<PathBuf> {
    if let Some(only) = std::env::var_os("EDDYLINE_CASES") {
        return vec![only.into()];
    }
    let folder = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance"))
        .expect("the folder");
    let mut all: Vec<_> = folder
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|e| e == "cases"))
        .collect();
    all.sort();
    all
}

fn cases(file: &Path) -> Vec<Case> {
    let mut all: Vec<Case> = Vec::new();
    for line in std::fs::read_to_string(file)
        .expect("a file of cases")
        .lines()
        .filter(|line| !line.is_empty())
    {
        match (line.strip_prefix("  "), all.last_mut()) {
            (Some(answer), Some(case)) if case.answer.is_empty() => case.answer = answer.to_owned(),
            (Some(mark), Some(case)) => case.mark = mark.to_owned(),
            _ => all.push(Case { sql: line.to_owned(), ..Case::default() }),
        }
    }
    all
}

/// Every `step`th of the queries that have a plan.
fn planned_cases(step: usize) -> Vec<Case> {
    files().iter().flat_map(|file| cases(file)).filter(Case::has_plan).step_by(step).collect()
}

fn is_ordered(sql: &str) -> bool {
    sql.match_indices("ORDER BY")
        .any(|(at, _)| sql[..at].matches('(').count() == sql[..at].matches(')').count())
}

/// Floats are compared to 12 digits. `numeric` is compared by value: a case that is about its scale
/// casts it to text.
fn cell(text: Option<&str>, of: &str) -> String {
    match (text, of) {
        (None, _) => "NULL".into(),
        (Some(text), "float8") => {
            format!(
                "{:?}",
                format!("{:.11e}", text.parse::<f64>().expect("a float"))
                    .parse::<f64>()
                    .expect("a float")
            )
        }
        (Some(text), "numeric") if text.contains('.') => {
            text.trim_end_matches('0').trim_end_matches('.').into()
        }
        (Some(text), _) => text.replace('\n', "\\n").replace('\r', "\\r"),
    }
}

/// The column types and rows of a statement, or its row count.
async fn result(
    client: &Client,
    sql: &str,
    keeps_order: bool,
) -> Result<String, tokio_postgres::Error> {
    let statement = client.prepare(sql).await?;
    let types = statement.columns().iter().map(|column| match column.type_().name() {
        "varchar" | "bpchar" | "name" | "regtype" | "regclass" => "text",
        "_varchar" | "_bpchar" => "_text",
        "json" => "jsonb",
        _ if matches!(column.type_().kind(), Kind::Array(element) if matches!(element.kind(), Kind::Composite(_))) => "_record",
        _ if matches!(column.type_().kind(), Kind::Composite(_)) => "record",
        _ if matches!(column.type_().kind(), Kind::Enum(_)) => "text",
        other => other,
    });
    let (types, mut rows): (Vec<_>, Vec<String>) = (types.collect(), Vec::new());
    for message in client.simple_query(sql).await? {
        match message {
            SimpleQueryMessage::Row(row) => rows.push(
                types
                    .iter()
                    .enumerate()
                    .map(|(at, of)| cell(row.get(at), of))
                    .collect::<Vec<_>>()
                    .join("|"),
            ),
            SimpleQueryMessage::CommandComplete(count) if types.is_empty() => {
                return Ok(count.to_string());
            }
            _ => {}
        }
    }
    if !keeps_order {
        rows.sort();
    }
    Ok(format!("{} [{}]", types.join("|"), rows.join("; ")))
}

/// The answer, and the message if it is an error.
async fn answer(client: &Client, case: &Case) -> (String, String) {
    let (mut parts, mut message) = (Vec::new(), String::new());
    run(client, "BEGIN").await;
    for sql in case.sql.split("; ") {
        match result(client, sql, is_ordered(sql)).await {
            Ok(part) => parts.push(part),
            Err(error) => {
                let state = error.code().unwrap_or_else(|| panic!("{sql}: {error}"));
                (parts, message) = (vec![format!("error {}", state.code())], error_text(&error));
                break;
            }
        }
    }
    run(client, "ROLLBACK").await;
    (parts.join(" / "), message)
}

async fn with_tables() -> (TestServer, Client, tempfile::TempDir) {
    let dir =
        tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, TABLES).await;
    (server, client, dir)
}

async fn record(reference: &PostgresServer) {
    let client = reference.connect("conformance").await;
    run(&client, TABLES).await;
    for file in files() {
        let mut text = String::new();
        for case in cases(&file) {
            let mark =
                if case.mark.is_empty() { String::new() } else { format!("  {}\n", case.mark) };
            text += &format!("{}\n  {}\n{mark}", case.sql, answer(&client, &case).await.0);
        }
        std::fs::write(file, text).expect("the file is written");
    }
}

#[tokio::test]
async fn statements_give_the_answers_of_postgres() {
    if std::env::var_os("BLESS").is_some()
        && let Some(reference) = PostgresServer::start_if_requested().await
    {
        record(&reference).await;
    }
    let (_server, client, _dir) = with_tables().await;
    let mut failures = Vec::new();
    for file in files() {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for case in cases(&file) {
            let (given, message) = answer(&client, &case).await;
            let leaks = [
                "DataFusion",
                "arrow_",
                "Utf8",
                "Int32",
                "Int64",
                "Float64",
                "Decimal1",
                "Decimal2",
                "\u{1}",
            ]
            .iter()
            .any(|word| message.contains(word));
            let outcome = match given.as_str() {
                _ if leaks || given == "error XX000" => "internal",
                _ if given == case.answer => "right",
                "error 0A000" | "error 42883" | "error 42704" => "refused",
                _ => "differs",
            };
            *counts.entry(outcome).or_default() += 1;
            let expected = if matches!(&*case.mark, "" | "refused in a view") {
                "right"
            } else {
                case.mark.split(':').next().unwrap_or_default()
            };
            if outcome != expected {
                failures.push(format!(
                    "{outcome}: {}\n  PostgreSQL: {}\n  Eddyline:   {given} {message}",
                    case.sql, case.answer
                ));
            }
        }
        println!("{}: {counts:?}", file.file_stem().expect("a name").display());
    }
    assert!(failures.is_empty(), "{} cases:\n{}", failures.len(), failures.join("\n"));
}

/// Binding a parameter must change neither names, types nor nullability in a plan.
#[tokio::test]
async fn parameters_give_the_answers_of_constants() {
    let (_server, client, _dir) = with_tables().await;
    for sql in [
        "INSERT INTO dept (id, name) VALUES ($1 + 10, $2), ($1 + 20, $2) RETURNING id, name",
        "SELECT * FROM (VALUES ($1, $2), (5, 'b')) a, (VALUES (1), ($1)) b",
        "SELECT ((SELECT $1) INTERSECT SELECT 3), (SELECT CASE WHEN true THEN $2 END FROM dept \
         WHERE id < 0)",
        "SELECT round(1234.567, -$1), concat(coalesce(code, $2)) FROM dept",
        "SELECT $2 AS k, count(*) + $1 FROM emp GROUP BY ROLLUP (k)",
        "WITH RECURSIVE t AS (SELECT oid, $1 AS n FROM pg_type WHERE typname = 'int4' UNION ALL \
         SELECT oid, n - 1 FROM t WHERE n > 0) SELECT n, $2 FROM t",
    ] {
        let run_as = async |text: &str| {
            run(&client, "BEGIN").await;
            let messages = client
                .simple_query(text)
                .await
                .unwrap_or_else(|error| panic!("{text}: {}", error_text(&error)));
            run(&client, "ROLLBACK").await;
            let cells = |row: &tokio_postgres::SimpleQueryRow| {
                (0..row.len()).map(|at| cell(row.get(at), "")).collect::<Vec<_>>()
            };
            let mut rows: Vec<_> = messages
                .iter()
                .filter_map(|m| {
                    if let SimpleQueryMessage::Row(row) = m { Some(cells(row)) } else { None }
                })
                .collect();
            rows.sort();
            rows
        };
        run(&client, &format!("DEALLOCATE ALL; PREPARE p (int, text) AS {sql}")).await;
        let constants = sql.replace("$1", "2").replace("$2", "'unknown'");
        assert_eq!(run_as("EXECUTE p (2, 'unknown')").await, run_as(&constants).await, "{sql}");
    }
}

#[tokio::test]
async fn no_optimizer_rule_changes_an_answer() {
    let (_server, client, _dir) = with_tables().await;
    let all = planned_cases(sized(40, 1, 1));
    let without = rules::LOGICAL
        .iter()
        .chain(&rules::PHYSICAL)
        .map(|rule| format!("SET eddy_disabled_rule = '{rule}'"));
    let mut failures = Vec::new();
    for setting in without.chain(["SET eddy_optimizer = off".to_owned()]) {
        run(&client, &setting).await;
        for case in &all {
            let (given, message) = answer(&client, case).await;
            failures.extend(
                (given != case.answer)
                    .then(|| format!("{setting}: {}\n  {given} {message}", case.sql)),
            );
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Each view is compared with its query after the backfill, and after inserts, updates and deletes.
/// With a PostgreSQL at hand, that runs the query.
#[tokio::test]
async fn views_equal_their_queries_under_changes() {
    let all = planned_cases(sized(4, 1, 1));
    let (reference, mut failures) = (PostgresServer::start_if_requested().await, Vec::new());
    for batch in all.chunks(VIEWS_AT_ONCE) {
        let (_server, client, _dir) = with_tables().await;
        let mut views = Vec::new();
        for (number, case) in batch.iter().enumerate() {
            let width = case.answer.split(' ').next().unwrap_or_default().split('|').count();
            let columns: Vec<String> = (0..width).map(|at| format!("c{at}")).collect();
            match client
                .batch_execute(&format!(
                    "CREATE MATERIALIZED VIEW v{number} ({}) AS {}",
                    columns.join(", "),
                    case.sql
                ))
                .await
            {
                Ok(()) if case.mark.is_empty() => {
                    views.push((format!("SELECT * FROM v{number}"), &case.sql))
                }
                Err(error)
                    if !case.mark.is_empty()
                        && matches!(
                            error.code().map(|state| state.code()),
                            Some("0A000" | "42883")
                        ) => {}
                other => failures.push(format!(
                    "create: {}\n  {:?}",
                    case.sql,
                    other.map_err(|error| error_text(&error))
                )),
            }
        }
        let postgres = if let Some(reference) = &reference {
            Some(reference.connect("conformance_views").await)
        } else {
            None
        };
        for (ours, theirs) in [("FLUSH", TABLES)]
            .into_iter()
            .chain(CHANGES.split("\n\n").map(|change| (change, change)))
        {
            run(&client, ours).await;
            if let Some(postgres) = &postgres {
                run(postgres, theirs).await;
            }
            for (view, sql) in std::mem::take(&mut views) {
                let stored =
                    result(&client, &view, false).await.map_err(|error| error_text(&error));
                match result(postgres.as_ref().unwrap_or(&client), sql, false)
                    .await
                    .map_err(|error| error_text(&error))
                {
                    Ok(computed) if stored.as_ref() == Ok(&computed) => views.push((view, sql)),
                    computed => failures
                        .push(format!("view: {sql}\n  query: {computed:?}\n  view:  {stored:?}")),
                }
            }
        }
    }
    println!("{} queries", all.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
