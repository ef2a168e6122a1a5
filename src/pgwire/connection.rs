//! One connection: start-up, the message loop, the simple protocol. The extended protocol is in
//! `extended`.
//!
//! Invariant: after an error in the extended protocol everything up to Sync is skipped; every Query
//! and every Sync is answered with exactly one ReadyForQuery.

use crate::copy_in::{self, CopyDecoder};
use crate::encode::WireFormat;
use crate::extended::ExtendedQueryState;
use crate::message::{self, FrontendMessage, StartupPacket};
use crate::reply::ReplyBuffer;
use crate::session::{SessionFactory, StatementSignature, WireSession};
use crate::wire::{Disconnect, PortalRows, WireStream};
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_ledger::MemoryKind;
use eddyline_login::scram::ScramExchange;
use eddyline_login::tls::TlsIdentity;
use eddyline_session::{
    CancelKey, ClientProtocol, CommandTag, CopyIn, SessionOptions, StatementOutcome,
    TransactionStatus,
};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use std::any::Any;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// The first byte of a client that begins with TLS.
const TLS_HANDSHAKE: u8 = 22;
/// Time allowed for start-up and authentication.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// TCP keepalive: idle time before the first probe, probe interval and probe count.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_RETRIES: u32 = 6;
/// Delay before reading from a client after an out-of-memory error.
const OUT_OF_MEMORY_PAUSE: Duration = Duration::from_millis(100);
/// Throttles the reading of COPY data that is discarded.
const DISCARD_DELAY_PER_MIB: Duration = Duration::from_millis(4);
/// Shorter delays accumulate.
const MIN_PAUSE: Duration = Duration::from_millis(4);

/// Serves one connection to its end.
pub(crate) async fn serve<E: SessionFactory>(
    stream: TcpStream,
    peer: SocketAddr,
    engine: E,
    shutdown: watch::Receiver<bool>,
) {
    // Without it a reply may wait for the acknowledgement of the one before.
    let _ = stream.set_nodelay(true);
    // Detects dead hosts, whose sessions would otherwise keep their locks.
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    let mut wire = WireStream::new(stream, shutdown);
    if let Err(Disconnect::Fatal(error)) = run(&mut wire, peer, engine).await {
        tracing::debug!(%peer, %error, "connection ends");
        wire.send_fatal(&error).await;
    }
}

/// Rejects a connection over the limit without reading its start-up packet.
pub(crate) async fn refuse(mut stream: TcpStream) {
    let mut replies = ReplyBuffer::default();
    replies.error(
        "FATAL",
        &Error::new(
            ErrorKind::Unavailable,
            SqlState::TOO_MANY_CONNECTIONS,
            "sorry, too many clients already",
        ),
    );
    let _ = clock::timeout(Duration::from_secs(5), stream.write_all(replies.bytes())).await;
}

async fn run<E: SessionFactory>(
    wire: &mut WireStream,
    peer: SocketAddr,
    engine: E,
) -> Result<(), Disconnect> {
    let startup = clock::timeout(STARTUP_TIMEOUT, start(wire, peer, &engine)).await;
    let (startup, identity) = startup.unwrap_or_else(|| Err(authentication_timeout()))?;
    let (minor, parameters) = match startup {
        StartupPacket::Session { minor, parameters } => (minor, parameters),
        StartupPacket::Cancel { process_id, secret } => {
            engine.cancel(CancelKey { process_id, secret });
            wire.close().await;
            return Ok(());
        }
        StartupPacket::Encryption { .. } => return Ok(()),
    };
    let unknown: Vec<String> = parameters
        .iter()
        .filter(|(name, _)| name.starts_with("_pq_."))
        .map(|(name, _)| name.clone())
        .collect();
    if minor > 0 || !unknown.is_empty() {
        wire.replies.negotiate_version(&unknown);
    }
    let mut options = options(peer, parameters);
    engine.synchronize_catalog().await;
    if let Some(exchange) = engine.challenge(&mut options).map_err(Disconnect::Fatal)? {
        let _turn = clock::timeout(STARTUP_TIMEOUT, engine.login_permit(peer.ip()))
            .await
            .ok_or_else(authentication_timeout)?;
        let exchange = exchange.over(identity.and_then(|identity| identity.end_point.clone()));
        let proved = clock::timeout(STARTUP_TIMEOUT, authenticate_scram(wire, exchange))
            .await
            .unwrap_or_else(|| Err(authentication_timeout()))?;
        if !proved {
            return Err(Disconnect::Fatal(engine.refuse_login(&options.user, peer.ip()).await));
        }
    }
    let client = engine.open(options).map_err(Disconnect::Fatal)?;
    wire.admit(&client.account());
    wire.inbox = client.inbox();
    let mut connection = WireConnection {
        wire,
        client,
        extended: ExtendedQueryState::default(),
        skipping: false,
        is_in_pipeline: false,
        pause: Duration::ZERO,
    };
    connection.wire.replies.authentication_ok();
    connection.report_variables();
    let key = connection.client.cancel_key();
    connection.wire.replies.backend_key(key.process_id, key.secret);
    connection.ready();
    connection.messages().await
}

