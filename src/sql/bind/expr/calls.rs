//! Function calls: their syntax, which kind of function a name means, and overload resolution.

use super::{TypeDetail, TypedExpr};
use crate::bind::names::{SYSTEM_SCHEMAS, folded, is_string};
use crate::bind::output;
use crate::bind::query::{QueryBinder, refuse, unsupported};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{Expr, ReturnFieldArgs, ScalarUDF, cast, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::let_binding::{must_not_be_copied, without_copies};
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::{functions, registry};
use eddyline_types::sql_types::{is_json, legacy_storage, with_any_scale};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{
    self, Expr as Sql, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    OrderByExpr,
};
use std::borrow::Cow;
use std::sync::Arc;

/// The parts of a call that PostgreSQL has, and IGNORE NULLS.
#[derive(Default)]
pub(super) struct CallSyntax<'a> {
    pub args: &'a [FunctionArg],
    pub is_star: bool,
    pub distinct: bool,
    pub order_by: &'a [OrderByExpr],
    pub within_group: &'a [OrderByExpr],
    pub filter: Option<&'a Sql>,
    pub over: Option<&'a ast::WindowType>,
    pub ignores_nulls: bool,
}

impl<'a> CallSyntax<'a> {
    fn of(call: &'a ast::Function) -> Result<Self> {
        let ast::Function {
            name: _,
            uses_odbc_syntax: _,
            parameters,
            args,
            filter,
            null_treatment,
            over,
            within_group,
        } = call;
        refuse(&[(*parameters != FunctionArguments::None, "a second argument list")])?;
        let ignores_nulls = *null_treatment == Some(ast::NullTreatment::IgnoreNulls);
        let mut syntax = CallSyntax {
            within_group,
            filter: filter.as_deref(),
            over: over.as_ref(),
            ignores_nulls,
            ..CallSyntax::default()
        };
        let ast::FunctionArgumentList { duplicate_treatment, args, clauses } = match args {
            FunctionArguments::None => return Ok(syntax),
            FunctionArguments::Subquery(_) => {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    "a subquery as an argument needs its own parentheses",
                ));
            }
            FunctionArguments::List(list) => list,
        };
        syntax.distinct = *duplicate_treatment == Some(ast::DuplicateTreatment::Distinct);
        syntax.is_star =
            matches!(args.as_slice(), [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)]);
        syntax.args = if syntax.is_star { &[] } else { args };
        for clause in clauses {
            match clause {
                FunctionArgumentClause::OrderBy(items) => syntax.order_by = items,
                FunctionArgumentClause::IgnoreOrRespectNulls(how) => {
                    syntax.ignores_nulls = *how == ast::NullTreatment::IgnoreNulls
                }
                other => return Err(unsupported(format!("{other} in a function call"))),
            }
        }
        Ok(syntax)
    }

    /// The first part that only aggregates take.
    pub fn aggregate_part(&self) -> Option<&'static str> {
        let parts = [
            (self.is_star, "*"),
            (self.distinct, "DISTINCT"),
            (!self.order_by.is_empty(), "ORDER BY"),
            (!self.within_group.is_empty(), "WITHIN GROUP"),
            (self.filter.is_some(), "FILTER"),
        ];
        parts.into_iter().find(|(present, _)| *present).map(|(_, part)| part)
    }

    pub fn check_scalar(&self, name: &str) -> Result<()> {
        match self
            .aggregate_part()
            .or(self.over.map(|_| "OVER"))
            .or(self.ignores_nulls.then_some("IGNORE NULLS"))
        {
            Some(part) => Err(not_an_aggregate(part, name)),
            None => Ok(()),
        }
    }
}

pub(super) fn not_an_aggregate(part: &str, name: &str) -> Error {
    Error::user(
        SqlState::WRONG_OBJECT_TYPE,
        format!("{part} specified, but {name} is not an aggregate function"),
    )
}

