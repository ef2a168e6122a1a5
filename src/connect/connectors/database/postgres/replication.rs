//! The replication connection: finds or creates the slot, checks that the log continues our
//! position, and reads it.

use super::client::{BackendReader, FrontendWriter, PostgresClient, malformed, server_error, take};
use super::pgoutput::{POSTGRES_EPOCH, PgOutputDecoder};
use super::position::{CommitRecord, Lsn, WalCommit, WalPosition};
use super::{PostgresSource, identifier, literal};
use crate::connectors::database::cdc::contract::{
    GAP, LogSender, LogStart, OpenLog, ReplicationLog, TransactionEffects, diverged, gap,
};
use crate::connectors::database::{field, first};
use eddyline_env::{clock, random};
use eddyline_types::{Error, Result, SqlState};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Far below any usable `wal_sender_timeout`.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// A slot stays active for a moment after its reader has gone.
const BUSY_ATTEMPTS: usize = 30;
const BUSY_WAIT: Duration = Duration::from_millis(100);

impl PostgresSource {
    /// The slot's confirmed position, or why it cannot be read from; `None`: there is no such slot.
    async fn slot(&mut self) -> Result<Option<Result<Lsn, String>>> {
        let name = &self.options.slot;
        let sql = format!(
            "SELECT confirmed_flush_lsn, wal_status, to_jsonb(s) ->> 'invalidation_reason' FROM \
             pg_replication_slots s WHERE slot_name = {}",
            literal(name)
        );
        let rows = self.client.query(&sql).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(match (field(row, 1), field(row, 2)) {
            ("lost", "" | "wal_removed") => Err(format!(
                "the server has removed WAL that replication slot \"{name}\" needs \
                 (max_slot_wal_keep_size)"
            )),
            (_, "") => field(row, 0)
                .parse()
                .map_err(|_| format!("replication slot \"{name}\" is not ready")),
            (_, reason) => {
                Err(format!("the server has invalidated replication slot \"{name}\" ({reason})"))
            }
        }))
    }

    /// Drops the slot, waiting briefly for its reader to disconnect.
    pub(super) async fn drop_slot(&mut self) -> Result<()> {
        let slot = literal(&self.options.slot);
        let sql = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name \
             = {slot} AND database = current_database()"
        );
        for _ in 1..BUSY_ATTEMPTS {
            match self.client.query(&sql).await {
                Err(error) if error.sqlstate() == SqlState::OBJECT_IN_USE => {
                    clock::sleep(BUSY_WAIT).await
                }
                done => return done.map(drop),
            }
        }
        self.client.query(&sql).await.map(drop)
    }

    /// Fails unless the server retains all changes after a position. Returns the slot's confirmed
    /// position.
    async fn check_continues(
        &mut self,
        replication: &mut PostgresClient,
        ours: &WalPosition,
        server: &WalPosition,
    ) -> Result<Lsn> {
        if ours.system != server.system {
            return Err(gap(
                "the server is another PostgreSQL cluster: its system identifier has changed",
            ));
        }
        let mut fork = server.lsn;
        if ours.timeline != server.timeline {
            let is_later = ours.timeline < server.timeline;
            let history = if is_later {
                replication.query(&format!("TIMELINE_HISTORY {}", server.timeline)).await?
            } else {
                Vec::new()
            };
            let switch = first(&history, 1).lines().find_map(|line| {
                line.strip_prefix(&format!("{}\t", ours.timeline))?.split('\t').next()
            });
            fork = switch.map_or(Ok(Lsn(0)), str::parse)?;
        }
        let name = self.options.slot.clone();
        match self.slot().await? {
            None => Err(gap(format_args!(
                "replication slot \"{name}\" does not exist; it was dropped, or the server has \
                 failed over without it"
            ))),
            Some(Err(reason)) => Err(gap(reason)),
            Some(Ok(confirmed)) if confirmed > ours.lsn => Err(gap(format_args!(
                "replication slot \"{name}\" is at {confirmed}, past our position {}; it was \
                 recreated or read by another client",
                ours.lsn
            ))),
            Some(Ok(_)) if server.lsn < ours.lsn && self.is_standby => {
                Err(Error::unavailable("the standby has not replayed up to our position yet"))
            }
            Some(Ok(_)) if server.lsn < ours.lsn => Err(diverged()),
            // A reader that stays connected through a promotion passes the fork under the old
            // timeline's number.
            Some(Ok(confirmed))
                if fork == Lsn(0)
                    || fork < ours.lsn && confirmed <= fork && ours.last_commit.is_none() =>
            {
                Err(gap(format_args!(
                    "the server's timeline diverges at {fork}, before our position {}",
                    ours.lsn
                )))
            }
            Some(Ok(confirmed)) => Ok(confirmed),
        }
    }

    /// Returns the slot's first position and the name of its snapshot. It waits for the
    /// transactions that are running.
    async fn create_slot(
        &mut self,
        replication: &mut PostgresClient,
        name: &str,
        is_temporary: bool,
    ) -> Result<(Lsn, String)> {
        let kind = match is_temporary {
            true => "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT",
            false if self.client.version >= 17 && !self.is_standby => {
                "LOGICAL pgoutput (SNAPSHOT 'nothing', FAILOVER true)"
            }
            false => "LOGICAL pgoutput NOEXPORT_SNAPSHOT",
        };
        let timeout = replication.messages.timeout.take();
        let created = replication
            .query(&format!("CREATE_REPLICATION_SLOT {} {kind}", identifier(name)))
            .await?;
        replication.messages.timeout = timeout;
        Ok((first(&created, 1).parse()?, first(&created, 2).to_owned()))
    }

    pub(super) async fn start_replication(
        &mut self,
        start: LogStart<WalPosition>,
        spool_dir: PathBuf,
    ) -> Result<OpenLog<WalPosition>> {
        let mut replication = PostgresClient::connect(&self.options.login, true).await?;
        let identity = replication.query("IDENTIFY_SYSTEM").await?;
        let mut position: WalPosition = format!(
            "{} timeline {} system {}",
            first(&identity, 2),
            first(&identity, 1),
            first(&identity, 0)
        )
        .parse()?;
        let mut slot = self.options.slot.clone();
        let mut replay = None;
        position.lsn = match start {
            LogStart::At(ours) => {
                let confirmed = self.check_continues(&mut replication, &ours, &position).await?;
                replay = HistoryCheck::new(&ours, confirmed);
                position.last_commit = ours.last_commit;
                ours.lsn
            }
            LogStart::WithSnapshot => {
                slot = format!("eddyline_verify_{:016x}", random::next_u64());
                let (lsn, snapshot) = self.create_slot(&mut replication, &slot, true).await?;
                let sql = format!(
                    "{}; SET TRANSACTION SNAPSHOT {}",
                    self.begin_statement(),
                    literal(&snapshot)
                );
                self.client.query(&sql).await?;
                lsn
            }
            LogStart::Anywhere | LogStart::NewSlot => match self.slot().await? {
                Some(Ok(confirmed)) if matches!(start, LogStart::Anywhere) => confirmed,
                Some(_) | None => {
                    self.drop_slot().await?;
                    self.create_slot(&mut replication, &slot, false).await?.0
                }
            },
        };
        let publication = literal(&identifier(&self.options.publication));
        position.last_commit.get_or_insert(CommitRecord { start: position.lsn, micros: 0 });
        let lsn = replay.map_or(position.lsn, |replay| replay.from);
        let protocol = if self.client.version >= 14 { "'2', streaming 'on'" } else { "'1'" };
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {lsn} (proto_version {protocol}, publication_names \
             {publication})",
            identifier(&slot)
        );
        start_copy(&mut replication, &command).await?;
        let PostgresClient { messages, requests, .. } = replication;
        let timeout = self.options.login.timeout;
        let mut log = ReplicationLog::start(spool_dir, move |sender, durable| async move {
            let feedback =
                StandbyFeedback { received: AtomicU64::new(lsn.0), is_asked: Notify::new() };
            tokio::select! {
                ended = receive(messages, &sender, &feedback, replay) => ended,
                ended = send_status(requests, durable, &feedback, timeout) => ended,
            }
        });
        if replay.is_some() {
            // Nothing may be acknowledged before the check has passed.
            log.next().await?;
        }
        Ok(OpenLog { log, position, uncertain_until: 0 })
    }
}

