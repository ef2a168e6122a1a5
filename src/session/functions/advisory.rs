//! Advisory locks. In a cluster their waiters queue for named locks on one hidden table, and the
//! meta log records the holders.

use super::void;
use crate::control::advisory_locks::{self, HeldAdvisoryLock};
use crate::control::{PendingAction, SessionControl};
use crate::internal::internal_table;
use crate::write::locks;
use arrow::array::BinaryArray;
use arrow::datatypes::DataType;
use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::advisory::AdvisoryLock;
use eddyline_protocol::catalog::REQUESTS_SCHEMA;
use eddyline_protocol::control::LockTarget;
use eddyline_serving::LockGuard;
use eddyline_system::functions::{number, volatile};
use eddyline_system::{ScalarUDF, ScalarValue};
use eddyline_types::{Error, ErrorCause, ObjectId, Result, SqlState};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;

const TABLE: &str = "advisory_locks";
/// How long a `try` waits for the queue to learn of a release that the log has.
const RELEASE_LAG: Duration = Duration::from_secs(1);

/// The hidden table that has a cluster's advisory locks, once one was taken.
pub fn advisory_lock_table(catalog: &Catalog) -> Option<ObjectId> {
    catalog.find(REQUESTS_SCHEMA, TABLE).map(|table| table.id)
}

fn without_hidden_table(error: Error) -> Error {
    if !error.is_caused_by(ErrorCause::TableNotRunning) {
        return error;
    }
    Error::unavailable("the node that queues advisory locks is recovering; retry")
        .with_hint("See eddy_catalog.nodes.")
}

/// Distinguishes the `pg_advisory_*` lock functions.
#[derive(Clone, Copy)]
struct AdvisoryLockMode {
    waits: bool,
    ends_with_transaction: bool,
    is_exclusive: bool,
}

impl SessionControl {
    /// The name of a key, which is one `bigint` or two `integer`s; `None`: it has a NULL.
    fn lock_name(&self, arguments: &[ScalarValue]) -> Result<Option<Vec<u8>>> {
        let key: Option<Vec<i64>> =
            arguments.iter().map(|argument| number(Some(argument))).collect();
        if !(1..=2).contains(&arguments.len())
            || key.is_none() && !arguments.iter().any(ScalarValue::is_null)
        {
            return Err(Error::user(
                SqlState::UNDEFINED_FUNCTION,
                "an advisory lock takes one bigint or two integers",
            ));
        }
        Ok(key.map(|key| format!("{key:?}{}", self.entry.options().database).into_bytes()))
    }

    /// Session-level locks stay reentrant when the session's lock owner is renewed.
    fn advisory_owner(&self) -> i32 {
        let mut state = self.state.lock();
        if state.advisory.is_empty() {
            state.advisory_owner = self.entry.lock_owner();
        }
        state.advisory_owner
    }

    async fn lock(&self, name: Vec<u8>, request: AdvisoryLockMode) -> Result<bool> {
        let millis = self.state.lock().lock_timeout_ms;
        let acquired = locks::within_timeout(millis, self.acquire(&name, request)).await;
        let Some(held) = acquired.map_err(without_hidden_table)? else { return Ok(false) };
        let held = Arc::new(held);
        if request.ends_with_transaction {
            return self.defer(PendingAction::Lock(held)).await.map(|()| true);
        }
        self.state.lock().advisory.entry((name, request.is_exclusive)).or_default().push(held);
        Ok(true)
    }

