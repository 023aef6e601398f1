//! One node: the start and stop of its listeners and services, and how data flows between them.
//!
//! ```text
//! public listener ─▶ gateway (/function/…) and http (the rest)
//! peer listener ───▶ consensus, controller (reports), gateway (invocations for this host)
//! consensus ───────▶ published state ─▶ gateway, http, agent, controller
//! agent ───────────▶ engines, the gateway's list of instances, reports ─▶ the leader's controller
//! gateway ─────────▶ metering ─▶ journal ─▶ consensus (ledger)
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use muster_admin::Monitoring;
use muster_agent::engines::EngineConnector;
use muster_agent::last_alive;
use muster_consensus::Identity;
use muster_controller::clock;
use muster_core::ids::{Incarnation, NodeId, StoreId};
use muster_core::integrity::WrongData;
use muster_identity::peer_keys::NodeCertificates;
use muster_identity::{acme, rotation};
use muster_net::ListenerTls;
use muster_net::socket::listen;
use muster_storage::blobs::Files;
use muster_storage::{Options, Store};
use muster_util::random;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::credentials::peer_keys;
use crate::disk::{self, Disk};
use crate::disk_probe::DiskProbe;
use crate::listeners::{public_tls, serve_peers, serve_public};
use crate::open_files::OpenFiles;
use crate::rebuild::examine::{self, UnusableData};
use crate::rebuild::{member_file, reminder};
use crate::services::{Dependencies, Services};
use crate::{admin_key, backups, cluster_tls, decommission, join, lost_certificate, upkeep};

/// How long a stopping node waits until its usage is in the ledger. The rest stays in the journal.
const SETTLE_LIMIT: Duration = Duration::from_secs(2);
/// How long requests in flight may take to finish when the node stops.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// A running node.
#[derive(Debug)]
pub struct Node {
    store: Store,
    services: Services,
    incarnation: Incarnation,
    /// Set on a founding node that knew no cluster when it started.
    new_founder: Option<Identity>,
    public_address: SocketAddr,
    /// Stops the public listener. It stops first, because its last requests may need other nodes.
    stop_public: CancellationToken,
    public: TaskTracker,
}

impl Node {
    /// Opens the store, joins the cluster and listens. Returns when the listeners are bound. `/readyz` shows whether
    /// the node can serve.
    pub async fn start(config: Config) -> anyhow::Result<Self> {
        Self::start_with(config, |config| Box::new(config.host_engines())).await
    }

