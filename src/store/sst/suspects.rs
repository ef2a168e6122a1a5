//! Tells damage from other errors, and collects the files that may have some.

use eddyline_types::{ErrorCause, ErrorKind, Result};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::sync::Notify;

/// Files whose reads have failed. It is bounded by the files of the version.
#[derive(Default)]
pub(crate) struct SuspectFiles {
    objects: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl SuspectFiles {
    pub fn add(&self, object: &str) {
        self.objects.lock().insert(object.to_owned());
        self.added.notify_one();
    }

    pub async fn next(&self) -> String {
        loop {
            if let Some(object) = self.objects.lock().pop_first() {
                return object;
            }
            self.added.notified().await;
        }
    }
}

/// `None` for damage. A file of a newer release is not damaged.
pub(crate) fn readable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error)
            if error.kind() == ErrorKind::Corruption
                && !error.is_caused_by(ErrorCause::NewerFormat) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}
