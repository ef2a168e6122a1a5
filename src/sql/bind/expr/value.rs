//! A bound expression with its type, and the keys by which values compare.

use super::coercion::leaf;
use crate::bind::query::{plans, refuse, unsupported};
use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Schema};
use datafusion::logical_expr::{Case, Expr, SortExpr, Volatility, lit};
use datafusion::scalar::ScalarValue;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::walk::WalkTree;
use eddyline_expr::{CompiledExpr, functions, intervals, ordering};
use eddyline_protocol::ColumnType;
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_protocol::{ColumnDef, TextLength};
use eddyline_types::sql_types::NUMERIC;
use eddyline_types::{Result, SqlType};
use sqlparser::ast::{OrderByExpr, OrderByOptions, OrderBySort};
use std::rc::Rc;
use std::sync::Arc;

#[derive(Clone)]
pub struct TypedExpr {
    pub expr: Expr,
    /// `Null` for a string literal, NULL or parameter that takes its type from its context.
    pub ty: DataType,
    pub flavor: TypeDetail,
    /// The domain of a column or a cast. Whatever computes with the value sees the base type.
    pub domain: Option<Arc<eddyline_protocol::domain_type::DomainType>>,
}

/// What PostgreSQL knows about a value beyond its Arrow type.
#[derive(Clone)]
pub enum TypeDetail {
    Plain,
    /// `char(n)`, held without its padding.
    Char(u32),
    /// `regclass`, `regtype` or `regnamespace`: a number that is displayed as a name.
    ObjectId(&'static str),
    /// `int2vector` and `oidvector`: subscripts start at 0, and blanks separate the elements.
    Vector,
    /// A row constructor with its fields as written.
    Row(Rc<[TypedExpr]>),
    /// An enum or a composite value, or an array of them.
    Declared(Arc<DeclaredType>),
    /// A type that computes like the default one of its storage, such as `varchar(n)`, or an array
    /// of it.
    Scalar(SqlType),
}

impl TypeDetail {
    pub fn of(column: &ColumnDef) -> TypeDetail {
        match (&column.ty.declared, column.ty.length) {
            (Some(declared), _) if declared.precision.is_none() => {
                TypeDetail::Declared(declared.clone())
            }
            (_, Some(TextLength { chars, blanks_ignored: true })) => TypeDetail::Char(chars),
            (None, None)
                if column.ty.scalar_type.is_none() && !leaf(&column.ty.data_type).is_decimal() =>
            {
                TypeDetail::Plain
            }
            _ => TypeDetail::Scalar(column.ty.sql_type().element().clone()),
        }
    }

    /// As the result of a function has it.
    pub fn unmodified(self) -> TypeDetail {
        if let TypeDetail::Scalar(of) = self { TypeDetail::Scalar(of.unmodified()) } else { self }
    }
}

impl TypedExpr {
    pub fn new(expr: Expr, ty: DataType) -> Self {
        TypedExpr { expr, ty, flavor: TypeDetail::Plain, domain: None }
    }

    /// A value as a column of a type has it.
    pub fn of_type(expr: Expr, of: &ColumnType) -> Self {
        let value = TypedExpr::new(expr, of.data_type.clone());
        let detail = TypeDetail::of(&ColumnDef::of_type("", of.clone()));
        TypedExpr { domain: of.domain.clone(), ..value.with_detail(Some(detail)) }
    }

    pub fn boolean(expr: Expr) -> Self {
        TypedExpr::new(expr, DataType::Boolean)
    }

    pub fn literal(value: impl Into<ScalarValue>) -> Self {
        let value = value.into();
        TypedExpr {
            ty: value.data_type(),
            expr: lit(value),
            flavor: TypeDetail::Plain,
            domain: None,
        }
    }

    pub fn untyped(text: Option<&str>) -> Self {
        TypedExpr::new(lit(ScalarValue::from(text)), DataType::Null)
    }

    pub fn is_untyped(&self) -> bool {
        self.ty == DataType::Null
    }

    pub fn is_null(&self) -> bool {
        self.expr.as_literal().is_some_and(ScalarValue::is_null)
    }

    /// The text of a string literal.
    pub fn text(&self) -> Option<&str> {
        self.expr.as_literal()?.try_as_str()?
    }

    /// The value of an integer literal.
    pub fn integer(&self) -> Option<i64> {
        i64::try_from(
            self.expr
                .as_literal()
                .filter(|_| self.ty.is_integer())?
                .cast_to(&DataType::Int64)
                .ok()?,
        )
        .ok()
    }

