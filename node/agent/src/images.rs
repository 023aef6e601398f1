//! The container images of functions.
//!
//! All instances of a function's version run the same image, even if the image's name refers to another one later: the
//! first node that resolves the name commits the image's digest. Missing images are pulled when a function is deployed,
//! and when a launch needs them. After a failure, both wait for the [`backoff`].

mod backoff;
mod inspect;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_consensus::Consensus;
use muster_core::functions::{self, Function, ImageDigest, PinnedImage, Source, Spec, Version};
use muster_core::ids::{AccountName, ChangeId, FunctionName};
use muster_core::{ClusterState, Command};
use muster_engine::images::PullFailure;
use muster_engine::{Engine, EngineError, Progress, WantedImage};
use muster_net::tasks::{Next, Retry, Tasks, on_change};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::backoff::{Asker, Backoff, Pause};
pub use self::inspect::NotInspected;

/// The most images that are pulled at the same time ahead of a launch.
const PULLS_MAX: usize = 2;
/// After a change of the state, more changes are awaited for this long.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
/// How often images are checked without a change of the state. A registry may be back, or an image may have been
/// removed.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// How often pulled images that no function needs are removed.
const REMOVE_EVERY: Duration = Duration::from_secs(600);
/// The pause before an image is checked again after a failure other than that of a pull.
const RETRY: Retry = Retry::doubling(Duration::from_secs(5), Duration::from_secs(300));
/// How often a paused pull is checked, which asks no registry. A deployment on another node may have ended its pause.
const PAUSED_CHECK_EVERY: Duration = Duration::from_secs(5);
/// How often the progress of a pull is logged.
const LOG_EVERY: Duration = Duration::from_secs(5);
/// How long a deployment waits for the engine to resolve an image's name.
const ENGINE_LIMIT: Duration = Duration::from_secs(3);

/// Clones share the same state.
#[derive(Clone)]
pub struct Images {
    consensus: Consensus,
    /// The engine that runs images, once it is connected, and whether it may pull images.
    engine: Arc<OnceLock<(Arc<dyn Engine>, bool)>>,
    /// The running pulls. The key includes the account, because accounts may pull different images.
    pulls: Arc<Mutex<BTreeMap<WantedImage, watch::Receiver<Pull>>>>,
    /// Locked after `pulls`.
    backoff: Arc<Mutex<Backoff>>,
}

/// The state of a pull.
#[derive(Clone, Debug, Default)]
struct Pull {
    progress: Progress,
    /// The result, once the pull has ended.
    ended: Option<Result<PinnedImage, Pause>>,
}

/// The image of a function that is being deployed.
#[derive(Debug, Default)]
pub struct ImageLookup {
    pub image: Option<PinnedImage>,
    /// Why this node could not run the image.
    pub warning: Option<String>,
}

/// Why this host does not have a function's image. The text is shown to the function's users.
#[derive(Debug)]
pub(crate) struct ProvisionError {
    pub why: String,
    /// Whether a retry may succeed without a change by the user.
    pub(crate) may_retry: bool,
}

impl From<String> for ProvisionError {
    fn from(why: String) -> Self {
        ProvisionError { why, may_retry: false }
    }
}

/// Why an image is not on this host.
enum Missing {
    /// A pull has failed, now or earlier.
    Paused(Pause),
    Other(ProvisionError),
}

impl From<String> for Missing {
    fn from(why: String) -> Self {
        Missing::Other(why.into())
    }
}

impl From<Missing> for ProvisionError {
    fn from(missing: Missing) -> Self {
        match missing {
            Missing::Paused(Pause { until, why }) => {
                let seconds = until.saturating_duration_since(Instant::now()).as_secs() + 1;
                format!("{why} (next attempt in {seconds} s)").into()
            }
            Missing::Other(error) => error,
        }
    }
}

impl Images {
    pub fn new(consensus: Consensus) -> Images {
        Images { consensus, engine: Arc::default(), pulls: Arc::default(), backoff: Arc::default() }
    }

    /// Sets the engine that runs images. Called once.
    pub fn serve(&self, engine: Arc<dyn Engine>, pulls: bool, tasks: &Tasks) {
        let _set_once = self.engine.set((engine, pulls));
        if pulls {
            tasks.spawn("image pulls", self.clone().pull_ahead());
        }
    }

