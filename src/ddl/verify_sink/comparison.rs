//! Compares the rows of a sink's query with the entries of its target, by hashes.
//!
//! When memory is short, a comparison gives up half of its keys, and another one takes those.

use eddyline_connect::sink_target::{KeyHash, TargetEntry, TargetValue, key_hash};
use eddyline_ledger::MemoryReservation;
use eddyline_types::Result;
use std::collections::{BTreeMap, HashMap};

/// At most 2^12 passes.
const MAX_SPLITS: u32 = 12;
/// A hash table may be half empty, and is copied when it grows.
const ENTRY_BYTES: usize = 3 * size_of::<(KeyHash, KeyState)>();

/// An entry of a hash table, with a node of a B-tree.
const PARTITION_BYTES: usize = 2 * ENTRY_BYTES;

/// The keys whose hashes end in the same `bits` bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct HashRange {
    bits: u32,
    suffix: u64,
}

impl HashRange {
    fn contains(self, key: &KeyHash) -> bool {
        key[0] & ((1 << self.bits) - 1) == self.suffix
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    Missing,
    Different,
    Extra,
}

impl Difference {
    pub fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Different => "different",
            Self::Extra => "extra",
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Found {
    #[default]
    Nothing,
    Deleted,
    Same,
    Other,
    Opaque,
}

#[derive(Clone, Copy, Default)]
struct KeyState {
    is_expected: bool,
    /// It has changed during the comparison, so either side may be ahead.
    is_changed: bool,
    found: Found,
    /// `None` if the target cannot hold the row.
    digest: Option<u64>,
    /// The first one in which it was found; see [`TargetEntry::partition`].
    partition: Option<i32>,
}

pub(super) struct Comparison {
    range: HashRange,
    /// The ranges that are left to other comparisons.
    pub postponed: Vec<HashRange>,
    keys: HashMap<KeyHash, KeyState>,
    /// Where several rows have one key, the sink may have sent any of them.
    alternatives: HashMap<KeyHash, Vec<u64>>,
    /// What further partitions have for a key. A reader may apply any of them last.
    elsewhere: HashMap<KeyHash, BTreeMap<i32, Found>>,
    /// The target's own form of the keys that are not expected.
    extra: HashMap<KeyHash, Vec<u8>>,
    /// Of `alternatives`, `elsewhere` and `extra`.
    other_bytes: usize,
    memory: MemoryReservation,
    max_bytes: usize,
}

impl Comparison {
    pub fn new(range: HashRange, memory: MemoryReservation, max_bytes: usize) -> Self {
        Comparison {
            range,
            postponed: Vec::new(),
            keys: HashMap::new(),
            alternatives: HashMap::new(),
            elsewhere: HashMap::new(),
            extra: HashMap::new(),
            other_bytes: 0,
            memory,
            max_bytes,
        }
    }

    fn fit(&mut self) -> Result<()> {
        loop {
            let bytes = self.keys.len() * ENTRY_BYTES + self.other_bytes;
            if self.range.bits == MAX_SPLITS {
                return self.memory.resize(bytes);
            }
            if bytes <= self.max_bytes && self.memory.try_resize(bytes) {
                return Ok(());
            }
            let HashRange { bits, suffix } = self.range;
            self.postponed.push(HashRange { bits: bits + 1, suffix: suffix | 1 << bits });
            self.range.bits += 1;
            let range = self.range;
            self.keys.retain(|key, _| range.contains(key));
            self.alternatives.retain(|key, _| range.contains(key));
            self.elsewhere.retain(|key, _| range.contains(key));
            self.extra.retain(|key, _| range.contains(key));
            let elsewhere = self.elsewhere.values().map(|all| all.len() * PARTITION_BYTES);
            let alternatives = self.alternatives.values().map(|all| all.len() * ENTRY_BYTES);
            let extra = self.extra.values().map(|key| key.len() + ENTRY_BYTES);
            self.other_bytes = alternatives.chain(elsewhere).chain(extra).sum();
        }
    }

    /// All of these come before the first entry of the target.
    pub fn add_expected(&mut self, rows: Vec<(KeyHash, Option<u64>)>) -> Result<()> {
        for (key, digest) in rows.into_iter().filter(|(key, _)| self.range.contains(key)) {
            let state = self.keys.entry(key).or_default();
            if !std::mem::replace(&mut state.is_expected, true) {
                state.digest = digest;
            } else if digest != state.digest {
                self.alternatives.entry(key).or_default().extend(digest);
                self.other_bytes += ENTRY_BYTES;
            }
        }
        self.fit()
    }

    pub fn add_changed(&mut self, keys: Vec<KeyHash>) -> Result<()> {
        for key in keys.into_iter().filter(|key| self.range.contains(key)) {
            self.keys.entry(key).or_default().is_changed = true;
        }
        self.fit()
    }

    pub fn add_found(&mut self, entries: Vec<TargetEntry>) -> Result<()> {
        for TargetEntry { key: bytes, value, partition } in entries {
            let key = key_hash(&bytes);
            if !self.range.contains(&key) {
                continue;
            }
            let state = self.keys.entry(key).or_default();
            let is_known = state.found != Found::Nothing;
            let is_alternative =
                |digest| self.alternatives.get(&key).is_some_and(|all| all.contains(&digest));
            let found = match value {
                // A table has the key twice.
                _ if is_known && partition.is_none() => Found::Other,
                TargetValue::Row(of) if state.digest == Some(of) || is_alternative(of) => {
                    Found::Same
                }
                TargetValue::Row(_) => Found::Other,
                TargetValue::Opaque => Found::Opaque,
                TargetValue::Deleted => Found::Deleted,
            };
            match partition.filter(|_| is_known && partition != state.partition) {
                None => (state.found, state.partition) = (found, partition),
                Some(other) => {
                    let old = self.elsewhere.entry(key).or_default().insert(other, found);
                    self.other_bytes += old.map_or(PARTITION_BYTES, |_| 0);
                }
            }
            self.other_bytes -= self.extra.remove(&key).map_or(0, |old| old.len() + ENTRY_BYTES);
            if !state.is_expected && (found != Found::Deleted || self.elsewhere.contains_key(&key))
            {
                self.other_bytes += bytes.len() + ENTRY_BYTES;
                self.extra.insert(key, bytes);
            }
        }
        self.fit()
    }

