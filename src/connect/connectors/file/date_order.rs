//! Detects whether a file's dates start with the day, before any of its rows is decoded.

use super::fetch::retry_while_unavailable;
use super::offset::FileOffset;
use super::open::{FileOpenOutcome, FileOpener, TextHead};
use super::spec::FileReadMode;
use super::text::TextDecoder;
use crate::messages::encodings::FileEncoding;
use crate::{Offsets, decode_error};
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use eddyline_env::clock;
use eddyline_formats::convert::column_name;
use eddyline_formats::convert::locale::{DateEvidence, has_dates};
use eddyline_protocol::{ColumnDef, ConnectorSpec, ErrorRecord};
use eddyline_types::Result;
use eddyline_types::date_style::DateOrder;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

const BATCH_ROWS: usize = 8192;
/// Other files that are asked about an ambiguous one.
const OTHER_FILES: usize = 16;
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// The order of the last file that had one.
type LastDateOrder = Mutex<Option<DateOrder>>;

/// A source's shards read different files, so those of one process share what they find.
static SHARED_ORDERS: Mutex<Vec<(ConnectorSpec, Weak<LastDateOrder>)>> = Mutex::new(Vec::new());

/// What a reader has found out so far.
#[derive(Default)]
pub(super) struct KnownDateOrders {
    last: Arc<LastDateOrder>,
    /// When the other files were last asked.
    searched: Option<clock::Instant>,
    /// Tailed files that were searched up to their offset.
    tailed: BTreeSet<String>,
}

impl KnownDateOrders {
    /// `offsets` are those of all shards.
    pub(super) fn of_source(source: &ConnectorSpec, offsets: &Offsets) -> Self {
        let saved = offsets
            .iter()
            .filter_map(|(split, text)| FileOffset::parse(split, text).ok())
            .filter(|offset| offset.day_first.is_some());
        let saved =
            saved.max_by_key(|offset| offset.modified).and_then(|offset| offset.date_order());
        let mut shared = SHARED_ORDERS.lock();
        shared.retain(|(_, order)| order.strong_count() > 0);
        let last = shared
            .iter()
            .filter(|(other, _)| other == source)
            .find_map(|(_, order)| order.upgrade())
            .unwrap_or_default();
        shared.push((source.clone(), Arc::downgrade(&last)));
        if let Some(order) = saved {
            last.lock().get_or_insert(order);
        }
        KnownDateOrders { last, ..Self::default() }
    }
}

impl FileOpener {
    /// [`Self::detect_date_order`] for a text file, unless its start shows that no date needs it.
    pub(super) async fn set_date_order(
        &self,
        head: &TextHead,
        decoder: &mut TextDecoder,
        state: &mut FileOffset,
    ) -> Result<Option<ErrorRecord>> {
        let is_iso = |text: &[u8]| {
            matches!(text, [b'1' | b'2', _, _, b'0'..=b'9', b'-', b'0' | b'1', _, b'-'])
        };
        let is_representative =
            || head.bytes.len() as u64 >= head.size || head.bytes.windows(8).any(is_iso);
        if !self.columns.iter().any(|column| has_dates(&column.ty.data_type))
            || !DateEvidence::may_be_in(&head.bytes) && is_representative()
        {
            return Ok(None);
        }
        let warning = self.detect_date_order(state).await?;
        let locale = match decoder {
            TextDecoder::Csv(decoder) => decoder.locale_mut(),
            TextDecoder::Json(reader, _) => reader.locale_mut(),
        };
        locale.date_order =
            state.date_order().filter(|_| self.has_own_date_order()).or(locale.date_order);
        Ok(warning)
    }

    /// Whether a text field fills a date column, given the names and SQL types of a binary file's
    /// fields.
    pub(super) fn has_dates_as_text(&self, fields: &[(String, String)]) -> bool {
        let texts = BTreeSet::from_iter(
            fields
                .iter()
                .filter(|(_, of)| ["text", "varchar"].contains(&&*of.to_lowercase()))
                .map(|(name, _)| column_name(name)),
        );
        self.columns.iter().any(|column| {
            has_dates(&column.ty.data_type) && texts.contains(&column_name(&column.name))
        })
    }

    /// Whether a file's dates decide their order. An inferred one stands in where they cannot.
    fn has_own_date_order(&self) -> bool {
        let is_text = matches!(self.spec.encoding, FileEncoding::Csv(_) | FileEncoding::Json(_));
        self.spec
            .date_order
            .is_none_or(|order| is_text && self.spec.is_inferred && order != DateOrder::Ymd)
    }

