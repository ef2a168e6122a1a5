//! Simulated client and operator requests, and checks of their replies.

use super::MetaSimulation;
use super::graphs::{graph, relation};
use arrow::datatypes::DataType;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::ExecutorEvent;
use eddyline_protocol::{ColumnDef, JobStatus, Relation, RelationKind};
use eddyline_raft_meta::command::NewRelation;
use eddyline_raft_meta::coordinator::{CoordinatorEvent, MetaReply, ReplyTicket};
use eddyline_raft_meta::request::MetaRequest;
use eddyline_types::{Epoch, Error, JobId, NodeId, ObjectId, SqlState};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What a ticket waits for.
#[derive(Debug)]
pub(super) enum SimRequest {
    Create(String),
    Drop(Vec<ObjectId>),
    /// The commit of an epoch, in the generation in which the job was given it.
    Wait(JobId, u64, Epoch),
    Join(BTreeSet<JobId>),
    Alter(ObjectId, String),
    Other,
}

impl MetaSimulation {
    pub(super) fn ask(&mut self, ask: SimRequest) -> ReplyTicket {
        self.next_ticket += 1;
        self.asks.insert(self.next_ticket, ask);
        self.next_ticket
    }

    pub(super) fn answered(&mut self, ticket: ReplyTicket, result: Result<MetaReply, Error>) {
        let Some(ask) = self.asks.remove(&ticket) else {
            panic!("ticket {ticket} is answered twice")
        };
        match (ask, result) {
            (SimRequest::Create(_), Ok(MetaReply::Created(id))) => {
                self.count("creates");
                // It may be dropped as soon as it is visible, which is before its creator hears of
                // it.
                let status = self.state.catalog.jobs.get(&id.into()).map(|j| &j.status);
                assert!(
                    status == Some(&JobStatus::Running) || self.dropping.contains_key(&id),
                    "acknowledged job {id} is {status:?}"
                );
                self.acknowledged.insert(id);
            }
            (SimRequest::Create(name), Err(error)) => {
                self.count("failed creates");
                assert!(
                    self.state.catalog.find_any("public", &name).is_none(),
                    "{name} failed and is there: {error}"
                );
            }
            (SimRequest::Drop(ids), Ok(_)) => {
                self.count("drops");
                let running = self.running_jobs();
                for id in ids {
                    assert!(
                        !self.state.catalog.relations.contains_key(&id),
                        "{id} was dropped and is there"
                    );
                    assert!(!running.contains(&id.into()), "{id} was dropped and runs");
                }
            }
            (SimRequest::Drop(ids), Err(error)) => {
                assert!(
                    matches!(
                        error.sqlstate(),
                        SqlState::DEPENDENT_OBJECTS | SqlState::UNDEFINED_TABLE
                    ),
                    "{error:?}"
                );
                for id in ids {
                    let Some(drops) = self.dropping.get_mut(&id) else {
                        panic!("nobody drops {id}")
                    };
                    *drops -= 1;
                    if *drops == 0 {
                        self.dropping.remove(&id);
                    }
                }
            }
            (SimRequest::Wait(job, _, epoch), Ok(_)) => {
                self.count("waits");
                let lost = self.lost.get(&job).is_some_and(|l| l.contains_key(&epoch));
                assert!(!lost, "epoch {epoch} of job {job} was acknowledged and lost");
                if self.state.catalog.jobs.contains_key(&job) {
                    assert!(self.durable(job) >= epoch);
                }
            }
            (SimRequest::Wait(job, _, epoch), Err(error)) => {
                self.count("failed waits");
                if error.sqlstate() == SqlState::SERIALIZATION_FAILURE
                    && self.state.catalog.jobs.contains_key(&job)
                {
                    let lost = self.lost.get(&job).is_some_and(|l| l.contains_key(&epoch));
                    assert!(
                        lost || self.durable(job) < epoch,
                        "epoch {epoch} of job {job} is durable, yet reported as rolled back"
                    );
                }
            }
            (SimRequest::Join(jobs), Ok(_)) => {
                self.count("joins");
                let domains = self.coordinator.domains();
                assert!(
                    domains.iter().any(|d| jobs.iter().all(|j| d.jobs.contains(j))),
                    "{jobs:?} are not together"
                );
            }
            (SimRequest::Join(_), Err(_)) => self.count("failed joins"),
            (SimRequest::Alter(id, column), Ok(_)) => {
                self.count("alters");
                let has_it = |r: &Arc<Relation>| r.columns.iter().any(|c| c.name == column);
                assert!(
                    self.dropping.contains_key(&id)
                        || self.state.catalog.relations.get(&id).is_some_and(has_it)
                );
            }
            (SimRequest::Alter(..), Err(_)) => self.count("failed alters"),
            (SimRequest::Other, _) => self.count("others"),
            (SimRequest::Create(_), Ok(reply)) => panic!("wrong answer {reply:?}"),
        }
    }

