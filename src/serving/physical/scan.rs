//! The scan of a stored relation. Its partitions are ranges of vnodes.

use super::runtime_filter::PushedFilter;
use super::{Plan, TermScan, scan_memory};
use crate::failure::into_datafusion;
use crate::key_range;
use crate::provider::RelationTable;
use crate::reader::RelationReader;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties,
    SendableRecordBatchStream,
};
use eddyline_ledger::{MemoryKind, MemoryOwner};
use eddyline_store::ScanCondition;
use eddyline_types::{VNODE_COUNT, VNode, vnode};
use futures::{Stream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

/// Seeking a key costs as much as scanning this many rows.
const ROWS_PER_SEEK: usize = 4000;
/// A runtime filter that drops few rows is only tried on one batch in so many.
const RETRY_BATCHES: u32 = 16;

#[derive(Clone, Debug)]
pub(crate) struct RelationScanExec {
    table: RelationTable,
    columns: Vec<usize>,
    filters: Vec<Expr>,
    limit: Option<usize>,
    partitions: Vec<Range<VNode>>,
    /// By output column.
    runtime_filters: Arc<Mutex<Vec<(usize, PushedFilter)>>>,
    /// The table or index that all partitions read, and the filters on it. It is chosen when the
    /// first row is wanted.
    access: Arc<OnceLock<(RelationReader, Vec<Expr>)>>,
    terms: Option<Arc<TermScan>>,
    owner: Arc<OnceLock<MemoryOwner>>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

fn condition(filter: &Expr, schema: &Schema) -> Option<ScanCondition> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (column, field) = schema.column_with_name(left.try_as_col()?.name())?;
    let of = field.data_type();
    let is_plain = of.is_integer()
        || matches!(
            of,
            DataType::Utf8 | DataType::Date32 | DataType::Timestamp(..) | DataType::Decimal128(..)
        );
    let value = right
        .as_literal()
        .filter(|value| is_plain && !value.is_null() && value.data_type() == *of)?
        .to_array()
        .ok()?;
    let order = match op {
        Operator::Lt | Operator::LtEq => Ordering::Less,
        Operator::Eq => Ordering::Equal,
        Operator::Gt | Operator::GtEq => Ordering::Greater,
        _ => return None,
    };
    Some(ScanCondition { column, order, value })
}

impl RelationScanExec {
    pub(crate) fn plan(
        table: RelationTable,
        columns: Vec<usize>,
        filters: Vec<Expr>,
        limit: Option<usize>,
        threads: usize,
    ) -> Result<Plan> {
        let schema = Arc::new(table.reader().schema().project(&columns)?);
        let desc = table.nearest(&filters, &columns).desc();
        let count = if desc.distribution == 0 { 1 } else { threads.clamp(1, VNODE_COUNT) as u32 };
        let mut partitions = Vec::new();
        for vnodes in (0..count).map(|at| vnode::range_of_shard(at, count)) {
            if !key_range::ranges(desc, &filters, vnodes.clone())
                .map_err(into_datafusion)?
                .is_empty()
            {
                partitions.push(vnodes);
            }
        }
        if partitions.is_empty() {
            return Ok(Arc::new(datafusion::physical_plan::empty::EmptyExec::new(schema)));
        }
        // Together they must still cover all vnodes: a runtime filter may lead to another index.
        let starts = Vec::from_iter(
            [0].into_iter()
                .chain(partitions[1..].iter().map(|vnodes| vnodes.start))
                .chain([VNODE_COUNT as VNode]),
        );
        let partitions = Vec::from_iter(starts.windows(2).map(|pair| pair[0]..pair[1]));
        let partitioning = Partitioning::UnknownPartitioning(partitions.len());
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            partitioning,
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties.with_scheduling_type(SchedulingType::Cooperative));
        let (runtime_filters, access, owner, metrics) = Default::default();
        let terms = (key_range::fixed(desc, &filters) < desc.key.len())
            .then(|| table.term_scan(&filters))
            .flatten()
            .map(Arc::new);
        Ok(Arc::new(RelationScanExec {
            table,
            columns,
            filters,
            limit,
            partitions,
            runtime_filters,
            access,
            terms,
            owner,
            properties,
            metrics,
        }))
    }

    /// It applies to the partitions that have not started.
    pub(super) fn add_filter(&self, column: usize, filter: PushedFilter) {
        self.runtime_filters.lock().push((column, filter));
    }

    /// Its memory is reserved for this owner.
    pub(super) fn set_owner(&self, owner: &MemoryOwner) {
        self.owner.get_or_init(|| owner.clone());
    }

    fn choose_access(&self) -> (RelationReader, Vec<Expr>) {
        let mut filters = self.filters.clone();
        for (column, filter) in self.runtime_filters.lock().iter() {
            let seeks = self.table.reader().row_versions().unwrap_or(0) / ROWS_PER_SEEK;
            let is_keyed = |filters: &[Expr]| {
                let desc = self.table.nearest(filters, &self.columns).desc();
                key_range::fixed(desc, filters) >= desc.distribution.max(1)
            };
            let Some(keys) = filter.keys.few_keys(seeks).filter(|_| !is_keyed(&filters)) else {
                continue;
            };
            filters.push(
                Expr::Column(Column::new_unqualified(self.schema().field(*column).name()))
                    .in_list(keys, false),
            );
            if !is_keyed(&filters) {
                filters.pop();
            }
        }
        let conditions = filters
            .iter()
            .filter_map(|filter| condition(filter, self.table.reader().schema()))
            .collect();
        (self.table.nearest(&filters, &self.columns).clone().with_conditions(conditions), filters)
    }

    async fn rows(
        &self,
        partition: usize,
        buffered_bytes: &Arc<AtomicUsize>,
    ) -> eddyline_types::Result<impl Stream<Item = Result<RecordBatch>> + use<>> {
        let vnodes = self.partitions[partition].clone();
        let found = match &self.terms {
            Some(terms) => terms.rows(self.table.reader(), vnodes.clone(), &self.columns).await?,
            None => None,
        };
        let scan = || {
            let (reader, filters) = self.access.get_or_init(|| self.choose_access());
            reader.reporting_to(buffered_bytes).scan(
                key_range::ranges(reader.desc(), filters, vnodes)?,
                self.columns.clone(),
                self.limit,
            )
        };
        let mut runtime_filters = Vec::from_iter(
            self.runtime_filters.lock().iter().map(|(column, filter)| (*column, filter.clone(), 0)),
        );
        let scanned = MetricBuilder::new(&self.metrics).counter("scanned_rows", partition);
        let output = MetricBuilder::new(&self.metrics).output_rows(partition);
        Ok(found.map_or_else(scan, Ok)?.map(move |batch| {
            let mut batch = batch.map_err(into_datafusion)?;
            scanned.add(batch.num_rows());
            for (column, filter, pause) in &mut runtime_filters {
                if *pause > 0 {
                    *pause -= 1;
                    continue;
                }
                let matches = filter.keys.matches(batch.column(*column))?;
                if filter.is_optional && matches.count_set_bits() * 3 > batch.num_rows() * 2 {
                    *pause = RETRY_BATCHES;
                } else {
                    batch = arrow::compute::filter_record_batch(
                        &batch,
                        &BooleanArray::new(matches, None),
                    )?;
                }
            }
            output.add(batch.num_rows());
            Ok(batch)
        }))
    }
}

