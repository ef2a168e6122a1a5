//! Event time in plans: where watermarks come from, what is derived from them, and the operators
//! that act on them.
//!
//! A watermark belongs to an *origin*, a number that is unique within a job, and travels with the
//! barriers. An operator that needs the watermark of one of its columns holds a [`TimeBound`], the
//! formula that derives it from the origins. At a job's output the origins are the positions of its
//! columns.

use super::OperatorDescription;
use super::ValueUses;
use super::ids::PlanIdMut;
use super::{Expr, FragmentGraph, FragmentHead, OperatorKind, OrderedRows};
use crate::LostState;
use crate::codec::since;
use crate::{Catalog, RelationKind, TableDesc};
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_types::{EdgeId, ObjectId, TableId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What a relation declares or derives about time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventTime {
    /// The WATERMARK clause of a source or table.
    pub watermark: Option<WatermarkDef>,
    /// The columns of a materialized view that have a watermark.
    pub derived: Vec<usize>,
    /// How long a table keeps its rows, counted from [`INGESTED_AT`].
    pub retention_seconds: Option<u64>,
}

/// The hidden column of a table with a retention period.
pub const INGESTED_AT: &str = "_ingested_at";

/// `WATERMARK FOR column AS expr`, with its options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatermarkDef {
    /// Position among the relation's columns.
    pub column: usize,
    /// Over a batch of that column alone.
    pub expr: Expr,
    /// A split that is caught up and idle for this long stops holding the watermark back. `None`
    /// disables the timeout.
    pub idle_micros: Option<u64>,
    /// While all splits are idle, the watermark moves at the pace of the wall clock.
    pub advances_when_idle: bool,
    /// Rows further ahead of the wall clock are set aside.
    pub max_ahead_micros: Option<u64>,
    /// The column is generated from `proctime()` alone. A row below the watermark is stamped again
    /// instead of being late.
    #[serde(deserialize_with = "since::<17, _, _>")]
    pub is_processing_time: bool,
}

/// A non-decreasing function of a watermark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeStep {
    /// Adds a constant.
    Shift(i64),
    /// Evaluates an expression over one column of the given type.
    Map(DataType, Expr),
}

/// The watermark of an origin after some steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeTerm {
    pub origin: u32,
    /// Applied in order.
    pub steps: Vec<TimeStep>,
}

/// The minimum of its terms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBound(pub Vec<TimeTerm>);

impl TimeBound {
    /// The watermark of an origin as it is.
    pub fn of(origin: u32) -> Self {
        TimeBound(vec![TimeTerm { origin, steps: Vec::new() }])
    }

    /// With further steps.
    pub fn then(mut self, steps: &[TimeStep]) -> Self {
        for term in &mut self.0 {
            term.steps.extend(steps.iter().filter(|step| **step != TimeStep::Shift(0)).cloned());
        }
        self
    }

    /// The lower of two bounds.
    pub fn and(mut self, other: TimeBound) -> Self {
        for term in other.0 {
            if !self.0.contains(&term) {
                self.0.push(term);
            }
        }
        self
    }
}

/// A watermark as the catalog names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatermarkLabel {
    /// The relation whose column it is.
    pub relation: ObjectId,
    /// The column's position.
    pub column: usize,
}

/// Follows the splits of one reader, or the statements of a table, and sets rows aside that are too
/// far ahead of the clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatermarkNode {
    /// The clause. Its column is a position in the input.
    pub def: WatermarkDef,
    /// The origin of the watermark that it produces.
    pub origin: u32,
    /// The source or table.
    pub relation: ObjectId,
    /// `(split utf8 key, watermark int64)`, a singleton in which each shard writes its own splits.
    /// `None`: the input is DML.
    pub splits: Option<TableId>,
    /// `false` for the statements of a table that has a connector: they never hold its watermark
    /// back.
    pub holds: bool,
    /// A row as the text of a JSON object.
    pub json: Expr,
}

/// Decides the watermarks of an input, which all its shards agree on, and sets the rows below them
/// aside.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateRowsNode {
    /// The input.
    pub relation: ObjectId,
    /// Its columns with a watermark.
    pub columns: Vec<LateColumn>,
    /// See [`WatermarkDef::advances_when_idle`]: the idle timeout.
    pub advances_after_micros: Option<u64>,
    /// A row as the text of a JSON object.
    pub json: Expr,
    /// `(column int32 key, watermark int64)`, a singleton.
    pub state: TableId,
}

/// One column of a [`LateRowsNode`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateColumn {
    /// Position in the input.
    pub column: usize,
    /// Position in the relation.
    pub position: usize,
    /// Its watermark.
    pub origin: u32,
    /// The watermarks of other inputs that reach this operator. While the input is idle, it follows
    /// those that it shares a closing window with.
    pub follows: Vec<u32>,
}

