//! The promises of `Store` one by one.

use crate::common;
use crate::common::{StoreFixture, table_desc};
use eddyline_env::failpoint::FailpointAction;
use eddyline_protocol::version::VacuumStep;
use eddyline_protocol::{StoreVersion, VersionDelta};
use eddyline_store::{ScanOptions, Store, StoreConfig};
use eddyline_types::{Epoch, ErrorKind, TableId};
use std::sync::Arc;

const T: TableId = TableId(1);

fn fixture(name: &str) -> StoreFixture {
    let config = StoreConfig::default();
    StoreFixture::new(&format!("memory://{name}"), config, vec![table_desc(1), table_desc(2)])
}

fn put(store: &Store, epoch: u64, key: u8, value: Option<i64>) {
    store.write(Epoch(epoch), common::write(1, &[(vec![0, 0, key], value)])).unwrap();
}

async fn all(store: &Store, epoch: u64) -> Vec<i64> {
    common::scan(&store.snapshot(), 1, epoch, ScanOptions::default())
        .await
        .unwrap()
        .into_iter()
        .map(|(_, v)| v)
        .collect()
}

fn commit(store: &Store, version: &mut Arc<StoreVersion>, delta: &VersionDelta) {
    *version = common::commit(store, delta);
}

#[tokio::test]
async fn writes_are_readable_at_their_epoch_and_survive_their_commit() {
    let fixture = fixture("survive");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    put(&store, 10, 1, Some(1));
    put(&store, 11, 1, Some(2));
    put(&store, 11, 2, Some(3));
    assert_eq!(
        (all(&store, 9).await, all(&store, 10).await, all(&store, 11).await),
        (vec![], vec![1], vec![2, 3])
    );
    let delta = store.upload(&[T], Epoch(11)).await.unwrap();
    assert_eq!(delta.committed, [(T, Epoch(11))]);
    assert!(store.buffered_bytes() > 0, "readable until it is installed");
    commit(&store, &mut version, &delta);
    assert_eq!(store.buffered_bytes(), 0);
    assert_eq!(all(&store, 11).await, [2, 3]);
    put(&store, 12, 1, None);
    assert_eq!(all(&fixture.open(version.clone()).await, 11).await, [2, 3]);
    assert_eq!(all(&store, 12).await, [3]);
}

