//! Built-in functions that the binder expands or types itself: conditionals, casts written as
//! calls, and what depends on the time zone.

use super::coercion::folded;
use super::comparisons::is_compared_as_char;
use super::json_type;
use super::value::internal;
use super::{TypeDetail, TypedExpr, null, pack, unpack, when};
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use eddyline_expr::functions::type_name;
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::pg_types::{NUMERIC, TIMESTAMP};
use eddyline_expr::statement_time::STATEMENT_TIME;
use eddyline_expr::{ordering, registry};
use eddyline_types::network::is_network;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{LEGACY_NUMERIC, TIMETZ};
use eddyline_types::{Error, Result, sql_types};
use std::mem::take;

/// Whether the result of `extract` needs more than a decimal. One of a constant may be infinite.
fn has_variable_scale(field: &TypedExpr, value: &TypedExpr) -> bool {
    field.text().is_none_or(|field| field.eq_ignore_ascii_case("julian"))
        || value.expr.as_literal().is_some()
}

impl QueryBinder<'_> {
    /// `None`: the registry has the function; its arguments may have been converted.
    pub(super) fn builtin(
        &mut self,
        name: &str,
        args: &mut Vec<TypedExpr>,
    ) -> Result<Option<TypedExpr>> {
        self.type_arguments(name, args)?;
        if let Some(value) = self.enum_function(name, args)? {
            return Ok(Some(value));
        }
        if let Some(value) = self.text_search_call(name, args)? {
            return Ok(Some(value));
        }
        if let Some(value) = self.expand_function_alias(name, args)? {
            return Ok(Some(value));
        }
        Ok(Some(match (name, args.as_slice()) {
            ("coalesce" | "greatest" | "least", [_, ..]) => self.choice(name, take(args))?,
            ("nullif", [_, _]) => self.null_if(args.remove(0), args.remove(0))?,
            ("mod", [_, _]) => self.operator("%", args.remove(0), args.remove(0))?,
            _ if name.starts_with("map_") => self.map_function(name, args)?,
            ("jsonb_populate_record" | "json_populate_record", [_, _]) => {
                let json = self.convert(args.remove(1), &json_type(name))?;
                self.populated(args.remove(0), json)?
            }
            ("format_type", [oid, _]) => {
                let oid = self.convert(oid.clone(), &DataType::Int64)?;
                self.registered(name, vec![oid, args.remove(1)])?
            }
            ("openai_embedding", [_, _]) => self.embedding(args.remove(0), args.remove(0))?,
            ("openai_chat", [_, _] | [_, _, _]) => self.chat(take(args))?,
            ("make_array", _) => self.array(take(args))?,
            ("pg_typeof", [TypedExpr { domain: Some(domain), ty, .. }]) => TypedExpr::literal(
                format!("{}{}", domain.of.name, if *ty == domain.data_type { "" } else { "[]" }),
            ),
            ("pg_typeof", [value]) => TypedExpr::literal(match value.flavor {
                TypeDetail::Char(_) => "character".to_owned(),
                TypeDetail::ObjectId(kind) => kind.to_owned(),
                TypeDetail::Scalar(_) => value
                    .definition("")
                    .ty
                    .sql_type()
                    .unmodified()
                    .to_string()
                    .replace("bpchar", "character"),
                TypeDetail::Declared(ref declared) if declared.id.is_some() => {
                    value.definition("").ty.type_name()
                }
                _ => type_name(&value.ty),
            }),
            (
                "date" | "text" | "bool" | "int2" | "int4" | "int8" | "float4" | "float8" | "name"
                | "timestamptz" | "uuid" | "inet" | "cidr",
                [_],
            ) => {
                let to = sql_types::parse_name(name)
                    .ok_or_else(|| Error::internal("an unknown type"))?;
                TypedExpr::new(self.convert(args.remove(0), &to)?.expr, to)
            }
            ("round" | "trunc" | "ceil" | "ceiling" | "floor", [_, ..]) => {
                self.rounded(name, take(args))?
            }
            ("eddy_extract", [field, value]) if has_variable_scale(field, value) => {
                args[1] = self.in_session_zone(value.clone())?;
                self.registered("eddy_numeric_extract", take(args))?
            }
            _ => {
                return self
                    .set_function(name, args)
                    .transpose()
                    .or_else(|| self.time_function(name, args).transpose())
                    .transpose();
            }
        }))
    }

    /// Gives untyped arguments a type where the function has no list of overloads, and `char(n)`
    /// its padding where that shows.
    fn type_arguments(&mut self, name: &str, args: &mut [TypedExpr]) -> Result<()> {
        let types: &[ArgType] = match (name, args.len()) {
            ("round" | "trunc" | "ceil" | "ceiling" | "floor", 1) => &[ArgType::Float8],
            ("round" | "trunc", 2) => &[ArgType::Numeric, ArgType::Int4],
            ("timezone" | "date_trunc" | "date_part" | "eddy_extract", _) => {
                &[ArgType::Text, ArgType::Timestamptz]
            }
            ("justify_interval", 1) => &[ArgType::Interval],
            ("format_type", 2) => &[ArgType::Int4, ArgType::Int4],
            _ => &[],
        };
        for (arg, to) in args.iter_mut().zip(types).filter(|(arg, _)| arg.is_untyped()) {
            *arg = self.convert(arg.clone(), &to.arrow())?;
        }
        match (name, args.first_mut()) {
            (
                "json_extract_path"
                | "json_extract_path_text"
                | "json_typeof"
                | "json_array_length",
                Some(json),
            ) if json.is_untyped() => *json = self.convert(json.clone(), &sql_types::JSON)?,
            ("array_to_string", Some(dates))
                if !self.binder.date_style().is_iso()
                    && matches!(
                        dates.element_type(),
                        Some(DataType::Date32 | DataType::Timestamp(..))
                    ) =>
            {
                *dates = self.convert(dates.clone(), &DataType::new_list(DataType::Utf8, true))?;
            }
            _ => {}
        }
        // These cast to text, which spells an address differently from its output.
        if matches!(name, "||" | "quote_literal" | "quote_nullable")
            && args.iter().all(|arg| arg.element_type().is_none())
        {
            for arg in args.iter_mut().filter(|arg| is_network(&arg.ty)) {
                *arg = self.convert(arg.clone(), &DataType::Utf8)?;
            }
        }
        if matches!(name, "concat" | "concat_ws" | "format" | "quote_literal" | "quote_nullable")
            || name == "||" && args.iter().all(|arg| arg.element_type().is_none())
        {
            let is_styled = !self.binder.date_style().is_iso();
            for arg in args.iter_mut().filter(|arg| {
                is_styled && matches!(arg.ty, DataType::Date32 | DataType::Timestamp(..))
            }) {
                *arg = self.convert(arg.clone(), &DataType::Utf8)?;
            }
        }
        let has_chars = args.iter().any(|arg| {
            arg.ty.is_nested()
                && matches!(arg.flavor, TypeDetail::Scalar(eddyline_types::SqlType::Char(_)))
        });
        match (name, &mut *args) {
            ("@>" | "<@" | "&&", both) if has_chars => {
                let trimmed = self.unify(name, both.to_vec())?;
                both.clone_from_slice(&trimmed);
            }
            (
                "array_position" | "array_positions" | "array_remove" | "array_replace",
                [array, element, ..],
            ) if has_chars => {
                *array = self.unify(name, vec![array.clone()])?.remove(0);
                *element = self.call("rtrim", vec![element.clone()])?;
            }
            ("array_to_string", [array, ..]) => *array = self.padded(array.clone())?,
            _ => {}
        }
        let builds_json =
            name.contains("_build_") || name.ends_with("to_json") || name == "to_jsonb";
        if builds_json
            || matches!(
                name,
                "~" | "~*"
                    | "!~"
                    | "!~*"
                    | "similar_to"
                    | "octet_length"
                    | "concat"
                    | "concat_ws"
                    | "format"
            )
        {
            for arg in args.iter_mut().filter(|arg| !matches!(arg.flavor, TypeDetail::Plain)) {
                *arg = self.padded(arg.clone())?;
            }
        }
        Ok(())
    }

    fn choice(&mut self, name: &str, args: Vec<TypedExpr>) -> Result<TypedExpr> {
        let function = registry::scalar(name)
            .ok_or_else(|| Error::internal(format!("{name} is not registered")))?;
        if name == "coalesce" && args.len() > 1 {
            return self.one_of("COALESCE", args, |values| function.call(values));
        }
        let mut args = self.unify(&name.to_uppercase(), args)?;
        let (ty, flavor) = (args[0].ty.clone(), args[0].flavor.clone());
        let expr = match args.len() {
            1 => args.remove(0).expr,
            _ if ty == NUMERIC => internal(
                &format!("eddy_numeric_{name}"),
                args.into_iter().map(|arg| arg.expr).collect(),
            ),
            _ if ordering::needs_key(&ty) => {
                unpack(function.call(args.into_iter().map(|arg| pack(arg.expr)).collect()), &ty)?
            }
            _ => function.call(args.into_iter().map(|arg| arg.expr).collect()),
        };
        Ok(TypedExpr { expr, ty, flavor, domain: None })
    }

    fn null_if(&mut self, value: TypedExpr, other: TypedExpr) -> Result<TypedExpr> {
        let equal = self.operator("=", value.clone(), other.clone())?;
        let sides = [&value, &other];
        if sides.iter().any(|side| matches!(side.flavor, TypeDetail::Char(_))) {
            let is_char = |side: &TypedExpr| {
                matches!(side.flavor, TypeDetail::Char(_)) || is_compared_as_char(side)
            };
            let stays_char = sides.into_iter().all(is_char);
            let value = if stays_char { self.padded(value)? } else { value };
            let text = Some(self.convert(value, &DataType::Utf8)?.expr);
            let text =
                TypedExpr::new(when(equal.expr, null(&DataType::Utf8)?, text), DataType::Utf8);
            return Ok(if stays_char { text.without_own_padding() } else { text });
        }
        let both = self.unify("NULLIF", vec![value.clone(), other])?;
        // The first argument keeps its type unless the comparison converts it.
        let is_kept = (value.ty.is_integer() && both[0].ty.is_integer())
            || (value.ty.is_sql_numeric() && both[0].ty.is_sql_numeric());
        let result = if is_kept { value } else { both[0].clone() };
        if result.ty == both[0].ty && result.ty != NUMERIC && !ordering::needs_key(&result.ty) {
            return self.registered("nullif", both);
        }
        Ok(TypedExpr { expr: when(equal.expr, null(&result.ty)?, Some(result.expr)), ..result })
    }

    /// The result is a decimal if its scale is constant and its digits fit one.
    fn rounded(&mut self, name: &str, mut args: Vec<TypedExpr>) -> Result<TypedExpr> {
        if let [_, digits] = &mut args[..] {
            *digits = folded(if digits.ty == NUMERIC {
                self.convert(digits.clone(), &DataType::Int32)?
            } else {
                digits.clone()
            })?;
        }
        let result = self.registered(name, args.clone())?;
        if result.ty != LEGACY_NUMERIC {
            return Ok(result);
        }
        args[0] = self.convert(args[0].clone(), &NUMERIC)?;
        self.registered(name, args)
    }

    fn time_function(
        &mut self,
        name: &str,
        args: &mut Vec<TypedExpr>,
    ) -> Result<Option<TypedExpr>> {
        let clock = match name {
            "current_timestamp"
            | "transaction_timestamp"
            | "statement_timestamp"
            | "clock_timestamp" => Some(ArgType::Timestamptz),
            "localtimestamp" => Some(ArgType::Timestamp),
            "localtime" | "current_time" => Some(ArgType::Time),
            "current_date" => Some(ArgType::Date),
            _ => None,
        };
        if let Some(to) = clock
            .filter(|_| args.len() <= 1 && args.iter().all(|digits| digits.integer().is_some()))
        {
            // A view has no transaction.
            let has_both = !self.binder.for_view;
            let function = if has_both && matches!(name, "statement_timestamp" | "clock_timestamp")
            {
                STATEMENT_TIME
            } else {
                "now"
            };
            let now = self
                .registered(function, Vec::new())
                .and_then(|now| self.convert(now, &to.arrow()))?;
            return self
                .with_precision(
                    now,
                    args.first().and_then(TypedExpr::integer).map(i64::unsigned_abs),
                )
                .map(Some);
        }
        match (name, args.as_slice()) {
            ("date_trunc", [_, _, _]) => {
                return self.registered("eddy_date_trunc", take(args)).map(Some);
            }
            ("age", [_]) => args.insert(0, self.call("current_date", Vec::new())?),
            ("timezone" | "date_trunc", [_, day]) if day.ty == DataType::Date32 => {
                args[1] = self.convert(day.clone(), &ArgType::Timestamptz.arrow())?
            }
            ("date_trunc", [_, time]) if matches!(time.ty, DataType::Time64(_)) => {
                args[1] = self.convert(time.clone(), &ArgType::Interval.arrow())?
            }
            _ => {}
        }
        if name == "timezone"
            && args.first().is_some_and(|zone| matches!(zone.ty, DataType::Interval(_)))
        {
            // An interval counts east of Greenwich, the text of an offset west.
            let west = self.operator("*", args[0].clone(), TypedExpr::literal(-1))?;
            args[0] = self.convert(west, &DataType::Utf8)?;
        }
        if let ("timezone", [zone, time @ TypedExpr { ty: TIMETZ | DataType::Time64(_), .. }]) =
            (name, args.as_slice())
        {
            return self
                .at_present_offset("eddy_timetz_in_zone", vec![time.clone(), zone.clone()])
                .map(Some);
        }
        self.binder
            .zone
            .clone()
            .map_or(Ok(None), |zone| self.zoned_function(name, args, TypedExpr::literal(&*zone)))
    }

    /// The plan names the session's zone, so a view goes on using it.
    fn zoned_function(
        &mut self,
        name: &str,
        args: &mut Vec<TypedExpr>,
        zone: TypedExpr,
    ) -> Result<Option<TypedExpr>> {
        let is_instant = |value: &TypedExpr| {
            matches!(value.ty, DataType::Timestamp(_, Some(_)) | DataType::Date32)
        };
        let zoned = match (name, args.as_slice()) {
            ("date_trunc", [_, time]) if is_instant(time) => "eddy_date_trunc",
            ("to_char", [time, _]) if is_instant(time) => "eddy_to_char",
            ("to_timestamp", [_, _]) => "eddy_to_timestamp",
            ("make_timestamptz", [_, _, _, _, _, _]) => {
                return self
                    .registered("make_timestamp", take(args))
                    .and_then(|local| self.convert(local, &ArgType::Timestamptz.arrow()))
                    .map(Some);
            }
            ("date_part" | "eddy_extract", [_, time]) => {
                args[1] = self.in_session_zone(time.clone())?;
                return Ok(None);
            }
            ("age", _) => {
                for time in args.iter_mut().filter(|time| is_instant(time)) {
                    *time = self.convert(time.clone(), &TIMESTAMP)?;
                }
                return Ok(None);
            }
            _ => return Ok(None),
        };
        args.push(zone);
        self.registered(zoned, take(args)).map(Some)
    }
}
