//! The replicated state machine: catalog, version, allocators.
//!
//! `apply` is a pure function of state and command: no I/O, no clock, no randomness, ordered maps only. Replicas that
//! applied the same log are equal byte by byte. Every refusal leaves the state as it was.

use crate::command::{Change, Command, EpochCommit, NewRelation, Outcome, Refusal, RefusalCode};
use eddyline_protocol::catalog::{CatalogChange, secret_reference};
use eddyline_protocol::node::{NodeInfo, Role};
use eddyline_protocol::plan::NextIds;
use eddyline_protocol::rights::Object;
use eddyline_protocol::sequence::Sequence;
use eddyline_protocol::{
    Catalog, ColumnDef, FragmentGraph, Frontier, Frontiers, Job, JobStatus, Relation, Version, VersionDelta, catalog::DEFAULT_SCHEMA, codec,
};
use eddyline_types::{Epoch, JobId, NodeId, ObjectId, Result, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Everything that Raft replicates. Clones share the catalog and the version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaState {
    /// What exists.
    pub catalog: Arc<Catalog>,
    /// Files and committed epochs.
    pub version: Arc<Version>,
    /// First free numbers of fragments, edges, operators and tables.
    pub next: NextIds,
    /// First free number of relations.
    pub next_object: u32,
    /// Epochs up to this one may have been handed out: a new leader starts above.
    pub reserved: Epoch,
    /// Compute nodes by number, with their address (one process so far: empty).
    pub workers: BTreeMap<u64, String>,
    /// The last committed epoch of each job's newest generations, oldest first. A generation ends with a rollback: epochs that were handed out in it and are
    /// later than its end are lost, whatever was committed since.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub generations: BTreeMap<JobId, Vec<(u64, Epoch)>>,
    /// How many commands were applied: says which of two states is newer.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub commands: u64,
    /// How many coordinators have decided so far, one after the other.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub leads: u64,
    /// The node of the newest one.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub leader: NodeId,
    /// Who the cluster is; 0: it has no identity yet.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub cluster: u64,
    /// Seals the secrets of the cluster's catalog; a server that is alone has a file for that.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub key: Vec<u8>,
    /// The processes of the cluster; a server that is alone is not among them.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// The last number that a node was given.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub last_node: u32,
    /// The newest codec version that every node is known to read; 0: nodes of release b363a0d may take part.
    #[serde(deserialize_with = "codec::since::<11, _, _>", serialize_with = "codec::added_in::<11, _, _>")]
    pub codec: u8,
}

/// Generations of a job that are remembered. Who waits for an epoch gives up long before so many are over.
pub const KEPT_GENERATIONS: usize = 16;

/// Notes that a generation has committed an epoch.
pub(crate) fn note_end(ends: &mut Vec<(u64, Epoch)>, generation: u64, epoch: Epoch) {
    match ends.last_mut().filter(|(newest, _)| *newest == generation) {
        Some((_, end)) => *end = epoch,
        None => {
            if ends.len() == KEPT_GENERATIONS {
                ends.remove(0);
            }
            ends.push((generation, epoch));
        }
    }
}

impl Default for MetaState {
    fn default() -> Self {
        MetaState {
            catalog: Arc::new(Catalog { schemas: vec![DEFAULT_SCHEMA.to_owned()], ..Catalog::default() }),
            version: Arc::default(),
            next: NextIds::default(),
            next_object: 1,
            reserved: Epoch::ZERO,
            workers: BTreeMap::new(),
            generations: BTreeMap::new(),
            commands: 0,
            leads: 0,
            leader: NodeId::default(),
            cluster: 0,
            key: Vec::new(),
            nodes: BTreeMap::new(),
            last_node: 0,
            codec: 0,
        }
    }
}

impl MetaState {
    /// Bytes of a snapshot.
    pub fn encode(&self) -> Result<Vec<u8>> {
        codec::encode(self)
    }

    /// Reads a snapshot.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode(bytes)
    }

    /// Applies a command; `term` is that of its log entry. One outcome per change. What another leader than the entry's has decided is refused as a whole:
    /// it did not know what was decided meanwhile.
    pub fn apply(&mut self, command: &Command, term: u64) -> Vec<Outcome> {
        self.commands += 1;
        if command.term != term {
            let refusal = Refusal::new(RefusalCode::Deposed, "the change was decided by a deposed leader");
            return vec![Outcome::Refused(refusal); command.changes.len()];
        }
        command.changes.iter().map(|change| self.apply_change(change).unwrap_or_else(Outcome::Refused)).collect()
    }

    fn apply_change(&mut self, change: &Change) -> Result<Outcome, Refusal> {
        match change {
            Change::CreateRelation(new) => crate::types::check_columns(&self.catalog, &new.relation).and_then(|()| self.create(new)),
            Change::SetJobStatus { jobs, status } => {
                self.set_status(jobs, status);
                Ok(Outcome::Done)
            }
            Change::DropRelations { ids } => self.drop_relations(ids),
            Change::CommitEpoch(commit) => self.commit_epoch(commit),
            Change::CommitCompaction { delta } => self.commit_compaction(delta),
            Change::AdvanceFence(fence) => {
                self.version = Arc::new(self.version.fenced(fence));
                Ok(Outcome::Done)
            }
            Change::EnableCodec(version) => {
                self.codec = self.codec.max(*version);
                Ok(Outcome::Done)
            }
            Change::Migrate(new) => {
                (self.catalog, self.version) = (Arc::new(new.catalog.clone()), Arc::new(new.version.clone()));
                Ok(Outcome::Done)
            }
            Change::Catalog(change) => crate::types::check_change(&self.catalog, change).and_then(|()| self.change_objects(change)),
            Change::Register { node, info } => self.register(*node, info),
            Change::Restore { state, cluster, key } => self.restore(state, *cluster, key),
            Change::Remove { node } => match self.nodes.remove(node) {
                Some(_) => Ok(Outcome::Done),
                None => Err(Refusal::new(RefusalCode::UndefinedObject, format!("there is no node {node}"))),
            },
            Change::Lead { node } => {
                (self.leads, self.leader) = (self.leads + 1, *node);
                Ok(Outcome::Done)
            }
            Change::Found { cluster, key } if self.cluster == 0 => {
                (self.cluster, self.key) = (*cluster, key.clone());
                Ok(Outcome::Done)
            }
            Change::Found { .. } => Err(Refusal::new(RefusalCode::DuplicateObject, "the cluster has an identity already")),
            Change::ReserveEpochs { upto } => {
                self.reserved = self.reserved.max(*upto);
                Ok(Outcome::Done)
            }
        }
    }

    /// Nodes that run shards.
    pub fn compute_nodes(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.does(Role::Compute)).map(|(id, _)| *id).collect()
    }

    /// How far all jobs are, for who sees only what is committed.
    pub fn frontiers(&self) -> Frontiers {
        let frontier = |job: &Arc<Job>| {
            let committed = job.graph.tables.iter().map(|t| self.committed(t.id)).max().unwrap_or_default();
            let generation = self.generations.get(&job.id).and_then(|ends| ends.last()).map_or(0, |(generation, _)| *generation);
            (job.id, Frontier { collected: committed, committed, generation })
        };
        Frontiers { jobs: self.catalog.jobs.values().map(frontier).collect() }
    }

    fn restore(&mut self, backup: &[u8], cluster: u64, key: &[u8]) -> Result<Outcome, Refusal> {
        if self.cluster != 0 || !self.catalog.relations.is_empty() {
            return Err(Refusal::new(RefusalCode::DuplicateObject, "only a new cluster can go on from a backup"));
        }
        let old = Self::decode(backup).map_err(|e| Refusal::new(RefusalCode::Stale, format!("the backup cannot be read: {e}")))?;
        // Numbers of coordinators are never used again: generations have them.
        let (commands, leads, leader) = (self.commands.max(old.commands), self.leads.max(old.leads) + 1, self.leader);
        // Its nodes are not those of the new one.
        *self = MetaState { commands, leads, leader, cluster, key: key.to_vec(), nodes: BTreeMap::new(), last_node: 0, ..old };
        Ok(Outcome::Done)
    }

    fn register(&mut self, node: Option<NodeId>, info: &NodeInfo) -> Result<Outcome, Refusal> {
        if let Some(id) = node {
            if !self.nodes.contains_key(&id) {
                let message = format!("node {id} does not belong to the cluster any more");
                let mut refusal = Refusal::new(RefusalCode::UndefinedObject, message);
                refusal.hint = Some("Start it with an empty data directory: it joins as a new node.".into());
                return Err(refusal);
            }
            self.nodes.insert(id, info.clone());
            return Ok(Outcome::Registered(id));
        }
        // Who was at this address has lost its disk.
        self.nodes.retain(|_, known| known.address != info.address);
        self.last_node += 1;
        self.nodes.insert(NodeId(self.last_node), info.clone());
        Ok(Outcome::Registered(NodeId(self.last_node)))
    }

    fn create(&mut self, new: &NewRelation) -> Result<Outcome, Refusal> {
        let mut relation = new.relation.clone();
        if !self.catalog.schemas.contains(&relation.schema_name) {
            return Err(Refusal::new(RefusalCode::UndefinedSchema, format!("schema \"{}\" does not exist", relation.schema_name)));
        }
        for new in std::iter::once(&relation).chain(&new.sequences) {
            if self.catalog.find_any(&new.schema_name, &new.name).is_some() {
                return Err(Refusal::new(RefusalCode::DuplicateTable, format!("relation \"{}\" already exists", new.name)));
            }
        }
        for id in &relation.depends_on {
            self.check_readable(*id)?;
        }
        let id = ObjectId(self.next_object);
        relation.id = id;
        let mut job = None;
        if let Some(graph) = &new.graph {
            let first_table = self.next.table;
            let mut next = self.next;
            let mut graph = graph.clone();
            if !graph.renumber(id.into(), &mut next, |upstream| self.catalog.output_of(upstream)) {
                return Err(Refusal::new(RefusalCode::BrokenGraph, "the plan reads a relation that does not exist"));
            }
            if let Some(table) = &mut relation.table {
                table.0 += first_table - 1;
            }
            self.next = next;
            job = Some(Job { id: id.into(), status: JobStatus::Creating, parallelism: new.parallelism.max(1), graph: Arc::new(graph) });
        }
        let first_sequence = self.next_object + 1;
        self.next_object = first_sequence + new.sequences.len() as u32;
        let catalog = self.change_catalog();
        if let Some(rights) = catalog.rights_of_new(&relation) {
            catalog.grants.insert(Object::Relation(id), rights);
        }
        catalog.relations.insert(id, Arc::new(relation));
        for (number, new) in new.sequences.iter().enumerate() {
            let mut sequence = new.clone();
            sequence.id = ObjectId(first_sequence + number as u32);
            if let Some((table, _)) = sequence.sequence.as_mut().and_then(|s| s.owner.as_mut()) {
                *table = id;
            }
            catalog.relations.insert(sequence.id, Arc::new(sequence));
        }
        if let Some(job) = job {
            catalog.jobs.insert(job.id, Arc::new(job));
        }
        Ok(Outcome::Created(id))
    }

    /// Whether a new relation may read this one.
    fn check_readable(&self, id: ObjectId) -> Result<(), Refusal> {
        let Some(relation) = self.catalog.relations.get(&id).filter(|r| self.catalog.is_visible(r.id)) else {
            let message = format!("relation with number {id} does not exist");
            let mut refusal = Refusal::new(RefusalCode::UndefinedTable, message);
            refusal.detail = Some("It was dropped while the statement was being planned.".into());
            return Err(refusal);
        };
        match self.catalog.jobs.get(&id.into()).map(|j| &j.status) {
            Some(JobStatus::Quarantined { reason }) => {
                let message = format!("{} \"{}\" is quarantined", relation.kind.name(), relation.name);
                let mut refusal = Refusal::new(RefusalCode::NotReady, message);
                refusal.detail = Some(reason.clone());
                refusal.hint = Some("RECOVER lets it go on when the cause is mended.".into());
                Err(refusal)
            }
            Some(JobStatus::Running | JobStatus::Creating) | None => Ok(()),
        }
    }

    fn set_status(&mut self, jobs: &[JobId], status: &JobStatus) {
        let changed: Vec<JobId> =
            jobs.iter().copied().filter(|id| self.catalog.jobs.get(id).is_some_and(|j| j.status != *status)).collect();
        if changed.is_empty() {
            return;
        }
        let catalog = self.change_catalog();
        for id in changed {
            if let Some(job) = catalog.jobs.get_mut(&id) {
                Arc::make_mut(job).status = status.clone();
            }
        }
    }

    fn drop_relations(&mut self, ids: &[ObjectId]) -> Result<Outcome, Refusal> {
        let ids: BTreeSet<ObjectId> = ids.iter().copied().collect();
        for id in &ids {
            let Some(relation) = self.catalog.relations.get(id) else {
                return Err(Refusal::new(RefusalCode::UndefinedTable, format!("relation with number {id} does not exist")));
            };
            let dependents: Vec<&Arc<Relation>> = self.catalog.dependents(*id).filter(|d| !ids.contains(&d.id)).collect();
            if !dependents.is_empty() {
                return Err(dependents_refusal(relation, &dependents));
            }
        }
        let catalog = self.change_catalog();
        let is_owned = |r: &Relation| r.sequence.as_ref().and_then(|s| s.owner.as_ref()).is_some_and(|(table, _)| ids.contains(table));
        catalog.relations.retain(|_, r| !is_owned(r));
        catalog.followed.retain(|relation, _| !ids.contains(relation));
        catalog.incomplete.retain(|source| !ids.contains(source));
        catalog.comments.retain(|(relation, _), _| !ids.contains(relation));
        let mut tables = Vec::new();
        for id in &ids {
            catalog.relations.remove(id);
            if let Some(job) = catalog.jobs.remove(&JobId::from(*id)) {
                tables.extend(job.graph.tables.iter().map(|t| t.id));
            }
        }
        catalog.forget_rights();
        self.generations.retain(|job, _| !ids.contains(&ObjectId::from(*job)));
        if !tables.is_empty() {
            self.change_version(&VersionDelta { dropped: tables, ..VersionDelta::default() });
        }
        Ok(Outcome::Done)
    }

    /// Rejects a commit that names a file which garbage collection may have deleted.
    fn check_fence(&self, delta: &VersionDelta) -> Result<(), Refusal> {
        match self.version.fenced_file(delta) {
            Some(file) => Err(Refusal::new(RefusalCode::Fenced, format!("the commit is too late: {file} was released for deletion"))),
            None => Ok(()),
        }
    }

    fn commit_epoch(&mut self, commit: &EpochCommit) -> Result<Outcome, Refusal> {
        self.check_fence(&commit.delta)?;
        let live = self.live_tables();
        let mut delta = commit.delta.clone();
        // Jobs may have been dropped while their last checkpoint was on its way.
        delta.committed.retain(|(table, _)| live.contains(table));
        delta.dropped = delta
            .added
            .iter()
            .flat_map(|(_, sst)| sst.tables.iter().map(|t| t.table))
            .filter(|table| !live.contains(table))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        if let Some((table, _)) = delta.committed.iter().find(|(table, epoch)| *epoch <= self.committed(*table)) {
            return Err(Refusal::new(
                RefusalCode::Stale,
                format!(
                    "epoch {} of domain {} is not after the committed epoch {} of table {table}",
                    commit.epoch,
                    commit.domain,
                    self.committed(*table)
                ),
            ));
        }
        if !self.change_version(&delta) {
            return Err(Refusal::new(RefusalCode::Stale, "the checkpoint removes files that are not there"));
        }
        let ready: Vec<JobId> =
            commit.ready.iter().copied().filter(|id| self.catalog.jobs.get(id).is_some_and(|j| j.status == JobStatus::Creating)).collect();
        self.set_status(&ready, &JobStatus::Running);
        for (job, generation) in commit.generations.iter().filter(|(job, _)| self.catalog.jobs.contains_key(job)) {
            note_end(self.generations.entry(*job).or_default(), *generation, commit.epoch);
        }
        Ok(Outcome::Done)
    }

    fn commit_compaction(&mut self, delta: &VersionDelta) -> Result<Outcome, Refusal> {
        self.check_fence(delta)?;
        let live = self.live_tables();
        let mut delta = delta.clone();
        delta.committed.clear();
        delta.dropped =
            delta.added.iter().flat_map(|(_, sst)| sst.tables.iter().map(|t| t.table)).filter(|table| !live.contains(table)).collect();
        if self.change_version(&delta) {
            Ok(Outcome::Done)
        } else {
            Err(Refusal::new(RefusalCode::Stale, "an input of the compaction is gone"))
        }
    }

    fn change_objects(&mut self, change: &CatalogChange) -> Result<Outcome, Refusal> {
        let duplicate = |kind: &str, name: &str| Refusal::new(RefusalCode::DuplicateObject, format!("{kind} \"{name}\" already exists"));
        let undefined = |kind: &str, name: &str| Refusal::new(RefusalCode::UndefinedObject, format!("{kind} \"{name}\" does not exist"));
        let catalog = &self.catalog;
        match change {
            CatalogChange::CreateSchema(name) if catalog.schemas.contains(name) => return Err(duplicate("schema", name)),
            CatalogChange::DropSchema(name) => {
                if !catalog.schemas.contains(name) {
                    return Err(Refusal::new(RefusalCode::UndefinedSchema, format!("schema \"{name}\" does not exist")));
                }
                if let Some(relation) = catalog.relations.values().find(|r| r.schema_name == *name) {
                    let message = format!("cannot drop schema {name} because other objects depend on it");
                    let mut refusal = Refusal::new(RefusalCode::DependentObjects, message);
                    refusal.detail = Some(format!("{} {} is in it", relation.kind.name(), relation.name));
                    return Err(refusal);
                }
            }
            CatalogChange::SetSecret(name, _, replace) if catalog.secrets.contains_key(name) != *replace => {
                return Err(if *replace { undefined("secret", name) } else { duplicate("secret", name) });
            }
            CatalogChange::DropSecret(name) => {
                if !catalog.secrets.contains_key(name) {
                    return Err(undefined("secret", name));
                }
                let reference = secret_reference(name);
                let uses = |options: &BTreeMap<String, String>| options.values().any(|v| *v == reference);
                let relation =
                    catalog.relations.values().find(|r| r.spec.as_ref().is_some_and(|s| uses(&s.options) || uses(&s.encode_options)));
                let user = relation.map(|r| format!("{} {}", r.kind.name(), r.name));
                let connection =
                    || catalog.connections.iter().find(|(_, c)| uses(&c.options)).map(|(name, _)| format!("connection {name}"));
                if let Some(user) = user.or_else(connection) {
                    let message = format!("cannot drop secret {name} because other objects depend on it");
                    let mut refusal = Refusal::new(RefusalCode::DependentObjects, message);
                    refusal.detail = Some(format!("{user} uses it"));
                    return Err(refusal);
                }
            }
            CatalogChange::CreateConnection(name, _) if catalog.connections.contains_key(name) => {
                return Err(duplicate("connection", name));
            }
            CatalogChange::DropConnection(name) if !catalog.connections.contains_key(name) => return Err(undefined("connection", name)),
            CatalogChange::Configure { relation, .. } if catalog.relations.get(relation).is_none_or(|r| r.spec.is_none()) => {
                return Err(Refusal::new(RefusalCode::UndefinedTable, format!("relation with number {relation} does not exist")));
            }
            CatalogChange::Rename { relation, name, .. } => {
                let Some(known) = catalog.relations.get(relation) else {
                    return Err(Refusal::new(RefusalCode::UndefinedTable, format!("relation with number {relation} does not exist")));
                };
                if catalog.find_any(&known.schema_name, name).is_some() {
                    return Err(Refusal::new(RefusalCode::DuplicateTable, format!("relation \"{name}\" already exists")));
                }
            }
            CatalogChange::SetParallelism { relation, .. } if !catalog.jobs.contains_key(&JobId::from(*relation)) => {
                return Err(Refusal::new(RefusalCode::UndefinedTable, format!("relation with number {relation} does not exist")));
            }
            CatalogChange::SetRole { name, verifier, replace, options } => {
                return self.set_role(name, verifier.as_deref(), *replace, *options);
            }
            CatalogChange::DropRoles(names) => return self.drop_roles(names),
            CatalogChange::Grant { is_given, rights, roles } => return self.grant(*is_given, rights, roles),
            CatalogChange::SetMembers { is_given, roles, members } => return self.set_members(*is_given, roles, members),
            CatalogChange::SetOwner { object, owner } => return self.set_owner(object, owner),
            CatalogChange::CreateToken(name, token) => return self.create_token(name, token),
            CatalogChange::DropToken(name) => return self.drop_token(name),
            CatalogChange::GrantLater { is_given, on, rights, roles } => return self.grant_later(*is_given, on, rights, roles),
            CatalogChange::SetSequence { relation, from, to } => return self.set_sequence(*relation, from, to),
            CatalogChange::AlterTable { relation, graph, from } => return self.alter_table(relation, graph.as_deref(), from),
            CatalogChange::Follow { relation, now_ms, until_ms } => return self.follow(*relation, *now_ms, *until_ms),
            CatalogChange::Swap { pairs } => return self.swap(pairs),
            CatalogChange::SetCursor { relation, cursor, epoch } => return self.set_cursor(*relation, cursor, *epoch),
            CatalogChange::Comment { relation, .. } if !catalog.relations.contains_key(relation) => {
                return Err(Refusal::new(RefusalCode::UndefinedTable, format!("relation with number {relation} does not exist")));
            }
            _ => {}
        }
        let catalog = self.change_catalog();
        match change.clone() {
            CatalogChange::SetSequence { .. }
            | CatalogChange::AlterTable { .. }
            | CatalogChange::SetRole { .. }
            | CatalogChange::DropRoles(_)
            | CatalogChange::Grant { .. }
            | CatalogChange::SetMembers { .. }
            | CatalogChange::CreateToken(..)
            | CatalogChange::DropToken(_)
            | CatalogChange::GrantLater { .. }
            | CatalogChange::SetCursor { .. }
            | CatalogChange::Follow { .. }
            | CatalogChange::Swap { .. }
            | CatalogChange::SetOwner { .. } => {}
            CatalogChange::Comment { relation, column, text: Some(text) } => drop(catalog.comments.insert((relation, column), text)),
            CatalogChange::Comment { relation, column, text: None } => drop(catalog.comments.remove(&(relation, column))),
            CatalogChange::SetParallelism { relation, shards } => {
                if let Some(job) = catalog.jobs.get_mut(&JobId::from(relation)) {
                    Arc::make_mut(job).parallelism = shards;
                }
            }
            CatalogChange::SetIncomplete { source, is_incomplete: true } => {
                catalog.incomplete.extend(catalog.relations.get(&source).map(|r| r.id))
            }
            CatalogChange::SetIncomplete { source, is_incomplete: false } => drop(catalog.incomplete.remove(&source)),
            CatalogChange::AddLabel { relation, labels } => catalog.set_labels(relation, &labels),
            CatalogChange::CreateSchema(name) => catalog.schemas.push(name),
            CatalogChange::DropSchema(name) => {
                catalog.schemas.retain(|s| *s != name);
                catalog.schema_owners.remove(&name);
                catalog.later.retain(|later, _| later.schema.as_ref() != Some(&name));
            }
            CatalogChange::SetSecret(name, mut secret, _) => {
                // Who changes a secret does not take it over.
                if let Some(known) = catalog.secrets.remove(&name) {
                    secret.owner = known.owner;
                }
                catalog.secrets.insert(name, secret);
            }
            CatalogChange::DropSecret(name) => drop(catalog.secrets.remove(&name)),
            CatalogChange::CreateConnection(name, connection) => drop(catalog.connections.insert(name, connection)),
            CatalogChange::DropConnection(name) => drop(catalog.connections.remove(&name)),
            CatalogChange::Configure { relation, options, definition } => configure(catalog, relation, options, definition),
            CatalogChange::Rename { relation, name, texts } => {
                if let Some(relation) = catalog.relations.get_mut(&relation) {
                    Arc::make_mut(relation).name = name;
                }
                for (id, query, definition) in texts {
                    if let Some(relation) = catalog.relations.get_mut(&id).map(Arc::make_mut) {
                        (relation.query, relation.definition) = (query, definition);
                    }
                }
            }
        }
        catalog.forget_rights();
        Ok(Outcome::Done)
    }

    /// What is bound names a sequence by its number and looks at nothing of it: the catalog keeps its version.
    fn set_sequence(&mut self, id: ObjectId, from: &Sequence, to: &Sequence) -> Result<Outcome, Refusal> {
        let known = self.catalog.relations.get(&id).and_then(|r| r.sequence.as_ref());
        let Some(known) = known else {
            return Err(Refusal::new(RefusalCode::UndefinedTable, "the sequence does not exist any more"));
        };
        if known != from {
            return Err(Refusal::new(RefusalCode::Changed, "the sequence was changed at the same time"));
        }
        if let Some(relation) = Arc::make_mut(&mut self.catalog).relations.get_mut(&id) {
            Arc::make_mut(relation).sequence = Some(to.clone());
        }
        Ok(Outcome::Done)
    }

    /// Other columns for a table. Whoever is created from now on has a larger number than `next_object`, and knows them as they are now.
    fn alter_table(&mut self, new: &Relation, graph: Option<&FragmentGraph>, from: &[ColumnDef]) -> Result<Outcome, Refusal> {
        let changed = || Refusal::new(RefusalCode::Changed, format!("table \"{}\" was altered at the same time", new.name));
        let known = self.catalog.relations.get(&new.id).filter(|r| r.columns == from).ok_or_else(changed)?;
        // A source has no job.
        let job = self.catalog.jobs.get(&new.id.into()).cloned();
        let graph = match graph {
            Some(graph) => {
                let (mut graph, job) = (graph.clone(), job.ok_or_else(changed)?);
                if !graph.take_over(job.id, &job.graph, |upstream| self.catalog.output_of(upstream)) {
                    let mut refusal = Refusal::new(RefusalCode::NotReady, format!("table \"{}\" cannot be altered", new.name));
                    refusal.detail = Some("Its plan was made by an older version and has other parts.".into());
                    refusal.hint = Some("Create another table with these columns, and INSERT INTO .. SELECT.".into());
                    return Err(refusal);
                }
                Some(Arc::new(graph))
            }
            None => None,
        };
        let now = ObjectId(self.next_object);
        let mut altered = Relation { name: known.name.clone(), schema_name: known.schema_name.clone(), table: known.table, ..new.clone() };
        for (until, _) in altered.columns.iter_mut().flat_map(|c| &mut c.history).filter(|(until, _)| until.0 == 0) {
            *until = now;
        }
        let renamed: Vec<(String, Option<String>)> = from
            .iter()
            .zip(&altered.columns)
            .filter(|(old, new)| old.name != new.name)
            .map(|(old, new)| (old.name.clone(), Some(new.name.clone()).filter(|_| !new.hidden)))
            .collect();
        let catalog = self.change_catalog();
        for (old, new_name) in renamed {
            if let Some(comment) = catalog.comments.remove(&(new.id, Some(old.clone())))
                && let Some(name) = &new_name
            {
                catalog.comments.insert((new.id, Some(name.clone())), comment);
            }
            catalog.relations.retain(|_, r| {
                let mut owner = r.sequence.as_ref().and_then(|s| s.owner.clone());
                let Some((table, column)) = owner.as_mut().filter(|(table, column)| *table == new.id && *column == old) else {
                    return true;
                };
                let Some(name) = &new_name else { return false };
                (*table, *column) = (new.id, name.clone());
                if let Some(sequence) = &mut Arc::make_mut(r).sequence {
                    sequence.owner = owner;
                }
                true
            });
        }
        catalog.relations.insert(new.id, Arc::new(altered));
        if let (Some(graph), Some(job)) = (graph, catalog.jobs.get_mut(&new.id.into())) {
            Arc::make_mut(job).graph = graph;
        }
        Ok(Outcome::Done)
    }

    fn committed(&self, table: TableId) -> Epoch {
        self.version.committed.get(&table).copied().unwrap_or(Epoch::ZERO)
    }

    fn live_tables(&self) -> BTreeSet<TableId> {
        self.catalog.jobs.values().flat_map(|j| j.graph.tables.iter().map(|t| t.id)).collect()
    }

    pub(crate) fn change_catalog(&mut self) -> &mut Catalog {
        let catalog = Arc::make_mut(&mut self.catalog);
        catalog.version += 1;
        catalog
    }

    fn change_version(&mut self, delta: &VersionDelta) -> bool {
        match self.version.apply(delta) {
            Some(next) => {
                self.version = Arc::new(next);
                true
            }
            None => false,
        }
    }
}

/// Other options for a connector, wherever it runs.
fn configure(catalog: &mut Catalog, id: ObjectId, options: BTreeMap<String, String>, definition: String) {
    let Some(relation) = catalog.relations.get_mut(&id).map(Arc::make_mut) else { return };
    relation.definition = definition;
    let Some(spec) = &mut relation.spec else { return };
    spec.options = options;
    let spec = spec.clone();
    for job in catalog.jobs.values_mut() {
        let mut graph = job.graph.as_ref().clone();
        if graph.configure(id, &spec) {
            Arc::make_mut(job).graph = Arc::new(graph);
        }
    }
}

fn dependents_refusal(relation: &Relation, dependents: &[&Arc<Relation>]) -> Refusal {
    let what = format!("{} {}", relation.kind.name(), relation.name);
    let mut refusal = Refusal::new(RefusalCode::DependentObjects, format!("cannot drop {what} because other objects depend on it"));
    let lines: Vec<String> = dependents.iter().map(|d| format!("{} {} depends on {what}", d.kind.name(), d.name)).collect();
    refusal.detail = Some(lines.join("\n"));
    refusal.hint = Some("Use DROP ... CASCADE to drop the dependent objects too.".into());
    refusal
}
