//! Keeps a query within the CPU share of its resource group.
//!
//! DataFusion runs a plan in many tasks, so each operator charges the time of its polls, and pauses
//! while the group is in debt. A query that has used little goes on.

use super::Plan;
use super::adapter::{AdapterExec, is_transparent};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use eddyline_env::clock;
use eddyline_expr::walk::WalkTree;
use eddyline_ledger::GroupShare;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::ready;
use std::time::Duration;

/// The limit may be lifted meanwhile.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// What a query may use before it waits for its group, so that a health check is answered.
const SMALL_QUERY_NANOS: u64 = 2_000_000;

thread_local! {
    /// All that this thread has charged. A poll does not pay again for those that it contains.
    static CHARGED_NANOS: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn limit_all(plan: Plan, group: &Arc<GroupShare>) -> Result<Plan> {
    let used = Arc::new(AtomicU64::new(0));
    let limited = plan.map_up(|node| {
        if is_transparent(node.as_ref()) {
            return Ok(Transformed::no(node));
        }
        let (group, used) = (group.clone(), used.clone());
        let execute = move |node: &Plan, partition, context| {
            Ok(limited(node.execute(partition, context)?, group.clone(), used.clone()))
        };
        Ok(Transformed::yes(AdapterExec::wrapping(node, Arc::new(execute))))
    });
    Ok(limited?.data)
}

fn limited(
    mut rows: SendableRecordBatchStream,
    group: Arc<GroupShare>,
    used: Arc<AtomicU64>,
) -> SendableRecordBatchStream {
    let (schema, mut pause): (_, Option<BoxFuture<'static, ()>>) = (rows.schema(), None);
    let rows = futures::stream::poll_fn(move |cx| {
        while used.load(Ordering::Relaxed) > SMALL_QUERY_NANOS
            && let Some(debt) = group.debt()
        {
            ready!(
                pause
                    .get_or_insert_with(|| clock::sleep(debt.min(MAX_PAUSE)).boxed())
                    .poll_unpin(cx)
            );
            pause = None;
        }
        let (start, inner_before) = (clock::monotonic_nanos(), CHARGED_NANOS.get());
        let polled = rows.poll_next_unpin(cx);
        let elapsed = clock::monotonic_nanos() - start;
        let own = elapsed.saturating_sub(CHARGED_NANOS.get() - inner_before);
        group.charge(own);
        used.fetch_add(own, Ordering::Relaxed);
        CHARGED_NANOS.set(inner_before + elapsed);
        polled
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}
