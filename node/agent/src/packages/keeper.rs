//! Background tasks for packages: each node has its engines prepare the packages that functions need, and drop those that are not
//! in the replicated state. The leader proposes to remove unused packages from the state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_blobs::FETCHES_MAX;
use muster_core::Command;
use muster_core::functions::{Functions, Source};
use muster_core::ids::PackageDigest;
use muster_core::nodes::Node;
use muster_core::packages;
use muster_core::units::Timestamp;
use muster_net::tasks::{Next, Retry, Tasks, every, on_change};
use tokio::time::{Instant, sleep};

use super::shares::CheckedShares;
use super::{Packages, may_run};

/// The least pause between two checks for missing packages. After a slow check, it is ten times as long as the check took.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
/// How often missing packages are looked for without a change of the state. A node that has one may be back.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The pause before a failed fetch is repeated. It doubles with each failure, up to the maximum.
const RETRY: Retry = Retry::doubling(Duration::from_secs(1), Duration::from_secs(60));
const REMOVE_EVERY: Duration = Duration::from_secs(5);

/// A package, and the name of the image in it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SourceKey {
    package: PackageDigest,
    image: Option<String>,
}

/// When a package that could not be prepared is tried again.
struct Backoff {
    until: Instant,
    retry: Retry,
}

impl Packages {
    /// Starts the tasks that fetch needed packages and remove unused ones.
    pub fn spawn(&self, tasks: &Tasks) {
        self.blobs.spawn(self, tasks);
        if let Ok(files) = self.files() {
            tasks.spawn("scrub-unpacked", self.clone().scrub_unpacked(files.clone()));
            tasks.spawn("package fetches", self.clone().fetch_ahead());
            tasks.spawn("forgotten packages", self.clone().remove_unused());
            tasks.spawn("linkage of packages", self.clone().examine_deployed());
        }
    }

    /// Prepares the packages of functions before a launch needs them.
    async fn fetch_ahead(self) {
        let mut failed: BTreeMap<PackageDigest, Backoff> = BTreeMap::new();
        let mut prepared: BTreeSet<SourceKey> = BTreeSet::new();
        let mut checked: Option<(Functions, Option<Node>)> = None;
        on_change(self.consensus.changes(), async move || {
            // Most changes of the state leave the functions as they are, and there may be very many functions.
            let (functions, host) = self
                .consensus
                .with_state(|state| (state.functions.clone(), state.nodes.get(self.node).cloned()));
            if let Some((checked_functions, checked_host)) = &checked
                && failed.is_empty()
                && functions.is_clone_of(checked_functions)
                && host == *checked_host
            {
                return Next::Debounced { within: CHECK_EVERY, delay: CHECK_PAUSE };
            }
            let began = Instant::now();
            let wanted = self.wanted(&functions, host.as_ref());
            // A check before the engines are connected finds nothing, so it does not count.
            checked = self.engines.get().is_some().then_some((functions, host));
            prepared.retain(|key| wanted.contains_key(key));
            let digests: BTreeSet<PackageDigest> = wanted.keys().map(|key| key.package).collect();
            failed.retain(|package, _| digests.contains(package));
            let now = Instant::now();
            let due = wanted.into_iter().filter(|(key, _)| {
                !prepared.contains(key) && failed.get(&key.package).is_none_or(|it| it.until <= now)
            });
            let due: Vec<(SourceKey, Source)> = due.collect();
            let pause = CHECK_PAUSE.max(began.elapsed() * 10);
            let packages = &self;
            let mut done = stream::iter(due)
                .map(|(key, source)| async move {
                    (packages.provide(&source).await.map_err(|unready| unready.why), key)
                })
                .buffer_unordered(FETCHES_MAX);
            while let Some((provided, key)) = done.next().await {
                let package = key.package;
                match provided {
                    Ok(()) => {
                        failed.remove(&package);
                        prepared.insert(key);
                    }
                    Err(why) => {
                        let mut retry = failed.get(&package).map_or(RETRY, |backoff| backoff.retry);
                        tracing::warn!(%package, why, "a package is not ready on this host yet");
                        let until = Instant::now() + retry.fail();
                        failed.insert(package, Backoff { until, retry });
                    }
                }
            }
            sleep(pause).await;
            Next::ChangeOr(CHECK_EVERY)
        })
        .await;
    }

    /// The sources with a package that this host may run.
    fn wanted(&self, functions: &Functions, host: Option<&Node>) -> BTreeMap<SourceKey, Source> {
        let mut wanted = BTreeMap::new();
        let Some(host) = host else { return wanted };
        if self.engines.get().is_none() {
            return wanted;
        }
        let state = self.consensus.cluster_state();
        for version in functions.iter().flat_map(|(_, function)| function.served_versions()) {
            let of_files = version.spec.container.source_of_files();
            for source in of_files.iter().chain([&version.spec.source]) {
                if let Some(package) = source.package
                    && may_run(&state, host, &version.spec)
                {
                    let image = source.image().map(str::to_owned);
                    wanted.insert(SourceKey { package, image }, source.clone());
                }
            }
        }
        wanted
    }

    async fn remove_unused(self) {
        let mut counted = CheckedShares::new();
        let pause = REMOVE_EVERY.min(self.keep_unused.max(Duration::from_millis(100)));
        every(pause, async move || {
            self.propose_removals().await;
            self.recount(&mut counted).await;
            // A replica that has not caught up does not know new packages, which must stay. A replica with a lease lags by
            // less than half of `keep_unused`, unless that is very short.
            let is_recent =
                self.consensus.holds_lease() && self.consensus.had_quorum_within(self.keep_unused / 2);
            if !is_recent && self.consensus.linearize().await.is_err() {
                return;
            }
            let state = self.consensus.cluster_state();
            let code = state.packages.iter().filter(|(_, package)| !package.is_snapshot);
            let known: BTreeSet<PackageDigest> = code.map(|(digest, _)| digest).collect();
            for engine in self.engines.get().into_iter().flat_map(|engines| engines.values()) {
                if let Err(error) = engine.retain_packages(&known).await {
                    tracing::warn!("unused packages could not be removed: {}", error.reason());
                }
            }
        })
        .await;
    }

    /// On the leader, proposes to remove packages that were unused for `keep_unused`.
    async fn propose_removals(&self) {
        if !self.consensus.is_leader() {
            return;
        }
        let keep_ms = u64::try_from(self.keep_unused.as_millis()).unwrap_or(u64::MAX);
        let before = Timestamp(self.consensus.now().0.saturating_sub(keep_ms));
        let due = self.consensus.with_state(|state| state.packages.unused_before(before));
        if due.is_empty() {
            return;
        }
        let command = Command::Packages(packages::Command::Forget { packages: due });
        if let Err(error) = self.consensus.propose(command).await {
            tracing::warn!(%error, "the removal of unused packages could not be committed");
        }
    }
}
