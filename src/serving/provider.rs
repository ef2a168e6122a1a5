//! A relation as a DataFusion table: projection, key ranges and limit are pushed into the scan;
//! partitions are ranges of vnodes.

use crate::key_range;
use crate::physical::{RelationScanExec, TermScan};
use crate::reader::RelationReader;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::error::Result as DfResult;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use std::sync::Arc;

/// The DataFusion table provider for a stored relation.
#[derive(Clone, Debug)]
pub struct RelationTable {
    reader: RelationReader,
    /// The same rows in other orders.
    indexes: Vec<RelationReader>,
    term_indexes: Vec<RelationReader>,
}

impl RelationTable {
    /// A table over a reader, and those of its indexes.
    pub fn new(reader: RelationReader, indexes: Vec<RelationReader>) -> Self {
        let (indexes, term_indexes) = indexes
            .into_iter()
            .partition(|index| index.relation().index().is_none_or(|of| of.is_covering()));
        RelationTable { reader, indexes, term_indexes }
    }

    /// The search of the first GIN index that can answer one of the filters.
    pub(crate) fn term_scan(&self, filters: &[Expr]) -> Option<TermScan> {
        self.term_indexes.iter().find_map(|index| TermScan::new(&self.reader, index, filters))
    }

    pub(crate) fn reader(&self) -> &RelationReader {
        &self.reader
    }

    /// Chooses the table or index whose key best matches the filters.
    pub(crate) fn nearest(&self, filters: &[Expr], columns: &[usize]) -> &RelationReader {
        // An index is rebuilt when the transaction that alters its table commits.
        let has_columns = |index: &&RelationReader| {
            let (own, all) = (index.schema().fields(), self.reader.schema().fields());
            index
                .desc()
                .key_columns()
                .iter()
                .chain(columns)
                .all(|column| own.get(*column) == all.get(*column))
        };
        let rank = |reader: &RelationReader| {
            (
                key_range::fixed(reader.desc(), filters),
                key_range::is_bounded(reader.desc(), filters),
            )
        };
        let mut best = &self.reader;
        for index in self.indexes.iter().filter(has_columns) {
            if rank(index) > rank(best)
                && (rank(index).0 >= index.desc().distribution || rank(best).0 == 0)
            {
                best = index;
            }
        }
        best
    }
}

#[async_trait]
impl TableProvider for RelationTable {
    fn schema(&self) -> SchemaRef {
        self.reader.schema().clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    /// Filters narrow the key ranges and are still evaluated above the scan.
    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> DfResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> DfResult<Arc<dyn ExecutionPlan>> {
        let columns = projection
            .map(<[usize]>::to_vec)
            .unwrap_or_else(|| (0..self.reader.schema().fields().len()).collect());
        RelationScanExec::plan(
            self.clone(),
            columns,
            filters.to_vec(),
            limit,
            state.config().target_partitions(),
        )
    }
}