fn authentication_timeout() -> Disconnect {
    Disconnect::Fatal(message::violation("canceling authentication due to timeout"))
}

/// Runs the SCRAM exchange; returns whether the password is correct.
async fn authenticate_scram(
    wire: &mut WireStream,
    mut exchange: ScramExchange,
) -> Result<bool, Disconnect> {
    let names: String = exchange.mechanisms().iter().map(|name| format!("{name}\0")).collect();
    wire.replies.sasl(10, &format!("{names}\0"));
    let (mechanism, first) = message::sasl_initial_response(read_sasl_response(wire).await?)
        .map_err(Disconnect::Fatal)?;
    exchange.choose(&mechanism).map_err(Disconnect::Fatal)?;
    wire.replies.sasl(11, &exchange.first(&first).map_err(Disconnect::Fatal)?);
    let last = read_sasl_response(wire).await?;
    let Some(answer) = exchange.last(&last).map_err(Disconnect::Fatal)? else { return Ok(false) };
    wire.replies.sasl(12, &answer);
    Ok(true)
}

async fn read_sasl_response(wire: &mut WireStream) -> Result<Bytes, Disconnect> {
    match wire.next(None).await? {
        Ok(FrontendMessage::SaslResponse(content)) => Ok(content),
        // psql disconnects to prompt for the password, then reconnects.
        Ok(FrontendMessage::Terminate) => Err(Disconnect::Closed),
        Ok(_) => Err(Disconnect::Fatal(message::violation("expected SASL response"))),
        Err((_, e)) => Err(Disconnect::Fatal(e)),
    }
}

/// Negotiates encryption and reads the start-up packet. Also returns the server certificate in use.
async fn start<E: SessionFactory>(
    wire: &mut WireStream,
    peer: SocketAddr,
    engine: &E,
) -> Result<(StartupPacket, Option<Arc<TlsIdentity>>), Disconnect> {
    let mut identity = None;
    // Newer clients may start TLS directly, without SSLRequest.
    if wire.begins_with(TLS_HANDSHAKE).await? {
        let Some(tls) = engine.tls() else {
            tracing::info!(%peer, "closing Postgres connection: client requested TLS, but the server has no certificate (tls_cert)");
            return Err(Disconnect::Closed);
        };
        let current = tls.identity();
        wire.secure(current.config.clone()).await?;
        identity = Some(current);
    }
    loop {
        match wire.startup().await? {
            StartupPacket::Encryption { tls } => {
                match engine.tls().filter(|_| tls && identity.is_none()) {
                    Some(tls) => {
                        let current = tls.identity();
                        wire.replies.accept_encryption();
                        wire.flush().await?;
                        wire.secure(current.config.clone()).await?;
                        identity = Some(current);
                    }
                    None => {
                        wire.replies.refuse_encryption();
                        wire.flush().await?;
                    }
                }
            }
            StartupPacket::Session { .. }
                if identity.is_none() && engine.tls().is_some_and(|tls| tls.is_required()) =>
            {
                let error =
                    Error::user(SqlState("28000"), "the server accepts encrypted connections only")
                        .with_hint("Use sslmode=require.");
                return Err(Disconnect::Fatal(error));
            }
            other => return Ok((other, identity)),
        }
    }
}