    /// Like [`Node::start`], with other engines than the configuration names. For benchmarks and tests. `engines` is
    /// called when the node's id is known.
    pub async fn start_with(
        mut config: Config,
        engines: impl FnOnce(&Config) -> Box<dyn EngineConnector>,
    ) -> anyhow::Result<Self> {
        muster_net::tasks::start_ticks();
        crate::rebuild::remember_addresses(&config);
        let public_tls = public_tls(&config)?;
        let limits = config.http.limits(OpenFiles::raise()?);
        examine::directory(&config).await?;
        let public_listener = listen(config.http.listen)?;
        let peer_listener = listen(config.peer.listen)?;
        let plain_listener = config.acme.as_ref().map(|acme| listen(acme.listen)).transpose()?;
        let (store, identity) =
            open(&config).await.map_err(|error| disk::explain(error, &config.data_dir))?;
        let Identity { node: id, incarnation, .. } = identity;
        let own_address = config.peer_address();
        let hints = config.hints();
        let is_first_id = config.node_id == Some(id.0);
        let new_founder = (is_first_id && store.identity().cluster.is_none()).then_some(identity);
        // A founding node that has rebuilt itself must never create a cluster again.
        config.bootstrap.take_if(|_| !is_first_id);
        config.node_id = Some(id.0);
        let data_dir = config.data_dir.clone();
        let keys = peer_keys(&config)?;
        let certificates =
            NodeCertificates::open(id, keys.trust(), config.certificate_lasts(), config.credentials_dir())?;
        let tls = certificates.tls.clone();
        let peers = config.gateway.peer_client(tls.clone());
        let previous_run = last_alive::previous_run(&config.data_dir);
        config.raft.last_alive = previous_run.map(|run| run.last_alive).unwrap_or_default();
        let data_disk = Disk::new(&data_dir, config.disk.reserve());
        let open_files = |name: &str| Files::open(data_dir.join(name), &data_disk);
        let package_files = open_files(muster_agent::packages::FOLDER).context("cannot store packages")?;
        let body_files = open_files("calls").context("cannot store async invocations")?;
        let dependencies = Dependencies {
            store: store.clone(),
            identity,
            peers,
            authority: keys.seed(),
            engines: engines(&config),
            body_files: Some(body_files),
            calls_port: Some(config.calls_port()),
            previous_run,
            shared_memory: muster_files::shared_memory::path_for(&data_dir),
            package_files: Some(package_files),
            keeps_log_copies: true,
        };
        let disk_probe = DiskProbe::new(&config);
        let services = Services::start(config.clone(), dependencies)
            .await
            .map_err(|error| examine::diagnose(error, &store))?;
        let Services { consensus, secrets, tasks, .. } = &services;
        rotation::spawn(keys, certificates, hints.clone(), consensus, secrets, tasks);
        let searching = consensus.clone();
        tasks.spawn("member search", async move { searching.find_members(&own_address, &hints).await });
        tasks.spawn("member file", member_file::keep(config.clone(), identity, consensus.clone()));
        tasks.spawn("reminders", reminder::send(consensus.clone(), services.silent.clone()));
        secrets.spawn(tasks);
        tasks.spawn("disk space", disk::watch(services.disk.clone(), store.clone()));
        tasks.spawn("disk probe", disk_probe.run(services.health().clone()));
        tasks.spawn("clock problems", clock::report(consensus.clone(), services.health().clone()));
        tasks.spawn("last alive", last_alive::keep(data_dir.clone(), identity, consensus.clone()));
        tasks.spawn("admin key requests", admin_key::answer_requests(data_dir, consensus.clone()));
        tasks.spawn_graceful("peer listener", serve_peers(peer_listener, tls.clone(), services.clone()));
        upkeep::spawn(&config, tls.clone(), &services);
        let public_address = public_listener.local_addr().context("the listener has no address")?;
        let stop_public = CancellationToken::new();
        let public = TaskTracker::new();
        if let ListenerTls::Public(listener_tls) = &public_tls {
            if config.http.cluster_tls {
                let renewing =
                    cluster_tls::keep_valid(config.clone(), listener_tls.clone(), tls, consensus.clone());
                tasks.spawn("certificate renewal", renewing);
            } else {
                upkeep::watch_certificate_files(listener_tls, &services);
            }
            if let Some((config, listener)) = services.acme.clone().zip(plain_listener) {
                acme::spawn(config.clone(), consensus.clone(), secrets.clone(), listener_tls.clone(), tasks)?;
                let serving =
                    acme::serve_plain_http(listener, config, consensus.clone(), stop_public.clone());
                tasks.spawn_graceful("plain HTTP listener", serving);
            }
        }
        let gateway = Arc::clone(&services.gateway);
        let monitoring = Monitoring { needs_key: config.http.metrics_need_key, backed_up_at: Arc::default() };
        let backed_up_at = Arc::clone(&monitoring.backed_up_at);
        let app = services.app(stop_public.clone()).with_monitoring(monitoring);
        tasks.spawn("settings", crate::settings::state(config.callbacks, config.backup.clone(), app.clone()));
        tasks.spawn("daily backups", backups::take_daily(config.backup, app.clone(), backed_up_at));
        services.reporter.serve(app.clone());
        let serving = serve_public(public_listener, public_tls, gateway, app, limits, stop_public.clone());
        public.spawn(tasks.clone().watch("public listener", serving));
        tracing::info!(node = %id, %incarnation, address = %public_address, "listening");
        Ok(Node { store, services, incarnation, new_founder, public_address, stop_public, public })
    }

    /// The address of the public listener.
    pub fn public_address(&self) -> SocketAddr {
        self.public_address
    }

    /// Resolves, with the reason, if the node can no longer take part in the cluster.
    pub async fn failed(&self) -> String {
        self.services.failed().await
    }

    /// Like [`Node::failed`]. The error is an [`UnusableData`] if a rebuild would help.
    pub(crate) async fn failure(&self, config: &Config) -> anyhow::Error {
        let Services { consensus, reminders, .. } = &self.services;
        let claimed = async { Some(reminders.claimed(self.new_founder?, consensus).await) };
        tokio::select! {
            reason = self.failed() => if consensus.wrong_data().is_some_and(WrongData::allows_rebuild) {
                UnusableData(reason).into()
            } else {
                anyhow::Error::msg(reason)
            },
            Some(member) = claimed => examine::accept_reminder(config, member).map_or_else(|error| error, Into::into),
        }
    }

    /// Whether it has failed only to start again on the same data.
    pub(crate) fn is_pardoned(&self) -> bool {
        self.services.consensus.is_pardoned()
    }

    /// Whether only other nodes say that this one was removed, and its own log does not.
    pub(crate) fn was_removed_in_absence(&self) -> bool {
        let consensus = &self.services.consensus;
        consensus.with_state(|state| state.members.may_serve(consensus.node()))
    }

    /// Resolves once this node was removed from the cluster. If it is removed in an orderly way, it first drains,
    /// finishes its requests and ships its usage.
    pub async fn removed(&self) {
        let consensus = &self.services.consensus;
        let leaving = async {
            decommission::drained(consensus).await;
            tracing::info!(
                "this node is being removed: it finishes the requests in flight and accepts no new ones"
            );
            self.stop_public.cancel();
            self.public.close();
            self.public.wait().await;
            self.services.logs.hand_over().await;
            decommission::leave(consensus, self.incarnation, &self.services.meter).await;
            std::future::pending().await
        };
        tokio::select! {
            () = consensus.removed() => {}
            () = leaving => {}
        }
    }

