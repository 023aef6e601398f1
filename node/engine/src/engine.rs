//! The interface of all engines.

use crate::{InstanceFiles, Mount, VolumeUser};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use muster_core::functions::{EngineKind, ImageDigest, PinnedImage, Source, Spec};
use muster_core::ids::{FunctionName, InstanceId, PackageDigest};
use muster_core::load::cpu::CpuTimes;
use muster_core::units::{Millis, Timestamp};
use muster_hostnet::{Finding, Reach};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::activity::Activity;
use crate::cpu::CpuSource;
use crate::error::EngineError;
use crate::guard::Guard;
use crate::health::Health;
use crate::images::{Declared, WantedImage};
use crate::instance::{Launch, LocalInstance, Progress};
use crate::listening::ListeningPorts;
use crate::logs::{LogRead, LogStream, Origin};
use crate::package::StoredPackage;
use crate::paging::{Pages, Processes, SwapRule};
use crate::readiness;

/// The most bytes that [`Engine::output`] returns: enough for a stack trace, and few enough to keep in memory for each
/// process.
pub const OUTPUT_MAX: usize = 64 * 1024;

/// The most files and connections that an instance may have open.
pub(crate) const OPEN_FILES_MAX: u64 = 4096;

/// What a trial of an engine has shown.
#[derive(Clone, Debug, Default)]
pub struct Proven {
    /// What works, for operators.
    pub facts: Vec<String>,
    /// See [`Engine::limitations`].
    pub limitations: Vec<Finding>,
}

/// Runs instances on this host for one node of one cluster. Every call is idempotent and has a time limit. If the
/// future of a call is dropped, [`Engine::list`] shows everything that the call has left.
#[async_trait::async_trait]
pub trait Engine: Send + Sync + Debug {
    fn kind(&self) -> EngineKind;

    /// The protections that the engine usually gives and this host does not allow, for operators.
    fn limitations(&self) -> Vec<String> {
        Vec::new()
    }

    /// Takes the steps of a launch that depend on the host and not on a function, and undoes them. `volume` is mounted too.
    async fn prove(&self, _volume: Option<&Mount>) -> Result<Proven, EngineError> {
        Ok(Proven::default())
    }

    /// Creates and starts an instance, and returns the address where it will listen. If the instance exists already,
    /// returns its address, so a launch can be repeated after a lost reply. Returns [`EngineError::Exited`] if the
    /// instance has ended. The caller limits how many launches run at once.
    async fn launch(&self, launch: &Launch) -> Result<SocketAddr, EngineError>;

    /// Whom the files of a launch's volumes must belong to.
    async fn volume_user(&self, _launch: &Launch, _is_shared: bool) -> Result<VolumeUser, EngineError> {
        Ok(VolumeUser::of_node())
    }

    /// The id of the user as whom the image of a launch starts. `None` if it is unknown, or if that user need not own a file to
    /// write to it.
    async fn image_user(&self, _launch: &Launch) -> Result<Option<u32>, EngineError> {
        Ok(None)
    }

    /// Writes what the package or image of a launch has at the path of a volume to `out`, as a tar. Returns `None` if it has
    /// nothing there.
    async fn first_content(
        &self,
        _launch: &Launch,
        _path: &str,
        _out: File,
    ) -> Result<Option<File>, EngineError> {
        Ok(None)
    }

    /// The directories to which an instance with this spec can write, also while it is paused. `None` if it has ended, or the
    /// engine cannot reach them.
    async fn files(&self, _instance: InstanceId, _spec: &Spec) -> Option<InstanceFiles> {
        Some(InstanceFiles::default())
    }

    /// Waits until an instance can serve requests; see [`readiness::wait_ready`].
    async fn wait_ready(
        &self,
        addr: SocketAddr,
        path: Option<&str>,
        deadline: Instant,
    ) -> Result<(), readiness::NotReady> {
        readiness::wait_ready(addr, path, deadline).await
    }

    /// Sends the startup probe to an instance that accepts connections; see [`readiness::first_response`].
    async fn first_response(&self, addr: SocketAddr, deadline: Instant) -> Result<u16, readiness::NotReady> {
        readiness::first_response(addr, deadline).await
    }

    /// Whether a probe shows that an instance skips unread request bodies. False also if it fails or closes the connection.
    /// The caller must limit the time.
    async fn skips_bodies(&self, addr: SocketAddr) -> bool {
        crate::reuse_probe::skips_bodies(addr).await
    }

