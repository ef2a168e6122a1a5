//! psql-style backslash commands.

use super::output::answer;
use super::until_interrupted;
use eddyline_env::clock;
use std::time::Duration;
use tokio_postgres::Client;

const HELP: &str = "\\d [name]      relations, or the columns of one
\\dt \\dv \\dm \\ds \\di \\dn \\du   tables, views, materialized views, sources and sinks, indexes, schemas, users
\\l             databases
\\watch [s]     repeat the last statement every s seconds (default 2)
\\timing        toggle timing of statements
\\i file        run the statements in a file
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
    /// Input comes from a terminal.
    is_interactive: bool,
}

/// Whether the shell continues after a command.
pub(super) enum CommandOutcome {
    Continue { succeeded: bool },
    Ends,
}

impl ShellState {
    pub(super) fn new(is_interactive: bool) -> Self {
        ShellState { is_interactive, ..ShellState::default() }
    }

    /// Runs statements.
    pub(super) async fn statement(&mut self, client: &Client, sql: &str) -> bool {
        self.interruptible(client, sql).await.0
    }

    /// Returns whether the statements succeeded, and whether Ctrl-C was pressed.
    async fn interruptible(&mut self, client: &Client, sql: &str) -> (bool, bool) {
        let start = clock::now();
        let (rows, is_interrupted) = until_interrupted(client, self.is_interactive, answer(client, sql)).await;
        if self.timing {
            println!("Time: {:.3} ms", start.elapsed().as_secs_f64() * 1e3);
        }
        sql.clone_into(&mut self.last);
        (rows.is_some(), is_interrupted)
    }

    /// Runs a line that begins with a backslash.
    pub(super) async fn command(&mut self, client: &Client, line: &str) -> CommandOutcome {
        let line = line.trim().trim_end_matches(';');
        let (name, argument) = line.split_once(char::is_whitespace).map_or((line, ""), |(name, rest)| (name, rest.trim()));
        let relations = |kinds: &str| {
            format!(
                "SELECT n.nspname AS schema, c.relname AS name, \
                 CASE c.relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'f' THEN 'source' \
                 WHEN 's' THEN 'sink' WHEN 'i' THEN 'index' ELSE 'sequence' END AS type, pg_get_userbyid(c.relowner) AS owner \
                 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
                 WHERE c.relkind IN ({kinds}) AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'eddy_catalog') ORDER BY 1, 2"
            )
        };
        let sql = match name.trim_end_matches('+') {
            "\\q" => return CommandOutcome::Ends,
            "\\?" | "\\h" => {
                println!("{HELP}");
                return CommandOutcome::Continue { succeeded: true };
            }
            "\\timing" => {
                self.timing = !self.timing;
                println!("Timing is {}.", if self.timing { "on" } else { "off" });
                return CommandOutcome::Continue { succeeded: true };
            }
            "\\watch" => return self.watch(client, argument).await,
            "\\i" => match std::fs::read_to_string(argument) {
                Ok(text) => text,
                Err(error) => {
                    eprintln!("{argument}: {error}");
                    return CommandOutcome::Continue { succeeded: false };
                }
            },
            "\\d" if !argument.is_empty() => format!("DESCRIBE {argument}"),
            "\\d" => relations("'r', 'v', 'm', 'f', 's', 'S'"),
            "\\dt" => relations("'r'"),
            "\\dv" => relations("'v'"),
            "\\dm" => relations("'m'"),
            "\\ds" => relations("'f', 's'"),
            "\\di" => relations("'i'"),
            "\\dn" => "SELECT nspname AS name FROM pg_namespace ORDER BY 1".to_owned(),
            "\\du" => "SELECT rolname AS name, rolsuper AS superuser, rolcanlogin AS login FROM pg_roles ORDER BY 1".to_owned(),
            "\\l" => "SHOW DATABASES".to_owned(),
            other => {
                eprintln!("Invalid command {other}. Try \\? for help.");
                return CommandOutcome::Continue { succeeded: false };
            }
        };
        CommandOutcome::Continue { succeeded: answer(client, &sql).await.is_some() }
    }

    /// Repeats the last statement until it fails or Ctrl-C is pressed.
    async fn watch(&mut self, client: &Client, seconds: &str) -> CommandOutcome {
        let pause = match seconds {
            "" => Some(2.0),
            text => text.parse::<f64>().ok().filter(|s| *s >= 0.1 && *s < 1e6),
        };
        let (Some(pause), false) = (pause, self.last.is_empty()) else {
            eprintln!("\\watch needs a previous statement and an interval of at least 0.1 seconds, e.g. \\watch 5");
            return CommandOutcome::Continue { succeeded: false };
        };
        let last = self.last.clone();
        loop {
            let (succeeded, is_enough) = self.interruptible(client, &last).await;
            if !succeeded || is_enough {
                return CommandOutcome::Continue { succeeded };
            }
            let pause = clock::sleep(Duration::from_secs_f64(pause));
            if until_interrupted(client, self.is_interactive, pause).await.1 {
                return CommandOutcome::Continue { succeeded: true };
            }
        }
    }
}
