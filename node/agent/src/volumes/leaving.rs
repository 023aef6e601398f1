//! Notes and stores what the instances on this host have written outside of volumes. `muster_core::volumes::Outside` has the rules,
//! and [`inheriting`](super::inheriting) gives the files to a successor.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::instances::{Phase, Trigger};
use muster_core::volumes::{Command, DATA_PATHS_MAX, OutsideStep, RESTORED, SIZE_MB_MAX, Writer};
use muster_engine::{Engine, InstanceFiles, Written, WrittenPath, file_clock};
use tokio::time::{Instant, sleep};

use super::{HostVolumes, VolumeError, Volumes, blocking};

/// Without data, more than this is not stored. It would delay each start for something that the start makes anyway, and the temporary
/// files that an app forgets would pile up.
const START_FILES_BYTES_MAX: u64 = 16 << 20;
/// For how long a node with a quorum tries to store the files. Its successor waits meanwhile.
const STORED_WITHIN: Duration = Duration::from_secs(120);
const RETRY: Duration = Duration::from_millis(500);

/// What this host knows of an instance whose files matter.
#[derive(Debug, Default)]
pub(super) struct Minding {
    /// By the [clock of files](file_clock). `None` if it was launched before this node's restart.
    serves_since: Option<Duration>,
    /// While it stops. Its processes no longer lead to them.
    pub(super) files: Option<Arc<InstanceFiles>>,
    storing: Arc<tokio::sync::Mutex<()>>,
}

pub(super) type Minded = BTreeMap<InstanceId, Minding>;

/// The result of a look at the files of an instance.
pub(super) struct Look {
    files: Arc<InstanceFiles>,
    written: Written,
    ready: i64,
    skipped: Vec<String>,
    pub(super) data: Vec<String>,
    /// Whether it has changed files that are not listed, since it began to serve.
    has_unlisted: bool,
    /// Whether it has data that it has not merely inherited.
    pub(super) has_own: bool,
}

impl Volumes {
    /// Must be called before a new instance gets its first request.
    pub(crate) async fn begin_service(&self, id: InstanceId) {
        let Some(trigger) = self.0.with_minded(id, |it| it.instance.cause.trigger) else { return };
        // The clock of files ticks every few milliseconds. If a request waits, what the start has made in this tick counts as data.
        if trigger != Trigger::Queued {
            let began = file_clock();
            while file_clock() == began {
                sleep(Duration::from_millis(1)).await;
            }
        }
        self.0.minded.lock().entry(id).or_default().serves_since = Some(file_clock());
    }

    /// Tells the cluster where an instance has data outside of volumes. Returns these paths, unless it has merely inherited them.
    pub(crate) async fn note_own_data(&self, id: InstanceId) -> Vec<String> {
        let look = self.0.note(id, Vec::new()).await.ok().flatten();
        look.filter(|look| look.has_own).map(|look| look.data).unwrap_or_default()
    }

    /// Stores the present files of an instance that may be killed soon. `pauses`: whether one with data is paused meanwhile, so that
    /// its files belong together.
    pub(crate) async fn store_or_report(&self, engine: Arc<dyn Engine>, id: InstanceId, pauses: bool) {
        if let Err(error) = self.store_running(&engine, id, pauses).await {
            report_loss(engine.as_ref(), id, &error);
        }
    }

    pub(super) async fn store_running(
        &self,
        engine: &Arc<dyn Engine>,
        id: InstanceId,
        pauses: bool,
    ) -> Result<(), VolumeError> {
        if !self.0.may_leave(id) {
            return Ok(());
        }
        let Some(look) = self.0.note(id, Vec::new()).await? else { return Ok(()) };
        if look.data.is_empty() || !pauses {
            return self.0.store_look(id, look).await;
        }
        let storing = async {
            self.pause_until_still(engine.as_ref(), id).await?;
            self.0.store_look(id, look).await
        };
        let stored = storing.await;
        self.resume(engine, id).await.map_err(VolumeError::Engine).and(stored)
    }

    /// Opens the files of an instance that is about to stop. The result stores them, once its processes have ended.
    pub(super) async fn prepare_leaving<'a>(
        &'a self,
        engine: &'a dyn Engine,
        id: InstanceId,
    ) -> impl Future<Output = ()> + Send + 'a {
        let host = &self.0;
        let files = if host.may_leave(id) { host.files_of(id).await } else { None };
        let has_files = files.is_some();
        if has_files {
            host.minded.lock().entry(id).or_default().files = files;
        }
        async move {
            let mut since = Instant::now();
            while has_files && let Err(error) = host.store_ended(id).await {
                if !host.has_lease() {
                    since = Instant::now();
                } else if !error.may_retry() || since.elapsed() > STORED_WITHIN {
                    report_loss(engine, id, &error);
                    break;
                }
                sleep(RETRY).await;
            }
            // An open directory would keep its file system.
            host.minded.lock().remove(&id);
        }
    }
}

