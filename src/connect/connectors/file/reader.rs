//! File discovery: lists the directory, and reads new and grown files one at a time in name order.

use super::fetch::{SourceStore, retry_while_unavailable};
use super::offset::FileOffset;
use super::open::{FileOpenOutcome, FileOpener, OpenFile};
use super::spec::{FileReadMode, FileSpec};
use crate::access::FileLocation;
use crate::messages::in_flight::InFlightRequest;
use crate::{
    ColumnDefaults, Offsets, ReaderStart, SourceBatch, SourceReader, decode_error, is_split_of,
};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_env::clock::{self, Instant};
use eddyline_formats::MissingColumns;
use eddyline_objects::{ObjectInfo, ObjectStorage};
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::Result;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// An unterminated last line is accepted after this multiple of `settle`: a writer that paused
/// mid-line would leave a truncated value.
const TAIL_SETTLES: u32 = 10;
/// How often a waiting reader checks for a store outage.
const OUTAGE_CHECK: Duration = Duration::from_secs(1);

/// Reads the files that belong to one shard.
pub(crate) struct FileReader {
    store: SourceStore,
    defaults: ColumnDefaults,
    /// Whether the last batch reported an outage.
    has_outage: bool,
    /// Whether it reported unread data.
    had_unread: bool,
    /// The time of the last listing, in Unix milliseconds.
    listed_ms: u64,
    spec: Arc<FileSpec>,
    columns: Arc<Vec<ColumnDef>>,
    index: u32,
    count: u32,
    /// Files read or begun, by split name.
    states: BTreeMap<String, FileOffset>,
    /// Each file's last listed metadata and when that was first seen, to detect files still being
    /// written.
    seen: BTreeMap<String, (ObjectInfo, Instant)>,
    /// Links to forbidden files that have been reported. They are read once their target changes.
    refused: BTreeSet<String>,
    queue: VecDeque<ObjectInfo>,
    opening: InFlightRequest<Result<FileOpenOutcome>>,
    current: Option<OpenFile>,
    listing: InFlightRequest<Result<Vec<ObjectInfo>>>,
    next_listing: Option<Instant>,
    /// Some listed files were modified too recently to be read.
    unsettled: bool,
    /// The last batch's file has more rows.
    is_unfinished: bool,
    /// If set, batches report the backlog, and every listing without new files emits a batch.
    has_watermark: bool,
    /// Unsettled files from the first listing. Later files do not hold back the watermark, or a
    /// steady writer would stall it.
    settling: Vec<String>,
    is_caught_up: bool,
    missing_columns: MissingColumns,
}

impl FileReader {
    /// Resumes at the saved offsets.
    pub(crate) fn new(
        source: &ConnectorSpec,
        ReaderStart { index, count, offsets, defaults, access, .. }: ReaderStart,
    ) -> Result<Self> {
        let spec = FileSpec::parse(source)?;
        let store = SourceStore::open(&spec.place.store_url, &access)?;
        *store.date_orders.lock() = super::date_order::KnownDateOrders::of_source(source, &offsets);
        let mut states = BTreeMap::new();
        for (split, text) in offsets.iter().filter(|(split, _)| is_split_of(split, index, count)) {
            states.insert(split.clone(), FileOffset::parse(split, text)?);
        }
        Ok(FileReader {
            store,
            defaults,
            has_outage: false,
            had_unread: false,
            listed_ms: 0,
            spec: Arc::new(spec),
            columns: Arc::new(source.columns.clone()),
            index,
            count,
            states,
            seen: BTreeMap::new(),
            refused: BTreeSet::new(),
            queue: VecDeque::new(),
            opening: InFlightRequest::idle(),
            current: None,
            listing: InFlightRequest::idle(),
            next_listing: None,
            unsettled: false,
            is_unfinished: false,
            has_watermark: source.has_watermark,
            settling: Vec::new(),
            is_caught_up: false,
            missing_columns: MissingColumns::default(),
        })
    }

