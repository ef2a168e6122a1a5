//! Who holds memory, and their reservations.

use crate::ledger::mib;
use crate::{GroupShare, MemoryKind, MemoryLedger};
use eddyline_env::clock;
use eddyline_types::{Error, Result};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// A reservation up to this size is never refused, so that small statements always run.
const GUARANTEED_BYTES: usize = 64 << 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a reservation waits for others to finish before it revokes a larger reader.
const REVOKE_AFTER: Duration = Duration::from_secs(1);
const RESERVE_TIMEOUT: Duration = Duration::from_secs(3);

/// How an owner is shown. The default is the server itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnerName {
    pub role: Option<String>,
    /// A relation or a function.
    pub object: Option<String>,
    pub session: Option<i32>,
    /// Its resource group.
    pub group: Option<String>,
}

impl OwnerName {
    pub fn of_role(role: &str) -> Self {
        OwnerName { role: Some(role.to_owned()), ..OwnerName::default() }
    }

    pub fn with_object(self, object: &str) -> Self {
        OwnerName { object: Some(object.to_owned()), ..self }
    }
}

impl fmt::Display for OwnerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.role {
            Some(role) => write!(f, "role {role}")?,
            None => f.write_str("the server")?,
        }
        self.session.iter().try_for_each(|session| write!(f, " in session {session}"))?;
        self.object.iter().try_for_each(|object| write!(f, " for {object}"))
    }
}

pub(crate) struct OwnerState {
    ledger: Arc<MemoryLedger>,
    id: u64,
    pub name: OwnerName,
    pub is_reader: bool,
    group: Option<Arc<GroupShare>>,
    /// By kind.
    pub held: [AtomicUsize; MemoryKind::ALL.len()],
    revocation: OnceLock<Error>,
    revoked: Notify,
}

impl OwnerState {
    pub fn new(ledger: Arc<MemoryLedger>, id: u64, name: OwnerName, is_reader: bool) -> Self {
        let (held, revocation, revoked) = Default::default();
        let group = name.group.as_deref().map(|name| ledger.group(name));
        OwnerState { ledger, id, name, is_reader, group, held, revocation, revoked }
    }

    pub fn bytes(&self) -> usize {
        self.held.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }

    pub fn revoke(&self, error: Error) {
        self.revocation.get_or_init(|| error);
        self.revoked.notify_waiters();
    }
}

impl Drop for OwnerState {
    fn drop(&mut self) {
        self.ledger.owners.lock().remove(&self.id);
    }
}

/// A session, a query, a job or a cache in the ledger. Cheap to clone.
#[derive(Clone)]
pub struct MemoryOwner(pub(crate) Arc<OwnerState>);

impl MemoryOwner {
    pub fn name(&self) -> &OwnerName {
        &self.0.name
    }

    pub fn ledger(&self) -> &Arc<MemoryLedger> {
        &self.0.ledger
    }

    pub fn group(&self) -> Option<&Arc<GroupShare>> {
        self.0.group.as_ref()
    }

    /// What the work of its group holds and may hold, if that has a limit.
    pub fn group_memory(&self) -> Option<(usize, usize)> {
        let group = self.group()?;
        Some((group.work.load(Ordering::Relaxed), group.work_limit(self.ledger().plan().limit())?))
    }

    /// What its error 53200 says about the largest holders and about its group's limit.
    pub fn memory_report(&self) -> String {
        let holders = self.ledger().largest_holders(self.name());
        match self.group_memory().zip(self.name().group.as_ref()) {
            Some(((_, limit), group)) => {
                format!("{holders} Resource group \"{group}\" may hold {} MiB.", mib(limit))
            }
            None => holders,
        }
    }

    /// An empty reservation.
    pub fn reservation(&self, kind: MemoryKind) -> MemoryReservation {
        MemoryReservation { owner: self.clone(), kind, bytes: 0 }
    }

