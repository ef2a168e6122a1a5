//! Rollbacks, restarts, shutdown, outages, and lost or drained nodes.

use super::*;

#[test]
fn a_stale_leader_does_not_report_its_successors_commits_as_rolled_back() {
    let mut rig = CoordinatorFixture::new();
    let (table, domain, attempt) = rig.table("t");
    rig.settle(domain, attempt);
    // The successor may also have created the table.
    for (job, lead, reply) in [
        (table, LEAD + 1, "refuse 7 ED002"),
        (99, LEAD + 1, "refuse 7 ED002"),
        (table, LEAD - 1, "refuse 7 40001"),
    ] {
        let wait = MetaRequest::WaitCommitted {
            job: JobId(job),
            generation: lead << LEAD_SHIFT,
            epoch: Epoch::MAX,
        }
        .with_ticket(7);
        assert_eq!(rig.step(wait), [reply]);
    }
}

#[test]
fn a_failure_resets_waits_for_the_commit_in_flight_and_starts_again_from_it() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.epochs.clear();
    let job = JobId(t);
    rig.step(MetaRequest::RequestCheckpoint { job }.with_ticket(0));
    rig.collected(d, a, 1, &[]);
    assert_eq!(rig.uploaded(d, a, 1), ["propose commit d1 e1"]);
    assert_eq!(rig.after_ms(100), ["inject d1 a1 e2 Plain [1]"]);
    rig.collected(d, a, 1, &[]);
    let (committed, lost) = (rig.epochs[0], rig.epochs[1]);
    rig.wait(1, job, committed);
    rig.wait(2, job, lost);
    assert_eq!(rig.failed(a, t), ["reset [1]"]);
    let frontier = rig.coordinator.frontiers.jobs[&job];
    assert_eq!((frontier.collected, frontier.generation as u32), (frontier.committed, 1));
    let reset = BuildTarget::Domain(DomainId(d), a);
    assert_eq!(rig.reset(reset), [""; 0], "the commit decides where to start");
    assert_eq!(rig.applied(), ["reply 1 Done", "refuse 2 40001"]);
    assert_eq!(rig.after_ms(100), ["build d1 a2 [1 at e1]"]);
    assert_eq!(rig.failed(a, t), [""; 0], "news of the old attempt are ignored");
    assert_eq!(rig.built(BuildTarget::Domain(DomainId(d), 2)), ["inject d1 a2 e3 Initial [1]"]);
    rig.collected(d, 2, 0, &[]);
    assert_eq!(rig.wait(3, job, lost), ["refuse 3 40001"], "even when later epochs are durable");
}

#[test]
fn repeated_failures_cut_off_the_culprit_and_what_reads_it() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, _) = rig.table("t");
    for (ticket, name, reads) in [(1, "v", t), (2, "w", 2)] {
        rig.create(ticket, name, &[reads]);
        rig.applied();
        rig.built(BuildTarget::Job(ticket + 1));
        let mut lines: Vec<String> = Vec::new();
        while rig.command.is_none() {
            lines.extend(rig.collected(d, 1, 0, &[2, 3]));
            if lines.last().is_some_and(|l| l.contains("Checkpoint")) {
                rig.collected(d, 1, 0, &[2, 3]);
                let at = rig.epochs.len();
                rig.uploaded(d, 1, at);
            }
        }
        assert_eq!(
            rig.applied().last().map(String::as_str),
            Some(format!("reply {ticket} Created(ObjectId({}))", ticket + 1)).as_deref()
        );
    }
    let mut attempt = 1;
    let mut last = Vec::new();
    for round in 1..=5 {
        assert_eq!(rig.failed(attempt, 2), ["reset [1, 2, 3]"], "round {round}");
        last = rig.reset(BuildTarget::Domain(DomainId(d), attempt));
        if round < 5 {
            let lines = rig.after_ms(10_000);
            assert!(lines[0].starts_with("build"), "{lines:?}");
            attempt += 1;
            rig.built(BuildTarget::Domain(DomainId(d), attempt));
            // Time has passed: epochs had to be reserved.
            if rig.command.is_some() {
                rig.applied();
            }
        }
    }
    assert_eq!(last, ["propose quarantine [2, 3]"]);
    rig.applied();
    let lines = rig.after_ms(10_000);
    assert!(lines[0].starts_with("build d1 a6 [1 at"), "upstream goes on: {lines:?}");
    let refused = rig.create(9, "x", &[2]);
    assert_eq!(refused, ["propose create x"]);
    assert!(rig.applied().contains(&"refuse 9 55000".to_owned()));
    rig.step(MetaRequest::Drop { ids: vec![ObjectId(2), ObjectId(3)] }.with_ticket(10));
    assert_eq!(rig.applied(), ["reply 10 Done"], "a quarantined job has no shards to end");
}

