//! The invariant `agreement` under a combination of faults that can fork the log.

use std::time::Duration;

use anyhow::ensure;
use futures_util::future::join_all;
use muster_api::Role;
use muster_chaos::chaos::invariants::agreement;
use muster_chaos::chaos::status;
use muster_chaos::{Cluster, Settings};
use muster_testing::wait::{until, until_within};

/// Enough for an election and a write, if the old copy takes part.
const FORKS_WITHIN: Duration = Duration::from_secs(10);

#[test]
#[ignore = "left to .ci/full: waits for an election that must not happen"]
async fn replicas_that_serve_agree_after_a_rollback_during_an_outage() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    cluster.await_newest_version().await.unwrap();
    cluster.converged().await.unwrap();
    let witness = cluster.leader().await.unwrap();
    let [rolled_back, absent] = cluster.others(witness).try_into().unwrap();
    let copy = cluster.copy_data(rolled_back).unwrap();
    cluster.kill(absent).unwrap();
    for name in ["customer", "later", "latest"] {
        cluster.client_at(witness).create_account(name, Role::User).await.unwrap();
    }
    cluster.kill_all().unwrap();
    cluster.roll_back(rolled_back, &copy).unwrap();

    // These two are a majority, and neither has the accounts.
    [rolled_back, absent].into_iter().for_each(|n| cluster.begin(n).unwrap());
    let client = cluster.client_at(absent);
    let fork = || async { Ok(client.create_account("other", Role::User).await?) };
    if until_within("the log forks", FORKS_WITHIN, fork).await.is_ok() {
        for number in 0..20 {
            client.create_account(&format!("other{number}"), Role::User).await.unwrap();
        }
    }
    cluster.begin(witness).unwrap();

    let all_serve = || async {
        let samples = join_all((1..=3).map(|n| status::sample(&cluster, n, 0))).await;
        let samples: Vec<_> = samples.into_iter().flatten().collect();
        let finding = agreement::judge(&samples);
        ensure!(finding.examined == 2, "{samples:?}");
        Ok(finding)
    };
    let finding = until("all nodes serve at the same index", all_serve).await.unwrap();
    assert!(finding.holds(), "{finding:?}");
    for n in cluster.numbers() {
        cluster.get::<muster_api::Account>(n, "/v1/accounts/latest").await.unwrap();
    }
}
