//! Partial rows: change events that leave out large values which did not change. They are completed
//! from the row that they replace.

use crate::linear::{FilterOperator, ProjectOperator};
use crate::{OpContext, Operator, OperatorStep, row_errors};
use arrow::array::{ArrayRef, BooleanArray};
use arrow::compute::interleave;
use eddyline_protocol::RowAction;
use eddyline_protocol::cdc::INCLUDE_TIMESTAMP;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::{ErrorRecord, FragmentGraph, FragmentHead, OperatorKind, TableDesc};
use eddyline_types::{Chunk, Result, SqlState};
use std::collections::{BTreeSet, HashMap};

/// Completes the partial rows of one table.
pub struct PartialRows {
    /// Stored columns, in the order of the bits of [`RowAction::Keep`].
    keepable: Vec<usize>,
    /// The stored position of each of the connector's columns.
    read: Vec<usize>,
    /// The column of `INCLUDE TIMESTAMP` in a CDC table. A snapshot has no commit time, so a row
    /// that it leaves as it is keeps the stored one.
    commit_time: Option<usize>,
    /// Computes generated columns again, from the stored columns that the connector reads.
    generated: Option<ProjectOperator>,
    /// Their NOT NULL constraints.
    checks: Vec<FilterOperator>,
}

impl PartialRows {
    /// `None`: the table has no connector that changes rows.
    pub fn of(graph: &FragmentGraph, table: &TableDesc) -> Result<Option<Self>> {
        let source = graph.fragments.iter().find_map(|fragment| match &fragment.head {
            FragmentHead::Source { spec, .. } if !spec.key.is_empty() => Some((fragment, spec)),
            FragmentHead::Cdc(capture) => Some((fragment, &capture.spec)),
            _ => None,
        });
        let Some((fragment, spec)) = source else { return Ok(None) };
        let read = spec
            .columns
            .iter()
            .map(|column| table.schema.index_of(&column.name))
            .collect::<std::result::Result<Vec<_>, _>>()?;
        let keepable = spec.keepable_columns().map(|(at, _)| read[at]).collect();
        let project = fragment.chain.iter().find_map(|node| match &node.kind {
            OperatorKind::Project { exprs } => {
                Some(ProjectOperator::new(exprs, &fragment.head_schema, node.schema.clone()))
            }
            _ => None,
        });
        let checks = fragment.chain.iter().filter_map(|node| match &node.kind {
            OperatorKind::Filter { predicate } => {
                Some(FilterOperator::new(predicate, &node.schema))
            }
            _ => None,
        });
        let checks =
            checks.map(|check| Ok(check?.checking_only_puts(true))).collect::<Result<_>>()?;
        let commit_time = spec
            .options
            .get(INCLUDE_TIMESTAMP)
            .filter(|_| matches!(fragment.head, FragmentHead::Cdc(_)));
        let commit_time = commit_time.and_then(|name| table.schema.index_of(name).ok());
        Ok(Some(PartialRows {
            keepable,
            read,
            commit_time,
            generated: project.transpose()?,
            checks,
        }))
    }

    /// Whether a chunk has a partial row.
    pub fn are_in(&self, chunk: &Chunk) -> bool {
        self.commit_time.is_some_and(|at| chunk.batch().column(at).null_count() > 0)
            || chunk.weights().is_some_and(|weights| {
                weights.iter().any(|weight| {
                    matches!(
                        RowAction::of_weight(*weight),
                        RowAction::Keep { .. } | RowAction::AlsoKeep { .. }
                    )
                })
            })
    }

