//! Operators that serve models: vector indexes, model calls, and the history of a relation. Each
//! has one shard, and writes its tables at every barrier.

use super::ValueUses;
use super::{ExternalCalls, OperatorDescription, PlanIdMut};
use crate::LostState;
use crate::catalog::{ColumnDef, ConnectorSpec};
use crate::codec::since;
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type};
use eddyline_hnsw::HnswParams;
use eddyline_types::{TableId, sql_types, vector};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

fn required(name: &str, data_type: DataType) -> Field {
    Field::new(name, data_type, false)
}

/// An HNSW index. Its input is a vector, then the row's key. Its output is a [`SegmentHead`] for
/// each segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VectorIndexNode {
    pub shape: HnswParams,
    /// The logs of the segments: [`VectorIndexNode::page_fields`].
    pub pages: TableId,
    /// Where each row is: [`VectorIndexNode::entry_fields`].
    pub entries: TableId,
}

impl VectorIndexNode {
    /// The first two are the key.
    pub fn page_fields() -> Vec<Field> {
        let numbers = ["segment", "page", "stamp"].map(|name| required(name, DataType::Int64));
        numbers.into_iter().chain([required("records", DataType::Binary)]).collect()
    }

    /// The first two are the key.
    pub fn entry_fields() -> Vec<Field> {
        let numbers =
            ["vector_hash", "segment", "entry"].map(|name| required(name, DataType::Int64));
        [required("key", DataType::Binary)].into_iter().chain(numbers).collect()
    }
}

/// One segment of a vector index at an epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentHead {
    /// Its number. New entries go to the highest.
    pub segment: i64,
    /// The length of its log.
    pub pages: i64,
    /// The stamp of its last page.
    pub stamp: i64,
    /// Entries that were ever added.
    pub entries: i64,
    /// Entries that were removed since.
    pub removed: i64,
    /// The memory that a reader needs for it.
    pub bytes: i64,
}

impl SegmentHead {
    /// The first one is the key.
    pub fn fields() -> Vec<Field> {
        ["segment", "pages", "stamp", "entries", "removed", "bytes"]
            .map(|name| required(name, DataType::Int64))
            .into()
    }

    /// Heads as columns.
    pub fn columns(heads: &[SegmentHead]) -> Vec<ArrayRef> {
        let values = |head: &SegmentHead| {
            [head.segment, head.pages, head.stamp, head.entries, head.removed, head.bytes]
        };
        (0..6)
            .map(|at| {
                Arc::new(Int64Array::from_iter_values(heads.iter().map(|head| values(head)[at])))
                    as ArrayRef
            })
            .collect()
    }

    /// The inverse of [`SegmentHead::columns`].
    pub fn of_rows(rows: &RecordBatch) -> impl Iterator<Item = SegmentHead> {
        (0..rows.num_rows()).map(|row| {
            let [segment, pages, stamp, entries, removed, bytes] =
                std::array::from_fn(|at| rows.column(at).as_primitive::<Int64Type>().value(row));
            SegmentHead { segment, pages, stamp, entries, removed, bytes }
        })
    }
}

/// The spec of a model call has the options of its endpoint. That of `openai_chat()` also has one
/// column, for its result.
impl ConnectorSpec {
    /// The result type, if this is a call of `openai_chat()`.
    pub fn chat_result(&self) -> Option<&ColumnDef> {
        self.columns.first()
    }

    /// The function of a model call, for messages.
    pub fn model_function(&self) -> &'static str {
        if self.chat_result().is_some() { "openai_chat()" } else { "openai_embedding()" }
    }

    /// The type that a model call returns.
    pub fn model_result_type(&self) -> DataType {
        self.chat_result().map_or_else(vector::data_type, |result| result.ty.data_type.clone())
    }
}

