//! The environment of a test: an engine with a cluster of its own, the fixture, and a guard that removes everything
//! afterwards.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use bollard::Docker;
use bollard::query_parameters::{
    ListContainersOptionsBuilder, RemoveContainerOptionsBuilder, RemoveImageOptions,
};
use muster_core::authority::AuthoritySeed;
use muster_core::functions::{EngineKind, Program, Source, Spec};
use muster_core::ids::{ClusterId, FunctionName, Generation, InstanceId, NodeId};
use muster_core::units::{Millis, Timestamp};
use muster_engine::guard::Guard;
use muster_engine::logs::{Limits, Store};
use muster_engine::{
    DockerEngine, Engine, Launch, Mount, ProcessEngine, RunState, SandboxEngine, SandboxSettings,
    WantedImage, readiness,
};
use muster_testing::wait::{self, DEADLINE};
pub(crate) use muster_util::random::id as random;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::{image, program};

pub(crate) const NODE: NodeId = NodeId(1);
/// For stops that are not part of the test.
pub(crate) const NO_GRACE: Millis = Millis(0);

pub(crate) struct Bench {
    pub engine: Arc<dyn Engine>,
    pub cluster: ClusterId,
    pub source: Source,
    /// Has the folders of processes and the logs.
    folder: tempfile::TempDir,
    /// Dropped last, since it removes what the engine has left.
    _leftovers: Option<Leftovers>,
}

impl Bench {
    pub(crate) async fn docker() -> Bench {
        let cluster = ClusterId(random());
        let leftovers = Leftovers { cluster, images: vec![format!("muster-engine-test:{cluster}")] };
        let tag = leftovers.images[0].clone();
        let fixture =
            image::Image { tag: &tag, architecture: image::native(), user: "", entrypoint: &["/program"] };
        fixture.load(&client()).await.expect("Docker loads the image");
        let folder = tempfile::tempdir().expect("a temporary folder");
        let engine = DockerEngine::connect(None, cluster, NODE, logs_in(folder.path())).await;
        let keeper = env!("CARGO_BIN_EXE_sandbox-for-tests").into();
        let engine = engine.expect("Docker answers").with_keeper(keeper, folder.path().join("keeper"));
        let engine = engine.trusted(!nix::unistd::geteuid().is_root());
        Bench {
            engine: Arc::new(engine.with_guard(guard_in(folder.path()))),
            cluster,
            source: Program::Image(tag).into(),
            folder,
            _leftovers: Some(leftovers),
        }
    }

    pub(crate) async fn sandbox() -> Bench {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let engine = sandbox_engine(&folder.path().join("own"), |_| ()).await;
        let source = Program::Command(vec![program::path().display().to_string()]).into();
        Bench { engine, cluster: ClusterId(random()), source, folder, _leftovers: None }
    }

    pub(crate) fn process() -> Bench {
        Bench::process_of(program::path().to_str().expect("a plain path").to_owned())
    }

    /// With a compiled program.
    pub(crate) fn process_of(program: String) -> Bench {
        let cluster = ClusterId(random());
        let folder = tempfile::tempdir().expect("a temporary folder");
        let engine = ProcessEngine::new(cluster, NODE, folder.path(), logs_in(folder.path()))
            .expect("a process engine")
            .with_guard(guard_in(folder.path()));
        Bench {
            engine: Arc::new(engine),
            cluster,
            source: Program::Command(vec![program]).into(),
            folder,
            _leftovers: None,
        }
    }

    /// Another engine of the same kind on this host, for another node or cluster.
    pub(crate) async fn neighbour(
        &self,
        cluster: ClusterId,
        node: NodeId,
    ) -> (Arc<dyn Engine>, Option<Leftovers>) {
        let logs = logs_in(&self.folder.path().join(format!("{cluster}-{node}-logs")));
        match self.engine.kind() {
            EngineKind::Docker => {
                let engine = DockerEngine::connect(None, cluster, node, logs).await.expect("Docker answers");
                // The guard of the bench removes everything of its own cluster.
                let foreign = cluster != self.cluster;
                (Arc::new(engine), foreign.then(|| Leftovers { cluster, images: Vec::new() }))
            }
            EngineKind::Sandbox => {
                (sandbox_engine(&self.folder().join(format!("{cluster}-{node}")), |_| ()).await, None)
            }
            EngineKind::Process => {
                let folder = self.folder.path().join(format!("{cluster}-{node}"));
                let engine = ProcessEngine::new(cluster, node, folder, logs).expect("a process engine");
                (Arc::new(engine), None)
            }
        }
    }

