//! Reads the target of `CREATE SINK .. INTO table`.

use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_connect::sink_target::{TargetEntry, TargetReader};
use eddyline_protocol::Relation;
use eddyline_serving::ReadFreshness;
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::rows::assigned;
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

impl TableTarget {
    /// Finds the rows that the table cannot hold by bisection.
    fn entries(&self, rows: &RecordBatch) -> Result<Vec<Option<TargetEntry>>> {
        let columns = rows.columns().iter().zip(&self.columns).map(|(values, at)| {
            Ok((&self.table.columns[*at].name, assigned(&self.table, *at, values)?, true))
        });
        match (columns.collect::<Result<Vec<_>>>(), rows.num_rows()) {
            (Ok(columns), _) => {
                let stored = RecordBatch::try_from_iter_with_nullable(columns)?;
                Ok(TargetEntry::of_rows(&stored, &self.key)?.into_iter().map(Some).collect())
            }
            (Err(_), count @ 0..=1) => Ok(vec![None; count]),
            (Err(_), count) => {
                let first = self.entries(&rows.slice(0, count / 2))?;
                Ok([first, self.entries(&rows.slice(count / 2, count - count / 2))?].concat())
            }
        }
    }
}

#[async_trait]
impl TargetReader for TableTarget {
    async fn expected(&mut self, rows: &RecordBatch, _: bool) -> Result<Vec<Option<TargetEntry>>> {
        self.entries(rows)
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
