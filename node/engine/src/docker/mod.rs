//! Instances as Docker containers. Docker has all information about them: a node that restarts lists its containers
//! again, and nothing that must survive a restart is kept here.
//!
//! * [`api`] has the time limits and errors of requests to Docker;
//! * [`launching`], [`stopping`] and [`pausing`] start, stop and pause instances, and [`trial`] proves that one can start;
//! * [`guarding`] runs the guard in a container;
//! * [`container`] has the settings of containers and reads Docker's answers about them, [`inherited`] has the settings
//!   that come from the image, [`users`] checks the image's user files, [`overlays`] makes its directories writable;
//! * [`images`], [`pull`], [`load`] and [`credentials`] get images;
//! * [`exits`] and [`oom`] find out how a container ended;
//! * [`events`] watches Docker's events, [`logs`] reads output, [`pacing`] limits how fast it is written;
//! * [`network`] manages the cluster's bridge network, [`namespaces`] prepares network namespaces with the
//!   [`pause_image`], and [`firewall`] blocks connections from containers to the nodes.

mod api;
mod container;
mod events;
mod exits;
mod guarding;
mod health;
mod images;
mod inherited;
mod launching;
mod load;
mod logs;
mod namespaces;
mod network;
mod oom;
mod overlays;
mod pacing;
mod pause_image;
mod pausing;
mod pull;
mod remarks;
mod stopping;
mod trial;
mod users;
mod volumes;
mod written;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerInspectResponse, ContainerSummary};
use bollard::query_parameters::ListContainersOptionsBuilder;
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use muster_core::functions::{EngineKind, ImageDigest, PinnedImage, Source, Spec};
use muster_core::ids::{ClusterId, FunctionName, InstanceId, NodeId, PackageDigest};
use muster_core::units::{Millis, Timestamp};
use muster_hostnet::firewall::{self, keeper::Keeper};
use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::disk::Disk;
use crate::engine::Engine;
use crate::error::EngineError;
use crate::guard::Guard;
use crate::health::Health;
use crate::images::{ImageRules, WantedImage};
use crate::instance::{Launch, LocalInstance, Progress};
use crate::listening::ListeningPorts;
use crate::logs::{LogRead, LogStream, Origin, Store};
use crate::package::StoredPackage;
use crate::{adapter, secrets};
use api::{CREATE_DEADLINE, PROBE_DEADLINE, READ_DEADLINE, docker_status, within};
use container::{ListedContainer, Platform};
use exits::{Exits, tail};
pub(crate) use guarding::pause_without_node;
pub(crate) use inherited::check_image_settings;
use load::packaged;
pub use namespaces::PREPARED_MAX;

/// Containers that are signalled, or whose output is saved, at the same time.
const PARALLEL_STOPS: usize = 4;
/// Containers removed at the same time. Removals delay launches inside dockerd.
const PARALLEL_REMOVALS: usize = 2;
/// Containers inspected at the same time by a listing, and by all observers together.
const PARALLEL_READS: usize = 4;

/// The pause between inspections of a container that another call is creating or removing.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);

/// Docker's default data folder.
const DOCKER_ROOT: &str = "/var/lib/docker";

/// Whether a Docker Engine answers on `socket` (default: `DOCKER_HOST`, else the usual path).
pub async fn docker_answers(socket: Option<&str>) -> bool {
    let Ok(docker) = client(socket) else { return false };
    within("ping Docker", PROBE_DEADLINE, docker.ping()).await.is_ok()
}

/// The Docker Engine of this host, as one node of one cluster uses it. It neither lists nor changes the containers of
/// other nodes and clusters.
#[derive(Debug)]
pub struct DockerEngine {
    docker: Docker,
    /// The socket that the configuration names.
    socket: Option<String>,
    guard: Option<Guard>,
    cluster: ClusterId,
    node: NodeId,
    /// Keeps the output of removed containers.
    logs: Store,
    remarks: remarks::Remarks,
    /// The host's platform. Images for other platforms are rejected.
    platform: Platform,
    /// The program of pause containers, if there is one for the host's architecture.
    pause_program: Option<pause_image::Program>,
    /// Whether Docker can run an init process in containers, which reaps orphans and forwards signals.
    has_init: bool,
    network: Arc<network::ClusterNetwork>,
    /// Prepared network namespaces with the task that makes them. `None` if no namespaces are prepared.
    pool: Option<(Arc<namespaces::Pool>, AbortOnDropHandle<()>)>,
    /// With the task that restores its rules.
    firewall: Option<(Arc<firewall::Firewall>, AbortOnDropHandle<()>)>,
    /// Restores the rules while the node is stopped.
    keeper: Option<Keeper>,
    /// Whether containers start even if the rules cannot be set.
    is_trusted: bool,
    pacing: pacing::Pacing,
    /// Which accounts may use which images.
    images: ImageRules,
    secrets: secrets::Folders,
    overlays: Option<overlays::Overlays>,
    /// Done once the secrets and changed files of instances that are gone were removed.
    secrets_cleanup: Once,
    /// The program that serves HTTP for functions without a server.
    adapter: PathBuf,
    mounted_adapter: OnceCell<adapter::MountedAdapter>,
    /// Images whose user files were checked.
    checked: users::CheckedImages,
    /// The disk with Docker's data folder.
    disk: Disk,
    /// The address of Docker's default registry, once it is known.
    default_registry: OnceCell<String>,
    /// The number of launches under way.
    launching: watch::Sender<usize>,
    observations: Semaphore,
    stops: Semaphore,
    removals: Semaphore,
    exits: Exits,
    changes: Arc<Notify>,
    outages: watch::Sender<events::Outages>,
    /// Watches Docker's events.
    _watch: AbortOnDropHandle<()>,
}

