//! The one retry loop: which failures left nothing behind, and how often and how soon work is
//! repeated after each.

use crate::session::Session;
use eddyline_env::clock;
use eddyline_serving::CancelToken;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::time::Duration;

/// Why work can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryReason {
    /// A source has applied only part of a transaction.
    SourceIncomplete,
    /// A table's job was restarted or moved.
    JobRestarted,
    /// Concurrent DDL may have changed what the work was planned for.
    DefinitionChanged,
    /// A transaction's tables were split into several domains before its rows arrived.
    DomainSplit,
}

impl RetryReason {
    /// Errors cross nodes, also those of an earlier release, as kind and SQLSTATE. Only this
    /// function interprets them. `conflict` is what a lost race means at the caller's step.
    pub fn of(error: &Error, conflict: RetryReason) -> Option<Self> {
        match (error.kind(), error.sqlstate()) {
            _ if eddyline_serving::pin::is_incomplete(error) => Some(Self::SourceIncomplete),
            (ErrorKind::Unavailable, SqlState::SERIALIZATION_FAILURE) => Some(Self::JobRestarted),
            (_, SqlState("40P01")) => None,
            (ErrorKind::Conflict, _) => Some(conflict),
            _ => None,
        }
    }

    /// The pause after so many earlier retries; `None`: give up.
    fn backoff(self, retries: u32) -> Option<Duration> {
        let millis = match self {
            Self::SourceIncomplete => Some(20),
            // Few, because the rows themselves may crash the job.
            Self::JobRestarted => (retries < 2).then(|| 100 << retries),
            // The catalog is ahead of a table's shards until they are built again.
            Self::DefinitionChanged => (retries < 9).then(|| (5 << retries) - 5),
            Self::DomainSplit => (retries < 9).then(|| 20 << retries),
        };
        millis.map(Duration::from_millis)
    }
}

/// Work that can be repeated.
pub(crate) trait Retryable {
    type Output;

    async fn attempt(&mut self, cancel: &CancelToken) -> Result<Self::Output>;

    /// `None` unless the failed attempt had no effect and another may succeed.
    async fn retry_reason(&mut self, error: &Error) -> Option<RetryReason>;
}

pub(crate) async fn with_retries<R: Retryable>(
    work: &mut R,
    cancel: &CancelToken,
) -> Result<R::Output> {
    let mut retries = [0; RetryReason::DomainSplit as usize + 1];
    loop {
        let error = match work.attempt(cancel).await {
            Err(error) => error,
            done => return done,
        };
        let Some(reason) = work.retry_reason(&error).await else { return Err(error) };
        let pause = reason.backoff(retries[reason as usize]).ok_or(error)?;
        retries[reason as usize] += 1;
        clock::timeout(pause, cancel.cancelled()).await;
        cancel.check()?;
    }
}

/// A session's state before a statement, which tells whether the statement can be run again.
pub(crate) struct StatementStart {
    catalog_version: u64,
    progress: (u64, usize),
}

impl StatementStart {
    pub fn new(session: &Session, catalog_version: u64) -> Self {
        StatementStart {
            catalog_version,
            progress: (session.transaction.writes(), session.view.len()),
        }
    }

    pub async fn allows(&self, session: &Session, reason: RetryReason) -> bool {
        match reason {
            RetryReason::SourceIncomplete => true,
            RetryReason::JobRestarted | RetryReason::DomainSplit => !session.transaction.is_open(),
            RetryReason::DefinitionChanged => {
                Self::new(session, 0).progress == self.progress && self.is_outdated(session).await
            }
        }
    }

    /// Whether the catalog has changed since. The error may arrive shortly before the new catalog.
    async fn is_outdated(&self, session: &Session) -> bool {
        let has_changed = || session.frontend.catalog().version != self.catalog_version;
        // A transaction gets many conflicts that are not about the catalog, and is run again by its
        // client.
        if !has_changed() && !session.transaction.is_open() {
            session.frontend.coordinator().catch_up().await;
        }
        has_changed()
    }
}
