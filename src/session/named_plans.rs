//! Finds, makes and runs the plans of named statements.

use crate::frontend::prepared_plans::{CachedPlan, PlanKey, PlanReference};
use crate::outcome::StatementOutcome;
use crate::plan_cache::{current_minute, mentions_now};
use crate::prepared::changed_type;
use crate::session::Session;
use crate::session::client_statement::{ClientStatement, EvictableStatement};
use crate::statement::{NamedStatement, PreparedStatement, SessionStatement};
use arrow::array::ArrayRef;
use eddyline_ledger::MemoryKind;
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// What a named statement takes besides its text and its types, in the session and the protocol.
const NAMED_BYTES: usize = 384;
const COLUMN_BYTES: usize = 128;

impl Session {
    /// A named statement with the plan that some connection has made of the same text.
    pub fn shared_named_statement(
        &self,
        sql: &str,
        hints: &[Option<UnmodifiedType>],
    ) -> Option<ClientStatement> {
        let text = sql.trim().trim_end_matches(';').trim_end();
        let definition = NamedStatement { text: text.into(), hints: hints.into() };
        let plan = self.shared_named_plan(&definition)?;
        let reference = PlanReference { plan: Arc::downgrade(&plan), private: None };
        self.evictable(definition, &plan.prepared, reference).ok()
    }

    /// Makes a named statement of one that was just prepared.
    pub fn named_statement(&self, prepared: Arc<PreparedStatement>) -> Result<ClientStatement> {
        let definition = NamedStatement::of(&prepared);
        let (prepared, reference) = self.cache_plan(&definition, prepared);
        self.evictable(definition, &prepared, reference)
    }

    /// Runs a statement whose columns its client may have been told.
    pub async fn execute_described(
        &mut self,
        statement: &ClientStatement,
        parameters: &[ArrayRef],
    ) -> Result<StatementOutcome> {
        let named = match statement {
            ClientStatement::Unnamed(prepared) => return self.execute(prepared, parameters).await,
            ClientStatement::Named(named) => named,
        };
        let cached = named.reference.lock().plan.upgrade();
        // A private plan that is outdated binds itself again.
        let is_usable = |plan: &Arc<CachedPlan>| {
            !plan.prepared.is_shared
                || plan.prepared.is_current(self) && self.sees_only_shared_objects()
        };
        let prepared = match cached.filter(is_usable) {
            Some(plan) => {
                self.frontend.prepared_plans().note_use(&plan);
                plan.prepared.clone()
            }
            None => Box::pin(self.replan(named)).await?,
        };
        self.execute(&prepared, parameters).await
    }

    async fn replan(&mut self, named: &EvictableStatement) -> Result<Arc<PreparedStatement>> {
        let definition = &named.definition;
        let (prepared, reference) = match self.shared_named_plan(definition) {
            Some(plan) => (
                plan.prepared.clone(),
                PlanReference { plan: Arc::downgrade(&plan), private: None },
            ),
            None => {
                let statement = self.parse_named(definition)?;
                let prepared = self.prepare(&statement, &definition.hints).await?;
                self.cache_plan(definition, prepared)
            }
        };
        if prepared.parameters != named.parameters || !prepared.has_result(named.result.as_ref()) {
            self.failed(&changed_type());
            return Err(changed_type());
        }
        *named.reference.lock() = reference;
        Ok(prepared)
    }

    fn shared_named_plan(&self, definition: &NamedStatement) -> Option<Arc<CachedPlan>> {
        let key = self.shared_plan_key(&definition.text, &definition.hints)?;
        let plan = self.frontend.prepared_plans().find(&key)?;
        (plan.minute == current_minute() && plan.prepared.is_current(self)).then_some(plan)
    }

    fn cache_plan(
        &self,
        definition: &NamedStatement,
        prepared: Arc<PreparedStatement>,
    ) -> (Arc<PreparedStatement>, PlanReference) {
        let cache = self.frontend.prepared_plans();
        let prepared = match Arc::try_unwrap(prepared) {
            Ok(prepared) => prepared,
            Err(held_elsewhere) => return (held_elsewhere, PlanReference::default()),
        };
        let shared = self.shared_plan_key(&definition.text, &definition.hints);
        let key = shared.filter(|_| prepared.is_sharable()).unwrap_or_else(|| cache.private_key());
        let private = matches!(key, PlanKey::Private(_)).then(|| (cache.clone(), key.clone()));
        let plan = cache.insert(key, prepared, self.login(), current_minute());
        (plan.prepared.clone(), PlanReference { plan: Arc::downgrade(&plan), private })
    }

    fn evictable(
        &self,
        definition: NamedStatement,
        prepared: &PreparedStatement,
        reference: PlanReference,
    ) -> Result<ClientStatement> {
        let columns = prepared.result.as_ref().map_or(0, |schema| schema.fields().len());
        let bytes = NAMED_BYTES
            + definition.bytes()
            + size_of_val(&prepared.parameters[..])
            + columns * COLUMN_BYTES;
        Ok(ClientStatement::Named(Box::new(EvictableStatement {
            definition,
            parameters: prepared.parameters.clone(),
            result: prepared.result.clone(),
            reference: Mutex::new(reference),
            _held: self.account.hold(MemoryKind::Plan, bytes)?,
        })))
    }

    /// `None` if other sessions could not use a plan of this text.
    fn shared_plan_key(
        &self,
        text: &Arc<str>,
        hints: &Arc<[Option<UnmodifiedType>]>,
    ) -> Option<PlanKey> {
        if !self.sees_only_shared_objects() || mentions_now(text) {
            return None;
        }
        let mut settings = DefaultHasher::new();
        self.variables.all().hash(&mut settings);
        Some(PlanKey::Shared {
            text: text.clone(),
            hints: hints.clone(),
            names: [self.database(), self.login(), self.user()].map(str::to_owned),
            settings: settings.finish(),
        })
    }

    pub(crate) fn parse_named(&self, named: &NamedStatement) -> Result<SessionStatement> {
        self.parse(&named.text)?.pop().ok_or_else(|| Error::internal("an empty statement"))
    }
}
