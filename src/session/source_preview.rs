//! `SELECT .. FROM source LIMIT n`: a reader of its own, from the source's start position to its
//! current end.

use crate::connectors::AuthorizedConnector;
use crate::defaults::column_defaults;
use crate::frontend::Frontend;
use arrow::array::RecordBatch;
use eddyline_connect::{Offsets, ReaderStart, SourceReader};
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::{Error, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

const BATCH_ROWS: usize = 1024;

fn open(
    frontend: &Frontend,
    catalog: &Arc<Catalog>,
    source: &Relation,
) -> Result<Box<dyn SourceReader>> {
    let AuthorizedConnector { mut spec, redactor, .. } = frontend
        .authorizer(catalog)
        .connector(source, &source.spec().cloned().unwrap_or_default())?;
    // A query commits no offsets, and also reads a paused source.
    spec.options.retain(|name, _| {
        !["properties.group.id", "paused", "source_rate_limit"].contains(&name.as_str())
    });
    let start = ReaderStart {
        defaults: column_defaults(catalog, &source.schema_name, &spec.columns),
        access: frontend.limits().access.clone(),
        is_private: true,
        ..ReaderStart::new(0, 1, Offsets::new())
    };
    redactor.reader(eddyline_connect::open(&spec, start))
}

/// The messages that can be decoded. Fails with the first error if none can.
pub(crate) fn messages(
    frontend: &Frontend,
    catalog: &Arc<Catalog>,
    source: &Relation,
) -> BoxStream<'static, Result<RecordBatch>> {
    let read = |reader: Box<dyn SourceReader>| {
        stream::try_unfold(
            (Some(reader), false, None),
            |(mut reader, has_rows, first_error)| async move {
                let batch = match &mut reader {
                    Some(reader) => reader.next(BATCH_ROWS).await?,
                    None => None,
                };
                let Some(batch) = batch else {
                    return first_error.filter(|_| !has_rows).map_or(Ok(None), Err);
                };
                batch.outage.map_or(Ok(()), |outage| Err(Error::unavailable(outage)))?;
                let error = batch.errors.first().map(|record| {
                    format!("no message of the source can be decoded: {}", record.message)
                });
                let error = error
                    .map(|message| Error::user(eddyline_types::SqlState::INVALID_TEXT, message));
                let next = (
                    reader.filter(|_| !batch.is_caught_up),
                    has_rows || batch.rows.num_rows() > 0,
                    first_error.or(error),
                );
                Ok(Some((batch.rows, next)))
            },
        )
    };
    stream::iter([open(frontend, catalog, source).map(read)]).try_flatten().boxed()
}
