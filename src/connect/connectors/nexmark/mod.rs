//! The `nexmark` connector: the events of crate `nexmark` 0.2.0 with its defaults, one kind per
//! source.
//!
//! Every event is a pure function of its number (1 person, 3 auctions, 46 bids in each 50; event
//! time starts at 2015-07-15T00:00:00Z and advances by 10,000 events per second), so a replay from
//! an offset gives the same rows, and sources of different kinds belong to one history.

mod bid;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SourceConnector};
use crate::connectors::datagen::check_types;
use crate::options::{OptionReader, invalid};
use crate::source::rate_limit::RowRateLimiter;
use crate::{Offsets, SourceBatch, SourceReader, is_split_of};
use ::nexmark::EventGenerator;
use ::nexmark::config::NexmarkConfig;
use ::nexmark::event::{Event, EventType};
use arrow::array::{
    ArrayRef, AsArray, Int32Array, Int64Array, RecordBatch, RecordBatchOptions, StringBuilder,
};
use arrow::datatypes::{DataType, Int64Type, SchemaRef, TimeUnit};
use async_trait::async_trait;
use bid::BidGenerator;
use eddyline_formats::convert::{of_micros, timestamps};
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// Time of the first event: 2015-07-15T00:00:00Z in milliseconds.
pub const BASE_TIME_MS: u64 = 1_436_918_400_000;
/// Events per second of event time.
pub const EVENTS_PER_SECOND: usize = 10_000;
/// The default wall-clock interval between events of an unbounded source, in nanoseconds.
const DEFAULT_GAP_NS: u64 = 100_000;

/// Which events a source gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NexmarkEventKind {
    Person,
    Auction,
    Bid,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum EventColumnType {
    Number,
    Text,
    Time,
}

const PERSON: &[(&str, EventColumnType)] = &[
    ("id", EventColumnType::Number),
    ("name", EventColumnType::Text),
    ("email_address", EventColumnType::Text),
    ("credit_card", EventColumnType::Text),
    ("city", EventColumnType::Text),
    ("state", EventColumnType::Text),
    ("date_time", EventColumnType::Time),
    ("extra", EventColumnType::Text),
];
const AUCTION: &[(&str, EventColumnType)] = &[
    ("id", EventColumnType::Number),
    ("item_name", EventColumnType::Text),
    ("description", EventColumnType::Text),
    ("initial_bid", EventColumnType::Number),
    ("reserve", EventColumnType::Number),
    ("date_time", EventColumnType::Time),
    ("expires", EventColumnType::Time),
    ("seller", EventColumnType::Number),
    ("category", EventColumnType::Number),
    ("extra", EventColumnType::Text),
];
const BID: &[(&str, EventColumnType)] = &[
    ("auction", EventColumnType::Number),
    ("bidder", EventColumnType::Number),
    ("price", EventColumnType::Number),
    ("channel", EventColumnType::Text),
    ("url", EventColumnType::Text),
    ("date_time", EventColumnType::Time),
    ("extra", EventColumnType::Text),
];

impl NexmarkEventKind {
    fn columns(self) -> &'static [(&'static str, EventColumnType)] {
        match self {
            NexmarkEventKind::Person => PERSON,
            NexmarkEventKind::Auction => AUCTION,
            NexmarkEventKind::Bid => BID,
        }
    }

    /// The kind's first position and count within each group of 50 events.
    fn share(self) -> (u64, u64) {
        match self {
            NexmarkEventKind::Person => (0, 1),
            NexmarkEventKind::Auction => (1, 3),
            NexmarkEventKind::Bid => (4, 46),
        }
    }

    /// How many of the first `events` events are of this kind.
    pub fn count_in(self, events: u64) -> u64 {
        let (first, share) = self.share();
        events / 50 * share + (events % 50).saturating_sub(first).min(share)
    }

    /// The columns in their usual order and types.
    pub fn column_defs(self) -> Vec<ColumnDef> {
        let data_type = |value| match value {
            EventColumnType::Number => DataType::Int64,
            EventColumnType::Text => DataType::Utf8,
            EventColumnType::Time => DataType::Timestamp(TimeUnit::Microsecond, None),
        };
        self.columns()
            .iter()
            .map(|(name, value)| ColumnDef::new(*name, data_type(*value)))
            .collect()
    }
}

/// Checked settings.
#[derive(Clone, Debug)]
pub struct NexmarkSpec {
    kind: NexmarkEventKind,
    schema: SchemaRef,
    /// For each column of the relation: its position among the kind's columns.
    fields: Vec<usize>,
    splits: u64,
    /// The total number of events of all kinds, if bounded.
    events: Option<u64>,
    gap_ns: u64,
}

