//! Launching an instance: in a prepared network namespace, or with a new one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::CreateContainerOptionsBuilder;
use muster_core::functions::EngineKind;
use tokio::sync::watch;
use tokio::time::timeout;

use super::api::{CREATE_DEADLINE, READ_DEADLINE, docker_status, within};
use super::container::{self, ContainerState, NetworkSource};
use super::exits::tail;
use super::inherited::InheritedSettings;
use super::load::packaged;
use super::{CONFLICT_PAUSE, DockerEngine, missing_image, network};
use crate::adapter::MountedAdapter;
use crate::error::EngineError;
use crate::instance::Launch;
use crate::watchdog::Watchdog;

/// For the whole launch, including other attempts that use the same name.
const LAUNCH_DEADLINE: Duration = Duration::from_secs(150);

/// How long a launch waits for the next list of containers. The agent lists them every second.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// A successful launch.
enum LaunchOutcome {
    /// A new container, with its address if that is known already.
    New(Option<SocketAddr>),
    /// The container existed.
    Adopted,
}

/// Counts a launch until it is dropped.
struct LaunchGuard(watch::Sender<usize>);

impl LaunchGuard {
    fn begin(count: &watch::Sender<usize>) -> Self {
        count.send_modify(|launches| *launches += 1);
        LaunchGuard(count.clone())
    }
}

impl Drop for LaunchGuard {
    fn drop(&mut self) {
        self.0.send_modify(|launches| *launches -= 1);
    }
}

impl DockerEngine {
    /// The id or name of the image that a launch runs.
    pub(super) async fn image_of(&self, launch: &Launch) -> Result<String, EngineError> {
        let source = &launch.spec.source;
        Ok(match (packaged(source), launch.image) {
            // By its id: another image on this host may have the same name.
            (Some((package, content)), _) => {
                let loaded = self.loaded(package, content).await?;
                loaded.ok_or_else(|| EngineError::NoSuchPackage { package: package.to_string() })?
            }
            (None, Some(image)) => image.to_string(),
            (None, None) => {
                let name = source.image().ok_or(EngineError::WrongEngine { engine: EngineKind::Docker })?;
                super::api::reference(name)?.to_string()
            }
        })
    }

    pub(super) async fn launch_instance(&self, launch: &Launch) -> Result<SocketAddr, EngineError> {
        assert_eq!((launch.cluster, launch.node), (self.cluster, self.node), "a launch for another node");
        let image = &self.image_of(launch).await?;
        let name = container::name(launch.cluster, launch.instance);
        let under_way = LaunchGuard::begin(&self.launching);
        self.ensure_firewall().await?;
        self.wait_for_list().await;
        let launched = match self.launch_joined(launch, image, &name).await {
            Some(launched) => launched,
            None => self.launch_alone(launch, image, &name).await,
        };
        drop(under_way);
        match launched? {
            LaunchOutcome::New(Some(addr)) => Ok(addr),
            LaunchOutcome::New(None) | LaunchOutcome::Adopted => self.address(launch, &name).await,
        }
    }

    /// Launches with a new network namespace.
    async fn launch_alone(
        &self,
        launch: &Launch,
        image: &str,
        name: &str,
    ) -> Result<LaunchOutcome, EngineError> {
        let network = NetworkSource::New(self.network.id().await?);
        let made = self.create_and_start(launch, image, name, &network).await;
        if !made.as_ref().is_err_and(network::is_missing) {
            return made;
        }
        // The network was removed. Create it again, once.
        self.network.forget().await;
        let network = NetworkSource::New(self.network.id().await?);
        self.create_and_start(launch, image, name, &network).await
    }

    /// After an outage of Docker, waits until the containers were listed again. Docker gives the addresses of ended
    /// containers to new ones, so the gateways must know first which instances have ended.
    async fn wait_for_list(&self) {
        let mut outages = self.outages.subscribe();
        let listed = async { outages.wait_for(|outages| outages.listed >= outages.seen).await.is_ok() };
        let _listed_or_not = timeout(LIST_TIMEOUT, listed).await;
    }

    /// Makes sure that the firewall was set up before the first launch.
    async fn ensure_firewall(&self) -> Result<(), EngineError> {
        let Some((firewall, _)) = &self.firewall else { return Ok(()) };
        if !firewall.was_installed().await {
            self.network.id().await?;
            firewall.ensure().await;
        }
        self.require_firewall().await
    }