#[test]
fn a_failed_create_leaves_nothing_and_answers_its_statement() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.create(1, "v", &[t]);
    rig.applied();
    let failed = CoordinatorEvent::BuildDone {
        node: NODE,
        target: BuildTarget::Job(2),
        result: Err(Error::user(SqlState::DIVISION_BY_ZERO, "division by zero")),
    };
    assert_eq!(rig.step(failed), ["reset [2]"]);
    assert_eq!(rig.reset(BuildTarget::Job(2)), ["propose drop [2]"]);
    assert_eq!(rig.applied(), ["refuse 1 22012"]);
    assert!(rig.coordinator.domains[&DomainId(d)].is_running(), "its upstream did not notice");
    // The same while it backfills: the domain rolls back, the job is gone, the failure does not
    // count.
    rig.create(2, "v", &[t]);
    rig.applied();
    rig.built(BuildTarget::Job(3));
    assert_eq!(rig.failed(a, 3), ["reset [1, 3]"]);
    let lines = rig.reset(BuildTarget::Domain(DomainId(d), a));
    assert_eq!(lines, ["propose drop [3]"]);
    assert_eq!(rig.applied(), ["refuse 2 XX000"]);
    assert_eq!(rig.coordinator.domains[&DomainId(d)].failures, 0);
}

#[test]
fn a_restart_drops_what_was_being_created_and_rebuilds_the_rest() {
    let mut rig = CoordinatorFixture::new();
    let (t, ..) = rig.table("t");
    rig.create(1, "v", &[t]);
    rig.applied();
    let state = MetaState::decode(&rig.state.encode().unwrap()).unwrap();
    let now = rig.now;
    let mut next = CoordinatorFixture {
        coordinator: BarrierCoordinator::new(CoordinatorConfig::default(), TERM, &state, now),
        state,
        now,
        epochs: vec![],
        command: None,
    };
    assert_eq!(
        next.step(CoordinatorEvent::NodeUp { node: NODE }),
        ["build d1 a1 [1 new]", "propose drop [2]"]
    );
    next.applied();
    assert!(next.state.catalog.find_any("public", "v").is_none());
}

#[test]
fn a_drop_that_no_barrier_reaches_ends_in_a_reset() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.step(MetaRequest::Drop { ids: vec![ObjectId(t)] }.with_ticket(1));
    let lines = rig.applied();
    assert!(lines[0].ends_with("drop 1"), "{lines:?}");
    assert_eq!(rig.after_ms(9_000), [""; 0]);
    assert_eq!(rig.after_ms(1_000), ["reset [1]"]);
    assert_eq!(rig.reset(BuildTarget::Domain(DomainId(d), a)), ["reply 1 Done"]);
}

