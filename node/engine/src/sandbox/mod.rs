//! Instances in sandboxes: containers that Muster builds itself, with the crate `muster-sandbox`. They survive their node.
//!
//! [`host`] finds out what this host allows, and prepares sandboxes with [`cgroups`] and a [`network`]. A launch takes one and
//! gives it a [`plan`]. From then on it is an [`instance`]. All that a restarted node needs is in the sandbox's [`folder`].
//! [`store`] keeps images and packages as unpacked [`layer`]s, and [`registry`] pulls images. An [`outlet`] has the
//! `services` and `egress` of an instance, and [`scratch`] its `disk_mb`. [`diagnosis`] checks a host by a [`trial`].

mod cgroup_home;
mod cgroups;
mod diagnosis;
mod folder;
mod freezer;
mod host;
mod instance;
mod layer;
mod mounts;
mod node_share;
mod outlet;
mod plan;
mod registry;
mod remedies;
mod scratch;
mod settings;
mod steps;
mod store;
mod trial;
mod user_ids;
mod written;

use crate::health::Health;
use crate::{Mount, Proven, VolumeUser};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use muster_core::functions::{EngineKind, ImageDigest, PinnedImage, Source, Spec};
use muster_core::ids::{FunctionName, InstanceId, PackageDigest};
use muster_core::load::cpu::CpuTimes;
use muster_core::units::{Millis, Timestamp};
use muster_hostnet::Reach;
use muster_hostnet::firewall::keeper::Keeper;
use muster_hostnet::names::Resolver;
use muster_hostnet::network;
use muster_sandbox::Request;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::diagnosis::{Diagnosis, Probes};
use self::folder::{Folder, Occupant};
pub(crate) use self::freezer::freeze_without_node;
use self::host::SandboxHost;
use self::instance::Instance;
use self::outlet::Outlet;
use self::plan::Planner;
pub use self::settings::SandboxSettings;
use self::steps::{blocking, refused};
use self::store::{ImageStore, Key};
pub use self::trial::blocked_ports;
use crate::activity::Activity;
use crate::cpu::CpuSource;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::guard::{self, Guard, Site};
use crate::images::{ImageRules, WantedImage};
use crate::instance::{Launch, LocalInstance, Progress};
use crate::listening::{self, ListeningPorts};
use crate::logs::{LogRead, LogStream, Origin, Store};
use crate::package::StoredPackage;
use crate::paging::Processes;
use crate::watchdog::Watchdog;

/// The most instances, including ended ones. Each takes five files of the node.
const SANDBOXES_MAX: usize = EngineKind::Sandbox.instances_max().expect("it has a limit");
/// How long the start waits to learn which sandboxes have ended since the last run. The others are noticed later.
const NOTICE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct SandboxEngine {
    inner: Arc<Inner>,
    _running: DropGuard,
}

#[derive(Debug)]
struct Inner {
    host: Arc<SandboxHost>,
    guard: Guard,
    keeper: Keeper,
    planner: Planner,
    store: Arc<ImageStore>,
    rules: ImageRules,
    logs: Store,
    instances: Mutex<BTreeMap<InstanceId, Arc<Instance>>>,
    /// A lock for each instance that is being launched.
    launch_locks: Mutex<BTreeMap<InstanceId, Arc<tokio::sync::Mutex<()>>>>,
    changes: Arc<Notify>,
    /// Ends the engine's tasks. Its sandboxes stay.
    dropped: CancellationToken,
}

