//! Simulates an operator's task: serves state from in-memory tables, tracks the last checkpoint and
//! injects crashes.

use arrow::array::{Array, BinaryArray, RecordBatch};
use arrow::compute;
use eddyline_operators::spilling::{SpilledInput, SpillingOperator};
use eddyline_operators::{
    MemoryAllowance, OpContext, Operator, OperatorStep, StateRequest, StateRows,
};
use eddyline_protocol::TableWrite;
use eddyline_protocol::{Barrier, BarrierKind, ErrorRecord, TableDesc};
use eddyline_types::chunk::slices;
use eddyline_types::{Chunk, DomainId, Epoch, OperatorId, TableId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeBounds};

/// Rows by table key.
pub type RowsByKey = BTreeMap<Vec<u8>, RecordBatch>;

/// Tables in memory.
#[derive(Clone, Default)]
pub struct MemoryTables {
    descs: BTreeMap<TableId, TableDesc>,
    rows: BTreeMap<TableId, RowsByKey>,
}

impl MemoryTables {
    pub fn new(descs: impl IntoIterator<Item = TableDesc>) -> Self {
        MemoryTables {
            descs: descs.into_iter().map(|d| (d.id, d)).collect(),
            rows: BTreeMap::new(),
        }
    }

    pub fn desc(&self, id: TableId) -> TableDesc {
        self.descs[&id].clone()
    }

    pub fn apply(&mut self, write: &TableWrite) {
        let desc = &self.descs[&write.table];
        assert_eq!(write.rows.schema(), desc.schema, "rows of {} have its schema", desc.name);
        assert_eq!(write.keys.len(), write.rows.num_rows());
        let rows = self.rows.entry(write.table).or_default();
        for i in 0..write.keys.len() {
            assert!(
                i == 0 || write.keys.value(i - 1) < write.keys.value(i),
                "keys written to {} ascend",
                desc.name
            );
            if write.tombstones.as_ref().is_some_and(|t| t.value(i)) {
                rows.remove(write.keys.value(i));
            } else {
                rows.insert(write.keys.value(i).to_vec(), write.rows.slice(i, 1));
            }
        }
    }

    pub fn batch(&self, id: TableId) -> RecordBatch {
        self.page(id, None, usize::MAX).rows
    }

    pub fn get(&self, id: TableId, keys: &BinaryArray) -> StateRows {
        assert!(
            !keys.is_empty() && (1..keys.len()).all(|i| keys.value(i - 1) < keys.value(i)),
            "keys that are asked for ascend"
        );
        let found: Vec<_> =
            keys.iter().flatten().filter_map(|k| Some((k, self.rows.get(&id)?.get(k)?))).collect();
        let rows = compute::concat_batches(&self.descs[&id].schema, found.iter().map(|(_, r)| *r))
            .unwrap();
        StateRows {
            table: id,
            rows,
            keys: Some(BinaryArray::from_iter_values(found.iter().map(|(k, _)| *k))),
            last: true,
        }
    }

    pub fn with_prefixes(&self, id: TableId, prefixes: &BinaryArray) -> RecordBatch {
        let ascend = (1..prefixes.len()).all(|i| prefixes.value(i - 1) < prefixes.value(i));
        assert!(!prefixes.is_empty() && ascend, "prefixes that are asked for ascend");
        let rows = self.rows.get(&id).into_iter().flatten();
        let found: Vec<_> = rows
            .filter(|(key, _)| prefixes.iter().flatten().any(|p| key.starts_with(p)))
            .map(|(_, row)| row)
            .collect();
        compute::concat_batches(&self.descs[&id].schema, found).unwrap()
    }

    pub fn page(&self, id: TableId, position: Option<&[u8]>, limit: usize) -> StateRows {
        let empty = RowsByKey::new();
        let rows = self.rows.get(&id).unwrap_or(&empty);
        let after: Vec<_> =
            rows.iter().filter(|(k, _)| position.is_none_or(|p| k.as_slice() > p)).collect();
        let last = after.len() <= limit;
        let taken: Vec<_> = after.into_iter().take(limit).collect();
        let batch = compute::concat_batches(&self.descs[&id].schema, taken.iter().map(|(_, r)| *r))
            .unwrap();
        let keys = BinaryArray::from_iter_values(taken.iter().map(|(k, _)| k.as_slice()));
        StateRows { table: id, rows: batch, keys: Some(keys), last }
    }
}

/// Drives one operator in tests.
pub struct OperatorDriver {
    make: Box<dyn Fn(&MemoryTables) -> Box<dyn Operator>>,
    operator: Box<dyn Operator>,
    pub tables: MemoryTables,
    durable: MemoryTables,
    pub errors: Vec<ErrorRecord>,
    pub writes: Vec<TableWrite>,
    epoch: u64,
    /// Overrides the page size that a backfill requests.
    pub page_rows: usize,
    pub allowance: MemoryAllowance,
    pages: BTreeMap<TableId, VecDeque<StateRows>>,
    spilled: BTreeMap<SpilledInput, RowsByKey>,
    /// How often state has spilled.
    pub spills: usize,
}

