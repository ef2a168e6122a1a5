//! Joins the statements of an epoch into batches.

use crate::dml::QueuedDml;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::watermark::WatermarkEffect;
use eddyline_types::{Chunk, Epoch, Result};
use tokio::sync::oneshot;

/// Statements that go through the chain together: their order matters only where a key is changed
/// twice, and chunks keep the order of rows.
#[derive(Default)]
pub(crate) struct DmlBatch {
    pub inserts: Vec<Chunk>,
    pub changes: Vec<Chunk>,
    pub watermark: WatermarkEffect,
    pub warnings: Vec<ErrorRecord>,
    pub replies: Vec<oneshot::Sender<Result<Epoch>>>,
    /// Queue capacity, released when the batch is consumed.
    _permits: Vec<tokio::sync::OwnedSemaphorePermit>,
}

/// Joins consecutive statements that only insert; many one-row inserts become one chunk.
pub(crate) fn batch_statements(statements: Vec<QueuedDml>) -> Vec<DmlBatch> {
    let mut groups: Vec<DmlBatch> = Vec::new();
    for QueuedDml { changes, reply, capacity } in statements {
        let joins = changes.changes.is_empty()
            && groups
                .last()
                .is_some_and(|g| g.changes.is_empty() && g.watermark == changes.watermark);
        if !joins {
            groups.push(DmlBatch { watermark: changes.watermark, ..DmlBatch::default() });
        }
        let group = groups.last_mut().expect("one was just pushed if there was none");
        group.inserts.extend(changes.inserts);
        group.changes.extend(changes.changes);
        group.warnings.extend(changes.warnings);
        group.replies.push(reply);
        group._permits.push(capacity);
    }
    for group in &mut groups {
        if group.inserts.len() > 1
            && let Ok(one) = Chunk::concat(&group.inserts[0].schema(), &group.inserts)
        {
            // Different schemas (a table that was altered meanwhile) stay apart.
            group.inserts = vec![one];
        }
    }
    groups
}
