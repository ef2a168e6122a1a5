//! The calls of an aggregate: their input rows, their offsets in a group's record, and the value
//! sets that they share.

use super::functions::{self, IncrementalAggregate};
use super::multiset::ValueSets;
use super::records::{AggRows, GroupRecords, GroupRecordsMut, add};
use super::{CALLS, ROWS};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{Int64Type, Schema};
use eddyline_protocol::TableDesc;
use eddyline_protocol::plan::{AggCall, AggFunction};
use eddyline_types::{Chunk, Error, Result, TableId};

struct CompiledAggCall {
    function: Box<dyn IncrementalAggregate>,
    /// Its words in a record.
    words: std::ops::Range<usize>,
    arguments: Vec<usize>,
    filter: Option<usize>,
    /// Which value sets it reads.
    sets: Option<usize>,
    /// For error records.
    text: String,
}

/// All calls of one aggregate operator, with the layout of a group's record.
pub struct CompiledAggCalls {
    calls: Vec<CompiledAggCall>,
    pub sets: Vec<ValueSets>,
    /// Words of a record.
    pub stride: usize,
}

/// The rows that pass a filter and have no NULL in these columns; `None`: all.
fn select(
    chunk: &Chunk,
    filter: Option<usize>,
    arguments: &[usize],
) -> Result<Option<BooleanBuffer>> {
    let mask = filter.map(|at| {
        chunk
            .column(at)
            .as_boolean_opt()
            .ok_or_else(|| Error::internal("the filter of an aggregate is not boolean"))
    });
    let nulls = arguments
        .iter()
        .chain(&filter)
        .filter_map(|at| chunk.column(*at).logical_nulls())
        .filter(|nulls| nulls.null_count() > 0);
    Ok(nulls
        .map(|nulls| nulls.into_inner())
        .chain(mask.transpose()?.map(|mask| mask.values().clone()))
        .reduce(|a, b| &a & &b))
}

impl CompiledAggCall {
    fn new(call: &AggCall, input: &Schema, at: usize) -> Result<Self> {
        let argument = call.argument.map(|column| input.field(column));
        let (distinct, of) =
            (if call.distinct { "distinct " } else { "" }, argument.map(|field| field.data_type()));
        let text = format!(
            "{}({distinct}{})",
            call.function.name(),
            argument.map_or("*", |field| field.name())
        );
        let refuse = || {
            Error::unsupported(format!(
                "{text} over {} is not supported",
                of.map_or("rows".to_owned(), |of| of.to_string())
            ))
        };
        let function = functions::of_call(call, of)?.ok_or_else(refuse)?;
        if call.distinct && call.multiset.is_none() {
            return Err(Error::internal(format!("{text} has no table for its values")));
        }
        let second =
            if let AggFunction::CoMoment(column) = call.function { Some(column) } else { None };
        // Only `count(*)` has no words.
        let words = if function.words() == 0 { ROWS..ROWS } else { at..at + function.words() };
        Ok(CompiledAggCall {
            function,
            words,
            arguments: call.argument.into_iter().chain(second).collect(),
            filter: call.filter,
            sets: None,
            text,
        })
    }
}

impl CompiledAggCalls {
    /// Calls over chunks of schema `input`; `tables` finds the descriptors of their values.
    pub fn new(
        calls: &[AggCall],
        input: &Schema,
        is_append_only: bool,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let mut all = CompiledAggCalls { calls: Vec::new(), sets: Vec::new(), stride: CALLS };
        for planned in calls {
            let mut call = CompiledAggCall::new(planned, input, all.stride)?;
            all.stride += call.words.len();
            if let Some(table) = planned.multiset {
                let argument = planned
                    .argument
                    .ok_or_else(|| Error::internal("count(*) cannot be distinct"))?;
                let (known, of) = (
                    all.sets.iter().position(|sets| sets.table.desc.id == table),
                    input.field(argument).data_type(),
                );
                call.sets = Some(known.unwrap_or(all.sets.len()));
                match (known, planned.function.reads_order()) {
                    (Some(_), _) => {}
                    (None, true) => all.sets.push(ValueSets::ordered(
                        tables(table)?,
                        argument,
                        of,
                        planned.filter,
                    )?),
                    (None, false) => {
                        all.sets.push(ValueSets::hashed(
                            tables(table)?,
                            argument,
                            of,
                            AggCall::filters_of(calls, table),
                            is_append_only,
                        )?);
                    }
                }
            }
            all.calls.push(call);
        }
        Ok(all)
    }

    /// Folds a chunk into the records `slots`, one for each row.
    pub fn update(&mut self, words: &mut [u64], slots: &[u32], chunk: &Chunk) -> Result<()> {
        let (stride, weights) = (self.stride, chunk.weights());
        AggRows { slots, select: None, weights }
            .each(|_, slot, weight| add(&mut words[slot * stride + ROWS], weight));
        for call in self.calls.iter_mut().filter(|call| call.sets.is_none()) {
            let select = select(chunk, call.filter, &call.arguments)?;
            let arguments: Vec<ArrayRef> =
                call.arguments.iter().map(|at| chunk.column(*at).clone()).collect();
            let records = GroupRecordsMut { words, stride, at: call.words.start };
            call.function.update(
                records,
                &AggRows { slots, select: select.as_ref(), weights },
                &arguments,
            )?;
        }
        for which in 0..self.sets.len() {
            let ValueSets { argument, filters, .. } = &self.sets[which];
            let selects = filters
                .iter()
                .map(|filter| select(chunk, *filter, &[*argument]))
                .collect::<Result<Vec<_>>>()?;
            let inputs: Vec<AggRows<'_>> = selects
                .iter()
                .map(|select| AggRows { slots, select: select.as_ref(), weights })
                .collect();
            self.add_values(words, which, chunk.column(*argument), &inputs, false)?;
        }
        Ok(())
    }