/// Session options from the start-up parameters.
fn options(peer: SocketAddr, parameters: Vec<(String, String)>) -> SessionOptions {
    let mut options = SessionOptions {
        protocol: ClientProtocol::Postgres,
        user: "root".into(),
        proof: Default::default(),
        database: "dev".into(),
        peer: peer.to_string(),
        settings: Vec::new(),
    };
    for (name, value) in parameters {
        match name.as_str() {
            "user" => options.user = value,
            "database" => options.database = value,
            "options" => options.settings.extend(command_line_settings(&value)),
            // The replication protocol is not supported; the client gets an ordinary session.
            "replication" => {}
            name if name.starts_with("_pq_.") => {}
            _ => options.settings.push((name, value)),
        }
    }
    options
}

/// `-c name=value --other=value`; backslashes escape blanks.
fn command_line_settings(options: &str) -> Vec<(String, String)> {
    let mut words = vec![String::new()];
    let mut chars = options.chars();
    while let Some(c) = chars.next() {
        let word = words.last_mut().expect("never empty");
        match c {
            '\\' => word.extend(chars.next()),
            c if c.is_whitespace() => words.push(String::new()),
            c => word.push(c),
        }
    }
    let mut settings = Vec::new();
    let mut words = words.iter().filter(|w| !w.is_empty());
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("-c") {
            Some("") => words.next().map(String::as_str),
            Some(rest) => Some(rest),
            None => word.strip_prefix("--"),
        };
        if let Some((name, value)) = setting.and_then(|s| s.split_once('=')) {
            settings.push((name.to_lowercase().replace('-', "_"), value.to_owned()));
        }
    }
    settings
}

/// A connection with its session.
pub(crate) struct WireConnection<'a, C: WireSession> {
    pub wire: &'a mut WireStream,
    pub client: C,
    pub extended: ExtendedQueryState<C>,
    /// After an error in the extended protocol, up to Sync.
    skipping: bool,
    /// An implicit transaction is open until the next Sync or the end of the text.
    is_in_pipeline: bool,
    /// How long the client has to wait before its next message is read.
    pause: Duration,
}

