//! Ordered-set and hypothetical-set aggregates: those with WITHIN GROUP.

use super::aggregates::AggregateInput;
use super::calls::types_of;
use super::coercion::folded;
use super::{TypedExpr, pack, unpack, when};
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use datafusion::logical_expr::lit;
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::pg_types::NUMERIC;
use eddyline_expr::{ordering, registry};
use eddyline_types::numeric::NumberType;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::OrderByExpr;

impl QueryBinder<'_> {
    pub(super) fn ordered_set(
        &mut self,
        name: &str,
        mut direct: Vec<TypedExpr>,
        mut sorted: Vec<TypedExpr>,
        items: &[OrderByExpr],
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        match (name, direct.as_slice(), sorted.as_slice()) {
            ("rank" | "dense_rank" | "percent_rank" | "cume_dist", ..)
                if direct.len() == items.len() =>
            {
                self.hypothetical(name, direct, sorted, input)
            }
            ("percentile_cont" | "percentile_disc", [_], [_]) => {
                self.percentile(name, direct.remove(0), sorted.remove(0), input)
            }
            ("mode", [], [value]) if value.ty == NUMERIC => {
                self.over_equal_numbers(name, "min", value, input)
            }
            ("mode", [], [value]) if ordering::needs_key(&value.ty) => {
                let packed = self.primitive(
                    name,
                    vec![TypedExpr::new(pack(value.expr.clone()), DataType::Binary)],
                    input,
                )?;
                Ok(TypedExpr::new(unpack(packed.expr, &value.ty)?, value.ty.clone()))
            }
            // RisingWave's form. The exact value is within any relative error.
            ("approx_percentile_cont", [_, error], [_]) if !error.ty.is_integer() => {
                let error = folded(self.convert(direct.remove(1), &DataType::Float64)?)?.expr;
                if !(lit(0f64) < error && error < lit(1f64)) {
                    return Err(Error::user(
                        SqlState::INVALID_PARAMETER_VALUE,
                        "the relative error must be a constant between 0 and 1",
                    ));
                }
                self.convert(sorted.remove(0), &DataType::Float64).and_then(|value| {
                    self.percentile("percentile_disc", direct.remove(0), value, input)
                })
            }
            ("sum" | "avg" | "min" | "max" | "count", [_, ..], _) => {
                Err(unknown(name, &types_of(&[direct, sorted].concat())))
            }
            _ if registry::aggregate(name)
                .is_some_and(|function| !function.supports_within_group_clause()) =>
            {
                Err(Error::user(
                    SqlState::WRONG_OBJECT_TYPE,
                    format!(
                        "{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP"
                    ),
                ))
            }
            _ => self.primitive(name, [sorted, direct].concat(), input),
        }
    }

    fn percentile(
        &mut self,
        name: &str,
        fraction: TypedExpr,
        mut value: TypedExpr,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        if name == "percentile_cont" && matches!(value.ty, DataType::Time64(_)) {
            value =
                self.convert(value, &eddyline_expr::functions::types::ArgType::Interval.arrow())?;
        }
        if name == "percentile_cont" && !matches!(value.ty, DataType::Interval(_)) {
            if !value.ty.is_number() {
                return Err(unknown(name, &[fraction.ty, value.ty]));
            }
            value = self.convert(value, &DataType::Float64)?;
        }
        let is_single = fraction.element_type().is_none();
        let fraction = folded(self.convert(
            fraction,
            &if is_single {
                DataType::Float64
            } else {
                DataType::new_list(DataType::Float64, true)
            },
        )?)?;
        let is_valid = (lit(0f64)..=lit(1f64)).contains(&fraction.expr);
        if let Some(value) =
            fraction.expr.as_literal().filter(|value| is_single && !is_valid && !value.is_null())
        {
            return Err(Error::user(
                SqlState::NUMERIC_OUT_OF_RANGE,
                format!("percentile value {value} is not between 0 and 1"),
            ));
        }
        if self.is_maintained(input)
            && !ordering::needs_key(&value.ty)
            && let Some(fractions) = super::incremental::constant_fractions(&fraction.expr)
        {
            let each = fractions.into_iter().map(|fraction| {
                self.percentile(name, TypedExpr::literal(fraction), value.clone(), input)
            });
            let all = each.collect::<Result<Vec<_>>>()?;
            let (has_values, array) = (all[0].expr.clone().is_not_null(), self.array(all)?);
            return Ok(TypedExpr::new(when(has_values, array.expr, None), array.ty));
        }
        // The engine's functions return one value per group instead of all, which a view would
        // store.
        if is_valid && !ordering::needs_key(&value.ty) {
            return self.primitive(
                if name == "percentile_cont" { "eddy_interpolated" } else { name },
                vec![value, fraction],
                input,
            );
        }
        let values = self.sorted(value.clone(), &input.filtered(value.expr.is_not_null()))?;
        let fractions = if is_single { self.array(vec![fraction])? } else { fraction };
        let all = self.call(&format!("eddy_{name}"), vec![values, fractions])?;
        if is_single {
            self.call("eddy_element", vec![all, TypedExpr::literal(1)])
        } else {
            Ok(all)
        }
    }

    /// The rank that a row would have, from the number of rows that sort before it.
    fn hypothetical(
        &mut self,
        name: &str,
        row: Vec<TypedExpr>,
        sorted: Vec<TypedExpr>,
        input: &AggregateInput,
    ) -> Result<TypedExpr> {
        self.levels[input.depth].ranks_column |=
            row.iter().any(|value| value.expr.any_column_refs());
        let mut is_counted = lit(name == "cume_dist");
        for ((value, given), key) in sorted.iter().zip(row).zip(&input.order).rev() {
            let mut pair = self.comparable("<", vec![value.clone(), given])?;
            let (given, value) = (pair.remove(1), pair.remove(0));
            let by_null =
                if key.nulls_first { value.clone().is_null() } else { given.clone().is_null() };
            let is_before = if key.asc {
                value.clone().lt(given.clone())
            } else {
                value.clone().gt(given.clone())
            };
            let is_peer = datafusion::logical_expr::binary_expr(
                value,
                datafusion::logical_expr::Operator::IsNotDistinctFrom,
                given,
            );
            is_counted = when(is_peer, is_counted, Some(is_before.or(by_null)));
        }
        let (all, distinct) = (input.unordered(), name == "dense_rank");
        let counted = if distinct {
            vec![self.row(sorted.into_iter().map(|value| ("key".to_owned(), value)).collect())?]
        } else {
            Vec::new()
        };
        let before = self.aggregate_of(
            "count",
            counted,
            &AggregateInput { distinct, ..all.filtered(is_counted) },
        )?;
        if name == "rank" || distinct {
            return self.operator("+", before, TypedExpr::literal(1));
        }
        let (rows, itself) = (
            self.aggregate_of("count", Vec::new(), &all)?,
            TypedExpr::literal(f64::from(name == "cume_dist")),
        );
        let (before, rows) =
            (self.operator("+", before, itself.clone())?, self.operator("+", rows, itself)?);
        self.call("greatest", vec![rows, TypedExpr::literal(1)])
            .and_then(|rows| self.operator("/", before, rows))
    }
}
