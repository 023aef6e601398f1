//! How the specs of workers and connectors say what they are.

use muster_client::api::PlatformDetails;
use muster_core::functions::{PURPOSES_SINCE, Purpose};
use muster_wire::{Connector, FunctionSpec};

pub(super) fn of(spec: &FunctionSpec) -> Option<Purpose> {
    match (&spec.worker_of, spec.connector.clone()) {
        (Some(app), _) => app.parse().ok().map(Purpose::Worker),
        (None, Some(Connector { from, alias })) => Some(Purpose::Connector { from, alias }),
        (None, None) => Purpose::from_labels(&spec.labels),
    }
}

/// Whether a cluster has the fields `worker_of` and `connector`.
#[derive(Clone, Copy, Default)]
pub(super) struct Fields(bool);

impl Fields {
    pub(super) fn of(nodes: &PlatformDetails) -> Fields {
        Fields(nodes.cluster_version >= Some(PURPOSES_SINCE.0))
    }

    /// Adds the labels that the CLI of release 1.0 needs, and removes the fields if the cluster would refuse them.
    pub(super) fn fit(self, mut spec: FunctionSpec) -> FunctionSpec {
        spec.labels.extend(of(&spec).iter().flat_map(Purpose::labels));
        if self.0 { spec } else { FunctionSpec { worker_of: None, connector: None, ..spec } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_recognized_in_clusters_with_and_without_the_field() {
        let worker = FunctionSpec { worker_of: Some("shop".into()), ..FunctionSpec::default() };
        for has_fields in [false, true] {
            let sent = Fields(has_fields).fit(worker.clone());
            assert_eq!((sent.worker_of.is_some(), &*sent.labels["muster/worker-of"]), (has_fields, "shop"));
            assert_eq!(of(&sent), Some(Purpose::Worker("shop".parse().unwrap())));
        }
    }
}
