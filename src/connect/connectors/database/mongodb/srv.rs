//! The seed list of `mongodb+srv://`: hosts from SRV records, and default parameters from a TXT
//! record.

use super::address::{MongoAddress, parameters};
use crate::connectors::database::login::connection_failed;
use eddyline_env::{clock, random};
use eddyline_types::Result;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn system_name_servers() -> Vec<SocketAddr> {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    text.lines()
        .filter_map(|line| {
            Some(SocketAddr::new(
                line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok()?,
                53,
            ))
        })
        .collect()
}

async fn ask(server: SocketAddr, name: &str, kind: TYPE) -> io::Result<Vec<RData<'static>>> {
    let mut query = Packet::new_query(random::next_u64() as u16);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        Name::new_unchecked(name),
        kind.into(),
        CLASS::IN.into(),
        false,
    ));
    let request = query.build_bytes_vec().map_err(io::Error::other)?;
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(server).await?;
    socket.send(&request).await?;
    let mut bytes = Vec::with_capacity(4096);
    socket.recv_buf(&mut bytes).await?;
    let is_truncated = bytes.get(2).is_some_and(|flags| flags & 2 != 0);
    if is_truncated {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(&[&(request.len() as u16).to_be_bytes(), &request[..]].concat()).await?;
        bytes.resize(stream.read_u16().await?.into(), 0);
        stream.read_exact(&mut bytes).await?;
    }
    let reply = Packet::parse(&bytes).map_err(io::Error::other)?;
    if reply.id() != query.id() || !matches!(reply.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("{:?}", reply.rcode())));
    }
    Ok(reply.answers.into_iter().map(|answer| answer.rdata.into_owned()).collect())
}

async fn look_up(servers: &[SocketAddr], name: &str, kind: TYPE) -> Result<Vec<RData<'static>>> {
    let mut reason = "no name server is configured".to_owned();
    for server in servers {
        match clock::timeout(TIMEOUT, ask(*server, name, kind))
            .await
            .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
        {
            Ok(records) => return Ok(records),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(connection_failed(format!("could not look up the {kind:?} records of {name}: {reason}")))
}

/// Hosts must be in the name's own domain, because DNS is not authenticated and they get the
/// credentials.
pub(super) async fn resolve(
    servers: &[SocketAddr],
    address: &MongoAddress,
) -> Result<MongoAddress> {
    let name = &address.hosts[0].0;
    let domain = name
        .split_once('.')
        .map(|(_, parent)| parent)
        .filter(|parent| parent.contains('.'))
        .unwrap_or(name);
    let mut resolved = MongoAddress { hosts: Vec::new(), ..address.clone() };
    let records = look_up(servers, &format!("_mongodb._tcp.{name}"), TYPE::SRV).await?;
    for record in records.into_iter().chain(look_up(servers, name, TYPE::TXT).await?) {
        match record {
            RData::SRV(service) => resolved.hosts.push((
                service.target.to_string().trim_end_matches('.').to_lowercase(),
                service.port,
            )),
            RData::TXT(text) => {
                let mut defaults = parameters(&String::try_from(text).unwrap_or_default());
                resolved.replica_set = resolved.replica_set.or(defaults.remove("replicaset"));
                resolved.auth_source = resolved.auth_source.or(defaults.remove("authsource"));
            }
            _ => {}
        }
    }
    match resolved.hosts.iter().find(|(host, _)| !host.ends_with(&format!(".{domain}"))) {
        Some((host, _)) => Err(connection_failed(format!(
            "the SRV records of {name} name {host}, which is outside of {domain}"
        ))),
        None if resolved.hosts.is_empty() => {
            Err(connection_failed(format!("{name} has no SRV records for MongoDB")))
        }
        None => Ok(resolved),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{SRV, TXT};

    async fn resolved(target: &str) -> Result<MongoAddress> {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let serve = async {
            let service = RData::SRV(SRV {
                priority: 0,
                weight: 0,
                port: 27018,
                target: Name::new_unchecked(target),
            });
            let text =
                RData::TXT(TXT::new().with_string("authSource=admin&replicaSet=theirs").unwrap());
            for (name, data) in
                [("_mongodb._tcp.shop.example.test", service), ("shop.example.test", text)]
            {
                let mut bytes = [0; 512];
                let (length, client) = socket.recv_from(&mut bytes).await.unwrap();
                let mut reply = Packet::parse(&bytes[..length]).unwrap().into_reply();
                assert_eq!(reply.questions[0].qname.to_string(), name);
                reply.answers.push(ResourceRecord::new(
                    Name::new_unchecked(name),
                    CLASS::IN,
                    60,
                    data,
                ));
                socket.send_to(&reply.build_bytes_vec_compressed().unwrap(), client).await.unwrap();
            }
        };
        let options = [(
            "mongodb.url".to_owned(),
            "mongodb+srv://shop.example.test/?replicaSet=ours&retryWrites=true".to_owned(),
        )]
        .into();
        let (address, _) = MongoAddress::parse(&mut crate::options::OptionReader::new(&options))?;
        let servers = [socket.local_addr().unwrap()];
        tokio::join!(serve, resolve(&servers, &address)).1
    }

    #[tokio::test]
    async fn hosts_and_defaults_come_from_dns() {
        let found = resolved("a.example.test").await.unwrap();
        assert_eq!(found.hosts, [("a.example.test".to_owned(), 27018)]);
        assert_eq!(
            (found.replica_set.unwrap(), found.auth_source.unwrap()),
            ("ours".to_owned(), "admin".to_owned())
        );
        assert!(
            resolved("a.badexample.test")
                .await
                .err()
                .unwrap()
                .message()
                .contains("outside of example.test")
        );
    }
}
