//! From logical plans to stream plans: the linear operators and the leaves. What cannot be
//! maintained is refused by name.

use super::aggregate::{AggStrategy, agg_plan};
use super::generated::without_nulls;
use super::ordered::without_rank;
use super::plan::{RowDistribution, StreamAggCall, StreamOp, StreamPlan, column_expr};
use super::table::source_plan;
use super::time::filter::{arrival_condition, clock_filter, has_now};
use super::time::inputs::with_watermarks;
use super::time::temporal;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{self, Expr as Logical, Filter, LogicalPlan, Projection, TableScan};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::guard::guarded;
use eddyline_expr::time_frames::session_of;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::plan::{AggFunction, Expr, UnnestNode};
use eddyline_protocol::{Catalog, RelationKind};
use eddyline_sql::bind::expr::embeddings;
use eddyline_sql::bind::immutability::{check, refused};
use eddyline_sql::bind::query::plans::plain_column;
use eddyline_sql::encode::encode_expr;
use eddyline_types::{Error, ObjectId, Result};

/// Lowers one query.
pub(crate) struct StreamPlanner<'a> {
    pub catalog: &'a Catalog,
    pub notices: &'a mut Vec<String>,
    /// EMIT ON WINDOW CLOSE.
    pub closes: bool,
    /// Watermarks numbered so far.
    pub origins: u32,
    /// The tables and indexes that temporal joins and index joins read.
    pub lookups: Vec<ObjectId>,
    /// Whether joins may read existing indexes.
    pub shares_indexes: bool,
    /// Whether estimates may choose how to join.
    pub is_cost_based: bool,
    pub estimator: Option<&'a eddyline_expr::cost::CardinalityEstimator<'a>>,
    /// Of the operators so far; `None`: unknown.
    pub state: Option<super::estimates::StateEstimate>,
    /// The nodes that call functions in other languages, with their plans. One that occurs again
    /// gets the same plan.
    pub shared: Vec<(LogicalPlan, StreamPlan)>,
}

