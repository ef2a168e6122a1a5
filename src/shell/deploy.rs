//! `eddyline dump` and `eddyline apply`.

use super::output::describe;
use super::{until_interrupted, with_client};
use clap::Parser;
use eddyline_session::ApplyRequest;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

/// The server's limit on one statement.
const MAX_BYTES: u64 = 16 << 20;
/// Ends a cycle of symbolic links.
const MAX_DEPTH: usize = 32;

/// Arguments of `eddyline dump`.
#[derive(Parser)]
pub struct DumpArgs {
    /// Connection URL
    #[arg(long, default_value = "postgres://root@127.0.0.1:4566/dev", env = "EDDYLINE_URL")]
    url: String,
}

/// Arguments of `eddyline apply`.
#[derive(Parser)]
pub struct ApplyArgs {
    /// SQL files, or directories that are searched for *.sql
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// Print what would be kept, rebuilt and lost, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Drop the relations, columns and constraints that the files lack, in the schemas that they
    /// use
    #[arg(long)]
    prune: bool,
    /// Allow the loss of state that cannot be recomputed, and conversions that round values
    #[arg(long)]
    allow_state_loss: bool,
    /// The value of :'NAME'; without =VALUE, that of the environment variable; can be repeated
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    variable: Vec<String>,
    /// Connection URL
    #[arg(long, default_value = "postgres://root@127.0.0.1:4566/dev", env = "EDDYLINE_URL")]
    url: String,
}

fn fail(message: &str) -> ExitCode {
    eprintln!("{message}");
    ExitCode::FAILURE
}

/// Runs a statement and prints its rows.
fn print_rows(url: &str, sql: &str, format: impl Fn(&[SimpleQueryRow]) -> String) -> ExitCode {
    with_client(url, async |client| {
        let messages = match until_interrupted(client, true, client.simple_query(sql)).await.0 {
            Ok(messages) => messages,
            Err(error) => return fail(&describe(&error)),
        };
        let rows: Vec<_> = messages
            .into_iter()
            .filter_map(
                |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None },
            )
            .collect();
        std::io::stdout()
            .write_all(format(&rows).as_bytes())
            .map_or_else(|error| fail(&format!("eddyline: {error}")), |()| ExitCode::SUCCESS)
    })
}

/// Runs `eddyline dump`.
pub fn dump(args: &DumpArgs) -> ExitCode {
    print_rows(&args.url, "SHOW DEFINITIONS", |rows| {
        rows.iter()
            .filter_map(|row| row.get(0))
            .map(|sql| format!("{sql};\n"))
            .collect::<Vec<_>>()
            .join("\n")
    })
}

/// Runs `eddyline apply`.
pub fn apply(args: &ApplyArgs) -> ExitCode {
    match request(args) {
        Ok(request) => print_rows(&args.url, &request.to_sql(), |rows| report(rows, args.dry_run)),
        Err(message) => fail(&format!("eddyline: {message}")),
    }
}

fn request(args: &ApplyArgs) -> Result<ApplyRequest, String> {
    let mut files = BTreeMap::new();
    for path in &args.paths {
        if read_files(path, 0, &mut files)? == 0 {
            return Err(format!("{} has no *.sql files", path.display()));
        }
    }
    let variable = |text: &String| match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => std::env::var(text)
            .map(|value| (text.clone(), value))
            .map_err(|error| format!("--variable {text}: {error}")),
    };
    let variables = args.variable.iter().map(variable).collect::<Result<_, _>>()?;
    Ok(ApplyRequest {
        files,
        variables,
        dry_run: args.dry_run,
        prune: args.prune,
        allow_state_loss: args.allow_state_loss,
    })
}

/// Reads a file, or those in a directory that are not hidden. Returns their number.
fn read_files(
    path: &Path,
    depth: usize,
    files: &mut BTreeMap<String, String>,
) -> Result<usize, String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let metadata = path.metadata().map_err(|error| failed(&error))?;
    if depth > MAX_DEPTH || metadata.len() > MAX_BYTES {
        return Err(failed(&format!(
            "the limits are {MAX_DEPTH} levels of directories and {MAX_BYTES} bytes"
        )));
    }
    if !metadata.is_dir() {
        let bytes = std::fs::read(path).map_err(|error| failed(&error))?;
        files.insert(
            path.display().to_string(),
            decoded(bytes).ok_or_else(|| {
                failed(&"the file is not text in UTF-8; save it in that encoding")
            })?,
        );
        return Ok(1);
    }
    let mut count = 0;
    for entry in path.read_dir().map_err(|error| failed(&error))? {
        let entry = entry.map_err(|error| failed(&error))?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if !name.starts_with('.') && (name.ends_with(".sql") || entry.path().is_dir()) {
            count += read_files(&entry.path(), depth + 1, files)?;
        }
    }
    Ok(count)
}

/// UTF-8, or UTF-16 with a byte order mark, which `>` writes in Windows PowerShell.
fn decoded(bytes: Vec<u8>) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>()).ok()
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).ok()?,
    };
    // A file with line feeds of its own has its carriage returns inside constants.
    let is_converted = text.matches('\n').count() == text.matches("\r\n").count();
    (!text.contains('\0'))
        .then(|| if is_converted { text.replace("\r\n", "\n").replace('\r', "\n") } else { text })
}

fn report(rows: &[SimpleQueryRow], is_dry_run: bool) -> String {
    let mut lines = Vec::new();
    let mut changes = 0;
    for row in rows {
        let [action, kind, name, lost, reason, statement] =
            [0, 1, 2, 3, 4, 5].map(|at: usize| row.get(at).unwrap_or_default());
        changes += usize::from(!matches!(action, "keep" | "skip"));
        lines.push(format!("{action:8}{kind} {name}").trim_end().to_owned());
        let details =
            [("because", reason), ("loses", lost)].into_iter().filter(|(_, text)| !text.is_empty());
        lines.extend(details.map(|(label, text)| format!("        {label} {text}")));
        lines.extend(
            statement
                .lines()
                .filter(|_| is_dry_run || action == "skip" || name.is_empty())
                .map(|line| format!("        | {line}")),
        );
    }
    lines.push(match (changes, is_dry_run) {
        (0, _) => "No changes.\n".to_owned(),
        (_, true) => format!("Dry run. Changes: {changes}.\n"),
        (_, false) => format!("Applied. Changes: {changes}.\n"),
    });
    lines.join("\n")
}