    /// Waits until a [reader](MemoryLedger::reader) must end, and returns its error.
    pub async fn revoked(&self) -> Error {
        loop {
            let revoked = self.0.revoked.notified();
            if let Some(error) = self.0.revocation.get() {
                return error.clone();
            }
            revoked.await;
        }
    }
}

impl fmt::Debug for MemoryOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.name)
    }
}

/// Bytes in the ledger, released on drop.
#[derive(Debug)]
pub struct MemoryReservation {
    owner: MemoryOwner,
    kind: MemoryKind,
    bytes: usize,
}

impl MemoryReservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// All that its owner holds.
    pub fn owner_bytes(&self) -> usize {
        self.owner.0.bytes()
    }

    /// Lets other owners go first while [pressure](crate::MemoryPressure) is high.
    pub async fn wait_for_turn(&self) {
        self.owner.ledger().pressure.wait_for_turn(self.owner.0.id).await;
    }

    /// Records memory that exists already, or a release.
    pub fn record(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        self.owner.0.held[self.kind as usize].fetch_add(change, Ordering::Relaxed);
        if self.kind.is_work() {
            self.owner.0.ledger.work.fetch_add(change, Ordering::Relaxed);
            if let Some(group) = self.owner.group() {
                group.work.fetch_add(change, Ordering::Relaxed);
            }
        }
    }

    /// Resizes it if that fits, after evicting caches if necessary. Returns whether it has.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let before = self.bytes;
        self.record(bytes);
        if bytes <= before.max(GUARANTEED_BYTES) || !self.kind.is_work() {
            return true;
        }
        if self.owner.group_memory().is_some_and(|(held, limit)| held > limit) {
            self.record(before);
            return false;
        }
        let ledger = self.owner.ledger();
        let limit = ledger.plan().work_bytes();
        let excess = || ledger.work_bytes().saturating_sub(limit);
        if excess() > 0 && bytes <= limit {
            ledger.evict(excess());
        }
        let fits = excess() == 0;
        if !fits {
            self.record(before);
        }
        fits
    }

    /// The same with the error 53200.
    pub fn resize(&mut self, bytes: usize) -> Result<()> {
        if self.try_resize(bytes) { Ok(()) } else { Err(self.refusal(bytes)) }
    }

    /// Like `resize`, but waits briefly for memory, and then revokes readers that hold more than
    /// this owner would.
    pub async fn resize_or_wait(&mut self, bytes: usize) -> Result<()> {
        let mut started = None;
        while !self.try_resize(bytes) {
            let waited = started.get_or_insert_with(clock::now).elapsed();
            let ledger = self.owner.ledger();
            if waited >= RESERVE_TIMEOUT || bytes > ledger.plan().work_bytes() {
                return Err(self.refusal(bytes));
            }
            if waited >= REVOKE_AFTER && self.exceeded_group_limit(bytes).is_none() {
                ledger.revoke_largest_reader(self.owner.0.bytes() - self.bytes + bytes);
            }
            clock::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// The limit of its group, if it does not allow this size.
    fn exceeded_group_limit(&self, bytes: usize) -> Option<usize> {
        let (held, limit) = self.owner.group_memory()?;
        (held - self.bytes + bytes > limit).then_some(limit)
    }

    fn refusal(&self, bytes: usize) -> Error {
        let (more, kind) = (mib(bytes - self.bytes), self.kind.name());
        let within = self.group_clause(bytes).unwrap_or_default();
        let what = format!("could not reserve {more} MiB of {kind} memory{within}");
        self.owner.ledger().out_of_memory(&what, self.owner.name())
    }

    /// The end of an error message, if its resource group does not allow it `bytes`.
    pub fn group_clause(&self, bytes: usize) -> Option<String> {
        let (limit, group) = (self.exceeded_group_limit(bytes)?, self.owner.name().group.as_ref()?);
        Some(format!(" within the {} MiB of resource group \"{group}\"", mib(limit)))
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.record(0);
    }
}
