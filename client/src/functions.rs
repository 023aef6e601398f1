//! Functions, their instances, and the leader's scaling decisions.

use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use muster_api::{
    ChangeOwner, Decision, FullFunction, FullSpec, Function, FunctionSpec, Instance, InstanceCounts,
};
use serde_json::Value;

use crate::client::route;
use crate::transport::RetryRule;
use crate::unknown::updated;
use crate::{Body, Client, Error};

/// Between two checks of a function that is starting.
const POLL: Duration = Duration::from_millis(200);

impl Client {
    /// Creates or changes a function. The `bool` is true if it was created. It is false if an earlier attempt
    /// created it and the response was lost.
    pub async fn put_function(&self, name: &str, spec: &FunctionSpec) -> Result<(bool, Function), Error> {
        self.put_full_function(name, &spec.clone().into()).await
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
        self.restart_full_function(name, &spec.clone().into()).await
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
        spec: &FullSpec,
    ) -> Result<(bool, Function), Error> {
        let (status, function) = self.put(&["v1", "functions", name], query, spec).await?;
        Ok((status == StatusCode::CREATED, FullFunction::into_base(function)))
    }

    /// Reads a function's spec, changes it and writes it back. Unlike [`function`](Self::function) followed by
    /// [`put_function`](Self::put_function), this keeps the settings that only newer clients know. It overwrites a change
    /// that somebody else makes between the two requests.
    pub async fn update_function(
        &self,
        name: &str,
        change: impl FnOnce(&mut FunctionSpec),
    ) -> Result<Function, Error> {
        let path = ["v1", "functions", name];
        let present = self.get_for_update(&path).await?;
        let spec = updated(
            present.json::<Value>()?["spec"].clone(),
            present.json::<FullFunction>()?.spec.into_base(),
            change,
        )?;
        Ok(FullFunction::into_base(self.put(&path, &[], &spec).await?.1))
    }

    pub async fn functions(&self) -> Result<Vec<Function>, Error> {
        Ok(self.full_functions().await?.into_iter().map(FullFunction::into_base).collect())
    }

    /// As [`Client::functions`], with all settings.
    pub async fn full_functions(&self) -> Result<Vec<FullFunction>, Error> {
        self.get(&["v1", "functions"], &[]).await
    }

    pub async fn function(&self, name: &str) -> Result<Function, Error> {
        self.full_function(name).await.map(FullFunction::into_base)
    }

    /// As [`Client::function`], with all settings and the URL.
    pub async fn full_function(&self, name: &str) -> Result<FullFunction, Error> {
        self.get(&["v1", "functions", name], &[]).await
    }

    /// Transfers a function to another account, which pays for it from now on.
    pub async fn set_owner(&self, name: &str, account: &str) -> Result<Function, Error> {
        let body = ChangeOwner { account: account.to_owned() };
        let (_, function) = self.put(&["v1", "functions", name, "owner"], &[], &body).await?;
        Ok(FullFunction::into_base(function))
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
        let path = route(&["v1", "functions", name, "start"], &[])?;
        self.call(Method::POST, path, Body::empty(), RetryRule::Harmless)
            .await?
            .json()
            .map(FullFunction::into_base)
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
        mut observed: impl FnMut(&str),
    ) -> Result<Function, Error> {
        let mut began = Instant::now();
        let (mut started, mut last) = (false, None);
        loop {
            let mut function = self.function(name).await?;
            let mut instances = self.instances(Some(name)).await?;
            let release = instances.iter().find(|instance| instance.cause == "release");
            let release =
                release.map(|it| format!("the release command of version {} is running", it.version));
            if release.is_some() {
                began = Instant::now();
            }
            instances.retain(|instance| instance.cause != "exec");
            // The list is newer than the function's own counts, and the result must agree with it.
            function.instances = by_phase(&instances);
            // Calls that name a version have instances of their own, which say nothing about the current version.
            instances.retain(|instance| !instance.by_version);
            let mut counts = LiveInstanceCounts::default();
            instances.iter().for_each(|instance| counts.add(instance, function.version));
            let wanted = function.spec.scaling.min.max(1);
            let fallback = function.fallback_version;
            let gave_up = |mut why: String| {
                if let Some(version) = fallback {
                    why = format!("{why}\n  invocations go to version {version}, which worked last");
                }
                Err(Error::NotReady { function: name.to_owned(), why })
            };
            // While older instances serve, some answers are still those of the old version.
            if counts.ready >= wanted && counts.outdated == 0 {
                return Ok(function);
            }
            if function.health == "release_failed" {
                return gave_up(function.last_failure.unwrap_or_default());
            }
            if !started {
                self.start_function(name).await?;
                started = true;
            }
            let cause = instances.iter().filter(|i| matches!(i.phase.as_str(), "placed" | "starting"));
            let cause = cause.filter_map(|instance| instance.reason.clone()).next().or(release);
            // Without an instance: why none can be placed.
            let cause = cause.or_else(|| function.blocked.clone().filter(|_| counts.starting == 0));
            if let Some(cause) = cause.as_ref().filter(|cause| last.as_ref() != Some(*cause)) {
                observed(cause);
                last = Some(cause.clone());
            }
            let startup = Duration::from_millis(function.spec.startup_timeout_ms);
            let failed_slowly = function.last_failure.is_some() && began.elapsed() >= startup;
            if function.health == "crash_loop" || failed_slowly {
                let cause = function.last_failure.map(|why| format!(": {why}")).unwrap_or_default();
                return gave_up(format!("its instances fail to start{cause}"));
            } else if began.elapsed() >= within {
                let (version, waited) = (function.version, within.as_secs());
                let cause = cause
                    .or_else(|| counts.cause(&function))
                    .map(|why| format!(": {why}"))
                    .unwrap_or_default();
                return gave_up(format!(
                    "{} of {wanted} instances of version {version} after {waited} s{cause}",
                    counts.ready
                ));
            }
            // A short wait gets short pauses, which add a tenth to it.
            tokio::time::sleep((began.elapsed() / 10).clamp(POLL / 10, POLL)).await;
        }
    }
}

/// The live instances of one function.
#[derive(Clone, Copy, Debug, Default)]
struct LiveInstanceCounts {
    /// Of the current version.
    ready: u32,
    /// Of earlier versions, and still serving.
    outdated: u32,
    starting: u32,
    draining: u32,
}

impl LiveInstanceCounts {
    fn add(&mut self, instance: &Instance, version: u64) {
        let present = instance.version == version;
        match instance.phase.as_str() {
            "ready" if present => self.ready += 1,
            "ready" => self.outdated += 1,
            "placed" | "starting" if present => self.starting += 1,
            "draining" => self.draining += 1,
            _ => {}
        }
    }

    /// Why there are no more ready instances, if known.
    fn cause(&self, function: &Function) -> Option<String> {
        let starting = || {
            let count = self.starting;
            (count > 0).then(|| format!("{count} still starting, or waiting for the image or package"))
        };
        let draining =
            || (self.draining > 0).then(|| format!("{} are still finishing requests", self.draining));
        function.last_failure.clone().or_else(|| function.blocked.clone()).or_else(starting).or_else(draining)
    }
}

fn by_phase(live: &[Instance]) -> InstanceCounts {
    let mut counts = InstanceCounts::default();
    for instance in live {
        match instance.phase.as_str() {
            "placed" | "starting" => counts.launching += 1,
            "ready" => counts.ready += 1,
            _ => counts.draining += 1,
        }
    }
    counts
}

fn function_filter(function: Option<&str>) -> Vec<(&'static str, &str)> {
    function.map(|name| ("function", name)).into_iter().collect()
}