impl OperatorDriver {
    /// Builds the operator and lets it load; the first barrier is still to come.
    pub fn new(
        tables: MemoryTables,
        make: impl Fn(&MemoryTables) -> Box<dyn Operator> + 'static,
    ) -> Self {
        let make = move |tables: &MemoryTables| SpillingOperator::wrap(OperatorId(1), make(tables));
        let operator = make(&tables);
        let durable = tables.clone();
        let make = Box::new(make);
        let mut driver = OperatorDriver {
            make,
            operator,
            tables,
            durable,
            errors: Vec::new(),
            writes: Vec::new(),
            epoch: Epoch::from_millis(1_800_000_000_000).0,
            page_rows: 3,
            allowance: MemoryAllowance::default(),
            pages: BTreeMap::new(),
            spilled: BTreeMap::new(),
            spills: 0,
        };
        let out = driver.run();
        assert!(out.is_empty(), "nothing is emitted while loading");
        driver
    }

    /// The same, after an initial barrier.
    pub fn started(
        tables: MemoryTables,
        make: impl Fn(&MemoryTables) -> Box<dyn Operator> + 'static,
    ) -> Self {
        let mut driver = Self::new(tables, make);
        driver.initial();
        driver
    }

    pub fn initial(&mut self) {
        let out = self.barrier(BarrierKind::Initial);
        assert!(
            out.is_empty() && self.writes.is_empty(),
            "an initial barrier emits and writes nothing"
        );
    }

    /// Of four seeds, one has no limits, one reads in pages, one spills, and one does both.
    pub fn limited(self, seed: u64) -> Self {
        let limit =
            |bit: u64, bytes: u64| if seed & bit == 0 { usize::MAX } else { bytes as usize };
        let allowance = MemoryAllowance {
            load_bytes: limit(1, seed / 4 % 3 * 60),
            input_bytes: limit(2, 1),
            part_bytes: limit(2, 1 + seed / 4 % 5 * 100),
        };
        OperatorDriver { allowance, ..self }
    }

    fn context(&self) -> OpContext {
        OpContext { allowance: self.allowance, ..OpContext::default() }
    }

    fn run(&mut self) -> Vec<Chunk> {
        let mut out = Vec::new();
        let mut cx = self.context();
        loop {
            match self.operator.step(&mut cx).unwrap() {
                OperatorStep::Done => break,
                OperatorStep::Again => {}
                OperatorStep::Emit(chunk) => {
                    assert!(!chunk.is_empty() && chunk.num_rows() <= 8192, "chunks are bounded");
                    out.push(chunk);
                }
                OperatorStep::Need(requests) => {
                    for request in requests {
                        self.answer(request, &mut cx);
                    }
                }
            }
        }
        self.take(cx);
        out
    }

    fn take(&mut self, cx: OpContext) {
        self.errors.extend(cx.errors);
        for write in cx.writes {
            self.tables.apply(&write);
            self.writes.push(write);
        }
    }