impl SandboxEngine {
    /// Adopts the sandboxes of the node's last run.
    ///
    /// # Errors
    /// If this host allows no sandboxes at all. [`Engine::limitations`] says if it allows only a part of their protection.
    pub async fn start(settings: SandboxSettings, logs: Store) -> Result<SandboxEngine, EngineError> {
        let failed = refused("start the sandbox engine");
        let earlier = Folder::all(&settings.folder).map_err(failed)?;
        let host = SandboxHost::examine(&settings, false).await.map_err(io::Error::other).map_err(failed)?;
        let store = ImageStore::open(settings.folder.join("images"), logs.disk(), host.has_many_users)
            .map_err(failed)?;
        let inner = Arc::new(Inner {
            host: Arc::new(host),
            guard: Guard::new(settings.program.clone(), settings.folder.clone()),
            keeper: Keeper::new(settings.program.clone(), settings.folder.clone()),
            planner: Planner::new(&settings),
            store: Arc::new(store),
            rules: settings.images,
            logs,
            instances: Mutex::default(),
            launch_locks: Mutex::default(),
            changes: Arc::default(),
            dropped: CancellationToken::new(),
        });
        for folder in earlier {
            match folder.occupant().zip(folder.outputs().ok()) {
                Some((occupant, outputs)) => {
                    let writer = inner.logs.resume(occupant.origin.clone()).await;
                    let own = folder.clone();
                    let is_isolated = !occupant.address.ip().is_loopback();
                    let resolver = is_isolated.then(|| Resolver::resume(async move { own.network().await }));
                    inner.add(Instance::new(folder, occupant, None, resolver), outputs, writer);
                }
                None => folder.remove().await,
            }
        }
        // The node judges by the first list whether its host has restarted.
        let adopted: Vec<_> = inner.instances.lock().values().cloned().collect();
        let noticing = async {
            for instance in adopted {
                instance.notice_end().await;
            }
        };
        let _noticed_later = tokio::time::timeout(NOTICE_LIMIT, noticing).await;
        tokio::spawn(
            inner.dropped.clone().run_until_cancelled_owned(Arc::clone(&inner.host).keep_prepared()),
        );
        Ok(SandboxEngine { _running: inner.dropped.clone().drop_guard(), inner })
    }

    /// The limits on memory, CPU or processes that this host does not enforce.
    pub fn missing_limits(&self) -> Option<crate::Finding> {
        self.inner.host.missing_limits()
    }

    /// Ends the sandboxes of an engine that does not run, and removes their cgroups and network. Those with volumes may first
    /// save their data. After the host's last engine, it also restores the host's settings.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub async fn remove_all(folder: &Path) -> io::Result<()> {
        let sandboxes = Folder::all(folder)?;
        guard::dismiss(folder).await;
        futures_util::future::join_all(sandboxes.iter().map(Folder::let_save)).await;
        futures_util::future::join_all(sandboxes.iter().map(Folder::remove)).await;
        network::remove(folder).await;
        Folder::remove_parent(folder).await;
        Ok(())
    }
}

impl Inner {
    fn get(&self, instance: InstanceId) -> Option<Arc<Instance>> {
        self.instances.lock().get(&instance).cloned()
    }

    fn add(&self, instance: Instance, outputs: folder::Outputs, writer: crate::logs::Writer) {
        let instance = Arc::new(instance);
        self.instances.lock().insert(instance.occupant.origin.instance, Arc::clone(&instance));
        let following = instance.follow(outputs, writer, Arc::clone(&self.changes));
        tokio::spawn(self.dropped.clone().run_until_cancelled_owned(following));
    }