    /// Resolves the image of a function that is being deployed. If only the image may have changed, this waits for the
    /// registry until the deadline.
    pub async fn look_up(
        &self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
        deadline: Instant,
    ) -> ImageLookup {
        let Some((engine, _)) = self.engine.get() else { return ImageLookup::default() };
        let (wanted, repeated) = self.consensus.with_state(|state| {
            let function = state.functions.get(name.as_str());
            let current = function.map(|function| function.current());
            let is_admin = state.accounts.is_admin(caller);
            let same = current.filter(|current| current.spec.source == spec.source && !is_admin);
            let account = same.map_or(caller, |current| &current.source_by);
            (
                wanted(state, function.map(|f| &f.owner), &spec.source, account, None),
                current.is_some_and(|c| c.spec.is_same(spec)),
            )
        });
        let Some(wanted) = wanted else { return ImageLookup::default() };
        match timeout(ENGINE_LIMIT, engine.find_image(&wanted)).await {
            Ok(Ok(image)) => ImageLookup { image, warning: None },
            // The spec is unchanged, so this deployment is for a new image behind the same name. Only the registry
            // knows it.
            Ok(Err(EngineError::NoSuchImage { .. })) if repeated => {
                match timeout_at(deadline, self.obtain(&wanted, None)).await {
                    Ok(Ok(image)) => ImageLookup { image: Some(image), warning: None },
                    Ok(Err(missing)) => {
                        ImageLookup { image: None, warning: Some(ProvisionError::from(missing).why) }
                    }
                    Err(_elapsed) => {
                        let why =
                            "the image is still being pulled. If it is a new one, deploy again to run it";
                        ImageLookup { image: None, warning: Some(why.to_owned()) }
                    }
                }
            }
            Ok(Err(EngineError::NoSuchImage { .. })) | Err(_) => ImageLookup::default(),
            Ok(Err(error)) if error.may_retry() => ImageLookup::default(),
            Ok(Err(error)) => ImageLookup { image: None, warning: Some(error.reason()) },
        }
    }

    /// The image that a function's version runs. Pulls it if it is missing, and commits its digest if none was
    /// committed yet. `None`: the engine needs no digest.
    pub(crate) async fn provide(
        &self,
        name: &FunctionName,
        version: u64,
    ) -> Result<Option<ImageDigest>, ProvisionError> {
        Ok(self.find_or_pull(name, version).await?)
    }

    async fn find_or_pull(&self, name: &FunctionName, version: u64) -> Result<Option<ImageDigest>, Missing> {
        let (engine, _) = self.engine.get().ok_or_else(|| "this host has no engine for images".to_owned())?;
        loop {
            let found = self.consensus.with_state(|state| {
                let function = state.functions.get(name.as_str())?;
                let version = function.versions().iter().find(|known| known.number == version)?;
                let asker =
                    Asker { change: version.change, is_failing: function.health.consecutive_failures > 0 };
                Some((asker, wanted_by(state, function, version)?))
            });
            let (asker, wanted) =
                found.ok_or_else(|| "the function or its version was deleted".to_owned())?;
            let found = match engine.find_image(&wanted).await {
                Ok(None) => return Ok(None),
                Ok(Some(found)) => found,
                Err(EngineError::NoSuchImage { .. }) => self.obtain(&wanted, Some(asker)).await?,
                Err(error) => {
                    return Err(Missing::Other(ProvisionError {
                        why: error.reason(),
                        may_retry: error.may_retry(),
                    }));
                }
            };
            if wanted.pinned.is_some() {
                return Ok(Some(found.id));
            }
            // Another node may have committed another image first. The next round uses the committed one.
            let pin = functions::Command::Pin { name: name.clone(), change: asker.change, image: found };
            match self.consensus.propose(Command::Functions(pin)).await {
                Ok(Ok(_)) => {}
                Ok(Err(rejection)) => return Err(rejection.to_string().into()),
                Err(error) => {
                    return Err(Missing::Other(ProvisionError { why: error.to_string(), may_retry: true }));
                }
            }
        }
    }

