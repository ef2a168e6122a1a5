//! The registry of open sessions: IDs, cancel keys and current activity.

use crate::client::{CancelKey, SessionInfo, SessionOptions};
use crate::deadline::StatementDeadline;
use crate::transaction::{SessionTransaction, TransactionStatus};
use eddyline_env::clock::{self, StatementTime};
use eddyline_env::{random, scheduling};
use eddyline_ledger::{MemoryLedger, MemoryOwner, OwnerName};
use eddyline_protocol::Catalog;
use eddyline_protocol::catalog::Notification;
use eddyline_serving::{CancelReason, CancelToken};
use eddyline_system::ActivityTimes;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// Bytes of a statement that are kept for `eddy_catalog.sessions`.
const MAX_STATEMENT_BYTES: usize = 1024;

/// Bytes of notifications that wait for one session.
const INBOX_BYTES: usize = 16 << 20;

/// All sessions of a node.
#[derive(Default)]
pub struct SessionRegistry(Mutex<SessionRegistryState>);

#[derive(Default)]
struct SessionRegistryState {
    last_id: i32,
    last_lock_owner: Option<i32>,
    by_id: BTreeMap<i32, Arc<SessionEntry>>,
    /// Those that only deliver a feed over HTTP. They count against no limit.
    feeds: BTreeSet<i32>,
    closed: bool,
}

impl SessionRegistryState {
    fn check_room(&self, user: &str, limits: &SessionLimits) -> Result<()> {
        let reaches = |limit: Option<u32>, counts: &dyn Fn(&SessionEntry) -> bool| {
            let open =
                self.by_id.iter().filter(|(id, entry)| counts(entry) && !self.feeds.contains(id));
            limit.is_some_and(|limit| open.count() >= limit as usize)
        };
        let message = if self.by_id.len() - self.feeds.len() >= limits.total {
            "sorry, too many clients already".to_owned()
        } else if reaches(limits.of_user, &|entry| entry.options.user == user) {
            format!("too many connections for role \"{user}\"")
        } else if let Some((group, limit)) = &limits.group
            && reaches(*limit, &|entry| entry.memory.name().group.as_ref() == Some(group))
        {
            format!("too many connections for resource group \"{group}\"")
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Unavailable, SqlState::TOO_MANY_CONNECTIONS, message))
    }

    /// Starts at random, because another node may still hold the locks of a write from before this
    /// node's restart.
    fn next_lock_owner(&mut self) -> i32 {
        let last = self.last_lock_owner.unwrap_or_else(|| (random::next_u64() >> 33) as i32);
        *self.last_lock_owner.insert(last.checked_add(1).unwrap_or(1))
    }
}

/// How many sessions may be open, a new one included.
pub(crate) struct SessionLimits {
    pub total: usize,
    pub of_user: Option<u32>,
    /// Its resource group, and how many sessions that may have.
    pub group: Option<(String, Option<u32>)>,
}

/// The part of a session that other sessions can access.
pub struct SessionEntry {
    key: CancelKey,
    lock_owner: AtomicI32,
    options: SessionOptions,
    started_ms: u64,
    activity: Mutex<SessionActivity>,
    /// Outside `activity`, because a `StreamingGuard` may be dropped while that is locked.
    state_change_micros: AtomicU64,
    inbox: Arc<SessionInbox>,
    memory: MemoryOwner,
}

/// A session's incoming notifications and termination request.
#[derive(Default)]
pub struct SessionInbox {
    state: Mutex<InboxState>,
    arrived: Notify,
}

#[derive(Default)]
struct InboxState {
    channels: BTreeSet<String>,
    notifications: Vec<Arc<Notification>>,
    bytes: usize,
    /// Why the connection has to end.
    end: Option<Error>,
}

impl SessionInbox {
    /// Takes the pending notifications. An error means that the connection must close.
    pub fn take(&self, with_notifications: bool) -> Result<Vec<Arc<Notification>>> {
        let mut state = self.state.lock();
        match &state.end {
            Some(error) => Err(error.clone()),
            None if with_notifications => {
                state.bytes = 0;
                Ok(std::mem::take(&mut state.notifications))
            }
            None => Ok(Vec::new()),
        }
    }

    /// Returns when something may have arrived since the last call.
    pub async fn arrival(&self) {
        self.arrived.notified().await;
    }

