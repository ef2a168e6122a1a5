//! How far an Iceberg source has read, and which snapshot it reads next.

use crate::Offsets;
use eddyline_iceberg::{ChangePlanner, ChangedSlots, IcebergTable, TableLineage, TableSnapshot};
use eddyline_types::{Error, Result, SqlState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Its offset is the sequence number of the last snapshot that was read whole.
pub(super) const SPLIT: &str = "snapshot";
/// The note with the JSON of a [`ReadPosition`].
pub(super) const POSITION: &str = "-position";
/// Starts the note of each slot in the list of files.
const FILE: &str = "-file ";
/// Stands for the snapshot of a table that has none.
const NO_SNAPSHOT: i64 = -1;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ReadPosition {
    /// ID and sequence number of the last snapshot that was read whole.
    pub read: Option<(i64, i64)>,
    /// The snapshot whose changes are read in part.
    pub reading: Option<i64>,
    /// Its selections before this one are complete.
    pub complete: usize,
    /// The rows that were read of later ones.
    pub partial: BTreeMap<usize, u64>,
    /// Of the files of `read`. Format 1 stored none.
    #[serde(default)]
    generation: Option<u64>,
    /// Set if the next generation has the files of `reading`.
    #[serde(default)]
    planned: Option<PlannedSnapshot>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct PlannedSnapshot {
    sequence_number: i64,
    pub timestamp_ms: u64,
    /// It is no compaction.
    pub changes_rows: bool,
}

/// The step from one list of files to the next.
pub(super) struct NextSnapshot {
    pub id: i64,
    pub planned: PlannedSnapshot,
    /// Of its files.
    pub generation: u64,
}

pub(super) fn stopped(why: impl std::fmt::Display) -> Error {
    Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, format!("the source has stopped: {why}"))
        .with_hint(
            "CREATE OR REPLACE SOURCE takes up changed columns. Otherwise, create the views or \
             the table that read it again.",
        )
}

fn expired(id: i64) -> Error {
    stopped(format_args!("snapshot {id} of the Iceberg table expired before its changes were read"))
}

/// The slots among a source's offsets.
pub(super) fn stored_files(offsets: &Offsets) -> impl Iterator<Item = (usize, &str)> {
    let slot = |name: &str| name.strip_prefix(FILE)?.parse().ok();
    offsets.iter().filter_map(move |(name, text)| Some((slot(name)?, text.as_str())))
}

fn add_notes(notes: &mut Offsets, slots: ChangedSlots) {
    notes.extend(slots.into_iter().map(|(number, text)| (format!("{FILE}{number}"), text)));
}

impl ReadPosition {
    /// Lists the files of `read` if they are not stored yet. Returns their generation.
    async fn list_files(
        &mut self,
        table: &IcebergTable,
        planner: &mut ChangePlanner,
        notes: &mut Offsets,
    ) -> Result<u64> {
        if let Some(generation) = self.generation {
            return Ok(generation);
        }
        let generation = planner.last_generation() + 1;
        let slots = match self.read.filter(|(id, _)| *id != NO_SNAPSHOT) {
            None => planner.record(table, None, generation).await?,
            Some((id, number)) => {
                match (table.metadata.snapshot(id), table.metadata.lineage(id, number)) {
                    (Some(read), _) => planner.record(table, Some(read), generation).await?,
                    (None, TableLineage::Descends(later)) if !later.is_empty() => {
                        let slots = planner.record_parent(table, later[0], generation).await?;
                        slots.ok_or_else(|| expired(id))?
                    }
                    (None, _) => return Err(expired(id)),
                }
            }
        };
        add_notes(notes, slots);
        self.generation = Some(generation);
        notes.extend(self.read.iter().flat_map(|_| self.offsets()));
        Ok(generation)
    }

    /// The outer `None`: there is nothing to read. The inner one: the table has no snapshot now.
    fn choose<'a>(&self, table: &'a IcebergTable) -> Result<Option<Option<&'a TableSnapshot>>> {
        let (metadata, current) = (&table.metadata, table.metadata.current());
        if let Some(id) = self.reading {
            return metadata.snapshot(id).map(|of| Some(Some(of))).ok_or_else(|| expired(id));
        }
        let Some((id, number)) = self.read else { return Ok(current.map(Some)) };
        Ok(match metadata.lineage(id, number) {
            TableLineage::Descends(later) if id != NO_SNAPSHOT => later.first().copied().map(Some),
            _ if current.map_or(NO_SNAPSHOT, |of| of.snapshot_id) == id => None,
            _ => Some(current),
        })
    }

    /// Moves on to the snapshot to read, if there is one. `notes` must be stored with the position.
    pub async fn next_snapshot(
        &mut self,
        table: &IcebergTable,
        planner: &mut ChangePlanner,
        notes: &mut Offsets,
    ) -> Result<Option<NextSnapshot>> {
        if self.read.is_none() && self.reading.is_none() && table.metadata.current().is_none() {
            return Ok(None);
        }
        let generation = self.list_files(table, planner, notes).await? + 1;
        if let Some((id, planned)) = self.reading.zip(self.planned) {
            return Ok(Some(NextSnapshot { id, planned, generation }));
        }
        let Some(snapshot) = self.choose(table)? else { return Ok(None) };
        add_notes(notes, planner.record(table, snapshot, generation).await?);
        let is_compaction = snapshot.zip(self.read).is_some_and(|(snapshot, (read, _))| {
            planner.is_compaction(table, snapshot, read, generation)
        });
        let planned = PlannedSnapshot {
            sequence_number: snapshot.map_or(0, |of| of.sequence_number),
            timestamp_ms: snapshot
                .map_or_else(eddyline_env::clock::unix_millis, |of| of.timestamp_ms),
            changes_rows: !is_compaction,
        };
        let id = snapshot.map_or(NO_SNAPSHOT, |of| of.snapshot_id);
        (self.reading, self.planned) = (Some(id), Some(planned));
        Ok(Some(NextSnapshot { id, planned, generation }))
    }

    /// The position after a whole snapshot.
    pub fn after(snapshot: &NextSnapshot) -> Self {
        ReadPosition {
            read: Some((snapshot.id, snapshot.planned.sequence_number)),
            generation: Some(snapshot.generation),
            ..ReadPosition::default()
        }
    }

    pub fn advance(
        &mut self,
        selection: usize,
        rows: usize,
        length: impl Fn(usize) -> Option<u64>,
    ) {
        *self.partial.entry(selection).or_default() += rows as u64;
        while self
            .partial
            .get(&self.complete)
            .is_some_and(|read| Some(*read) == length(self.complete))
        {
            self.partial.remove(&self.complete);
            self.complete += 1;
        }
    }

    pub fn offsets(&self) -> Offsets {
        [
            (SPLIT.to_owned(), self.read.map_or(0, |(_, number)| number).to_string()),
            (POSITION.to_owned(), serde_json::json!(self).to_string()),
        ]
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_of_format_1_is_continued() {
        let mut position: ReadPosition =
            serde_json::from_str(include_str!("../../../../tests/upgrade/iceberg/source.json"))
                .unwrap();
        position.advance(1, 20, |_| Some(30));
        assert_eq!(
            (position.read, position.reading, position.complete, position.generation),
            (Some((9_007_199_254_740_993, 4)), Some(77), 3, None)
        );
    }

    #[test]
    fn a_position_of_format_2_has_its_files() {
        let position: ReadPosition =
            serde_json::from_str(include_str!("../../../../tests/upgrade/iceberg/source-2.json"))
                .unwrap();
        let planned = position.planned.map(|of| (of.sequence_number, of.changes_rows));
        assert_eq!((position.generation, planned), (Some(4), Some((5, true))));
    }
}
