//! Reads the target of `CREATE SINK .. INTO table`.

use arrow::array::{Array, ArrayRef, RecordBatch};
use async_trait::async_trait;
use eddyline_connect::sink_target::{TargetEntry, TargetReader};
use eddyline_expr::assignment::assign_or_null;
use eddyline_protocol::Relation;
use eddyline_serving::ReadFreshness;
use eddyline_serving::reader::RelationReader;
use eddyline_session::Frontend;
use eddyline_types::Result;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

pub(super) struct TableTarget {
    pub frontend: Frontend,
    pub table: Arc<Relation>,
    /// The table's column for each of the sink's.
    pub columns: Vec<usize>,
    pub key: Vec<usize>,
    pub scan: Option<BoxStream<'static, Result<RecordBatch>>>,
}

#[async_trait]
impl TargetReader for TableTarget {
    async fn expected(&mut self, rows: &RecordBatch, _: bool) -> Result<Vec<Option<TargetEntry>>> {
        let assigned = rows.columns().iter().zip(&self.columns).map(|(values, at)| {
            let column = &self.table.columns[*at];
            Ok((&column.name, assign_or_null(values, &column.ty.data_type)?, true))
        });
        let assigned = assigned.collect::<Result<Vec<_>>>()?;
        let assigned = RecordBatch::try_from_iter_with_nullable(assigned)?;
        let fits = |row: usize| {
            let is_kept =
                |(own, theirs): (&ArrayRef, &ArrayRef)| own.is_null(row) || theirs.is_valid(row);
            rows.columns().iter().zip(assigned.columns()).all(is_kept)
        };
        let entries = TargetEntry::of_rows(&assigned, &self.key)?.into_iter().enumerate();
        Ok(entries.map(|(row, entry)| fits(row).then_some(entry)).collect())
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let scan = match &mut self.scan {
            Some(scan) => scan,
            None => {
                let point = self.frontend.serving().pin(&[self.table.id], ReadFreshness::Latest)?;
                let reader = RelationReader::new(&point, self.table.id)?;
                let all = vec![(Unbounded, Unbounded)];
                self.scan.insert(reader.scan(all, self.columns.clone(), None)?)
            }
        };
        scan.try_next().await?.map(|rows| TargetEntry::of_rows(&rows, &self.key)).transpose()
    }
}
