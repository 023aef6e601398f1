//! The services of a node, without its listeners: consensus, controller, agent, metering and gateway, connected to each
//! other. [`Services::start`] starts them over any store, transport and engines.
//!
//! [`crate::Node`] uses sled, HTTP and containers. The simulation uses a simulated disk, network and containers, and so
//! runs the same code as a node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response};
use muster_admin::{App, Handles};
use muster_agent::commands::Commands;
use muster_agent::engines::EngineConnector;
use muster_agent::images::Images;
use muster_agent::logs::{self, Logs};
use muster_agent::packages::Packages;
use muster_agent::proof::{self, Proof};
use muster_agent::volumes::Volumes;
use muster_agent::{Agent, Launches, Sleepers, host, last_alive, sleep_storage};
use muster_blobs::Blobs;
use muster_consensus::{Consensus, Identity, Member, Transport};
use muster_controller::health::Health;
use muster_controller::metering::Meter;
use muster_controller::quotas::Quotas;
use muster_controller::{Controller, key_uses};
use muster_core::authority::AuthoritySeed;
use muster_core::functions::EngineKind;
use muster_core::ids::{ClusterId, NodeId, StoreId};
use muster_core::members::Addresses;
use muster_core::nodes::PreviousRun;
use muster_core::rebuild::Denial;
use muster_core::{Command, nodes};
use muster_engine::{Engine, Finding};
use muster_gateway::Gateway;
use muster_identity::acme::AcmeConfig;
use muster_identity::oidc::Identities;
use muster_identity::peer_keys::readmission;
use muster_identity::secrets::Secrets;
use muster_jobs::{Calls, answer_call, is_call};
use muster_net::rpc::{Router, Server};
use muster_net::tasks::{Retry, Tasks};
use muster_net::{LogLimiter, PeerClient};
use muster_series::Recorder;
use muster_storage::Store;
use muster_storage::blobs::Files;
use muster_telemetry::{Telemetry, export_traces, forward_output};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::config::Config;
use crate::control_plane::ReplicatedControlPlane;
use crate::copies::{Copies, Preparer};
use crate::disk::Disk;
use crate::environment::NodeEnvironment;
use crate::function_calls::FunctionCalls;
use crate::join::Enrollment;
use crate::rebuild::admission::Admission;
use crate::rebuild::reminder;
use crate::self_report::Reporter;
use crate::{bootstrap, decommission};

/// The pause before a proposal without a quorum is repeated.
const RETRY: Retry = Retry::every(Duration::from_millis(100));
/// The pause before the creation of the cluster is retried. An operator may have to correct something first.
const BOOTSTRAP_RETRY: Retry = Retry::every(Duration::from_secs(2));

/// What the services need from outside of the process.
pub struct Dependencies {
    pub store: Store,
    pub identity: Identity,
    /// Carries everything that this node sends to other nodes.
    pub peers: PeerClient,
    /// The seed of the cluster's certificate authority, if this node knows it without its store.
    pub authority: Option<AuthoritySeed>,
    pub engines: Box<dyn EngineConnector>,
    /// Where packages are kept. Without it, this node keeps none.
    pub package_files: Option<Files>,
    pub keeps_log_copies: bool,
    /// Where large requests and answers of calls in the background are kept. Without it, this node keeps none.
    pub body_files: Option<Files>,
    /// The port at which containers invoke functions. Without it, this node opens no listener for instances.
    pub calls_port: Option<u16>,
    /// How the previous run of this node ended, if that is known.
    pub previous_run: Option<PreviousRun>,
    /// The file that keeps the latest usage if this process is killed.
    pub shared_memory: Option<PathBuf>,
}

