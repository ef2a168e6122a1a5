//! The cardinality check of scalar subqueries.

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, exec_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use eddyline_types::{Error, SqlState};
use std::sync::{Arc, LazyLock};

/// `eddy_single(rows, value)`: returns the value, or fails if there is more than one row.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(ScalarUDF::from(SingleRowFunction {
            signature: Signature::any(2, Volatility::Immutable),
        }))
    });
    FUNCTION.clone()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SingleRowFunction {
    signature: Signature,
}

impl ScalarUDFImpl for SingleRowFunction {
    fn name(&self) -> &str {
        "eddy_single"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[1].clone())
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = args.args[0].to_array(args.number_rows)?;
        let Some(rows) = rows.as_primitive_opt::<Int64Type>() else {
            return exec_err!("the row count must be a bigint");
        };
        if arrow::compute::max(rows).is_some_and(|most| most > 1) {
            let message = "more than one row returned by a subquery used as an expression";
            return Err(DataFusionError::External(Box::new(Error::user(
                SqlState::CARDINALITY_VIOLATION,
                message,
            ))));
        }
        Ok(args.args.swap_remove(1))
    }
}
