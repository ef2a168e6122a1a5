//! psql-style backslash commands.

use super::input::ShellInput;
use super::output::query;
use super::{copy, help, until_interrupted};
use eddyline_env::clock;
use std::time::Duration;
use tokio_postgres::Client;

const HELP: &str = "\\d [name]      relations, or the columns of one
\\dt \\dv \\dm \\ds \\di \\dn \\du   tables, views, materialized views, sources and sinks, indexes, schemas, users
\\l             databases
\\watch [s]     repeat the last statement every s seconds (default 2)
\\timing        toggle timing of statements
\\i file        run the statements in a file
\\copy ...      COPY with a local file: \\copy t FROM 'rows.csv' CSV HEADER
\\x [on|off]    toggle a line for each column
\\set ON_ERROR_STOP on|off   stop a script at its first error
\\h [statement] the syntax of a statement
\\?             show this help
\\q             quit
Statements end with a semicolon.";

/// State that persists between commands.
#[derive(Default)]
pub(super) struct ShellState {
    /// Whether `\timing` is on.
    timing: bool,
    /// The last statements.
    last: String,
    /// Whether `\x` is on.
    is_expanded: bool,
    pub(super) has_quit: bool,
    /// `ON_ERROR_STOP`. By default, only scripts stop.
    pub(super) stops_on_error: Option<bool>,
}

/// Prints the error, and says whether there was none.
fn reported(result: Result<(), String>) -> bool {
    result.map_err(|error| eprintln!("{error}")).is_ok()
}

impl ShellState {
    /// Runs a command or statements, and says whether they succeeded.
    pub(super) async fn execute(
        &mut self,
        client: &Client,
        text: &str,
        input: &mut ShellInput,
    ) -> bool {
        if text.trim_start().starts_with('\\') {
            self.command(client, text, input).await
        } else {
            self.interruptible(client, text, input).await.0
        }
    }

    async fn statements(&self, client: &Client, sql: &str, input: &mut ShellInput) -> bool {
        // COPY has a protocol of its own. A text that does not parse is left to the server.
        let statements = if sql.to_ascii_lowercase().contains("copy") {
            eddyline_session::parse(sql).unwrap_or_default()
        } else {
            Vec::new()
        };
        if statements.iter().all(|statement| statement.copies_out().is_none()) {
            return query(client, sql, self.is_expanded).await.is_some();
        }
        for statement in statements {
            let succeeded = match statement.copies_out() {
                None => query(client, &statement.text, self.is_expanded).await.is_some(),
                Some(true) => reported(
                    copy::copy_out(client, &statement.text, || Ok(std::io::stdout())).await,
                ),
                Some(false) => reported(copy::copy_lines(client, &statement.text, input).await),
            };
            if !succeeded {
                return false;
            }
        }
        true
    }

    /// Returns whether the statements succeeded, and whether Ctrl-C was pressed.
    async fn interruptible(
        &mut self,
        client: &Client,
        sql: &str,
        input: &mut ShellInput,
    ) -> (bool, bool) {
        let start = clock::now();
        let outcome =
            until_interrupted(client, input.is_terminal(), self.statements(client, sql, input))
                .await;
        if self.timing {
            println!("Time: {:.3} ms", start.elapsed().as_secs_f64() * 1e3);
        }
        sql.clone_into(&mut self.last);
        outcome
    }

