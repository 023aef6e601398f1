//! After a revocation is acknowledged, no node accepts the key or grant, not even one that was isolated. The same
//! holds for a new limit on calls.

use std::time::Duration;

use anyhow::ensure;
use muster_api::{Action, CreateKey, Limits};
use muster_chaos::cluster::Link;
use muster_chaos::{Cluster, Settings, functions};
use muster_testing::wait::{stays, until};

/// How long to check that nothing is accepted.
const LOOKED_AT: Duration = Duration::from_secs(2);
const FUNCTION: &str = "echo";

struct Setup {
    cluster: Cluster,
    /// A follower that will be isolated.
    away: u64,
    /// The key's account. It has the same name as the test's subject.
    key: String,
    key_id: String,
}

impl Setup {
    /// Creates the account `name`, which may invoke the function through every node.
    async fn set(name: &str) -> Self {
        // A revocation waits for the lease of the isolated node. The checks allow for any other lease that ends.
        let settings = Settings::default()
            .patient()
            .set("raft.permission_lease_ms", 3_000)
            .set("raft.quorum_fresh_ms", 2_000);
        let cluster = Cluster::start(settings.proxied()).await.unwrap();
        let client = cluster.client();
        client.put_function(FUNCTION, &functions::faulty("echo")).await.unwrap();
        client.create_account(name, Default::default()).await.unwrap();
        client.put_grant(name, FUNCTION, &[Action::Invoke]).await.unwrap();
        let created = client.create_key(name, &CreateKey::default()).await.unwrap();
        let leader = cluster.leader().await.unwrap();
        let away = cluster.others(leader)[0];
        let stage = Setup { cluster, away, key: created.key, key_id: created.id };
        for node in stage.cluster.numbers() {
            let served = || async {
                let status = stage.status(node).await?;
                ensure!(status == 200, "node {node} answers {status}");
                Ok(())
            };
            until("the account is served", served).await.unwrap();
        }
        stage
    }

    async fn status(&self, node: u64) -> anyhow::Result<u16> {
        Ok(self.cluster.invoke(node, &self.key, FUNCTION, "hello").await?.status)
    }

    /// Checks that no node accepts the key, and that the isolated node learns the reason after it is healed.
    async fn is_refused_everywhere(&self, mended: impl FnOnce(&Cluster)) {
        let refused = || async {
            for node in self.cluster.running() {
                let status = self.status(node).await?;
                ensure!([401, 403, 503].contains(&status), "node {node} answers {status}");
            }
            Ok(())
        };
        stays("the account is refused", LOOKED_AT, refused).await.unwrap();
        mended(&self.cluster);
        let described = || async {
            let status = self.status(self.away).await?;
            assert_ne!(status, 200, "node {} accepts a revoked key", self.away);
            ensure!([401, 403].contains(&status), "it answers {status}");
            Ok(())
        };
        until("the isolated node refuses it too", described).await.unwrap();
    }
}

#[test]
async fn an_isolated_node_refuses_a_revoked_key() {
    let stage = Setup::set("alice").await;
    stage.cluster.peer_link(stage.away).set(Link::Silent);
    let others = stage.cluster.client_of(&stage.cluster.others(stage.away), stage.cluster.root_key());
    others.revoke_key("alice", &stage.key_id).await.unwrap();
    stage.is_refused_everywhere(|cluster| cluster.peer_link(stage.away).set(Link::Open)).await;
}

#[test]
async fn a_paused_node_refuses_a_revoked_grant() {
    let stage = Setup::set("bob").await;
    stage.cluster.pause(stage.away).unwrap();
    let others = stage.cluster.client_of(&stage.cluster.others(stage.away), stage.cluster.root_key());
    others.delete_grant("bob", FUNCTION).await.unwrap();
    stage.is_refused_everywhere(|cluster| cluster.resume(stage.away).unwrap()).await;
}

#[test]
async fn an_isolated_node_admits_no_call_beyond_a_new_limit() {
    let stage = Setup::set("carol").await;
    stage.cluster.peer_link(stage.away).set(Link::Silent);
    let others = stage.cluster.client_of(&stage.cluster.others(stage.away), stage.cluster.root_key());
    others.set_limits("carol", &Limits { in_flight: Some(0), ..Limits::default() }).await.unwrap();
    let refused = || async {
        for node in [stage.away].into_iter().chain(stage.cluster.others(stage.away)) {
            let status = stage.status(node).await?;
            ensure!([429, 503].contains(&status), "node {node} answers {status}");
        }
        Ok(())
    };
    stays("calls are refused", LOOKED_AT, refused).await.unwrap();
    stage.cluster.peer_link(stage.away).set(Link::Open);
    let limited = || async {
        let status = stage.status(stage.away).await?;
        assert_ne!(status, 200);
        ensure!(status == 429, "it answers {status}");
        Ok(())
    };
    until("the isolated node knows the limit", limited).await.unwrap();
}