impl NexmarkSpec {
    /// Reads and checks the options.
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        check_types(&spec.columns)?;
        let mut options = OptionReader::new(&spec.options);
        let wanted = "'person', 'auction' or 'bid'";
        let kind = match options.required("nexmark.table.type", wanted)? {
            text if text.eq_ignore_ascii_case("person") => NexmarkEventKind::Person,
            text if text.eq_ignore_ascii_case("auction") => NexmarkEventKind::Auction,
            text if text.eq_ignore_ascii_case("bid") => NexmarkEventKind::Bid,
            other => return Err(invalid("nexmark.table.type", other, wanted)),
        };
        let splits = options.splits("nexmark.split.num")?;
        let events = match options.text("nexmark.event.num") {
            // RisingWave's spelling of "unbounded".
            None | Some("-1") => None,
            Some(_) => Some(options.number("nexmark.event.num", 0, 0)?),
        };
        // A bounded source is not rate-limited by default.
        let gap_ns = options.number(
            "nexmark.min.event.gap.in.ns",
            0,
            if events.is_some() { 0 } else { DEFAULT_GAP_NS },
        )?;
        options.finish("connector \"nexmark\"")?;
        Self::new(kind, &spec.columns, splits, events, gap_ns)
    }

    fn new(
        kind: NexmarkEventKind,
        columns: &[ColumnDef],
        splits: u64,
        events: Option<u64>,
        gap_ns: u64,
    ) -> Result<Self> {
        let mut fields = vec![];
        for column in columns {
            let Some(at) = kind.columns().iter().position(|(name, _)| *name == column.name) else {
                let known: Vec<&str> = kind.columns().iter().map(|(name, _)| *name).collect();
                return Err(Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("nexmark events have no column \"{}\"", column.name),
                )
                .with_hint(format!("The columns of this table type are: {}.", known.join(", "))));
            };
            let (good, wanted) = match kind.columns()[at].1 {
                EventColumnType::Number => {
                    (matches!(column.ty.data_type, DataType::Int64 | DataType::Int32), "BIGINT")
                }
                EventColumnType::Text => (column.ty.data_type == DataType::Utf8, "VARCHAR"),
                EventColumnType::Time => {
                    (matches!(column.ty.data_type, DataType::Timestamp(..)), "TIMESTAMP")
                }
            };
            if !good {
                let is = column.ty.type_name();
                let message =
                    format!("column \"{}\" of nexmark events is {wanted}, not {is}", column.name);
                return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message));
            }
            fields.push(at);
        }
        Ok(NexmarkSpec { kind, schema: schema_of(columns), fields, splits, events, gap_ns })
    }

    /// A generator whose next event is the `at`-th (0-based) of the kind, and then every `step`-th.
    fn generator(&self, at: u64, step: u64) -> SplitGenerator {
        let events = |filter| {
            EventGenerator::new(config()).with_type_filter(filter).with_offset(at).with_step(step)
        };
        match self.kind {
            NexmarkEventKind::Person => SplitGenerator::Events(Box::new(events(EventType::Person))),
            NexmarkEventKind::Auction => {
                SplitGenerator::Events(Box::new(events(EventType::Auction)))
            }
            NexmarkEventKind::Bid => {
                SplitGenerator::Bids { bids: BidGenerator::new(&self.fields), at, step }
            }
        }
    }

    fn make(&self, generator: &mut SplitGenerator, count: usize) -> Result<RecordBatch> {
        let columns: Vec<ArrayRef> = match generator {
            SplitGenerator::Bids { bids, at, step } => {
                let columns = bids.make(*at, *step, count)?;
                *at += *step * count as u64;
                columns.to_vec()
            }
            SplitGenerator::Events(events) => {
                let mut columns: Vec<EventColumnBuilder> = self
                    .kind
                    .columns()
                    .iter()
                    .map(|(_, value)| EventColumnBuilder::new(*value, count))
                    .collect();
                for event in events.take(count) {
                    append(&mut columns, &event);
                }
                columns.iter_mut().map(EventColumnBuilder::array).collect()
            }
        };
        let mut arrays = Vec::with_capacity(self.fields.len());
        for (at, field) in self.fields.iter().zip(self.schema.fields()) {
            arrays.push(of_type(&columns[*at], field.data_type())?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?)
    }
}

/// The crate's defaults with our base time and rate.
fn config() -> NexmarkConfig {
    NexmarkConfig {
        base_time: BASE_TIME_MS,
        first_rate: EVENTS_PER_SECOND,
        next_rate: EVENTS_PER_SECOND,
        ..NexmarkConfig::default()
    }
}