    fn launch_lock(&self, instance: InstanceId) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        let mut launch_locks = self.launch_locks.lock();
        launch_locks.retain(|_, launch_lock| Arc::strong_count(launch_lock) > 1);
        Arc::clone(launch_locks.entry(instance).or_default()).lock_owned()
    }

    async fn launch(
        self: Arc<Self>,
        launch: Launch,
        _launch_lock: OwnedMutexGuard<()>,
    ) -> Result<SocketAddr, EngineError> {
        if let Some(instance) = self.get(launch.instance) {
            return instance.launched_again(&launch);
        }
        if self.instances.lock().len() >= SANDBOXES_MAX {
            return Err(EngineError::Limit { what: "sandboxes", max: SANDBOXES_MAX });
        }
        self.host.require_firewall().await?;
        // The store keeps an image while it is held here.
        let image = self.store.for_launch(&launch)?;
        let mut plan = self.planner.program(&launch, image.as_deref(), &self.store, &self.host).await?;
        let files = launch
            .spec
            .container
            .source_of_files()
            .map(|source| self.store.of_package(&source))
            .transpose()?;
        let layer = files.as_ref().and_then(|files| Some(self.store.path(*files.layers.last()?)));
        mounts::add(&mut plan, &launch.spec.container, layer).map_err(refused("find the files to mount"))?;
        let watchdog = Watchdog::find(&plan.env, &launch.spec);
        let mut launch = watchdog.as_ref().map(|watchdog| watchdog.with_free_port(&launch)).unwrap_or(launch);
        let disk = launch
            .spec
            .hosting
            .disk_mb
            .map(|size| scratch::create(size, &self.host.settings, &self.store.disk));
        let disk =
            OptionFuture::from(disk).await.transpose().map_err(refused("create the disk for `disk_mb`"))?;
        plan.disk = disk.as_ref().map(|device| device.path.clone());
        let mut sandbox = self.host.take().await.map_err(refused("prepare a sandbox"))?;
        let started = async {
            let address = match sandbox.address {
                Some(own) => SocketAddr::from((own, launch.spec.port)),
                None => self.free_port().map_err(refused("find a free port"))?,
            };
            let connected = Outlet::connect(&sandbox, &mut launch.reach, self.host.network.as_ref()).await;
            let (gate, names) = connected.map_err(refused("apply `services` and `egress`"))?;
            plan::complete(&mut plan, &launch, address, &sandbox.folder.cgroups, &names);
            if let Some(network) = &self.host.network {
                let is_image = launch.spec.source.image().is_some();
                let (name, value) =
                    muster_image::start::trust_in_node(network.host_address().into(), is_image);
                plan.env.entry(name).or_insert(value);
            }
            if let Some(watchdog) = &watchdog {
                watchdog.configure(&mut plan.env, address.port());
            }
            let occupant = Occupant {
                origin: Origin::from(&launch),
                address,
                image: image.as_ref().map(|it| it.key.clone()),
                files: files.as_ref().map(|it| it.key.clone()),
                upstream_port: watchdog.as_ref().and_then(|watchdog| watchdog.upstream),
                time_to_save: launch.time_to_save(),
            };
            sandbox
                .folder
                .cgroups
                .limit(launch.spec.memory_mb, launch.spec.cpu_millis)
                .map_err(refused("set the limits of the sandbox"))?;
            if occupant.time_to_save > Millis::ZERO {
                let request = Request::TimeToSave(occupant.time_to_save.0);
                sandbox.folder.ask(request).await.map_err(refused("set the grace period of the sandbox"))?;
            }
            let of_image = image.as_ref().and_then(|image| image.settings.stop_signal.as_deref());
            if let Some(named) = of_image.or(launch.spec.container.stop_signal.as_deref()) {
                let request =
                    Request::StopSignal(crate::stop_signal::choose(Some(named), &launch.spec) as i32);
                sandbox.folder.ask(request).await.map_err(refused("set the stop signal of the sandbox"))?;
            }
            sandbox.folder.occupy(&occupant).map_err(refused("record the instance"))?;
            sandbox.run(&plan).await.map(|()| (occupant, gate))
        };
        match started.await {
            Ok((occupant, gate)) => {
                let address = occupant.address;
                let writer = self.logs.begin(occupant.origin.clone());
                self.add(
                    Instance::new(sandbox.folder, occupant, gate, sandbox.resolver),
                    sandbox.outputs,
                    writer,
                );
                Ok(address)
            }
            Err(error) => {
                sandbox.folder.remove().await;
                Err(error)
            }
        }
    }

    /// A port for an instance in the host's network. Instances that are starting have not bound theirs yet.
    fn free_port(&self) -> io::Result<SocketAddr> {
        loop {
            let address = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
            if self.instances.lock().values().all(|instance| instance.occupant.address != address) {
                return Ok(address);
            }
        }
    }

    async fn retain(
        self: &Arc<Self>,
        is_wanted: impl Fn(&Key) -> bool + Send + 'static,
    ) -> Result<(), EngineError> {
        let inner = Arc::clone(self);
        let removing = blocking(move || {
            let has =
                |occupant: &Occupant, key| occupant.image.iter().chain(&occupant.files).any(|it| it == &key);
            let is_used =
                |key: &Key| inner.instances.lock().values().any(|it| has(&it.occupant, key.clone()));
            inner.store.retain(|key| is_wanted(key) || is_used(key))
        });
        removing.await.map_err(refused("remove unused images"))
    }
}

