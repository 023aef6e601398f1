//! The cluster: its nodes started, watched, signalled and stopped.

use std::fs::{self, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::config::{self, Address, ROOT_KEY_FILE, SECRET_FILE};
use crate::error::IoContext;
use crate::folder::{CLUSTER_ID_FILE, ENV_FILE, OVERRIDES_FILE, SESSIONS_FILE};
use crate::process::{self, Process};
use crate::{Engine, Error, Folder, NODES_MAX, Settings, docker, find_program, probe, sandbox};

/// Between the port for clients and the port for other nodes.
const PEER_PORTS: u16 = 1000;
const NODE_PROGRAM: &str = "muster-node";
const NODES_DEFAULT: u64 = 3;
const PORT_BASE_DEFAULT: u16 = 8080;
/// A debug build on a busy machine takes half of it.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// A node may wait for its replacements, then for requests, and then for apps that save their data.
const STOP_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
const LOG_TAIL_LINES: usize = 20;

/// What to start; `None` is what the cluster has, or the default.
#[derive(Clone, Debug, Default)]
pub struct Requested {
    pub nodes: Option<u64>,
    pub engine: Option<Engine>,
    pub port_base: Option<u16>,
    /// A file with values for every node's configuration.
    pub config: Option<PathBuf>,
}

/// Nodes are numbered from 1.
#[derive(Clone, Debug)]
pub struct Cluster {
    folder: Folder,
    settings: Settings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Ready,
    /// It runs, but has no quorum or has not caught up.
    Live,
    /// It does not answer yet, or has not started its engine yet.
    Starting,
    /// It runs, but its engine could not be started.
    Failed,
    Paused,
    Dead,
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Condition::Ready => "ready",
            Condition::Live => "live",
            Condition::Starting => "starting",
            Condition::Failed => "failed",
            Condition::Paused => "paused",
            Condition::Dead => "dead",
        })
    }
}

impl Cluster {
    /// The cluster in a folder; `None` before its first start.
    pub fn in_folder(folder: Folder) -> Option<Self> {
        let settings = folder.settings()?;
        Some(Cluster { folder, settings })
    }

    /// Kills the nodes whose folder was deleted while they ran. Returns their number.
    ///
    /// # Errors
    /// If a node cannot be killed.
    pub async fn kill_abandoned(dir: &Path) -> Result<usize, Error> {
        let dir = std::path::absolute(dir).during("find the directory")?;
        // The nodes were started with a resolved path.
        let resolve = |above: &Path| Some(above.canonicalize().ok()?.join(dir.strip_prefix(above).ok()?));
        let Some(dir) = dir.ancestors().find_map(resolve) else { return Ok(0) };
        let configs = (1..=NODES_MAX).map(|n| dir.join(format!("node{n}.toml")));
        let deleted: Vec<_> = configs.filter(|config| !config.exists()).collect();
        kill_nodes_with(&deleted).await
    }

    /// Creates the cluster in a folder, or opens the existing one. Starts nothing.
    ///
    /// # Errors
    /// If the request does not fit the existing cluster or this machine.
    pub fn prepare(folder: Folder, requested: &Requested) -> Result<Self, Error> {
        let program = find_program(NODE_PROGRAM)?;
        // Until a node has data, everything can still be chosen.
        let existing = Self::in_folder(folder.clone()).filter(Self::has_data);
        if let Some(cluster) = &existing {
            cluster.check(requested)?;
        }
        let known = existing.map(|cluster| cluster.settings);
        let engine = match requested.engine.or(known.as_ref().map(|known| known.engine)) {
            Some(Engine::Sandbox) => sandbox::check(&program).map(|()| Engine::Sandbox)?,
            Some(engine) => engine,
            None => sandbox::check(&program).map_or(Engine::Process, |()| Engine::Sandbox),
        };
        if engine == Engine::Docker && !docker::answers() {
            return Err(Error::refused(
                "Docker does not respond: is it running, and may you use it? `--engine process` needs none",
            ));
        }
        let settings = Settings {
            nodes: known.as_ref().map(|known| known.nodes).or(requested.nodes).unwrap_or(NODES_DEFAULT),
            engine,
            port_base: known
                .as_ref()
                .map(|known| known.port_base)
                .or(requested.port_base)
                .unwrap_or(PORT_BASE_DEFAULT),
            bin_dir: program.parent().unwrap_or(Path::new("/")).to_owned(),
        };
        if let Some(file) = &requested.config {
            let shown = file.display();
            let table = config::read(file).map_err(|why| Error::refused(format!("in {shown}: {why}")))?;
            folder.write(OVERRIDES_FILE, &table.to_string())?;
        }
        folder.save(&settings)?;
        if folder.read(SECRET_FILE).is_none() {
            let mut secret = [0; 32];
            let random = getrandom::fill(&mut secret);
            random.map_err(|error| Error::refused(format!("cannot get random bytes: {error}")))?;
            folder.write(SECRET_FILE, &secret.map(|byte| format!("{byte:02x}")).concat())?;
        }
        Ok(Cluster { folder, settings })
    }