    /// One random thing that a user, an operator or the machine does.
    pub(super) fn act(&mut self) {
        let running: Vec<ObjectId> = (self.state.catalog.jobs.values())
            .filter(|j| j.status == JobStatus::Running && !self.dropping.contains_key(&j.id.into()))
            .map(|j| j.id.into())
            .collect();
        match self.rng.random_range(0..100) {
            0..15 if running.len() < 12 => {
                let reads: BTreeSet<ObjectId> = match self.rng.random_range(0..4) {
                    0 => BTreeSet::new(),
                    n => running.sample(&mut self.rng, n.min(2)).copied().collect(),
                };
                self.create(&reads.into_iter().collect::<Vec<_>>());
            }
            15..23 => self.drop_some(&running),
            23..59 => {
                if let Some((job, generation, epoch)) = self.some_epoch() {
                    let ticket = self.ask(SimRequest::Wait(job, generation, epoch));
                    self.step(
                        MetaRequest::WaitCommitted { job, generation, epoch }.with_ticket(ticket),
                    );
                }
            }
            59 => self.lose_node(),
            60..65 => {
                let ticket = self.ask(SimRequest::Other);
                self.step(MetaRequest::Flush.with_ticket(ticket));
            }
            65..90 => {
                if let Some(job) = running.choose(&mut self.rng).copied() {
                    let (node, job) = (NodeId(1), job.into());
                    let (after, needs_checkpoint) = (self.last_epoch, self.rng.random_bool(0.7));
                    let event = match self.rng.random_range(0..3) {
                        0 => CoordinatorEvent::Executor {
                            node,
                            event: ExecutorEvent::Wake { job, after: None },
                        },
                        1 => CoordinatorEvent::Executor {
                            node,
                            event: ExecutorEvent::Write {
                                jobs: vec![job],
                                after,
                                needs_checkpoint,
                            },
                        },
                        _ => MetaRequest::RequestCheckpoint { job }.with_ticket(0),
                    };
                    self.step(event);
                }
            }
            90..92 => {
                let (ticket, paused) = (self.ask(SimRequest::Other), self.rng.random_bool(0.5));
                self.step(MetaRequest::Pause { paused }.with_ticket(ticket));
            }
            92 if self.rng.random_bool(0.5) => self.crash(),
            92 => self.depose(),
            94 if running.len() > 1 => {
                let jobs: BTreeSet<JobId> =
                    running.sample(&mut self.rng, 2).map(|id| JobId::from(*id)).collect();
                let ticket = self.ask(SimRequest::Join(jobs.clone()));
                self.step(MetaRequest::Colocate { jobs }.with_ticket(ticket));
            }
            95..97 => {
                let Some(table) = running
                    .choose(&mut self.rng)
                    .and_then(|id| self.state.catalog.relations.get(id))
                else {
                    return;
                };
                if table.kind() == RelationKind::Table {
                    self.alter(&table.clone());
                }
            }
            93 if !self.unwanted.is_empty() => {
                let token = self.unwanted.swap_remove(0);
                self.step(MetaRequest::CancelCreate { token }.with_ticket(0));
            }
            97..99 => {
                let ticket = self.ask(SimRequest::Other);
                self.step(MetaRequest::Recover.with_ticket(ticket));
            }
            _ => self.step(CoordinatorEvent::Tick),
        }
    }

    fn create(&mut self, reads: &[ObjectId]) {
        self.names += 1;
        let name = format!("r{}", self.names);
        let parallelism = self.rng.random_range(1..6);
        let new =
            Box::new(NewRelation::new(relation(&name, reads), Some(graph(reads)), parallelism));
        let ticket = self.ask(SimRequest::Create(name));
        self.step(MetaRequest::Create { token: ticket, new }.with_ticket(ticket));
        if self.rng.random_range(0..4) == 0 {
            self.unwanted.push(ticket);
        }
    }

    fn alter(&mut self, table: &Relation) {
        self.names += 1;
        let name = format!("c{}", self.names);
        let mut altered = table.clone();
        altered.columns.push(ColumnDef::new(&name, DataType::Int64));
        let ticket = self.ask(SimRequest::Alter(table.id, name));
        let (relation, graph) = (Box::new(altered), Some(Box::new(graph(&[]))));
        let change =
            Box::new(CatalogChange::AlterTable { relation, graph, from: table.columns.clone() });
        self.step(MetaRequest::Catalog { change }.with_ticket(ticket));
    }

    fn drop_some(&mut self, running: &[ObjectId]) {
        let all: Vec<ObjectId> = self
            .state
            .catalog
            .relations
            .keys()
            .filter(|id| self.state.catalog.is_visible(**id))
            .copied()
            .collect();
        let Some(start) = all.choose(&mut self.rng).copied().filter(|_| running.len() > 1) else {
            return;
        };
        let mut ids = vec![start];
        let mut n = 0;
        while n < ids.len() {
            let more: Vec<ObjectId> = self
                .state
                .catalog
                .dependents(ids[n])
                .map(|r| r.id)
                .filter(|id| !ids.contains(id))
                .collect();
            ids.extend(more);
            n += 1;
        }
        ids.iter().for_each(|id| *self.dropping.entry(*id).or_default() += 1);
        let ticket = self.ask(SimRequest::Drop(ids.clone()));
        self.step(MetaRequest::Drop { ids }.with_ticket(ticket));
    }

    /// A recent epoch of a job: committed, rolled back or in flight.
    fn some_epoch(&mut self) -> Option<(JobId, u64, Epoch)> {
        let jobs: Vec<JobId> = self.injected.keys().copied().collect();
        let job = *jobs.choose(&mut self.rng)?;
        let lost = self.lost.get(&job).and_then(|l| l.last_key_value()).map(|(e, g)| (*e, *g));
        let live = self.injected[&job].last_key_value().map(|(e, g)| (*e, *g));
        let epoch = if self.rng.random_bool(0.3) { lost.or(live) } else { live.or(lost) };
        epoch.map(|(epoch, generation)| (job, generation, epoch))
    }
}
