//! Reads the committed bounds of a sink's log.

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use eddyline_protocol::FragmentGraph;
use eddyline_store::{ScanOptions, Store};
use eddyline_types::{Epoch, Result, TableId};
use futures::StreamExt;

/// The committed row of the progress table.
pub(crate) struct SinkProgressRow {
    pub next: i64,
    pub first: i64,
    /// The epoch in which the sink began.
    pub created_epoch: i64,
    /// The epoch at which it was read.
    pub epoch: Epoch,
}

impl SinkProgressRow {
    pub async fn read(store: &Store, table: TableId) -> Result<Option<Self>> {
        let snapshot = store.snapshot();
        let mut rows = snapshot.scan(table, snapshot.committed(table), ScanOptions::default());
        let Some(batch) = rows.next().await.transpose()?.filter(|b| b.num_rows() > 0) else {
            return Ok(None);
        };
        let value = |column: usize| batch.column(column).as_primitive::<Int64Type>().value(0);
        Ok(Some(SinkProgressRow {
            next: value(0),
            first: value(1),
            created_epoch: value(2),
            epoch: snapshot.committed(table),
        }))
    }
}

/// The committed end of a job's sink log, if it has one.
pub async fn sink_log_end(store: &Store, graph: &FragmentGraph) -> Result<Option<i64>> {
    let progress = graph.sink().and_then(|sink| graph.table(sink.log.as_ref()?.progress));
    let Some(table) = progress else { return Ok(None) };
    store.register(table);
    Ok(SinkProgressRow::read(store, table.id).await?.map(|progress| progress.next))
}