    pub(crate) fn set_channels(&self, change: impl FnOnce(&mut BTreeSet<String>)) {
        change(&mut self.state.lock().channels);
    }

    pub(crate) fn end(&self, error: Error) {
        self.state.lock().end.get_or_insert(error);
        self.arrived.notify_one();
    }

    pub(crate) fn is_listening(&self) -> bool {
        !self.state.lock().channels.is_empty()
    }

    /// A listener that does not keep up is disconnected: it must not miss one unknowingly.
    pub(crate) fn deliver(&self, notification: &Arc<Notification>) {
        let mut state = self.state.lock();
        if !state.channels.contains(&notification.channel) || state.end.is_some() {
            return;
        }
        state.bytes += size_of::<Notification>() + notification.payload.len();
        state.notifications.push(notification.clone());
        if state.bytes > INBOX_BYTES {
            state.end = Some(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "terminating connection because too many notifications were not read",
            ));
        }
        self.arrived.notify_one();
    }
}

struct SessionActivity {
    cancel: CancelToken,
    running: bool,
    /// Alive while a statement's rows are being read.
    streaming: Weak<StreamingGuard>,
    status: TransactionStatus,
    /// Set while a transaction is open, even an implicit one.
    transaction_start_micros: Option<u64>,
    statement_start_micros: Option<u64>,
    /// Not yet redacted.
    statement: String,
    /// Whether `statement` was bound, so that its credentials can be told from its other values.
    is_bound: bool,
    application: String,
}

impl SessionActivity {
    /// A shutdown outlives the statement; a cancel request that came too late does not hit the next
    /// one.
    fn replace_cancel(&mut self, next: CancelToken) -> CancelToken {
        if self.cancel.reason() == Some(CancelReason::Shutdown) {
            next.cancel(CancelReason::Shutdown);
        }
        std::mem::replace(&mut self.cancel, next)
    }

    /// As in PostgreSQL, a pipeline is active until its Sync.
    fn is_active(&self) -> bool {
        let is_in_implicit_transaction =
            self.status == TransactionStatus::Idle && self.transaction_start_micros.is_some();
        self.running || self.streaming.strong_count() > 0 || is_in_implicit_transaction
    }

    fn activate(&mut self, owner: &MemoryOwner) -> CancelToken {
        self.replace_cancel(CancelToken::of(owner.clone()));
        self.running = true;
        scheduling::note_statement();
        self.cancel.clone()
    }
}

/// Held while a statement's rows are being read.
pub(crate) struct StreamingGuard {
    deadline: Mutex<StatementDeadline>,
    entry: Arc<SessionEntry>,
}

impl Drop for StreamingGuard {
    fn drop(&mut self) {
        self.entry.record_state_change();
    }
}

/// The statement of a suspended portal. Other statements may run before it resumes.
#[derive(Default)]
pub struct SuspendedStatement {
    cancel: CancelToken,
    streaming: Weak<StreamingGuard>,
    text: String,
}

impl SessionRegistry {
    /// Makes a session wait for the locks that it has left behind, instead of reentering them.
    pub(crate) fn renew_lock_owner(&self, entry: &SessionEntry) {
        entry.lock_owner.store(self.0.lock().next_lock_owner(), Ordering::Relaxed);
    }

    /// Registers a session, subject to the server's and the user's connection limits.
    pub(crate) fn open(
        &self,
        options: SessionOptions,
        limits: SessionLimits,
    ) -> Result<Arc<SessionEntry>> {
        let mut sessions = self.0.lock();
        if sessions.closed {
            return Err(CancelReason::Shutdown.error());
        }
        sessions.check_room(&options.user, &limits)?;
        let id = loop {
            sessions.last_id = sessions.last_id.checked_add(1).unwrap_or(1);
            if !sessions.by_id.contains_key(&sessions.last_id) {
                break sessions.last_id;
            }
        };
        let key = CancelKey { process_id: id, secret: random::next_u64() as i32 };
        let activity = SessionActivity {
            cancel: CancelToken::default(),
            running: false,
            streaming: Weak::new(),
            status: TransactionStatus::Idle,
            transaction_start_micros: None,
            statement_start_micros: None,
            statement: String::new(),
            is_bound: true,
            application: String::new(),
        };
        let entry = Arc::new(SessionEntry {
            key,
            lock_owner: sessions.next_lock_owner().into(),
            memory: MemoryLedger::global().owner(OwnerName {
                session: Some(id),
                group: limits.group.map(|(name, _)| name),
                ..OwnerName::of_role(&options.user)
            }),
            options,
            started_ms: clock::unix_millis(),
            activity: Mutex::new(activity),
            state_change_micros: clock::unix_micros().into(),
            inbox: Arc::default(),
        });
        sessions.by_id.insert(id, entry.clone());
        metrics::gauge!("eddyline_sessions").set(sessions.by_id.len() as f64);
        Ok(entry)
    }

