//! SET, SHOW, RESET, EXPLAIN, BEGIN, ROLLBACK, DISCARD: what only concerns the session.

use crate::outcome::{Notice, Outcome, Tag};
use crate::prepared::{json_plan, text_columns};
use crate::run::dml::no_transaction;
use crate::session::Session;
use crate::{access_mode, temporary};
use arrow::array::{ArrayRef, LargeBinaryArray, RecordBatch, StringArray};
use eddyline_serving::{Cancel, SessionNumbers};
use eddyline_sql::statement::Discard;
use eddyline_types::{Error, Result, SqlState, json};
use std::sync::Arc;

/// SET name = value; `None`: DEFAULT.
pub(crate) fn set(session: &mut Session, name: &str, value: Option<&str>, local: bool) -> Result<Outcome> {
    let done = Outcome::done(Tag::Plain("SET".into()));
    if let (true, Some(role)) = (name.eq_ignore_ascii_case("role"), value) {
        session.check_role(&session.frontend.catalog(), role)?;
    }
    if name.eq_ignore_ascii_case(access_mode::VARIABLE) {
        session.variables.set(name, value.unwrap_or("off"))?;
        if !session.transaction.is_open() {
            return Ok(done.with_notices([Notice::warning("25P01", "SET TRANSACTION can only be used in transaction blocks")]));
        }
        return session.set_access_mode(session.variables.is_on(name)).map(|()| done);
    }
    match value {
        None => session.variables.reset(Some(name))?,
        Some(value) if local && session.transaction.is_open() => session.variables.set_local(name, value)?,
        Some(_) if local => {
            return Ok(done.with_notices([Notice::warning("25P01", "SET LOCAL can only be used in transaction blocks")]));
        }
        Some(value) => session.variables.set(name, value)?,
    }
    Ok(done)
}

/// RESET name; `None`: ALL.
pub(crate) fn reset(session: &mut Session, name: Option<&str>) -> Result<Outcome> {
    session.variables.reset(name)?;
    Ok(Outcome::done(Tag::Plain("RESET".into())))
}

/// SHOW name.
pub(crate) fn show(session: &mut Session, name: &str) -> Result<Outcome> {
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
        Error::user(SqlState::UNDEFINED_OBJECT, format!("unrecognized configuration parameter \"{name}\""))
            .with_hint("SHOW ALL lists the parameters.")
    })?;
    texts("SHOW", &[name], vec![vec![value.to_owned()]])
}

/// EXPLAIN: one line a row.
pub(crate) fn explain(lines: &[String], json: bool) -> Result<Outcome> {
    if !json {
        return texts("EXPLAIN", &["QUERY PLAN"], vec![lines.to_vec()]);
    }
    let mut text = r#"[{"Plan":{"Node Type":"Statement","Plans":"#.as_bytes().to_vec();
    nodes(lines, &mut text);
    text.extend_from_slice(b"}}]");
    let plan = json::parse(&String::from_utf8_lossy(&text))?;
    let column: ArrayRef = Arc::new(LargeBinaryArray::from_iter_values([plan]));
    Ok(Outcome::batch(Tag::Rows("EXPLAIN"), RecordBatch::try_new(json_plan(), vec![column])?))
}

/// Lines as a list of nodes; those that are further in belong to the one above them.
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
pub(crate) fn texts(tag: &'static str, names: &[&str], columns: Vec<Vec<String>>) -> Result<Outcome> {
    let arrays: Vec<ArrayRef> = columns.into_iter().map(|c| Arc::new(StringArray::from(c)) as ArrayRef).collect();
    Ok(Outcome::batch(Tag::Rows(tag), RecordBatch::try_new(text_columns(names), arrays)?))
}

/// BEGIN.
pub(crate) fn begin(session: &mut Session, read_only: Option<bool>) -> Result<Outcome> {
    let done = Outcome::done(Tag::Plain("BEGIN".into()));
    if let Some(read_only) = read_only {
        session.set_access_mode(read_only)?;
    }
    if session.transaction.begin(session.is_read_only()) {
        session.variables.begin();
        return Ok(done);
    }
    Ok(done.with_notices([Notice::warning("25001", "there is already a transaction in progress")]))
}

/// ROLLBACK: forgets what the block has collected.
pub(crate) fn rollback(session: &mut Session) -> Result<Outcome> {
    let open = session.transaction.is_open();
    session.transaction.end();
    session.variables.end(false);
    session.cursors.retain(|_, cursor| cursor.is_held());
    let done = Outcome::done(Tag::Plain("ROLLBACK".into()));
    Ok(if open { done } else { done.with_notices([no_transaction()]) })
}

/// DISCARD: after ALL the session is as new.
pub(crate) async fn discard(session: &mut Session, what: Discard, cancel: &Cancel) -> Result<Outcome> {
    if what == Discard::All {
        if session.transaction.is_open() {
            return Err(Error::user(SqlState::ACTIVE_TRANSACTION, "DISCARD ALL cannot run inside a transaction block"));
        }
        session.variables.reset(None)?;
        session.named.clear();
        session.wire_statements.drop_all();
        session.cursors.clear();
        session.feeds.clear();
    }
    if what != Discard::Temporary {
        session.numbers = Arc::new(SessionNumbers::new(session.frontend.blocks().clone()));
    }
    if what != Discard::Sequences {
        let coordinator = session.frontend.coordinator().clone();
        cancel.race(temporary::drop_schema(coordinator.as_ref(), &session.temporary)).await?;
    }
    let tag = match what {
        Discard::All => "DISCARD ALL",
        Discard::Temporary => "DISCARD TEMP",
        Discard::Sequences => "DISCARD SEQUENCES",
    };
    Ok(Outcome::done(Tag::Plain(tag.into())))
}