    /// Where an instance listens. `None` if the engine cannot find it out.
    async fn listening(&self, _instance: InstanceId) -> Option<ListeningPorts> {
        None
    }

    /// Makes one listener on an instance's loopback reachable, and returns the address for it. `None` if the engine cannot.
    async fn reach_loopback(&self, _instance: InstanceId, _listener: SocketAddr) -> Option<SocketAddr> {
        None
    }

    /// The port of the server behind an instance's OpenFaaS [watchdog](crate::watchdog). `None` if it has none.
    async fn upstream_port(&self, _instance: InstanceId) -> Option<u16> {
        None
    }

    /// Checks once whether an instance is ready; see [`readiness::probe`].
    async fn probe(&self, addr: SocketAddr, path: Option<&str>) -> Result<(), readiness::ReadinessError> {
        readiness::probe(addr, path).await
    }

    /// Runs `command` once within an instance, whose launch had it as its `health_command`.
    async fn check_health(&self, _instance: InstanceId, _command: &[String]) -> Health {
        Health::Unknown
    }

    /// All instances of this cluster and node on this host, running or exited.
    async fn list(&self) -> Result<Vec<LocalInstance>, EngineError>;

    /// Sends SIGTERM or the image's signal, resumes the instance if it is paused, sends SIGKILL after `grace`, and removes the instance. Without
    /// `grace`, a paused instance never runs again. Does nothing if it does not exist.
    async fn stop(&self, instance: InstanceId, grace: Millis) -> Result<(), EngineError>;

    /// Like [`Engine::stop`], but awaits `ended` after the processes have ended, while their [files](Engine::files) still exist.
    async fn stop_and(
        &self,
        instance: InstanceId,
        grace: Millis,
        _ended: BoxFuture<'_, ()>,
    ) -> Result<(), EngineError> {
        self.stop(instance, grace).await
    }

    /// Pauses an instance: it keeps its memory but gets no CPU time. After an error it may be paused or not. Does
    /// nothing if it is paused already or does not exist.
    async fn pause(&self, instance: InstanceId) -> Result<(), EngineError>;

    /// Like [`Engine::pause`], but so that the instance cannot resume itself, if the engine can do that.
    async fn freeze(&self, instance: InstanceId) -> Result<(), EngineError> {
        self.pause(instance).await
    }

    /// The guard that enforces the [leases](crate::guard::renew) of this engine's instances, if it has one.
    fn guard(&self) -> Option<&Guard> {
        None
    }

    /// Starts that guard, so that it outlives the node.
    async fn start_guard(&self, _guard: &Guard) -> Result<(), EngineError> {
        Ok(())
    }

    /// Whether a paused instance has come to a halt. A signal takes effect only when a system call returns.
    async fn is_still(&self, instance: InstanceId) -> bool {
        self.processes(instance).await.is_none_or(|processes| processes.are_still())
    }

    /// The processes of an instance. `None` if the engine cannot find them.
    async fn processes(&self, _instance: InstanceId) -> Option<Processes> {
        None
    }

    /// Like [`Engine::processes`], if a cgroup limits their memory.
    async fn limited_processes(&self, instance: InstanceId) -> Option<Processes> {
        self.processes(instance).await.filter(Processes::is_lasting)
    }

    /// What an instance is doing. `None` if that is unknown.
    async fn activity(&self, instance: InstanceId) -> Option<Activity> {
        Activity::of(self.processes(instance).await?).await
    }

    /// How long an instance has run and waited for a core. `None` if that is unknown.
    async fn cpu_times(&self, instance: InstanceId, source: &mut CpuSource) -> Option<CpuTimes> {
        source.read(self.processes(instance)).await
    }

    /// Moves the memory of a frozen instance to swap, as far as this host and `rule` allow. Returns what it still occupies, in
    /// MiB. `None` if that is unknown.
    async fn page_out(&self, instance: InstanceId, pages: &Arc<Pages>, rule: SwapRule) -> Option<u64> {
        let processes = self.processes(instance).await?;
        let pages = Arc::clone(pages);
        tokio::task::spawn_blocking(move || pages.page_out(&processes, rule)).await.ok()?
    }

    /// Resumes a paused or frozen instance. Does nothing if it is not paused or does not exist.
    async fn resume(&self, instance: InstanceId) -> Result<(), EngineError>;