impl StreamPlanner<'_> {
    /// `need_key`: hidden key columns are to be carried along.
    pub(crate) fn lower(&mut self, plan: &LogicalPlan, need_key: bool) -> Result<StreamPlan> {
        self.count_state_of(plan);
        if let Some(lowered) = self.function_node(plan, need_key)? {
            return Ok(lowered);
        }
        match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan, need_key),
            LogicalPlan::SubqueryAlias(alias) => self.lower(&alias.input, need_key),
            LogicalPlan::Filter(filter)
                if matches!(
                    filter.predicate,
                    Logical::Literal(ScalarValue::Boolean(Some(true)), _)
                ) =>
            {
                self.lower(&filter.input, need_key)
            }
            LogicalPlan::Filter(filter) if has_now(&filter.predicate) => {
                self.filter_by_clock(filter)
            }
            LogicalPlan::Filter(filter) => {
                if let Some(ranked) = self.ranked(filter, need_key)? {
                    self.count_state(&filter.input);
                    return Ok(ranked);
                }
                let input = self.lower(&filter.input, need_key)?;
                let predicate = expression(&filter.predicate, filter.input.schema())?;
                Ok(filter_plan(input, predicate))
            }
            LogicalPlan::Projection(projection) => self.project(projection, need_key),
            LogicalPlan::Aggregate(aggregate) => {
                self.aggregate(aggregate).and_then(|plan| self.closed(plan))
            }
            LogicalPlan::Join(join) => self.join(join, need_key).and_then(|plan| self.closed(plan)),
            LogicalPlan::RecursiveQuery(query) => self.recursion(query),
            LogicalPlan::Union(union) => self.union_all(union),
            LogicalPlan::EmptyRelation(e) if e.produce_one_row => Ok(one_row()),
            LogicalPlan::EmptyRelation(e) => {
                Ok(nothing(e.schema.fields().iter().map(|f| f.as_ref().clone()).collect()))
            }
            LogicalPlan::Values(values) => constant_rows(values),
            LogicalPlan::Unnest(unnest) => self.unnest(unnest, need_key),
            LogicalPlan::Limit(limit) => {
                self.limit(limit, need_key).and_then(|plan| self.closed(plan))
            }
            // Every new row changes its whole session, so closing is left to the downstream
            // operator, which has fewer rows.
            LogicalPlan::Window(window)
                if window
                    .window_expr
                    .iter()
                    .any(|call| session_of(&call.clone().unalias()).is_some()) =>
            {
                self.window(window, need_key)
            }
            LogicalPlan::Window(window) => {
                self.window(window, need_key).and_then(|plan| self.closed(plan))
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                self.notices.push(
                    "ORDER BY in a view has no effect: order the SELECT that reads it".to_string(),
                );
                self.lower(&sort.input, need_key)
            }
            other => Err(refuse(other)),
        }
    }

    fn filter_by_clock(&mut self, filter: &Filter) -> Result<StreamPlan> {
        // Conditions without `now()` may be the limit of a top-N.
        let (timed, plain): (Vec<_>, Vec<_>) =
            split_conjunction_owned(filter.predicate.clone()).into_iter().partition(has_now);
        let below = match conjunction(plain) {
            Some(plain) => LogicalPlan::Filter(
                guarded(plain)
                    .and_then(|plain| Filter::try_new(plain, filter.input.clone()))
                    .map_err(from_datafusion)?,
            ),
            None => filter.input.as_ref().clone(),
        };
        timed.iter().try_fold(
            self.lower(&below, true)?,
            |input, condition| match arrival_condition(&input, filter.input.schema(), condition)
                .filter(|_| self.closes)
            {
                Some(predicate) => Ok(filter_plan(input, predicate)),
                None => clock_filter(input, filter.input.schema(), condition, None),
            },
        )
    }

    fn union_all(&mut self, union: &logical_expr::Union) -> Result<StreamPlan> {
        let width = union.schema.fields().len();
        let inputs = union
            .inputs
            .iter()
            .map(|i| Ok(self.lower(i, false)?.select((0..width).collect())))
            .collect::<Result<Vec<_>>>()?;
        let schema = union.schema.fields().iter().map(|f| f.as_ref().clone()).collect();
        let append_only = inputs.iter().all(|i| i.append_only);
        Ok(StreamPlan {
            op: StreamOp::Union,
            inputs,
            schema,
            key: None,
            append_only,
            dist: RowDistribution::Any,
        })
    }

    fn scan(&mut self, scan: &TableScan, need_key: bool) -> Result<StreamPlan> {
        if let Ok(provider) = source_as_provider(&scan.source)
            && provider.downcast_ref::<CteWorkTable>().is_some()
        {
            return Ok(recursive(scan));
        }
        let Some(source) = scan.source.downcast_ref::<RelationSource>() else {
            return Err(refused("a table function in FROM", "Write its rows into a table first."));
        };
        let relation = self
            .catalog
            .relations
            .get(&source.relation)
            .ok_or_else(|| {
                Error::internal(format!("relation {} is not in the catalog", source.relation))
            })?
            .clone();
        if source.is_lookup {
            return Err(temporal::misplaced());
        }
        if !scan.filters.is_empty() || scan.fetch.is_some() {
            return Err(Error::internal("a scan took a filter"));
        }
        let wanted: Vec<usize> =
            scan.projection.clone().unwrap_or_else(|| (0..relation.columns.len()).collect());
        if relation.kind() == RelationKind::Source {
            let all: Vec<usize> = (0..relation.columns.len()).collect();
            let source = with_watermarks(
                source_plan(self.catalog, &relation, need_key)?,
                &relation,
                &all,
                &mut self.origins,
            );
            let source = without_nulls(&relation, source)?;
            let mut columns = wanted;
            columns.extend(source.key.iter().flatten().copied());
            return Ok(source.select(columns));
        }
        let table = self.catalog.rows_table(&relation);
        let table = table
            .ok_or_else(|| Error::internal(format!("relation {} has no table", relation.name)))?;
        let mut columns =
            if source.is_history { (0..relation.columns.len()).collect() } else { wanted };
        let has_key = !relation.key.is_empty() || table.key.is_empty();
        if need_key && has_key {
            let missing: Vec<usize> =
                relation.key.iter().filter(|k| !columns.contains(k)).copied().collect();
            columns.extend(missing);
        }
        let find = |wanted: &[usize]| {
            wanted.iter().map(|w| columns.iter().position(|c| c == w)).collect::<Option<Vec<_>>>()
        };
        let key = if has_key { find(&relation.key) } else { None };
        let dist = match table.distribution {
            0 => RowDistribution::Single,
            n => {
                find(&table.key_columns()[..n]).map_or(RowDistribution::Any, RowDistribution::Hash)
            }
        };
        let schema: Vec<Field> = columns
            .iter()
            .map(|c| &relation.columns[*c])
            .map(|c| Field::new(&c.name, c.ty.data_type.clone(), c.nullable))
            .collect();
        let append_only = relation.append_only;
        let op = StreamOp::Backfill { relation: relation.clone(), columns: columns.clone() };
        let rows = StreamPlan { op, inputs: Vec::new(), schema, key, append_only, dist };
        if source.is_history {
            return super::models::history(
                rows,
                scan.projection
                    .clone()
                    .unwrap_or_else(|| (0..source.schema.fields().len()).collect()),
            );
        }
        Ok(with_watermarks(rows, &relation, &columns, &mut self.origins))
    }

    fn project(&mut self, projection: &Projection, need_key: bool) -> Result<StreamPlan> {
        let reads_only = |schema: &DFSchema| {
            projection.expr.iter().flat_map(|e| e.column_refs()).all(|c| schema.has_column(c))
        };
        let filtered = match projection.input.as_ref() {
            LogicalPlan::Join(join) if reads_only(join.left.schema()) => {
                self.subquery_filter(join)?
            }
            _ => None,
        };
        let mut input = filtered.map_or_else(|| self.lower(&projection.input, need_key), Ok)?;
        let schema = projection.input.schema();
        let read: Vec<usize> = projection
            .expr
            .iter()
            .flat_map(|e| e.column_refs())
            .filter_map(|c| schema.index_of_column(c).ok())
            .collect();
        without_rank(&mut input, |column| read.contains(&column));
        let (mut logical, mut schema) = (projection.expr.clone(), schema.as_ref().clone());
        if logical.iter().any(|e| e.has(|part| embeddings::as_call(part).is_some())) {
            (input, schema) = super::models::embed(input, &schema, &mut logical)?;
        }
        let exprs = logical.iter().map(|e| expression(e, &schema)).collect::<Result<Vec<_>>>()?;
        let plain = logical.iter().map(|e| plain_column(e, &schema)).collect::<Vec<_>>();
        let fields = projection.schema.fields().iter().map(|f| f.as_ref().clone()).collect();
        project_plan(input, exprs, plain, fields, need_key)
    }
}

