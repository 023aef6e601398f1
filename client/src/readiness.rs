//! Waits until the current version of a function serves.

use std::time::{Duration, Instant};

use muster_api::{Function, Instance, InstanceCounts};

use crate::{Client, Error, List};

/// Between two checks of a function that is starting.
const POLL: Duration = Duration::from_millis(200);

impl Client {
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
        let mut started = None;
        let mut last = None;
        loop {
            let mut function = self.function(name).await?;
            let mut instances = self.instances(Some(name)).await?;
            let release = instances.iter().find(|it| it.cause == "release" && it.tenant.is_none());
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
            // A version that must run alone is not tried again.
            let may_take_over = !function.fails_to_start() || function.retry_at.is_some();
            let gave_up = |mut why: String| {
                if let Some(version) = fallback {
                    let what =
                        if function.spec.is_worker() { "the worker stays at" } else { "invocations go to" };
                    why = format!("{why}\n  {what} version {version}, which worked last");
                    if may_take_over {
                        why += "\n  the new version takes over if it starts later, unless you roll back";
                    }
                    if !function.spec.accessories.is_empty() {
                        why += "\n  its accessories keep any new settings until a rollback";
                    }
                }
                Err(Error::NotReady { function: name.to_owned(), why })
            };
            // While older instances serve, some answers are still those of the old version.
            if counts.outdated == 0 && (counts.ready >= wanted || self.serves_tenants(&function).await?) {
                return Ok(function);
            }
            if function.health == "release_failed" {
                return gave_up(function.last_failure.unwrap_or_default());
            }
            // A new secret makes another version during the wait, which nothing else would start.
            if started != Some(function.version) {
                self.start_function(name).await?;
                started = Some(function.version);
            }
            let cause = instances.iter().filter(|i| matches!(i.phase.as_str(), "placed" | "starting"));
            let cause = cause.filter_map(|instance| instance.reason.clone()).next().or(release);
            // Without an instance: why none can be placed.
            let cause = match cause {
                None if counts.starting == 0 => function.blocked.clone(),
                cause => cause,
            };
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
                let version = function.version;
                let waited = within.as_secs();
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

    /// With tenants, the instance that proves a version gets no requests, and may have ended before it was seen.
    async fn serves_tenants(&self, function: &Function) -> Result<bool, Error> {
        if function.spec.tenants.is_none() || function.fallback_version.is_some() {
            return Ok(false);
        }
        let newest = self.page(&List::versions(&function.name), Some(1), None).await?.items;
        Ok(newest.iter().any(|it| it.version == function.version && it.worked))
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
