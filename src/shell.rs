//! `eddyline sql` and `eddyline ctl`: clients of a running server, for machines without psql.

mod backslash;
pub mod deploy;
mod diagnose;
mod line_editor;
mod output;

use crate::trust::Trust;
use backslash::{CommandOutcome, ShellState};
use clap::{Parser, Subcommand};
use line_editor::{InputLine, LineEditor};
use output::{answer, describe, json};
use std::future::Future;
use std::io::{BufRead, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::config::SslMode;
use tokio_postgres::{AsyncMessage, Client, NoTls, SimpleQueryMessage};

// The public name in earlier releases.
pub use self::SqlArgs as Args;

/// Arguments of `eddyline sql`.
#[derive(Parser)]
pub struct SqlArgs {
    /// Run these statements and exit; can be repeated
    #[arg(short, long = "command", value_name = "SQL")]
    command: Vec<String>,
    /// Connection URL
    #[arg(long, default_value = "postgres://root@127.0.0.1:4566/dev", env = "EDDYLINE_URL")]
    url: String,
}

/// Arguments of `eddyline ctl`.
#[derive(Parser)]
pub struct CtlArgs {
    #[command(subcommand)]
    command: CtlCommand,
    /// Print JSON: one array of objects per line and result
    #[arg(long, global = true)]
    json: bool,
    /// Connection URL
    #[arg(long, global = true, default_value = "postgres://root@127.0.0.1:4566/dev", env = "EDDYLINE_URL")]
    url: String,
}

#[derive(Subcommand)]
enum CtlCommand {
    /// Show jobs, their freshness, and nodes
    Status,
    /// List the cluster's nodes
    Members,
    /// Move all shards off a compute node; it gets none until it restarts
    Drain {
        /// Node ID, as listed by `members`
        node: u32,
    },
    /// Transfer Raft leadership to a meta node
    TransferLeader {
        /// Node ID, as listed by `members`
        node: u32,
    },
    /// Remove a stopped node from the cluster
    Remove {
        /// Node ID, as listed by `members`
        node: u32,
    },
    /// Change the parallelism of a table, view, index or sink
    Rescale {
        /// Relation name
        relation: String,
        /// Number of shards; 0 selects the cluster's default
        shards: u32,
    },
    /// Back up the committed state; restore it with --restore
    Backup {
        /// Backup name [default: the current time]
        name: Option<String>,
        /// Delete the named backup instead
        #[arg(long, requires = "name")]
        drop: bool,
    },
    /// Write a diagnostic report with jobs, errors, settings and metrics, but no rows or secrets
    Diagnose {
        /// Output file [default: eddyline-diagnosis-TIME.json]
        file: Option<PathBuf>,
        /// The server's HTTP address (host:port), if it differs from its settings
        #[arg(long)]
        http: Option<String>,
    },
    /// Run a full compaction and wait for it; reclaims the space of deleted and overwritten rows
    Compact,
    /// Inspect the state store
    #[command(subcommand)]
    Store(StoreCommand),
}

#[derive(Subcommand)]
enum StoreCommand {
    /// List the SST files of the current version
    List,
    /// Verify checksums, key order and metadata of all SST files; fails on corruption
    Verify,
}

/// Runs `eddyline sql`.
pub fn run(args: SqlArgs) -> ExitCode {
    with_client(&args.url, async |client| {
        if args.command.is_empty() {
            return interactive(client).await;
        }
        for sql in &args.command {
            if answer(client, sql).await.is_none() {
                return ExitCode::FAILURE;
            }
        }
        ExitCode::SUCCESS
    })
}

/// Runs `eddyline ctl`.
pub fn ctl(args: CtlArgs) -> ExitCode {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let order;
    let queries: &[&str] = match args.command {
        CtlCommand::Drain { node } => {
            order = format!("ALTER SYSTEM DRAIN NODE {node}");
            &[&order]
        }
        CtlCommand::TransferLeader { node } => {
            order = format!("ALTER SYSTEM PROMOTE NODE {node}");
            &[&order]
        }
        CtlCommand::Remove { node } => {
            order = format!("ALTER SYSTEM REMOVE NODE {node}");
            &[&order]
        }
        CtlCommand::Rescale { relation, shards } => {
            let shards = if shards == 0 { "DEFAULT".to_owned() } else { shards.to_string() };
            order = format!("ALTER TABLE {relation} SET PARALLELISM = {shards}");
            &[&order]
        }
        CtlCommand::Backup { name, drop } => {
            let what = if drop { "DROP BACKUP" } else { "BACKUP" };
            order = format!("ALTER SYSTEM {what} {}", name.map(|n| quoted(&n)).unwrap_or_default());
            &[&order]
        }
        CtlCommand::Store(StoreCommand::Verify) => {
            return with_client(&args.url, async |client| match answer(client, "VERIFY STORE").await {
                Some(0) => ExitCode::SUCCESS,
                _ => ExitCode::FAILURE,
            });
        }
        CtlCommand::Diagnose { file, http } => {
            let config = args.url.parse::<tokio_postgres::Config>().ok();
            let host = config.as_ref().and_then(|c| c.get_hosts().first());
            let host = if let Some(tokio_postgres::config::Host::Tcp(name)) = host { name.clone() } else { "127.0.0.1".into() };
            return with_client(&args.url, async |client| match diagnose::diagnose(client, http, &host, file).await {
                Ok(file) => {
                    println!("{}", file.display());
                    ExitCode::SUCCESS
                }
                Err(error) => {
                    eprintln!("eddyline: {error}");
                    ExitCode::FAILURE
                }
            });
        }
        CtlCommand::Compact => &["VACUUM FULL"],
        // Scripts expect three lines.
        CtlCommand::Status if args.json => &[
            "SELECT * FROM eddy_catalog.nodes",
            "SELECT * FROM eddy_catalog.jobs",
            "SELECT f.*, status AS health, lag_ms, target_ms, reason, at_fault, since, cause, remedy \
             FROM eddy_catalog.freshness f LEFT JOIN eddy_catalog.health ON id = job ORDER BY job",
        ],
        CtlCommand::Status => &[
            "SELECT * FROM eddy_catalog.nodes",
            "SELECT * FROM eddy_catalog.jobs",
            "SELECT * FROM eddy_catalog.freshness",
            "SELECT * FROM eddy_catalog.health ORDER BY severity DESC, id",
        ],
        CtlCommand::Members => &["SELECT * FROM eddy_catalog.nodes"],
        CtlCommand::Store(StoreCommand::List) => &["SELECT * FROM eddy_catalog.sst_files"],
    };
    with_client(&args.url, async |client| {
        for sql in queries {
            let succeeded = if args.json { json(client, sql).await } else { answer(client, sql).await.is_some() };
            if !succeeded {
                return ExitCode::FAILURE;
            }
        }
        ExitCode::SUCCESS
    })
}

/// `postgres://user:***@host`.
fn without_password(url: &str) -> String {
    let parts = url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
    match parts.and_then(|(scheme, (user, host))| Some((scheme, user.split_once(':')?.0, host))) {
        Some((scheme, user, host)) => format!("{scheme}://{user}:***@{host}"),
        None => url.to_owned(),
    }
}

fn with_client(url: &str, work: impl AsyncFnOnce(&Client) -> ExitCode) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("eddyline: {error}");
            return ExitCode::FAILURE;
        }
    };
    runtime.block_on(async {
        let fail = |error: String| {
            eprintln!("eddyline: cannot connect to {}: {error}", without_password(url));
            ExitCode::FAILURE
        };
        let mut config: tokio_postgres::Config = match url.parse() {
            Ok(config) => config,
            Err(error) => return fail(describe(&error)),
        };
        if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
            config.password(password);
        }
        // As in psql, except that setting it also requires TLS.
        match std::env::var_os("PGSSLROOTCERT") {
            None => match config.connect(NoTls).await {
                Ok((client, connection)) => drive(client, connection, work).await,
                Err(error) => fail(describe(&error)),
            },
            Some(file) => match Trust::of(Path::new(&file)) {
                Err(error) => fail(error.to_string()),
                Ok(trust) => match config.ssl_mode(SslMode::Require).connect(trust).await {
                    Ok((client, connection)) => drive(client, connection, work).await,
                    Err(error) => fail(describe(&error)),
                },
            },
        }
    })
}