    pub fn difference(&self, key: &KeyHash) -> Option<Difference> {
        let state = self.keys.get(key).filter(|state| !state.is_changed)?;
        let others = self.elsewhere.get(key).into_iter().flat_map(BTreeMap::values);
        let mut found = others.chain([&state.found]);
        let is_absent = found.clone().all(|of| matches!(of, Found::Nothing | Found::Deleted));
        match (state.is_expected, is_absent) {
            (true, true) => Some(Difference::Missing),
            (true, false) if found.all(|of| matches!(of, Found::Same | Found::Opaque)) => None,
            (true, false) => Some(Difference::Different),
            (false, false) => Some(Difference::Extra),
            (false, true) => None,
        }
    }

    /// Whether the query has several rows with a key. Only the sink knows which it has sent.
    pub fn is_ambiguous(&self, key: &KeyHash) -> bool {
        self.alternatives.contains_key(key)
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let is_scattered = self.elsewhere.keys().any(|key| self.difference(key).is_some());
        let warnings = [
            (
                !self.alternatives.is_empty(),
                "the query has several rows for some keys; any of them counts as right, and REPAIR \
                 sends none",
            ),
            (is_scattered, "some keys are in several partitions; REPAIR writes only to the sink's"),
        ];
        warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned())
    }

    /// Whether a row of the query is missing or different.
    pub fn lacks_rows(&self) -> bool {
        self.keys.keys().any(|key| self.difference(key).is_some_and(|of| of != Difference::Extra))
    }

    /// A difference that has been dealt with.
    pub fn settle(&mut self, key: &KeyHash) {
        self.keys.get_mut(key).into_iter().for_each(|state| state.found = Found::Same);
        self.elsewhere.remove(key);
    }

    /// The keys of the target that the query lacks, unless they have changed.
    pub fn take_extra(&mut self) -> impl Iterator<Item = (KeyHash, Vec<u8>)> + use<> {
        self.other_bytes -= self.extra.len() * ENTRY_BYTES;
        std::mem::take(&mut self.extra).into_iter()
    }

    /// The numbers of rows that were compared, and of keys that were not because they changed.
    pub fn counts(&self) -> [usize; 2] {
        let count =
            |is_counted: fn(&&KeyState) -> bool| self.keys.values().filter(is_counted).count();
        [count(|of| of.is_expected && !of.is_changed), count(|of| of.is_changed)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_ledger::{MemoryKind, MemoryLedger};

    fn differences(max_bytes: usize) -> (Vec<(u32, Difference)>, usize) {
        let hash = |key: u32| key_hash(&key.to_be_bytes());
        let entry = |key: u32, value, partition| TargetEntry {
            key: key.to_be_bytes().into(),
            value,
            partition,
        };
        let row = |key, digest| entry(key, TargetValue::Row(digest), None);
        let message = |key, value, at| entry(key, value, Some(at));
        let (mut ranges, mut found, mut passes) = (vec![HashRange::default()], Vec::new(), 0);
        while let Some(range) = ranges.pop() {
            let owner = MemoryLedger::global().owner(Default::default());
            let mut all = Comparison::new(range, owner.reservation(MemoryKind::Query), max_bytes);
            let expected = (0..1000).map(|key| (hash(key), Some(1)));
            all.add_expected(expected.chain([(hash(3), Some(2))]).collect()).expect("memory");
            all.add_changed(vec![hash(4), hash(1001)]).expect("memory");
            let mut entries = Vec::from_iter((8..1000).map(|key| row(key, 1)));
            entries.extend([
                row(1, 2),
                row(2, 1),
                row(2, 1),
                row(3, 2),
                row(1000, 1),
                row(1001, 1),
            ]);
            entries.extend([
                message(5, TargetValue::Row(2), 0),
                message(5, TargetValue::Row(1), 0),
                message(6, TargetValue::Row(2), 1),
                message(6, TargetValue::Row(1), 0),
                message(7, TargetValue::Row(1), 0),
                message(7, TargetValue::Deleted, 0),
                message(1002, TargetValue::Row(1), 0),
                message(1002, TargetValue::Deleted, 0),
                message(1003, TargetValue::Row(1), 0),
                message(1003, TargetValue::Deleted, 1),
            ]);
            all.add_found(entries).expect("memory");
            found.extend((0..1004).filter_map(|key| Some((key, all.difference(&hash(key))?))));
            ranges.extend(all.postponed);
            passes += 1;
        }
        found.sort();
        (found, passes)
    }

    #[test]
    fn several_passes_find_what_one_does() {
        use Difference::{Different, Extra, Missing};
        let wanted = vec![
            (0, Missing),
            (1, Different),
            (2, Different),
            (6, Different),
            (7, Missing),
            (1000, Extra),
            (1003, Extra),
        ];
        assert_eq!(differences(usize::MAX), (wanted.clone(), 1));
        let (found, passes) = differences(100 * ENTRY_BYTES);
        assert!(found == wanted && passes > 10, "{found:?} in {passes} passes");
    }
}
