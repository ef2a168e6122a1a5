//! Builds a batch from decoded rows.
//!
//! Invariant between rows: every column holds exactly [`RowBatchBuilder::rows`] values. All that a
//! decoder knows of one row is in its [`RowBuilder`], so nothing can leak into the next one.

use super::fields::is_same_folded;
use super::inferred::is_inferred;
use super::missing::{ColumnUse, FieldSample};
use super::{Datum, DatumColumn, FieldMapping, FieldUse, RecordError};
use crate::debezium::ToastPlaceholder;
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use eddyline_env::watchdog;
use eddyline_protocol::RowAction;
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Values of a DEFAULT that are computed at once.
const DEFAULT_ROWS: usize = 128;

/// Evaluates a column's DEFAULT for a number of rows.
pub type DefaultValues = Arc<dyn Fn(usize) -> Result<ArrayRef> + Send + Sync>;

/// DEFAULT expressions by column name.
pub type ColumnDefaults = BTreeMap<String, DefaultValues>;

/// A column and its decoding state.
struct ColumnSlot {
    column: DatumColumn,
    is_key: bool,
    interval_fields: Option<eddyline_types::sql_types::IntervalFields>,
    /// Its bit in [`RowAction::Keep`], or 0.
    kept_bit: u64,
    default: Option<DefaultValues>,
    /// Values of the default that are not used yet, as text.
    unused: Vec<Option<String>>,
    /// Records of the [`FieldSample`] that had no field for it.
    absent: u64,
    /// The schema of one such record declared an optional field for the column.
    is_declared: bool,
    /// How many of [`FieldSample::with_spare_fields`] had a field for it in their schema.
    matched: u64,
}

impl ColumnSlot {
    fn push_default(&mut self) -> Result<()> {
        self.absent += 1;
        let Some(default) = &self.default else { return self.column.push_null() };
        if self.unused.is_empty() {
            let values = default(DEFAULT_ROWS)?;
            let texts = TextColumn::new(values.as_ref());
            self.unused = (0..values.len())
                .rev()
                .map(|row| values.is_valid(row).then(|| texts.text(row)))
                .collect();
        }
        self.column.push(&self.unused.pop().flatten().as_deref().map_or(Datum::Null, Datum::text))
    }
}

/// Accumulates decoded rows, each atomically, into a batch.
pub struct RowBatchBuilder {
    schema: SchemaRef,
    slots: Vec<ColumnSlot>,
    /// Column names for field matching; `None` for columns that records do not fill.
    names: Vec<Option<String>>,
    has_paths: bool,
    rows: usize,
    /// Empty while all rows are [`RowAction::Put`].
    actions: Vec<i64>,
    sample: FieldSample,
}

impl RowBatchBuilder {
    /// Empty columns.
    pub fn new(definitions: &[ColumnDef], defaults: &ColumnDefaults) -> Self {
        let slot = |of: &ColumnDef| ColumnSlot {
            column: DatumColumn::new(of),
            is_key: false,
            interval_fields: of.ty.interval_fields(),
            kept_bit: 0,
            default: defaults.get(&of.name).cloned(),
            unused: Vec::new(),
            absent: 0,
            is_declared: false,
            matched: 0,
        };
        RowBatchBuilder {
            schema: schema_of(definitions),
            slots: definitions.iter().map(slot).collect(),
            names: definitions.iter().map(|of| Some(of.name.clone())).collect(),
            has_paths: definitions.iter().any(|of| of.name.contains('.')),
            rows: 0,
            actions: Vec::new(),
            sample: FieldSample::default(),
        }
    }

    /// The columns of a connector, with its key. Those in `metadata` are not filled from records.
    pub fn of_source(spec: &ConnectorSpec, defaults: &ColumnDefaults, metadata: &[usize]) -> Self {
        let mut columns = RowBatchBuilder::new(&spec.columns, defaults)
            .inferred(is_inferred(spec))
            .in_utc(spec.encode == "avro");
        spec.key.iter().for_each(|at| columns.slots[*at].is_key = true);
        spec.keepable_columns()
            .enumerate()
            .for_each(|(bit, (at, _))| columns.slots[at].kept_bit = 1 << bit);
        metadata.iter().for_each(|at| columns.names[*at] = None);
        columns
    }

