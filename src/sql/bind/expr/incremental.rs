//! Aggregates that a view computes from others with an incremental form: statistics of floats, and
//! the first or last value in an order.

use super::aggregates::AggregateInput;
use super::value::internal;
use super::{TypedExpr, unpack, when};
use crate::bind::query::QueryBinder;
use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, cast, lit};
use eddyline_expr::statistics::VarianceKind;
use eddyline_types::Result;

/// The elements of a constant array, if it has some and all are between 0 and 1.
pub(super) fn constant_fractions(array: &Expr) -> Option<Vec<f64>> {
    let ScalarValue::List(list) = array.as_literal().filter(|value| !value.is_null())? else {
        return None;
    };
    let elements = list.value(0);
    let fractions =
        elements.as_primitive_opt::<Float64Type>().filter(|fractions| !fractions.is_empty())?;
    fractions
        .iter()
        .map(|fraction| fraction.filter(|fraction| (0.0..=1.0).contains(fraction)))
        .collect()
}

/// NULL where the divisor is 0.
fn ratio(dividend: Expr, divisor: Expr) -> Expr {
    when(divisor.clone().not_eq(lit(0f64)), dividend / divisor, None)
}

impl QueryBinder<'_> {
    /// Whether a call belongs to a view, and can be kept up to date from changes alone.
    pub(super) fn is_maintained(&self, input: &AggregateInput) -> bool {
        self.binder.for_view && input.window.is_none() && !input.distinct
    }

    /// `first_value` or `last_value` with ORDER BY: the least or greatest of bytes that begin with
    /// the order's keys and end with the value.
    pub(super) fn outermost_value(
        &mut self,
        is_last: bool,
        value: TypedExpr,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        let value = self.typed(value)?;
        let mut rows = if input.ignores_nulls {
            input.filtered(value.expr.clone().is_not_null())
        } else {
            input.clone()
        }
        .unordered();
        rows.ignores_nulls = false;
        let keys = input
            .order
            .iter()
            .flat_map(|key| [key.expr.clone(), lit(!key.asc), lit(key.nulls_first)]);
        let packed = TypedExpr::new(
            internal("eddy_pack_by", std::iter::once(value.expr).chain(keys).collect()),
            DataType::Binary,
        );
        let outermost = self.primitive(if is_last { "max" } else { "min" }, vec![packed], &rows)?;
        Ok(TypedExpr::new(unpack(outermost.expr, &value.ty)?, value.ty))
    }

    fn root(&mut self, square: Expr) -> Result<Expr> {
        Ok(self.call("sqrt", vec![TypedExpr::new(square, DataType::Float64)])?.expr)
    }

    /// A statistic of one or two doubles by its definition, from counts, means and co-moments.
    pub(super) fn statistic_of_moments(
        &mut self,
        name: &str,
        args: &[TypedExpr],
        input: &AggregateInput,
    ) -> Result<Option<TypedExpr>> {
        let (y, x, pairs) = match (VarianceKind::of(name), args) {
            (Some(_), [x]) => (x, x, input.clone()),
            (None, [y, x]) => (
                y,
                x,
                input.filtered(y.expr.clone().is_not_null().and(x.expr.clone().is_not_null())),
            ),
            _ => return Ok(None),
        };
        let mut call = |name: &str, args: &[&TypedExpr]| {
            Ok::<_, eddyline_types::Error>(
                self.primitive(name, args.iter().copied().cloned().collect(), &pairs)?.expr,
            )
        };
        let mut moment = |a: &TypedExpr, b: &TypedExpr| call("regr_sxy", &[a, b]);
        let result = match name {
            "regr_sxx" => moment(x, x)?,
            "regr_syy" => moment(y, y)?,
            "regr_sxy" => moment(y, x)?,
            "regr_slope" => ratio(moment(y, x)?, moment(x, x)?),
            "regr_avgx" => call("avg", &[x])?,
            "regr_avgy" => call("avg", &[y])?,
            "regr_intercept" => {
                let slope = ratio(moment(y, x)?, moment(x, x)?);
                call("avg", &[y])? - slope * call("avg", &[x])?
            }
            "regr_r2" => {
                let (xx, yy, xy) = (moment(x, x)?, moment(y, y)?, moment(y, x)?);
                let share = when(
                    yy.clone().eq(lit(0f64)),
                    lit(1f64),
                    Some(ratio(xy.clone() * xy, xx.clone() * yy)),
                );
                when(xx.not_eq(lit(0f64)), share, None)
            }
            "corr" => {
                let (xx, yy, xy) = (moment(x, x)?, moment(y, y)?, moment(y, x)?);
                ratio(xy, self.root(xx * yy)?)
            }
            _ if args.len() == 1 || name.starts_with("covar_") => {
                let (sum, count) = (moment(y, x)?, cast(call("count", &[x])?, DataType::Float64));
                let variance =
                    ratio(sum, if name.ends_with("_pop") { count } else { count - lit(1f64) });
                if name.starts_with("stddev") { self.root(variance)? } else { variance }
            }
            _ => return Ok(None),
        };
        Ok(Some(TypedExpr::new(result, DataType::Float64)))
    }
}
