//! Defers opening a source until it is authorized, and reports the denial as an outage meanwhile.

use crate::{Offsets, SourceBatch, SourceReader, with_hint};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::schema_of;
use eddyline_types::Result;
use std::time::Duration;

/// The time between two attempts.
const RETRY: Duration = Duration::from_secs(1);

/// The outer error is an authorization failure; the inner one comes from opening the reader.
type OpenAttempt = Result<Result<Box<dyn SourceReader>>>;

struct WaitingReader<F> {
    attempt: F,
    schema: SchemaRef,
    reader: Option<Box<dyn SourceReader>>,
    /// The outage reported in the last batch.
    outage: Option<String>,
}

/// Opens a reader with `attempt`. If that is denied, returns a reader that keeps retrying.
pub fn open_when_allowed(
    spec: &ConnectorSpec,
    mut attempt: impl FnMut() -> OpenAttempt + Send + 'static,
) -> Result<Box<dyn SourceReader>> {
    match attempt() {
        Ok(opened) => opened,
        Err(_) => Ok(Box::new(WaitingReader {
            attempt,
            schema: schema_of(&spec.columns),
            reader: None,
            outage: None,
        })),
    }
}

#[async_trait]
impl<F: FnMut() -> OpenAttempt + Send> SourceReader for WaitingReader<F> {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            if let Some(reader) = &mut self.reader {
                return reader.next(max_rows).await;
            }
            let outage = match (self.attempt)() {
                Ok(opened) => {
                    self.reader = Some(opened?);
                    None
                }
                Err(refusal) => Some(with_hint(&refusal)),
            };
            if outage != self.outage {
                outage
                    .iter()
                    .for_each(|error| tracing::warn!(error, "a source is not allowed to open"));
                self.outage.clone_from(&outage);
                let nothing = SourceBatch::new(
                    RecordBatch::new_empty(self.schema.clone()),
                    Vec::new(),
                    Offsets::new(),
                );
                return Ok(Some(SourceBatch { outage, ..nothing }));
            }
            if self.reader.is_none() {
                clock::sleep(RETRY).await;
            }
        }
    }
}
