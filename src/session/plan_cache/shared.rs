//! Plans that the sessions of REST requests share, since each of those runs only one request.

use super::{MAX_BYTES, MAX_SHAPES, current_minute, is_candidate, mentions_now};
use crate::frontend::caches::SharedPlanKey;
use crate::session::Session;
use crate::statement::PreparedStatement;
use std::sync::Arc;

impl Session {
    /// False once the session has changed the catalog: it may then see objects that no other does.
    pub(crate) fn sees_only_shared_objects(&self) -> bool {
        self.view.version().1 == 0 && self.transaction.check_alive().is_ok()
    }

    fn shared_key(&self, sql: &str) -> Option<SharedPlanKey> {
        (self.sees_only_shared_objects() && is_candidate(sql))
            .then(|| [sql, self.database(), self.login(), self.user()].map(str::to_owned))
    }

    /// What another session of this user has prepared from the same text, with the same catalog and
    /// settings.
    pub fn shared_statement(&self, sql: &str) -> Option<Arc<PreparedStatement>> {
        let key = self.shared_key(sql)?;
        let (minute, plan) = self.frontend.shared_plans().0.lock().get(&key)?.clone();
        (minute == current_minute()
            && plan.is_current(self)
            && !self.catalog().schemas.contains(&self.temporary))
        .then_some(plan)
    }

    /// Offers a statement to other sessions, if it is small and depends on nothing of this one.
    pub fn share_statement(&self, plan: &Arc<PreparedStatement>) {
        let sql = plan.statement.text();
        let is_sharable = !plan.uses_session
            && plan.access_paths().is_some()
            && self.frontend.budget().has_room_for_caches();
        let Some(key) = self.shared_key(sql).filter(|_| is_sharable && !mentions_now(sql)) else {
            return;
        };
        let mut plans = self.frontend.shared_plans().0.lock();
        if plans.len() > MAX_SHAPES
            || plans.values().map(|(_, plan)| plan.bytes()).sum::<usize>() > MAX_BYTES
        {
            plans.clear();
        }
        plans.insert(key, (current_minute(), plan.clone()));
    }
}