#[test]
fn pausing_and_shutting_down_send_one_last_barrier() {
    let mut rig = CoordinatorFixture::new();
    let (_, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.epochs.clear();
    assert_eq!(
        rig.step(MetaRequest::Pause { paused: true }.with_ticket(1)),
        ["reply 1 Done", "inject d1 a1 e1 Plain [1] pause"]
    );
    rig.collected(d, a, 5, &[]);
    let lines = rig.step(MetaRequest::Shutdown.with_ticket(2));
    assert_eq!(lines, ["inject d1 a1 e2 Checkpoint [1]"]);
    assert_eq!(rig.create(3, "late", &[]), ["refuse 3 57P01"]);
    rig.collected(d, a, 0, &[]);
    assert_eq!(rig.uploaded(d, a, 2), ["propose commit d1 e2"]);
    assert_eq!(rig.applied(), ["reset [1]"]);
    assert_eq!(rig.reset(BuildTarget::Shutdown), ["reply 2 Done"]);
    assert!(rig.coordinator.is_stopped());
}

#[test]
fn a_log_that_cannot_be_written_stops_everything_with_an_error() {
    let mut rig = CoordinatorFixture::new();
    rig.table("t");
    rig.step(MetaRequest::Flush.with_ticket(4));
    rig.create(1, "u", &[]);
    let result = Err(Error::unavailable("disk gone"));
    let lines = rig.step(CoordinatorEvent::Proposed { result, state: Arc::new(rig.state.clone()) });
    assert_eq!(lines, ["refuse 4 57P03", "refuse 1 57P03"]);
    assert_eq!(rig.step(MetaRequest::Flush.with_ticket(5)), ["refuse 5 57P03"]);
    assert!(!rig.coordinator.is_ready() && rig.coordinator.halted().is_some());
}

#[test]
fn a_store_that_is_away_stalls_its_domains_and_fails_no_job() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.settle(d, a);
    rig.epochs.clear();
    let job = JobId(t);
    assert_eq!(
        rig.step(MetaRequest::RequestCheckpoint { job }.with_ticket(0)),
        ["inject d1 a1 e1 Checkpoint [1]"]
    );
    assert_eq!(rig.collected(d, a, 1, &[]), [""; 0]);
    let epoch = rig.epochs[0];
    rig.wait(1, job, epoch);
    // Ten minutes, longer than any number of failures in a row would be forgiven.
    for second in 0..600 {
        let error = Error::unavailable("the store does not answer");
        let mut lines =
            rig.said(ExecutorEvent::Stalled { domain: DomainId(d), attempt: full(a), error });
        assert_eq!(
            lines.iter().any(|l| l.ends_with("pause")),
            second == 0,
            "sources wait: {lines:?}"
        );
        lines.extend(rig.after_ms(1000));
        assert!(
            !lines.iter().any(|l| l.starts_with("reset") || l.starts_with("refuse")),
            "{lines:?}"
        );
        while lines.iter().any(|l| l.starts_with("inject")) {
            lines = rig.collected(d, a, 0, &[]);
        }
    }
    assert!(rig.coordinator.domains[&DomainId(d)].stalled.is_some());
    let lines = rig.uploaded(d, a, 1);
    assert!(lines.iter().any(|l| l.starts_with("propose commit d1 e1")), "{lines:?}");
    assert!(rig.coordinator.domains[&DomainId(d)].stalled.is_none());
    assert!(rig.applied().contains(&"reply 1 Done".to_owned()));
}

#[test]
fn a_node_that_is_to_have_no_shards_gives_them_away_after_a_checkpoint() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    let info = |address: &str, is_drained: bool| {
        let (address, version) = (address.to_owned(), String::new());
        Box::new(NodeInfo {
            address,
            roles: vec![NodeRole::Compute],
            version,
            client_address: None,
            started_ms: 0,
            resource_group: None,
            is_drained,
        })
    };
    rig.step(MetaRequest::Register { node: None, info: info("here", false) }.with_ticket(1));
    rig.applied();
    rig.settle(d, a);
    rig.epochs.clear();
    rig.step(MetaRequest::Register { node: Some(NODE), info: info("here", true) }.with_ticket(2));
    assert_eq!(rig.applied(), ["reply 2 Registered(NodeId(1))"]);
    assert_eq!(
        rig.step(MetaRequest::WaitDrained { node: NODE }.with_ticket(3)),
        ["refuse 3 55000"],
        "there is nowhere to go"
    );

    let other = NodeId(2);
    rig.step(CoordinatorEvent::NodeUp { node: other });
    assert_eq!(rig.step(MetaRequest::WaitDrained { node: NODE }.with_ticket(4)), [""; 0]);
    assert_eq!(rig.after_ms(1000), ["inject d1 a1 e1 Checkpoint [1]"]);
    assert_eq!(rig.collected(d, a, 0, &[]), [""; 0], "no barrier follows");
    assert_eq!(rig.uploaded(d, a, 1), ["propose commit d1 e1"]);
    assert_eq!(rig.applied(), ["reset [1]"]);
    let build = rig.reset(BuildTarget::Domain(DomainId(d), a));
    assert_eq!(build, ["reply 4 Done", "build d1 a2 [1 at e1]"]);
    assert!(rig.coordinator.compute_nodes.places().values().flatten().all(|node| *node == other));
    let target = full_target(BuildTarget::Domain(DomainId(d), 2));
    assert_eq!(
        rig.step(CoordinatorEvent::BuildDone { node: other, target, result: Ok(()) }),
        ["inject d1 a2 e2 Initial [1]"]
    );
    assert_eq!(rig.coordinator.dml_node_of(JobId(t)), Some(other));

    // The next one is to go too, before the shards run there.
    let third = NodeId(3);
    rig.step(CoordinatorEvent::NodeUp { node: third });
    rig.step(MetaRequest::Register { node: None, info: info("there", false) }.with_ticket(5));
    assert!(rig.applied().contains(&"reply 5 Registered(NodeId(2))".to_owned()));
    rig.step(MetaRequest::Register { node: Some(other), info: info("there", true) }.with_ticket(6));
    rig.applied();
    assert_eq!(rig.step(MetaRequest::WaitDrained { node: other }.with_ticket(7)), [""; 0]);
    let epoch = *rig.epochs.last().unwrap();
    let event = ExecutorEvent::Collected {
        domain: DomainId(d),
        attempt: full(2),
        epoch,
        backfilled: vec![],
        rows: 0,
        awake: Vec::new(),
    };
    rig.step(CoordinatorEvent::Executor { node: other, event });
    assert_eq!(rig.injected_after_ms(1000), ["inject d1 a2 e3 Checkpoint [1]"], "it moves on");
}

