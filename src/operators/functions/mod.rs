//! Calls a function in another language. `evaluator` turns a chunk into a request and its results
//! into output, `stored` keeps the results that a retraction takes back, and a task of the shard
//! serves the [`channel`].
//!
//! The operator waits for each request, so its output belongs to the epoch of its input. When the
//! task reports a stall, it stops waiting: the epoch's input, and all input after it, goes to the
//! `backlog`, and barriers pass. An epoch's output is held back until its barrier for that reason,
//! since half an update would give a key two rows. Decision 0047 has the reasons.

mod backlog;
pub mod channel;
mod evaluator;
mod stored;

use crate::{OpContext, Operator, OperatorStep, ShardSpec, StateRequest, StateRows, row_errors};
use arrow::array::{BooleanArray, new_empty_array};
use arrow::datatypes::SchemaRef;
use backlog::{Backlog, BacklogPage, PAGE_ROWS};
use channel::{FunctionChannel, RequestStatus};
use eddyline_protocol::function::CallResults;
use eddyline_protocol::plan::FunctionCallNode;
use eddyline_protocol::watermark::WatermarkHolder;
use eddyline_protocol::{Barrier, BarrierKind};
use eddyline_types::{Chunk, Error, Result, TableId, vnode};
use evaluator::{ChunkEvaluator, EvaluatedChunk, Evaluation};
use std::collections::VecDeque;
use std::sync::Arc;
use stored::StoredResults;

/// Small chunks are joined up to one of these sizes, because each request has a fixed cost.
const REQUEST_ROWS: usize = 8192;
const REQUEST_BYTES: usize = 4 << 20;

/// What the closing of an epoch still has to do.
struct EpochClosing {
    epoch: i64,
    /// Backlog rows that may still be read. More than the epoch adds, so that the backlog ends.
    budget: usize,
    /// The backlog has been read from its start in this epoch.
    is_whole_pass: bool,
}

pub struct FunctionCallOperator {
    evaluator: ChunkEvaluator,
    channel: Arc<FunctionChannel>,
    backlog: Backlog,
    /// What the catalog names as holding the watermarks back while there is a backlog.
    holder: WatermarkHolder,
    schema: SchemaRef,
    /// Tables of which it is not yet known whether they are empty.
    unprobed: Vec<TableId>,
    /// Input that is not yet evaluated.
    input: VecDeque<Chunk>,
    /// An aggregate's retractions wait for the barrier, since they may arrive before their
    /// insertions.
    retractions: Vec<Chunk>,
    /// With whether its request is submitted.
    current: Option<(Evaluation, bool)>,
    /// The stored results that it needs first.
    read: Option<StateRequest>,
    /// Set while the current chunk is from the backlog.
    page: Option<BacklogPage>,
    /// The epoch's evaluated input, and what it has given.
    held: Vec<(Chunk, EvaluatedChunk)>,
    output: VecDeque<Chunk>,
    closing: Option<EpochClosing>,
    /// The backlog began in this epoch, so its table is still empty.
    is_new_backlog: bool,
}

impl FunctionCallOperator {
    pub fn new(
        spec: &ShardSpec<'_>,
        node: &FunctionCallNode,
        schemas: [&SchemaRef; 2],
        channel: Arc<FunctionChannel>,
    ) -> Result<Self> {
        let [input, output] = schemas.map(|schema| row_errors::nullable(schema));
        let stored = node
            .results
            .as_ref()
            .map(|results| StoredResults::new(node, results, &input, spec.table(results.table)?));
        Ok(FunctionCallOperator {
            evaluator: ChunkEvaluator { node: node.clone(), stored: stored.transpose()?, output },
            channel,
            backlog: Backlog::new(
                spec.table(node.backlog)?,
                input.clone(),
                vnode::range_of_shard(spec.shard.index, spec.shards),
            )?,
            holder: WatermarkHolder {
                relation: spec.table(node.backlog)?.job.into(),
                split: format!("{}()", node.routine.function.name).into(),
            },
            schema: input,
            unprobed: node
                .results
                .iter()
                .map(|results| results.table)
                .chain([node.backlog])
                .collect(),
            input: VecDeque::new(),
            retractions: Vec::new(),
            current: None,
            read: None,
            page: None,
            held: Vec::new(),
            output: VecDeque::new(),
            closing: None,
            is_new_backlog: false,
        })
    }

