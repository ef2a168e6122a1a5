//! Resolves the expression of FOR SYSTEM_TIME AS OF to an epoch.

use crate::failure::from_datafusion;
use arrow::datatypes::{DataType, TimeUnit};
use arrow::temporal_conversions::timestamp_ms_to_datetime;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::scalar::ScalarValue;
use eddyline_types::{Epoch, Error, Result, SqlState};

/// Smaller integers are Unix seconds (up to the year 5138). Real epochs are far larger.
const MIN_EPOCH_LITERAL: i64 = 100_000_000_000;

/// Evaluates AS OF expressions with one value of `now()`.
pub(crate) struct AsOfResolver(ExprSimplifier);

impl AsOfResolver {
    pub(crate) fn now() -> Self {
        AsOfResolver(ExprSimplifier::new(SimplifyContext::builder().with_current_time().build()))
    }

    /// The last epoch of a moment: see `RelationSource::as_of`.
    pub(crate) fn epoch(&self, moment: &Expr, era_start: Epoch) -> Result<Epoch> {
        let Expr::Literal(value, _) = self.0.simplify(moment.clone()).map_err(from_datafusion)?
        else {
            return Err(invalid_as_of("must be the same for all rows"));
        };
        if value.is_null() {
            return Err(invalid_as_of("must not be NULL"));
        }
        let number = |to: DataType| match value.cast_to(&to).map_err(from_datafusion)? {
            ScalarValue::Int64(Some(n)) | ScalarValue::TimestampMillisecond(Some(n), _) => Ok(n),
            other => Err(Error::internal(format!("{other} is no moment"))),
        };
        let millis = if value.data_type().is_integer() {
            match number(DataType::Int64)? {
                epoch if epoch >= MIN_EPOCH_LITERAL => return Ok(Epoch(epoch as u64)),
                seconds => seconds.saturating_mul(1000),
            }
        } else {
            number(DataType::Timestamp(TimeUnit::Millisecond, None))?
        };
        let millis = u64::try_from(millis).map_err(|_| invalid_as_of("must not be before 1970"))?;
        if millis < era_start.millis() {
            return Err(invalid_as_of("must not be before the last ALTER SYSTEM RESET CLOCK")
                .with_hint("Give an epoch instead."));
        }
        Ok(era_start.end_of_millis(millis))
    }
}

fn invalid_as_of(what: &str) -> Error {
    Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("the moment of FOR SYSTEM_TIME AS OF {what}"),
    )
}

/// The error for a read before the retained history.
pub(crate) fn snapshot_too_old(relation: &str, epoch: Epoch, first: Option<Epoch>) -> Error {
    let time = |epoch: Epoch| {
        timestamp_ms_to_datetime(epoch.millis() as i64)
            .map_or_else(|| epoch.to_string(), |t| format!("{t} UTC"))
    };
    // PostgreSQL's "snapshot too old".
    let error = Error::user(
        SqlState("72000"),
        format!("\"{relation}\" can no longer be read as of {}", time(epoch)),
    );
    match first {
        Some(first) => {
            error.with_detail(format!("History is retained since {} (epoch {first}).", time(first)))
        }
        None => error.with_detail("No history is retained."),
    }
    .with_hint("The server's setting time_travel_retention says how long superseded rows are kept.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use datafusion::logical_expr::lit;

    #[test]
    fn moments_are_the_last_epochs_of_their_millisecond() {
        let moments = AsOfResolver::now();
        let of = |moment: Expr| moments.epoch(&moment, Epoch::ZERO);
        let end = |millis: u64| Epoch(Epoch::from_millis(millis + 1).0 - 1);
        assert_eq!(of(lit(1_766_000_000_i64)).unwrap(), end(1_766_000_000_000));
        assert_eq!(of(lit(7_i32)).unwrap(), end(7000));
        assert_eq!(
            of(lit(Epoch::from_millis(1_766_000_000_000).0 as i64)).unwrap(),
            Epoch::from_millis(1_766_000_000_000)
        );
        let time =
            ScalarValue::TimestampMicrosecond(Some(1_766_000_000_123_999), Some("+00:00".into()));
        assert_eq!(of(lit(time)).unwrap(), end(1_766_000_000_123));
        assert!(of(lit(ScalarValue::Int64(None))).is_err());
        assert!(of(lit(-1_i64)).is_err());
    }
}