    /// Resolves once the log and the threads that serve requests have each done a piece of work. Needs no quorum.
    pub(crate) async fn pulse(&self) {
        self.services.consensus.pulse().await;
        muster_net::workers::pulse().await;
    }

    /// Hands over leadership and instances, finishes the requests in flight, ships usage, and closes the store.
    pub async fn stop(self) {
        let services = &self.services;
        let gateway = &services.gateway;
        services.hand_over(self.incarnation).await;
        // With the port still open, because no other node may serve its clients.
        let began = Instant::now();
        let now = services.consensus.now();
        let command = || services.calls.has_command_from_before(now).then_some(muster_gateway::Work::Awaited);
        services.await_work(began, || command().or_else(|| gateway.work_before(began))).await;
        let is_overdue = async || {
            tokio::time::sleep(STOP_LIMIT).await;
            services
                .await_work(began, || gateway.work_before(Instant::now()).max(gateway.forwarded_work()))
                .await;
            // The last response is still on its way.
            tokio::time::sleep(SETTLE_LIMIT).await;
        };
        self.stop_public.cancel();
        self.public.close();
        tokio::select! {
            () = self.public.wait() => {}
            () = is_overdue() => tracing::warn!("requests were still in flight when the node stopped"),
        }
        // After its own requests, because those may use its instances.
        tokio::select! {
            _ = async { tokio::join!(gateway.instances().drain_all(), services.finish_jobs()) } => {}
            () = is_overdue() => tracing::warn!("jobs or requests from other nodes were still in flight when the node stopped"),
        }
        if !self.services.meter.settle(SETTLE_LIMIT).await {
            tracing::info!("some usage stays in the journal until the next start");
        }
        self.services.store_outside_files().await;
        self.services.close_volumes().await;
        // The handover has put this off if other nodes stop too.
        self.services.consensus.step_down().await;
        self.services.tasks.stop();
        // Before the requests of other nodes have finished, so that they can elect another leader.
        self.services.consensus.shutdown().await;
        let limit = decommission::stop_limit(self.services.consensus.is_removed());
        if tokio::time::timeout(limit, self.services.tasks.finished()).await.is_err() {
            tracing::warn!("some tasks did not stop in time");
        }
        // After the agent has stopped, which would replace an instance whose request was aborted without a response.
        if tokio::time::timeout(SETTLE_LIMIT, self.services.gateway.instances().abort_all()).await.is_err() {
            tracing::warn!("some aborted requests did not end in time, so their usage is not recorded");
        }
        if self.services.meter.journal(SETTLE_LIMIT).await {
            self.services.meter.remove_shared_memory();
        } else {
            tracing::warn!("the usage of the last requests could not be written to the journal");
        }
        let store = self.store;
        if tokio::task::spawn_blocking(move || store.close()).await.is_err() {
            tracing::error!("closing the store panicked");
        }
    }
}

async fn open_store(config: &Config) -> anyhow::Result<(Store, StoreId)> {
    let dir = config.data_dir.clone();
    let reserve = config.disk.reserve();
    blocking(move || {
        disk::clear_before_start(&dir, &Disk::new(&dir, reserve));
        let store = Store::open(&dir, Options::default())
            .with_context(|| format!("cannot open the store in {}", dir.display()))?;
        // The store's id must be on disk before the node asks to join, so that a repeated request is recognized.
        let id = store.adopt(StoreId(random::id())).context("cannot give the store an id")?;
        Ok((store, id))
    })
    .await
}

async fn open(config: &Config) -> anyhow::Result<(Store, Identity)> {
    let (mut store, store_id) = open_store(config).await?;
    let stored = store.identity();
    examine::store(config, stored)?;
    if let Some(node) = stored.node.filter(|node| lost_certificate::is_lost(config, *node)) {
        lost_certificate::reissue(config, store, node).await?;
        (store, _) = open_store(config).await?;
    }
    let first = examine::first_id(config, stored);
    let node = match (stored.node, config.node_id, &config.join) {
        (Some(node), configured, _) if configured.is_none_or(|id| Some(NodeId(id)) == first) => node,
        (_, Some(id), _) => NodeId(id),
        (_, None, Some(settings)) => {
            join::join(config, settings, store_id).await.context("cannot join the cluster")?
        }
        (_, None, None) => bail!(
            "{} is empty, and the configuration has neither `node_id` nor `join`: set `node_id` on a founding member, or \
             `join` to join a cluster",
            config.data_dir.display()
        ),
    };
    let opened = store.clone();
    let incarnation = blocking(move || {
        opened.claim_node(node, store_id).context("the data directory belongs to another node")?;
        opened.begin_incarnation().context("cannot begin a new incarnation")
    })
    .await?;
    Ok((store, Identity { node, store: store_id, incarnation }))
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let span = tracing::Span::current();
    tokio::task::spawn_blocking(move || span.in_scope(work))
        .await
        .context("work on the data directory panicked")?
}