/// One watermark that replaces those of the input, where a job reads another one or ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedWatermark {
    /// Its number from here on.
    pub origin: u32,
    /// Its value.
    pub bound: TimeBound,
    /// `None`: the catalog shows it further on.
    pub label: Option<WatermarkLabel>,
}

/// Rows that a state table no longer needs. They are deleted without a retraction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateExpiry {
    pub table: TableId,
    /// The position of its time column. A NULL never expires.
    pub column: usize,
    /// Rows below it expire.
    pub bound: ExpiryBound,
    /// Exceptions, by partition. The rows of a partition are adjacent in the table, in ascending
    /// time.
    pub spared: Option<(Vec<usize>, RetainedRows)>,
}

/// What moves an [`StateExpiry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryBound {
    /// Event time.
    Watermark(TimeBound),
    /// The barrier's time less this many seconds.
    Age(u64),
}

/// Rows below the bound that later rows still depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainedRows {
    /// The newest ones.
    Last(usize),
    /// Those of a session with this gap that can still grow.
    OpenSession(i64),
}

/// `column OP bound`, where the bound moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DynamicFilterNode {
    /// What is compared.
    pub column: usize,
    /// Values above the bound pass, or those below it.
    pub passes_above: bool,
    /// Values equal to it pass too.
    pub passes_equal: bool,
    /// Where the bound comes from.
    pub bound: FilterBound,
    /// Rows for which this is true pass whatever the bound.
    pub bypass: Option<Expr>,
    /// The columns that decide a row's vnode.
    pub distribution: Vec<usize>,
    /// No row repeats.
    pub is_keyed: bool,
    /// The input's columns, then `_weight int64`. The table key is the vnode, the compared value,
    /// and a 128-bit hash of the row.
    pub state: TableId,
}

/// The bound of a [`DynamicFilterNode`]. Clocks and watermarks only rise, so rows that they have
/// passed leave the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilterBound {
    /// A non-decreasing expression over one `timestamptz`, the barrier's time.
    Clock(Expr),
    /// EMIT ON WINDOW CLOSE: rows are held until they are final.
    Watermark(TimeBound),
    /// The only value of a second input.
    Input {
        /// The rows and the value.
        edges: [EdgeId; 2],
        /// One row: `(bound binary)`, the value in key encoding.
        state: TableId,
    },
}

/// `JOIN table FOR SYSTEM_TIME AS OF PROCTIME()`: looks rows up in another job's table, as it is at
/// the end of their epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemporalJoinNode {
    /// The rows, and the barriers of the table's writer, whose shards this fragment shares.
    pub edges: [EdgeId; 2],
    /// Schema of the input rows.
    pub schema: SchemaRef,
    /// The table or index.
    pub upstream: ObjectId,
    /// Its table, by its final number.
    pub table: TableId,
    /// The columns of a row that hold the first key columns of the table. An integer may have
    /// another size there.
    pub keys: Vec<usize>,
    /// LEFT JOIN.
    pub is_outer: bool,
    /// A further condition over the row's columns followed by the table's.
    pub residual: Option<Expr>,
    /// Positions in the row's columns followed by the table's.
    pub output: Vec<usize>,
    /// If rows can be retracted: the columns that identify one, and what was emitted for it.
    /// That table has those columns, `_epoch`, `_copy` and `_match` as its key, then the output's
    /// columns. If a key has another size in the looked-up table, all keys come first in its types.
    pub emitted: Option<(Vec<usize>, TableId)>,
}

/// ASOF JOIN over the union of both sides. Output: each left row, then `values` of the closest
/// right row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AsOfNode {
    /// Partitioned by the join key, ordered by a boolean that is true in left rows, then by time.
    pub rows: OrderedRows,
    /// Equal times match.
    pub is_inclusive: bool,
    /// Columns of the right row.
    pub values: Vec<usize>,
}

impl FragmentGraph {
    /// The bounds at which EMIT ON WINDOW CLOSE releases rows.
    pub fn closing_bounds(&self) -> impl Iterator<Item = &TimeBound> {
        self.fragments.iter().flat_map(|fragment| &fragment.chain).filter_map(|node| {
            match &node.kind {
                OperatorKind::HashAgg(agg) => agg.closes.as_ref().map(|(_, bound)| bound),
                OperatorKind::DynamicFilter(filter) => {
                    if let FilterBound::Watermark(bound) = &filter.bound {
                        Some(bound)
                    } else {
                        None
                    }
                }
                _ => None,
            }
        })
    }

    /// The WATERMARK clause behind an origin, unless that is another job's watermark.
    pub fn watermark_def(&self, origin: u32) -> Option<&WatermarkDef> {
        self.fragments.iter().flat_map(|fragment| &fragment.chain).find_map(|node| {
            match &node.kind {
                OperatorKind::Watermark(node) if node.origin == origin => Some(&node.def),
                _ => None,
            }
        })
    }
}

impl WatermarkDef {
    /// See [`LateRowsNode::advances_after_micros`].
    pub fn advances_after_micros(&self) -> Option<u64> {
        self.idle_micros.filter(|_| self.advances_when_idle)
    }
}