    /// Makes the columns [inferred](super::inferred) ones, or declared ones.
    pub fn inferred(mut self, is_inferred: bool) -> Self {
        let change = |column: &mut DatumColumn| column.is_inferred = is_inferred;
        self.slots.iter_mut().for_each(|slot| slot.column.change_all(&change));
        self
    }

    /// For an encoding whose times in UTC are inferred as types without a zone, as Avro's are.
    pub fn in_utc(mut self, is_utc: bool) -> Self {
        let change = |column: &mut DatumColumn| column.is_utc = is_utc;
        self.slots.iter_mut().for_each(|slot| slot.column.change_all(&change));
        self
    }

    /// Complete rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// For [`super::FieldMapping::new`].
    pub fn names(&self) -> &[Option<String>] {
        &self.names
    }

    /// Appends the row that `fill` sets, or nothing if it fails. Unset columns get their default.
    #[inline]
    pub fn append<E: From<RecordError>>(
        &mut self,
        fill: impl FnOnce(&mut RowBuilder<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        watchdog::safepoint();
        let RowBatchBuilder { slots, names, has_paths, rows, sample, .. } = self;
        let mut row = RowBuilder {
            slots,
            names,
            sample,
            has_paths: *has_paths,
            index: *rows,
            action: RowAction::Put,
            only_key: false,
            needs_named_key: false,
            placeholder: None,
        };
        let filled = fill(&mut row).and_then(|()| Ok(row.complete()?));
        let action = row.action;
        if filled.is_err() {
            self.truncate(self.rows);
            return filled;
        }
        if action != RowAction::Put || !self.actions.is_empty() {
            self.actions.resize(self.rows, RowAction::Put.weight());
            self.actions.push(action.weight());
        }
        self.rows += 1;
        Ok(())
    }

    /// The field sample since the last call, and the usage of each column that records fill.
    pub(super) fn take_field_sample(&mut self) -> (FieldSample, Vec<ColumnUse<'_>>) {
        let sample = std::mem::take(&mut self.sample);
        let uses = self.slots.iter_mut().zip(&self.names).filter_map(|(slot, name)| {
            let absent = std::mem::take(&mut slot.absent);
            let is_filled = absent < sample.records;
            let is_declared = std::mem::take(&mut slot.is_declared);
            let may_be_renamed = std::mem::take(&mut slot.matched) < sample.with_spare_fields;
            Some(ColumnUse {
                name: name.as_deref()?,
                absent: if is_declared && !may_be_renamed { 0 } else { absent },
                may_be_renamed,
                is_filled: is_filled || is_declared,
                has_default: slot.default.is_some(),
            })
        });
        let uses = uses.collect();
        (sample, uses)
    }

    /// Keeps the first `rows` rows.
    pub(crate) fn truncate(&mut self, rows: usize) {
        self.slots.iter_mut().for_each(|slot| slot.column.truncate(rows));
        self.actions.truncate(rows);
        self.rows = rows;
    }

    /// Changes the action of a row that is not an [`RowAction::Put`].
    pub(crate) fn set_action(&mut self, row: usize, action: RowAction) {
        self.actions[row] = action.weight();
    }

    /// Whether the last two rows have the same key.
    pub(crate) fn repeats_key(&self) -> bool {
        self.slots
            .iter()
            .filter(|slot| slot.is_key)
            .all(|slot| slot.column.values.are_equal(self.rows - 2, self.rows - 1))
    }

    /// The rows as a batch; the columns are empty again.
    pub fn finish(&mut self) -> Result<RecordBatch> {
        self.finish_changes().map(|(rows, _)| rows)
    }

    /// The same with each row's action as a weight, unless all are [`RowAction::Put`].
    pub fn finish_changes(&mut self) -> Result<(RecordBatch, Option<Vec<i64>>)> {
        let options =
            RecordBatchOptions::new().with_row_count(Some(std::mem::take(&mut self.rows)));
        // Cached defaults such as `now()` must not go stale.
        self.slots.iter_mut().for_each(|slot| slot.unused.clear());
        let arrays = self
            .slots
            .iter_mut()
            .map(|slot| {
                slot.interval_fields
                    .into_iter()
                    .try_fold(slot.column.finish()?, |values, fields| fields.truncate(&values))
            })
            .collect::<Result<Vec<_>>>()?;
        let actions = Some(std::mem::take(&mut self.actions)).filter(|actions| !actions.is_empty());
        Ok((RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?, actions))
    }
}

/// The row being decoded. If a column is set twice, the last value wins.
pub struct RowBuilder<'a> {
    slots: &'a mut [ColumnSlot],
    names: &'a [Option<String>],
    sample: &'a mut FieldSample,
    has_paths: bool,
    index: usize,
    action: RowAction,
    /// Only unset key columns are read.
    only_key: bool,
    /// A key that is a single value, without a field's name, fills no column.
    pub(crate) needs_named_key: bool,
    placeholder: Option<ToastPlaceholder>,
}