    /// Nodes know each other by number and address, so both stay as they were chosen first.
    fn check(&self, requested: &Requested) -> Result<(), Error> {
        let Settings { nodes, engine, port_base, .. } = self.settings;
        let differs = |what: String| Err(Error::refused(format!("this cluster {what}; `wipe` removes it")));
        if requested.nodes.is_some_and(|wanted| wanted != nodes) {
            return differs(format!("has {nodes} nodes"));
        }
        if requested.port_base.is_some_and(|wanted| wanted != port_base) {
            return differs(format!("has its ports from {port_base} on"));
        }
        if requested.engine.is_some_and(|wanted| wanted != engine) && !self.running().is_empty() {
            return Err(Error::refused(format!("the nodes run with --engine {engine}; use `down` first")));
        }
        Ok(())
    }

    fn has_data(&self) -> bool {
        self.numbers().any(|n| self.folder.file(&data_dir(n)).exists())
    }

    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn numbers(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.settings.nodes
    }

    /// If a node serves clients.
    pub fn http_address(&self, n: u64) -> SocketAddr {
        self.address_at(n, 0)
    }

    pub fn url(&self, n: u64) -> String {
        format!("http://{}", self.http_address(n))
    }

    fn address_at(&self, n: u64, above: u16) -> SocketAddr {
        let n = u16::try_from(n).expect("nodes are few");
        (Ipv4Addr::LOCALHOST, self.settings.port_base + above + n).into()
    }

    pub fn log_file(&self, n: u64) -> PathBuf {
        self.folder.file(&format!("node{n}.log"))
    }

    pub fn config_file(&self, n: u64) -> PathBuf {
        self.folder.file(&format!("node{n}.toml"))
    }

    /// The administrator's key; `None` until the cluster has been ready once.
    pub fn root_key(&self) -> Option<String> {
        self.folder.read(ROOT_KEY_FILE)
    }

