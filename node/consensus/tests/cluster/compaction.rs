//! The size of the log.

use muster_core::ids::{Incarnation, NodeId};
use muster_core::{Command, nodes};
use muster_testing::wait::holds;

use crate::harness::Cluster;

const ENTRY_BYTES: usize = 32 << 10;
/// The default of `log_max_mb`.
const ENTRIES_MAX: u64 = 1024;

/// Is refused, so that only the log grows.
fn large() -> Command {
    Command::Nodes(nodes::Command::SetCondition {
        node: NodeId(99),
        incarnation: Incarnation(1),
        condition: nodes::Condition::Down,
        reason: "x".repeat(ENTRY_BYTES),
    })
}

#[tokio::test(start_paused = true)]
async fn large_entries_are_purged_early_across_restarts_and_while_a_follower_is_down() {
    let mut cluster = Cluster::start_in_memory(3).await;
    let leader = cluster.leader().await;
    let [down, restarted] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.created(cluster.node(leader), "before").await;
    for written in 0..ENTRIES_MAX + 100 {
        if written == 300 {
            assert!(cluster.nodes().all(|node| node.log_metrics().purged.is_none()));
            cluster.take_down(restarted).await;
            cluster.bring_up(restarted).await;
            cluster.converged().await;
            cluster.take_down(down).await;
        }
        cluster.node(leader).propose(large()).await.unwrap().unwrap_err();
    }
    for node in cluster.nodes() {
        holds(|| node.log_metrics().purged.is_some()).await;
        let metrics = node.log_metrics();
        let kept = metrics.last_log_index.unwrap() - metrics.purged.unwrap().index;
        assert!((ENTRIES_MAX / 5..ENTRIES_MAX / 2).contains(&kept), "{kept}");
    }
    cluster.bring_up(down).await;
    cluster.converged().await;
    assert_eq!(cluster.node(down).with_state(|state| state.accounts.iter().count()), 1);
    cluster.stop().await;
}