    pub(crate) fn mark_as_feed(&self, id: i32) {
        self.0.lock().feeds.insert(id);
    }

    /// Unregisters a session.
    pub fn close(&self, id: i32) {
        let mut sessions = self.0.lock();
        sessions.by_id.remove(&id);
        sessions.feeds.remove(&id);
        metrics::gauge!("eddyline_sessions").set(sessions.by_id.len() as f64);
    }

    /// Cancels what a session runs.
    pub fn cancel(&self, key: CancelKey) -> bool {
        let entry = self.0.lock().by_id.get(&key.process_id).cloned();
        match entry {
            Some(entry) if entry.key == key => {
                entry.activity.lock().cancel.cancel(CancelReason::User);
                true
            }
            _ => false,
        }
    }

    /// Cancels everything and takes no new sessions.
    pub fn shutdown(&self) {
        let entries: Vec<Arc<SessionEntry>> = {
            let mut sessions = self.0.lock();
            sessions.closed = true;
            sessions.by_id.values().cloned().collect()
        };
        entries.iter().for_each(|e| e.activity.lock().cancel.cancel(CancelReason::Shutdown));
    }

    /// All sessions, by number.
    pub fn list(&self) -> Vec<SessionInfo> {
        self.entries().iter().map(|e| e.info()).collect()
    }

    /// Handles of all sessions.
    pub fn entries(&self) -> Vec<Arc<SessionEntry>> {
        self.0.lock().by_id.values().cloned().collect()
    }
}

impl SessionEntry {
    /// See `LoginProof::check_role`.
    pub(crate) fn check_role(&self, catalog: &Catalog) -> Result<()> {
        self.options().proof.check_role(catalog, &self.options().user)
    }

    pub(crate) fn lock_owner(&self) -> i32 {
        self.lock_owner.load(Ordering::Relaxed)
    }

    pub fn key(&self) -> CancelKey {
        self.key
    }

    /// How the session was opened.
    pub fn options(&self) -> &SessionOptions {
        &self.options
    }

    pub(crate) fn memory(&self) -> &MemoryOwner {
        &self.memory
    }

    pub fn inbox(&self) -> &Arc<SessionInbox> {
        &self.inbox
    }

    /// The cancel token of the running statement.
    pub fn cancel(&self) -> CancelToken {
        self.activity.lock().cancel.clone()
    }

    /// Ends its statement and its connection.
    pub fn terminate(&self) {
        let message = "terminating connection due to administrator command";
        self.terminate_with(Error::new(ErrorKind::Cancelled, SqlState::ADMIN_SHUTDOWN, message));
    }

    pub(crate) fn terminate_with(&self, error: Error) {
        self.inbox.end(error);
        self.cancel().cancel(CancelReason::Shutdown);
    }

    /// Records the start of a statement and returns its cancel token.
    pub(crate) fn start(&self, statement: &str, transaction: &SessionTransaction) -> CancelToken {
        self.start_at(statement, transaction.statement_time())
    }

    /// The same for a statement whose times are already fixed.
    pub(crate) fn start_at(&self, statement: &str, time: StatementTime) -> CancelToken {
        self.record_start(statement, time, true)
    }

    /// The same for a text that may be invalid. Its values stay hidden until `set_bound`.
    pub(crate) fn start_unbound(
        &self,
        text: &str,
        transaction: &SessionTransaction,
    ) -> CancelToken {
        self.record_start(text, transaction.statement_time(), false)
    }

    pub(crate) fn set_bound(&self) {
        self.activity.lock().is_bound = true;
    }

    fn record_start(&self, statement: &str, time: StatementTime, is_bound: bool) -> CancelToken {
        let mut activity = self.activity.lock();
        activity.is_bound = is_bound;
        activity.transaction_start_micros = Some(time.transaction);
        activity.statement_start_micros = Some(time.statement);
        activity.statement.clear();
        activity
            .statement
            .push_str(&statement[..statement.floor_char_boundary(2 * MAX_STATEMENT_BYTES)]);
        activity.activate(&self.memory)
    }