impl StreamPlanner<'_> {
    /// Elements of lists. The number of an element tells its row from those of the other elements.
    fn unnest(&mut self, unnest: &logical_expr::Unnest, need_key: bool) -> Result<StreamPlan> {
        if !unnest.struct_type_columns.is_empty()
            || unnest.list_type_columns.iter().any(|(_, list)| list.depth != 1)
        {
            return Err(refused("unnest() of nested lists", "Unnest one level after the other."));
        }
        let input = self.lower(&unnest.input, need_key)?;
        let is_list = |column: &usize| unnest.list_type_columns.iter().any(|(c, _)| c == column);
        let mut columns: Vec<(usize, bool)> =
            unnest.dependency_indices.iter().map(|c| (*c, is_list(c))).collect();
        let mut schema: Vec<Field> =
            unnest.schema.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)).collect();
        let mut key = None;
        if need_key && let Some(below) = &input.key {
            let mut found = Vec::new();
            for column in below {
                found.push(
                    columns.iter().position(|c| *c == (*column, false)).unwrap_or(columns.len()),
                );
                if found.last() == Some(&columns.len()) {
                    columns.push((*column, false));
                    schema.push(input.schema[*column].clone());
                }
            }
            found.push(columns.len());
            schema.push(Field::new("_element", DataType::Int64, false));
            key = Some(found);
        }
        let dist = match &input.dist {
            RowDistribution::Single => RowDistribution::Single,
            RowDistribution::Hash(hash) => {
                let places = hash.iter().map(|h| columns.iter().position(|c| *c == (*h, false)));
                places
                    .collect::<Option<Vec<_>>>()
                    .map_or(RowDistribution::Any, RowDistribution::Hash)
            }
            RowDistribution::Any => RowDistribution::Any,
        };
        let op = StreamOp::Unnest(UnnestNode { columns, numbered: key.is_some() });
        Ok(StreamPlan {
            op,
            schema,
            key,
            append_only: input.append_only,
            dist,
            inputs: vec![input],
        })
    }
}

fn nothing(schema: Vec<Field>) -> StreamPlan {
    StreamPlan {
        op: StreamOp::Nothing,
        inputs: Vec::new(),
        schema,
        key: Some(Vec::new()),
        append_only: true,
        dist: RowDistribution::Single,
    }
}

