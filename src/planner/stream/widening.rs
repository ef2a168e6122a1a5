//! Whether a job can keep its state when columns of its inputs get wider number types.
//!
//! It can if the plan for the new types has the shape of the running one, and computes the same
//! values from the same values. A cast of each column then gives the state that it would have had.

use super::rewire::RewireObstacle;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Cast, Expr as Logical, Operator};
use eddyline_expr::encode::{column_name, decode};
use eddyline_expr::operators::Arithmetic;
use eddyline_protocol::plan::ValueUses;
use eddyline_protocol::{Catalog, Fragment, FragmentGraph, FragmentHead, TableDesc};
use eddyline_types::TableId;
use eddyline_types::sql_types::{NUMERIC, digits, holds, is_text};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How the type of a value changes. A later one is further from the old type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TypeChange {
    None,
    /// To a wider integer.
    Integer,
    /// To more digits before the point.
    Precision,
    /// To more digits after the point, so that it prints differently.
    Scale,
}

impl TypeChange {
    /// `None` unless the new type has every value of the old one, as the same number.
    pub fn between(old: &DataType, new: &DataType) -> Option<Self> {
        if old == new {
            return Some(TypeChange::None);
        }
        let (_, scale) = digits(old).filter(|_| holds(new, old))?;
        match digits(new) {
            _ if new.is_integer() => Some(TypeChange::Integer),
            Some((_, more)) if more > scale => Some(TypeChange::Scale),
            Some(_) => Some(TypeChange::Precision),
            None => (*new == NUMERIC).then_some(TypeChange::Precision),
        }
    }
}

/// What keeping a job's state takes.
#[derive(Clone, Default)]
pub struct StateWidening {
    /// The tables that must be converted.
    pub tables: Vec<TableId>,
    /// An expression may have overflowed in the old types, and would not in the new ones.
    pub may_have_overflowed: bool,
}

fn changes(old: &[SchemaRef], new: &[SchemaRef]) -> Option<Vec<TypeChange>> {
    let [old, new] = [old, new].map(|all| Vec::from_iter(all.iter().flat_map(|of| of.fields())));
    let pairs = old.iter().zip(&new);
    let changes = pairs.map(|(old, new)| TypeChange::between(old.data_type(), new.data_type()));
    changes.collect::<Option<_>>().filter(|_| old.len() == new.len())
}

/// The columns of a table that are not computed from its others.
fn own_columns(graph: &FragmentGraph, table: &TableDesc) -> SchemaRef {
    let fields = &table.schema.fields()[graph.resized_keys(table).unwrap_or(0)..];
    Arc::new(Schema::new(fields.to_vec()))
}

/// One operator of a plan.
struct Stage<'a> {
    name: &'static str,
    inputs: Vec<SchemaRef>,
    output: SchemaRef,
    uses: Option<ValueUses<'a>>,
}

fn stages<'a>(fragment: &'a Fragment, catalog: &Catalog) -> Vec<Stage<'a>> {
    let output = fragment.head_schema.clone();
    let (inputs, uses) = match &fragment.head {
        FragmentHead::Backfill { .. } | FragmentHead::Receive { .. } => {
            (vec![output.clone()], ValueUses::of([]))
        }
        FragmentHead::Join(join) => (
            vec![join.left.schema.clone(), join.right.schema.clone()],
            ValueUses::of(&join.residual),
        ),
        FragmentHead::TemporalJoin(join) => {
            let table = catalog.table(join.table).map(|table| table.schema.clone());
            (
                [join.schema.clone()].into_iter().chain(table).collect(),
                ValueUses::of(&join.residual),
            )
        }
        FragmentHead::IndexJoin(join) => {
            (join.sides.iter().map(|side| side.schema.clone()).collect(), None)
        }
        FragmentHead::Source { .. }
        | FragmentHead::Dml { .. }
        | FragmentHead::Recursion(_)
        | FragmentHead::DynamicFilter(_)
        | FragmentHead::Cdc(_) => (vec![output.clone()], None),
    };
    let mut all = vec![Stage { name: fragment.head.name(), inputs, output, uses }];
    for node in &fragment.chain {
        all.push(Stage {
            name: node.kind.name(),
            inputs: vec![all[all.len() - 1].output.clone()],
            output: node.schema.clone(),
            uses: node.kind.description().value_uses(),
        });
    }
    all
}

