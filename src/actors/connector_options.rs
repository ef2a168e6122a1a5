//! Applies changed options and secrets to the connectors of this node's shards.

use crate::worker::StreamWorker;
use eddyline_protocol::plan::OperatorKind;
use eddyline_protocol::{Catalog, ConnectorSpec, Fragment, FragmentHead};
use eddyline_types::JobId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The source or sink connector of a fragment.
pub(crate) fn connector(fragment: &Fragment) -> Option<&ConnectorSpec> {
    match (&fragment.head, fragment.chain.last().map(|n| &n.kind)) {
        (FragmentHead::Source { spec, .. }, _) => Some(spec),
        (_, Some(OperatorKind::Sink(sink))) => Some(&sink.spec),
        _ => None,
    }
}

/// The catalog's connector for a fragment that is being built, if the two plans differ only in its
/// options.
///
/// An ALTER that commits after meta has sent a build finds no shard to notify. Any other difference
/// means that the build is ahead of this node's catalog, whose options may not fit it.
pub(crate) fn altered_connector(
    catalog: &Catalog,
    job: JobId,
    fragment: &Fragment,
) -> Option<ConnectorSpec> {
    let planned = connector(fragment)?;
    let stored =
        catalog.jobs.get(&job)?.graph.fragments.iter().find(|stored| stored.id == fragment.id)?;
    let current = connector(stored).filter(|current| current.options != planned.options)?;
    let mut altered = fragment.clone();
    match (&mut altered.head, altered.chain.last_mut().map(|node| &mut node.kind)) {
        (FragmentHead::Source { spec, .. }, _) => spec.options.clone_from(&current.options),
        (_, Some(OperatorKind::Sink(sink))) => sink.spec.options.clone_from(&current.options),
        _ => return None,
    }
    (altered == *stored).then(|| current.clone())
}

impl StreamWorker {
    /// Passes the catalog's current options to running connectors.
    pub fn configure(&self, catalog: &Catalog, earlier: &Catalog) {
        if catalog.jobs.ptr_eq(&earlier.jobs) {
            return;
        }
        // By address, because RESUME may replace a job with an equal one.
        let mut old = earlier.jobs.iter().peekable();
        let is_replaced = |(id, job): &(&JobId, &Arc<_>)| {
            std::iter::from_fn(|| old.next_if(|(old, _)| old <= id))
                .last()
                .is_none_or(|(_, old)| !Arc::ptr_eq(old, job))
        };
        let replaced: Vec<_> = catalog.jobs.iter().filter(is_replaced).collect();
        let mut registry = self.shard_registry().entries();
        let mut specs = BTreeMap::new();
        for (id, job) in replaced {
            let Some(entry) = registry.jobs.get_mut(id) else { continue };
            let is_altered = !Arc::ptr_eq(&job.graph, &entry.job.graph);
            if is_altered {
                entry.job = job.clone();
            }
            // Even with the same plan, its build may have taken the options of an earlier catalog.
            specs.extend(
                job.graph
                    .fragments
                    .iter()
                    .filter_map(|f| Some((f.id, (connector(f)?.clone(), is_altered)))),
            );
        }
        for (fragment, (spec, is_altered)) in specs {
            for shard in registry.fragments.get(&fragment).iter().flat_map(|f| &f.shards) {
                // RESUME changes no option of a sink that has stopped by itself.
                let is_stopped =
                    is_altered && shard.sink.as_ref().is_some_and(|sink| sink.is_stopped());
                shard.options.send_if_modified(|old| {
                    std::mem::replace(old, spec.clone()) != spec || is_stopped
                });
            }
        }
    }

    /// Reopens the readers and writers whose secrets have new values.
    pub fn reopen_for_secrets(&self, catalog: &Catalog, earlier: &Catalog) {
        if catalog.secrets == earlier.secrets {
            return;
        }
        let is_changed = |name: &str| {
            earlier
                .secrets
                .get(name)
                .zip(catalog.secrets.get(name))
                .is_some_and(|(old, new)| old.sealed != new.sealed)
        };
        for shard in
            self.shard_registry().entries().fragments.values().flat_map(|fragment| &fragment.shards)
        {
            shard.options.send_if_modified(|spec| {
                let values = spec.options.values().chain(spec.encode_options.values());
                values
                    .filter_map(|value| eddyline_protocol::catalog::secret_name(value))
                    .any(is_changed)
            });
        }
    }
}
