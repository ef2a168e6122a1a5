//! The arbiters: one thread for each core, under an actix system on a thread of its own. Joined at
//! shutdown.

use crate::host::TaskHost;
use crate::message::{MailboxMessage, ShardAddress};
use crate::shard::ShardActor;
use actix_rt::{Arbiter, ArbiterHandle, System};
use eddyline_env::scheduling::SchedulingClass;
use eddyline_env::spawn;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The threads that run shards.
pub struct ArbiterPool {
    handles: Vec<ArbiterHandle>,
    system: Mutex<Option<(oneshot::Sender<()>, std::thread::JoinHandle<()>)>>,
}

impl ArbiterPool {
    pub fn start(count: usize) -> Result<Self> {
        let (tx, rx) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = spawn::thread("actors", move || {
            let system = System::new();
            system.block_on(async move {
                let arbiters: Vec<Arbiter> = (0..count.max(1)).map(|_| Arbiter::new()).collect();
                for arbiter in &arbiters {
                    arbiter.spawn_fn(|| SchedulingClass::Shard.enter());
                }
                // The caller of `start` is waiting for this message.
                let _ = tx.send(arbiters.iter().map(Arbiter::handle).collect::<Vec<_>>());
                // An error means that the handle was dropped: stop too.
                let _ = stopped.await;
                for arbiter in arbiters {
                    arbiter.stop();
                    if arbiter.join().is_err() {
                        tracing::error!("an arbiter thread panicked");
                    }
                }
            });
        })
        .map_err(|e| Error::internal(format!("could not start the actor system thread: {e}")))?;
        let handles = rx
            .recv()
            .map_err(|_| Error::internal("the actor system thread exited during startup"))?;
        Ok(ArbiterPool { handles, system: Mutex::new(Some((stop, thread))) })
    }

    /// The arbiter of a placement.
    pub fn arbiter(&self, placement: u32) -> &ArbiterHandle {
        &self.handles[placement as usize % self.handles.len()]
    }

    /// Stops and joins all arbiters; blocks until they have ended.
    pub fn join(&self) {
        let Some((stop, thread)) = self.system.lock().take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the actor system thread panicked");
        }
    }
}

impl TaskHost for Arc<ArbiterPool> {
    fn start(
        &self,
        placement: u32,
        inbox: mpsc::UnboundedSender<MailboxMessage>,
        task: BoxFuture<'static, ()>,
    ) -> Arc<dyn ShardAddress> {
        ShardActor::start(self.arbiter(placement), inbox, task)
    }

    fn io(&self, name: &'static str, work: BoxFuture<'static, ()>) {
        spawn::task(name, work);
    }

    fn is_inline(&self) -> bool {
        false
    }

    fn threads(&self) -> u32 {
        self.handles.len() as u32
    }
}
