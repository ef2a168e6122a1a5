//! Decides what a replacement does to each relation. Nothing here waits, reads a row or changes the
//! session.
//!
//! [`plan_replacement`] is the whole plan, on the assumption that the rows raise no obstacle. A run
//! takes the same decisions from a [`ReplacementPlanner`], one at a time, because each plan needs
//! the IDs that meta gave to the successors before it.

use super::catch_up;
use super::dependents::{self, KeptRelation, ReplacementCatalogs, created};
use super::resend::SinkSuccession;
use crate::steps::create::new_relation;
use eddyline_planner::rewire::{RewireObstacle, irrecoverable_state};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{Catalog, LostState, Relation, RelationKind};
use eddyline_raft_meta::command::NewRelation;
use eddyline_raft_meta::{preview_catalog, preview_relation};
use eddyline_session::outcome::Notice;
use eddyline_session::prepared::BindEnvironment;
use eddyline_session::replacement::{ObjectAction, ObjectEffect};
use eddyline_session::session::Session;
use eddyline_session::statement::SessionStatement;
use eddyline_sql::statement::{
    CreateRelation, ParsedStatement, ReplaceRelations, ReplacementDefinition,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;

/// What a replacement knows of its statement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplacementOptions {
    /// The statement is a transaction of its own.
    pub is_autocommit: bool,
    /// An upsert sink may deliver its rows again in place of keeping its position.
    pub resends_upserts: bool,
    /// Dependents may keep their state in wider types.
    pub widens_state: bool,
}

pub(crate) struct ReplacementPlan {
    pub effects: Vec<ObjectEffect>,
    pub notices: Vec<Notice>,
    /// The committed catalog with the successors, as if they had been built.
    pub committed: Arc<Catalog>,
    /// What the transaction gains.
    pub changes: Vec<CatalogChange>,
    /// Each replaced relation and its successor, beginning with the one that the statement names.
    pub pairs: Vec<(ObjectId, ObjectId)>,
    /// Those that it was made with.
    pub options: ReplacementOptions,
}

/// Plans a replacement in a session's catalog. Fails if binding or meta would refuse it.
pub(crate) fn plan_replacement(
    session: &Session,
    replace: &ReplaceRelations,
    options: ReplacementOptions,
) -> Result<ReplacementPlan> {
    // Converted rows exist only after the commit, so no later statement may read them.
    let widens_state = options.is_autocommit
        && matches!(replace.successor, ReplacementDefinition::Table(..))
        && !session.catalog().is_upgrading();
    let widening = widens_state
        .then(|| plan_with(session, replace, ReplacementOptions { widens_state, ..options }));
    widening.and_then(Result::ok).map_or_else(|| plan_with(session, replace, options), Ok)
}

fn plan_with(
    session: &Session,
    replace: &ReplaceRelations,
    options: ReplacementOptions,
) -> Result<ReplacementPlan> {
    let mut planner = ReplacementPlanner::new(session, replace, options);
    let mut committed = session.view.base();
    let mut draft = session.view.changes();
    let earlier = draft.len();
    let mut notices = Vec::new();
    for old in planner.relations() {
        let mut successor = match planner.decide(session, &old)? {
            Decision::DropRetired => {
                draft.push(CatalogChange::Drop(vec![old.id]));
                continue;
            }
            Decision::Keep(kept, _) => {
                planner.keep(&old, kept, None);
                continue;
            }
            Decision::Build(successor) => successor,
        };
        let id = match successor.staged() {
            Some(id) => id,
            None => {
                let create =
                    planner.bind_successor(session, &old, successor.definition.as_ref())?;
                if planner.may_resend()
                    && SinkSuccession::of(session, old.id, &create)
                        .is_some_and(|of| of.is_idempotent)
                {
                    successor.keep_position();
                }
                notices.extend(create.notices.iter().map(Notice::notice));
                let (with_successor, id) =
                    preview_relation(&committed, &staged(session, &create)?)?;
                committed = with_successor;
                id
            }
        };
        planner.effects.push(successor.effect);
        notices.extend(planner.add_successor(&*preview_catalog(&committed, &draft)?, &old, id)?);
    }
    draft.extend(planner.take_swap());
    preview_catalog(&committed, &draft)?;
    let ReplacementPlanner { effects, pairs, .. } = planner;
    Ok(ReplacementPlan {
        effects,
        notices,
        committed,
        changes: draft.split_off(earlier),
        pairs,
        options,
    })
}

