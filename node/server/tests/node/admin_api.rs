//! The admin API of one node, over an engine that runs nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use muster_client::api::{FunctionSpec, Limits};
use muster_client::{Client, Key};
use muster_core::functions::{EngineKind, PinnedImage};
use muster_core::ids::{ClusterId, InstanceId};
use muster_core::units::Millis;
use muster_engine::{Engine, EngineError, Launch, LocalInstance, WantedImage};
use muster_node::engines::EngineConnector;
use muster_node::{Config, Node};
use muster_testing::wait::{holds, until};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Records the images that it was asked for.
#[derive(Clone, Debug, Default)]
struct FakeEngine(Arc<Mutex<Vec<String>>>);

impl FakeEngine {
    fn has_looked_up(&self, image: &str) -> bool {
        self.0.lock().iter().any(|found| found.contains(image))
    }
}

#[async_trait]
impl EngineConnector for FakeEngine {
    async fn connect(&self, _cluster: ClusterId) -> anyhow::Result<BTreeMap<EngineKind, Arc<dyn Engine>>> {
        let engine: Arc<dyn Engine> = Arc::new(self.clone());
        Ok(BTreeMap::from([(EngineKind::Docker, engine)]))
    }
}

#[async_trait]
impl Engine for FakeEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Docker
    }

    async fn launch(&self, _launch: &Launch) -> Result<SocketAddr, EngineError> {
        unreachable!("no function is called")
    }

    async fn list(&self) -> Result<Vec<LocalInstance>, EngineError> {
        Ok(Vec::new())
    }

    async fn stop(&self, _instance: InstanceId, _grace: Millis) -> Result<(), EngineError> {
        Ok(())
    }

    async fn pause(&self, _instance: InstanceId) -> Result<(), EngineError> {
        Ok(())
    }

    async fn resume(&self, _instance: InstanceId) -> Result<(), EngineError> {
        Ok(())
    }

    fn changes(&self) -> Arc<Notify> {
        Arc::default()
    }

    async fn find_image(&self, wanted: &WantedImage) -> Result<Option<PinnedImage>, EngineError> {
        self.0.lock().push(wanted.image.to_string());
        Ok(None)
    }

    async fn output(&self, _instance: InstanceId) -> Result<Vec<u8>, EngineError> {
        Ok(Vec::new())
    }
}

/// A node with the engine, and a client with the root key.
async fn start(dir: &Path, engine: &FakeEngine) -> (Node, Client) {
    let (file, public, _) = crate::common::configure(dir, "", "");
    let config = Config::load(&file).unwrap();
    let engines = engine.clone();
    let node = Node::start_with(config, move |_| Box::new(engines)).await.unwrap();
    let url = format!("http://{public}");
    let anonymous = Client::new([url.clone()], None).unwrap();
    until("the node is ready", || async { Ok(anonymous.readyz().await?) }).await.unwrap();
    let key = std::fs::read_to_string(dir.join("root.key")).unwrap();
    (node, Client::new([url], Some(Key::new(key.trim()).unwrap())).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_image_is_looked_up_for_an_account_that_has_used_up_its_changes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = FakeEngine::default();
    let (node, client) = start(dir.path(), &engine).await;
    let spec = |image: &str| -> FunctionSpec {
        serde_json::from_value(serde_json::json!({ "image": image })).unwrap()
    };

    client.put_function("first", &spec("example/first:1")).await.unwrap();
    holds(|| engine.has_looked_up("example/first")).await;

    let limits = Limits { changes_per_minute: Some(0), ..Limits::default() };
    client.set_limits("root", &limits).await.unwrap();
    let refused = client.put_function("second", &spec("example/second:1")).await.unwrap_err();
    assert_eq!(refused.status(), Some(429), "{refused}");
    assert!(!engine.has_looked_up("example/second"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_a_function_that_no_node_can_run_ends_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), &FakeEngine::default()).await;
    let registered = || async { client.nodes().await.unwrap().pop().context("there is no node") };
    until("the node is registered", registered).await.unwrap();
    for (spec, why) in [
        (serde_json::json!({ "command": ["/bin/true"] }), "the process engine, which no node has"),
        (
            serde_json::json!({ "image": "a:1", "memory_mb": 1024 * 1024 }),
            "MB of memory, and the largest node",
        ),
    ] {
        client.put_function("f", &serde_json::from_value(spec).unwrap()).await.unwrap();
        let error = client.wait_ready("f", Duration::MAX).await.unwrap_err();
        assert!(error.status() == Some(409) && error.to_string().contains(why), "{error}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_keeps_the_webhook_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), &FakeEngine::default()).await;
    client.set_secret("hook", "a secret").await.unwrap();
    let webhook = serde_json::json!({ "scheme": "github", "secret": "hook" });
    for (name, public) in [("open", true), ("closed", false)] {
        for webhook in [serde_json::Value::Null, webhook.clone()] {
            let spec = serde_json::json!({ "image": "a:1", "public": public, "webhook": webhook });
            client.put_function(name, &serde_json::from_value(spec).unwrap()).await.unwrap();
        }
        let restored = client.roll_back(name, None).await.unwrap();
        assert_eq!((restored.version, restored.restores), (3, Some(1)));
        assert!(restored.spec.webhook.is_some() && restored.spec.public == public, "{restored:?}");
        assert!(restored.warning.as_ref().is_some_and(|text| text.contains("`webhook`")), "{restored:?}");
        let refused = client.roll_back(name, None).await.unwrap_err();
        assert!(refused.status() == Some(409) && refused.to_string().contains("--to VERSION"), "{refused}");
        assert_eq!(client.roll_back(name, Some(2)).await.unwrap().warning, None);
    }
    node.stop().await;
}
