//! `docker-fail`: the engine responds to all, every second or every third request with an error, without executing it.

use super::docker_impairment::DockerFault;
use crate::cluster::Impairment;

pub(super) const DOCKER_FAIL: DockerFault =
    DockerFault::new("docker-fail", (500, 6_000), |choice| Impairment::Fail { every: 1 + choice % 3 });