async fn start_copy(replication: &mut PostgresClient, command: &str) -> Result<()> {
    let mut attempts = 1;
    replication.start(command).await?;
    loop {
        match replication.messages.next().await? {
            (b'W', _) => return Ok(()),
            (b'E', body) => {
                let error = server_error(body);
                if error.sqlstate() != SqlState::OBJECT_IN_USE || attempts == BUSY_ATTEMPTS {
                    return Err(error);
                }
                attempts += 1;
                clock::sleep(BUSY_WAIT).await;
                replication.start(command).await?;
            }
            _ => {}
        }
    }
}

/// Reads the unacknowledged log before our position again. It must end with the commit that we have
/// read last.
#[derive(Clone, Copy)]
struct HistoryCheck {
    from: Lsn,
    until: Lsn,
    expected: Option<CommitRecord>,
}

impl HistoryCheck {
    fn new(ours: &WalPosition, confirmed: Lsn) -> Option<Self> {
        let last = ours.last_commit?;
        let expected = Some(last).filter(|last| last.micros != 0 && last.start >= confirmed);
        Some(HistoryCheck { from: confirmed.max(last.start), until: ours.lsn, expected })
            .filter(|check| check.from < check.until)
    }

    /// Returns whether the check is complete.
    fn take(&mut self, commit: &WalCommit) -> Result<bool> {
        let is_other = commit.record.is_some_and(|record| {
            record.start < self.until && self.expected.take() != Some(record)
        });
        let is_complete = commit.end >= self.until;
        if is_other || is_complete && self.expected.is_some() {
            Err(diverged())
        } else {
            Ok(is_complete)
        }
    }
}