pub(crate) fn call_syntax(name: ast::ObjectName, args: Vec<FunctionArg>) -> ast::Function {
    let args = FunctionArguments::List(ast::FunctionArgumentList {
        duplicate_treatment: None,
        args,
        clauses: Vec::new(),
    });
    let (parameters, within_group) = (FunctionArguments::None, Vec::new());
    ast::Function {
        name,
        uses_odbc_syntax: false,
        parameters,
        args,
        filter: None,
        null_treatment: None,
        over: None,
        within_group,
    }
}

/// An argument and its name.
fn argument(arg: &FunctionArg) -> Result<(Option<String>, Cow<'_, Sql>)> {
    let invalid =
        || Error::user(SqlState::SYNTAX_ERROR, format!("syntax error at or near \"{arg}\""));
    let (name, value) = match arg {
        FunctionArg::Unnamed(value) => (None, value),
        FunctionArg::Named { name, arg, operator: _ } if !is_string(name) => {
            (Some(folded(name)), arg)
        }
        FunctionArg::Named { .. } | FunctionArg::ExprNamed { .. } => return Err(invalid()),
    };
    match value {
        FunctionArgExpr::Expr(expr) => Ok((name, Cow::Borrowed(expr))),
        FunctionArgExpr::QualifiedWildcard(table) => Ok((
            name,
            Cow::Owned(Sql::QualifiedWildcard(
                table.clone(),
                ast::helpers::attached_token::AttachedToken::empty(),
            )),
        )),
        FunctionArgExpr::Wildcard | FunctionArgExpr::WildcardWithOptions(_) => Err(invalid()),
    }
}

fn no_such_parameter(function: &str, name: &str) -> Error {
    Error::user(
        SqlState::UNDEFINED_FUNCTION,
        format!("function {function} has no argument \"{name}\""),
    )
}

/// The arguments of a construct that looks like a call.
pub(crate) fn plain_arguments(call: &ast::Function) -> Result<Vec<Sql>> {
    let (syntax, function) = (CallSyntax::of(call)?, call.name.to_string());
    syntax.check_scalar(&function)?;
    let positional = |arg: &FunctionArg| match argument(arg)? {
        (None, value) => Ok(value.into_owned()),
        (Some(name), _) => Err(no_such_parameter(&function, &name)),
    };
    syntax.args.iter().map(positional).collect()
}

/// The parameters of the built-in functions that name them, with their defaults as SQL.
fn named_parameters(function: &str) -> Vec<(&'static str, Option<&'static str>)> {
    match function {
        "make_interval" => ["years", "months", "weeks", "days", "hours", "mins", "secs"]
            .map(|name| (name, Some("0")))
            .into(),
        "make_date" => ["year", "month", "day"].map(|name| (name, None)).into(),
        "jsonb_set" => vec![
            ("jsonb_in", None),
            ("path", None),
            ("replacement", None),
            ("create_if_missing", Some("true")),
        ],
        "jsonb_set_lax" => {
            [named_parameters("jsonb_set"), vec![("null_value_treatment", Some("'use_json_null'"))]]
                .concat()
        }
        "jsonb_insert" => vec![
            ("jsonb_in", None),
            ("path", None),
            ("replacement", None),
            ("insert_after", Some("false")),
        ],
        _ if function.starts_with("jsonb_path_") => {
            vec![
                ("target", None),
                ("path", None),
                ("vars", Some("'{}'")),
                ("silent", Some("false")),
            ]
        }
        _ => Vec::new(),
    }
}

/// Whether the result consists of values or elements of the arguments, and so has their declared
/// type.
fn returns_its_input(function: &str, args: &[TypedExpr]) -> bool {
    match function {
        "array_append" | "array_prepend" | "array_cat" | "array_remove" | "array_replace"
        | "array_fill" | "trim_array" => true,
        "eddy_element" | "eddy_slice" | "nullif" => true,
        "unnest" => args.len() == 1,
        "->" | "#>" => args.iter().all(|arg| arg.declared().is_none()),
        "||" => args.iter().any(|arg| arg.element_type().is_some()),
        _ => false,
    }
}