impl DockerEngine {
    /// Connects to Docker and starts to watch its events. The error is [`EngineError::Unavailable`] if nothing answers
    /// on `socket` (default: `DOCKER_HOST`, else the usual path).
    pub async fn connect(
        socket: Option<&str>,
        cluster: ClusterId,
        node: NodeId,
        logs: Store,
    ) -> Result<DockerEngine, EngineError> {
        let docker = client(socket)?;
        within("ping Docker", PROBE_DEADLINE, docker.ping()).await?;
        let version = within("ask Docker for its version", READ_DEADLINE, docker.version()).await?;
        let components = version.components.unwrap_or_default();
        let has_init = components.iter().any(|c| c.name == "docker-init" && c.version != "N/A");
        let info = within("ask Docker for its data directory", READ_DEADLINE, docker.info()).await?;
        let disk = logs.disk().of(Path::new(info.docker_root_dir.as_deref().unwrap_or(DOCKER_ROOT)));
        let changes = Arc::new(Notify::new());
        let firewall = Arc::new(firewall::Firewall::new(network::device(cluster)));
        let watch = firewall.watch();
        let outages = watch::Sender::default();
        Ok(DockerEngine {
            socket: socket.map(str::to_owned),
            guard: None,
            cluster,
            node,
            logs,
            remarks: remarks::Remarks::default(),
            pause_program: version.arch.as_deref().and_then(pause_image::program_for),
            platform: Platform::new(version.os, version.arch),
            has_init,
            network: Arc::new(network::ClusterNetwork::new(docker.clone(), cluster)),
            pool: None,
            firewall: Some((firewall, watch)),
            keeper: None,
            is_trusted: false,
            pacing: pacing::Pacing::new(docker.clone()),
            images: ImageRules::default(),
            secrets: secrets::Folders::of_containers(cluster, node),
            overlays: None,
            secrets_cleanup: Once::new(),
            adapter: adapter::default_path(),
            mounted_adapter: OnceCell::new(),
            checked: users::CheckedImages::default(),
            default_registry: OnceCell::new(),
            disk,
            launching: watch::Sender::new(0),
            observations: Semaphore::new(PARALLEL_READS),
            stops: Semaphore::new(PARALLEL_STOPS),
            removals: Semaphore::new(PARALLEL_REMOVALS),
            exits: Exits::new(docker.clone(), changes.clone()),
            changes: changes.clone(),
            outages: outages.clone(),
            _watch: events::watch(docker.clone(), cluster, node, changes, outages),
            docker,
        })
    }

    /// Keeps `count` network namespaces ready, at most [`PREPARED_MAX`], once functions may be launched here. Does
    /// nothing if there is no pause program for the host's architecture.
    #[must_use]
    pub fn prepare_namespaces(mut self, count: usize) -> Self {
        let owner = (self.cluster, self.node);
        let pause_program = if count > 0 { self.pause_program } else { None };
        self.pool = pause_program.map(|program| {
            let network = Arc::clone(&self.network);
            let launching = self.launching.clone();
            let pool = namespaces::Pool::new(self.docker.clone(), owner, count, program, network, launching);
            let filling = pool.fill();
            (pool, filling)
        });
        self
    }

    /// Sets which accounts may use and pull which images.
    #[must_use]
    pub fn with_image_rules(mut self, rules: ImageRules) -> Self {
        self.images = rules;
        self
    }

    /// Sets the path of `muster-adapter`. Without this, it is looked for beside the running program.
    #[must_use]
    pub fn with_adapter(mut self, path: PathBuf) -> Self {
        self.adapter = path;
        self
    }