impl std::fmt::Debug for Dependencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dependencies").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The running services. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Services {
    dashboard: muster_dashboard::Settings,
    pub(crate) acme: Option<AcmeConfig>,
    disk_max_mb: u32,
    pub(crate) telemetry: Telemetry,
    pub consensus: Consensus,
    /// The members that do not respond to this node.
    pub(crate) silent: watch::Receiver<BTreeSet<NodeId>>,
    admission: Admission,
    pub(crate) reminders: reminder::Inbox,
    pub gateway: Arc<Gateway>,
    pub(crate) controller: Controller,
    pub(crate) meter: Meter,
    pub(crate) store: Store,
    peers: PeerClient,
    pub(crate) logs: Logs,
    commands: Commands,
    series: Arc<Recorder>,
    pub(crate) packages: Packages,
    pub(crate) volumes: Volumes,
    proof: Proof,
    pub(crate) reporter: Reporter,
    pub(crate) calls: Calls,
    pub(crate) images: Images,
    pub(crate) secrets: Secrets,
    pub(crate) function_calls: FunctionCalls,
    pub(crate) identities: Identities,
    /// The disk with the node's own data.
    pub(crate) disk: Disk,
    /// False on a founding node until it knows that the cluster was created.
    is_cluster_created: Arc<AtomicBool>,
    /// Whether this node has started an engine and registered as a host. Not set while it tries.
    is_host: Arc<OnceLock<bool>>,
    /// Cancelled when the node begins to stop. The services run until `tasks` are stopped.
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: Tasks,
    /// The endpoints that other nodes call.
    pub peer_server: Server,
    /// Built for the first request to [`Services::answer_admin`].
    admin: Arc<OnceLock<axum::Router>>,
    /// Limits the warnings about callers at the peer port.
    pub(crate) peer_warnings: LogLimiter,
}

