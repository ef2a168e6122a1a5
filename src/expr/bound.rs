//! What the SQL front end and the serving engine share: a bound batch query.

use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::{Expr, LogicalPlan, TableSource};
use eddyline_types::ObjectId;

/// A user relation in a logical plan; the serving engine replaces it by a scan of a snapshot.
#[derive(Clone, Debug)]
pub struct RelationSource {
    /// Which relation.
    pub relation: ObjectId,
    /// All its columns, hidden ones included.
    pub schema: SchemaRef,
    /// The AS OF point: an epoch or Unix seconds as an integer, or a timestamp. `None` reads the
    /// current state.
    pub as_of: Option<Expr>,
    /// `FOR SYSTEM_TIME AS OF PROCTIME()` in a view: rows are looked up, and changes are not
    /// followed.
    pub is_lookup: bool,
    /// SKIP LOCKED: omits rows locked by other transactions.
    pub skips_locked: bool,
    /// `history()` in a view: all row versions, with their validity period in the schema.
    pub is_history: bool,
}

impl RelationSource {
    /// A relation as it is now. Its key is not declared: DataFusion derives wrong dependencies from
    /// it under outer joins and grouping sets.
    pub fn new(relation: ObjectId, schema: SchemaRef) -> Self {
        RelationSource {
            relation,
            schema,
            as_of: None,
            is_lookup: false,
            skips_locked: false,
            is_history: false,
        }
    }
}

impl TableSource for RelationSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// The result of an earlier step of the same statement.
#[derive(Clone, Debug)]
pub struct StepSource {
    /// Which step.
    pub step: usize,
    /// Its columns.
    pub schema: SchemaRef,
}

impl TableSource for StepSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// A bound SELECT: analysed, not yet optimised.
#[derive(Clone, Debug)]
pub struct BoundQuery {
    /// The plan; user relations are `RelationSource`s, system tables carry their provider.
    pub plan: LogicalPlan,
    /// Names and types of the result as Postgres would name them.
    pub output: SchemaRef,
}

/// The name of the `SubqueryAlias` around the query of a view with `security_barrier`.
pub const SECURITY_BARRIER: &str = "security_barrier";