    /// Notified when [`Engine::list`] may have changed. Notifications can be missing, so the list must also be read
    /// regularly. For one waiting task only: each notification wakes one task.
    fn changes(&self) -> Arc<Notify>;

    /// Finds the image of a function on this host. `None` for an engine without images. After
    /// [`EngineError::NoSuchImage`], [`Engine::pull`] may get it.
    async fn find_image(&self, _wanted: &WantedImage) -> Result<Option<PinnedImage>, EngineError> {
        Ok(None)
    }

    /// Pulls an image from its registry.
    async fn pull(
        &self,
        wanted: &WantedImage,
        _on_progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<PinnedImage, EngineError> {
        Err(EngineError::NoSuchImage { image: wanted.image.to_string() })
    }

    /// What an image declares that [`Engine::find_image`] or [`Engine::pull`] has returned.
    async fn declared(&self, _id: ImageDigest) -> Result<Declared, EngineError> {
        Ok(Declared::default())
    }

    /// Removes pulled images, except those with these manifests or ids, and those that an instance uses.
    async fn retain_images(&self, _images: &BTreeSet<ImageDigest>) -> Result<(), EngineError> {
        Ok(())
    }

    /// Whether the package of a source is unpacked or loaded on this host, so that instances can start.
    async fn has_package(&self, _source: &Source) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Unpacks or loads the package of a source. The file of its dependencies is not read if the engine has them as a package.
    async fn take_package(&self, source: &Source, _package: &StoredPackage) -> Result<(), EngineError> {
        let package = source.package.map(|package| package.to_string()).unwrap_or_default();
        Err(EngineError::NoSuchPackage { package })
    }

    /// Whether this engine has unpacked a package with a program. Images are not repaired.
    fn can_repair_package(&self, _package: PackageDigest) -> bool {
        false
    }

    /// Restores the files of an unpacked package that differ from its archive. Returns how many.
    async fn repair_package(
        &self,
        _package: PackageDigest,
        _stored: &StoredPackage,
    ) -> Result<usize, EngineError> {
        Ok(0)
    }

    /// Removes unpacked and loaded packages, except these and those that an instance uses.
    async fn retain_packages(&self, _packages: &BTreeSet<PackageDigest>) -> Result<(), EngineError> {
        Ok(())
    }

    /// The last output of an instance, stdout and stderr together, at most [`OUTPUT_MAX`] bytes.
    async fn output(&self, instance: InstanceId) -> Result<Vec<u8>, EngineError>;

    /// Adds a line of Muster's own to the output of an instance that runs. It may be dropped.
    fn remark(&self, _instance: InstanceId, _text: String) {}

    /// The instances of a function whose output this host has: existing ones, and some that have ended.
    async fn logged(&self, _function: &FunctionName) -> Result<Vec<Origin>, EngineError> {
        Ok(Vec::new())
    }

    /// The output of an instance, which may have ended. With `follow`, the stream ends with the instance. Returns
    /// [`EngineError::NoSuchInstance`] if this host has no output of it.
    async fn logs(
        &self,
        _function: &FunctionName,
        instance: InstanceId,
        _read: LogRead,
    ) -> Result<LogStream, EngineError> {
        Err(EngineError::NoSuchInstance { instance })
    }

    /// Blocks connections from instances to the ports of the cluster's nodes, given as `host:port`, if the engine can.
    /// Each call replaces the earlier ones.
    async fn close_ports(&self, _names: BTreeSet<String>) {}

    /// Applies changes of an instance's services and of the addresses of its `egress`, also after a restart of the node.
    async fn set_reach(&self, _instance: InstanceId, _reach: &Reach) -> Result<(), EngineError> {
        Ok(())
    }

    /// The address of this host for its instances.
    async fn host_address(&self) -> Result<IpAddr, EngineError> {
        Ok(Ipv4Addr::LOCALHOST.into())
    }

    /// Lets instances connect to this port of [`Engine::host_address`].
    async fn open_port(&self, _port: SocketAddr) {}

    /// Removes prepared resources that no instance uses. For a node that stops: its instances stay.
    async fn retire(&self) {}

    /// Removes all prepared resources. For a node that will not run instances any more.
    async fn clear(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Removes the output of ended instances, except for these functions, each with the time when it was created.
    async fn retain_logs(&self, _functions: BTreeMap<FunctionName, Timestamp>) {}

    /// Removes the output of one ended instance.
    async fn remove_logs(&self, _origin: Origin) {}
}