    /// The chunk with whole rows. A partial row that replaces none becomes an error record.
    ///
    /// `keys` numbers the key of each row. `stored` gives, by key number, the position of its row
    /// in `before`.
    pub fn complete(
        &mut self,
        chunk: &Chunk,
        keys: &[u32],
        stored: &HashMap<u32, usize>,
        before: &[ArrayRef],
        cx: &mut OpContext,
    ) -> Result<Chunk> {
        let action = |row: usize| RowAction::of_weight(chunk.weight(row));
        let further = |row: usize| action(row).also_kept();
        let others: BTreeSet<usize> = (0..keys.len())
            .filter_map(further)
            .flat_map(|(columns, _)| columns)
            .map(|at| self.read[at])
            .collect();
        let keepable =
            Vec::from_iter(self.keepable.iter().copied().chain(others).chain(self.commit_time));
        // For each keepable column and row, the array and position of the value.
        let mut picks: Vec<Vec<(usize, usize)>> =
            vec![Vec::with_capacity(keys.len()); keepable.len()];
        // The last row of a key in this chunk; `None`: it deleted the key.
        let mut last: HashMap<u32, Option<usize>> = HashMap::new();
        // The key that the next row has moved from, with its entry in `last`.
        let mut moved = None;
        let mut is_whole = Vec::from_iter((0..keys.len()).map(|row| further(row).is_none()));
        for (row, key) in keys.iter().enumerate() {
            let kept = action(row).kept();
            let mut is_optional = matches!(action(row), RowAction::Keep { is_optional: true, .. });
            let mut also_kept = BTreeSet::new();
            for (columns, may_be_missing) in (row + 1..keys.len()).map_while(further) {
                also_kept.extend(columns.map(|at| self.read[at]));
                is_optional = may_be_missing;
            }
            let (old_key, old_row) = moved.take().unwrap_or((key, last.get(key).copied()));
            moved = (action(row) == RowAction::Move).then_some((old_key, old_row));
            for (bit, picks) in picks.iter_mut().enumerate() {
                let is_kept = if bit < self.keepable.len() {
                    kept >> bit & 1 == 1
                } else {
                    also_kept.contains(&keepable[bit])
                };
                let lacks_time = self.commit_time == Some(keepable[bit])
                    && chunk.batch().column(keepable[bit]).is_null(row);
                let pick = match old_row {
                    _ if !is_kept && !lacks_time => Some((0, row)),
                    Some(earlier) => earlier.map(|earlier| picks[earlier]),
                    None => stored.get(old_key).map(|at| (1, *at)),
                };
                if is_kept && pick.is_none() && std::mem::take(&mut is_whole[row]) && !is_optional {
                    record_missing(chunk, row, keepable[bit], cx);
                }
                let is_same_row = |(side, at): &(usize, usize)| {
                    let old = [chunk.batch().columns(), before][*side];
                    let mut others = self.read.iter().filter(|column| **column != keepable[bit]);
                    old[keepable[bit]].is_valid(*at)
                        && others.all(|column| {
                            *old[*column].slice(*at, 1)
                                == *chunk.batch().column(*column).slice(row, 1)
                        })
                };
                picks.push(
                    pick.filter(|pick| is_kept || lacks_time && is_same_row(pick))
                        .unwrap_or((0, row)),
                );
            }
            if is_whole[row] {
                last.insert(*key, (chunk.weight(row) > 0).then_some(row));
            }
        }
        let mut columns = chunk.batch().columns().to_vec();
        for (column, picks) in keepable.iter().zip(&picks) {
            columns[*column] =
                interleave(&[columns[*column].as_ref(), before[*column].as_ref()], picks)?;
        }
        let whole =
            chunk.with_columns(chunk.schema(), columns)?.filter(&BooleanArray::from(is_whole))?;
        let Some(project) = self.generated.as_mut().filter(|_| !whole.is_empty()) else {
            return Ok(whole);
        };
        project.push(0, whole.project(&self.read)?, cx)?;
        // Large values come out in several parts.
        let mut parts = Vec::new();
        while let OperatorStep::Emit(part) = project.step(cx)? {
            let actions = Vec::from_iter(
                (0..part.num_rows()).map(|row| part.weight(row).min(RowAction::Put.weight())),
            );
            parts.push(
                self.checks.iter().try_fold(
                    Chunk::new(part.batch().clone(), actions.into())?,
                    |rows, check| check.apply(rows, cx),
                )?,
            );
        }
        Chunk::concat(&row_errors::nullable(&whole.schema()), &parts)
    }
}

fn record_missing(chunk: &Chunk, row: usize, column: usize, cx: &mut OpContext) {
    if cx.errors.len() > MAX_RECORDS_PER_EPOCH {
        return;
    }
    let message = "the change event leaves out an unchanged value, and the table has no earlier \
                   row with its key. Set REPLICA IDENTITY FULL on the source table.";
    cx.errors.push(ErrorRecord {
        kind: "decode".into(),
        expression: Some(chunk.schema().field(column).name().clone()),
        row: row_errors::row_json(chunk.batch(), row),
        sqlstate: SqlState::DATA_EXCEPTION.0.into(),
        message: message.into(),
        ..ErrorRecord::default()
    });
}