/// Where a split's rows come from.
enum SplitGenerator {
    Events(Box<EventGenerator>),
    /// The `at`-th bid is the next, then every `step`-th.
    Bids {
        bids: BidGenerator,
        at: u64,
        step: u64,
    },
}

/// A column (numbers and milliseconds are 64-bit integers) in the relation's type.
fn of_type(column: &ArrayRef, data_type: &DataType) -> Result<ArrayRef> {
    let numbers = |column: &ArrayRef| column.as_primitive::<Int64Type>().values().clone();
    Ok(match data_type {
        DataType::Int32 => {
            let narrow =
                numbers(column).iter().map(|v| i32::try_from(*v)).collect::<Result<Vec<_>, _>>();
            let too_large = |_| {
                Error::user(
                    SqlState::NUMERIC_OUT_OF_RANGE,
                    "a nexmark event does not fit type integer",
                )
                .with_hint("Use BIGINT.")
            };
            Arc::new(Int32Array::from(narrow.map_err(too_large)?))
        }
        DataType::Timestamp(unit, zone) => {
            let values = numbers(column)
                .iter()
                .map(|ms| of_micros(ms * 1000, *unit))
                .collect::<Option<Vec<i64>>>();
            let values = values.ok_or_else(|| {
                Error::user(SqlState::DATETIME_OVERFLOW, "a nexmark time is out of range")
            })?;
            timestamps(values.into(), None, *unit, zone.clone())
        }
        _ => column.clone(),
    })
}

/// All rows of a kind among the first `events` events, in chunks of `chunk_rows`, with the kind's
/// usual columns.
pub fn chunks(kind: NexmarkEventKind, events: u64, chunk_rows: usize) -> Result<Vec<RecordBatch>> {
    let nexmark = NexmarkSpec::new(kind, &kind.column_defs(), 1, Some(events), 0)?;
    let mut generator = nexmark.generator(0, 1);
    let mut left = kind.count_in(events) as usize;
    let mut out = vec![];
    while left > 0 {
        let count = left.min(chunk_rows.max(1));
        out.push(nexmark.make(&mut generator, count)?);
        left -= count;
    }
    Ok(out)
}

/// A column being filled.
enum EventColumnBuilder {
    Number(Vec<i64>),
    Text(StringBuilder),
    /// Milliseconds.
    Time(Vec<i64>),
}

impl EventColumnBuilder {
    fn new(value: EventColumnType, rows: usize) -> Self {
        match value {
            EventColumnType::Number => EventColumnBuilder::Number(Vec::with_capacity(rows)),
            EventColumnType::Text => {
                EventColumnBuilder::Text(StringBuilder::with_capacity(rows, rows * 16))
            }
            EventColumnType::Time => EventColumnBuilder::Time(Vec::with_capacity(rows)),
        }
    }

    fn number(&mut self, value: usize) {
        if let EventColumnBuilder::Number(out) = self {
            out.push(value as i64);
        }
    }

    fn text(&mut self, value: &str) {
        if let EventColumnBuilder::Text(out) = self {
            out.append_value(value);
        }
    }

    fn time(&mut self, millis: u64) {
        if let EventColumnBuilder::Time(out) = self {
            out.push(millis as i64);
        }
    }

    fn array(&mut self) -> ArrayRef {
        match self {
            EventColumnBuilder::Number(v) | EventColumnBuilder::Time(v) => {
                Arc::new(Int64Array::from(std::mem::take(v)))
            }
            EventColumnBuilder::Text(out) => Arc::new(out.finish()),
        }
    }
}

fn append(columns: &mut [EventColumnBuilder], event: &Event) {
    match event {
        Event::Person(p) => {
            columns[0].number(p.id);
            for (column, text) in columns[1..].iter_mut().zip([
                &p.name,
                &p.email_address,
                &p.credit_card,
                &p.city,
                &p.state,
            ]) {
                column.text(text);
            }
            columns[6].time(p.date_time);
            columns[7].text(&p.extra);
        }
        Event::Auction(a) => {
            columns[0].number(a.id);
            columns[1].text(&a.item_name);
            columns[2].text(&a.description);
            columns[3].number(a.initial_bid);
            columns[4].number(a.reserve);
            columns[5].time(a.date_time);
            columns[6].time(a.expires);
            columns[7].number(a.seller);
            columns[8].number(a.category);
            columns[9].text(&a.extra);
        }
        // Bids have a generator of their own.
        Event::Bid(_) => {}
    }
}

