//! MQTT 5 as a source and a sink. This file has the connection; packets are rumqttc's.
//!
//! Its event loop is not used, because a source must keep a connection alive without reading from
//! it.

pub(crate) mod sink;
pub(crate) mod source;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use crate::network::buffered_socket::BufferedSocket;
use crate::network::service_client::unavailable;
use crate::network::tls::{TlsCertificates, TlsMode, host_of};
use crate::options::{self, OptionReader, invalid, percent_decoded};
use eddyline_env::clock;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::{Error, Result};
use rumqttc::v5::mqttbytes::v5::{
    ConnAck, Connect, ConnectProperties, ConnectReturnCode, Login, Packet,
};
use rumqttc::v5::mqttbytes::{Error as PacketError, QoS};
use std::fmt::Display;
use std::time::Duration;
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const KEEP_ALIVE_SECONDS: u16 = 60;

/// Whether a broker would accept a text as a string of the protocol.
fn is_string(text: &str) -> bool {
    let is_forbidden = |c: char| {
        c.is_control() || ('\u{fdd0}'..='\u{fdef}').contains(&c) || u32::from(c) & 0xfffe == 0xfffe
    };
    (1..=usize::from(u16::MAX)).contains(&text.len()) && !text.contains(is_forbidden)
}

/// The options that sources and sinks share.
struct MqttLogin {
    host: String,
    port: u16,
    tls: TlsMode,
    certificates: TlsCertificates,
    login: Option<Login>,
    client_id: Option<String>,
    qos: QoS,
    inflight: u16,
    max_packet_bytes: usize,
    timeout: Duration,
}

impl MqttLogin {
    fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let given = options.required("url", "a URL such as 'mqtt://host:1883'")?;
        let url = options::url("url", given, &["mqtt", "mqtts", "tcp", "ssl"])?;
        if url.query().is_some() || url.path().len() > 1 {
            return Err(invalid("url", given, "a URL without a path and parameters"));
        }
        if options.text("qos").is_some_and(|qos| matches!(qos, "exactly_once" | "2")) {
            return Err(Error::unsupported(
                "qos = 'exactly_once' is not supported: a message may still repeat after a crash",
            )
            .with_hint("Use 'at_least_once'. A primary key removes duplicates."));
        }
        let levels = [
            ("at_least_once", QoS::AtLeastOnce),
            ("at_most_once", QoS::AtMostOnce),
            ("1", QoS::AtLeastOnce),
            ("0", QoS::AtMostOnce),
        ];
        let has_tls = matches!(url.scheme(), "mqtts" | "ssl");
        let username =
            options.text("username").map_or_else(|| percent_decoded(url.username()), str::to_owned);
        let password = options
            .text("password")
            .map(str::to_owned)
            .or(url.password().map(percent_decoded))
            .unwrap_or_default();
        if let Some(id) = options.text("client_id").filter(|id| !is_string(id)) {
            return Err(invalid("client_id", id, "a name without control characters"));
        }
        Ok(MqttLogin {
            host: host_of(&url).to_owned(),
            port: url.port().unwrap_or(if has_tls { 8883 } else { 1883 }),
            tls: if has_tls { TlsMode::VerifyFull } else { TlsMode::Disabled },
            certificates: TlsCertificates::parse_for(options, has_tls)?,
            login: (!username.is_empty() || !password.is_empty())
                .then_some(Login { username, password }),
            client_id: options.text("client_id").map(str::to_owned),
            qos: options.choice("qos", &levels)?.unwrap_or(QoS::AtLeastOnce),
            inflight: options
                .parse::<std::num::NonZeroU16>("inflight_messages", "a number from 1 to 65535")?
                .map_or(30_000, u16::from),
            max_packet_bytes: options.number("max_packet_size", 1, 16 << 20)?.min((256 << 20) - 1)
                as usize,
            timeout: options.timeout("timeout", 30)?,
        })
    }

    /// `name` is the client ID unless an option gives one. The broker keeps the session for
    /// `expiry` seconds after the connection.
    async fn connect(&self, name: &str, expiry: u32) -> Result<(MqttClient, ConnAck)> {
        let server = format!("MQTT broker at {}:{}", self.host, self.port);
        let opening = async {
            self.certificates
                .secure(self.tls, &self.host, TcpStream::connect((&*self.host, self.port)).await?)
                .await
        };
        let socket = clock::timeout(CONNECT_TIMEOUT, opening)
            .await
            .ok_or_else(|| unavailable(&server, "timeout while connecting"))?;
        let socket = BufferedSocket::new(socket.map_err(|error| unavailable(&server, error))?);
        let mut client =
            MqttClient { socket, server, timeout: CONNECT_TIMEOUT, keep_alive: Duration::ZERO };
        // With a maximum packet size here, the broker would drop larger messages in silence.
        let properties = ConnectProperties {
            session_expiry_interval: Some(expiry),
            receive_maximum: Some(self.inflight),
            ..ConnectProperties::new()
        };
        let client_id = self.client_id.clone().unwrap_or_else(|| name.to_owned());
        let connect = Connect {
            keep_alive: KEEP_ALIVE_SECONDS,
            client_id,
            clean_start: expiry == 0,
            properties: Some(properties),
        };
        client.queue(&Packet::Connect(connect, None, self.login.clone()))?;
        let accepted = match client.next().await? {
            Packet::ConnAck(answer) if answer.code == ConnectReturnCode::Success => answer,
            Packet::ConnAck(answer) => {
                return Err(
                    client.error(format_args!("the connection is refused: {:?}", answer.code))
                );
            }
            _ => return Err(client.error("the server does not speak MQTT 5")),
        };
        let properties = accepted.properties.as_ref();
        if self.qos == QoS::AtLeastOnce && properties.and_then(|of| of.max_qos) == Some(0) {
            return Err(client.error("it supports only qos = 'at_most_once'"));
        }
        let seconds = properties
            .and_then(|of| of.server_keep_alive)
            .filter(|seconds| *seconds > 0)
            .unwrap_or(KEEP_ALIVE_SECONDS);
        (client.timeout, client.keep_alive) = (self.timeout, Duration::from_secs(seconds.into()));
        Ok((client, accepted))
    }
}

