//! `JOIN table FOR SYSTEM_TIME AS OF PROCTIME()`: lookups by the key of the table or of one of its
//! indexes.

use super::bounds::{ColumnBounds, picked};
use crate::stream::description::StreamOpDescription;
use crate::stream::explain::names;
use crate::stream::fragment::{GraphBuilder, OpenFragment, dispatch};
use crate::stream::join::{KeyedInput, side};
use crate::stream::lower::StreamPlanner;
use crate::stream::plan::{RowDistribution, StreamOp, StreamPlan};
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinType, NullEquality};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, Expr as Logical, ExprSchemable, Join, LogicalPlan, Operator, try_cast,
};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::casts;
use eddyline_expr::encode::{column_name, encode_positional};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::ordering::without_canonical;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::plan::{Expr, Parallelism, TemporalJoinNode};
use eddyline_protocol::{Dispatch, EdgeFrom, FragmentHead, Relation, TableDesc};
use eddyline_sql::bind::immutability::check;
use eddyline_sql::bind::query::plans::plain_column;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::holds;
use eddyline_types::{Error, ObjectId, Result, TableId};
use std::sync::Arc;

/// A join of the only input with a table.
#[derive(Clone, Debug)]
pub(crate) struct TemporalOp {
    /// The table or its index.
    pub relation: Arc<Relation>,
    pub keys: Vec<usize>,
    /// The keys' types in the table, if some are integers of another size there.
    pub resized: Vec<DataType>,
    /// The number of keys that are distribution columns.
    pub distribution: usize,
    pub is_outer: bool,
    pub residual: Option<Expr>,
    pub output: Vec<usize>,
}

/// The right side of a temporal join, to which the optimizer may have moved conditions.
struct LookupSide<'p> {
    relation: ObjectId,
    /// Its columns' positions in the table.
    columns: Vec<usize>,
    /// Each with the schema that it is over, and that schema's positions in the table.
    conditions: Vec<(&'p Logical, &'p DFSchema, Vec<usize>)>,
}

fn looked_up(plan: &LogicalPlan) -> Option<LookupSide<'_>> {
    let LogicalPlan::TableScan(scan) = plan else {
        let [input] = plan.inputs()[..] else { return None };
        let mut found = looked_up(input)?;
        match plan {
            LogicalPlan::SubqueryAlias(_) => {}
            LogicalPlan::Filter(filter) => {
                found.conditions.push((&filter.predicate, input.schema(), found.columns.clone()))
            }
            LogicalPlan::Projection(projection) => {
                found.columns = projection
                    .expr
                    .iter()
                    .map(|e| Some(found.columns[plain_column(e, input.schema())?]))
                    .collect::<Option<_>>()?;
            }
            _ => return None,
        }
        return Some(found);
    };
    let source = scan.source.downcast_ref::<RelationSource>().filter(|source| source.is_lookup)?;
    let columns =
        scan.projection.clone().unwrap_or_else(|| (0..source.schema.fields().len()).collect());
    Some(LookupSide { relation: source.relation, columns, conditions: Vec::new() })
}

pub(crate) fn misplaced() -> Error {
    Error::unsupported(
        "FOR SYSTEM_TIME AS OF PROCTIME() is only for a table on the right side of JOIN or LEFT \
         JOIN",
    )
}

fn renumbered(expr: &Logical, schema: &DFSchema, positions: &[usize]) -> Result<Logical> {
    check(expr)?;
    let renamed = expr.clone().map_up(|part| match part {
        Logical::Column(c) => Ok(Transformed::yes(Logical::Column(Column::new_unqualified(
            column_name(positions[schema.index_of_column(&c)?]),
        )))),
        other => Ok(Transformed::no(other)),
    });
    Ok(renamed.map_err(from_datafusion)?.data)
}

/// The table's columns that the condition equates with a constant or a value of the left row, each
/// with that value in the column's type.
fn equated(join: &Join, right: &LookupSide<'_>) -> Vec<(usize, Logical)> {
    let schema = join.right.schema();
    let one = |(value, column): &(Logical, Logical)| {
        let column = without_canonical(column);
        let inner = if let Logical::Cast(cast) = column {
            &*cast.expr
        } else {
            casts::as_cast(column).map_or(column, |(inner, _)| inner)
        };
        let at = plain_column(inner, schema)?;
        let (from, to) = (value.get_type(join.left.schema()).ok()?, schema.field(at).data_type());
        let value = if from == *to {
            value.clone()
        } else if from.is_sql_numeric() && to.is_exact_number() {
            casts::or_null(value.clone(), to).ok()?
        } else {
            (from.is_integer() && to.is_integer()).then(|| try_cast(value.clone(), to.clone()))?
        };
        Some((right.columns[at], value))
    };
    let constants = right.conditions.iter().flat_map(|(condition, schema, columns)| {
        split_conjunction(condition).into_iter().filter_map(|term| {
            let Logical::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right: value }) = term
            else {
                return None;
            };
            value.as_literal().and(Some((
                columns[plain_column(without_canonical(left), schema)?],
                Logical::clone(value),
            )))
        })
    });
    join.on
        .iter()
        .filter(|_| join.null_equality == NullEquality::NullEqualsNothing)
        .filter_map(one)
        .chain(constants)
        .collect()
}

