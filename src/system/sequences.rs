//! `nextval`, `currval`, `setval` and `lastval`.

use super::{SessionFunctionContext, SystemTableContext, postgres};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::error::{DataFusionError, Result as DfResult};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature,
    Volatility,
};
use eddyline_env::spawn;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::pin::ClusterView;
use eddyline_serving::sequences::SessionSequences;
use eddyline_types::{Error, Result, SqlState};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SequenceOperation {
    Next,
    Current,
    Set,
    Last,
}

struct SequenceFunction {
    which: SequenceOperation,
    signature: Signature,
    numbers: Arc<SessionSequences>,
    view: Arc<dyn ClusterView>,
    search_path: Vec<String>,
    user: String,
}

impl std::fmt::Debug for SequenceFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl PartialEq for SequenceFunction {
    fn eq(&self, other: &Self) -> bool {
        self.which == other.which && Arc::ptr_eq(&self.numbers, &other.numbers)
    }
}

impl Eq for SequenceFunction {}

impl Hash for SequenceFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.which.hash(state);
    }
}

/// All of them, for a session.
pub(super) fn functions(
    facts: &SessionFunctionContext<'_>,
    ctx: &SystemTableContext,
) -> Vec<ScalarUDF> {
    let one = |(which, arguments): (SequenceOperation, &[usize])| {
        let forms = arguments
            .iter()
            .map(|n| if *n == 0 { TypeSignature::Nullary } else { TypeSignature::Any(*n) });
        ScalarUDF::new_from_impl(SequenceFunction {
            which,
            signature: Signature::one_of(forms.collect(), Volatility::Volatile),
            numbers: facts.numbers.clone(),
            view: ctx.view.clone(),
            search_path: facts.search_path.to_vec(),
            user: facts.user.to_owned(),
        })
    };
    [
        (SequenceOperation::Next, &[1][..]),
        (SequenceOperation::Current, &[1]),
        (SequenceOperation::Set, &[2, 3]),
        (SequenceOperation::Last, &[0]),
    ]
    .into_iter()
    .map(one)
    .collect()
}

/// Blocks on a request to meta, which is safe because queries have their own threads.
fn wait<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    spawn::waiting(|| spawn::handle().block_on(work))
}

