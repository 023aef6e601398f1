//! Instances as child processes, for hosts without Docker. Unlike containers they have no memory or CPU limit and no
//! file system of their own. They end with the node, so all information about them is kept in memory.
//!
//! [`spawn`] starts processes on a thread of its own. [`reaper`] handles the output and the end of each process, and
//! [`strays`] kills the processes that it leaves behind.

mod directory;
mod grace;
mod health;
mod reaper;
mod repair;
mod spawn;
mod strays;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use muster_core::functions::{EngineKind, Source, Spec};
use muster_core::ids::{ClusterId, FunctionName, InstanceId, NodeId, PackageDigest};
use muster_core::units::{Millis, Timestamp};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::engine::Engine;
use crate::error::EngineError;
use crate::guard::{self, Guard, Site};
use crate::health::Health;
use crate::instance::{Launch, LocalInstance, RunState};
use crate::listening::ListeningPorts;
use crate::logs::{LogRead, LogStream, Origin, Store};
use crate::package::parts::Parts;
use crate::package::{self, ENTRIES_MAX, PackageError, StoredPackage};
use crate::paging::Processes;
use crate::secrets;
use crate::waking::Waking;
use directory::Directory;
use reaper::Child;
use spawn::Request;
pub(crate) use strays::pause_without_node;
use strays::{Killed, Mark};

/// The most instances, including ended ones. Each takes memory for its output, and a folder.
pub(crate) const PROCESSES_MAX: usize = EngineKind::Process.instances_max().expect("it has a limit");
/// The most launches that wait for the spawning thread, which needs milliseconds for each.
const QUEUE_MAX: usize = 64;
/// The folder for unpacked packages, in the engine's folder.
const PACKAGES_DIR: &str = "packages";
const PARTS_DIR: &str = "parts";
/// The suffix of folders that are incomplete or being removed.
const PARTIAL: &str = ".partial";
/// A process that has not ended this long after SIGKILL hangs in the kernel.
const KILL_DEADLINE: Duration = Duration::from_secs(10);

/// Runs instances as children of this process. Each has its own process group, a free port on 127.0.0.1, an environment
/// of its own, and an empty working folder, which is removed with the instance. An instance of a package runs in its
/// own copy of the package instead.
///
/// A program without a `/` in its name is looked up in the PATH. Other relative paths of programs are relative to the
/// node's working folder. Relative paths in arguments are relative to the instance's working folder.
///
/// If the node ends for any reason, the kernel kills its instances. Processes that an instance has started end with the
/// instance or the node, also in groups and sessions of their own.
#[derive(Debug)]
pub struct ProcessEngine {
    cluster: ClusterId,
    node: NodeId,
    table: Arc<Table>,
    requests: mpsc::Sender<Request>,
    /// The instances that were killed with the previous run of the node.
    earlier: Killed,
    guard: Option<Guard>,
}

/// The instances by id, shared with the spawning thread.
#[derive(Debug)]
struct Table {
    work_dir: PathBuf,
    logs: Store,
    children: Mutex<BTreeMap<InstanceId, Arc<Child>>>,
    directories: Mutex<BTreeMap<InstanceId, Directory>>,
    changes: Arc<Notify>,
    /// The dependencies of each unpacked package that has some. Locked while packages are unpacked or removed.
    unpacking: Mutex<BTreeMap<PackageDigest, PackageDigest>>,
    parts: Parts,
    secrets: secrets::Folders,
    /// The program that serves HTTP for functions without a server.
    adapter: OnceLock<PathBuf>,
    /// Gets the instances that have ended.
    ended: mpsc::Sender<strays::Ended>,
}

impl Table {
    fn get(&self, instance: InstanceId) -> Option<Arc<Child>> {
        self.children.lock().get(&instance).cloned()
    }

    fn packages_dir(&self) -> PathBuf {
        self.work_dir.join(PACKAGES_DIR)
    }

    /// The folder of an unpacked package.
    fn package(&self, package: PackageDigest) -> PathBuf {
        self.packages_dir().join(package.hex())
    }

    fn folder(&self, instance: InstanceId) -> PathBuf {
        self.work_dir.join(instance.to_string())
    }
}

