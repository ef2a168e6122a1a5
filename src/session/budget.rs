//! Accounting of client memory outside queries: messages, request bodies, prepared statements,
//! incoming rows and notifications.
//!
//! All clients share one budget. A client may hold as much as it leaves free, so the first gets at
//! most half and small requests always succeed. A user's clients together must leave free a third
//! of what they hold, which keeps room for other users. Each charge is also a reservation in the
//! ledger.

use eddyline_env::clock;
use eddyline_expr::memory;
use eddyline_ledger::{MemoryKind, MemoryLedger, MemoryOwner, MemoryReservation, OwnerName};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

pub use eddyline_expr::memory::{install_meter, set_limit as set_process_limit};

/// Granted to every client regardless of the budget.
const GUARANTEED_BYTES: usize = 64 << 10;
/// How long a client waits for memory to be released.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);
/// What others than clients release wakes nobody.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The budget of all clients. Cheap to clone.
#[derive(Clone)]
pub struct ClientMemoryBudget(Arc<BudgetState>);

struct BudgetState {
    limit: usize,
    held: AtomicUsize,
    returned: Notify,
    shown: metrics::Gauge,
    /// What each user's clients hold together.
    users: Mutex<BTreeMap<String, Weak<AtomicUsize>>>,
}

/// One client's usage of the budget. Cheap to clone.
#[derive(Clone)]
pub struct ClientMemoryAccount(Arc<AccountState>);

struct AccountState {
    budget: ClientMemoryBudget,
    owner: MemoryOwner,
    held: AtomicUsize,
    /// What all clients of its user hold.
    of_user: Arc<AtomicUsize>,
}

/// One reservation, released on drop.
pub struct MemoryCharge {
    account: ClientMemoryAccount,
    reservation: MemoryReservation,
}

impl ClientMemoryBudget {
    /// A budget of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        let shown = metrics::gauge!("eddyline_memory_bytes", "component" => "clients");
        ClientMemoryBudget(Arc::new(BudgetState {
            limit,
            held: AtomicUsize::new(0),
            returned: Notify::new(),
            shown,
            users: Mutex::default(),
        }))
    }

    /// Opens an account for a client that has no session.
    pub fn account(&self, user: &str) -> ClientMemoryAccount {
        self.account_of(MemoryLedger::global().owner(OwnerName::of_role(user)))
    }

    pub(crate) fn account_of(&self, owner: MemoryOwner) -> ClientMemoryAccount {
        let user = owner.name().role.as_deref().unwrap_or_default();
        let mut users = self.0.users.lock();
        let of_user = users.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            users.retain(|_, held| held.strong_count() > 0);
            let held = Arc::default();
            users.insert(user.to_owned(), Arc::downgrade(&held));
            held
        });
        ClientMemoryAccount(Arc::new(AccountState {
            budget: self.clone(),
            owner,
            held: AtomicUsize::new(0),
            of_user,
        }))
    }

    /// Total bytes reserved.
    pub fn held(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }

    /// Whether sessions may keep more plans, which must leave most of the budget to running
    /// statements.
    pub(crate) fn has_room_for_caches(&self) -> bool {
        self.held() < self.0.limit / 8
    }
}

impl ClientMemoryAccount {
    /// An empty reservation.
    pub fn charge(&self, kind: MemoryKind) -> MemoryCharge {
        MemoryCharge { account: self.clone(), reservation: self.0.owner.reservation(kind) }
    }

    /// Reserves `bytes`.
    pub fn hold(&self, kind: MemoryKind, bytes: usize) -> Result<MemoryCharge> {
        let mut charge = self.charge(kind);
        charge.resize(bytes)?;
        Ok(charge)
    }

    fn take(&self, more: usize) -> bool {
        let AccountState { budget: ClientMemoryBudget(total), held, of_user, .. } = &*self.0;
        let add = |to: &AtomicUsize| to.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        let (own, of_user_now, all) = (add(held), add(of_user), add(&total.held));
        let fits =
            own <= GUARANTEED_BYTES || all.saturating_add(own.max(of_user_now / 3)) <= total.limit;
        if fits {
            total.shown.set(all as f64);
        } else {
            self.undo(more);
        }
        fits
    }

    /// Notifies nobody: nothing was freed, and waiters would wake each other forever.
    fn undo(&self, bytes: usize) {
        let AccountState { budget: ClientMemoryBudget(total), held, of_user, .. } = &*self.0;
        held.fetch_sub(bytes, Ordering::Relaxed);
        of_user.fetch_sub(bytes, Ordering::Relaxed);
        total.shown.set((total.held.fetch_sub(bytes, Ordering::Relaxed) - bytes) as f64);
    }

    fn give(&self, bytes: usize) {
        self.undo(bytes);
        self.0.budget.0.returned.notify_waiters();
    }
}

impl MemoryCharge {
    /// The reserved size.
    pub fn bytes(&self) -> usize {
        self.reservation.bytes()
    }