/// Runs `work` until it ends or the server closes the connection.
async fn drive<S, T>(client: Client, connection: tokio_postgres::Connection<S, T>, work: impl AsyncFnOnce(&Client) -> ExitCode) -> ExitCode
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    tokio::select! {
        code = work(&client) => code,
        ended = notices(connection) => {
            eprintln!("eddyline: the server closed the connection{}", ended.map(|e| format!(": {}", describe(&e))).unwrap_or_default());
            ExitCode::FAILURE
        }
    }
}

/// Drives the connection to its end and prints the server's notices.
async fn notices<S, T>(mut connection: tokio_postgres::Connection<S, T>) -> Option<tokio_postgres::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        match std::future::poll_fn(|context| connection.poll_message(context)).await? {
            Ok(AsyncMessage::Notice(notice)) => eprintln!("{}: {}", notice.severity(), notice.message()),
            Ok(_) => {}
            Err(error) => return Some(error),
        }
    }
}

/// Names for tab completion; empty if the query fails.
async fn names(client: &Client) -> Vec<String> {
    let sql = "SELECT relname FROM pg_class UNION SELECT attname FROM pg_attribute UNION SELECT nspname FROM pg_namespace ORDER BY 1";
    let rows = client.simple_query(sql).await.unwrap_or_default();
    let name = |message: &SimpleQueryMessage| if let SimpleQueryMessage::Row(row) = message { row.get(0).map(str::to_owned) } else { None };
    rows.iter().filter_map(name).collect()
}

