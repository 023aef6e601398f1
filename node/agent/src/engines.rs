//! The engines that run instances on a host.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_core::functions::EngineKind;
use muster_core::ids::ClusterId;
use muster_engine::Engine;

/// The engines of a host, by kind.
pub type Engines = BTreeMap<EngineKind, Arc<dyn Engine>>;

/// Connects to the engines of a host.
#[async_trait::async_trait]
pub trait EngineConnector: Send + Sync {
    /// The engines by kind, for instances of this cluster. Returns when all of them answer.
    async fn connect(&self, cluster: ClusterId) -> anyhow::Result<Engines>;
}