fn staged(session: &Session, create: &CreateRelation) -> Result<NewRelation> {
    let owner = StagingOwner {
        node: session.frontend.node(),
        transaction: session.transaction.staging.unwrap_or_default(),
        secrets: crate::steps::staging::uncommitted_secrets(session, &create.relation),
        replaces: None,
    };
    Ok(NewRelation { staging: Some(owner), ..new_relation(session, create)? })
}

pub(super) enum Decision {
    /// It is a retired index that nothing reads any more.
    DropRetired,
    /// It keeps its job and state. If its rows forbid that, it gets the successor.
    Keep(KeptRelation, Successor),
    Build(Successor),
}

/// How a relation is built anew.
pub(super) struct Successor {
    pub effect: ObjectEffect,
    /// `None`: a dependent keeps its definition.
    pub definition: Option<ReplacementDefinition>,
}

impl Successor {
    pub fn because_of(mut self, obstacle: RewireObstacle) -> Self {
        self.effect.action = ObjectAction::Rebuild;
        self.effect.reason = obstacle.reason;
        self
    }

    /// Notes that a sink's successor leaves the same rows in its target.
    pub fn keep_position(&mut self) {
        self.effect.lost.retain(|lost| *lost != LostState::SinkPosition);
    }

    /// Its ID, if it was built in the background.
    pub fn staged(&self) -> Option<ObjectId> {
        if let Some(ReplacementDefinition::Staged(id)) = self.definition { Some(id) } else { None }
    }
}

/// What a replacement has decided so far.
pub(super) struct ReplacementPlanner<'a> {
    replace: &'a ReplaceRelations,
    options: ReplacementOptions,
    pub catalogs: ReplacementCatalogs,
    pub effects: Vec<ObjectEffect>,
    /// See [`ReplacementPlan::pairs`].
    pub pairs: Vec<(ObjectId, ObjectId)>,
    /// The changes that attach kept dependents to the successors.
    rewired: Vec<CatalogChange>,
    /// The kept relations whose temporal joins look rows up again.
    repeating: Vec<ObjectId>,
}

impl<'a> ReplacementPlanner<'a> {
    pub fn new(
        session: &Session,
        replace: &'a ReplaceRelations,
        options: ReplacementOptions,
    ) -> Self {
        ReplacementPlanner {
            replace,
            options,
            catalogs: ReplacementCatalogs::new(session.catalog(), replace, options.is_autocommit),
            effects: Vec::new(),
            pairs: Vec::new(),
            rewired: Vec::new(),
            repeating: Vec::new(),
        }
    }

    /// The relations to decide on, each after its inputs. An earlier step may have dropped some.
    pub fn relations(&self) -> Vec<Arc<Relation>> {
        self.replace
            .relations
            .iter()
            .filter_map(|id| self.catalogs.before.relations.get(id).cloned())
            .collect()
    }

    /// Whether the next relation is a dependent, and not the one that the statement names.
    pub fn is_at_dependent(&self) -> bool {
        !self.pairs.is_empty()
    }

    /// The IDs that the next successor must reserve for converted tables.
    pub fn spare_tables(&self) -> u32 {
        let jobs = self
            .replace
            .relations
            .iter()
            .filter_map(|id| self.catalogs.before.jobs.get(&(*id).into()));
        let reserves = self.options.widens_state && !self.is_at_dependent();
        jobs.filter(|_| reserves).map(|job| job.graph.tables.len() as u32).sum()
    }

    /// Whether the next relation may deliver its rows again, if it is an upsert sink.
    pub fn may_resend(&self) -> bool {
        self.options.resends_upserts && self.is_at_dependent()
    }

