//! CREATE OR REPLACE, table rewrites and RECOVER: a new relation is built beside the old one, and
//! swapped in at commit.
//!
//! `plan` decides what happens to each relation, and `dependents` whether one can keep running.
//! `widening` converts its state, and `resend` hands a sink's keys to its successor. `catch_up` waits for sources and sinks, and `background` finishes a replacement that no statement
//! waits for. Decision 0038 has the reasons.

pub(crate) mod background;
pub(super) mod catch_up;
mod dependents;
pub(crate) mod plan;
mod resend;
mod widening;

use super::DdlRun;
use super::create::SuccessorOptions;
use crate::capture;
use dependents::KeptRelation;
use eddyline_planner::rewire::RewireObstacle;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::replacement::PendingReplacement;
use eddyline_protocol::{LostState, Relation};
use eddyline_serving::CancelToken;
use eddyline_session::outcome::{Notice, StatementOutcome};
use eddyline_session::replacement::ObjectEffect;
use eddyline_session::session::Session;
use eddyline_session::write::constraints;
use eddyline_sql::statement::{
    CreateRelation, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use plan::{
    Decision, ReplacementOptions, ReplacementPlan, ReplacementPlanner, Successor, check_losses,
    plan_replacement,
};
use resend::SinkSuccession;
use std::sync::Arc;

/// Rebuilds relations of the session's database from their definitions.
pub(crate) async fn rebuild(
    session: &mut Session,
    relations: Vec<ObjectId>,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let step = DdlStep::Replace(Box::new(ReplaceRelations {
        relations,
        successor: ReplacementDefinition::Same,
    }));
    super::run(session, &DdlStatement::new("RECOVER", vec![step]), &[], cancel).await
}

/// CREATE OR REPLACE VIEW by the view's owner, which may also remove and retype columns.
pub(crate) async fn redefine_view(
    session: &mut Session,
    name: &str,
    sql: &str,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let catalog = session.catalog();
    let view = catalog.named(name, &[]).ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_TABLE, "the view was dropped concurrently")
    })?;
    let successor =
        ReplacementDefinition::Statement(Box::new(session.parse(sql)?[0].parsed().clone()));
    let step = DdlStep::Replace(Box::new(ReplaceRelations {
        relations: catalog.with_dependents([view.id]),
        successor,
    }));
    super::run(session, &DdlStatement::new("CREATE VIEW", vec![step]), &[], cancel).await
}

/// What a replacement has done to each relation, and the old ones with their successors.
type SwapOutcome = (Vec<ObjectEffect>, Vec<(ObjectId, ObjectId)>);

