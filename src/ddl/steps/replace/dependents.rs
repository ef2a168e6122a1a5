//! Decides whether a dependent of a replaced relation keeps its job and its state.

use eddyline_planner::rewire::{
    InputRewirer, RewireObstacle, StoredInput, has_same_state, is_same_plan,
};
use eddyline_planner::widening::StateWidening;
use eddyline_protocol::catalog::{BoundInput, CatalogChange};
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::replacement::InputDifference;
use eddyline_protocol::{
    Catalog, ColumnDef, FragmentGraph, Job, JobStatus, LostState, Relation, RelationBody,
    RelationKind,
};
use eddyline_session::prepared::BindEnvironment;
use eddyline_session::session::Session;
use eddyline_session::statement::SessionStatement;
use eddyline_sql::bind::query::parse_query;
use eddyline_sql::bind::references::calls;
use eddyline_sql::statement::{
    BoundStatement, CreateRelation, DdlStep, NEW_RELATION, ReplaceRelations, ReplacementDefinition,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A dependent as it is after the swap.
#[derive(Clone)]
pub(super) struct KeptRelation {
    pub relation: Relation,
    pub graph: Option<FragmentGraph>,
    /// Given if its state is converted to wider types.
    pub widening: Option<StateWidening>,
}

impl KeptRelation {
    fn new(relation: Relation, graph: Option<FragmentGraph>) -> Self {
        KeptRelation { relation, graph, widening: None }
    }
}

pub(super) type KeepOutcome = std::result::Result<KeptRelation, RewireObstacle>;

/// The catalog before a replacement, and as far as it has come.
#[derive(Clone)]
pub(super) struct ReplacementCatalogs {
    pub before: Arc<Catalog>,
    /// Has the relations that are decided, and none of those that are still to come.
    pub after: Catalog,
    /// `before`, with the columns nullable that are so in `after`.
    loosened: Catalog,
    /// Replaced relations, and kept ones with loosened columns.
    successors: BTreeMap<ObjectId, ObjectId>,
    /// The relation that the statement names.
    root: ObjectId,
    is_rewrite: bool,
    /// A kept index has the old rows until the commit, so later statements must not read it. After
    /// TRUNCATE, a new one costs nothing.
    rebuilds_indexes: bool,
    /// The unused IDs for converted tables. If there are none, no state is converted.
    pub spare_tables: Range<u32>,
}

impl ReplacementCatalogs {
    pub fn new(before: Arc<Catalog>, replace: &ReplaceRelations, is_autocommit: bool) -> Self {
        ReplacementCatalogs {
            after: eddyline_planner::catalog_without(&before, &replace.relations),
            loosened: Catalog::clone(&before),
            before,
            successors: BTreeMap::new(),
            root: replace.relations[0],
            spare_tables: 0..0,
            rebuilds_indexes: !is_autocommit
                || matches!(replace.successor, ReplacementDefinition::Table(_, None)),
            is_rewrite: matches!(replace.successor, ReplacementDefinition::Table(..)),
        }
    }

    /// Enters a staged relation in the place of an old one.
    pub fn add_successor(&mut self, stored: &Catalog, old: &Relation, id: ObjectId) -> Result<()> {
        let new = stored.relations.get(&id).filter(|new| {
            new.name == old.name
                && new.depends_on.iter().all(|id| self.after.relations.contains_key(id))
        });
        let new = new.ok_or_else(|| {
            Error::user(
                SqlState::SERIALIZATION_FAILURE,
                format!("\"{}\" or an input of its replacement was changed concurrently", old.name),
            )
        })?;
        // It inherits them at the commit.
        if let Some(privileges) = self.after.grants.remove(&PrivilegeObject::Relation(old.id)) {
            self.after.grants.insert(PrivilegeObject::Relation(id), privileges);
        }
        self.after.relations.insert(
            id,
            Arc::new(Relation { schema_name: old.schema_name.clone(), ..Relation::clone(new) }),
        );
        self.after.jobs.extend(stored.jobs.get(&id.into()).map(|job| (job.id, job.clone())));
        self.note_successor(old, new);
        Ok(())
    }

    fn note_successor(&mut self, old: &Relation, new: &Relation) {
        let mut loosened = old.clone();
        for (position, column) in loosened.columns.iter_mut().enumerate() {
            column.nullable |=
                old.counterpart(position, new).is_some_and(|at| new.columns[at].nullable);
        }
        self.loosened.relations.insert(old.id, Arc::new(loosened));
        self.successors.insert(old.id, new.id);
    }

    /// Enters a kept dependent. Returns its change, if it has one.
    pub fn add_kept(&mut self, kept: KeptRelation) -> Option<CatalogChange> {
        self.after = self.with(&kept);
        let KeptRelation { relation, graph, widening } = kept;
        let old = self.before.relations.get(&relation.id)?.clone();
        self.spare_tables.start += widening.map_or(0, |widening| widening.tables.len() as u32);
        if old.columns != relation.columns {
            self.note_successor(&old, &relation);
        }
        let graphs = self
            .before
            .jobs
            .get(&old.id.into())
            .zip(graph)
            .map(|(job, graph)| [job.graph.clone(), Arc::new(graph)]);
        let graphs = graphs.filter(|[from, to]| from != to);
        (graphs.is_some() || *old != relation)
            .then(|| CatalogChange::Rewire { relation: Box::new(relation), graphs })
    }

    fn with(&self, kept: &KeptRelation) -> Catalog {
        let mut catalog = self.after.clone();
        catalog.relations.insert(kept.relation.id, Arc::new(kept.relation.clone()));
        if let Some((job, graph)) =
            catalog.jobs.get_mut(&kept.relation.id.into()).zip(kept.graph.clone())
        {
            Arc::make_mut(job).graph = Arc::new(graph);
        }
        catalog
    }

    /// What a dependent would receive at the swap.
    pub fn differences(&self, kept: &KeptRelation) -> Vec<InputDifference> {
        self.before.input_differences(&self.with(kept), kept.relation.id)
    }

    fn pair(&self, id: ObjectId) -> Option<(&Relation, &Relation)> {
        Some((
            self.before.relations.get(&id)?,
            self.after.relations.get(self.successors.get(&id)?)?,
        ))
    }

    /// What a subscription loses. Its cursors then fail, so no reader gets wrong rows.
    pub fn lost_changes(&self, relation: &Relation) -> Vec<LostState> {
        let pair = relation.subscription().and_then(|subscription| self.pair(subscription.of));
        Vec::from_iter(
            pair.filter(|(old, new)| !old.feed_continues_in(new) || self.is_converted(old.id))
                .map(|_| LostState::RetainedChanges),
        )
    }

    /// A dependent's entry with the successors in the place of its inputs.
    pub fn redirected(&self, old: &Relation) -> Relation {
        let input = |input: &BoundInput| {
            let Some((old, new)) = self.pair(input.id) else { return input.clone() };
            let columns = input
                .columns
                .iter()
                .filter_map(|(name, at)| Some((name.clone(), old.counterpart(*at, new)?)))
                .collect();
            BoundInput { id: new.id, columns, ..input.clone() }
        };
        let mut new = Relation {
            inputs: self.before.inputs_of(old).iter().map(input).collect(),
            ..old.clone()
        };
        let parent = match &mut new.body {
            RelationBody::Index(index) => Some(&mut index.table),
            RelationBody::Subscription(subscription) => Some(&mut subscription.of),
            _ => None,
        };
        new.depends_on
            .iter_mut()
            .chain(parent)
            .for_each(|id| *id = self.successors.get(id).copied().unwrap_or(*id));
        new
    }

    /// Plans a dependent anew, with its owner's privileges.
    pub fn rebuild(&self, session: &Session, old: &Relation) -> Result<CreateRelation> {
        // A rewrite of a table changes no definition, so a dependent goes on reading what it reads
        // now. pg_dump relies on that: it adds primary keys before it grants. A function has the
        // privileges of its callers.
        plan(
            session,
            &self.after,
            &self.redirected(old),
            !self.is_rewrite && old.function().is_none(),
        )
    }

    /// The outer error: the dependent can be neither kept nor rebuilt.
    pub fn keep(&self, session: &Session, old: &Relation) -> Result<KeepOutcome> {
        let mut relation = self.redirected(old);
        let is_affected = old.depends_on.iter().any(|id| self.successors.contains_key(id));

        if let Some(domain) = self.changed_domain(old) {
            return Ok(Err(RewireObstacle::new(format!(
                "domain \"{}\" is part of its plan",
                domain.name
            ))));
        }
        if !is_affected {
            return Ok(Ok(KeptRelation::new(old.clone(), None)));
        }
        if old.target_table() == Some(self.root) {
            let message = format!("cannot rewrite the table: sink {} writes into it", old.name);
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint("Drop the sink first, then create it again."));
        }
        if old.index().is_some_and(|index| index.details.is_unique || self.rebuilds_indexes)
            && !old.is_retired()
        {
            return Ok(Err(RewireObstacle::new("its rows are needed before the commit")));
        }
        let job = self.before.jobs.get(&old.id.into());
        if old.query().is_none() {
            if old.function().is_some() {
                self.rebuild(session, old).map_err(|error| incompatible(old, &error))?;
            }
            relation.inputs.clear();
            return Ok(match job {
                Some(job) => self.rewired_or_widened(session, old, relation, job),
                None => Ok(KeptRelation::new(relation, None)),
            });
        }
        // Its definition must stay valid, and its owner must not gain rows without the privilege to
        // read them.
        let replanned = self.rebuild(session, old).map_err(|error| incompatible(old, &error))?;
        if visible_columns(&replanned.relation) != visible_columns(old) && job.is_none() {
            return Ok(Err(RewireObstacle::new("its columns change")));
        }
        let inlined = self
            .pair(self.root)
            .filter(|(root, _)| root.table.is_none() && old.depends_on.contains(&root.id));
        if inlined.is_some() {
            let is_index = |id: &ObjectId| {
                self.after.relations.get(id).is_some_and(|input| input.index().is_some())
            };
            relation.depends_on.retain(is_index);
            relation
                .depends_on
                .extend(replanned.relation.depends_on.iter().filter(|id| !is_index(id)));
            relation.inputs.clone_from(&replanned.relation.inputs);
        }
        Ok(match (job, inlined) {
            (None, _) => Ok(KeptRelation::new(
                Relation { columns: replanned.relation.columns, ..relation },
                None,
            )),
            (Some(job), Some(sources)) if sources.0.kind() == RelationKind::Source => {
                self.over_source(sources, relation, replanned, job)
            }
            (Some(_), Some((view, _))) if !self.has_same_query(session, old, &replanned) => {
                let part = if view.function().is_some() { "function" } else { "the query of view" };
                Err(RewireObstacle::new(format!("{part} \"{}\" is part of its plan", view.name)))
            }
            (Some(job), Some(_)) => self.rewired(session, old, relation, job),
            (Some(job), None) => self.rewired_or_widened(session, old, relation, job),
        })
    }

    fn rewired_or_widened(
        &self,
        session: &Session,
        old: &Relation,
        new: Relation,
        job: &Job,
    ) -> KeepOutcome {
        if self.names_changed_type(old) {
            return Err(RewireObstacle::new("its query names the types of columns"));
        }
        let rewired = self.rewired(session, old, new.clone(), job);
        rewired.or_else(|obstacle| self.widened(session, old, new, job).unwrap_or(Err(obstacle)))
    }

    /// `pg_typeof` becomes a constant, so a plan does not show that it depends on a column.
    fn names_changed_type(&self, reader: &Relation) -> bool {
        let is_retyped = |(old, new): (&Relation, &Relation)| {
            let mut columns = old.columns.iter().enumerate();
            columns.any(|(at, of)| {
                old.counterpart(at, new).is_some_and(|at| new.columns[at].ty != of.ty)
            })
        };
        let inputs = reader.depends_on.iter().filter_map(|id| self.before.relations.get(id));
        let inlined = inputs.filter(|input| !input.has_job()).map(AsRef::as_ref);
        let mut queries = inlined.chain([reader]).filter_map(Relation::query);
        reader.depends_on.iter().filter_map(|id| self.pair(*id)).any(is_retyped)
            && queries
                .any(|text| parse_query(text).is_ok_and(|query| calls(&*query, &["pg_typeof"])))
    }

    /// A domain or composite type that a job casts to, and whose constraints call the replaced
    /// function.
    fn changed_domain(&self, old: &Relation) -> Option<&Arc<Relation>> {
        self.before
            .relations
            .get(&self.root)?
            .function()
            .and(old.query())
            .and(self.before.jobs.get(&old.id.into()))?;
        let mut inputs = old.depends_on.iter().filter_map(|id| self.before.relations.get(id));
        inputs.find(|input| {
            input.kind() == RelationKind::Type
                && self.before.with_dependents([self.root]).contains(&input.id)
        })
    }

    fn has_same_query(&self, session: &Session, old: &Relation, new: &CreateRelation) -> bool {
        let before = plan(session, &self.before, old, false).ok().and_then(|before| before.graph);
        before.zip(new.graph.as_ref()).is_some_and(|(before, after)| is_same_plan(&before, after))
    }

    /// A reader of a replaced source continues at its offsets, with a plan for the new columns and
    /// options.
    fn over_source(
        &self,
        (old, new): (&Relation, &Relation),
        relation: Relation,
        replanned: CreateRelation,
        job: &Job,
    ) -> KeepOutcome {
        let is_same_data = old
            .spec()
            .zip(new.spec())
            .is_some_and(|(old, new)| eddyline_connect::has_same_offsets(old, new));
        if !is_same_data {
            return Err(RewireObstacle::new(format!("source \"{}\" reads other data", old.name)));
        }
        let differs = |column: &&ColumnDef| {
            new.position_of(&column.name)
                .is_some_and(|at| new.columns[at].generated != column.generated)
        };
        if let Some(column) = old.columns.iter().find(differs) {
            return Err(RewireObstacle::new(format!(
                "column \"{}\" of \"{}\" is computed differently",
                column.name, old.name
            )));
        }
        let event_time = |of: &Relation| {
            of.time.watermark.as_ref().map(|watermark| of.columns[watermark.column].name.clone())
        };
        if event_time(old) != event_time(new) && job.graph.uses_watermarks(&relation) {
            return Err(RewireObstacle::new(format!(
                "\"{}\" has its watermark on another column",
                old.name
            )));
        }
        check_running(job)?;
        let is_same = replanned.relation.schema() == relation.schema()
            && replanned.relation.time == relation.time;
        let graph = adopted(replanned.graph, job, &self.after)
            .filter(|graph| is_same && has_same_state(&job.graph, graph));
        let graph = graph.ok_or_else(|| {
            RewireObstacle::new(format!(
                "its state does not fit the new definition of \"{}\"",
                old.name
            ))
        })?;
        Ok(KeptRelation::new(relation, Some(graph)))
    }

    /// A plan with the successors in the place of its inputs in some catalog.
    pub fn rewire(
        &self,
        reader: &Relation,
        mut graph: FragmentGraph,
        inputs: &Catalog,
        allows_widening: bool,
    ) -> std::result::Result<FragmentGraph, RewireObstacle> {
        for (from, to) in
            self.successors.iter().filter(|(from, _)| reader.depends_on.contains(from))
        {
            if let Some((old, new)) =
                StoredInput::of(inputs, *from).zip(StoredInput::of(&self.after, *to))
            {
                InputRewirer { reader, old, new, allows_widening }.rewire(&mut graph)?;
            }
        }
        Ok(graph)
    }

    fn rewired(
        &self,
        session: &Session,
        old: &Relation,
        mut relation: Relation,
        job: &Job,
    ) -> KeepOutcome {
        check_running(job)?;
        let rewire =
            |graph: FragmentGraph, inputs: &Catalog| self.rewire(old, graph, inputs, false);
        let graph = match rewire(FragmentGraph::clone(&job.graph), &self.before) {
            // The plan is valid for NULLs if the planner makes the same one for them.
            Err(obstacle) if obstacle.is_nullability => {
                // The view may be older than the rows that would now change its join order.
                let plans = [
                    plan(session, &self.loosened, old, false),
                    plan_with(session, &self.loosened, old, false, |binder| {
                        binder.with_written_joins()
                    }),
                ];
                let mut plans = plans
                    .into_iter()
                    .flatten()
                    .filter_map(|new| Some((adopted(new.graph, job, &self.before)?, new.relation)));
                let (graph, loosened) =
                    plans.find(|(graph, _)| is_same_plan(graph, &job.graph)).ok_or(obstacle)?;
                relation.set_spec(loosened.spec().cloned());
                relation.columns = loosened.columns;
                rewire(graph, &self.loosened)?
            }
            rewired => rewired?,
        };
        let kept = KeptRelation::new(relation, Some(graph));
        if kept.relation.columns != old.columns {
            self.check_readers(session, &kept)?;
        }
        Ok(kept)
    }

    /// A reader that is rebuilt runs until the swap is complete, so it would get NULLs that its
    /// state cannot hold.
    fn check_readers(
        &self,
        session: &Session,
        loosened: &KeptRelation,
    ) -> std::result::Result<(), RewireObstacle> {
        let mut next = self.clone();
        next.add_kept(loosened.clone());
        for reader in self.before.dependents(loosened.relation.id) {
            let job =
                self.before.jobs.get(&reader.id.into()).filter(|job| job.graph.fragments.len() > 1);
            if job.is_some_and(|job| {
                next.rewired(session, reader, next.redirected(reader), job)
                    .is_err_and(|obstacle| obstacle.is_nullability)
            }) {
                return Err(RewireObstacle {
                    is_nullability: true,
                    reason: format!("\"{}\" needs another plan for its NULLs", reader.name),
                });
            }
        }
        Ok(())
    }
}

