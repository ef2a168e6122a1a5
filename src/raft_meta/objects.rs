//! Catalog changes in the replicated state: each is checked and applied in one place.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::history::Rule;
use crate::state::MetaState;
use eddyline_protocol::RelationBody;
use eddyline_protocol::backfill::{FailedJob, JobOptions};
use eddyline_protocol::catalog::{CatalogChange, ConnectionDef, SecretDef, secret_reference};
use eddyline_protocol::database::split_schema;
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::model_cap::ModelSpend;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::sequence::Sequence;
use eddyline_protocol::{Catalog, ColumnDef, FragmentHead, Relation};
use eddyline_types::{JobId, ObjectId};
use std::collections::BTreeMap;
use std::sync::Arc;

type ChangeResult = Result<ChangeOutcome, ChangeRejection>;

/// Entries of `Catalog::failed_jobs`.
const KEPT_FAILURES: usize = 100;

fn duplicate(kind: &str, name: &str) -> ChangeRejection {
    ChangeRejection::new(
        RejectionCode::DuplicateObject,
        format!("{kind} \"{name}\" already exists"),
    )
}

fn undefined(kind: &str, name: &str) -> ChangeRejection {
    ChangeRejection::new(
        RejectionCode::UndefinedObject,
        format!("{kind} \"{name}\" does not exist"),
    )
}

fn missing(id: ObjectId) -> ChangeRejection {
    ChangeRejection::new(
        RejectionCode::UndefinedTable,
        format!("relation with ID {id} does not exist"),
    )
}

fn in_use(what: String, detail: String) -> ChangeRejection {
    let message = format!("cannot drop {what} because other objects depend on it");
    ChangeRejection {
        detail: Some(detail),
        ..ChangeRejection::new(RejectionCode::DependentObjects, message)
    }
}

impl MetaState {
    pub(crate) fn change_objects(&mut self, change: &CatalogChange) -> ChangeResult {
        use CatalogChange as C;
        match change {
            C::CreateSchema(name) => self.create_schema(name),
            C::DropSchema(name) => self.drop_schema(name),
            C::SetSecret(name, secret, replace) => self.set_secret(name, secret, *replace),
            C::DropSecret(name) => self.drop_secret(name),
            C::CreateConnection(name, connection) => self.create_connection(name, connection),
            C::DropConnection(name) => self.drop_connection(name),
            C::Configure { relation, options, definition } => {
                self.set_connector_options(*relation, options, definition)
            }
            C::Relocate { schemas, moved, rewritten } => {
                self.relocate(schemas, moved.as_deref(), rewritten)
            }
            C::Rename { relation, name, texts } => self.rename(*relation, name, texts),
            C::SetParallelism { relation, shards } => self.set_parallelism(*relation, *shards),
            C::Comment { relation, column, text } => self.set_comment(*relation, column, text),
            C::ConfirmSink(sink) => self.confirm_sink(*sink),
            C::SetIncomplete { source, is_incomplete: true } => self.mark_incomplete(*source),
            C::SetIncomplete { source, .. } => self.edit(|c| c.incomplete.remove(source)),
            C::AddLabel { relation, labels } => self.add_label(*relation, labels),
            C::SetRole { name, verifier, replace, options } => {
                self.set_role(name, verifier.as_deref(), *replace, *options)
            }
            C::DropRoles(names) => self.drop_roles(names),
            C::Grant { is_grant, privileges, roles } => self.grant(*is_grant, privileges, roles),
            C::SetMembers { is_grant, roles, members } => {
                self.set_members(*is_grant, roles, members)
            }
            C::SetOwner { object, owner } => self.set_owner(object, owner),
            C::CreateToken(name, token) => self.create_token(name, token),
            C::DropToken(name) => self.drop_token(name),
            C::GrantDefault { is_grant, on, privileges, roles } => {
                self.alter_default_privileges(*is_grant, on, privileges, roles)
            }
            C::SetSequence { relation, from, to } => self.set_sequence(*relation, from, to),
            C::AlterTable { relation, graph, from } => {
                self.alter_table(relation, graph.as_deref(), from)
            }
            C::Follow { relation, now_ms, until_ms } => self.follow(*relation, *now_ms, *until_ms),
            C::Swap { pairs } => self.swap(pairs),
            C::SetCursor { relation, cursor, epoch } => self.set_cursor(*relation, cursor, *epoch),
            C::AdvanceCursor { relation, cursor, epoch, rows } => {
                self.advance_cursor(*relation, cursor, *epoch, *rows)
            }
            C::Batch(changes) => self.apply_all(changes),
            C::Publish(ids) => self.publish(ids),
            C::Drop(ids) => self.drop_relations(ids),
            C::Expect { relation, readers } => self.expect(relation, readers.as_deref()),
            C::Supersede { pairs } => self.supersede(pairs),
            C::Discard { node, transaction } => self.discard(|of| {
                of.node == *node && transaction.is_none_or(|id| id == of.transaction)
            }),
            C::CreateDatabase { name, owner } => self.create_database(name, owner),
            C::DropDatabase(name) => self.drop_database(name),
            C::Notify(notifications) => Ok(self.notify(notifications)),
            C::Rewire { relation, graphs } => self.rewire(relation, graphs.as_ref()),
            C::SetBackfillRateLimit { relation, rows_per_second } => {
                self.set_backfill_rate_limit(*relation, *rows_per_second)
            }
            C::PauseSources { jobs, until_ms } => {
                self.set_job_options(jobs, |options| options.sources_paused_until_ms = *until_ms)
            }
            C::SetFailedJob(id, failed) => self.set_failed_job(*id, failed),
            C::Advisory(change) => self.change_advisory_locks(change),
            C::Store(change) => Ok(self.change_store(change)),
            C::Spend(spend) => self.spend(spend),
            C::Rejections(change) => self.change_rejections(change),
            C::SetHolds(holds) => Ok(self.set_holds(holds)),
            // The commit gate acts on it.
            C::Handover(_) => Ok(ChangeOutcome::Done),
            C::Lag(change) => self.change_lag(change),
            C::Group(change) => self.change_group(change),
            C::SetFaults(faults) => self.set_faults(faults),
            C::ExpirePredecessors(now_ms) => Ok(self.expire_predecessors(*now_ms)),
        }
    }

