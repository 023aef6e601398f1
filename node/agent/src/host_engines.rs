//! Connects to the engines that the configuration names.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use futures_util::future::try_join_all;
use muster_core::functions::EngineKind;
use muster_core::ids::{ClusterId, NodeId};
use muster_core::units::Millis;
use muster_engine::guard::{self, Guard};
use muster_engine::{DockerEngine, Engine, Finding, ProcessEngine, SandboxEngine, SandboxSettings, logs};
use parking_lot::Mutex;

use crate::config::{self, EngineChoice};
use crate::engines::{EngineConnector, Engines};
use crate::isolation;

/// The directory of the sandbox engine, inside of `data_dir`.
pub const SANDBOX_DIR: &str = "sandbox";
/// The time that the containers of an earlier run get to save their data, if Docker may not run them any more.
const LEFTOVER_GRACE: Millis = Millis::from_secs(30);

#[derive(Debug)]
pub struct HostEngines {
    pub node: NodeId,
    pub data_dir: PathBuf,
    pub engine: config::Engine,
    pub capacity: config::Capacity,
    pub logs: logs::Limits,
    /// The first reason for which the latest connection has left out an engine.
    pub refusal: Mutex<Option<Finding>>,
}

impl HostEngines {
    /// Opens the folder in which an engine keeps the output of its instances.
    fn logs(&self, engine: &str) -> anyhow::Result<logs::Store> {
        let dir = self.data_dir.join("logs").join(engine);
        logs::Store::open(dir, self.logs).context("cannot open the directory for the output of instances")
    }

    fn guard(&self, engine: &str) -> Option<Guard> {
        Some(Guard::new(guard::own_program()?.to_owned(), self.data_dir.join("guards").join(engine)))
    }

    async fn start_sandboxes(&self) -> anyhow::Result<Option<SandboxEngine>> {
        if self.refuses(EngineKind::Sandbox).await {
            return Ok(None);
        }
        let engine = &self.engine;
        let defaults = SandboxSettings::new(self.data_dir.join(SANDBOX_DIR));
        let settings = SandboxSettings {
            adapter: engine.adapter.clone().unwrap_or(defaults.adapter),
            prepared: engine.prepared_namespaces,
            network: engine.sandbox_network,
            host_paths: engine.host_paths.clone(),
            images: engine.image_rules(),
            disk_max_mb: engine.disk_max_mb,
            memory_max_mb: crate::host::sandboxes_max_mb(self.capacity, &muster_engine::cgroup_limits()),
            is_trusted: engine.trusted,
            ..defaults
        };
        let sandboxes = SandboxEngine::start(settings, self.logs("sandbox")?).await?;
        // Only the start shows which cgroups the node gets.
        if !engine.trusted
            && let Some(finding) = sandboxes.missing_limits()
        {
            self.refuse(finding.or_trust());
            sandboxes.retire().await;
            return Ok(None);
        }
        Ok(Some(sandboxes))
    }

    async fn start_docker(&self, cluster: ClusterId) -> anyhow::Result<Option<DockerEngine>> {
        let socket = self.engine.docker_socket.as_deref();
        let engine = DockerEngine::connect(socket, cluster, self.node, self.logs("docker")?).await?;
        let engine = if self.engine.firewall { engine } else { engine.without_firewall() };
        let engine = engine.with_seeds(&self.data_dir.join("seeds")).with_guard(self.guard("docker"));
        if self.refuses(EngineKind::Docker).await {
            remove_containers(&engine).await.context("cannot remove the containers of an earlier run")?;
            return Ok(None);
        }
        let engine = engine.prepare_namespaces(self.engine.prepared_namespaces);
        let engine = engine.with_image_rules(self.engine.image_rules()).trusted(self.engine.trusted);
        let engine = match guard::own_program() {
            Some(program) => engine.with_keeper(program.to_owned(), self.data_dir.join("guards/firewall")),
            None => engine,
        };
        Ok(Some(match &self.engine.adapter {
            Some(path) => engine.with_adapter(path.clone()),
            None => engine,
        }))
    }

    async fn start_processes(&self, cluster: ClusterId) -> anyhow::Result<Option<ProcessEngine>> {
        if self.refuses(EngineKind::Process).await {
            return Ok(None);
        }
        let dir = self.data_dir.join("instances");
        let engine = ProcessEngine::new(cluster, self.node, dir, self.logs("process")?)
            .context("cannot start the process engine")?
            .with_guard(self.guard("process"));
        Ok(Some(match &self.engine.adapter {
            Some(path) => engine.with_adapter(path.clone()),
            None => engine,
        }))
    }

    async fn refuses(&self, kind: EngineKind) -> bool {
        let Some(obstacle) = isolation::obstacle(kind, &self.engine).await else { return false };
        self.refuse(obstacle);
        true
    }

    fn refuse(&self, why: Finding) {
        self.refusal.lock().get_or_insert(why);
    }
}

#[async_trait::async_trait]
impl EngineConnector for HostEngines {
    async fn connect(&self, cluster: ClusterId) -> anyhow::Result<Engines> {
        *self.refusal.lock() = None;
        let kind = self.engine.kind;
        let mut engines = Engines::new();
        if kind == EngineChoice::Sandbox
            && let Some(engine) = self.start_sandboxes().await?
        {
            engines.insert(EngineKind::Sandbox, Arc::new(engine));
            return Ok(engines);
        }
        let sandbox_dir = self.data_dir.join(SANDBOX_DIR);
        if sandbox_dir.exists() {
            SandboxEngine::remove_all(&sandbox_dir)
                .await
                .context("cannot remove the sandboxes of an earlier run")?;
        }
        // Docker comes first, because the start is repeated while it is away.
        if matches!(kind, EngineChoice::Docker | EngineChoice::Both)
            && let Some(engine) = self.start_docker(cluster).await?
        {
            engines.insert(EngineKind::Docker, Arc::new(engine));
        }
        if matches!(kind, EngineChoice::Process | EngineChoice::Both)
            && let Some(engine) = self.start_processes(cluster).await?
        {
            engines.insert(EngineKind::Process, Arc::new(engine));
        }
        Ok(engines)
    }

    fn refusal(&self) -> Option<Finding> {
        self.refusal.lock().clone()
    }
}

async fn remove_containers(engine: &DockerEngine) -> anyhow::Result<()> {
    if let Some(guard) = engine.guard() {
        guard.dismiss().await;
    }
    let containers = engine.list().await?;
    try_join_all(containers.iter().map(|container| engine.stop(container.instance, LEFTOVER_GRACE))).await?;
    Ok(engine.clear().await?)
}
