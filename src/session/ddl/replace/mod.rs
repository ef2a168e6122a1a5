//! CREATE OR REPLACE, table rewrites and RECOVER: a new relation is built beside the old one, and
//! swapped in at commit.
//!
//! `dependents` decides for each dependent whether it keeps running or is rebuilt. `catch_up` waits
//! for sources and sinks, and `background` finishes a replacement that no statement waits for.
//! Decision 0038 has the reasons.

pub(crate) mod background;
pub(super) mod catch_up;
mod dependents;
mod resend;

use super::DdlRun;
use crate::outcome::{Notice, StatementOutcome};
use crate::prepared::BindEnvironment;
use crate::session::{Session, SessionStatement};
use crate::write::constraints;
use dependents::{KeepOutcome, ReplacementCatalogs, created};
use eddyline_protocol::LostState;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::replacement::PendingReplacement;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_serving::CancelToken;
use eddyline_sql::rewire::{RewireObstacle, irrecoverable_state};
use eddyline_sql::statement::ParsedStatement;
use eddyline_sql::statement::{
    CreateRelation, DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition,
};
use eddyline_types::{Error, ObjectId, Result, SqlState};

/// What a replacement does to a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectAction {
    /// The statement names it.
    Replace,
    Keep,
    Rebuild,
}

/// One relation that a replacement affects.
#[derive(Clone, Debug)]
pub(crate) struct ObjectEffect {
    pub action: ObjectAction,
    pub kind: RelationKind,
    pub is_domain: bool,
    pub qualified_name: String,
    pub name: String,
    /// Why it is rebuilt.
    pub reason: String,
    /// State that starts anew.
    pub lost: Vec<LostState>,
}

impl ObjectEffect {
    fn new(action: ObjectAction, relation: &Relation) -> Self {
        ObjectEffect {
            action,
            kind: relation.kind(),
            is_domain: relation.as_domain().is_some(),
            qualified_name: relation.qualified_name(),
            name: relation.name.clone(),
            reason: String::new(),
            lost: Vec::new(),
        }
    }

    pub fn notice(&self) -> Option<Notice> {
        let object = format!("{} \"{}\"", self.kind.name(), self.name);
        if !self.lost.is_empty() {
            let verb =
                if self.action == ObjectAction::Keep { "loses" } else { "starts anew, without" };
            return Some(Notice::warning(
                "01000",
                format!("{object} {verb} {}", LostState::listed(&self.lost)),
            ));
        }
        let is_noteworthy =
            self.action == ObjectAction::Rebuild && self.kind == RelationKind::MaterializedView;
        is_noteworthy
            .then(|| Notice::notice(format!("{object} is rebuilt, because {}", self.reason)))
    }
}

/// A definition that a dependent gets in the same transaction.
pub(crate) struct Redefinition {
    pub sql: String,
    /// It differs from the stored one. Otherwise it is used only if the dependent must be rebuilt.
    pub is_named: bool,
}