impl SequenceFunction {
    /// The sequence that an argument names, by its name or its number.
    fn sequence(
        &self,
        names: &ArrayRef,
        numbers: Option<&Int64Array>,
        row: usize,
    ) -> Result<Option<Arc<Relation>>> {
        let catalog = self.view.catalog();
        let (name, found) = if let Some(texts) = names.as_string_opt::<i32>() {
            if texts.is_null(row) {
                return Ok(None);
            }
            (texts.value(row).to_owned(), catalog.named(texts.value(row), &self.search_path))
        } else {
            let Some(oid) = numbers.filter(|n| n.is_valid(row)).map(|n| n.value(row)) else {
                return Ok(None);
            };
            (
                oid.to_string(),
                i32::try_from(oid).ok().and_then(|oid| postgres::relation_of(&catalog, oid)),
            )
        };
        match found {
            None => Err(Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("relation \"{name}\" does not exist"),
            )),
            Some(r) if r.sequence().is_none() => Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("\"{}\" is not a sequence", r.name),
            )),
            Some(r)
                if numbers.is_none()
                    && !catalog.has_privilege(
                        &self.user,
                        Privilege::Usage,
                        &PrivilegeObject::Schema(r.schema_name.clone()),
                    ) =>
            {
                Err(Error::user(
                    SqlState::INSUFFICIENT_PRIVILEGE,
                    format!("permission denied for schema {}", r.schema_name),
                ))
            }
            Some(r) if !self.is_allowed(&catalog, r) => {
                let message = format!("permission denied for sequence {}", r.name);
                Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
                    .with_hint("nextval needs the USAGE privilege, and setval needs UPDATE."))
            }
            Some(r) => Ok(Some(r.clone())),
        }
    }

    fn is_allowed(&self, catalog: &Catalog, sequence: &Relation) -> bool {
        let privileges = match self.which {
            SequenceOperation::Next => [Privilege::Usage, Privilege::Update],
            SequenceOperation::Current | SequenceOperation::Last => {
                [Privilege::Usage, Privilege::Select]
            }
            SequenceOperation::Set => [Privilege::Update; 2],
        };
        privileges.into_iter().any(|right| {
            catalog.has_privilege(&self.user, right, &PrivilegeObject::Relation(sequence.id))
        })
    }

    /// `is_one`: all rows name the same sequence.
    fn values(&self, arguments: &[ArrayRef], rows: usize, is_one: bool) -> Result<Int64Array> {
        if self.which == SequenceOperation::Last {
            let last = self.numbers.newest().ok_or_else(|| {
                Error::user(SqlState("55000"), "lastval is not yet defined in this session")
            })?;
            return Ok(Int64Array::from(vec![last; rows]));
        }
        let as_numbers = |array: &ArrayRef| -> Result<Int64Array> {
            Ok(arrow::compute::cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
        };
        let names = match arguments[0].data_type() {
            DataType::Utf8View | DataType::LargeUtf8 => {
                arrow::compute::cast(&arguments[0], &DataType::Utf8)?
            }
            _ => arguments[0].clone(),
        };
        let oids =
            if names.as_string_opt::<i32>().is_some() { None } else { Some(as_numbers(&names)?) };
        let values = arguments.get(1).map(as_numbers).transpose()?;
        let mut result = Vec::with_capacity(rows);
        let mut row = 0;
        while row < rows {
            let Some(sequence) = self.sequence(&names, oids.as_ref(), row)? else {
                result.push(None);
                row += 1;
                continue;
            };
            match self.which {
                SequenceOperation::Next => {
                    let same = if is_one { rows } else { 1 };
                    result
                        .extend(wait(self.numbers.next(sequence.id, same))?.into_iter().map(Some));
                    row += same - 1;
                }
                SequenceOperation::Set => {
                    let value = values.as_ref().filter(|v| v.is_valid(row)).map(|v| v.value(row));
                    let is_called = match arguments.get(2) {
                        Some(called) => called
                            .as_boolean_opt()
                            .filter(|c| c.is_valid(row))
                            .map(|c| c.value(row)),
                        None => Some(true),
                    };
                    if let (Some(value), Some(is_called)) = (value, is_called) {
                        wait(self.numbers.set(sequence.id, value, is_called))?;
                    }
                    result.push(value.filter(|_| is_called.is_some()));
                }
                SequenceOperation::Current | SequenceOperation::Last => {
                    let undefined = || {
                        let message = format!(
                            "currval of sequence \"{}\" is not yet defined in this session",
                            sequence.name
                        );
                        Error::user(SqlState("55000"), message)
                    };
                    result.push(Some(self.numbers.current(sequence.id).ok_or_else(undefined)?));
                }
            }
            row += 1;
        }
        Ok(result.into_iter().collect())
    }
}

impl ScalarUDFImpl for SequenceFunction {
    fn name(&self) -> &str {
        match self.which {
            SequenceOperation::Next => "nextval",
            SequenceOperation::Current => "currval",
            SequenceOperation::Set => "setval",
            SequenceOperation::Last => "lastval",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> DfResult<DataType> {
        Ok(DataType::Int64)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> DfResult<ColumnarValue> {
        let arrays = args
            .args
            .iter()
            .map(|a| a.to_array(args.number_rows))
            .collect::<DfResult<Vec<ArrayRef>>>()?;
        let is_one = matches!(args.args.first(), Some(ColumnarValue::Scalar(_)));
        let values = self
            .values(&arrays, args.number_rows, is_one)
            .map_err(|e| DataFusionError::External(Box::new(e)))?;
        Ok(ColumnarValue::Array(Arc::new(values)))
    }
}
