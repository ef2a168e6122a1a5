//! The checks before a node writes anything: its object store, its data directory and its clock.
//! Each refusal names both sides and the remedy.

use super::identity::leader_of;
use super::outage::wait_for_store;
use super::ownership::{has_mark, mark_name, marks};
use super::progress;
use crate::config::{ClusterConfig, Config};
use eddyline_env::clock;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::StoreVersion;
use eddyline_raft_meta::StoredLog;
use eddyline_raft_meta::cluster::member::MemberDescription;
use eddyline_raft_meta::state::MetaState;
use eddyline_rpc::RpcTransport;
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

/// A store that takes longer is checked when the node claims it.
const STORE_WAIT: Duration = Duration::from_secs(3);

pub(super) fn refused(message: impl Into<String>) -> Error {
    Error::user(SqlState::OBJECT_IN_USE, message)
}

/// Unix milliseconds as `--restore` takes them.
pub(super) fn utc(millis: u64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(millis as i64).unwrap_or_default();
    time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
}

/// Runs all checks. The store is only read.
pub(super) async fn check(
    config: &Config,
    objects: &ObjectStorage,
    transport: &RpcTransport,
) -> Result<()> {
    if let Some(log) = StoredLog::read(&config.data_dir).await? {
        let summary = log.summary()?;
        check_clock_against_log(config, &summary)?;
        let is_forced = config.cluster.as_ref().is_some_and(|cluster| cluster.force_new_cluster);
        if config.cluster.is_some() && !is_forced {
            progress::check_not_copied(&config.data_dir)?;
        }
        if summary.cluster != 0 {
            let checks = || async {
                check_store(config, objects, &summary, || log.state()).await?;
                match progress::check(config, objects, &summary).await {
                    Err(error) if is_forced => {
                        tracing::warn!(
                            "--force-new-cluster overrides this check: {}",
                            error.message()
                        );
                        Ok(())
                    }
                    checked => checked,
                }
            };
            only_refusals(config, checks).await?;
        }
    }
    match &config.cluster {
        Some(cluster) => check_members(config, cluster, objects, transport).await,
        None => Ok(()),
    }
}

/// Other errors are reported by the probe of the store. A node of a cluster waits for an outage to
/// end, because it would vote next.
async fn only_refusals<F: Future<Output = Result<()>>>(
    config: &Config,
    check: impl Fn() -> F,
) -> Result<()> {
    let checked = match config.cluster {
        Some(_) => Some(wait_for_store(check).await),
        None => clock::timeout(STORE_WAIT, check()).await,
    };
    match checked {
        Some(Err(error)) if error.sqlstate() == SqlState::OBJECT_IN_USE => Err(error),
        _ => Ok(()),
    }
}

/// Refuses a store that is not the log's. Only `whole` has the version.
pub(super) async fn check_store(
    config: &Config,
    objects: &ObjectStorage,
    state: &MetaState,
    whole: impl FnOnce() -> Result<MetaState>,
) -> Result<()> {
    let name = config.store_name();
    let logged = &state.store.name;
    let own = if logged.is_empty() { "another store" } else { logged };
    let wrong = |problem: &str| {
        let directory = config.data_dir.display();
        refused(format!(
            "the object store {name} {problem}; the data directory {directory} belongs to {own}"
        ))
    };
    let hint = "Start with the --store-url that this data directory was used with.";
    let is_marked = has_mark(objects, state.cluster).await?;
    if !is_marked && !marks(objects).await?.is_empty() {
        if *logged == name {
            let message = format!(
                "the object store {name} belongs to another database than the data directory {}: it was restored or founded anew",
                config.data_dir.display()
            );
            return Err(refused(message).with_hint("Start with an empty data directory."));
        }
        let hint = format!("{hint} After a restore, use an empty data directory.");
        return Err(wrong("belongs to another database").with_hint(hint));
    }
    // A store in memory is new at every start.
    if is_marked && (logged.is_empty() || *logged == name) || name.starts_with("memory:") {
        return Ok(());
    }
    let mark = mark_name(state.cluster);
    if !is_marked && !logged.is_empty() {
        let hint =
            format!("{hint} If the store has lost only its mark, create the object {mark} in it.");
        return Err(wrong("has no database").with_hint(hint));
    }
    match missing_file(objects, &whole()?.version).await? {
        Some(file) => Err(wrong(&format!("lacks the file {file}")).with_hint(hint)),
        None => Ok(()),
    }
}

async fn missing_file(objects: &ObjectStorage, version: &StoreVersion) -> Result<Option<String>> {
    let listed = objects.list(eddyline_protocol::fence::SST_FOLDER).await?;
    for file in version.files() {
        let is_listed = listed.binary_search_by_key(&&file.object, |object| &object.name).is_ok();
        if !is_listed && objects.stat(&file.object).await?.is_none() {
            return Ok(Some(file.object.clone()));
        }
    }
    Ok(None)
}

fn is_skewed(config: &Config, difference_ms: u64) -> bool {
    !config.max_clock_skew.is_zero() && Duration::from_millis(difference_ms) > config.max_clock_skew
}

fn check_clock_against_log(config: &Config, state: &MetaState) -> Result<()> {
    let now_ms = clock::system_millis();
    let logged_ms = state.reserved.millis();
    if !is_skewed(config, logged_ms.saturating_sub(now_ms)) {
        return Ok(());
    }
    let message =
        format!("the clock says {}, but the meta log has reached {}", utc(now_ms), utc(logged_ms));
    Err(refused(message).with_hint("Correct the clock. If it is right, start with --max-clock-skew 0s and run ALTER SYSTEM RESET CLOCK."))
}

/// Compares the clock and the store with those of the meta nodes that are running.
async fn check_members(
    config: &Config,
    cluster: &ClusterConfig,
    objects: &ObjectStorage,
    transport: &RpcTransport,
) -> Result<()> {
    let members = leader_of(None, cluster, transport).describe_members().await;
    let now_ms = clock::system_millis();
    let differs =
        |(_, member): &(_, MemberDescription)| is_skewed(config, member.unix_ms.abs_diff(now_ms));
    if let Some((address, member)) = members.first().filter(|_| members.iter().all(differs)) {
        let message = format!(
            "the clock says {}, but the time of the meta node {address} is {}",
            utc(now_ms),
            utc(member.unix_ms)
        );
        return Err(
            refused(message).with_hint("Correct the one that is wrong, or raise --max-clock-skew.")
        );
    }
    let Some((address, member)) = members.iter().find(|(_, member)| !member.store.is_empty())
    else {
        return Ok(());
    };
    let is_unmarked = || async {
        // A restore may be replacing the mark.
        if has_mark(objects, member.cluster).await? || !marks(objects).await?.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the object store {} has no database; the meta node {address} uses {}",
            config.store_name(),
            member.store
        );
        Err(refused(message).with_hint("Give all nodes the same --store-url."))
    };
    only_refusals(config, is_unmarked).await
}