/// Appends a model's result for a text column, which is an embedding or the answer to a prompt:
/// NULL until the endpoint has answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmbedNode {
    /// Position of the text column.
    pub text: usize,
    /// The options of the endpoint.
    pub endpoint: ConnectorSpec,
    /// Each text that some row has: [`EmbedNode::content_fields`].
    pub contents: TableId,
    /// The changes that were emitted with NULL: [`EmbedNode::waiting_fields`].
    pub waiting: TableId,
    /// What the calls have used of their budget: [`EmbedNode::usage_fields`]. Every chat call has
    /// it, so that no earlier release reads its plan.
    #[serde(deserialize_with = "since::<25, _, _>")]
    pub usage: Option<TableId>,
}

impl EmbedNode {
    /// Columns of a waiting change before those of its row.
    pub const WAITING_COLUMNS: usize = 4;

    /// The key is the SHA-256 of the text. A text that the endpoint has rejected is answered and
    /// has no result.
    pub fn content_fields(endpoint: &ConnectorSpec) -> Vec<Field> {
        let (digest, rows) =
            (required("digest", DataType::Binary), required("rows", DataType::Int64));
        let result = Field::new(
            if endpoint.chat_result().is_some() { "answer" } else { "vector" },
            endpoint.model_result_type(),
            true,
        );
        vec![digest, rows, required("is_answered", DataType::Boolean), result]
    }

    /// The first one is the key, and is 0.
    pub fn usage_fields() -> Vec<Field> {
        ["id", "period_start_ms", "requests", "tokens"]
            .map(|name| required(name, DataType::Int64))
            .into()
    }

    /// The first three are the key.
    pub fn waiting_fields(input: &[Field]) -> Vec<Field> {
        let numbers = ["_epoch", "_number", "_weight"].map(|name| required(name, DataType::Int64));
        let row = input.iter().map(|field| field.clone().with_nullable(true));
        [required("_digest", DataType::Binary)].into_iter().chain(numbers).chain(row).collect()
    }
}

/// Appends [`HistoryNode::period_fields`], and keeps every version of a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryNode {
    /// Input columns that are unique among the rows.
    pub key: Vec<usize>,
    /// Those columns, which are its key, and `valid_from` of the current version.
    pub state: TableId,
}

impl HistoryNode {
    /// `valid_from`, and `valid_to`, which is NULL in a current version.
    pub fn period_fields() -> [Field; 2] {
        ["valid_from", "valid_to"].map(|name| Field::new(name, sql_types::timestamptz(), true))
    }
}

impl OperatorDescription for VectorIndexNode {
    fn name(&self) -> &'static str {
        "VectorIndex"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        [&mut self.pages, &mut self.entries]
            .into_iter()
            .for_each(|table| visit(PlanIdMut::Table(table)));
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }
}

impl OperatorDescription for EmbedNode {
    fn name(&self) -> &'static str {
        if self.endpoint.chat_result().is_some() { "Chat" } else { "Embed" }
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        [&mut self.contents, &mut self.waiting]
            .into_iter()
            .chain(&mut self.usage)
            .for_each(|table| visit(PlanIdMut::Table(table)));
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        Some(if self.endpoint.chat_result().is_some() {
            LostState::ChatAnswers
        } else {
            LostState::Embeddings
        })
    }

    fn takes_retractions(&self) -> bool {
        true
    }

    fn external_calls(&self) -> Option<ExternalCalls<'_>> {
        Some(ExternalCalls { endpoint: &self.endpoint, waiting: self.waiting })
    }
}

impl OperatorDescription for HistoryNode {
    fn name(&self) -> &'static str {
        "History"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Table(&mut self.state));
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        Some(LostState::History)
    }

    fn takes_retractions(&self) -> bool {
        true
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}

impl super::FragmentGraph {
    /// The functions that other processes compute for it.
    pub fn external_calls(&self) -> impl Iterator<Item = ExternalCalls<'_>> {
        self.operators().filter_map(|kind| kind.description().external_calls())
    }

    /// Its operator, if it is the job of an HNSW index.
    pub fn vector_index(&self) -> Option<&VectorIndexNode> {
        let mut nodes = self.fragments.iter().flat_map(|fragment| &fragment.chain);
        nodes.find_map(|node| {
            if let super::OperatorKind::VectorIndex(index) = &node.kind {
                Some(index.as_ref())
            } else {
                None
            }
        })
    }
}