    /// Whether this host has the image of a function's version.
    pub async fn has(&self, name: &FunctionName, version: u64) -> bool {
        let Some((engine, _)) = self.engine.get() else { return false };
        let wanted = self.consensus.with_state(|state| {
            let function = state.functions.get(name.as_str())?;
            wanted_by(state, function, function.version(version)?)
        });
        match wanted {
            Some(wanted) => engine.find_image(&wanted).await.is_ok(),
            None => false,
        }
    }

    /// Pulls an image, or waits for a running pull of it. The pull continues if the caller stops waiting. The error is
    /// shown to the function's users. Only admins see the registry's answer. During a pause it is that of the last pull.
    async fn obtain(&self, wanted: &WantedImage, asker: Option<Asker>) -> Result<PinnedImage, Missing> {
        let image = &wanted.image;
        let Some((engine, true)) = self.engine.get() else {
            return Err(
                format!("the image `{image}` is not on this host, and `engine.pull_images` is off").into()
            );
        };
        let mut pull = {
            let mut pulls = self.pulls.lock();
            let pause = self.backoff.lock().pause(wanted, asker, Instant::now());
            match (pulls.entry(wanted.clone()), pause) {
                // A pull whose task has panicked is replaced.
                (Entry::Occupied(running), _) if running.get().has_changed().is_ok() => running.get().clone(),
                (_, Some(pause)) => return Err(Missing::Paused(pause)),
                (entry, None) => {
                    let (sender, pull) = watch::channel(Pull::default());
                    entry.insert_entry(pull.clone());
                    tokio::spawn(self.clone().pull(Arc::clone(engine), wanted.clone(), sender));
                    pull
                }
            }
        };
        match pull.wait_for(|pull| pull.ended.is_some()).await {
            Ok(pull) => pull.ended.clone().expect("the pull has ended").map_err(Missing::Paused),
            Err(_dropped) => Err("the node is stopping".to_owned().into()),
        }
    }

    /// The progress of a running pull of a function's image.
    pub(crate) fn progress(&self, source: &Source) -> Option<impl fmt::Display + use<>> {
        let image = source.unpackaged_image()?;
        let image = image.parse().ok()?;
        let pulls = self.pulls.lock();
        let mut running = pulls.iter().filter(|(wanted, _)| wanted.image == image);
        running.next().map(|(_, pull)| pull.borrow().progress)
    }

    async fn pull(self, engine: Arc<dyn Engine>, wanted: WantedImage, sender: watch::Sender<Pull>) {
        let image = &wanted.image;
        let account = &wanted.account;
        tracing::info!(%image, %account, "pulling an image");
        let began = Instant::now();
        let logged_at = Mutex::new(began);
        let on_progress = |progress: Progress| {
            sender.send_modify(|pull| pull.progress = progress);
            let mut logged_at = logged_at.lock();
            if logged_at.elapsed() >= LOG_EVERY {
                *logged_at = Instant::now();
                tracing::info!(%image, %progress, "pulling an image");
            }
        };
        let done = match engine.pull(&wanted, &on_progress).await {
            Ok(found) => {
                tracing::info!(%image, seconds = began.elapsed().as_secs_f32(), "an image was pulled");
                self.backoff.lock().succeeded(&wanted, Instant::now());
                Ok(found)
            }
            Err(error) => {
                let why = error.reason();
                let failure = PullFailure::of(&error);
                tracing::warn!(%image, %account, why, ?failure, "an image could not be pulled");
                let why = match error {
                    EngineError::ImageNotAllowed { .. } | EngineError::OtherImage { .. } => why,
                    _ if wanted.is_admin => format!("the image `{image}` could not be pulled: {why}"),
                    _ if matches!(failure, PullFailure::Throttled(_) | PullFailure::RateLimited) => {
                        format!("the image `{image}` could not be pulled: its registry has asked for a pause")
                    }
                    _ => format!("the image `{image}` could not be pulled"),
                };
                Err(self.backoff.lock().failed(&wanted, failure, why, Instant::now()))
            }
        };
        self.pulls.lock().remove(&wanted);
        sender.send_modify(|pull| pull.ended = Some(done));
    }

