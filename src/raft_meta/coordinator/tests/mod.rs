//! Tables of event -> effects. Effects print as short lines; epochs print as e1, e2, ... in the
//! order of their injection.

mod failures;
mod scopes;

use super::*;
use crate::command::{MetaCommand, NewRelation};
use crate::testing::{graph, relation};
use eddyline_protocol::control::{BuildRequest, ExecutorEvent};
use eddyline_protocol::node::{NodeInfo, NodeRole};
use eddyline_protocol::{BarrierMutation, VersionDelta};
use eddyline_types::{NodeId, ObjectId};

const TERM: u64 = 1;
const NODE: NodeId = NodeId(1);

/// The coordinator's number.
const LEAD: u64 = 7;

/// Builds are numbered from 1 by each coordinator; lines and tests leave its number out.
fn full(attempt: u64) -> u64 {
    LEAD << LEAD_SHIFT | attempt
}

fn full_target(target: BuildTarget) -> BuildTarget {
    match target {
        BuildTarget::Domain(domain, attempt) => BuildTarget::Domain(domain, full(attempt)),
        BuildTarget::Job(_) | BuildTarget::Shutdown => target,
    }
}

struct CoordinatorFixture {
    coordinator: BarrierCoordinator,
    state: MetaState,
    now: ClockReading,
    epochs: Vec<Epoch>,
    /// The command in flight.
    command: Option<Vec<MetaChange>>,
}

impl CoordinatorFixture {
    fn new() -> Self {
        Self::over(MetaState { leads: LEAD, ..MetaState::default() })
    }

    fn over(state: MetaState) -> Self {
        let now = ClockReading { mono_us: 10_000_000, unix_ms: 1_000_000 };
        let coordinator = BarrierCoordinator::new(CoordinatorConfig::default(), TERM, &state, now);
        let mut rig = CoordinatorFixture { coordinator, state, now, epochs: vec![], command: None };
        rig.step(CoordinatorEvent::NodeUp { node: NODE });
        rig.applied();
        rig
    }

    fn step(&mut self, event: CoordinatorEvent) -> Vec<String> {
        let effects = self.coordinator.step(event, self.now);
        effects.into_iter().filter_map(|e| self.show(e)).collect()
    }

    /// Lets time pass and ticks.
    fn after_ms(&mut self, ms: u64) -> Vec<String> {
        self.now.mono_us += ms * 1000;
        self.now.unix_ms += ms;
        self.step(CoordinatorEvent::Tick)
    }

    /// The barriers of the next tick, also when epochs have to be reserved first.
    fn injected_after_ms(&mut self, ms: u64) -> Vec<String> {
        let mut lines = self.after_ms(ms);
        if self.command.is_some() {
            lines.extend(self.applied());
        }
        lines.retain(|l| l.starts_with("inject"));
        lines
    }

    /// Raft applies the command in flight.
    fn applied(&mut self) -> Vec<String> {
        let changes = self.command.take().expect("a command is in flight");
        let outcomes = self.state.apply(&MetaCommand { term: TERM, changes }, TERM);
        self.step(CoordinatorEvent::Proposed {
            result: Ok(outcomes),
            state: Arc::new(self.state.clone()),
        })
    }

    fn collected(
        &mut self,
        domain: u32,
        attempt: u64,
        rows: u64,
        backfilled: &[u32],
    ) -> Vec<String> {
        let epoch = *self.epochs.last().unwrap();
        let backfilled = backfilled.iter().map(|j| JobId(*j)).collect();
        self.said(ExecutorEvent::Collected {
            domain: DomainId(domain),
            attempt: full(attempt),
            epoch,
            backfilled,
            rows,
            awake: Vec::new(),
        })
    }

    fn uploaded(&mut self, domain: u32, attempt: u64, epoch: usize) -> Vec<String> {
        let (epoch, delta) = (self.epochs[epoch - 1], VersionDelta::default());
        self.said(ExecutorEvent::Uploaded {
            domain: DomainId(domain),
            attempt: full(attempt),
            epoch,
            delta,
        })
    }