/// An integer before its cast to the size of a table's key. The join makes that cast itself, so its
/// plan keeps its shape when either side is widened.
fn uncast<'e>(value: &'e Logical, schema: &DFSchema) -> Option<&'e Logical> {
    let (inner, may_narrow) = match value {
        Logical::TryCast(cast) => (&*cast.expr, true),
        Logical::Cast(cast) => (&*cast.expr, false),
        other => (casts::as_cast(other)?.0, false),
    };
    let (from, to) = (inner.get_type(schema).ok()?, value.get_type(schema).ok()?);
    (from.is_integer() && to.is_integer() && (may_narrow || holds(&to, &from))).then_some(inner)
}

impl StreamPlanner<'_> {
    /// The left side with the values to look up, and [`TemporalOp::resized`].
    fn lookup_input(
        &self,
        left: StreamPlan,
        schema: &DFSchema,
        values: &[Logical],
    ) -> Result<(KeyedInput, Vec<DataType>)> {
        // Nodes of the last release look up only values of the key's own type.
        let plain = |value| uncast(value, schema).filter(|_| !self.catalog.is_upgrading());
        let keys = Vec::from_iter(values.iter().map(|value| plain(value).unwrap_or(value).clone()));
        let types = values.iter().filter(|_| keys != values).map(|value| value.get_type(schema));
        let types = types.collect::<std::result::Result<_, _>>().map_err(from_datafusion)?;
        Ok((side(left, schema, &keys)?, types))
    }

    /// The table or index whose key the equalities cover best, and the values of those key columns.
    fn lookup_path(
        &self,
        id: ObjectId,
        equated: &[(usize, Logical)],
    ) -> Result<(Arc<Relation>, &TableDesc, Vec<Logical>)> {
        let table = self
            .catalog
            .relations
            .get(&id)
            .ok_or_else(|| Error::internal(format!("relation {id} is not in the catalog")))?;
        let path = |relation: &Arc<Relation>| {
            let desc = self
                .catalog
                .rows_table(relation)
                .filter(|desc| !relation.key.is_empty() && desc.has_canonical_numbers())?;
            let values: Vec<Logical> = desc
                .key
                .iter()
                .map_while(|key| equated.iter().find(|(at, _)| *at == key.column))
                .map(|(_, v)| v.clone())
                .collect();
            (values.len() >= desc.distribution.max(1)).then(|| (relation.clone(), desc, values))
        };
        path(table)
            .or_else(|| {
                self.catalog.indexes(id).filter_map(path).max_by_key(|(.., values)| values.len())
            })
            .ok_or_else(|| {
                Error::unsupported(format!(
                    "a temporal join must find the rows of \"{}\" by its primary key or by an \
                     index",
                    table.name
                ))
                .with_hint(
                    "Compare all columns of the primary key with = in ON, or create an index on \
                     the columns that you compare.",
                )
            })
    }

    /// The join, if it is a temporal one.
    pub(crate) fn temporal_join(
        &mut self,
        join: &Join,
        need_key: bool,
    ) -> Result<Option<StreamPlan>> {
        let Some(right) = looked_up(&join.right) else { return Ok(None) };
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
            return Err(misplaced());
        }
        let left = self.lower(&join.left, true)?;
        let (relation, desc, values) = self.lookup_path(right.relation, &equated(join, &right))?;
        let (distribution, is_unique) = (desc.distribution, values.len() == desc.key.len());
        let (left, resized) = self.lookup_input(left, join.left.schema(), &values)?;
        let (width, visible) = (left.plan.schema.len(), join.left.schema().fields().len());
        let in_table = |columns: &[usize]| columns.iter().map(|at| at + width).collect::<Vec<_>>();
        let mut output: Vec<usize> = (0..visible).chain(in_table(&right.columns)).collect();
        let both = join.left.schema().join(join.right.schema()).map_err(from_datafusion)?;
        let is_key = |(l, r): &&(Logical, Logical)| {
            let column = plain_column(r, join.right.schema()).map(|at| right.columns[at]);
            values
                .iter()
                .zip(&desc.key)
                .any(|(value, key)| value == l && Some(key.column) == column)
        };
        let written: Vec<Logical> = join
            .on
            .iter()
            .filter(|pair| !is_key(pair))
            .map(|(l, r)| l.clone().eq(r.clone()))
            .chain(join.filter.clone())
            .collect();
        let own = right
            .conditions
            .iter()
            .map(|(condition, schema, columns)| renumbered(condition, schema, &in_table(columns)));
        let conditions = written
            .iter()
            .map(|condition| renumbered(condition, &both, &output))
            .chain(own)
            .collect::<Result<Vec<_>>>()?;
        let text = written
            .iter()
            .chain(right.conditions.iter().map(|(condition, ..)| *condition))
            .map(eddyline_sql::encode::text)
            .collect::<Vec<_>>()
            .join(" and ");
        let residual = conjunction(conditions).map(|all| encode_positional(&all)).transpose()?;
        let key = left
            .plan
            .key
            .clone()
            .map(|key| if is_unique { key } else { [key, in_table(&relation.key)].concat() });
        output.extend(
            key.iter().flatten().filter(|at| need_key && !output.contains(at)).collect::<Vec<_>>(),
        );
        let is_outer = join.join_type == JoinType::Left;
        let field = |at: &usize| match at.checked_sub(width).map(|at| &relation.columns[at]) {
            None => left.plan.schema[*at].clone(),
            Some(column) => {
                Field::new(&column.name, column.ty.data_type.clone(), column.nullable || is_outer)
            }
        };
        let find = |wanted: &[usize]| {
            wanted
                .iter()
                .map(|at| output.iter().position(|column| column == at))
                .collect::<Option<Vec<_>>>()
        };
        let dist = if distribution == 0 {
            RowDistribution::Single
        } else {
            let hashed = find(&left.keys[..distribution]).filter(|_| resized.is_empty());
            hashed.map_or(RowDistribution::Any, RowDistribution::Hash)
        };
        let (schema, key) = (output.iter().map(field).collect(), key.as_deref().and_then(find));
        let residual = residual.map(|bytes| Expr {
            bytes,
            text,
            data_type: DataType::Boolean,
            nullable: true,
        });
        self.lookups.push(relation.id);
        let op = StreamOp::TemporalJoin(Box::new(TemporalOp {
            relation,
            keys: left.keys,
            resized,
            distribution,
            is_outer,
            residual,
            output,
        }));
        Ok(Some(StreamPlan {
            op,
            schema,
            key,
            dist,
            append_only: left.plan.append_only,
            inputs: vec![left.plan],
        }))
    }
}

