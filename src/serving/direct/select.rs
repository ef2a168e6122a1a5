//! Runs a select-project-join block.

use super::{DirectAbort, DirectResult, DirectRows, DirectRun, MAX_ROWS, ONE_ROW, concatenated};
use arrow::array::{Array, AsArray, UInt32Array, new_null_array};
use arrow::compute::{FilterBuilder, SortColumn, lexsort_to_indices, take_arrays};
use arrow::datatypes::{Int64Type, UInt32Type};
use eddyline_expr::direct::{DirectExpr, DirectJoin, DirectSelect, DirectSource, group_numbers};
use std::ops::Bound::Unbounded;
use std::sync::Arc;

/// Rows of a join's source, and for each, in ascending order, the left row or key that it belongs
/// to.
pub(super) type SourceMatches = (Vec<u32>, DirectRows);

pub(super) fn matched(parts: Vec<(usize, DirectRows)>) -> DirectResult<SourceMatches> {
    let owners = parts
        .iter()
        .flat_map(|(owner, part)| std::iter::repeat_n(*owner as u32, part.count))
        .collect();
    Ok((owners, DirectRows::together(parts.into_iter().map(|(_, part)| part).collect())?))
}

/// How many rows to read next for `wanted` results, after `read` rows have given `found`.
pub(super) fn page_size(wanted: usize, found: usize, read: usize) -> usize {
    let missing = (wanted - found).min(MAX_ROWS);
    let expected = (missing * read)
        .checked_div(found)
        .unwrap_or(4 * read)
        .clamp(read / 4, 4 * read)
        .min(MAX_ROWS / 8)
        .max(missing);
    expected + expected / 8
}