    fn create_schema(&mut self, name: &String) -> ChangeResult {
        if self.catalog.schemas.contains(name) {
            return Err(duplicate("schema", name));
        }
        self.edit(|catalog| catalog.schemas.push(name.clone()))
    }

    fn create_connection(&mut self, name: &str, connection: &ConnectionDef) -> ChangeResult {
        if self.catalog.connections.contains_key(name) {
            return Err(duplicate("connection", name));
        }
        self.edit(|catalog| catalog.connections.insert(name.to_owned(), connection.clone()))
    }

    fn drop_connection(&mut self, name: &str) -> ChangeResult {
        if !self.catalog.connections.contains_key(name) {
            return Err(undefined("connection", name));
        }
        self.model_usage.remove(name);
        self.edit(|catalog| catalog.connections.remove(name))
    }

    fn spend(&mut self, spend: &ModelSpend) -> ChangeResult {
        let name = &spend.connection;
        let before = self.model_usage.get(name).copied().unwrap_or_default();
        let after = spend.added_to(before).map_err(|(option, cap)| {
            let message =
                format!("connection \"{name}\" has reached {option} = {cap} for this period");
            ChangeRejection::new(RejectionCode::CapReached, message)
        })?;
        self.model_usage.insert(name.clone(), after);
        Ok(ChangeOutcome::Done)
    }

    fn set_connector_options(
        &mut self,
        relation: ObjectId,
        options: &BTreeMap<String, String>,
        definition: &str,
    ) -> ChangeResult {
        if self.catalog.relations.get(&relation).is_none_or(|r| r.spec().is_none()) {
            return Err(missing(relation));
        }
        self.edit(|catalog| configure(catalog, relation, options.clone(), definition.to_owned()))
    }

    fn set_parallelism(&mut self, relation: ObjectId, shards: u32) -> ChangeResult {
        let job = JobId::from(relation);
        if !self.catalog.jobs.contains_key(&job) {
            return Err(missing(relation));
        }
        self.edit(|catalog| {
            catalog.jobs.get_mut(&job).map(|job| Arc::make_mut(job).parallelism = shards)
        })
    }

