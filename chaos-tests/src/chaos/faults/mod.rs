//! The faults, by name. Each has a file here and a line in [`all`].

mod backlog;
mod build_kill;
mod client_cut;
pub(super) mod clock_drift;
mod clock_jump;
mod crowd;
mod delay;
mod deploy;
mod disk_frozen;
mod disk_full;
mod disk_stays_full;
mod docker_fail;
mod docker_hang;
mod docker_impairment;
mod docker_lost_replies;
mod docker_slow;
mod drain;
mod flap;
mod herd;
pub(super) mod hog;
pub(super) mod host_loss;
mod info;
mod instance_hang;
mod instance_kill;
mod instances;
mod kill;
mod large_packets;
mod link_matrix;
mod links;
mod log_growth;
mod loss;
mod membership;
mod never_ready;
mod no_connects;
mod node_exit;
mod one_way;
mod oom;
pub(super) mod overload;
mod partial;
mod partition;
mod pause;
pub(super) mod piece_damage;
pub(super) mod power_cut;
mod reboot_all;
mod saturation;
mod slow_clients;
mod slow_disk;
mod snapshot_kill;
mod stall_all;
mod store_loss;
mod sync_error;
mod vanishing_clients;
mod wipe;

use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use http::Method;
use muster_testing::wait::until;
use serde::{Deserialize, Serialize};

use super::workload::RunContext;
use crate::Cluster;

pub use info::{ENDS_BY_ITSELF_MS, FaultInfo, LASTING_MS, Prerequisite};
pub use store_loss::StoreLoss;

/// A fault that can be injected and healed. It must report which nodes were affected, because a fault without an effect
/// tests nothing.
#[async_trait]
pub trait Fault: Send + Sync {
    fn info(&self) -> &FaultInfo;

    /// The effect on a cluster of nodes `all` if the nodes of `target` are targeted.
    fn impact(&self, target: &Target, all: &[u64]) -> Impact {
        let _unused = all;
        Impact { nodes: target.nodes.clone(), severed: Vec::new() }
    }

    /// Injects the fault. Returns the nodes on which an effect was observed.
    ///
    /// # Errors
    /// If it cannot be injected.
    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>>;

    /// Lets the fault last for its planned time.
    ///
    /// # Errors
    /// If a node misbehaves meanwhile.
    async fn last(&self, _cluster: &Cluster, target: &Target) -> Result<()> {
        tokio::time::sleep(target.span).await;
        Ok(())
    }

    /// More affected nodes, which can only be determined at the end. Called just before the fault is healed.
    async fn affected(&self, cluster: &Cluster, target: &Target) -> Vec<u64> {
        let _reported_by_inject = (cluster, target);
        Vec::new()
    }