    fn answer(&mut self, request: StateRequest, cx: &mut OpContext) {
        match request {
            StateRequest::Range {
                table,
                range: (Bound::Excluded(after), end),
                limit,
                reverse: false,
            } => {
                let page = self.tables.page(table, Some(&after), limit.min(self.page_rows));
                let keys = page.keys.unwrap();
                let is_inside =
                    |key: &&[u8]| (Bound::Unbounded, end.clone()).contains(&key.to_vec());
                let count = keys.iter().flatten().take_while(is_inside).count();
                let (rows, last) = (page.rows.slice(0, count), page.last || count < keys.len());
                let keys = Some(keys.slice(0, count));
                self.operator.supply(StateRows { table, rows, keys, last }, cx).unwrap();
            }
            StateRequest::LoadShared(_) | StateRequest::Range { .. } => {
                panic!("operators that act on time are tested in tests/event_time")
            }
            StateRequest::Load(table) => {
                // In two parts, to see that an operator takes several.
                let rows = self.tables.batch(table);
                let half = rows.num_rows() / 2;
                let part = |from: usize, len: usize, last: bool| StateRows {
                    table,
                    rows: rows.slice(from, len),
                    keys: None,
                    last,
                };
                self.operator.supply(part(0, half, false), cx).unwrap();
                self.operator.supply(part(half, rows.num_rows() - half, true), cx).unwrap();
            }
            StateRequest::Read { table, position, limit } => {
                let page = self.tables.page(table, position.as_deref(), limit.min(self.page_rows));
                self.operator.supply(page, cx).unwrap();
            }
            StateRequest::Backfill { table, columns, position, limit, .. } => {
                let page = self.tables.page(table, position.as_deref(), limit.min(self.page_rows));
                self.operator
                    .supply(StateRows { rows: page.rows.project(&columns).unwrap(), ..page }, cx)
                    .unwrap();
            }
            StateRequest::Get { table, keys } => {
                let rows = self.tables.get(table, &keys);
                self.operator.supply(rows, cx).unwrap();
            }
            StateRequest::FirstPage(table, request) => {
                let rows = match *request {
                    StateRequest::Prefixes { prefixes, .. } => {
                        self.tables.with_prefixes(table, &prefixes)
                    }
                    StateRequest::Lookup { prefixes, columns, .. } => {
                        self.tables.with_prefixes(table, &prefixes).project(&columns).unwrap()
                    }
                    other => panic!("{other:?} is not read in pages"),
                };
                let page = |rows, last| StateRows { table, rows, keys: None, last };
                let pages = slices(&rows, self.page_rows, usize::MAX).map(|rows| page(rows, false));
                self.pages.insert(table, pages.chain([page(rows.slice(0, 0), true)]).collect());
                self.answer(StateRequest::NextPage(table), cx);
            }
            StateRequest::NextPage(table) => {
                let page = self.pages.get_mut(&table).unwrap().pop_front().unwrap();
                self.operator.supply(page, cx).unwrap();
            }
            StateRequest::SpillInput(input, batches) => {
                for (keys, rows) in batches {
                    for (row, key) in keys.iter().flatten().enumerate() {
                        let file = self.spilled.entry(input).or_default();
                        assert!(file.insert(key.to_vec(), rows.slice(row, 1)).is_none());
                    }
                }
            }
            StateRequest::ReadInput(input) => {
                let file = self.spilled.get_mut(&input).unwrap();
                let (keys, rows): (Vec<_>, Vec<_>) =
                    std::iter::from_fn(|| file.pop_first()).take(self.page_rows).unzip();
                let rows = compute::concat_batches(&rows[0].schema(), &rows).unwrap();
                let (keys, last) = (Some(BinaryArray::from_iter_values(keys)), file.is_empty());
                self.operator
                    .supply(StateRows { table: TableId(0), rows, keys, last }, cx)
                    .unwrap();
            }
            StateRequest::SpillState(writes) => {
                self.spills += 1;
                self.take(OpContext { writes, ..OpContext::default() });
            }
            StateRequest::Function(_) => panic!("no task calls functions here"),
            StateRequest::Lookup { table, prefixes, columns, .. } => {
                let rows = self.tables.with_prefixes(table, &prefixes).project(&columns).unwrap();
                self.operator
                    .supply(StateRows { table, rows, keys: None, last: true }, cx)
                    .unwrap();
            }
            StateRequest::Prefixes { table, prefixes } => {
                // In two parts, and an empty end.
                let rows = self.tables.with_prefixes(table, &prefixes);
                let half = rows.num_rows() / 2;
                let part = |from: usize, len: usize, last: bool| StateRows {
                    table,
                    rows: rows.slice(from, len),
                    keys: None,
                    last,
                };
                self.operator.supply(part(0, half, false), cx).unwrap();
                self.operator.supply(part(half, rows.num_rows() - half, false), cx).unwrap();
                self.operator.supply(part(0, 0, true), cx).unwrap();
            }
        }
    }

    pub fn push(&mut self, port: usize, chunk: Chunk) -> Vec<Chunk> {
        let mut cx = self.context();
        self.operator.push(port, chunk, &mut cx).unwrap();
        self.take(cx);
        self.run()
    }

    /// Errors of the operator, for tests of refusals.
    pub fn try_barrier(&mut self, kind: BarrierKind) -> eddyline_types::Result<()> {
        let barrier = self.next_barrier(kind);
        let mut cx = self.context();
        self.operator.barrier(&barrier, &mut cx)
    }

    fn next_barrier(&mut self, kind: BarrierKind) -> Barrier {
        let prev = Epoch(self.epoch);
        self.epoch += 1 << 16;
        Barrier {
            domain: DomainId(1),
            epoch: Epoch(self.epoch),
            prev,
            term: 1,
            kind,
            mutation: None,
            held: Vec::new(),
        }
    }

    pub fn barrier(&mut self, kind: BarrierKind) -> Vec<Chunk> {
        let barrier = self.next_barrier(kind);
        self.writes.clear();
        let mut cx = self.context();
        self.operator.barrier(&barrier, &mut cx).unwrap();
        self.take(cx);
        let out = self.run();
        if kind == BarrierKind::Checkpoint {
            self.durable = self.tables.clone();
        }
        out
    }

    /// One round of background work, if there is any.
    pub fn background(&mut self) -> Vec<Chunk> {
        if self.operator.has_background_work() { self.run() } else { Vec::new() }
    }

    pub fn is_backfilled(&self) -> bool {
        self.operator.is_backfilled()
    }

    /// Evicts all but this fraction of the operator's state.
    pub fn evict(&mut self, share: f64) {
        self.operator.evict((self.operator.memory_bytes() as f64 * share) as usize).unwrap();
    }

    pub fn state_rows(&self) -> usize {
        self.operator.state_rows()
    }

    pub fn memory_bytes(&self) -> usize {
        self.operator.memory_bytes()
    }

    /// Loses everything since the last checkpoint and starts again.
    pub fn recover(&mut self) {
        self.tables = self.durable.clone();
        self.operator = (self.make)(&self.tables);
        let out = self.run();
        assert!(out.is_empty(), "nothing is emitted while loading");
        self.initial();
    }
}
