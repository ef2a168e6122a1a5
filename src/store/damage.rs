//! Finds out which tables a damaged file affects. Any read that fails names a suspect, and only a
//! verification that bypasses the caches confirms it. `scheduler::isolation` acts on the result.

use crate::Store;
use eddyline_protocol::store_change::StoreChange;
use eddyline_types::{Result, TableId};
use std::collections::BTreeSet;

impl Store {
    /// Waits until a read has failed, and returns its file.
    pub async fn next_suspect(&self) -> String {
        self.inner.context.suspects.next().await
    }

    /// Verifies a file of the current version. Returns the change to record, if the version does
    /// not say so yet.
    pub async fn check_damage(&self, object: &str) -> Result<Option<StoreChange>> {
        let levels = self.inner.levels();
        let Some(info) = levels.file(object).map(|file| &file.info) else { return Ok(None) };
        let mut tables: Vec<TableId> = Vec::new();
        let mut found = |table: Option<TableId>, _| match table {
            Some(table) => tables.push(table),
            None => tables.extend(info.tables.iter().map(|part| part.table)),
        };
        self.verify_file(info, &mut found).await?;
        tables.retain(|table| levels.version.committed.contains_key(table));
        let recorded = levels.version.damaged.iter().filter(|(_, of)| of == object);
        let is_known = recorded.map(|(table, _)| table).eq(BTreeSet::from_iter(&tables));
        Ok((!is_known).then(|| StoreChange::SetDamage { object: object.to_owned(), tables }))
    }
}
