//! `sum` for queries and window frames. It adds `numeric` values itself, because DataFusion knows
//! neither their scales nor NaN.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::error::DataFusionError;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF,
    Signature, Volatility,
};
use eddyline_types::numeric::{self, NUMERIC, Numeric, NumericReader, NumericSum};
use std::collections::HashMap;
use std::sync::Arc;

pub(crate) fn function() -> Arc<AggregateUDF> {
    Arc::new(
        SumFunction {
            inner: sum_udaf(),
            signature: Signature::user_defined(Volatility::Immutable),
        }
        .into(),
    )
}

fn external(error: eddyline_types::Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

fn is_own(of: &DataType) -> bool {
    matches!(*of, NUMERIC | DataType::Decimal128(..))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SumFunction {
    inner: Arc<AggregateUDF>,
    signature: Signature,
}

impl AggregateUDFImpl for SumFunction {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if types == [NUMERIC] {
            return Ok(types.to_vec());
        }
        let fields =
            Vec::from_iter(types.iter().map(|of| Arc::new(Field::new("", of.clone(), true))));
        Ok(fields_with_udf(&fields, self.inner.as_ref())?
            .iter()
            .map(|field| field.data_type().clone())
            .collect())
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        if types == [NUMERIC] { Ok(NUMERIC) } else { self.inner.return_type(types) }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.inner.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if is_own(args.return_type()) {
            Ok(Box::new(FrameSum::new(&args, false)))
        } else {
            self.inner.accumulator(args)
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if is_own(args.return_type()) {
            Ok(Box::new(FrameSum::new(&args, true)))
        } else {
            self.inner.create_sliding_accumulator(args)
        }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        !args.is_distinct
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        match args.return_type().clone() {
            output if is_own(&output) => Ok(Box::new(GroupSums { output, sums: Vec::new() })),
            _ => self.inner.create_groups_accumulator(args),
        }
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

/// Adds the selected rows to the sums of their groups.
fn accumulate(
    sums: &mut [Option<Numeric>],
    values: &dyn Array,
    selected: Option<&NullBuffer>,
    group_of: impl Fn(usize) -> usize,
) -> Result<()> {
    let reader = NumericReader::new(values).map_err(external)?;
    for row in
        (0..values.len()).filter(|row| selected.is_none_or(|selected| selected.is_valid(*row)))
    {
        let sum = &mut sums[group_of(row)];
        if !sum.as_mut().is_some_and(|sum| reader.add_narrow(row, sum)) {
            *sum = Some(sum.take().unwrap_or_default().add(&reader.get(row)).map_err(external)?);
        }
    }
    Ok(())
}

/// The rows that are not NULL and pass a filter.
fn selection(values: &dyn Array, filter: Option<&BooleanArray>) -> Option<NullBuffer> {
    let passes = filter.and_then(|filter| {
        NullBuffer::union(Some(&filter.values().clone().into()), filter.nulls())
    });
    NullBuffer::union(values.nulls(), passes.as_ref())
}

struct GroupSums {
    output: DataType,
    sums: Vec<Option<Numeric>>,
}

impl GroupsAccumulator for GroupSums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.sums.resize(count, None);
        accumulate(&mut self.sums, &values[0], selection(&values[0], filter).as_ref(), |row| {
            groups[row]
        })
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.update_batch(states, groups, None, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        numeric::collect(emit_to.take_needed(&mut self.sums).into_iter().map(Ok), &self.output)
            .map_err(external)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit_to)?])
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let all = crate::assignment::assign(&values[0], &self.output).map_err(external)?;
        let Some(selected) = selection(&all, filter) else { return Ok(vec![all]) };
        Ok(vec![arrow::compute::nullif(&all, &BooleanArray::new(!selected.inner(), None))?])
    }

    fn size(&self) -> usize {
        self.sums.capacity() * size_of::<Numeric>()
    }
}

/// The sum of one group or frame.
#[derive(Debug)]
struct FrameSum {
    output: DataType,
    sum: NumericSum,
    is_sliding: bool,
    /// For DISTINCT: how often each value occurs.
    occurrences: Option<HashMap<Numeric, i64>>,
}

impl FrameSum {
    fn new(args: &AccumulatorArgs, is_sliding: bool) -> Self {
        FrameSum {
            output: args.return_type().clone(),
            sum: NumericSum::default(),
            is_sliding,
            occurrences: args.is_distinct.then(HashMap::new),
        }
    }

    fn add(&mut self, values: &dyn Array, weight: i64) -> Result<()> {
        if !self.is_sliding && self.occurrences.is_none() {
            let mut total = [None];
            accumulate(&mut total, values, values.nulls(), |_| 0)?;
            total.iter().flatten().for_each(|total| self.sum.add(total, weight));
            return Ok(());
        }
        let reader = NumericReader::new(values).map_err(external)?;
        for value in
            (0..values.len()).filter(|row| values.is_valid(*row)).map(|row| reader.get(row))
        {
            let is_repeated = self.occurrences.as_mut().is_some_and(|occurrences| {
                let count = occurrences.entry(value.clone()).or_default();
                *count += weight;
                *count != 0 && *count != weight
            });
            if !is_repeated {
                self.sum.add(&value, weight);
            }
        }
        Ok(())
    }
}

impl Accumulator for FrameSum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], 1)
    }

    fn supports_retract_batch(&self) -> bool {
        self.is_sliding
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], -1)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        match states[0].as_list_opt::<i32>() {
            Some(lists) => lists.iter().flatten().try_for_each(|values| self.add(&values, 1)),
            None => self.add(&states[0], 1),
        }
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Some(occurrences) = &self.occurrences else { return Ok(vec![self.evaluate()?]) };
        let values = numeric::collect(occurrences.keys().cloned().map(Some).map(Ok), &self.output)
            .map_err(external)?;
        Ok(vec![
            datafusion::common::utils::SingleRowListArrayBuilder::new(values).build_list_scalar(),
        ])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(
            &numeric::collect([self.sum.total()], &self.output).map_err(external)?,
            0,
        )
    }

    fn size(&self) -> usize {
        size_of::<Self>()
            + self
                .occurrences
                .as_ref()
                .map_or(0, |occurrences| occurrences.capacity() * size_of::<(Numeric, i64)>())
    }
}
