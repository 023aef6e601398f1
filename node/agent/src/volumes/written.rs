//! Asks the hosts of a function what its instances have written outside of volumes, and whether that can be [kept](super::kept).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use muster_api::{UnsavedFiles, UnsavedPath};
use muster_core::functions::Spec;
use muster_core::ids::{FunctionName, InstanceId};
use muster_core::instances::Phase;
use muster_core::nodes::Condition;
use muster_core::{ClusterState, Rejection};
use muster_engine::{InstanceFiles, Written};
use muster_net::rpc::{Codec, Endpoint, Router};
use serde::{Deserialize, Serialize};

use super::{HostVolumes, Volumes, blocking, space_for_copies};

const WRITTEN: Endpoint<Question, Result<Report, String>> =
    Endpoint::new("/peer/volumes/2/written", 8 << 10, Codec::json(), Codec::json());
/// The host of an instance [notes](HostVolumes::note) its data.
const NOTE: Endpoint<Question, ()> =
    Endpoint::new("/peer/volumes/1/note", 8 << 10, Codec::json(), Codec::json());
/// A deployment waits no longer for a host. What it drops unnoticed is set aside.
const NOTED_WITHIN: Duration = Duration::from_secs(4);
/// To measure the files that are to be kept, a host visits all of them.
const MEASURE_LIMIT: Duration = Duration::from_secs(20);
/// This many of a function's instances are asked, the oldest first.
const INSTANCES_MAX: usize = 32;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Question {
    instance: InstanceId,
    /// Paths that are measured instead of listed.
    keep: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Report {
    written: Written,
    kept_bytes: Vec<u64>,
    room_mb: Option<u64>,
}

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&WRITTEN, host, async |host, _, question| Ok(host.examine_files(question).await));
    router.add(&NOTE, host, async |host, _, question| {
        host.note_for(question).await;
        Ok(())
    });
}

impl Volumes {
    /// Has the hosts commit what data the instances of an app, its workers and its accessories have outside of volumes.
    /// `next`: the spec that is about to be deployed.
    pub async fn note_outside(&self, app: &FunctionName, next: Option<&Spec>) {
        let host = &self.0;
        let state = host.consensus.cluster_state();
        let mut asked = Vec::new();
        for name in state.functions.parts_of(app).iter().chain([app]) {
            let minded =
                replaced(&state, name).into_iter().filter(|id| host.with_minded(*id, |_| ()).is_some());
            asked.extend(minded.take(INSTANCES_MAX));
        }
        let ask = async |instance: &InstanceId| {
            let keep = next.map(|spec| spec.paths_kept_from(*instance)).unwrap_or_default();
            let question = Question { instance: *instance, keep };
            host.ask_host_of(*instance, &NOTE, &question, NOTED_WITHIN, host.note_for(question.clone())).await
        };
        join_all(asked.iter().map(ask)).await;
    }

    /// What the instances of a function have written. Those whose hosts do not respond within `limit` are `unknown`.
    pub async fn written_outside(&self, function: &FunctionName, limit: Duration) -> UnsavedFiles {
        let host = &self.0;
        let mut asked = host.consensus.with_state(|state| replaced(state, function));
        asked.truncate(INSTANCES_MAX);
        let ask = |instance: InstanceId| async move {
            (instance, host.ask_about_files(Question { instance, keep: Vec::new() }, limit).await)
        };
        let responses = join_all(asked.into_iter().map(ask)).await;
        let state = host.consensus.cluster_state();
        let remaining = replaced(&state, function);
        let mut listings = Vec::new();
        let mut unknown = out_of_reach(&state, function);
        for (instance, response) in responses {
            match response {
                Ok(report) => listings.push((instance, report.written)),
                Err(_) if remaining.contains(&instance) => unknown.push(instance),
                Err(_has_stopped_meanwhile) => {}
            }
        }
        let mut files = summed(listings);
        files.unknown.extend(unknown.iter().map(InstanceId::to_string));
        files
    }

    /// Like [`written_outside`](Self::written_outside), for a deployment that moves the files at `paths` into new volumes.
    ///
    /// # Errors
    /// If they cannot be taken.
    pub async fn check_keep(
        &self,
        function: &FunctionName,
        paths: Vec<String>,
    ) -> Result<UnsavedFiles, Rejection> {
        let state = self.0.consensus.cluster_state();
        if state.functions.get(function.as_str()).is_some_and(|it| it.tenancy().is_some()) {
            let why =
                format!("`{function}` has tenants, whose volumes always begin with the package's files");
            return Err(Rejection::Conflict(why));
        }
        let mut instances = replaced(&state, function);
        if instances.len() > 1 {
            self.note_outside(function, None).await;
            let noted = self.0.consensus.cluster_state();
            if instances.iter().any(|id| noted.has_data(*id)) {
                instances.retain(|id| noted.has_data(*id));
            }
        }
        let instance = match instances[..] {
            [instance] => instance,
            [] => {
                let why = format!("`{function}` has no instance whose files could be taken: invoke it first");
                return Err(Rejection::Conflict(why));
            }
            _ => {
                return Err(Rejection::Conflict(format!(
                    "`{function}` has {} instances, each with files of its own, but a volume can begin with those of only one: \
                     deploy the same code with `scaling.max = 1` first, which sets the others' files aside",
                    instances.len()
                )));
            }
        };
        let asked = self.0.ask_about_files(Question { instance, keep: paths }, MEASURE_LIMIT).await;
        let report = asked.map_err(|why| Rejection::Conflict(format!("instance {instance}: {why}")))?;
        let mut files = summed([(instance, report.written)]);
        files.kept_from = Some(instance.to_string());
        files.kept_bytes = report.kept_bytes;
        files.room_mb = report.room_mb;
        Ok(files)
    }
}

