//! A connection to the primary of a replica set: OP_MSG, authentication and cursors.

use super::address::{MongoAddress, MongoMechanism, host_and_port};
use super::scram::ScramClient;
use super::srv;
use crate::connectors::database::cdc::contract::{gap, not_ready};
use crate::connectors::database::login::{DatabaseLogin, connection_failed};
use crate::network::tls::ClientSocket;
use bson::raw::{RawBinaryRef, RawDocument, RawDocumentBuf, cstr};
use bson::rawdoc;
use eddyline_env::clock;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const OP_MSG: u32 = 2013;
/// Length, two request IDs, the operation, flags, and the kind of the first section.
const HEADER_BYTES: usize = 21;
const MAX_MESSAGE_BYTES: usize = 48_000_000;
/// MongoDB 6.0, the first with post-images.
const MIN_WIRE_VERSION: i32 = 17;
/// The most members of a replica set, and as many seeds.
const MAX_HOSTS: usize = 100;
const SELECTION_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn malformed(error: bson::error::Error) -> Error {
    Error::user(SqlState("08P01"), format!("MongoDB sent an unexpected document: {error}"))
}

/// The documents of a cursor's reply.
pub(super) fn batch(reply: &RawDocument) -> Result<impl Iterator<Item = Result<&RawDocument>>> {
    let cursor = reply.get_document("cursor").map_err(malformed)?;
    let documents = cursor
        .get_array("nextBatch")
        .or_else(|_| cursor.get_array("firstBatch"))
        .map_err(malformed)?;
    Ok(documents
        .into_iter()
        .filter_map(|item| item.map(|value| value.as_document()).map_err(malformed).transpose()))
}

fn command_error(reply: &RawDocument) -> Option<Error> {
    // After its first words, a refusal repeats the command.
    let message = reply.get_str("errmsg").ok()?;
    let message = format!(
        "MongoDB: {}",
        message
            .split(", ")
            .next()
            .filter(|_| message.starts_with("not authorized"))
            .unwrap_or(message)
    );
    Some(match reply.get_i32("code").unwrap_or(0) {
        13 | 8000 => Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("Log in as a user with the role read on the database."),
        18 => Error::user(SqlState("28P01"), message)
            .with_hint("Check the user, the password and authSource."),
        136 | 286 => gap("the oplog no longer has the changes after the source's position"),
        239 => not_ready(
            message,
            "Raise minSnapshotHistoryWindowInSeconds above the time that reading the collection \
             takes.",
        ),
        10334 => Error::user(SqlState::LIMIT_EXCEEDED, message),
        _ => connection_failed(message),
    })
}

/// It must be dropped after an error other than the server's own.
pub(super) struct MongoClient {
    socket: Box<dyn ClientSocket>,
    name: String,
    timeout: Duration,
    is_direct: bool,
}

impl MongoClient {
    pub async fn connect(address: &MongoAddress, login: &DatabaseLogin) -> Result<Self> {
        let deadline = clock::now() + address.selection_timeout;
        loop {
            match Box::pin(Self::find_primary(address, login)).await {
                Err(error) if error.kind() == ErrorKind::Unavailable && clock::now() < deadline => {
                    clock::sleep(SELECTION_INTERVAL).await
                }
                found => return found,
            }
        }
    }

    /// Fails unless the member is still the primary, or was named directly. Returns its reply.
    pub async fn check_role(&mut self) -> Result<RawDocumentBuf> {
        let hello = self.command("admin", rawdoc! { "hello": 1 }).await?;
        if self.is_direct || hello.get_bool("isWritablePrimary").unwrap_or(false) {
            return Ok(hello);
        }
        Err(connection_failed(format!("{} is no longer the primary", self.name)))
    }

