//! What a frontend remembers for all its sessions.

use crate::statement::PreparedStatement;
use eddyline_env::clock;
use eddyline_login::throttle::LoginThrottle;
use eddyline_protocol::Relation;
use eddyline_protocol::control::WriteReceipt;
use eddyline_sql::statement::ParsedStatement;
use eddyline_system::health::HealthReport;
use eddyline_types::{Epoch, Error, JobId, ObjectId, Result};
use parking_lot::Mutex;
use ring::hmac;
use ring::rand::SystemRandom;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How many notifications of the cluster a frontend has passed on; `None`: nobody listens there.
#[derive(Default)]
pub(crate) struct NotificationRelay(pub Mutex<Option<u64>>);

/// The last report, with its time and its catalog version.
#[derive(Default)]
pub(crate) struct HealthCache(
    pub tokio::sync::Mutex<Option<(clock::Instant, u64, Arc<HealthReport>)>>,
);

/// A view's definition, and the target in it.
type ParsedTarget = (Weak<Relation>, Option<Duration>);

/// Freshness targets, so that a definition is parsed once.
#[derive(Default)]
pub(crate) struct FreshnessTargets(parking_lot::Mutex<HashMap<ObjectId, ParsedTarget>>);

impl FreshnessTargets {
    pub fn of(&self, relation: &Arc<Relation>) -> Option<Duration> {
        if let Some(spec) = relation.spec() {
            return eddyline_connect::freshness_target(spec);
        }
        let mut known = self.0.lock();
        if let Some((_, target)) = known.get(&relation.id).filter(|(parsed, _)| {
            parsed.upgrade().is_some_and(|parsed| parsed.definition == relation.definition)
        }) {
            return *target;
        }
        if known.len() == known.capacity() {
            known.retain(|_, (parsed, _)| parsed.strong_count() > 0);
        }
        let target = ParsedStatement::freshness_target(relation);
        known.insert(relation.id, (Arc::downgrade(relation), target));
        target
    }
}

/// A node's password cache and login throttle.
pub(crate) struct LoginState {
    pub(crate) key: hmac::Key,
    /// By user: the verifier that matched, and an HMAC of the password.
    pub(crate) verified: Mutex<BTreeMap<String, (String, hmac::Tag)>>,
    pub(crate) throttle: LoginThrottle,
}

impl LoginState {
    pub fn new() -> Result<Self> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
            .map_err(|_| Error::internal("reading random numbers failed"))?;
        Ok(LoginState { key, verified: Mutex::default(), throttle: LoginThrottle::default() })
    }
}

/// The text, the database, the login and the current role.
pub(crate) type SharedPlanKey = [String; 4];

/// Each plan with the minute in which it is valid.
#[derive(Default)]
pub(crate) struct SharedPlans(pub Mutex<HashMap<SharedPlanKey, (u64, Arc<PreparedStatement>)>>);

/// When old keys were deleted last, by table.
#[derive(Default)]
pub(crate) struct IdempotencySweeps(pub Mutex<HashMap<ObjectId, clock::Instant>>);

/// The generation and epoch of each table's last asynchronous commit on this node, which may not be
/// durable yet.
#[derive(Default)]
pub(crate) struct AsynchronousCommits(pub Mutex<BTreeMap<JobId, (u64, Epoch)>>);

impl AsynchronousCommits {
    pub(crate) fn add(&self, receipt: &WriteReceipt) {
        let mut commits = self.0.lock();
        for (job, generation) in &receipt.jobs {
            let last = commits.entry(*job).or_default();
            *last = (*generation, receipt.epoch).max(*last);
        }
    }
}
