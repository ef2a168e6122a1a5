//! Segments against exact search.

use super::*;
use rand::RngExt;

const ROWS: u32 = 2000;

fn shape(distance: DistanceMetric) -> HnswParams {
    HnswParams { distance, dimensions: 40, m: 8, ef_construction: 48 }
}

fn clustered(distance: DistanceMetric, seed: u64, count: u32) -> Vec<Vec<f32>> {
    let (mut centres, mut random) = (eddyline_env::random::seeded(0), eddyline_env::random::seeded(seed));
    let centres: Vec<Vec<f32>> = (0..20).map(|_| (0..40).map(|_| centres.random_range(-1.0..1.0)).collect()).collect();
    let mut near = |centre: &[f32]| centre.iter().map(|value| value + random.random_range(-0.6..0.6)).collect::<Vec<f32>>();
    (0..count).map(|row| distance.prepared(&near(&centres[row as usize % 20])).unwrap()).collect()
}

fn built(distance: DistanceMetric, rows: &[Vec<f32>]) -> (SegmentWriter, RedoLog) {
    let (mut writer, mut log) = (SegmentWriter::new(HnswSegment::new(shape(distance))), RedoLog::default());
    for (row, vector) in (0u32..).zip(rows) {
        assert_eq!(writer.insert(&row.to_le_bytes(), vector, &mut log), row);
    }
    (writer, log)
}

fn found(segment: &HnswSegment, query: &[f32], pages: u32) -> Vec<u32> {
    segment.nearest(query, 40, pages).iter().take(10).map(|(_, key)| u32::from_le_bytes((*key).try_into().unwrap())).collect()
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
                exact.sort_by(|a, b| distance.between(&query, &rows[*a as usize]).total_cmp(&distance.between(&query, &rows[*b as usize])));
                hits += found(&replica, &query, pages).iter().filter(|row| exact[..10].contains(row)).count();
                assert_eq!(found(&replica, &query, LATEST), found(writer.segment(), &query, LATEST));
            }
            assert!(hits >= 470, "{distance:?}, every {step}: {hits} of 500");
        }
    }
}

#[test]
fn equal_vectors_share_a_node() {
    let rows: Vec<Vec<f32>> = clustered(DistanceMetric::L2, 1, 3).into_iter().cycle().take(3000).collect();
    let (writer, _) = built(DistanceMetric::L2, &rows);
    assert_eq!(writer.segment().node_count(), 3);
    assert_eq!(writer.segment().nearest(&rows[0], 1500, LATEST).iter().filter(|(distance, _)| *distance == 0.0).count(), 1000);
}

#[test]
fn a_damaged_page_never_panics() {
    let rows = clustered(DistanceMetric::L2, 1, 8);
    let page = built(DistanceMetric::L2, &rows).1.pages.remove(0);
    let mut refused = 0;
    for at in 0..page.len() {
        let (mut segment, mut damaged) = (HnswSegment::new(shape(DistanceMetric::L2)), page.clone());
        damaged[at] ^= 0x41;
        match segment.replay(&damaged) {
            Ok(()) => assert!(segment.nearest(&rows[0], 10, LATEST).len() <= 8),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 100);
}
