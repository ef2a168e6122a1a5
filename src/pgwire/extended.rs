//! The extended protocol: prepared statements and portals.
//!
//! A portal keeps the rows of its statement between Executes. Portals end with their transaction:
//! outside a block at Sync. Both are bounded per connection.

use crate::connection::WireConnection;
use crate::encode::{WireFormat, format_of};
use crate::message::{BindMessage, StatementOrPortal, violation};
use crate::session::{StatementSignature, WireSession};
use crate::wire::{Disconnect, PortalRows};
use crate::{array_dimensions, parameters};
use arrow::array::ArrayRef;
use eddyline_ledger::MemoryKind;
use eddyline_session::{
    CommandTag, MemoryCharge, StatementOutcome, SuspendedStatement, TransactionStatus,
};
use eddyline_types::identifier::quote_ident;
use eddyline_types::wire_column::WireColumn;
use eddyline_types::{Error, Result, SqlState, sql_types};
use futures::StreamExt;
use std::collections::HashMap;
use std::sync::Arc;

/// Prepared statements, and portals, that one connection may keep.
const MAX_NAMES: usize = 10_000;

/// A prepared statement.
struct WireStatement<C: WireSession> {
    /// `None`: the text was empty.
    prepared: Option<Arc<C::Prepared>>,
    /// Types of the parameters on the wire.
    oids: Vec<u32>,
}

/// A bound statement, before, while or after it runs.
struct Portal<C: WireSession> {
    statement: Arc<WireStatement<C>>,
    formats: Vec<i16>,
    state: PortalState,
    /// Memory of its parameters.
    _held: MemoryCharge,
}

enum PortalState {
    Bound(Vec<ArrayRef>),
    /// Between two Executes, it also holds its suspended statement.
    Running(CommandTag, PortalRows, Option<SuspendedStatement>),
    /// A COPY that has completed.
    Copied,
    /// FETCH or MOVE has named it: its rows are a cursor of the session.
    Cursor,
    Done(CommandTag),
}

/// A connection's prepared statements and portals.
pub(crate) struct ExtendedQueryState<C: WireSession> {
    statements: HashMap<String, Arc<WireStatement<C>>>,
    portals: HashMap<String, Portal<C>>,
}

impl<C: WireSession> Default for ExtendedQueryState<C> {
    fn default() -> Self {
        ExtendedQueryState { statements: HashMap::new(), portals: HashMap::new() }
    }
}

impl<C: WireSession> ExtendedQueryState<C> {
    /// At Sync: closes all portals unless a transaction block is open.
    pub fn end_of_pipeline(&mut self, status: TransactionStatus) {
        if status == TransactionStatus::Idle {
            self.portals.clear();
        }
    }

    pub fn drop_unnamed(&mut self) {
        self.statements.remove("");
        self.portals.remove("");
    }

    /// Closes a statement, if it exists.
    pub fn close_statement(&mut self, name: &str) {
        self.statements.remove(name);
    }

    fn statement(&self, name: &str) -> Result<&Arc<WireStatement<C>>> {
        self.statements.get(name).ok_or_else(|| {
            let message = match name {
                "" => "unnamed prepared statement does not exist".to_owned(),
                name => format!("prepared statement \"{name}\" does not exist"),
            };
            Error::user(SqlState::INVALID_STATEMENT_NAME, message)
        })
    }
}

fn no_portal(name: &str) -> Error {
    Error::user(SqlState::INVALID_CURSOR_NAME, format!("portal \"{name}\" does not exist"))
}

