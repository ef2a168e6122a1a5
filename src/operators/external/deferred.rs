//! An external function of a text, `openai_embedding()` or `openai_chat()`. No barrier waits for
//! it: a row is emitted with NULL, and again with its result.
//!
//! A result is stored by the digest of its text while any row has that text. So a retraction takes
//! back what was emitted, even if the endpoint would answer differently now, and only a text that
//! no row had before the epoch costs a request.

use super::queue::{CallDigest, CallQueue, PendingCall};
use super::usage::UsageTable;
use crate::models::{emit, numbers};
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, RecordBatch, StringArray, UInt32Array,
    new_null_array,
};
use arrow::compute::{interleave, take_arrays};
use arrow::datatypes::{Int64Type, SchemaRef};
use eddyline_expr::RowError;
use eddyline_protocol::plan::EmbedNode;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::{Chunk, Error, Result, TableId};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// Limit on texts held in memory while awaiting the endpoint. The others are read back from their
/// table.
const MAX_REQUESTED_TEXTS: usize = 2048;
const MAX_REQUESTED_BYTES: usize = 16 << 20;

/// A text in the epoch that is being closed.
#[derive(Default)]
struct TextState {
    /// How many rows have it.
    rows: i64,
    is_answered: bool,
    /// Of one row.
    result: Option<ArrayRef>,
    /// Its stored row is out of date.
    is_changed: bool,
    /// Changes of earlier epochs wait for it.
    has_waiting: bool,
    /// The answer that this epoch brings.
    answer: Option<Result<ArrayRef>>,
}

/// What the closing of an epoch does next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallPhase {
    ReadContents,
    ReadAnswered,
    ReadBacklog,
    Done,
}

/// Appends the result for a text column, computed asynchronously.
pub struct DeferredCallOperator {
    /// The function, for error records.
    function: &'static str,
    text: usize,
    contents: StateTable,
    waiting: StateTable,
    usage: Option<UsageTable>,
    queue: Arc<CallQueue>,
    /// The input and output schemas.
    schemas: [SchemaRef; 2],
    input: Vec<Chunk>,
    epoch: i64,
    /// The digest of each input row; `None` for NULL and the empty text.
    digests: Vec<Option<CallDigest>>,
    touched: BTreeMap<CallDigest, TextState>,
    phase: CallPhase,
    /// Texts in flight, with their sizes.
    requested: HashMap<CallDigest, usize>,
    requested_bytes: usize,
    /// The position of the running backlog scan.
    backlog: Option<Bound<Vec<u8>>>,
    /// A text exceeded the in-flight limit since that scan began.
    needs_pass: bool,
    output: VecDeque<Chunk>,
}

fn digest_at(rows: &RecordBatch, row: usize) -> Result<CallDigest> {
    rows.column(0)
        .as_binary::<i32>()
        .value(row)
        .try_into()
        .map_err(|_| Error::corruption("the digest of a text is damaged"))
}

fn digest_column<'a>(digests: impl Iterator<Item = &'a CallDigest>) -> ArrayRef {
    Arc::new(BinaryArray::from_iter_values(digests))
}

/// The last column of the output.
fn result_column<'a>(
    output: &SchemaRef,
    results: impl Iterator<Item = Option<&'a ArrayRef>>,
) -> Result<ArrayRef> {
    let null = new_null_array(output.field(output.fields().len() - 1).data_type(), 1);
    let mut arrays = vec![null.as_ref()];
    let rows = Vec::from_iter(results.map(|result| {
        arrays.extend(result.map(AsRef::as_ref));
        (result.map_or(0, |_| arrays.len() - 1), 0)
    }));
    Ok(interleave(&arrays, &rows)?)
}

impl DeferredCallOperator {
    /// An operator with the given input and output schemas.
    pub fn new(
        node: &EmbedNode,
        schemas: [&SchemaRef; 2],
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
        queue: Arc<CallQueue>,
    ) -> Result<Self> {
        Ok(DeferredCallOperator {
            function: node.endpoint.model_function(),
            text: node.text,
            contents: StateTable::new(tables(node.contents)?)?,
            waiting: StateTable::new(tables(node.waiting)?)?,
            usage: node.usage.map(|id| UsageTable::new(tables(id)?)).transpose()?,
            queue,
            schemas: schemas.map(|schema| row_errors::nullable(schema)),
            input: Vec::new(),
            epoch: 0,
            digests: Vec::new(),
            touched: BTreeMap::new(),
            phase: CallPhase::Done,
            requested: HashMap::new(),
            requested_bytes: 0,
            backlog: None,
            needs_pass: true,
            output: VecDeque::new(),
        })
    }