impl ProcessEngine {
    /// Must be called inside a tokio runtime. `work_dir` must not be used otherwise: folders of earlier instances in it
    /// are removed.
    pub fn new(
        cluster: ClusterId,
        node: NodeId,
        work_dir: impl Into<PathBuf>,
        logs: Store,
    ) -> Result<ProcessEngine, EngineError> {
        let work_dir = work_dir.into();
        let failed = |error: io::Error| EngineError::Refused {
            operation: "prepare the directory of the process engine",
            source: error.into(),
        };
        let earlier = prepare(&work_dir).map_err(failed)?;
        let parts = Parts::open(work_dir.join(PARTS_DIR), false).map_err(failed)?;
        let table = Table {
            secrets: secrets::Folders::of_processes(cluster, node),
            work_dir,
            logs,
            children: Mutex::default(),
            directories: Mutex::default(),
            changes: Arc::new(Notify::new()),
            unpacking: Mutex::default(),
            parts,
            adapter: OnceLock::new(),
            ended: strays::start(),
        };
        let table = Arc::new(table);
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        spawn::start_thread(table.clone(), queue).map_err(|error| EngineError::Refused {
            operation: "start the thread that spawns processes",
            source: error.into(),
        })?;
        Ok(ProcessEngine { cluster, node, table, requests, earlier, guard: None })
    }

    /// Sets the path of `muster-adapter`. Without this, it is looked for beside the running program. Call it before the
    /// first launch.
    #[must_use]
    pub fn with_adapter(self, path: PathBuf) -> Self {
        let _first = self.table.adapter.set(path);
        self
    }

    /// Without a guard, instances keep running while their node is stopped or hangs.
    #[must_use]
    pub fn with_guard(mut self, guard: Option<Guard>) -> Self {
        self.guard = guard;
        self
    }

    async fn set_paused(&self, instance: InstanceId, paused: bool) {
        if let Some(child) = self.table.get(instance) {
            child.set_paused(paused).await;
        }
    }
}

impl Drop for ProcessEngine {
    fn drop(&mut self) {
        let children = self.table.children.lock();
        for child in children.values() {
            child.signal(Signal::SIGKILL);
        }
        strays::kill_all(children.iter().map(|(instance, child)| (*instance, child.mark)));
    }
}

