//! pgvector's functions and operators of `vector` and `halfvec`.

use super::enums::map_elements;
use super::kernel::{Emit, Float8, Int4, Jsonb, KernelCall, KernelType, Text, functions};
use super::types::ArgType;
use super::{Overload, ResultType};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::Int32Type;
use eddyline_types::vector::VectorType::{Half, Single};
use eddyline_types::vector::{self, DistanceMetric, VectorBuilder, VectorColumn, VectorType};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The embedding function. Planners extract its calls from expressions; the first argument holds
/// the endpoint's options.
pub const EMBEDDING: &str = "openai_embedding";

/// Applies a declared length: `eddy_vector_of(vector, n)`.
pub const VECTOR_OF: &str = "eddy_vector_of";

struct VectorKernel<const IS_HALF: bool>;
type Vector = VectorKernel<false>;
type HalfVector = VectorKernel<true>;

impl<const IS_HALF: bool> VectorKernel<IS_HALF> {
    const OF: VectorType = if IS_HALF { Half } else { Single };
}

impl<const IS_HALF: bool> KernelType for VectorKernel<IS_HALF> {
    const TYPE: ArgType = if IS_HALF { ArgType::HalfVector } else { ArgType::Vector };
    const IS_VARIABLE: bool = true;
    type Item<'a> = &'a [f32];
    type Column<'a> = VectorColumn<'a>;
    type Builder = VectorBuilder;

    fn column(array: &ArrayRef) -> VectorColumn<'_> {
        VectorColumn::new(array)
    }

    fn get<'a>(column: &Self::Column<'a>, row: usize) -> Self::Item<'a> {
        column.value(row)
    }

    fn builder(_rows: usize) -> VectorBuilder {
        VectorBuilder::default()
    }

    fn null(builder: &mut VectorBuilder) {
        builder.push(None);
    }

    fn finish(builder: VectorBuilder) -> ArrayRef {
        Arc::new(builder.finish_as(Self::OF))
    }
}

impl<const IS_HALF: bool> Emit<VectorKernel<IS_HALF>> for Vec<f32> {
    fn emit(mut self, out: &mut VectorBuilder) -> Result<()> {
        let of = VectorKernel::<IS_HALF>::OF;
        self.iter_mut().for_each(|value| *value = of.round(*value));
        if self.iter().any(|value| value.is_infinite()) {
            return Err(out_of_range("overflow"));
        }
        of.check(&self).map(|()| out.push(Some(&self)))
    }
}

fn out_of_range(how: &str) -> Error {
    Error::user(SqlState::NUMERIC_OUT_OF_RANGE, format!("value out of range: {how}"))
}

fn distance(of: VectorType, kind: DistanceMetric, a: &[f32], b: &[f32]) -> Result<f64> {
    of.check_operands(a, b).map(|()| kind.between(a, b))
}

fn squared_distance(of: VectorType, a: &[f32], b: &[f32]) -> Result<f64> {
    of.check_operands(a, b).map(|()| f64::from(vector::squared_l2(a, b)))
}

fn paired(
    of: VectorType,
    a: &[f32],
    b: &[f32],
    combine: impl Fn(f32, f32) -> f32,
) -> Result<Vec<f32>> {
    of.check_operands(a, b).map(|()| a.iter().zip(b).map(|(a, b)| combine(*a, *b)).collect())
}

fn product(of: VectorType, a: &[f32], b: &[f32]) -> Result<Vec<f32>> {
    let is_lost = a.iter().zip(b).any(|(a, b)| of.round(a * b) == 0.0 && *a != 0.0 && *b != 0.0);
    paired(of, a, b, |a, b| a * b)
        .and_then(|all| if is_lost { Err(out_of_range("underflow")) } else { Ok(all) })
}

fn subvector(all: &[f32], start: i32, count: i32) -> Vec<f32> {
    let place = |number: i64| (number - 1).clamp(0, all.len() as i64) as usize;
    all[place(start.into())..place(i64::from(start) + i64::from(count.max(0)))].to_vec()
}

fn misplaced_embedding(_options: eddyline_types::json::Json<'_>, _text: &str) -> Result<Vec<f32>> {
    Err(Error::unsupported("openai_embedding() is not supported here").with_hint(
        "Call it in the select list of a materialized view or sink, or in a SELECT with a \
         constant or a parameter as its text.",
    ))
}

