//! The program: arguments, settings, logging, then a node until a signal.

use clap::{CommandFactory, Parser, Subcommand};
use eddyline::config::Flags;
use eddyline::{Node, bench, demo, shell};
use eddyline_protocol::node::NodeRole;
use std::io::Write;
use std::process::ExitCode;

mod heap_unsafe;
mod stacks_unsafe;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A wrong flag, setting or data directory.
const EXIT_USAGE: u8 = 2;

#[derive(Parser)]
#[command(
    name = "eddyline",
    version = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")"),
    about = "A streaming database: SQL views over event streams, always fresh.",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Subcommand)]
enum Command {
    /// Run all roles in one process (the default)
    Standalone(Flags),
    /// Run a meta node: a member of the cluster's Raft group
    Meta(Flags),
    /// Run a compute node, which executes streaming jobs
    Compute(Flags),
    /// Run a compactor node
    Compactor(Flags),
    /// Run a frontend node, which serves the Postgres wire protocol and REST
    Frontend(Flags),
    /// Run the tutorial in a temporary directory and show the view live
    Demo(demo::DemoArgs),
    /// Open a SQL shell
    Sql(shell::SqlArgs),
    /// Administer a running server
    Ctl(shell::CtlArgs),
    /// Print all definitions of a database as SQL, without credentials
    Dump(shell::deploy::DumpArgs),
    /// Bring a database to what SQL files define, in one transaction
    Apply(shell::deploy::ApplyArgs),
    /// Run benchmarks
    Bench(bench::BenchArgs),
    /// Print the effective settings and the source of each
    Config(Flags),
    /// Print a shell completion script
    Completions {
        /// The shell to generate it for
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    stacks_unsafe::scale_default_size();
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    if let Err(message) = eddyline_env::failpoint::install_from_env() {
        eprintln!("eddyline: {message}");
        return ExitCode::from(EXIT_USAGE);
    }
    eddyline_session::budget::install_meter(heap_unsafe::held_by_thread);
    eddyline_ledger::MemoryLedger::global().pressure.install_purging(heap_unsafe::set_purging);
    if !matches!(
        cli.command,
        Some(
            Command::Sql(_)
                | Command::Ctl(_)
                | Command::Dump(_)
                | Command::Apply(_)
                | Command::Completions { .. }
        )
    ) {
        let unknown = eddyline::config::unknown_variables();
        if !unknown.is_empty() {
            eprintln!(
                "eddyline: warning: ignoring environment variables that are not settings: {}",
                unknown.join(", ")
            );
        }
    }
    match cli.command {
        None => serve(&cli.flags),
        Some(Command::Standalone(flags)) => serve(&flags),
        Some(Command::Meta(flags)) => serve(&flags.with_role(NodeRole::Meta)),
        Some(Command::Compute(flags)) => serve(&flags.with_role(NodeRole::Compute)),
        Some(Command::Compactor(flags)) => serve(&flags.with_role(NodeRole::Compactor)),
        Some(Command::Frontend(flags)) => serve(&flags.with_role(NodeRole::Frontend)),
        Some(Command::Demo(args)) => demo::run(args),
        Some(Command::Sql(args)) => shell::run(args),
        Some(Command::Ctl(args)) => shell::ctl(args),
        Some(Command::Dump(args)) => shell::deploy::dump(&args),
        Some(Command::Apply(args)) => shell::deploy::apply(&args),
        Some(Command::Bench(args)) => bench::run(args),
        Some(Command::Completions { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "eddyline", &mut script);
            std::io::stdout()
                .write_all(&script)
                .map_or_else(|error| report_usage_error(&error), |()| ExitCode::SUCCESS)
        }
        Some(Command::Config(flags)) => match flags.explain() {
            Ok(lines) => {
                // A reader such as `head` may close the pipe early.
                let _ = writeln!(std::io::stdout(), "{}", lines.join("\n"));
                ExitCode::SUCCESS
            }
            Err(error) => report_usage_error(&error),
        },
    }
}

/// Help and version go to the terminal as they are; a wrong flag is one clear line.
fn usage(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let text = error.render().to_string();
    // The first paragraph includes the missing arguments or the possible values.
    let paragraph = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    let message = paragraph.trim_start_matches("error: ");
    eprintln!("eddyline: {message} (see {} --help)", invoked_command(std::env::args().skip(1)));
    ExitCode::from(EXIT_USAGE)
}

/// The subcommand path in the arguments, such as `eddyline ctl store`.
fn invoked_command(arguments: impl Iterator<Item = String>) -> String {
    let (mut command, mut name) = (Cli::command(), "eddyline".to_owned());
    for argument in arguments {
        if let Some(inner) = command.find_subcommand(&argument).cloned() {
            name = format!("{name} {argument}");
            command = inner;
        }
    }
    name
}

fn report_usage_error(error: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("eddyline: {error}");
    ExitCode::from(EXIT_USAGE)
}

fn serve(flags: &Flags) -> ExitCode {
    let config = match flags.resolve() {
        Ok(config) => config,
        Err(error) => return report_usage_error(&error),
    };
    if let Err(error) = eddyline::logging::install(&config.log) {
        return report_usage_error(&error);
    }
    let runtime = match eddyline::runtime() {
        Ok(runtime) => runtime,
        Err(error) => return report_usage_error(&error),
    };
    runtime.block_on(async {
        // Startup can wait for long, and PID 1 ignores a signal that it does not handle.
        let mut signal = std::pin::pin!(eddyline::wait_for_signal());
        let started = tokio::select! {
            biased;
            () = &mut signal => {
                eprintln!("eddyline: stopped by a signal during startup");
                std::process::exit(0);
            }
            started = Node::start(config) => started,
        };
        let node = match started {
            Ok(node) => node,
            Err(error) => {
                eprintln!("eddyline: {error}");
                return ExitCode::from(EXIT_USAGE);
            }
        };
        node.greet();
        let halted = tokio::select! {
            () = signal => None,
            error = node.halted() => Some(error),
        };
        if let Some(error) = &halted {
            eprintln!("eddyline: {error}");
            // It cannot, or must not, write a last checkpoint. Recovery is the same as after a
            // crash.
            std::process::exit(1);
        }
        match node.shutdown().await {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("eddyline: {error}");
                ExitCode::FAILURE
            }
        }
    })
}