    pub fn element_type(&self) -> Option<&DataType> {
        if let (DataType::List(element), None) = (&self.ty, eddyline_types::map::parts(&self.ty)) {
            Some(element.data_type())
        } else {
            None
        }
    }

    pub fn declared(&self) -> Option<Arc<DeclaredType>> {
        match &self.flavor {
            TypeDetail::Declared(declared) => Some(declared.clone()),
            TypeDetail::Row(values)
                if values.iter().any(|value| {
                    !matches!(value.flavor, TypeDetail::Plain | TypeDetail::Scalar(_))
                        || value.has_padded_parts()
                }) =>
            {
                Some(Arc::new(DeclaredType {
                    fields: values.iter().map(TypedExpr::as_field).collect(),
                    ..DeclaredType::default()
                }))
            }
            _ => None,
        }
    }

    /// The field of a row that holds such values.
    fn as_field(&self) -> ColumnDef {
        let mut field = self.definition("");
        field.ty.scalar_type.take_if(|of| !matches!(of, SqlType::Char(Some(_))));
        field.ty.domain = None;
        field
    }

    /// A column for such values: the inverse of [`TypeDetail::of`].
    pub fn definition(&self, name: &str) -> ColumnDef {
        let length = if let TypeDetail::Char(chars @ 1..) = self.flavor {
            Some(TextLength { chars, blanks_ignored: true })
        } else {
            None
        };
        let scalar_type = match &self.flavor {
            TypeDetail::Scalar(of) => Some(of.clone()),
            TypeDetail::Char(0) => Some(SqlType::Char(None)),
            // A computed number has a precision here, but no declared one.
            _ if leaf(&self.ty).is_decimal() => Some(SqlType::Numeric(None)),
            _ => None,
        };
        let ty = ColumnType {
            length,
            declared: self.declared(),
            scalar_type,
            domain: self.domain.clone(),
            ..ColumnType::new(self.ty.clone())
        };
        ColumnDef::of_type(name, ty)
    }

    /// With the declared type of another value, or of its elements.
    pub fn declared_as(self, declared: Option<Arc<DeclaredType>>) -> Self {
        TypedExpr { flavor: declared.map_or(self.flavor, TypeDetail::Declared), ..self }
    }

    /// What a function that returns this value, an element of it or an array of it passes on.
    pub fn member_detail(&self) -> Option<TypeDetail> {
        match self.flavor {
            // The length says how far elements are padded.
            TypeDetail::Char(length) | TypeDetail::Scalar(SqlType::Char(Some(length)))
                if length > 0 =>
            {
                Some(TypeDetail::Scalar(SqlType::Char(Some(length))))
            }
            TypeDetail::Scalar(_) => Some(self.flavor.clone().unmodified()),
            _ => self.declared().map(TypeDetail::Declared),
        }
    }

    /// The same where the modifier stays: in ARRAY and subscripts.
    pub fn modified_detail(&self) -> Option<TypeDetail> {
        if let TypeDetail::Scalar(_) = self.flavor {
            Some(self.flavor.clone())
        } else {
            self.member_detail()
        }
    }

    pub fn with_detail(self, detail: Option<TypeDetail>) -> Self {
        match detail {
            // An element of an array may have been stored with its padding.
            Some(TypeDetail::Scalar(SqlType::Char(Some(length)))) if self.ty == DataType::Utf8 => {
                TypedExpr {
                    expr: internal("rtrim", vec![self.expr]),
                    flavor: TypeDetail::Char(length),
                    ..self
                }
            }
            Some(TypeDetail::Scalar(SqlType::Char(None))) if self.ty == DataType::Utf8 => {
                let is_trimmed = matches!(self.flavor, TypeDetail::Char(0));
                if is_trimmed { self } else { self.without_own_padding() }
            }
            _ => TypedExpr { flavor: detail.unwrap_or(self.flavor), ..self },
        }
    }

    /// A `bpchar` value, whose padding no length implies, as it is computed with.
    pub fn without_own_padding(self) -> Self {
        TypedExpr { expr: internal("rtrim", vec![self.expr]), flavor: TypeDetail::Char(0), ..self }
    }

    /// The inverse, for a column of a result.
    pub fn with_own_padding(self) -> Self {
        match (&self.flavor, &self.expr) {
            (TypeDetail::Char(0), Expr::ScalarFunction(call)) if call.name() == "rtrim" => {
                TypedExpr {
                    expr: call.args[0].clone(),
                    flavor: TypeDetail::Scalar(SqlType::Char(None)),
                    ..self
                }
            }
            _ => self,
        }
    }

