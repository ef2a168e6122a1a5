//! Keeps the values of secrets out of a connector's errors, which reach clients, the catalog and the log.

use crate::{Batching, Changes, SinkWriter, SourceBatch, SourceReader, Written};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::secret_name;
use eddyline_types::{Error, Result};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};

/// The secrets of all connectors of this process, for log lines from client libraries.
static IN_USE: Mutex<Redactor> = Mutex::new(Redactor { values: BTreeSet::new() });

/// Replaces the values of secrets in messages.
#[derive(Clone)]
pub struct Redactor {
    /// Longest first: one value may contain another.
    values: BTreeSet<(Reverse<usize>, String)>,
}

impl Redactor {
    /// For the secrets that `declared` names, whose values are in `revealed`.
    pub fn new(declared: &ConnectorSpec, revealed: &ConnectorSpec) -> Self {
        let options = declared.options.values().zip(revealed.options.values());
        let options = options.chain(declared.encode_options.values().zip(revealed.encode_options.values()));
        // Connectors strip the trailing slash of a URL.
        let values = options.filter(|(declared, _)| secret_name(declared).is_some()).map(|(_, value)| value.trim().trim_end_matches('/'));
        let values: BTreeSet<_> = values.filter(|value| !value.is_empty()).map(|value| (Reverse(value.len()), value.to_owned())).collect();
        IN_USE.lock().unwrap_or_else(PoisonError::into_inner).values.extend(values.iter().cloned());
        Redactor { values }
    }

    pub(crate) fn text(&self, text: &str) -> String {
        self.values.iter().fold(text.to_owned(), |text, (_, value)| text.replace(value, "***"))
    }

    /// The result, with no secret in its error.
    pub fn result<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| self.error(&error))
    }

    pub(crate) fn error(&self, error: &Error) -> Error {
        let mut redacted = Error::new(error.kind(), error.sqlstate(), self.text(error.message()));
        if let Some(detail) = error.detail() {
            redacted = redacted.with_detail(self.text(detail));
        }
        if let Some(hint) = error.hint() {
            redacted = redacted.with_hint(self.text(hint));
        }
        redacted
    }

    /// Redacts the errors of a reader, including that of opening it.
    pub fn reader(self, opened: Result<Box<dyn SourceReader>>) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Redacted { inner: self.result(opened)?, redactor: self }))
    }

    /// Redacts the errors of a writer, including that of opening it.
    pub fn writer(self, opened: Result<Box<dyn SinkWriter>>) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Redacted { inner: self.result(opened)?, redactor: self }))
    }
}

/// A text for the log, without the secrets of any connector.
pub(crate) fn for_log(text: &dyn Display) -> String {
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner).text(&text.to_string())
}

struct Redacted<T> {
    inner: T,
    redactor: Redactor,
}

#[async_trait]
impl SourceReader for Redacted<Box<dyn SourceReader>> {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        let mut batch = self.redactor.result(self.inner.next(max_rows).await)?;
        for record in batch.iter_mut().flat_map(|batch| &mut batch.errors) {
            record.message = self.redactor.text(&record.message);
        }
        for outage in batch.iter_mut().flat_map(|batch| &mut batch.outage) {
            *outage = self.redactor.text(outage);
        }
        Ok(batch)
    }
}

#[async_trait]
impl SinkWriter for Redacted<Box<dyn SinkWriter>> {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        self.redactor.result(self.inner.position(first).await)
    }

    fn batching(&self) -> Batching {
        self.inner.batching()
    }

    async fn write(&mut self, changes: Changes) -> Result<Written> {
        let mut written = self.redactor.result(self.inner.write(changes).await)?;
        match &mut written {
            Written::All => {}
            Written::RejectedRows(rows) => rows.iter_mut().for_each(|(_, error)| *error = self.redactor.error(error)),
            Written::RejectedBatch(error) | Written::Later(_, error) | Written::Stopped(error) => *error = self.redactor.error(error),
        }
        Ok(written)
    }

    async fn commit(&mut self, end: i64) -> Result<()> {
        self.redactor.result(self.inner.commit(end).await)
    }

    async fn rollback(&mut self) {
        self.inner.rollback().await;
    }
}
