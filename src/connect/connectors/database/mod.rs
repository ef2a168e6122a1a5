//! CDC sources and sinks for PostgreSQL and MySQL, and the source for MongoDB.
//!
//! Reading order: `login` (how a server is reached), [`cdc`] (what all sources share), `sink` (what
//! both sinks share), then `postgres`, `mysql` and `mongodb`.

pub mod cdc;
mod login;
mod mongodb;
mod mysql;
mod postgres;
pub(crate) mod sink;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use crate::guarantee::Inspection;
use eddyline_env::spawn::JoinHandle;
use eddyline_protocol::cdc::AUTO_SCHEMA_CHANGE;
use eddyline_types::Error;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of a query, as text.
type TextRows = Vec<Vec<Option<String>>>;

/// A field of a row; NULL is empty.
fn field(row: &[Option<String>], at: usize) -> &str {
    row.get(at).and_then(Option::as_deref).unwrap_or_default()
}

/// A field of the first row.
fn first(rows: &TextRows, at: usize) -> &str {
    rows.first().map_or("", |row| field(row, at))
}

/// A table in the external database. MySQL's databases count as schemas.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableName {
    schema: String,
    name: String,
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

/// A task that is aborted on drop.
struct OwnedTask<T = ()>(JoinHandle<T>);

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

const CDC_SOURCE: SourceConnector = SourceConnector {
    replay: |_, _, _, _| {
        let error = Error::unsupported(
            "REPLAY ERRORS is not supported for change data capture: later changes may have \
             followed",
        );
        Box::pin(std::future::ready(Err(error.with_hint("Use ALTER TABLE ... RESNAPSHOT."))))
    },
    ..SOURCE
};

pub(super) const CDC: Connector = Connector {
    source: Some(SourceConnector {
        validate: cdc::validate,
        check_connection: Some(|spec, _| Box::pin(cdc::set_up(spec))),
        ..CDC_SOURCE
    }),
    alterable: &[
        "mongodb.url",
        "hostname",
        "port",
        "username",
        "password",
        "ssl.",
        "ssl_mode",
        "timeout",
        "server.id",
        "auto.import.",
        AUTO_SCHEMA_CHANGE,
    ],
    ..EMPTY_CONNECTOR
};

pub(super) const DATABASE_SINK: Connector = Connector {
    sink: Some(SinkConnector {
        validate: sink::validate,
        check_connection: Some(|spec, _| Box::pin(sink::check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(sink::DatabaseWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "host",
        "port",
        "user",
        "password",
        "ssl.",
        "ssl_mode",
        "timeout",
        "jdbc.url",
        AUTO_SCHEMA_CHANGE,
    ],
    inspect_sink: Some(Inspection {
        run: |peer| Box::pin(sink::guarantee::inspect(peer)),
        repeats: false,
    }),
    open_target: Some(|params| {
        Box::pin(async { Ok(Box::new(sink::read_back::DatabaseTarget::open(params).await?) as _) })
    }),
    ..EMPTY_CONNECTOR
};

pub(super) const CAPTURED_TABLE: Connector = Connector {
    source: Some(CDC_SOURCE),
    alterable: &["snapshot.batch_size", "inherit", AUTO_SCHEMA_CHANGE],
    ..EMPTY_CONNECTOR
};
