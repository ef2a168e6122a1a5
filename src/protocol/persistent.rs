//! Persistent maps: a clone shares all nodes, and a change copies one path. Snapshots of the
//! catalog and the version are made of them.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};

/// An ordered map with the lookups of a `BTreeMap`, and bulk operations that copy only the entries
/// that they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PersistentMap<K: Ord + Clone, V: Clone>(OrdMap<K, V>);

impl<K: Ord + Clone, V: Clone> PersistentMap<K, V> {
    pub fn new() -> Self {
        PersistentMap(OrdMap::new())
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    /// Keeps the entries that pass.
    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &V) -> bool) {
        for (key, _) in self.clone().iter().filter(|(key, value)| !keeps(key, value)) {
            self.remove(key);
        }
    }

    /// Changes the values that pass.
    pub fn update_where(&mut self, matches: impl Fn(&V) -> bool, mut update: impl FnMut(&mut V)) {
        for (key, _) in self.clone().iter().filter(|(_, value)| matches(value)) {
            self.get_mut(key).into_iter().for_each(&mut update);
        }
    }

    /// The entries that differ from an earlier clone, with `None` for removed ones. Skips the nodes
    /// that both share.
    pub fn changes_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (K, Option<&'a V>)>
    where
        V: PartialEq,
    {
        earlier.diff(self).map(|item| match item {
            DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => {
                (key.clone(), Some(value))
            }
            DiffItem::Remove(key, _) => (key.clone(), None),
        })
    }
}

impl<K: Ord + Clone, V: Clone> Default for PersistentMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord + Clone, V: Clone> std::ops::Deref for PersistentMap<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K: Ord + Clone, V: Clone> std::ops::DerefMut for PersistentMap<K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<K: Ord + Clone, V: Clone> std::ops::Index<&K> for PersistentMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        &self.0[key]
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for PersistentMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        PersistentMap(entries.into_iter().collect())
    }
}

impl<'a, K: Ord + Clone, V: Clone> IntoIterator for &'a PersistentMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = <&'a OrdMap<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn changes_rebuild_the_map_and_its_encoding_is_that_of_a_btree() {
        let mut map = PersistentMap::<u64, u64>::new();
        let mut model = BTreeMap::new();
        for round in 0..3000u64 {
            let earlier = map.clone();
            for step in 0..round % 5 {
                let random = xxhash_rust::xxh3::xxh3_64_with_seed(&round.to_le_bytes(), step);
                let _old = if random >> 62 == 0 {
                    map.remove(&(random % 1500))
                } else {
                    map.insert(random % 1500, round)
                };
            }
            for (key, value) in map.changes_since(&earlier) {
                let _old = if let Some(value) = value {
                    model.insert(key, *value)
                } else {
                    model.remove(&key)
                };
            }
            assert!(map.iter().eq(&model), "round {round}");
        }
        assert_eq!(crate::codec::encode(&map).unwrap(), crate::codec::encode(&model).unwrap());
    }
}