    pub fn decide(&self, session: &Session, old: &Relation) -> Result<Decision> {
        let before = &self.catalogs.before;
        let mut effect = ObjectEffect::new(ObjectAction::Replace, old);
        // A script of pg_dump creates its views, loads the rows, and only then adds primary keys.
        if session.variables.is_on("check_function_bodies") || !ParsedStatement::has_no_data(old) {
            effect.lost = irrecoverable_state(before, old);
        }
        if !self.is_at_dependent() {
            return Ok(Decision::Build(Successor {
                effect,
                definition: Some(self.replace.successor.clone()),
            }));
        }
        if old.is_retired() && before.dependents(old.id).next().is_none() {
            return Ok(Decision::DropRetired);
        }
        let (definition, is_named) = self.redefinition(session, old).unzip();
        let successor = Successor { effect, definition };
        let is_recovery = matches!(self.replace.successor, ReplacementDefinition::Same);
        if is_named == Some(true) || is_recovery && old.subscription().is_none() {
            return Ok(Decision::Build(successor));
        }
        let outcome = match self.catalogs.keep(session, old) {
            Err(error) if is_named.is_some() => Err(RewireObstacle::new(error.message())),
            outcome => outcome?,
        };
        Ok(match outcome {
            Ok(kept) => Decision::Keep(kept, successor),
            Err(obstacle) => Decision::Build(successor.because_of(obstacle)),
        })
    }

    /// A dependent's [`eddyline_session::replacement::Redefinition`] and whether it is named, if all that it reads
    /// exists by now.
    fn redefinition(
        &self,
        session: &Session,
        old: &Relation,
    ) -> Option<(ReplacementDefinition, bool)> {
        let new = session.transaction.redefinitions.get(&old.qualified_name())?;
        let parsed = session.parse(&new.sql).ok()?.pop()?.parsed().clone();
        let definition = ReplacementDefinition::Statement(Box::new(parsed));
        let create = self.bind_successor(session, old, Some(&definition)).ok()?;
        (create.relation.kind() == old.kind()).then_some((definition, new.is_named))
    }

    /// The relation that takes the place of `old`. `definition` is `None` for a dependent.
    pub fn bind_successor(
        &self,
        session: &Session,
        old: &Relation,
        definition: Option<&ReplacementDefinition>,
    ) -> Result<CreateRelation> {
        if old.has_job() && self.catalogs.reads_converted(old) {
            let message = format!("\"{}\" cannot be rebuilt while its input is widened", old.name);
            return Err(
                Error::user(SqlState::DEPENDENT_OBJECTS, message).with_hint("Drop it first.")
            );
        }
        let mut create = match definition {
            Some(ReplacementDefinition::Table(create, _)) => CreateRelation::clone(create),
            Some(ReplacementDefinition::Statement(parsed)) => created(
                &BindEnvironment::in_catalog(session, self.catalogs.after.clone()),
                &SessionStatement::of(parsed.as_ref().clone()),
            )?,
            Some(ReplacementDefinition::Rebound(entry)) => self.catalogs.rebuild(session, entry)?,
            Some(_) => self.catalogs.rebuild(session, old)?,
            None => self
                .catalogs
                .rebuild(session, old)
                .map_err(|error| dependents::incompatible(old, &error))?,
        };
        self.check_watermarks(session, &create)?;
        let new = &mut create.relation;
        if let Some((new, old)) = new.function_mut().zip(old.function()) {
            new.needs_schema = old.needs_schema;
        }
        (new.schema_name, new.name, new.owner) =
            (old.schema_name.clone(), old.name.clone(), old.owner.clone());
        new.subscription_mut()
            .into_iter()
            .zip(old.subscription())
            .for_each(|(new, old)| new.cursors = old.cursors.clone());
        new.index_mut()
            .into_iter()
            .zip(old.index())
            .for_each(|(new, old)| new.details.constraint = old.details.constraint);
        catch_up::check_not_paused(
            &self.catalogs.after,
            &create,
            matches!(definition, Some(ReplacementDefinition::Statement(_))),
        )?;
        Ok(create)
    }

