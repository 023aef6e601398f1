//! Kills, stops, starts and awaits nodes, and moves their data.

use std::fs;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use muster_faultdisk::Command;
use muster_testing::wait::{DEADLINE, PermanentError, until, until_within};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::Cluster;
use super::settings::data_dir;

/// A registration of a node's host.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Registration {
    id: u64,
    /// How often it had registered under this id.
    incarnation: u64,
    /// How often its process had been started.
    start: u64,
}

impl Cluster {
    /// SIGKILL; returns when the process is gone. A frozen disk thaws, because the process could not end otherwise.
    pub fn kill(&self, n: u64) -> Result<()> {
        self.paused().remove(&n);
        let thawed = self.disks.get(&n).map(|disk| disk.tell(&Command::Thaw)).transpose();
        self.node(n).kill()?;
        thawed.map(drop).context("cannot thaw the disk")
    }

    /// Kills a node with its sandboxes and helpers, and waits until they are gone.
    pub fn kill_host(&self, n: u64) -> Result<()> {
        self.kill(n)?;
        super::cleanup::kill_processes_of(&self.data_dir(n))
    }

    /// The process id of a node's `muster-volumes` or `muster-mounts`.
    pub fn helper(&self, n: u64, name: &str) -> Option<i32> {
        let directory = self.data_dir(n).join("volumes");
        let is_it = |process: &fs::DirEntry| {
            fs::read_to_string(process.path().join("comm")).is_ok_and(|comm| comm.trim() == name)
                && fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| {
                    // A directory that is gone has a suffix.
                    cwd.as_os_str().as_encoded_bytes().starts_with(directory.as_os_str().as_encoded_bytes())
                })
        };
        fs::read_dir("/proc").ok()?.flatten().find(is_it)?.file_name().to_str()?.parse().ok()
    }

    /// Returns whether it ran.
    pub fn kill_helper(&self, n: u64, name: &str) -> bool {
        self.helper(n, name)
            .is_some_and(|pid| nix::sys::signal::kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok())
    }

    /// Removes the shared memory of a node that has ended, as a power cut does.
    pub fn lose_memory(&self, n: u64) {
        muster_files::shared_memory::remove_for(&self.data_dir(n));
    }

    /// Sends SIGKILL to all nodes, then waits until all have ended.
    pub fn kill_all(&self) -> Result<()> {
        for n in self.numbers() {
            if self.node(n).pid().is_some() {
                self.node(n).signal(Signal::SIGKILL)?;
            }
        }
        self.numbers().into_iter().try_for_each(|n| self.kill(n))
    }

    /// SIGSTOP: the node keeps its connections and answers nothing. Does nothing to one that has ended.
    pub fn pause(&self, n: u64) -> Result<()> {
        if self.node(n).ended()?.is_some() {
            return Ok(());
        }
        self.paused().insert(n);
        self.node(n).signal(Signal::SIGSTOP)
    }

    /// SIGCONT.
    pub fn resume(&self, n: u64) -> Result<()> {
        self.paused().remove(&n);
        if self.node(n).ended()?.is_some() {
            return Ok(());
        }
        self.node(n).signal(Signal::SIGCONT)
    }

    /// SIGTERM, without waiting; [`ended`](Self::ended) waits for the end.
    pub fn terminate(&self, n: u64) -> Result<()> {
        self.node(n).signal(Signal::SIGTERM)
    }

    /// Waits until a node's process has ended.
    ///
    /// # Errors
    /// If it has not, at the deadline.
    pub async fn ended(&self, n: u64) -> Result<ExitStatus> {
        self.ended_within(n, DEADLINE).await
    }

    /// Like [`ended`](Self::ended), with another bound.
    pub async fn ended_within(&self, n: u64, within: Duration) -> Result<ExitStatus> {
        let node = self.node(n);
        let look = || async { node.ended()?.context("it still runs") };
        until_within(&format!("node {n} ends"), within, look).await
    }

    /// Kills the node if it runs, starts it again and waits until it is ready and its host has
    /// registered again.
    ///
    /// # Errors
    /// With the end of its log, if it does not become ready.
    pub async fn restart(&self, n: u64) -> Result<()> {
        self.kill(n)?;
        self.begin(n)?;
        self.await_ready(n).await
    }

    /// Moves a node's data away, as if its disk were lost. The node must not run.
    ///
    /// # Errors
    /// If the folder cannot be moved.
    pub fn set_data_aside(&self, n: u64) -> Result<()> {
        let (data, aside) = self.data_dirs(n);
        fs::rename(&data, &aside).with_context(|| format!("cannot move {}", data.display()))
    }

    /// Undoes [`set_data_aside`](Self::set_data_aside); what the node has written meanwhile is gone.
    ///
    /// # Errors
    /// If the folder cannot be moved.
    pub fn put_data_back(&self, n: u64) -> Result<()> {
        let (data, aside) = self.data_dirs(n);
        self.wipe(n)?;
        fs::rename(&aside, &data).with_context(|| format!("cannot move {}", aside.display()))?;
        // The move must survive a power cut of the disk.
        let folder = data.parent().context("the data is in no folder")?;
        fs::File::open(folder).and_then(|folder| folder.sync_all()).context("cannot sync its folder")
    }

    /// Makes a node support only these cluster versions, such as `1..1`, from its next start on; `None` undoes it.
    /// Only debug builds of the programs can do this.
    pub fn claim_versions(&self, n: u64, versions: Option<&str>) {
        self.node(n).claim(versions);
    }

    /// Sets `raft.rebuild` of a node, from its next start on.
    pub fn allow_rebuild(&self, n: u64, may: bool) -> Result<()> {
        self.configure(n, &format!("raft.rebuild = {may}"))
    }

    /// Merges TOML into the configuration of a node, from its next start on.
    pub fn configure(&self, n: u64, settings: &str) -> Result<()> {
        let mut config: toml::Table = fs::read_to_string(self.config_file(n))?.parse()?;
        muster_local::config::merge(&mut config, &settings.parse()?);
        self.node(n).write_config(&config.to_string())
    }

    /// Starts a node's process and returns at once.
    pub fn begin(&self, n: u64) -> Result<()> {
        self.node(n).start()
    }

    /// Sets whether a fault may now make a node end. If so, waiting for the node continues until it is
    /// [started again](Self::revive); otherwise its end is an error.
    pub fn allow_exit(&self, n: u64, may: bool) {
        let mut may_end = self.may_end.lock();
        if may {
            may_end.insert(n)
        } else {
            may_end.remove(&n)
        };
    }

    /// Starts a node that has ended without being killed, and returns whether it did.
    ///
    /// # Errors
    /// If it ended and its log has none of `exit_messages`.
    pub fn revive(&self, n: u64, exit_messages: &[&str]) -> Result<bool> {
        self.node(n).revive(exit_messages)
    }

    /// Starts all nodes that do not run and waits until all are ready.
    ///
    /// # Errors
    /// As for [`restart`](Self::restart).
    pub async fn start_all(&self) -> Result<()> {
        for n in self.numbers() {
            if self.node(n).pid().is_none() {
                self.begin(n)?;
            }
        }
        for n in self.numbers() {
            self.await_ready(n).await?;
        }
        Ok(())
    }

    /// Waits until a node is ready and has registered its host since it was last seen ready.
    ///
    /// # Errors
    /// With the end of its log.
    pub async fn await_ready(&self, n: u64) -> Result<()> {
        let known = self.incarnations().get(&n).copied().unwrap_or_default();
        let look = || async {
            let start = self.node(n).starts();
            // The same process may be waited for more than once.
            let least = (known.id, known.incarnation + u64::from(start != known.start));
            self.check_running(n)?;
            let answer = self.request(n, Method::GET, "/readyz", None).send().await?;
            ensure!(answer.status() == 200, "/readyz answers {}", answer.status());
            let hosts: Vec<muster_api::Node> = self.get(n, "/v1/nodes?consistency=local").await?;
            let own = hosts.into_iter().filter(|host| self.number_of(host.id, &host.address) == n);
            let host = own.max_by_key(|host| host.id).context("its host is unknown")?;
            ensure!(
                (host.id, host.incarnation) >= least && host.condition == "ready",
                "its host is {host:?}"
            );
            Ok(Registration { id: host.id, incarnation: host.incarnation, start })
        };
        let waited = until(&format!("node {n} is ready"), look).await;
        let incarnation = waited.with_context(|| format!("the end of its log:\n{}", self.log_tail(n)))?;
        self.incarnations().insert(n, incarnation);
        Ok(())
    }

    pub(super) fn check_running(&self, n: u64) -> Result<()> {
        let Some(status) = self.node(n).ended()? else { return Ok(()) };
        let ended = format!("its process ended with {status}");
        if self.may_end.lock().contains(&n) { bail!(ended) } else { Err(PermanentError(ended).into()) }
    }

    /// A node's data directory.
    pub fn data_dir(&self, n: u64) -> PathBuf {
        self.data_dirs(n).0
    }

    /// The file in which sled keeps the store of a node.
    pub fn database_file(&self, n: u64) -> PathBuf {
        self.data_dirs(n).0.join("db")
    }

    pub(super) fn data_dirs(&self, n: u64) -> (PathBuf, PathBuf) {
        let data = self.dir.path().join(data_dir(n, self.disks.contains_key(&n)));
        let aside = data.with_extension("aside");
        (data, aside)
    }
}