impl DirectRun<'_> {
    pub(super) async fn select(&mut self, select: &DirectSelect) -> DirectResult<DirectRows> {
        let mut skip = self.count(select.skip.as_ref())?.unwrap_or(0);
        let end = self.count(select.fetch.as_ref())?.map(|fetch| fetch.saturating_add(skip));
        let start = self.filtered(ONE_ROW.clone(), &select.filters).await?;
        let mut is_sorted = select.sort.is_empty();
        let prefetched =
            self.prefetched.take_if(|(block, _)| *block == std::ptr::from_ref(select).addr());
        let mut rows = match (
            select.joins.first().filter(|first| first.outer.is_none()).map(|first| &first.source),
            end,
        ) {
            _ if start.count == 0 || end == Some(0) => DirectRows::default(),
            _ if prefetched.is_some() => {
                Box::pin(self.completed(select, prefetched.unwrap_or_default().1)).await?
            }
            (Some(DirectSource::Keys(read, key)), Some(end)) if select.sort.is_empty() => {
                Box::pin(self.first_rows(select, read, key, end)).await?
            }
            (Some(DirectSource::Nearest(read, nearest)), Some(end)) => {
                let page = std::mem::take(&mut skip)..end;
                Box::pin(self.nearest(select, read, nearest, page)).await?
            }
            (_, Some(end)) if select.sorts_after.is_some() => {
                is_sorted = true;
                Box::pin(self.top_rows(select, end)).await?
            }
            _ => self.joined(start, &select.joins).await?,
        };
        let count = end.map_or(rows.count, |end| end.min(rows.count)).saturating_sub(skip);
        if count == 0 {
            return Ok(DirectRows::empty(select.output.iter().map(DirectExpr::data_type)));
        }
        if !is_sorted && rows.count > 1 {
            rows = rows.picked(&self.order(select, &rows, Some(skip + count)).await?)?;
        }
        if count < rows.count {
            rows = rows.slice(skip, count);
        }
        Ok(DirectRows { columns: self.columns(&select.output, &rows).await?, count })
    }

    pub(super) async fn order(
        &mut self,
        select: &DirectSelect,
        rows: &DirectRows,
        limit: Option<usize>,
    ) -> DirectResult<UInt32Array> {
        let mut keys = Vec::with_capacity(select.sort.len());
        for (key, options) in &select.sort {
            keys.push(SortColumn {
                values: self.column(key, rows).await?,
                options: Some(*options),
            });
        }
        Ok(lexsort_to_indices(&keys, limit)?)
    }

    /// At least the first `wanted` rows, in order. See [`DirectSelect::sorts_after`].
    async fn top_rows(&mut self, select: &DirectSelect, wanted: usize) -> DirectResult<DirectRows> {
        let (early, late) = select.joins.split_at(select.sorts_after.ok_or(DirectAbort::FallBack)?);
        let rows = self.joined(ONE_ROW.clone(), early).await?;
        if rows.count <= 1 {
            return self.joined(rows, late).await;
        }
        let order = self.order(select, &rows, None).await?;
        let (mut parts, mut read, mut found) = (Vec::new(), 0, 0);
        while found < wanted && read < rows.count {
            let step = page_size(wanted, found, read).min(rows.count - read);
            let part = self.joined(rows.picked(&order.slice(read, step))?, late).await?;
            (read, found) = (read + step, found + part.count);
            parts.push(part);
        }
        DirectRows::together(parts)
    }

    /// OFFSET or LIMIT.
    fn count(&self, expr: Option<&DirectExpr>) -> DirectResult<Option<usize>> {
        let value = expr.map(|expr| expr.evaluate(&[], 1, &self.parameters, &[])).transpose()?;
        let Some(value) = value.filter(|value| value.is_valid(0)) else { return Ok(None) };
        let count = value
            .as_primitive_opt::<Int64Type>()
            .and_then(|value| usize::try_from(value.value(0)).ok());
        count.map(Some).ok_or(DirectAbort::FallBack)
    }

    /// Applies the conditions in order, each only to the surviving rows.
    pub(super) async fn filtered(
        &mut self,
        mut rows: DirectRows,
        conditions: &[DirectExpr],
    ) -> DirectResult<DirectRows> {
        for condition in conditions {
            let holds = self.column(condition, &rows).await?;
            let holds = holds.as_boolean_opt().ok_or(DirectAbort::FallBack)?;
            if holds.true_count() < rows.count {
                let kept = FilterBuilder::new(holds).build();
                let columns = rows
                    .columns
                    .iter()
                    .map(|column| kept.filter(column))
                    .collect::<Result<_, _>>()?;
                rows = DirectRows { columns, count: kept.count() };
            }
        }
        Ok(rows)
    }

    /// Applies the rest of a block's joins and conditions to rows of its first source.
    pub(super) async fn completed(
        &mut self,
        select: &DirectSelect,
        first: DirectRows,
    ) -> DirectResult<DirectRows> {
        let rows = self.filtered(first, &select.joins[0].filters).await?;
        self.joined(rows, &select.joins[1..]).await
    }

    async fn joined(
        &mut self,
        mut rows: DirectRows,
        joins: &[DirectJoin],
    ) -> DirectResult<DirectRows> {
        for join in joins {
            if rows.count == 0 {
                break;
            }
            let (owners, right) = self.matches(&rows, join).await?;
            let mut pairs = rows.repeated(&owners)?;
            pairs.columns.extend(right.columns);
            if let Some(conditions) = &join.outer {
                pairs.columns.push(Arc::new(UInt32Array::from(owners)));
                pairs = with_unmatched(rows, self.filtered(pairs, conditions).await?, join)?;
            }
            rows = self.filtered(pairs, &join.filters).await?;
        }
        Ok(rows)
    }

    async fn matches(
        &mut self,
        left: &DirectRows,
        join: &DirectJoin,
    ) -> DirectResult<SourceMatches> {
        let right = match &join.source {
            DirectSource::Keys(read, key) => {
                let found = Box::pin(self.by_keys(
                    read,
                    &join.types,
                    key,
                    if key.is_correlated { left } else { &ONE_ROW },
                ))
                .await?;
                if key.is_correlated {
                    return Ok(found);
                }
                found.1
            }
            DirectSource::Terms(read, terms) => {
                let found = Box::pin(self.by_terms(read, &join.types, terms, left)).await?;
                if terms.is_correlated {
                    return Ok(found);
                }
                found.1
            }
            DirectSource::Subplan(plan) if plan.is_correlated() => {
                return matched(self.subplan(plan, left).await?.into_iter().enumerate().collect());
            }
            DirectSource::Subplan(plan) => self.subplan(plan, left).await?.remove(0),
            DirectSource::AnyOf(reads, key) => {
                let mut parts = Vec::with_capacity(reads.len());
                for (read, access) in reads {
                    parts
                        .push(Box::pin(self.by_keys(read, &join.types, access, &ONE_ROW)).await?.1);
                }
                match DirectRows::together(parts)? {
                    rows if rows.count <= 1 => rows,
                    rows => rows.picked(
                        &group_numbers(&Vec::from_iter(
                            key.iter().map(|at| rows.columns[*at].clone()),
                        ))?
                        .1
                        .into(),
                    )?,
                }
            }
            DirectSource::Scan(read) => {
                let reader = self.reader(read, &join.types)?;
                self.scan(&reader, (Unbounded, Unbounded), &read.columns).await?
            }
            DirectSource::Nearest(..) => return Err(DirectAbort::FallBack),
        };
        if left.count == 1 || right.count == 0 {
            return Ok((vec![0; right.count], right));
        }
        let mut keys = Vec::with_capacity(join.hash_keys.len());
        for [of_left, of_right] in &join.hash_keys {
            keys.push(concatenated(&[
                self.column(of_left, left).await?,
                self.column(of_right, &right).await?,
            ])?);
        }
        let (groups, firsts) = if keys.is_empty() {
            (vec![0; left.count + right.count], vec![0])
        } else {
            group_numbers(&keys)?
        };
        let (of_left, of_right) = groups.split_at(left.count);
        let mut members = vec![Vec::new(); firsts.len()];
        of_right.iter().zip(0u32..).for_each(|(group, row)| members[*group].push(row));
        self.spend(of_left.iter().map(|group| members[*group].len()).sum(), 0)?;
        let pairs = of_left
            .iter()
            .zip(0u32..)
            .flat_map(|(group, owner)| members[*group].iter().map(move |row| (owner, *row)));
        let (owners, rows): (Vec<u32>, Vec<u32>) = pairs.unzip();
        Ok((owners, right.repeated(&rows)?))
    }
}

