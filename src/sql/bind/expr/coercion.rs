//! Type conversion (chapter 10 of PostgreSQL's manual): untyped values, and implicit, assignment
//! and explicit casts.

use super::containers::{field_values, row_of};
use super::domains::{checked_fields, in_domain};
use super::literals::bits;
use super::value::internal;
use super::{TypeDetail, TypedExpr, constant, enums, null, when};
use crate::bind::names::path;
use crate::bind::query::{QueryBinder, refuse, unsupported};
use crate::bind::types;
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, lit};
use eddyline_expr::assignment::is_assignable;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::check_path;
use eddyline_expr::operators::types::literal_type;
use eddyline_expr::pg_types::{NUMERIC, TIMESTAMP};
use eddyline_expr::{casts, pg_types};
use eddyline_protocol::ColumnDef;
use eddyline_types::nested::map_leaf_types;
use eddyline_types::numeric::Numeric;
use eddyline_types::sql_types::is_composite;
use eddyline_types::sql_types::is_text;
use eddyline_types::sql_types::{TIMETZ, TypeIdentity, UnmodifiedType};
use eddyline_types::text_style::{self, TextStyle};
use eddyline_types::time_zone::labelled;
use eddyline_types::value_parse::{has_bounds, parse_column};
use eddyline_types::{Error, Result, SqlState, SqlType};
use sqlparser::ast::{self, ArrayElemTypeDef};

/// The catalog's `regproc` columns. They hold names here, and built-in functions have no object
/// identifiers.
const FUNCTION_COLUMNS: [&str; 9] = [
    "oprcode",
    "prsstart",
    "prstoken",
    "prsend",
    "prsheadline",
    "prslextype",
    "tmplinit",
    "tmpllexize",
    "amhandler",
];

fn is_object_id(of: &ast::DataType) -> bool {
    matches!(
        of.to_string().to_lowercase().trim_start_matches("pg_catalog."),
        "regclass" | "regtype" | "regnamespace"
    )
}

pub(super) fn is_padded(column: &ColumnDef) -> bool {
    matches!(
        TypeDetail::of(column),
        TypeDetail::Char(_) | TypeDetail::Scalar(SqlType::Char(Some(_)))
    ) || column.ty.declared.as_ref().is_some_and(|row| row.fields.iter().any(is_padded))
}

fn plain_cast(value: TypedExpr, to: &DataType) -> Result<TypedExpr> {
    Ok(TypedExpr::new(casts::cast(value.expr, &value.ty, to).map_err(from_datafusion)?, to.clone()))
}

/// The type of an array's innermost elements.
pub(super) fn leaf(ty: &DataType) -> &DataType {
    if let DataType::List(element) = ty { leaf(element.data_type()) } else { ty }
}

/// The type that an untyped value takes next to one of type `other`. It is not rounded to the
/// other's scale.
pub(super) fn type_beside(value: &TypedExpr, other: &DataType) -> DataType {
    match (value.text(), other) {
        _ if !value.is_untyped() || value.is_null() => other.clone(),
        (Some(text), of) if of.is_decimal() => {
            Numeric::parse(text).map_or(NUMERIC, |number| literal_type(&number))
        }
        (_, of) if leaf(of).is_decimal() => map_leaf_types(of, &|_| NUMERIC),
        _ => other.clone(),
    }
}

