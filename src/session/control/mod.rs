//! What a session shares with the functions that its queries call: advisory locks, LISTEN and
//! NOTIFY, and signals to other sessions.

pub(crate) mod advisory_locks;
mod notify;

use crate::budget::ClientMemoryAccount;
use crate::commit_conditions::CommitConditions;
use crate::frontend::Frontend;
use crate::outcome::Notice;
use crate::registry::SessionEntry;
use advisory_locks::HeldAdvisoryLock;
use arrow::array::ArrayRef;
use eddyline_env::spawn;
use eddyline_protocol::function::Routine;
use eddyline_serving::CancelReason;
use eddyline_types::{Error, Result, SqlState};
use notify::QueuedNotification;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The session state that SQL functions can change.
pub(crate) struct SessionControl {
    pub(crate) frontend: Frontend,
    pub(crate) entry: Arc<SessionEntry>,
    /// Is charged for the notifications of the open transaction.
    account: ClientMemoryAccount,
    /// A notification depends on what its transaction has read.
    conditions: Arc<CommitConditions>,
    pub(crate) state: Mutex<ControlState>,
}

#[derive(Default)]
pub(crate) struct ControlState {
    is_in_transaction: bool,
    pub(crate) lock_timeout_ms: u64,
    /// Advisory locks of the session, by name and exclusive mode: one for each time that it was
    /// taken.
    pub(crate) advisory: HashMap<(Vec<u8>, bool), Vec<SharedLockGuard>>,
    pub(crate) advisory_owner: i32,
    /// Actions to finish at the end of the transaction, in order.
    pending: Vec<PendingAction>,
    /// The notifications among them.
    queued: HashSet<QueuedNotification>,
}

type SharedLockGuard = Arc<HeldAdvisoryLock>;

pub(crate) enum PendingAction {
    Lock(SharedLockGuard),
    Listen(Option<String>, bool),
    Notify(QueuedNotification, crate::budget::MemoryCharge),
}

impl PendingAction {
    fn into_lock(self) -> Option<SharedLockGuard> {
        if let PendingAction::Lock(held) = self { Some(held) } else { None }
    }
}

impl SessionControl {
    pub fn new(
        frontend: Frontend,
        entry: Arc<SessionEntry>,
        conditions: Arc<CommitConditions>,
    ) -> Self {
        let account = frontend.budget().account_of(entry.memory().clone());
        SessionControl { frontend, entry, account, conditions, state: Mutex::default() }
    }

    pub fn begin_statement(&self, is_in_transaction: bool, lock_timeout_ms: u64) {
        let mut state = self.state.lock();
        (state.is_in_transaction, state.lock_timeout_ms) = (is_in_transaction, lock_timeout_ms);
    }

    /// The number of pending actions, recorded by savepoints.
    pub fn pending(&self) -> usize {
        self.state.lock().pending.len()
    }

    fn truncate(&self, pending: usize) -> Vec<SharedLockGuard> {
        let ControlState { pending: all, queued, .. } = &mut *self.state.lock();
        let undone = all.drain(pending.min(all.len())..).inspect(|undone| {
            if let PendingAction::Notify(notification, _) = undone {
                queued.remove(notification);
            }
        });
        undone.filter_map(PendingAction::into_lock).collect()
    }

    /// Undoes the actions since a savepoint, and waits until their locks are free.
    pub async fn roll_back_to(&self, pending: usize) {
        let locks = self.truncate(pending);
        if !locks.is_empty() {
            Box::pin(advisory_locks::release(&self.frontend, locks)).await;
        }
    }

    /// Keeps the session's advisory locks held until the result is dropped.
    pub(crate) fn retain_advisory_locks(&self) -> Vec<SharedLockGuard> {
        let state = self.state.lock();
        let of_transaction = state.pending.iter().filter_map(|action| {
            if let PendingAction::Lock(held) = action { Some(held) } else { None }
        });
        state.advisory.values().flatten().chain(of_transaction).cloned().collect()
    }

    /// DISCARD ALL, and the end of the session.
    pub fn reset(&self) {
        *self.state.lock() = ControlState::default();
        self.entry.inbox().set_channels(std::collections::BTreeSet::clear);
    }

    /// Adds something to the transaction. Outside one it takes effect at once.
    pub(crate) async fn defer(&self, pending: PendingAction) -> Result<()> {
        if self.state.lock().is_in_transaction {
            self.state.lock().pending.push(pending);
            return Ok(());
        }
        self.commit(vec![pending]).await
    }

    /// Returns a warning if notifications of a committed transaction may be lost.
    pub async fn end_transaction(&self, is_committed: bool) -> Vec<Notice> {
        self.state.lock().queued = HashSet::new();
        let mut pending = std::mem::take(&mut self.state.lock().pending);
        let locks = pending.extract_if(.., |action| matches!(action, PendingAction::Lock(_)));
        let locks = Vec::from_iter(locks.filter_map(PendingAction::into_lock));
        let sent = if is_committed { self.commit(pending).await } else { Ok(()) };
        if !locks.is_empty() {
            Box::pin(advisory_locks::release(&self.frontend, locks)).await;
        }
        sent.err()
            .map(|error| {
                Notice::warning(
                    "01000",
                    format!("notifications may not have been sent: {}", error.message()),
                )
            })
            .into_iter()
            .collect()
    }

    /// Blocks inside a SQL function. This is safe because queries run on dedicated threads.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        spawn::waiting(|| spawn::handle().block_on(self.entry.cancel().race(work)))
    }

    /// Calls a function in another language, until it returns or the statement is cancelled. The
    /// optimizer may do so on any thread.
    pub fn call_routine(
        &self,
        routine: &Arc<Routine>,
        caller: &eddyline_udf::Caller,
        arguments: Vec<ArrayRef>,
        rows: usize,
    ) -> Result<ArrayRef> {
        let (cancel, (reply, answer)) = (self.entry.cancel(), std::sync::mpsc::channel());
        let call = eddyline_udf::call(
            routine.clone(),
            caller.clone(),
            arguments,
            rows,
            eddyline_udf::FailurePolicy::Abort,
            Arc::default(),
        );
        spawn::task("function call", async move { reply.send(cancel.race(call).await).is_ok() });
        Ok(spawn::waiting(|| answer.recv())
            .map_err(|_| Error::internal("a function call has ended without a result"))??
            .values)
    }

    /// `pg_cancel_backend` and `pg_terminate_backend`, for the sessions of this frontend.
    pub(crate) fn signal(&self, user: &str, process_id: i64, terminates: bool) -> Result<bool> {
        let entries = self.frontend.registry().entries();
        let Some(other) =
            entries.iter().find(|other| i64::from(other.key().process_id) == process_id)
        else {
            return Ok(false);
        };
        let (catalog, owner) = (self.frontend.catalog(), other.options().user.as_str());
        if !catalog.is_superuser(user)
            && (catalog.is_superuser(owner) || !catalog.roles_of(user).contains(owner))
        {
            return Err(Error::user(
                SqlState::INSUFFICIENT_PRIVILEGE,
                "must be a member of the role whose session is signaled",
            ));
        }
        if terminates {
            other.terminate()
        } else {
            other.cancel().cancel(CancelReason::User)
        }
        Ok(true)
    }
}