    /// Sets the directory for copies of the files that containers may change. Without it, their working directories are read-only.
    #[must_use]
    pub fn with_seeds(mut self, directory: &Path) -> Self {
        self.overlays = overlays::Overlays::new(directory, self.cluster, self.node);
        if self.overlays.is_none() {
            tracing::warn!(
                "the working directories of containers are read-only, and their volumes start empty, because the node lacks \
                 CAP_CHOWN, CAP_DAC_OVERRIDE or CAP_FOWNER"
            );
        }
        self
    }

    /// Without a guard, containers keep running after their node has died.
    #[must_use]
    pub fn with_guard(mut self, guard: Option<Guard>) -> Self {
        self.guard = guard;
        self
    }

    /// Without a keeper, rules that are lost while the node is stopped stay lost. `program` must call
    /// [`run_if_asked`](crate::guard::run_if_asked).
    #[must_use]
    pub fn with_keeper(mut self, program: PathBuf, directory: PathBuf) -> Self {
        self.keeper = Some(Keeper::new(program, directory));
        self
    }

    /// Sets whether containers start even if their firewall rules cannot be set.
    #[must_use]
    pub fn trusted(mut self, is_trusted: bool) -> Self {
        self.is_trusted = is_trusted;
        self
    }

    /// Disables the firewall, so that containers can reach this host and the ports of the nodes.
    #[must_use]
    pub fn without_firewall(mut self) -> Self {
        self.firewall = None;
        self
    }

    /// The number of network namespaces that are ready.
    pub fn prepared(&self) -> usize {
        self.pool().map_or(0, |pool| pool.ready().len())
    }

    /// Removes the cluster's network from this host. Fails while containers use it.
    pub async fn remove_network(&self) -> Result<(), EngineError> {
        self.network.remove().await?;
        if let Some((firewall, _)) = &self.firewall {
            firewall.remove().await;
        }
        Ok(())
    }

    fn pool(&self) -> Option<&Arc<namespaces::Pool>> {
        self.pool.as_ref().map(|(pool, _)| pool)
    }

    /// Rejects an image that would use the reserved space of Docker's disk, which may be the node's disk too.
    fn check_disk(&self, image: &str, bytes: u64) -> Result<(), EngineError> {
        let no_room = |source| EngineError::NoRoom { image: image.to_owned(), source };
        self.disk.room_for(bytes).map_err(no_room)
    }
}