    /// Queues the files of a listing that have something to read.
    fn enqueue_listing(&mut self, listing: Vec<ObjectInfo>) {
        self.unsettled = false;
        let settling = std::mem::take(&mut self.settling);
        for info in listing {
            let split = self.spec.place.shown(&info.name);
            if !is_split_of(&split, self.index, self.count) {
                continue;
            }
            let unchanged = self.seen.get(&info.name).is_some_and(|(before, _)| *before == info);
            if !unchanged {
                self.seen.insert(info.name.clone(), (info.clone(), clock::now()));
            }
            let wanted = match (self.states.get(&split), self.spec.mode) {
                (Some(state), _) if state.abandoned && (state.at > 0 || state.is_same(&info)) => {
                    false
                }
                (Some(state), FileReadMode::Append) => {
                    !unchanged && !(state.is_same(&info) && state.done)
                }
                (None, FileReadMode::Append) => !unchanged,
                (Some(state), FileReadMode::Immutable) if state.is_same(&info) => !state.done,
                // An empty file has not been written yet.
                (None, FileReadMode::Immutable) if info.size_bytes == 0 => false,
                (_, FileReadMode::Immutable) => {
                    let settled = self.is_unchanged_for(&info, self.spec.settle);
                    self.unsettled |= !settled;
                    if !settled && (self.next_listing.is_none() || settling.contains(&split)) {
                        self.settling.push(split);
                    }
                    settled
                }
            };
            if wanted {
                self.queue.push_back(info);
            }
        }
    }

    /// Uses the modification time, or the local clock if the store's clock is ahead.
    fn is_unchanged_for(&self, info: &ObjectInfo, time: Duration) -> bool {
        let is_old = info.modified_ms == 0
            || u128::from(clock::system_millis().saturating_sub(info.modified_ms))
                >= time.as_millis();
        is_old || self.seen.get(&info.name).is_some_and(|(_, since)| since.elapsed() >= time)
    }

    /// The next batch of the file that is open; its offsets are remembered.
    async fn read_current(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        let Some(file) = &mut self.current else { return Ok(None) };
        let mut batch = file.next(max_rows).await?;
        if let (OpenFile::Text(file), Some(batch)) = (file, &mut batch) {
            batch.errors.extend(file.missing_columns(&mut self.missing_columns));
        }
        match &batch {
            None => (self.current, self.unsettled) = (None, self.unsettled || self.is_unfinished),
            Some(batch) => {
                for (split, text) in &batch.offsets {
                    let state = FileOffset::parse(split, text)?;
                    self.is_unfinished = !state.done;
                    self.states.insert(split.clone(), state);
                }
            }
        }
        Ok(batch)
    }

    /// Opens the first queued file. Returns a batch with the error if it is unreadable.
    async fn open_next(&mut self) -> Result<Option<SourceBatch>> {
        let Some(info) = self.queue.front() else { return Ok(None) };
        let split = self.spec.place.shown(&info.name);
        if let Err(error) = self.store.check(&info.name) {
            self.queue.pop_front();
            let record = decode_error("source", &error, None, &split, None, None);
            let rows = RecordBatch::new_empty(schema_of(&self.columns));
            return Ok(self
                .refused
                .insert(split)
                .then(|| SourceBatch::new(rows, vec![record], Offsets::new())));
        }
        // An object store shows only whole files.
        let quiet = !self.spec.place.store_url.starts_with("fs:")
            || self.is_unchanged_for(info, self.spec.settle.saturating_mul(TAIL_SETTLES));
        let opener = || FileOpener {
            store: self.store.clone(),
            defaults: super::partition::with_folder_values(
                &info.name,
                &self.columns,
                &self.defaults,
            ),
            quiet: quiet.then(|| info.clone()),
            spec: self.spec.clone(),
            columns: self.columns.clone(),
            name: info.name.clone(),
            saved: self.states.get(&split).cloned(),
        };
        self.opening.start("open a file", || opener().open());
        let opened = self.opening.wait().await??;
        self.queue.pop_front();
        match opened {
            FileOpenOutcome::Nothing => {
                self.unsettled |= !quiet && self.spec.mode == FileReadMode::Immutable;
                Ok(None)
            }
            FileOpenOutcome::File(file) => {
                self.current = Some(file);
                Ok(None)
            }
            FileOpenOutcome::Abandoned(state, error) => {
                let offsets = Offsets::from([(split.clone(), state.to_text())]);
                self.states.insert(split, state);
                let rows = RecordBatch::new_empty(schema_of(&self.columns));
                Ok(Some(SourceBatch::new(rows, vec![error], offsets)))
            }
        }
    }

