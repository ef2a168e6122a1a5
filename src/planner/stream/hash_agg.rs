//! The operators and state tables of a hash aggregate. One that keeps no values runs in two phases,
//! of which the first is before its exchange.

use super::fragment::{GraphBuilder, OpenFragment, UpstreamFragment, dispatch};
use super::panes::PanePlan;
use super::plan::{RowDistribution, StreamAggCall, StreamOp, StreamPlan};
use super::time::bounds::closing_bound;
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_protocol::OperatorKind;
use eddyline_protocol::plan::{AggCall, AggNode, Parallelism, PartialAggNode};
use eddyline_types::{Error, Result, TableId};
use std::sync::Arc;

fn planned(call: &StreamAggCall, output: &Field, multiset: Option<TableId>) -> AggCall {
    let StreamAggCall { function, argument, distinct, filter } = *call;
    AggCall { function, argument, distinct, filter, output: output.data_type().clone(), multiset }
}

/// The columns of a group's state behind its key.
fn state_fields(calls: &[AggCall], input: &[Field]) -> Result<Vec<Field>> {
    let mut fields = vec![Field::new("_count", DataType::Int64, false)];
    for (index, call) in calls.iter().enumerate() {
        let argument = call.argument.map(|at| input[at].data_type());
        fields.extend(call.state_fields(index, argument).ok_or_else(|| {
            let shown = argument.map_or("*".to_string(), eddyline_expr::pg_types::name);
            Error::unsupported(format!(
                "{}({shown}) in a materialized view or sink is not supported",
                call.function.name()
            ))
        })?);
    }
    Ok(fields)
}

impl GraphBuilder {
    pub(super) fn open_aggregate(
        &mut self,
        plan: &StreamPlan,
        group: &[usize],
        calls: &[StreamAggCall],
    ) -> Result<OpenFragment> {
        let input = &plan.inputs[0];
        let distribution =
            if let RowDistribution::Hash(hash) = &plan.dist { hash.len() } else { 0 };
        let groups: Vec<Field> = group.iter().map(|at| input.schema[*at].clone()).collect();
        let mut nodes: Vec<AggCall> = Vec::new();
        for (call, output) in calls.iter().zip(&plan.schema[group.len()..]) {
            let multiset = self.values_table(input, &groups, distribution, calls, &nodes);
            nodes.push(planned(call, output, multiset));
        }
        let fields = [groups, state_fields(&nodes, &input.schema)?].concat();
        let state = self.table("agg", fields.clone(), (0..group.len()).collect(), distribution);
        let (append_only, closes) = (input.append_only, closing_bound(plan));
        let mut node = AggNode {
            group: group.to_vec(),
            calls: nodes,
            append_only,
            state,
            closes,
            partial_input: None,
        };
        let has_two_phases = node.calls.iter().all(|call| call.multiset.is_none());
        let (StreamOp::Exchange { hash }, true) = (&input.op, has_two_phases) else {
            return self.chain(plan, OperatorKind::HashAgg(Box::new(node)));
        };
        let below = &input.inputs[0];
        let parts = if matches!(below.op, StreamOp::Union) {
            &below.inputs[..]
        } else {
            std::slice::from_ref(below)
        };
        let feeds = parts
            .iter()
            .map(|part| self.first_phase(part, plan, group, calls, &fields))
            .collect::<Result<Vec<_>>>()?;
        let place = |column: &usize| {
            group
                .iter()
                .position(|at| at == column)
                .ok_or_else(|| Error::internal("groups are spread by another column"))
        };
        let hash = hash.iter().map(place).collect::<Result<Vec<_>>>()?;
        let parallelism = if hash.is_empty() { Parallelism::Single } else { Parallelism::Default };
        let mut open =
            self.open_receive(feeds, dispatch(&hash), parallelism, Arc::new(Schema::new(fields)))?;
        (node.group, node.partial_input) = ((0..group.len()).collect(), Some(input.arrow_schema()));
        self.expire(plan, &[vec![state]]);
        self.push(&mut open, OperatorKind::HashAgg(Box::new(node)), plan.arrow_schema());
        Ok(open)
    }

    /// The table for the values of the call that follows those `before`, if it keeps them: an
    /// earlier call's or a new one.
    fn values_table(
        &mut self,
        input: &StreamPlan,
        groups: &[Field],
        distribution: usize,
        calls: &[StreamAggCall],
        before: &[AggCall],
    ) -> Option<TableId> {
        let call = &calls[before.len()];
        let argument = call.argument.filter(|_| call.keeps_values(input.append_only))?;
        let is_alike = |other: &StreamAggCall| {
            let has_same_rows =
                other.distinct == call.distinct && (call.distinct || other.filter == call.filter);
            has_same_rows
                && other.argument == call.argument
                && other.keeps_values(input.append_only)
        };
        if let Some(earlier) = calls.iter().position(is_alike).and_then(|at| before.get(at)) {
            return earlier.multiset;
        }
        let filters: std::collections::BTreeSet<_> =
            calls.iter().filter(|other| is_alike(other)).map(|other| other.filter).collect();
        let mut fields = groups.to_vec();
        fields.extend([
            input.schema[argument].clone().with_name("value"),
            Field::new("_weight", DataType::Int64, false),
        ]);
        fields.extend(
            (1..filters.len())
                .map(|at| Field::new(format!("_weight_{at}"), DataType::Int64, false)),
        );
        Some(self.table("agg_values", fields, (0..=groups.len()).collect(), distribution))
    }

    /// The fragment that sums up `rows` into state rows with these fields.
    fn first_phase(
        &mut self,
        rows: &StreamPlan,
        aggregate: &StreamPlan,
        group: &[usize],
        calls: &[StreamAggCall],
        fields: &[Field],
    ) -> Result<UpstreamFragment> {
        let partial = |group: Vec<usize>, calls: &[StreamAggCall], outputs: &[Field]| {
            let calls = calls
                .iter()
                .zip(outputs)
                .map(|(call, output)| planned(call, output, None))
                .collect();
            OperatorKind::PartialAgg(Box::new(PartialAggNode { group, calls }))
        };
        let outputs = &aggregate.schema[group.len()..];
        let (base, nodes) = match PanePlan::of(rows, group, calls, fields)? {
            None => (rows, vec![(partial(group.to_vec(), calls, outputs), fields.to_vec())]),
            Some(panes) => {
                let sums =
                    (partial((0..panes.groups).collect(), &panes.calls, outputs), panes.sums);
                (panes.base, [panes.before, sums].into_iter().chain(panes.after).collect())
            }
        };
        let mut open = self.open(base)?;
        for (kind, fields) in nodes {
            self.push(&mut open, kind, Arc::new(Schema::new(fields)));
        }
        Ok(UpstreamFragment { from: self.close(open), columns: (0..fields.len()).collect() })
    }
}
