//! Keys with SQL equality, under which `1.0` and `1.00` are one value.

use super::MAIN_TABLE;
use super::fragment::PlannedJob;
use super::plan::{StreamOp, StreamPlan};
use eddyline_protocol::{Catalog, ColumnDef, FragmentGraph, Relation, RelationKind};
use eddyline_types::key::hashes_by_value;
use eddyline_types::sql_types::NUMERIC;

/// The leading key columns by which rows can be distributed, so that equal keys meet on one shard.
pub(crate) fn distribution(columns: &[ColumnDef], key: &[usize]) -> Vec<usize> {
    key.iter()
        .copied()
        .take_while(|at| {
            !columns[*at].ty.has_canonical_keys || hashes_by_value(&columns[*at].ty.data_type)
        })
        .collect()
}

/// How many columns of its key a table without DISTRIBUTED BY is distributed by. One keeps the rows
/// of a key prefix together, and all of them rule out skew.
///
/// A table that is altered or replaced keeps its distribution, on which its dependents rely.
pub(super) fn distributed_columns(catalog: &Catalog, table: &Relation) -> usize {
    let namesake = || {
        catalog
            .find_any(&table.schema_name, &table.name)
            .filter(|old| old.kind() == RelationKind::Table && old.key.len() == table.key.len())
    };
    // Statements and captured changes arrive through one shard anyway.
    let has_parallel_ingestion = table.cdc_source().is_none()
        && (table.spec().is_some() || table.time != Default::default());
    match catalog.relations.get(&table.id).or_else(namesake).and_then(|old| catalog.rows_table(old))
    {
        Some(stored) => stored.distribution.max(1),
        None if has_parallel_ingestion => table.key.len(),
        None => 1,
    }
}

/// Gives the key of a job's table the equality that its columns ask for.
pub(super) fn set_equality(graph: &mut FragmentGraph, columns: &[ColumnDef]) {
    for key in graph
        .tables
        .iter_mut()
        .filter(|table| table.id == MAIN_TABLE)
        .flat_map(|table| &mut table.key)
    {
        key.is_canonical = columns[key.column].ty.has_canonical_keys;
    }
}

/// Whether two rows may have keys that differ only in the scale of a number.
fn tells_scales_apart(plan: &StreamPlan) -> bool {
    match &plan.op {
        StreamOp::Recursion { .. } => true,
        StreamOp::Backfill { relation, .. } => relation
            .key
            .iter()
            .map(|at| &relation.columns[*at])
            .any(|of| of.ty.data_type == NUMERIC && !of.ty.has_canonical_keys),
        _ => plan.inputs.iter().any(tells_scales_apart),
    }
}

impl PlannedJob {
    /// Lets a view's rows be looked up by numbers of any scale.
    pub(super) fn with_canonical_numbers(mut self) -> Self {
        let is_unique = !tells_scales_apart(&self.tree);
        for (at, column) in self.columns.iter_mut().enumerate() {
            column.ty.has_canonical_keys = column.ty.data_type == NUMERIC
                && !self.key.is_empty()
                && (is_unique || !self.key.contains(&at));
        }
        set_equality(&mut self.graph, &self.columns);
        self
    }
}