impl<C: WireSession> WireConnection<'_, C> {
    async fn messages(&mut self) -> Result<(), Disconnect> {
        loop {
            let message = match self.wire.next(self.client.idle_timeout()).await? {
                Ok(message) => message,
                // A malformed body fails only its statement, by the rules of the simple or extended
                // protocol.
                Err((b'Q', e)) => {
                    self.fail(&e);
                    self.finish().await?;
                    continue;
                }
                Err((_, e)) => {
                    if !self.skipping {
                        self.failed(e);
                    }
                    continue;
                }
            };
            if matches!(message, FrontendMessage::Terminate) {
                return Ok(());
            }
            // Sessions catch their own panics; this catches those in result encoding.
            let is_query = matches!(message, FrontendMessage::Query(_));
            self.wire.is_idle = false;
            match AssertUnwindSafe(self.message(message)).catch_unwind().await {
                Ok(done) => done?,
                Err(panic) => self.panicked(panic, is_query).await?,
            }
            self.wire.flush_if_full().await?;
            if self.pause >= MIN_PAUSE {
                self.wire.flush().await?;
                clock::sleep(std::mem::take(&mut self.pause)).await;
            }
        }
    }

    async fn message(&mut self, message: FrontendMessage) -> Result<(), Disconnect> {
        match message {
            FrontendMessage::Sync => self.finish().await?,
            FrontendMessage::Query(sql) => {
                Box::pin(self.simple(&sql)).await?;
                self.finish().await?;
            }
            // Remaining data of a failed COPY, possibly gigabytes.
            FrontendMessage::CopyData(bytes) => {
                self.pause += DISCARD_DELAY_PER_MIB.mul_f64(bytes.len() as f64 / f64::from(1 << 20))
            }
            _ if self.skipping => {}
            FrontendMessage::Flush => self.wire.flush().await?,
            FrontendMessage::CopyDone | FrontendMessage::CopyFail(_) => {}
            FrontendMessage::Unsupported(b'F') => {
                self.fail(&Error::unsupported("fastpath function calls are not supported"));
                self.finish().await?;
            }
            FrontendMessage::Terminate
            | FrontendMessage::SaslResponse(_)
            | FrontendMessage::Unsupported(_) => {
                return Err(Disconnect::Fatal(message::violation("unexpected message")));
            }
            FrontendMessage::Parse { name, sql, types } => {
                let result = Box::pin(self.parse(name, &sql, types)).await?;
                self.note(result);
            }
            FrontendMessage::Bind(bind) => {
                let result = self.bind(bind);
                self.note(result);
            }
            FrontendMessage::Describe(target) => {
                let result = self.describe(&target);
                self.note(result);
            }
            FrontendMessage::Execute { portal, max_rows } => {
                // A single statement before Sync uses the cheaper autocommit path.
                if !self.wire.is_before_sync() {
                    self.begin_pipeline();
                }
                let result = self.execute(&portal, max_rows).await?;
                self.note(result);
            }
            FrontendMessage::Close(target) => self.close(&target),
        }
        Ok(())
    }

    fn begin_pipeline(&mut self) {
        self.client.begin_text();
        self.is_in_pipeline = true;
    }

    /// At Sync and after a simple query: commits the implicit transaction and sends ReadyForQuery.
    async fn finish(&mut self) -> Result<(), Disconnect> {
        self.skipping = false;
        self.extended.end_of_pipeline(self.client.transaction_status());
        let has_failed = self.client.transaction_status() == TransactionStatus::Failed;
        if (std::mem::take(&mut self.is_in_pipeline) || has_failed)
            && let Err(e) = self.wire.watch(Box::pin(self.client.end_text())).await?
        {
            self.fail(&e);
        }
        self.report_variables();
        self.wire.is_idle = self.client.transaction_status() == TransactionStatus::Idle;
        self.wire.read_inbox()?;
        self.ready();
        Ok(())
    }

    /// Reports a panic during result encoding as a statement error.
    async fn panicked(
        &mut self,
        panic: Box<dyn Any + Send>,
        is_query: bool,
    ) -> Result<(), Disconnect> {
        self.wire.replies.drop_partial();
        let error = Error::from_panic(panic)
            .with_hint("This is a bug. Please report it with the statement and the server's log.");
        if is_query {
            self.fail(&error);
            return self.finish().await;
        }
        self.failed(error);
        Ok(())
    }

    fn note(&mut self, result: Result<()>) {
        if let Err(e) = result {
            self.failed(e);
        }
    }

    /// An error in the extended protocol.
    fn failed(&mut self, error: Error) {
        self.fail(&error);
        self.skipping = true;
    }

    fn fail(&mut self, error: &Error) {
        if error.kind() == ErrorKind::Internal || error.kind() == ErrorKind::Corruption {
            tracing::error!(%error, sqlstate = error.sqlstate().0, "statement failed");
        }
        // Throttle a client that has exhausted its memory: an immediate retry would only waste CPU.
        if error.sqlstate() == SqlState::OUT_OF_MEMORY {
            self.pause = OUT_OF_MEMORY_PAUSE;
        }
        self.client.statement_failed();
        self.wire.replies.error("ERROR", error);
    }

    fn ready(&mut self) {
        self.wire.replies.ready_for_query(self.client.transaction_status());
    }

    fn report_variables(&mut self) {
        self.wire.replies.text_settings = self.client.presentation();
        for (name, value) in self.client.reported_variables() {
            self.wire.replies.parameter_status(name, &value);
        }
    }

    /// The simple protocol: all statements of a text, up to the first error.
    async fn simple(&mut self, sql: &str) -> Result<(), Disconnect> {
        // As in Postgres, a simple query replaces the unnamed statement and ends the unnamed
        // portal.
        self.extended.drop_unnamed();
        if let Some(outcome) = self.wire.watch(self.client.execute_cached(sql)).await? {
            match self.send_outcome(outcome).await? {
                Ok(()) => self.report_variables(),
                Err(e) => self.fail(&e),
            }
            return Ok(());
        }
        let statements = match self.client.parse(sql) {
            Ok(statements) => statements,
            Err(e) => {
                self.fail(&e);
                return Ok(());
            }
        };
        if statements.is_empty() {
            self.wire.replies.bare(b'I');
        }
        let are_one = statements.len() > 1;
        for statement in statements {
            // After a COMMIT in the text the next transaction begins.
            if are_one {
                self.begin_pipeline();
            }
            match self.simple_statement(&statement).await? {
                Ok(()) => {}
                Err(e) => {
                    self.fail(&e);
                    break;
                }
            }
            self.report_variables();
        }
        Ok(())
    }

    async fn simple_statement(
        &mut self,
        statement: &C::Statement,
    ) -> Result<Result<()>, Disconnect> {
        if let Err(e) = self.share_portal(statement).await? {
            return Ok(Err(e));
        }
        let prepared = match self.wire.watch(self.client.prepare(statement, &[])).await? {
            Ok(prepared) => prepared,
            Err(e) => return Ok(Err(e)),
        };
        if !prepared.parameters().is_empty() {
            return Ok(Err(Error::user(SqlState::UNDEFINED_PARAMETER, "there is no parameter $1")));
        }
        let outcome = self.wire.watch(self.client.execute_simple(&prepared)).await?;
        self.send_outcome(outcome).await
    }

    /// Answers one statement of the simple protocol.
    async fn send_outcome(
        &mut self,
        outcome: Result<StatementOutcome>,
    ) -> Result<Result<()>, Disconnect> {
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(e) => return Ok(Err(e)),
        };
        let outcome = match self.handle_notices_and_copy(outcome).await? {
            Ok(Some(outcome)) => outcome,
            Ok(None) => return Ok(Ok(())),
            Err(e) => return Ok(Err(e)),
        };
        let mut rows = PortalRows::new(outcome.rows);
        if let Some(schema) = &outcome.schema {
            self.wire.replies.row_description(schema, |_| WireFormat::Text);
            if let Err(e) = self.wire.send_rows(&mut rows, None, |_| WireFormat::Text).await? {
                return Ok(Err(e));
            }
        }
        Ok(self.client.apply_setting_changes().map(|()| self.complete(&outcome.tag, rows.sent)))
    }

    /// Sends a statement's notices and runs a COPY. Returns any other outcome to the caller.
    pub async fn handle_notices_and_copy(
        &mut self,
        outcome: StatementOutcome,
    ) -> Result<Result<Option<StatementOutcome>>, Disconnect> {
        self.wire.replies.text_settings = self.client.presentation();
        outcome.notices.iter().for_each(|n| self.wire.replies.notice(n));
        let copied = if let Some(copy) = &outcome.copy_in {
            Box::pin(self.copy_in(copy))
                .await?
                .map(|rows| CommandTag::Affected("COPY", rows).text(rows))
        } else if let Some(options) = &outcome.copy_out {
            let mut rows = PortalRows::new(outcome.rows);
            match &outcome.schema {
                Some(schema) => Box::pin(self.wire.copy_out(options, schema, &mut rows))
                    .await?
                    .map(|()| outcome.tag.text(rows.sent)),
                None => Err(Error::internal("COPY TO without columns")),
            }
        } else {
            return Ok(Ok(Some(outcome)));
        };
        Ok(copied.and_then(|tag| {
            self.client.apply_setting_changes()?;
            self.wire.replies.command_complete(&tag);
            Ok(None)
        }))
    }

    /// Takes the rows of a COPY FROM STDIN and writes them as one change.
    async fn copy_in(&mut self, copy: &CopyIn) -> Result<Result<u64>, Disconnect> {
        let columns = match self.client.copy_columns(copy) {
            Ok(columns) => columns
                .into_iter()
                .map(|(name, data_type)| (name, self.client.client_type(&data_type)))
                .collect::<Vec<_>>(),
            Err(e) => return Ok(Err(e)),
        };
        self.wire.replies.copy_response(b'G', columns.len(), copy.options.binary);
        let decoder = CopyDecoder::new(&copy.options, self.wire.replies.text_settings, &columns);
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let receiving = copy_in::receive(
            self.wire,
            decoder,
            self.client.account().charge(MemoryKind::Request),
            sender,
        );
        let rows = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
        tokio::select! {
            biased;
            Err(disconnect) = receiving => Err(disconnect),
            written = self.client.copy_in(copy, Box::pin(rows)) => Ok(written),
        }
    }

    pub fn complete(&mut self, tag: &CommandTag, sent: u64) {
        // DEALLOCATE and DISCARD also apply to protocol-level statements.
        for name in self.client.take_deallocated() {
            self.extended.close_statement(&name);
        }
        if matches!(tag, CommandTag::Plain(command) if command == "COMMIT" || command == "ROLLBACK")
        {
            self.extended.end_of_pipeline(self.client.transaction_status());
        }
        match tag {
            CommandTag::Empty => self.wire.replies.bare(b'I'),
            tag => self.wire.replies.command_complete(&tag.text(sent)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_the_command_line() {
        let settings = command_line_settings(r"-c a=1 -cB-c=x\ y  --d=2 -e f");
        let expected =
            [("a", "1"), ("b_c", "x y"), ("d", "2")].map(|(n, v)| (n.to_owned(), v.to_owned()));
        assert_eq!(settings, expected);
    }
}
