//! Reads the settings of a peer that a guarantee rests on, whenever its connector has connected.

use eddyline_env::clock::{self, Instant};
use eddyline_env::spawn;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery, GuaranteeCheck};
use eddyline_types::Result;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;
use xxhash_rust::xxh3::xxh3_128;

/// The time between checks of a peer that is in use. An idle one is not asked, so that a hosted
/// service can suspend it.
pub(crate) const INTERVAL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(60);
/// The pauses after a check has failed.
const RETRIES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(10), INTERVAL];

/// What a check knows of its connector.
#[derive(Clone)]
pub(crate) struct PeerCheck {
    /// Without the common options.
    pub spec: ConnectorSpec,
    /// A sink has given no row a higher [version](crate::SinkWriterParams::version_at) of step 1.
    pub max_version: u64,
}

/// How a connector reads its peer's settings.
#[derive(Clone, Copy)]
pub(crate) struct Inspection {
    pub run: fn(PeerCheck) -> BoxFuture<'static, Result<Vec<Caveat>>>,
    /// The result depends on more than settings, or on ones that change in ordinary use.
    pub repeats: bool,
}

/// The guarantee of a connector that has the option `exactly_once`, or is always exact.
pub(crate) fn by_exactly_once(spec: &ConnectorSpec) -> (Delivery, Option<Caveat>) {
    let given = spec.options.get("exactly_once");
    if given.is_none_or(|text| eddyline_types::value_parse::parse_bool(text).unwrap_or(true)) {
        return (Delivery::ExactlyOnce, None);
    }
    let remedy = "Create the sink with exactly_once = 'true'.";
    (Delivery::AtLeastOnce, Some(Caveat::advice("option \"exactly_once\" is off", remedy)))
}

/// Takes the end of a sink's log.
pub(crate) type CheckFn = Arc<dyn Fn(i64) -> BoxFuture<'static, Result<Vec<Caveat>>> + Send + Sync>;

/// The checks of one shard's reader or writer. Their result outlives a connection.
#[derive(Clone, Default)]
pub struct GuaranteeMonitor(Arc<Mutex<MonitorState>>);

#[derive(Default)]
struct MonitorState {
    check: Option<CheckFn>,
    repeats: bool,
    log_end: i64,
    /// A check will start.
    is_scheduled: bool,
    started: Option<Instant>,
    task: Option<AbortOnDropHandle<()>>,
    result: Option<GuaranteeCheck>,
    /// What the writer has seen for itself.
    observed: Option<Caveat>,
}

impl std::fmt::Debug for GuaranteeMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.result().fmt(f)
    }
}

impl GuaranteeMonitor {
    /// Sets the check of a connector that is being opened. `None` also drops the result.
    pub(crate) fn arm(&self, check: Option<CheckFn>, repeats: bool) {
        self.disarm();
        let mut state = self.0.lock();
        if check.is_none() {
            (state.result, state.observed) = (None, None);
        }
        (state.check, state.repeats) = (check, repeats);
    }

    /// Ends the use of the connector's credentials.
    pub fn disarm(&self) {
        let mut state = self.0.lock();
        (state.check, state.task, state.is_scheduled, state.started) = (None, None, false, None);
    }

    /// Whether the connector's peer is checked.
    pub(crate) fn is_armed(&self) -> bool {
        self.0.lock().check.is_some()
    }

    pub(crate) fn observe(&self, caveat: Caveat) {
        self.0.lock().observed = Some(caveat);
    }

    /// The next [`Self::note_working`] follows a new connection.
    pub fn note_outage(&self) {
        self.0.lock().started = None;
    }

    /// The connector has reached its peer. A check follows if one is due, or will be.
    pub fn note_working(&self, log_end: i64) {
        let mut state = self.0.lock();
        state.log_end = log_end;
        let due = match state.started {
            _ if state.check.is_none() || state.is_scheduled => return,
            None => clock::now(),
            Some(started) if state.repeats => started + INTERVAL,
            Some(_) => return,
        };
        state.is_scheduled = true;
        let earlier = state.task.take();
        let monitor = Arc::downgrade(&self.0);
        state.task = Some(AbortOnDropHandle::new(spawn::task("check a guarantee", async move {
            clock::sleep_until(due).await;
            drop(earlier);
            run_check(monitor).await;
        })));
    }

