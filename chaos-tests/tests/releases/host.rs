//! A host with the files of an earlier release, on which this release runs with default settings.

use std::fs::{self, File};
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use muster_chaos::cluster::{Clock, ClusterPermit, programs, reserve_ports};
use muster_local::Engine;
use muster_local::config::{self, Address};
use muster_testing::wait::until;
use serde_json::Value;
use tempfile::TempDir;

pub(super) struct Host {
    /// What the release responded, and more: see `chaos-tests/releases/write_golden.py`.
    pub(super) golden: Value,
    pub(super) backup: PathBuf,
    /// Whether deployments may still use the tickets in `golden`.
    pub(super) has_valid_tickets: bool,
    node: Option<Child>,
    address: String,
    clock: Clock,
    http: reqwest::Client,
    dir: TempDir,
    _turn: Arc<ClusterPermit>,
}

impl Host {
    /// Unpacks a release's data directory as `data`, and sets the clock to just after one of its backups.
    pub(super) async fn of(release: &str, backup: &str) -> Host {
        let turn = Arc::new(ClusterPermit::take().await.unwrap());
        let mut host = Host::unpack(release, "data", backup, turn);
        host.configure(&addresses(1)[0], &[]);
        host
    }

    /// The first two nodes that `three_nodes.py` has recorded, at new addresses.
    pub(super) async fn survivors(release: &str) -> [Host; 2] {
        let turn = Arc::new(ClusterPermit::take().await.unwrap());
        let members = addresses(3);
        [&members[0], &members[1]].map(|address| {
            let data = format!("node{}", address.id);
            let mut host = Host::unpack(release, &data, "acknowledged", Arc::clone(&turn));
            host.configure(address, &members);
            // An unpacked directory is a copy, which otherwise waits for the lost member.
            fs::write(host.dir().join("data/copy-is-current"), "").unwrap();
            host
        })
    }

    fn unpack(release: &str, data: &str, backup: &str, turn: Arc<ClusterPermit>) -> Host {
        let files = programs::repository().join("chaos-tests/tests/golden").join(release);
        let dir = tempfile::tempdir().unwrap();
        let data = zstd::Decoder::new(File::open(files.join(format!("{data}.tar.zst"))).unwrap()).unwrap();
        tar::Archive::new(data).unpack(&dir).unwrap();
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(muster_outbound::trust::provider()));
        let tls = tls.with_safe_default_protocol_versions().unwrap();
        let tls = tls.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        let host = Host {
            golden: serde_json::from_slice(&fs::read(files.join(format!("{backup}.json"))).unwrap()).unwrap(),
            backup: files.join(format!("{backup}.backup")),
            has_valid_tickets: true,
            node: None,
            address: String::new(),
            clock: Clock::new(dir.path().join("clock"), programs::clock().unwrap()).unwrap(),
            http: reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().build().unwrap(),
            dir,
            _turn: turn,
        };
        host.set_clock(Duration::from_secs(1));
        host
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn set_clock(&self, after_backup: Duration) {
        let wanted_ms =
            self.golden["time_ms"].as_i64().unwrap() + i64::try_from(after_backup.as_millis()).unwrap();
        self.clock.shift_ms(wanted_ms - jiff::Timestamp::now().as_millisecond()).unwrap();
    }

    /// Runs `muster-node` with these arguments and the configuration until it ends.
    pub(super) fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Moves the data directory to `old`, and restores the backup in its place.
    pub(super) fn restore(&self, options: &[&str]) {
        fs::rename(self.dir().join("data"), self.dir().join("old")).unwrap();
        let output = self.run(&[&["restore", "--archive", self.backup.to_str().unwrap()], options].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Starts the node, or kills it and starts it again. Returns when it can run instances.
    pub(super) async fn start(&mut self) {
        self.spawn();
        self.await_ready().await;
    }

    pub(super) fn spawn(&mut self) {
        self.kill();
        let log = File::create(self.dir().join("node.log")).unwrap();
        self.node = Some(self.command(&[]).stderr(log).spawn().unwrap());
    }

    pub(super) async fn await_ready(&self) {
        let waited =
            until("the node is ready", || self.call("root", Method::GET, "/readyz/engine", "")).await;
        waited.with_context(|| fs::read_to_string(self.dir().join("node.log")).unwrap()).unwrap();
    }

    pub(super) fn key(&self, name: &str) -> &str {
        self.golden["keys"][name].as_str().unwrap()
    }

    /// Runs a command of the CLI that must succeed, and returns its output.
    pub(super) fn muster(&self, key: &str, arguments: &[&str]) -> String {
        let mut command = Command::new(programs::built().join("muster"));
        command.env("MUSTER_URL", format!("http://{}", self.address)).env("MUSTER_KEY", self.key(key));
        command.envs(["HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME"].map(|name| (name, self.dir())));
        let output = command.args(arguments).current_dir(self.dir()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// A request without a key.
    pub(super) fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        self.http.request(method, format!("http://{}{path}", self.address))
    }

    /// Sends a request with a key that the release has issued.
    pub(super) async fn send(
        &self,
        key: &str,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<reqwest::Response> {
        Ok(self.request(method, path).bearer_auth(self.key(key)).body(body.to_owned()).send().await?)
    }

    /// Like [`send`](Self::send), for a request that must succeed. Returns the body of the response.
    pub(super) async fn call(&self, key: &str, method: Method, path: &str, body: &str) -> Result<String> {
        let response = self.send(key, method, path, body).await?;
        let status = response.status();
        let body = response.text().await?;
        ensure!(status.is_success(), "{path} returns {status}: {body}");
        Ok(body)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.call("root", Method::GET, path, "").await?)?)
    }

    pub(super) async fn take_backup(&self) -> Cursor<Bytes> {
        let response = self.send("root", Method::GET, "/v1/cluster/backup", "").await.unwrap();
        Cursor::new(response.bytes().await.unwrap())
    }

    fn configure(&mut self, address: &Address, members: &[Address]) {
        self.address.clone_from(&address.http);
        let config = config::founding(address, members, Engine::Process, "data");
        fs::write(self.dir().join("node.toml"), config.to_string()).unwrap();
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(programs::built().join("muster-node"));
        command
            .args(arguments)
            .args(["--config", "node.toml"])
            .current_dir(self.dir())
            .envs(self.clock.env());
        // The stored functions name `faulty` without a path.
        command.env("PATH", format!("{}:{}", programs::built().display(), std::env::var("PATH").unwrap()));
        command
    }

    /// Its instances end with it.
    pub(super) fn kill(&mut self) {
        if let Some(mut node) = self.node.take() {
            let _may_have_ended = (node.kill(), node.wait());
        }
    }
}

fn addresses(count: usize) -> Vec<Address> {
    let ports = reserve_ports(2 * count).unwrap();
    let address = |(id, ports): (u64, &[u16])| {
        let [http, peer] = [ports[0], ports[1]].map(|port| format!("127.0.0.1:{port}"));
        Address { id, http, peer_advertised: peer.clone(), peer }
    };
    (1..).zip(ports.chunks(2)).map(address).collect()
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
    }
}
