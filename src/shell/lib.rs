//! `eddyline sql` and `eddyline ctl`: clients of a running server, for machines without psql.

mod backslash;
mod copy;
pub mod deploy;
mod diagnose;
mod help;
mod input;
mod line_editor;
mod output;
pub mod trust;

use crate::trust::Trust;
use backslash::ShellState;
use clap::{Parser, Subcommand};
use input::ShellInput;
use output::{answer, describe, json};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::config::SslMode;
use tokio_postgres::{AsyncMessage, Client, NoTls};

// The public name in earlier releases.
pub use self::SqlArgs as Args;

/// Arguments of `eddyline sql`.
#[derive(Parser)]
pub struct SqlArgs {
    /// Run these statements and exit; can be repeated
    #[arg(short, long = "command", value_name = "SQL")]
    command: Vec<String>,
    /// Run this script, or standard input for -, and stop at the first error; can be repeated
    #[arg(short, long, conflicts_with = "command")]
    file: Vec<PathBuf>,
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
    #[arg(
        long,
        global = true,
        default_value = "postgres://root@127.0.0.1:4566/dev",
        env = "EDDYLINE_URL"
    )]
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
        let mut shell = ShellState::default();
        let mut succeeded = !args.command.is_empty()
            || !args.file.is_empty()
            || shell.run(client, ShellInput::standard()).await;
        for text in &args.command {
            succeeded = succeeded && shell.execute(client, text, &mut ShellInput::piped()).await;
        }
        for file in &args.file {
            succeeded = succeeded && shell.run_file(client, file).await;
        }
        if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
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
            return with_client(&args.url, async |client| {
                match answer(client, "VERIFY STORE").await {
                    Some(0) => ExitCode::SUCCESS,
                    _ => ExitCode::FAILURE,
                }
            });
        }
        CtlCommand::Diagnose { file, http } => {
            let config = args.url.parse::<tokio_postgres::Config>().ok();
            let host = config.as_ref().and_then(|c| c.get_hosts().first());
            let host = if let Some(tokio_postgres::config::Host::Tcp(name)) = host {
                name.clone()
            } else {
                "127.0.0.1".into()
            };
            return with_client(&args.url, async |client| {
                match diagnose::diagnose(client, http, &host, file).await {
                    Ok(file) => {
                        println!("{}", file.display());
                        ExitCode::SUCCESS
                    }
                    Err(error) => {
                        eprintln!("eddyline: {error}");
                        ExitCode::FAILURE
                    }
                }
            });
        }
        CtlCommand::Compact => &["VACUUM FULL"],
        // Scripts expect three lines.
        CtlCommand::Status if args.json => &[
            "SELECT * FROM eddy_catalog.nodes",
            "SELECT * FROM eddy_catalog.jobs",
            "SELECT f.*, status AS health, lag_ms, target_ms, reason, at_fault, since, cause, \
             remedy FROM eddy_catalog.freshness f LEFT JOIN eddy_catalog.health ON id = job ORDER \
             BY job",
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
            let succeeded = if args.json {
                json(client, sql).await
            } else {
                answer(client, sql).await.is_some()
            };
            if !succeeded {
                return ExitCode::FAILURE;
            }
        }
        ExitCode::SUCCESS
    })
}

/// `postgres://user:***@host`.
fn without_password(url: &str) -> String {
    let parts =
        url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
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
async fn drive<S, T>(
    client: Client,
    connection: tokio_postgres::Connection<S, T>,
    work: impl AsyncFnOnce(&Client) -> ExitCode,
) -> ExitCode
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
async fn notices<S, T>(
    mut connection: tokio_postgres::Connection<S, T>,
) -> Option<tokio_postgres::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        match std::future::poll_fn(|context| connection.poll_message(context)).await? {
            Ok(AsyncMessage::Notice(notice)) => {
                eprintln!("{}: {}", notice.severity(), notice.message())
            }
            Ok(_) => {}
            Err(error) => return Some(error),
        }
    }
}

/// Runs `work` to completion. In an interactive shell, Ctrl-C sends a cancel request.
async fn until_interrupted<T>(
    client: &Client,
    is_interactive: bool,
    work: impl Future<Output = T>,
) -> (T, bool) {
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
