//! Built-in functions that are aliases of other functions or expand to short expressions.

use super::{TypedExpr, enums, when};
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use datafusion::logical_expr::Expr;
use eddyline_types::Result;
use eddyline_types::sql_types::JSONB;
use std::mem::take;

/// The functions behind operators.
const OPERATORS: [(&str, &str); 8] = [
    ("jsonb_exists", "?"),
    ("jsonb_exists_any", "?|"),
    ("jsonb_exists_all", "?&"),
    ("jsonb_contains", "@>"),
    ("jsonb_contained", "<@"),
    ("jsonb_concat", "||"),
    ("jsonb_delete", "-"),
    ("jsonb_delete_path", "#-"),
];

fn is_nested_array(value: &TypedExpr) -> bool {
    matches!(value.element_type(), Some(DataType::List(_)))
}

/// The elements of an array constructor.
fn constructed(array: &TypedExpr) -> Option<Vec<TypedExpr>> {
    let (Expr::ScalarFunction(call), Some(ty)) = (&array.expr, array.element_type()) else {
        return None;
    };
    (call.name() == "eddy_array").then(|| {
        call.args.iter().map(|element| TypedExpr::new(element.clone(), ty.clone())).collect()
    })
}

/// Appends the defaults of the arguments after the first `required` that are not given.
fn with_defaults(args: &mut Vec<TypedExpr>, required: usize, defaults: &[&str]) -> Vec<TypedExpr> {
    let missing =
        defaults[args.len() - required..].iter().map(|text| TypedExpr::untyped(Some(text)));
    take(args).into_iter().chain(missing).collect()
}

impl QueryBinder<'_> {
    /// `None`: the call stands as it is; its arguments may have been converted.
    pub(super) fn expand_function_alias(
        &mut self,
        name: &str,
        args: &mut Vec<TypedExpr>,
    ) -> Result<Option<TypedExpr>> {
        if let (Some((_, symbol)), [json, _]) =
            (OPERATORS.iter().find(|(function, _)| *function == name), args.as_slice())
        {
            args[0] = self.convert(json.clone(), &JSONB)?;
            return self.call(symbol, take(args)).map(Some);
        }
        let value = match (name, args.as_slice()) {
            ("jsonb_set_lax", [_, _, new, rest @ ..]) if rest.len() <= 2 => {
                args[2] = self.convert(new.clone(), &JSONB)?;
                let mut all = with_defaults(args, 3, &["true", "use_json_null"]);
                let set = self.call("jsonb_set", all[..4].to_vec())?;
                let is_null = all.remove(2).expr.is_null();
                TypedExpr::new(
                    when(is_null, self.call("eddy_jsonb_set_null", all)?.expr, Some(set.expr)),
                    JSONB,
                )
            }
            (
                "jsonb_path_exists_tz"
                | "jsonb_path_match_tz"
                | "jsonb_path_query_array_tz"
                | "jsonb_path_query_first_tz",
                [_, _, rest @ ..],
            ) if rest.len() <= 2 => {
                let zone = TypedExpr::literal(self.binder.zone.as_deref().unwrap_or("UTC"));
                self.call(
                    &format!("eddy_{name}"),
                    [with_defaults(args, 2, &["{}", "false"]), vec![zone]].concat(),
                )?
            }
            ("jsonb_object" | "json_object", [pairs])
                if pairs.text().is_some_and(|text| text.replace(' ', "").starts_with("{{")) =>
            {
                let matrix = self.convert(
                    args.remove(0),
                    &DataType::new_list(DataType::new_list(DataType::Utf8, true), true),
                )?;
                self.call(name, vec![matrix])?
            }
            ("jsonb_object" | "json_object", [pairs]) if is_nested_array(pairs) => {
                self.flattened(args.remove(0)).and_then(|pairs| self.call(name, vec![pairs]))?
            }
            ("array_cat", [left, right])
                if is_nested_array(left) != is_nested_array(right)
                    && left.ty.is_nested()
                    && right.ty.is_nested() =>
            {
                self.call("||", take(args))?
            }
            ("array_fill", [element, lengths]) => {
                match constructed(lengths).filter(|lengths| lengths.len() > 1) {
                    Some(lengths) => {
                        lengths.into_iter().try_rfold(element.clone(), |inner, length| {
                            self.array(vec![length])
                                .and_then(|length| self.call(name, vec![inner, length]))
                        })?
                    }
                    None => return Ok(None),
                }
            }
            // A user's function of one of these names comes first, since the registry lacks them.
            ("crc32" | "gamma" | "lgamma", [_]) => {
                self.call(&format!("eddy_{name}"), take(args))?
            }
            ("mz_now", []) => self.call("now", Vec::new())?,
            ("array_join", [_, _] | [_, _, _]) => self.call("array_to_string", take(args))?,
            ("array_sort", [array]) if array.element_type().is_some() => {
                let (labels, detail) = (array.enum_type(), array.member_detail());
                let array = args.remove(0);
                let array = if labels.is_some() { enums::ranked(array)? } else { array };
                // Not descending, with NULL last, and with duplicates.
                let flags = [false; 3].map(TypedExpr::literal);
                let sorted =
                    self.call("eddy_sorted", [array].into_iter().chain(flags).collect())?;
                match labels {
                    Some(of) => enums::labelled(sorted, of)?,
                    None => sorted.with_detail(detail),
                }
            }
            ("timeofday", []) => {
                let now = self.call("statement_timestamp", Vec::new())?;
                self.call(
                    "to_char",
                    vec![now, TypedExpr::literal("Dy Mon DD HH24:MI:SS.US YYYY TZ")],
                )?
            }
            _ => return Ok(None),
        };
        Ok(Some(value))
    }
}
