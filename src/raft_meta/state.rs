//! The replicated state machine: catalog, version, allocators.
//!
//! `apply` is a pure function of state and command: no I/O, no clock, no randomness, ordered maps
//! only. Replicas that applied the same log are equal byte by byte. Every refusal leaves the state
//! as it was.

use crate::command::{
    ChangeOutcome, ChangeRejection, EpochCommit, MetaChange, MetaCommand, NewRelation,
    RejectionCode,
};
use crate::store_record::StoreRecord;
use eddyline_protocol::advisory::AdvisoryLocks;
use eddyline_protocol::backfill::FailedJob;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::model_cap::ModelUsage;
use eddyline_protocol::node::{NodeInfo, NodeRole};
use eddyline_protocol::persistent::PersistentMap;
use eddyline_protocol::plan::NextIds;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{
    Catalog, Frontier, Frontiers, Job, JobStatus, Relation, StoreVersion, VersionDelta,
    catalog::DEFAULT_SCHEMA, codec,
};
use eddyline_types::{Epoch, Error, JobId, NodeId, ObjectId, Result, SqlState, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Everything that Raft replicates. Clones share the catalog and the version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaState {
    pub catalog: Arc<Catalog>,
    /// Files and committed epochs.
    pub version: Arc<StoreVersion>,
    /// First free numbers of fragments, edges, operators and tables.
    pub next: NextIds,
    /// First free number of relations.
    pub next_object: u32,
    /// Epochs up to this one may have been handed out: a new leader starts above.
    pub reserved: Epoch,
    /// Compute nodes by number, with their address (one process so far: empty).
    pub workers: BTreeMap<u64, String>,
    /// The last committed epoch of each job's newest generations, oldest first. A generation ends
    /// with a rollback: epochs that were handed out in it and are later than its end are lost,
    /// whatever was committed since.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub generations: PersistentMap<JobId, Vec<(u64, Epoch)>>,
    /// How many commands were applied: says which of two states is newer.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub commands: u64,
    /// The number of coordinator starts.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub leads: u64,
    /// The node of the latest coordinator.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub leader: NodeId,
    /// The cluster id; 0: not bootstrapped.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub cluster: u64,
    /// Encrypts the catalog's secrets. A standalone server keeps its key in a file.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub key: Vec<u8>,
    /// The cluster's nodes; empty for a standalone server.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// The last node id allocated.
    #[serde(deserialize_with = "codec::since::<6, _, _>")]
    pub last_node: u32,
    /// The newest codec version that every node is known to read; 0 in the state of b363a0d.
    #[serde(deserialize_with = "codec::since::<11, _, _>")]
    pub codec: u8,
    #[serde(
        deserialize_with = "codec::since::<27, _, _>",
        serialize_with = "codec::added_in::<27, _, _>"
    )]
    pub advisory_locks: AdvisoryLocks,
    /// No committed row has this ID or a higher one; 0: none was reserved yet.
    #[serde(
        deserialize_with = "codec::since::<27, _, _>",
        serialize_with = "codec::added_in::<27, _, _>"
    )]
    pub next_row_id: u64,
    #[serde(
        deserialize_with = "codec::since::<27, _, _>",
        serialize_with = "codec::added_in::<27, _, _>"
    )]
    pub store: StoreRecord,
    /// The shards of a job may be adopted only if this attempt or a later one has built them.
    #[serde(
        deserialize_with = "codec::since::<27, _, _>",
        serialize_with = "codec::added_in::<27, _, _>"
    )]
    pub void_shards: PersistentMap<JobId, u64>,
    /// By the name of a connection that has caps.
    #[serde(
        deserialize_with = "codec::since::<27, _, _>",
        serialize_with = "codec::added_in::<27, _, _>"
    )]
    pub model_usage: PersistentMap<String, ModelUsage>,
}

