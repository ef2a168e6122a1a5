//! Detects whether a file's dates start with the day, before any of its rows is decoded.

use super::fetch::retry_while_unavailable;
use super::offset::FileOffset;
use super::open::{FileOpenOutcome, FileOpener};
use super::spec::FileReadMode;
use super::text::TextDecoder;
use crate::decode_error;
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use eddyline_env::clock;
use eddyline_formats::convert::locale::{DateEvidence, has_dates};
use eddyline_protocol::{ColumnDef, ErrorRecord};
use eddyline_types::Result;
use eddyline_types::date_style::DateOrder;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const BATCH_ROWS: usize = 8192;
/// Other files that are asked about an ambiguous one.
const OTHER_FILES: usize = 16;
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// What a reader has found out so far.
#[derive(Default)]
pub(super) struct KnownDateOrders {
    /// Of the last file that had one.
    last: Option<DateOrder>,
    /// When the other files were last asked.
    searched: Option<clock::Instant>,
    /// Of each tailed file, which is opened again whenever it grows.
    tailed: BTreeMap<String, Option<DateOrder>>,
}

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
        let order = self.date_order().await?;
        locale.date_order = order.clone().unwrap_or_default();
        let mut known = self.store.date_orders.lock();
        known.last = locale.date_order.or(known.last);
        known.tailed.extend((self.spec.mode == FileReadMode::Append).then(|| (self.name.clone(), locale.date_order)));
        let hint = "Set the option date_order to 'dmy' or 'mdy'. Without it, a source reads the month first.";
        Ok(order.err().map(|error| decode_error("decode", &error.with_hint(hint), None, &self.split(), None, None)))
    }

    /// The inner error says that it is ambiguous.
    async fn date_order(&self) -> Result<Result<Option<DateOrder>>> {
        let earlier = self.store.date_orders.lock().tailed.get(&self.name).copied();
        if let Some(order @ Some(_)) = earlier {
            return Ok(Ok(order));
        }
        let mut evidence = DateEvidence::default();
        self.observe_dates(&self.name, earlier.and(self.saved.clone()), usize::MAX, &mut evidence).await?;
        if evidence.order().is_ok() || evidence.is_conclusive() {
            return Ok(evidence.order());
        }
        if let order @ Some(_) = self.store.date_orders.lock().last {
            return Ok(Ok(order));
        }
        if self.store.date_orders.lock().searched.is_none_or(|last| last.elapsed() > SEARCH_INTERVAL) {
            let list = || super::reader::list(&self.store.objects, &self.spec.place);
            let files = retry_while_unavailable(&self.store, "listing files", list).await?;
            for other in super::snapshot::spread(&files, OTHER_FILES) {
                self.observe_dates(&other.name, None, 1, &mut evidence).await?;
            }
            self.store.date_orders.lock().searched = Some(clock::now());
        }
        Ok(evidence.order())
    }

    /// Reads a file with its dates as text, until one is conclusive.
    fn observe_dates<'a>(
        &'a self,
        name: &'a str,
        saved: Option<FileOffset>,
        max_batches: usize,
        evidence: &'a mut DateEvidence,
    ) -> BoxFuture<'a, Result<()>> {
        let as_text =
            |column: &ColumnDef| if has_dates(&column.data_type) { ColumnDef::new(&column.name, DataType::Utf8) } else { column.clone() };
        let opener =
            FileOpener { columns: Arc::new(self.columns.iter().map(as_text).collect()), name: name.to_owned(), saved, ..self.clone() };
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
