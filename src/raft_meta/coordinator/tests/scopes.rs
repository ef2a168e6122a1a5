//! Which jobs a barrier includes, and who may ask for an early checkpoint.

use super::*;

/// An idle domain of the tables 1 and 2, view 3 of both, and view 4 of table 2.
fn shared_graph() -> CoordinatorFixture {
    let mut changes = Vec::from_iter(crate::upgrade::finish(&MetaState::default()));
    for (job, reads) in (1..).zip([&[][..], &[], &[ObjectId(1), ObjectId(2)], &[ObjectId(2)]]) {
        changes.push(MetaChange::CreateRelation(Box::new(NewRelation::new(
            relation(&format!("r{job}"), reads),
            Some(graph(reads)),
            1,
        ))));
        changes
            .push(MetaChange::SetJobStatus { jobs: vec![JobId(job)], status: JobStatus::Running });
    }
    let mut state = MetaState { leads: LEAD, ..MetaState::default() };
    state.apply(&MetaCommand { term: TERM, changes }, TERM);
    let mut rig = CoordinatorFixture::over(state);
    rig.built(BuildTarget::Domain(DomainId(1), 1));
    rig.collected(1, 1, 0, &[]);
    rig.settle(1, 1);
    rig.epochs.clear();
    assert_eq!(
        write(&mut rig, 1, true),
        ["inject d1 a1 e1 Checkpoint [1, 2, 3, 4]"],
        "all have passed a barrier since their start"
    );
    commit(&mut rig, 1);
    rig
}

fn write(rig: &mut CoordinatorFixture, table: u32, needs_checkpoint: bool) -> Vec<String> {
    rig.said(ExecutorEvent::Write { jobs: vec![JobId(table)], after: Epoch::MAX, needs_checkpoint })
}

fn commit(rig: &mut CoordinatorFixture, epoch: usize) {
    rig.collected(1, 1, 1, &[]);
    rig.uploaded(1, 1, epoch);
    rig.applied();
}

#[test]
fn a_commit_names_only_the_written_table_and_its_readers() {
    let mut rig = shared_graph();
    assert_eq!(write(&mut rig, 1, true), ["inject d1 a1 e2 Checkpoint [1, 3]"]);
    commit(&mut rig, 2);
    let is_committed = |job| {
        rig.state.version.committed[&rig.state.catalog.jobs[&JobId(job)].graph.tables[0].id]
            == rig.epochs[1]
    };
    assert_eq!([1, 2, 3, 4].map(is_committed), [true, false, true, false]);
}

#[test]
fn a_checkpoint_includes_earlier_asynchronous_writes() {
    let mut rig = shared_graph();
    assert_eq!(write(&mut rig, 2, false), ["inject d1 a1 e2 Plain [2, 3, 4]"]);
    assert_eq!(rig.collected(1, 1, 1, &[]), [""; 0]);
    assert_eq!(write(&mut rig, 1, true), ["inject d1 a1 e3 Checkpoint [1, 2, 3, 4]"]);
}

#[test]
fn rows_of_a_connector_wait_for_the_intervals() {
    let mut rig = shared_graph();
    assert_eq!(rig.said(ExecutorEvent::Wake { job: JobId(1), after: None }), [""; 0]);
    assert_eq!(rig.after_ms(100), ["inject d1 a1 e2 Plain [1, 3]"]);
}

#[test]
fn a_checkpoint_waits_briefly_for_the_writers_of_the_last_one() {
    for comes_back in [true, false] {
        let mut rig = shared_graph();
        write(&mut rig, 1, true);
        write(&mut rig, 1, true);
        rig.after_ms(1);
        commit(&mut rig, 2);
        assert_eq!(rig.coordinator.next_deadline_us(), Some(rig.now.mono_us + 2_000));
        assert_eq!(
            if comes_back { write(&mut rig, 1, true) } else { rig.after_ms(2) },
            ["inject d1 a1 e3 Checkpoint [1, 3]"]
        );
    }
}