    fn set_comment(
        &mut self,
        relation: ObjectId,
        column: &Option<String>,
        text: &Option<String>,
    ) -> ChangeResult {
        if !self.catalog.relations.contains_key(&relation) {
            return Err(missing(relation));
        }
        let key = (relation, column.clone());
        self.edit(|catalog| match text {
            Some(text) => catalog.comments.insert(key, text.clone()),
            None => catalog.comments.remove(&key),
        })
    }

    fn confirm_sink(&mut self, sink: ObjectId) -> ChangeResult {
        self.edit(|catalog| {
            catalog
                .forks
                .iter_mut()
                .for_each(|fork| Arc::make_mut(fork).confirmed_sinks.extend([sink]))
        })
    }

    fn mark_incomplete(&mut self, source: ObjectId) -> ChangeResult {
        self.edit(|catalog| catalog.incomplete.extend(catalog.relations.get(&source).map(|r| r.id)))
    }

    fn add_label(&mut self, relation: ObjectId, labels: &[String]) -> ChangeResult {
        crate::types::check_label(&self.catalog, relation, labels)?;
        self.edit(|catalog| catalog.set_labels(relation, labels))
    }

    /// The limit also applies to a pending replacement of the relation.
    fn set_backfill_rate_limit(&mut self, relation: ObjectId, limit: Option<u64>) -> ChangeResult {
        let replacements = self
            .catalog
            .pending_replacements()
            .filter(|(_, pending)| pending.old == relation)
            .map(|(new, _)| new.id);
        let jobs: Vec<ObjectId> = replacements.chain([relation]).collect();
        self.set_job_options(&jobs, |options| options.backfill_rate_limit = limit)
    }

    fn set_failed_job(&mut self, id: ObjectId, failed: &Arc<FailedJob>) -> ChangeResult {
        self.edit(|catalog| {
            catalog.failed_jobs.insert(id, failed.clone());
            (catalog.failed_jobs.len() > KEPT_FAILURES).then(|| catalog.failed_jobs.pop_first())
        })
    }

    fn set_faults(&mut self, faults: &[(ObjectId, Option<RelationFault>)]) -> ChangeResult {
        self.edit(|catalog| {
            for (id, fault) in faults {
                catalog.faults.remove(id);
                catalog.faults.extend(
                    fault
                        .clone()
                        .filter(|_| catalog.relations.contains_key(id))
                        .map(|fault| (*id, fault)),
                );
            }
        })
    }

    /// Applies a change that has passed its checks.
    fn edit<T>(&mut self, change: impl FnOnce(&mut Catalog) -> T) -> ChangeResult {
        let catalog = self.change_catalog();
        change(catalog);
        catalog.remove_orphaned_acls();
        Ok(ChangeOutcome::Done)
    }

    fn set_job_options(
        &mut self,
        jobs: &[ObjectId],
        change: impl Fn(&mut JobOptions),
    ) -> ChangeResult {
        self.edit(|catalog| {
            catalog.jobs.update_where(
                |job| jobs.contains(&job.id.into()),
                |job| change(&mut Arc::make_mut(job).options),
            )
        })
    }

    fn drop_schema(&mut self, name: &String) -> ChangeResult {
        let catalog = &self.catalog;
        if !catalog.schemas.contains(name) {
            return Err(ChangeRejection::new(
                RejectionCode::UndefinedSchema,
                format!("schema \"{name}\" does not exist"),
            ));
        }
        if let Some(relation) = catalog
            .relations
            .values()
            .find(|r| r.schema_name == *name && !catalog.staged.contains_key(&r.id))
        {
            return Err(in_use(
                format!("schema {name}"),
                format!("{} {} is in it", relation.kind().name(), relation.name),
            ));
        }
        self.edit(|catalog| {
            catalog.schemas.retain(|s| s != name);
            catalog.schema_owners.remove(name);
            catalog
                .default_privileges
                .retain(|default_privileges, _| default_privileges.schema.as_ref() != Some(name));
        })
    }