/// A split's progress. Split s of n gives the kind's events s, s + n, ...
struct NexmarkSplit {
    number: u64,
    /// Rows given so far: the offset.
    next: u64,
    generator: SplitGenerator,
}

/// Gives the events of one shard's splits.
pub struct NexmarkReader {
    nexmark: NexmarkSpec,
    pace: RowRateLimiter,
    splits: Vec<NexmarkSplit>,
}

impl NexmarkReader {
    /// Resumes at the saved offsets.
    pub fn new(nexmark: NexmarkSpec, index: u32, count: u32, offsets: &Offsets) -> Result<Self> {
        let mut splits = vec![];
        for number in (0..nexmark.splits).filter(|s| is_split_of(&s.to_string(), index, count)) {
            let next = match offsets.get(&number.to_string()) {
                None => 0,
                Some(text) => text.parse().map_err(|e| {
                    Error::corruption(format!(
                        "the offset of nexmark split {number} cannot be read: {e}"
                    ))
                })?,
            };
            let generator = nexmark.generator(number + next * nexmark.splits, nexmark.splits);
            splits.push(NexmarkSplit { number, next, generator });
        }
        let (_, share) = nexmark.kind.share();
        let share = share as f64 / 50.0 * splits.len() as f64 / nexmark.splits as f64;
        let per_second = (nexmark.gap_ns > 0)
            .then(|| (1e9 / nexmark.gap_ns as f64 * share).max(f64::MIN_POSITIVE));
        Ok(NexmarkReader { nexmark, pace: RowRateLimiter::new(per_second), splits })
    }

    fn left(&self, split: &NexmarkSplit) -> u64 {
        let rows = self.nexmark.events.map_or(u64::MAX, |e| self.nexmark.kind.count_in(e));
        rows.saturating_sub(split.number).div_ceil(self.nexmark.splits).saturating_sub(split.next)
    }
}

