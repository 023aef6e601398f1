//! What a deployment or a rollback would do.

use http::Method;
use muster_api::{DeploymentPlan, FunctionSpec};
use serde_json::json;

use crate::client::{given, json, route};
use crate::transport::RetryRule;
use crate::{Client, Error, PutOptions};

impl Client {
    /// What [`replace_function`](Self::replace_function) would do. Nothing is changed, and the packages need not be uploaded.
    pub async fn plan_function(
        &self,
        name: &str,
        spec: &FunctionSpec,
        options: &PutOptions,
    ) -> Result<DeploymentPlan, Error> {
        let if_version = options.if_version.map(|version| version.to_string());
        let query = given(options.query(if_version.as_deref()));
        let path = route(&["v1", "functions", name, "plan"], &query)?;
        self.call(Method::POST, path, json(spec)?, RetryRule::Harmless).await?.json()
    }

    /// What [`roll_back`](Self::roll_back) would do. Nothing is changed.
    pub async fn plan_rollback(&self, function: &str, to: Option<u64>) -> Result<DeploymentPlan, Error> {
        let path = route(&["v1", "functions", function, "rollback", "plan"], &[])?;
        self.call(Method::POST, path, json(&json!({ "to": to }))?, RetryRule::Harmless).await?.json()
    }
}