    async fn acquire(
        &self,
        name: &[u8],
        request: AdvisoryLockMode,
    ) -> Result<Option<HeldAdvisoryLock>> {
        let AdvisoryLockMode { waits, is_exclusive, .. } = request;
        let owner = self.advisory_owner();
        let mut guard = self.frontend.no_locks(owner);
        let is_local = matches!(guard, LockGuard::Local(_));
        let home =
            if is_local { ObjectId(0) } else { internal_table(&self.frontend, TABLE).await?.id };
        let names = BinaryArray::from_iter_values([name]);
        let target =
            if is_exclusive { LockTarget::Exclusive(&names) } else { LockTarget::Shared(&names) };
        let lock =
            AdvisoryLock { name: name.to_vec(), is_exclusive, node: self.frontend.node(), owner };
        let deadline = clock::now() + RELEASE_LAG;
        if waits {
            guard.lock(home, target).await?;
        }
        while !waits && !guard.try_lock(home, target).await? {
            if is_local || self.is_logged_for_another(&lock).await || clock::now() >= deadline {
                return Ok(None);
            }
            clock::sleep(RELEASE_LAG / 100).await;
        }
        let mut held = HeldAdvisoryLock::new(guard);
        if is_local || self.frontend.catalog().is_upgrading() {
            return Ok(Some(held));
        }
        Ok(self.record_advisory_lock(&mut held, lock, waits).await?.then_some(held))
    }

    async fn is_logged_for_another(&self, lock: &AdvisoryLock) -> bool {
        // A release does not wait until all frontends know of it.
        self.frontend.coordinator().catch_up().await;
        let logged = self.frontend.coordinator().advisory_locks();
        self.frontend.catalog().is_upgrading()
            || logged.values().any(|held| held.conflicts_with(lock))
    }

    fn unlock(&self, name: Vec<u8>, is_exclusive: bool) -> Result<bool> {
        self.check_advisory_locks()?;
        let key = (name, is_exclusive);
        let mut state = self.state.lock();
        let held = state.advisory.get_mut(&key).and_then(Vec::pop);
        if state.advisory.get(&key).is_some_and(Vec::is_empty) {
            state.advisory.remove(&key);
        }
        drop(state);
        held.map_or(Ok(false), |held| self.release(vec![held]).map(|()| true))
    }

    fn release(&self, locks: Vec<Arc<HeldAdvisoryLock>>) -> Result<()> {
        self.block_on(advisory_locks::release(&self.frontend, locks).map(Ok))
    }
}

impl crate::Session {
    /// `pg_advisory_xact_lock` without blocking a thread, which a simulation cannot do.
    pub async fn lock_until_transaction_ends(&self, key: i64) -> Result<()> {
        let mode =
            AdvisoryLockMode { waits: true, ends_with_transaction: true, is_exclusive: true };
        let name = self.control.lock_name(&[key.into()])?.unwrap_or_default();
        self.control.lock(name, mode).await.map(drop)
    }
}

pub(super) fn functions(control: &Arc<SessionControl>) -> Vec<ScalarUDF> {
    let mut all = Vec::new();
    for (suffix, is_exclusive) in [("", true), ("_shared", false)] {
        for (name, waits, ends_with_transaction) in [
            ("pg_advisory_lock", true, false),
            ("pg_advisory_xact_lock", true, true),
            ("pg_try_advisory_lock", false, false),
            ("pg_try_advisory_xact_lock", false, true),
        ] {
            let (own, request) =
                (control.clone(), AdvisoryLockMode { waits, ends_with_transaction, is_exclusive });
            all.push(volatile(
                &format!("{name}{suffix}"),
                if waits { DataType::Utf8 } else { DataType::Boolean },
                move |row| {
                    let Some(name) = own.lock_name(row)? else { return Ok(None) };
                    own.block_on(own.lock(name, request))
                        .map(|is_locked| if waits { void() } else { Some(is_locked.into()) })
                },
            ));
        }
        let own = control.clone();
        all.push(volatile(&format!("pg_advisory_unlock{suffix}"), DataType::Boolean, move |row| {
            own.lock_name(row)?
                .map(|name| own.unlock(name, is_exclusive).map(Into::into))
                .transpose()
        }));
    }
    let own = control.clone();
    all.push(volatile("pg_advisory_unlock_all", DataType::Utf8, move |_| {
        let all = std::mem::take(&mut own.state.lock().advisory);
        own.release(all.into_values().flatten().collect()).map(|()| void())
    }));
    all
}
