//! Statements that change the catalog, as a list of steps. The steps of a statement, and of a
//! transaction, take effect together or not at all.
//!
//! In a step, [`NEW_RELATION`](super::NEW_RELATION) stands for the table that the statement has
//! created last.

use super::{BoundStatement, DmlStatement, ParsedStatement};
use arrow::datatypes::DataType;
use eddyline_expr::bound::BoundQuery;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{FragmentGraph, Relation};
use eddyline_types::ObjectId;
use std::collections::BTreeMap;

/// A catalog change, as steps that commit atomically.
#[derive(Clone, Debug)]
pub struct DdlStatement {
    /// The command tag; with `SELECT`, it counts the rows that were loaded.
    pub tag: String,
    /// The steps in execution order.
    pub steps: Vec<DdlStep>,
    /// For the client: what was skipped, what cascades.
    pub notices: Vec<String>,
    pub warnings: Vec<String>,
    /// IF EXISTS or IF NOT EXISTS applies to an object that only meta resolves.
    pub is_lenient: bool,
    /// An upsert sink that keeps its keys may send all rows again. It must first deliver what it
    /// has.
    pub resends_upserts: bool,
    /// Types of `$1`, `$2`, ... in what is loaded.
    pub parameters: Vec<DataType>,
    /// Set if the statement only alters a connector. Its step then has the options that result from
    /// the catalog at binding.
    pub alter_connector: Option<AlterConnector>,
}

/// What ALTER .. SET, PAUSE or RESUME does to a connector.
#[derive(Clone, Debug)]
pub struct AlterConnector {
    /// `None` restores an option's default.
    pub values: BTreeMap<String, Option<String>>,
    /// The statement as `SHOW CREATE` lists it.
    pub statement: String,
}

impl AlterConnector {
    /// The catalog change for this state of the relation.
    pub fn applied_to(&self, relation: &Relation) -> CatalogChange {
        let mut options = relation.spec().map(|spec| spec.options.clone()).unwrap_or_default();
        for (name, value) in &self.values {
            match value {
                Some(value) => options.insert(name.clone(), value.clone()),
                None => options.remove(name),
            };
        }
        CatalogChange::Configure {
            relation: relation.id,
            options,
            definition: format!("{};\n{}", relation.definition, self.statement),
        }
    }
}

/// One step.
#[derive(Clone, Debug)]
pub enum DdlStep {
    /// Waits for a table's writers, and keeps new ones out until the transaction ends.
    Lock(ObjectId),
    /// Creates a relation and its job.
    Create(Box<CreateRelation>),
    /// An index, planned by `plan_index` for its table as it is by then. A unique one is
    /// validated.
    CreateIndex(Box<Relation>),
    /// A catalog-only change.
    Change(CatalogChange),
    /// Drops relations, dependents first. With `cascade`, also dependents created since binding.
    Drop { relations: Vec<ObjectId>, cascade: bool },
    /// Fills the new table.
    Load(Box<TableLoad>),
    /// Fills new columns: an UPDATE of all rows.
    Fill(Box<DmlStatement>),
    /// TRUNCATE: a DELETE of all rows that foreign keys do not act on. With the table's plan, if an
    /// empty table can take its place.
    Clear(Box<DmlStatement>, Option<Box<eddyline_protocol::FragmentGraph>>),
    /// Checks all rows of a table.
    Validate { table: ObjectId, rule: ValidationRule },
    /// Rebuilds relations.
    Replace(Box<ReplaceRelations>),
    /// ON COMMIT DROP, for the table that the statement has created.
    DropAtCommit,
}

/// The rows of a new table.
#[derive(Clone, Debug)]
pub struct TableLoad {
    /// All its columns. Only a rewrite gives the row id.
    pub rows: BoundQuery,
    /// Relations that they are read from.
    pub reads: Vec<ObjectId>,
}

/// What existing rows are checked against.
#[derive(Clone, Debug)]
pub enum ValidationRule {
    /// NOT NULL of a column.
    NotNull(usize),
    /// A CHECK or a foreign key, by name.
    Constraint(String),
    /// A unique index.
    Unique(ObjectId),
}

/// A relation that is built anew and swapped in.
#[derive(Clone, Debug)]
pub struct ReplaceRelations {
    /// The replaced relation and its dependents, each after its inputs.
    pub relations: Vec<ObjectId>,
    /// The new definition of the first relation. The others keep theirs.
    pub successor: ReplacementDefinition,
}

/// The definition of a replacement relation.
#[derive(Clone, Debug)]
pub enum ReplacementDefinition {
    /// The stored definition. All dependents are rebuilt too.
    Same,
    /// The stored definition, with the inputs of this entry.
    Rebound(Box<Relation>),
    /// That of CREATE OR REPLACE.
    Statement(Box<ParsedStatement>),
    /// A staged relation that was built in the background.
    Staged(ObjectId),
    /// A table with other types or another key, and its rows. TRUNCATE has none, nor a table that
    /// its source fills.
    Table(Box<CreateRelation>, Option<Box<TableLoad>>),
}

/// A relation to be created.
#[derive(Clone, Debug)]
pub struct CreateRelation {
    /// Has the ID [`NEW_RELATION`](super::NEW_RELATION), `table` numbered within `graph`, and
    /// `created_ms` 0 until execution.
    pub relation: Relation,
    /// Its job; `None` for sources and views.
    pub graph: Option<FragmentGraph>,
    /// `IF NOT EXISTS` was given and the relation exists, so only a notice is sent.
    pub exists: bool,
    /// `IF NOT EXISTS` was given, so a concurrent creation is not an error.
    pub if_not_exists: bool,
    /// For the client.
    pub notices: Vec<String>,
    /// The sequences that its columns own.
    pub sequences: Vec<Relation>,
}

impl CreateRelation {
    /// A relation without sequences, whose name is free.
    pub fn new(relation: Relation, graph: Option<FragmentGraph>) -> Self {
        CreateRelation {
            relation,
            graph,
            exists: false,
            if_not_exists: false,
            notices: Vec::new(),
            sequences: Vec::new(),
        }
    }
}

impl DdlStatement {
    /// A statement without notices and parameters.
    pub fn new(tag: impl Into<String>, steps: Vec<DdlStep>) -> Self {
        DdlStatement {
            tag: tag.into(),
            steps,
            notices: Vec::new(),
            warnings: Vec::new(),
            is_lenient: false,
            resends_upserts: false,
            parameters: Vec::new(),
            alter_connector: None,
        }
    }

    /// A statement that is one change.
    pub fn of_change(tag: &str, change: CatalogChange, is_lenient: bool) -> Self {
        DdlStatement { is_lenient, ..DdlStatement::new(tag, vec![DdlStep::Change(change)]) }
    }
}

impl From<DdlStatement> for BoundStatement {
    fn from(ddl: DdlStatement) -> Self {
        BoundStatement::Ddl(Box::new(ddl))
    }
}

impl BoundStatement {
    /// The steps of a DDL statement, for inclusion in another.
    pub fn into_steps(self) -> Vec<DdlStep> {
        match self {
            BoundStatement::CreateRelation(create) => vec![DdlStep::Create(create)],
            BoundStatement::Ddl(ddl) => ddl.steps,
            _ => Vec::new(),
        }
    }
}