#[async_trait::async_trait]
impl Engine for DockerEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Docker
    }

    async fn prove(&self, volume: Option<&crate::Mount>) -> Result<crate::Proven, EngineError> {
        self.require_firewall().await?;
        self.try_container(volume).await
    }

    async fn launch(&self, launch: &Launch) -> Result<SocketAddr, EngineError> {
        match self.launch_instance(launch).await {
            // The second attempt does without overlays.
            Err(error) if overlays::is_mount_failure(&error) => self.launch_instance(launch).await,
            launched => launched,
        }
    }

    async fn volume_user(&self, launch: &Launch, _is_shared: bool) -> Result<crate::VolumeUser, EngineError> {
        self.user_of_volumes(launch).await
    }

    async fn image_user(&self, launch: &Launch) -> Result<Option<u32>, EngineError> {
        self.user_of_image(launch).await
    }

    async fn first_content(
        &self,
        launch: &Launch,
        path: &str,
        mut out: File,
    ) -> Result<Option<File>, EngineError> {
        Ok(self.archive(launch, path, &mut out).await?.then_some(out))
    }

    /// Docker responds to a pause only once the container is frozen.
    async fn is_still(&self, _instance: InstanceId) -> bool {
        true
    }

    async fn files(&self, instance: InstanceId, _spec: &Spec) -> Option<crate::InstanceFiles> {
        self.files_of(instance).await
    }

    async fn listening(&self, instance: InstanceId) -> Option<ListeningPorts> {
        container::listening(&self.observe(instance, READ_DEADLINE).await?)
    }

    async fn check_health(&self, instance: InstanceId, command: &[String]) -> Health {
        health::check(&self.docker, &container::name(self.cluster, instance), command)
            .await
            .unwrap_or(Health::Unknown)
    }

    async fn upstream_port(&self, instance: InstanceId) -> Option<u16> {
        let name = container::name(self.cluster, instance);
        let inspection = self.docker.inspect_container(&name, None);
        container::upstream_port(&within("inspect the container", READ_DEADLINE, inspection).await.ok()?)
    }

    async fn list(&self) -> Result<Vec<LocalInstance>, EngineError> {
        let ready = self.pool().map(|pool| pool.ready()).unwrap_or_default();
        let outages = self.outages.borrow().seen;
        let found = self.listed().await?;
        let pausing = found.iter().filter_map(|found| container::pause_container(found, self.cluster));
        let addresses = pausing.filter_map(|pausing| Some((pausing.id, pausing.addr?))).collect();
        let listed: Vec<ListedContainer> =
            found.iter().filter_map(|found| container::listed(found, self.cluster, &addresses)).collect();
        self.clean_up_pause_containers(ready, &addresses, &found);
        self.exits.listed(&listed);
        self.pacing.attach(&listed);
        let running = stream::iter(listed).map(|listed| async move {
            let state = match listed.state {
                Some(state) => Some(state),
                None => self.exits.state_of(&listed.id).await?,
            };
            Ok::<_, EngineError>(state.map(|state| LocalInstance {
                instance: listed.instance,
                generation: listed.generation,
                function: listed.function,
                state,
                paused: listed.paused,
            }))
        });
        let running: Vec<Option<LocalInstance>> = running.buffered(PARALLEL_READS).try_collect().await?;
        // The node lists its instances before it launches any. Some may have been removed while it did not run.
        self.secrets_cleanup.call_once(|| {
            let instances = running.iter().flatten().map(|running| running.instance).collect();
            self.secrets.retain(&instances);
            self.overlays.iter().for_each(|overlays| overlays.retain(&instances));
        });
        self.outages.send_modify(|seen| seen.listed = seen.listed.max(outages));
        Ok(running.into_iter().flatten().collect())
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
        self.stop_instance(instance, grace, ended).await?;
        self.secrets.remove(instance);
        if let Some(overlays) = &self.overlays {
            overlays.remove(instance).await;
        }
        Ok(())
    }

    async fn pause(&self, instance: InstanceId) -> Result<(), EngineError> {
        self.pause_instance(instance).await
    }

    fn guard(&self) -> Option<&Guard> {
        self.guard.as_ref()
    }

    async fn start_guard(&self, guard: &Guard) -> Result<(), EngineError> {
        self.start_guard_container(guard).await
    }

    async fn processes(&self, instance: InstanceId) -> Option<crate::paging::Processes> {
        self.processes_of(instance).await
    }

    async fn resume(&self, instance: InstanceId) -> Result<(), EngineError> {
        self.resume_instance(instance).await
    }

    fn changes(&self) -> Arc<Notify> {
        self.changes.clone()
    }

    async fn find_image(&self, wanted: &WantedImage) -> Result<Option<PinnedImage>, EngineError> {
        let found = self.find(wanted).await?;
        // The agent asks only for images of deployed functions, so a launch may follow.
        if let Some(pool) = self.pool() {
            pool.begin();
        }
        Ok(Some(found))
    }

    async fn pull(
        &self,
        wanted: &WantedImage,
        on_progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<PinnedImage, EngineError> {
        self.obtain(wanted, on_progress).await
    }

    async fn declared(&self, id: ImageDigest) -> Result<crate::images::Declared, EngineError> {
        self.read_declared(id).await
    }

    async fn retain_images(&self, images: &BTreeSet<ImageDigest>) -> Result<(), EngineError> {
        self.remove_pulled_but(images).await
    }

    async fn has_package(&self, source: &Source) -> Result<bool, EngineError> {
        let Some((package, content)) = packaged(source) else { return Ok(false) };
        let loaded = self.loaded(package, content).await?.is_some();
        if loaded && let Some(pool) = self.pool() {
            pool.begin();
        }
        Ok(loaded)
    }

    async fn take_package(&self, source: &Source, stored: &StoredPackage) -> Result<(), EngineError> {
        let Some((package, content)) = packaged(source) else {
            return Err(EngineError::WrongEngine { engine: EngineKind::Docker });
        };
        if self.loaded(package, content).await?.is_none() {
            self.load(package, content, stored).await?;
            if let Some(image) = self.loaded(package, content).await? {
                let _the_launch_reports_it = self.prepare_seed(&image).await;
            }
        }
        Ok(())
    }

    async fn retain_packages(&self, packages: &BTreeSet<PackageDigest>) -> Result<(), EngineError> {
        self.unload_all_but(packages).await?;
        self.remove_unused_seeds().await
    }

    async fn close_ports(&self, names: BTreeSet<String>) {
        if let Some((firewall, _)) = &self.firewall {
            firewall.close(firewall::resolve(names).await).await;
            if let Some(keeper) = &self.keeper {
                keeper.keep(firewall).await;
            }
        }
    }

    async fn host_address(&self) -> Result<IpAddr, EngineError> {
        self.network.host_address().await
    }

    async fn open_port(&self, port: SocketAddr) {
        if let Some((firewall, _)) = &self.firewall {
            firewall.open(port).await;
            if let Some(keeper) = &self.keeper {
                keeper.update(firewall).await;
            }
        }
    }

    async fn output(&self, instance: InstanceId) -> Result<Vec<u8>, EngineError> {
        match tail(&self.docker, &container::name(self.cluster, instance)).await {
            Err(error) if docker_status(&error) == Some(404) => Err(EngineError::NoSuchInstance { instance }),
            tail => Ok(tail?.to_vec()),
        }
    }

    fn remark(&self, instance: InstanceId, text: String) {
        self.remarks.add(container::name(self.cluster, instance), text);
    }

    async fn logged(&self, function: &FunctionName) -> Result<Vec<Origin>, EngineError> {
        self.logged_instances(function).await
    }

    async fn logs(
        &self,
        function: &FunctionName,
        instance: InstanceId,
        read: LogRead,
    ) -> Result<LogStream, EngineError> {
        self.read_logs(function, instance, read).await
    }

    async fn retire(&self) {
        if let Some(pool) = self.pool() {
            pool.retire().await;
        }
    }

    async fn clear(&self) -> Result<(), EngineError> {
        self.retire().await;
        if let Some(keeper) = &self.keeper {
            keeper.dismiss().await;
        }
        let found = self.listed().await?;
        let pausing = found.iter().filter_map(|found| container::pause_container(found, self.cluster));
        join_all(pausing.map(|pausing| self.remove(pausing.id))).await.into_iter().collect()
    }

    async fn retain_logs(&self, functions: BTreeMap<FunctionName, Timestamp>) {
        self.logs.retain(functions).await;
    }

    async fn remove_logs(&self, origin: Origin) {
        self.logs.remove(origin).await;
    }
}

