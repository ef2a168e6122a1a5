//! User-defined SQL functions. Calls are inlined before planning.

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};

/// `CREATE FUNCTION .. LANGUAGE SQL`. The name of its relation is its signature, as errors say it: `total(integer, text)`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionDef {
    /// The name without the arguments.
    pub name: String,
    pub arguments: Vec<ArgumentDef>,
    pub returns: FunctionReturns,
    /// A query; `$1` or the name of an argument stands for its value.
    pub body: String,
    /// A NULL among the arguments gives NULL, or no rows.
    pub strict: bool,
}

/// An argument of a function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArgumentDef {
    pub name: Option<String>,
    #[serde(serialize_with = "crate::codec::data_type")]
    pub data_type: DataType,
    /// The default value, as SQL.
    pub default: Option<String>,
}

/// The RETURNS clause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionReturns {
    /// One value: the first column of the first row, or NULL.
    Value(#[serde(serialize_with = "crate::codec::data_type")] DataType),
    /// Rows with these columns: SETOF and TABLE.
    Rows(#[serde(serialize_with = "crate::codec::named_types")] Vec<(String, DataType)>),
}

impl FunctionDef {
    /// Whether it accepts `count` arguments.
    pub fn takes(&self, count: usize) -> bool {
        let least = self.arguments.iter().take_while(|a| a.default.is_none()).count();
        (least..=self.arguments.len()).contains(&count)
    }
}
