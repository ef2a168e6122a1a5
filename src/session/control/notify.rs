//! LISTEN and NOTIFY. A single node delivers directly; in a cluster notifications pass through the
//! meta log, which orders them.

use super::{PendingAction, SessionControl};
use crate::commit_conditions::wait_until_durable;
use crate::frontend::Frontend;
use eddyline_env::{clock, spawn};
use eddyline_ledger::MemoryKind;
use eddyline_protocol::catalog::{CatalogChange, Notification};
use eddyline_types::{Error, NodeId, Result, SqlState};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// PostgreSQL's limits, in bytes.
const MAX_CHANNEL: usize = 63;
const MAX_PAYLOAD: usize = 7999;
/// How often the log is polled while a frontend has listeners.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Memory overhead of a queued notification.
const ENTRY_BYTES: usize =
    size_of::<Notification>() + 2 * (size_of::<PendingAction>() + size_of::<QueuedNotification>());

/// A notification that waits for its transaction's commit.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct QueuedNotification(Arc<Notification>);

impl Hash for QueuedNotification {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.0.channel, &self.0.payload).hash(state);
    }
}

fn deliver(frontend: &Frontend, notifications: &[Arc<Notification>]) {
    for entry in frontend.registry().entries() {
        notifications
            .iter()
            .filter(|n| n.database == entry.options().database)
            .for_each(|n| entry.inbox().deliver(n));
    }
}

/// Delivers new notifications from the log. Returns whether listeners remain.
fn relay(frontend: &Frontend) -> bool {
    let mut passed = frontend.relay().0.lock();
    let (catalog, entries) = (frontend.catalog(), frontend.registry().entries());
    let (log, listeners) =
        (&catalog.notifications, || entries.iter().filter(|entry| entry.inbox().is_listening()));
    match log
        .newest
        .len()
        .checked_sub(log.count.saturating_sub(passed.unwrap_or(log.count)) as usize)
    {
        Some(first) => deliver(frontend, &log.newest[first..]),
        None => listeners().for_each(|entry| {
            entry
                .inbox()
                .end(Error::unavailable("terminating connection because notifications were missed"))
        }),
    }
    *passed = listeners().next().map(|_| log.count);
    passed.is_some()
}

impl SessionControl {
    /// LISTEN, or UNLISTEN; `None`: all channels.
    pub async fn listen(&self, channel: Option<&str>, is_on: bool) -> Result<()> {
        self.defer(PendingAction::Listen(channel.map(str::to_owned), is_on)).await
    }

    /// NOTIFY.
    pub async fn notify(&self, channel: &str, payload: &str) -> Result<()> {
        let problem = match (channel.len(), payload.len()) {
            (0, _) => "channel name cannot be empty",
            (length, _) if length > MAX_CHANNEL => "channel name too long",
            (_, length) if length > MAX_PAYLOAD => "payload string too long",
            _ => {
                let (database, sender) =
                    (self.entry.options().database.clone(), self.entry.key().process_id);
                return self
                    .queue(Notification {
                        database,
                        channel: channel.into(),
                        payload: payload.into(),
                        sender,
                    })
                    .await;
            }
        };
        Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, problem))
    }

    /// Adds a notification to the transaction, unless it has an equal one. 53200: the client's
    /// share of memory is used up.
    async fn queue(&self, notification: Notification) -> Result<()> {
        let bytes = ENTRY_BYTES
            + notification.database.len()
            + notification.channel.len()
            + notification.payload.len();
        let queued = QueuedNotification(Arc::new(notification));
        let charge = {
            let mut state = self.state.lock();
            if state.queued.contains(&queued) {
                return Ok(());
            }
            let charge = self.account.hold(MemoryKind::Transaction, bytes).map_err(|_| {
                Error::user(
                    SqlState::OUT_OF_MEMORY,
                    "out of memory: too many notifications in one transaction",
                )
                .with_hint("Send them in several transactions, or raise --memory-limit.")
            })?;
            if state.is_in_transaction {
                state.queued.insert(queued.clone());
            }
            charge
        };
        self.conditions.note_empty_write();
        if !self.state.lock().is_in_transaction {
            let reads = self.conditions.0.lock().reads.clone();
            wait_until_durable(&**self.frontend.coordinator(), reads).await?;
        }
        self.defer(PendingAction::Notify(queued, charge)).await
    }

    /// Applies a committed transaction's pending actions.
    pub(super) async fn commit(&self, pending: Vec<PendingAction>) -> Result<()> {
        let frontend = &self.frontend;
        let mut sent = Vec::new();
        let mut charges = Vec::new();
        let is_alone = frontend.node() == NodeId::default();
        for item in pending {
            match item {
                PendingAction::Lock(held) => {
                    super::advisory_locks::release(frontend, vec![held]).await
                }
                PendingAction::Listen(Some(channel), true) => {
                    self.entry.inbox().set_channels(|all| all.extend([channel]));
                    if !is_alone {
                        self.start_relay();
                    }
                }
                PendingAction::Listen(channel, _) => self.entry.inbox().set_channels(|all| {
                    all.retain(|own| channel.as_ref().is_some_and(|c| c != own))
                }),
                PendingAction::Notify(QueuedNotification(notification), charge) => {
                    sent.push(notification);
                    charges.push(charge);
                }
            }
        }
        match (sent.is_empty(), is_alone) {
            (true, _) => {}
            (false, true) => deliver(frontend, &sent),
            (false, false) => {
                let change =
                    CatalogChange::Notify(sent.into_iter().map(Arc::unwrap_or_clone).collect());
                frontend.coordinator().change_catalog(CatalogChange::Batch(vec![change])).await?
            }
        }
        Ok(())
    }

    fn start_relay(&self) {
        let mut passed = self.frontend.relay().0.lock();
        if passed.is_none() {
            *passed = Some(self.frontend.catalog().notifications.count);
            let frontend = self.frontend.clone();
            spawn::task("notifications", async move {
                while relay(&frontend) {
                    clock::sleep(POLL_INTERVAL).await;
                }
            });
        }
    }
}