impl Services {
    /// Opens the log and takes part in the cluster. The agent starts once there is a quorum.
    ///
    /// # Errors
    /// If the log cannot be opened.
    pub async fn start(config: Config, dependencies: Dependencies) -> anyhow::Result<Services> {
        let Dependencies {
            store,
            identity,
            peers,
            authority,
            engines,
            package_files,
            keeps_log_copies,
            body_files,
            calls_port,
            previous_run,
            shared_memory,
        } = dependencies;
        let Identity { node, incarnation, .. } = identity;
        let transport: Arc<dyn Transport> = Arc::new(peers.clone());
        let consensus = Consensus::start(identity, &config.raft, &store, Arc::clone(&transport));
        let consensus = consensus.await.context("cannot start consensus")?;
        let cluster = store.identity().cluster;
        let tasks = Tasks::default();
        let meter =
            Meter::spawn(identity, store.journal(), shared_memory.as_deref(), consensus.clone(), &tasks);
        let is_https = config.is_https();
        let apps = config.app_hosts();
        let dashboard_host = config.http.dashboard_host.clone();
        let gateway_config =
            muster_gateway::Config { node, is_https, apps, dashboard_host, ..config.gateway.clone() };
        let dashboard = muster_dashboard::Settings {
            host: config.http.dashboard_host.clone(),
            is_https: gateway_config.is_https,
            has_proxy: !gateway_config.trusted_proxies.is_empty(),
        };
        let silent = consensus.silent();
        let controller = Controller::new(
            &config.controller,
            &config.ledger,
            config.raft.voters_max,
            consensus.clone(),
            transport,
            Health::new(&config.controller, consensus.clone(), peers.clone()),
        );
        let quotas = Quotas::new(consensus.clone(), controller.clone());
        let secrets = Secrets::open(
            &config.secrets,
            config.peer_secret()?.as_deref(),
            consensus.clone(),
            peers.clone(),
        )?;
        let control_plane = Arc::new(ReplicatedControlPlane {
            consensus: consensus.clone(),
            quotas: quotas.clone(),
            secrets: secrets.clone(),
        });
        let gateway = Gateway::new(gateway_config, control_plane, Arc::new(meter.clone()), peers.clone());
        let open_copies =
            || logs::Copies::open(config.data_dir.join("logs/copies"), config.logs.limits(config.disk));
        let copies = if keeps_log_copies { open_copies() } else { logs::Copies::default() };
        let logs =
            Logs::new(node, consensus.clone(), peers.clone(), gateway.instances().runs.clone(), copies);
        let series = Recorder::new(consensus.clone(), Arc::clone(&gateway), peers.clone());
        let disk = Disk::new(&config.data_dir, config.disk.reserve());
        let packages = Packages::new(&config.packages, package_files, consensus.clone(), peers.clone());
        let volumes = Volumes::new(
            &config.volumes,
            config.engine.trusted,
            &config.data_dir,
            &disk,
            packages.clone(),
            consensus.clone(),
            peers.clone(),
        );
        let keeping = consensus.clone();
        let calling = peers.clone();
        let commands = Commands::new(consensus.clone(), peers.clone());
        let running = (commands.clone(), silent.clone());
        let calls = Calls::new(
            config.callbacks,
            incarnation,
            keeping,
            Arc::clone(&gateway),
            calling,
            body_files,
            running,
        );
        let function_calls = FunctionCalls::new(calls.clone(), calls_port, tasks.clone());

        let mut router = Router::default();
        let peer_warnings = LogLimiter::default();
        consensus.register(&mut router);
        controller.register(&mut router);
        meter.register(&mut router);
        gateway.register(&mut router);
        secrets.register(&mut router);
        readmission::register(&consensus, &mut router);
        logs.register(&mut router, tasks.stop_token());
        series.register(&mut router);
        commands.register(&mut router);
        packages.register(&mut router);
        volumes.register(&mut router);
        calls.register(&mut router);
        let preparer = Preparer::new(Duration::from_millis(config.controller.down_after_ms));
        preparer.register(&mut router);
        let is_cluster_created = Arc::new(AtomicBool::new(config.bootstrap.is_none()));
        Enrollment::new(consensus.clone(), &config, Arc::clone(&is_cluster_created), peer_warnings.clone())
            .register(&mut router);

        let replica = consensus.clone();
        let is_member = move |node| replica.with_state(|state| !state.members.is_removed(node));
        let admission = Admission { consensus: consensus.clone(), silent: silent.clone() };
        admission.register(&mut router, config.certificate_lasts());
        let reminders = reminder::Inbox::register(&mut router, node, authority);
        let reporter = Reporter::register(&mut router);
        let services = Services {
            proof: Proof::new(node, controller.health().clone()),
            reporter,
            admission,
            reminders,
            silent,
            stopping: CancellationToken::new(),
            dashboard,
            disk_max_mb: config.engine.disk_max_mb,
            acme: config.acme.clone().map(|acme| AcmeConfig { apps: config.app_hosts(), ..acme }),
            telemetry: Telemetry::default(),
            secrets,
            function_calls,
            images: Images::new(consensus.clone()),
            identities: Identities::new(&config.oidc, consensus.clone())?,
            consensus,
            gateway,
            controller,
            meter,
            store: store.clone(),
            peers,
            logs,
            commands,
            series,
            packages,
            volumes,
            calls,
            disk,
            is_cluster_created,
            is_host: Arc::default(),
            tasks,
            peer_server: Server::new(Arc::new(router), peer_warnings.clone(), is_member),
            admin: Arc::default(),
            peer_warnings,
        };
        preparer.spawn(services.copies(), &services.tasks);
        services.spawn_tasks(&config, &quotas)?;
        let startup = StartupState { previous_run, store, cluster, authority };
        let hosting = host_instances(config, identity, startup, services.clone(), engines);
        services.tasks.spawn_graceful("agent", hosting);
        Ok(services)
    }

    /// Starts the tasks that need no engine.
    fn spawn_tasks(&self, config: &Config, quotas: &Quotas) -> anyhow::Result<()> {
        let Services { consensus, gateway, controller, tasks, .. } = self;
        export_traces(&config.telemetry, consensus.clone(), gateway, &self.telemetry, tasks)?;
        tasks.spawn_detached("queue checks", gateway.recheck_queues());
        tasks.spawn_detached("running usage", gateway.follow_running());
        controller.spawn(tasks);
        quotas.spawn(self.meter.clone(), tasks);
        self.series.spawn(tasks);
        self.logs.spawn(tasks);
        tasks.spawn("last lines", self.logs.clone().keep_last_lines(self.calls.died.subscribe()));
        let health = self.health().clone();
        let publish = move |problems: Vec<_>| health.set(muster_series::REQUESTS_FAILING, problems);
        tasks.spawn("outages", Arc::clone(&self.series).watch_for_outages(publish));
        self.packages.spawn(tasks);
        self.calls.spawn(controller.clone(), self.meter.clone(), self.secrets.clone(), tasks);
        self.copies().spawn(controller.clone(), tasks);
        tasks.spawn("problems", muster_admin::watch_problems(self.app(tasks.stop_token())));
        key_uses::spawn(Arc::clone(gateway), consensus.clone(), tasks);
        Ok(())
    }