    /// Asks the seeds, and the members that they name, until one is the primary.
    async fn find_primary(address: &MongoAddress, login: &DatabaseLogin) -> Result<Self> {
        let mut address = if address.has_srv {
            srv::resolve(&srv::system_name_servers(), address).await?
        } else {
            address.clone()
        };
        let source = address
            .auth_source
            .clone()
            .or(address.default_database.clone())
            .unwrap_or_else(|| "admin".to_owned());
        let mut failure = None;
        for at in 0..MAX_HOSTS {
            let Some((host, port)) = address.hosts.get(at) else { break };
            let greeted = Self::greet(login, (host, *port), &address, &source).await;
            let Ok((mut client, hello)) = greeted.map_err(|error| failure = Some(error)) else {
                continue;
            };
            check_topology(&address, &hello)?;
            if address.is_direct || hello.get_bool("isWritablePrimary").unwrap_or(false) {
                client.authenticate(address.mechanism, login, &source, &hello).await?;
                return Ok(MongoClient { timeout: login.timeout, ..client });
            }
            let members = hello
                .get_array("hosts")
                .into_iter()
                .flatten()
                .filter_map(|member| member.ok()?.as_str());
            for member in
                hello.get_str("primary").into_iter().chain(members).filter_map(host_and_port)
            {
                address.hosts.extend(Some(member).filter(|member| !address.hosts.contains(member)));
            }
        }
        Err(failure.unwrap_or_else(|| login.unreachable("the replica set has no primary")))
    }

    async fn greet(
        login: &DatabaseLogin,
        (host, port): (&str, u16),
        address: &MongoAddress,
        source: &str,
    ) -> Result<(Self, RawDocumentBuf)> {
        let name = format!("{host}:{port}");
        let opening = async {
            login
                .certificates
                .secure(login.tls, host, TcpStream::connect((host, port)).await?)
                .await
        };
        let socket = clock::timeout(address.connect_timeout, opening)
            .await
            .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let socket = socket
            .map_err(|error| connection_failed(format!("connection to {name} failed: {error}")))?;
        let mut client = MongoClient {
            socket,
            name,
            timeout: address.connect_timeout,
            is_direct: address.is_direct,
        };
        let driver = rawdoc! { "name": "eddyline", "version": env!("CARGO_PKG_VERSION") };
        let mut hello = rawdoc! { "hello": 1, "client": { "application": { "name": address.application.as_str() }, "driver": driver, "os": { "type": std::env::consts::OS } } };
        if !login.user.is_empty() {
            hello.append(cstr!("saslSupportedMechs"), format!("{source}.{}", login.user));
        }
        let reply = client.command("admin", hello).await?;
        Ok((client, reply))
    }

    async fn authenticate(
        &mut self,
        mechanism: Option<MongoMechanism>,
        login: &DatabaseLogin,
        source: &str,
        hello: &RawDocument,
    ) -> Result<()> {
        let offers = |name: &str| {
            hello
                .get_array("saslSupportedMechs")
                .into_iter()
                .flatten()
                .flatten()
                .any(|own| own.as_str() == Some(name))
        };
        let is_sha1 = match mechanism {
            Some(MongoMechanism::X509) => {
                return self
                    .command(
                        "$external",
                        rawdoc! { "authenticate": 1, "mechanism": "MONGODB-X509" },
                    )
                    .await
                    .map(drop);
            }
            _ if login.user.is_empty() => return Ok(()),
            Some(chosen) => chosen == MongoMechanism::ScramSha1,
            None => !offers("SCRAM-SHA-256"),
        };
        let broken = || login.unreachable("SCRAM authentication failed");
        let scram = ScramClient::new(&login.user, &login.password, is_sha1).ok_or_else(broken)?;
        let start = rawdoc! { "saslStart": 1, "mechanism": if is_sha1 { "SCRAM-SHA-1" } else { "SCRAM-SHA-256" } };
        let (reply, challenge) = self.sasl(source, start, &scram.first_message()).await?;
        let [answer, expected] = scram.answer(&challenge).ok_or_else(broken)?;
        let next = rawdoc! { "saslContinue": 1, "conversationId": reply.get_i32("conversationId").map_err(malformed)? };
        match self.sasl(source, next.clone(), &answer).await? {
            (_, proof) if proof != expected => Err(broken()),
            (reply, _) if reply.get_bool("done").unwrap_or(false) => Ok(()),
            _ => self.sasl(source, next, "").await.map(drop),
        }
    }

    async fn sasl(
        &mut self,
        source: &str,
        mut command: RawDocumentBuf,
        payload: &str,
    ) -> Result<(RawDocumentBuf, String)> {
        command.append(
            cstr!("payload"),
            RawBinaryRef { subtype: bson::spec::BinarySubtype::Generic, bytes: payload.as_bytes() },
        );
        let reply = self.command(source, command).await?;
        let payload =
            String::from_utf8_lossy(reply.get_binary("payload").map_err(malformed)?.bytes)
                .into_owned();
        Ok((reply, payload))
    }

