//! The engines that run instances on a host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::functions::EngineKind;
use muster_core::ids::ClusterId;
use muster_engine::{Engine, EngineError, Finding};
use muster_net::tasks::Retry;

/// The pause before an engine that does not respond is asked again. It may be restarting.
pub const UNRESPONSIVE_RETRY: Retry = Retry::every(Duration::from_secs(1));

/// The engines of a host, by kind.
pub type Engines = BTreeMap<EngineKind, Arc<dyn Engine>>;

/// Connects to the engines of a host.
#[async_trait::async_trait]
pub trait EngineConnector: Send + Sync {
    /// The engines by kind, for instances of this cluster. It may be repeated after an error.
    async fn connect(&self, cluster: ClusterId) -> anyhow::Result<Engines>;

    /// Why `connect` has left out an engine that could not isolate its instances.
    fn refusal(&self) -> Option<Finding> {
        None
    }
}

/// Whether [`EngineConnector::connect`] has failed only because an engine does not respond.
pub fn is_unresponsive(error: &anyhow::Error) -> bool {
    error.downcast_ref::<EngineError>().is_some_and(EngineError::is_unresponsive)
}
