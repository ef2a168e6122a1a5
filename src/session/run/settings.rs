//! SET, SHOW, RESET, EXPLAIN and DISCARD.

use super::control;
use crate::outcome::{CommandTag, Notice, StatementOutcome};
use crate::prepared::{json_plan, text_columns};
use crate::session::Session;
use crate::variables::check_role;
use crate::{temporary, transaction_modes};
use arrow::array::{ArrayRef, LargeBinaryArray, RecordBatch, StringArray};
use eddyline_serving::CancelToken;
use eddyline_sql::statement::{DiscardTarget, TransactionModes};
use eddyline_types::{Error, Result, SqlState, json};
use std::sync::Arc;

impl Session {
    /// Applies a statement's `set_config` calls. Protocols call it once they have read the rows,
    /// and report its error as the statement's.
    pub fn apply_setting_changes(&mut self) -> Result<()> {
        let changes = std::mem::take(&mut *self.setting_changes.lock());
        if changes.is_empty() {
            return Ok(());
        }
        let before = self.variables.savepoint();
        let applied: Result<()> = changes.into_iter().try_for_each(|(name, value, local)| {
            let notices = set(self, &name, value.as_deref(), local)?.notices;
            // Unlike on the wire, a local setting does not reach the request's next statement,
            // which gets this warning.
            if self.entry.options().protocol == crate::ClientProtocol::Http
                && self.notices.is_empty()
            {
                self.notices = notices;
            }
            Ok(())
        });
        if applied.is_err() {
            self.variables.roll_back_to(before);
        }
        self.entry.set_application(&self.variables);
        applied
    }
}

/// SET name = value; `None`: DEFAULT.
pub(crate) fn set(
    session: &mut Session,
    name: &str,
    value: Option<&str>,
    local: bool,
) -> Result<StatementOutcome> {
    let done = StatementOutcome::done(CommandTag::Plain("SET".into()));
    if let (true, Some(role)) = (name.eq_ignore_ascii_case("role"), value) {
        check_role(&session.catalog(), session.login(), role)?;
    }
    if name.eq_ignore_ascii_case(transaction_modes::READ_ONLY) {
        session.variables.set(name, value.unwrap_or("off"))?;
        return control::set_modes(
            session,
            TransactionModes { read_only: Some(session.variables.is_on(name)), isolation: None },
        );
    }
    if name.eq_ignore_ascii_case(transaction_modes::ISOLATION) {
        session.variables.set(name, value.unwrap_or("read committed"))?;
        return control::set_modes(
            session,
            TransactionModes {
                read_only: None,
                isolation: Some(session.isolation_in(transaction_modes::ISOLATION)),
            },
        );
    }
    match value {
        _ if local && !session.transaction.is_open() => {
            return Ok(done.with_notices([Notice::warning(
                "25P01",
                "SET LOCAL can only be used in transaction blocks",
            )]));
        }
        None if local => session.variables.reset_local(name)?,
        None => session.variables.reset(Some(name))?,
        Some(value) if local => session.variables.set_local(name, value)?,
        Some(value) => session.variables.set(name, value)?,
    }
    Ok(done)
}

/// dbt-risingwave's driver sends BEGIN, which RisingWave ignores, and nothing ever commits. Its
/// first statement sets this variable.
pub(crate) fn opts_out_of_transactions(session: &Session, name: &str) -> bool {
    let is_first = session.transaction.status() == crate::TransactionStatus::Open
        && session.transaction.is_unused()
        && session.view.len() == 0;
    is_first
        && name.eq_ignore_ascii_case("rw_implicit_flush")
        && session.variables.get("application_name") == Some("dbt")
}

/// RESET name; `None`: ALL.
pub(crate) fn reset(session: &mut Session, name: Option<&str>) -> Result<StatementOutcome> {
    session.variables.reset(name)?;
    Ok(StatementOutcome::done(CommandTag::Plain("RESET".into())))
}

