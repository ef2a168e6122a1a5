//! Reads statements and commands from a terminal, a pipe or a script.

use super::backslash::ShellState;
use super::line_editor::{InputLine, LineEditor};
use eddyline_formats::transcode::to_utf8;
use std::io::{self, BufRead, IsTerminal};
use std::path::Path;
use tokio_postgres::{Client, SimpleQueryMessage};

enum LineSource {
    Terminal(Box<LineEditor>),
    Reader(Box<dyn BufRead>),
}

/// Lines of statements, and of the rows after COPY FROM STDIN.
pub(super) struct ShellInput {
    source: LineSource,
    /// The name of a script, for messages.
    script: Option<String>,
    line: usize,
}

/// A file as UTF-8 without a byte order mark. It is streamed unless it is UTF-16 or compressed.
pub(super) fn open_text(path: &Path) -> io::Result<Box<dyn BufRead>> {
    const MAX_CONVERTED_BYTES: u64 = 4 << 30;
    let mut file = io::BufReader::new(std::fs::File::open(path)?);
    let head = file.fill_buf()?;
    if head.starts_with(b"\xff\xfe")
        || head.starts_with(b"\xfe\xff")
        || eddyline_formats::transcode::is_compressed(head)
    {
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut file, &mut bytes)?;
        return Ok(Box::new(io::Cursor::new(
            to_utf8(&bytes, None, MAX_CONVERTED_BYTES).map_err(io::Error::other)?.into_owned(),
        )));
    }
    if head.starts_with(eddyline_formats::transcode::BYTE_ORDER_MARK) {
        file.consume(3);
    }
    Ok(Box::new(file))
}

impl ShellInput {
    fn of(source: LineSource) -> Self {
        ShellInput { source, script: None, line: 0 }
    }

    pub fn piped() -> Self {
        Self::of(LineSource::Reader(Box::new(io::stdin().lock())))
    }

    /// Standard input, with line editing on a terminal.
    pub fn standard() -> Self {
        let editor = (io::stdin().is_terminal() && io::stdout().is_terminal())
            .then(LineEditor::new)
            .and_then(Result::ok);
        editor.map_or_else(Self::piped, |editor| Self::of(LineSource::Terminal(Box::new(editor))))
    }

    pub fn is_terminal(&self) -> bool {
        matches!(self.source, LineSource::Terminal(_))
    }

    /// A line with its line break; empty at the end. Ctrl-C is an error of the kind `Interrupted`.
    pub fn read_line(&mut self, prompt: &str) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        match &mut self.source {
            LineSource::Reader(reader) => self.line += reader.read_until(b'\n', &mut line)?.min(1),
            LineSource::Terminal(editor) => match editor.read(prompt) {
                InputLine::Text(text) => line = text.into_bytes(),
                InputLine::Interrupted => return Err(io::ErrorKind::Interrupted.into()),
                InputLine::End => {}
            },
        }
        Ok(line)
    }

    /// The next command, or the next lines that end with a semicolon. A command leaves an
    /// unfinished statement in `pending`.
    fn next(&mut self, pending: &mut PendingStatement) -> io::Result<Option<String>> {
        loop {
            let line =
                self.read_line(if pending.last.is_none() { "eddyline=> " } else { "eddyline-> " })?;
            let line = String::from_utf8(line)
                .map_err(|_| io::Error::other(format!("line {} is not UTF-8", self.line)))?;
            let line =
                if self.line == 1 { line.trim_start_matches('\u{feff}').to_owned() } else { line };
            if line.is_empty()
                || pending.last.is_none()
                    && pending.open.is_empty()
                    && matches!(line.trim(), "quit" | "exit")
            {
                let rest = std::mem::take(pending);
                return Ok((rest.last.is_some() || !rest.open.is_empty()).then_some(rest.text));
            }
            if pending.open.is_empty() && line.trim_start().starts_with('\\') {
                return Ok(Some(line));
            }
            if pending.push(&line) {
                return Ok(Some(std::mem::take(pending).text));
            }
        }
    }
}

/// The lines of a statement so far.
#[derive(Default)]
struct PendingStatement {
    text: String,
    /// What closes the open quote, or each open comment.
    open: Vec<String>,
    /// The open quote is that of an `E'..'` string.
    has_escapes: bool,
    /// The last character outside of comments.
    last: Option<char>,
}