    /// Notes the cluster's id, by which [`Cluster::down`] finds containers when no node runs.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn save_id(&self, id: &str) -> Result<(), Error> {
        self.folder.write(CLUSTER_ID_FILE, id)
    }

    pub fn id(&self) -> Option<String> {
        self.folder.read(CLUSTER_ID_FILE)
    }

    /// A node's process, if it runs.
    pub fn process(&self, n: u64) -> Option<Process> {
        self.last_process(n)
            .filter(|process| process.was_started_with(&self.config_file(n)) && !process.is_ending())
    }

    /// The process with the id of the node's last start. It may be another program by now.
    fn last_process(&self, n: u64) -> Option<Process> {
        Process::find(self.folder.read(&pid_file(n))?.parse().ok()?)
    }

    /// The processes of these nodes, also those that are ending and still hold their ports and stores.
    fn processes(&self, nodes: &[u64]) -> Vec<Process> {
        let ending =
            |n| self.last_process(n).filter(|process| process.runs(NODE_PROGRAM) && process.is_ending());
        nodes.iter().filter_map(|n| self.process(*n).or_else(|| ending(*n))).collect()
    }

    /// The nodes whose processes run, paused ones included.
    pub fn running(&self) -> Vec<u64> {
        self.numbers().filter(|n| self.process(*n).is_some()).collect()
    }

    pub async fn condition(&self, n: u64) -> Condition {
        let status = |path| probe::status(self.http_address(n), path);
        match self.process(n) {
            None => Condition::Dead,
            Some(process) if process.stopped => Condition::Paused,
            Some(_) if status("/readyz").await == Some(200) => match status("/readyz/engine").await {
                Some(200) => Condition::Ready,
                Some(500) => Condition::Failed,
                _ => Condition::Starting,
            },
            Some(_) if status("/livez").await == Some(200) => Condition::Live,
            Some(_) => Condition::Starting,
        }
    }

    /// Starts the nodes that do not run and resumes those that are paused; returns those that it started.
    ///
    /// # Errors
    /// If a port is taken, in which case no node is started, or if a process cannot be started.
    pub async fn start(&self) -> Result<Vec<u64>, Error> {
        let dead: Vec<u64> = self.numbers().filter(|n| self.process(*n).is_none()).collect();
        if !have_ended(&self.processes(&dead)).await {
            return Err(Error::refused(
                "a node that was killed or has crashed does not exit: check its disk",
            ));
        }
        dead.iter().try_for_each(|n| self.check_ports(*n))?;
        for process in self.numbers().filter_map(|n| self.process(n)) {
            process.signal(Signal::SIGCONT).during("resume a node")?;
        }
        dead.iter().try_for_each(|n| self.start_node(*n))?;
        Ok(dead)
    }

    fn check_ports(&self, n: u64) -> Result<(), Error> {
        let taken = [0, PEER_PORTS].map(|above| self.address_at(n, above).port());
        match taken.into_iter().find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err()) {
            None => Ok(()),
            Some(port) => Err(Error::refused(format!(
                "port {port}, which node {n} needs, is in use; choose others with --port-base or \
                 MUSTER_LOCAL_PORT_BASE"
            ))),
        }
    }

    /// The program of the last `up`, or the installed one if that was moved.
    fn node_program(&self) -> Result<PathBuf, Error> {
        let last = self.settings.bin_dir.join(NODE_PROGRAM);
        if last.is_file() { Ok(last) } else { find_program(NODE_PROGRAM) }
    }

    fn start_node(&self, n: u64) -> Result<(), Error> {
        self.write_config(n)?;
        let path = self.log_file(n);
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
        let log = log.during(format_args!("open {}", path.display()))?;
        let program = self.node_program()?;
        let mut command = Command::new(&program);
        command.arg("--config").arg(self.config_file(n)).current_dir(self.folder.path());
        let pid = process::start_detached(&mut command, log);
        let pid = pid.during(format_args!("start {}", program.display()))?;
        self.folder.write(&pid_file(n), &format!("{pid}\n"))?;
        let sessions = self.folder.read(SESSIONS_FILE).unwrap_or_default();
        self.folder.write(SESSIONS_FILE, &format!("{sessions}\n{pid}\n"))
    }

    fn write_config(&self, n: u64) -> Result<(), Error> {
        let address = |id| {
            let peer = self.address_at(id, PEER_PORTS).to_string();
            Address { id, http: self.http_address(id).to_string(), peer_advertised: peer.clone(), peer }
        };
        let members: Vec<Address> = self.numbers().map(address).collect();
        let mut config = config::founding(&address(n), &members, self.settings.engine, &data_dir(n));
        config::merge(&mut config, &config::local_apps());
        if self.settings.engine == Engine::Sandbox && sandbox::is_limited(&self.node_program()?) {
            config::merge(&mut config, &config::trusted());
        }
        if self.folder.file(OVERRIDES_FILE).exists() {
            let overrides = config::read(&self.folder.file(OVERRIDES_FILE));
            config::merge(&mut config, &overrides.map_err(Error::Refused)?);
        }
        self.folder
            .write(&format!("node{n}.toml"), &format!("# Written at each start of the node.\n{config}"))
    }

    /// Waits until all nodes are ready.
    ///
    /// # Errors
    /// With the end of the log of a node that ended or is not ready in time.
    pub async fn await_ready(&self) -> Result<(), Error> {
        let began = Instant::now();
        for n in self.numbers() {
            self.await_condition(n, Condition::Ready, began).await?;
        }
        match self.root_key() {
            Some(key) => self.write_env(&key),
            None => Err(Error::refused(format!(
                "the nodes are ready, but {} is missing; `wipe` removes this cluster",
                self.folder.file(ROOT_KEY_FILE).display()
            ))),
        }
    }

    /// For a shell: `source env`.
    fn write_env(&self, key: &str) -> Result<(), Error> {
        let urls: Vec<String> = self.numbers().map(|n| self.url(n)).collect();
        let urls = urls.join(",");
        let dir = self.folder.path().to_string_lossy();
        let dir = shlex::try_quote(&dir).expect("a path contains no NUL");
        self.folder
            .write(ENV_FILE, &format!("export MUSTER_URL={urls} MUSTER_KEY={key} MUSTER_LOCAL_DIR={dir}\n"))
    }

    async fn await_condition(&self, n: u64, wanted: Condition, began: Instant) -> Result<(), Error> {
        loop {
            let condition = self.condition(n).await;
            if condition == wanted || condition == Condition::Ready {
                return Ok(());
            }
            let problem = match condition {
                // A node that rebuilds itself has no command line for a moment, during its `exec`.
                Condition::Dead if self.last_process(n).is_none() => "has exited".to_owned(),
                Condition::Failed => format!("cannot run functions; remove the cause and use `restart {n}`"),
                _ if began.elapsed() >= READY_WITHIN => {
                    format!("is {condition}, not {wanted}, after {} s", READY_WITHIN.as_secs())
                }
                _ => {
                    tokio::time::sleep(POLL).await;
                    continue;
                }
            };
            let log = self.log_file(n);
            return Err(Error::Node { node: n, problem, log_tail: tail(&log), log });
        }
    }

    /// Stops a node if it runs, starts it and waits until it is ready, or live if there is no quorum. Returns which.
    ///
    /// # Errors
    /// As [`Cluster::start`] and [`Cluster::await_ready`].
    pub async fn restart(&self, n: u64) -> Result<Condition, Error> {
        // A node that could not be started again is not stopped.
        self.node_program()?;
        self.stop(&[n]).await?;
        self.check_ports(n)?;
        self.start_node(n)?;
        let serving =
            self.numbers().filter_map(|n| self.process(n)).filter(|process| !process.stopped).count();
        let has_quorum = serving * 2 > self.numbers().count();
        let wanted = if has_quorum { Condition::Ready } else { Condition::Live };
        self.await_condition(n, wanted, Instant::now()).await?;
        Ok(wanted)
    }

    /// Stops nodes gracefully, all at the same time, and kills those that do not stop in time.
    ///
    /// # Errors
    /// If a node survives that.
    pub async fn stop(&self, nodes: &[u64]) -> Result<(), Error> {
        self.stop_by(Signal::SIGTERM, nodes).await
    }

    async fn stop_by(&self, signal: Signal, nodes: &[u64]) -> Result<(), Error> {
        let processes = self.processes(nodes);
        for process in &processes {
            process.signal(signal).during("stop a node")?;
            // A paused process acts on the first signal only once it is resumed.
            process.signal(Signal::SIGCONT).during("stop a node")?;
        }
        if have_ended(&processes).await { Ok(()) } else { kill(&processes).await }
    }

    /// Kills nodes and waits until they are gone.
    ///
    /// # Errors
    /// If the kernel does not end them.
    pub async fn kill(&self, nodes: &[u64]) -> Result<(), Error> {
        kill(&self.processes(nodes)).await
    }

    /// SIGSTOP: the node keeps its connections and answers nothing.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pause(&self, n: u64) -> Result<(), Error> {
        self.signal(n, Signal::SIGSTOP)
    }

    /// Ends [`Cluster::pause`].
    ///
    /// # Errors
    /// If the node does not run.
    pub fn resume(&self, n: u64) -> Result<(), Error> {
        self.signal(n, Signal::SIGCONT)
    }

    fn signal(&self, n: u64, signal: Signal) -> Result<(), Error> {
        let process = self.process(n).ok_or_else(|| Error::refused(format!("node {n} does not run")))?;
        process.signal(signal).during(format_args!("send {signal} to node {n}"))
    }

    /// Stops all nodes and removes the processes and containers that killed nodes left. State stays.
    ///
    /// # Errors
    /// If something cannot be removed; the command can be repeated.
    pub async fn down(&self) -> Result<(), Error> {
        // The nodes then stop their instances, and keep what these save at their exit.
        self.stop_by(Signal::SIGPWR, &self.numbers().collect::<Vec<_>>()).await?;
        // Nodes whose pid file was deleted.
        kill_nodes_with(&self.numbers().map(|n| self.config_file(n)).collect::<Vec<_>>()).await?;
        self.end_sessions()?;
        if let Some(id) = self.id()
            && self.settings.engine == Engine::Docker
        {
            docker::remove_containers(&id)?;
        }
        for n in self.numbers() {
            if self.may_have_sandboxes(n) {
                sandbox::remove_all(&self.node_program()?, &self.config_file(n))?;
            }
            // It may never have been started.
            let _missing = fs::remove_file(self.folder.file(&pid_file(n)));
        }
        Ok(())
    }

    /// A node has none if its configuration names no data folder and the usual one does not exist.
    fn may_have_sandboxes(&self, n: u64) -> bool {
        let file = self.config_file(n);
        let names_data_dir = || {
            config::read(&file).is_ok_and(|config| config.get("data_dir").is_some_and(toml::Value::is_str))
        };
        self.settings.engine == Engine::Sandbox
            && file.exists()
            && (names_data_dir() || self.folder.file(&data_dir(n)).exists())
    }

    /// Whether [`Cluster::down`] was done since the last start.
    pub fn is_down(&self) -> bool {
        self.numbers().all(|n| !self.folder.file(&pid_file(n)).exists())
    }

    /// [`Cluster::down`], then removes its files.
    ///
    /// # Errors
    /// As [`Cluster::down`].
    pub async fn wipe(self) -> Result<(), Error> {
        self.down().await?;
        if let Some(id) = self.id()
            && self.settings.engine == Engine::Docker
        {
            docker::remove_package_images(&id)?;
        }
        self.numbers().for_each(|n| muster_files::shared_memory::remove_for(&self.folder.file(&data_dir(n))));
        self.folder.remove()
    }

    /// Ends processes that functions have started on nodes that were killed: they are in the session of a dead node and
    /// have a function's environment. The system may have given the session's number to others since.
    fn end_sessions(&self) -> Result<(), Error> {
        let sessions = self.folder.read(SESSIONS_FILE).unwrap_or_default();
        let mut sessions: Vec<i32> = sessions.lines().filter_map(|line| line.parse().ok()).collect();
        sessions.retain(|session| Process::find(*session).is_none());
        let is_left = |process: &&Process| {
            sessions.contains(&process.session) && process.has_variable("MUSTER_FUNCTION")
        };
        for process in Process::all().iter().filter(is_left) {
            process.signal(Signal::SIGKILL).during("kill a process that a node left")?;
        }
        self.folder.write(SESSIONS_FILE, "")
    }
}

