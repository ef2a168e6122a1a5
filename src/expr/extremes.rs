//! `max` and `min` over doubles with Postgres' order: NaN is greater than every number, whatever
//! its sign bit.
//!
//! DataFusion compares with `>` and `<`, to which NaN is neither greater nor less. Here doubles
//! become integers that sort alike, and its own accumulators for integers do the rest.

use arrow::array::{ArrayRef, AsArray, BooleanArray, PrimitiveArray};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, FieldRef, Float32Type, Float64Type, Int32Type, Int64Type,
};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF,
    SetMonotonicity, Signature, StatisticsArgs,
};
use std::sync::Arc;

/// Both functions, under DataFusion's names.
pub fn all() -> Vec<Arc<AggregateUDF>> {
    [max_udaf(), min_udaf()]
        .into_iter()
        .map(|inner| Arc::new(AggregateUDF::from(Extreme { inner })))
        .collect()
}

/// The integer type whose order stands for a double's.
fn ordered_type(of: &DataType) -> Option<DataType> {
    match of {
        DataType::Float32 => Some(DataType::Int32),
        DataType::Float64 => Some(DataType::Int64),
        _ => None,
    }
}

fn ordered64(value: f64) -> i64 {
    let bits =
        if value.is_nan() { f64::NAN.abs().to_bits() } else { value.to_bits() }.cast_signed();
    flip64(bits)
}

/// Its own inverse: the bits of a negative number but for the sign.
fn flip64(bits: i64) -> i64 {
    bits ^ ((bits >> 63).cast_unsigned() >> 1).cast_signed()
}

fn ordered32(value: f32) -> i32 {
    let bits =
        if value.is_nan() { f32::NAN.abs().to_bits() } else { value.to_bits() }.cast_signed();
    flip32(bits)
}

fn flip32(bits: i32) -> i32 {
    bits ^ ((bits >> 31).cast_unsigned() >> 1).cast_signed()
}

fn map<I: ArrowPrimitiveType, O: ArrowPrimitiveType>(
    array: &ArrayRef,
    f: impl Fn(I::Native) -> O::Native,
) -> ArrayRef {
    let mapped: PrimitiveArray<O> = array.as_primitive::<I>().unary(f);
    Arc::new(mapped)
}

fn to_ordered(values: &[ArrayRef]) -> Vec<ArrayRef> {
    let one = |a: &ArrayRef| match a.data_type() {
        DataType::Float32 => map::<Float32Type, Int32Type>(a, ordered32),
        DataType::Float64 => map::<Float64Type, Int64Type>(a, ordered64),
        _ => a.clone(),
    };
    values.iter().map(one).collect()
}

fn from_ordered(array: ArrayRef) -> ArrayRef {
    match array.data_type() {
        DataType::Int32 => {
            map::<Int32Type, Float32Type>(&array, |v| f32::from_bits(flip32(v).cast_unsigned()))
        }
        DataType::Int64 => {
            map::<Int64Type, Float64Type>(&array, |v| f64::from_bits(flip64(v).cast_unsigned()))
        }
        _ => array,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme {
    inner: Arc<AggregateUDF>,
}

/// The arguments with the integer type as the result's.
fn as_ordered<'a>(args: AccumulatorArgs<'a>) -> (AccumulatorArgs<'a>, bool) {
    match ordered_type(args.return_field.data_type()) {
        Some(ordered) => {
            let return_field: FieldRef =
                Arc::new(args.return_field.as_ref().clone().with_data_type(ordered));
            (AccumulatorArgs { return_field, ..args }, true)
        }
        None => (args, false),
    }
}

impl AggregateUDFImpl for Extreme {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arg_types)
    }

    fn coerce_types(&self, arg_types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(arg_types)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let (args, ordered) = as_ordered(args);
        let inner = self.inner.accumulator(args)?;
        Ok(if ordered { Box::new(Ordered(inner)) } else { inner })
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let (args, ordered) = as_ordered(args);
        let inner = self.inner.create_sliding_accumulator(args)?;
        Ok(if ordered { Box::new(Ordered(inner)) } else { inner })
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.inner.groups_accumulator_supported(as_ordered(args).0)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let (args, ordered) = as_ordered(args);
        let inner = self.inner.create_groups_accumulator(args)?;
        Ok(if ordered { Box::new(OrderedGroups(inner)) } else { inner })
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        match ordered_type(args.return_field.data_type()) {
            Some(ordered) => {
                let return_field =
                    Arc::new(args.return_field.as_ref().clone().with_data_type(ordered));
                self.inner.state_fields(StateFieldsArgs { return_field, ..args })
            }
            None => self.inner.state_fields(args),
        }
    }

    fn is_descending(&self) -> Option<bool> {
        self.inner.is_descending()
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.inner.order_sensitivity()
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn value_from_stats(&self, args: &StatisticsArgs) -> Option<ScalarValue> {
        // Statistics of doubles say nothing about NaN.
        if ordered_type(args.return_type).is_some() {
            None
        } else {
            self.inner.value_from_stats(args)
        }
    }

    fn set_monotonicity(&self, data_type: &DataType) -> SetMonotonicity {
        self.inner.inner().set_monotonicity(data_type)
    }
}

#[derive(Debug)]
struct Ordered(Box<dyn Accumulator>);

impl Accumulator for Ordered {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(&to_ordered(values))
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&from_ordered(self.0.evaluate()?.to_array()?), 0)
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.retract_batch(&to_ordered(values))
    }

    fn supports_retract_batch(&self) -> bool {
        self.0.supports_retract_batch()
    }
}

struct OrderedGroups(Box<dyn GroupsAccumulator>);

impl GroupsAccumulator for OrderedGroups {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.0.update_batch(&to_ordered(values), groups, filter, total)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        Ok(from_ordered(self.0.evaluate(emit_to)?))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.0.state(emit_to)
    }

    fn merge_batch(&mut self, values: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.0.merge_batch(values, groups, total)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        self.0.convert_to_state(&to_ordered(values), filter)
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_integers_sort_as_the_doubles_do_and_come_back() {
        let sorted = [
            f64::NEG_INFINITY,
            -1.5,
            -f64::MIN_POSITIVE,
            -0.0,
            0.0,
            1e-300,
            2.0,
            f64::INFINITY,
            f64::NAN,
        ];
        assert!(sorted.map(ordered64).is_sorted_by(|a, b| a < b));
        assert!(sorted.map(|v| ordered32(v as f32)).is_sorted());
        assert_eq!(ordered64(-f64::NAN), ordered64(f64::NAN));
        assert_eq!(ordered32(-f32::NAN), ordered32(f32::NAN));
        for v in &sorted[..8] {
            assert_eq!(
                f64::from_bits(flip64(ordered64(*v)).cast_unsigned()).to_bits(),
                v.to_bits()
            );
            let narrow = *v as f32;
            assert_eq!(
                f32::from_bits(flip32(ordered32(narrow)).cast_unsigned()).to_bits(),
                narrow.to_bits()
            );
        }
    }
}
