//! Why a relation differs from its input or its external counterpart. Faults are in the catalog, so
//! that every query can warn of them.

use crate::catalog::BoundInput;
use crate::cdc::AUTO_SCHEMA_CHANGE;
use crate::hold::HoldReason;
use crate::plan::EdgeFrom;
use crate::{Catalog, Edge, FragmentHead, Relation};
use eddyline_types::{ObjectId, SqlState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An error of a sink writer that becomes [`RelationFault::Diverged`].
pub const TARGET_DIVERGED: SqlState = SqlState("55E01");

/// An entry of [`Catalog::faults`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelationFault {
    /// The table's snapshot is running.
    Copying,
    /// The table has missed changes.
    Stale,
    /// The table could not hold some values since its last snapshot began.
    Degraded,
    /// The columns at these positions no longer exist upstream.
    MissingColumns(Vec<usize>),
    /// The sink's target does not have what the sink has delivered. This lasts until the sink is
    /// replaced.
    Diverged(String),
    /// Its rows may differ from its query's until it is replaced.
    NeedsRebuild(#[serde(serialize_with = "crate::codec::needs::<27, _, _>")] RebuildReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebuildReason {
    /// A table that it reads has lost rows to a damaged file.
    SalvagedInput,
    /// It has run with a clock that was ahead.
    WrongClock,
}

impl BoundInput {
    /// The columns whose names belong to other columns by now.
    pub fn displaced_in<'a>(
        &'a self,
        now: &'a Relation,
    ) -> impl Iterator<Item = &'a (String, usize)> {
        self.columns.iter().filter(|(name, at)| {
            now.columns.get(*at).is_some_and(|column| !column.hidden && column.name != *name)
                && now.position_of(name).is_some()
        })
    }
}

impl Catalog {
    /// A hold begins before the table's reader publishes its fault.
    pub fn fault_of(&self, id: ObjectId) -> Option<&RelationFault> {
        let hold = self.hold_of(id).filter(|reason| *reason != HoldReason::RenamedColumn);
        self.faults.get(&id).or(hold.map(|_| &RelationFault::Copying))
    }

    /// Describes the faults of some relations, and of those that they get their rows from.
    pub fn upstream_faults(&self, relations: &[ObjectId]) -> Vec<String> {
        if self.faults.is_empty() && self.lagging.is_empty() && self.holds.is_empty() {
            return Vec::new();
        }
        let upstream = self.with_inputs(relations);
        let describe = |id: &ObjectId| {
            let table = self.relations.get(id)?;
            let problem = match self.fault_of(*id)? {
                RelationFault::Copying => "is being copied from its source".to_owned(),
                RelationFault::Stale => "is stale".to_owned(),
                RelationFault::Degraded => "lacks values that it cannot hold".to_owned(),
                RelationFault::MissingColumns(missing) => {
                    let fragments = upstream
                        .iter()
                        .filter_map(|id| self.jobs.get(&(*id).into()))
                        .flat_map(|job| &job.graph.fragments);
                    let mut read = fragments.flat_map(|fragment| match &fragment.head {
                        FragmentHead::Backfill { upstream, columns, .. } if upstream == id => {
                            columns.as_slice()
                        }
                        _ => &[],
                    });
                    format!(
                        "has lost column \"{}\" at its source",
                        table.columns.get(*read.find(|at| missing.contains(at))?)?.name
                    )
                }
                RelationFault::Diverged(_) => return None,
                RelationFault::NeedsRebuild(_) => {
                    return Some(format!(
                        "{} \"{}\" must be rebuilt (see eddy_catalog.health)",
                        table.kind().name(),
                        table.name
                    ));
                }
            };
            Some(format!("table \"{}\" {problem} (see eddy_catalog.cdc_tables)", table.name))
        };
        let lags = relations.iter().filter_map(|id| self.describe_lag(*id));
        let renamed =
            upstream.iter().filter(|id| self.hold_of(**id) == Some(HoldReason::RenamedColumn));
        let lags =
            lags.chain(renamed.filter_map(|id| self.displaced_column(self.relations.get(id)?)));
        upstream.iter().filter_map(describe).chain(lags.collect::<BTreeSet<_>>()).collect()
    }

    /// A reader of a relation, direct or not, whose results depend on when rows arrived.
    pub fn arrival_dependent(&self, id: ObjectId) -> Option<&Relation> {
        let depends = |id: &ObjectId| {
            self.jobs.get(&(*id).into()).is_some_and(|job| job.graph.depends_on_arrival())
        };
        self.relations
            .get(&self.with_dependents([id]).into_iter().find(depends)?)
            .map(AsRef::as_ref)
    }

