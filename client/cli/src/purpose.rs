//! How the specs of workers and connectors say what they are.

use muster_client::api::{Connector, FunctionSpec};
use muster_core::functions::Purpose;

pub(super) fn of(spec: &FunctionSpec) -> Option<Purpose> {
    match (&spec.worker_of, spec.connector.clone()) {
        (Some(app), _) => app.parse().ok().map(Purpose::Worker),
        (None, Some(Connector { from, alias })) => Some(Purpose::Connector { from, alias }),
        (None, None) => Purpose::from_labels(&spec.labels),
    }
}
