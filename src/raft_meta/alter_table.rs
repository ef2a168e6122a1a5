//! Applies ALTER TABLE to the catalog.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::history::Rule;
use crate::state::MetaState;
use eddyline_protocol::{Catalog, ColumnDef, FragmentGraph, Relation};
use eddyline_types::ObjectId;
use std::sync::Arc;

impl MetaState {
    /// Changes a table's columns. Relations with ids from `next_object` on are planned against the
    /// new columns.
    pub(crate) fn alter_table(
        &mut self,
        new: &Relation,
        graph: Option<&FragmentGraph>,
        from: &[ColumnDef],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let changed = || altered_concurrently(new);
        let known = self
            .catalog
            .relations
            .get(&new.id)
            .filter(|r| r.has_columns(from) && !self.has_other_options(r, new))
            .ok_or_else(changed)?;
        // A transaction may reserve columns in a table that it has staged.
        let only_reserves =
            graph.is_some() && new.has_columns(from) && Rule::ReservedColumns.holds(&self.catalog);
        if !self.catalog.staged.contains_key(&new.id) {
            self.check_references(new)?;
        } else if !only_reserves {
            return Err(changed());
        }
        let columns = stored_columns(known, new, from).ok_or_else(changed)?;
        let graph = graph.filter(|_| columns == new.columns);
        let graph = graph.map(|graph| self.adopted_graph(graph, known, new)).transpose()?;
        let now = ObjectId(self.next_object);
        let mut altered = Relation {
            name: known.name.clone(),
            schema_name: known.schema_name.clone(),
            table: known.table,
            columns,
            ..new.clone()
        };
        for (until, _) in altered
            .columns
            .iter_mut()
            .flat_map(|c| &mut c.history)
            .filter(|(until, _)| until.0 == 0)
        {
            *until = now;
        }
        let known = known.clone();
        let catalog = self.change_catalog();
        follow_columns(catalog, &known, &altered, from);
        catalog.relations.insert(new.id, Arc::new(altered));
        catalog.propagate_watermark(new.id);
        if let (Some(graph), Some(job)) = (graph, catalog.jobs.get_mut(&new.id.into())) {
            Arc::make_mut(job).graph = graph;
        }
        if new.cdc_source().is_some() {
            self.hold_displaced(self.catalog.with_dependents([new.id]));
        }
        Ok(ChangeOutcome::Done)
    }

    /// The new plan with the IDs of the running one.
    fn adopted_graph(
        &self,
        graph: &FragmentGraph,
        known: &Relation,
        new: &Relation,
    ) -> Result<Arc<FragmentGraph>, ChangeRejection> {
        // A source has no job.
        let job = self.catalog.jobs.get(&new.id.into()).ok_or_else(|| altered_concurrently(new))?;
        let mut graph = graph.clone();
        // A connector's rows get their reserved and generated columns from a projection,
        // which the old plan may lack.
        let may_project = Rule::ConnectorPlans.holds(&self.catalog)
            && new.spec().is_some()
            && known
                .columns
                .iter()
                .chain(&new.columns)
                .any(|column| column.is_placeholder() || column.generated.is_some());
        let output_of = |upstream| self.catalog.output_of(upstream);
        let fits = if may_project {
            graph.adopt_ids(job.id, &job.graph, output_of)
        } else {
            graph.take_over(job.id, &job.graph, output_of)
        };
        if !fits {
            let mut rejection = ChangeRejection::new(
                RejectionCode::NotReady,
                format!("table \"{}\" cannot be altered", new.name),
            );
            rejection.detail = Some(
                "Its plan was created by an older release and has a different structure.".into(),
            );
            rejection.hint =
                Some("Create another table with these columns, and INSERT INTO .. SELECT.".into());
            return Err(rejection);
        }
        Ok(Arc::new(graph))
    }
}

fn altered_concurrently(new: &Relation) -> ChangeRejection {
    ChangeRejection::new(
        RejectionCode::Changed,
        format!("table \"{}\" was altered concurrently", new.name),
    )
}

/// The transaction may have prepared storage for this change and later ones, which is kept.
/// `None` if a stored type differs.
fn stored_columns(known: &Relation, new: &Relation, from: &[ColumnDef]) -> Option<Vec<ColumnDef>> {
    let mut columns = new.columns.clone();
    for ((column, stored), _) in columns
        .iter_mut()
        .zip(&known.columns)
        .zip(from)
        .filter(|((_, stored), seen)| stored.nullable && !seen.nullable)
    {
        column.required = column.is_required();
        column.nullable = stored.nullable;
    }
    columns.extend(known.columns.iter().skip(columns.len()).cloned());
    let mut pairs = known.columns.iter().zip(&columns);
    pairs.all(|(stored, column)| stored.ty.data_type == column.ty.data_type).then_some(columns)
}

/// Renames or removes the comments and sequences of renamed and dropped columns.
fn follow_columns(catalog: &mut Catalog, known: &Relation, altered: &Relation, from: &[ColumnDef]) {
    let renamed: Vec<(String, Option<String>)> = from
        .iter()
        .zip(&altered.columns)
        .filter(|(old, new)| old.name != new.name)
        .map(|(old, new)| (old.name.clone(), (!new.hidden).then(|| new.name.clone())))
        .collect();
    let is_stale = |part: &str| {
        known.has_commented(part)
            && !altered.has_commented(part)
            && renamed.iter().all(|(old, _)| old != part)
    };
    catalog
        .comments
        .retain(|(of, part), _| *of != altered.id || !part.as_deref().is_some_and(is_stale));
    for (old, new_name) in renamed {
        if let Some(comment) = catalog.comments.remove(&(altered.id, Some(old.clone())))
            && let Some(name) = &new_name
        {
            catalog.comments.insert((altered.id, Some(name.clone())), comment);
        }
        catalog.relations.retain(|id, r| {
            let mut owner = r.sequence().and_then(|s| s.owner.clone());
            let Some((table, column)) = owner.as_mut().filter(|(table, column)| {
                *table == altered.id && *column == old && !catalog.staged.contains_key(id)
            }) else {
                return true;
            };
            let Some(name) = &new_name else { return false };
            (*table, *column) = (altered.id, name.clone());
            if let Some(sequence) = Arc::make_mut(r).sequence_mut() {
                sequence.owner = owner;
            }
            true
        });
    }
}