#[async_trait::async_trait]
impl Engine for ProcessEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Process
    }

    async fn prove(&self, volume: Option<&crate::Mount>) -> Result<crate::Proven, EngineError> {
        if let Some(volume) = volume.filter(|volume| volume.is_device) {
            let refused =
                |error: io::Error| EngineError::Refused { operation: "mount a volume", source: error.into() };
            volumes::try_mount(&volume.source).await.map_err(refused)?;
        }
        Ok(crate::Proven::default())
    }

    async fn launch(&self, launch: &Launch) -> Result<SocketAddr, EngineError> {
        assert_eq!((launch.cluster, launch.node), (self.cluster, self.node), "a launch for another node");
        let operation = "spawn the process";
        if launch.is_guarded() {
            self.earlier.reaped().await;
        }
        let mut directory = None;
        if let Some(package) = launch.spec.source.package.filter(|it| self.table.package(*it).is_dir())
            && self.table.get(launch.instance).is_none()
        {
            let failed = |error: io::Error| EngineError::Refused {
                operation: "copy the package",
                source: error.into(),
            };
            directory = Some(self.table.new_directory(package, launch.file_time).await.map_err(failed)?);
        }
        let (reply, answer) = oneshot::channel();
        let gone = || EngineError::Unexpected { operation, problem: "the spawning thread has exited".into() };
        self.requests.send(Request { launch: launch.clone(), directory, reply }).await.map_err(|_| gone())?;
        answer.await.map_err(|_| gone())?
    }

    async fn first_content(
        &self,
        launch: &Launch,
        path: &str,
        mut out: File,
    ) -> Result<Option<File>, EngineError> {
        let layers: Vec<_> =
            launch.spec.source.package.map(|package| self.table.package(package)).into_iter().collect();
        let path = PathBuf::from(path);
        let write = move || io::Result::Ok(crate::volumes::archive(&layers, &path, &mut out)?.then_some(out));
        let written =
            tokio::task::spawn_blocking(write).await.unwrap_or_else(|panicked| Err(panicked.into()));
        written.map_err(|error| EngineError::Refused { operation: "read the package", source: error.into() })
    }

    async fn files(&self, instance: InstanceId, _spec: &Spec) -> Option<crate::InstanceFiles> {
        let processes = self.processes(instance).await?;
        let home = self.table.folder(instance);
        let package = self.table.directories.lock().get(&instance).map(|own| own.0.clone());
        let open = move || crate::InstanceFiles::of_process(&processes, &home, package.as_deref());
        tokio::task::spawn_blocking(open).await.ok()?.ok()
    }

    async fn reach_loopback(&self, _instance: InstanceId, listener: SocketAddr) -> Option<SocketAddr> {
        Some(listener)
    }

    async fn listening(&self, instance: InstanceId) -> Option<ListeningPorts> {
        let child = self.table.get(instance)?;
        // It reads many small files.
        let addresses = tokio::task::spawn_blocking(move || child.listening()).await.ok()?;
        Some(ListeningPorts { addresses, ..ListeningPorts::default() })
    }

    async fn check_health(&self, instance: InstanceId, command: &[String]) -> Health {
        match self.table.get(instance).as_deref() {
            Some(Child { surroundings: Some(surroundings), .. }) => surroundings.check(command).await,
            _ => Health::Unknown,
        }
    }

    async fn list(&self) -> Result<Vec<LocalInstance>, EngineError> {
        let running = |(instance, child): (&InstanceId, &Arc<Child>)| LocalInstance {
            instance: *instance,
            generation: child.origin.generation,
            function: child.origin.function.clone(),
            state: child.exit().map_or(RunState::Running { addr: child.addr }, RunState::Exited),
            paused: child.is_paused(),
        };
        Ok(self.table.children.lock().iter().map(running).collect())
    }

    async fn stop(&self, instance: InstanceId, grace: Millis) -> Result<(), EngineError> {
        self.stop_and(instance, grace, Box::pin(async {})).await
    }

    async fn stop_and(
        &self,
        instance: InstanceId,
        grace: Millis,
        ended: BoxFuture<'_, ()>,
    ) -> Result<(), EngineError> {
        let Some(child) = self.table.get(instance) else { return Ok(()) };
        child.terminate();
        if grace > Millis::ZERO {
            child.set_paused(false).await;
        }
        if !child.ends_within(grace.to_duration()).await {
            child.kill_after(grace.to_duration());
            if !child.ends_within(KILL_DEADLINE).await {
                return Err(EngineError::Deadline { operation: "kill the process" });
            }
        }
        if child.is_guarded {
            // Processes outside of its group are otherwise killed in the background, and could write beside its replacement.
            let marked = [(instance, child.mark)];
            let _runtime_has_ended = tokio::task::spawn_blocking(move || strays::kill_all(marked)).await;
            if child.is_killed() {
                Killed::now(marked.to_vec()).reaped().await;
            }
        }
        ended.await;
        // This blocks only briefly, since the folder has few files.
        if let Err(error) = std::fs::remove_dir_all(self.table.folder(instance)) {
            tracing::warn!(%instance, %error, "the working directory of an instance cannot be removed");
        }
        self.table.secrets.remove(instance);
        let directory = self.table.directories.lock().remove(&instance);
        let _runtime_has_ended = tokio::task::spawn_blocking(move || drop(directory)).await;
        self.table.children.lock().remove(&instance);
        Ok(())
    }

    async fn pause(&self, instance: InstanceId) -> Result<(), EngineError> {
        self.set_paused(instance, true).await;
        Ok(())
    }

    fn guard(&self) -> Option<&Guard> {
        self.guard.as_ref()
    }

    async fn start_guard(&self, guard: &Guard) -> Result<(), EngineError> {
        guard.spawn(&Site::Processes(std::path::absolute(&self.table.work_dir).map_err(guard::unreached)?))
    }

    async fn processes(&self, instance: InstanceId) -> Option<Processes> {
        let child = self.table.get(instance)?;
        let pids = tokio::task::spawn_blocking(move || child.pids()).await.ok()??;
        Some(Processes { pids, cgroup: None })
    }

    async fn resume(&self, instance: InstanceId) -> Result<(), EngineError> {
        Waking::prepare(self.processes(instance).await).await.run_workers().await;
        self.set_paused(instance, false).await;
        Ok(())
    }

    fn changes(&self) -> Arc<Notify> {
        self.table.changes.clone()
    }

    async fn has_package(&self, source: &Source) -> Result<bool, EngineError> {
        Ok(source.package.is_some_and(|package| self.table.package(package).is_dir()))
    }

    async fn take_package(&self, source: &Source, stored: &StoredPackage) -> Result<(), EngineError> {
        let Some(package) = source.package else {
            return Err(EngineError::WrongEngine { engine: EngineKind::Process });
        };
        if source.command().is_none() {
            return Err(EngineError::WrongEngine { engine: EngineKind::Process });
        }
        let table = Arc::clone(&self.table);
        let stored = stored.clone();
        let unpacking = tokio::task::spawn_blocking(move || {
            // One at a time, so that two calls cannot unpack the same package.
            let mut dependencies = table.unpacking.lock();
            unpack(&table, package, &stored, false)?;
            dependencies.extend(stored.dependencies.map(|(digest, _)| (package, digest)));
            Ok(())
        });
        let unpacked = unpacking.await.map_err(|_panicked| EngineError::Unexpected {
            operation: "unpack the package",
            problem: "it panicked".into(),
        })?;
        unpacked.map_err(|source| EngineError::BadPackage { package, source })
    }

    fn can_repair_package(&self, package: PackageDigest) -> bool {
        let is_dependency =
            || self.table.unpacking.try_lock().is_some_and(|all| all.values().any(|it| *it == package));
        self.table.package(package).is_dir() || is_dependency()
    }

    async fn repair_package(
        &self,
        package: PackageDigest,
        stored: &StoredPackage,
    ) -> Result<usize, EngineError> {
        let table = Arc::clone(&self.table);
        let stored = stored.clone();
        let repaired = tokio::task::spawn_blocking(move || table.repair(package, &stored)).await;
        repaired
            .unwrap_or_else(|panicked| Err(io::Error::other(panicked).into()))
            .map_err(|source| EngineError::BadPackage { package, source })
    }

    async fn retain_packages(&self, packages: &BTreeSet<PackageDigest>) -> Result<(), EngineError> {
        let table = Arc::clone(&self.table);
        let mut keep = packages.clone();
        let removing = tokio::task::spawn_blocking(move || {
            let mut dependencies = table.unpacking.lock();
            let running: BTreeSet<_> =
                table.children.lock().values().filter_map(|child| child.package).collect();
            dependencies.retain(|package, _| keep.contains(package) || running.contains(package));
            keep.extend(dependencies.values());
            let entries = match std::fs::read_dir(table.packages_dir()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                // Copies stay as long as their package.
                let digest =
                    entry.path().file_stem().and_then(|stem| PackageDigest::from_hex(stem.to_str()?));
                let children = table.children.lock();
                let used = children.values().any(|child| child.package.is_some() && child.package == digest);
                if used || digest.is_some_and(|digest| keep.contains(&digest)) {
                    continue;
                }
                let removed = table.packages_dir().join(format!("{}{PARTIAL}", entry.file_name().display()));
                std::fs::rename(entry.path(), &removed)?;
                drop(children);
                package::remove(&removed)?;
            }
            table.parts.retain(|package| table.package(package).is_dir())
        });
        let removed = removing.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        let operation = "remove the directory of a package";
        removed.map_err(|error| EngineError::Refused { operation, source: error.into() })
    }

    async fn output(&self, instance: InstanceId) -> Result<Vec<u8>, EngineError> {
        let child = self.table.get(instance).ok_or(EngineError::NoSuchInstance { instance })?;
        Ok(child.output())
    }

    fn remark(&self, instance: InstanceId, text: String) {
        if let Some(child) = self.table.get(instance) {
            self.table.logs.remark(child.origin.clone(), text);
        }
    }

    async fn limited_processes(&self, _instance: InstanceId) -> Option<Processes> {
        None
    }

    async fn logged(&self, function: &FunctionName) -> Result<Vec<Origin>, EngineError> {
        let running = self.table.children.lock().values().map(|child| child.origin.clone()).collect();
        Ok(self.table.logs.list_with(function, running).await)
    }

    async fn logs(
        &self,
        function: &FunctionName,
        instance: InstanceId,
        read: LogRead,
    ) -> Result<LogStream, EngineError> {
        let found = self.table.logs.read(function, instance, read).await;
        found.ok_or(EngineError::NoSuchInstance { instance })
    }

    async fn retain_logs(&self, functions: BTreeMap<FunctionName, Timestamp>) {
        self.table.logs.retain(functions).await;
    }

    async fn remove_logs(&self, origin: Origin) {
        self.table.logs.remove(origin).await;
    }
}

