//! Keeps a dependent whose inputs get wider number types, by converting its state at the swap.
//!
//! That stops the domain for longer than a rebuild does. So it is done only for a dependent that a
//! rebuild would cost state, and for its readers, which cannot be built before it is converted.

use super::dependents::{KeepOutcome, KeptRelation, ReplacementCatalogs, check_running, plan_with};
use super::resend;
use eddyline_planner::rewire::{RewireObstacle, irrecoverable_state};
use eddyline_planner::widening::StateWidening;
use eddyline_protocol::{FragmentGraph, Job, Relation};
use eddyline_session::prepared::BindEnvironment;
use eddyline_session::session::Session;
use eddyline_sql::statement::CreateRelation;
use eddyline_types::{ObjectId, TableId};
use std::collections::BTreeMap;

impl ReplacementCatalogs {
    /// Whether a relation's rows move to a table that does not exist before the swap.
    pub fn is_converted(&self, id: ObjectId) -> bool {
        let entries = self.before.relations.get(&id).zip(self.after.relations.get(&id));
        entries.is_some_and(|(old, new)| old.table != new.table)
    }

    pub fn reads_converted(&self, relation: &Relation) -> bool {
        relation.depends_on.iter().any(|id| self.is_converted(*id))
    }

    /// `None` if a rebuild is as good, or if more than the width of some types stands in the way.
    pub fn widened(
        &self,
        session: &Session,
        old: &Relation,
        new: Relation,
        job: &Job,
    ) -> Option<KeepOutcome> {
        let is_needed = !irrecoverable_state(&self.before, old).is_empty()
            || self.reads_converted(old)
            || job.graph.closing_bounds().next().is_some();
        (is_needed && !self.spare_tables.is_empty()).then_some(())?;
        check_running(job).ok()?;
        let rewired =
            self.rewire(old, FragmentGraph::clone(&job.graph), &self.before, true).ok()?;
        let attempt = |adjust: fn(BindEnvironment<'_>) -> BindEnvironment<'_>| {
            let planned = plan_with(session, &self.after, &new, false, adjust).ok()?;
            Some(self.with_converted_state(job, &rewired, new.clone(), planned))
        };
        // The job may be older than the rows that would now change its join order.
        let first = attempt(|binder| binder)?;
        Some(first.or_else(|obstacle| {
            attempt(|binder| binder.with_written_joins()).unwrap_or(Err(obstacle))
        }))
    }

    fn with_converted_state(
        &self,
        job: &Job,
        rewired: &FragmentGraph,
        mut relation: Relation,
        planned: CreateRelation,
    ) -> KeepOutcome {
        let differs = || RewireObstacle::new("it has another plan for the wider types");
        let (mut graph, wide) = (planned.graph.ok_or_else(differs)?, planned.relation);
        let shape =
            |of: &Relation| (of.key.clone(), of.columns.len(), of.append_only, of.time.clone());
        if shape(&wide) != shape(&relation)
            || !graph.take_over(job.id, rewired, |input| self.after.output_of(input))
        {
            return Err(differs());
        }
        if !resend::has_same_identity(&job.graph, &graph) {
            return Err(RewireObstacle::new("its keys would have another encoding"));
        }
        let widening = StateWidening::between((&job.graph, &self.before), (&graph, &self.after))?;
        let spare = self.spare_tables.clone().map(TableId);
        let ids = BTreeMap::from_iter(widening.tables.iter().copied().zip(spare));
        if ids.len() < widening.tables.len() {
            return Err(differs());
        }
        graph.rename_tables(&ids);
        relation.table = relation.table.map(|table| ids.get(&table).copied().unwrap_or(table));
        relation.set_spec(wide.spec().cloned());
        relation.columns = wide.columns;
        Ok(KeptRelation { relation, graph: Some(graph), widening: Some(widening) })
    }
}
