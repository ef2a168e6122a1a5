//! What a session remembers between its statements.

use crate::session::client_statement::ClientStatement;
use crate::statement::PreparedStatement;
use eddyline_connect::{IcebergQuery, InferredSchema};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Plans that are valid for one catalog and one set of settings.
#[derive(Default)]
pub(crate) struct PlanCache {
    /// By shape, and by the declared types of a statement's own parameters.
    pub(crate) shapes: HashMap<(String, Vec<Option<UnmodifiedType>>), CachedShape>,
    pub(crate) bytes: usize,
    pub(crate) catalog_version: (u64, u64),
    pub(crate) settings: Arc<BTreeMap<String, String>>,
    /// The binder evaluates `'today'`, and every day starts at a full minute.
    pub(crate) minute: u64,
}

pub(crate) struct CachedShape {
    /// The text of each literal that has never changed.
    pub(crate) constants: Vec<Option<String>>,
    pub(crate) plan: ShapePlan,
}

pub(crate) enum ShapePlan {
    Unplanned,
    Shared(Arc<PreparedStatement>),
    /// Each statement needs its own.
    Unshared,
}

/// Schemas that a session keeps for binding its prepared statements again.
pub(crate) const MAX_SCHEMAS: usize = 128;

#[derive(Default)]
pub(crate) struct FileSchemas {
    /// The newest first.
    pub(crate) known: Vec<(ConnectorSpec, InferredSchema)>,
    /// While a statement is prepared: how many of those are its own. It uses no others, since files
    /// change.
    pub fresh: Option<usize>,
    missed: Mutex<Option<ConnectorSpec>>,
    /// By the time of the statement that reads them, so that its scans of one table see one
    /// snapshot.
    pub(crate) snapshots: Arc<tokio::sync::Mutex<Vec<(u64, ConnectorSpec, Arc<IcebergQuery>)>>>,
}

impl FileSchemas {
    pub fn get(&self, files: &ConnectorSpec) -> Result<&InferredSchema> {
        // A time may differ in each binding, so it selects rows but not columns.
        let mut files = files.clone();
        files.options.remove("as_of");
        let found = self
            .known
            .iter()
            .take(self.fresh.unwrap_or(usize::MAX))
            .find(|(spec, _)| *spec == files);
        found.map(|(_, schema)| schema).ok_or_else(|| {
            *self.missed.lock() =
                self.fresh.filter(|count| *count < MAX_SCHEMAS).map(|_| files.clone());
            Error::unsupported("the columns of files cannot be inferred here")
                .with_hint("Declare them: read_csv(...) AS t (id int, ...).")
        })
    }

    /// The files for whose schema the last binding failed.
    pub fn take_missed(&mut self) -> Option<ConnectorSpec> {
        self.missed.get_mut().take()
    }
}

/// Statements that the protocol has prepared on its own: EXECUTE and DEALLOCATE know them too, as
/// in Postgres.
#[derive(Default)]
pub(crate) struct WireStatements {
    pub(crate) known: BTreeMap<String, Arc<ClientStatement>>,
    dropped: Vec<String>,
}

impl WireStatements {
    /// The protocol has prepared or closed a statement.
    pub fn set(&mut self, name: &str, prepared: Option<Arc<ClientStatement>>) {
        match prepared {
            Some(prepared) => drop(self.known.insert(name.to_owned(), prepared)),
            None => drop(self.known.remove(name)),
        }
    }

    pub(crate) fn drop_one(&mut self, name: &str) -> bool {
        let known = self.known.remove(name).is_some();
        if known {
            self.dropped.push(name.to_owned());
        }
        known
    }

    /// DEALLOCATE ALL, DISCARD ALL.
    pub fn drop_all(&mut self) {
        self.dropped.extend(std::mem::take(&mut self.known).into_keys());
    }

    /// What was deallocated since the last call.
    pub fn take_dropped(&mut self) -> Vec<String> {
        std::mem::take(&mut self.dropped)
    }
}