pub(super) fn types_of(args: &[TypedExpr]) -> Vec<DataType> {
    args.iter().map(|arg| arg.ty.clone()).collect()
}

pub(super) fn fields_of(args: &[TypedExpr]) -> Vec<FieldRef> {
    args.iter().map(|arg| Arc::new(Field::new("", arg.ty.clone(), true))).collect()
}

/// The arguments in the types that a DataFusion signature asks for.
pub(super) fn as_fields(args: Vec<TypedExpr>, fields: &[FieldRef]) -> Vec<Expr> {
    let one = |(arg, field): (TypedExpr, &FieldRef)| {
        if arg.ty == *field.data_type() {
            arg.expr
        } else {
            cast(arg.expr, field.data_type().clone())
        }
    };
    args.into_iter().zip(fields).map(one).collect()
}

/// A float that DataFusion has computed, as it compares. Its NaN may have a sign, and would then
/// sort first. Our own addition gives the one NaN, and no negative zero.
pub(super) fn with_one_nan(value: TypedExpr) -> TypedExpr {
    let zero = match value.ty {
        DataType::Float64 => lit(0f64),
        DataType::Float32 => lit(0f32),
        _ => return value,
    };
    TypedExpr { expr: Arithmetic::Add.call(value.expr, zero), ..value }
}

/// An argument with its name, if the call gives one.
pub(super) type WrittenArgument = (Option<String>, TypedExpr);

