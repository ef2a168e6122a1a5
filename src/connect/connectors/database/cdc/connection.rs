//! A connection to any kind of upstream database, with its log and positions. The reader and VERIFY
//! work on these trait objects, so they are compiled once and not for each [`CdcDatabase`].

use super::contract::{
    CdcDatabase, CdcPacket, CdcTransaction, LogPosition, LogStart, ReplicationLag, ReplicationLog,
    SnapshotPosition, SnapshotRows, SnapshotVisibility, UpstreamCatalog, UpstreamTable,
};
use super::options::{CdcProduct, CdcSourceOptions};
use crate::connectors::database::{mongodb, mysql, postgres};
use eddyline_types::Result;
use futures::future::BoxFuture;
use std::any::Any;
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;

pub(super) type CdcConnection = Box<dyn AnyDatabase>;
pub(super) type CdcLog = Box<dyn AnyLog>;
pub(super) type CdcPosition = Box<dyn AnyPosition>;
pub(super) type CdcStep = Arc<dyn AnyStep>;

/// What needs no connection.
pub(super) struct CdcDriver {
    connect: for<'a> fn(&'a Arc<CdcSourceOptions>) -> BoxFuture<'a, Result<CdcConnection>>,
    /// Takes a position's text and its [`LogPosition::last_commit`].
    pub parse_position: fn(&str, &str) -> Result<CdcPosition>,
    pub needs_definitions: bool,
}

impl CdcDriver {
    pub fn of(options: &CdcSourceOptions) -> Self {
        match options.product {
            CdcProduct::Postgres => Self::new::<postgres::PostgresSource>(),
            CdcProduct::MySql => Self::new::<mysql::MySqlSource>(),
            CdcProduct::MongoDb(_) => Self::new::<mongodb::MongoSource>(),
        }
    }

    fn new<D: CdcDatabase>() -> Self {
        CdcDriver {
            connect: |options| {
                Box::pin(async { Ok(Box::new(D::connect(options).await?) as CdcConnection) })
            },
            parse_position: |text, commit| {
                Ok(Box::new(Typed(text.parse::<D::Position>()?.with_last_commit(commit))))
            },
            needs_definitions: D::NEEDS_DEFINITIONS,
        }
    }
}

pub(super) fn connect(options: &Arc<CdcSourceOptions>) -> BoxFuture<'_, Result<CdcConnection>> {
    (CdcDriver::of(options).connect)(options)
}

/// A [`LogPosition`].
pub(super) trait AnyPosition: Any + Display + Send + Sync {
    fn cloned(&self) -> CdcPosition;
    fn advance(&mut self, step: &CdcStep);
    fn includes(&self, other: &CdcPosition) -> bool;
    fn offset(&self) -> u64;
    fn last_commit(&self) -> String;
}

/// A [`LogPosition::LogStep`].
pub(super) trait AnyStep: Any + Display + Send + Sync {
    /// As [`LogPosition::commit_of`].
    fn commit(&self) -> (i64, String);
}

/// A [`SnapshotPosition`].
pub(super) trait AnySnapshot: Send + Sync {
    fn end(&self) -> u64;
    fn sees(&self, step: &CdcStep) -> SnapshotVisibility;
    fn covers(&self, position: &CdcPosition) -> bool;
}

/// A [`ReplicationLog`].
pub(super) trait AnyLog: Send + Sync {
    /// Cancel-safe.
    fn next(&mut self) -> BoxFuture<'_, Result<CdcTransaction<CdcStep>>>;
    fn is_empty(&self) -> bool;
    /// Sets the position up to which the server may discard its log.
    fn acknowledge(&self, position: Option<CdcPosition>);
}

/// A [`super::contract::OpenLog`].
pub(super) struct OpenCdcLog {
    pub log: CdcLog,
    pub position: CdcPosition,
    pub uncertain_until: u64,
}

/// A [`CdcDatabase`].
pub(super) trait AnyDatabase: UpstreamCatalog {
    fn open_log(
        &mut self,
        start: LogStart<CdcPosition>,
        tables: Vec<UpstreamTable>,
        spool_dir: PathBuf,
    ) -> BoxFuture<'_, Result<OpenCdcLog>>;

    fn begin(&mut self) -> BoxFuture<'_, Result<Box<dyn AnySnapshot>>>;

    fn read<'a>(
        &'a mut self,
        table: &'a UpstreamTable,
        rows: SnapshotRows<'a>,
        out: mpsc::Sender<CdcPacket>,
    ) -> BoxFuture<'a, Result<Vec<String>>>;

    fn end(&mut self) -> BoxFuture<'_, Result<()>>;

    fn backlog<'a>(
        &'a mut self,
        position: Option<&'a CdcPosition>,
    ) -> BoxFuture<'a, Result<ReplicationLag>>;
}