#[async_trait]
impl SourceReader for NexmarkReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        let unfinished = (0..self.splits.len()).filter(|&i| self.left(&self.splits[i]) > 0);
        let Some(at) = unfinished.min_by_key(|&i| self.splits[i].next) else { return Ok(None) };
        let due = self.pace.due(max_rows).await;
        // No await follows, which keeps the call cancel-safe.
        let count = (due as u64).min(self.left(&self.splits[at])) as usize;
        let split = &mut self.splits[at];
        let rows = self.nexmark.make(&mut split.generator, count)?;
        split.next += count as u64;
        self.pace.give(count);
        let batch = SourceBatch::new(
            rows,
            vec![],
            Offsets::from([(split.number.to_string(), split.next.to_string())]),
        );
        Ok(Some(batch.with_backlog(
            self.splits.iter().filter(|split| self.left(split) > 0).map(|split| split.number),
        )))
    }
}

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| NexmarkSpec::parse(spec).map(drop),
        open: Some(|spec, at| {
            Ok(Box::new(NexmarkReader::new(
                NexmarkSpec::parse(spec)?,
                at.index,
                at.count,
                &at.offsets,
            )?))
        }),
        ..SOURCE
    }),
    ignored: |options, _| options.encoding("events are generated, not decoded"),
    ..EMPTY_CONNECTOR
};

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::compute::concat_batches;
    use arrow::datatypes::TimestampMicrosecondType;
    use std::collections::BTreeMap;

    fn spec(kind: &str, columns: Vec<ColumnDef>, options: &[(&str, &str)]) -> ConnectorSpec {
        let mut all = BTreeMap::from([
            ("connector".to_owned(), "nexmark".to_owned()),
            ("nexmark.table.type".to_owned(), kind.to_owned()),
            ("nexmark.min.event.gap.in.ns".to_owned(), "0".to_owned()),
        ]);
        all.extend(options.iter().map(|(k, v)| (k.to_string(), v.to_string())));
        ConnectorSpec {
            connector: "nexmark".into(),
            options: all,
            columns,
            ..ConnectorSpec::default()
        }
    }

    #[test]
    fn kinds_share_one_history() {
        let whole: Vec<Event> = EventGenerator::new(config()).take(1037).collect();
        for (kind, filter) in [
            (NexmarkEventKind::Person, EventType::Person),
            (NexmarkEventKind::Auction, EventType::Auction),
            (NexmarkEventKind::Bid, EventType::Bid),
        ] {
            let wanted: Vec<&Event> = whole.iter().filter(|e| e.event_type() == filter).collect();
            assert_eq!(kind.count_in(1037) as usize, wanted.len());
            let parts = chunks(kind, 1037, 100).unwrap();
            let rows = concat_batches(&parts[0].schema(), &parts).unwrap();
            assert_eq!(rows.num_rows(), wanted.len());
            let times = rows
                .column_by_name("date_time")
                .unwrap()
                .as_primitive::<TimestampMicrosecondType>();
            let first = rows.column(0).as_primitive::<Int64Type>();
            let extra = rows.column_by_name("extra").unwrap().as_string::<i32>();
            for (i, event) in wanted.iter().enumerate() {
                let (id, text) = match event {
                    Event::Person(p) => (p.id, &p.extra),
                    Event::Auction(a) => (a.id, &a.extra),
                    Event::Bid(b) => (b.auction, &b.extra),
                };
                assert_eq!(
                    (times.value(i), first.value(i), extra.value(i)),
                    (event.timestamp() as i64 * 1000, id as i64, text.as_str())
                );
            }
        }
    }

    /// Includes large event numbers, where times are rounded in single precision, and column
    /// subsets.
    #[test]
    fn bids_are_those_of_the_crate() {
        let all = NexmarkSpec::new(
            NexmarkEventKind::Bid,
            &NexmarkEventKind::Bid.column_defs(),
            1,
            None,
            0,
        )
        .unwrap();
        let numbers = NexmarkSpec::new(
            NexmarkEventKind::Bid,
            &NexmarkEventKind::Bid.column_defs()[..3],
            1,
            None,
            0,
        )
        .unwrap();
        for (start, step) in [(0, 1), (45, 3), (1_000_003, 1), (987_654_321, 2)] {
            let events = EventGenerator::new(config())
                .with_type_filter(EventType::Bid)
                .with_offset(start)
                .with_step(step);
            let rows = all.make(&mut all.generator(start, step), 5000).unwrap();
            assert_eq!(
                numbers.make(&mut numbers.generator(start, step), 5000).unwrap(),
                rows.project(&[0, 1, 2]).unwrap()
            );
            let number =
                |c: usize, i: usize| rows.column(c).as_primitive::<Int64Type>().value(i) as usize;
            let text = |c: usize, i: usize| rows.column(c).as_string::<i32>().value(i).to_owned();
            let times = rows.column(5).as_primitive::<TimestampMicrosecondType>();
            for (i, event) in events.take(5000).enumerate() {
                let Event::Bid(wanted) = event else { panic!("only bids") };
                let bid = ::nexmark::event::Bid {
                    auction: number(0, i),
                    bidder: number(1, i),
                    price: number(2, i),
                    channel: text(3, i),
                    url: text(4, i),
                    date_time: times.value(i) as u64 / 1000,
                    extra: text(6, i),
                };
                assert_eq!(bid, wanted, "bid {i} from {start} by {step}");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_bounded_source_ends_and_goes_on_after_a_restart() {
        let spec =
            spec("Bid", NexmarkEventKind::Bid.column_defs(), &[("nexmark.event.num", "1000")]);
        let all = chunks(NexmarkEventKind::Bid, 1000, usize::MAX).unwrap().remove(0);
        let mut reader = crate::open(&spec, crate::ReaderStart::new(0, 1, Offsets::new())).unwrap();
        let first = reader.next(300).await.unwrap().unwrap();
        assert_eq!(first.rows, all.slice(0, 300));
        let mut again = crate::open(&spec, crate::ReaderStart::new(0, 1, first.offsets)).unwrap();
        let rest = again.next(10_000).await.unwrap().unwrap();
        assert_eq!(rest.rows, all.slice(300, 620));
        assert!(again.next(10_000).await.unwrap().is_none());
    }

    #[test]
    fn wrong_options_and_columns_are_named() {
        let bid = NexmarkEventKind::Bid.column_defs();
        let message =
            |spec: ConnectorSpec| crate::validate(&spec).unwrap_err().message().to_owned();
        assert!(message(spec("bids", bid.clone(), &[])).contains("\"bids\""));
        assert!(
            message(spec("bid", bid.clone(), &[("nexmark.splitnum", "1")]))
                .contains("\"nexmark.splitnum\"")
        );
        assert!(
            message(spec("bid", vec![ColumnDef::new("seller", DataType::Int64)], &[]))
                .contains("\"seller\"")
        );
        assert!(
            message(spec("bid", vec![ColumnDef::new("price", DataType::Utf8)], &[]))
                .contains("\"price\"")
        );
        assert!(crate::validate(&spec("BID", bid, &[("nexmark.event.num", "-1")])).is_ok());
    }
}