impl<C: WireSession> WireConnection<'_, C> {
    /// `None` for a text without a statement.
    async fn prepare_text(
        &mut self,
        sql: &str,
        hints: &[Option<sql_types::UnmodifiedType>],
    ) -> Result<Result<Option<Arc<C::Prepared>>>, Disconnect> {
        let parsed = match self.client.parse(sql).map(|mut all| (all.pop(), all.is_empty())) {
            Err(e) => return Ok(Err(e)),
            Ok((_, false)) => {
                return Ok(Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "cannot insert multiple commands into a prepared statement",
                )));
            }
            Ok((None, true)) => return Ok(Ok(None)),
            Ok((Some(parsed), true)) => parsed,
        };
        if let Err(e) = self.share_portal(&parsed).await? {
            return Ok(Err(e));
        }
        Ok(self.wire.watch(self.client.prepare(&parsed, hints)).await?.map(Some))
    }

    pub async fn parse(
        &mut self,
        name: String,
        sql: &str,
        types: Vec<u32>,
    ) -> Result<Result<()>, Disconnect> {
        if !name.is_empty() && self.extended.statements.contains_key(&name) {
            return Ok(Err(Error::user(
                SqlState::DUPLICATE_PREPARED,
                format!("prepared statement \"{name}\" already exists"),
            )));
        }
        if self.extended.statements.len() >= MAX_NAMES {
            return Ok(Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "too many prepared statements on one connection",
            )
            .with_hint("Use DEALLOCATE to release unused statements.")));
        }
        let hints: Vec<_> =
            types.iter().map(|oid| sql_types::UnmodifiedType::of_oid(*oid)).collect();
        let cached = if name.is_empty() {
            self.client.cached_statement(sql, &hints)
        } else {
            self.client.shared_named_statement(sql, &hints)
        };
        let prepared = match cached {
            None => match self.prepare_text(sql, &hints).await? {
                Ok(Some(new)) if !name.is_empty() => self.client.named_statement(new).map(Some),
                other => other,
            },
            cached => Ok(cached),
        };
        let prepared = match prepared {
            Ok(prepared) => prepared,
            Err(e) => return Ok(Err(e)),
        };
        let oids = prepared
            .as_ref()
            .map(|prepared| parameters::wire_oids(&types, prepared.parameters()))
            .unwrap_or_default();
        let statement = WireStatement { prepared, oids };
        if !name.is_empty() {
            self.client.note_wire_statement(&name, statement.prepared.clone());
        }
        self.extended.statements.insert(name, Arc::new(statement));
        self.wire.replies.bare(b'1');
        Ok(Ok(()))
    }

    pub fn bind(&mut self, bind: BindMessage) -> Result<()> {
        let statement = self.extended.statement(&bind.statement)?.clone();
        let wanted = statement.prepared.as_ref().map_or(&[][..], |p| p.parameters());
        let wanted: Vec<_> =
            wanted.iter().map(|data_type| self.client.client_type(data_type)).collect();
        let settings = self.wire.replies.text_settings;
        let is_ignored =
            |number| statement.prepared.as_ref().is_some_and(|p| p.ignores_dimensions(number));
        let decode = || {
            array_dimensions::decode(&bind, &statement.oids, &wanted, settings.encoding, is_ignored)
        };
        let values = settings.style.dates.order.scope(decode)?;
        let columns =
            statement.prepared.as_ref().and_then(|p| p.result()).map_or(0, |s| s.fields().len());
        if bind.result_formats.len() > 1 && bind.result_formats.len() != columns {
            let message = format!(
                "bind message has {} result formats but query has {columns} columns",
                bind.result_formats.len()
            );
            return Err(violation(message));
        }
        if !bind.portal.is_empty()
            && (self.extended.portals.contains_key(&bind.portal)
                || self.client.cursor_schema(&bind.portal).is_some())
        {
            return Err(Error::user(
                SqlState("42P03"),
                format!("cursor \"{}\" already exists", bind.portal),
            ));
        }
        if self.extended.portals.len() >= MAX_NAMES {
            return Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "too many portals on one connection",
            ));
        }
        let bytes = values.iter().map(|value| value.get_array_memory_size()).sum();
        let held = self.client.account().hold(MemoryKind::Request, bytes)?;
        let portal = Portal {
            statement,
            formats: bind.result_formats,
            state: PortalState::Bound(values),
            _held: held,
        };
        self.extended.portals.insert(bind.portal, portal);
        self.wire.replies.bare(b'2');
        Ok(())
    }

    pub fn describe(&mut self, target: &StatementOrPortal) -> Result<()> {
        let (statement, formats) = match target {
            StatementOrPortal::Portal(name) if !self.extended.portals.contains_key(name) => {
                // A DECLARE cursor can be described like a portal.
                let schema = self.client.cursor_schema(name).ok_or_else(|| no_portal(name))?;
                self.wire.replies.row_description(&schema, |_| WireFormat::Text);
                return Ok(());
            }
            StatementOrPortal::Statement(name) => {
                let statement = self.extended.statement(name)?;
                self.wire.replies.parameter_description(&statement.oids);
                (statement, &[][..])
            }
            StatementOrPortal::Portal(name) => {
                let portal = self.extended.portals.get(name).ok_or_else(|| no_portal(name))?;
                (&portal.statement, &portal.formats[..])
            }
        };
        match statement.prepared.as_ref().and_then(|p| p.result()) {
            Some(schema) => self.wire.replies.row_description(schema, |i| format_of(formats, i)),
            None => self.wire.replies.bare(b'n'),
        }
        Ok(())
    }

    /// Closing an unknown name is not an error.
    pub fn close(&mut self, target: &StatementOrPortal) {
        match target {
            StatementOrPortal::Statement(name) => {
                self.extended.close_statement(name);
                self.client.note_wire_statement(name, None);
            }
            StatementOrPortal::Portal(name) => {
                self.extended.portals.remove(name);
                self.client.close_cursor(name);
            }
        }
        self.wire.replies.bare(b'3');
    }

    pub async fn execute(&mut self, name: &str, max_rows: u32) -> Result<Result<()>, Disconnect> {
        // The portal is taken out while it runs: an error or a lost client drops it, and with it
        // the query.
        let Some(mut portal) = self.extended.portals.remove(name) else {
            return Box::pin(self.fetch(name, max_rows, &[])).await;
        };
        let state = std::mem::replace(&mut portal.state, PortalState::Done(CommandTag::Empty));
        portal.state = match state {
            PortalState::Bound(values) => {
                match self.begin(portal.statement.clone(), &values).await? {
                    Ok(state) => state,
                    Err(e) => return Ok(Err(e)),
                }
            }
            other => other,
        };
        let limit = (max_rows > 0).then_some(u64::from(max_rows));
        portal.state = match portal.state {
            PortalState::Cursor => {
                match Box::pin(self.fetch(name, max_rows, &portal.formats)).await? {
                    Ok(()) => PortalState::Cursor,
                    Err(e) => return Ok(Err(e)),
                }
            }
            PortalState::Running(tag, mut rows, suspended) => {
                if let Some(statement) = suspended {
                    self.client.resume(statement);
                }
                rows.sent = 0;
                let formats = std::mem::take(&mut portal.formats);
                let format = |i: usize| -> WireFormat { format_of(&formats, i) };
                let ended = match self.wire.send_rows(&mut rows, limit, format).await? {
                    Ok(ended) => ended,
                    Err(e) => return Ok(Err(e)),
                };
                if let Err(e) = self.client.apply_setting_changes() {
                    return Ok(Err(e));
                }
                portal.formats = formats;
                if ended {
                    self.complete(&tag, rows.sent);
                    PortalState::Done(tag)
                } else {
                    self.wire.replies.bare(b's');
                    PortalState::Running(tag, rows, Some(self.client.suspend()))
                }
            }
            PortalState::Copied => PortalState::Done(CommandTag::Plain("COPY".into())),
            PortalState::Done(CommandTag::Rows(command)) => {
                self.complete(&CommandTag::Rows(command), 0);
                PortalState::Done(CommandTag::Rows(command))
            }
            PortalState::Done(CommandTag::Empty) => {
                self.complete(&CommandTag::Empty, 0);
                PortalState::Done(CommandTag::Empty)
            }
            PortalState::Done(_) | PortalState::Bound(_) => {
                let message = format!("portal \"{name}\" cannot be run");
                return Ok(Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)));
            }
        };
        self.extended.portals.insert(name.to_owned(), portal);
        Ok(Ok(()))
    }

    /// Execute for a cursor of the session.
    async fn fetch(
        &mut self,
        name: &str,
        max_rows: u32,
        formats: &[i16],
    ) -> Result<Result<()>, Disconnect> {
        if self.client.cursor_schema(name).is_none() {
            return Ok(Err(no_portal(name)));
        }
        let count = if max_rows == 0 { "ALL".to_owned() } else { max_rows.to_string() };
        let client = &mut self.client;
        let fetch = async {
            let statement = client
                .parse(&format!("FETCH {count} FROM {}", quote_ident(name)))?
                .pop()
                .ok_or_else(|| no_portal(name))?;
            let prepared = client.prepare(&statement, &[]).await?;
            client.execute(&prepared, &[]).await
        };
        let mut rows = match self.wire.watch(fetch).await? {
            Ok(outcome) => PortalRows::new(outcome.rows),
            Err(e) => return Ok(Err(e)),
        };
        let sent =
            self.wire.send_rows(&mut rows, None, |column| format_of(formats, column)).await?;
        Ok(sent.and_then(|_| self.client.apply_setting_changes()).map(|()| {
            match max_rows > 0 && rows.sent == u64::from(max_rows) {
                true => self.wire.replies.bare(b's'),
                false => self.complete(&CommandTag::Rows("SELECT"), rows.sent),
            }
        }))
    }

    /// SQL and the protocol share the names of cursors: a portal that a statement names is handed
    /// to the session.
    pub async fn share_portal(
        &mut self,
        statement: &C::Statement,
    ) -> Result<Result<()>, Disconnect> {
        let Some((name, mut portal)) =
            C::cursor_of(statement).and_then(|name| self.extended.portals.remove_entry(name))
        else {
            return Ok(Ok(()));
        };
        if let PortalState::Bound(values) = &portal.state {
            portal.state = match Box::pin(self.begin(portal.statement.clone(), values)).await? {
                Ok(state) => state,
                Err(e) => return Ok(Err(e)),
            };
            // FETCH has its own timeout and cancel token.
            self.client.suspend();
        }
        let schema = portal.statement.prepared.as_ref().and_then(|prepared| prepared.result());
        if let Some(schema) = schema.filter(|_| !matches!(portal.state, PortalState::Cursor)) {
            let rows = match std::mem::replace(&mut portal.state, PortalState::Cursor) {
                PortalState::Running(_, rows, _) => {
                    futures::stream::iter(rows.rest.map(Ok)).chain(rows.stream).boxed()
                }
                _ => futures::stream::empty().boxed(),
            };
            self.client.adopt_cursor(&name, schema, rows);
        }
        self.extended.portals.insert(name, portal);
        Ok(Ok(()))
    }

    async fn begin(
        &mut self,
        statement: Arc<WireStatement<C>>,
        values: &[ArrayRef],
    ) -> Result<Result<PortalState>, Disconnect> {
        let Some(prepared) = statement.prepared.clone() else {
            return Ok(Ok(PortalState::Done(CommandTag::Empty)));
        };
        let outcome = match self.wire.watch(self.client.execute(&prepared, values)).await? {
            Ok(outcome) => outcome,
            Err(e) => return Ok(Err(e)),
        };
        let StatementOutcome { tag, schema, rows, .. } =
            match self.handle_notices_and_copy(outcome).await? {
                Ok(Some(outcome)) => outcome,
                Ok(None) => return Ok(Ok(PortalState::Copied)),
                Err(e) => return Ok(Err(e)),
            };
        if let (Some(told), Some(got)) = (prepared.result(), &schema)
            && !told
                .fields()
                .iter()
                .map(|field| {
                    (self.client.client_type(field.data_type()), WireColumn::binary_oids(field))
                })
                .eq(got.fields().iter().map(|field| {
                    (self.client.client_type(field.data_type()), WireColumn::binary_oids(field))
                }))
        {
            return Ok(Err(Error::unsupported("cached plan must not change result type")));
        }
        Ok(Ok(PortalState::Running(tag, PortalRows::new(rows), None)))
    }
}