/// SHOW name.
pub(crate) fn show(session: &mut Session, name: &str) -> Result<StatementOutcome> {
    if name == "all" {
        let all = session.variables.show_all();
        let columns = [
            all.iter().map(|v| v.0.to_owned()).collect(),
            all.iter().map(|v| v.1.clone()).collect(),
            all.iter().map(|v| v.2.to_owned()).collect(),
        ];
        return texts("SHOW", &["name", "setting", "description"], columns.into());
    }
    let value = session.variables.get(name).ok_or_else(|| {
        Error::user(
            SqlState::UNDEFINED_OBJECT,
            format!("unrecognized configuration parameter \"{name}\""),
        )
        .with_hint("SHOW ALL lists the parameters.")
    })?;
    texts("SHOW", &[name], vec![vec![value.to_owned()]])
}

/// EXPLAIN: one line a row.
pub(crate) fn explain(lines: &[String], json: bool) -> Result<StatementOutcome> {
    let lines =
        &Vec::from_iter(lines.iter().map(|line| eddyline_sql::redaction::redacted_line(line)));
    if !json {
        return texts("EXPLAIN", &["QUERY PLAN"], vec![lines.to_vec()]);
    }
    let mut text = r#"[{"Plan":{"Node Type":"Statement","Plans":"#.as_bytes().to_vec();
    nodes(lines, &mut text);
    text.extend_from_slice(b"}}]");
    let plan = json::parse(&String::from_utf8_lossy(&text))?;
    let column: ArrayRef = Arc::new(LargeBinaryArray::from_iter_values([plan]));
    Ok(StatementOutcome::batch(
        CommandTag::Rows("EXPLAIN"),
        RecordBatch::try_new(json_plan(), vec![column])?,
    ))
}

/// Writes plan lines as JSON nodes, nested by indentation.
fn nodes(lines: &[String], out: &mut Vec<u8>) {
    let depth = |line: &String| line.len() - line.trim_start().len();
    out.push(b'[');
    let (mut rest, mut is_first) = (lines, true);
    while let Some((line, below)) = rest.split_first() {
        let inside = below.iter().position(|l| depth(l) <= depth(line)).unwrap_or(below.len());
        rest = &below[inside..];
        if line.trim().is_empty() {
            continue;
        }
        if !std::mem::take(&mut is_first) {
            out.push(b',');
        }
        out.extend_from_slice(br#"{"Node Type":"#);
        json::print::write_string(line.trim(), out);
        if inside > 0 {
            out.extend_from_slice(br#","Plans":"#);
            nodes(&below[..inside], out);
        }
        out.push(b'}');
    }
    out.push(b']');
}

/// A result of text columns.
pub fn texts(
    tag: &'static str,
    names: &[&str],
    columns: Vec<Vec<String>>,
) -> Result<StatementOutcome> {
    let arrays: Vec<ArrayRef> =
        columns.into_iter().map(|c| Arc::new(StringArray::from(c)) as ArrayRef).collect();
    Ok(StatementOutcome::batch(
        CommandTag::Rows(tag),
        RecordBatch::try_new(text_columns(names), arrays)?,
    ))
}

/// DISCARD. ALL resets the whole session.
pub(crate) async fn discard(
    session: &mut Session,
    what: DiscardTarget,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    if what == DiscardTarget::All {
        if session.transaction.is_open() && !session.transaction.is_implicit() {
            return Err(Error::user(
                SqlState::ACTIVE_TRANSACTION,
                "DISCARD ALL cannot run inside a transaction block",
            ));
        }
        session.variables.reset(Some("role"))?;
        session.variables.reset(None)?;
        session.named.clear();
        session.wire_statements.drop_all();
        session.cursors.clear();
        session.feeds.clear();
        session.control.reset();
    }
    if what != DiscardTarget::Temporary {
        session.numbers =
            Session::new_sequences(&session.frontend, &session.view, &session.conditions);
    }
    if what != DiscardTarget::Sequences {
        let coordinator = session.frontend.coordinator().clone();
        cancel
            .race(temporary::drop_schema(coordinator.as_ref(), &session.stored_temporary()))
            .await?;
    }
    let tag = match what {
        DiscardTarget::All => "DISCARD ALL",
        DiscardTarget::Temporary => "DISCARD TEMP",
        DiscardTarget::Sequences => "DISCARD SEQUENCES",
    };
    Ok(StatementOutcome::done(CommandTag::Plain(tag.into())))
}