    /// Fails while the firewall rules cannot be set.
    pub(super) async fn require_firewall(&self) -> Result<(), EngineError> {
        match &self.firewall {
            Some((firewall, _)) if !self.is_trusted => {
                firewall.require().await.map_err(EngineError::unfiltered)
            }
            _ => Ok(()),
        }
    }

    /// Launches in a prepared network namespace. `None` if there is none or it cannot be used.
    async fn launch_joined(
        &self,
        launch: &Launch,
        image: &str,
        name: &str,
    ) -> Option<Result<LaunchOutcome, EngineError>> {
        let pool = self.pool()?;
        let taken = pool.take()?;
        let network = NetworkSource::Joined(taken.namespace().clone());
        match self.create_and_start(launch, image, name, &network).await {
            Ok(LaunchOutcome::New(addr)) => Some(Ok(LaunchOutcome::New(addr))),
            Ok(LaunchOutcome::Adopted) => {
                taken.give_back();
                Some(Ok(LaunchOutcome::Adopted))
            }
            Err(error) => {
                use EngineError::{BadImage, NameTaken, NoSuchImage, NoSuchProgram, WrongPlatform};
                // No container was created, so another launch can use the namespace.
                if matches!(
                    error,
                    NoSuchImage { .. } | BadImage { .. } | WrongPlatform { .. } | NameTaken { .. }
                ) {
                    taken.give_back();
                    return Some(Err(error));
                }
                let pool = Arc::clone(pool);
                let silent = docker_status(&error).is_none();
                tokio::spawn(async move { pool.release(&taken.namespace().holder).await });
                // Docker may refuse to join the namespace, for example after a restart. Then a new one may help.
                if silent || matches!(error, NoSuchProgram { .. }) { Some(Err(error)) } else { None }
            }
        }
    }

    /// Creates the container unless it exists, and starts it unless it has been started.
    async fn create_and_start(
        &self,
        launch: &Launch,
        image: &str,
        name: &str,
        network: &NetworkSource,
    ) -> Result<LaunchOutcome, EngineError> {
        let config = super::api::inspect_image(&self.docker, image)
            .await
            .map_err(|error| missing_image(error, image))?;
        self.platform.check(image, &config)?;
        let inherited = InheritedSettings::read(image, &config)?;
        let watchdog = Watchdog::find(&inherited.variables, &launch.spec);
        let moved = watchdog.as_ref().map(|watchdog| watchdog.with_free_port(launch));
        let launch = moved.as_ref().unwrap_or(launch);
        let id = config.id.as_deref().unwrap_or(image);
        let secrets = self.secrets.write_with(launch.instance, &launch.secrets, &launch.secret_env)?;
        let mut body = container::body(
            launch,
            id,
            &inherited,
            network,
            self.has_init,
            secrets.as_deref(),
            watchdog.as_ref(),
        );
        let is_image = launch.spec.source.image().is_some();
        let (variable, value) =
            muster_image::start::trust_in_node(self.network.known_host_address().await?, is_image);
        let env = body.env.get_or_insert_default();
        let start = format!("{variable}=");
        if !inherited.variables.contains_key(&variable) && !env.iter().any(|set| set.starts_with(&start)) {
            env.push(start + &value);
        }
        let protocol = if launch.spec.source.image().is_some() { launch.spec.adapted() } else { None };
        if protocol.is_some() || !launch.secret_env.is_empty() || launch.inherited.is_some() {
            let found =
                self.mounted_adapter.get_or_try_init(|| MountedAdapter::find(self.adapter.clone())).await;
            let missing = |error: std::io::Error| EngineError::Unexpected {
                operation: "find the adapter",
                problem: error.to_string(),
            };
            let adapter = found.map_err(missing)?;
            if let Some(protocol) = protocol {
                container::add_adapter(&mut body, adapter, protocol, &config);
            }
            if !launch.secret_env.is_empty() {
                container::precede(&mut body, adapter, crate::secret_env::loading(adapter), &config);
            }
            if let Some(tar) = &launch.inherited {
                container::precede(&mut body, adapter, adapter.inheriting(), &config);
                let mounts = body.host_config.get_or_insert_default().mounts.get_or_insert_default();
                mounts.push(container::read_only_mount(tar, MountedAdapter::INHERITED));
            }
        }
        self.add_overlays(&mut body, launch, &config, &inherited).await?;
        self.add_volumes(&mut body, launch, &config, &inherited)?;
        let addr = match network {
            NetworkSource::New(_) => None,
            NetworkSource::Joined(namespace) => Some(SocketAddr::new(namespace.addr, launch.spec.port)),
        };
        let made = async {
            // Another create with this name may be under way, for example after a lost reply. Then the name is taken,
            // but the container cannot be inspected yet.
            loop {
                if self.create(name, image, body.clone()).await? {
                    self.start(launch, id, name).await?;
                    return Ok(LaunchOutcome::New(addr));
                }
                if self.adopt(launch, id, name).await? {
                    return Ok(LaunchOutcome::Adopted);
                }
                tokio::time::sleep(CONFLICT_PAUSE).await;
            }
        };
        timeout(LAUNCH_DEADLINE, made)
            .await
            .unwrap_or(Err(EngineError::Deadline { operation: "create the container" }))
    }