    /// Counts values. Calls with DISTINCT fold in those that appear, and take out those that
    /// disappear.
    fn add_values(
        &mut self,
        words: &mut [u64],
        which: usize,
        column: &ArrayRef,
        inputs: &[AggRows<'_>],
        is_stored: bool,
    ) -> Result<()> {
        let crossings = self.sets[which].add(column, inputs, is_stored)?;
        for (filter, crossed) in self.sets[which].filters.iter().zip(&crossings) {
            let select = BooleanBuffer::collect_bool(crossed.len(), |row| crossed[row] != 0);
            let input =
                AggRows { slots: inputs[0].slots, select: Some(&select), weights: Some(crossed) };
            for call in self
                .calls
                .iter_mut()
                .filter(|call| call.sets == Some(which) && call.filter == *filter)
            {
                let records = GroupRecordsMut { words, stride: self.stride, at: call.words.start };
                call.function.update(records, &input, std::slice::from_ref(column))?;
            }
        }
        Ok(())
    }

    /// Restores rows of a table of values: `columns` are the value and its counts.
    pub fn load_values(
        &mut self,
        words: &mut [u64],
        slots: &[u32],
        table: TableId,
        columns: &[ArrayRef],
    ) -> Result<()> {
        let which = self.sets.iter().position(|sets| sets.table.desc.id == table);
        let which =
            which.ok_or_else(|| Error::internal(format!("table {table} is not an aggregate's")))?;
        let weights =
            columns[1..].iter().map(|counts| &counts.as_primitive::<Int64Type>().values()[..]);
        let inputs: Vec<AggRows<'_>> = weights
            .map(|weights| AggRows { slots, select: None, weights: Some(weights) })
            .collect();
        self.add_values(words, which, &columns[0], &inputs, true)?;
        for run in slots.chunk_by(|a, b| a == b) {
            let (record, values) =
                (&mut words[run[0] as usize * self.stride..], self.sets[which].in_order(run[0]));
            for call in
                self.calls.iter_mut().filter(|call| call.sets == Some(which) && values.is_some())
            {
                call.function.settle(&mut record[call.words.clone()], values)?;
            }
        }
        Ok(())
    }

    /// The row count and the state of the calls that keep no values, as columns.
    pub fn state(&self, words: &[u64]) -> Result<Vec<ArrayRef>> {
        let mut columns = vec![GroupRecords { words, stride: self.stride, at: ROWS }.counts(0)];
        for call in self.calls.iter().filter(|call| call.sets.is_none()) {
            columns.extend(call.function.state(GroupRecords {
                words,
                stride: self.stride,
                at: call.words.start,
            })?);
        }
        Ok(columns)
    }

    /// Adds the columns of [`CompiledAggCalls::state`] to the records `slots`.
    pub fn merge(&mut self, words: &mut [u64], slots: &[u32], columns: &[ArrayRef]) -> Result<()> {
        GroupRecordsMut { words, stride: self.stride, at: ROWS }.add_counts(slots, 0, &columns[0]);
        let mut taken = 1;
        for call in self.calls.iter_mut().filter(|call| call.sets.is_none()) {
            taken += call.function.merge(
                GroupRecordsMut { words, stride: self.stride, at: call.words.start },
                slots,
                &columns[taken..],
            )?;
        }
        Ok(())
    }

    /// Completes a group's record before it is read. Only at a barrier, when deltas are complete.
    pub fn settle(&mut self, slot: u32, record: &mut [u64]) -> Result<()> {
        for call in &mut self.calls {
            call.function.settle(
                &mut record[call.words.clone()],
                call.sets.and_then(|which| self.sets[which].in_order(slot)),
            )?;
        }
        Ok(())
    }

    /// Each call's result for each record, and the positions at which it is out of range.
    pub fn results(&self, words: &[u64]) -> Result<(Vec<ArrayRef>, Vec<Vec<usize>>)> {
        let result = |call: &CompiledAggCall| {
            let mut overflows = Vec::new();
            Ok((
                call.function.results(
                    GroupRecords { words, stride: self.stride, at: call.words.start },
                    &mut overflows,
                )?,
                overflows,
            ))
        };
        self.calls.iter().map(result).collect()
    }

    /// The SQL text of each call.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.calls.iter().map(|call| call.text.as_str())
    }

    /// Whether a record holds nothing.
    pub fn is_zero(&self, record: &[u64]) -> bool {
        record[ROWS] == 0
            && self.calls.iter().all(|call| call.function.is_zero(&record[call.words.clone()]))
    }

    /// See [`IncrementalAggregate::compact`].
    pub fn compact(&mut self, words: &mut [u64], evicted: bool) {
        for call in &mut self.calls {
            call.function.compact(
                GroupRecordsMut { words, stride: self.stride, at: call.words.start },
                evicted,
            );
        }
    }

    /// Bytes of memory held besides the records.
    pub fn memory_bytes(&self) -> usize {
        self.calls
            .iter()
            .map(|call| call.function.memory_bytes())
            .chain(self.sets.iter().map(ValueSets::memory_bytes))
            .sum()
    }
}
