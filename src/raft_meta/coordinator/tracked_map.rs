//! A map that remembers which entries were borrowed mutably, so that an event visits those and not
//! all.

use std::collections::{BTreeMap, BTreeSet};

pub(super) struct TrackedMap<K, V> {
    entries: BTreeMap<K, V>,
    marked: BTreeSet<K>,
}

impl<K: Ord + Copy, V> TrackedMap<K, V> {
    pub fn new() -> Self {
        TrackedMap { entries: BTreeMap::new(), marked: BTreeSet::new() }
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.marked.insert(*key);
        self.entries.get_mut(key)
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.marked.insert(key);
        self.entries.insert(key, value);
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.marked.insert(*key);
        self.entries.remove(key)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.mark_all();
        self.entries.iter_mut()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn mark(&mut self, key: K) {
        self.marked.insert(key);
    }

    pub fn mark_all(&mut self) {
        self.marked.extend(self.entries.keys());
    }

    /// The marked entries that exist.
    pub fn marked(&self) -> impl Iterator<Item = (&K, &V)> {
        self.marked.iter().filter_map(|key| self.entries.get_key_value(key))
    }

    /// Clears the marks, and returns the keys that were added, changed or removed.
    pub fn take_marked(&mut self) -> BTreeSet<K> {
        std::mem::take(&mut self.marked)
    }
}

impl<K, V> std::ops::Deref for TrackedMap<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}
