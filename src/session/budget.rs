//! Memory that clients make the server hold beside their queries: messages, bodies of requests, prepared statements, rows on their way in, notifications.
//!
//! There is one budget for all. A client may have as much as it leaves free for others, so the first one gets half of it at most, and however many are
//! greedy, who asks for little gets it. All clients of a user together leave a third of what they have, so that other users find something, too.

use eddyline_env::clock;
use eddyline_expr::memory;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

pub use eddyline_expr::memory::{install_meter, set_limit as set_process_limit};

/// What every client may hold, whatever others do.
const FREE: usize = 64 << 10;
/// How long a client waits for others to give memory back.
const PATIENCE: Duration = Duration::from_secs(5);

/// The budget of all clients. Cheap to clone.
#[derive(Clone)]
pub struct Budget(Arc<Total>);

struct Total {
    limit: usize,
    held: AtomicUsize,
    returned: Notify,
    shown: metrics::Gauge,
    /// What each user's clients hold together.
    users: Mutex<BTreeMap<String, Weak<AtomicUsize>>>,
}

/// What one client holds of it. Cheap to clone.
#[derive(Clone)]
pub struct Account(Arc<Client>);

struct Client {
    budget: Budget,
    held: AtomicUsize,
    /// What all clients of its user hold.
    of_user: Arc<AtomicUsize>,
}

/// Memory that a client holds for one thing; given back when it is dropped.
pub struct Charge {
    account: Account,
    bytes: usize,
}

impl Budget {
    /// So many bytes for all clients together.
    pub fn new(limit: usize) -> Self {
        let shown = metrics::gauge!("eddyline_memory_bytes", "component" => "clients");
        Budget(Arc::new(Total { limit, held: AtomicUsize::new(0), returned: Notify::new(), shown, users: Mutex::default() }))
    }

    /// For a new client of a user.
    pub fn account(&self, user: &str) -> Account {
        let mut users = self.0.users.lock();
        let of_user = users.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            users.retain(|_, held| held.strong_count() > 0);
            let held = Arc::default();
            users.insert(user.to_owned(), Arc::downgrade(&held));
            held
        });
        Account(Arc::new(Client { budget: self.clone(), held: AtomicUsize::new(0), of_user }))
    }

    /// What all hold.
    pub fn held(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }
}

impl Account {
    /// For something that takes no memory yet.
    pub fn charge(&self) -> Charge {
        Charge { account: self.clone(), bytes: 0 }
    }

    /// For something of that size.
    pub fn hold(&self, bytes: usize) -> Result<Charge> {
        let mut charge = self.charge();
        charge.resize(bytes)?;
        Ok(charge)
    }

    fn take(&self, more: usize) -> bool {
        let Client { budget: Budget(total), held, of_user } = &*self.0;
        let add = |to: &AtomicUsize| to.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        let (own, of_user_now, all) = (add(held), add(of_user), add(&total.held));
        let fits = own <= FREE || all.saturating_add(own.max(of_user_now / 3)) <= total.limit;
        if fits {
            total.shown.set(all as f64);
        } else {
            // Nobody is told: nothing was given back, and those who wait would wake each other for ever.
            for held in [held, of_user, &total.held] {
                held.fetch_sub(more, Ordering::Relaxed);
            }
        }
        fits
    }

    fn give(&self, bytes: usize) {
        let Client { budget: Budget(total), held, of_user } = &*self.0;
        held.fetch_sub(bytes, Ordering::Relaxed);
        of_user.fetch_sub(bytes, Ordering::Relaxed);
        let all = total.held.fetch_sub(bytes, Ordering::Relaxed) - bytes;
        total.shown.set(all as f64);
        total.returned.notify_waiters();
    }
}