    /// Heals the fault. Not needed for faults that end by themselves.
    ///
    /// # Errors
    /// If it cannot be healed.
    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        let _ends_by_itself = (cluster, target);
        Ok(())
    }

    /// Waits until the healed nodes are ready. Nodes that stayed ready during the fault are not checked.
    ///
    /// # Errors
    /// If a node does not become ready.
    async fn recover(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        for node in &target.nodes {
            match self.info() {
                FaultInfo { restarts: true, .. } => cluster.await_ready(*node).await?,
                info if info.layer.is_of_node() => await_readyz(cluster, *node).await?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The part of a node that a fault breaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Layer {
    #[default]
    Process,
    Network,
    Disk,
    Clock,
    /// The container engine, or the instances.
    Engine,
    /// The behavior of clients.
    Load,
    /// The members of the cluster.
    Members,
}

impl Layer {
    /// Whether the node itself is affected and may be slow or unavailable. With a fault of the engine, of clients or of the
    /// membership, a node must still respond in time, and it counts for the quorum.
    pub fn is_of_node(self) -> bool {
        !matches!(self, Layer::Engine | Layer::Load | Layer::Members)
    }
}

/// The effect of a fault on the nodes.
#[derive(Clone, Debug)]
pub struct Impact {
    pub nodes: Vec<u64>,
    /// Pairs of nodes that cannot communicate reliably, if that is the only effect. A majority without such a pair still works.
    /// If empty, the nodes themselves are unreliable.
    pub severed: Vec<(u64, u64)>,
}

/// What a fault is applied to.
#[derive(Clone, Debug)]
pub struct Target {
    /// Never empty.
    pub nodes: Vec<u64>,
    /// A random number from the plan, for faults with variants.
    pub choice: u64,
    /// The duration of the fault.
    pub span: Duration,
    /// For faults that send requests, which are recorded in the history. `None` in tests that inject nothing.
    pub context: Option<RunContext>,
}

impl Target {
    fn context(&self) -> &RunContext {
        self.context.as_ref().expect("the context is set before a fault is injected")
    }
}

async fn await_readyz(cluster: &Cluster, node: u64) -> Result<()> {
    until(&format!("node {node} is ready again"), || readyz(cluster, node)).await
}

async fn readyz(cluster: &Cluster, node: u64) -> Result<()> {
    let answer = cluster.request(node, Method::GET, "/readyz", None).timeout(ASK_LIMIT).send().await?;
    ensure!(answer.status() == 200, "/readyz answers {}", answer.status());
    Ok(())
}

/// `RestartSec` of the shipped systemd unit.
pub const RESTART_AFTER: Duration = Duration::from_secs(2);
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// All faults.
pub fn all() -> Vec<Box<dyn Fault>> {
    vec![
        // Process.
        Box::new(kill::Kill),
        Box::new(host_loss::HostLoss),
        Box::new(reboot_all::RebootAll),
        Box::new(pause::Pause),
        Box::new(wipe::Wipe),
        Box::new(power_cut::PowerCut),
        Box::new(snapshot_kill::SnapshotKill),
        Box::new(build_kill::BuildKill),
        Box::new(backlog::Backlog::default()),
        // Engine.
        Box::new(docker_hang::DOCKER_HANG),
        Box::new(docker_slow::DOCKER_SLOW),
        Box::new(docker_fail::DOCKER_FAIL),
        Box::new(docker_lost_replies::DOCKER_LOST_REPLIES),
        Box::new(instance_kill::InstanceKill::default()),
        Box::new(instance_hang::InstanceHang::default()),
        Box::new(oom::Oom),
        // Load.
        Box::new(herd::Herd),
        Box::new(overload::Overload),
        Box::new(hog::Hog),
        Box::new(slow_clients::SlowClients),
        Box::new(vanishing_clients::VanishingClients),
        Box::new(never_ready::NeverReady),
        Box::new(deploy::Deploy),
        // Members.
        Box::new(drain::Drain),
        Box::new(membership::Membership::default()),
        // Disk.
        Box::new(disk_full::DiskFull),
        Box::new(sync_error::SyncError),
        Box::new(slow_disk::SLOW_DISK),
        Box::new(slow_disk::THROTTLED_DISK),
        Box::new(disk_stays_full::DiskStaysFull),
        Box::new(disk_frozen::DiskFrozen),
        Box::new(stall_all::StallAll),
        Box::new(StoreLoss::Wiped),
        Box::new(StoreLoss::Vanished),
        Box::new(StoreLoss::RolledBack),
        Box::new(StoreLoss::Damaged),
        Box::new(piece_damage::PieceDamage),
        // Clock.
        Box::new(clock_jump::ClockJump),
        Box::new(clock_drift::ClockDrift),
        // Network.
        links::fault(partition::PARTITION),
        links::fault(one_way::ONE_WAY),
        links::fault(partial::PARTIAL),
        links::fault(flap::FLAP),
        links::fault(loss::LOSS),
        links::fault(delay::DELAY),
        links::fault(delay::WAN),
        links::fault(client_cut::CLIENT_CUT),
        links::fault(link_matrix::LINK_MATRIX),
        links::fault(no_connects::NO_CONNECTS),
        links::fault(large_packets::LARGE_PACKETS),
    ]
}

pub fn by_name(name: &str) -> Option<Box<dyn Fault>> {
    all().into_iter().find(|fault| fault.info().name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_spans_are_ranges() {
        let mut names: Vec<&str> = all().iter().map(|fault| fault.info().name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all().len());
        for fault in all() {
            let (least, most) = fault.info().span_ms;
            assert!(0 < least && least < most, "{}", fault.info().name);
            assert!(by_name(fault.info().name).is_some());
        }
        assert!(by_name("rain").is_none());
    }
}
