//! Ordered-set aggregates: `mode()` and `percentile_disc(fraction)` WITHIN GROUP (ORDER BY ...).

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, new_empty_array};
use arrow::compute::{SortOptions, concat, filter, is_not_null, sort_to_indices, take};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use arrow_row::{RowConverter, SortField};
use datafusion::common::{Result, ScalarValue};
use datafusion::error::DataFusionError;
use datafusion::functions_aggregate::percentile_cont::percentile_cont_udaf;
use datafusion::functions_aggregate::string_agg::string_agg_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, GroupsAccumulator, ReversedUDAF,
    Signature, Volatility,
};
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

/// These, and `percentile_cont` of doubles as `eddy_interpolated`. Stored plans name DataFusion's,
/// which keeps six digits of the weight.
pub fn all() -> Vec<Arc<AggregateUDF>> {
    let function = |name, arguments| OrderedSetUdaf {
        name,
        signature: Signature::any(arguments, Volatility::Immutable),
    };
    [function("mode", 1), function("percentile_disc", 2), function("eddy_interpolated", 2)]
        .into_iter()
        .map(|f| Arc::new(AggregateUDF::from(f)))
        .collect()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OrderedSetUdaf {
    name: &'static str,
    signature: Signature,
}

#[derive(Clone, Copy, Debug)]
enum OrderedSetSelector {
    /// The most frequent value; the first one on ties.
    Mode,
    /// The first value whose cumulative fraction is at least this; `None` gives NULL.
    Fraction(Option<f64>),
    /// Interpolates between the two values around this fraction.
    Interpolated(f64),
}

impl AggregateUDFImpl for OrderedSetUdaf {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn supports_within_group_clause(&self) -> bool {
        true
    }

    /// It sorts by itself, but an insensitive function would not be told the direction.
    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Beneficial
    }

    fn with_beneficial_ordering(
        self: Arc<Self>,
        _: bool,
    ) -> Result<Option<Arc<dyn AggregateUDFImpl>>> {
        Ok(Some(self))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let of = args.input_fields[0].data_type().clone();
        Ok(vec![Arc::new(Field::new_list(
            format!("{}[values]", args.name),
            Field::new_list_field(of, true),
            true,
        ))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let of = args.expr_fields[0].data_type().clone();
        let options = args.order_bys.first().map_or(SortOptions::default(), |s| s.options);
        let pick = match args.exprs.get(1) {
            None => OrderedSetSelector::Mode,
            Some(fraction) => {
                let value =
                    match fraction.evaluate(&RecordBatch::new_empty(Arc::new(Schema::empty())))? {
                        ColumnarValue::Scalar(value) => value,
                        ColumnarValue::Array(_) => {
                            return Err(failure("percentile_disc() takes a constant fraction"));
                        }
                    };
                let ScalarValue::Float64(fraction) = value.cast_to(&DataType::Float64)? else {
                    return Err(failure("the fraction must be a number"));
                };
                if let Some(f) = fraction.filter(|f| !(0.0..=1.0).contains(f)) {
                    return Err(failure(&format!("percentile value {f} is not between 0 and 1")));
                }
                fraction.filter(|_| self.name == "eddy_interpolated").map_or(
                    OrderedSetSelector::Fraction(fraction),
                    OrderedSetSelector::Interpolated,
                )
            }
        };
        Ok(Box::new(OrderedSetAccumulator { of, options, pick, parts: Vec::new() }))
    }
}

fn failure(message: &str) -> DataFusionError {
    DataFusionError::External(Box::new(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, message)))
}

#[derive(Debug)]
struct OrderedSetAccumulator {
    of: DataType,
    options: SortOptions,
    pick: OrderedSetSelector,
    /// The non-NULL input values.
    parts: Vec<ArrayRef>,
}

impl OrderedSetAccumulator {
    fn all(&self) -> Result<ArrayRef> {
        let parts: Vec<&dyn Array> = self.parts.iter().map(|p| p.as_ref()).collect();
        Ok(if parts.is_empty() { new_empty_array(&self.of) } else { concat(&parts)? })
    }
}

impl Accumulator for OrderedSetAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.parts.push(if values[0].null_count() == 0 {
            values[0].clone()
        } else {
            filter(&values[0], &is_not_null(&values[0])?)?
        });
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.parts.extend(states[0].as_list::<i32>().iter().flatten());
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let all = self.all()?;
        let items = (0..all.len())
            .map(|i| ScalarValue::try_from_array(&all, i))
            .collect::<Result<Vec<_>>>()?;
        Ok(vec![ScalarValue::List(ScalarValue::new_list_nullable(&items, &self.of))])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let all = self.all()?;
        if all.is_empty() {
            return ScalarValue::try_from(&self.of);
        }
        let order: UInt32Array = sort_to_indices(&all, Some(self.options), None)?;
        let at = match self.pick {
            OrderedSetSelector::Fraction(None) => return ScalarValue::try_from(&self.of),
            OrderedSetSelector::Fraction(Some(fraction)) => {
                ((fraction * all.len() as f64).ceil() as usize).clamp(1, all.len()) - 1
            }
            OrderedSetSelector::Interpolated(fraction) => {
                let (numbers, rank) = (
                    datafusion::common::cast::as_float64_array(&all)?,
                    fraction * (all.len() - 1) as f64,
                );
                let [low, high] = [rank.floor(), rank.ceil()]
                    .map(|at| numbers.value(order.value(at as usize) as usize));
                return Ok(ScalarValue::from(if rank.fract() == 0.0 {
                    low
                } else {
                    low + rank.fract() * (high - low)
                }));
            }
            OrderedSetSelector::Mode => {
                let converter = RowConverter::new(vec![SortField::new(self.of.clone())])?;
                let rows = converter.convert_columns(&[take(&all, &order, None)?])?;
                let (mut start, mut best) = (0, (0, 0));
                for i in 0..rows.num_rows() {
                    if rows.row(i) != rows.row(start) {
                        start = i;
                    }
                    if i + 1 - start > best.0 {
                        best = (i + 1 - start, start);
                    }
                }
                best.1
            }
        };
        ScalarValue::try_from_array(&all, order.value(at) as usize)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.parts.iter().map(|p| p.get_array_memory_size()).sum::<usize>()
    }
}