    pub(crate) fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }

    /// The launch of a new instance of the fixture.
    pub(crate) fn launch(&self, behaviour: &str) -> Launch {
        self.launch_of(self.source.clone(), behaviour)
    }

    pub(crate) fn launch_of(&self, source: Source, behaviour: &str) -> Launch {
        let spec = Spec {
            env: BTreeMap::from([("BEHAVIOUR".to_owned(), behaviour.to_owned())]),
            memory_mb: 32,
            cpu_millis: 500,
            ..Spec::new(source)
        };
        Launch {
            cluster: self.cluster,
            node: NODE,
            instance: InstanceId(random()),
            generation: Generation(random() % 1_000_000),
            function: FunctionName::new("fixture").expect("a valid name"),
            tenant: None,
            version: 1,
            born: Timestamp(1_700_000_000_000),
            spec: Arc::new(spec),
            image: None,
            connection_token: Some(
                AuthoritySeed([7; 32]).connection_token(InstanceId(random()), Generation(1)),
            ),
            secrets: muster_engine::SecretValues::new(),
            secret_env: muster_engine::SecretEnv::default(),
            calls: None,
            by_admin: true,
            file_time: 1_700_000_000,
            volumes: Vec::new(),
            inherited: None,
            reach: muster_engine::Reach::default(),
        }
    }

    /// Launches an instance and waits until it serves. Tries again if another program takes the port of a process.
    pub(crate) async fn serving(&self, behaviour: &str) -> (Launch, SocketAddr) {
        self.serving_with(behaviour, &[]).await
    }

    pub(crate) async fn serving_with(&self, behaviour: &str, volumes: &[Mount]) -> (Launch, SocketAddr) {
        for _port in 0..3 {
            let launch = Launch { volumes: volumes.to_vec(), ..self.launch(behaviour) };
            let addr = self.engine.launch(&launch).await.expect("the launch succeeds");
            tokio::select! {
                () = ready(addr) => return (launch, addr),
                () = self.loses_its_port(launch.instance) => {}
            }
            self.engine.stop(launch.instance, NO_GRACE).await.expect("the stop succeeds");
        }
        panic!("other programs took the port three times in a row");
    }

    /// Returns only if another program takes the port of this instance.
    async fn loses_its_port(&self, instance: InstanceId) {
        if self.engine.kind() != EngineKind::Process {
            return std::future::pending().await;
        }
        until("the instance serves or has lost its port", async || {
            let state = self.state(instance).await;
            matches!(state, Some(RunState::Exited(exit)) if exit.last_output.contains("AddrInUse"))
                .then_some(())
        })
        .await;
    }

    /// The state of an instance in the engine's list. `None` if it is not listed.
    pub(crate) async fn state(&self, instance: InstanceId) -> Option<RunState> {
        let listed = self.engine.list().await.expect("a list");
        listed.into_iter().find(|running| running.instance == instance).map(|running| running.state)
    }
}

fn guard_in(folder: &std::path::Path) -> Option<Guard> {
    Some(Guard::new(env!("CARGO_BIN_EXE_sandbox-for-tests").into(), folder.join("guard")))
}

pub(crate) async fn sandbox_engine(
    folder: &std::path::Path,
    change: impl FnOnce(&mut SandboxSettings),
) -> Arc<dyn Engine> {
    let mut settings = SandboxSettings::new(folder.to_owned());
    settings.program = env!("CARGO_BIN_EXE_sandbox-for-tests").into();
    change(&mut settings);
    Arc::new(SandboxEngine::start(settings, logs_in(folder)).await.expect("a sandbox engine"))
}

impl Drop for Bench {
    fn drop(&mut self) {
        if self.engine.kind() != EngineKind::Sandbox {
            return;
        }
        let folders = std::fs::read_dir(self.folder())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.is_dir());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let remove =
            move || folders.for_each(|folder| runtime.block_on(SandboxEngine::remove_all(&folder)).unwrap());
        std::thread::spawn(remove).join().unwrap();
    }
}

/// Removes everything of a cluster from Docker when it is dropped, also after a panic.
pub(crate) struct Leftovers {
    pub cluster: ClusterId,
    pub images: Vec<String>,
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        let removal = remove_all(self.cluster, std::mem::take(&mut self.images));
        // The test's runtime cannot be blocked, so this uses another one.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let removed = std::thread::spawn(move || runtime.expect("a runtime").block_on(removal)).join();
        if !std::thread::panicking() {
            removed.expect("no panic").expect("everything of the test is removed from Docker");
        }
    }
}

async fn remove_all(cluster: ClusterId, images: Vec<String>) -> anyhow::Result<()> {
    let docker = client();
    let folder = tempfile::tempdir()?;
    let engine = DockerEngine::connect(None, cluster, NODE, logs_in(folder.path())).await?;
    // Docker may still be creating a container that a dropped engine has requested.
    wait::until("the containers are removed", || remove_containers(&docker, cluster, &engine)).await?;
    engine.retain_packages(&BTreeSet::new()).await?;
    for image in images {
        docker.remove_image(&image, None::<RemoveImageOptions>, None).await?;
    }
    Ok(())
}

async fn remove_containers(docker: &Docker, cluster: ClusterId, engine: &DockerEngine) -> anyhow::Result<()> {
    let filters = HashMap::from([("label", vec![format!("muster.cluster={cluster}")])]);
    let all = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
    for container in docker.list_containers(Some(all)).await? {
        let force = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        docker.remove_container(&container.id.unwrap_or_default(), Some(force)).await?;
    }
    Ok(engine.remove_network().await?)
}

/// An image for an account. Only `root` is an admin.
pub(crate) fn wanted(image: &str, account: &str) -> WantedImage {
    WantedImage {
        image: image.parse().expect("a name of an image"),
        account: account.parse().expect("a name"),
        is_admin: account == "root",
        pinned: None,
    }
}

/// The store for output in the folder of a test.
pub(crate) fn logs_in(folder: &std::path::Path) -> Store {
    Store::open(folder.join("logs"), Limits::default()).expect("a store of output")
}

pub(crate) fn client() -> Docker {
    Docker::connect_with_unix_defaults().expect("Docker answered before")
}

pub(crate) async fn ready(addr: SocketAddr) {
    readiness::wait_ready(addr, None, Instant::now() + DEADLINE).await.expect("it becomes ready");
}

/// Sends GET on a new connection and returns the body. The status must be 200.
pub(crate) async fn get(addr: SocketAddr, path: &str) -> String {
    let text = try_get(addr, path).await.expect("it answers");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    body.to_owned()
}

pub(crate) async fn try_get(addr: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(addr).await?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: {addr}\r\n\r\n").as_bytes()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    Ok(text)
}

/// [`wait::until`] for a check that returns an `Option`.
pub(crate) async fn until<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    wait::until(what, || async { look().await.context("it has not happened") }).await.unwrap()
}