    /// Creates the container. Returns false if its name is taken.
    pub(super) async fn create(
        &self,
        name: &str,
        image: &str,
        body: ContainerCreateBody,
    ) -> Result<bool, EngineError> {
        let options = CreateContainerOptionsBuilder::new().name(name).build();
        let creation = self.docker.create_container(Some(options), body);
        match within("create the container", CREATE_DEADLINE, creation).await {
            Ok(_) => Ok(true),
            Err(error) if docker_status(&error) == Some(409) => Ok(false),
            Err(error) => Err(missing_image(error, image)),
        }
    }

    /// Uses the existing container with this name if it is the same instance, and starts it if necessary. Returns false
    /// if the container is gone.
    async fn adopt(&self, launch: &Launch, image: &str, name: &str) -> Result<bool, EngineError> {
        let inspection = self.docker.inspect_container(name, None);
        let found = match within("inspect the container", READ_DEADLINE, inspection).await {
            Err(error) if docker_status(&error) == Some(404) => return Ok(false),
            found => found?,
        };
        if !container::is_of(&found, launch) {
            return Err(EngineError::NameTaken { name: name.to_owned() });
        }
        match container::state(&found)? {
            ContainerState::Removing => return Ok(false),
            ContainerState::Created => self.start(launch, image, name).await?,
            ContainerState::Running | ContainerState::Exited { .. } => {}
        }
        Ok(true)
    }

    /// Starts a created container. Removes it if it cannot start, since it would be listed as starting.
    async fn start(&self, launch: &Launch, image: &str, name: &str) -> Result<(), EngineError> {
        let started = async {
            self.check_users(name, image).await?;
            within("start the container", CREATE_DEADLINE, self.docker.start_container(name, None)).await
        };
        let Err(error) = started.await else { return Ok(()) };
        if let Some(overlays) = &self.overlays {
            overlays.give_up_after(image, &error);
        }
        // Without an answer the container may be running. The next attempt adopts it.
        if (docker_status(&error).is_some() || matches!(error, EngineError::BadImage { .. }))
            && let Err(left) = self.remove(name).await
        {
            let instance = launch.instance;
            tracing::warn!(%instance, reason = left.reason(), "a container that cannot start was not removed");
        }
        Err(container::explain_start(error))
    }

    /// The address of a started instance, or the error that it has exited.
    async fn address(&self, launch: &Launch, name: &str) -> Result<SocketAddr, EngineError> {
        let operation = "inspect the container";
        let found = within(operation, READ_DEADLINE, self.docker.inspect_container(name, None)).await?;
        match container::state(&found)? {
            ContainerState::Running => {
                let port = container::port(&found).unwrap_or(launch.spec.port);
                let networked = match container::holder_of(&found) {
                    Some(holder) => {
                        let inspection = self.docker.inspect_container(holder, None);
                        within("inspect a pause container", READ_DEADLINE, inspection).await?
                    }
                    None => {
                        network::limit_lookups(&found).await;
                        found
                    }
                };
                let ip = container::own_address(&networked);
                let problem = || "it runs but has no address".to_owned();
                let ip = ip.ok_or_else(|| EngineError::Unexpected { operation, problem: problem() })?;
                Ok(SocketAddr::new(ip, port))
            }
            ContainerState::Exited { code, oom_killed } => {
                let last_output = tail(&self.docker, name).await?.last_lines();
                let exit = container::exit(code, oom_killed, last_output);
                let id = found.id.as_deref().unwrap_or(name);
                Err(EngineError::Exited { exit: self.exits.explain(id, exit).await })
            }
            ContainerState::Created => {
                Err(EngineError::Unexpected { operation, problem: "it was started but does not run".into() })
            }
            ContainerState::Removing => {
                Err(EngineError::Unexpected { operation, problem: "it is being removed".into() })
            }
        }
    }
}
