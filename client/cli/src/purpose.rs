//! How the specs of workers and connectors say what they are.

use muster_client::api::{Connector, FunctionSpec, Platform};
use muster_core::functions::{APPS_SINCE, PURPOSES_SINCE, Purpose, STREAM_IDLE_SINCE};

use super::output::note;

pub(super) type Workers = std::collections::BTreeMap<String, muster_client::api::Worker>;

pub(super) fn of(spec: &FunctionSpec) -> Option<Purpose> {
    match (&spec.worker_of, spec.connector.clone()) {
        (Some(app), _) => app.parse().ok().map(Purpose::Worker),
        (None, Some(Connector { from, alias })) => Some(Purpose::Connector { from, alias }),
        (None, None) => Purpose::from_labels(&spec.labels),
    }
}

/// The fields of a spec that a cluster has, by its version.
#[derive(Clone, Copy, Default)]
pub(super) struct Fields(u16);

impl Fields {
    pub(super) fn of(nodes: &Platform) -> Fields {
        Fields(nodes.cluster_version.unwrap_or(0))
    }

    /// Whether the cluster deploys the workers of an app itself.
    pub(super) fn knows_apps(self) -> bool {
        self.0 >= APPS_SINCE.0
    }

    /// Whether the cluster has `compress`, and its own server for static sites.
    pub(super) fn serves_browsers(self) -> bool {
        self.0 >= 18
    }

    /// Removes and returns the workers that the CLI must deploy.
    pub(super) fn take_workers(self, spec: &mut FunctionSpec) -> Workers {
        let mut workers = if self.knows_apps() { Workers::new() } else { std::mem::take(&mut spec.workers) };
        workers.retain(|_, worker| worker.count > 0);
        workers
    }

    /// Removes `stream_idle_ms` if the cluster would refuse it. Templates and generated files have it.
    pub(super) fn fit_streams(self, spec: &mut FunctionSpec) {
        if self.0 < STREAM_IDLE_SINCE.0 && spec.stream_idle_ms.take().is_some() {
            note(
                "this cluster has no `stream_idle_ms` yet, so `timeout_ms` limits whole responses: deploy again after its upgrade",
            );
        }
    }

    /// Adds the labels that the CLI of release 1.0 needs, and removes the fields if the cluster would refuse them.
    pub(super) fn fit(self, mut spec: FunctionSpec) -> FunctionSpec {
        self.fit_streams(&mut spec);
        spec.labels.extend(of(&spec).iter().flat_map(Purpose::labels));
        if self.0 >= PURPOSES_SINCE.0 {
            spec
        } else {
            FunctionSpec { worker_of: None, connector: None, ..spec }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_cluster_gets_no_limit_on_pauses() {
        let spec = FunctionSpec { stream_idle_ms: Some(1), ..FunctionSpec::default() };
        assert_eq!(Fields(18).fit(spec.clone()).stream_idle_ms, None);
        assert_eq!(Fields(19).fit(spec).stream_idle_ms, Some(1));
    }

    #[test]
    fn a_worker_is_recognized_in_clusters_with_and_without_the_field() {
        let worker = FunctionSpec { worker_of: Some("shop".into()), ..FunctionSpec::default() };
        for has_fields in [false, true] {
            let sent = Fields(10 + u16::from(has_fields)).fit(worker.clone());
            assert_eq!((sent.worker_of.is_some(), &*sent.labels["muster/worker-of"]), (has_fields, "shop"));
            assert_eq!(of(&sent), Some(Purpose::Worker("shop".parse().unwrap())));
        }
    }
}
