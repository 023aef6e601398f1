//! Gives the agent what the listeners and telemetry add to the environment of an instance.

use std::sync::Arc;

use muster_agent::Environment;
use muster_core::functions::Spec;
use muster_core::ids::FunctionName;
use muster_engine::Engine;
use muster_telemetry::TelemetryConfig;

use crate::function_calls::FunctionCalls;

#[derive(Debug)]
pub(crate) struct NodeEnvironment {
    pub(crate) function_calls: FunctionCalls,
    pub(crate) telemetry: TelemetryConfig,
}

#[async_trait::async_trait]
impl Environment for NodeEnvironment {
    async fn invoke_url(&self, engine: &dyn Engine) -> Result<String, String> {
        self.function_calls.url(engine).await
    }

    fn with_telemetry(&self, function: &FunctionName, spec: Arc<Spec>) -> Arc<Spec> {
        self.telemetry.pass_on(function, spec)
    }
}