    /// A rewritten table gets its watermark at the swap, so a job that is built over it before
    /// then would lack the windows that its predecessor has closed.
    fn check_watermarks(&self, session: &Session, create: &CreateRelation) -> Result<()> {
        if create.graph.as_ref().is_none_or(|graph| graph.closing_bounds().next().is_none()) {
            return Ok(());
        }
        let (after, committed) = (&self.catalogs.after, session.view.base());
        let is_rewritten = |id: &ObjectId| {
            self.pairs.iter().any(|(_, new)| new == id)
                || committed.staged.get(id).is_some_and(|staging| staging.replaces.is_some())
        };
        let inputs =
            after.with_inputs(&create.relation.depends_on).into_iter().filter(is_rewritten);
        let mut inputs = inputs.filter_map(|id| after.relations.get(&id));
        let Some(table) =
            inputs.find(|of| of.kind() == RelationKind::Table && of.time.watermark.is_some())
        else {
            return Ok(());
        };
        let message = format!(
            "\"{}\" closes windows, and cannot be rebuilt while table \"{}\" is rewritten",
            create.relation.name, table.name
        );
        Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
            .with_hint("Drop it first, and create it again afterwards."))
    }

    /// Enters a kept dependent. `repeating`: the relations that look rows up again because of it.
    pub fn keep(
        &mut self,
        old: &Relation,
        kept: KeptRelation,
        repeating: impl IntoIterator<Item = ObjectId>,
    ) {
        self.repeating.extend(repeating);
        let mut lost = self.catalogs.lost_changes(old);
        lost.extend(self.repeating.contains(&old.id).then_some(LostState::RepeatedLookups));
        self.effects.push(ObjectEffect { lost, ..ObjectEffect::new(ObjectAction::Keep, old) });
        self.rewired.extend(self.catalogs.add_kept(kept));
    }

    /// Enters a successor that `stored` has. Returns a warning if it is no longer paused.
    pub fn add_successor(
        &mut self,
        stored: &Catalog,
        old: &Relation,
        id: ObjectId,
    ) -> Result<Option<Notice>> {
        self.catalogs.add_successor(stored, old, id)?;
        let tables = stored.jobs.get(&id.into()).into_iter().flat_map(|job| &job.graph.tables);
        if let Some(last) = tables.map(|table| table.id.0).max().filter(|_| !self.is_at_dependent())
        {
            self.catalogs.spare_tables = last + 1..last + 1 + self.spare_tables();
        }
        self.pairs.push((old.id, id));
        let is_paused =
            |relation: &Relation| relation.spec().is_some_and(eddyline_connect::is_paused);
        let resumes =
            is_paused(old) && stored.relations.get(&id).is_some_and(|new| !is_paused(new));
        let message = format!(
            "{} \"{}\" resumes, because its new definition lacks paused = true",
            old.kind().name(),
            old.name
        );
        Ok(resumes.then(|| Notice::warning("01000", message)))
    }

    /// The changes that the transaction gets at the swap, so far.
    pub fn pending_changes(&self) -> &[CatalogChange] {
        &self.rewired
    }

    /// The changes that put the successors in the place of the old relations.
    pub fn take_swap(&mut self) -> Vec<CatalogChange> {
        let mut changes = std::mem::take(&mut self.rewired);
        changes.push(CatalogChange::Supersede { pairs: self.pairs.clone() });
        changes
    }
}

/// Refuses the loss of state in relations that the statement does not name.
pub(crate) fn check_losses(effects: &[ObjectEffect]) -> Result<()> {
    // A subscription's cursors fail, so nobody reads wrong rows.
    let is_silent = |of: &ObjectEffect| {
        of.action == ObjectAction::Rebuild
            || of.action == ObjectAction::Keep && of.kind != RelationKind::Subscription
    };
    let losers = || effects.iter().filter(|effect| is_silent(effect) && !effect.lost.is_empty());
    let names: Vec<String> =
        losers().map(|effect| format!("{} {}", effect.kind.name(), effect.name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let line = |of: &ObjectEffect| match of.action {
        ObjectAction::Keep => format!("{} would lose {}.", of.name, LostState::listed(&of.lost)),
        _ => format!(
            "{} must be rebuilt because {}, and would lose {}.",
            of.name,
            of.reason,
            LostState::listed(&of.lost)
        ),
    };
    Err(Error::user(
        SqlState::DEPENDENT_OBJECTS,
        format!("the change would lose state of {}", names.join(", ")),
    )
    .with_detail(losers().map(line).collect::<Vec<_>>().join("\n"))
    .with_hint("Keep what they read unchanged, or SET allow_state_loss = on."))
}