/// Unpacks a package to a partial folder and renames this when it is complete.
fn unpack(
    table: &Table,
    package: PackageDigest,
    stored: &StoredPackage,
    is_dependency: bool,
) -> Result<(), PackageError> {
    let folder = table.package(package);
    if folder.is_dir() {
        return Ok(());
    }
    if let Some((digest, dependencies)) = &stored.dependencies {
        unpack(table, *digest, dependencies, true)?;
    }
    let partial = table.packages_dir().join(format!("{}{PARTIAL}", package.hex()));
    if partial.exists() {
        package::remove(&partial)?;
    }
    std::fs::create_dir_all(&partial)?;
    let disk = table.logs.disk().of(&partial);
    let shared = stored.dependencies.as_ref().map(|(digest, _)| *digest);
    let fill = || {
        let unpack = |stored: &StoredPackage, to: &Path| package::unpack(stored, to, &disk);
        match stored.parts() {
            None => unpack(stored, &partial)?,
            Some(parts) => table.parts.assemble(package, &parts, &partial, ENTRIES_MAX as u64, unpack)?,
        }
        if stored.pieces.is_some() && !is_dependency {
            package::change_times(&partial, 0, stored.time)?;
        }
        shared.iter().try_for_each(|digest| link_missing(&partial, &Path::new("..").join(digest.hex())))?;
        package::check_links(&partial, shared.map(|digest| table.package(digest)).as_deref())?;
        package::protect(&partial)?;
        Ok(package::set_time(&partial, stored.time)?)
    };
    match fill() {
        Ok(()) => Ok(std::fs::rename(&partial, &folder)?),
        Err(error) => {
            // Return the first error. The next attempt or start removes what remains.
            let _remains = package::remove(&partial);
            Err(error)
        }
    }
}