    fn copies(&self) -> Copies {
        Copies {
            consensus: self.consensus.clone(),
            secrets: self.secrets.clone(),
            packages: self.packages.clone(),
            contents: self.calls.contents.clone(),
        }
    }

    /// Serves an invocation or an async invocation of the client at `remote`.
    pub async fn invoke(&self, request: Request<Bytes>, remote: SocketAddr) -> Response<muster_net::Body> {
        if is_call(&request) {
            answer_call(&self.calls, request.map(Body::from), remote).await
        } else {
            self.gateway.handle_whole(request, remote).await
        }
    }

    /// Answers a request to the admin API.
    pub async fn answer_admin(&self, request: Request<Body>) -> Response<Body> {
        let router = self.admin.get_or_init(|| muster_admin::router(self.app(self.tasks.stop_token())));
        router.clone().oneshot(request).await.unwrap_or_else(|never| match never {})
    }

    /// What the admin API needs. `stop` ends answers that would otherwise never end.
    pub(crate) fn app(&self, stop: CancellationToken) -> App {
        App::new(Handles {
            pools: muster_admin::Pools::default(),
            consensus: self.consensus.clone(),
            silent: self.silent.clone(),
            controller: self.controller.clone(),
            gateway: Arc::clone(&self.gateway),
            store: self.store.clone(),
            meter: self.meter.clone(),
            peers: self.peers.clone(),
            dashboard: self.dashboard.clone(),
            acme: self.acme.clone(),
            disk_max_mb: self.disk_max_mb,
            telemetry: self.telemetry.clone(),
            logs: self.logs.clone(),
            commands: self.commands.clone(),
            series: Arc::clone(&self.series),
            volumes: self.volumes.clone(),
            proof: self.proof.clone(),
            packages: self.packages.clone(),
            calls: self.calls.clone(),
            images: self.images.clone(),
            secrets: self.secrets.clone(),
            identities: self.identities.clone(),
            disk: self.disk.clone(),
            is_cluster_created: Arc::clone(&self.is_cluster_created),
            is_host: Arc::clone(&self.is_host),
            stopping: self.stopping.clone(),
            stop,
        })
    }

    /// Commits a new id for the host that joined as `first`, and whose data is wrong. The caller vouches for that host.
    ///
    /// # Errors
    /// If the host may not rebuild itself, or not yet.
    pub async fn admit_rebuilt(
        &self,
        first: NodeId,
        store: StoreId,
        addresses: Addresses,
    ) -> Result<NodeId, Denial> {
        self.admission.admit(first, store, addresses).await
    }

    /// The store of packages and snapshots.
    pub fn package_blobs(&self) -> &Blobs {
        &self.packages.blobs
    }

    /// What this node knows about its ability to work.
    pub fn health(&self) -> &Health {
        self.controller.health()
    }

    /// Records the usage of invocations that ended on this node.
    pub fn meter(&self) -> &impl muster_gateway::Meter {
        &self.meter
    }

    /// Resolves, with the reason, if the node can no longer take part in the cluster.
    pub async fn failed(&self) -> String {
        tokio::select! {
            reason = self.consensus.stopped() => format!("consensus has stopped: {reason}"),
            name = self.tasks.panicked() => format!("a task of the node panicked: see the log (task: {name})"),
        }
    }
}

/// What a node knows before it has read its log.
struct StartupState {
    previous_run: Option<PreviousRun>,
    store: Store,
    cluster: Option<ClusterId>,
    authority: Option<AuthoritySeed>,
}

