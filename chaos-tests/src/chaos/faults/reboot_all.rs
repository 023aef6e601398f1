//! `reboot-all`: all nodes are killed, with the instances of functions that are expensive to start. Every one of those must become
//! ready again at its first attempt.

use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use muster_testing::wait::until_within;

use super::kill::Kill;
use super::{Fault, FaultInfo, Layer, Target};
use crate::{Cluster, functions};

/// On a few cores, they would not be ready within their timeout together.
const FUNCTIONS: usize = 12;
const START_CPU_MS: u64 = 400;
const STARTUP_TIMEOUT_MS: u64 = 2_000;
const READY_WITHIN: Duration = Duration::from_secs(90);

const INFO: FaultInfo = FaultInfo::new("reboot-all", Layer::Process, (100, 3_000)).restarting().everywhere();

pub(super) struct RebootAll;

#[async_trait]
impl Fault for RebootAll {
    fn info(&self) -> &FaultInfo {
        &INFO
    }

    async fn inject(&self, cluster: &Cluster, target: &Target) -> Result<Vec<u64>> {
        let mut spec = functions::faulty("echo");
        spec.env.insert("LOAD_CPU_MS".into(), START_CPU_MS.to_string());
        spec.cpu_millis = 1_000;
        spec.startup_timeout_ms = STARTUP_TIMEOUT_MS;
        spec.scaling.min = 1;
        for name in names() {
            cluster.client().put_function(&name, &spec).await?;
        }
        Kill.inject(cluster, target).await
    }

    async fn heal(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        Kill.heal(cluster, target).await
    }

    async fn recover(&self, cluster: &Cluster, target: &Target) -> Result<()> {
        Kill.recover(cluster, target).await?;
        for name in names() {
            let is_ready = || async {
                let instances = cluster.instances_ever(&name).await?;
                ensure!(instances.iter().any(|instance| instance.phase == "ready"), "{instances:?}");
                Ok(instances)
            };
            let instances = until_within("every instance that fits is ready", READY_WITHIN, is_ready).await?;
            ensure!(
                instances.iter().all(|instance| instance.phase != "failed"),
                "a start has failed: {instances:?}"
            );
            cluster.client().delete_function(&name, true).await?;
        }
        Ok(())
    }
}

fn names() -> impl Iterator<Item = String> {
    (0..FUNCTIONS).map(|number| format!("expensive-{number}"))
}
