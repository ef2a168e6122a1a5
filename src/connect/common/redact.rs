//! Keeps secrets and other credentials out of a connector's errors, which reach clients, the
//! catalog and the log.

use crate::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SourceBatch, SourceReader};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::secret_name;
use eddyline_protocol::connector::options::{REDACTED, credentials, redacted};
use eddyline_types::{Error, Result};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};

/// The secrets of all connectors of this process, for log lines from client libraries.
static IN_USE: Mutex<Redactor> = Mutex::new(Redactor { values: BTreeSet::new() });

/// Shorter inline credentials are not redacted from external messages: they would match ordinary
/// words. Our own messages omit them.
const MIN_REDACTED_BYTES: usize = 6;

/// The forms in which another system may repeat a credential: as given, percent-decoded, or without
/// a scheme such as `Bearer`.
fn credential_forms(credential: &str) -> Vec<String> {
    let decoded = crate::options::percent_decoded(credential);
    let mut forms = vec![
        credential.trim().to_owned(),
        credential.split_whitespace().last().unwrap_or_default().to_owned(),
    ];
    forms.extend(credentials("url", &decoded).into_iter().map(|range| decoded[range].to_owned()));
    forms.push(decoded);
    forms.retain(|form| form.len() >= MIN_REDACTED_BYTES);
    forms
}

/// Replaces the values of secrets in messages.
#[derive(Clone)]
pub struct Redactor {
    /// Longest first: one value may contain another.
    values: BTreeSet<(Reverse<usize>, String)>,
}

impl Redactor {
    /// For the secrets that `declared` names, whose values are in `revealed`, and for the
    /// credentials in all options.
    pub fn new(declared: &ConnectorSpec, revealed: &ConnectorSpec) -> Self {
        let given = declared.options.values().zip(&revealed.options);
        let mut secrets = Vec::new();
        let mut inline = Vec::new();
        for (declared, (name, value)) in
            given.chain(declared.encode_options.values().zip(&revealed.encode_options))
        {
            if secret_name(declared).is_some() {
                // Connectors strip the trailing slash of a URL, and show it without its password.
                let forms = [value.as_str(), &redacted(name, value)]
                    .map(|form| form.trim().trim_end_matches('/').to_owned());
                secrets.extend(forms.into_iter().filter(|form| !form.is_empty()));
            }
            inline.extend(
                credentials(name, value)
                    .into_iter()
                    .flat_map(|range| credential_forms(&value[range])),
            );
        }
        let mut redactor = Redactor {
            values: secrets.into_iter().map(|value| (Reverse(value.len()), value)).collect(),
        };
        // Inline values are registered only when a connector opens; those of rejected statements
        // would grow without bound.
        redactor.keep_out_of_logs();
        redactor.values.extend(inline.into_iter().map(|value| (Reverse(value.len()), value)));
        redactor
    }

    fn keep_out_of_logs(&self) {
        IN_USE
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .values
            .extend(self.values.iter().cloned());
    }

    /// A message without the credentials.
    pub fn text(&self, text: &str) -> String {
        self.values.iter().fold(text.to_owned(), |text, (_, value)| text.replace(value, REDACTED))
    }

    /// The result, with no secret in its error.
    pub fn result<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| self.error(&error))
    }

    pub(crate) fn error(&self, error: &Error) -> Error {
        let mut redacted = error.clone().with_message(self.text(error.message()));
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
        self.keep_out_of_logs();
        Ok(Box::new(Redacted { inner: self.result(opened)?, redactor: self }))
    }

    /// Redacts the errors of a writer, including that of opening it.
    pub fn writer(self, opened: Result<Box<dyn SinkWriter>>) -> Result<Box<dyn SinkWriter>> {
        self.keep_out_of_logs();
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

    fn batching(&self) -> SinkBatching {
        self.inner.batching()
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let mut written = self.redactor.result(self.inner.write(changes).await)?;
        match &mut written {
            SinkWriteOutcome::All | SinkWriteOutcome::Prefix(_) => {}
            SinkWriteOutcome::RejectedRows(rows) => {
                rows.iter_mut().for_each(|(_, error)| *error = self.redactor.error(error))
            }
            SinkWriteOutcome::RejectedBatch(error)
            | SinkWriteOutcome::RetryAfter(_, error)
            | SinkWriteOutcome::Stopped(error) => *error = self.redactor.error(error),
        }
        Ok(written)
    }

    async fn commit(&mut self, end: i64, epoch: eddyline_types::Epoch) -> Result<()> {
        self.redactor.result(self.inner.commit(end, epoch).await)
    }

    async fn maintain(&mut self) -> Result<()> {
        self.redactor.result(self.inner.maintain().await)
    }

    async fn rollback(&mut self) {
        self.inner.rollback().await;
    }
}