/// DataFusion aggregates with their input order requirement relaxed. Otherwise two calls with
/// different orders would be rejected.
pub fn relaxed() -> Vec<Arc<AggregateUDF>> {
    let relax = |inner, sensitivity| {
        Arc::new(AggregateUDF::from(RelaxedOrderAggregate { inner, sensitivity }))
    };
    vec![
        // It sorts what it has collected.
        relax(string_agg_udaf(), OrderSensitivity::Soft),
        relax(percentile_cont_udaf(), OrderSensitivity::Direction),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum OrderSensitivity {
    Direction,
    Soft,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RelaxedOrderAggregate {
    inner: Arc<AggregateUDF>,
    sensitivity: OrderSensitivity,
}

impl AggregateUDFImpl for RelaxedOrderAggregate {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.inner.return_type(types)
    }

    fn supports_within_group_clause(&self) -> bool {
        self.inner.supports_within_group_clause()
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.inner.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.inner.accumulator(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.inner.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        self.inner.create_groups_accumulator(args)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        match self.sensitivity {
            OrderSensitivity::Direction => AggregateOrderSensitivity::Beneficial,
            OrderSensitivity::Soft => AggregateOrderSensitivity::SoftRequirement,
        }
    }

    fn with_beneficial_ordering(
        self: Arc<Self>,
        _: bool,
    ) -> Result<Option<Arc<dyn AggregateUDFImpl>>> {
        Ok(Some(self))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::NotSupported
    }
}
