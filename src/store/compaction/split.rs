//! Splits a task into subcompactions of similar size, by table and key. It needs only the version,
//! because vnodes spread keys evenly.

use super::subcompaction::{Subcompaction, TableMerge};
use crate::scheduler::picker::CompactionTask;
use crate::scheduler::records::FileSetSize;
use crate::sst::write::SstOptions;
use crate::store::StoreInner;
use eddyline_protocol::version::SstTable;
use eddyline_protocol::{SstInfo, StoreVersion};
use eddyline_types::{Epoch, TableId, TableKeyCodec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The input of a subcompaction, in target file sizes.
const INPUT_FILES: u64 = 2;
/// Parts below this fraction of that input are not spread over their vnodes.
const SMALL_PART_DIVISOR: u64 = 256;

/// A position in the key space of all tables.
type StoreKey = (TableId, Vec<u8>);

/// The first key of each subcompaction, with the bytes of its input.
fn starts(
    task: &CompactionTask,
    dropped: &BTreeSet<TableId>,
    target_bytes: u64,
) -> Vec<(StoreKey, u64)> {
    let mut weights: BTreeMap<StoreKey, u64> = BTreeMap::new();
    for file in task.merged.iter().flatten() {
        for part in file.tables.iter().filter(|part| !dropped.contains(&part.table)) {
            let bytes = file.size_of(part).bytes;
            let [first, last] = [&part.first_key, &part.last_key]
                .map(|key| TableKeyCodec::vnode_of_key(key).unwrap_or(0));
            let later_vnodes = (first..last)
                .take_while(|_| bytes * SMALL_PART_DIVISOR >= target_bytes)
                .map(|vnode| (vnode + 1).to_be_bytes().to_vec());
            let keys: Vec<Vec<u8>> = later_vnodes.chain([part.first_key.clone()]).collect();
            let share = bytes / keys.len() as u64;
            keys.into_iter()
                .for_each(|key| *weights.entry((part.table, key)).or_default() += share);
        }
    }
    let total: u64 = weights.values().sum();
    let even_bytes = total.div_ceil(total.div_ceil(target_bytes).max(1));
    let mut starts: Vec<(StoreKey, u64)> = Vec::new();
    for (key, bytes) in weights {
        match starts.last_mut() {
            Some((_, sum)) if *sum < even_bytes => *sum += bytes,
            _ => starts.push((key, bytes)),
        }
    }
    starts
}

/// `history` has the oldest readable epoch after the task, for tables that retain history.
pub(super) fn subcompactions(
    inner: &StoreInner,
    version: &StoreVersion,
    task: &CompactionTask,
    history: &BTreeMap<TableId, Epoch>,
) -> Vec<Subcompaction> {
    // Compacted files take most point reads, each of which decodes a whole block.
    let sizes = SstOptions { block_bytes: inner.sizes().block_bytes / 2, ..inner.sizes() };
    let dropped = version.dropped.iter().copied().collect();
    let first_keys = inner.history.first_keys();
    let starts = starts(task, &dropped, sizes.file_bytes as u64 * INPUT_FILES);
    let subcompaction = |(at, (start, bytes)): (usize, &(StoreKey, u64))| {
        let end = starts.get(at + 1).map(|(end, _)| end);
        let is_inside = |part: &&SstTable| {
            (part.table, &part.last_key) >= (start.0, &start.1)
                && end.is_none_or(|end| (part.table, &part.first_key) < (end.0, &end.1))
                && !dropped.contains(&part.table)
        };
        let inside = |run: &Vec<Arc<SstInfo>>| {
            run.iter()
                .filter(|file| file.tables.iter().any(|part| is_inside(&part)))
                .cloned()
                .collect()
        };
        let runs: Vec<Vec<Arc<SstInfo>>> = task.merged.iter().map(inside).collect();
        let mut parts: BTreeMap<TableId, Vec<&SstTable>> = BTreeMap::new();
        runs.iter()
            .flatten()
            .flat_map(|file| &file.tables)
            .filter(is_inside)
            .for_each(|part| parts.entry(part.table).or_default().push(part));
        let table_merge = |(table, parts): (TableId, Vec<&SstTable>)| {
            let overlaps = |older: &SstTable| {
                parts.iter().any(|part| {
                    part.first_key <= older.last_key && older.first_key <= part.last_key
                })
            };
            let neighbours = task
                .beside
                .iter()
                .chain(&task.moved)
                .filter_map(|file| file.part(table))
                .filter(is_inside);
            TableMerge {
                table,
                start: first_keys.get(&table).max((start.0 == table).then_some(&start.1)).cloned(),
                end: end.filter(|end| end.0 == table).map(|end| end.1.clone()),
                keeps_tombstones: task
                    .older
                    .iter()
                    .filter_map(|file| file.part(table))
                    .any(overlaps),
                history: history.get(&table).copied(),
                cuts: neighbours.map(|part| part.first_key.clone()).collect(),
            }
        };
        let tables = parts.into_iter().map(table_merge).collect();
        let all = FileSetSize::of(runs.iter().flatten().map(AsRef::as_ref));
        let input = if starts.len() == 1 { all } else { FileSetSize { bytes: *bytes, ..all } };
        Subcompaction {
            base: version.id,
            level: task.level,
            runs,
            tables,
            sizes,
            input,
            is_urgent: false,
            salvaged: task.salvaged.clone(),
        }
    };
    starts.iter().enumerate().map(subcompaction).collect()
}
