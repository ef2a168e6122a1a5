//! Direct plans: parameterised plans for queries that read few rows. They run without the query
//! engine, and a prepared statement keeps its plan.
//!
//! A plan is a tree of select-project-join blocks and the operators between them. A correlated
//! subplan runs once for each outer row, whose values it gets as further parameters.

mod steps;

pub use steps::{AccessPath, DirectStep};

mod calls;
mod expr;

pub use calls::{DirectAggregate, DirectWindow, group_numbers};
pub use expr::{DirectExpr, DirectOperand};

use crate::index_terms::TermOperator;
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::logical_expr::Operator;
use eddyline_types::ObjectId;
use std::sync::Arc;

/// A direct plan scans a whole relation only if it has at most so many row versions.
pub const MAX_SCANNED_ROWS: usize = 4096;

/// A query's direct plan.
#[derive(Debug)]
pub struct DirectPlan {
    pub root: DirectNode,
    /// The relations that no key narrows.
    pub scanned: Vec<ObjectId>,
    pub uses_vector_index: bool,
    /// Each with its depth.
    pub steps: Vec<(usize, DirectStep)>,
}

/// An operator with its inputs.
#[derive(Debug)]
pub enum DirectNode {
    Select(Box<DirectSelect>),
    /// Groups by the first `keys` columns, and returns those and the results of the calls.
    Aggregate {
        input: Box<DirectNode>,
        keys: usize,
        calls: Vec<DirectAggregate>,
    },
    /// Returns the first `kept` columns and the results of the calls.
    Window {
        input: Box<DirectNode>,
        kept: usize,
        calls: Vec<DirectWindow>,
    },
    /// Replaces the last column, an array, by its elements.
    Unnest(Box<DirectNode>),
    /// UNION ALL.
    Union(Vec<DirectNode>),
    /// WITH RECURSIVE.
    Recursive {
        name: String,
        start: Box<DirectNode>,
        step: Box<DirectNode>,
        is_distinct: bool,
    },
    /// The rows of the previous round of the recursion with this name.
    WorkTable(String),
}

/// A select-project-join block. It starts with one row without columns, and each join appends those
/// of its source.
#[derive(Debug, Default)]
pub struct DirectSelect {
    /// Conditions on the parameters alone.
    pub filters: Vec<DirectExpr>,
    /// In execution order.
    pub joins: Vec<DirectJoin>,
    /// Empty if the rows come in the wanted order.
    pub sort: Vec<(DirectExpr, SortOptions)>,
    /// The number of joins that give all sort keys, unless that is all. With a LIMIT, the others
    /// run only for the first rows.
    pub sorts_after: Option<usize>,
    /// OFFSET.
    pub skip: Option<DirectExpr>,
    /// LIMIT.
    pub fetch: Option<DirectExpr>,
    pub output: Vec<DirectExpr>,
}

/// A join with the rows so far, which keep their order.
#[derive(Debug)]
pub struct DirectJoin {
    pub source: DirectSource,
    /// The types of the source's columns.
    pub types: Vec<DataType>,
    /// For a source that is read once: equal values of the rows so far and of the source's own
    /// columns. The conditions check them again.
    pub hash_keys: Vec<[DirectExpr; 2]>,
    /// For a LEFT JOIN, the conditions of a match.
    pub outer: Option<Vec<DirectExpr>>,
    /// Conditions on the joined rows.
    pub filters: Vec<DirectExpr>,
}

/// The inner side of a join.
#[derive(Debug)]
pub enum DirectSource {
    Keys(DirectRead, KeyAccess),
    /// The rows that any of several keys finds, once each. The positions are those of the
    /// relation's key among the columns.
    AnyOf(Vec<(DirectRead, KeyAccess)>, Vec<usize>),
    Scan(DirectRead),
    Nearest(DirectRead, NearestRead),
    Terms(DirectRead, TermRead),
    Subplan(DirectSubplan),
}

/// Some columns of a table, a materialized view or an index.
#[derive(Debug)]
pub struct DirectRead {
    pub relation: ObjectId,
    pub columns: Vec<usize>,
}

/// A key prefix, and a range on the next key column.
#[derive(Debug)]
pub struct KeyAccess {
    /// An expression or partial index. It is searched in the relation's place, and gives the keys
    /// of the rows.
    pub index: Option<ObjectId>,
    /// At most one column has several values, and only if none depends on the rows so far.
    pub prefix: Vec<DirectKeyValues>,
    /// The lower and the upper bound, each with whether it is included.
    pub bounds: [Option<(DirectExpr, bool)>; 2],
    /// If the block relies on key order: whether it is descending.
    pub is_reversed: Option<bool>,
    /// Whether a value depends on the rows so far.
    pub is_correlated: bool,
}

/// The values of a key column.
#[derive(Debug)]
pub enum DirectKeyValues {
    One(DirectExpr),
    /// IN with a list.
    Listed(Vec<DirectExpr>),
    /// `= ANY`.
    Array(DirectExpr),
    /// IN with a subquery.
    Selected(DirectSubplan),
}

/// The rows that a vector index finds for a vector.
#[derive(Debug)]
pub struct NearestRead {
    pub index: ObjectId,
    /// The vector.
    pub query: DirectExpr,
}

/// The rows that a GIN index finds for some conditions.
#[derive(Debug)]
pub struct TermRead {
    pub index: ObjectId,
    /// The number of a key, and what it is compared with.
    pub conditions: Vec<(u8, TermOperator, DirectExpr)>,
    /// Whether an operand depends on the rows so far.
    pub is_correlated: bool,
    /// The conditions themselves, for a search that is not exact. They read the columns of
    /// `checked`, and then those of the rows so far.
    pub checks: Vec<DirectExpr>,
    /// The wanted columns, and those that only the checks need.
    pub checked: DirectRead,
    pub checked_types: Vec<DataType>,
}

/// A plan with the values of its further parameters.
#[derive(Debug)]
pub struct DirectSubplan {
    pub node: Arc<DirectNode>,
    pub arguments: Vec<DirectExpr>,
}

impl DirectSubplan {
    /// Whether it may have another result for each outer row.
    pub fn is_correlated(&self) -> bool {
        !self.arguments.iter().all(DirectExpr::is_constant)
    }
}

/// A subquery in an expression.
#[derive(Debug)]
pub struct DirectSubquery {
    pub plan: DirectSubplan,
    pub test: SubqueryTest<DirectExpr>,
    /// From CASE, AND and OR around it. It runs only for rows that meet them in order, and is NULL
    /// for the others.
    pub guards: Vec<DirectExpr>,
    pub data_type: DataType,
}

/// How the rows of a subquery become a value.
#[derive(Debug)]
pub enum SubqueryTest<E> {
    Scalar,
    Exists,
    /// `value op ANY (subquery)`.
    Any(E, Operator),
}