/// A client ID for a connection check, which must not take over a session.
fn probe_name() -> String {
    format!("eddyline-{:08x}", eddyline_env::random::next_u64() as u32)
}

/// It must be dropped after an error.
struct MqttClient {
    socket: BufferedSocket,
    server: String,
    timeout: Duration,
    keep_alive: Duration,
}

impl MqttClient {
    fn error(&self, reason: impl Display) -> Error {
        unavailable(&self.server, reason)
    }

    fn queue(&mut self, packet: &Packet) -> Result<()> {
        packet.write(&mut self.socket.output, None).map(drop).map_err(|error| self.error(error))
    }

    /// The next packet that has arrived.
    fn buffered(&mut self) -> Result<Option<Packet>> {
        // rumqttc does not read the short forms of DISCONNECT.
        if let [0xe0, 0..=2, rest @ ..] = &self.socket.input[..] {
            return Err(self.disconnected(rest.first().copied().unwrap_or(0)));
        }
        let before = self.socket.input.len();
        match Packet::read(&mut self.socket.input, None) {
            Ok(Packet::Disconnect(end)) => Err(self.disconnected(end.reason_code as u8)),
            Ok(packet) => Ok(Some(packet)),
            Err(PacketError::InsufficientBytes(_)) if self.socket.input.len() == before => Ok(None),
            Err(error) => {
                Err(self.error(format_args!("the server does not speak MQTT 5 ({error})")))
            }
        }
    }

    fn disconnected(&self, code: u8) -> Error {
        let reason = rumqttc::v5::mqttbytes::v5::DisconnectReasonCode::try_from(code)
            .map_or_else(|_| code.to_string(), |name| format!("{name:?}"));
        self.error(format_args!("the connection was closed: {reason}"))
    }

    async fn next(&mut self) -> Result<Packet> {
        loop {
            if let Some(packet) = self.buffered()? {
                return Ok(packet);
            }
            let read = clock::timeout(self.timeout, self.socket.exchange(true)).await;
            read.ok_or_else(|| self.error("timeout while waiting for a reply"))?
                .map_err(|error| self.error(error))?;
        }
    }
}

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| source::MqttSourceSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(source::check_connection(spec))),
        open: Some(source::open),
        ..SOURCE
    }),
    sink: Some(SinkConnector {
        validate: |spec| sink::MqttSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(sink::check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(sink::MqttWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "url",
        "username",
        "password",
        "ssl.",
        "timeout",
        "max_packet_size",
        "inflight_messages",
        "session_expiry",
    ],
    ignored: |options, is_sink| options.broker(is_sink),
    unsubscribe: Some(|spec, reader| {
        Box::pin(async move { source::end_session(&spec, &reader).await })
    }),
    delivery: |spec, _| match OptionReader::new(&spec.options).text("qos") {
        Some(qos) if qos == "0" || qos.eq_ignore_ascii_case("at_most_once") => {
            let caveat =
                Caveat::advice("messages are not acknowledged", "Set qos = 'at_least_once'.");
            (Delivery::AtMostOnce, Some(caveat))
        }
        _ if OptionReader::new(&spec.options).flag("clean_start", false).unwrap_or(false) => {
            let cause = "the broker keeps no messages while the source is disconnected";
            (Delivery::BestEffort, Some(Caveat::advice(cause, "Remove option \"clean_start\".")))
        }
        _ => (Delivery::AtLeastOnce, None),
    },
    ..EMPTY_CONNECTOR
};
