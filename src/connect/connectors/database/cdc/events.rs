//! Turns the records of a packet into the rows of a table of change events.

use super::contract::{CdcPacket, UpstreamTable};
use super::spool::{LoggedColumn, PacketLayout};
use eddyline_formats::changes::{CdcValue, for_each_record, header, push_value, record};
use eddyline_protocol::cdc::EVENT_COLUMNS;
use eddyline_types::Result;

/// How a column's values appear in a row image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImageKind {
    String,
    Boolean,
    /// A number or a document.
    Verbatim,
}

/// The commit time and the ID of a transaction, as text.
pub(super) struct CommitText {
    pub time: String,
    transaction: String,
}

impl CommitText {
    pub fn new((micros, transaction): (i64, String)) -> Self {
        CommitText {
            time: chrono::DateTime::from_timestamp_micros(micros).unwrap_or_default().to_rfc3339(),
            transaction,
        }
    }
}

fn image<'a>(values: impl Iterator<Item = (&'a LoggedColumn, &'a CdcValue<'a>)>) -> String {
    let string = |text: &str| serde_json::Value::from(text).to_string();
    let member = |(column, value): (&LoggedColumn, &CdcValue<'_>)| {
        let value = match (value.text().map(String::from_utf8_lossy), column.json) {
            (None, _) => "null".to_owned(),
            (Some(text), ImageKind::Boolean) => matches!(&*text, "t" | "1").to_string(),
            // jsonb has no NaN, no infinity and no NUL.
            (Some(text), ImageKind::Verbatim)
                if !text.ends_with(['N', 'y']) && !text.replace("\\\\", "").contains("\\u0000") =>
            {
                text.into_owned()
            }
            (Some(text), _) => string(&text),
        };
        format!("{}:{value}", string(&column.name))
    };
    format!(
        "{{{}}}",
        values
            .filter(|(_, value)| **value != CdcValue::Unchanged)
            .map(member)
            .collect::<Vec<_>>()
            .join(",")
    )
}

/// One row for each change, numbered after `last_id`. Images leave out what the log omits, and what
/// the source's user may not read.
pub(super) fn events(
    packet: &CdcPacket,
    layout: &PacketLayout,
    table: &UpstreamTable,
    commit: &CommitText,
    last_id: &mut u64,
) -> Result<CdcPacket> {
    let has_private = table.has_hidden_columns;
    let is_shown = |logged: &LoggedColumn| {
        !has_private
            || table.columns.iter().any(|column| column.name == logged.name && !column.is_private)
    };
    let is_old_whole = layout.columns.iter().all(|column| !column.is_identity);
    let mut bytes = header(EVENT_COLUMNS.map(|(name, _)| name));
    let mut before = None;
    for_each_record(&packet.bytes, |kind, values| {
        let shown = layout.columns.iter().zip(values).filter(|(column, _)| is_shown(column));
        let old =
            || Some(image(shown.clone().filter(|(column, _)| is_old_whole || column.is_identity)));
        let (operation, before, after) = match kind {
            record::BEFORE => return before = old(),
            record::DELETE => ("delete", old(), None),
            record::TRUNCATE => ("truncate", None, None),
            record::UPDATE => ("update", before.take(), Some(image(shown))),
            _ => ("insert", None, Some(image(shown))),
        };
        *last_id += 1;
        bytes.push(record::PUT);
        for value in [
            Some(last_id.to_string().as_str()),
            Some(operation),
            Some(&commit.time),
            Some(&commit.transaction),
            before.as_deref(),
            after.as_deref(),
        ] {
            push_value(&mut bytes, value.map(str::as_bytes));
        }
    })?;
    Ok(CdcPacket { bytes, rows: packet.rows })
}