    /// Pulls the images of functions before a launch needs them, until stopped.
    async fn pull_ahead(self) {
        let mut schedule = BTreeMap::<_, (Instant, Retry)>::new();
        let mut removed_at = Instant::now();
        on_change(self.consensus.changes(), async move || {
            self.pull_due(&mut schedule).await;
            if removed_at.elapsed() >= REMOVE_EVERY {
                self.forget_failures();
                self.remove_unneeded().await;
                removed_at = Instant::now();
            }
            sleep(CHECK_PAUSE).await;
            let next = schedule.values().map(|(at, _)| at.saturating_duration_since(Instant::now())).min();
            Next::ChangeOr(next.map_or(CHECK_EVERY, |next| next.min(CHECK_EVERY)))
        })
        .await;
    }

    /// Pulls the missing images that are due. `schedule` has the time of the next check of each version's image, and
    /// the pause after its next failure.
    async fn pull_due(&self, schedule: &mut BTreeMap<ChangeId, (Instant, Retry)>) {
        let served: BTreeMap<ChangeId, (FunctionName, u64)> = self.consensus.with_state(|state| {
            let versions = state
                .functions
                .iter()
                .flat_map(|(name, function)| function.served_versions().map(move |version| (name, version)));
            let of_images = versions.filter(|(_, version)| version.spec.source.unpackaged_image().is_some());
            of_images.map(|(name, version)| (version.change, (name.clone(), version.number))).collect()
        });
        schedule.retain(|change, _| served.contains_key(change));
        let now = Instant::now();
        let is_due = |change: &ChangeId| schedule.get(change).is_none_or(|(at, _)| *at <= now);
        let due: Vec<_> = served.into_iter().filter(|(change, _)| is_due(change)).collect();
        let mut done = stream::iter(due)
            .map(|(change, (name, version))| async move { (change, self.find_or_pull(&name, version).await) })
            .buffer_unordered(PULLS_MAX);
        while let Some((change, provided)) = done.next().await {
            let previous = if provided.is_err() { schedule.get(&change) } else { None };
            let mut retry = previous.map_or(RETRY, |(_, retry)| *retry);
            let pause = match provided {
                Ok(_) => CHECK_EVERY,
                Err(Missing::Paused(pause)) => {
                    pause.until.saturating_duration_since(Instant::now()).min(PAUSED_CHECK_EVERY)
                }
                Err(Missing::Other(_)) => retry.fail(),
            };
            schedule.insert(change, (Instant::now() + pause, retry));
        }
    }

    /// Forgets the failed pulls for versions that were deleted.
    fn forget_failures(&self) {
        let existing: BTreeSet<ChangeId> = self.consensus.with_state(|state| {
            state.functions.iter().flat_map(|(_, function)| function.versions()).map(|it| it.change).collect()
        });
        self.backoff.lock().retain(|change| existing.contains(change), Instant::now());
    }

    /// Removes pulled images that no version of a function uses. If a new image is removed before its digest was
    /// committed, it is pulled again.
    async fn remove_unneeded(&self) {
        let Some((engine, _)) = self.engine.get() else { return };
        // A replica that has not caught up does not know new functions, whose images must stay.
        if !self.pulls.lock().is_empty() || self.consensus.linearize().await.is_err() {
            return;
        }
        let needed: BTreeSet<ImageDigest> = self.consensus.with_state(|state| {
            let versions = state.functions.iter().flat_map(|(_, function)| function.versions());
            let images = versions.filter_map(|version| version.image);
            images.flat_map(|image| [Some(image.id), image.manifest]).flatten().collect()
        });
        if let Err(error) = engine.retain_images(&needed).await {
            tracing::warn!("images that no function needs could not be removed: {}", error.reason());
        }
    }
}

fn wanted_by(state: &ClusterState, function: &Function, version: &Version) -> Option<WantedImage> {
    wanted(state, Some(&function.owner), &version.spec.source, &version.source_by, version.image)
}

/// The image of a source, and the account whose permissions apply: the one that deployed the source, or the function's
/// owner if that account was deleted.
fn wanted(
    state: &ClusterState,
    owner: Option<&AccountName>,
    source: &Source,
    account: &AccountName,
    pinned: Option<PinnedImage>,
) -> Option<WantedImage> {
    let image = source.unpackaged_image()?;
    let account = match (state.accounts.get(account.as_str()), owner) {
        (None, Some(owner)) => owner,
        _ => account,
    };
    let is_admin = state.accounts.is_admin(account);
    Some(WantedImage { image: image.parse().ok()?, account: account.clone(), is_admin, pinned })
}

impl fmt::Debug for Images {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Images")
    }
}