    /// Awaits and processes the next listing. Unsettled files shorten the poll interval.
    async fn refresh_listing(&mut self) -> Result<()> {
        if let Some(at) = self.next_listing {
            clock::sleep_until(at).await;
        }
        let (store, spec) = (self.store.clone(), self.spec.clone());
        self.listing.start("list files", || async move {
            retry_while_unavailable(&store, "listing files", || list(&store.objects, &spec.place))
                .await
        });
        let listing = self.listing.wait().await??;
        self.enqueue_listing(listing);
        self.listed_ms = clock::system_millis();
        let pause = if self.unsettled {
            self.spec.poll_interval.min(self.spec.settle.max(Duration::from_millis(1)))
        } else {
            self.spec.poll_interval
        };
        self.next_listing = Some(clock::now() + pause);
        Ok(())
    }
}

/// The matching objects, sorted by name.
pub(super) async fn list(objects: &ObjectStorage, place: &FileLocation) -> Result<Vec<ObjectInfo>> {
    let pattern = &place.pattern;
    if let Some(name) = &pattern.exact {
        return Ok(objects.stat(name).await?.into_iter().collect());
    }
    let mut found = if pattern.recursive {
        objects.list(&pattern.folder).await?
    } else {
        objects.list_folder(&pattern.folder).await?
    };
    found.retain(|info| pattern.matches(&info.name));
    Ok(found)
}

#[async_trait]
impl SourceReader for FileReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            if let Some(batch) = clock::timeout(OUTAGE_CHECK, self.read(max_rows)).await {
                self.has_outage = false;
                self.had_unread =
                    self.is_unfinished && self.current.is_some() || !self.queue.is_empty();
                let unread_since_ms = self.had_unread.then_some(self.listed_ms);
                return Ok(
                    batch?.map(|batch| SourceBatch { unread_since_ms, ..self.with_backlog(batch) })
                );
            }
            let outage = self.store.outage.lock().clone();
            let has_drained = self.current.is_none()
                && self.queue.is_empty()
                && std::mem::take(&mut self.had_unread);
            if std::mem::replace(&mut self.has_outage, outage.is_some()) != self.has_outage
                || has_drained
            {
                let nothing = SourceBatch::new(
                    RecordBatch::new_empty(schema_of(&self.columns)),
                    Vec::new(),
                    Offsets::new(),
                );
                return Ok(Some(SourceBatch { outage, ..nothing }));
            }
        }
    }
}

impl FileReader {
    /// Cancel-safe.
    async fn read(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            if let Some(batch) = self.read_current(max_rows).await? {
                return Ok(Some(batch));
            }
            if !self.queue.is_empty() {
                if let Some(batch) = self.open_next().await? {
                    return Ok(Some(batch));
                }
                continue;
            }
            if self.spec.bounded && self.next_listing.is_some() && !self.unsettled {
                return Ok(None);
            }
            if self.next_listing.is_some()
                && self.settling.is_empty()
                && !self.spec.bounded
                && !std::mem::replace(&mut self.is_caught_up, true)
            {
                let nothing = SourceBatch::new(
                    RecordBatch::new_empty(schema_of(&self.columns)),
                    Vec::new(),
                    Offsets::new(),
                );
                return Ok(Some(SourceBatch { is_caught_up: true, ..nothing }));
            }
            self.refresh_listing().await?;
            if self.has_watermark && self.queue.is_empty() {
                return Ok(Some(SourceBatch::new(
                    RecordBatch::new_empty(schema_of(&self.columns)),
                    Vec::new(),
                    Offsets::new(),
                )));
            }
        }
    }

    /// Reports the backlog, since an unread file may contain any event time. One new file suffices;
    /// grown files have their own watermarks.
    fn with_backlog(&self, batch: SourceBatch) -> SourceBatch {
        if !self.has_watermark {
            return batch;
        }
        let mut splits: Vec<String> =
            batch.offsets.keys().filter(|_| self.is_unfinished).cloned().collect();
        for split in self.queue.iter().map(|info| self.spec.place.shown(&info.name)) {
            let is_new = !self.states.contains_key(&split);
            splits.push(split);
            if is_new {
                break;
            }
        }
        batch.with_backlog(splits.iter().chain(self.settling.first()))
    }
}
