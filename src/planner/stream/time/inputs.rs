//! Where a job's watermarks start: at a source, at a table's writers, or at another job's output.
//!
//! An idle input follows those that it shares a closing window with, and sets aside what it gets
//! for a closed one. Inputs that only meet in a union, or in state that is cleaned, stay apart:
//! nothing there would justify a late row.

use super::bounds::{ColumnBounds, closing_bound, state_bounds, time_bounds};
use crate::stream::description::StreamOpDescription;
use crate::stream::fragment::{GraphBuilder, OpenFragment};
use crate::stream::plan::{StreamOp, StreamPlan};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_expr::encode::{column_name, positional_schema};
use eddyline_protocol::plan::{
    DerivedWatermark, ExpiryBound, Expr, INGESTED_AT, LateColumn, LateRowsNode, Parallelism,
    StateExpiry, TimeBound, WatermarkDef, WatermarkLabel, WatermarkNode,
};
use eddyline_protocol::{
    Catalog, ColumnDef, Dispatch, EdgeFrom, FragmentHead, OperatorKind, Relation, RelationKind,
};
use eddyline_sql::bind::column_values::standalone;
use eddyline_sql::bind::parse_stored_expr;
use eddyline_sql::encode::encode_expr;
use eddyline_sql::statement::NEW_RELATION;
use eddyline_types::{Error, FragmentId, Result, TableId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Columns of one `jsonb_build_object`, which takes 100 arguments.
const JSON_COLUMNS: usize = 50;

/// The watermarks of one input.
#[derive(Clone, Debug)]
pub(crate) struct InputWatermarks {
    pub relation: Arc<Relation>,
    pub columns: Vec<LateColumn>,
    /// Late rows are looked for here.
    pub is_checked: bool,
}

/// An input with the watermarks of its relation. `columns` are its columns' positions in that;
/// origins are taken from `next`.
pub(crate) fn with_watermarks(
    input: StreamPlan,
    relation: &Arc<Relation>,
    columns: &[usize],
    next: &mut u32,
) -> StreamPlan {
    let marked = relation.watermarked_columns();
    if marked.is_empty() {
        return input;
    }
    let found = columns.iter().enumerate().filter(|(_, position)| marked.contains(position));
    let late_column = |(column, position): (usize, &usize)| {
        *next += 1;
        LateColumn { column, position: *position, origin: *next, follows: Vec::new() }
    };
    let is_checked = relation.kind() == RelationKind::Source;
    let own = InputWatermarks {
        relation: relation.clone(),
        columns: found.map(late_column).collect(),
        is_checked,
    };
    input.above(StreamOp::Watermarks(Box::new(own)))
}

fn visit<'p>(plan: &'p StreamPlan, visitor: &mut dyn FnMut(&'p StreamPlan)) {
    plan.inputs.iter().for_each(|input| visit(input, visitor));
    visitor(plan);
}

/// The inputs of a plan that have watermarks.
pub(crate) fn marked_inputs(plan: &StreamPlan) -> Vec<(&StreamPlan, &InputWatermarks)> {
    let mut found = Vec::new();
    visit(plan, &mut |node| {
        found.extend(if let StreamOp::Watermarks(own) = &node.op {
            Some((node, own.as_ref()))
        } else {
            None
        })
    });
    found
}

fn change_inputs(plan: &mut StreamPlan, change: &mut dyn FnMut(&mut InputWatermarks)) {
    plan.inputs.iter_mut().for_each(|input| change_inputs(input, change));
    if let StreamOp::Watermarks(own) = &mut plan.op {
        change(own);
    }
}

/// Numbers the origins of a finished tree, parts of which may be copies, and says which inputs
/// follow which.
pub(crate) fn group_inputs(tree: &mut StreamPlan) {
    let mut relations = Vec::new();
    change_inputs(tree, &mut |input| {
        for column in &mut input.columns {
            column.origin = relations.len() as u32;
            relations.push(input.relation.id);
        }
    });
    if relations.is_empty() {
        return;
    }
    let mut closing: Vec<BTreeSet<u32>> = Vec::new();
    visit(tree, &mut |node| {
        closing.extend(
            closing_bound(node).map(|(_, bound)| bound.0.iter().map(|term| term.origin).collect()),
        )
    });
    change_inputs(tree, &mut |input| {
        let relation = &input.relation;
        // Rejecting half of an update as late would leave the other half applied.
        for column in input.columns.iter_mut().filter(|_| relation.append_only) {
            let group: BTreeSet<u32> = closing
                .iter()
                .filter(|origins| origins.contains(&column.origin))
                .flatten()
                .copied()
                .collect();
            if group.is_empty() {
                continue;
            }
            column.follows = group
                .into_iter()
                .filter(|other| relations[*other as usize] != relation.id)
                .collect();
            // A view's watermark may be that of a union with an idle input.
            input.is_checked |=
                !column.follows.is_empty() || relation.kind() == RelationKind::MaterializedView;
        }
    });
}

/// A row as the text of a JSON object. `columns` are the positions of its fields in the relation.
fn row_as_json(relation: &Relation, schema: &Schema, columns: &[usize]) -> Result<Expr> {
    let shown = columns.iter().enumerate().filter_map(|(at, position)| {
        Some((at, relation.columns.get(*position).filter(|c| !c.hidden)?))
    });
    let pairs: Vec<String> = shown
        .map(|(at, column)| {
            format!("'{}', \"{}\"", column.name.replace('\'', "''"), column_name(at))
        })
        .collect();
    let objects: Vec<String> = pairs
        .chunks(JSON_COLUMNS)
        .map(|pairs| format!("jsonb_build_object({})", pairs.join(", ")))
        .collect();
    let (schema, text) = (positional_schema(schema)?, ColumnDef::new("row", DataType::Utf8));
    let written = parse_stored_expr(&format!("({})::text", objects.join(" || ")))?;
    Ok(Expr {
        text: "the row as JSON".into(),
        ..encode_expr(&standalone(&written, &schema, &text, &Catalog::default(), true)?, &schema)?
    })
}

fn all_columns(schema: &Schema) -> Vec<usize> {
    (0..schema.fields().len()).collect()
}

impl GraphBuilder {
    /// Computes the watermark of a reader, or of a table's statements.
    pub(crate) fn push_watermark(
        &mut self,
        open: &mut OpenFragment,
        relation: &Relation,
        def: &WatermarkDef,
        origin: u32,
    ) -> Result<()> {
        let (schema, is_reader) = (
            open.fragment.output_schema(),
            matches!(open.fragment.head, FragmentHead::Source { .. }),
        );
        let fields = vec![
            Field::new("split", DataType::Utf8, false),
            Field::new("watermark", DataType::Int64, false),
        ];
        let node = WatermarkNode {
            def: def.clone(),
            origin,
            relation: relation.id,
            splits: is_reader.then(|| self.table("splits", fields, vec![0], 0)),
            holds: is_reader || relation.spec().is_none_or(|spec| spec.is_pushed()),
            json: row_as_json(relation, &schema, &all_columns(&schema))?,
        };
        self.push(open, OperatorKind::Watermark(Box::new(node)), schema);
        Ok(())
    }

    /// Sets late rows aside. `read` are the positions of the input's columns in the relation;
    /// `None`: they are the relation's.
    pub(crate) fn push_late_rows(
        &mut self,
        open: &mut OpenFragment,
        relation: &Relation,
        columns: Vec<LateColumn>,
        read: Option<&[usize]>,
    ) -> Result<()> {
        let schema = open.fragment.output_schema();
        let fields = vec![
            Field::new("column", DataType::Int32, false),
            Field::new("watermark", DataType::Int64, false),
        ];
        let def = relation.time.watermark.as_ref().filter(|_| read.is_none());
        let node = LateRowsNode {
            relation: relation.id,
            columns,
            advances_after_micros: def.and_then(WatermarkDef::advances_after_micros),
            json: row_as_json(relation, &schema, read.unwrap_or(&all_columns(&schema)))?,
            state: self.table("watermarks", fields, vec![0], 0),
        };
        self.push(open, OperatorKind::LateRows(Box::new(node)), schema);
        Ok(())
    }

    /// An input up to the point where it has its own watermarks.
    fn open_input(&mut self, plan: &StreamPlan, own: &InputWatermarks) -> Result<OpenFragment> {
        let mut open = self.open(&plan.inputs[0])?;
        if let (RelationKind::Source, Some(def), [column]) =
            (own.relation.kind(), &own.relation.time.watermark, &own.columns[..])
        {
            self.push_watermark(&mut open, &own.relation, def, column.origin)?;
            return Ok(open);
        }
        let adopted = |column: &LateColumn| DerivedWatermark {
            origin: column.origin,
            bound: TimeBound::of(column.position as u32),
            label: (!own.is_checked)
                .then_some(WatermarkLabel { relation: own.relation.id, column: column.position }),
        };
        self.push(
            &mut open,
            OperatorKind::DeriveWatermarks(own.columns.iter().map(adopted).collect()),
            plan.arrow_schema(),
        );
        Ok(open)
    }

    /// Builds the inputs that others follow, or that look for late rows, before anything that reads
    /// them.
    pub(crate) fn open_tree(&mut self, tree: &StreamPlan) -> Result<OpenFragment> {
        let inputs = marked_inputs(tree);
        let followed: BTreeSet<u32> = inputs
            .iter()
            .flat_map(|(_, own)| &own.columns)
            .flat_map(|column| column.follows.clone())
            .collect();
        for (plan, own) in inputs {
            if own.is_checked || own.columns.iter().any(|column| followed.contains(&column.origin))
            {
                let open = self.open_input(plan, own)?;
                let fragment = self.close(open);
                self.origins.extend(own.columns.iter().map(|column| (column.origin, fragment)));
            }
        }
        self.open(tree)
    }

    pub(crate) fn open_watermarks(
        &mut self,
        plan: &StreamPlan,
        own: &InputWatermarks,
    ) -> Result<OpenFragment> {
        let Some(input) =
            own.columns.first().and_then(|column| self.origins.get(&column.origin)).copied()
        else {
            return self.open_input(plan, own);
        };
        let followed = own
            .columns
            .iter()
            .flat_map(|column| &column.follows)
            .map(|origin| self.origins.get(origin).copied());
        let followed: BTreeSet<FragmentId> = followed
            .collect::<Option<_>>()
            .ok_or_else(|| Error::internal("a followed input is not built"))?;
        let mut open = self.begin(plan.arrow_schema(), Parallelism::Single, |builder, id| {
            let rows = builder.edge(
                EdgeFrom::Fragment(input),
                id,
                (0..plan.schema.len()).collect(),
                Dispatch::Local,
            );
            let others = followed.iter().map(|from| {
                builder.edge(EdgeFrom::Fragment(*from), id, Vec::new(), Dispatch::Watermarks)
            });
            Ok((
                FragmentHead::Receive { edges: std::iter::once(rows).chain(others).collect() },
                Some(Parallelism::SameAs(rows)),
            ))
        })?;
        if own.is_checked {
            let read = if let StreamOp::Backfill { columns, .. } = &plan.inputs[0].op {
                Some(&columns[..])
            } else {
                None
            };
            self.push_late_rows(&mut open, &own.relation, own.columns.clone(), read)?;
        }
        Ok(open)
    }

    /// Gives the watermarks of a view's first `visible` columns to those that read it. Returns the
    /// columns that have one.
    pub(crate) fn publish_watermarks(
        &mut self,
        open: &mut OpenFragment,
        tree: &StreamPlan,
        visible: usize,
    ) -> Vec<usize> {
        if marked_inputs(tree).is_empty() {
            return Vec::new();
        }
        let (columns, bounds): (Vec<usize>, Vec<TimeBound>) =
            time_bounds(tree).into_iter().filter(|(at, _)| *at < visible).unzip();
        let published = |(column, bound): (&usize, TimeBound)| DerivedWatermark {
            origin: *column as u32,
            bound,
            label: Some(WatermarkLabel { relation: NEW_RELATION, column: *column }),
        };
        self.push(
            open,
            OperatorKind::DeriveWatermarks(columns.iter().zip(bounds).map(published).collect()),
            tree.arrow_schema(),
        );
        columns
    }

    /// Cleans the state of the plan's top operator, whose tables are given by side.
    pub(crate) fn expire(&mut self, plan: &StreamPlan, sides: &[Vec<TableId>]) {
        for state in state_bounds(plan) {
            let expiry = |table: &TableId| StateExpiry {
                table: *table,
                column: state.column,
                bound: ExpiryBound::Watermark(state.bound.clone()),
                spared: state.spared.clone(),
            };
            self.expiries.extend(sides[state.side].iter().map(expiry));
        }
    }
}

/// The cleanup of a table with a retention period, or of its index.
pub(crate) fn retention(table: &Relation) -> Option<StateExpiry> {
    let column =
        table.columns.iter().position(|column| column.hidden && column.name == INGESTED_AT)?;
    Some(StateExpiry {
        table: crate::stream::MAIN_TABLE,
        column,
        bound: ExpiryBound::Age(table.time.retention_seconds?),
        spared: None,
    })
}

impl StreamOpDescription for InputWatermarks {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_watermarks(plan, self)
    }

    fn explain(&self, _plan: &StreamPlan) -> String {
        format!(
            "Watermarks of {}{}",
            self.relation.name,
            if self.is_checked { ", late rows set aside" } else { "" }
        )
    }

    fn watermarks(&self, plan: &StreamPlan, _inputs: &[ColumnBounds]) -> ColumnBounds {
        let of = |at: usize| {
            self.columns
                .iter()
                .find(|column| column.column == at)
                .map(|column| eddyline_protocol::plan::TimeBound::of(column.origin))
        };
        (0..plan.schema.len()).map(of).collect()
    }
}
