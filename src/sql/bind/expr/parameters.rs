//! Parameters. An untyped one takes the type of its first use, without modifiers, and has that type
//! in all other uses.

use super::{TypeDetail, TypedExpr};
use crate::bind::query::QueryBinder;
use arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::Placeholder;
use eddyline_protocol::{ColumnDef, ColumnType};
use eddyline_types::sql_types::{TypeIdentity, UnmodifiedType};
use eddyline_types::{Error, Result, SqlState, SqlType};
use std::sync::Arc;

/// The protocol counts parameters in 16 bits.
const MAX_PARAMETERS: usize = 65535;

fn parameter_index(id: &str) -> Result<usize> {
    let number = id
        .strip_prefix('$')
        .and_then(|number| number.parse::<usize>().ok())
        .filter(|n| (1..=MAX_PARAMETERS).contains(n));
    number.map(|number| number - 1).ok_or_else(|| no_parameter(id))
}

fn no_parameter(id: &str) -> Error {
    Error::user(SqlState::UNDEFINED_PARAMETER, format!("there is no parameter {id}"))
}

pub(super) fn parameter(id: &str, ty: Option<DataType>) -> TypedExpr {
    let field = ty.clone().map(|ty| Arc::new(Field::new("", ty, true)));
    TypedExpr::new(
        Expr::Placeholder(Placeholder::new_with_field(id.to_owned(), field)),
        ty.unwrap_or(DataType::Null),
    )
}

impl TypeDetail {
    pub(super) fn identity(&self) -> TypeIdentity {
        match self {
            TypeDetail::Char(_) | TypeDetail::Scalar(SqlType::Char(_)) => TypeIdentity::Char,
            TypeDetail::Declared(of) => of.id.map_or(TypeIdentity::Storage, TypeIdentity::User),
            _ => TypeIdentity::Storage,
        }
    }
}

impl TypedExpr {
    fn untyped_parameter(&self) -> Result<Option<usize>> {
        match &self.expr {
            Expr::Placeholder(of) if self.is_untyped() => parameter_index(&of.id).map(Some),
            _ => Ok(None),
        }
    }
}

impl QueryBinder<'_> {
    /// `$n` of the statement, or of the function whose body is being bound.
    pub(super) fn placeholder(&mut self, id: &str) -> Result<TypedExpr> {
        let index = parameter_index(id)?;
        if let Some(function) = &self.function {
            let (depth, argument) = function.numbered(index).ok_or_else(|| no_parameter(id))?;
            return self.imported(depth, argument);
        }
        let known = &mut self.inference.parameters;
        known.resize(known.len().max(index + 1), None);
        self.parameter_at(index)
    }

    fn parameter_at(&mut self, index: usize) -> Result<TypedExpr> {
        let known = self.inference.parameters[index].as_ref();
        let value = parameter(&format!("${}", index + 1), known.map(|of| of.storage.clone()));
        let Some(known) = known.filter(|of| of.identity != TypeIdentity::Storage) else {
            return Ok(value);
        };
        let mut ty = self.binder.context.catalog.column_type(known)?;
        // A domain rounds its values. Its length and constraints are checked where one is stored.
        let is_rounded = ty.domain.take().is_some() && ty.length.is_none();
        if ty.length.is_some() {
            ty = self.binder.context.catalog.column_type(&ty.unmodified())?;
        }
        let value = TypedExpr::of_type(value.expr, &ty);
        if is_rounded { self.as_stored(value, &ColumnDef::of_type("", ty)) } else { Ok(value) }
    }

    /// Gives an untyped parameter a type, unless another use has done so meanwhile. Any other value
    /// stays as it is.
    pub(super) fn parameter_as(
        &mut self,
        value: TypedExpr,
        storage: &DataType,
        identity: TypeIdentity,
    ) -> Result<TypedExpr> {
        let Some(index) = value.untyped_parameter()? else { return Ok(value) };
        self.inference.parameters[index]
            .get_or_insert_with(|| UnmodifiedType::new(storage, identity));
        self.parameter_at(index)
    }

    /// The same for one that is cast to a type, or assigned to a column.
    pub(super) fn parameter_of_type(
        &mut self,
        value: TypedExpr,
        of: &ColumnType,
    ) -> Result<TypedExpr> {
        self.parameter_as(value, &of.data_type, of.unmodified().identity)
    }

    /// An untyped value becomes text.
    pub fn typed(&mut self, value: TypedExpr) -> Result<TypedExpr> {
        match value.untyped_parameter()? {
            Some(index) => {
                self.inference.guessed.push(index);
                Ok(parameter(&format!("${}", index + 1), Some(DataType::Utf8)))
            }
            None if value.is_untyped() => self.convert(value, &DataType::Utf8),
            None => Ok(value),
        }
    }
}
