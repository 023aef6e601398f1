//! Kills processes that have left the group of their instance, for example with `setsid`, when the instance has ended. They
//! are found by the instance's id in their environment.

use std::collections::BTreeSet;

use muster_core::ids::InstanceId;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::mpsc;

use super::PROCESSES_MAX;

/// The variable that has the instance's id.
const VARIABLE: &str = "MUSTER_INSTANCE=";
/// The most searches. Processes may start new ones while they are being killed.
const ROUNDS: usize = 10;

/// Starts the task that gets the instances that have ended. It looks for the processes of several at once, since it reads a
/// file of each process of the host. It ends when the sender is dropped.
pub(super) fn start() -> mpsc::Sender<InstanceId> {
    let (sender, mut ended) = mpsc::channel(PROCESSES_MAX);
    tokio::spawn(async move {
        let mut instances = Vec::new();
        while ended.recv_many(&mut instances, PROCESSES_MAX).await > 0 {
            let instances = std::mem::take(&mut instances);
            if let Err(error) = tokio::task::spawn_blocking(move || kill_all(instances)).await {
                tracing::warn!(%error, "cannot look for processes of instances that have exited");
            }
        }
    });
    sender
}

/// Kills all processes of these instances.
pub(super) fn kill_all(instances: impl IntoIterator<Item = InstanceId>) {
    let instances: BTreeSet<String> = instances.into_iter().map(|id| format!("{VARIABLE}{id}")).collect();
    if instances.is_empty() {
        return;
    }
    let belongs = |pid: &Pid| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables =
            environment.split(|byte| *byte == 0).filter_map(|one| std::str::from_utf8(one).ok());
        variables.any(|variable| variable.starts_with(VARIABLE) && instances.contains(variable))
    };
    for _ in 0..ROUNDS {
        let Ok(processes) = std::fs::read_dir("/proc") else { return };
        let pids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let strays: Vec<Pid> = pids.map(Pid::from_raw).filter(belongs).collect();
        if strays.is_empty() {
            return;
        }
        for pid in strays {
            // This fails only if the process has just ended.
            let _ended = kill(pid, Signal::SIGKILL);
        }
    }
}