    fn set_secret(&mut self, name: &str, secret: &SecretDef, replace: bool) -> ChangeResult {
        let owner = match (self.catalog.secrets.get(name), replace) {
            (Some(_), false) => return Err(duplicate("secret", name)),
            (None, true) => return Err(undefined("secret", name)),
            // Altering a secret does not change its owner.
            (known, _) => known.unwrap_or(secret).owner.clone(),
        };
        self.edit(|catalog| {
            catalog.secrets.insert(name.to_owned(), SecretDef { owner, ..secret.clone() })
        })
    }

    fn drop_secret(&mut self, name: &str) -> ChangeResult {
        let catalog = &self.catalog;
        if !catalog.secrets.contains_key(name) {
            return Err(undefined("secret", name));
        }
        let reference = secret_reference(name);
        let uses = |options: &BTreeMap<String, String>| options.values().any(|v| *v == reference);
        let mut published =
            catalog.relations.values().filter(|r| !catalog.staged.contains_key(&r.id));
        let relation = published.find(|r| {
            let endpoints = catalog
                .jobs
                .get(&r.id.into())
                .into_iter()
                .flat_map(|job| job.graph.external_calls().map(|calls| calls.endpoint));
            r.spec()
                .into_iter()
                .chain(endpoints)
                .any(|s| uses(&s.options) || uses(&s.encode_options))
        });
        let connection = || {
            catalog
                .connections
                .iter()
                .find(|(_, c)| uses(&c.options))
                .map(|(name, _)| format!("connection {name}"))
        };
        if let Some(user) =
            relation.map(|r| format!("{} {}", r.kind().name(), r.name)).or_else(connection)
        {
            return Err(in_use(format!("secret {name}"), format!("{user} uses it")));
        }
        self.edit(|catalog| catalog.secrets.remove(name))
    }

    fn rename(
        &mut self,
        id: ObjectId,
        name: &str,
        texts: &[(ObjectId, Option<String>, String)],
    ) -> ChangeResult {
        let known = self.catalog.relations.get(&id).ok_or_else(|| missing(id))?;
        if self.catalog.find_any(&known.schema_name, name).is_some() {
            return Err(ChangeRejection::new(
                RejectionCode::DuplicateTable,
                format!("relation \"{name}\" already exists"),
            ));
        }
        self.edit(|catalog| {
            if let Some(relation) = catalog.relations.get_mut(&id) {
                name.clone_into(&mut Arc::make_mut(relation).name);
            }
            for (id, query, definition) in texts {
                if let Some(relation) = catalog.relations.get_mut(id).map(Arc::make_mut) {
                    relation.set_query(query.clone());
                    relation.definition.clone_from(definition);
                }
            }
        })
    }

    fn relocate(
        &mut self,
        [old, new]: &[String; 2],
        moved: Option<&[ObjectId]>,
        rewritten: &[Relation],
    ) -> ChangeResult {
        let catalog = &self.catalog;
        let exists = |schema: &String| {
            catalog.schemas.contains(schema)
                || split_schema(schema).1 == eddyline_protocol::catalog::DEFAULT_SCHEMA
        };
        let is_moved = |relation: &Relation| {
            relation.schema_name == *old && moved.is_none_or(|ids| ids.contains(&relation.id))
        };
        let is_unplanned = |r: &Relation| {
            !catalog.staged.contains_key(&r.id)
                && (catalog.find_any(new, &r.name).is_some()
                    || rewritten.iter().all(|known| known.id != r.id))
        };
        if !exists(old)
            || exists(new) != moved.is_some()
            || catalog.relations.values().any(|r| is_moved(r) && is_unplanned(r))
        {
            return Err(ChangeRejection::new(
                RejectionCode::Changed,
                "a schema was changed concurrently",
            ));
        }
        self.edit(|catalog| {
            catalog
                .relations
                .update_where(is_moved, |relation| relation.schema_name.clone_from(new));
            for Relation { id, definition, columns, rules, body, .. } in rewritten.iter().cloned() {
                if let Some(known) = catalog.relations.get_mut(&id).map(Arc::make_mut) {
                    known.definition = definition;
                    known.rules = rules;
                    if let RelationBody::Index(_) = body {
                        known.body = body;
                    }
                    // Storage that a transaction has reserved stays.
                    known.columns.iter_mut().zip(columns).for_each(|(own, new)| {
                        *own = ColumnDef { nullable: own.nullable, required: own.required, ..new }
                    });
                }
            }
            if moved.is_none() {
                rename_schema(catalog, old, new);
            }
        })
    }

