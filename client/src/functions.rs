//! Functions, their instances, and the leader's scaling decisions.

use http::{Method, StatusCode};
use muster_api::{Consequence, Decision, Function, FunctionSpec, ImageInspection, Instance};
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::{given, route};
use crate::transport::RetryRule;
use crate::unknown::updated;
use crate::{Body, Client, Error, List};

/// How [`Client::replace_function`] deploys a spec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutOptions {
    /// Replaces all instances, even if the spec is unchanged.
    pub restart: bool,
    /// Fails with 409 unless this is the current version. 0: the function must not exist.
    pub if_version: Option<u64>,
    /// The app whose data the new volumes get a copy of.
    pub clone_data: Option<String>,
    /// Whether that copy may replace the files of volumes that exist.
    pub replace_data: bool,
    /// Admits nobody whom the function refuses now, whatever the spec says.
    pub keep_access: bool,
}

impl PutOptions {
    pub(crate) fn query<'a>(&'a self, if_version: Option<&'a str>) -> [(&'a str, Option<&'a str>); 5] {
        [
            ("restart", self.restart.then_some("true")),
            ("if_version", if_version),
            ("clone_data", self.clone_data.as_deref()),
            ("replace_data", self.replace_data.then_some("true")),
            ("keep_access", self.keep_access.then_some("true")),
        ]
    }
}

impl Client {
    /// Creates or changes a function. The `bool` is true if it was created. It is false if an earlier attempt
    /// created it and the response was lost.
    ///
    /// If this client has read the function with [`function`](Self::function) or [`functions`](Self::functions), the settings
    /// that only newer nodes know stay as they are. Otherwise they are reset.
    pub async fn put_function(&self, name: &str, spec: &FunctionSpec) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[], &self.completed(name, spec).await?).await
    }

    /// As [`Client::put_function`], but always resets the settings that only newer nodes know.
    pub async fn replace_function(
        &self,
        name: &str,
        spec: &FunctionSpec,
        options: &PutOptions,
    ) -> Result<(bool, Function), Error> {
        let if_version = options.if_version.map(|version| version.to_string());
        self.put_spec(name, &given(options.query(if_version.as_deref())), spec).await
    }

    /// As [`Client::put_function`], and replaces all instances even if the spec is unchanged.
    pub async fn restart_function(&self, name: &str, spec: &FunctionSpec) -> Result<(bool, Function), Error> {
        self.put_spec(name, &[("restart", "true")], &self.completed(name, spec).await?).await
    }

    async fn put_spec(
        &self,
        name: &str,
        query: &[(&str, &str)],
        spec: &impl Serialize,
    ) -> Result<(bool, Function), Error> {
        let (status, function) = self.put(&["v1", "functions", name], query, spec).await?;
        Ok((status == StatusCode::CREATED, function))
    }

    /// Reads a function's spec, changes it and writes it back, with the settings that only newer nodes know. It
    /// overwrites a change that somebody else makes between the two requests.
    pub async fn update_function(
        &self,
        name: &str,
        change: impl FnOnce(&mut FunctionSpec),
    ) -> Result<Function, Error> {
        let spec = self.changed_spec(name, change).await?;
        let put = match self.put_spec(name, &[], &spec).await {
            // The spec is the owner's own, so nothing is replaced by accident.
            Err(Error::Problem { problem, .. })
                if problem.subject.consequences.contains(&Consequence::Replace) =>
            {
                self.clone().allowing([Consequence::Replace]).put_spec(name, &[], &spec).await
            }
            put => put,
        };
        Ok(put?.1)
    }

    async fn changed_spec(&self, name: &str, change: impl FnOnce(&mut FunctionSpec)) -> Result<Value, Error> {
        let present = self.get_for_update(&["v1", "functions", name]).await?;
        updated(present.json::<Value>()?["spec"].take(), present.json::<Function>()?.spec, change)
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

    pub async fn function(&self, name: &str) -> Result<Function, Error> {
        let response = self.get_response(&["v1", "functions", name], &[]).await?;
        self.transport.unknown.note_read(&response.json()?);
        response.json()
    }

    /// Transfers a function to another account, which pays for it from now on. With `use_existing_secrets`, the app takes the new
    /// owner's values of the secrets that both accounts have.
    pub async fn set_owner(
        &self,
        name: &str,
        account: &str,
        use_existing_secrets: bool,
    ) -> Result<Function, Error> {
        let query = given([("use_existing_secrets", use_existing_secrets.then_some("true"))]);
        Ok(self.put(&["v1", "functions", name, "owner"], &query, &json!({ "account": account })).await?.1)
    }

    /// What an image declares. Repeat the request while the node pulls it.
    pub async fn inspect_image(&self, function: &str, image: &str) -> Result<ImageInspection, Error> {
        self.post(&["v1", "functions", function, "inspect-image"], &json!({ "image": image })).await
    }

    /// The live instances of one function or of all. [`List::instances`] has filters and pages.
    pub async fn instances(&self, function: Option<&str>) -> Result<Vec<Instance>, Error> {
        self.whole(List::instances(function, None, false)).await
    }

    /// Stops an instance within seconds, and breaks off its requests. This does not wait for its end.
    pub async fn stop_instance(&self, id: &str) -> Result<(), Error> {
        self.delete(&["v1", "instances", id], &[]).await
    }

    /// The leader's recent decisions and their reasons, for one function or all.
    pub async fn decisions(&self, function: Option<&str>) -> Result<Vec<Decision>, Error> {
        self.whole(List::decisions(function)).await
    }

    /// Starts an instance of the function without a request, unless one is ready. It is kept for the keep-alive time.
    /// This does not wait for it: see [`wait_ready`](Self::wait_ready).
    pub async fn start_function(&self, name: &str) -> Result<Function, Error> {
        let path = route(&["v1", "functions", name, "start"], &[])?;
        self.call(Method::POST, path, Body::empty(), RetryRule::Harmless).await?.json()
    }

    /// Deletes a function. Without `force`, a function with live instances is refused (409).
    pub async fn delete_function(&self, name: &str, force: bool) -> Result<(), Error> {
        let query: &[_] = if force { &[("force", "true")] } else { &[] };
        self.delete(&["v1", "functions", name], query).await
    }
}
