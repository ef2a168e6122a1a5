//! User-defined functions. Calls of those in SQL are inlined before planning. One in another
//! language is a [`Routine`].

use crate::codec::{added_in, since};
use arrow::array::{ArrayRef, BooleanArray, UInt32Array};
use arrow::datatypes::{DataType, Field};
use eddyline_types::sql_types::{TypeIdentity, UnmodifiedType};
use eddyline_types::{Error, Result};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// CREATE FUNCTION or AGGREGATE. The name of its relation is its signature, as errors say it:
/// `total(integer, text)`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FunctionDef {
    /// The name without the arguments.
    pub name: String,
    pub arguments: Vec<ArgumentDef>,
    pub returns: FunctionReturns,
    /// A query, in which `$1` or the name of an argument stands for its value. Or source in another
    /// language, or the name on a server.
    pub body: String,
    /// A NULL among the arguments gives NULL, or no rows.
    pub strict: bool,
    /// `None`: it is written in SQL.
    #[serde(deserialize_with = "since::<25, _, _>")]
    pub procedural: Option<ProceduralDef>,
    /// A call without a schema means the built-in function of its name, although that could yield to
    /// a user's. Decided once, so that no later change gives a function's callers another one.
    #[serde(deserialize_with = "since::<27, _, _>", serialize_with = "added_in::<27, _, _>")]
    pub needs_schema: bool,
    /// Those of the arguments, and then of the result's columns. Empty if the storage tells all.
    #[serde(deserialize_with = "since::<27, _, _>", serialize_with = "added_in::<27, _, _>")]
    pub identities: Vec<TypeIdentity>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FunctionLanguage {
    JavaScript,
    Python,
    /// USING LINK, with the server's URL.
    Link(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FunctionVolatility {
    Immutable,
    Stable,
    Volatile,
}

/// What a function in another language has besides its signature and its body.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProceduralDef {
    pub language: FunctionLanguage,
    pub volatility: FunctionVolatility,
    pub is_aggregate: bool,
    /// It takes and returns columns.
    pub is_batched: bool,
    /// For one call, or one request to a server.
    pub timeout_ms: u64,
    pub memory_bytes: u64,
    /// Random for each CREATE. Definitions with equal text must not share runtimes, which have
    /// global state such as a loaded model.
    #[serde(deserialize_with = "since::<26, _, _>")]
    pub revision: u64,
}

/// A function in another language as it is called: with columns of arguments, for one result per
/// row.
///
/// The result of a table function is an array. An aggregate takes an array of rows, each of which
/// has the arguments and a weight.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Routine {
    pub function: FunctionDef,
    pub definition: ProceduralDef,
    /// The aggregate first takes a serialized state, and returns the next state, its value and an
    /// error message.
    pub is_incremental: bool,
}

impl Routine {
    /// `None` for a function in SQL.
    pub fn of(function: &FunctionDef) -> Option<Routine> {
        Some(Routine {
            definition: function.procedural.clone()?,
            function: function.clone(),
            is_incremental: false,
        })
    }

