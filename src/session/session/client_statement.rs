//! A statement as a protocol holds it between Parse and Execute. One that has a name keeps only its
//! text and its types; its plan is in the frontend's cache, or is made again.

use crate::budget::MemoryCharge;
use crate::frontend::prepared_plans::PlanReference;
use crate::statement::{NamedStatement, PreparedStatement};
use arrow::datatypes::{DataType, SchemaRef};
use parking_lot::Mutex;
use std::sync::Arc;

pub enum ClientStatement {
    /// It lasts for one query, and holds its plan.
    Unnamed(Arc<PreparedStatement>),
    Named(Box<EvictableStatement>),
}

pub struct EvictableStatement {
    pub(crate) definition: NamedStatement,
    pub(crate) parameters: Vec<DataType>,
    pub(crate) result: Option<SchemaRef>,
    pub(crate) reference: Mutex<PlanReference>,
    pub(crate) _held: MemoryCharge,
}

impl ClientStatement {
    /// Types of `$1`, `$2`, ...
    pub fn parameters(&self) -> &[DataType] {
        match self {
            Self::Unnamed(prepared) => &prepared.parameters,
            Self::Named(named) => &named.parameters,
        }
    }

    /// Columns of the result, if it has any.
    pub fn result(&self) -> Option<&SchemaRef> {
        match self {
            Self::Unnamed(prepared) => prepared.result.as_ref(),
            Self::Named(named) => named.result.as_ref(),
        }
    }

    /// Whether the dimensions of an array in `$number` make no difference, as in `x = ANY($1)`.
    pub fn ignores_dimensions(&self, number: usize) -> bool {
        match self {
            Self::Unnamed(prepared) => prepared.statement.ignores_dimensions(number),
            Self::Named(named) => match named.reference.lock().plan.upgrade() {
                Some(plan) => plan.prepared.statement.ignores_dimensions(number),
                None => eddyline_sql::parse(&named.definition.text)
                    .is_ok_and(|parsed| parsed.iter().all(|one| one.ignores_dimensions(number))),
            },
        }
    }

    /// As PREPARE would keep it.
    pub(crate) fn definition(&self) -> NamedStatement {
        match self {
            Self::Unnamed(prepared) => NamedStatement::of(prepared),
            Self::Named(named) => named.definition.clone(),
        }
    }
}
