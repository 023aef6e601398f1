//! `docker-slow`: every request to the engine takes longer, as on a host with a slow disk or little memory.

use std::time::Duration;

use super::docker_impairment::DockerFault;
use crate::cluster::Impairment;

pub(super) const DOCKER_SLOW: DockerFault = DockerFault::new("docker-slow", (1_000, 8_000), |choice| {
    let least = Duration::from_millis(100 + choice % 400);
    Impairment::Slow { least, most: least * 5 }
});
