//! NATS JetStream as a source and a sink. `login` has the options, `client` the protocol, and this
//! file the JetStream API.

mod client;
mod login;
pub(crate) mod sink;
pub(crate) mod source;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use crate::guarantee::Inspection;
use crate::options::{OptionReader, invalid};
use client::NatsClient;
use eddyline_protocol::guarantee::Caveat;
use eddyline_types::{Error, Result, SqlState};
use serde_json::{Value, json};

/// A stream's or consumer's name, which becomes a token of a subject.
fn name_option(options: &mut OptionReader<'_>, option: &str) -> Result<Option<String>> {
    match options.text(option) {
        Some(name) if !is_subject(name, false) || name.contains(['.', '*', '>', '/', '\\']) => {
            Err(invalid(option, name, "a name without white space, dots, slashes and wildcards"))
        }
        name => Ok(name.map(str::to_owned)),
    }
}

fn is_subject(subject: &str, has_wildcards: bool) -> bool {
    let is_token =
        |token: &str| !token.is_empty() && (has_wildcards || !matches!(token, "*" | ">"));
    subject.len() < 1024
        && subject.split('.').all(is_token)
        && !subject.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// Whether some subject matches both patterns.
fn overlap(one: &str, other: &str) -> bool {
    let mut tokens = [one, other].map(|pattern| pattern.split('.'));
    loop {
        match tokens.each_mut().map(Iterator::next) {
            [None, None] | [Some(">"), Some(_)] | [Some(_), Some(">")] => return true,
            [Some(one), Some(other)] if one == other || one == "*" || other == "*" => {}
            _ => return false,
        }
    }
}

/// Whether every subject that matches `inner` also matches `outer`.
fn covers(outer: &str, inner: &str) -> bool {
    let mut tokens = [outer, inner].map(|pattern| pattern.split('.'));
    loop {
        match tokens.each_mut().map(Iterator::next) {
            [None, None] | [Some(">"), Some(_)] => return true,
            [Some(outer), Some(inner)] if outer == inner || outer == "*" && inner != ">" => {}
            _ => return false,
        }
    }
}

/// The subjects of a stream's messages. `None` if it also gets messages in other ways.
fn stored_subjects(info: &Value) -> Option<Vec<&str>> {
    let config = &info["config"];
    let has_others =
        ["sources", "mirror", "subject_transform"].iter().any(|name| !config[name].is_null());
    (!has_others).then(|| {
        config["subjects"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    })
}

/// What can make a stream lose messages. A source reports that, and a sink cannot.
fn storage_caveat(info: &Value) -> Option<Caveat> {
    let config = &info["config"];
    (config["storage"] == "memory" && config["num_replicas"].as_u64() <= Some(1)).then(|| {
        let cause = format!("stream {} is only in the memory of one server", config["name"]);
        Caveat::advice(cause, "Give it file storage, or replicas.")
    })
}

impl NatsClient {
    /// Calls the JetStream API. `None`: the stream, consumer or message does not exist.
    async fn api(&mut self, operation: &str, body: Value) -> Result<Option<Value>> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply =
            self.request(&format!("{}.{operation}", self.api_prefix), body.as_bytes()).await?;
        let found: Value = serde_json::from_slice(&reply.payload)
            .map_err(|_| self.error("JetStream is not enabled, or not ready"))?;
        match found["error"]["code"].as_u64() {
            None => Ok(Some(found)),
            Some(404) => Ok(None),
            Some(_) => Err(self.error(found["error"]["description"].as_str().unwrap_or_default())),
        }
    }

    async fn stream_info(&mut self, stream: &str) -> Result<Value> {
        self.api(&format!("STREAM.INFO.{stream}"), Value::Null)
            .await?
            .ok_or_else(|| missing_stream(stream))
    }

    /// Checks that a stream stores some subjects.
    async fn check_stream(
        &mut self,
        stream: &str,
        subjects: &[String],
        creates: bool,
    ) -> Result<Value> {
        if creates && self.api(&format!("STREAM.INFO.{stream}"), Value::Null).await?.is_none() {
            self.api(
                &format!("STREAM.CREATE.{stream}"),
                json!({ "name": stream, "subjects": subjects, "storage": "file" }),
            )
            .await?;
        }
        let info = self.stream_info(stream).await?;
        let Some(stored) = stored_subjects(&info) else { return Ok(info) };
        match subjects.iter().find(|subject| !stored.iter().any(|own| overlap(own, subject))) {
            Some(subject) => Err(invalid(
                "subject",
                subject,
                &format!("a subject of stream \"{stream}\": {}", stored.join(", ")),
            )),
            None => Ok(info),
        }
    }
}

fn missing_stream(stream: &str) -> Error {
    Error::user(SqlState::UNDEFINED_OBJECT, format!("stream \"{stream}\" does not exist"))
}

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| source::NatsSourceSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(source::check_connection(spec))),
        open: Some(source::open),
        ..SOURCE
    }),
    sink: Some(SinkConnector {
        validate: |spec| sink::NatsSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(sink::check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(sink::NatsWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "server_url",
        "connect_mode",
        "username",
        "password",
        "token",
        "inbox_prefix",
        "jwt",
        "nkey",
        "ssl.",
        "timeout",
    ],
    ignored: |options, is_sink| options.broker(is_sink),
    unsubscribe: Some(|spec, _| Box::pin(async move { source::delete_consumers(&spec).await })),
    inspect_source: Some(Inspection {
        run: |peer| Box::pin(source::inspect(peer.spec)),
        repeats: false,
    }),
    inspect_sink: Some(Inspection {
        run: |peer| Box::pin(sink::inspect(peer.spec)),
        repeats: false,
    }),
    set_up_options: &["allow_create_stream"],
    ..EMPTY_CONNECTOR
};