/// Generations retained per job. Commit waiters time out long before this many have passed.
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
            catalog: Arc::new(Catalog {
                schemas: vec![DEFAULT_SCHEMA.to_owned()],
                ..Catalog::default()
            }),
            version: Arc::default(),
            next: NextIds::default(),
            next_object: 1,
            reserved: Epoch::ZERO,
            workers: BTreeMap::new(),
            generations: PersistentMap::new(),
            commands: 0,
            leads: 0,
            leader: NodeId::default(),
            cluster: 0,
            key: Vec::new(),
            nodes: BTreeMap::new(),
            last_node: 0,
            codec: 0,
            advisory_locks: AdvisoryLocks::default(),
            next_row_id: 0,
            store: StoreRecord::default(),
            void_shards: PersistentMap::new(),
            model_usage: PersistentMap::new(),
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

    /// Applies a command; `term` is that of its log entry. Returns one outcome per change. A
    /// command proposed in another term is rejected as a whole, since it was based on stale state.
    pub fn apply(&mut self, command: &MetaCommand, term: u64) -> Vec<ChangeOutcome> {
        self.commands += 1;
        if command.term != term {
            let rejection = ChangeRejection::new(
                RejectionCode::Deposed,
                "the change was decided by a deposed leader",
            );
            return vec![ChangeOutcome::Rejected(rejection); command.changes.len()];
        }
        command
            .changes
            .iter()
            .map(|change| self.apply_change(change).unwrap_or_else(ChangeOutcome::Rejected))
            .collect()
    }

    fn apply_change(&mut self, change: &MetaChange) -> Result<ChangeOutcome, ChangeRejection> {
        match change {
            MetaChange::CreateRelation(new) => self.create(new),
            MetaChange::SetJobStatus { jobs, status } => {
                self.set_status(jobs, status);
                Ok(ChangeOutcome::Done)
            }
            MetaChange::DropRelations { ids } => self.drop_relations(ids),
            MetaChange::CommitEpoch(commit) if commit.changes.is_empty() => {
                self.commit_epoch(commit)
            }
            MetaChange::CommitEpoch(commit) => {
                let mut next = self.clone();
                next.commit_epoch(commit)?;
                next.apply_all(&commit.changes).inspect(|_| *self = next)
            }
            MetaChange::CommitCompaction { delta } => self.commit_compaction(delta),
            MetaChange::AdvanceFence(fence) => {
                self.version = Arc::new(self.version.fenced(fence));
                Ok(ChangeOutcome::Done)
            }
            MetaChange::EnableCodec(version) => {
                self.enable_codec(*version);
                Ok(ChangeOutcome::Done)
            }
            MetaChange::Migrate(new) => {
                (self.catalog, self.version) =
                    (Arc::new(new.catalog.clone()), Arc::new(new.version.clone()));
                Ok(ChangeOutcome::Done)
            }
            MetaChange::Catalog(change) => self.change_objects(change),
            MetaChange::Register { node, info } => self.register(*node, info),
            MetaChange::Restore { state, cluster, key } => self.restore(state, *cluster, key),
            MetaChange::Remove { node } => match self.nodes.remove(node) {
                Some(_) => self.discard(|staging| staging.node == *node),
                None => Err(ChangeRejection::new(
                    RejectionCode::UndefinedObject,
                    format!("node {node} does not exist"),
                )),
            },
            MetaChange::Lead { node } => {
                (self.leads, self.leader) = (self.leads + 1, *node);
                Ok(ChangeOutcome::Done)
            }
            MetaChange::Bootstrap { cluster, key } if self.cluster == 0 => {
                (self.cluster, self.key) = (*cluster, key.clone());
                Ok(ChangeOutcome::Done)
            }
            MetaChange::Bootstrap { .. } => Err(ChangeRejection::new(
                RejectionCode::DuplicateObject,
                "the cluster has an identity already",
            )),
            MetaChange::VoidShards { jobs, below } => Ok(self.void(jobs, *below)),
            MetaChange::ReserveRowIds { below } => {
                self.next_row_id = self.next_row_id.max(*below);
                Ok(ChangeOutcome::Done)
            }
            MetaChange::ReserveEpochs { upto } => {
                self.reserved = self.reserved.max(*upto);
                Ok(ChangeOutcome::Done)
            }
        }
    }

    fn void(&mut self, jobs: &[JobId], below: u64) -> ChangeOutcome {
        for job in jobs.iter().filter(|job| self.catalog.jobs.contains_key(job)) {
            let known = self.void_shards.entry(*job).or_default();
            *known = below.max(*known);
        }
        ChangeOutcome::Done
    }

    /// Nodes that run shards.
    pub fn compute_nodes(&self) -> BTreeSet<NodeId> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.has_role(NodeRole::Compute))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Brings the committed frontiers of an earlier state up to this one.
    pub fn advance_frontiers(&self, earlier: &MetaState, frontiers: &mut Frontiers) {
        let committed = self.generations.changes_since(&earlier.generations).map(|(job, _)| job);
        for id in self
            .catalog
            .jobs
            .changes_since(&earlier.catalog.jobs)
            .map(|(job, _)| job)
            .chain(committed)
        {
            let Some(job) = self.catalog.jobs.get(&id) else {
                frontiers.jobs.remove(&id);
                continue;
            };
            let committed =
                job.graph.tables.iter().map(|t| self.committed(t.id)).max().unwrap_or_default();
            let generation = self
                .generations
                .get(&id)
                .and_then(|ends| ends.last())
                .map_or(0, |(generation, _)| *generation);
            frontiers.jobs.insert(id, Frontier { collected: committed, committed, generation });
        }
    }

    fn restore(
        &mut self,
        backup: &[u8],
        cluster: u64,
        key: &[u8],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        if self.cluster != 0 || !self.catalog.relations.is_empty() {
            return Err(ChangeRejection::new(
                RejectionCode::DuplicateObject,
                "a backup can be restored only into a new cluster",
            ));
        }
        let old = Self::decode(backup).map_err(|e| {
            ChangeRejection::new(RejectionCode::Stale, format!("the backup cannot be read: {e}"))
        })?;
        // Coordinator numbers are part of generations and must never be reused.
        let (commands, leads, leader) =
            (self.commands.max(old.commands), self.leads.max(old.leads) + 1, self.leader);
        // The backup's nodes are not part of the new cluster.
        *self = MetaState {
            commands,
            leads,
            leader,
            cluster,
            key: key.to_vec(),
            nodes: BTreeMap::new(),
            last_node: 0,
            advisory_locks: AdvisoryLocks::default(),
            ..old
        };
        self.discard(|_| true)
    }

    fn register(
        &mut self,
        node: Option<NodeId>,
        info: &NodeInfo,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        if let Some(id) = node {
            if !self.nodes.contains_key(&id) {
                let message = format!("node {id} does not belong to the cluster any more");
                let mut rejection = ChangeRejection::new(RejectionCode::UndefinedObject, message);
                rejection.hint =
                    Some("Start it with an empty data directory: it joins as a new node.".into());
                return Err(rejection);
            }
            if !info.is_drained {
                // It has restarted.
                self.unlock_where(|_, lock| lock.node == id);
            }
            self.nodes.insert(id, info.clone());
            return Ok(ChangeOutcome::Registered(id));
        }
        // An earlier node at this address has lost its data directory.
        self.nodes.retain(|_, known| known.address != info.address);
        self.last_node += 1;
        self.nodes.insert(NodeId(self.last_node), info.clone());
        Ok(ChangeOutcome::Registered(NodeId(self.last_node)))
    }

    pub(crate) fn create(&mut self, new: &NewRelation) -> Result<ChangeOutcome, ChangeRejection> {
        let mut relation = new.relation.clone();
        for id in &relation.depends_on {
            self.check_readable(*id)?;
        }
        if new.staging.is_none() {
            std::iter::once(&relation)
                .chain(&new.sequences)
                .try_for_each(|new| self.check_place(new))?;
        }
        let id = ObjectId(self.next_object);
        relation
            .rules
            .foreign_keys
            .iter_mut()
            .filter(|key| key.parent == ObjectId(0))
            .for_each(|key| key.parent = id);
        relation.id = id;
        let mut job = None;
        if let Some(graph) = &new.graph {
            let first_table = self.next.table;
            let mut next = self.next;
            let mut graph = graph.clone();
            if !graph.renumber(id.into(), &mut next, |upstream| self.catalog.output_of(upstream)) {
                return Err(ChangeRejection::new(
                    RejectionCode::BrokenGraph,
                    "the plan reads a relation that does not exist",
                ));
            }
            if let Some(table) = &mut relation.table {
                table.0 += first_table - 1;
            }
            self.next = NextIds { table: next.table + new.spare_tables, ..next };
            job = Some(Job {
                id: id.into(),
                status: JobStatus::Creating,
                parallelism: new.parallelism.max(1),
                graph: Arc::new(graph),
                options: new.options,
            });
        }
        let first_sequence = self.next_object + 1;
        self.next_object = first_sequence + new.sequences.len() as u32;
        let ids = (id.0..self.next_object).map(ObjectId);
        let catalog = self.change_catalog();
        catalog.failed_jobs.retain(|_, failed| {
            (&failed.schema_name, &failed.name) != (&relation.schema_name, &relation.name)
        });
        if let Some(staging) = &new.staging {
            catalog.staged.extend(ids.map(|id| (id, staging.clone())));
        } else if let Some(privileges) = catalog.initial_acl(&relation) {
            catalog.grants.insert(PrivilegeObject::Relation(id), privileges);
        }
        catalog.relations.insert(id, Arc::new(relation));
        for (number, new) in new.sequences.iter().enumerate() {
            let mut sequence = new.clone();
            sequence.id = ObjectId(first_sequence + number as u32);
            if let Some((table, _)) = sequence.sequence_mut().and_then(|s| s.owner.as_mut()) {
                *table = id;
            }
            catalog.relations.insert(sequence.id, Arc::new(sequence));
        }
        if let Some(job) = job {
            catalog.jobs.insert(job.id, Arc::new(job));
        }
        // A staged job may have options that its transaction has not committed yet.
        if new.staging.is_none() {
            crate::objects::refresh_source_options(catalog, id);
        }
        self.start_subscription(id);
        self.hold_new_table(id);
        Ok(ChangeOutcome::Created(id))
    }

    /// Whether a new relation may read this one.
    fn check_readable(&self, id: ObjectId) -> Result<(), ChangeRejection> {
        let Some(relation) =
            self.catalog.relations.get(&id).filter(|r| self.catalog.is_visible(r.id))
        else {
            let message = format!("relation with ID {id} does not exist");
            let mut rejection = ChangeRejection::new(RejectionCode::UndefinedTable, message);
            rejection.detail = Some("It was dropped while the statement was being planned.".into());
            return Err(rejection);
        };
        match self.catalog.jobs.get(&id.into()).map(|j| &j.status) {
            Some(JobStatus::Quarantined { reason }) => {
                let message =
                    format!("{} \"{}\" is quarantined", relation.kind().name(), relation.name);
                let mut rejection = ChangeRejection::new(RejectionCode::Quarantined, message);
                rejection.detail = Some(reason.clone());
                rejection.hint = Some("Fix the cause, then run RECOVER.".into());
                Err(rejection)
            }
            Some(JobStatus::Running | JobStatus::Creating) | None => Ok(()),
        }
    }

    pub(crate) fn set_status(&mut self, jobs: &[JobId], status: &JobStatus) {
        let changed: Vec<JobId> = jobs
            .iter()
            .copied()
            .filter(|id| self.catalog.jobs.get(id).is_some_and(|j| j.status != *status))
            .collect();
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

    fn with_staged_dependents(&self, ids: &[ObjectId]) -> BTreeSet<ObjectId> {
        let mut ids: BTreeSet<ObjectId> = ids.iter().copied().collect();
        let mut open = Vec::from_iter(ids.iter().copied());
        while let Some(id) = open.pop() {
            open.extend(
                self.catalog
                    .dependents(id)
                    .map(|r| r.id)
                    .filter(|id| self.catalog.staged.contains_key(id) && ids.insert(*id)),
            );
        }
        ids
    }

    /// Also drops staged relations that depend on them, whose transactions will fail.
    pub(crate) fn drop_relations(
        &mut self,
        ids: &[ObjectId],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let named = ids;
        let mut ids = self.with_staged_dependents(ids);
        for id in &ids {
            let Some(relation) = self.catalog.relations.get(id) else {
                return Err(ChangeRejection::new(
                    RejectionCode::UndefinedTable,
                    format!("relation with ID {id} does not exist"),
                ));
            };
            let all = self
                .catalog
                .dependents(*id)
                .chain(self.catalog.referencing(*id).map(|(child, _)| child));
            let dependents: Vec<&Arc<Relation>> = all.filter(|d| !ids.contains(&d.id)).collect();
            if !dependents.is_empty() {
                return Err(dependents_rejection(relation, &dependents));
            }
        }
        let is_owned =
            |r: &&Arc<Relation>| r.owning_table().is_some_and(|table| ids.contains(&table));
        let owned: Vec<ObjectId> =
            self.catalog.relations.values().filter(is_owned).map(|r| r.id).collect();
        ids.extend(owned);
        let catalog = self.change_catalog();
        let error = Error::user(
            SqlState::UNDEFINED_OBJECT,
            "an object that it reads was dropped or replaced",
        );
        let orphans = catalog.pending_replacements().filter(|(new, pending)| {
            catalog.is_background(new.id)
                && ids.contains(&new.id)
                && !named.contains(&new.id)
                && !ids.contains(&pending.old)
        });
        let failures: Vec<_> =
            orphans.map(|(new, _)| (new.id, Arc::new(FailedJob::new(new, &error)))).collect();
        catalog.failed_jobs.extend(failures);
        catalog.staged.retain(|id, _| !ids.contains(id));
        catalog.followed.retain(|relation, _| !ids.contains(relation));
        catalog.rejections.retain(|job, _| !ids.contains(job));
        catalog.holds.retain(|table, _| !ids.contains(table));
        catalog.faults.retain(|relation, _| !ids.contains(relation));
        catalog.lagging.retain(|job, _| !ids.contains(&ObjectId::from(*job)));
        catalog.incomplete.retain(|source| !ids.contains(source));
        catalog.comments.retain(|(relation, _), _| !ids.contains(relation));
        let mut tables = Vec::new();
        for id in &ids {
            catalog.relations.remove(id);
            if let Some(job) = catalog.jobs.remove(&JobId::from(*id)) {
                tables.extend(job.table_ids());
            }
        }
        catalog.remove_orphaned_acls();
        tables.retain(|table| catalog.replaced.values().all(|old| old.table.id != *table));
        self.generations.retain(|job, _| !ids.contains(&ObjectId::from(*job)));
        self.void_shards.retain(|job, _| !ids.contains(&ObjectId::from(*job)));
        if !tables.is_empty() {
            self.change_version(&VersionDelta { dropped: tables, ..VersionDelta::default() });
        }
        Ok(self.expire_predecessors(0))
    }

    /// Rejects a commit that names a file which garbage collection may have deleted.
    fn check_fence(&self, delta: &VersionDelta) -> Result<(), ChangeRejection> {
        match self.version.fenced_file(delta) {
            Some(file) => Err(ChangeRejection::new(
                RejectionCode::Fenced,
                format!("the commit is too late: {file} was released for deletion"),
            )),
            None => Ok(()),
        }
    }

    fn commit_epoch(&mut self, commit: &EpochCommit) -> Result<ChangeOutcome, ChangeRejection> {
        self.check_fence(&commit.delta)?;
        // Commands of the first release do not name their jobs.
        let mut live = match commit.generations.as_slice() {
            [] => tables_of(self.catalog.jobs.values()),
            jobs => tables_of(jobs.iter().filter_map(|(job, _)| self.catalog.jobs.get(job))),
        };
        for change in &commit.changes {
            if let CatalogChange::Rewire { graphs: Some([_, new]), .. } = change {
                live.extend(new.tables.iter().map(|converted| converted.id));
            }
        }
        let mut delta = commit.delta.clone();
        // Jobs may have been dropped while their last checkpoint was on its way.
        delta.committed.retain(|(table, _)| live.contains(table));
        delta.logged.retain(|block| live.contains(&block.table));
        delta.dropped = delta
            .added
            .iter()
            .flat_map(|(_, sst)| sst.tables.iter().map(|t| t.table))
            .filter(|table| !live.contains(table) && !self.catalog.has_table(*table))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        if let Some((table, _)) =
            delta.committed.iter().find(|(table, epoch)| *epoch <= self.committed(*table))
        {
            return Err(ChangeRejection::new(
                RejectionCode::Stale,
                format!(
                    "epoch {} of domain {} is not after the committed epoch {} of table {table}",
                    commit.epoch,
                    commit.domain,
                    self.committed(*table)
                ),
            ));
        }
        if !self.change_version(&delta) {
            return Err(ChangeRejection::new(
                RejectionCode::Stale,
                "the checkpoint removes files that are not there",
            ));
        }
        let ready: Vec<JobId> = commit
            .ready
            .iter()
            .copied()
            .filter(|id| self.catalog.jobs.get(id).is_some_and(|j| j.status == JobStatus::Creating))
            .collect();
        self.set_status(&ready, &JobStatus::Running);
        for (job, generation) in
            commit.generations.iter().filter(|(job, _)| self.catalog.jobs.contains_key(job))
        {
            note_end(self.generations.entry(*job).or_default(), *generation, commit.epoch);
        }
        Ok(ChangeOutcome::Done)
    }

    fn commit_compaction(
        &mut self,
        delta: &VersionDelta,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        self.check_fence(delta)?;
        let mut live = tables_of(self.catalog.jobs.values());
        live.extend(self.catalog.replaced.values().map(|old| old.table.id));
        let mut delta = delta.clone();
        delta.committed.clear();
        delta.dropped = delta
            .added
            .iter()
            .flat_map(|(_, sst)| sst.tables.iter().map(|t| t.table))
            .filter(|table| !live.contains(table))
            .collect();
        if self.change_version(&delta) {
            Ok(ChangeOutcome::Done)
        } else {
            Err(ChangeRejection::new(RejectionCode::Stale, "an input of the compaction is gone"))
        }
    }

    pub(crate) fn committed(&self, table: TableId) -> Epoch {
        self.version.committed.get(&table).copied().unwrap_or(Epoch::ZERO)
    }

    pub(crate) fn change_catalog(&mut self) -> &mut Catalog {
        let catalog = Arc::make_mut(&mut self.catalog);
        catalog.version += 1;
        catalog
    }

    pub(crate) fn change_version(&mut self, delta: &VersionDelta) -> bool {
        match self.version.apply(delta) {
            Some(next) => {
                self.version = Arc::new(next);
                true
            }
            None => false,
        }
    }
}

fn tables_of<'j>(jobs: impl Iterator<Item = &'j Arc<Job>>) -> BTreeSet<TableId> {
    jobs.flat_map(|job| job.table_ids()).collect()
}

fn dependents_rejection(relation: &Relation, dependents: &[&Arc<Relation>]) -> ChangeRejection {
    let what = format!("{} {}", relation.kind().name(), relation.name);
    let mut rejection = ChangeRejection::new(
        RejectionCode::DependentObjects,
        format!("cannot drop {what} because other objects depend on it"),
    );
    let lines: Vec<String> = dependents
        .iter()
        .map(|d| format!("{} {} depends on {what}", d.kind().name(), d.name))
        .collect();
    rejection.detail = Some(lines.join("\n"));
    rejection.hint = Some("Use DROP ... CASCADE to drop the dependent objects too.".into());
    rejection
}