    fn reads_backlog(&self) -> bool {
        self.queue.is_open()
            && (self.backlog.is_some() || self.needs_pass)
            && self.requested.len() < MAX_REQUESTED_TEXTS / 2
            && self.requested_bytes < MAX_REQUESTED_BYTES / 2
    }

    fn request_calls<'t>(&mut self, texts: impl IntoIterator<Item = (CallDigest, &'t str)>) {
        let mut new = Vec::new();
        let is_open = self.queue.is_open();
        for (digest, text) in texts {
            if self.requested.contains_key(&digest) {
                continue;
            }
            if !is_open
                || self.requested.len() >= MAX_REQUESTED_TEXTS
                || self.requested_bytes >= MAX_REQUESTED_BYTES
            {
                self.needs_pass = true;
                break;
            }
            self.requested.insert(digest, text.len());
            self.requested_bytes += text.len();
            new.push(PendingCall {
                digest,
                arguments: vec![Arc::new(StringArray::from(vec![text]))],
            });
        }
        self.queue.request(new);
    }

    /// Avoids paying for texts whose rows were deleted while they waited.
    fn withdraw_calls(&mut self) {
        let is_obsolete =
            |digest: &CallDigest| self.touched.get(digest).is_some_and(|content| content.rows == 0);
        if self
            .touched
            .iter()
            .any(|(digest, content)| content.rows == 0 && self.requested.contains_key(digest))
        {
            for digest in self.queue.withdraw(is_obsolete) {
                self.requested_bytes -= self.requested.remove(&digest).unwrap_or(0);
            }
        }
    }

    /// Merges the epoch's changes and responses into the stored state of their texts.
    fn update_contents(&mut self, stored: &RecordBatch, cx: &mut OpContext) -> Result<()> {
        for row in 0..stored.num_rows() {
            let Some(content) = self.touched.get_mut(&digest_at(stored, row)?) else { continue };
            content.rows += stored.column(1).as_primitive::<Int64Type>().value(row);
            content.is_answered = stored.column(2).as_boolean().value(row);
            content.has_waiting = !content.is_answered;
            content.result = Some(stored.column(3).slice(row, 1));
        }
        for content in self
            .touched
            .values_mut()
            .filter(|content| content.answer.is_some() && !content.is_answered)
        {
            (content.is_answered, content.is_changed) = (true, true);
            content.result =
                content.answer.as_ref().and_then(|answer| answer.as_ref().ok()).cloned();
        }
        self.withdraw_calls();
        let (digests, changed): (Vec<&CallDigest>, Vec<&TextState>) =
            self.touched.iter().filter(|(_, content)| content.is_changed).unzip();
        let columns = vec![
            digest_column(digests.into_iter()),
            numbers(changed.iter().map(|content| content.rows)),
            Arc::new(BooleanArray::from(
                changed.iter().map(|content| content.is_answered).collect::<Vec<_>>(),
            )),
            result_column(
                &self.schemas[1],
                changed.iter().map(|content| content.result.as_ref().filter(|_| content.rows != 0)),
            )?,
        ];
        cx.writes.extend(self.contents.write(
            columns,
            &changed.iter().map(|content| content.rows == 0).collect::<Vec<_>>(),
        )?);
        Ok(())
    }

    /// Emits the epoch's changes, and stores those that have to wait.
    fn pass_input(&mut self, cx: &mut OpContext) -> Result<()> {
        let (input, digests) = (
            Chunk::concat(&self.schemas[0], &std::mem::take(&mut self.input))?,
            std::mem::take(&mut self.digests),
        );
        let results = result_column(
            &self.schemas[1],
            digests.iter().map(|digest| self.touched.get(digest.as_ref()?)?.result.as_ref()),
        )?;
        let weights = (0..input.num_rows()).map(|row| input.weight(row)).collect();
        emit(
            &mut self.output,
            &self.schemas[1],
            [input.batch().columns(), &[results]].concat(),
            weights,
        )?;
        let waits = |digest: &CallDigest| {
            self.touched
                .get(digest)
                .is_some_and(|content| !content.is_answered && content.rows != 0)
        };
        let waiting: Vec<(CallDigest, usize)> = digests
            .iter()
            .zip(0..)
            .filter_map(|(digest, row)| Some((digest.filter(waits)?, row)))
            .collect();
        let mut columns = vec![
            digest_column(waiting.iter().map(|(digest, _)| digest)),
            numbers(waiting.iter().map(|_| self.epoch)),
            numbers(waiting.iter().map(|(_, row)| *row as i64)),
            numbers(waiting.iter().map(|(_, row)| input.weight(*row))),
        ];
        columns.extend(take_arrays(
            input.batch().columns(),
            &waiting.iter().map(|(_, row)| *row as u32).collect::<UInt32Array>(),
            None,
        )?);
        cx.writes.extend(self.waiting.write(columns, &vec![false; waiting.len()])?);
        let texts = input.column(self.text).as_string::<i32>();
        self.request_calls(waiting.into_iter().map(|(digest, row)| (digest, texts.value(row))));
        Ok(())
    }

    /// Emits waiting changes again with their results, and deletes them.
    fn release(&mut self, stored: &RecordBatch, cx: &mut OpContext) -> Result<()> {
        cx.writes
            .extend(self.waiting.write(stored.columns().to_vec(), &vec![true; stored.num_rows()])?);
        let (row_columns, weights) = (
            &stored.columns()[EmbedNode::WAITING_COLUMNS..],
            stored.column(3).as_primitive::<Int64Type>(),
        );
        let (mut changes, mut errors) = (Vec::new(), Vec::new());
        for row in 0..stored.num_rows() {
            match self
                .touched
                .get(&digest_at(stored, row)?)
                .and_then(|content| content.answer.as_ref())
            {
                Some(Ok(result)) => changes.extend([
                    (row as u32, -weights.value(row), None),
                    (row as u32, weights.value(row), Some(result)),
                ]),
                Some(Err(error)) => errors.push(RowError {
                    row,
                    sqlstate: error.sqlstate().0.into(),
                    message: error.message().into(),
                }),
                None => {}
            }
        }
        let rows = Chunk::new(
            RecordBatch::try_new(self.schemas[0].clone(), row_columns.to_vec())?,
            weights.clone(),
        )?;
        row_errors::record(cx, self.function, &rows, &errors);
        let mut columns = take_arrays(
            row_columns,
            &changes.iter().map(|change| change.0).collect::<UInt32Array>(),
            None,
        )?;
        columns.push(result_column(&self.schemas[1], changes.iter().map(|change| change.2))?);
        emit(
            &mut self.output,
            &self.schemas[1],
            columns,
            changes.iter().map(|change| change.1).collect(),
        )
    }

    fn request_backlog(&mut self, page: &StateRows) -> Result<()> {
        let last = page.keys.as_ref().and_then(|keys| keys.iter().flatten().next_back());
        self.backlog = last.filter(|_| !page.last).map(|key| Bound::Excluded(key.to_vec()));
        let (texts, mut open) = (
            page.rows.column(EmbedNode::WAITING_COLUMNS + self.text).as_string::<i32>(),
            Vec::new(),
        );
        for row in 0..texts.len() {
            let digest = digest_at(&page.rows, row)?;
            // The page is as of the epoch before this one.
            let is_settled = self
                .touched
                .get(&digest)
                .is_some_and(|content| content.is_answered || content.rows == 0);
            open.extend((!is_settled).then(|| (digest, texts.value(row))));
        }
        self.request_calls(open);
        Ok(())
    }

    fn next_request(&mut self) -> Result<Option<StateRequest>> {
        let keys = |table: &StateTable, digests: ArrayRef| {
            table.codec.encode(std::slice::from_ref(&digests), digests.len())
        };
        if let Some(usage) =
            self.usage.as_ref().filter(|usage| !usage.is_loaded() && self.phase != CallPhase::Done)
        {
            return usage.request().map(Some);
        }
        if self.phase == CallPhase::ReadContents {
            self.phase = CallPhase::ReadAnswered;
            return Ok(Some(StateRequest::Get {
                table: self.contents.desc.id,
                keys: keys(&self.contents, digest_column(self.touched.keys()))?,
            }));
        }
        if self.phase == CallPhase::ReadAnswered {
            self.phase = CallPhase::ReadBacklog;
            let settled = self.touched.iter().filter(|(_, content)| {
                content.has_waiting && (content.is_answered || content.rows == 0)
            });
            let prefixes = keys(&self.waiting, digest_column(settled.map(|(digest, _)| digest)))?;
            return Ok(Some(StateRequest::Prefixes { table: self.waiting.desc.id, prefixes }));
        }
        if std::mem::replace(&mut self.phase, CallPhase::Done) == CallPhase::Done
            || !self.reads_backlog()
        {
            self.touched.clear();
            return Ok(None);
        }
        // A pass that begins now does not see the changes of this epoch.
        self.needs_pass &= self.backlog.is_some()
            || self.touched.iter().any(|(digest, content)| self.is_left_out(digest, content));
        let range = (self.backlog.take().unwrap_or(Bound::Unbounded), Bound::Unbounded);
        Ok(Some(StateRequest::Range {
            table: self.waiting.desc.id,
            range,
            limit: MAX_REQUESTED_TEXTS / 2,
            reverse: false,
        }))
    }

    fn is_left_out(&self, digest: &CallDigest, content: &TextState) -> bool {
        !content.is_answered && content.rows != 0 && !self.requested.contains_key(digest)
    }
}

