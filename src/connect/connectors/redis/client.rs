//! A connection to a Redis server or to a Redis Cluster.

use super::fencing::{self, NamedConnection};
use crate::network::tls::{TlsCertificates, host_of};
use crate::options::{OptionReader, invalid, percent_decoded, url_list};
use eddyline_env::clock;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::{StreamExt, TryStreamExt};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{
    MultipleNodeRoutingInfo, Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr,
};
use redis::{
    Cmd, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, Pipeline, RedisConnectionInfo,
    RedisResult, Value,
};
use std::collections::BTreeMap;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Redirections and retries of one command in a cluster.
const CLUSTER_RETRIES: u32 = 4;

/// The servers and credentials.
#[derive(Clone)]
pub(super) struct RedisAddress {
    nodes: Vec<ConnectionInfo>,
    /// The URLs are a list. One URL may turn out to be of a cluster too.
    is_list: bool,
    certificates: TlsCertificates,
    timeout: Duration,
}

fn node(url: &str, password: Option<&str>) -> Option<ConnectionInfo> {
    let url = crate::options::url("redis.url", url, &["redis", "rediss"])
        .ok()
        .filter(|url| url.query().is_none())?;
    let host = host_of(&url).to_owned();
    let port = url.port().unwrap_or(6379);
    let database: u32 = Some(url.path().trim_matches('/'))
        .filter(|path| !path.is_empty())
        .map_or(Ok(0), str::parse)
        .ok()?;
    let mut login = RedisConnectionInfo::default().set_db(database.into()).set_skip_set_lib_name();
    if let Some(password) = password.map(str::to_owned).or(url.password().map(percent_decoded)) {
        login = login.set_password(password);
    }
    if !url.username().is_empty() {
        login = login.set_username(percent_decoded(url.username()));
    }
    let address = match url.scheme() {
        "rediss" => ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None },
        _ => ConnectionAddr::Tcp(host, port),
    };
    Some(
        address
            .into_connection_info()
            .ok()?
            .set_redis_settings(login)
            .set_tcp_settings(tcp_settings()),
    )
}

fn tcp_settings() -> redis::io::tcp::TcpSettings {
    redis::io::tcp::TcpSettings::default().set_nodelay(true)
}

impl RedisAddress {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let wanted = "a URL such as 'redis://user:password@host:6379/0', 'rediss://...' for TLS, \
                      or a JSON array of a cluster's URLs";
        let given = options.required("redis.url", wanted)?;
        let listed: Option<Vec<String>> = serde_json::from_str(given).ok();
        let urls = listed.clone().unwrap_or_else(|| url_list(given));
        let password = options.text("redis.password");
        let nodes = urls
            .iter()
            .map(|url| node(url, password))
            .collect::<Option<Vec<_>>>()
            .filter(|nodes| !nodes.is_empty());
        Ok(RedisAddress {
            // The URL may hold a password.
            nodes: nodes.ok_or_else(|| invalid("redis.url", "...", wanted))?,
            is_list: listed.is_some() || urls.len() > 1,
            certificates: TlsCertificates::parse_for(options, given.contains("rediss://"))?,
            timeout: options.duration("timeout", Duration::from_secs(30))?,
        })
    }

    fn failure(&self, reason: impl std::fmt::Display) -> Error {
        let addresses =
            Vec::from_iter(self.nodes.iter().map(|node| node.addr().to_string())).join(", ");
        Error::new(
            ErrorKind::Unavailable,
            SqlState("08006"),
            format!("Redis at {addresses}: {reason}"),
        )
    }

    async fn reply<T>(&self, request: impl Future<Output = RedisResult<T>>) -> Result<T> {
        let reply = clock::timeout(self.timeout, request)
            .await
            .ok_or_else(|| self.failure("timeout while waiting for a reply"))?;
        // A pipeline has an error for each command.
        reply.map_err(|error| match error.clone().into_server_errors().as_deref() {
            Some([(_, first), ..]) => {
                self.server_failure(first.code(), first.details().unwrap_or_default())
            }
            _ if error.code() == Some("MOVED") => {
                self.server_failure("MOVED", error.detail().unwrap_or_default())
            }
            _ => self.failure(error),
        })
    }

    /// The cluster client follows redirects. It returns one when it cannot use the node that owns
    /// the slot.
    fn server_failure(&self, code: &str, details: &str) -> Error {
        match (code, details.split_once(' ')) {
            ("MOVED", Some((slot, node))) => self.failure(format_args!(
                "cannot follow MOVED for slot {slot}: check that {node} is reachable and accepts \
                 the login"
            )),
            _ => self.failure(format_args!("{code} {details}")),
        }
    }

    async fn connect(
        &self,
        name: &str,
        certificates: Option<redis::TlsCertificates>,
    ) -> RedisResult<RedisConnection> {
        if !self.is_list {
            let client = match certificates.clone() {
                Some(certificates) => {
                    redis::Client::build_with_tls(self.nodes[0].clone(), certificates)?
                }
                None => redis::Client::open(self.nodes[0].clone())?,
            };
            let config = redis::AsyncConnectionConfig::new()
                .set_connection_timeout(Some(CONNECT_TIMEOUT))
                .set_response_timeout(None);
            let mut connection =
                client.get_multiplexed_async_connection_with_config(&config).await?;
            command(&[b"PING"]).exec_async(&mut connection).await?;
            // A cluster refuses keys from two slots. INFO would tell too, but an ACL may deny it.
            let probe = command(&[b"WATCH", b"eddyline:sink:a", b"eddyline:sink:b"])
                .exec_async(&mut connection)
                .await;
            if !probe.is_err_and(|error| matches!(error.code(), Some("CROSSSLOT" | "CLUSTERDOWN")))
            {
                return Ok(RedisConnection::Server(connection));
            }
        }
        let nodes = self.nodes.iter().map(|node| NamedConnection::settings(node, name));
        let builder = ClusterClient::builder(nodes)
            .connection_timeout(CONNECT_TIMEOUT)
            .response_timeout(self.timeout);
        let builder = builder
            .retries(CLUSTER_RETRIES)
            .min_retry_wait(50)
            .max_retry_wait(1000)
            .tcp_settings(tcp_settings());
        let builder = certificates
            .into_iter()
            .fold(builder, |builder, certificates| builder.certs(certificates));
        builder.build()?.get_async_generic_connection().await.map(RedisConnection::Cluster)
    }
}