impl GraphBuilder {
    /// See [`TemporalJoinNode::emitted`].
    fn emitted_rows(&mut self, plan: &StreamPlan, join: &TemporalOp) -> (Vec<usize>, TableId) {
        let input = &plan.inputs[0];
        let rest = input.key.clone().unwrap_or_else(|| (0..input.schema.len()).collect());
        let rest = rest.into_iter().filter(|at| !join.keys.contains(at));
        let identity = Vec::from_iter(join.keys.iter().copied().chain(rest));
        let resized = join.resized.iter().map(|of| Field::new("_key", of.clone(), true));
        let counters =
            ["_epoch", "_copy", "_match"].map(|name| Field::new(name, DataType::Int64, true));
        let own = identity.iter().map(|at| input.schema[*at].clone());
        let key = Vec::from_iter(resized.chain(own).chain(counters));
        let positions = Vec::from_iter(0..key.len());
        let fields = key.into_iter().chain(plan.schema.clone());
        let fields = fields.map(|field| field.with_nullable(true)).collect();
        (identity, self.table("emitted", fields, positions, join.distribution))
    }

    pub(crate) fn open_temporal_join(
        &mut self,
        plan: &StreamPlan,
        join: &TemporalOp,
    ) -> Result<OpenFragment> {
        let (input, placing) = (&plan.inputs[0], &join.keys[..join.distribution]);
        let rows = self.feed(input)?;
        let emitted = (!input.append_only).then(|| self.emitted_rows(plan, join));
        let resized = Vec::from_iter(placing.iter().copied().zip(join.resized.clone()));
        let dispatch =
            if resized.is_empty() { dispatch(placing) } else { Dispatch::HashAs(resized) };
        let table = join.relation.table.ok_or_else(|| {
            Error::internal(format!("relation {} has no table", join.relation.name))
        })?;
        self.begin(plan.arrow_schema(), Parallelism::Single, |builder, id| {
            let rows = builder.edge(EdgeFrom::Fragment(rows.from), id, rows.columns, dispatch);
            let barriers = builder.edge(
                EdgeFrom::Relation(join.relation.id),
                id,
                Vec::new(),
                Dispatch::Barriers,
            );
            let TemporalOp { keys, is_outer, residual, output, .. } = join.clone();
            let (edges, schema, upstream) =
                ([rows, barriers], input.arrow_schema(), join.relation.id);
            let node = TemporalJoinNode {
                edges,
                schema,
                upstream,
                table,
                keys,
                is_outer,
                residual,
                output,
                emitted,
            };
            Ok((FragmentHead::TemporalJoin(Box::new(node)), Some(Parallelism::SameAs(barriers))))
        })
    }
}

impl StreamOpDescription for TemporalOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_temporal_join(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        let residual = self.residual.as_ref().map_or(String::new(), |r| format!(" and {}", r.text));
        let kind = if self.is_outer { "left" } else { "inner" };
        format!(
            "TemporalJoin {kind} {} by {}{residual}",
            self.relation.name,
            names(&plan.inputs[0], &self.keys)
        )
    }

    fn watermarks(&self, _plan: &StreamPlan, inputs: &[ColumnBounds]) -> ColumnBounds {
        picked(&inputs[0], &self.output)
    }
}