impl PendingStatement {
    /// Adds a line, and says whether the statement ends with it.
    fn push(&mut self, line: &str) -> bool {
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let mut at = 0;
        while let Some(c) = line[at..].chars().next() {
            let (before, rest) = line.split_at(at);
            at += c.len_utf8();
            match self.open.last().map(String::as_str) {
                None | Some("*/") if rest.starts_with("/*") => {
                    self.open.push("*/".into());
                    at += 1;
                }
                Some("'") if rest.starts_with("''") || self.has_escapes && c == '\\' => {
                    at = line.ceil_char_boundary(at + 1)
                }
                Some(end) if rest.starts_with(end) => {
                    at += self.open.pop().map_or(0, |end| end.len() - 1)
                }
                None if rest.starts_with("--") => break,
                None if !c.is_whitespace() => {
                    self.last = Some(c);
                    self.has_escapes = before
                        .strip_suffix(['e', 'E'])
                        .is_some_and(|before| !before.ends_with(is_word));
                    if c == '\'' || c == '"' {
                        self.open.push(c.into());
                    } else if c == '$'
                        && !before.ends_with(is_word)
                        && let Some(after) = rest[1..].trim_start_matches(is_word).strip_prefix('$')
                    {
                        at = line.len() - after.len();
                        self.open.push(line[before.len()..at].to_owned());
                    }
                }
                None | Some(_) => {}
            }
        }
        self.text.push_str(line);
        self.open.is_empty() && self.last == Some(';')
    }
}

/// Names for tab completion; empty if the query fails.
async fn names(client: &Client) -> Vec<String> {
    let sql = "SELECT relname FROM pg_class UNION SELECT attname FROM pg_attribute UNION SELECT \
               nspname FROM pg_namespace ORDER BY 1";
    let rows = client.simple_query(sql).await.unwrap_or_default();
    let name = |message: &SimpleQueryMessage| {
        if let SimpleQueryMessage::Row(row) = message {
            row.get(0).map(str::to_owned)
        } else {
            None
        }
    };
    rows.iter().filter_map(name).collect()
}

impl ShellState {
    /// Runs a script up to its first error.
    pub(super) async fn run_file(&mut self, client: &Client, path: &Path) -> bool {
        let input = if path == Path::new("-") {
            Ok(ShellInput::piped())
        } else {
            open_text(path).map(LineSource::Reader).map(ShellInput::of)
        };
        let Ok(input) =
            input.inspect_err(|error| eprintln!("eddyline: {}: {error}", path.display()))
        else {
            return false;
        };
        self.run(client, ShellInput { script: Some(path.display().to_string()), ..input }).await
    }

    /// Runs all of an input. As in psql, an error on a terminal does not count as a failure.
    pub(super) async fn run(&mut self, client: &Client, mut input: ShellInput) -> bool {
        if input.is_terminal() {
            println!("Type \\? for help, \\q to quit.");
        }
        let (mut pending, mut all_succeeded) = (PendingStatement::default(), true);
        while !self.has_quit {
            if let LineSource::Terminal(editor) = &mut input.source {
                editor.set_names(names(client).await);
            }
            let mut has_failed = false;
            match input.next(&mut pending) {
                Ok(None) => break,
                Ok(Some(text)) => {
                    if let LineSource::Terminal(editor) = &mut input.source {
                        editor.remember(&text);
                    }
                    has_failed = !self.execute(client, &text, &mut input).await;
                    all_succeeded &= !has_failed;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    pending = PendingStatement::default()
                }
                Err(error) => {
                    eprintln!("eddyline: {error}");
                    return false;
                }
            }
            if has_failed
                && !input.is_terminal()
                && self.stops_on_error.unwrap_or(input.script.is_some())
            {
                let script = input.script.as_deref().unwrap_or("-");
                eprintln!("eddyline: stopped at {script}:{}", input.line);
                break;
            }
        }
        input.is_terminal() || all_succeeded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_semicolon_in_quotes_or_comments_ends_nothing() {
        for text in [
            "SELECT 'a;\nb''s'; -- it's\n",
            "SELECT $f$;\n$$;\n$f$, $1;\n",
            "/* /* */ ;\n*/ SELECT E'\\';\né\\é', '\\' -- ;\n;\n",
        ] {
            let mut pending = PendingStatement::default();
            assert_eq!(
                text.split_inclusive('\n').position(|line| pending.push(line)),
                Some(text.lines().count() - 1),
                "{text}"
            );
        }
    }
}
