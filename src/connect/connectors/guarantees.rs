//! The guarantee of each connector, and when its peer's settings are read.

use super::find;
use crate::common::{self, CommonOptions};
use crate::guarantee::{CheckFn, GuaranteeMonitor, Inspection, PeerCheck};
use crate::sink::SinkWriterParams;
use eddyline_env::clock;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, RequestedGuarantee};
use std::sync::Arc;
use std::time::Duration;

/// How long CREATE waits for the settings. The connector reads them again when it starts.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// More changes than a sink delivers while a check runs.
const CHANGES_DURING_CHECK: i64 = 100_000_000;

fn inspection(common: &CommonOptions, is_sink: bool) -> Option<Inspection> {
    let connector = find(&common.own).filter(|_| common.validates)?;
    if is_sink { connector.inspect_sink } else { connector.inspect_source }
}

fn common_of(spec: &ConnectorSpec, is_sink: bool) -> Option<CommonOptions> {
    if is_sink { common::of_sink(spec) } else { common::of_source(spec) }.ok()
}

/// What a source's or sink's options ask for. `None` for a sink that discards its rows.
pub fn requested_guarantee(spec: &ConnectorSpec, is_sink: bool) -> Option<RequestedGuarantee> {
    let connector = find(spec).filter(|_| !spec.discards())?;
    let (delivery, caveat) = (connector.delivery)(spec, is_sink);
    let inspect = if is_sink { connector.inspect_sink } else { connector.inspect_source };
    let is_skipped = inspect.is_some() && common::skips_validation(spec);
    let skipped = is_skipped.then(|| {
        let remedy = "Set validate = 'true'.";
        Caveat::advice("the settings of the other system are not checked", remedy)
    });
    Some(RequestedGuarantee {
        delivery,
        caveat: caveat.or(skipped),
        needs_check: inspect.is_some(),
    })
}

/// A warning for each setting of its peer that weakens an authorized connector's guarantee.
pub async fn guarantee_warnings(spec: &ConnectorSpec, is_sink: bool) -> Vec<String> {
    let Some(common) = common_of(spec, is_sink) else { return Vec::new() };
    let Some(inspection) = inspection(&common, is_sink) else { return Vec::new() };
    let max_version = clock::unix_micros() * 1000;
    let peer = PeerCheck { spec: common.own, max_version };
    let caveats = clock::timeout(CREATE_TIMEOUT, (inspection.run)(peer)).await;
    caveats.into_iter().flatten().flatten().filter_map(|caveat| caveat.warning()).collect()
}

pub(super) fn arm_source(monitor: &GuaranteeMonitor, of: &CommonOptions) {
    let Some(inspection) = inspection(of, false) else { return monitor.arm(None, false) };
    let peer = PeerCheck { spec: of.own.clone(), max_version: 0 };
    let check: CheckFn = Arc::new(move |_| Box::pin(inspection.run_shared(peer.clone())));
    monitor.arm(Some(check), inspection.repeats);
}

pub(super) fn arm_sink(sink: &SinkWriterParams, of: &CommonOptions) {
    let Some(inspection) = inspection(of, true) else { return sink.guarantee.arm(None, false) };
    // Without the monitor, which would keep itself alive.
    let own = SinkWriterParams { guarantee: GuaranteeMonitor::default(), ..sink.clone() };
    let spec = of.own.clone();
    let check: CheckFn = Arc::new(move |log_end| {
        let max_version = own.version_at(log_end + CHANGES_DURING_CHECK, 1);
        (inspection.run)(PeerCheck { spec: spec.clone(), max_version })
    });
    sink.guarantee.arm(Some(check), inspection.repeats);
}