    /// Notes the order in the offset, unless the options give it. Returns a warning if it stays
    /// unknown, and the month is taken to come first.
    pub(super) async fn detect_date_order(
        &self,
        state: &mut FileOffset,
    ) -> Result<Option<ErrorRecord>> {
        if !self.has_own_date_order() || state.day_first.is_some() {
            return Ok(None);
        }
        let order = self.date_order().await?;
        let mut known = self.store.date_orders.lock();
        if let Ok(Some(order)) = order {
            (*known.last.lock(), state.day_first) = (Some(order), Some(order == DateOrder::Dmy));
        }
        known.tailed.extend((self.spec.mode == FileReadMode::Append).then(|| self.name.clone()));
        let hint = "Set the option date_order to 'dmy', 'mdy' or 'ymd'. Without it, a source \
                    reads the month first.";
        Ok(order.err().filter(|_| state.at == 0).map(|error| {
            let record =
                decode_error("decode", &error.with_hint(hint), None, &self.split(), None, None);
            ErrorRecord { is_warning: true, ..record }
        }))
    }

    /// The inner error says that it is ambiguous.
    async fn date_order(&self) -> Result<Result<Option<DateOrder>>> {
        let start = self
            .saved
            .clone()
            .filter(|_| self.store.date_orders.lock().tailed.contains(&self.name));
        let mut evidence = DateEvidence::default();
        self.observe_dates(&self.name, start, usize::MAX, &mut evidence).await?;
        if let inferred @ Some(_) = self.spec.date_order {
            return Ok(Ok(evidence.order().unwrap_or(inferred)));
        }
        if evidence.order().is_ok() || evidence.is_conclusive() {
            return Ok(evidence.order());
        }
        if let order @ Some(_) = *self.store.date_orders.lock().last.lock() {
            return Ok(Ok(order));
        }
        if self
            .store
            .date_orders
            .lock()
            .searched
            .is_none_or(|last| last.elapsed() > SEARCH_INTERVAL)
        {
            let list = || super::reader::list(&self.store.objects, &self.spec.place);
            let files = retry_while_unavailable(&self.store, "listing files", list).await?;
            for other in super::snapshot::spread(&files, OTHER_FILES) {
                self.observe_dates(&other.name, None, 1, &mut evidence).await?;
            }
            self.store.date_orders.lock().searched = Some(clock::now());
        }
        Ok(evidence.order())
    }

    /// Reads a file with its dates as text, until one is conclusive or they turn out to have
    /// another format.
    fn observe_dates<'a>(
        &'a self,
        name: &'a str,
        saved: Option<FileOffset>,
        max_batches: usize,
        evidence: &'a mut DateEvidence,
    ) -> BoxFuture<'a, Result<()>> {
        let as_text = |column: &ColumnDef| {
            if has_dates(&column.ty.data_type) {
                ColumnDef::new(&column.name, DataType::Utf8)
            } else {
                column.clone()
            }
        };
        let opener = FileOpener {
            columns: Arc::new(self.columns.iter().map(as_text).collect()),
            name: name.to_owned(),
            saved,
            ..self.clone()
        };
        Box::pin(async move {
            if evidence.is_conclusive() {
                return Ok(());
            }
            // An unterminated last line counts too.
            let quiet = opener.find().await?.map(|(info, _)| info);
            let FileOpenOutcome::File(mut file) = (FileOpener { quiet, ..opener }).open().await?
            else {
                return Ok(());
            };
            for _ in 0..max_batches {
                let Some(batch) = file.next(BATCH_ROWS).await? else { break };
                let (mut has_values, mut needs_order) = (false, evidence.order().is_err());
                for (values, _) in batch
                    .rows
                    .columns()
                    .iter()
                    .zip(self.columns.iter())
                    .filter(|(_, column)| has_dates(&column.ty.data_type))
                {
                    for text in values
                        .as_string::<i32>()
                        .iter()
                        .flatten()
                        .filter(|text| text.contains(|c: char| c.is_ascii_digit()))
                    {
                        evidence.observe(text);
                        (has_values, needs_order) =
                            (true, needs_order || DateEvidence::may_be_in(text.as_bytes()));
                    }
                }
                if evidence.is_conclusive() || has_values && !needs_order {
                    break;
                }
                tokio::task::yield_now().await;
            }
            Ok(())
        })
    }
}