    fn failed(&mut self, attempt: u64, job: u32) -> Vec<String> {
        let error = Error::internal("broken");
        let (domain, attempt, job) = (DomainId(0), full(attempt), JobId(job));
        self.said(ExecutorEvent::Failed { domain, attempt, job, operator: "Op".into(), error })
    }

    fn said(&mut self, event: ExecutorEvent) -> Vec<String> {
        self.step(CoordinatorEvent::Executor { node: NODE, event })
    }

    fn reset(&mut self, target: BuildTarget) -> Vec<String> {
        self.step(CoordinatorEvent::ResetDone { node: NODE, target: full_target(target) })
    }

    /// A statement of the first generation waits.
    fn wait(&mut self, ticket: ReplyTicket, job: JobId, epoch: Epoch) -> Vec<String> {
        self.step(
            MetaRequest::WaitCommitted { job, generation: LEAD << LEAD_SHIFT, epoch }
                .with_ticket(ticket),
        )
    }

    fn built(&mut self, target: BuildTarget) -> Vec<String> {
        self.step(CoordinatorEvent::BuildDone {
            node: NODE,
            target: full_target(target),
            result: Ok(()),
        })
    }

    fn create(&mut self, ticket: ReplyTicket, name: &str, reads: &[u32]) -> Vec<String> {
        let reads: Vec<ObjectId> = reads.iter().map(|r| ObjectId(*r)).collect();
        let new = Box::new(NewRelation::new(relation(name, &reads), Some(graph(&reads)), 1));
        self.step(MetaRequest::Create { token: ticket, new }.with_ticket(ticket))
    }

    /// A running table with a domain and an attempt of its own.
    fn table(&mut self, name: &str) -> (u32, u32, u64) {
        self.create(900, name, &[]);
        let lines = self.applied();
        let build = lines.iter().find(|l| l.starts_with("build")).unwrap();
        let numbers: Vec<u64> =
            build.split(|c: char| !c.is_ascii_digit()).filter_map(|s| s.parse().ok()).collect();
        let (domain, attempt, job) = (numbers[0] as u32, numbers[1], numbers[2] as u32);
        self.built(BuildTarget::Domain(DomainId(domain), attempt));
        self.collected(domain, attempt, 0, &[]);
        self.applied();
        (job, domain, attempt)
    }

    /// Runs its idle rounds.
    fn settle(&mut self, domain: u32, attempt: u64) {
        while self.after_ms(100).iter().any(|l| l.starts_with("inject")) {
            self.collected(domain, attempt, 0, &[]);
        }
    }

    fn epoch(&mut self, epoch: Epoch) -> String {
        let at = self.epochs.iter().position(|e| *e == epoch).unwrap_or_else(|| {
            self.epochs.push(epoch);
            self.epochs.len() - 1
        });
        format!("e{}", at + 1)
    }

