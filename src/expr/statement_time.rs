//! `statement_timestamp()`. Unlike `now()`, it advances within a transaction.

use crate::pg_types::timestamptz;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Signature, SimpleScalarUDF, Volatility};
use eddyline_env::clock::StatementTime;
use std::sync::Arc;

/// The function's name in plans.
pub const STATEMENT_TIME: &str = "eddy_statement_time";

pub(crate) fn function() -> Arc<ScalarUDF> {
    let time = || {
        ScalarValue::TimestampMicrosecond(
            Some(StatementTime::current().statement as i64),
            Some("UTC".into()),
        )
    };
    let signature = Signature::nullary(Volatility::Stable);
    let evaluate = Arc::new(move |_: &[ColumnarValue]| Ok(ColumnarValue::Scalar(time())));
    Arc::new(
        SimpleScalarUDF::new_with_signature(STATEMENT_TIME, signature, timestamptz(), evaluate)
            .into(),
    )
}