/// Joins the cluster as a host, then runs the agent until the node stops.
async fn host_instances(
    config: Config,
    identity: Identity,
    startup: StartupState,
    services: Services,
    engines: Box<dyn EngineConnector>,
) {
    let consensus = services.consensus.clone();
    let stop = services.tasks.stop_token();
    let cluster = startup.cluster;
    let registering = register_host(&config, identity, startup, &services, engines.as_ref());
    let registered = tokio::select! {
        registered = registering => registered.map(Some),
        () = stop.cancelled() => Ok(None),
    };
    let registered = registered.unwrap_or_else(|error| {
        tracing::error!("this host runs no instances: {error:#}");
        None
    });
    services.is_host.get_or_init(|| registered.as_ref().is_some_and(|(_, engines)| !engines.is_empty()));
    let Some((cluster, engines)) = registered else {
        // The node may learn that it was removed without ever having registered.
        stop.cancelled().await;
        if let Some(cluster) = cluster
            && consensus.is_removed()
        {
            let graces = decommission::Graces::new(&consensus, config.agent.stop_grace_ms);
            decommission::clear_unhosted(engines.as_ref(), cluster, &graces).await;
        }
        return;
    };
    services.logs.serve(engines.clone());
    let tasks = &services.tasks;
    if let Err(error) = forward_output(&config.telemetry, &consensus, &engines, &services.telemetry, tasks) {
        tracing::error!("the output of functions is not forwarded: {error:#}");
    }
    services.packages.serve(engines.clone());
    services.series.measure_with(engines.clone());
    if let Some(engine) = engines.get(&EngineKind::Docker).or(engines.get(&EngineKind::Sandbox)) {
        services.images.serve(Arc::clone(engine), config.engine.pull_images, tasks);
    }
    let context = muster_agent::Context {
        node: config.node(),
        incarnation: identity.incarnation,
        cluster,
        engines: engines.clone(),
        consensus: services.consensus.clone(),
        controller: services.controller.clone(),
        gateway: Arc::clone(&services.gateway),
        meter: services.meter.clone(),
        packages: services.packages.clone(),
        volumes: services.volumes.clone(),
        proof: services.proof.clone(),
        snapshot_every: Duration::from_secs(config.volumes.snapshot_every_seconds),
        images: services.images.clone(),
        commands: services.commands.clone(),
        secrets: services.secrets.clone(),
        environment: Box::new(NodeEnvironment {
            function_calls: services.function_calls.clone(),
            telemetry: config.telemetry.clone(),
        }),
        stopping: services.stopping.clone(),
        sleepers: Sleepers::new(config.sleep),
        launches: Launches::default(),
        data_dir: config.data_dir.clone(),
        settings: config.agent.clone(),
        apps: config.app_hosts(),
    };
    Agent::new(context).run(tasks).await;
    let graces = decommission::Graces::new(&consensus, config.agent.stop_grace_ms);
    if consensus.is_removed() {
        decommission::clear(&engines, &graces).await
    } else {
        decommission::retire(&engines, &graces).await
    }
    sleep_storage::release(&config.data_dir, consensus.is_removed()).await;
}

/// Creates the cluster if the configuration says so, connects to the engines, and registers this host. Each step waits
/// for a quorum.
async fn register_host(
    config: &Config,
    identity: Identity,
    startup: StartupState,
    services: &Services,
    connector: &dyn EngineConnector,
) -> anyhow::Result<(ClusterId, BTreeMap<EngineKind, Arc<dyn Engine>>)> {
    let consensus = &services.consensus;
    if let Some(bootstrap) = &config.bootstrap {
        // It fails, for example, while the folder for the root key does not exist.
        let create = || bootstrap::run(consensus, bootstrap, startup.authority);
        BOOTSTRAP_RETRY
            .until_ok(create, |error| tracing::error!("the cluster cannot be created yet: {error:#}"))
            .await;
        services.is_cluster_created.store(true, Ordering::Relaxed);
    }
    if let Some(member) = changed_address(config, identity.node, consensus) {
        consensus.update_address(member).await;
    }
    let cluster = cluster_id(consensus, startup.cluster).await?;
    // Again, because the first time this node may not have read its old address from the log yet.
    if let Some(member) = changed_address(config, identity.node, consensus) {
        consensus.update_address(member).await;
    }
    if startup.cluster.is_none() {
        remember(&startup.store, cluster).await?;
    }
    consensus.reach_floor().await;
    if let Some(seed) = startup.authority
        && !consensus.with_state(|state| state.knows_authority(seed))
    {
        consensus.catch_up(RETRY).await;
        if let Some(command) = crate::credentials::announcement(config, seed, &consensus.cluster_state()) {
            propose_until_committed(consensus, command).await?;
        }
    }
    // The leader gives votes only to registered nodes.
    services.copies().fetch_before_voting(config.raft.voters_max).await;
    let engines = services.proof.start_engines(connector, cluster).await;
    let proven = proof::Host {
        incarnation: identity.incarnation,
        consensus: consensus.clone(),
        engines: engines.clone(),
        volumes: services.volumes.clone(),
        sleep: config.sleep,
        data_dir: config.data_dir.clone(),
        stopping: services.stopping.clone(),
    };
    services.proof.spawn(proven, &services.tasks);
    end_previous_run(startup.previous_run, identity, consensus, &engines).await?;
    register(config, identity, consensus, &engines, connector.refusal()).await?;
    Ok((cluster, engines))
}

