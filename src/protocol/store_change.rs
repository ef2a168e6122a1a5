//! What the meta log records about the object store and the clock, so that it need not rely on a
//! listing or on the time.

use crate::catalog::CatalogChange;
use eddyline_types::{Epoch, ObjectId, TableId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreChange {
    /// The store at this URL, which has no credentials, bears the database's mark.
    Name(String),
    /// A named backup exists, or was dropped.
    SetBackup { name: String, exists: bool },
    /// The tables whose parts of a file cannot be read; none if it is whole.
    SetDamage { object: String, tables: Vec<TableId> },
    /// Gives up the unreadable rows of a table. What was computed from it must be rebuilt.
    Salvage(ObjectId),
    /// Epochs follow the wall clock from this one on.
    ResetClock(Epoch),
}

impl From<StoreChange> for CatalogChange {
    fn from(change: StoreChange) -> Self {
        CatalogChange::Store(change)
    }
}