impl HostVolumes {
    /// `None` if the instance does not run on this host, or its engine cannot reach its files.
    pub(super) async fn files_of(&self, id: InstanceId) -> Option<Arc<InstanceFiles>> {
        let stopping = || self.minded.lock().get(&id)?.files.clone();
        if let Some(files) = stopping() {
            return Some(files);
        }
        let state = self.consensus.cluster_state();
        let instance = state.instances.get(id)?;
        let function = state.minded(id).map(|it| it.function);
        let function =
            function.or_else(|| state.functions.get(instance.function.as_str()).map(|it| &**it))?;
        let version = function.version(instance.version).unwrap_or(function.current());
        let opened = self.engines.get()?.get(&instance.engine)?.files(id, &version.spec).await;
        opened.map(Arc::new).or_else(stopping)
    }

    /// `own` gives the response if the instance is on this host. `None` if its host does not respond within `limit`.
    pub(super) async fn ask_host_of<Q: Sync, R: Send>(
        &self,
        instance: InstanceId,
        endpoint: &Endpoint<Q, R>,
        question: &Q,
        limit: Duration,
        own: impl Future<Output = R>,
    ) -> Option<R> {
        let node = self.consensus.with_state(|state| state.instances.get(instance).map(|it| it.node))?;
        if node == self.node {
            return tokio::time::timeout(limit, Box::pin(own)).await.ok();
        }
        endpoint.call(&self.peer(node)?, question, limit).await.ok()
    }

    async fn ask_about_files(&self, question: Question, limit: Duration) -> Result<Report, String> {
        let own = self.examine_files(question.clone());
        let response = self.ask_host_of(question.instance, &WRITTEN, &question, limit, own).await;
        response.unwrap_or_else(|| Err("its host does not respond".to_owned()))
    }

    async fn note_for(&self, question: Question) {
        let _the_last_note_counts = self.note(question.instance, question.keep).await;
    }

    async fn examine_files(&self, question: Question) -> Result<Report, String> {
        let Question { instance, keep } = question;
        let files = self.files_of(instance).await.ok_or("its host cannot reach its files")?;
        let ready_at = self.consensus.with_state(|state| state.instances.get(instance)?.ready_at);
        let ready = ready_at.map_or(0, |at| at.0 / 1000).cast_signed();
        let disk = self.disk.clone();
        let directory = self.directory.clone();
        let has_images = self.has_images.load(Ordering::Relaxed);
        let examining = blocking(move || {
            let mut kept_bytes = Vec::new();
            for path in &keep {
                let measured = files.measure(path);
                kept_bytes.push(measured.map_err(|why| io::Error::other(format!("`{path}`: {why}")))?);
            }
            let mut room_mb = None;
            if !keep.is_empty() {
                // The files are staged, and then stored as a snapshot.
                let total_bytes = kept_bytes.iter().copied().fold(0, u64::saturating_add);
                disk.room_for(total_bytes.saturating_mul(2))?;
                let space = space_for_copies(&disk, &directory)?;
                let left_bytes = space.free_bytes.saturating_sub(space.reserved_bytes + total_bytes);
                // An image also has the tables and the journal of its file system.
                room_mb = has_images.then_some((left_bytes / 9 * 8) >> 20);
            }
            Ok(Report { written: files.written(ready, &keep), kept_bytes, room_mb })
        });
        examining.await.map_err(|error| error.to_string())
    }
}

/// The instances whose files a deployment erases, the oldest first. Those of an alias or a version's number stay.
fn replaced(state: &ClusterState, function: &FunctionName) -> Vec<InstanceId> {
    let mut instances: Vec<_> = state.instances.of_function(function.as_str()).collect();
    instances.retain(|(_, it)| it.phase == Phase::Ready && !it.is_one_off() && !it.by_version);
    instances.sort_by_key(|(_, instance)| instance.generation);
    instances.into_iter().map(|(id, _)| id).collect()
}

/// The instances of the current version that may still run on a host that is down. After a deployment they cannot return.
fn out_of_reach(state: &ClusterState, function: &FunctionName) -> Vec<InstanceId> {
    let current = state.functions.get(function.as_str()).map(|it| it.current().number);
    let lost = state.instances.iter().filter(|(_, it)| {
        it.phase == Phase::Lost
            && it.function == *function
            && Some(it.version) == current
            && it.ready_at.is_some()
            && state.nodes.get(it.node).is_some_and(|node| node.condition == Condition::Down)
    });
    lost.map(|(id, _)| id).take(INSTANCES_MAX).collect()
}

fn summed(listings: impl IntoIterator<Item = (InstanceId, Written)>) -> UnsavedFiles {
    let mut files = UnsavedFiles::default();
    let mut by_path = BTreeMap::<String, UnsavedPath>::new();
    for (instance, listing) in listings {
        if listing.is_partial {
            files.unknown.push(instance.to_string());
        }
        for found in listing.paths {
            let sum = by_path.entry(found.path.clone()).or_default();
            sum.path = found.path;
            sum.files += found.files;
            sum.bytes = sum.bytes.saturating_add(found.bytes);
        }
    }
    files.paths = by_path.keys().cloned().collect();
    files.sizes = by_path.into_values().collect();
    files
}
