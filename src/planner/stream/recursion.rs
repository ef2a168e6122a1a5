//! WITH RECURSIVE. The recursive term reads the result once, so it is a chain of linear operators
//! and joins with non-recursive inputs.

use super::lower::StreamPlanner;
use super::plan::{HashJoinOp, RowDistribution, StreamOp, StreamPlan, column_expr};
use arrow::datatypes::{DataType, Field};
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr as Logical, JoinType, LogicalPlan, RecursiveQuery};
use eddyline_expr::encode::{column_name, decode, encode_positional};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::plan::{ExpandNode, Expr, JoinKind, OperatorKind};
use eddyline_sql::bind::immutability::refused;
use eddyline_types::{Error, Result, SqlState};

/// An operator of a recursive term. Its output ends with the round of the row.
#[derive(Clone, Debug)]
pub(crate) struct RecursiveStep {
    pub kind: RecursiveStepOp,
    pub schema: Vec<Field>,
}

#[derive(Clone, Debug)]
pub(crate) enum RecursiveStepOp {
    Linear(OperatorKind),
    /// A join with the recursion's next extra input. The recursive rows enter on `port`.
    Join {
        join: HashJoinOp,
        port: usize,
    },
}

impl StreamPlanner<'_> {
    pub(super) fn recursion(&mut self, query: &RecursiveQuery) -> Result<StreamPlan> {
        let width = query.static_term.schema().fields().len();
        let first = self.lower(&query.static_term, false)?.select((0..width).collect());
        let term = match has_no_rows(&query.recursive_term) {
            false => self.lower(&query.recursive_term, false)?,
            true if !query.is_distinct => return Ok(first),
            // Under UNION, a term that repeats the result adds nothing either.
            true => StreamPlan {
                op: StreamOp::Recursive { name: query.name.clone() },
                inputs: Vec::new(),
                schema: first.schema.clone(),
                key: None,
                append_only: first.append_only,
                dist: RowDistribution::Single,
            },
        };
        let term = term.select((0..width).collect());
        let types = |plan: &StreamPlan| {
            plan.schema.iter().map(|f| f.data_type().clone()).collect::<Vec<_>>()
        };
        if types(&first) != types(&term) {
            return Err(Error::user(
                SqlState::DATATYPE_MISMATCH,
                format!("the two terms of \"{}\" have different types", query.name),
            )
            .with_hint("Cast the columns of the first term."));
        }
        let schema: Vec<Field> =
            first.schema.iter().map(|f| f.clone().with_nullable(true)).collect();
        let mut line = RecursiveTermBuilder {
            name: &query.name,
            distinct: query.is_distinct,
            steps: Vec::new(),
            others: Vec::new(),
        };
        line.add(term)?;
        let inputs: Vec<StreamPlan> =
            std::iter::once(first.exchange(Vec::new())).chain(line.others).collect();
        let only_adds = |step: &RecursiveStep| match &step.kind {
            RecursiveStepOp::Linear(_) => true,
            RecursiveStepOp::Join { join, .. } => join.kind == JoinKind::Inner,
        };
        Ok(StreamPlan {
            key: query.is_distinct.then(|| (0..width).collect()),
            append_only: inputs.iter().all(|i| i.append_only) && line.steps.iter().all(only_adds),
            op: StreamOp::Recursion { distinct: query.is_distinct, steps: line.steps },
            inputs,
            schema,
            dist: RowDistribution::Single,
        })
    }
}

/// Whether the optimizer has found a condition that is never true.
fn has_no_rows(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(empty) => !empty.produce_one_row,
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Unnest(_) => has_no_rows(plan.inputs()[0]),
        LogicalPlan::Aggregate(distinct) if distinct.aggr_expr.is_empty() => {
            let is_key = |key: &Logical| !matches!(key, Logical::GroupingSet(_));
            distinct.group_expr.first().is_some_and(is_key) && has_no_rows(&distinct.input)
        }
        LogicalPlan::Join(join) => match join.join_type {
            JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi => {
                has_no_rows(&join.left) || has_no_rows(&join.right)
            }
            JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => has_no_rows(&join.left),
            JoinType::Right | JoinType::RightAnti | JoinType::RightMark => has_no_rows(&join.right),
            JoinType::Full => false,
        },
        _ => false,
    }
}

/// Whether a recursion's result is read.
fn reads(plan: &StreamPlan) -> bool {
    matches!(plan.op, StreamOp::Recursive { .. }) || plan.inputs.iter().any(reads)
}

/// Flattens a recursive term into steps.
struct RecursiveTermBuilder<'a> {
    name: &'a str,
    distinct: bool,
    steps: Vec<RecursiveStep>,
    others: Vec<StreamPlan>,
}

