//! Background tasks for packages: each node fetches the packages that functions need, and removes those that are not in
//! the replicated state. The leader proposes to remove unused packages from the state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_core::Command;
use muster_core::functions::Source;
use muster_core::ids::PackageDigest;
use muster_core::packages;
use muster_core::units::Timestamp;
use muster_net::tasks::{Next, Retry, Tasks, every, on_change};
use tokio::time::{Instant, sleep};

use super::{FETCHES_MAX, Packages};

/// After a change of the state, more changes are awaited for this long.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
/// How often missing packages are looked for without a change of the state. A node that has one may be back.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The pause before a failed fetch is repeated. It doubles with each failure, up to the maximum.
const RETRY: Retry = Retry::doubling(Duration::from_secs(1), Duration::from_secs(60));
/// How long a file is kept whose package is not in the state. The package may be about to be committed.
const KEEP_UNKNOWN: Duration = Duration::from_secs(600);
const REMOVE_EVERY: Duration = Duration::from_secs(5);

impl Packages {
    /// Starts the tasks that fetch needed packages and remove unused ones.
    pub fn spawn(&self, tasks: &Tasks) {
        if self.files.is_some() {
            tasks.spawn("package fetches", self.clone().fetch_ahead());
            tasks.spawn("unused packages", self.clone().remove_unused());
        }
    }

    /// Prepares the packages of functions before a launch needs them.
    async fn fetch_ahead(self) {
        let mut failed: BTreeMap<PackageDigest, (Instant, Retry)> = BTreeMap::new();
        let mut taken = BTreeSet::new();
        on_change(self.consensus.changes(), async move || {
            let wanted = self.wanted();
            taken.retain(|source| wanted.contains(source));
            let digest = |source: &Source| source.package.expect("wanted sources have a package");
            failed.retain(|package, _| wanted.iter().any(|source| digest(source) == *package));
            let now = Instant::now();
            let due = wanted.into_iter().filter(|source| {
                !taken.contains(source) && failed.get(&digest(source)).is_none_or(|(at, _)| *at <= now)
            });
            let due: Vec<Source> = due.collect();
            let packages = &self;
            let mut done = stream::iter(due)
                .map(|source| async move {
                    (packages.provide(&source).await.map_err(|unready| unready.why), source)
                })
                .buffer_unordered(FETCHES_MAX);
            while let Some((provided, source)) = done.next().await {
                let package = digest(&source);
                match provided {
                    Ok(()) => {
                        failed.remove(&package);
                        taken.insert(source);
                    }
                    Err(why) => {
                        let mut retry = failed.get(&package).map_or(RETRY, |(_, retry)| *retry);
                        tracing::warn!(%package, why, "a package is not ready on this host yet");
                        failed.insert(package, (Instant::now() + retry.fail(), retry));
                    }
                }
            }
            sleep(CHECK_PAUSE).await;
            Next::ChangeOr(CHECK_EVERY)
        })
        .await;
    }

    /// The sources with a package that an engine of this host can run.
    fn wanted(&self) -> Vec<Source> {
        let Some(engines) = self.engines.get() else { return Vec::new() };
        let mut wanted = BTreeMap::new();
        self.consensus.with_state(|state| {
            for version in state.functions.iter().flat_map(|(_, function)| function.served_versions()) {
                let source = &version.spec.source;
                if let Some(package) = source.package
                    && source.engine_on(|kind| engines.contains_key(&kind)).is_some()
                {
                    wanted.insert((package, source.image().map(str::to_owned)), source.clone());
                }
            }
        });
        wanted.into_values().collect()
    }

    async fn remove_unused(self) {
        let mut unknown: BTreeMap<PackageDigest, Instant> = BTreeMap::new();
        let pause = REMOVE_EVERY.min(self.keep_unused.max(Duration::from_millis(100)));
        every(pause, async move || {
            self.propose_removals().await;
            // A replica that has not caught up does not know new packages, which must stay.
            if self.consensus.linearize().await.is_err() {
                return;
            }
            let known: BTreeSet<PackageDigest> =
                self.consensus.with_state(|state| state.packages.iter().map(|(digest, _)| digest).collect());
            self.remove_all_but(&known, &mut unknown);
            for engine in self.engines.get().into_iter().flat_map(|engines| engines.values()) {
                if let Err(error) = engine.retain_packages(&known).await {
                    tracing::warn!("unused packages could not be removed: {}", error.reason());
                }
            }
        })
        .await;
    }

    fn remove_all_but(
        &self,
        known: &BTreeSet<PackageDigest>,
        unknown: &mut BTreeMap<PackageDigest, Instant>,
    ) {
        let Some(files) = &self.files else { return };
        let present = match files.list() {
            Ok(present) => present,
            Err(error) => return tracing::warn!(%error, "the package directory cannot be read"),
        };
        unknown.retain(|package, _| present.contains(package) && !known.contains(package));
        for package in present.into_iter().filter(|package| !known.contains(package)) {
            let since = *unknown.entry(package).or_insert_with(Instant::now);
            if since.elapsed() < KEEP_UNKNOWN.min(self.keep_unused) {
                continue;
            }
            match files.remove(package) {
                Ok(true) => tracing::info!(%package, "an unused package was removed"),
                Ok(false) => {}
                Err(error) => tracing::warn!(%package, %error, "a package could not be removed"),
            }
        }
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
