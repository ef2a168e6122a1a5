//! RisingWave's map constructor and `map_*` functions, in terms of the arrays of keys and values.

use super::calls::types_of;
use super::value::internal;
use super::{TypedExpr, null, when};
use crate::bind::query::QueryBinder;
use arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::lit;
use eddyline_expr::functions::resolve::unknown;
use eddyline_types::{Result, map};
use sqlparser::ast::MapEntry;

fn built(keys: TypedExpr, values: TypedExpr, last_wins: bool) -> Result<TypedExpr> {
    let (Some(key), Some(value)) = (keys.element_type(), values.element_type()) else {
        return Err(unknown("map_from_key_values", &[keys.ty, values.ty]));
    };
    let ty = map::of(key.clone(), value.clone())?;
    Ok(TypedExpr::new(
        internal("eddy_map", vec![null(&ty)?, keys.expr, values.expr, lit(last_wins)]),
        ty,
    ))
}

/// The arrays of keys and values.
fn parts(map: &TypedExpr) -> Option<[TypedExpr; 2]> {
    let part = |at: usize| {
        let ty = DataType::new_list(map::parts(&map.ty)?[at].clone(), true);
        Some(TypedExpr::new(
            internal("eddy_map_part", vec![null(&ty).ok()?, map.expr.clone(), lit(at as i32)]),
            ty,
        ))
    };
    Some([part(0)?, part(1)?])
}

impl QueryBinder<'_> {
    /// An empty map takes its type from its context.
    pub(super) fn map_constructor(&mut self, entries: &[MapEntry]) -> Result<TypedExpr> {
        let keys = self
            .exprs(entries.iter().map(|entry| entry.key.as_ref()))
            .and_then(|keys| self.array(keys))?;
        let values = self
            .exprs(entries.iter().map(|entry| entry.value.as_ref()))
            .and_then(|values| self.array(values))?;
        if entries.is_empty() { Ok(keys) } else { built(keys, values, false) }
    }

    pub(super) fn map_function(&mut self, name: &str, args: &[TypedExpr]) -> Result<TypedExpr> {
        let mismatch = || unknown(name, &types_of(args));
        let whole = args.first().ok_or_else(mismatch)?.clone();
        match (name, &args[1..], whole.element_type()) {
            ("map_from_key_values", [values], _) => return built(whole, values.clone(), false),
            ("map_from_entries", [], Some(DataType::Struct(pair))) if pair.len() == 2 => {
                return self.convert(
                    whole.clone(),
                    &map::of(pair[0].data_type().clone(), pair[1].data_type().clone())?,
                );
            }
            ("map_cat", [_], _) => {
                let both = self.unify(name, args.to_vec())?;
                let ([keys, values], [more_keys, more_values]) =
                    parts(&both[0]).zip(parts(&both[1])).ok_or_else(mismatch)?;
                return built(
                    self.call("array_cat", vec![keys, more_keys])?,
                    self.call("array_cat", vec![values, more_values])?,
                    true,
                );
            }
            _ => {}
        }
        let ([keys, values], [key_type, value_type]) =
            parts(&whole).zip(map::parts(&args[0].ty)).ok_or_else(mismatch)?;
        match (name, &args[1..]) {
            ("map_keys", []) => Ok(keys),
            ("map_values", []) => Ok(values),
            ("map_length", []) => self.call("eddy_length", vec![keys]),
            ("map_entries", []) => {
                let pair = vec![
                    Field::new("key", key_type.clone(), true),
                    Field::new("value", value_type.clone(), true),
                ];
                self.convert(whole, &DataType::new_list(DataType::Struct(pair.into()), true))
            }
            ("map_contains", [key]) => self.quantified_array(key.clone(), "=", keys, false),
            ("map_access", [key]) => self
                .call("array_position", vec![keys, key.clone()])
                .and_then(|at| self.call("eddy_element", vec![values, at])),
            ("map_insert", [key, value]) => built(
                self.call("array_append", vec![keys, key.clone()])?,
                self.call("array_append", vec![values, value.clone()])?,
                true,
            ),
            ("map_delete", [key]) => {
                let at = self.call("array_position", vec![keys.clone(), key.clone()])?.expr;
                let mut without = |array: TypedExpr| {
                    let before = internal(
                        "eddy_slice",
                        vec![array.expr.clone(), lit(1), at.clone() - lit(1)],
                    );
                    let behind = internal(
                        "eddy_slice",
                        vec![array.expr, at.clone() + lit(1), lit(i32::MAX)],
                    );
                    self.call(
                        "array_cat",
                        vec![
                            TypedExpr::new(before, array.ty.clone()),
                            TypedExpr::new(behind, array.ty),
                        ],
                    )
                };
                let rest = built(without(keys)?, without(values)?, false)?;
                Ok(TypedExpr::new(when(at.is_null(), whole.expr, Some(rest.expr)), rest.ty))
            }
            _ => Err(mismatch()),
        }
    }
}