    /// Starts a later phase of the last statement: its implicit commit, or the input of COPY.
    pub(crate) fn continue_statement(&self) -> CancelToken {
        self.activity.lock().activate(&self.memory)
    }

    /// Whether a statement is between `start` and `finish`.
    pub(crate) fn is_running(&self) -> bool {
        self.activity.lock().running
    }

    /// Keeps the session active, and the statement's timeout running, until the guard is dropped or
    /// the statement is suspended.
    pub(crate) fn start_streaming(
        self: &Arc<Self>,
        deadline: StatementDeadline,
    ) -> Arc<StreamingGuard> {
        let guard =
            Arc::new(StreamingGuard { deadline: Mutex::new(deadline), entry: self.clone() });
        self.activity.lock().streaming = Arc::downgrade(&guard);
        guard
    }

    pub(crate) fn suspend(&self) -> SuspendedStatement {
        let mut activity = self.activity.lock();
        let streaming = std::mem::take(&mut activity.streaming);
        if let Some(guard) = streaming.upgrade() {
            *guard.deadline.lock() = StatementDeadline::default();
        }
        self.record_state_change();
        SuspendedStatement {
            cancel: activity.replace_cancel(CancelToken::default()),
            streaming,
            text: activity.statement.clone(),
        }
    }

    pub(crate) fn resume(&self, statement: SuspendedStatement, timeout_ms: u64) {
        if let Some(guard) = statement.streaming.upgrade() {
            *guard.deadline.lock() = StatementDeadline::start(timeout_ms, &statement.cancel);
        }
        let mut activity = self.activity.lock();
        activity.replace_cancel(statement.cancel);
        activity.streaming = statement.streaming;
        activity.statement = statement.text;
        activity.is_bound = true;
        activity.statement_start_micros = Some(self.record_state_change());
    }

    /// Publishes the transaction's status.
    pub(crate) fn set_status(&self, status: TransactionStatus) {
        self.activity.lock().status = status;
        self.record_state_change();
    }

    /// Publishes `application_name`.
    pub(crate) fn set_application(&self, variables: &crate::variables::SessionVariables) {
        variables
            .get("application_name")
            .unwrap_or_default()
            .clone_into(&mut self.activity.lock().application);
    }

    /// The statement has ended, except for rows that are still being read.
    pub(crate) fn finish(&self, transaction: &SessionTransaction) {
        let mut activity = self.activity.lock();
        activity.running = false;
        activity.status = transaction.status();
        activity.transaction_start_micros = transaction.started_micros();
        self.record_state_change();
    }

    fn record_state_change(&self) -> u64 {
        let now = clock::unix_micros();
        self.state_change_micros.store(now, Ordering::Relaxed);
        now
    }

    fn info(&self) -> SessionInfo {
        let activity = self.activity.lock();
        let text = &activity.statement;
        let shown = if activity.is_bound {
            eddyline_sql::without_secrets(text)
        } else {
            eddyline_sql::unbound_without_secrets(text)
        };
        let active_since = activity.statement_start_micros.filter(|_| activity.is_active());
        let times = ActivityTimes {
            transaction_start: activity.transaction_start_micros.or(active_since),
            statement_start: activity.statement_start_micros,
            state_change: active_since
                .unwrap_or_else(|| self.state_change_micros.load(Ordering::Relaxed)),
        };
        SessionInfo {
            id: self.key.process_id,
            protocol: self.options.protocol.name(),
            user: self.options.user.clone(),
            database: self.options.database.clone(),
            peer: self.options.peer.clone(),
            started_ms: self.started_ms,
            application: activity.application.clone(),
            times,
            state: match (active_since.is_some(), activity.status) {
                (true, _) => "active",
                (false, TransactionStatus::Idle) => "idle",
                (false, TransactionStatus::Open) => "idle in transaction",
                (false, TransactionStatus::Failed) => "idle in transaction (aborted)",
            },
            statement: shown[..shown.floor_char_boundary(MAX_STATEMENT_BYTES)].to_owned(),
        }
    }
}

/// The advisory locks that a frontend has asked the log for, with the sessions of those that were granted.
#[derive(Default)]
pub(crate) struct AdvisoryRecords(pub Mutex<BTreeMap<u64, Option<Arc<SessionEntry>>>>);
