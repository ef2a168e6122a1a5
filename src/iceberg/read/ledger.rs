//! The files that a source has read, as it stores them. With these it can follow any later snapshot,
//! whatever the table still says of earlier ones.
//!
//! Each list of files has a generation. A file is in a numbered slot, which is written when the file
//! comes and when it goes. Two consecutive generations are kept, and older slots are used again.

use crate::format::manifest::{ContentFile, ContentKind};
use crate::format::partition::PartitionTuple;
use eddyline_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// What a scan needs of a file. `docs/FORMAT.md` has the members.
#[derive(Serialize, Deserialize)]
struct StoredFile {
    path: String,
    kind: ContentKind,
    format: String,
    sequence: i64,
    rows: u32,
    bytes: u64,
    spec: i32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    partition: PartitionTuple,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    equality_ids: Vec<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_row_id: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    referenced: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vector: Option<(i64, i64)>,
}

impl From<&ContentFile> for StoredFile {
    fn from(file: &ContentFile) -> Self {
        StoredFile {
            path: file.path.to_string(),
            kind: file.kind,
            format: file.format.clone(),
            sequence: file.sequence_number,
            rows: file.rows,
            bytes: file.size_bytes,
            spec: file.spec_id,
            partition: file.partition.clone(),
            equality_ids: file.equality_ids.clone(),
            first_row_id: file.first_row_id,
            referenced: file.referenced_file.as_deref().map(str::to_owned),
            vector: file.vector,
        }
    }
}

impl From<StoredFile> for ContentFile {
    fn from(file: StoredFile) -> Self {
        ContentFile {
            path: file.path.into(),
            kind: file.kind,
            format: file.format,
            sequence_number: file.sequence,
            rows: file.rows,
            size_bytes: file.bytes,
            spec_id: file.spec,
            partition: file.partition,
            equality_ids: file.equality_ids,
            first_row_id: file.first_row_id,
            referenced_file: file.referenced.map(Into::into),
            vector: file.vector,
            ..ContentFile::default()
        }
    }
}

struct Slot {
    /// The first generation with the file, and the first one without it.
    since: u64,
    until: Option<u64>,
    file: Arc<ContentFile>,
}

impl Slot {
    fn text(&self) -> Result<String> {
        serde_json::to_string(&(self.since, self.until, StoredFile::from(&*self.file)))
            .map_err(|error| Error::internal(format!("a file cannot be stored: {error}")))
    }
}

/// The new content of slots, by number.
pub type ChangedSlots = Vec<(usize, String)>;

#[derive(Default)]
pub(super) struct FileLedger(BTreeMap<usize, Slot>);

fn identity(file: &ContentFile) -> (&str, Option<(i64, i64)>, i64, u32, u64) {
    (&file.path, file.vector, file.sequence_number, file.rows, file.size_bytes)
}

impl FileLedger {
    pub fn parse<'a>(slots: impl Iterator<Item = (usize, &'a str)>) -> Result<Self> {
        let slot = |(number, text): (usize, &str)| {
            let (since, until, file): (_, _, StoredFile) =
                serde_json::from_str(text).map_err(|error| {
                    Error::corruption(format!("file {number} of a source: {error}"))
                })?;
            Ok((number, Slot { since, until, file: Arc::new(file.into()) }))
        };
        slots.map(slot).collect::<Result<_>>().map(FileLedger)
    }

    pub fn last_generation(&self) -> u64 {
        self.0.values().map(|slot| slot.until.unwrap_or(slot.since)).max().unwrap_or(0)
    }

    pub fn files(&self, generation: u64) -> Vec<&Arc<ContentFile>> {
        let has = |slot: &&Slot| (slot.since..slot.until.unwrap_or(u64::MAX)).contains(&generation);
        self.0.values().filter(has).map(|slot| &slot.file).collect()
    }

    /// Adds a generation above all others.
    pub fn record(
        &mut self,
        files: Vec<&Arc<ContentFile>>,
        generation: u64,
    ) -> Result<ChangedSlots> {
        // A file that was added twice counts twice.
        let mut new: HashMap<_, Vec<_>> = HashMap::new();
        files.iter().for_each(|file| new.entry(identity(file)).or_default().push(*file));
        let (mut changed, mut free) = (Vec::new(), Vec::new());
        for (number, slot) in &mut self.0 {
            if slot.until.is_some() {
                free.push(*number);
                continue;
            }
            let stored = slot.file.clone();
            let same = new.get(&identity(&stored)).and_then(|same| same.last().copied());
            match same {
                // The manifest's entry has the bounds too.
                Some(file) => {
                    new.get_mut(&identity(file)).map(Vec::pop);
                    slot.file = file.clone();
                }
                None => {
                    slot.until = Some(generation);
                    changed.push((*number, slot.text()?));
                }
            }
        }
        let mut numbers =
            free.into_iter().chain(self.0.last_key_value().map_or(0, |of| of.0 + 1)..);
        for (file, number) in new.into_values().flatten().zip(&mut numbers) {
            let slot = Slot { since: generation, until: None, file: file.clone() };
            changed.push((number, slot.text()?));
            self.0.insert(number, slot);
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::literal::SingleValue;

    fn paths(ledger: &FileLedger, generation: u64) -> String {
        let mut paths = Vec::from_iter(ledger.files(generation).iter().map(|of| of.path.clone()));
        paths.sort();
        paths.concat()
    }

    #[test]
    fn the_stored_slots_have_the_last_two_lists() {
        let (mut stored, mut before) = (BTreeMap::<usize, String>::new(), "");
        for (generation, list) in (1..).zip(["ab", "abc", "cc", "", "de", "aef"]) {
            let read = |stored: &BTreeMap<usize, String>| {
                FileLedger::parse(stored.iter().map(|(at, text)| (*at, text.as_str())))
                    .expect("JSON")
            };
            let files = Vec::from_iter(list.chars().map(|name| {
                let partition = vec![Some(SingleValue::Integer(i128::MIN)), None];
                Arc::new(ContentFile {
                    path: name.to_string().into(),
                    partition,
                    ..Default::default()
                })
            }));
            let changed = read(&stored).record(files.iter().collect(), generation).expect("JSON");
            stored.extend(changed);
            let ledger = read(&stored);
            assert_eq!(
                [paths(&ledger, generation - 1), paths(&ledger, generation)],
                [before, list]
            );
            before = list;
        }
        assert_eq!(stored.len(), 4);
    }

    #[test]
    fn a_slot_of_format_2_is_read() {
        let text = include_str!("../../../tests/upgrade/iceberg/source-file-2.json");
        let ledger = FileLedger::parse([(7, text)].into_iter()).expect("JSON");
        assert_eq!(
            (ledger.files(2).len(), ledger.files(3).len(), ledger.files(5).len()),
            (0, 1, 0)
        );
        assert_eq!(ledger.0[&7].text().expect("JSON"), text.trim());
    }
}