impl RecursiveTermBuilder<'_> {
    /// Adds a step, with the round appended to its columns.
    fn push(&mut self, kind: RecursiveStepOp, mut schema: Vec<Field>) {
        schema.push(round());
        self.steps.push(RecursiveStep { kind, schema });
    }

    fn add(&mut self, mut plan: StreamPlan) -> Result<()> {
        if plan.inputs.iter().filter(|i| reads(i)).count() > 1 {
            return Err(self.refuse("is read twice", "Read it once in its own recursive term."));
        }
        let width = plan.inputs.first().map_or(0, |i| i.schema.len());
        let round = column_expr(width, &round())?;
        let of_columns = |input: &StreamPlan, columns: &[usize]| -> Result<RecursiveStepOp> {
            let exprs = columns.iter().map(|c| column_expr(*c, &input.schema[*c]));
            Ok(RecursiveStepOp::Linear(OperatorKind::Project {
                exprs: exprs.chain([Ok(round.clone())]).collect::<Result<_>>()?,
            }))
        };
        let kind = match plan.op {
            StreamOp::Recursive { name } if name == self.name => return Ok(()),
            StreamOp::Exchange { .. } => return self.add(plan.inputs.remove(0)),
            StreamOp::Filter { predicate } => {
                RecursiveStepOp::Linear(OperatorKind::Filter { predicate })
            }
            StreamOp::Project { mut exprs } => {
                exprs.push(round);
                RecursiveStepOp::Linear(OperatorKind::Project { exprs })
            }
            StreamOp::Select { columns } => of_columns(&plan.inputs[0], &columns)?,
            // Rows that may not repeat need no DISTINCT.
            StreamOp::Agg { group, calls, .. } if calls.is_empty() && self.distinct => {
                of_columns(&plan.inputs[0], &group)?
            }
            StreamOp::Expand { mut lists } => {
                lists.iter_mut().for_each(|l| l.push(round.clone()));
                RecursiveStepOp::Linear(OperatorKind::Expand(ExpandNode { lists }))
            }
            StreamOp::Unnest(mut unnest) if !unnest.numbered => {
                unnest.columns.push((width, false));
                RecursiveStepOp::Linear(OperatorKind::Unnest(unnest))
            }
            StreamOp::Join(join) => return self.join(*join, plan.inputs, plan.schema),
            StreamOp::Agg { .. } | StreamOp::GroupAgg { .. } => {
                return Err(
                    self.refuse("is aggregated in its own recursive term", "Aggregate outside.")
                );
            }
            StreamOp::Top(_) | StreamOp::Window { .. } => {
                return Err(self.refuse(
                    "is sorted in its own recursive term",
                    "Use LIMIT and window functions outside.",
                ));
            }
            StreamOp::Union => {
                return Err(self.refuse(
                    "is read inside a UNION of its own recursive term",
                    "Write one recursive term.",
                ));
            }
            _ => {
                return Err(self.refuse(
                    "is not read as a table by its own recursive term",
                    "Read it in FROM.",
                ));
            }
        };
        self.add(plan.inputs.remove(0))?;
        self.push(kind, plan.schema);
        Ok(())
    }

    fn join(
        &mut self,
        mut join: HashJoinOp,
        mut inputs: Vec<StreamPlan>,
        schema: Vec<Field>,
    ) -> Result<()> {
        let port = usize::from(reads(&inputs[1]));
        let keeps_rows = match join.kind {
            JoinKind::Inner => true,
            JoinKind::Left | JoinKind::LeftSemi | JoinKind::LeftAnti | JoinKind::LeftMark => {
                port == 0
            }
            JoinKind::Right => port == 1,
            JoinKind::Full => false,
        };
        if !keeps_rows {
            return Err(self.refuse(
                "is read on the nullable side of an outer join or in a subquery",
                "Read it in FROM.",
            ));
        }
        let (left, both) =
            (inputs[0].schema.len(), inputs[0].schema.len() + inputs[1].schema.len());
        if port == 0 {
            // The round stands between the two sides.
            let moved = |column: usize| if column < left { column } else { column + 1 };
            join.output.iter_mut().for_each(|c| *c = moved(*c));
            join.residual = join.residual.map(|r| moved_columns(r, &moved, both)).transpose()?;
        }
        join.output.push(if port == 0 { left } else { both });
        let other = inputs.remove(1 - port);
        self.add(inputs.remove(0))?;
        let other = if let StreamOp::Exchange { .. } = other.op {
            other.inputs.into_iter().next()
        } else {
            Some(other)
        };
        self.others.extend(other.map(|o| o.exchange(Vec::new())));
        self.push(RecursiveStepOp::Join { join, port }, schema);
        Ok(())
    }

    fn refuse(&self, what: &str, instead: &str) -> Error {
        refused(
            &format!(
                "a recursive query whose result \"{}\" {what}",
                eddyline_sql::bind_output_name(self.name)
            ),
            instead,
        )
    }
}

fn round() -> Field {
    Field::new("_round", DataType::Int64, true)
}

/// Remaps the column positions of an expression.
fn moved_columns(expr: Expr, moved: &dyn Fn(usize) -> usize, columns: usize) -> Result<Expr> {
    let places: Vec<(String, String)> =
        (0..columns).map(|c| (column_name(c), column_name(moved(c)))).collect();
    let renamed = decode(&expr.bytes)?.map_up(|e| match e {
        Logical::Column(c) => {
            let to = places
                .iter()
                .find(|(from, _)| *from == c.name)
                .map_or(c.name.clone(), |(_, to)| to.clone());
            Ok(Transformed::yes(Logical::Column(Column::new_unqualified(to))))
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(Expr { bytes: encode_positional(&renamed.map_err(from_datafusion)?.data)?, ..expr })
}
