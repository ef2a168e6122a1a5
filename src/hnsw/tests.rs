//! Segments against exact search.

use super::*;
use rand::RngExt;

const ROWS: u32 = 2000;

fn shape(distance: DistanceMetric) -> HnswParams {
    HnswParams { distance, dimensions: 40, m: 8, ef_construction: 48 }
}

fn clustered(distance: DistanceMetric, seed: u64, count: u32) -> Vec<Vec<f32>> {
    let (mut centres, mut random) =
        (eddyline_env::random::seeded(0), eddyline_env::random::seeded(seed));
    let centres: Vec<Vec<f32>> =
        (0..20).map(|_| (0..40).map(|_| centres.random_range(-1.0..1.0)).collect()).collect();
    let mut near = |centre: &[f32]| {
        centre.iter().map(|value| value + random.random_range(-0.6..0.6)).collect::<Vec<f32>>()
    };
    (0..count).map(|row| distance.prepared(&near(&centres[row as usize % 20])).unwrap()).collect()
}

fn built(distance: DistanceMetric, rows: &[Vec<f32>]) -> (SegmentWriter, RedoLog) {
    let (mut writer, mut log) =
        (SegmentWriter::new(HnswSegment::new(shape(distance))), RedoLog::default());
    let keys = Vec::from_iter((0..rows.len() as u32).map(u32::to_le_bytes));
    let all = Vec::from_iter(
        keys.iter().zip(rows).map(|(key, vector)| (key.as_slice(), vector.as_slice())),
    );
    let mut sizes = [128, 1, 1, 7, 32].into_iter().cycle();
    let mut done = 0;
    while let Some(end) =
        sizes.next().map(|size| all.len().min(done + size)).filter(|end| *end > done)
    {
        assert_eq!(writer.insert(&all[done..end], &mut log), done as u32..end as u32);
        done = end;
    }
    (writer, log)
}

fn found(segment: &HnswSegment, query: &[f32], pages: u32) -> Vec<u32> {
    segment
        .nearest(query, 40, pages)
        .iter()
        .take(10)
        .map(|(_, key)| u32::from_le_bytes((*key).try_into().unwrap()))
        .collect()
}

#[test]
fn a_replica_finds_the_nearest_rows_of_each_epoch() {
    for distance in DistanceMetric::ALL {
        let rows = clustered(distance, 1, ROWS);
        let ((mut writer, first), mut second) = (built(distance, &rows), RedoLog::default());
        (0..ROWS).filter(|row| row % 7 != 0).for_each(|row| writer.remove(row, &mut second));
        let mut replica = HnswSegment::new(shape(distance));
        first.pages.iter().chain(&second.pages).for_each(|page| replica.replay(page).unwrap());
        for (pages, step) in [(first.pages.len() as u32, 1), (LATEST, 7)] {
            let mut hits = 0;
            for query in clustered(distance, 2, 50) {
                let mut exact: Vec<u32> = (0..ROWS).step_by(step).collect();
                exact.sort_by(|a, b| {
                    distance
                        .between(&query, &rows[*a as usize])
                        .total_cmp(&distance.between(&query, &rows[*b as usize]))
                });
                hits += found(&replica, &query, pages)
                    .iter()
                    .filter(|row| exact[..10].contains(row))
                    .count();
                assert_eq!(
                    found(&replica, &query, LATEST),
                    found(&writer.segment().read(), &query, LATEST)
                );
            }
            assert!(hits >= 470, "{distance:?}, every {step}: {hits} of 500");
        }
    }
}

#[test]
fn a_shared_graph_answers_for_sealed_epochs_only() {
    let (shape, name) = (shape(DistanceMetric::L2), (eddyline_types::TableId(1), 0));
    let rows = clustered(shape.distance, 1, 21);
    let ((mut writer, mut log), shared) =
        (built(shape.distance, &rows[..20]), SharedSegments::default());
    shared.publish(name, writer.segment());
    assert!(shared.find(name, shape, 1, 7).is_none());
    writer.seal([7]);
    writer.remove(3, &mut log);
    writer.insert(&[(&20u32.to_le_bytes(), &rows[20])], &mut log);
    let nearest = |pages, stamp, row: usize| {
        shared
            .find(name, shape, pages, stamp)
            .map(|graph| found(&graph.read(), &rows[row], pages)[0])
    };
    assert!(
        nearest(1, 7, 3) == Some(3) && nearest(1, 7, 20) != Some(20) && nearest(1, 8, 3).is_none()
    );
    writer.seal([9]);
    assert!(
        nearest(1, 7, 3) == Some(3) && nearest(2, 9, 3) != Some(3) && nearest(2, 9, 20) == Some(20)
    );
    drop(writer);
    assert_eq!(nearest(1, 7, 3), None);
}

#[test]
fn equal_vectors_share_a_node() {
    let rows: Vec<Vec<f32>> =
        clustered(DistanceMetric::L2, 1, 3).into_iter().cycle().take(3000).collect();
    let (writer, _) = built(DistanceMetric::L2, &rows);
    assert_eq!(writer.segment().read().node_count(), 3);
    let segment = writer.segment().read();
    assert_eq!(
        segment
            .nearest(&rows[0], 1500, LATEST)
            .iter()
            .filter(|(distance, _)| *distance == 0.0)
            .count(),
        1000
    );
}

#[test]
fn a_damaged_page_never_panics() {
    let rows = clustered(DistanceMetric::L2, 1, 8);
    let page = built(DistanceMetric::L2, &rows).1.pages.remove(0);
    let mut refused = 0;
    for at in 0..page.len() {
        let (mut segment, mut damaged) =
            (HnswSegment::new(shape(DistanceMetric::L2)), page.clone());
        damaged[at] ^= 0x41;
        match segment.replay(&damaged) {
            Ok(()) => assert!(segment.nearest(&rows[0], 10, LATEST).len() <= 8),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 100);
}
