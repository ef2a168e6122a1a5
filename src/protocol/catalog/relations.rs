//! The catalog's relations, with an index for the lookups that statements make.

use super::Relation;
use crate::persistent::PersistentMap;
use eddyline_types::ObjectId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

/// A property by which relations are indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RelationKey {
    /// A hash of the name: the caller compares the name itself.
    Name(u64),
    DependsOn(ObjectId),
    IndexOf(ObjectId),
    ForeignKeyTo(ObjectId),
    Subscription,
}

impl RelationKey {
    pub(crate) fn name(name: &str) -> Self {
        RelationKey::Name(xxhash_rust::xxh3::xxh3_64(name.as_bytes()))
    }

    fn all_of(relation: &Relation) -> impl Iterator<Item = Self> {
        std::iter::once(Self::name(&relation.name))
            .chain(relation.depends_on.iter().copied().map(Self::DependsOn))
            .chain(relation.index().into_iter().map(|index| Self::IndexOf(index.table)))
            .chain(relation.rules.foreign_keys.iter().map(|key| Self::ForeignKeyTo(key.parent)))
            .chain(relation.subscription().into_iter().map(|_| Self::Subscription))
    }
}

/// Relations by ID. Serialized and compared as that map alone.
#[derive(Clone, Debug, Default)]
pub struct RelationMap {
    by_id: PersistentMap<ObjectId, Arc<Relation>>,
    index: imbl::OrdSet<(RelationKey, ObjectId)>,
    /// The relation that was last borrowed mutably. The next change indexes it again.
    unindexed: Option<ObjectId>,
}

impl RelationMap {
    /// Adds or replaces a relation.
    pub fn insert(&mut self, id: ObjectId, relation: Arc<Relation>) {
        self.unindex(id);
        self.by_id.insert(id, relation);
    }

    pub fn remove(&mut self, id: &ObjectId) -> Option<Arc<Relation>> {
        self.unindex(*id);
        self.by_id.remove(id)
    }

    pub fn get_mut(&mut self, id: &ObjectId) -> Option<&mut Arc<Relation>> {
        self.unindex(*id);
        self.by_id.get_mut(id)
    }

    /// Keeps the relations that pass, with the changes that `keeps` makes to them.
    pub fn retain(&mut self, mut keeps: impl FnMut(&ObjectId, &mut Arc<Relation>) -> bool) {
        for (id, before) in &self.by_id.clone() {
            let mut relation = before.clone();
            if !keeps(id, &mut relation) {
                self.remove(id);
            } else if !Arc::ptr_eq(before, &relation) {
                self.insert(*id, relation);
            }
        }
    }

    /// Changes the relations that pass.
    pub fn update_where(
        &mut self,
        matches: impl Fn(&Relation) -> bool,
        mut update: impl FnMut(&mut Relation),
    ) {
        for (id, _) in self.by_id.clone().iter().filter(|(_, relation)| matches(relation)) {
            self.get_mut(id).map(Arc::make_mut).into_iter().for_each(&mut update);
        }
    }

    /// The relations with a key, by ascending ID.
    pub(crate) fn with_key(&self, key: RelationKey) -> impl Iterator<Item = &Arc<Relation>> {
        let mut ids: Vec<ObjectId> = self
            .index
            .range((key, ObjectId(0))..=(key, ObjectId(u32::MAX)))
            .map(|(_, id)| *id)
            .collect();
        if let Some(id) = self.unindexed.filter(|id| {
            self.by_id.get(id).is_some_and(|r| RelationKey::all_of(r).any(|own| own == key))
        }) {
            ids.insert(ids.partition_point(|other| *other < id), id);
        }
        ids.into_iter().filter_map(|id| self.by_id.get(&id))
    }

    fn unindex(&mut self, id: ObjectId) {
        let entries = |id: ObjectId| {
            self.by_id
                .get(&id)
                .into_iter()
                .flat_map(|r| RelationKey::all_of(r))
                .map(move |key| (key, id))
        };
        self.index.extend(self.unindexed.replace(id).into_iter().flat_map(entries));
        for entry in entries(id) {
            self.index.remove(&entry);
        }
    }
}

impl std::ops::Deref for RelationMap {
    type Target = PersistentMap<ObjectId, Arc<Relation>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl FromIterator<(ObjectId, Arc<Relation>)> for RelationMap {
    fn from_iter<I: IntoIterator<Item = (ObjectId, Arc<Relation>)>>(entries: I) -> Self {
        let mut map = RelationMap::default();
        entries.into_iter().for_each(|(id, relation)| map.insert(id, relation));
        map
    }
}

impl PartialEq for RelationMap {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id
    }
}

impl Eq for RelationMap {}

impl Serialize for RelationMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_id.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RelationMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        std::collections::BTreeMap::<ObjectId, Arc<Relation>>::deserialize(deserializer)
            .map(|map| map.into_iter().collect())
    }
}
