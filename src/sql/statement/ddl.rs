//! Statements that change the catalog, as a list of steps. The steps of a statement, and of a transaction, take effect together or not at all.
//!
//! In a step, [`NEW_RELATION`](super::NEW_RELATION) stands for the table that the statement has created last.

use super::{Bound, Dml, Parsed};
use arrow::datatypes::DataType;
use eddyline_expr::bound::BoundQuery;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{FragmentGraph, Relation};
use eddyline_types::ObjectId;

/// See the module's documentation.
#[derive(Clone, Debug)]
pub struct Ddl {
    /// The command tag; with `SELECT`, it counts the rows that were loaded.
    pub tag: String,
    /// In order.
    pub steps: Vec<DdlStep>,
    /// For the client: what was skipped, what cascades.
    pub notices: Vec<String>,
    /// IF EXISTS or IF NOT EXISTS was said of an object that only meta looks up.
    pub is_lenient: bool,
    /// Types of `$1`, `$2`, ... in what is loaded.
    pub parameters: Vec<DataType>,
}

/// One step.
#[derive(Clone, Debug)]
pub enum DdlStep {
    /// Waits for a table's writers, and keeps new ones out until the transaction ends.
    Lock(ObjectId),
    /// A relation, and what it runs.
    Create(Box<CreateRelation>),
    /// An index, planned by [`crate::plan_index`] for its table as it is by then. A unique one is validated.
    CreateIndex(Box<Relation>),
    /// A change that needs nothing to be built.
    Change(CatalogChange),
    /// Relations, dependents first. With `cascade`, also what came to depend on them meanwhile.
    #[allow(missing_docs)]
    Drop { relations: Vec<ObjectId>, cascade: bool },
    /// Fills the new table.
    Load(Box<Load>),
    /// Fills new columns: an UPDATE of all rows.
    Fill(Box<Dml>),
    /// TRUNCATE: a DELETE of all rows that foreign keys do not act on.
    Clear(Box<Dml>),
    /// Checks all rows of a table.
    #[allow(missing_docs)]
    Validate { table: ObjectId, rule: Rule },
    /// Builds relations anew.
    Replace(Box<Replace>),
    /// ON COMMIT DROP, for the table that the statement has created.
    DropAtCommit,
}

/// The rows of a new table.
#[derive(Clone, Debug)]
pub struct Load {
    /// All its columns but a row id.
    pub rows: BoundQuery,
    /// Relations that they are read from.
    pub reads: Vec<ObjectId>,
}

/// What existing rows are checked against.
#[derive(Clone, Debug)]
pub enum Rule {
    /// NOT NULL of a column.
    NotNull(usize),
    /// A CHECK or a foreign key, by name.
    Constraint(String),
}

/// Relations that are built beside those whose places they take.
#[derive(Clone, Debug)]
pub struct Replace {
    /// The old one, and all that reads it, in the order in which they were made.
    pub relations: Vec<ObjectId>,
    /// What the first one becomes. The others follow their definitions.
    pub successor: Successor,
}

/// See [`Replace::successor`].
#[derive(Clone, Debug)]
pub enum Successor {
    /// What its definition says.
    Same,
    /// What CREATE OR REPLACE says.
    View(Box<Parsed>),
    /// A table with other types or another key, and its rows.
    Table(Box<CreateRelation>, Box<Load>),
}

/// A relation to be created.
#[derive(Clone, Debug)]
pub struct CreateRelation {
    /// With id [`NEW_RELATION`](super::NEW_RELATION), `table` numbered within `graph`, and `created_ms` 0: who carries it out knows the time.
    pub relation: Relation,
    /// What it runs; `None` for sources and views.
    pub graph: Option<FragmentGraph>,
    /// `IF NOT EXISTS` was said and a relation of that name exists: there is nothing to do but to tell so.
    pub exists: bool,
    /// `IF NOT EXISTS` was said: a race that makes it exist meanwhile is no error.
    pub if_not_exists: bool,
    /// For the client.
    pub notices: Vec<String>,
    /// Those of its columns, which come and go with it.
    pub sequences: Vec<Relation>,
}

impl CreateRelation {
    /// A relation without sequences, whose name is free.
    pub fn new(relation: Relation, graph: Option<FragmentGraph>) -> Self {
        CreateRelation { relation, graph, exists: false, if_not_exists: false, notices: Vec::new(), sequences: Vec::new() }
    }
}

impl Ddl {
    /// A statement without notices and parameters.
    pub fn new(tag: impl Into<String>, steps: Vec<DdlStep>) -> Self {
        Ddl { tag: tag.into(), steps, notices: Vec::new(), is_lenient: false, parameters: Vec::new() }
    }

    /// A statement that is one change.
    pub fn of_change(tag: &str, change: CatalogChange, is_lenient: bool) -> Self {
        Ddl { is_lenient, ..Ddl::new(tag, vec![DdlStep::Change(change)]) }
    }
}

impl From<Ddl> for Bound {
    fn from(ddl: Ddl) -> Self {
        Bound::Ddl(Box::new(ddl))
    }
}

impl Bound {
    /// What a statement of DDL does, to be part of another.
    pub(crate) fn into_steps(self) -> Vec<DdlStep> {
        match self {
            Bound::CreateRelation(create) => vec![DdlStep::Create(create)],
            Bound::Ddl(ddl) => ddl.steps,
            _ => Vec::new(),
        }
    }
}