/// Ends the instances that have not survived, at the time when this node was last alive.
async fn end_previous_run(
    recorded: Option<PreviousRun>,
    identity: Identity,
    consensus: &Consensus,
    engines: &BTreeMap<EngineKind, Arc<dyn Engine>>,
) -> anyhow::Result<()> {
    // Instances may exit while this node waits for a quorum.
    consensus.catch_up(RETRY).await;
    let survivors = last_alive::survivors(engines).await;
    let Some(run) = last_alive::with_survivors(recorded, survivors.as_ref()) else { return Ok(()) };
    let Identity { node, incarnation, .. } = identity;
    let ended = nodes::Command::EndPreviousRun { node, incarnation, run, survivors };
    propose_until_committed(consensus, Command::Nodes(ended)).await
}

/// The cluster's id, once this node has read it from its log. A node that remembers its cluster waits for that id: at
/// the first start after a restore or recovery, the state is still that of the lost cluster.
async fn cluster_id(consensus: &Consensus, remembered: Option<ClusterId>) -> anyhow::Result<ClusterId> {
    let mut changes = consensus.changes();
    loop {
        let known = consensus.with_state(|state| state.cluster);
        if let Some(cluster) = known.filter(|known| remembered.is_none_or(|cluster| cluster == *known)) {
            return Ok(cluster);
        }
        changes.changed().await.context("consensus has stopped")?;
    }
}

async fn remember(store: &Store, cluster: ClusterId) -> anyhow::Result<()> {
    let snapshots = store.snapshots();
    let store = store.clone();
    let remembering = snapshots.offload(move || store.remember_cluster(cluster)).await;
    remembering.context("cannot write the cluster's id to the store")
}

/// This node's addresses, if its peer address differs from the registered one. An unchanged node keeps the address
/// under which its founders or its join token registered it, which may be another name of the same host.
fn changed_address(config: &Config, node: NodeId, consensus: &Consensus) -> Option<Member> {
    let present = Member { http: config.http_address(), peer: config.peer_address() };
    let registered = consensus.with_state(|state| Some(state.nodes.get(node)?.profile.peer.clone()));
    registered.is_some_and(|registered| registered != present.peer).then_some(present)
}

async fn register(
    config: &Config,
    identity: Identity,
    consensus: &Consensus,
    engines: &BTreeMap<EngineKind, Arc<dyn Engine>>,
    refusal: Option<Finding>,
) -> anyhow::Result<()> {
    let Identity { node, store, incarnation } = identity;
    let mut profile = host::profile(config.host(), engines)?;
    if let Some(refusal) = refusal {
        profile.set_refusal(refusal.problem);
    }
    sleep_storage::set_up(config.sleep, &config.data_dir, &mut profile).await;
    // The claim comes first: it fails if another store already uses this node id.
    for command in
        [nodes::Command::Claim { node, store }, nodes::Command::Register { node, incarnation, profile }]
    {
        propose_until_committed(consensus, Command::Nodes(command)).await?;
    }
    Ok(())
}

async fn propose_until_committed(consensus: &Consensus, command: Command) -> anyhow::Result<()> {
    let failed = |error| tracing::debug!(%error, "waiting for a quorum to register");
    match RETRY.until_ok(|| consensus.propose(command.clone()), failed).await {
        Ok(_) => Ok(()),
        Err(rejection) => anyhow::bail!("the cluster refused this node: {rejection}"),
    }
}
