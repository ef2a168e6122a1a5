//! `ShardActor`: the mailbox of a shard on an actix arbiter. A shell: its handler only hands
//! messages to the task, which runs beside it on the same thread.
//!
//! The only file that calls `do_send`, which is unbounded and never waits: credits bound the
//! chunks, and barriers are few. `send` is never used: parked senders reorder, and awaiting the
//! answer is stop-and-wait.

use crate::message::{MailboxMessage, ShardAddress};
use actix::{Actor, ActorContext, Addr, AsyncContext, Context, Handler, Message};
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::mpsc;

impl Message for MailboxMessage {
    type Result = ();
}

/// Stops the actor when its task has exited.
struct TaskFinished;

impl Message for TaskFinished {
    type Result = ();
}

/// Forwards mailbox messages to the shard's task.
pub struct ShardActor {
    inbox: mpsc::UnboundedSender<MailboxMessage>,
    task: Option<BoxFuture<'static, ()>>,
}

impl ShardActor {
    /// Starts a task with its mailbox on an arbiter.
    pub fn start(
        arbiter: &actix_rt::ArbiterHandle,
        inbox: mpsc::UnboundedSender<MailboxMessage>,
        task: BoxFuture<'static, ()>,
    ) -> Arc<dyn ShardAddress> {
        Arc::new(ActorMailbox(Actor::start_in_arbiter(arbiter, move |_| ShardActor {
            inbox,
            task: Some(task),
        })))
    }
}

impl Actor for ShardActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        if let Some(task) = self.task.take() {
            let own = ctx.address();
            // Not `ctx.spawn`: a future of the context would be starved by waits of the same
            // context.
            actix_rt::spawn(async move {
                task.await;
                own.do_send(TaskFinished);
            });
        }
    }
}

impl Handler<MailboxMessage> for ShardActor {
    type Result = ();

    fn handle(&mut self, input: MailboxMessage, _: &mut Self::Context) {
        // If the task has exited, dropping the message releases its credit.
        let _ = self.inbox.send(input);
    }
}

impl Handler<TaskFinished> for ShardActor {
    type Result = ();

    fn handle(&mut self, _: TaskFinished, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

/// The address of a shard's mailbox.
struct ActorMailbox(Addr<ShardActor>);

impl ShardAddress for ActorMailbox {
    fn post(&self, input: MailboxMessage) {
        self.0.do_send(input);
    }
}

/// Posts a tick. Needs no bound, since only one tick is in flight at a time.
pub(crate) fn post_tick<A, M>(to: &Addr<A>, tick: M)
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message + Send + 'static,
    M::Result: Send,
{
    to.do_send(tick);
}