pub(super) fn command(words: &[&[u8]]) -> Cmd {
    let mut command = Cmd::new();
    command.arg(words);
    command
}

fn text(reply: Value) -> Option<String> {
    redis::from_redis_value(reply).ok()
}

fn denied(reply: &Value) -> Option<String> {
    let Value::ServerError(error) = reply else { return None };
    (error.code() == "NOPERM").then(|| error.details().unwrap_or_default().to_owned())
}

#[derive(Clone)]
enum RedisConnection {
    Server(MultiplexedConnection),
    Cluster(ClusterConnection<NamedConnection>),
}

/// It must be dropped after an error.
pub(super) struct RedisClient {
    address: RedisAddress,
    connection: RedisConnection,
}

impl RedisClient {
    /// Connections to a cluster get the name.
    pub async fn connect(address: &RedisAddress, name: &str) -> Result<Self> {
        eddyline_objects::install_tls();
        let client_tls = address
            .certificates
            .identity()?
            .map(|[client_cert, client_key]| redis::ClientTlsConfig { client_cert, client_key });
        let certificates = redis::TlsCertificates {
            client_tls,
            root_cert: address.certificates.root_certificates()?,
        };
        let certificates =
            (address.certificates != TlsCertificates::default()).then_some(certificates);
        Ok(RedisClient {
            connection: address.reply(address.connect(name, certificates)).await?,
            address: address.clone(),
        })
    }

    pub fn is_cluster(&self) -> bool {
        matches!(self.connection, RedisConnection::Cluster(_))
    }

    /// In a cluster, closes other connections with this name, so that their delayed commands cannot
    /// follow ours. Best effort: an ACL may deny `CLIENT`, and a node may be down.
    pub async fn fence(&self, name: &str) {
        let RedisConnection::Cluster(connection) = self.connection.clone() else { return };
        let fenced = clock::timeout(CONNECT_TIMEOUT, fencing::close_others(connection, name)).await;
        if !matches!(fenced, Some(Ok(()))) {
            tracing::debug!(name, ?fenced, "could not close earlier Redis connections");
        }
    }

    /// Sends pipelines concurrently, and returns their replies in order. In a cluster, the keys of
    /// each must be in one slot.
    pub async fn send(&self, pipelines: Vec<Pipeline>) -> Result<Vec<Value>> {
        let send = |pipeline: Pipeline| async move {
            match self.connection.clone() {
                RedisConnection::Server(mut connection) => {
                    pipeline.query_async(&mut connection).await
                }
                RedisConnection::Cluster(mut connection) => {
                    pipeline.query_async(&mut connection).await
                }
            }
        };
        self.address
            .reply(
                futures::stream::iter(pipelines)
                    .map(send)
                    .buffered(super::BATCH_ROWS)
                    .try_collect(),
            )
            .await
    }

    /// The text of each reply, or `None` for nil. Only a single server runs the commands in order.
    pub async fn texts(&self, commands: Vec<Cmd>) -> Result<Vec<Option<String>>> {
        let mut pipelines = Vec::new();
        for command in commands {
            pipelines.extend((pipelines.is_empty() || self.is_cluster()).then(Pipeline::new));
            pipelines.last_mut().map(|pipeline| pipeline.add_command(command));
        }
        Ok(self
            .send(pipelines)
            .await?
            .into_iter()
            .flat_map(|replies| replies.into_sequence().unwrap_or_default())
            .map(text)
            .collect())
    }