    /// Whether it is an array of `char(n)` or `bpchar`, whose elements may have their padding.
    pub fn is_char_array(&self) -> bool {
        self.element_type().is_some() && matches!(self.flavor, TypeDetail::Scalar(SqlType::Char(_)))
    }

    /// Whether it is an array or a row with `char(n)` inside.
    pub fn has_padded_parts(&self) -> bool {
        match &self.flavor {
            TypeDetail::Row(fields) => fields.iter().any(|field| {
                matches!(field.flavor, TypeDetail::Char(_)) || field.has_padded_parts()
            }),
            _ => self.ty.is_nested() && super::coercion::is_padded(&self.definition("")),
        }
    }

    /// A row constructor as an ordinary composite value.
    pub fn into_whole(self) -> Self {
        if let TypeDetail::Row(_) = self.flavor {
            TypedExpr {
                flavor: self.declared().map_or(TypeDetail::Plain, TypeDetail::Declared),
                ..self
            }
        } else {
            self
        }
    }

    pub fn negated_if(self, negated: bool) -> Self {
        if negated { TypedExpr::boolean(Expr::Not(Box::new(self.expr))) } else { self }
    }

    pub fn is_larger_than(&self, nodes: usize) -> bool {
        eddyline_expr::let_binding::operators(&self.expr, nodes + 1) > nodes
    }

    pub(super) fn within_limits(self) -> Result<Self> {
        if self.is_larger_than(eddyline_expr::let_binding::MAX_OPERATORS) {
            Err(crate::parse::too_deep())
        } else {
            Ok(self)
        }
    }
}

pub fn null(ty: &DataType) -> Result<Expr> {
    ScalarValue::try_from(ty).map(lit).map_err(from_datafusion)
}

pub fn when(condition: Expr, then: Expr, otherwise: Option<Expr>) -> Expr {
    Expr::Case(Case::new(
        None,
        vec![(Box::new(condition), Box::new(then))],
        otherwise.map(Box::new),
    ))
}

/// Calls one of the binder's own functions with arguments of the right types.
pub fn internal(name: &str, args: Vec<Expr>) -> Expr {
    functions::find(name).expect("the binder's functions are registered").call(args)
}

/// Bytes that order as the value does, and from which [`unpack`] restores it.
pub(crate) fn pack(value: Expr) -> Expr {
    internal("eddy_pack", vec![value])
}

pub(crate) fn unpack(packed: Expr, ty: &DataType) -> Result<Expr> {
    Ok(internal("eddy_unpack", vec![null(ty)?, packed]))
}

/// What the engine compares and sorts in place of a value.
pub(crate) fn equality_key(value: TypedExpr) -> Expr {
    match value.ty {
        DataType::Interval(_) => intervals::span(value.expr),
        NUMERIC => ordering::canonical(value.expr),
        ty if ordering::needs_key(&ty) => internal("eddy_sort_key", vec![value.expr]),
        _ => value.expr,
    }
}

pub(crate) fn sort_key(value: TypedExpr, item: &OrderByExpr) -> Result<SortExpr> {
    let OrderByExpr { expr: _, options: OrderByOptions { sort, nulls_first }, with_fill } = item;
    refuse(&[(with_fill.is_some(), "WITH FILL")])?;
    let ascending = match sort {
        None | Some(OrderBySort::Asc) => true,
        Some(OrderBySort::Desc) => false,
        Some(OrderBySort::Using(operator)) => {
            return Err(unsupported(format!("ORDER BY ... USING {operator}")));
        }
    };
    Ok(super::order_key(value)?.sort(ascending, nulls_first.unwrap_or(!ascending)))
}

/// The value of an expression that is the same in every execution.
pub fn constant(expr: &Expr) -> Result<Option<ScalarValue>> {
    let varies = |part: &Expr| match part {
        Expr::ScalarFunction(call) => call.func.signature().volatility != Volatility::Immutable,
        Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::Placeholder(_) => true,
        other => plans::subquery_of(other).is_some(),
    };
    if expr.as_literal().is_some() || expr.has(varies) {
        return Ok(expr.as_literal().cloned());
    }
    let row = RecordBatch::try_new_with_options(
        Arc::new(Schema::empty()),
        Vec::new(),
        &RecordBatchOptions::new().with_row_count(Some(1)),
    )?;
    let values = CompiledExpr::from_logical(expr, row.schema_ref())?.evaluate_strict(&row)?;
    ScalarValue::try_from_array(&values, 0).map(Some).map_err(from_datafusion)
}