    /// The next input, if there is enough for a request or no more will come.
    fn next_input(&mut self) -> Result<Option<Chunk>> {
        let (mut rows, mut bytes) = (0, 0);
        let full = self.input.iter().position(|chunk| {
            (rows, bytes) = (rows + chunk.num_rows(), bytes + chunk.size_bytes());
            rows >= REQUEST_ROWS || bytes >= REQUEST_BYTES
        });
        match full.or_else(|| self.input.len().checked_sub(1).filter(|_| self.closing.is_some())) {
            Some(last) => {
                Chunk::concat(&self.schema, &Vec::from_iter(self.input.drain(..=last))).map(Some)
            }
            None => Ok(None),
        }
    }

    fn begin(&mut self, chunk: Chunk) -> Result<()> {
        let (evaluation, read) = self.evaluator.begin(chunk)?;
        (self.current, self.read) = (Some((evaluation, false)), read);
        Ok(())
    }

    fn complete(&mut self, results: CallResults, cx: &mut OpContext) -> Result<()> {
        let (evaluation, _) =
            self.current.take().ok_or_else(|| Error::internal("results came without a request"))?;
        self.held.push((evaluation.chunk.clone(), self.evaluator.finish(evaluation, results)?));
        if let Some(page) = self.page.take() {
            cx.writes.extend(self.backlog.remove(&page)?);
            cx.is_changed = true;
            self.commit(cx);
            self.end_page(page.is_last);
        } else if self.evaluator.stored.is_none() {
            self.commit(cx);
        }
        Ok(())
    }

    /// What this epoch has removed is still readable, so another pass must wait for the next one.
    fn end_page(&mut self, is_last: bool) {
        if let Some(closing) = self.closing.as_mut().filter(|_| is_last) {
            closing.budget = 0;
            self.backlog.has_rows = !closing.is_whole_pass;
        }
    }

    fn commit(&mut self, cx: &mut OpContext) {
        self.evaluator.stored.iter_mut().for_each(StoredResults::commit);
        for (_, EvaluatedChunk { input, output, errors }) in self.held.drain(..) {
            row_errors::record(
                cx,
                &format!("{}()", self.evaluator.node.routine.function.name),
                &input,
                &errors,
            );
            self.output.extend((!output.is_empty()).then_some(output));
        }
    }

    /// Stops waiting for a stalled function. What was evaluated and not emitted becomes input
    /// again.
    fn give_up(&mut self) {
        self.channel.submit(None);
        self.evaluator.stored.iter_mut().for_each(StoredResults::roll_back);
        let current = self.current.take().map(|(evaluation, _)| evaluation.chunk);
        self.input.extend(self.held.drain(..).map(|(input, _)| input).chain(current));
        (self.backlog.has_rows, self.is_new_backlog) = (true, true);
    }

    fn withhold_watermarks(&self, cx: &mut OpContext) {
        cx.watermarks
            .iter_mut()
            .filter(|_| self.backlog.has_rows)
            .for_each(|watermark| watermark.withhold(&self.holder));
    }

    fn close(&mut self, cx: &mut OpContext) -> Result<()> {
        let Some(EpochClosing { epoch, .. }) = self.closing.take() else { return Ok(()) };
        self.is_new_backlog = false;
        if self.backlog.has_rows {
            cx.writes
                .extend(self.backlog.append(&Vec::from(std::mem::take(&mut self.input)), epoch)?);
        }
        self.withhold_watermarks(cx);
        self.commit(cx);
        if let Some(stored) = &mut self.evaluator.stored {
            cx.writes.extend(stored.close_epoch(
                self.current.as_mut().map(|(evaluation, _)| &mut evaluation.identities),
            )?);
        }
        self.channel.note_backlog(self.backlog.has_rows.then_some(cx.now_micros / 1000));
        Ok(())
    }