    /// Plans refer to a sequence only by id, so the catalog version is unchanged.
    fn set_sequence(&mut self, id: ObjectId, from: &Sequence, to: &Sequence) -> ChangeResult {
        let known = self.catalog.relations.get(&id).and_then(|r| r.sequence());
        let Some(known) = known else {
            return Err(ChangeRejection::new(
                RejectionCode::UndefinedTable,
                "the sequence does not exist any more",
            ));
        };
        if known != from {
            return Err(ChangeRejection::new(
                RejectionCode::Changed,
                "the sequence was changed concurrently",
            ));
        }
        if let Some(relation) = Arc::make_mut(&mut self.catalog).relations.get_mut(&id) {
            Arc::make_mut(relation).body = RelationBody::Sequence(to.clone());
        }
        Ok(ChangeOutcome::Done)
    }

    /// Whether a connector was altered since a statement has `seen` it. A captured table has no
    /// connector of its own.
    pub(crate) fn has_other_options(&self, known: &Relation, seen: &Relation) -> bool {
        Rule::ConnectorPlans.holds(&self.catalog)
            && known.cdc_source().is_none()
            && known
                .spec()
                .zip(seen.spec())
                .is_some_and(|(known, seen)| known.options != seen.options)
    }
}

/// Gives a schema's place, owner and privileges to a new name.
fn rename_schema(catalog: &mut Catalog, old: &str, new: &str) {
    let rename = |name: &mut String| {
        if name == old {
            new.clone_into(name)
        }
    };
    catalog.schemas.iter_mut().for_each(rename);
    if let Some(owner) = catalog.schema_owners.remove(old) {
        catalog.schema_owners.insert(new.to_owned(), owner);
    }
    if let Some(acl) = catalog.grants.remove(&PrivilegeObject::Schema(old.to_owned())) {
        catalog.grants.insert(PrivilegeObject::Schema(new.to_owned()), acl);
    }
    for (mut on, acl) in std::mem::take(&mut catalog.default_privileges) {
        on.schema.iter_mut().for_each(rename);
        catalog.default_privileges.insert(on, acl);
    }
}

/// Replaces a connector's options in every job that uses it.
fn configure(
    catalog: &mut Catalog,
    id: ObjectId,
    options: BTreeMap<String, String>,
    definition: String,
) {
    let Some(relation) = catalog.relations.get_mut(&id).map(Arc::make_mut) else { return };
    relation.definition = definition;
    let Some(spec) = relation.spec_mut() else { return };
    spec.options = options;
    let spec = spec.clone();
    for job in catalog.jobs.clone().values() {
        let mut graph = job.graph.as_ref().clone();
        if graph.configure(id, &spec) {
            catalog.jobs.insert(
                job.id,
                Arc::new(eddyline_protocol::Job { graph: Arc::new(graph), ..job.as_ref().clone() }),
            );
        }
    }
}

/// Gives a new job the current options of the sources that it reads: they may have been altered
/// since it was planned.
pub(crate) fn refresh_source_options(catalog: &mut Catalog, id: ObjectId) {
    let Some(job) =
        catalog.jobs.get(&id.into()).filter(|_| Rule::ConnectorPlans.holds(catalog)).cloned()
    else {
        return;
    };
    for fragment in &job.graph.fragments {
        if let FragmentHead::Source { relation, spec, .. } = &fragment.head
            && *relation != id
            && let Some(current) = catalog.relations.get(relation).and_then(|source| source.spec())
            && current.options != spec.options
            && let Some(job) = catalog.jobs.get_mut(&job.id)
        {
            Arc::make_mut(&mut Arc::make_mut(job).graph).configure(*relation, current);
        }
    }
}
