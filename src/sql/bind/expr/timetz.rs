//! Operators and casts of `timetz`.

use super::TypedExpr;
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use eddyline_expr::compiled::executable;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::operators::no_operator;
use eddyline_types::Result;
use eddyline_types::sql_types::TIMETZ;

impl QueryBinder<'_> {
    /// A time without a date takes a zone's present offset. A view keeps that of its creation.
    pub(super) fn at_present_offset(
        &mut self,
        function: &str,
        mut args: Vec<TypedExpr>,
    ) -> Result<TypedExpr> {
        let mut now = self.registered("now", Vec::new())?;
        if self.binder.for_view {
            now.expr = executable(now.expr).map_err(from_datafusion)?;
        }
        args.push(now);
        self.call(function, args)
    }

    /// The cast of a text, a time or an instant in the session's zone.
    pub(super) fn zoned_time(&mut self, value: TypedExpr, zone: &str) -> Result<TypedExpr> {
        if let DataType::Timestamp(..) = value.ty {
            return self.call("eddy_timetz_of", vec![value, TypedExpr::literal(zone)]);
        }
        self.convert(value, &DataType::Utf8).and_then(|text| {
            self.at_present_offset("eddy_timetz_parse", vec![text, TypedExpr::literal(zone)])
        })
    }

    /// The same for an array of texts or times.
    pub(super) fn zoned_times(
        &mut self,
        value: TypedExpr,
        to: &DataType,
        zone: &str,
    ) -> Result<TypedExpr> {
        let texts =
            self.convert(value, &eddyline_types::nested::map_leaf_types(to, &|_| DataType::Utf8))?;
        self.at_present_offset(
            "eddy_timetz_parse_all",
            vec![TypedExpr::new(super::null(to)?, to.clone()), texts, TypedExpr::literal(zone)],
        )
    }

    pub(super) fn zoned_time_operator(
        &mut self,
        symbol: &str,
        left: TypedExpr,
        right: TypedExpr,
    ) -> Result<TypedExpr> {
        match (&left.ty, symbol, &right.ty) {
            (DataType::Date32 | DataType::Interval(_) | DataType::Null, "+", _) => {
                self.zoned_time_operator(symbol, right, left)
            }
            (&TIMETZ, "+", DataType::Date32) => self.call("eddy_timetz_on", vec![left, right]),
            (&TIMETZ, "+" | "-", DataType::Interval(_) | DataType::Null) => {
                self.call("eddy_timetz_move", vec![left, right, TypedExpr::literal(symbol == "+")])
            }
            _ => Err(no_operator(&left.ty, symbol, &right.ty)),
        }
    }
}