impl Operator for DeferredCallOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        for (row, text) in chunk.column(self.text).as_string::<i32>().iter().enumerate() {
            let digest: Option<CallDigest> =
                text.filter(|text| !text.is_empty()).map(|text| Sha256::digest(text).into());
            digest.iter().for_each(|digest| {
                self.touched.entry(*digest).or_default().rows += chunk.weight(row)
            });
            self.digests.push(digest);
        }
        self.input.push(chunk);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        Ok(match self.output.pop_front() {
            Some(chunk) => OperatorStep::Emit(chunk),
            None if !self.input.is_empty() && self.phase == CallPhase::Done => OperatorStep::Done,
            None => self
                .next_request()?
                .map_or(OperatorStep::Done, |request| OperatorStep::Need(vec![request])),
        })
    }

    fn supply(&mut self, stored: StateRows, cx: &mut OpContext) -> Result<()> {
        if let Some(usage) = self.usage.as_mut().filter(|usage| !usage.is_loaded()) {
            usage.load(&stored.rows, &self.queue);
            return Ok(());
        }
        match self.phase {
            CallPhase::ReadAnswered => {
                self.update_contents(&stored.rows, cx).and_then(|()| self.pass_input(cx))
            }
            CallPhase::ReadBacklog => self.release(&stored.rows, cx),
            CallPhase::ReadContents | CallPhase::Done => self.request_backlog(&stored),
        }
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind == BarrierKind::Initial {
            return Ok(());
        }
        self.touched.values_mut().for_each(|content| content.is_changed = content.rows != 0);
        for (digest, answer) in self.queue.take_answers(cx.now_micros / 1000) {
            self.requested_bytes -= self.requested.remove(&digest).unwrap_or(0);
            self.touched.entry(digest).or_default().answer = Some(answer);
            cx.is_changed = true;
        }
        self.usage.iter_mut().try_for_each(|usage| usage.save(self.queue.usage(), cx))?;
        self.epoch = barrier.epoch.0 as i64;
        self.phase = if self.input.is_empty() && self.touched.is_empty() {
            CallPhase::ReadBacklog
        } else {
            CallPhase::ReadContents
        };
        Ok(())
    }

    fn next_timer(&self) -> Option<u64> {
        (self.reads_backlog() || self.queue.has_answers()).then_some(0)
    }

    fn state_rows(&self) -> usize {
        self.requested.len()
    }

    fn memory_bytes(&self) -> usize {
        self.requested_bytes + self.input.iter().map(Chunk::size_bytes).sum::<usize>()
    }
}