impl StateWidening {
    /// Compares a running plan with a new one that has its IDs, each in its catalog.
    pub fn between(
        (old, before): (&FragmentGraph, &Catalog),
        (new, after): (&FragmentGraph, &Catalog),
    ) -> Result<Self, RewireObstacle> {
        let differs = || RewireObstacle::new("its plan for the wider types has other state");
        let mut widening = StateWidening::default();
        for (old, new) in old.fragments.iter().zip(&new.fragments) {
            let [old, new] = [stages(old, before), stages(new, after)];
            if !old.iter().map(|stage| stage.name).eq(new.iter().map(|stage| stage.name)) {
                return Err(differs());
            }
            for (old, new) in old.into_iter().zip(new) {
                widening.check(old, new)?;
            }
        }
        for (before, after) in old.tables.iter().zip(&new.tables) {
            let [from, to] = [own_columns(old, before), own_columns(new, after)];
            let is_alike = from.fields().iter().zip(to.fields()).all(|(old, new)| {
                eddyline_sql::without_marks(old.name()) == eddyline_sql::without_marks(new.name())
                    && (new.is_nullable() || !old.is_nullable())
            });
            changes(&[from], &[to]).filter(|_| is_alike).ok_or_else(differs)?;
            let [from, to] = [before, after]
                .map(|table| table.schema.fields().iter().map(|field| field.data_type()));
            widening.tables.extend(from.ne(to).then_some(before.id));
        }
        Ok(widening)
    }

    fn check(&mut self, old: Stage<'_>, new: Stage<'_>) -> Result<(), RewireObstacle> {
        let refusal =
            || RewireObstacle::new("its results or its state may differ in the new types");
        let inputs = changes(&old.inputs, &new.inputs).ok_or_else(refusal)?;
        let outputs = changes(&[old.output], &[new.output]).ok_or_else(refusal)?;
        let widest = |of: &[TypeChange]| of.iter().copied().max().unwrap_or(TypeChange::None);
        if widest(&inputs).max(widest(&outputs)) == TypeChange::None {
            return Ok(());
        }
        let uses = old.uses.ok_or_else(refusal)?;
        let gains_digits =
            widest(&outputs) == TypeChange::Scale && widest(&inputs) != TypeChange::Scale;
        if gains_digits || uses.summed.iter().any(|at| inputs[*at] > TypeChange::Integer) {
            return Err(refusal());
        }
        let columns = inputs.into_iter().enumerate().map(|(at, change)| (column_name(at), change));
        let columns = BTreeMap::from_iter(columns);
        for expr in uses.exprs {
            let change = decode(&expr.bytes).ok().and_then(|expr| self.change_of(&expr, &columns));
            change.ok_or_else(|| {
                RewireObstacle::new(format!("{} may differ in the new types", expr.text))
            })?;
        }
        Ok(())
    }

    /// How the type of an expression changes with those of the columns. `None` unless its value is
    /// known to stay.
    fn change_of(
        &mut self,
        expr: &Logical,
        columns: &BTreeMap<String, TypeChange>,
    ) -> Option<TypeChange> {
        if let Logical::Column(column) = expr {
            return columns.get(&column.name).copied();
        }
        let mut operands = Some(TypeChange::None);
        let visited = expr.apply_children(|operand| {
            operands = operands.and_then(|most| Some(most.max(self.change_of(operand, columns)?)));
            Ok(TreeNodeRecursion::Continue)
        });
        let change = visited.ok().and(operands)?;
        // These have the digits of their operand.
        let cast = |to: &DataType, exact: TypeChange| match change {
            TypeChange::Scale if is_text(to) || *to == NUMERIC => None,
            _ if digits(to).is_some() || *to == NUMERIC => Some(exact),
            _ => (is_text(to) || to.is_floating()).then_some(TypeChange::None),
        };
        match expr {
            _ if change == TypeChange::None => Some(change),
            Logical::Alias(_) => Some(change),
            Logical::Case(_) => Some(change).filter(|change| *change != TypeChange::Scale),
            Logical::IsNull(_)
            | Logical::IsNotNull(_)
            | Logical::InList(_)
            | Logical::Between(_) => Some(TypeChange::None),
            Logical::BinaryExpr(binary) => is_comparison(binary.op).then_some(TypeChange::None),
            // The new plan may not need an implicit cast.
            Logical::Cast(Cast { field, .. }) => cast(field.data_type(), change),
            Logical::ScalarFunction(call) if call.func == eddyline_expr::casts::function() => {
                self.may_have_overflowed = true;
                cast(&call.args.get(1)?.as_literal()?.data_type(), change)
            }
            Logical::ScalarFunction(call) => {
                self.may_have_overflowed = true;
                let widest = match Arithmetic::of(&call.func)? {
                    Arithmetic::Add | Arithmetic::Subtract | Arithmetic::Multiply => {
                        TypeChange::Precision
                    }
                    Arithmetic::Divide | Arithmetic::Modulo => TypeChange::Integer,
                    Arithmetic::Power => TypeChange::None,
                };
                (change <= widest).then_some(change)
            }
            _ => None,
        }
    }
}

fn is_comparison(operator: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(operator, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}