/// State that the receiving task passes to the status task.
struct StandbyFeedback {
    received: AtomicU64,
    is_asked: Notify,
}

async fn receive(
    mut messages: BackendReader,
    sender: &LogSender<WalCommit>,
    feedback: &StandbyFeedback,
    mut check: Option<HistoryCheck>,
) -> Result<Infallible> {
    let mut decoder = PgOutputDecoder::new(sender);
    loop {
        let commit = match messages.next().await? {
            (b'd', [b'w', data @ ..]) => decoder.decode(data.get(24..).unwrap_or_default()).await?,
            (b'd', [b'k', keepalive @ ..]) => {
                let end = Lsn(u64::from_be_bytes(take(&mut &*keepalive)?));
                if keepalive.last() == Some(&1) {
                    feedback.is_asked.notify_one();
                }
                // All earlier commits have been sent, so the slot can advance while our tables are
                // idle.
                (decoder.xid.is_none() && end.0 > feedback.received.load(Ordering::Relaxed))
                    .then_some(WalCommit { end, ..WalCommit::default() })
            }
            (b'E', body) => {
                let error = server_error(body);
                // A missing publication or WAL segment fails every retry at the same position.
                return Err(if [SqlState::UNDEFINED_OBJECT, GAP].contains(&error.sqlstate()) {
                    gap(error.message())
                } else {
                    error
                });
            }
            (b'c' | b'C', _) => {
                return Err(crate::connectors::database::login::connection_failed(
                    "PostgreSQL has ended replication; it is shutting down".into(),
                ));
            }
            (b'N' | b'S', _) => None,
            _ => return Err(malformed("an unknown message during replication")),
        };
        if let Some(commit) = commit {
            feedback.received.fetch_max(commit.end.0, Ordering::Relaxed);
            let (rows, effects) = decoder.finish();
            let is_new = check.is_none_or(|check| commit.end > check.until);
            if check.as_mut().map_or(Ok(false), |check| check.take(&commit))? {
                check = None;
                sender
                    .send(WalCommit::default(), sender.spool(), TransactionEffects::default())
                    .await?;
            }
            if is_new {
                sender.send(commit, rows, effects).await?;
            }
        }
    }
}

/// Runs on a timer, so status updates continue during long transactions and backpressure.
async fn send_status(
    mut requests: FrontendWriter,
    durable: watch::Receiver<Option<WalPosition>>,
    feedback: &StandbyFeedback,
    timeout: Duration,
) -> Result<Infallible> {
    loop {
        // The answer shows that the server is alive.
        let wants_answer =
            clock::timeout(STATUS_INTERVAL, feedback.is_asked.notified()).await.is_none();
        let flushed = durable.borrow().as_ref().map_or(0, |position| position.lsn.0);
        let fields = [
            feedback.received.load(Ordering::Relaxed),
            flushed,
            flushed,
            clock::unix_micros().saturating_sub(POSTGRES_EPOCH),
        ];
        requests
            .send(
                Some(b'd'),
                &[b"r", fields.map(u64::to_be_bytes).as_flattened(), &[u8::from(wants_answer)]],
                timeout,
            )
            .await?;
    }
}