struct Typed<P>(P);
struct TypedStep<P: LogPosition>(P::LogStep);
struct TypedSnapshot<D: CdcDatabase>(D::SnapshotPosition);

const ONE_KIND: &str = "a source reads one kind of database";

fn typed<P: LogPosition>(position: &CdcPosition) -> &P {
    let any: &dyn Any = &**position;
    &any.downcast_ref::<Typed<P>>().expect(ONE_KIND).0
}

fn typed_step<P: LogPosition>(step: &CdcStep) -> &P::LogStep {
    let any: &dyn Any = &**step;
    &any.downcast_ref::<TypedStep<P>>().expect(ONE_KIND).0
}

impl Clone for CdcPosition {
    fn clone(&self) -> Self {
        self.cloned()
    }
}

impl<P: LogPosition> Display for Typed<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<P: LogPosition> AnyPosition for Typed<P> {
    fn cloned(&self) -> CdcPosition {
        Box::new(Typed(self.0.clone()))
    }

    fn advance(&mut self, step: &CdcStep) {
        self.0.advance(typed_step::<P>(step));
    }

    fn includes(&self, other: &CdcPosition) -> bool {
        self.0.includes(typed(other))
    }

    fn offset(&self) -> u64 {
        self.0.offset()
    }

    fn last_commit(&self) -> String {
        self.0.last_commit()
    }
}

impl<P: LogPosition> Display for TypedStep<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<P: LogPosition> AnyStep for TypedStep<P> {
    fn commit(&self) -> (i64, String) {
        P::commit_of(&self.0)
    }
}

impl<D: CdcDatabase> AnySnapshot for TypedSnapshot<D> {
    fn end(&self) -> u64 {
        self.0.end()
    }

    fn sees(&self, step: &CdcStep) -> SnapshotVisibility {
        self.0.sees(typed_step::<D::Position>(step))
    }

    fn covers(&self, position: &CdcPosition) -> bool {
        self.0.covers(typed(position))
    }
}

impl<P: LogPosition> AnyLog for ReplicationLog<P> {
    fn next(&mut self) -> BoxFuture<'_, Result<CdcTransaction<CdcStep>>> {
        Box::pin(async {
            let transaction = ReplicationLog::next(self).await?;
            Ok(transaction.map_step(|step| Arc::new(TypedStep::<P>(step)) as CdcStep))
        })
    }

    fn is_empty(&self) -> bool {
        ReplicationLog::is_empty(self)
    }

    fn acknowledge(&self, position: Option<CdcPosition>) {
        self.acknowledged.send_replace(position.as_ref().map(typed).cloned());
    }
}

impl<D: CdcDatabase> AnyDatabase for D {
    fn open_log(
        &mut self,
        start: LogStart<CdcPosition>,
        tables: Vec<UpstreamTable>,
        spool_dir: PathBuf,
    ) -> BoxFuture<'_, Result<OpenCdcLog>> {
        let start = match start {
            LogStart::At(position) => LogStart::At(typed::<D::Position>(&position).clone()),
            LogStart::Anywhere => LogStart::Anywhere,
            LogStart::NewSlot => LogStart::NewSlot,
            LogStart::WithSnapshot => LogStart::WithSnapshot,
        };
        Box::pin(async move {
            let opened = CdcDatabase::open_log(self, start, tables, spool_dir).await?;
            Ok(OpenCdcLog {
                log: Box::new(opened.log),
                position: Box::new(Typed(opened.position)),
                uncertain_until: opened.uncertain_until,
            })
        })
    }

    fn begin(&mut self) -> BoxFuture<'_, Result<Box<dyn AnySnapshot>>> {
        Box::pin(async {
            let snapshot = TypedSnapshot::<D>(CdcDatabase::begin(self).await?);
            Ok(Box::new(snapshot) as Box<dyn AnySnapshot>)
        })
    }

    fn read<'a>(
        &'a mut self,
        table: &'a UpstreamTable,
        rows: SnapshotRows<'a>,
        out: mpsc::Sender<CdcPacket>,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        CdcDatabase::read(self, table, rows, out)
    }

    fn end(&mut self) -> BoxFuture<'_, Result<()>> {
        CdcDatabase::end(self)
    }

    fn backlog<'a>(
        &'a mut self,
        position: Option<&'a CdcPosition>,
    ) -> BoxFuture<'a, Result<ReplicationLag>> {
        CdcDatabase::backlog(self, position.map(typed))
    }
}
