//! `docker-lost-replies`: the engine executes requests, but the responses to all, every second or every third one are
//! lost. The node cannot know the result and must ask again.

use super::docker_impairment::DockerFault;
use crate::cluster::Impairment;

pub(super) const DOCKER_LOST_REPLIES: DockerFault =
    DockerFault::new("docker-lost-replies", (500, 6_000), |choice| Impairment::LoseReplies {
        every: 1 + choice % 3,
    });