impl Catalog {
    /// Copies the watermark options of a source into the plans that read it.
    pub fn propagate_watermark(&mut self, source: ObjectId) {
        let source =
            self.relations.get(&source).filter(|relation| relation.kind() == RelationKind::Source);
        let Some((source, def)) =
            source.and_then(|source| Some((source.id, source.time.watermark.as_ref()?)))
        else {
            return;
        };
        let is_outdated = |kind: &OperatorKind| matches!(kind, OperatorKind::Watermark(node) if node.relation == source && node.def != *def);
        let has_outdated = |job: &Arc<crate::Job>| {
            job.graph
                .fragments
                .iter()
                .flat_map(|fragment| &fragment.chain)
                .any(|node| is_outdated(&node.kind))
        };
        self.jobs.update_where(has_outdated, |job| {
            for node in Arc::make_mut(&mut Arc::make_mut(job).graph)
                .fragments
                .iter_mut()
                .flat_map(|fragment| &mut fragment.chain)
            {
                match &mut node.kind {
                    OperatorKind::Watermark(node) if node.relation == source => {
                        node.def = def.clone()
                    }
                    OperatorKind::LateRows(node) if node.relation == source => {
                        node.advances_after_micros = def.advances_after_micros()
                    }
                    _ => {}
                }
            }
        });
    }
}

impl DynamicFilterNode {
    /// Its input edges, if it is the head of a fragment.
    pub fn edges(&self) -> &[EdgeId] {
        match &self.bound {
            FilterBound::Input { edges, .. } => edges,
            FilterBound::Clock(_) | FilterBound::Watermark(_) => &[],
        }
    }
}

impl TemporalJoinNode {
    /// Columns of the emitted rows' key that follow a row's identity.
    pub const COUNTERS: usize = 3;

    /// If `table` has the emitted rows: the number of columns before a row's identity.
    pub fn resized_keys(&self, table: &TableDesc) -> Option<usize> {
        let (identity, _) = self.emitted.as_ref().filter(|(_, id)| *id == table.id)?;
        Some(table.key.len() - identity.len() - Self::COUNTERS)
    }

    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.edges.iter_mut().for_each(|edge| visit(PlanIdMut::Edge(edge)));
        self.emitted.iter_mut().for_each(|(_, table)| visit(PlanIdMut::Table(table)));
    }
}

impl crate::FragmentGraph {
    /// See [`TemporalJoinNode::resized_keys`].
    pub fn resized_keys(&self, table: &TableDesc) -> Option<usize> {
        self.fragments.iter().find_map(|fragment| match &fragment.head {
            FragmentHead::TemporalJoin(join) => join.resized_keys(table),
            _ => None,
        })
    }

    /// Whether its rows depend on the time of a barrier.
    pub fn reads_clock(&self) -> bool {
        self.fragments.iter().flat_map(|fragment| &fragment.chain).any(|node| match &node.kind {
            OperatorKind::DynamicFilter(filter) => matches!(filter.bound, FilterBound::Clock(_)),
            _ => false,
        })
    }
}

impl OperatorDescription for WatermarkNode {
    fn name(&self) -> &'static str {
        "Watermark"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Relation(&mut self.relation));
        self.splits.iter_mut().for_each(|table| visit(PlanIdMut::Table(table)));
    }

    fn state_bound(&self) -> Option<&'static str> {
        Some("bounded by the splits")
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }
}

impl OperatorDescription for LateRowsNode {
    fn name(&self) -> &'static str {
        "LateRows"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Relation(&mut self.relation));
        visit(PlanIdMut::Table(&mut self.state));
    }

    fn state_bound(&self) -> Option<&'static str> {
        Some("bounded")
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }
}

impl OperatorDescription for Vec<DerivedWatermark> {
    fn name(&self) -> &'static str {
        "DeriveWatermarks"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.iter_mut()
            .flat_map(|derived| &mut derived.label)
            .for_each(|label| visit(PlanIdMut::Relation(&mut label.relation)));
    }

    fn takes_retractions(&self) -> bool {
        true
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}

impl OperatorDescription for DynamicFilterNode {
    fn name(&self) -> &'static str {
        if matches!(self.bound, FilterBound::Watermark(_)) {
            "EmitOnClose"
        } else {
            "DynamicFilter"
        }
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Table(&mut self.state));
        if let FilterBound::Input { edges, state } = &mut self.bound {
            edges.iter_mut().for_each(|edge| visit(PlanIdMut::Edge(edge)));
            visit(PlanIdMut::Table(state));
        }
    }

    fn state_bound(&self) -> Option<&'static str> {
        Some(if matches!(self.bound, FilterBound::Clock(_)) {
            "bounded by the clock"
        } else {
            "bounded by the watermark"
        })
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }
}

impl OperatorDescription for AsOfNode {
    fn name(&self) -> &'static str {
        "AsOfJoin"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.rows.ids_mut(visit);
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }
}
