//! A session's plans for the small statements that its client repeats without preparing them.
//!
//! Statements have the same shape if they differ only in literals. The second statement of a shape
//! is planned with parameters for the literals that have changed. That plan is kept if it has the
//! same result type and access paths as the statement's own.

pub(crate) mod shared;

use crate::literals;
use crate::literals::SqlLiteral;
use crate::session::Session;
use crate::session::caches::{CachedShape, PlanCache, ShapePlan};
use crate::statement::{PreparedStatement, SessionStatement};
use arrow::array::ArrayRef;
use eddyline_env::clock;
use eddyline_types::sql_types::UnmodifiedType;
use std::collections::HashMap;
use std::sync::Arc;

const MAX_TEXT: usize = 4096;
const MAX_SHAPES: usize = 256;
/// Memory of one session's cache.
const MAX_BYTES: usize = 4 << 20;

pub(crate) fn current_minute() -> u64 {
    clock::unix_millis() / 60_000
}

/// Whether a text may be a query, an UPDATE or a DELETE.
fn is_candidate(sql: &str) -> bool {
    let starts_with = |word: &&str| {
        sql.trim_start().get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
    };
    sql.len() <= MAX_TEXT
        && ["select", "with", "update", "delete", "(", "/*", "--"].iter().any(starts_with)
}

/// Whether a text may have the constant `'now'`, which the binder evaluates.
pub(crate) fn mentions_now(sql: &str) -> bool {
    sql.to_ascii_lowercase()
        .replace("now()", "")
        .split(|c: char| !c.is_ascii_alphabetic())
        .any(|word| word == "now")
}

impl Session {
    /// The plan and the parameters for a statement of the simple protocol, if the cache has them.
    /// [`Session::execute_text`] runs it.
    pub fn cached_query(&mut self, sql: &str) -> Option<(Arc<PreparedStatement>, Vec<ArrayRef>)> {
        let (shape, literals) = literals::split(Some(sql).filter(|sql| is_candidate(sql))?)?;
        self.cached(sql, (shape, Vec::new()), &literals)
    }

    /// The result of parsing and preparing a text, if the cache has it.
    pub fn cached_statement(
        &mut self,
        sql: &str,
        hints: &[Option<UnmodifiedType>],
    ) -> Option<Arc<PreparedStatement>> {
        // No shape starts with a NUL.
        let key = is_candidate(sql).then(|| (["\0", sql].concat(), hints.to_vec()))?;
        Some(self.cached(sql, key, &[])?.0)
    }

    fn cached(
        &mut self,
        sql: &str,
        key: (String, Vec<Option<UnmodifiedType>>),
        literals: &[SqlLiteral<'_>],
    ) -> Option<(Arc<PreparedStatement>, Vec<ArrayRef>)> {
        self.transaction.check_alive().ok()?;
        let (catalog_version, settings, minute) =
            (self.view.version(), self.variables.all(), current_minute());
        let cache = &mut self.plans;
        let is_full = cache.shapes.len() > MAX_SHAPES || cache.bytes > MAX_BYTES;
        if is_full
            || (cache.catalog_version, cache.minute) != (catalog_version, minute)
            || cache.settings != *settings
        {
            *cache = PlanCache {
                shapes: HashMap::new(),
                bytes: 0,
                catalog_version,
                settings: settings.clone(),
                minute,
            };
        }
        let Some(shape) = cache.shapes.get_mut(&key) else {
            let constants = literals.iter().map(|literal| Some(literal.text.to_owned())).collect();
            cache.bytes += sql.len() + size_of_val(literals) + size_of_val(&key.1[..]);
            cache.shapes.insert(key, CachedShape { constants, plan: ShapePlan::Unplanned });
            return None;
        };
        for (constant, literal) in shape.constants.iter_mut().zip(literals) {
            if constant.take_if(|text| text != literal.text).is_some() {
                shape.plan = ShapePlan::Unplanned;
            }
        }
        let varying: Vec<_> = literals
            .iter()
            .zip(&shape.constants)
            .filter(|(_, constant)| constant.is_none())
            .map(|(literal, _)| literal)
            .collect();
        let plan = match &shape.plan {
            ShapePlan::Shared(plan) => plan.clone(),
            ShapePlan::Unshared => return None,
            ShapePlan::Unplanned => {
                shape.plan = ShapePlan::Unshared;
                let plan = Arc::new(self.shared_plan(sql, &key.1, &varying)?);
                self.plans.bytes += plan.bytes();
                self.plans.shapes.get_mut(&key)?.plan = ShapePlan::Shared(plan.clone());
                plan
            }
        };
        let values = varying
            .iter()
            .zip(&plan.parameters)
            .map(|(literal, of)| literal.value(&self.client_type(of)))
            .collect::<Option<_>>()?;
        Some((plan, values))
    }

    /// Errors are left to the ordinary path, which reports them for the client's own text.
    fn shared_plan(
        &self,
        sql: &str,
        hints: &[Option<UnmodifiedType>],
        varying: &[&SqlLiteral<'_>],
    ) -> Option<PreparedStatement> {
        let prepare = |text: &str, hints: &[Option<UnmodifiedType>]| {
            let [statement]: [SessionStatement; 1] =
                self.parse_quietly(text).ok()?.try_into().ok()?;
            self.bind(&statement, hints).ok()
        };
        if mentions_now(sql) || !self.frontend.budget().has_room_for_caches() {
            return None;
        }
        let own = prepare(sql, hints).filter(|own| own.access_paths().is_some())?;
        if varying.is_empty() {
            return Some(own);
        }
        let mut text = sql.to_owned();
        for (at, literal) in varying.iter().enumerate().rev() {
            text.replace_range(
                literal.start..literal.start + literal.text.len(),
                &format!(" ${} ", at + 1),
            );
        }
        prepare(&text, &varying.iter().map(|literal| literal.parameter_type()).collect::<Vec<_>>())?
            .in_place_of(&own)
    }
}
