//! Line editing, with a history file in the home directory and tab completion.

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use std::path::PathBuf;

/// Keywords for tab completion.
const WORDS: &str = "SELECT FROM WHERE GROUP BY ORDER LIMIT HAVING JOIN LEFT ON AS AND OR NOT \
                     NULL IS IN LIKE BETWEEN CASE WHEN THEN ELSE END DISTINCT UNION ALL WITH \
                     VALUES INSERT INTO UPDATE SET DELETE RETURNING CREATE REPLACE TABLE SOURCE \
                     SINK VIEW MATERIALIZED INDEX SUBSCRIPTION SCHEMA SECRET CONNECTION FUNCTION \
                     USER DROP CASCADE ALTER RENAME ADD COLUMN OWNER TO GRANT REVOKE SHOW JOBS \
                     TABLES SOURCES SINKS VIEWS DESCRIBE EXPLAIN ANALYZE FLUSH WAIT CANCEL BEGIN \
                     COMMIT ROLLBACK PRIMARY KEY DEFAULT WATERMARK FOR TUMBLE HOP INTERVAL FORMAT \
                     PLAIN UPSERT DEBEZIUM ENCODE JSON CSV AVRO PROTOBUF REPLAY DISMISS ERRORS VERIFY \
                     COPY SUBSCRIBE DECLARE CURSOR FETCH CLOSE EMIT WINDOW EXISTS";

/// One line of a terminal.
pub(super) enum InputLine {
    Text(String),
    /// Ctrl-C, which discards the unfinished statement.
    Interrupted,
    End,
}

/// Reads lines from a terminal.
pub(super) struct LineEditor {
    editor: Editor<NameCompleter, FileHistory>,
    history: Option<PathBuf>,
}

impl LineEditor {
    pub(super) fn new() -> rustyline::Result<Self> {
        let config = Config::builder()
            .completion_type(CompletionType::List)
            .history_ignore_space(true)
            .build();
        let mut editor = Editor::with_config(config)?;
        editor.set_helper(Some(NameCompleter::default()));
        let history = std::env::home_dir().map(|home| home.join(".eddyline_history"));
        if let Some(file) = &history {
            // The file does not exist on first use.
            let _ = editor.load_history(file);
        }
        Ok(LineEditor { editor, history })
    }

    pub(super) fn read(&mut self, prompt: &str) -> InputLine {
        match self.editor.readline(prompt) {
            Ok(line) => InputLine::Text(line + "\n"),
            Err(ReadlineError::Interrupted) => InputLine::Interrupted,
            Err(_) => InputLine::End,
        }
    }

    /// Adds a statement to the history, unless it contains a secret.
    pub(super) fn remember(&mut self, text: &str) {
        let upper = text.to_uppercase();
        if upper.contains("PASSWORD") || upper.contains("SECRET") {
            return;
        }
        // The shell works without a history, too.
        let _ = self.editor.add_history_entry(text.trim());
        if let Some(file) = &self.history {
            let _ = self.editor.append_history(file);
        }
    }

    /// Sets the object names for tab completion.
    pub(super) fn set_names(&mut self, names: Vec<String>) {
        if let Some(known) = self.editor.helper_mut() {
            known.0 = names;
        }
    }
}

/// Completes keywords and object names.
#[derive(Default)]
struct NameCompleter(Vec<String>);

impl Helper for NameCompleter {}
impl Highlighter for NameCompleter {}
impl Validator for NameCompleter {}

impl Hinter for NameCompleter {
    type Hint = String;
}

impl Completer for NameCompleter {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let (start, word) = last_word(&line[..position]);
        Ok((start, self.beginning_with(word)))
    }
}

impl NameCompleter {
    /// Matching names and keywords. Keywords follow the case of `word`.
    fn beginning_with(&self, word: &str) -> Vec<String> {
        if word.is_empty() {
            return vec![];
        }
        let (lower, upper) = (word.to_lowercase(), word.to_uppercase());
        let is_lower = word.chars().any(char::is_lowercase);
        let names = self.0.iter().filter(|name| name.starts_with(&lower)).cloned();
        let words = WORDS.split_whitespace().filter(|keyword| keyword.starts_with(&upper));
        names
            .chain(
                words.map(
                    |keyword| if is_lower { keyword.to_lowercase() } else { keyword.to_owned() },
                ),
            )
            .collect()
    }
}

/// The word that is being typed, and where it begins.
fn last_word(text: &str) -> (usize, &str) {
    let start = text
        .char_indices()
        .rev()
        .take_while(|(_, c)| c.is_alphanumeric() || matches!(c, '_' | '$'))
        .last()
        .map_or(text.len(), |(at, _)| at);
    (start, &text[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_completed() {
        let names = NameCompleter(["orders", "order_totals", "amount"].map(str::to_owned).into());
        assert_eq!(last_word("SELECT amount, ord"), (15, "ord"));
        assert_eq!(last_word("SELECT \"é"), (8, "é"));
        assert_eq!(last_word("SELECT "), (7, ""));
        assert_eq!(names.beginning_with("ord"), ["orders", "order_totals", "order"]);
        assert_eq!(names.beginning_with("ORDER"), ["orders", "order_totals", "ORDER"]);
        assert!(names.beginning_with("").is_empty() && names.beginning_with("zzz").is_empty());
    }
}
