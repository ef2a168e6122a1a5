//! HOP windows by shared panes (Li et al. 2005): rows are summed up by the largest span that no
//! window bound cuts, and only the sums are copied to each window.

use super::plan::{StreamAggCall, StreamOp, StreamPlan, column_expr};
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::{Expr as Logical, lit};
use eddyline_expr::encode::{column_name, decode, encode_positional};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::time_windows;
use eddyline_protocol::OperatorKind;
use eddyline_protocol::plan::{Expr, UnnestNode};
use eddyline_sql::bind::query::plans::fixed_length;
use eddyline_types::{Error, Result};

/// Stands for the start of a row's window in expressions.
const WINDOW: &str = "window";

/// An operator with the columns of its output.
type PaneStage = (OperatorKind, Vec<Field>);

/// The first phase of an aggregate over HOP.
pub(super) struct PanePlan<'p> {
    /// The rows before they are copied to their windows.
    pub base: &'p StreamPlan,
    /// Computes the pane, the groups that do not depend on the window, and what the calls read.
    pub before: PaneStage,
    /// How many of these columns are the pane and groups.
    pub groups: usize,
    pub calls: Vec<StreamAggCall>,
    /// The output of the partial aggregate.
    pub sums: Vec<Field>,
    /// From the sums of panes to those of windows.
    pub after: [PaneStage; 3],
}

/// The columns of a plan as expressions over the rows below a HOP and over [`WINDOW`].
struct HopLineage<'p> {
    base: &'p StreamPlan,
    columns: Vec<Logical>,
    /// The call of `eddy_hop` and its field, once it is unnested.
    hop: Option<(Logical, Field)>,
}

fn column(name: impl Into<String>) -> Logical {
    Logical::Column(Column::new_unqualified(name))
}

fn substituted(expr: Logical, value: impl Fn(&str) -> Option<Logical>) -> Option<Logical> {
    let replace = |part: Logical| {
        Ok(part
            .try_as_col()
            .and_then(|read| value(&read.name))
            .map_or(Transformed::no(part), Transformed::yes))
    };
    expr.transform_up(replace).map_err(from_datafusion).ok().map(|done| done.data)
}

fn reads_window(expr: &Logical) -> bool {
    expr.column_refs().iter().any(|read| read.name == WINDOW)
}

fn traced(plan: &StreamPlan) -> Option<HopLineage<'_>> {
    let input = plan.inputs.first()?;
    match &plan.op {
        StreamOp::Select { columns } => traced(input).map(|below| HopLineage {
            columns: columns.iter().map(|at| below.columns[*at].clone()).collect(),
            ..below
        }),
        StreamOp::Project { exprs } => {
            let inputs = (0..input.schema.len()).map(|at| column(column_name(at))).collect();
            let below = traced(input).filter(|below| below.hop.is_some()).unwrap_or(HopLineage {
                base: input,
                columns: inputs,
                hop: None,
            });
            let value = |name: &str| {
                (0..below.columns.len())
                    .find(|at| column_name(*at) == name)
                    .map(|at| below.columns[at].clone())
            };
            let columns = exprs
                .iter()
                .map(|expr| substituted(decode(&expr.bytes).ok()?, value))
                .collect::<Option<_>>()?;
            Some(HopLineage { columns, ..below })
        }
        StreamOp::Unnest(UnnestNode { columns, numbered }) => {
            let below = traced(input).filter(|below| below.hop.is_none())?;
            let [(list, _)] =
                columns.iter().filter(|(_, is_list)| *is_list).collect::<Vec<_>>()[..]
            else {
                return None;
            };
            let value = |(at, is_list): &(usize, bool)| {
                if *is_list { column(WINDOW) } else { below.columns[*at].clone() }
            };
            let hop = Some((below.columns[*list].clone(), input.schema[*list].clone()));
            (!numbered).then(|| HopLineage {
                base: below.base,
                columns: columns.iter().map(value).collect(),
                hop,
            })
        }
        _ => None,
    }
}