    /// How a runtime calls the user's code.
    pub fn kind(&self) -> &'static str {
        match self.function.returns {
            _ if self.is_incremental => "fold",
            _ if self.definition.is_aggregate => "aggregate",
            _ if self.definition.is_batched => "batch",
            FunctionReturns::Rows(_) => "table",
            FunctionReturns::Value(_) => "scalar",
        }
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.definition.timeout_ms)
    }

    pub fn result_type(&self) -> DataType {
        let row = |fields: &[(&str, &DataType)]| {
            DataType::Struct(
                fields.iter().map(|(name, of)| Field::new(*name, (*of).clone(), true)).collect(),
            )
        };
        let state = if self.definition.language == FunctionLanguage::Python {
            DataType::Binary
        } else {
            DataType::Utf8
        };
        match &self.function.returns {
            FunctionReturns::Value(of) if self.is_incremental => {
                row(&[("state", &state), ("value", of), ("error", &DataType::Utf8)])
            }
            FunctionReturns::Value(of) => of.clone(),
            FunctionReturns::Rows(columns) if columns.len() == 1 => {
                DataType::new_list(columns[0].1.clone(), true)
            }
            FunctionReturns::Rows(columns) => DataType::new_list(
                row(&Vec::from_iter(columns.iter().map(|(name, of)| (&**name, of)))),
                true,
            ),
        }
    }

    /// Whether an aggregate's body defines `retract` at the start of a statement. Planning runs no
    /// code.
    pub fn has_retraction(&self) -> bool {
        let is_python = self.definition.language == FunctionLanguage::Python;
        let indent = |line: &str| line.len() - line.trim_start().len();
        let outermost =
            self.function.body.lines().filter(|line| !line.trim().is_empty()).map(indent).min();
        let lines =
            self.function.body.lines().filter(|line| !is_python || Some(indent(line)) == outermost);
        let code = lines.filter_map(|line| line.split(if is_python { "#" } else { "//" }).next());
        code.flat_map(|line| line.split([';', '}'])).any(|statement| {
            let mut words = statement
                .split([' ', '\t', '(', '='])
                .filter(|word| !["", "export"].contains(word));
            words.next().is_some_and(|word| ["def", "function", "const"].contains(&word))
                && words.next() == Some("retract")
        })
    }
}

/// What a [`Routine`] has returned.
#[derive(Debug)]
pub struct CallResults {
    /// One for each row; NULL where it has failed.
    pub values: ArrayRef,
    /// By ascending row.
    pub errors: Vec<(usize, Error)>,
}

impl CallResults {
    /// The results of the rows that a mask selects, as those of all rows. The others are NULL.
    pub fn scattered(self, mask: &BooleanArray) -> Result<CallResults> {
        let (rows, mut places) =
            (Vec::from_iter(mask.values().set_indices()), vec![None; mask.len()]);
        rows.iter().zip(0..).for_each(|(row, place)| places[*row] = Some(place));
        let values = arrow::compute::take(&self.values, &UInt32Array::from(places), None)?;
        Ok(CallResults {
            values,
            errors: self.errors.into_iter().map(|(at, error)| (rows[at], error)).collect(),
        })
    }
}

/// An argument of a function.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ArgumentDef {
    pub name: Option<String>,
    pub data_type: DataType,
    /// The default value, as SQL.
    pub default: Option<String>,
}

/// The RETURNS clause.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FunctionReturns {
    /// One value: the first column of the first row, or NULL.
    Value(DataType),
    /// Rows with these columns: SETOF and TABLE.
    Rows(Vec<(String, DataType)>),
}

impl FunctionDef {
    /// A function in another language exchanges Arrow arrays, whose decimals keep their scale.
    fn type_at(&self, position: usize, storage: &DataType) -> UnmodifiedType {
        let identity = self.identities.get(position).copied().unwrap_or_default();
        match self.procedural {
            None => UnmodifiedType::new(storage, identity),
            Some(_) => UnmodifiedType { storage: storage.clone(), identity },
        }
    }

    pub fn argument_types(&self) -> Vec<UnmodifiedType> {
        self.arguments.iter().enumerate().map(|(at, of)| self.type_at(at, &of.data_type)).collect()
    }

    /// The name and type of each column of the result.
    pub fn result_columns(&self) -> Vec<(String, UnmodifiedType)> {
        let first = self.arguments.len();
        match &self.returns {
            FunctionReturns::Value(of) => vec![(self.name.clone(), self.type_at(first, of))],
            FunctionReturns::Rows(columns) => (first..)
                .zip(columns)
                .map(|(at, (name, of))| (name.clone(), self.type_at(at, of)))
                .collect(),
        }
    }

    /// Whether it accepts `count` arguments.
    pub fn takes(&self, count: usize) -> bool {
        let least = self.arguments.iter().take_while(|a| a.default.is_none()).count();
        (least..=self.arguments.len()).contains(&count)
    }
}
