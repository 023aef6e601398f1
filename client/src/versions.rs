//! Versions of functions, rollbacks and aliases.

use muster_api::{Alias, EditFunction, Function, FunctionSettings, PutAlias, Version};
use serde_json::json;

use crate::{Client, Error};

impl Client {
    /// The kept versions of a function, the newest first.
    pub async fn versions(&self, function: &str) -> Result<Vec<Version>, Error> {
        self.get(&["v1", "functions", function, "versions"], &[]).await
    }

    /// Goes back to an earlier version; `None`: the last other one that worked. The client never retries this after sending
    /// it, because a second rollback would go back further.
    pub async fn roll_back(&self, function: &str, to: Option<u64>) -> Result<Function, Error> {
        self.post(&["v1", "functions", function, "rollback"], &json!({ "to": to })).await
    }

    pub async fn aliases(&self, function: &str) -> Result<Vec<Alias>, Error> {
        self.get(&["v1", "functions", function, "aliases"], &[]).await
    }

    pub async fn alias(&self, function: &str, alias: &str) -> Result<Alias, Error> {
        self.get(&["v1", "functions", function, "aliases", alias], &[]).await
    }

    /// The settings of a function, its versions and its aliases that are in no spec.
    pub async fn function_settings(&self, function: &str) -> Result<FunctionSettings, Error> {
        self.get(&["v1", "functions", function, "settings"], &[]).await
    }

    /// Changes a function's spec, aliases and settings in one step. A retry after a lost response fails with 409.
    /// It keeps settings as [`Client::put_function`] does.
    pub async fn edit_function(
        &self,
        function: &str,
        edit: &EditFunction,
    ) -> Result<FunctionSettings, Error> {
        let mut body = json!(edit);
        if let Some(spec) = &edit.spec {
            body["spec"] = self.completed(function, spec).await?;
        }
        self.patch(&["v1", "functions", function, "settings"], &body).await
    }

    /// Creates or changes an alias.
    pub async fn put_alias(&self, function: &str, alias: &str, setting: &PutAlias) -> Result<Alias, Error> {
        let (_, alias) = self.put(&["v1", "functions", function, "aliases", alias], &[], setting).await?;
        Ok(alias)
    }

    /// Refused while an alias names the version. The current version is first repeated under a new number.
    pub async fn delete_version(&self, function: &str, version: u64) -> Result<(), Error> {
        self.delete(&["v1", "functions", function, "versions", &version.to_string()], &[]).await
    }

    pub async fn delete_alias(&self, function: &str, alias: &str) -> Result<(), Error> {
        self.delete(&["v1", "functions", function, "aliases", alias], &[]).await
    }
}