pub(super) fn check_running(job: &Job) -> std::result::Result<(), RewireObstacle> {
    if job.status == JobStatus::Running {
        Ok(())
    } else {
        Err(RewireObstacle::new("it is not running"))
    }
}

/// A new plan with the IDs of a running one.
fn adopted(graph: Option<FragmentGraph>, job: &Job, catalog: &Catalog) -> Option<FragmentGraph> {
    let mut graph = graph?;
    graph.adopt_ids(job.id, &job.graph, |input| catalog.output_of(input)).then_some(graph)
}

fn visible_columns(relation: &Relation) -> Vec<ColumnDef> {
    relation
        .columns
        .iter()
        .filter(|column| !column.hidden)
        .map(|column| ColumnDef { nullable: true, ..column.clone() })
        .collect()
}

/// Binds and plans a stored definition.
fn plan(
    session: &Session,
    catalog: &Catalog,
    relation: &Relation,
    checks_privileges: bool,
) -> Result<CreateRelation> {
    plan_with(session, catalog, relation, checks_privileges, |binder| binder)
}

pub(super) fn plan_with(
    session: &Session,
    catalog: &Catalog,
    relation: &Relation,
    checks_privileges: bool,
    adjust: fn(BindEnvironment<'_>) -> BindEnvironment<'_>,
) -> Result<CreateRelation> {
    let statement = session
        .parse(&relation.definition)?
        .into_iter()
        .next()
        .ok_or_else(|| Error::internal("an empty definition"))?;
    let mut catalog = catalog.clone();
    catalog.relations.remove(&relation.id);
    catalog.roles.values_mut().for_each(|role| role.is_ordinary &= checks_privileges);
    let mut create =
        created(&adjust(BindEnvironment::for_relation(session, catalog, relation)), &statement)?;
    // The text of a sink lacks its credentials, and later ALTERs follow it.
    if let Some((spec, stored)) = create.relation.spec_mut().zip(relation.spec()) {
        spec.options.clone_from(&stored.options);
        spec.encode_options.clone_from(&stored.encode_options);
        if let Some(graph) = &mut create.graph {
            graph.configure(NEW_RELATION, spec);
        }
        create.relation.definition.clone_from(&relation.definition);
    }
    Ok(create)
}

pub(super) fn created(
    binder: &BindEnvironment<'_>,
    statement: &SessionStatement,
) -> Result<CreateRelation> {
    let unexpected = || Error::internal("a definition does not create a relation");
    match binder.bind(statement)?.as_ref() {
        BoundStatement::CreateRelation(create) if !create.exists => Ok(create.as_ref().clone()),
        BoundStatement::Ddl(ddl) => match ddl.steps.as_slice() {
            [DdlStep::Lock(table), DdlStep::CreateIndex(index)] => eddyline_planner::plan_index(
                index,
                binder.catalog().relations.get(table).ok_or_else(unexpected)?,
            ),
            _ => Err(unexpected()),
        },
        _ => Err(unexpected()),
    }
}

pub(super) fn incompatible(reader: &Relation, error: &Error) -> Error {
    if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE {
        let (kind, name) = (reader.kind().name(), &reader.name);
        let message = format!(
            "{kind} {name} reads the relation, and cannot be rebuilt as its owner {}: {}",
            reader.owner,
            error.message()
        );
        return Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("Grant the privilege to that owner, or drop the dependent.");
    }
    let message = format!(
        "{} {} reads the relation, and is incompatible with its replacement: {}",
        reader.kind().name(),
        reader.name,
        error.message()
    );
    Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint(
        "Drop it first, replace it by a query that fits both, or keep the columns that it reads.",
    )
}
