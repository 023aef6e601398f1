//! `docker-lost-replies`: the engine executes requests, but the responses to all, every second or every third one are
//! lost. The node cannot know the result and must ask again.

use super::docker_impairment::OnDocker;
use crate::cluster::Impairment;

pub(super) const DOCKER_LOST_REPLIES: OnDocker =
    OnDocker::new("docker-lost-replies", (500, 6_000), |choice| Impairment::LoseReplies {
        every: 1 + choice % 3,
    });