#[tokio::test]
async fn reads_below_the_committed_epoch_are_refused() {
    let fixture = fixture("below");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    put(&store, 10, 1, Some(1));
    let before = store.snapshot();
    let delta = store.upload(&[T], Epoch(10)).await.unwrap();
    commit(&store, &mut version, &delta);
    let error = common::scan(&store.snapshot(), 1, 9, ScanOptions::default()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert_eq!(common::scan(&before, 1, 9, ScanOptions::default()).await.unwrap(), []);
}

#[tokio::test]
async fn writes_into_closed_epochs_and_wrong_writes_are_errors() {
    let fixture = fixture("closed");
    let store = fixture.open(Arc::default()).await;
    put(&store, 10, 1, Some(1));
    store.upload(&[T], Epoch(10)).await.unwrap();
    assert!(store.write(Epoch(10), common::write(1, &[(vec![0, 0, 9], Some(1))])).is_err());
    assert!(
        store.write(Epoch(11), common::write(9, &[(vec![0, 0, 9], Some(1))])).is_err(),
        "not registered"
    );
    assert!(
        store
            .write(Epoch(11), common::write(1, &[(vec![2], Some(1)), (vec![1], Some(1))]))
            .is_err(),
        "not ascending"
    );
    assert!(
        store
            .write(Epoch(11), common::write(1, &[(vec![1], Some(1)), (vec![1], Some(1))]))
            .is_err(),
        "twice"
    );
    assert!(store.upload(&[T], Epoch(10)).await.is_err(), "uploaded before");
    // A key twice in one epoch by two writes is found when they meet.
    put(&store, 12, 1, Some(1));
    put(&store, 12, 1, Some(2));
    assert_eq!(store.upload(&[T], Epoch(12)).await.unwrap_err().kind(), ErrorKind::Internal);
}

#[tokio::test]
async fn an_idle_upload_writes_nothing() {
    let fixture = fixture("idle");
    let store = fixture.open(Arc::default()).await;
    let delta = store.upload(&[T], Epoch(10)).await.unwrap();
    assert!(delta.added.is_empty());
    assert_eq!(delta.committed, [(T, Epoch(10))]);
    assert!(fixture.objects.list("").await.unwrap().is_empty());
}

#[tokio::test]
async fn deletes_reach_below_and_leave_nothing_where_nothing_is_below() {
    let fixture = fixture("deletes");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    put(&store, 1, 1, None);
    let delta = store.upload(&[T], Epoch(1)).await.unwrap();
    assert!(delta.added.is_empty(), "a tombstone above nothing is not written");
    commit(&store, &mut version, &delta);
    for epoch in 2..10 {
        put(&store, epoch, 1, Some(1));
        put(&store, epoch, epoch as u8 + 10, Some(epoch as i64));
        let delta = store.upload(&[T], Epoch(epoch)).await.unwrap();
        commit(&store, &mut version, &delta);
    }
    put(&store, 10, 1, None);
    let delta = store.upload(&[T], Epoch(10)).await.unwrap();
    assert_eq!(delta.added[0].1.tombstones, 1);
    commit(&store, &mut version, &delta);
    assert_eq!(all(&store, 10).await, (2..10).collect::<Vec<i64>>());
    let delta = store.compact_once().await.unwrap().expect("nine small files");
    commit(&store, &mut version, &delta);
    let files: Vec<_> = version.files().collect();
    assert_eq!((files.len(), files[0].tombstones, files[0].rows), (1, 0, 8));
    assert_eq!(all(&store, 10).await, (2..10).collect::<Vec<i64>>());
    assert!(store.compact_once().await.unwrap().is_none());
}

#[tokio::test]
async fn compactions_leave_out_rows_that_are_too_old() {
    let fixture = fixture("forgotten");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    for (epochs, first_key, left) in [(1..9, vec![0, 0, 5], 5..9), (9..17, vec![1], 0..0)] {
        for epoch in epochs.clone() {
            put(&store, epoch, epoch as u8, Some(epoch as i64));
            let delta = store.upload(&[T], Epoch(epoch)).await.unwrap();
            commit(&store, &mut version, &delta);
        }
        store.forget_rows_below([(T, first_key), (TableId(2), vec![9])].into());
        let newest = epochs.end - 1;
        assert_eq!(
            all(&store, newest).await.last(),
            Some(&(newest as i64)),
            "they are there until then"
        );
        let delta = store.compact_once().await.unwrap().expect("eight small files");
        commit(&store, &mut version, &delta);
        assert_eq!(all(&store, newest).await, left.collect::<Vec<i64>>());
    }
    assert_eq!(version.files().count(), 0);
}

#[tokio::test]
async fn uploads_run_side_by_side_and_fail_together() {
    let fixture = fixture("together");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    put(&store, 1, 1, Some(1));
    let first = store.upload(&[T], Epoch(1)).await.unwrap();
    put(&store, 2, 2, Some(2));
    let second = store.upload(&[T], Epoch(2)).await.unwrap();
    assert_eq!((first.added[0].1.rows, second.added[0].1.rows), (1, 1));
    put(&store, 3, 3, Some(3));
    fixture.fail("objects.put", Some(FailpointAction::Error(1)));
    assert_eq!(store.upload(&[T], Epoch(3)).await.unwrap_err().kind(), ErrorKind::Unavailable);
    // The next one takes the rows of the one that failed, and not those of the ones that did not.
    put(&store, 4, 4, Some(4));
    let fourth = store.upload(&[T], Epoch(4)).await.unwrap();
    assert_eq!(fourth.added[0].1.rows, 2);
    for delta in [first, second, fourth] {
        commit(&store, &mut version, &delta);
    }
    assert_eq!(all(&fixture.open(version).await, 4).await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_rollback_forgets_what_is_not_committed() {
    let fixture = fixture("rollback");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    put(&store, 1, 1, Some(1));
    let delta = store.upload(&[T], Epoch(1)).await.unwrap();
    commit(&store, &mut version, &delta);
    put(&store, 2, 1, Some(2));
    store.upload(&[T], Epoch(2)).await.unwrap();
    put(&store, 3, 1, Some(3));
    store.discard(&[T]);
    assert_eq!((all(&store, 9).await, store.buffered_bytes()), (vec![1], 0));
    assert_eq!(
        common::collect(&store, 3).await.unwrap(),
        1,
        "the upload that will not be committed"
    );
    put(&store, 4, 2, Some(5));
    let delta = store.upload(&[T], Epoch(4)).await.unwrap();
    commit(&store, &mut version, &delta);
    assert_eq!(all(&store, 4).await, [1, 5]);
}

#[tokio::test]
async fn garbage_waits_for_readers_and_for_the_fence() {
    let fixture = fixture("garbage");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    for epoch in 1..=8 {
        put(&store, epoch, epoch as u8, Some(epoch as i64));
        let delta = store.upload(&[T], Epoch(epoch)).await.unwrap();
        assert_eq!(common::collect(&store, epoch - 1).await.unwrap(), 0, "uploaded, not committed");
        commit(&store, &mut version, &delta);
    }
    let reader = store.snapshot();
    let planned = store.plan_compaction().unwrap();
    let delta = planned.run(&store).await.unwrap();
    for _ in 0..2 {
        assert_eq!(common::collect(&store, 8).await.unwrap(), 0, "compacted, not committed");
    }
    assert!(store.plan_compaction().is_none(), "its files are claimed");
    commit(&store, &mut version, &delta);
    drop(planned);
    assert_eq!(common::collect(&store, 8).await.unwrap(), 0, "a reader holds the old version");
    assert_eq!(common::scan(&reader, 1, 8, ScanOptions::default()).await.unwrap().len(), 8);
    drop(reader);
    assert_eq!(common::collect(&store, 8).await.unwrap(), 8);
    fixture.objects.put("sst/orphan", bytes::Bytes::new()).await.unwrap();
    let patient =
        StoreConfig { reader_grace: std::time::Duration::from_secs(60), ..StoreConfig::default() };
    let other = Store::open(fixture.objects.clone(), patient, version.clone()).await.unwrap();
    assert_eq!(common::collect(&other, 8).await.unwrap(), 0, "other nodes may be reading");
    assert_eq!(common::collect(&store, 8).await.unwrap(), 1);
    assert_eq!(fixture.objects.list("sst/").await.unwrap().len(), 1);
    assert_eq!(all(&store, 8).await.len(), 8);
}

#[tokio::test]
async fn dropped_tables_leave_their_files() {
    let fixture = fixture("dropped");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    put(&store, 1, 1, Some(1));
    let delta = store.upload(&[T], Epoch(1)).await.unwrap();
    commit(&store, &mut version, &delta);
    commit(&store, &mut version, &VersionDelta { dropped: vec![T], ..Default::default() });
    let delta = store.compact_once().await.unwrap().unwrap();
    assert!(delta.added.is_empty());
    commit(&store, &mut version, &delta);
    assert!(version.dropped.is_empty() && version.files().next().is_none());
    assert_eq!(common::collect(&store, 8).await.unwrap(), 1);
}

#[tokio::test]
async fn full_compaction_runs_on_request() {
    let fixture = fixture("all");
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    for epoch in 1..=3 {
        put(&store, epoch, 1, (epoch < 3).then_some(1));
        let delta = store.upload(&[T], Epoch(epoch)).await.unwrap();
        commit(&store, &mut version, &delta);
    }
    assert!(store.compact_once().await.unwrap().is_none(), "three small files are in shape");
    commit(
        &store,
        &mut version,
        &VersionDelta { vacuum: Some(VacuumStep::Request), ..Default::default() },
    );
    let all = store.wait_for_vacuum();
    tokio::pin!(all);
    assert!(futures::poll!(&mut all).is_pending());
    while let Some(delta) = store.compact_once().await.unwrap() {
        commit(&store, &mut version, &delta);
    }
    assert!(futures::poll!(&mut all).is_ready());
    assert_eq!(version.files().count(), 0, "the only key was deleted");
    let done = store.compactions();
    assert_eq!((done.len(), done[0].input.files, done[0].output.files), (1, 3, 0));
    // Nobody wants it any more.
    put(&store, 4, 1, Some(1));
    let delta = store.upload(&[T], Epoch(4)).await.unwrap();
    commit(&store, &mut version, &delta);
    assert!(store.compact_once().await.unwrap().is_none());
}

#[tokio::test]
async fn a_full_buffer_holds_writers_until_a_commit() {
    let config = StoreConfig { shared_buffer_bytes: 1, ..StoreConfig::default() };
    let fixture = StoreFixture::new("memory://full", config, vec![table_desc(1)]);
    let (store, mut version) = (fixture.open(Arc::default()).await, Arc::default());
    store.admit(&[T], eddyline_env::clock::now()).await;
    put(&store, 1, 1, Some(1));
    let waits = store.admit(&[T], eddyline_env::clock::now());
    tokio::pin!(waits);
    assert!(futures::poll!(&mut waits).is_pending());
    let delta = store.upload(&[T], Epoch(1)).await.unwrap();
    assert!(futures::poll!(&mut waits).is_pending());
    commit(&store, &mut version, &delta);
    waits.await;
}

#[tokio::test]
async fn an_upload_that_is_dropped_half_way_is_taken_back() {
    let fixture = fixture("half");
    let store = fixture.open(Arc::default()).await;
    put(&store, 1, 1, Some(1));
    {
        let upload = store.upload(&[T], Epoch(1));
        tokio::pin!(upload);
        assert!(futures::poll!(&mut upload).is_pending());
    }
    assert_eq!(store.upload(&[T], Epoch(1)).await.unwrap().added[0].1.rows, 1);
}

/// A store with eight files, and the uncommitted compaction of them.
async fn compacted(fixture: &StoreFixture) -> (Store, VersionDelta) {
    let store = fixture.open(Arc::default()).await;
    for epoch in 1..=8 {
        put(&store, epoch, epoch as u8, Some(epoch as i64));
        common::commit(&store, &store.upload(&[T], Epoch(epoch)).await.unwrap());
    }
    let delta = store.compact_once().await.unwrap().unwrap();
    (store, delta)
}

#[tokio::test]
async fn an_abandoned_compaction_is_fenced_before_its_files_are_deleted() {
    let (store, delta) = compacted(&fixture("late")).await;
    let mut deleted = 0;
    for _ in 0..2 {
        deleted += common::collect(&store, 8).await.unwrap();
        assert_eq!(store.snapshot().version().fenced_file(&delta).is_some(), deleted > 0);
    }
    assert_eq!(deleted, 1);
}

#[tokio::test]
async fn a_backup_that_garbage_collection_overtakes_starts_again() {
    let fixture = fixture("overtaken");
    let (store, delta) = compacted(&fixture).await;
    let delta = std::cell::Cell::new(Some(delta));
    let snapshot = || async {
        let version = store.snapshot().version().clone();
        if let Some(delta) = delta.take() {
            common::commit(&store, &delta);
            assert_eq!(common::collect(&store, 8).await?, 8);
        }
        Ok((version, Vec::new()))
    };
    let backup = store.back_up("b", snapshot).await.unwrap().unwrap();
    assert_eq!(backup.objects.len(), 1);
    eddyline_store::backup::check_restorable(&fixture.objects, &backup).await.unwrap();
}
