//! Set-returning functions. Each is a function that returns an array, whose elements a plan node
//! then expands.

use super::TypedExpr;
use crate::bind::query::QueryBinder;
use crate::bind::query::scope::CallKind;
use arrow::datatypes::DataType;
use eddyline_expr::functions::resolve::unknown;
use eddyline_types::Result;
use std::mem::take;

impl QueryBinder<'_> {
    /// One row for each element of an array.
    pub fn elements(&mut self, name: &str, array: TypedExpr) -> Result<TypedExpr> {
        let element = array
            .element_type()
            .cloned()
            .ok_or_else(|| unknown(name, std::slice::from_ref(&array.ty)))?;
        self.hoist(self.levels.len() - 1, CallKind::SetReturning, name, array.expr.clone(), element)
            .map(|value| value.with_detail(array.member_detail()))
    }

    /// The row number of the set-returning calls so far.
    pub fn ordinality(&mut self) -> Result<TypedExpr> {
        let mut lengths = Vec::new();
        for call in self
            .level()
            .calls
            .clone()
            .into_iter()
            .filter(|call| call.kind == CallKind::SetReturning)
        {
            let array = TypedExpr::new(call.expr, DataType::new_list(call.ty, true));
            lengths.push(self.call("eddy_length", vec![array])?);
        }
        if lengths.is_empty() {
            return Ok(TypedExpr::literal(1i64));
        }
        let longest = self.call("greatest", lengths)?;
        self.call("generate_series", vec![TypedExpr::literal(1i64), longest])
    }

    pub(super) fn set_function(
        &mut self,
        name: &str,
        args: &mut Vec<TypedExpr>,
    ) -> Result<Option<TypedExpr>> {
        let function = match name {
            "generate_series" => return self.series(take(args)).map(Some),
            "unnest" if !args.is_empty() => return self.unnested(take(args)).map(Some),
            "jsonb_each" | "json_each" | "jsonb_each_text" | "json_each_text" => {
                return self.json_each(name, take(args)).map(Some);
            }
            "pg_options_to_table" if args.len() == 1 => {
                return self.options_to_table(name, args.remove(0)).map(Some);
            }
            // Only partitions and partitioned tables have ancestors.
            "pg_partition_ancestors" if args.len() == 1 => {
                let empty = self.convert(
                    TypedExpr::untyped(Some("{}")),
                    &DataType::new_list(DataType::Int32, true),
                )?;
                let ancestor = self.elements(name, empty)?;
                return self.object_id(ancestor, "regclass").map(Some);
            }
            "jsonb_populate_recordset" | "json_populate_recordset" if args.len() == 2 => {
                let object = self.call(
                    &name.replace("populate_recordset", "array_elements"),
                    vec![args.remove(1)],
                )?;
                return self.populated(args.remove(0), object).map(Some);
            }
            "jsonb_path_query" | "jsonb_path_query_tz" => {
                *args = vec![self.call(&name.replace("query", "query_array"), take(args))?];
                "eddy_jsonb_array_elements"
            }
            "_pg_expandarray" => "eddy_expandarray",
            "jsonb_array_elements"
            | "json_array_elements"
            | "jsonb_array_elements_text"
            | "json_array_elements_text"
            | "jsonb_object_keys"
            | "json_object_keys" => &format!("eddy_{name}"),
            "string_to_table" => "string_to_array",
            "regexp_split_to_table" => "regexp_split_to_array",
            "regexp_matches" => "eddy_regexp_matches",
            "generate_subscripts" if args.len() == 3 => {
                return self.subscripts_with_direction(take(args)).map(Some);
            }
            "generate_subscripts" => "eddy_subscripts",
            _ => return Ok(None),
        };
        let is_from_zero = name == "generate_subscripts"
            && args.first().is_some_and(|array| matches!(array.flavor, super::TypeDetail::Vector));
        let value =
            self.registered(function, take(args)).and_then(|array| self.elements(name, array))?;
        if is_from_zero {
            self.operator("-", value, TypedExpr::literal(1)).map(Some)
        } else {
            Ok(Some(value))
        }
    }

    fn unnested(&mut self, arrays: Vec<TypedExpr>) -> Result<TypedExpr> {
        let mut columns = Vec::new();
        for array in arrays {
            let flat = self.flattened(array)?;
            columns.push(("unnest".to_owned(), self.elements("unnest", flat)?));
        }
        if columns.len() == 1 { Ok(columns.remove(0).1) } else { self.row(columns) }
    }

    fn json_each(&mut self, name: &str, args: Vec<TypedExpr>) -> Result<TypedExpr> {
        let values =
            self.call(&format!("eddy_{}", name.replace("each", "object_values")), args.clone())?;
        let keys =
            self.call(&name.trim_end_matches("_text").replace("each", "object_keys"), args)?;
        let columns = vec![("key".into(), keys), ("value".into(), self.elements("value", values)?)];
        self.row(columns)
    }

    fn options_to_table(&mut self, name: &str, options: TypedExpr) -> Result<TypedExpr> {
        let option = self.elements(name, options)?;
        let sign = TypedExpr::literal("=");
        let end = self
            .call("strpos", vec![option.clone(), sign.clone()])
            .and_then(|at| self.operator("+", at, TypedExpr::literal(1)))?;
        let key = self.call("split_part", vec![option.clone(), sign, TypedExpr::literal(1)])?;
        let columns = vec![
            ("option_name".into(), key),
            ("option_value".into(), self.call("substr", vec![option, end])?),
        ];
        self.row(columns)
    }

    /// `generate_subscripts(array, dimension, reverse)`.
    fn subscripts_with_direction(&mut self, mut args: Vec<TypedExpr>) -> Result<TypedExpr> {
        let is_reversed = self.convert(args.remove(2), &DataType::Boolean)?;
        let length = self.call("array_length", args.clone())?;
        let index = self.call("generate_subscripts", args)?.expr;
        let from_end = length.expr - index.clone() + TypedExpr::literal(1).expr;
        Ok(TypedExpr::new(super::when(is_reversed.expr, from_end, Some(index)), DataType::Int32))
    }

    fn series(&mut self, mut args: Vec<TypedExpr>) -> Result<TypedExpr> {
        if args.len() == 2 {
            args.push(TypedExpr::literal(1));
        }
        let mut array = self.registered("eddy_generate_series", args.clone())?;
        if let (Some(DataType::Timestamp(_, Some(_))), Some(zone), 3) =
            (array.element_type(), self.binder.zone.clone(), args.len())
        {
            args.push(TypedExpr::literal(&*zone));
            array = self.registered("eddy_generate_series", args)?;
        }
        self.elements("generate_series", array)
    }
}