/// Refuses the loss of state in relations that the statement does not name.
fn check_losses(effects: &[ObjectEffect]) -> Result<()> {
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

/// What a replacement has decided and built so far.
struct PendingSwap {
    catalogs: ReplacementCatalogs,
    effects: Vec<ObjectEffect>,
    /// Each replaced relation and its successor, beginning with the one that the statement names.
    pairs: Vec<(ObjectId, ObjectId)>,
    /// The changes that attach kept dependents to the successors.
    rewired: Vec<CatalogChange>,
    /// The kept relations whose temporal joins look rows up again.
    repeating: Vec<ObjectId>,
}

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
        if !self.session.view.is_dry_run() {
            // What can be refused is refused before anything is built.
            let notices = std::mem::take(&mut self.notices);
            let dry_run = self.session.view.dry_run()?;
            let effects = Box::pin(self.swap(replace)).await?;
            drop(dry_run);
            self.notices = notices;
            self.check_allowed(&effects)?;
            if background::is_requested(self.session, replace) {
                if self.is_autocommit {
                    self.notices.extend(effects.iter().filter_map(ObjectEffect::notice));
                    return self.replace_in_background(replace).await;
                }
                self.notices.push(Notice::notice(
                    "background_ddl has no effect inside a transaction block",
                ));
            }
        }
        let effects = Box::pin(self.swap(replace)).await?;
        self.notices.extend(effects.iter().filter_map(ObjectEffect::notice));
        self.session.transaction.effects.extend(effects);
        Ok(())
    }

    fn check_allowed(&self, effects: &[ObjectEffect]) -> Result<()> {
        if self.session.variables.is_on("allow_state_loss") {
            Ok(())
        } else {
            check_losses(effects)
        }
    }

    /// Builds what must be built, and adds the swap to the transaction.
    async fn swap(&mut self, replace: &ReplaceRelations) -> Result<Vec<ObjectEffect>> {
        let before = self.session.catalog();
        let is_dry_run = self.session.view.is_dry_run();
        let mut swap = PendingSwap {
            catalogs: ReplacementCatalogs::new(before.clone(), replace, self.is_autocommit),
            effects: Vec::new(),
            pairs: Vec::new(),
            rewired: Vec::new(),
            repeating: Vec::new(),
        };
        self.relation(replace.relations[0])?;
        // An earlier step may have dropped some.
        for old in replace.relations.iter().filter_map(|id| before.relations.get(id)) {
            let is_dependent = !swap.pairs.is_empty();
            if is_dependent && old.is_retired() && before.dependents(old.id).next().is_none() {
                self.session.view.push(CatalogChange::Drop(vec![old.id]))?;
                continue;
            }
            let mut effect = ObjectEffect {
                lost: irrecoverable_state(&before, old),
                ..ObjectEffect::new(ObjectAction::Replace, old)
            };
            let is_recovered = matches!(replace.successor, ReplacementDefinition::Same)
                && old.subscription().is_none();
            let redefined =
                if is_dependent { self.redefinition(&swap.catalogs, old) } else { None };
            if is_dependent && !is_recovered && !matches!(redefined, Some((_, true))) {
                let kept = match swap.catalogs.keep(self.session, old) {
                    Err(error) if redefined.is_some() => Err(RewireObstacle::new(error.message())),
                    kept => kept?,
                };
                let Some(obstacle) = self.try_keep(&mut swap, old, kept).await? else { continue };
                effect.action = ObjectAction::Rebuild;
                effect.reason = obstacle.reason;
            }
            self.excuse_losses(&swap, old, &mut effect.lost).await?;
            // A dependent that loses its position anyway needs `allow_state_loss` instead.
            let keeps_position = !effect.lost.contains(&LostState::SinkPosition);
            let must_drain = self.resends_upserts && (!is_dependent || keeps_position);
            swap.effects.push(effect);
            if !is_dry_run {
                self.check_allowed(&swap.effects)?;
            }
            let definition = if is_dependent {
                redefined.as_ref().map(|(new, _)| new)
            } else {
                Some(&replace.successor)
            };
            let id = self.build_successor(&swap.catalogs, old, definition, must_drain).await?;
            swap.catalogs.add_successor(&self.session.view.stored(), old, id)?;
            swap.pairs.push((old.id, id));
        }
        let PendingSwap { effects, pairs, rewired, .. } = swap;
        if !is_dry_run {
            self.check_allowed(&effects)?;
        }
        rewired
            .into_iter()
            .chain([CatalogChange::Supersede { pairs: pairs.clone() }])
            .try_for_each(|change| self.session.view.push(change))?;
        if matches!(replace.successor, ReplacementDefinition::Table(..)) {
            self.new_table = pairs[0].1;
            for (_, new) in pairs {
                self.validate_unique(&self.relation(new)?).await?;
            }
        }
        Ok(effects)
    }

    /// Keeps a dependent and its state, or returns what prevents that.
    async fn try_keep(
        &mut self,
        swap: &mut PendingSwap,
        old: &Relation,
        kept: KeepOutcome,
    ) -> Result<Option<RewireObstacle>> {
        let kept = match kept {
            Ok(kept) => kept,
            Err(obstacle) => return Ok(Some(obstacle)),
        };
        if !self.session.view.is_dry_run() {
            let differences = swap.catalogs.differences(&kept);
            let checked = catch_up::check_differences(
                self.session,
                &swap.pairs,
                old.id,
                &differences,
                self.cancel,
            );
            if let Err(obstacle) = checked.await? {
                return Ok(Some(obstacle));
            }
            let repeated =
                catch_up::repeated_lookups(self.session, old.id, &differences, self.cancel);
            swap.repeating.extend(repeated.await?);
        }
        let mut lost = swap.catalogs.lost_changes(old);
        if swap.repeating.contains(&old.id) {
            lost.push(LostState::RepeatedLookups);
        }
        swap.effects.push(ObjectEffect { lost, ..ObjectEffect::new(ObjectAction::Keep, old) });
        swap.rewired.extend(swap.catalogs.add_kept(kept));
        Ok(None)
    }

    /// Removes from `lost` what the rebuild of `old` loses only in name.
    async fn excuse_losses(
        &mut self,
        swap: &PendingSwap,
        old: &Relation,
        lost: &mut Vec<LostState>,
    ) -> Result<()> {
        // A script of pg_dump creates its views, loads the rows, and only then adds primary
        // keys.
        if !self.session.variables.is_on("check_function_bodies")
            && ParsedStatement::has_no_data(old)
        {
            lost.clear();
        }
        if self.resends_upserts
            && !swap.pairs.is_empty()
            && resend::keeps_keys(self.session, &swap.catalogs, old, self.cancel).await?
        {
            lost.retain(|lost| *lost != LostState::SinkPosition);
        }
        Ok(())
    }

    /// A dependent's [`Redefinition`] and whether it is named, if all that it reads exists by now.
    fn redefinition(
        &self,
        catalogs: &ReplacementCatalogs,
        old: &Relation,
    ) -> Option<(ReplacementDefinition, bool)> {
        let new = self.session.transaction.redefinitions.get(&old.qualified_name())?;
        let definition = ReplacementDefinition::Statement(Box::new(
            self.session.parse(&new.sql).ok()?.pop()?.parsed().clone(),
        ));
        let fits = self
            .bind_successor(catalogs, old, Some(&definition))
            .is_ok_and(|create| create.relation.kind() == old.kind());
        fits.then_some((definition, new.is_named))
    }

    /// The relation that takes the place of `old`. `definition` is `None` for a dependent.
    fn bind_successor(
        &self,
        catalogs: &ReplacementCatalogs,
        old: &Relation,
        definition: Option<&ReplacementDefinition>,
    ) -> Result<CreateRelation> {
        let mut create = match definition {
            Some(ReplacementDefinition::Table(create, _)) => CreateRelation::clone(create),
            Some(ReplacementDefinition::Statement(parsed)) => created(
                &BindEnvironment::in_catalog(self.session, catalogs.after.clone()),
                &SessionStatement::of(parsed.as_ref().clone()),
            )?,
            Some(ReplacementDefinition::Rebound(entry)) => catalogs.rebuild(self.session, entry)?,
            Some(_) => catalogs.rebuild(self.session, old)?,
            None => catalogs
                .rebuild(self.session, old)
                .map_err(|error| dependents::incompatible(old, &error))?,
        };
        let new = &mut create.relation;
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
            &catalogs.after,
            &create,
            matches!(definition, Some(ReplacementDefinition::Statement(_))),
        )?;
        Ok(create)
    }

    async fn build_successor(
        &mut self,
        catalogs: &ReplacementCatalogs,
        old: &Relation,
        definition: Option<&ReplacementDefinition>,
        must_drain: bool,
    ) -> Result<ObjectId> {
        let id = match definition {
            Some(ReplacementDefinition::Staged(id)) => *id,
            _ => {
                let pending = Some(PendingReplacement { old: old.id, allows_loss: false });
                self.build(&self.bind_successor(catalogs, old, definition)?, pending).await?
            }
        };
        let is_paused =
            |relation: &Relation| relation.spec().is_some_and(eddyline_connect::is_paused);
        if is_paused(old)
            && self.session.view.stored().relations.get(&id).is_some_and(|new| !is_paused(new))
        {
            let message = format!(
                "{} \"{}\" resumes, because its new definition lacks paused = true",
                old.kind().name(),
                old.name
            );
            self.notices.push(Notice::warning("01000", message));
        }
        if self.session.view.is_dry_run() {
            return Ok(id);
        }
        if let Some(ReplacementDefinition::Table(_, load)) = definition {
            constraints::check_deferred(self.session, Some(old.id), self.cancel).await?;
            if let Some(load) = load {
                self.load(id, load).await?;
            } else if old.cdc_source().is_some() {
                crate::run::cdc::wait_for_copy(self.session, id, self.cancel).await?;
            }
            self.session.transaction.forget(old.id);
        }
        catch_up::read_backlog(&self.session.frontend, id, self.cancel).await?;
        self.notices.extend(catch_up::wait_for_calls(self.session, id, true, self.cancel).await?);
        let undelivered = catch_up::drain_sink(self.session, old, self.cancel).await?;
        if must_drain && undelivered.is_some() {
            return Err(Error::unavailable(format!(
                "sink \"{}\" must first deliver its changes",
                old.name
            )));
        }
        self.notices.extend(undelivered);
        Ok(id)
    }
}
