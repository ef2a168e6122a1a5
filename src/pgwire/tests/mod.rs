//! Real clients against a server whose engine is a fake: the protocol is tested without any SQL.

mod connections;
mod queries;

use crate::server::{PgwireServer, serve_sessions};
use crate::session::{SessionFactory, StatementSignature, WireSession};
use arrow::array::*;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use eddyline_env::{clock, random, spawn};
use eddyline_session::{
    CancelKey, CommandTag, CopyIn, CopyOptions, Notice, SessionOptions, StatementOutcome,
    TransactionStatus,
};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::sql_types::parse_name;
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use futures::{SinkExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// Understands: `rows N`, `echo TYPE...`, `fail`, `fail after N`, `sleep`, `begin`, `commit`,
/// `notice`, `set`, `copyin`, `copyout N`, nothing else.
#[derive(Clone, Default)]
struct FakeSessionFactory(Arc<FakeEngineState>);

#[derive(Default)]
struct FakeEngineState {
    next: AtomicI32,
    cancels: Mutex<HashMap<i32, Arc<Notify>>>,
    streams_dropped: AtomicUsize,
    stopped: AtomicBool,
    opened: Mutex<Vec<SessionOptions>>,
    max_sessions: AtomicUsize,
    copied: Mutex<Vec<RecordBatch>>,
}

struct FakeSession {
    shared: Arc<FakeEngineState>,
    id: i32,
    cancel: Arc<Notify>,
    status: TransactionStatus,
    reports: Vec<(&'static str, String)>,
    prepared: Vec<String>,
    deallocated: Vec<String>,
}

struct FakePrepared {
    words: Vec<String>,
    parameters: Vec<DataType>,
    result: Option<SchemaRef>,
}

impl StatementSignature for FakePrepared {
    fn parameters(&self) -> &[DataType] {
        &self.parameters
    }

    fn result(&self) -> Option<&SchemaRef> {
        self.result.as_ref()
    }
}

impl SessionFactory for FakeSessionFactory {
    type Client = FakeSession;

    fn open(&self, options: SessionOptions) -> Result<FakeSession> {
        if options.database != "dev" {
            return Err(Error::user(
                SqlState::INVALID_CATALOG_NAME,
                format!("database \"{}\" does not exist", options.database),
            ));
        }
        self.0.opened.lock().push(options);
        let id = self.0.next.fetch_add(1, Ordering::Relaxed) + 1;
        let cancel = Arc::new(Notify::new());
        self.0.cancels.lock().insert(id, cancel.clone());
        let reports =
            vec![("server_version", "15.0".to_owned()), ("client_encoding", "UTF8".to_owned())];
        Ok(FakeSession {
            shared: self.0.clone(),
            id,
            cancel,
            status: TransactionStatus::Idle,
            reports,
            prepared: vec![],
            deallocated: vec![],
        })
    }

    fn cancel(&self, key: CancelKey) {
        if let Some(notify) = self.0.cancels.lock().get(&key.process_id).filter(|_| key.secret == 7)
        {
            notify.notify_one();
        }
    }

    fn shutdown(&self) {
        self.0.stopped.store(true, Ordering::Relaxed);
        self.0.cancels.lock().values().for_each(|n| n.notify_one());
    }

    fn max_sessions(&self) -> usize {
        match self.0.max_sessions.load(Ordering::Relaxed) {
            0 => 100,
            n => n - 1,
        }
    }
}

fn lines() -> CopyOptions {
    CopyOptions { csv: true, delimiter: ',', null: String::new(), ..CopyOptions::default() }
}

struct CountDrop(Arc<FakeEngineState>);

impl Drop for CountDrop {
    fn drop(&mut self) {
        self.0.streams_dropped.fetch_add(1, Ordering::Relaxed);
    }
}

fn schema(types: &[&str]) -> SchemaRef {
    Arc::new(Schema::new(
        types
            .iter()
            .enumerate()
            .map(|(i, t)| Field::new(format!("c{i}"), parse_name(t).unwrap(), true))
            .collect::<Vec<_>>(),
    ))
}

fn numbered(from: usize, count: usize) -> RecordBatch {
    let ids = Int64Array::from_iter_values((from..from + count).map(|i| i as i64));
    let names = StringArray::from_iter(
        (from..from + count).map(|i| (i % 10 != 0).then(|| format!("name {i}"))),
    );
    RecordBatch::try_new(schema(&["int8", "text"]), vec![Arc::new(ids), Arc::new(names)]).unwrap()
}

impl FakeSession {
    /// `count` rows, and then the failure, if any.
    fn numbered_rows(
        &self,
        tag: &'static str,
        count: usize,
        failure: Option<Error>,
    ) -> StatementOutcome {
        let guard = CountDrop(self.shared.clone());
        let rows = stream::iter((0..count).step_by(100).map(move |from| {
            let _ = &guard;
            Ok(numbered(from, 100.min(count - from)))
        }));
        let rows = rows.chain(stream::iter(failure.map(Err)));
        StatementOutcome::rows(CommandTag::Rows(tag), schema(&["int8", "text"]), rows.boxed())
    }

    /// Waits until the statement is cancelled or the server stops.
    async fn interruption(&self) -> Error {
        self.cancel.notified().await;
        if self.shared.stopped.load(Ordering::Relaxed) {
            return Error::new(
                ErrorKind::Unavailable,
                SqlState::ADMIN_SHUTDOWN,
                "terminating connection due to administrator command",
            );
        }
        Error::cancelled("canceling statement due to user request")
    }
}

fn copy_in() -> StatementOutcome {
    let mut outcome = StatementOutcome::done(CommandTag::Affected("COPY", 0));
    outcome.copy_in = Some(Box::new(CopyIn {
        relation: ObjectId(1),
        columns: vec![0, 1],
        exprs: vec![],
        late: vec![],
        numbered: vec![],
        options: lines(),
    }));
    outcome
}

impl WireSession for FakeSession {
    type Statement = String;
    type Prepared = FakePrepared;

    fn cancel_key(&self) -> CancelKey {
        CancelKey { process_id: self.id, secret: 7 }
    }

    fn transaction_status(&self) -> TransactionStatus {
        self.status
    }

    fn statement_failed(&mut self) {
        if self.status != TransactionStatus::Idle {
            self.status = TransactionStatus::Failed;
        }
    }

    fn reported_variables(&mut self) -> Vec<(&'static str, String)> {
        std::mem::take(&mut self.reports)
    }

    fn parse(&self, sql: &str) -> Result<Vec<String>> {
        if sql.contains("syntax") {
            return Err(Error::user(SqlState::SYNTAX_ERROR, "syntax error at or near \"syntax\"")
                .with_position(3));
        }
        Ok(sql.split(';').map(|s| s.trim().to_lowercase()).filter(|s| !s.is_empty()).collect())
    }

    fn begin_text(&mut self) {}

    async fn end_text(&mut self) -> Result<()> {
        Ok(())
    }

    async fn prepare(
        &mut self,
        statement: &String,
        hints: &[Option<UnmodifiedType>],
    ) -> Result<Arc<FakePrepared>> {
        let words: Vec<String> = statement.split_whitespace().map(str::to_owned).collect();
        let echoed: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        let (parameters, result) = match words[0].as_str() {
            "rows" => (vec![], Some(schema(&["int8", "text"]))),
            "echo" => {
                (echoed.iter().map(|t| parse_name(t).unwrap()).collect(), Some(schema(&echoed)))
            }
            "hinted" => (
                hints.iter().map(|h| h.clone().map_or(DataType::Utf8, |of| of.storage)).collect(),
                None,
            ),
            "fail" if words.len() > 1 => (vec![], Some(schema(&["int8", "text"]))),
            _ => (vec![], None),
        };
        Ok(Arc::new(FakePrepared { words, parameters, result }))
    }

    async fn execute(
        &mut self,
        prepared: &FakePrepared,
        parameters: &[ArrayRef],
    ) -> Result<StatementOutcome> {
        let count: usize = prepared.words.last().and_then(|w| w.parse().ok()).unwrap_or(0);
        let done = |tag: &str| StatementOutcome::done(CommandTag::Plain(tag.into()));
        Ok(match prepared.words[0].as_str() {
            "rows" => self.numbered_rows("SELECT", count, None),
            "echo" => {
                let schema = prepared.result.clone().unwrap();
                let batch = RecordBatch::try_new(schema.clone(), parameters.to_vec())?;
                StatementOutcome::rows(
                    CommandTag::Rows("SELECT"),
                    schema,
                    stream::iter([Ok(batch)]).boxed(),
                )
            }
            "fail" if count > 0 => {
                let failure = Error::user(SqlState::DIVISION_BY_ZERO, "division by zero");
                self.numbered_rows("SELECT", count, Some(failure))
            }
            "fail" => {
                if self.status == TransactionStatus::Open {
                    self.status = TransactionStatus::Failed;
                }
                let error = Error::user(SqlState::UNDEFINED_TABLE, "relation \"x\" does not exist");
                return Err(error.with_detail("facts").with_hint("advice").with_position(15));
            }
            "sleep" => return Err(self.interruption().await),
            "begin" => {
                self.status = TransactionStatus::Open;
                done("BEGIN")
            }
            "commit" | "rollback" => {
                self.status = TransactionStatus::Idle;
                done(&prepared.words[0].to_uppercase())
            }
            "notice" => {
                let mut outcome = done("CREATE TABLE");
                outcome.notices.push(Notice::notice("relation \"t\" already exists, skipping"));
                outcome
            }
            "deallocate" => {
                self.deallocated = std::mem::take(&mut self.prepared);
                done("DEALLOCATE ALL")
            }
            "set" => {
                self.reports.push(("TimeZone", "UTC".into()));
                done("SET")
            }
            "copyin" => copy_in(),
            "copyout" => {
                let mut outcome = self.numbered_rows("COPY", count, None);
                outcome.copy_out = Some(lines());
                outcome
            }
            "insert" => StatementOutcome::done(CommandTag::Affected("INSERT", count as u64)),
            "hinted" => done("HINTED"),
            other => return Err(Error::unsupported(format!("unknown statement {other}"))),
        })
    }

    fn cursor_schema(&self, name: &str) -> Option<SchemaRef> {
        (name == "declared").then(|| schema(&["int8"]))
    }

    fn note_wire_statement(&mut self, name: &str, prepared: Option<Arc<Self::Prepared>>) {
        self.prepared.retain(|n| n != name);
        if prepared.is_some() {
            self.prepared.push(name.to_owned());
        }
    }

    fn take_deallocated(&mut self) -> Vec<String> {
        std::mem::take(&mut self.deallocated)
    }

    fn copy_columns(&self, _: &CopyIn) -> Result<Vec<(String, DataType)>> {
        Ok(vec![("a".into(), DataType::Int64), ("b".into(), DataType::Utf8)])
    }

    async fn copy_in(&mut self, _: &CopyIn, rows: eddyline_session::CopyRows) -> Result<u64> {
        let batches: Vec<RecordBatch> = futures::TryStreamExt::try_collect(rows).await?;
        let rows = arrow::compute::concat_batches(batches[0].schema_ref(), &batches)?;
        self.shared.copied.lock().push(rows.clone());
        Ok(rows.num_rows() as u64)
    }
}

struct RunningWireServer {
    fake: FakeSessionFactory,
    server: PgwireServer,
    stop: Arc<Notify>,
}

impl RunningWireServer {
    async fn query_ends(&self) {
        let dropped = async {
            while self.fake.0.streams_dropped.load(Ordering::Relaxed) == 0 {
                clock::sleep(Duration::from_millis(5)).await;
            }
        };
        clock::timeout(Duration::from_secs(10), dropped)
            .await
            .expect("the query ends with its client");
    }
}

async fn start(fake: FakeSessionFactory) -> RunningWireServer {
    let stop = Arc::new(Notify::new());
    let stopped = stop.clone();
    let server =
        serve_sessions("127.0.0.1:0", fake.clone(), async move { stopped.notified().await })
            .await
            .unwrap();
    RunningWireServer { fake, server, stop }
}

async fn connect(address: SocketAddr) -> tokio_postgres::Client {
    let config = format!("host={} port={} user=root dbname=dev", address.ip(), address.port());
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    spawn::task("client", async move {
        let _ = connection.await;
    });
    client
}

/// A client that speaks in frames.
struct RawWireClient {
    stream: TcpStream,
}

impl RawWireClient {
    async fn connect(address: SocketAddr) -> Self {
        let mut raw = RawWireClient { stream: TcpStream::connect(address).await.unwrap() };
        // First asks for TLS, as psql does.
        raw.stream.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).await.unwrap();
        assert_eq!(raw.stream.read_u8().await.unwrap(), b'N');
        raw.stream.write_all(b"\0\0\0\x13\0\x03\0\0user\0root\0\0").await.unwrap();
        let greeting = raw.until(b'Z').await;
        assert_eq!(greeting, b"RSSKZ");
        raw
    }

    async fn send(&mut self, kind: u8, body: &[u8]) {
        let mut frame = vec![kind];
        frame.extend_from_slice(&(body.len() as u32 + 4).to_be_bytes());
        frame.extend_from_slice(body);
        self.stream.write_all(&frame).await.unwrap();
    }

    /// The kinds of the messages up to the given one.
    async fn until(&mut self, last: u8) -> Vec<u8> {
        let mut kinds = Vec::new();
        while kinds.last() != Some(&last) {
            let (kind, _) = self.message().await.expect("the server ended the connection");
            kinds.push(kind);
        }
        kinds
    }

    /// The kinds up to ReadyForQuery or the end, and the SQLSTATE of the first error.
    async fn answer(&mut self) -> (Vec<u8>, Option<String>) {
        let (mut kinds, mut code) = (Vec::new(), None);
        while let Some((kind, body)) = self.message().await {
            kinds.push(kind);
            if kind == b'E' && code.is_none() {
                code = body
                    .split(|b| *b == 0)
                    .find_map(|f| f.strip_prefix(b"C"))
                    .map(|c| String::from_utf8(c.to_vec()).unwrap());
            }
            if kind == b'Z' {
                break;
            }
        }
        (kinds, code)
    }

    async fn message(&mut self) -> Option<(u8, Vec<u8>)> {
        let read = async {
            let kind = self.stream.read_u8().await.ok()?;
            let length = self.stream.read_u32().await.ok()?;
            let mut body = vec![0; length as usize - 4];
            self.stream.read_exact(&mut body).await.ok()?;
            Some((kind, body))
        };
        clock::timeout(Duration::from_secs(10), read).await.expect("the server answers")
    }
}
