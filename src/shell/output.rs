//! Runs statements and prints their results as tables or JSON.

use tokio_postgres::error::ErrorPosition;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, SimpleQueryMessage};

/// Runs statements and prints their results. Returns the number of rows, or `None` after an error.
pub(super) async fn answer(client: &Client, sql: &str) -> Option<usize> {
    query(client, sql, false).await
}

/// The same, with a line for each column if `is_expanded`.
pub(super) async fn query(client: &Client, sql: &str, is_expanded: bool) -> Option<usize> {
    let messages = match client.simple_query(sql).await {
        Ok(messages) => messages,
        Err(error) => {
            eprintln!("{}", describe_in(&error, sql));
            return None;
        }
    };
    let mut names: Vec<String> = Vec::new();
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut printed = 0;
    for message in &messages {
        match message {
            SimpleQueryMessage::RowDescription(columns) => {
                names = columns.iter().map(|c| c.name().to_owned()).collect()
            }
            SimpleQueryMessage::Row(row) => {
                rows.push((0..row.len()).map(|i| row.get(i).unwrap_or("NULL").to_owned()).collect())
            }
            SimpleQueryMessage::CommandComplete(count) if names.is_empty() => {
                println!("OK {count}")
            }
            SimpleQueryMessage::CommandComplete(_) => {
                printed += rows.len();
                let layout = if is_expanded { records } else { table };
                print!("{}", layout(&std::mem::take(&mut names), &std::mem::take(&mut rows)));
            }
            _ => {}
        }
    }
    Some(printed)
}

/// Formats rows as psql's expanded display does.
fn records(names: &[String], rows: &[Vec<String>]) -> String {
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    let mut text = if rows.is_empty() { "(0 rows)\n".to_owned() } else { String::new() };
    for (number, row) in (1..).zip(rows) {
        text += &format!("-[ RECORD {number} ]\n");
        for (name, value) in names.iter().zip(row) {
            text += &format!(
                "{name:<width$} | {}\n",
                value.replace('\n', &format!("+\n{:width$} | ", ""))
            );
        }
    }
    text + "\n"
}

/// Formats an aligned table. As in psql, `+` marks the continuation of a multi-line value.
fn table(names: &[String], rows: &[Vec<String>]) -> String {
    let lines = |cell: &String| cell.lines().map(str::to_owned).collect::<Vec<_>>();
    let cells: Vec<Vec<Vec<String>>> =
        rows.iter().map(|row| row.iter().map(lines).collect()).collect();
    let of_column =
        |i: usize| cells.iter().flat_map(move |row| row[i].iter()).map(|line| line.chars().count());
    let widths: Vec<usize> = names
        .iter()
        .enumerate()
        .map(|(i, name)| of_column(i).chain([name.chars().count()]).max().unwrap_or(0))
        .collect();
    let mut text = String::new();
    let mut line = |cells: Vec<(&str, bool)>| {
        let padded: Vec<String> = cells
            .iter()
            .zip(&widths)
            .map(|((c, more), w)| format!("{c:<w$}{}", if *more { '+' } else { ' ' }))
            .collect();
        text.push_str(format!(" {}", padded.join("| ")).trim_end());
        text.push('\n');
    };
    line(names.iter().map(|name| (name.as_str(), false)).collect());
    line(widths.iter().map(|_| ("", false)).collect());
    for row in &cells {
        for n in 0..row.iter().map(Vec::len).max().unwrap_or(0).max(1) {
            line(
                row.iter()
                    .map(|cell| (cell.get(n).map_or("", String::as_str), n + 1 < cell.len()))
                    .collect(),
            );
        }
    }
    let rule =
        format!("-{}", widths.iter().map(|w| "-".repeat(*w)).collect::<Vec<_>>().join("-+-"));
    let mut all: Vec<&str> = text.lines().collect();
    all[1] = &rule;
    format!(
        "{}\n({} row{})\n\n",
        all.join("\n"),
        rows.len(),
        if rows.len() == 1 { "" } else { "s" }
    )
}

/// Runs a query and prints its rows as one JSON array of objects.
pub(super) async fn json(client: &Client, sql: &str) -> bool {
    match objects(client, sql).await {
        Ok(rows) => println!("{}", serde_json::Value::Array(rows)),
        Err(error) => {
            eprintln!("{}", describe(&error));
            return false;
        }
    }
    true
}

/// The rows of a query as JSON objects.
pub(super) async fn objects(
    client: &Client,
    sql: &str,
) -> Result<Vec<serde_json::Value>, tokio_postgres::Error> {
    let types =
        client.prepare(sql).await?.columns().iter().map(|c| c.type_().clone()).collect::<Vec<_>>();
    let messages = client.simple_query(sql).await?;
    let value = |text: Option<&str>, of: Option<&Type>| match (text, of) {
        (None, _) => serde_json::Value::Null,
        (Some(text), Some(&Type::BOOL)) => (text == "t").into(),
        (
            Some(text),
            Some(&Type::INT2 | &Type::INT4 | &Type::INT8 | &Type::FLOAT4 | &Type::FLOAT8),
        ) => serde_json::from_str(text).unwrap_or_else(|_| text.into()),
        (Some(text), _) => text.into(),
    };
    let row = |row: &tokio_postgres::SimpleQueryRow| {
        let cells = row
            .columns()
            .iter()
            .enumerate()
            .map(|(i, column)| (column.name().to_owned(), value(row.get(i), types.get(i))));
        serde_json::Value::Object(cells.collect())
    };
    Ok(messages
        .iter()
        .filter_map(|m| if let SimpleQueryMessage::Row(r) = m { Some(row(r)) } else { None })
        .collect())
}

/// The statement's line with the error, and a caret below the position.
fn error_position(error: &tokio_postgres::Error, sql: &str) -> Option<String> {
    let Some(ErrorPosition::Original(position)) = error.as_db_error()?.position() else {
        return None;
    };
    let at = (*position as usize).checked_sub(1)?;
    let before: String = sql.chars().take(at).collect();
    let (number, column) =
        (before.matches('\n').count(), before.chars().rev().take_while(|c| *c != '\n').count());
    let head = format!("LINE {}: ", number + 1);
    Some(format!("\n{head}{}\n{}^", sql.lines().nth(number)?, " ".repeat(head.len() + column)))
}

/// Formats an error with its position in a statement.
pub(super) fn describe_in(error: &tokio_postgres::Error, sql: &str) -> String {
    describe(error) + &error_position(error, sql).unwrap_or_default()
}

/// Formats an error, preferring the server's message.
pub(super) fn describe(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(db) => {
            let mut text =
                format!("{}: {} (SQLSTATE {})", db.severity(), db.message(), db.code().code());
            for (label, part) in
                [("DETAIL", db.detail()), ("HINT", db.hint()), ("CONTEXT", db.where_())]
            {
                if let Some(part) = part {
                    text.push_str(&format!("\n{label}: {part}"));
                }
            }
            text
        }
        None => {
            let mut text = error.to_string();
            let mut source = std::error::Error::source(error);
            while let Some(inner) = source {
                text.push_str(&format!(": {inner}"));
                source = inner.source();
            }
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_take_several_lines() {
        let names = ["a", "definition"].map(str::to_owned);
        let rows = [
            vec!["1".to_owned(), "SELECT 1\n  AS one".to_owned()],
            vec!["22".to_owned(), String::new()],
        ];
        let wanted = " a  | definition\n----+-----------\n 1  | SELECT 1  +\n    |   AS one\n 22 \
                      |\n(2 rows)\n\n";
        assert_eq!(table(&names, &rows), wanted);
    }
}