impl DdlRun<'_> {
    pub(super) async fn replace(&mut self, replace: &ReplaceRelations) -> Result<()> {
        let catalog = self.session.catalog();
        if replace.relations.len() == 1 && self.relation(replace.relations[0])?.function().is_some()
        {
            background::check_unread(self.session, &replace.relations)?;
        }
        let inputs = replace
            .relations
            .iter()
            .filter_map(|id| catalog.relations.get(id))
            .map(|view| &view.depends_on);
        let joined = inputs
            .filter(|inputs| inputs.len() > 1 && inputs.iter().any(|id| self.session.is_large(*id)))
            .flatten()
            .copied()
            .collect();
        self.session.sample(&joined).await;
        self.relation(replace.relations[0])?;
        // What can be refused is refused before anything is built.
        let plan = plan_replacement(self.session, replace, self.replacement_options())?;
        let (effects, pairs) = if self.session.view.is_dry_run() {
            self.preview(plan)?
        } else {
            self.check_allowed(&plan.effects)?;
            if background::is_requested(self.session, replace) {
                if self.is_autocommit {
                    self.report_effects(&plan.effects);
                    return self.replace_in_background(replace).await;
                }
                self.notices.push(Notice::notice(
                    "background_ddl has no effect inside a transaction block",
                ));
            }
            Box::pin(self.swap(replace, plan.options)).await?
        };
        if matches!(replace.successor, ReplacementDefinition::Table(..)) {
            self.new_table = pairs[0].1;
            for (_, new) in pairs {
                self.validate_unique(&self.relation(new)?).await?;
            }
        }
        self.report_effects(&effects);
        self.session.transaction.effects.extend(effects);
        Ok(())
    }

    fn report_effects(&mut self, effects: &[ObjectEffect]) {
        self.notices.extend(effects.iter().filter_map(ObjectEffect::notice));
        if self.session.frontend.limits().keeps_past {
            self.notices.extend(effects.iter().filter_map(ObjectEffect::time_travel_notice));
        }
    }

    fn replacement_options(&self) -> ReplacementOptions {
        ReplacementOptions {
            is_autocommit: self.is_autocommit,
            resends_upserts: self.resends_upserts,
            widens_state: false,
        }
    }

    fn check_allowed(&self, effects: &[ObjectEffect]) -> Result<()> {
        if self.session.variables.is_on("allow_state_loss") {
            Ok(())
        } else {
            check_losses(effects)
        }
    }

    /// Shows the later statements of a dry run what a plan would leave.
    fn preview(&mut self, plan: ReplacementPlan) -> Result<SwapOutcome> {
        let ReplacementPlan { effects, notices, committed, changes, pairs, .. } = plan;
        self.session.view.edit_simulated(|catalog| *catalog = Arc::unwrap_or_clone(committed));
        changes.into_iter().try_for_each(|change| self.session.view.push(change))?;
        self.notices.extend(notices);
        Ok((effects, pairs))
    }

    /// Builds what must be built, and adds the swap to the transaction.
    async fn swap(
        &mut self,
        replace: &ReplaceRelations,
        options: ReplacementOptions,
    ) -> Result<SwapOutcome> {
        let mut planner = ReplacementPlanner::new(self.session, replace, options);
        for old in planner.relations() {
            let successor = match planner.decide(self.session, &old)? {
                Decision::DropRetired => {
                    self.session.view.push(CatalogChange::Drop(vec![old.id]))?;
                    continue;
                }
                Decision::Keep(kept, successor) => {
                    match self.try_keep(&mut planner, &old, kept).await? {
                        Some(obstacle) => successor.because_of(obstacle),
                        None => continue,
                    }
                }
                Decision::Build(successor) => successor,
            };
            self.build_successor(&mut planner, &old, successor).await?;
        }
        self.check_allowed(&planner.effects)?;
        planner.take_swap().into_iter().try_for_each(|change| self.session.view.push(change))?;
        Ok((planner.effects, planner.pairs))
    }

    /// Keeps a dependent and its state, or returns what in the rows prevents that.
    async fn try_keep(
        &mut self,
        planner: &mut ReplacementPlanner<'_>,
        old: &Relation,
        kept: KeptRelation,
    ) -> Result<Option<RewireObstacle>> {
        if kept.widening.as_ref().is_some_and(|widening| widening.may_have_overflowed)
            && capture::has_error_records(&self.session.frontend, old.id).await?
        {
            return Ok(Some(RewireObstacle::new("some of its rows have failed in the old types")));
        }
        let differences = planner.catalogs.differences(&kept);
        let checked = catch_up::check_differences(
            self.session,
            &planner.pairs,
            old.id,
            &differences,
            self.cancel,
        );
        if let Err(obstacle) = checked.await? {
            return Ok(Some(obstacle));
        }
        // In a table that follows its source, they are that source's own updates.
        let updates = if self.resends_upserts { &[][..] } else { &differences };
        let repeating = catch_up::repeated_lookups(self.session, old.id, updates, self.cancel);
        planner.keep(old, kept, repeating.await?);
        Ok(None)
    }

    async fn stage_successor(
        &mut self,
        planner: &ReplacementPlanner<'_>,
        old: &Relation,
        create: &CreateRelation,
        succession: Option<SinkSuccession>,
    ) -> Result<ObjectId> {
        self.notices.extend(resend::other_keys_warning(&self.session.catalog(), old, create));
        let mut predecessor = None;
        if let Some(succession) = succession {
            predecessor = Some([old.id, succession.stage_view(self.session, self.cancel).await?]);
        }
        let successor = SuccessorOptions {
            replaces: PendingReplacement { old: old.id, allows_loss: false },
            spare_tables: planner.spare_tables(),
            pending: planner.pending_changes(),
            predecessor,
        };
        self.build(create, Some(successor)).await
    }

    async fn build_successor(
        &mut self,
        planner: &mut ReplacementPlanner<'_>,
        old: &Relation,
        mut successor: Successor,
    ) -> Result<()> {
        let definition = successor.definition.clone();
        let create = match successor.staged() {
            Some(_) => None,
            None => Some(planner.bind_successor(self.session, old, definition.as_ref())?),
        };
        let is_named = matches!(definition, Some(ReplacementDefinition::Statement(_)));
        let mut succession = create.as_ref().and_then(|create| {
            SinkSuccession::of(self.session, old.id, create)
                .filter(|succession| !is_named || succession.has_target(&create.relation))
        });
        if let Some(keys) = &succession
            && !keys.keeps_keys(self.session, self.cancel).await?
        {
            succession = None;
        }
        if planner.may_resend() && succession.as_ref().is_some_and(|of| of.is_idempotent) {
            successor.keep_position();
        }
        // A dependent that loses its position anyway needs `allow_state_loss` instead.
        let loses_position =
            planner.is_at_dependent() && successor.effect.lost.contains(&LostState::SinkPosition);
        let staged = successor.staged();
        planner.effects.push(successor.effect);
        self.check_allowed(&planner.effects)?;
        let id = match create {
            Some(create) => self.stage_successor(planner, old, &create, succession).await?,
            None => staged.unwrap_or_default(),
        };
        if let Some(ReplacementDefinition::Table(_, load)) = &definition {
            constraints::check_deferred(self.session, Some(old.id), self.cancel).await?;
            if let Some(load) = load {
                self.load(id, load).await?;
            } else if old.cdc_source().is_some() {
                capture::wait_for_copy(self.session, id, self.cancel).await?;
            }
            self.session.transaction.forget(old.id);
        }
        catch_up::read_backlog(&self.session.frontend, id, self.cancel).await?;
        let calls = catch_up::wait_for_calls(self.session, id, true, self.cancel).await?;
        let undelivered = catch_up::drain_sink(self.session, old, self.cancel).await?;
        if self.resends_upserts && !loses_position && undelivered.is_some() {
            return Err(Error::unavailable(format!(
                "sink \"{}\" must first deliver its changes",
                old.name
            )));
        }
        let resumed = planner.add_successor(&self.session.view.stored(), old, id)?;
        self.notices.extend(resumed.into_iter().chain(calls).chain(undelivered));
        Ok(())
    }
}