    /// Whether a relation's job takes a column from a table.
    pub fn runs_over(&self, reader: ObjectId, table: ObjectId, position: usize) -> bool {
        let Some(graph) = self.jobs.get(&reader.into()).map(|job| &job.graph) else { return false };
        let output = self.jobs.get(&table.into()).and_then(|job| job.graph.output);
        let scans = |head: &FragmentHead| matches!(head, FragmentHead::Backfill { upstream, columns, .. } if *upstream == table && columns.contains(&position));
        // A backfill's edge carries all columns; its head lists those that it uses.
        let is_backfill = |edge: &Edge| {
            let mut heads = graph.fragments.iter().filter(|of| of.id == edge.to);
            heads.any(|of| matches!(of.head, FragmentHead::Backfill { .. }))
        };
        let takes = |edge: &Edge| {
            Some(edge.from) == output.map(EdgeFrom::Fragment)
                && edge.columns.contains(&position)
                && !is_backfill(edge)
        };
        graph.edges.iter().any(takes) || graph.fragments.iter().any(|of| scans(&of.head))
    }

    /// Describes a column of a captured table that a relation reads under a name which another
    /// column has taken since. Its query's text then means something else than its plan.
    pub fn displaced_column(&self, reader: &Relation) -> Option<String> {
        let inputs = reader.depends_on.iter().filter_map(|id| self.relations.get(id));
        let views = inputs.filter(|input| !input.has_job()).map(AsRef::as_ref);
        let bound = views.chain([reader]).flat_map(|of| &of.inputs);
        bound.into_iter().find_map(|input| {
            let table = self.relations.get(&input.id).filter(|of| of.cdc_source().is_some())?;
            let (name, at) = input.displaced_in(table).find(|(_, at)| {
                !reader.has_job() || self.runs_over(reader.id, table.id, *at)
            })?;
            Some(format!(
                "column \"{name}\" of table \"{}\" was renamed to \"{}\", and another column has its name",
                table.name, table.columns[*at].name
            ))
        })
    }

    /// Describes a column of a captured table that a relation's job reads, and that the source has
    /// dropped.
    pub fn dropped_column(&self, reader: &Relation) -> Option<String> {
        reader.depends_on.iter().find_map(|id| {
            let RelationFault::MissingColumns(missing) = self.faults.get(id)? else { return None };
            let at = missing.iter().find(|at| self.runs_over(reader.id, *id, **at))?;
            let table = self.relations.get(id)?;
            let name = &table.columns.get(*at)?.name;
            Some(format!("column \"{name}\" of table \"{}\" is NULL", table.name))
        })
    }

    /// An index stands for its view.
    fn describe_lag(&self, id: ObjectId) -> Option<String> {
        let as_of_ms = self.lag_of(id.into())?.as_of_ms;
        let relation = self.relations.get(&id)?;
        let shown = relation.index().map_or(Some(relation), |of| self.relations.get(&of.table))?;
        let time = arrow::temporal_conversions::timestamp_ms_to_datetime(as_of_ms as i64)?;
        Some(format!(
            "{} \"{}\" is lagging; its rows are as of {}+00 (see eddy_catalog.health)",
            shown.kind().name(),
            shown.name,
            time.format("%Y-%m-%d %H:%M:%S%.3f")
        ))
    }

    /// A sink with `auto.schema.change` whose `*` includes the new columns of its relation; `None`
    /// if there are none.
    pub fn sink_with_new_columns(&self, id: ObjectId) -> Option<Relation> {
        let sink = self
            .relations
            .get(&id)
            .filter(|_| self.is_visible(id) && !self.staged.contains_key(&id))?;
        let option = sink.spec()?.options.get(AUTO_SCHEMA_CHANGE)?;
        let [input] = sink.inputs.as_slice() else { return None };
        let reads_all = sink.query()?.starts_with("SELECT * FROM")
            && sink.columns.iter().map(|c| &c.name).eq(input.columns.iter().map(|(name, _)| name));
        if !reads_all
            || !eddyline_types::value_parse::parse_bool(option).unwrap_or(false)
            || self.faults.contains_key(&id)
        {
            return None;
        }
        let mut added = BoundInput::of(
            self.relations.get(&input.id).filter(|input| input.table.is_some())?,
            None,
        )
        .columns;
        added.retain(|new| input.columns.iter().all(|old| old.0 != new.0 && old.1 != new.1));
        let columns = [input.columns.as_slice(), &added].concat();
        (!added.is_empty()).then(|| Relation {
            inputs: vec![BoundInput { columns, ..input.clone() }],
            ..Relation::clone(sink)
        })
    }
}