#[async_trait::async_trait]
impl Engine for SandboxEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Sandbox
    }

    fn limitations(&self) -> Vec<String> {
        self.inner.host.limitations.iter().map(ToString::to_string).collect()
    }

    async fn prove(&self, volume: Option<&Mount>) -> Result<Proven, EngineError> {
        let host = &self.inner.host;
        host.require_firewall().await?;
        if let Err(error) = host.try_plan(&plan::trial(volume)).await {
            let finding = remedies::of_failure(&error, remedies::kernel_setting);
            return Err(refused("try a sandbox")(io::Error::other(finding)));
        }
        Ok(host.proven())
    }

    async fn launch(&self, launch: &Launch) -> Result<SocketAddr, EngineError> {
        let launch_lock = self.inner.launch_lock(launch.instance).await;
        // In a task, so that it is complete or undone also if the caller stops waiting.
        let launched = tokio::spawn(Arc::clone(&self.inner).launch(launch.clone(), launch_lock)).await;
        launched.map_err(|panicked| refused("launch the sandbox")(panicked.into()))?
    }

    async fn volume_user(&self, launch: &Launch, is_shared: bool) -> Result<VolumeUser, EngineError> {
        let root = if is_shared { muster_sandbox::SHARED_ROOT } else { 0 };
        Ok(match launch.spec.source.image().is_some() && self.inner.host.has_many_users {
            _ if self.inner.host.network.is_none() => VolumeUser::of_node(),
            true => VolumeUser::OfImage(root),
            false => VolumeUser::One(root, root),
        })
    }

    async fn image_user(&self, launch: &Launch) -> Result<Option<u32>, EngineError> {
        let Inner { store, planner, host, .. } = &*self.inner;
        let image = store.for_launch(launch)?;
        let plan = planner.program(launch, image.as_deref(), store, host).await?;
        let find = move || {
            let passwd = layer::resolve(&plan.layers, Path::new(crate::volumes::PASSWD));
            let file = passwd.and_then(|path| crate::volumes::open(&plan.layers, &path));
            // A sandbox's root can write to all files, and may become their owner.
            Ok(crate::volumes::user_id(&plan.user, file).filter(|user| *user != 0))
        };
        blocking(find).await.map_err(refused("read the image's users"))
    }

    async fn first_content(
        &self,
        launch: &Launch,
        path: &str,
        mut out: File,
    ) -> Result<Option<File>, EngineError> {
        let Inner { store, planner, host, .. } = &*self.inner;
        let image = store.for_launch(launch)?;
        let plan = planner.program(launch, image.as_deref(), store, host).await?;
        let Some((layers, path)) = plan::layers_at(&plan, path) else { return Ok(None) };
        let write = move || Ok(crate::volumes::archive(&layers, &path, &mut out)?.then_some(out));
        blocking(write).await.map_err(refused("read the package"))
    }

    async fn is_still(&self, instance: InstanceId) -> bool {
        let Some(instance) = self.inner.get(instance) else { return true };
        instance.search_processes().await.is_none_or(|processes| processes.are_still())
    }

    async fn files(&self, instance: InstanceId, spec: &Spec) -> Option<crate::InstanceFiles> {
        self.inner.files(instance, spec).await
    }

    async fn listening(&self, instance: InstanceId) -> Option<ListeningPorts> {
        let instance = self.inner.get(instance)?;
        let image = instance.occupant.image.as_ref().and_then(|key| self.inner.store.get(key));
        let exposed = image.as_ref().and_then(|image| image.settings.exposed_ports.as_ref());
        let exposed = listening::tcp_ports(exposed.into_iter().flat_map(BTreeMap::keys));
        Some(ListeningPorts { addresses: instance.listeners().await?, exposed })
    }

    async fn check_health(&self, instance: InstanceId, _: &[String]) -> Health {
        let Some(instance) = self.inner.get(instance) else { return Health::Unknown };
        instance.folder.check_health().await.unwrap_or(Health::Unknown)
    }

    async fn reach_loopback(&self, instance: InstanceId, listener: SocketAddr) -> Option<SocketAddr> {
        self.inner.get(instance)?.open_inlet(listener).await.ok()
    }

    async fn upstream_port(&self, instance: InstanceId) -> Option<u16> {
        self.inner.get(instance)?.occupant.upstream_port
    }

    async fn list(&self) -> Result<Vec<LocalInstance>, EngineError> {
        Ok(self.inner.instances.lock().values().map(|instance| instance.describe()).collect())
    }

    async fn stop(&self, instance: InstanceId, grace: Millis) -> Result<(), EngineError> {
        self.stop_and(instance, grace, Box::pin(async {})).await
    }

    async fn stop_and(
        &self,
        id: InstanceId,
        grace: Millis,
        ended: BoxFuture<'_, ()>,
    ) -> Result<(), EngineError> {
        drop(self.inner.launch_lock(id).await);
        if let Some(instance) = self.inner.get(id) {
            instance.end(grace.to_duration()).await?;
            ended.await;
            instance.folder.remove().await;
            self.inner.instances.lock().remove(&id);
        }
        Ok(())
    }

    async fn pause(&self, instance: InstanceId) -> Result<(), EngineError> {
        let Some(instance) = self.inner.get(instance) else { return Ok(()) };
        instance.set_paused(true).await
    }

    async fn freeze(&self, instance: InstanceId) -> Result<(), EngineError> {
        let Some(instance) = self.inner.get(instance) else { return Ok(()) };
        instance.freeze().await
    }

    fn guard(&self) -> Option<&Guard> {
        Some(&self.inner.guard)
    }

    async fn start_guard(&self, guard: &Guard) -> Result<(), EngineError> {
        guard.spawn(&Site::Sandboxes)
    }

    async fn processes(&self, instance: InstanceId) -> Option<Processes> {
        self.inner.get(instance)?.processes()
    }

    async fn activity(&self, instance: InstanceId) -> Option<Activity> {
        self.inner.get(instance)?.activity().await
    }

    async fn cpu_times(&self, instance: InstanceId, source: &mut CpuSource) -> Option<CpuTimes> {
        let instance = self.inner.get(instance)?;
        source.read(instance.search_processes()).await
    }

    async fn resume(&self, instance: InstanceId) -> Result<(), EngineError> {
        let Some(instance) = self.inner.get(instance) else { return Ok(()) };
        instance.set_paused(false).await
    }

    fn changes(&self) -> Arc<Notify> {
        Arc::clone(&self.inner.changes)
    }

    async fn find_image(&self, wanted: &WantedImage) -> Result<Option<PinnedImage>, EngineError> {
        registry::find(&self.inner.store, &self.inner.rules, wanted).map(Some)
    }

    async fn pull(
        &self,
        wanted: &WantedImage,
        on_progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<PinnedImage, EngineError> {
        registry::pull(&self.inner.store, &self.inner.rules, wanted, on_progress).await
    }

    async fn declared(&self, id: ImageDigest) -> Result<crate::images::Declared, EngineError> {
        registry::declared(&self.inner.store, id)
    }

    async fn retain_images(&self, images: &BTreeSet<ImageDigest>) -> Result<(), EngineError> {
        let kept = images.clone();
        let is_wanted = move |key: &Key| match key {
            Key::Pulled { id, manifest, .. } => kept.contains(id) || kept.contains(manifest),
            Key::Packaged { .. } => true,
        };
        self.inner.retain(is_wanted).await
    }

    async fn has_package(&self, source: &Source) -> Result<bool, EngineError> {
        Ok(Key::of_package(source).is_some_and(|key| self.inner.store.get(&key).is_some()))
    }

    async fn take_package(&self, source: &Source, stored: &StoredPackage) -> Result<(), EngineError> {
        let store = Arc::clone(&self.inner.store);
        let source = source.clone();
        let stored = stored.clone();
        blocking(move || Ok(store.take_package(&source, &stored)))
            .await
            .map_err(refused("unpack the package"))?
    }

    fn can_repair_package(&self, package: PackageDigest) -> bool {
        self.inner.store.get(&Key::Packaged { package, image: None }).is_some()
    }

    async fn repair_package(
        &self,
        package: PackageDigest,
        stored: &StoredPackage,
    ) -> Result<usize, EngineError> {
        let store = Arc::clone(&self.inner.store);
        let stored = stored.clone();
        let repaired = blocking(move || Ok(store.repair_package(package, &stored))).await;
        repaired
            .map_err(refused("repair the package"))?
            .map_err(|source| EngineError::BadPackage { package, source })
    }

    async fn retain_packages(&self, packages: &BTreeSet<PackageDigest>) -> Result<(), EngineError> {
        let kept = packages.clone();
        self.inner
            .retain(move |key| !matches!(key, Key::Packaged { package, .. } if !kept.contains(package)))
            .await
    }

    async fn output(&self, instance: InstanceId) -> Result<Vec<u8>, EngineError> {
        Ok(self.inner.get(instance).ok_or(EngineError::NoSuchInstance { instance })?.output())
    }

    fn remark(&self, instance: InstanceId, text: String) {
        if let Some(running) = self.inner.get(instance) {
            self.inner.logs.remark(running.occupant.origin.clone(), text);
        }
    }

    async fn logged(&self, function: &FunctionName) -> Result<Vec<Origin>, EngineError> {
        let running =
            self.inner.instances.lock().values().map(|instance| instance.occupant.origin.clone()).collect();
        Ok(self.inner.logs.list_with(function, running).await)
    }

    async fn logs(
        &self,
        function: &FunctionName,
        instance: InstanceId,
        read: LogRead,
    ) -> Result<LogStream, EngineError> {
        self.inner.logs.read(function, instance, read).await.ok_or(EngineError::NoSuchInstance { instance })
    }

    async fn retain_logs(&self, functions: BTreeMap<FunctionName, Timestamp>) {
        self.inner.logs.retain(functions).await;
    }

    async fn remove_logs(&self, origin: Origin) {
        self.inner.logs.remove(origin).await;
    }

    async fn close_ports(&self, names: BTreeSet<String>) {
        if let Some(network) = &self.inner.host.network {
            network.firewall.close(muster_hostnet::firewall::resolve(names).await).await;
            // Until now, only the keeper of the last run knew the ports of the nodes.
            self.inner.keeper.keep(&network.firewall).await;
        }
    }

    async fn set_reach(&self, instance: InstanceId, reach: &Reach) -> Result<(), EngineError> {
        let Some(instance) = self.inner.get(instance) else { return Ok(()) };
        let network = self.inner.host.network.as_ref();
        instance.set_reach(reach, network).await.map_err(refused("apply `services` and `egress`"))
    }

    async fn host_address(&self) -> Result<IpAddr, EngineError> {
        Ok(self
            .inner
            .host
            .network
            .as_ref()
            .map_or(Ipv4Addr::LOCALHOST, network::Network::host_address)
            .into())
    }

    async fn open_port(&self, port: SocketAddr) {
        if let Some(network) = &self.inner.host.network {
            network.firewall.open(port).await;
            self.inner.keeper.update(&network.firewall).await;
        }
    }

    async fn retire(&self) {
        self.inner.host.retire().await;
    }

    async fn clear(&self) -> Result<(), EngineError> {
        self.retire().await;
        SandboxEngine::remove_all(&self.inner.host.settings.folder)
            .await
            .map_err(refused("remove the sandboxes"))
    }
}
