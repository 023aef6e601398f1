//! `muster dev` without a command: starts the cluster, watches it and stops it at the end.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use muster_local::{Cluster, Folder};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::super::output::{Output, note};
use super::logs::Follower;
use super::{Failure, Start, bring_up, description, lock};

const LOOK_EVERY: Duration = Duration::from_millis(300);

pub(super) async fn run(output: &Output, dir: &Path, start: &Start) -> Result<(), Failure> {
    let mut end = End::listen()?;
    let folder = Folder::find_or_create(dir)?;
    let lock_of_start = lock(&folder).await?;
    let running = Cluster::in_folder(folder.clone()).map(|cluster| cluster.running()).unwrap_or_default();
    if !running.is_empty() {
        let shown = folder.path().display();
        return Err(Failure::failed(format!(
            "the cluster in {shown} is already running: use it, stop it with `{} down`, or choose another --dir",
            description::command(folder.path())
        )));
    }
    let cluster = Cluster::prepare(folder, &start.requested())?;
    let started = tokio::select! {
        started = show_start(output, &cluster, start) => started.map(|()| true),
        () = end.requested() => Ok(false),
    };
    // `muster dev kill 1` in another terminal must not have to wait.
    drop(lock_of_start);
    match &started {
        Ok(true) => tokio::select! {
            () = watch(&cluster) => return Ok(()),
            () = end.requested() => note("stopping the cluster"),
        },
        Ok(false) => note("stopping the cluster"),
        Err(_) => {}
    }
    stop(&cluster, &mut end).await?;
    started.map(drop)
}

async fn show_start(output: &Output, cluster: &Cluster, start: &Start) -> Result<(), Failure> {
    let description = bring_up(cluster, start).await?;
    output.show(&description, || description.text(true))
}

/// Prints problems until the cluster is stopped by another command.
async fn watch(cluster: &Cluster) {
    let follower = |n| {
        let path = cluster.log_file(n);
        let known = std::fs::metadata(&path).map_or(0, |log| log.len());
        (n, Follower::new(path, known))
    };
    let mut followers: Vec<(u64, Follower)> = cluster.numbers().map(follower).collect();
    let mut running: BTreeSet<u64> = cluster.numbers().collect();
    let dev = description::command(cluster.folder().path());
    while !cluster.is_down() {
        for (n, follower) in &mut followers {
            for problem in follower.problems() {
                note(&format!("node {n}: {problem}"));
            }
            let runs = cluster.process(*n).is_some();
            if !runs && running.remove(n) {
                note(&format!("node {n} has exited; `{dev} restart {n}` starts it"));
            } else if runs && running.insert(*n) {
                note(&format!("node {n} is running again"));
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    note("the cluster was stopped by another command");
}

/// Stops the cluster. A second signal kills the nodes that have not stopped.
async fn stop(cluster: &Cluster, end: &mut End) -> Result<(), Failure> {
    let _lock = lock(cluster.folder()).await?;
    let running = cluster.running();
    tokio::select! {
        stopped = cluster.stop(&running) => stopped?,
        () = end.requested() => cluster.kill(&running).await?,
    }
    Ok(cluster.down().await?)
}

/// The signals that ask this process to end.
struct End([Signal; 3]);

impl End {
    fn listen() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
        };
        Ok(End([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ]))
    }

    async fn requested(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}