impl HostVolumes {
    /// `None` if the files of the instance do not matter.
    pub(super) fn with_minded<T>(
        &self,
        id: InstanceId,
        read: impl FnOnce(muster_core::Minded<'_>) -> T,
    ) -> Option<T> {
        if self.is_simulated() {
            return None;
        }
        self.consensus.with_state(|state| state.minded(id).map(read))
    }

    /// A failed instance has left its files before its failure was reported.
    pub(super) fn may_leave(&self, id: InstanceId) -> bool {
        let may_leave = self.with_minded(id, |it| {
            it.instance.ready_at.is_some() && !matches!(it.instance.phase, Phase::Failed | Phase::Stopped)
        });
        may_leave == Some(true)
    }

    /// Lists the files, and notes if their paths have changed. `kept`: further paths that are left out. `None` if the instance has ended.
    pub(super) async fn note(&self, id: InstanceId, kept: Vec<String>) -> Result<Option<Look>, VolumeError> {
        let found = self.with_minded(id, |it| {
            let skipped =
                [it.version.spec.volume_paths(), it.function.current().spec.paths_kept_from(id), kept];
            (it.instance.clone(), skipped.concat())
        });
        let Some((instance, skipped)) = found else { return Ok(None) };
        let Some((files, ready_at)) = self.files_of(id).await.zip(instance.ready_at) else { return Ok(None) };
        let ready = (ready_at.0 / 1000).cast_signed();
        let listing = (Arc::clone(&files), skipped.clone());
        let written = blocking(move || Ok(listing.0.written(ready, &listing.1))).await?;

        let known = self.minded.lock().get(&id).and_then(|it| it.serves_since);
        // The cluster learns a moment late that an instance serves. A worker works from its start.
        let guessed = Duration::from_millis(ready_at.0.saturating_sub(1000));
        let since = if instance.is_task { Duration::ZERO } else { known.unwrap_or(guessed) };
        let writer = self.consensus.with_state(|state| state.writer(id).cloned());
        let Writer { base, data: noted, .. } = writer.unwrap_or_default();
        let was_noted = |path: &String| noted.iter().any(|known| known == path || known == RESTORED);
        let is_data = |it: &&WrittenPath| it.changed_at >= since || it.has_key || was_noted(&it.path);
        let mut data: Vec<_> =
            written.paths.iter().filter(is_data).map(|it| it.path.clone()).take(DATA_PATHS_MAX).collect();
        data.sort();
        if data.is_empty() && written.is_partial {
            data.clone_from(&noted);
        }
        if data != noted {
            self.report_outside(id, OutsideStep::Note(data.clone())).await?;
        }
        let has_unlisted = written.unlisted_at >= Some(since);
        let is_as_inherited = base.is_some()
            && known.is_some()
            && !written.is_partial
            && written.paths.iter().all(|it| it.changed_at < since);
        let has_own = !data.is_empty() && !is_as_inherited;
        Ok(Some(Look { files, written, ready, skipped, data, has_unlisted, has_own }))
    }

    async fn store_ended(&self, id: InstanceId) -> Result<(), VolumeError> {
        match self.note(id, Vec::new()).await? {
            Some(look) => self.store_look(id, look).await,
            None => Ok(()),
        }
    }

    pub(super) async fn store_look(&self, id: InstanceId, look: Look) -> Result<(), VolumeError> {
        let Look { files, written, ready, skipped, data, has_unlisted, has_own } = look;
        // What it has inherited must not replace what another instance has made of that.
        if !has_own && !data.is_empty() && self.consensus.with_state(|state| state.is_behind(id)) {
            return Ok(());
        }
        let storing = Arc::clone(&self.minded.lock().entry(id).or_default().storing);
        let _alone = storing.lock().await;
        // An heir that has removed its files must leave that too.
        let is_known = self.consensus.with_state(|state| state.writer(id).is_some());
        let is_start_only = data.is_empty() && !written.is_partial;
        // Thousands of tenants would each store what their start makes.
        let is_tenant = self.with_minded(id, |it| it.instance.tenant.is_some()) == Some(true);
        if is_start_only && !has_unlisted && !is_known && (written.paths.is_empty() || is_tenant) {
            return Ok(());
        }

        let bytes_max = if is_start_only { START_FILES_BYTES_MAX } else { u64::from(SIZE_MB_MAX) << 20 };
        let directory = self.own_directory()?.to_owned();
        let disk = self.disk.clone();
        let (reader, writer) = io::pipe()?;
        let writing = blocking(move || files.pack(&written, ready, &skipped, writer));
        let reading = blocking(move || muster_volume::import(reader, bytes_max, &directory, &disk));
        let draft = match tokio::join!(writing, reading) {
            // A broken pipe only means that the reader has stopped, which says why.
            (Err(error), _) if error.kind() != ErrorKind::BrokenPipe => return Err(error.into()),
            (_, Err(error)) if is_start_only && !has_unlisted && error.kind() == ErrorKind::InvalidData => {
                return Ok(());
            }
            (_, draft) => draft?,
        };

        if !is_known {
            self.report_outside(id, OutsideStep::Note(data)).await?;
        }
        let found = self.consensus.with_state(|state| {
            let (volume, known) = state.outside_for(id)?;
            let base = state.writer(id)?.base;
            let latest = known.history.latest().map(|latest| latest.content);
            Some((volume, latest.filter(|latest| Some(latest.manifest) == base)))
        });
        let (volume, own) = found.ok_or(VolumeError::Busy("its volume has just been deleted"))?;
        let base = match own {
            Some(content) => Some(Arc::new(self.base(content).await?)),
            None => None,
        };
        match self.upload(volume, draft, base).await? {
            Some(upload) => self.report_outside(id, OutsideStep::Leave(upload.content)).await,
            None => Ok(()),
        }
    }

    pub(super) async fn report_outside(&self, id: InstanceId, step: OutsideStep) -> Result<(), VolumeError> {
        self.commit(Command::Outside { instance: id, step }).await
    }
}

fn report_loss(engine: &dyn Engine, id: InstanceId, error: &VolumeError) {
    let why = error.text();
    tracing::warn!(instance = %id, why, "the files that an instance has outside of volumes cannot be stored");
    engine.remark(
        id,
        format!("what it has written outside of volumes cannot be stored, and ends with it: {why}"),
    );
}