/// The start of a row's pane, and the starts of the windows that contain the pane in column 0.
fn pane_and_windows(hop: &Logical) -> Option<(Logical, Logical)> {
    let Logical::ScalarFunction(call) = hop else { return None };
    let ("eddy_hop", [time, slide, size]) = (call.func.name(), &call.args[..]) else { return None };
    let length = |span: &Logical| fixed_length(span.as_literal()?).filter(|micros| *micros > 0);
    let (mut pane, mut rest) = (length(slide)?, length(size)?);
    while rest != 0 {
        (pane, rest) = (rest, pane % rest);
    }
    let tumble =
        time_windows::all().into_iter().find(|function| function.name() == "eddy_tumble")?;
    let pane = tumble.call(vec![
        time.clone(),
        lit(ScalarValue::new_interval_mdn(0, 0, pane.checked_mul(1000)?)),
    ]);
    Some((pane, call.func.call(vec![column(column_name(0)), slide.clone(), size.clone()])))
}

fn projection(columns: Vec<(Logical, Field)>) -> Result<PaneStage> {
    let encoded = |(expr, field): &(Logical, Field)| {
        Ok(Expr { bytes: encode_positional(expr)?, ..column_expr(0, field)? })
    };
    let exprs = columns.iter().map(encoded).collect::<Result<_>>()?;
    Ok((OperatorKind::Project { exprs }, columns.into_iter().map(|(_, field)| field).collect()))
}

impl<'p> PanePlan<'p> {
    /// The plan for state rows with these `fields`, if `rows` come from a HOP of fixed lengths and
    /// no call reads the window.
    pub(super) fn of(
        rows: &'p StreamPlan,
        group: &[usize],
        calls: &[StreamAggCall],
        fields: &[Field],
    ) -> Result<Option<Self>> {
        let Some(HopLineage { base, columns, hop: Some((hop, list)) }) = traced(rows) else {
            return Ok(None);
        };
        let (Some((pane, windows)), DataType::List(start)) =
            (pane_and_windows(&hop), list.data_type())
        else {
            return Ok(None);
        };
        let start = Field::new("pane", start.data_type().clone(), true);
        let mut read: Vec<usize> =
            group.iter().copied().filter(|at| !reads_window(&columns[*at])).collect();
        let groups = 1 + read.len();
        let mut place = |at: usize| {
            read.extend(Some(at).filter(|at| !read.contains(at)));
            1 + read.iter().take_while(|other| **other != at).count()
        };
        let calls: Vec<StreamAggCall> = calls.iter().map(|call| call.mapped(&mut place)).collect();
        let is_mixed = |at: &usize| {
            reads_window(&columns[*at])
                && (read.contains(at) || columns[*at].column_refs().len() > 1)
        };
        if group.iter().chain(&read).any(is_mixed) {
            return Ok(None);
        }
        let inputs = read.iter().map(|at| (columns[*at].clone(), rows.schema[*at].clone()));
        let before = projection(std::iter::once((pane, start)).chain(inputs).collect())?;
        let sums = [&before.1[..groups], &fields[group.len()..]].concat();
        let kept = |at: usize| (column(column_name(at)), sums[at].clone());
        let listed = projection(
            std::iter::once((windows, list.clone().with_nullable(true)))
                .chain((1..sums.len()).map(kept))
                .collect(),
        )?;
        let unnest = UnnestNode {
            columns: (0..sums.len()).map(|at| (at, at == 0)).collect(),
            numbered: false,
        };
        let key = |(at, field): (&usize, &Field)| {
            let value = match read.iter().position(|other| other == at) {
                Some(place) => Some(kept(1 + place).0),
                None => substituted(columns[*at].clone(), |_| Some(kept(0).0)),
            };
            Ok((
                value
                    .ok_or_else(|| Error::internal("a group cannot be computed from its window"))?,
                field.clone(),
            ))
        };
        let last = projection(
            group
                .iter()
                .zip(fields)
                .map(key)
                .chain((groups..sums.len()).map(|at| Ok(kept(at))))
                .collect::<Result<_>>()?,
        )?;
        let after = [listed, (OperatorKind::Unnest(unnest), sums.clone()), last];
        Ok(Some(PanePlan { base, before, groups, calls, sums, after }))
    }
}
