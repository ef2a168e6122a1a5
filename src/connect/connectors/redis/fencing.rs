//! Fences a sink's earlier writers in Redis Cluster, where no transaction spans a batch. Each
//! connection has the sink's name, by which the next writer finds and closes it.

use super::client::command;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::{ClusterConnection, Connect};
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo, SingleNodeRoutingInfo};
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionInfo, IntoConnectionInfo, Pipeline, RedisFuture,
    RedisResult, Value,
};
use std::collections::BTreeMap;

/// A connection to one node that names itself. The cluster client opens new ones by itself, after a
/// disconnect or a failover.
#[derive(Clone)]
pub(super) struct NamedConnection(MultiplexedConnection);

impl NamedConnection {
    /// [`Connect`] has no state, so the name is passed as the library's name, which is not sent.
    pub fn settings(node: &ConnectionInfo, name: &str) -> ConnectionInfo {
        node.clone().set_redis_settings(
            node.redis_settings().clone().set_lib_name(name, "").set_skip_set_lib_name(),
        )
    }
}

impl Connect for NamedConnection {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let info = info.into_connection_info()?;
            let set_name = command(&[
                b"CLIENT",
                b"SETNAME",
                info.redis_settings().lib_name().unwrap_or_default().as_bytes(),
            ]);
            let mut connection = MultiplexedConnection::connect_with_config(info, config).await?;
            // An ACL's denial arrives as a value, and leaves the connection without a name.
            connection.req_packed_command(&set_name).await?;
            Ok(NamedConnection(connection))
        })
    }
}

impl ConnectionLike for NamedConnection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.0.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}

/// Closes the other connections with this name on all primaries.
pub(super) async fn close_others(
    mut connection: ClusterConnection<NamedConnection>,
    name: &str,
) -> RedisResult<()> {
    let primaries = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
    let lists = connection
        .route_command(command(&[b"CLIENT", b"LIST", b"TYPE", b"normal"]), primaries)
        .await?;
    let lists: BTreeMap<String, String> = redis::from_redis_value(lists)?;
    let named = format!(" name={name} ");
    for (node, list) in &lists {
        let Some((host, Ok(port))) =
            node.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()))
        else {
            continue;
        };
        for line in list.lines().filter(|line| line.contains(&named)) {
            let Some((id, _)) = line.strip_prefix("id=").and_then(|rest| rest.split_once(' '))
            else {
                continue;
            };
            let route = RoutingInfo::SingleNode(SingleNodeRoutingInfo::ByAddress {
                host: host.to_owned(),
                port,
            });
            connection
                .route_command(
                    command(&[b"CLIENT", b"KILL", b"ID", id.as_bytes(), b"SKIPME", b"yes"]),
                    route,
                )
                .await?;
        }
    }
    Ok(())
}