    /// Runs a line that begins with a backslash.
    async fn command(&mut self, client: &Client, line: &str, input: &mut ShellInput) -> bool {
        let line = line.trim().trim_end_matches(';');
        let (name, argument) = line
            .split_once(char::is_whitespace)
            .map_or((line, ""), |(name, rest)| (name, rest.trim()));
        let relations = |kinds: &str| {
            format!(
                "SELECT n.nspname AS schema, c.relname AS name, CASE c.relkind WHEN 'r' THEN \
                 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'f' THEN \
                 'source' WHEN 's' THEN 'sink' WHEN 'i' THEN 'index' ELSE 'sequence' END AS type, \
                 pg_get_userbyid(c.relowner) AS owner FROM pg_class c JOIN pg_namespace n ON \
                 n.oid = c.relnamespace WHERE c.relkind IN ({kinds}) AND n.nspname NOT IN \
                 ('pg_catalog', 'information_schema', 'eddy_catalog') ORDER BY 1, 2"
            )
        };
        let sql = match name.trim_end_matches('+') {
            "\\q" => {
                self.has_quit = true;
                return true;
            }
            "\\h" | "\\help" => return reported(help::help(argument).map(|text| print!("{text}"))),
            "\\copy" | "\\COPY" => {
                return reported(
                    until_interrupted(
                        client,
                        input.is_terminal(),
                        copy::command(client, argument, input),
                    )
                    .await
                    .0,
                );
            }
            "\\x" if !["", "on", "off"].contains(&argument) => {
                return reported(Err("\\x takes on or off".into()));
            }
            "\\x" => {
                self.is_expanded = argument == "on" || argument.is_empty() && !self.is_expanded;
                println!("Expanded display is {}.", if self.is_expanded { "on" } else { "off" });
                return true;
            }
            "\\set" => {
                self.stops_on_error = match argument.strip_prefix("ON_ERROR_STOP").map(str::trim) {
                    Some("" | "on" | "1" | "true") => Some(true),
                    Some("off" | "0" | "false") => Some(false),
                    _ => {
                        return reported(Err("\\set supports only ON_ERROR_STOP on or off".into()));
                    }
                };
                return true;
            }
            "\\?" => {
                println!("{HELP}");
                return true;
            }
            "\\timing" => {
                self.timing = !self.timing;
                println!("Timing is {}.", if self.timing { "on" } else { "off" });
                return true;
            }
            "\\watch" => return self.watch(client, argument, input).await,
            "\\i" => {
                match crate::input::open_text(argument.as_ref()).and_then(std::io::read_to_string) {
                    Ok(text) => text,
                    Err(error) => {
                        eprintln!("{argument}: {error}");
                        return false;
                    }
                }
            }
            "\\d" if !argument.is_empty() => format!("DESCRIBE {argument}"),
            "\\d" => relations("'r', 'v', 'm', 'f', 's', 'S'"),
            "\\dt" => relations("'r'"),
            "\\dv" => relations("'v'"),
            "\\dm" => relations("'m'"),
            "\\ds" => relations("'f', 's'"),
            "\\di" => relations("'i'"),
            "\\dn" => "SELECT nspname AS name FROM pg_namespace ORDER BY 1".to_owned(),
            "\\du" => "SELECT rolname AS name, rolsuper AS superuser, rolcanlogin AS login FROM \
                       pg_roles ORDER BY 1"
                .to_owned(),
            "\\l" => "SHOW DATABASES".to_owned(),
            other => {
                eprintln!("Invalid command {other}. Try \\? for help.");
                return false;
            }
        };
        self.statements(client, &sql, input).await
    }

    /// Repeats the last statement until it fails or Ctrl-C is pressed.
    async fn watch(&mut self, client: &Client, seconds: &str, input: &mut ShellInput) -> bool {
        let pause = match seconds {
            "" => Some(2.0),
            text => text.parse::<f64>().ok().filter(|s| *s >= 0.1 && *s < 1e6),
        };
        let (Some(pause), false) = (pause, self.last.is_empty()) else {
            eprintln!(
                "\\watch needs a previous statement and an interval of at least 0.1 seconds, e.g. \
                 \\watch 5"
            );
            return false;
        };
        let last = self.last.clone();
        loop {
            let (succeeded, is_enough) = self.interruptible(client, &last, input).await;
            if !succeeded || is_enough {
                return succeeded;
            }
            let pause = clock::sleep(Duration::from_secs_f64(pause));
            if until_interrupted(client, input.is_terminal(), pause).await.1 {
                return true;
            }
        }
    }
}