    /// Resizes the reservation. Fails with 53200 and leaves it unchanged if the budget is
    /// exhausted.
    pub fn resize(&mut self, bytes: usize) -> Result<()> {
        if !self.try_resize(bytes) {
            return Err(self.refused(bytes));
        }
        Ok(())
    }

    fn try_resize(&mut self, bytes: usize) -> bool {
        let before = self.bytes();
        if bytes > before && !self.account.take(bytes - before) {
            return false;
        }
        let fits = self.reservation.try_resize(bytes);
        if !fits {
            self.account.undo(bytes - before);
        } else if bytes < before {
            self.account.give(before - bytes);
        }
        fits
    }

    /// Like `resize`, but waits briefly for memory.
    pub async fn resize_or_wait(&mut self, bytes: usize) -> Result<()> {
        let budget = self.account.0.budget.clone();
        let tries = async {
            loop {
                let returned = budget.0.returned.notified();
                if self.try_resize(bytes) {
                    return;
                }
                clock::timeout(RETRY_INTERVAL, returned).await;
            }
        };
        clock::timeout(RESERVE_TIMEOUT, tries).await.ok_or_else(|| self.refused(bytes))
    }

    fn refused(&self, bytes: usize) -> Error {
        let total = &self.account.0.budget.0;
        let mib = |bytes: usize| bytes.div_ceil(1 << 20);
        let message = format!(
            "out of memory: could not reserve {} MiB more for this client{}",
            mib(bytes.saturating_sub(self.bytes())),
            self.reservation.group_clause(bytes).unwrap_or_default()
        );
        let (own, all) =
            (self.account.0.held.load(Ordering::Relaxed), total.held.load(Ordering::Relaxed));
        Error::new(ErrorKind::Unavailable, SqlState::OUT_OF_MEMORY, message)
            .with_detail(format!(
                "It holds {} MiB, all clients {} of {} MiB. {}",
                mib(own),
                mib(all),
                mib(total.limit),
                self.account.0.owner.ledger().largest_holders(self.account.0.owner.name())
            ))
            .with_hint("Send less at a time, or raise memory_limit.")
    }
}

impl std::fmt::Debug for MemoryCharge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.bytes())
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        if self.bytes() > 0 {
            self.account.give(self.bytes());
        }
    }
}

/// Runs `work` and returns the net bytes that it allocated.
/// Without [`install_meter`] that is zero, and statements are charged by their text length.
pub(crate) fn measured<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = memory::allocated();
    let done = work();
    (done, usize::try_from(memory::allocated() - before).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_leaves_as_much_free_as_it_holds() {
        let budget = ClientMemoryBudget::new(100 << 20);
        let greedy: Vec<(ClientMemoryAccount, MemoryCharge)> = (0..10)
            .map(|number| {
                let account = budget.account(&number.to_string());
                let mut charge = account.charge(MemoryKind::Request);
                while charge.resize(charge.bytes() + (1 << 20)).is_ok() {}
                (account, charge)
            })
            .collect();
        assert!(
            greedy[0].1.bytes() == 50 << 20 && greedy[1].1.bytes() == 25 << 20,
            "{}",
            greedy[1].1.bytes()
        );
        assert!(budget.held() <= 100 << 20);
        // Others get a little all the same, but not much.
        let small = budget.account("small");
        let held = small.hold(MemoryKind::Request, GUARANTEED_BYTES).expect("a little");
        let error = small.hold(MemoryKind::Request, 10 << 20).expect_err("too much");
        assert_eq!(error.sqlstate(), SqlState::OUT_OF_MEMORY);
        drop((greedy, held));
        assert_eq!(budget.held(), 0);
        assert!(small.hold(MemoryKind::Request, 50 << 20).is_ok());
    }

    #[test]
    fn clients_of_one_user_leave_something_to_others() {
        let budget = ClientMemoryBudget::new(120 << 20);
        let mut all = Vec::new();
        for _ in 0..20 {
            let mut charge = budget.account("ann").charge(MemoryKind::Request);
            while charge.resize(charge.bytes() + (1 << 20)).is_ok() {}
            all.push(charge);
        }
        assert_eq!(budget.held(), 90 << 20);
        assert!(budget.account("ann").hold(MemoryKind::Request, 2 << 20).is_err());
        assert!(budget.account("bob").hold(MemoryKind::Request, 15 << 20).is_ok());
        drop(all);
        let _ = budget.account("bob");
        assert_eq!(budget.0.users.lock().keys().collect::<Vec<_>>(), ["bob"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_gets_released_memory() {
        let budget = ClientMemoryBudget::new(10 << 20);
        let first = budget.account("ann").hold(MemoryKind::Request, 5 << 20).expect("half");
        let mut second = budget.account("ann").charge(MemoryKind::Request);
        assert!(second.resize_or_wait(5 << 20).await.is_err());
        let returned = async {
            tokio::task::yield_now().await;
            drop(first);
        };
        let (got, ()) = futures::join!(second.resize_or_wait(5 << 20), returned);
        got.expect("room");
        drop(second);
        assert_eq!(budget.held(), 0);
    }
}
