//! What other parts of the node add to the environment of an instance.

use std::fmt::Debug;
use std::sync::Arc;

use muster_core::functions::Spec;
use muster_core::ids::FunctionName;
use muster_engine::Engine;

#[async_trait::async_trait]
pub trait Environment: Debug + Send + Sync {
    /// The URL at which the instances of an engine invoke other functions.
    ///
    /// # Errors
    /// Says why this node cannot listen there, for people.
    async fn invoke_url(&self, engine: &dyn Engine) -> Result<String, String>;

    /// Adds the variables with which a function exports its own telemetry.
    fn with_telemetry(&self, function: &FunctionName, spec: Arc<Spec>) -> Arc<Spec>;
}