/// Kills the nodes with these configurations, which are found by their command lines. Returns their number.
///
/// This includes a child that a node has forked just before its exit. Until its `exec`, it holds the node's ports and store.
async fn kill_nodes_with(configs: &[PathBuf]) -> Result<usize, Error> {
    let mut killed = 0;
    // A node may fork between the search and its end.
    loop {
        let mut nodes = Process::all();
        nodes.retain(|node| {
            node.was_started_as(NODE_PROGRAM) && configs.iter().any(|config| node.was_started_with(config))
        });
        if nodes.is_empty() {
            return Ok(killed);
        }
        kill(&nodes).await?;
        killed += nodes.len();
    }
}

async fn kill(nodes: &[Process]) -> Result<(), Error> {
    nodes.iter().try_for_each(|node| node.signal(Signal::SIGKILL)).during("kill a node")?;
    if have_ended(nodes).await {
        Ok(())
    } else {
        Err(Error::refused("a node has not exited after SIGKILL: check its disk"))
    }
}

/// Waits by process id, because a process that ends loses its command line before it closes its ports.
async fn have_ended(nodes: &[Process]) -> bool {
    let began = Instant::now();
    while nodes.iter().any(|node| Process::find(node.pid).is_some()) {
        if began.elapsed() >= STOP_WITHIN {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}

fn data_dir(n: u64) -> String {
    format!("node{n}")
}

fn pid_file(n: u64) -> String {
    format!("node{n}.pid")
}

fn tail(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::{Child, Stdio};

    use muster_testing::wait::holds_blocking;

    use super::*;

    /// A shell that waits for input, with this first word and the configuration on its command line.
    fn waiting_as(program: &str, config: &Path) -> Child {
        let mut command = Command::new("sh");
        command.arg0(program).args(["-c", "read line"]).arg(config).stdin(Stdio::piped());
        let child = command.spawn().unwrap();
        let process = Process::find(i32::try_from(child.id()).unwrap()).unwrap();
        holds_blocking(|| process.was_started_with(config));
        child
    }

    #[tokio::test]
    async fn a_fork_of_a_node_is_killed_whatever_its_name_and_an_editor_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("node1.toml");
        let mut fork = waiting_as("/opt/bin/muster-node", &config);
        let mut editor = waiting_as("/opt/muster-node/editor", &config);

        assert_eq!(kill_nodes_with(&[config]).await.unwrap(), 1);

        assert!(fork.try_wait().unwrap().is_some());
        assert!(editor.try_wait().unwrap().is_none());
        // This closes its input.
        editor.wait().unwrap();
    }
}