impl QueryBinder<'_> {
    pub(super) fn function_call(&mut self, call: &ast::Function) -> Result<TypedExpr> {
        let qualified = self.binder.qualified(&call.name)?;
        let name = qualified.name.as_str();
        match (name, &call.args) {
            ("array", FunctionArguments::Subquery(query)) => {
                return self.query(query).and_then(|rows| self.array_of(rows));
            }
            ("row", _) => return self.row_constructor(&plain_arguments(call)?),
            _ => {}
        }
        let syntax = CallSyntax::of(call)?;
        let references = self.level().references.len();
        if let Some((function, args)) = self.user_call(&call.name, syntax.args)? {
            if let Some(routine) = eddyline_protocol::function::Routine::of(&function) {
                return self.procedural_call(routine, args, &syntax, references);
            }
            return syntax.check_scalar(name).and_then(|()| self.function_value(&function, args));
        }
        if let [
            fixed @ ..,
            FunctionArg::Unnamed(FunctionArgExpr::Expr(Sql::Prefixed { prefix, value })),
        ] = syntax.args
            && prefix.value == "VARIADIC"
        {
            syntax.check_scalar(name)?;
            return self
                .arguments(name, fixed, &[])
                .and_then(|fixed| self.variadic(name, fixed, value));
        }
        if let (
            "normalize",
            [text, FunctionArg::Unnamed(FunctionArgExpr::Expr(Sql::Identifier(form)))],
        ) = (name, syntax.args)
        {
            let args = [
                self.arguments(name, std::slice::from_ref(text), &[])?,
                vec![TypedExpr::literal(form.value.to_uppercase())],
            ]
            .concat();
            return syntax.check_scalar(name).and_then(|()| self.call(name, args));
        }
        let is_positional = syntax.args.iter().all(|arg| matches!(arg, FunctionArg::Unnamed(_)));
        let args = self.arguments(
            name,
            syntax.args,
            &if is_positional { Vec::new() } else { named_parameters(name) },
        )?;
        // The binder's own functions trust their arguments.
        if name.starts_with("eddy_")
            && (functions::find(name).is_some() || name.starts_with("eddy_numeric_"))
        {
            return Err(unknown(name, &types_of(&args)));
        }
        let is_of_extension = |schema: &str| {
            schema == "public"
                && (functions::extensions::has_function(name) || name == "gen_random_uuid")
        };
        if let Some(schema) = qualified
            .schema
            .as_deref()
            .filter(|schema| !SYSTEM_SCHEMAS.contains(schema) && !is_of_extension(schema))
        {
            return Err(unknown(&format!("{schema}.{name}"), &types_of(&args)));
        }
        let is_window = registry::window(name).is_some()
            && syntax.within_group.is_empty()
            && !name.starts_with("eddy_");
        match syntax.over {
            Some(over) if is_window => self.window_function(name, args, &syntax, over),
            _ if super::aggregates::is_aggregate(name, &syntax) => {
                if syntax.over.is_none() {
                    self.level().references.truncate(references);
                }
                self.aggregate_function(name, args, &syntax)
            }
            None if is_window => Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("window function {name} requires an OVER clause"),
            )),
            // `f(row)` is `row.f`.
            _ if matches!(args.as_slice(), [TypedExpr { ty: DataType::Struct(fields), .. }] if fields.find(name).is_some())
                && self.binder.scalar_function(name).is_none() =>
            {
                syntax.check_scalar(name).and_then(|()| self.field(args[0].clone(), name))
            }
            _ => self.call(name, args).and_then(|value| syntax.check_scalar(name).map(|()| value)),
        }
    }

    pub(super) fn written_arguments(
        &mut self,
        args: &[FunctionArg],
    ) -> Result<Vec<WrittenArgument>> {
        let bind = |arg| argument(arg).and_then(|(name, value)| Ok((name, self.expr(&value)?)));
        args.iter().map(bind).collect()
    }

    fn arguments(
        &mut self,
        function: &str,
        args: &[FunctionArg],
        parameters: &[(&str, Option<&str>)],
    ) -> Result<Vec<TypedExpr>> {
        let written = self.written_arguments(args)?;
        self.placed_arguments(function, written, parameters)
    }

    /// Puts arguments in the order of `parameters`, which are names with optional defaults.
    pub(super) fn placed_arguments(
        &mut self,
        function: &str,
        written: Vec<WrittenArgument>,
        parameters: &[(&str, Option<&str>)],
    ) -> Result<Vec<TypedExpr>> {
        let mut values: Vec<Option<TypedExpr>> = vec![None; written.len().max(parameters.len())];
        for (position, (name, value)) in written.into_iter().enumerate() {
            let find = |name: String| {
                parameters
                    .iter()
                    .position(|(known, _)| *known == name)
                    .ok_or_else(|| no_such_parameter(function, &name))
            };
            if values[name.map_or(Ok(position), find)?].replace(value).is_some() {
                return Err(Error::user(
                    SqlState::SYNTAX_ERROR,
                    format!("an argument of {function} is given more than once"),
                ));
            }
        }
        let complete = |(at, value): (usize, Option<TypedExpr>)| match (
            value,
            parameters.get(at).copied().unwrap_or_default(),
        ) {
            (Some(value), _) => Ok(value),
            (None, (_, Some(default))) => self.expr(&crate::bind::parse_stored_expr(default)?),
            (None, (name, None)) => Err(Error::user(
                SqlState::UNDEFINED_FUNCTION,
                format!("function {function} needs argument \"{name}\""),
            )),
        };
        values.into_iter().enumerate().map(complete).collect()
    }

    fn variadic(&mut self, name: &str, mut args: Vec<TypedExpr>, array: &Sql) -> Result<TypedExpr> {
        if let Sql::Array(ast::Array { elem, named: _ }) = array {
            args.extend(self.exprs(elem)?);
            return self.call(name, args);
        }
        let array = self.expr(array)?;
        match (name, args.pop(), args.is_empty()) {
            ("concat", None, _) => {
                self.call("array_to_string", vec![array, TypedExpr::literal("")])
            }
            ("format", Some(template), true) => self.call("eddy_format", vec![template, array]),
            ("json_build_array", None, _) => {
                self.flattened(array).and_then(|all| self.call("eddy_json_build_array", vec![all]))
            }
            ("jsonb_build_array", None, _) => {
                self.flattened(array).and_then(|all| self.call("to_jsonb", vec![all]))
            }
            ("concat_ws", Some(separator), true) => {
                self.call("array_to_string", vec![array, separator])
            }
            ("jsonb_extract_path" | "json_extract_path", Some(json), true) => {
                self.call("#>", vec![json, array])
            }
            ("jsonb_extract_path_text" | "json_extract_path_text", Some(json), true) => {
                self.call("#>>", vec![json, array])
            }
            _ => Err(unsupported(format!("VARIADIC with a computed array in {name}()"))),
        }
    }

    /// Calls a built-in scalar or set-returning function, or an operator.
    pub fn call(&mut self, name: &str, args: Vec<TypedExpr>) -> Result<TypedExpr> {
        let declared = args.iter().find_map(TypedExpr::declared).map(TypeDetail::Declared);
        let detail = declared
            .or_else(|| args.iter().find_map(TypedExpr::member_detail))
            .filter(|_| returns_its_input(name, &args));
        let adds_no_element = matches!(name, "unnest" | "array_remove" | "trim_array");
        let is_char = args.iter().any(|arg| matches!(arg.flavor, TypeDetail::Char(_)));
        let detail = if matches!(name, "eddy_element" | "eddy_slice") {
            args.first().and_then(TypedExpr::modified_detail)
        } else if adds_no_element {
            detail
        } else {
            detail.filter(|_| !is_char).map(TypeDetail::unmodified)
        };
        let expand = |binder: &mut Self, mut args: Vec<TypedExpr>| {
            binder.builtin(name, &mut args)?.map_or_else(|| binder.registered(name, args), Ok)
        };
        let is_lazy = name == "coalesce";
        let value = if is_lazy { expand(self, args) } else { self.evaluating_once(args, expand) }?;
        Ok(value.with_detail(detail))
    }

    /// The result of `expand`, which needs all the operands and may use one several times.
    pub(super) fn evaluating_once(
        &mut self,
        operands: Vec<TypedExpr>,
        expand: impl FnOnce(&mut Self, Vec<TypedExpr>) -> Result<TypedExpr>,
    ) -> Result<TypedExpr> {
        if !operands.iter().any(|operand| must_not_be_copied(&operand.expr)) {
            return expand(self, operands);
        }
        let value = expand(self, operands.clone())?;
        let operands = Vec::from_iter(operands.iter().map(|operand| &operand.expr));
        Ok(TypedExpr { expr: without_copies(value.expr, &operands), ..value })
    }

    /// [`QueryBinder::call`] without the special forms.
    pub(super) fn registered(&mut self, name: &str, args: Vec<TypedExpr>) -> Result<TypedExpr> {
        self.inference.has_side_effects |= crate::side_effects::function_has_side_effects(name);
        let Some(function) = self.binder.scalar_function(name) else {
            refuse(&[(
                self.binder.context.system.scalar_function(name).is_some(),
                &format!("{name}() in a view or sink"),
            )])?;
            let (error, names) = (unknown(name, &types_of(&args)), registry::callable_names());
            let aggregates = registry::session_state().aggregate_functions().keys();
            return Err(
                match output::nearest(name, names.iter().chain(aggregates).map(String::as_str)) {
                    Some(near) => error.with_hint(format!("Perhaps you meant \"{near}\".")),
                    None => error,
                },
            );
        };
        self.apply(&function, args)
    }

    pub(super) fn apply(
        &mut self,
        function: &Arc<ScalarUDF>,
        mut args: Vec<TypedExpr>,
    ) -> Result<TypedExpr> {
        if functions::is_registered(function) {
            for arg in args.iter_mut().filter(|arg| matches!(arg.flavor, TypeDetail::ObjectId(_))) {
                *arg = self.displayed(arg.clone())?;
            }
        }
        let Some(choice) = functions::resolve_call(function, &types_of(&args)).transpose()? else {
            return self.apply_by_signature(function, args);
        };
        // An untyped argument keeps its own scale, whatever that of the others is.
        let is_rounded =
            |(arg, to): (&TypedExpr, &DataType)| arg.is_untyped() && with_any_scale(to) != *to;
        if args.iter().zip(&choice.args).any(is_rounded)
            && args.iter().any(|arg| with_any_scale(&arg.ty) != arg.ty)
        {
            for arg in args.iter_mut().filter(|arg| with_any_scale(&arg.ty) != arg.ty) {
                *arg = self.convert(arg.clone(), &with_any_scale(&arg.ty))?;
            }
            return self.apply(function, args);
        }
        let prints = choice.result == DataType::Utf8 || is_json(&choice.result);
        let one = |(arg, to): (TypedExpr, &DataType)| {
            let arg = self.convert(arg, to)?;
            Ok(if prints { self.in_session_zone(arg)?.expr } else { arg.expr })
        };
        let args: Vec<Expr> = args.into_iter().zip(&choice.args).map(one).collect::<Result<_>>()?;
        let name = function.name();
        if self.binder.for_view
            && args.len() > 1
            && (name.contains('~') || name.contains("regexp_") || name == "similar_to")
        {
            // A bad constant pattern would fail every row.
            super::constant(&function.call([&[TypedExpr::literal("").expr], &args[1..]].concat()))?;
        }
        if name.contains("jsonb_path_") || matches!(name, "@?" | "@@") {
            args.get(1)
                .and_then(|path| path.as_literal()?.try_as_str()?)
                .map_or(Ok(()), functions::check_path)?;
        }
        Ok(TypedExpr::new(function.call(args), choice.result))
    }

    /// A function with a DataFusion signature in place of a list of overloads.
    fn apply_by_signature(
        &mut self,
        function: &Arc<ScalarUDF>,
        args: Vec<TypedExpr>,
    ) -> Result<TypedExpr> {
        let written = types_of(&args);
        let mismatch = |error: DataFusionError| match error {
            ours @ DataFusionError::External(_) => from_datafusion(ours),
            _ => unknown(function.name().trim_start_matches("eddy_"), &written),
        };
        let open_null = |arg: TypedExpr| {
            if arg.is_untyped() && arg.is_null() {
                Ok(TypedExpr::new(Expr::default(), DataType::Null))
            } else {
                self.typed(arg)
            }
        };
        let mut args = args.into_iter().map(open_null).collect::<Result<Vec<_>>>()?;
        // DataFusion's own functions take a NUMERIC for bytes. Those that compute or compare get a
        // decimal instead.
        let name = function.name();
        let compares = name.strip_prefix("array_").is_some_and(|rest| {
            ["distinct", "union", "intersect", "except", "has", "remove", "replace"]
                .iter()
                .any(|verb| rest.starts_with(*verb))
        });
        if !name.starts_with("eddy_")
            && (compares || fields_with_udf(&fields_of(&args), function.as_ref()).is_err())
        {
            for arg in args.iter_mut().filter(|arg| legacy_storage(&arg.ty) != arg.ty) {
                *arg = self.convert(arg.clone(), &legacy_storage(&arg.ty))?;
            }
        }
        let arg_fields =
            &fields_with_udf(&fields_of(&args), function.as_ref()).map_err(mismatch)?;
        let args = as_fields(args, arg_fields);
        let scalar_arguments = &args.iter().map(Expr::as_literal).collect::<Vec<_>>();
        let result = function
            .return_field_from_args(ReturnFieldArgs { arg_fields, scalar_arguments })
            .map_err(mismatch)?;
        let value = TypedExpr::new(function.call(args), result.data_type().clone());
        self.in_sql_type(if name.starts_with("eddy_") { value } else { with_one_nan(value) })
    }

    /// DataFusion's functions return unsigned counts, nanoseconds and other kinds of strings.
    pub(super) fn in_sql_type(&mut self, value: TypedExpr) -> Result<TypedExpr> {
        let to = match &value.ty {
            DataType::UInt64 => ArgType::Int8,
            DataType::UInt32 => ArgType::Int4,
            DataType::Timestamp(_, Some(_)) => ArgType::Timestamptz,
            DataType::Timestamp(_, None) => ArgType::Timestamp,
            DataType::LargeUtf8 => ArgType::Text,
            _ => return Ok(value),
        };
        self.convert(value, &to.arrow())
    }
}