    fn show(&mut self, effect: CoordinatorEffect) -> Option<String> {
        Some(match effect {
            CoordinatorEffect::CancelJobs { .. } => return None,
            CoordinatorEffect::Adopt { jobs, .. } => format!("adopt {} jobs", jobs.len()),
            CoordinatorEffect::Build {
                build: BuildRequest { domain, attempt, jobs, .. }, ..
            } => {
                let attempt = attempt as u32;
                let jobs: Vec<String> = jobs
                    .iter()
                    .map(|b| {
                        if b.state_epoch == Epoch::ZERO {
                            format!("{} new", b.job.id)
                        } else {
                            format!("{} at {}", b.job.id, self.epoch(b.state_epoch))
                        }
                    })
                    .collect();
                format!("build d{domain} a{attempt} [{}]", jobs.join(", "))
            }
            CoordinatorEffect::Inject { attempt, jobs, barrier, .. } => {
                let attempt = attempt as u32;
                let jobs: Vec<String> = jobs.iter().map(ToString::to_string).collect();
                let mutation = match barrier.mutation.as_deref() {
                    None => String::new(),
                    Some(BarrierMutation::Attach { edges }) => format!(" attach {}", edges.len()),
                    Some(BarrierMutation::Drop { jobs }) => {
                        format!(
                            " drop {}",
                            jobs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
                        )
                    }
                    Some(BarrierMutation::Pause) => " pause".into(),
                    Some(BarrierMutation::Resume) => " resume".into(),
                };
                format!(
                    "inject d{} a{attempt} {} {:?} [{}]{mutation}",
                    barrier.domain,
                    self.epoch(barrier.epoch),
                    barrier.kind,
                    jobs.join(", ")
                )
            }
            CoordinatorEffect::Reset { jobs, .. } => {
                format!("reset {:?}", jobs.iter().map(|j| j.0).collect::<Vec<_>>())
            }
            CoordinatorEffect::Propose { changes } => {
                let names: Vec<String> = changes.iter().filter_map(|c| self.name(c)).collect();
                self.command = Some(changes);
                format!("propose {}", names.join(" + "))
            }
            CoordinatorEffect::Reply { ticket, result: Ok(reply) } => {
                format!("reply {ticket} {reply:?}")
            }
            CoordinatorEffect::Reply { ticket, result: Err(error) } => {
                format!("refuse {ticket} {}", error.sqlstate().0)
            }
            CoordinatorEffect::Publish(_) | CoordinatorEffect::Observe(_) => return None,
        })
    }

    fn name(&mut self, change: &MetaChange) -> Option<String> {
        Some(match change {
            MetaChange::CreateRelation(new) => format!("create {}", new.relation.name),
            MetaChange::SetJobStatus { jobs, status } => match status {
                JobStatus::Creating => "creating".into(),
                JobStatus::Running => format!("run {}", jobs[0]),
                JobStatus::Quarantined { .. } => {
                    format!("quarantine {:?}", jobs.iter().map(|j| j.0).collect::<Vec<_>>())
                }
            },
            MetaChange::DropRelations { ids } => {
                format!("drop {:?}", ids.iter().map(|j| j.0).collect::<Vec<_>>())
            }
            MetaChange::CommitEpoch(commit) => {
                let ready = if commit.ready.is_empty() {
                    String::new()
                } else {
                    format!(" ready {}", commit.ready[0])
                };
                format!("commit d{} {}{ready}", commit.domain, self.epoch(commit.epoch))
            }
            MetaChange::ReserveRowIds { .. } => "row IDs".into(),
            MetaChange::VoidShards { jobs, .. } => format!("void {} jobs", jobs.len()),
            MetaChange::CommitCompaction { .. } => "compaction".into(),
            MetaChange::Catalog(change) => format!("{change:?}"),
            MetaChange::Register { info, .. } => format!("register {}", info.address),
            MetaChange::AdvanceFence(_) | MetaChange::EnableCodec(_) | MetaChange::Migrate(_) => {
                format!("{change:?}")
            }
            MetaChange::Restore { .. } => "restore".into(),
            MetaChange::Remove { node } => format!("remove {node}"),
            MetaChange::Bootstrap { .. } => "found".into(),
            MetaChange::Lead { .. } => "lead".into(),
            // Comes and goes with the clock.
            MetaChange::ReserveEpochs { .. } => return None,
        })
    }
}

#[test]
fn a_table_is_created_without_waiting_for_any_timer() {
    let mut rig = CoordinatorFixture::new();
    assert_eq!(rig.create(1, "t", &[]), ["propose create t"]);
    assert_eq!(rig.applied(), ["build d1 a1 [1 new]"]);
    assert_eq!(rig.built(BuildTarget::Domain(DomainId(1), 1)), ["inject d1 a1 e1 Initial [1]"]);
    assert_eq!(rig.collected(1, 1, 0, &[]), ["propose run 1"]);
    assert_eq!(rig.applied(), ["reply 1 Created(ObjectId(1))"]);
}