/// The cast to `vector(n)`, also of the elements of an array.
fn of_length(call: &KernelCall<'_>) -> Result<ArrayRef> {
    let dimensions = call.args[1].as_primitive::<Int32Type>().value(0) as usize;
    map_elements(&call.args[0], &|values| {
        VectorColumn::new(values)
            .iter()
            .flatten()
            .try_for_each(|value| vector::check_length(value, dimensions))
            .map(|()| values.clone())
    })
}

fn of_halfvec() -> Vec<Overload> {
    functions! {
        "<->"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::L2, a, b) }
        "<#>"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::InnerProduct, a, b) }
        "<=>"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::Cosine, a, b) }
        "<+>"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::L1, a, b) }
        "+"(a: HalfVector, b: HalfVector) -> HalfVector { paired(Half, a, b, |a, b| a + b) }
        "-"(a: HalfVector, b: HalfVector) -> HalfVector { paired(Half, a, b, |a, b| a - b) }
        "*"(a: HalfVector, b: HalfVector) -> HalfVector { product(Half, a, b) }
        "||"(a: HalfVector, b: HalfVector) -> HalfVector { [a, b].concat() }
        "cosine_distance"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::Cosine, a, b) }
        "inner_product"(a: HalfVector, b: HalfVector) -> Float8 { 0.0 - distance(Half, DistanceMetric::InnerProduct, a, b)? }
        "l1_distance"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::L1, a, b) }
        "l2_distance"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::L2, a, b) }
        "l2_normalize"(a: HalfVector) -> HalfVector { DistanceMetric::Cosine.prepared(a).unwrap_or_else(|| a.to_vec()) }
        "subvector"(a: HalfVector, start: Int4, count: Int4) -> HalfVector { subvector(a, start, count) }
        "vector_dims"(a: HalfVector) -> Int4 { a.len() as i32 }
        "halfvec_l2_squared_distance"(a: HalfVector, b: HalfVector) -> Float8 { squared_distance(Half, a, b) }
        "halfvec_negative_inner_product"(a: HalfVector, b: HalfVector) -> Float8 { distance(Half, DistanceMetric::InnerProduct, a, b) }
        "l2_norm"(a: HalfVector) -> Float8 { vector::norm(a) }
    }
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = functions! {
        "<->"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::L2, a, b) }
        "<#>"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::InnerProduct, a, b) }
        "<=>"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::Cosine, a, b) }
        "<+>"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::L1, a, b) }
        "+"(a: Vector, b: Vector) -> Vector { paired(Single, a, b, |a, b| a + b) }
        "-"(a: Vector, b: Vector) -> Vector { paired(Single, a, b, |a, b| a - b) }
        "*"(a: Vector, b: Vector) -> Vector { product(Single, a, b) }
        "||"(a: Vector, b: Vector) -> Vector { [a, b].concat() }
        "cosine_distance"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::Cosine, a, b) }
        "inner_product"(a: Vector, b: Vector) -> Float8 { 0.0 - distance(Single, DistanceMetric::InnerProduct, a, b)? }
        "l1_distance"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::L1, a, b) }
        "l2_distance"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::L2, a, b) }
        "l2_normalize"(a: Vector) -> Vector { DistanceMetric::Cosine.prepared(a).unwrap_or_else(|| a.to_vec()) }
        "openai_embedding"(options: Jsonb, text: Text) -> Vector { misplaced_embedding(options, text) }
        "subvector"(a: Vector, start: Int4, count: Int4) -> Vector { subvector(a, start, count) }
        "vector_dims"(a: Vector) -> Int4 { a.len() as i32 }
        "vector_l2_squared_distance"(a: Vector, b: Vector) -> Float8 { squared_distance(Single, a, b) }
        "vector_negative_inner_product"(a: Vector, b: Vector) -> Float8 { distance(Single, DistanceMetric::InnerProduct, a, b) }
        "vector_norm"(a: Vector) -> Float8 { vector::norm(a) }
    };
    all.extend(of_halfvec());
    all.push(Overload {
        name: VECTOR_OF,
        args: &[ArgType::Any, ArgType::Int4],
        variadic: false,
        returns: ResultType::Like,
        kernel: of_length,
    });
    all
}
