//! CREATE OR REPLACE with `background_ddl`. The staged relation records what it replaces, so its
//! node finishes the swap also after a restart.

use super::catch_up;
use super::plan::ReplacementPlanner;
use crate::jobs;
use crate::steps::{self, DdlRun, create, staging};
use eddyline_env::{clock, random, spawn};
use eddyline_protocol::backfill::FailedJob;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::replacement::PendingReplacement;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_serving::CancelToken;
use eddyline_session::client::{ClientProtocol, SessionOptions};
use eddyline_session::frontend::Frontend;
use eddyline_session::session::Session;
use eddyline_sql::statement::{DdlStatement, DdlStep, ReplaceRelations, ReplacementDefinition};
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// Attempts at a swap that fails for a passing reason.
const ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the statement should return before the backfill ends.
pub(crate) fn is_requested(session: &Session, replace: &ReplaceRelations) -> bool {
    let catalog = session.catalog();
    session.variables.is_on("background_ddl")
        && matches!(replace.successor, ReplacementDefinition::Statement(_))
        && catalog
            .relations
            .get(&replace.relations[0])
            .is_some_and(|old| old.kind() == RelationKind::MaterializedView)
}

/// Refuses to drop relations, or columns of one, that a replacement in the background reads.
/// Statements do not see it as a dependent.
pub(crate) fn check_unread(session: &Session, relations: &[ObjectId]) -> Result<()> {
    let catalog = session.frontend.catalog();
    for (new, _) in catalog
        .pending_replacements()
        .filter(|(new, of)| catalog.is_background(new.id) && !relations.contains(&of.old))
    {
        if let Some(input) = new
            .depends_on
            .iter()
            .find(|id| relations.contains(id))
            .and_then(|id| catalog.relations.get(id))
        {
            let message =
                format!("job {} reads \"{}\" to replace \"{}\"", new.id, input.name, new.name);
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint("Use WAIT or CANCEL JOBS first."));
        }
    }
    Ok(())
}

impl DdlRun<'_> {
    pub(super) async fn replace_in_background(&mut self, replace: &ReplaceRelations) -> Result<()> {
        let old = self.relation(replace.relations[0])?;
        let frontend = self.session.frontend.clone();
        if let Some((other, _)) =
            frontend.catalog().pending_replacements().find(|(_, pending)| pending.old == old.id)
        {
            return Err(Error::user(
                SqlState("55006"),
                format!("job {} is already replacing \"{}\"", other.id, old.name),
            )
            .with_hint("Use WAIT or CANCEL JOBS first."));
        }
        let planner = ReplacementPlanner::new(self.session, replace, self.replacement_options());
        let successor = planner.bind_successor(self.session, &old, Some(&replace.successor))?;
        let replaces = Some(PendingReplacement {
            old: old.id,
            allows_loss: self.session.variables.is_on("allow_state_loss"),
        });
        let transaction = random::next_u64();
        let mut new = create::new_relation(self.session, &successor)?;
        new.options.is_background = true;
        create::keep_parallelism(self.session, &mut new, old.id);
        new.staging = Some(StagingOwner {
            node: frontend.node(),
            transaction,
            secrets: Default::default(),
            replaces,
        });
        // Until a task has taken over, the statement's end discards it.
        self.session.transaction.staging = Some(transaction);
        let id = frontend.coordinator().create(random::next_u64(), new).await?;
        self.session.transaction.staging = None;
        spawn::task("replacement in the background", finish(frontend, id));
        self.notices.push(jobs::background_notice(id));
        Ok(())
    }
}

/// Continues this node's replacements after its start.
pub(crate) fn resume_replacements(frontend: &Frontend) {
    let catalog = frontend.catalog();
    for (new, _) in catalog.pending_replacements().filter(|(new, _)| {
        catalog.is_background(new.id) && catalog.staged[&new.id].node == frontend.node()
    }) {
        spawn::task("replacement in the background", finish(frontend.clone(), new.id));
    }
}

/// Boxed, because it runs DDL itself.
fn finish(frontend: Frontend, id: ObjectId) -> futures::future::BoxFuture<'static, ()> {
    Box::pin(async move {
        let pending = || {
            frontend
                .catalog()
                .pending_replacements()
                .find(|(new, _)| new.id == id)
                .map(|(new, pending)| (new.clone(), pending))
        };
        let Some(transaction) =
            frontend.catalog().staged.get(&id).map(|staging| staging.transaction)
        else {
            return;
        };
        for attempt in 1.. {
            let Some((new, replacement)) = pending() else { break };
            let Some(error) =
                swap_in(&frontend, &new, replacement).await.err().filter(|_| pending().is_some())
            else {
                break;
            };
            if error.sqlstate() == SqlState::ADMIN_SHUTDOWN {
                return;
            }
            if error.kind() == ErrorKind::User || attempt >= ATTEMPTS {
                let failed =
                    CatalogChange::SetFailedJob(id, Arc::new(FailedJob::new(&new, &error)));
                let discard = CatalogChange::Discard {
                    node: frontend.node(),
                    transaction: Some(transaction),
                };
                if frontend
                    .coordinator()
                    .change_catalog(CatalogChange::Batch(vec![failed, discard]))
                    .await
                    .is_ok()
                {
                    return;
                }
            }
            clock::sleep(RETRY_INTERVAL).await;
        }
        // The old relation has taken the staged one's place.
        crate::steps::staging::discard_staged(&frontend, Some(transaction), staging::GRACE);
    })
}

async fn swap_in(frontend: &Frontend, new: &Relation, pending: PendingReplacement) -> Result<()> {
    let cancel = CancelToken::default();
    let orphaned = async {
        while frontend.catalog().relations.contains_key(&pending.old) {
            clock::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = orphaned => return Err(Error::user(SqlState::UNDEFINED_TABLE, "the view was dropped or replaced meanwhile")),
        result = catch_up::read_backlog(frontend, new.id, &cancel) => result?,
    }
    // The statement's privileges were checked when it began, and dependents are bound with those of
    // their owners.
    let settings =
        [("default_transaction_read_only", false), ("allow_state_loss", pending.allows_loss)];
    let mut session = frontend.open(SessionOptions {
        protocol: ClientProtocol::Http,
        user: ROOT.into(),
        proof: Default::default(),
        database: split_schema(&new.schema_name).0.into(),
        peer: "background".into(),
        settings: settings.map(|(name, value)| (name.to_owned(), value.to_string())).into(),
    })?;
    let replace = ReplaceRelations {
        relations: session.catalog().with_dependents([pending.old]),
        successor: ReplacementDefinition::Staged(new.id),
    };
    steps::run(
        &mut session,
        &DdlStatement::new("CREATE MATERIALIZED VIEW", vec![DdlStep::Replace(Box::new(replace))]),
        &[],
        &cancel,
    )
    .await
    .map(drop)
}