impl DockerEngine {
    /// An inspection that the caller can do without. If dockerd is slow, these expire here instead of piling up there.
    async fn observe(&self, instance: InstanceId, deadline: Duration) -> Option<ContainerInspectResponse> {
        let inspection = async {
            let _permit = self.observations.acquire().await.expect("the semaphore is never closed");
            self.docker.inspect_container(&container::name(self.cluster, instance), None).await
        };
        within("inspect the container", deadline, inspection).await.ok()
    }

    /// All containers of this node.
    async fn listed(&self) -> Result<Vec<ContainerSummary>, EngineError> {
        let filters = container::filters(self.cluster, self.node);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        within("list the containers", READ_DEADLINE, self.docker.list_containers(Some(options))).await
    }

    /// Starts to remove pause containers that have ended or are left over from before a restart of the node. `ready`
    /// has those that were ready before the listing, `addresses` those that run.
    fn clean_up_pause_containers(
        &self,
        mut ready: BTreeSet<String>,
        addresses: &HashMap<&str, IpAddr>,
        found: &[ContainerSummary],
    ) {
        let Some(pool) = self.pool() else { return };
        ready.retain(|id| !addresses.contains_key(id.as_str()));
        pool.discard(&ready);
        let pausing = found.iter().filter_map(|found| container::pause_container(found, self.cluster));
        let pausing = pausing.map(|pausing| pausing.id).collect();
        let joined = found.iter().filter_map(container::holder).collect();
        for orphan in pool.orphans(&pausing, &joined) {
            let pool = Arc::clone(pool);
            tokio::spawn(async move { pool.release(&orphan).await });
        }
    }
}

/// The contexts of Docker's CLI do not count, so that a node never changes its engine unasked.
fn socket_path(configured: Option<&str>) -> String {
    let of_environment = std::env::var("DOCKER_HOST").ok().filter(|url| url.starts_with("unix://"));
    let url = configured.or(of_environment.as_deref()).unwrap_or("/var/run/docker.sock");
    url.trim_start_matches("unix://").to_owned()
}

fn client(socket: Option<&str>) -> Result<Docker, EngineError> {
    let connected = Docker::connect_with_host(&format!("unix://{}", socket_path(socket)));
    // This timeout covers requests without a deadline here, such as a watch of events that gets no answer.
    let connected = connected.map(|docker| docker.with_timeout(CREATE_DEADLINE));
    connected.map_err(|error| EngineError::docker("connect to Docker", error))
}

/// Translates a 404 during the use of an image: the image is missing.
fn missing_image(error: EngineError, image: &str) -> EngineError {
    match docker_status(&error) {
        Some(404) if !network::is_missing(&error) => EngineError::NoSuchImage { image: image.to_owned() },
        _ => error,
    }
}
