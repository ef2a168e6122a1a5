//! Detects whether a file's dates start with the day, before any of its rows is decoded.

use super::fetch::retry_while_unavailable;
use super::open::{FileOpenOutcome, FileOpener};
use super::text::TextDecoder;
use crate::decode_error;
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use eddyline_formats::convert::locale::{DateEvidence, has_dates};
use eddyline_protocol::{ColumnDef, ErrorRecord};
use eddyline_types::Result;
use futures::future::BoxFuture;
use std::sync::Arc;

const BATCH_ROWS: usize = 8192;
/// Other files that are asked about an ambiguous one.
const OTHER_FILES: usize = 16;

impl FileOpener {
    /// Sets the decoder's order unless the options do. Returns a warning if it stays unknown, and the month is taken to come first.
    pub(super) async fn detect_date_order(&self, head: &[u8], decoder: &mut TextDecoder) -> Result<Option<ErrorRecord>> {
        let locale = match decoder {
            TextDecoder::Csv(decoder) => decoder.locale_mut(),
            TextDecoder::Json(reader, _) => reader.locale_mut(),
        };
        if locale.date_order.is_some() || !self.columns.iter().any(|column| has_dates(&column.data_type)) || !DateEvidence::may_be_in(head)
        {
            return Ok(None);
        }
        let mut evidence = DateEvidence::default();
        self.observe_dates(&self.name, usize::MAX, &mut evidence).await?;
        if evidence.order().is_err() && !evidence.is_conclusive() {
            locale.date_order = *self.store.date_order.lock();
            if locale.date_order.is_some() {
                return Ok(None);
            }
            let list = || super::reader::list(&self.store.objects, &self.spec.place);
            let files = retry_while_unavailable(&self.store, "listing files", list).await?;
            for other in super::snapshot::spread(&files, OTHER_FILES) {
                self.observe_dates(&other.name, 1, &mut evidence).await?;
            }
        }
        locale.date_order = evidence.order().unwrap_or_default();
        if locale.date_order.is_some() {
            *self.store.date_order.lock() = locale.date_order;
        }
        let hint = "The month was taken to come first. If that is wrong, load the file again with date_order = 'dmy' after ENCODE.";
        Ok(evidence.order().err().map(|error| decode_error("decode", &error.with_hint(hint), None, &self.split(), None, None)))
    }

    /// Reads a file with its dates as text, until one is conclusive.
    fn observe_dates<'a>(&'a self, name: &'a str, max_batches: usize, evidence: &'a mut DateEvidence) -> BoxFuture<'a, Result<()>> {
        let as_text =
            |column: &ColumnDef| if has_dates(&column.data_type) { ColumnDef::new(&column.name, DataType::Utf8) } else { column.clone() };
        let opener = FileOpener {
            columns: Arc::new(self.columns.iter().map(as_text).collect()),
            name: name.to_owned(),
            saved: None,
            ..self.clone()
        };
        Box::pin(async move {
            if evidence.is_conclusive() {
                return Ok(());
            }
            // An unterminated last line counts too.
            let quiet = opener.find().await?.map(|(info, _)| info);
            let FileOpenOutcome::File(mut file) = (FileOpener { quiet, ..opener }).open().await? else { return Ok(()) };
            for _ in 0..max_batches {
                let Some(batch) = file.next(BATCH_ROWS).await? else { break };
                let dates = batch.rows.columns().iter().zip(self.columns.iter()).filter(|(_, column)| has_dates(&column.data_type));
                dates.flat_map(|(values, _)| values.as_string::<i32>()).flatten().for_each(|text| evidence.observe(text));
                if evidence.is_conclusive() {
                    break;
                }
                tokio::task::yield_now().await;
            }
            Ok(())
        })
    }
}