    /// `None` before the first check.
    pub fn result(&self) -> Option<GuaranteeCheck> {
        let state = self.0.lock();
        let mut result = state.result.clone()?;
        result.caveats.extend(state.observed.clone().filter(|_| result.weakest().is_none()));
        Some(result)
    }
}

async fn run_check(monitor: Weak<Mutex<MonitorState>>) -> Option<()> {
    let check = {
        let monitor = monitor.upgrade()?;
        let mut state = monitor.lock();
        (state.is_scheduled, state.started) = (false, Some(clock::now()));
        state.check.clone()?
    };
    let mut pauses = RETRIES.into_iter();
    loop {
        let log_end = monitor.upgrade()?.lock().log_end;
        if let Some(Ok(caveats)) = clock::timeout(TIMEOUT, check(log_end)).await {
            let result = GuaranteeCheck { caveats, checked_ms: clock::unix_millis() };
            monitor.upgrade()?.lock().result = Some(result);
            return Some(());
        }
        monitor.upgrade()?.lock().note_failed_check();
        clock::sleep(pauses.next()?).await;
    }
}

impl MonitorState {
    /// The last result no longer vouches for the guarantee, but its caveats stay. The error is left
    /// out, because it may hold a secret.
    fn note_failed_check(&mut self) {
        let failed = Caveat::unchecked(
            "the last check of the other system has failed",
            "See that the connector may read its settings.",
        );
        if let Some(result) = self.result.as_mut().filter(|of| !of.caveats.contains(&failed)) {
            result.caveats.push(failed);
        }
    }
}

/// When a check began, and its result.
type SharedCheck = tokio::sync::Mutex<Option<(Instant, Vec<Caveat>)>>;

impl Inspection {
    /// Many views may start to read one source at once. They share the checks that begin after they
    /// have asked.
    pub(crate) async fn run_shared(self, peer: PeerCheck) -> Result<Vec<Caveat>> {
        static CHECKS: Mutex<BTreeMap<u128, Weak<SharedCheck>>> = Mutex::new(BTreeMap::new());
        let (asked, key) = (clock::now(), xxh3_128(format!("{:?}", peer.spec).as_bytes()));
        let shared = {
            let mut checks = CHECKS.lock();
            checks.retain(|_, check| check.strong_count() > 0);
            let shared = checks.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            checks.insert(key, Arc::downgrade(&shared));
            shared
        };
        let mut last = shared.lock().await;
        if let Some((_, caveats)) = last.as_ref().filter(|(began, _)| *began > asked) {
            return Ok(caveats.clone());
        }
        let began = clock::now();
        let caveats = (self.run)(peer).await?;
        *last = Some((began, caveats.clone()));
        Ok(caveats)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test(start_paused = true)]
    async fn a_check_follows_each_connection_and_the_last_write() {
        // Its tasks must share its paused clock.
        eddyline_env::simulation::enter(|| Duration::ZERO);
        let (monitor, count) = (GuaranteeMonitor::default(), Arc::new(AtomicUsize::new(0)));
        let counter = count.clone();
        let check: CheckFn = Arc::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { Ok(Vec::new()) })
        });
        let checks_after = async |writes: usize| {
            for _ in 0..writes {
                monitor.note_working(0);
                clock::sleep(Duration::from_secs(1)).await;
            }
            clock::sleep(INTERVAL * 5).await;
            count.swap(0, Ordering::Relaxed)
        };
        monitor.arm(Some(check.clone()), false);
        assert_eq!((checks_after(0).await, monitor.result()), (0, None));
        assert_eq!((checks_after(3).await, checks_after(3).await), (1, 0));
        monitor.note_outage();
        assert_eq!(checks_after(3).await, 1);
        monitor.arm(Some(check), true);
        assert_eq!(checks_after(3).await, 2);
        monitor.disarm();
        assert!(checks_after(3).await == 0 && monitor.result().is_some());
        let failing: CheckFn =
            Arc::new(|_| Box::pin(async { Err(eddyline_types::Error::unavailable("down")) }));
        monitor.arm(Some(failing), true);
        checks_after(1).await;
        let caveats = monitor.result().unwrap().caveats;
        assert!(matches!(&caveats[..], [only] if only.is_unchecked));
    }
}