impl Charge {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The thing has another size now. 53200: there is no room for it; then the charge is what it was.
    pub fn resize(&mut self, bytes: usize) -> Result<()> {
        if bytes > self.bytes && !self.account.take(bytes - self.bytes) {
            return Err(self.refused(bytes));
        }
        if bytes < self.bytes {
            self.account.give(self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// The same, after a while if there is no room now.
    pub async fn resize_soon(&mut self, bytes: usize) -> Result<()> {
        let budget = self.account.0.budget.clone();
        let tries = async {
            loop {
                let returned = budget.0.returned.notified();
                if self.resize(bytes).is_ok() {
                    return;
                }
                returned.await;
            }
        };
        if clock::timeout(PATIENCE, tries).await.is_some() { Ok(()) } else { Err(self.refused(bytes)) }
    }

    fn refused(&self, bytes: usize) -> Error {
        let total = &self.account.0.budget.0;
        let mib = |bytes: usize| bytes.div_ceil(1 << 20);
        let message = format!("there is no memory for {} MiB more of a client", mib(bytes.saturating_sub(self.bytes)));
        let (own, all) = (self.account.0.held.load(Ordering::Relaxed), total.held.load(Ordering::Relaxed));
        Error::new(ErrorKind::Unavailable, SqlState::OUT_OF_MEMORY, message)
            .with_detail(format!("It holds {} MiB, all clients {} of {} MiB.", mib(own), mib(all), mib(total.limit)))
            .with_hint("Send less at a time, or raise memory_limit.")
    }
}

impl std::fmt::Debug for Charge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.account.give(self.bytes);
        }
    }
}

/// Does something, and tells how many bytes of its result and of what it left elsewhere are still there.
/// Without [`install_meter`] that is none, and statements weigh as much as their texts.
pub(crate) fn measured<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = memory::allocated();
    let done = work();
    (done, usize::try_from(memory::allocated() - before).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_greedy_leaves_as_much_as_he_has() {
        let budget = Budget::new(100 << 20);
        let greedy: Vec<(Account, Charge)> = (0..10)
            .map(|number| {
                let account = budget.account(&number.to_string());
                let mut charge = account.charge();
                while charge.resize(charge.bytes + (1 << 20)).is_ok() {}
                (account, charge)
            })
            .collect();
        assert!(greedy[0].1.bytes == 50 << 20 && greedy[1].1.bytes == 25 << 20, "{}", greedy[1].1.bytes);
        assert!(budget.held() <= 100 << 20);
        // Others get a little all the same, but not much.
        let small = budget.account("small");
        let held = small.hold(FREE).expect("a little");
        let error = small.hold(10 << 20).expect_err("too much");
        assert_eq!(error.sqlstate(), SqlState::OUT_OF_MEMORY);
        drop((greedy, held));
        assert_eq!(budget.held(), 0);
        assert!(small.hold(50 << 20).is_ok());
    }

    #[test]
    fn clients_of_one_user_leave_something_to_others() {
        let budget = Budget::new(120 << 20);
        let mut all = Vec::new();
        for _ in 0..20 {
            let mut charge = budget.account("ann").charge();
            while charge.resize(charge.bytes + (1 << 20)).is_ok() {}
            all.push(charge);
        }
        assert_eq!(budget.held(), 90 << 20);
        assert!(budget.account("ann").hold(2 << 20).is_err());
        assert!(budget.account("bob").hold(15 << 20).is_ok());
        drop(all);
        let _ = budget.account("bob");
        assert_eq!(budget.0.users.lock().keys().collect::<Vec<_>>(), ["bob"]);
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_gets_what_others_give_back() {
        let budget = Budget::new(10 << 20);
        let first = budget.account("ann").hold(5 << 20).expect("half");
        let mut second = budget.account("ann").charge();
        assert!(second.resize_soon(5 << 20).await.is_err());
        let returned = async {
            tokio::task::yield_now().await;
            drop(first);
        };
        let (got, ()) = futures::join!(second.resize_soon(5 << 20), returned);
        got.expect("room");
        drop(second);
        assert_eq!(budget.held(), 0);
    }
}