/// Adds links to a package's folder for what it lacks of `shared`, which is a path relative to that folder.
fn link_missing(folder: &Path, shared: &Path) -> io::Result<()> {
    std::fs::read_dir(folder.join(shared))?.try_for_each(|entry| {
        let entry = entry?;
        let up = Path::new("..");
        let own = folder.join(entry.file_name());
        let target = shared.join(entry.file_name());
        match own.symlink_metadata() {
            Ok(found) if found.is_dir() && entry.file_type()?.is_dir() => {
                link_missing(&own, &up.join(target))
            }
            Ok(_) => Ok(()),
            Err(_) => std::os::unix::fs::symlink(target, own),
        }
    })
}

/// Creates the folder, and removes the folders of earlier instances and packages from it. Returns those instances that had volumes.
fn prepare(work_dir: &Path) -> io::Result<Killed> {
    std::fs::create_dir_all(work_dir)?;
    // Packages are unpacked again, since a power cut may have damaged the existing folders.
    match package::remove(&work_dir.join(PACKAGES_DIR)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut earlier = Vec::new();
    for entry in std::fs::read_dir(work_dir)? {
        let entry = entry?;
        let left_behind = entry.file_name().to_str().and_then(|name| name.parse::<InstanceId>().ok());
        if let Some(instance) = left_behind {
            earlier.extend(Mark::recorded_in(&entry.path()).map(|mark| (instance, mark)));
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(Killed::now(earlier))
}