#[test]
fn a_view_joins_the_domain_of_its_table_and_commits_with_its_status() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.epochs.clear();
    assert_eq!(rig.create(1, "v", &[t]), ["propose create v"]);
    assert_eq!(rig.applied(), ["build d1 a1 [2 new]"]);
    assert_eq!(rig.built(BuildTarget::Job(2)), ["inject d1 a1 e1 Plain [2] attach 1"]);
    assert_eq!(rig.collected(d, a, 0, &[]), [""; 0]);
    assert_eq!(
        rig.after_ms(1),
        ["inject d1 a1 e2 Plain [2]"],
        "a backfill is driven by quick barriers"
    );
    assert_eq!(rig.collected(d, a, 0, &[2]), ["inject d1 a1 e3 Checkpoint [1, 2]"]);
    assert_eq!(rig.collected(d, a, 0, &[2]), [""; 0]);
    assert_eq!(rig.uploaded(d, a, 3), ["propose commit d1 e3 ready 2"]);
    assert_eq!(rig.applied(), ["reply 1 Created(ObjectId(2))"]);
    assert_eq!(rig.state.catalog.jobs[&JobId(2)].status, JobStatus::Running);
}

#[test]
fn a_view_over_two_domains_drains_and_merges_them_and_a_drop_splits_them() {
    let mut rig = CoordinatorFixture::new();
    let (t, dt, at) = rig.table("t");
    rig.settle(dt, at);
    let (u, du, au) = rig.table("u");
    rig.settle(du, au);
    rig.epochs.clear();
    assert_eq!(
        rig.step(MetaRequest::RequestCheckpoint { job: JobId(t) }.with_ticket(0)),
        ["inject d1 a1 e1 Checkpoint [1]"]
    );
    rig.create(1, "v", &[t, u]);
    assert_eq!(rig.applied(), [""; 0], "one domain has a barrier on its way");
    assert_eq!(rig.collected(dt, at, 0, &[]), [""; 0]);
    assert_eq!(rig.uploaded(dt, at, 1), ["propose commit d1 e1"]);
    assert_eq!(rig.applied(), ["build d1 a1 [3 new]"]);
    assert_eq!(rig.built(BuildTarget::Job(3)), ["inject d1 a1 e2 Plain [2, 3] attach 2"]);
    assert_eq!(rig.collected(dt, at, 0, &[3]), ["inject d1 a1 e3 Checkpoint [2, 3]"]);
    rig.collected(dt, at, 0, &[3]);
    rig.uploaded(dt, at, 3);
    rig.applied();
    // A failure of a shard that was built in the other attempt counts for the merged domain.
    assert!(rig.coordinator.domains[&DomainId(dt)].attempts.contains(&full(au)));
    assert_eq!(
        rig.step(MetaRequest::Drop { ids: vec![ObjectId(3)] }.with_ticket(2)),
        ["propose drop [3]"]
    );
    assert_eq!(rig.applied(), ["inject d1 a1 e4 Plain [3] drop 3"]);
    assert_eq!(rig.collected(dt, at, 0, &[]), ["reply 2 Done"]);
    assert_eq!(rig.coordinator.domains.len(), 2);
}

#[test]
fn one_requested_checkpoint_is_in_flight_and_the_rest_join_the_next() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.epochs.clear();
    let job = JobId(t);
    assert_eq!(
        rig.step(MetaRequest::RequestCheckpoint { job }.with_ticket(0)),
        ["inject d1 a1 e1 Checkpoint [1]"]
    );
    assert_eq!(rig.step(MetaRequest::RequestCheckpoint { job }.with_ticket(0)), [""; 0]);
    assert_eq!(rig.collected(d, a, 3, &[]), [""; 0]);
    assert_eq!(rig.step(MetaRequest::RequestCheckpoint { job }.with_ticket(0)), [""; 0]);
    let epoch = rig.epochs[0];
    assert_eq!(rig.wait(7, job, epoch), [""; 0]);
    assert_eq!(rig.uploaded(d, a, 1), ["propose commit d1 e1"]);
    assert_eq!(
        rig.applied(),
        ["inject d1 a1 e2 Checkpoint [1]", "reply 7 Done"]
            .map(String::from)
            .into_iter()
            .rev()
            .collect::<Vec<_>>()
    );
    assert_eq!(rig.wait(8, job, epoch), ["reply 8 Done"]);
}

