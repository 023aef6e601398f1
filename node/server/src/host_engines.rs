//! Connects to the engines that the configuration names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use muster_core::functions::EngineKind;
use muster_core::ids::ClusterId;
use muster_core::with_causes;
use muster_engine::{DockerEngine, Engine, ProcessEngine, SandboxEngine, SandboxSettings, logs};

use crate::config::{Config, EngineChoice};
use crate::engines::EngineConnector;

pub(crate) struct HostEngines(pub(crate) Config);

impl HostEngines {
    /// Opens the folder in which an engine keeps the output of its instances.
    fn logs(&self, engine: &str) -> anyhow::Result<logs::Store> {
        let dir = self.0.data_dir.join("logs").join(engine);
        logs::Store::open(dir, self.0.logs.limits(self.0.disk))
            .context("cannot open the folder for the output of instances")
    }
}

#[async_trait::async_trait]
impl EngineConnector for HostEngines {
    async fn connect(&self, cluster: ClusterId) -> anyhow::Result<BTreeMap<EngineKind, Arc<dyn Engine>>> {
        let config = &self.0;
        let mut engines: BTreeMap<EngineKind, Arc<dyn Engine>> = BTreeMap::new();
        if config.engine.kind == EngineChoice::Sandbox {
            let (engine, defaults) = (&config.engine, SandboxSettings::new(config.sandbox_dir()));
            let settings = SandboxSettings {
                adapter: engine.adapter.clone().unwrap_or(defaults.adapter),
                prepared: engine.prepared_namespaces,
                network: engine.sandbox_network,
                host_paths: engine.host_paths.clone(),
                images: engine.image_rules(),
                ..defaults
            };
            let engine = SandboxEngine::start(settings, self.logs("sandbox")?).await;
            engines.insert(EngineKind::Sandbox, Arc::new(engine.context("set another `engine.kind`")?));
            return Ok(engines);
        }
        if config.sandbox_dir().exists() {
            SandboxEngine::remove_all(&config.sandbox_dir())
                .await
                .context("cannot remove the sandboxes of an earlier run")?;
        }
        if config.engine.kind != EngineChoice::Docker {
            let (dir, logs) = (config.data_dir.join("instances"), self.logs("process")?);
            let engine = ProcessEngine::new(cluster, config.node(), dir, logs)
                .context("cannot start the process engine")?;
            let engine = match &config.engine.adapter {
                Some(path) => engine.with_adapter(path.clone()),
                None => engine,
            };
            engines.insert(EngineKind::Process, Arc::new(engine));
        }
        if config.engine.kind != EngineChoice::Process {
            let socket = config.engine.docker_socket.as_deref();
            let logs = self.logs("docker")?;
            let engine = loop {
                match DockerEngine::connect(socket, cluster, config.node(), logs.clone()).await {
                    Ok(engine) => break engine,
                    // It may be restarting. The node votes and serves other requests meanwhile.
                    Err(error) => {
                        tracing::warn!("the Docker Engine does not answer: {}", with_causes(&error));
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                }
            };
            let engine = engine.prepare_namespaces(config.engine.prepared_namespaces);
            let engine = if config.engine.firewall { engine } else { engine.without_firewall() };
            let engine = engine.with_image_rules(config.engine.image_rules());
            let engine = match &config.engine.adapter {
                Some(path) => engine.with_adapter(path.clone()),
                None => engine,
            };
            engines.insert(EngineKind::Docker, Arc::new(engine));
        }
        Ok(engines)
    }
}