impl QueryBinder<'_> {
    /// Converts by any cast that exists. Callers decide whether their context allows it.
    pub fn convert(&mut self, value: TypedExpr, to: &DataType) -> Result<TypedExpr> {
        let value = match &value.expr {
            _ if value.ty == *to => return Ok(value),
            Expr::Placeholder(_) if value.is_untyped() => {
                let typed = self.parameter_as(value, to, TypeIdentity::Storage)?;
                return self.convert(typed, to);
            }
            _ if value.is_untyped() && value.is_null() => {
                return Ok(TypedExpr::new(null(to)?, to.clone()));
            }
            _ if to.is_nested() && value.text().is_some_and(has_bounds) => {
                return Err(unsupported("an array with explicit bounds"));
            }
            Expr::Literal(text, _) if value.is_untyped() => {
                self.relative_time(&value, to)?.unwrap_or_else(|| TypedExpr::literal(text.clone()))
            }
            _ if is_text(to) && value.has_padded_parts() => self.padded(value)?,
            _ if is_text(to) => self.displayed(value)?,
            _ => value,
        };
        let prints =
            *to == DataType::Utf8 || *leaf(to) == DataType::Utf8 && value.element_type().is_some();
        if prints && !self.binder.for_view && !self.inference.is_of_column {
            let settings = text_style::SETTINGS
                .map(|name| self.binder.context.settings.get(name).map_or("", String::as_str));
            if TextStyle::parse(settings).changes(&value.ty) {
                let args = [self.in_session_zone(value)?.expr]
                    .into_iter()
                    .chain(settings.map(|setting| TypedExpr::literal(setting).expr));
                return self.convert(
                    TypedExpr::new(internal("eddy_styled", args.collect()), DataType::Utf8),
                    to,
                );
            }
        }
        if let Some(parsed) = self.cast_in_date_style(&value, to)? {
            return Ok(parsed);
        }
        let Some(zone) = self.binder.zone.clone() else { return plain_cast(value, to) };
        let shifted = |binder: &mut Self, value: TypedExpr| {
            binder.call("timezone", vec![TypedExpr::literal(&*zone), value])
        };
        let value = match (&value.ty, to) {
            (DataType::Utf8 | DataType::Time64(_) | DataType::Timestamp(_, Some(_)), &TIMETZ) => {
                self.zoned_time(value, &zone)?
            }
            (from, DataType::List(_))
                if *leaf(to) == TIMETZ
                    && matches!(leaf(from), DataType::Utf8 | DataType::Time64(_)) =>
            {
                self.zoned_times(value, to, &zone)?
            }
            (DataType::Utf8, _) => plain_cast(value, &labelled(to, &zone))?,
            (_, DataType::Utf8) => self.in_session_zone(value)?,
            (
                DataType::Timestamp(_, Some(_)),
                DataType::Timestamp(_, None) | DataType::Date32 | DataType::Time64(_),
            ) => shifted(self, value)?,
            (DataType::Timestamp(_, None) | DataType::Date32, DataType::Timestamp(_, Some(_))) => {
                shifted(self, plain_cast(value, &TIMESTAMP)?)?
            }
            (from, _)
                if from.is_nested() && [from, to].iter().any(|ty| labelled(ty, &zone) != **ty) =>
            {
                match (leaf(from), leaf(to)) {
                    (DataType::Utf8, _) => plain_cast(value, &labelled(to, &zone))?,
                    (_, DataType::Utf8) => self.in_session_zone(value)?,
                    _ => {
                        let checked = plain_cast(value.clone(), to)?;
                        TypedExpr {
                            expr: internal(
                                "eddy_cast_in_zone",
                                vec![null(to)?, value.expr, TypedExpr::literal(&*zone).expr],
                            ),
                            ..checked
                        }
                    }
                }
            }
            _ => value,
        };
        plain_cast(value, to)
    }

    /// `'now'`, `'today'`, `'tomorrow'` and `'yesterday'`.
    fn relative_time(&mut self, value: &TypedExpr, to: &DataType) -> Result<Option<TypedExpr>> {
        let word = value.text().filter(|_| {
            matches!(to, DataType::Date32 | DataType::Timestamp(..) | DataType::Time64(_))
        });
        let days = match word.map(|word| word.trim().to_lowercase()).as_deref() {
            Some("now") => return self.call("now", Vec::new()).map(Some),
            Some("yesterday") => -1,
            Some("today") => 0,
            Some("tomorrow") => 1,
            _ => return Ok(None),
        };
        let today = self.call("current_date", Vec::new())?;
        self.operator("+", today, TypedExpr::literal(days)).map(Some)
    }

    /// Labels the timestamps in a value with the session's zone, for a function that prints them.
    pub(super) fn in_session_zone(&self, value: TypedExpr) -> Result<TypedExpr> {
        match self.binder.zone.as_ref().map(|zone| labelled(&value.ty, zone)) {
            Some(to) if to != value.ty => plain_cast(value, &to),
            _ => Ok(value),
        }
    }

    /// Catalog identifiers and vectors as the text that PostgreSQL prints.
    pub fn displayed(&mut self, mut value: TypedExpr) -> Result<TypedExpr> {
        match std::mem::replace(&mut value.flavor, TypeDetail::Plain) {
            TypeDetail::ObjectId("regtype") => {
                self.call("format_type", vec![value, TypedExpr::literal(None::<i32>)])
            }
            TypeDetail::ObjectId(kind) => self.call(&format!("eddy_{kind}"), vec![value]),
            TypeDetail::Vector => {
                self.call("array_to_string", vec![value, TypedExpr::literal(" ")])
            }
            flavor => Ok(TypedExpr { flavor, ..value }),
        }
    }

    /// A `char(n)` value, or an array or row of some, with its padding.
    pub fn padded(&mut self, value: TypedExpr) -> Result<TypedExpr> {
        match value.flavor {
            TypeDetail::Char(0) => Ok(value.with_own_padding()),
            TypeDetail::Char(length) => {
                self.call("rpad", vec![value, TypedExpr::literal(length as i32)])
            }
            TypeDetail::Scalar(SqlType::Char(Some(length))) if value.element_type().is_some() => {
                self.call("eddy_padded", vec![value, TypedExpr::literal(length as i32)])
            }
            _ if is_composite(&value.ty)
                && value.declared().is_some_and(|row| row.fields.iter().any(is_padded)) =>
            {
                let fields = field_values(&value)?.into_iter().map(|(name, field)| {
                    Ok((name, self.padded(field).and_then(|f| self.typed(f))?))
                });
                let row = row_of(fields.collect::<Result<_>>()?)?;
                TypedExpr::new(when(value.expr.is_not_null(), row.expr, None), row.ty)
                    .within_limits()
            }
            _ => Ok(value),
        }
    }

    /// The elements of a `char(n)` array lose their padding in an array of other text.
    fn without_lost_padding(&mut self, value: TypedExpr, to: &SqlType) -> Result<TypedExpr> {
        let is_lost = value.is_char_array()
            && to.element() != to
            && matches!(to.element(), SqlType::Text | SqlType::Varchar(_));
        if !is_lost {
            return Ok(value);
        }
        self.call("eddy_trimmed", vec![TypedExpr::new(value.expr, value.ty)])
    }

    /// The assignment cast into a column.
    pub fn assign(&mut self, value: TypedExpr, column: &ColumnDef) -> Result<TypedExpr> {
        if !is_assignable(&value.ty, &column.ty.data_type, value.expr.as_literal().is_some()) {
            let (to, from) = (pg_types::name(&column.ty.data_type), pg_types::name(&value.ty));
            let message = format!(
                "column \"{}\" is of type {to} but expression is of type {from}",
                column.name
            );
            return Err(Error::user(SqlState::DATATYPE_MISMATCH, message)
                .with_hint("You will need to rewrite or cast the expression."));
        }
        let value = match column.ty.interval_fields() {
            Some(_) => value,
            None => self.parameter_of_type(value, &column.ty)?,
        };
        let keeps_padding = column.ty.sql_type() == SqlType::Char(None);
        let value = if keeps_padding { self.padded(value)? } else { value };
        let value = self
            .without_lost_padding(value, &column.ty.sql_type())
            .and_then(|value| self.in_interval_fields(value, column))
            .and_then(|value| self.convert(value, &column.ty.data_type))?;
        let value = self.fitted_number(value, column)?;
        if column.ty.declared.is_some() {
            enums::check_constant(&value.clone().declared_as(column.ty.declared.clone()))?;
        }
        Ok(value)
    }

    /// An explicit cast. That of an array constructor applies to each element.
    pub(super) fn cast_of(&mut self, expr: &ast::Expr, to: &ast::DataType) -> Result<TypedExpr> {
        let value = match (expr, to) {
            (
                ast::Expr::Array(array),
                ast::DataType::Array(
                    ArrayElemTypeDef::SquareBracket(element, _)
                    | ArrayElemTypeDef::Qualified(element, _),
                ),
            ) if !array.elem.is_empty() => {
                let is_deeper = |item: &ast::Expr| {
                    matches!(item, ast::Expr::Array(_))
                        && !matches!(**element, ast::DataType::Array(_))
                };
                let elements = array
                    .elem
                    .iter()
                    .map(|item| self.cast_of(item, if is_deeper(item) { to } else { element }));
                return elements.collect::<Result<_>>().and_then(|elements| self.array(elements));
            }
            (
                ast::Expr::Value(value),
                ast::DataType::Array(
                    ArrayElemTypeDef::SquareBracket(element, _)
                    | ArrayElemTypeDef::Qualified(element, _),
                ),
            ) if is_object_id(element) => {
                let value = self.literal(&value.value)?;
                let names =
                    parse_column(&DataType::new_list(DataType::Utf8, true), &[value.text()])?
                        .as_list::<i32>()
                        .value(0);
                if !names.is_empty() {
                    let ids = names
                        .as_string::<i32>()
                        .iter()
                        .map(|name| self.cast(TypedExpr::untyped(name), element))
                        .collect::<Result<_>>()?;
                    return self.array(ids);
                }
                value
            }
            (ast::Expr::Value(value), _) => match bits(&value.value)
                .and_then(|digits| i64::from_str_radix(&digits, 2).ok())
            {
                Some(number) if types::arrow_type(to)?.is_integer() => TypedExpr::literal(number),
                _ => self.expr(expr)?,
            },
            _ => self.expr(expr)?,
        };
        self.cast(value, to)
    }

    pub fn cast(&mut self, value: TypedExpr, to: &ast::DataType) -> Result<TypedExpr> {
        let is_text = matches!(&value.expr, Expr::Placeholder(of) if self.inference.beside_text.contains(&of.id))
            && value.is_untyped();
        let value = if is_text { self.convert(value, &DataType::Utf8)? } else { value };
        let value = match types::builtin_type(to) {
            Ok(target) => self.without_lost_padding(value, &target)?,
            Err(_) => value,
        };
        let value = self.cast_to_storage(TypedExpr { domain: None, ..value }, to)?;
        let is_lost = |written: &SqlType| {
            matches!(value.flavor, TypeDetail::Plain)
                && written.storage().is_ok_and(|stored| {
                    SqlType::of(&stored) != *written || leaf(&stored).is_decimal()
                })
        };
        let lost = types::builtin_type(to).ok().filter(is_lost);
        Ok(value.with_detail(lost.map(|written| TypeDetail::Scalar(written.element().clone()))))
    }

    fn cast_to_storage(&mut self, value: TypedExpr, to: &ast::DataType) -> Result<TypedExpr> {
        let value = if matches!(value.flavor, TypeDetail::Scalar(_)) && !value.has_padded_parts() {
            TypedExpr::new(value.expr, value.ty)
        } else {
            value
        };
        let custom = if let ast::DataType::Custom(name, _) = to {
            path(name)?.pop().unwrap_or_default()
        } else {
            String::new()
        };
        let is_function = value
            .expr
            .try_as_col()
            .is_some_and(|column| FUNCTION_COLUMNS.contains(&column.name.as_str()));
        let precision = match (to, custom.as_str()) {
            (ast::DataType::Regclass, _) | (_, "regclass") => {
                return self.object_id(value, "regclass");
            }
            (_, "regtype") => return self.object_id(value, "regtype"),
            (_, "regnamespace") => return self.object_id(value, "regnamespace"),
            (_, "regproc" | "regprocedure") => {
                return if value.is_untyped() {
                    self.call("to_regproc", vec![value])
                } else {
                    Ok(value)
                };
            }
            (_, "oid") if is_function && self.inference.reads_catalog => {
                return Ok(TypedExpr::literal(0u32));
            }
            (_, "regconfig") => return self.text_search_config(value),
            (_, "jsonpath") => {
                return value
                    .text()
                    .map_or(Ok(()), check_path)
                    .and_then(|()| self.convert(value, &DataType::Utf8));
            }
            (ast::DataType::Interval { fields, precision }, _) => {
                return self.interval_with(
                    value,
                    &fields.map(|fields| fields.to_string()).unwrap_or_default(),
                    *precision,
                );
            }
            (ast::DataType::Timestamp(precision, _) | ast::DataType::Time(precision, _), _) => {
                *precision
            }
            _ => None,
        };
        let column = self.binder.declared_type("", to)?;
        self.cast_to_declared(value, column, precision)
    }

    /// An argument or result of a function, in the type of its signature.
    pub(super) fn passed_as(&mut self, value: TypedExpr, of: &UnmodifiedType) -> Result<TypedExpr> {
        let column = ColumnDef::of_type("", self.binder.context.catalog.column_type(of)?);
        let value = self.without_lost_padding(value, &column.ty.sql_type())?;
        if of.identity != TypeIdentity::Storage {
            let value = self.parameter_of_type(value, &column.ty)?;
            let value = self.within_length(TypedExpr { domain: None, ..value }, &column)?;
            let value = self.cast_to_declared(value, column, None)?;
            let is_chars = of.identity == TypeIdentity::Char && value.element_type().is_some();
            return Ok(
                value.with_detail(is_chars.then_some(TypeDetail::Scalar(SqlType::Char(None))))
            );
        }
        let value = self.convert(value, &of.storage)?;
        let is_row = matches!(leaf(&value.ty), DataType::Struct(_));
        Ok(if is_row { value } else { TypedExpr::new(value.expr, value.ty) })
    }

    /// Fails for a text that is too long for a column, as input does. A cast would cut it.
    pub(super) fn within_length(
        &mut self,
        value: TypedExpr,
        column: &ColumnDef,
    ) -> Result<TypedExpr> {
        let Some(length) = column.ty.length else { return Ok(value) };
        let is_too_early = self.binder.for_view && self.binder.context.catalog.is_upgrading();
        refuse(&[(is_too_early, "a check of length in a view during a rolling upgrade")])?;
        let value = self.convert(value, &column.ty.data_type)?;
        let args = vec![value.expr, lit(length.chars as i32), lit(length.type_name())];
        Ok(TypedExpr { expr: internal("eddy_within_length", args), ..value })
    }

    fn cast_to_declared(
        &mut self,
        value: TypedExpr,
        column: ColumnDef,
        precision: Option<u64>,
    ) -> Result<TypedExpr> {
        let Some(domain) = column.ty.domain.clone() else {
            return self
                .cast_to_column(value, column, precision)
                .and_then(|value| checked_fields(&value));
        };
        let (flavor, precision) = (
            TypeDetail::of(&column),
            column
                .ty
                .declared
                .as_ref()
                .and_then(|of| of.precision)
                .filter(|_| !column.ty.data_type.is_nested()),
        );
        let value = self.cast_to_column(value, column, precision.map(u64::from))?;
        in_domain(checked_fields(&TypedExpr { flavor, ..value })?, domain)
    }

    fn cast_to_column(
        &mut self,
        value: TypedExpr,
        column: ColumnDef,
        precision: Option<u64>,
    ) -> Result<TypedExpr> {
        let value = self.parameter_of_type(value, &column.ty)?;
        if column.ty.sql_type() == SqlType::Char(None) {
            return self
                .padded(value)
                .and_then(|value| self.convert(value, &DataType::Utf8))
                .map(TypedExpr::without_own_padding);
        }
        let value = self.in_interval_fields(value, &column)?;
        let target = with_dimensions_of(&value, column.ty.data_type.clone());
        let mut value =
            self.convert(value, &target).and_then(|value| self.fitted_number(value, &column))?;
        if let Some(length) = column.ty.dimensions() {
            value = self
                .call(
                    eddyline_expr::functions::VECTOR_OF,
                    vec![value, TypedExpr::literal(i32::from(length))],
                )
                .and_then(folded)?;
        }
        let TypedExpr { expr, ty, .. } = self.fitted_time_elements(value, &column)?;
        let value = enums::checked(
            TypedExpr::new(expr, ty)
                .declared_as(column.ty.declared.filter(|declared| declared.precision.is_none())),
        )?;
        // A cast truncates text; only assignment refuses what is too long.
        let Some(length) = column.ty.length else { return self.with_precision(value, precision) };
        let cut = self.call(
            if value.ty.is_nested() { "eddy_truncated" } else { "left" },
            vec![value, TypedExpr::literal(length.chars as i32)],
        )?;
        folded(if length.blanks_ignored {
            TypedExpr { flavor: TypeDetail::Char(length.chars), ..self.call("rtrim", vec![cut])? }
        } else {
            cut
        })
    }

    /// An assigned value as its column will store it: rounded, and without excess blanks. The writer
    /// refuses what does not fit.
    pub fn as_stored(&mut self, value: TypedExpr, column: &ColumnDef) -> Result<TypedExpr> {
        let declared = column.ty.declared.as_deref();
        if let Some(row) = declared.filter(|row| is_composite(&value.ty) && !row.fields.is_empty())
        {
            let fields = field_values(&value)?.into_iter().zip(&row.fields);
            let stored = fields.map(|((name, field), of)| Ok((name, self.as_stored(field, of)?)));
            let row = row_of(stored.collect::<Result<_>>()?)?;
            let whole = TypedExpr::new(when(value.expr.is_not_null(), row.expr, None), row.ty);
            return self.convert(whole, &column.ty.data_type);
        }
        let precision = declared.and_then(|of| of.precision);
        let has_modifier = precision.is_some()
            || column.ty.length.is_some()
            || column.ty.interval_fields().is_some()
            || column.ty.numeric_modifier().is_some();
        if !has_modifier {
            return Ok(value);
        }
        let precision = precision.filter(|_| !value.ty.is_nested()).map(u64::from);
        self.cast_to_column(value, column.clone(), precision)
    }

    /// Applies the qualifier of an interval column, which also gives a bare number its unit.
    pub fn in_interval_fields(
        &mut self,
        value: TypedExpr,
        column: &ColumnDef,
    ) -> Result<TypedExpr> {
        match column.ty.interval_fields().filter(|_| !column.ty.data_type.is_nested()) {
            Some(fields) => self.interval_with(value, fields.name(), None),
            None => Ok(value),
        }
    }

    /// Applies the interval fields and the precision of an array's element type.
    fn fitted_time_elements(
        &mut self,
        mut value: TypedExpr,
        column: &ColumnDef,
    ) -> Result<TypedExpr> {
        if value.element_type().is_none() {
            return Ok(value);
        }
        if let Some(fields) = column.ty.interval_fields().filter(|fields| !fields.name().is_empty())
        {
            value = self
                .call("eddy_truncated_intervals", vec![value, TypedExpr::literal(fields.name())])?;
        }
        match column.ty.declared.as_ref().and_then(|declared| declared.precision) {
            Some(digits) => {
                self.call("eddy_rounded_times", vec![value, TypedExpr::literal(i32::from(digits))])
            }
            None => Ok(value),
        }
    }

    /// Applies a precision and scale that the Arrow type does not enforce.
    fn fitted_number(&mut self, value: TypedExpr, column: &ColumnDef) -> Result<TypedExpr> {
        let Some((precision, scale)) = column.ty.numeric_modifier() else { return Ok(value) };
        self.call(
            "eddy_numeric_fit",
            vec![
                value,
                TypedExpr::literal(i32::from(precision)),
                TypedExpr::literal(i32::from(scale)),
            ],
        )
        .and_then(folded)
    }

    pub(super) fn with_precision(
        &mut self,
        value: TypedExpr,
        digits: Option<u64>,
    ) -> Result<TypedExpr> {
        match digits {
            Some(digits @ ..6) => {
                self.call("eddy_round_time", vec![value, TypedExpr::literal(digits as i32)])
            }
            _ => Ok(value),
        }
    }

    pub(super) fn object_id(&mut self, value: TypedExpr, kind: &'static str) -> Result<TypedExpr> {
        let number = match kind {
            _ if value.ty.is_integer() => value,
            _ if value.text().is_some_and(|text| text.parse::<i32>().is_ok()) => {
                self.convert(value, &DataType::Int32)?
            }
            "regclass" => self.call("eddy_to_regclass", vec![value])?,
            _ => self.call(&format!("to_{kind}"), vec![value])?,
        };
        Ok(TypedExpr { flavor: TypeDetail::ObjectId(kind), ..number })
    }
}

/// In PostgreSQL `int[]` has any number of dimensions; here they are part of the type.
pub(super) fn with_dimensions_of(value: &TypedExpr, mut to: DataType) -> DataType {
    fn dimensions(ty: &DataType) -> usize {
        if let DataType::List(element) = ty { 1 + dimensions(element.data_type()) } else { 0 }
    }
    /// As in PostgreSQL.
    const MAX_DIMENSIONS: usize = 6;
    if [&to, &value.ty].iter().any(|ty| pg_types::name(ty).starts_with("map(")) {
        return to;
    }
    let braces =
        |text: &str| text.chars().filter(|c| !c.is_whitespace()).take_while(|c| *c == '{').count();
    let wanted = value.text().map_or(dimensions(&value.ty), braces).min(MAX_DIMENSIONS);
    while (1..wanted).contains(&dimensions(&to)) {
        to = DataType::new_list(to, true);
    }
    to
}

/// A constant as a literal, so that a key lookup recognises it.
pub(super) fn folded(value: TypedExpr) -> Result<TypedExpr> {
    Ok(TypedExpr { expr: constant(&value.expr)?.map_or(value.expr, lit), ..value })
}