    /// The reply to each command. That for a key of another type is `Okay`.
    pub async fn values(&self, commands: Vec<Cmd>) -> Result<Vec<Value>> {
        let send = |command: Cmd| async move {
            let reply = match self.connection.clone() {
                RedisConnection::Server(mut connection) => {
                    connection.req_packed_command(&command).await
                }
                RedisConnection::Cluster(mut connection) => {
                    connection.req_packed_command(&command).await
                }
            };
            match reply.and_then(Value::extract_error) {
                Err(error) if error.code() == Some("WRONGTYPE") => Ok(Value::Okay),
                reply => reply,
            }
        };
        let replies = futures::stream::iter(commands).map(send).buffered(super::BATCH_ROWS);
        self.address.reply(replies.try_collect()).await
    }

    async fn route(&self, request: Cmd, to: RoutingInfo) -> Result<Value> {
        let reply = async {
            match self.connection.clone() {
                RedisConnection::Server(mut connection) => {
                    request.query_async(&mut connection).await
                }
                RedisConnection::Cluster(mut connection) => {
                    connection.route_command(request, to).await?.extract_error()
                }
            }
        };
        self.address.reply(reply).await
    }

    /// The address of each primary. A single server needs none.
    pub async fn primaries(&self) -> Result<Vec<Option<String>>> {
        if !self.is_cluster() {
            return Ok(vec![None]);
        }
        let all = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
        let replies = self.route(command(&[b"PING"]), all).await?;
        let replies: BTreeMap<String, Value> =
            redis::from_redis_value(replies).map_err(|error| self.address.failure(error))?;
        Ok(replies.into_keys().map(Some).collect())
    }

    /// Sends a command to one of [`Self::primaries`].
    pub async fn ask<T: redis::FromRedisValue>(
        &self,
        node: Option<&str>,
        request: Cmd,
    ) -> Result<T> {
        let address = node.and_then(|node| node.rsplit_once(':'));
        let to = address.map_or(SingleNodeRoutingInfo::Random, |(host, port)| {
            SingleNodeRoutingInfo::ByAddress {
                host: host.to_owned(),
                port: port.parse().unwrap_or(0),
            }
        });
        let reply = self.route(request, RoutingInfo::SingleNode(to)).await?;
        redis::from_redis_value(reply).map_err(|error| self.address.failure(error))
    }

    /// Why the user may not run a command on its key. It is only queued, and then discarded.
    pub async fn denial(&self, words: &[&[u8]]) -> Option<String> {
        // Without MULTI the command would run, and without DISCARD the transaction would stay open.
        for name in ["DISCARD", "MULTI"] {
            let mut probe = Pipeline::new();
            probe.cmd(name).cmd("DISCARD");
            match (name, self.queue(words[1], &probe).await?.first()?) {
                ("MULTI", Value::Okay) => {}
                ("MULTI", reply) => return denied(reply),
                (_, reply) if denied(reply).is_some() => return None,
                _ => {}
            }
        }
        let mut pipeline = Pipeline::new();
        pipeline.cmd("MULTI").add_command(command(words)).cmd("DISCARD");
        self.queue(words[1], &pipeline).await?.iter().find_map(denied)
    }

    async fn queue(&self, key: &[u8], pipeline: &Pipeline) -> Option<Vec<Value>> {
        let (count, route) = (pipeline.len(), Route::with_key(key, SlotAddr::Master));
        let replies = async {
            match self.connection.clone() {
                RedisConnection::Server(mut connection) => {
                    connection.req_packed_commands(pipeline, 0, count).await
                }
                RedisConnection::Cluster(mut connection) => {
                    let node = SingleNodeRoutingInfo::SpecificNode(route);
                    connection.route_pipeline(pipeline.clone(), 0, count, node).await
                }
            }
        };
        self.address.reply(replies).await.ok()
    }

    /// A section of INFO from the server of a key, unless an ACL denies that.
    pub async fn info(&self, key: &[u8], section: &[u8]) -> Option<String> {
        let primary = SingleNodeRoutingInfo::SpecificNode(Route::with_key(key, SlotAddr::Master));
        let reply = self.route(command(&[b"INFO", section]), RoutingInfo::SingleNode(primary));
        reply.await.ok().and_then(text)
    }

    /// Whether the server of a key may evict it although it has no expiry.
    pub async fn evicts(&self, key: &[u8]) -> bool {
        self.info(key, b"memory")
            .await
            .is_some_and(|info| info.contains("maxmemory_policy:allkeys"))
    }
}
