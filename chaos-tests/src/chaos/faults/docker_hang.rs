//! `docker-hang`: the engine accepts requests but does not respond, as if it were stopped or waited for its disk. After
//! healing it executes all of them, even if they are no longer wanted.

use super::docker_impairment::DockerFault;
use crate::cluster::Impairment;

pub(super) const DOCKER_HANG: DockerFault =
    DockerFault::new("docker-hang", (500, 8_000), |_| Impairment::Hang);
