//! Asks one node whether it is ready. Every release has `/readyz`, and it needs no key.

use std::time::Duration;

use tokio::time::Instant;

use crate::UnreachableNode;

/// Tells probes from requests in the log of a proxy.
const AGENT: &str = concat!("muster-probe/", env!("CARGO_PKG_VERSION"));
/// The time for a response once there is a connection. A probe may be lost on a stale connection or behind a load balancer,
/// so several must fit into the time after which a node counts as hung.
const RESPONSE_LIMIT: Duration = Duration::from_secs(2);
/// A ready node is trusted for this many round trips, so probes take about 5 % of a caller's time at most.
const TRUSTED_ROUND_TRIPS: u32 = 20;
const TRUSTED_MIN: Duration = Duration::from_millis(20);
const TRUSTED_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) enum Health {
    Ready,
    /// It responded with a server error, or closed the connection.
    Unready,
    /// The connection failed at once.
    Refused(UnreachableNode),
    /// The attempt to connect timed out.
    Unreachable(UnreachableNode),
    /// It accepted the connection, and sent nothing.
    Silent,
}

#[derive(Clone, Debug)]
pub(crate) struct Observation {
    pub(crate) health: Health,
    pub(crate) at: Instant,
    round_trip: Duration,
}

impl Health {
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self, Health::Ready)
    }

    pub(crate) fn responds(&self) -> bool {
        matches!(self, Health::Ready | Health::Unready)
    }

    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self, Health::Unreachable(_) | Health::Silent)
    }

    /// Whether it may still complete a request that needs a quorum.
    pub(crate) fn may_serve(&self) -> bool {
        matches!(self, Health::Ready | Health::Refused(_))
    }
}

impl Observation {
    /// Whether the node may get a request without another probe.
    pub(crate) fn is_trusted(&self) -> bool {
        self.health.is_ready()
            && self.at.elapsed() < (self.round_trip * TRUSTED_ROUND_TRIPS).clamp(TRUSTED_MIN, TRUSTED_MAX)
    }
}

pub(crate) async fn probe(http: reqwest::Client, node: String, connect_timeout: Duration) -> Observation {
    let began = Instant::now();
    let request = http.get(format!("{node}/readyz")).timeout(connect_timeout.saturating_add(RESPONSE_LIMIT));
    let health = match request.header(http::header::USER_AGENT, AGENT).send().await {
        Ok(mut response) => {
            // Reading the body frees the connection for the request that follows.
            while let Ok(Some(_)) = response.chunk().await {}
            // A proxy that does not pass this path responds with 403 or 404, which says nothing against the node.
            if response.status().is_server_error() { Health::Unready } else { Health::Ready }
        }
        Err(error) => match (error.is_connect(), error.is_timeout()) {
            (true, true) => Health::Unreachable(UnreachableNode::after(&node, &error)),
            (true, false) => Health::Refused(UnreachableNode::after(&node, &error)),
            (false, true) => Health::Silent,
            (false, false) => Health::Unready,
        },
    };
    Observation { health, at: Instant::now(), round_trip: began.elapsed() }
}