#[test]
fn barriers_flow_while_rows_do_and_checkpoints_come_once_a_second() {
    let mut rig = CoordinatorFixture::new();
    let (_, d, a) = rig.table("t");
    rig.settle(d, a);
    assert_eq!(rig.coordinator.next_deadline_us(), None, "an idle coordinator sleeps");
    rig.epochs.clear();
    // What a wake does to a domain without statements.
    rig.coordinator.domains.get_mut(&DomainId(d)).unwrap().idle_rounds = 0;
    assert_eq!(rig.step(CoordinatorEvent::Tick), ["inject d1 a1 e1 Plain [1]"]);
    let mut kinds = Vec::new();
    for _ in 0..30 {
        rig.collected(d, a, 10, &[]);
        for line in rig.injected_after_ms(100) {
            kinds.push(line.split(' ').nth(4).unwrap_or_default().to_owned());
        }
    }
    let checkpoints = kinds.iter().filter(|k| *k == "Checkpoint").count();
    assert_eq!((kinds.len(), checkpoints), (30, 3), "{kinds:?}");
    // Nothing was uploaded: three checkpoints are on their way, no further one starts.
    rig.collected(d, a, 10, &[]);
    assert!(rig.injected_after_ms(1500).iter().all(|l| l.contains("Plain")));
}

fn write(table: u32, after: Epoch) -> ExecutorEvent {
    ExecutorEvent::Write { jobs: vec![JobId(table)], after, needs_checkpoint: true }
}

#[test]
fn a_statement_gets_a_checkpoint_at_once() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.epochs.clear();
    assert_eq!(rig.said(write(t, Epoch::MAX)), ["inject d1 a1 e1 Checkpoint [1]"]);
}

#[test]
fn rows_that_a_checkpoint_closes_ask_for_no_second_one() {
    for is_before in [true, false] {
        let mut rig = CoordinatorFixture::new();
        let (t, d, a) = rig.table("t");
        rig.settle(d, a);
        rig.epochs.clear();
        rig.said(write(t, Epoch::MAX));
        let epoch = rig.epochs[0];
        rig.said(write(t, if is_before { Epoch::ZERO } else { epoch }));
        assert_eq!(rig.coordinator.domains[&DomainId(d)].requested, !is_before);
    }
}

#[test]
fn commits_of_several_domains_share_a_command() {
    let mut rig = CoordinatorFixture::new();
    let (_, dt, at) = rig.table("t");
    rig.settle(dt, at);
    let (_, du, au) = rig.table("u");
    rig.settle(du, au);
    rig.epochs.clear();
    let lines = rig.step(MetaRequest::Flush.with_ticket(5));
    assert_eq!(lines, ["inject d1 a1 e1 Checkpoint [1]", "inject d2 a2 e2 Checkpoint [2]"]);
    let both = [(dt, at, 0), (du, au, 1)];
    for (d, a, e) in both {
        let epoch = rig.epochs[e];
        rig.said(ExecutorEvent::Collected {
            domain: DomainId(d),
            attempt: full(a),
            epoch,
            backfilled: vec![],
            rows: 0,
            awake: Vec::new(),
        });
    }
    // The first goes at once, since somebody waits; what comes while it is in flight is packed.
    assert_eq!(rig.uploaded(dt, at, 1), ["propose commit d1 e1"]);
    assert_eq!(rig.uploaded(du, au, 2), [""; 0]);
    rig.step(MetaRequest::Compact { lease: 0, delta: VersionDelta::default() }.with_ticket(6));
    assert_eq!(rig.applied(), ["propose compaction + commit d2 e2"]);
    assert_eq!(rig.applied(), ["reply 6 Compacted(true)", "reply 5 Done"]);
}
