//! Functions, their instances, and the leader's scaling decisions.

use std::time::Duration;

use http::StatusCode;
use muster_api::{Decision, FullFunction, FullSpec, Function, FunctionSpec, Instance, view};
use serde::Serialize;
use serde_json::{Value, json};

use crate::unknown::updated;
use crate::{Client, Error};

impl Client {
    /// Creates or changes a function. The `bool` is true if it was created. It is false if an earlier attempt
    /// created it and the response was lost.
    ///
    /// If this client has read the function with [`function`](Self::function) or [`functions`](Self::functions), the settings
    /// that a [`FunctionSpec`] cannot hold, such as `secret_env`, stay as they are. Otherwise they are reset.
    pub async fn put_function(&self, name: &str, spec: &FunctionSpec) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[], &self.completed(name, spec).await?).await
    }

    /// As [`Client::put_function`], with all settings. [`Client::full_function`] reads them.
    pub async fn put_full_function(&self, name: &str, spec: &FullSpec) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[], spec).await
    }

    /// As [`Client::put_full_function`], but fails with 409 unless `version` is the current one. 0: the function must not exist.
    pub async fn put_full_function_if(
        &self,
        name: &str,
        spec: &FullSpec,
        version: u64,
    ) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[("if_version", &version.to_string())], spec).await
    }

    /// As [`Client::put_function`], and replaces all instances even if the spec is unchanged.
    pub async fn restart_function(&self, name: &str, spec: &FunctionSpec) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[("restart", "true")], &self.completed(name, spec).await?).await
    }

    /// As [`Client::restart_function`], with all settings.
    pub async fn restart_full_function(
        &self,
        name: &str,
        spec: &FullSpec,
    ) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[("restart", "true")], spec).await
    }

    async fn put_spec(
        &self,
        name: &str,
        query: &[(&str, &str)],
        spec: &impl Serialize,
    ) -> Result<(bool, Function), Error> {
        let (status, function) = self.put(&["v1", "functions", name], query, spec).await?;
        Ok((status == StatusCode::CREATED, FullFunction::into_base(function)))
    }

    /// Reads a function's spec, changes it and writes it back, with the settings that a [`FunctionSpec`] cannot hold. It
    /// overwrites a change that somebody else makes between the two requests.
    pub async fn update_function(
        &self,
        name: &str,
        change: impl FnOnce(&mut FunctionSpec),
    ) -> Result<Function, Error> {
        Ok(self.put_spec(name, &[], &self.changed_spec(name, change).await?).await?.1)
    }

    async fn changed_spec(&self, name: &str, change: impl FnOnce(&mut FunctionSpec)) -> Result<Value, Error> {
        let present = self.get_for_update(&["v1", "functions", name]).await?;
        updated(
            present.json::<Value>()?["spec"].take(),
            present.json::<FullFunction>()?.spec.into_base(),
            change,
        )
    }

    /// A spec with the settings that were left out when the program read the function.
    pub(crate) async fn completed(&self, name: &str, spec: &FunctionSpec) -> Result<Value, Error> {
        if !self.transport.unknown.was_read_in_part(name) {
            return Ok(json!(spec));
        }
        match self.changed_spec(name, |present| present.clone_from(spec)).await {
            Err(error) if error.status() == Some(404) => Ok(json!(spec)),
            completed => completed,
        }
    }

    pub async fn functions(&self) -> Result<Vec<Function>, Error> {
        let response = self.get_response(&["v1", "functions"], &[]).await?;
        response.json::<Vec<Value>>()?.iter().for_each(|function| self.transport.unknown.note_read(function));
        response.json()
    }

    /// As [`Client::functions`], with all settings.
    pub async fn full_functions(&self) -> Result<Vec<FullFunction>, Error> {
        self.get(&["v1", "functions"], &[]).await
    }

    pub async fn function(&self, name: &str) -> Result<Function, Error> {
        let response = self.get_response(&["v1", "functions", name], &[]).await?;
        self.transport.unknown.note_read(&response.json()?);
        response.json()
    }

    /// As [`Client::function`], with all settings and the URL.
    pub async fn full_function(&self, name: &str) -> Result<FullFunction, Error> {
        self.get(&["v1", "functions", name], &[]).await
    }

    /// Transfers a function to another account, which pays for it from now on.
    pub async fn set_owner(&self, name: &str, account: &str) -> Result<Function, Error> {
        self.viewed(&self.wire().set_owner(name, account).await?)
    }

    /// Deletes a function. Without `force`, a function with live instances is refused (409).
    pub async fn delete_function(&self, name: &str, force: bool) -> Result<(), Error> {
        let query: &[_] = if force { &[("force", "true")] } else { &[] };
        self.delete(&["v1", "functions", name], query).await
    }

    /// The live instances of one function or of all.
    pub async fn instances(&self, function: Option<&str>) -> Result<Vec<Instance>, Error> {
        self.get(&["v1", "instances"], &function_filter(function)).await
    }

    /// As [`instances`](Self::instances), including those that ended recently.
    pub async fn instances_with_ended(&self, function: Option<&str>) -> Result<Vec<Instance>, Error> {
        let mut query = function_filter(function);
        query.push(("all", "true"));
        self.get(&["v1", "instances"], &query).await
    }

    /// The leader's recent decisions and their reasons, for one function or all.
    pub async fn decisions(&self, function: Option<&str>) -> Result<Vec<Decision>, Error> {
        self.get(&["v1", "decisions"], &function_filter(function)).await
    }

    /// Starts an instance of the function without a request, unless one is ready. It is kept for the keep-alive time.
    /// This does not wait for it: see [`wait_ready`](Self::wait_ready).
    pub async fn start_function(&self, name: &str) -> Result<Function, Error> {
        self.viewed(&self.wire().start_function(name).await?)
    }

    /// Waits until `scaling.min` instances of the function's current version are ready, and at least one. If the
    /// minimum is zero, one is started for this. A release command has its own time limit, and `within` counts from its end.
    ///
    /// # Errors
    /// At once with status 409, if no node could ever run the function, for example because none has its engine.
    /// [`Error::NotReady`] with the reason, if instances crash repeatedly, or if none is ready after the function's
    /// start-up timeout and a launch has failed, or after `within`.
    pub async fn wait_ready(&self, name: &str, within: Duration) -> Result<Function, Error> {
        self.wait_ready_observed(name, within, |_| ()).await
    }

    /// As [`wait_ready`](Self::wait_ready). `observed` is called with the reason why no instance is ready, whenever
    /// that changes.
    ///
    /// # Errors
    /// As for `wait_ready`.
    pub async fn wait_ready_observed(
        &self,
        name: &str,
        within: Duration,
        observed: impl FnMut(&str),
    ) -> Result<Function, Error> {
        self.viewed(&self.wire().wait_ready(name, within, observed).await?)
    }

    /// Records what the view leaves out.
    fn viewed(&self, function: &muster_wire::Function) -> Result<Function, Error> {
        let whole = json!(function);
        let viewed: Function =
            view::read(&whole).map_err(|e| Error::invalid("the response", e.to_string()))?;
        self.transport.unknown.record(&json!({ "spec": whole["spec"] }), &viewed);
        Ok(viewed)
    }
}

fn function_filter(function: Option<&str>) -> Vec<(&'static str, &str)> {
    function.map(|name| ("function", name)).into_iter().collect()
}
