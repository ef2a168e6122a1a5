//! A parsed statement, and a bound one.

use crate::budget::MemoryCharge;
use arrow::datatypes::{DataType, Field, SchemaRef};
use eddyline_expr::direct::{AccessPath, DirectStep};
use eddyline_sql::statement::{
    BoundStatement, DmlKind, ParsedStatement, SavepointKind, StatementKind, TransactionStatement,
};
use eddyline_system::StatementShape;
use eddyline_types::ObjectId;
use eddyline_types::sql_types::UnmodifiedType;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// One statement of a text, parsed but not bound.
#[derive(Clone, Debug)]
pub struct SessionStatement {
    parsed: Arc<ParsedStatement>,
    /// Memory of all statements of the text.
    held: Option<Arc<MemoryCharge>>,
}

impl SessionStatement {
    /// Its text, without the semicolon.
    pub fn text(&self) -> &str {
        &self.parsed.text
    }

    /// The cursor that FETCH, MOVE or CLOSE names.
    pub fn cursor(&self) -> Option<&str> {
        self.parsed.cursor()
    }

    /// Whether the dimensions of an array in `$number` make no difference, as in `x = ANY($1)`.
    pub fn ignores_dimensions(&self, number: usize) -> bool {
        self.parsed.ignores_dimensions(number)
    }

    pub fn parsed(&self) -> &ParsedStatement {
        &self.parsed
    }

    pub fn of(parsed: ParsedStatement) -> Self {
        SessionStatement { parsed: Arc::new(parsed), held: None }
    }

    pub(crate) fn held(parsed: ParsedStatement, charge: &Arc<MemoryCharge>) -> Self {
        SessionStatement { held: Some(charge.clone()), ..SessionStatement::of(parsed) }
    }
}

/// A bound statement. It may be executed any number of times; when the catalog has changed since,
/// `execute` binds it again.
#[derive(Debug)]
pub struct PreparedStatement {
    /// Types of `$1`, `$2`, ...
    pub parameters: Vec<DataType>,
    /// Columns of the result; `None`: it returns no rows.
    pub result: Option<SchemaRef>,
    /// The parsed statement.
    pub statement: SessionStatement,
    pub(crate) hints: Vec<Option<UnmodifiedType>>,
    pub(crate) plan: Arc<BoundStatement>,
    pub(crate) catalog_version: (u64, u64),
    pub(crate) settings: Arc<BTreeMap<String, String>>,
    pub(crate) kind: StatementKind,
    pub(crate) shape: OnceLock<StatementShape>,
    /// The statement as it was last bound again.
    pub(crate) successor: Mutex<Option<Box<PreparedStatement>>>,
    pub(crate) held: Option<MemoryCharge>,
    /// The relations whose statistics the binder missed.
    pub(crate) unsampled: BTreeSet<ObjectId>,
    /// It may refer to a function or a temporary table of its session.
    pub(crate) uses_session: bool,
    /// Its plan holds a time that may have come from `now()`.
    pub(crate) has_time: bool,
    /// Other sessions use it too, so it keeps no successor.
    pub(crate) is_shared: bool,
}

impl PreparedStatement {
    /// Whether another session of the same role and settings may run it.
    pub(crate) fn is_sharable(&self) -> bool {
        use BoundStatement::{Dml, InsertRows, Query};
        let is_query = matches!(&*self.plan, Query(_) | Dml(_) | InsertRows { .. });
        is_query && !self.uses_session && !self.has_time
    }

    /// Ends the charges for its syntax tree and its plan, and returns their bytes.
    pub(crate) fn release_memory(&mut self) -> usize {
        let parsed = self.statement.held.take().map_or(0, |held| held.bytes());
        parsed + self.held.take().map_or(0, |held| held.bytes())
    }

    pub(crate) fn held(self, charge: MemoryCharge) -> Self {
        PreparedStatement { held: Some(charge), ..self }
    }

    pub fn kind(&self) -> StatementKind {
        self.kind
    }

    /// The memory of its plan.
    pub(crate) fn bytes(&self) -> usize {
        self.held.as_ref().map_or(0, MemoryCharge::bytes)
    }

    /// How it reads without the query engine: the steps of its direct plan, or none for a point
    /// lookup.
    pub(crate) fn access_paths(&self) -> Option<&[(usize, DirectStep)]> {
        let (is_lookup, direct) = match &*self.plan {
            BoundStatement::Query(query) if query.embeddings.is_empty() => {
                (query.lookup.is_some(), &query.direct)
            }
            BoundStatement::Dml(dml) if dml.kind != DmlKind::Insert => {
                (dml.short.is_some(), &dml.direct)
            }
            _ => return None,
        };
        if is_lookup { Some(&[]) } else { Some(&direct.as_ref()?.steps) }
    }

    /// This statement, if it is as good as one that has literals for its parameters.
    pub(crate) fn in_place_of(self, other: &Self) -> Option<Self> {
        let reads_alike = match (self.access_paths()?, other.access_paths()?) {
            // A parameter of a narrower integer type needs a cast.
            ([(0, DirectStep::Read { path, .. })], []) => *path == AccessPath::KeyLookup,
            (own, others) => own == others,
        };
        let columns = |of: &Self| {
            Vec::from_iter(
                of.result
                    .iter()
                    .flat_map(|schema| schema.fields())
                    .map(|field| Field::clone(field).with_nullable(true)),
            )
        };
        (reads_alike && columns(&self) == columns(other))
            .then_some(PreparedStatement { kind: other.kind, ..self })
    }
}

/// What a statement with a name is made from.
#[derive(Clone, Debug)]
pub struct NamedStatement {
    pub(crate) text: Arc<str>,
    pub(crate) hints: Arc<[Option<UnmodifiedType>]>,
}

impl NamedStatement {
    pub(crate) fn of(prepared: &PreparedStatement) -> Self {
        NamedStatement { text: prepared.statement.text().into(), hints: prepared.hints[..].into() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + size_of_val(&*self.hints)
    }
}

/// Whether a statement may run in a block that has failed.
pub(crate) fn ends_failure(statement: &TransactionStatement) -> bool {
    use TransactionStatement as T;
    matches!(
        statement,
        T::Commit { .. } | T::Rollback { .. } | T::Savepoint { kind: SavepointKind::RollBack, .. }
    )
}
