//! The part of a scan that reads only the rows that a GIN index finds. The filters above the scan
//! check them.

use crate::reader::RelationReader;
use crate::term_index::TermIndex;
use arrow::array::{BinaryArray, RecordBatch};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use eddyline_expr::index_terms::{TermOperator, TermSearch};
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::constraint::{KeyPart, RowExpr};
use eddyline_types::{Result, TableKeyCodec, VNode};
use futures::stream::{self, BoxStream, StreamExt};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Bounds the memory of a search.
const MAX_ENTRIES: usize = 1 << 20;
/// A scan that checks stored values is faster than fetching more than one row in so many.
const ROWS_PER_FETCH: usize = 8;
const FETCHED_ROWS: usize = 1024;

/// An expression of an index's definition as the optimizer would leave it in a filter.
fn as_in_filters(stored: &RowExpr, table: &RelationReader) -> Option<Expr> {
    let named = |part: Expr| {
        let field = part.try_as_col().and_then(|column| {
            table.schema().fields().get(column.name.get(1..)?.parse::<usize>().ok()?)
        });
        Ok(field.map_or(Transformed::no(part), |field| {
            Transformed::yes(Expr::Column(Column::new_unqualified(field.name())))
        }))
    };
    let expr = eddyline_expr::encode::decode(&stored.expr.bytes).ok()?.map_up(named).ok()?.data;
    let schema = Arc::new(DFSchema::try_from(table.schema().clone()).ok()?);
    ExprSimplifier::new(SimplifyContext::builder().with_schema(schema).build()).simplify(expr).ok()
}

#[derive(Debug)]
pub(crate) struct TermScan {
    pub index: RelationReader,
    search: TermSearch,
    limit: usize,
    /// For all partitions. `None`: they scan after all.
    keys: OnceCell<Option<BinaryArray>>,
}

impl TermScan {
    /// `None` unless the index can answer one of the filters.
    pub fn new(table: &RelationReader, index: &RelationReader, filters: &[Expr]) -> Option<Self> {
        let of = index.relation().index()?;
        if let Some(predicate) = &of.details.predicate {
            let predicate = as_in_filters(predicate, table)?;
            datafusion::logical_expr::utils::split_conjunction(&predicate)
                .into_iter()
                .all(|term| filters.contains(term))
                .then_some(())?;
        }
        let (mut search, mut limit) = (TermSearch::default(), None);
        for (key, number) in of.keys().iter().zip(0u8..) {
            let (value, data_type, entries) = match &key.value {
                KeyPart::Column(at) => {
                    let field = table.schema().fields().get(*at)?;
                    (
                        Expr::Column(Column::new_unqualified(field.name())),
                        field.data_type(),
                        table.row_versions().ok()? / ROWS_PER_FETCH,
                    )
                }
                KeyPart::Expression(stored) => {
                    (as_in_filters(stored, table)?, &stored.expr.data_type, MAX_ENTRIES)
                }
            };
            for (operator, operand) in filters.iter().filter_map(|filter| {
                TermOperator::of_condition(filter, data_type, &|own| *own == value)
            }) {
                let Some(constant) = operand.as_literal() else { continue };
                search.add(number, operator, &constant.to_array().ok()?, 0).ok()?;
                limit = limit.max(Some(entries.clamp(FETCHED_ROWS, MAX_ENTRIES)));
            }
        }
        Some(TermScan { index: index.clone(), search, limit: limit?, keys: OnceCell::new() })
    }

    /// The rows in some vnodes. `None`: the index finds too many.
    pub async fn rows(
        &self,
        table: &RelationReader,
        vnodes: Range<VNode>,
        columns: &[usize],
    ) -> Result<Option<BoxStream<'static, Result<RecordBatch>>>> {
        let search = || async {
            TermIndex { index: &self.index, table }
                .search(&self.search, self.limit)
                .await
                .map(|found| Some(found?.keys))
        };
        let Some(keys) = self.keys.get_or_try_init(search).await? else { return Ok(None) };
        let before = |vnode: VNode| {
            keys.iter()
                .flatten()
                .take_while(|key| TableKeyCodec::vnode_of_key(key).unwrap_or_default() < vnode)
                .count()
        };
        let (start, end) = (before(vnodes.start), before(vnodes.end));
        let parts = Vec::from_iter(
            (start..end)
                .step_by(FETCHED_ROWS)
                .map(|first| keys.slice(first, FETCHED_ROWS.min(end - first))),
        );
        let (table, columns) = (table.clone(), columns.to_vec());
        let fetch = move |keys: BinaryArray| {
            let (table, columns) = (table.clone(), columns.clone());
            async move { table.get(&keys, &columns).await.map(|(_, rows)| rows) }
        };
        Ok(Some(stream::iter(parts).then(fetch).boxed()))
    }
}