#[test]
fn the_backoff_of_an_idle_domain_does_not_grow_with_lost_nodes() {
    let mut rig = CoordinatorFixture::new();
    let (_, d, first) = rig.table("t");
    for attempt in first + 1..first + 7 {
        rig.step(CoordinatorEvent::NodeDown {
            node: NODE,
            error: Error::cancelled("the stream was dropped"),
        });
        rig.step(CoordinatorEvent::NodeUp { node: NODE });
        assert!(
            rig.after_ms(100).iter().any(|line| line.starts_with("build")),
            "attempt {attempt}"
        );
        rig.built(BuildTarget::Domain(DomainId(d), attempt));
        rig.collected(d, attempt, 0, &[]);
    }
}

#[test]
fn the_fence_spares_a_checkpoint_in_flight_and_rejects_one_that_was_rolled_back() {
    let mut rig = CoordinatorFixture::new();
    let (t, d, a) = rig.table("t");
    rig.step(MetaRequest::RequestCheckpoint { job: JobId(t) }.with_ticket(0));
    let epoch = *rig.epochs.last().unwrap();
    let object = eddyline_protocol::fence::SstOrigin::Checkpoint(epoch).object_name(1);
    let file = eddyline_protocol::SstInfo {
        object,
        size_bytes: 1,
        rows: 1,
        tombstones: 0,
        tables: vec![],
        epochs: (epoch, epoch),
    };
    let delta = VersionDelta { added: vec![(0, file)], ..VersionDelta::default() };
    let commit = crate::command::EpochCommit {
        domain: DomainId(d),
        epoch,
        delta: delta.clone(),
        ready: vec![],
        generations: vec![],
        changes: vec![],
    };
    let late = MetaCommand {
        term: TERM,
        changes: vec![
            MetaChange::CommitEpoch(Box::new(commit)),
            MetaChange::CommitCompaction { delta },
        ],
    };
    let accepted = |rig: &mut CoordinatorFixture| {
        rig.step(MetaRequest::AdvanceFence { compactions_below: 0 }.with_ticket(1));
        rig.applied();
        rig.state
            .clone()
            .apply(&late, TERM)
            .iter()
            .filter(|outcome| **outcome == crate::command::ChangeOutcome::Done)
            .count()
    };
    assert_eq!(accepted(&mut rig), 2, "its barrier is in flight");
    rig.collected(d, a, 1, &[]);
    assert_eq!(accepted(&mut rig), 2, "its upload is in flight");
    rig.failed(a, t);
    assert_eq!(accepted(&mut rig), 0);
}

#[test]
fn a_rollback_names_a_lost_node_only_if_there_is_one() {
    let outage = Error::unavailable("the object store does not answer");
    let message = |reason: &Error| waiters::rolled_back(Some(reason)).message().to_owned();
    assert!(message(&outage).ends_with("because of an outage"));
    let lost = outage.with_cause(eddyline_types::ErrorCause::NodeLost);
    assert!(message(&lost).ends_with("because a node was lost"));
}

#[test]
fn a_rollback_is_reported_only_when_the_shards_of_a_lost_node_are_void() {
    let mut rig = CoordinatorFixture::new();
    rig.step(CoordinatorEvent::Offer { node: NODE, offer: Default::default() });
    let (table, domain, attempt) = rig.table("t");
    rig.settle(domain, attempt);
    rig.wait(1, JobId(table), Epoch::MAX);
    let lost = CoordinatorEvent::NodeDown { node: NODE, error: Error::unavailable("silent") };
    assert_eq!(rig.step(lost), ["propose void 1 jobs"]);
    assert_eq!(rig.step(MetaRequest::Flush.with_ticket(2)), [""; 0]);
    assert_eq!(rig.applied(), ["refuse 1 40001", "reply 2 Done"]);
    assert!(rig.state.void_shards.get(&JobId(table)) > Some(&full(attempt)));
}