/// The result of a LEFT JOIN from its matching pairs, whose last column has their left rows.
fn with_unmatched(
    mut left: DirectRows,
    mut pairs: DirectRows,
    join: &DirectJoin,
) -> DirectResult<DirectRows> {
    let Some(owners) = pairs.columns.pop().filter(|_| pairs.count > 0) else {
        left.columns.extend(join.types.iter().map(|of| new_null_array(of, left.count)));
        return Ok(left);
    };
    let mut matches = owners.as_primitive::<UInt32Type>().values().iter().zip(0u32..).peekable();
    let mut picks: Vec<(u32, Option<u32>)> = Vec::with_capacity(left.count);
    for row in 0..left.count as u32 {
        let before = picks.len();
        picks.extend(
            std::iter::from_fn(|| matches.next_if(|(owner, _)| **owner == row))
                .map(|(_, pair)| (row, Some(pair))),
        );
        picks.extend((picks.len() == before).then_some((row, None)));
    }
    if picks.len() == pairs.count {
        return Ok(pairs);
    }
    let (rows, picks): (Vec<u32>, Vec<Option<u32>>) = picks.into_iter().unzip();
    let mut all = left.repeated(&rows)?;
    all.columns.extend(take_arrays(
        &pairs.columns[left.columns.len()..],
        &UInt32Array::from(picks),
        None,
    )?);
    Ok(all)
}