    /// Moves the current chunk on.
    fn advance(&mut self, cx: &mut OpContext) -> Result<Option<OperatorStep>> {
        if let Some((evaluation, is_submitted @ false)) = &mut self.current {
            let request = self.evaluator.request(evaluation)?;
            if request.rows == 0 {
                let values = new_empty_array(&self.evaluator.node.routine.result_type());
                return self
                    .complete(CallResults { values, errors: Vec::new() }, cx)
                    .map(|()| None);
            }
            self.channel.submit(Some(request));
            *is_submitted = true;
        }
        match self.channel.status() {
            RequestStatus::Answered(results) => self.complete(results, cx)?,
            RequestStatus::Running => {
                return Ok(Some(OperatorStep::Need(vec![StateRequest::Function(
                    self.channel.clone(),
                )])));
            }
            // A page's request stays open across barriers.
            RequestStatus::Stalled if self.page.is_some() => self.close(cx)?,
            RequestStatus::Stalled => self.give_up(),
        }
        Ok(None)
    }
}

impl Operator for FunctionCallOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        match chunk.weights().filter(|_| self.evaluator.node.routine.is_incremental) {
            Some(weights) => {
                let part = |is_negative: bool| {
                    chunk.filter(&BooleanArray::from_iter(
                        weights.iter().map(|w| Some((*w < 0) == is_negative)),
                    ))
                };
                self.input.extend(Some(part(false)?).filter(|part| !part.is_empty()));
                self.retractions.extend(Some(part(true)?).filter(|part| !part.is_empty()));
            }
            None => self.input.push_back(chunk),
        }
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if let Some(table) = self.unprobed.last() {
            return Ok(OperatorStep::Need(vec![StateRequest::Read {
                table: *table,
                position: None,
                limit: 1,
            }]));
        }
        loop {
            if let Some(chunk) = self.output.pop_front() {
                return Ok(OperatorStep::Emit(chunk));
            }
            let step = if self.backlog.has_rows && self.closing.is_none() {
                Some(OperatorStep::Done)
            } else if let Some(read) = self.read.take() {
                Some(OperatorStep::Need(vec![read]))
            } else if self.current.is_some() {
                self.advance(cx)?
            } else if self.backlog.has_rows {
                let may_read = !self.is_new_backlog
                    && self.closing.as_ref().is_some_and(|closing| closing.budget > 0);
                if may_read {
                    Some(OperatorStep::Need(vec![self.backlog.read()]))
                } else {
                    self.close(cx).map(|()| None)?
                }
            } else if let Some(chunk) = self.next_input()? {
                self.begin(chunk).map(|()| None)?
            } else if self.closing.is_some() {
                self.close(cx).map(|()| None)?
            } else {
                Some(OperatorStep::Done)
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        let (is_probe, is_empty) = (self.unprobed.pop().is_some(), rows.rows.num_rows() == 0);
        match (&mut self.evaluator.stored, &mut self.current) {
            _ if is_probe && rows.table == self.backlog.table() => {
                self.backlog.has_rows = !is_empty
            }
            (Some(stored), _) if is_probe => stored.is_table_empty = is_empty,
            (Some(stored), Some((evaluation, _))) => {
                stored.supply(&mut evaluation.identities, &rows.rows)?
            }
            (stored, _) => {
                let Some(page) = self.backlog.supply(&rows, stored.is_none())? else {
                    return Ok(());
                };
                let changes = self.backlog.changes(&page)?;
                self.closing.iter_mut().for_each(|closing| {
                    closing.budget = closing.budget.saturating_sub(changes.num_rows())
                });
                self.page = Some(page);
                self.begin(changes)?;
            }
        }
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind == BarrierKind::Initial {
            self.withhold_watermarks(cx);
            return Ok(());
        }
        self.input.extend(self.retractions.drain(..));
        self.closing = Some(EpochClosing {
            epoch: barrier.epoch.0 as i64,
            budget: 4 * PAGE_ROWS + 2 * self.input.iter().map(Chunk::num_rows).sum::<usize>(),
            is_whole_pass: self.backlog.position.is_none() && self.page.is_none(),
        });
        Ok(())
    }

    fn next_timer(&self) -> Option<u64> {
        (self.backlog.has_rows && (self.page.is_none() || self.channel.has_results())).then_some(0)
    }

    fn memory_bytes(&self) -> usize {
        let chunks = self
            .input
            .iter()
            .chain(&self.retractions)
            .chain(self.held.iter().map(|(_, evaluated)| &evaluated.output));
        chunks.map(Chunk::size_bytes).sum::<usize>()
            + self.evaluator.stored.as_ref().map_or(0, StoredResults::memory_bytes)
    }
}