impl<'a> RowBuilder<'a> {
    /// See [`RowBatchBuilder::names`].
    #[inline]
    pub fn names(&self) -> &'a [Option<String>] {
        self.names
    }

    /// Whether a column's name has a dot.
    #[inline]
    pub(crate) fn has_paths(&self) -> bool {
        self.has_paths
    }

    /// A column.
    #[inline]
    pub fn column(&self, at: usize) -> &DatumColumn {
        &self.slots[at].column
    }

    /// Whether a column has its value.
    #[inline]
    pub fn has(&self, at: usize) -> bool {
        self.slots[at].column.len() > self.index
    }

    /// Whether a column needs a value.
    #[inline]
    pub fn wants(&self, at: usize) -> bool {
        !self.only_key || self.slots[at].is_key && !self.has(at)
    }

    /// Finds a column by name, and says whether the case matches. Fields usually follow column
    /// order, so `hint` is tried first.
    #[inline]
    pub(crate) fn find(&self, name: &str, hint: usize) -> Option<(usize, bool)> {
        if self.names.get(hint).is_some_and(|known| known.as_deref() == Some(name)) {
            return Some((hint, true));
        }
        let exact =
            self.names.iter().position(|known| known.as_deref() == Some(name)).map(|at| (at, true));
        exact.or_else(|| {
            // Hot path: reached for every unused field of every record.
            let is_ascii = name.is_ascii();
            let is_same = |known: &String| {
                if is_ascii {
                    known.eq_ignore_ascii_case(name)
                } else {
                    is_same_folded(name, known)
                }
            };
            Some((self.names.iter().position(|known| known.as_ref().is_some_and(is_same))?, false))
        })
    }

    /// Records an unused field, whose path is `prefix` and `name`.
    #[inline]
    pub(crate) fn note_unused(&mut self, prefix: &str, name: &str) {
        match prefix {
            _ if self.only_key || !self.sample.is_due() => {}
            "" => self.sample.note_unused(name),
            _ => self.sample.note_unused(&format!("{prefix}{name}")),
        }
    }

    /// Records the fields of the record's schema.
    #[inline]
    pub(crate) fn note_schema<'f>(
        &mut self,
        fields: impl Iterator<Item = &'f str>,
        binding: &FieldMapping,
    ) {
        if self.only_key || !self.sample.is_due() {
            return;
        }
        let has_spare_fields = u64::from(binding.0.iter().any(Vec::is_empty));
        self.sample.with_spare_fields += has_spare_fields;
        for (name, uses) in fields.zip(&binding.0) {
            if uses.is_empty() {
                self.sample.note_unused(name);
            }
            for one in uses {
                self.slots[one.column].is_declared |= one.path.is_empty();
                self.slots[one.column].matched += has_spare_fields;
            }
        }
    }

    /// Sets a column through one of [`DatumColumn`]'s methods.
    #[inline]
    pub(crate) fn set_by(
        &mut self,
        at: usize,
        push: impl FnOnce(&mut DatumColumn) -> Result<()>,
    ) -> Result<(), RecordError> {
        let column = &mut self.slots[at].column;
        if column.len() > self.index {
            column.truncate(self.index);
        }
        push(column).map_err(|error| column.problem(error))
    }

    /// Sets a column.
    pub fn set(&mut self, at: usize, datum: &Datum<'_>) -> Result<(), RecordError> {
        if self.is_placeholder(datum) {
            return self.keep(at);
        }
        self.set_by(at, |column| column.push(datum))
    }

    /// Sets a column from [`Datum::Text`].
    #[inline]
    pub fn set_text(&mut self, at: usize, text: &[u8]) -> Result<(), RecordError> {
        if self.placeholder.as_ref().is_some_and(|placeholder| placeholder.is_text(text)) {
            return self.keep(at);
        }
        self.set_by(at, |column| column.push_text(text))
    }

    /// Gives a field's value to the columns that use it.
    pub fn assign(&mut self, uses: &[FieldUse], datum: &Datum<'_>) -> Result<(), RecordError> {
        for FieldUse { column, path } in uses {
            if !self.wants(*column) {
                continue;
            }
            if path.is_empty() || self.is_placeholder(datum) {
                self.set(*column, datum)?;
            } else if let Some(below) =
                datum.at(path).map_err(|error| self.column(*column).problem(error))?
            {
                self.set(*column, &below)?;
            }
        }
        Ok(())
    }

    /// The column keeps its stored value.
    #[cold]
    pub(crate) fn keep(&mut self, at: usize) -> Result<(), RecordError> {
        let bit = self.slots[at].kept_bit;
        self.action = self.action.keeping(bit);
        self.set_by(at, |column| {
            if bit == 0 {
                let error = Error::user(
                    SqlState::DATA_EXCEPTION,
                    "the change event leaves out the value, and this column cannot keep it",
                );
                return Err(error.with_hint("Set REPLICA IDENTITY FULL on the source table."));
            }
            column.push_blank();
            Ok(())
        })
    }

    /// Whether [`RowBuilder::keep`] works for a column.
    pub(crate) fn can_keep(&self, at: usize) -> bool {
        self.slots[at].kept_bit != 0
    }

    /// Gives a column a value that is not read.
    pub(crate) fn set_blank(&mut self, at: usize) {
        self.slots[at].column.push_blank();
    }

    /// Values equal to this one stand for "unchanged".
    pub(crate) fn expect_placeholder(&mut self, placeholder: ToastPlaceholder) {
        self.placeholder = Some(placeholder);
    }

    #[inline]
    pub(crate) fn is_placeholder(&self, datum: &Datum<'_>) -> bool {
        self.placeholder.as_ref().is_some_and(|placeholder| placeholder.is(datum))
    }

    /// Whether a placeholder is expected.
    #[inline]
    pub(crate) fn has_placeholder(&self) -> bool {
        self.placeholder.is_some()
    }

    pub(crate) fn action(&self) -> RowAction {
        self.action
    }

    pub(crate) fn set_action(&mut self, action: RowAction) {
        self.action = action;
    }

    /// Makes the row a delete, of which only the key is read.
    pub(crate) fn delete(&mut self) {
        self.action = RowAction::Delete;
        self.only_key = true;
    }

    /// Turns the row into a TRUNCATE.
    pub(crate) fn truncate_table(&mut self) {
        self.action = RowAction::Truncate;
    }

    /// Key columns without a value.
    pub(crate) fn missing_key(&self) -> impl Iterator<Item = usize> {
        (0..self.slots.len()).filter(|at| self.slots[*at].is_key && !self.has(*at))
    }

    /// From here on only the missing key columns are read.
    pub(crate) fn want_only_key(&mut self) {
        (self.only_key, self.placeholder) = (true, None);
    }

    /// Unsets the only key column.
    pub(crate) fn clear_key(&mut self) {
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.is_key) {
            slot.column.truncate(self.index);
        }
    }

    /// Whether only the key is read.
    pub(crate) fn is_only_key(&self) -> bool {
        self.only_key
    }

    /// Whether a record may fill no column: the message key has all that is needed.
    pub(crate) fn is_all_key(&self) -> bool {
        self.only_key
            || self.slots.iter().zip(self.names).all(|(slot, name)| slot.is_key || name.is_none())
    }

    #[inline]
    fn complete(&mut self) -> Result<(), RecordError> {
        self.sample.records +=
            u64::from(!matches!(self.action, RowAction::Delete | RowAction::Truncate));
        for slot in self.slots.iter_mut().filter(|slot| slot.column.len() == self.index) {
            match self.action {
                RowAction::Delete if slot.is_key => {
                    slot.column.push_null().map_err(|error| slot.column.problem(error))?
                }
                RowAction::Delete | RowAction::Truncate => slot.column.push_blank(),
                _ => slot.push_default().map_err(|error| slot.column.problem(error))?,
            }
        }
        Ok(())
    }
}
