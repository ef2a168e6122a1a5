//! LISTEN and NOTIFY. A server that is alone delivers at once; in a cluster notifications pass through the meta log, which gives them one order.

use super::{Pending, SessionControl};
use crate::frontend::Frontend;
use eddyline_env::{clock, spawn};
use eddyline_protocol::catalog::{CatalogChange, Notification};
use eddyline_types::{Error, NodeId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// PostgreSQL's limits, in bytes.
const MAX_CHANNEL: usize = 63;
const MAX_PAYLOAD: usize = 7999;
/// Between two looks at the log, while a frontend has listeners.
const LOOK: Duration = Duration::from_millis(10);

/// How many notifications of the cluster a frontend has passed on; `None`: nobody listens there.
#[derive(Default)]
pub(crate) struct Relay(Mutex<Option<u64>>);

fn deliver(frontend: &Frontend, notifications: &[Arc<Notification>]) {
    for entry in frontend.registry().entries() {
        notifications.iter().filter(|n| n.database == entry.options().database).for_each(|n| entry.inbox().deliver(n));
    }
}

/// Passes on what is new in the log, and says whether anybody still listens.
fn relay(frontend: &Frontend) -> bool {
    let mut passed = frontend.relay().0.lock();
    let (catalog, entries) = (frontend.catalog(), frontend.registry().entries());
    let (log, listeners) = (&catalog.notifications, || entries.iter().filter(|entry| entry.inbox().is_listening()));
    match log.newest.len().checked_sub(log.count.saturating_sub(passed.unwrap_or(log.count)) as usize) {
        Some(first) => deliver(frontend, &log.newest[first..]),
        None => {
            listeners().for_each(|entry| entry.inbox().end(Error::unavailable("terminating connection because notifications were missed")))
        }
    }
    *passed = listeners().next().map(|_| log.count);
    passed.is_some()
}

impl SessionControl {
    /// LISTEN, or UNLISTEN; `None`: all channels.
    pub async fn listen(&self, channel: Option<&str>, is_on: bool) -> Result<()> {
        self.defer(Pending::Listen(channel.map(str::to_owned), is_on)).await
    }

    /// NOTIFY.
    pub async fn notify(&self, channel: &str, payload: &str) -> Result<()> {
        let problem = match (channel.len(), payload.len()) {
            (0, _) => "channel name cannot be empty",
            (length, _) if length > MAX_CHANNEL => "channel name too long",
            (_, length) if length > MAX_PAYLOAD => "payload string too long",
            _ => {
                let (database, sender) = (self.entry.options().database.clone(), self.entry.key().process_id);
                return self
                    .defer(Pending::Notify(Notification { database, channel: channel.into(), payload: payload.into(), sender }))
                    .await;
            }
        };
        Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, problem))
    }

    /// Carries out what a transaction has asked for. Equal notifications are sent once.
    pub(super) async fn commit(&self, pending: Vec<Pending>) -> Result<()> {
        let (frontend, mut sent, mut seen) = (&self.frontend, Vec::new(), HashSet::new());
        let is_alone = frontend.node() == NodeId::default();
        for item in pending {
            match item {
                Pending::Lock(_) => {}
                Pending::Listen(Some(channel), true) => {
                    self.entry.inbox().set_channels(|all| all.extend([channel]));
                    if !is_alone {
                        self.start_relay();
                    }
                }
                Pending::Listen(channel, _) => {
                    self.entry.inbox().set_channels(|all| all.retain(|own| channel.as_ref().is_some_and(|c| c != own)))
                }
                Pending::Notify(new) => sent.extend(seen.insert((new.channel.clone(), new.payload.clone())).then_some(new)),
            }
        }
        match (sent.is_empty(), is_alone) {
            (true, _) => {}
            (false, true) => deliver(frontend, &sent.into_iter().map(Arc::new).collect::<Vec<_>>()),
            (false, false) => frontend.coordinator().change_catalog(CatalogChange::Batch(vec![CatalogChange::Notify(sent)])).await?,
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
                    clock::sleep(LOOK).await;
                }
            });
        }
    }
}
