//! A table of another system, which is told the columns and conditions of each scan.

use super::stream_table::stream_provider;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Result as PlanResult;
use datafusion::datasource::{TableType, provider_as_source};
use datafusion::logical_expr::{
    BinaryExpr, Expr, Operator, TableProviderFilterPushDown, TableSource,
};
use datafusion::physical_plan::ExecutionPlan;
use eddyline_env::clock::StatementTime;
use eddyline_protocol::connector::scan::{ExternalScan, PruningFilter};
use eddyline_serving::failure::into_datafusion;
use eddyline_types::Result;
use futures::stream::BoxStream;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

type OpenScan = Arc<
    dyn Fn(ExternalScan, StatementTime) -> BoxStream<'static, Result<RecordBatch>> + Send + Sync,
>;

/// Deeper conditions prune nothing.
const MAX_DEPTH: usize = 64;

struct ExternalTable {
    schema: SchemaRef,
    open: OpenScan,
}

/// A table for the binder.
pub fn external_table(schema: SchemaRef, open: OpenScan) -> Arc<dyn TableSource> {
    provider_as_source(Arc::new(ExternalTable { schema, open }))
}

impl std::fmt::Debug for ExternalTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("external table")
    }
}

impl ExternalTable {
    fn column(&self, expr: &Expr) -> Option<usize> {
        self.schema.index_of(&expr.try_as_col()?.name).ok()
    }

    fn comparison(&self, column: &Expr, op: Operator, value: &Expr) -> Option<PruningFilter> {
        let column = self.column(column)?;
        let value = value
            .as_literal()
            .filter(|value| value.data_type() == *self.schema.field(column).data_type())?
            .to_array()
            .ok()?;
        let (low, high) = match op {
            Operator::Eq => (Included(value.clone()), Included(value)),
            Operator::Lt => (Unbounded, Excluded(value)),
            Operator::LtEq => (Unbounded, Included(value)),
            Operator::Gt => (Excluded(value), Unbounded),
            Operator::GtEq => (Included(value), Unbounded),
            _ => return None,
        };
        Some(PruningFilter::Range(column, low, high))
    }

    fn filter(&self, condition: &Expr, depth: usize) -> Option<PruningFilter> {
        let part = |part: &Expr| self.filter(part, depth + 1);
        Some(match condition {
            _ if depth > MAX_DEPTH => return None,
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
                PruningFilter::All(part(left).into_iter().chain(part(right)).collect())
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                PruningFilter::Any(vec![part(left)?, part(right)?])
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                self.comparison(left, *op, right)
                    .or_else(|| self.comparison(right, op.swap()?, left))?
            }
            Expr::InList(of) if !of.negated => PruningFilter::Any(
                of.list
                    .iter()
                    .map(|value| self.comparison(&of.expr, Operator::Eq, value))
                    .collect::<Option<_>>()?,
            ),
            Expr::IsNull(value) => PruningFilter::IsNull(self.column(value)?),
            Expr::IsNotNull(value) => {
                PruningFilter::Range(self.column(value)?, Unbounded, Unbounded)
            }
            Expr::Not(value) => {
                self.comparison(value, Operator::Eq, &datafusion::logical_expr::lit(false))?
            }
            value => self.comparison(value, Operator::Eq, &datafusion::logical_expr::lit(true))?,
        })
    }
}

#[async_trait]
impl TableProvider for ExternalTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        use TableProviderFilterPushDown::{Inexact, Unsupported};
        Ok(filters
            .iter()
            .map(|condition| self.filter(condition, 0).map_or(Unsupported, |_| Inexact))
            .collect())
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        let columns = projection
            .map(<[usize]>::to_vec)
            .unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        let schema = Arc::new(self.schema.project(&columns)?);
        let scan = ExternalScan {
            columns,
            filter: PruningFilter::All(
                filters.iter().filter_map(|condition| self.filter(condition, 0)).collect(),
            ),
        };
        let (open, time) = (self.open.clone(), StatementTime::current());
        stream_provider(schema, Box::new(move || open(scan.clone(), time)))
            .map_err(into_datafusion)?
            .scan(state, None, &[], limit)
            .await
    }
}
