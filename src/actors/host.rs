//! Where tasks run: on actix arbiters in the node, in a seeded loop in tests, on the only thread of
//! a simulated cluster.

use crate::message::{MailboxMessage, ShardAddress};
use eddyline_env::spawn;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Runs the tasks of shards and the I/O of the worker.
pub trait TaskHost: Send + Sync {
    /// Starts the task of a shard; what is posted to the result must appear in `inbox`, in order.
    /// `placement` is any number; equal ones run on one thread.
    fn start(
        &self,
        placement: u32,
        inbox: mpsc::UnboundedSender<MailboxMessage>,
        task: BoxFuture<'static, ()>,
    ) -> Arc<dyn ShardAddress>;

    /// Runs I/O away from the shards.
    fn io(&self, name: &'static str, work: BoxFuture<'static, ()>);

    /// Whether shards do their I/O inside their tasks instead of on the shared runtime.
    fn is_inline(&self) -> bool;

    /// Threads that run shards.
    fn threads(&self) -> u32;
}

/// Sends straight to the task's inbox, without an actor.
pub struct DirectAddress(pub mpsc::UnboundedSender<MailboxMessage>);

impl ShardAddress for DirectAddress {
    fn post(&self, input: MailboxMessage) {
        // If the task has exited, dropping the message releases its credit.
        let _ = self.0.send(input);
    }
}

/// Everything runs in the caller's runtime: a node of a simulated cluster has no threads.
pub struct SingleThreadHost;

impl TaskHost for SingleThreadHost {
    fn start(
        &self,
        _: u32,
        inbox: mpsc::UnboundedSender<MailboxMessage>,
        task: BoxFuture<'static, ()>,
    ) -> Arc<dyn ShardAddress> {
        spawn::task("shard", task);
        Arc::new(DirectAddress(inbox))
    }

    fn io(&self, name: &'static str, work: BoxFuture<'static, ()>) {
        spawn::task(name, work);
    }

    fn is_inline(&self) -> bool {
        false
    }

    fn threads(&self) -> u32 {
        1
    }
}