/// The result of the recursion that a recursive term reads.
fn recursive(scan: &TableScan) -> StreamPlan {
    let schema: Vec<Field> = scan
        .source
        .schema()
        .fields()
        .iter()
        .map(|f| f.as_ref().clone().with_nullable(true))
        .collect();
    let columns = scan.projection.clone().unwrap_or_else(|| (0..schema.len()).collect());
    let op = StreamOp::Recursive { name: scan.table_name.table().to_string() };
    StreamPlan {
        op,
        inputs: Vec::new(),
        schema,
        key: None,
        append_only: false,
        dist: RowDistribution::Single,
    }
    .select(columns)
}

/// A constant single row, planned as a count over an empty input.
fn one_row() -> StreamPlan {
    let count = StreamAggCall {
        function: AggFunction::Count,
        argument: None,
        distinct: false,
        filter: None,
    };
    let input = nothing(vec![Field::new("_nothing", DataType::Boolean, true)]);
    agg_plan(
        input,
        0,
        &[],
        &AggStrategy::Hash(vec![count]),
        vec![Field::new("_one", DataType::Int64, false)],
    )
}

/// The rows of VALUES; their numbers tell them apart.
fn constant_rows(values: &logical_expr::Values) -> Result<StreamPlan> {
    let empty = DFSchema::empty();
    let mut schema: Vec<Field> =
        values.schema.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)).collect();
    let list = |(number, row): (usize, &Vec<Logical>)| {
        let number = Logical::Literal(ScalarValue::Int64(Some(number as i64)), None);
        row.iter().chain([&number]).map(|e| expression(e, &empty)).collect::<Result<Vec<_>>>()
    };
    let lists = values.values.iter().enumerate().map(list).collect::<Result<Vec<_>>>()?;
    schema.push(Field::new("_row", DataType::Int64, true));
    let key = Some(vec![schema.len() - 1]);
    Ok(StreamPlan {
        op: StreamOp::Expand { lists },
        schema,
        key,
        append_only: true,
        dist: RowDistribution::Single,
        inputs: vec![one_row()],
    })
}

/// A projection; with `need_key` the key's columns that it does not give are appended.
pub(crate) fn project_plan(
    input: StreamPlan,
    mut exprs: Vec<Expr>,
    mut plain: Vec<Option<usize>>,
    mut fields: Vec<Field>,
    need_key: bool,
) -> Result<StreamPlan> {
    if need_key && let Some(key) = &input.key {
        for column in key {
            if !plain.contains(&Some(*column)) {
                exprs.push(column_expr(*column, &input.schema[*column])?);
                plain.push(Some(*column));
                fields.push(input.schema[*column].clone());
            }
        }
    }
    // A row that fails to evaluate is NULL, whatever the types promise.
    let fields: Vec<Field> = fields
        .into_iter()
        .zip(&plain)
        .map(|(f, p)| match p {
            Some(column) => input.schema[*column].clone().with_name(f.name()),
            None => f.with_nullable(true),
        })
        .collect();
    if let Some(columns) = plain.iter().copied().collect::<Option<Vec<usize>>>() {
        let mut selected = input.select(columns);
        selected.schema = fields;
        return Ok(selected);
    }
    let find = |wanted: &[usize]| {
        wanted.iter().map(|w| plain.iter().position(|p| *p == Some(*w))).collect::<Option<Vec<_>>>()
    };
    let key = input.key.as_deref().and_then(find);
    let dist = match &input.dist {
        RowDistribution::Hash(hash) => {
            find(hash).map_or(RowDistribution::Any, RowDistribution::Hash)
        }
        other => other.clone(),
    };
    let append_only = input.append_only;
    Ok(StreamPlan {
        op: StreamOp::Project { exprs },
        inputs: vec![input],
        schema: fields,
        key,
        append_only,
        dist,
    })
}

pub(crate) fn filter_plan(input: StreamPlan, predicate: Expr) -> StreamPlan {
    input.above(StreamOp::Filter { predicate })
}

/// Encodes an expression that a view may hold.
pub(crate) fn expression(expr: &Logical, schema: &DFSchema) -> Result<Expr> {
    check(expr)?;
    encode_expr(expr, schema)
}

fn refuse(plan: &LogicalPlan) -> Error {
    refused(&format!("the operator {}", plan.display()), "Write the query differently.")
}