impl DisplayAs for RelationScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reader = self.access.get().map_or(self.table.reader(), |(reader, _)| reader);
        let columns =
            Vec::from_iter(self.schema().fields().iter().map(|field| field.name().clone()));
        let index = self
            .terms
            .as_ref()
            .map(|terms| format!(" by {}", terms.index.relation().name))
            .unwrap_or_default();
        write!(
            f,
            "{}: {}{index}, projection=[{}]",
            self.name(),
            reader.relation().name,
            columns.join(", ")
        )
    }
}

impl ExecutionPlan for RelationScanExec {
    fn name(&self) -> &str {
        "ScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Plan>) -> Result<Plan> {
        Ok(self)
    }

    fn execute(&self, partition: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (scan, buffered_bytes) = (self.clone(), Arc::new(AtomicUsize::new(0)));
        let reported = buffered_bytes.clone();
        let started = async move { scan.rows(partition, &reported).await.map_err(into_datafusion) };
        let mut rows = futures::stream::once(started).try_flatten().boxed();
        if let Some(owner) = self.owner.get() {
            let held = owner.reservation(MemoryKind::Query);
            rows = scan_memory::reserving(rows, buffered_bytes, held);
        }
        Ok(datafusion::physical_plan::coop::make_cooperative(Box::pin(
            RecordBatchStreamAdapter::new(self.schema(), rows),
        )))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