    pub fn command(
        &mut self,
        database: &str,
        mut command: RawDocumentBuf,
    ) -> BoxFuture<'_, Result<RawDocumentBuf>> {
        command.append(cstr!("$db"), database);
        // A direct connection may be to a secondary.
        command.append(cstr!("$readPreference"), rawdoc! { "mode": "primaryPreferred" });
        Box::pin(async move {
            let reply = clock::timeout(self.timeout, self.exchange(command.as_bytes()))
                .await
                .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
            let reply = reply.map_err(|error| {
                connection_failed(format!("connection to {} failed: {error}", self.name))
            })?;
            let reply = RawDocumentBuf::from_bytes(reply).map_err(malformed)?;
            command_error(&reply).map_or(Ok(reply), Err)
        })
    }

    async fn exchange(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        let words = [(HEADER_BYTES + command.len()) as u32, 1, 0, OP_MSG, 0].map(u32::to_le_bytes);
        self.socket.write_all(&[words.as_flattened(), &[0], command].concat()).await?;
        self.socket.flush().await?;
        let mut header = [0; HEADER_BYTES];
        self.socket
            .read_exact(&mut header)
            .await
            .map_err(|error| io::Error::other(format!("the connection was closed ({error})")))?;
        let [length, _, _, operation, flags] =
            std::array::from_fn(|at| u32::from_le_bytes(header.as_chunks().0[at]));
        if operation != OP_MSG
            || !(HEADER_BYTES + 5..=MAX_MESSAGE_BYTES).contains(&(length as usize))
        {
            return Err(io::Error::other("the server does not speak MongoDB's protocol"));
        }
        let mut body = vec![0; length as usize - HEADER_BYTES];
        self.socket.read_exact(&mut body).await?;
        // The first flag says that a checksum follows.
        body.truncate(body.len() - 4 * (flags & 1) as usize);
        Ok(body)
    }

    /// The reply after one of a cursor; `None` at its end. A change stream waits `wait_ms` for
    /// events.
    pub async fn more(
        &mut self,
        reply: &RawDocument,
        wait_ms: Option<i32>,
    ) -> Result<Option<RawDocumentBuf>> {
        let Some((id, database, collection)) = open_cursor(reply)? else { return Ok(None) };
        let mut command = rawdoc! { "getMore": id, "collection": collection };
        wait_ms.into_iter().for_each(|millis| command.append(cstr!("maxTimeMS"), millis));
        self.command(database, command).await.map(Some)
    }

    pub async fn close_cursor(&mut self, reply: &RawDocument) -> Result<()> {
        let Some((id, database, collection)) = open_cursor(reply)? else { return Ok(()) };
        self.command(database, rawdoc! { "killCursors": collection, "cursors": [id] })
            .await
            .map(drop)
    }
}

/// The ID, database and collection of a reply's cursor.
fn open_cursor(reply: &RawDocument) -> Result<Option<(i64, &str, &str)>> {
    let cursor = reply.get_document("cursor").map_err(malformed)?;
    let (database, collection) =
        cursor.get_str("ns").map_err(malformed)?.split_once('.').unwrap_or_default();
    Ok(Some((cursor.get_i64("id").map_err(malformed)?, database, collection))
        .filter(|(id, ..)| *id != 0))
}

fn check_topology(address: &MongoAddress, hello: &RawDocument) -> Result<()> {
    if hello.get_str("msg").is_ok_and(|role| role == "isdbgrid") {
        return Err(Error::unsupported("sharded MongoDB clusters are not supported"));
    }
    if hello.get_i32("maxWireVersion").unwrap_or(0) < MIN_WIRE_VERSION {
        return Err(Error::unsupported("MongoDB before version 6.0 is not supported"));
    }
    match (hello.get_str("setName").ok(), &address.replica_set) {
        (Some(own), Some(wanted)) if own != wanted => Err(not_ready(
            format!("the server is in replica set \"{own}\", not \"{wanted}\""),
            "Correct the URL.",
        )),
        // A member that is starting has no name yet.
        (None, _) if hello.get_bool("isreplicaset").is_err() => Err(not_ready(
            "the server is not in a replica set, so it has no change streams",
            "Start it with --replSet, and run rs.initiate().",
        )),
        _ => Ok(()),
    }
}