async fn interactive(client: &Client) -> ExitCode {
    let is_interactive = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let mut typing = if is_interactive { LineEditor::new().ok() } else { None };
    if is_interactive {
        println!("Type \\? for help, \\q to quit.");
    }
    let (mut shell, mut pending, mut all_succeeded) = (ShellState::new(is_interactive), String::new(), true);
    loop {
        let line = match &mut typing {
            Some(typing) => {
                if pending.is_empty() {
                    typing.set_names(names(client).await);
                }
                typing.read(if pending.is_empty() { "eddyline=> " } else { "eddyline-> " })
            }
            None => {
                let mut line = String::new();
                match std::io::stdin().lock().read_line(&mut line) {
                    Ok(0) | Err(_) => InputLine::End,
                    Ok(_) => InputLine::Text(line),
                }
            }
        };
        let line = match line {
            InputLine::Text(line) => line,
            InputLine::Interrupted => {
                pending.clear();
                continue;
            }
            InputLine::End => break,
        };
        if pending.trim().is_empty() && matches!(line.trim(), "quit" | "exit") {
            break;
        }
        // A backslash command runs at once and leaves an unfinished statement in the buffer.
        if line.trim_start().starts_with('\\') {
            typing.iter_mut().for_each(|typing| typing.remember(&line));
            match shell.command(client, &line).await {
                CommandOutcome::Ends => break,
                CommandOutcome::Continue { succeeded } => all_succeeded &= succeeded,
            }
            continue;
        }
        pending.push_str(&line);
        if pending.trim_end().ends_with(';') {
            let text = std::mem::take(&mut pending);
            typing.iter_mut().for_each(|typing| typing.remember(&text));
            all_succeeded &= shell.statement(client, &text).await;
        }
    }
    if !pending.trim().is_empty() {
        all_succeeded &= shell.statement(client, &pending).await;
    }
    // As in psql, errors affect the exit code only for scripts.
    if is_interactive || all_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs `work` to completion. In an interactive shell, Ctrl-C sends a cancel request.
async fn until_interrupted<T>(client: &Client, is_interactive: bool, work: impl Future<Output = T>) -> (T, bool) {
    if !is_interactive {
        return (work.await, false);
    }
    let mut work = std::pin::pin!(work);
    tokio::select! {
        done = &mut work => return (done, false),
        _ = tokio::signal::ctrl_c() => {}
    }
    // Ends the line on which the terminal echoed ^C.
    println!();
    let token = client.cancel_token();
    let told = match std::env::var_os("PGSSLROOTCERT").map(|file| Trust::of(Path::new(&file))) {
        None => token.cancel_query(NoTls).await,
        Some(Ok(trust)) => token.cancel_query(trust).await,
        // Not expected: the same CA file loaded when connecting.
        Some(Err(_)) => Ok(()),
    };
    if let Err(error) = told {
        eprintln!("eddyline: the statement cannot be cancelled: {error}");
    }
    (work.await, true)
}
