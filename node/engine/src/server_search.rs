//! Finds the server of an instance that does not listen where it was told to.
//!
//! Any program may listen on its loopback only. An image whose function has the default `port` may also ignore `PORT`. Its
//! exposed ports come first then, and a port that was not the first choice is taken only after a wait: a port for metrics often
//! opens long before the application's.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use muster_core::functions::{EngineKind, Protocol, Spec};
use muster_core::ids::InstanceId;
use tokio::time::{Instant, sleep};

use crate::engine::Engine;
use crate::listening::ListeningPorts;
use crate::readiness::speaks_http;

/// The default of `port`. A function with another one has chosen it.
const DEFAULT_PORT: u16 = 8080;
/// Of several ports, these most likely belong to the application.
const USUAL_PORTS: [u16; 5] = [DEFAULT_PORT, 80, 3000, 5000, 8000];
/// The wait for a better port that may never open. It is half of the default `timeout_ms`, so the first request still succeeds.
const SHORT_WAIT: Duration = Duration::from_secs(15);
/// Reading the sockets costs milliseconds, so the pause grows with the time that a start has taken.
const PAUSE_MIN: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// The most ports that are tried in one round.
const CANDIDATES_MAX: usize = 16;

#[derive(Debug)]
pub struct Search<'a> {
    pub engine: &'a dyn Engine,
    pub instance: InstanceId,
    pub spec: &'a Spec,
    /// What the launch has returned.
    pub addr: SocketAddr,
    /// The port that a search has found for this version before. It is taken at once.
    pub known: Option<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Server {
    /// As the instance sees it.
    pub listener: SocketAddr,
    /// Where the node reaches it.
    pub addr: SocketAddr,
}

/// A port, and for how long the server must have failed to appear at a better one.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    port: u16,
    wait: Duration,
    /// False for ports that nothing declares. On the loopback, these are private.
    is_declared: bool,
}

impl Search<'_> {
    /// Never returns if the instance listens at [`addr`](Self::addr), or if the engine cannot see or reach its sockets.
    /// `is_quiet`: whether it has done no work for so long that it cannot be initializing a database.
    pub async fn find(&self, is_quiet: &(dyn Fn() -> bool + Sync)) -> Server {
        let began = Instant::now();
        let mut is_http = BTreeMap::new();
        let mut waiting_since = None;
        // Docker cannot reach a loopback, and each look would slow down its launches.
        let is_useful = self.engine.kind() != EngineKind::Docker || may_choose_port(self.spec);
        if !is_useful {
            return pending().await;
        }
        loop {
            sleep((began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
            let Some(listening) = self.engine.listening(self.instance).await else { continue };
            if listening.accepts(self.addr) {
                return pending().await;
            }
            if let Some((listener, wait)) = self.best(&listening, &mut is_http).await
                && waiting_since.get_or_insert_with(Instant::now).elapsed() >= wait
                && (self.spec.protocol != Protocol::Tcp || self.known.is_some() || is_quiet())
                && let Some(server) = self.reach(listener).await
            {
                return server;
            }
        }
    }

    /// Looks only at the known port, and sends nothing. For an instance that is frozen.
    pub async fn recall(&self) -> Option<Server> {
        let port = self.known?;
        let listening = self.engine.listening(self.instance).await?;
        if listening.accepts(self.addr) {
            return None;
        }
        self.reach(self.listener(&listening, port)?).await
    }

    /// The best listener that may be the server, and its wait. `is_http` collects the results of probes.
    async fn best(
        &self,
        listening: &ListeningPorts,
        is_http: &mut BTreeMap<u16, bool>,
    ) -> Option<(SocketAddr, Duration)> {
        let may_probe = self.spec.protocol == Protocol::Http1 && !self.spec.hosting.skips_probe;
        let mut open = Vec::new();
        for candidate in candidates(self.spec, self.addr.port(), self.known, listening, is_http) {
            open.extend(self.listener(listening, candidate.port).map(|listener| (candidate, listener)));
        }
        for (Candidate { port, wait, is_declared }, listener) in open.into_iter().take(CANDIDATES_MAX) {
            if listener.ip().is_loopback() {
                if is_declared {
                    return Some((listener, wait));
                }
                continue;
            }
            if may_probe && self.known != Some(port) && !is_http.contains_key(&port) {
                let Some(verdict) = speaks_http(listener, PROBE_LIMIT).await else { continue };
                is_http.insert(port, verdict);
            }
            if is_http.get(&port) != Some(&false) {
                return Some((listener, wait));
            }
        }
        None
    }

    fn listener(&self, listening: &ListeningPorts, port: u16) -> Option<SocketAddr> {
        let direct = SocketAddr::new(self.addr.ip(), port);
        if listening.accepts(direct) {
            return Some(direct);
        }
        // Java binds `::ffff:127.0.0.1`.
        let mut all = listening.addresses.iter().map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
        all.find(|at| at.port() == port && at.ip().is_loopback())
    }

    async fn reach(&self, listener: SocketAddr) -> Option<Server> {
        if listener.ip() == self.addr.ip() {
            return Some(Server { listener, addr: listener });
        }
        Some(Server { listener, addr: self.engine.reach_loopback(self.instance, listener).await? })
    }
}

/// While the image of a database creates its files, it runs a temporary server on the loopback.
fn may_be_temporary(spec: &Spec) -> bool {
    spec.protocol == Protocol::Tcp && spec.source.command().is_none()
}

fn may_choose_port(spec: &Spec) -> bool {
    let is_http = matches!(spec.protocol, Protocol::Http1 | Protocol::H2c);
    is_http && spec.source.command().is_none() && spec.port == DEFAULT_PORT
}

/// The ports at which the server may be, the best first. `own` is the one in `PORT`.
fn candidates(
    spec: &Spec,
    own: u16,
    known: Option<u16>,
    listening: &ListeningPorts,
    is_http: &BTreeMap<u16, bool>,
) -> Vec<Candidate> {
    let long_wait = spec.startup_timeout.to_duration() / 2;
    let short_wait = long_wait.min(SHORT_WAIT);
    let declared = |port, wait| Candidate { port, wait, is_declared: true };
    let mut all: Vec<_> = known.map(|port| declared(port, Duration::ZERO)).into_iter().collect();
    if !may_choose_port(spec) {
        all.push(declared(own, if may_be_temporary(spec) { short_wait } else { Duration::ZERO }));
        return all;
    }
    let ranked = |ports: BTreeSet<u16>| {
        let mut ports: Vec<_> = ports.into_iter().filter(|port| is_http.get(port) != Some(&false)).collect();
        // Servers of TLS respond to plain HTTP too, with an error.
        ports.sort_by_key(|port| (!USUAL_PORTS.contains(port), *port < 1024 || port % 1000 == 443));
        ports
    };
    let mut exposed = ranked(listening.exposed.clone());
    let undeclared_wait = if exposed.is_empty() { short_wait } else { long_wait };
    let exposes_own = exposed.contains(&own);
    exposed.retain(|port| *port != own);
    // Unless it is exposed, a server at `own` on the loopback may be meant to stay behind the image's proxy.
    exposed.insert(if exposes_own { 0 } else { exposed.len() }, own);
    let later_wait = if exposes_own { long_wait } else { short_wait };
    all.push(declared(exposed.remove(0), Duration::ZERO));
    all.extend(exposed.into_iter().map(|port| declared(port, later_wait)));
    let others = ranked(listening.addresses.iter().map(SocketAddr::port).collect());
    let others = others.into_iter().filter(|port| *port != own && !listening.exposed.contains(port));
    all.extend(others.map(|port| Candidate { port, wait: undeclared_wait, is_declared: false }));
    all
}

#[cfg(test)]
mod tests {
    use muster_core::functions::Program;

    use super::*;

    /// Each candidate as `PORT+SECONDS`. Only 9090 and 22 listen, and 22 does not speak HTTP.
    fn listed(spec: &Spec, exposed: &[u16], known: Option<u16>) -> String {
        let addresses = [22, 9090].map(|port| SocketAddr::from(([0; 4], port))).into();
        let listening = ListeningPorts { addresses, exposed: exposed.iter().copied().collect() };
        let all = candidates(spec, spec.port, known, &listening, &[(22, false)].into());
        all.iter().map(|it| format!("{}+{}", it.port, it.wait.as_secs())).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_the_first_choice_of_an_image_is_taken_at_once() {
        let image = Spec::new(Program::Image("a/b:1".into()).into());
        for (exposed, expected) in [
            (&[][..], "8080+0 9090+15"),
            (&[22], "8080+0 9090+15"),
            (&[22, 7700], "7700+0 8080+15 9090+30"),
            (&[2112, 3000, 9090], "3000+0 2112+15 9090+15 8080+15"),
            (&[443, 8443, 9090], "9090+0 443+15 8443+15 8080+15"),
            (&[80, 8080, 9090], "8080+0 80+30 9090+30"),
        ] {
            assert_eq!(listed(&image, exposed, None), expected, "{exposed:?}");
        }
        assert_eq!(listed(&image, &[], Some(9090)), "9090+0 8080+0 9090+15");
    }

    #[test]
    fn other_functions_keep_their_port() {
        let image = Spec::new(Program::Image("a/b:1".into()).into());
        for (spec, expected) in [
            (Spec { port: 3000, ..image.clone() }, "3000+0"),
            (Spec { protocol: Protocol::Tcp, ..image.clone() }, "8080+15"),
            (Spec { protocol: Protocol::Stdio, ..image }, "8080+0"),
            (Spec::new(Program::Command(vec!["serve".into()]).into()), "8080+0"),
        ] {
            assert_eq!(listed(&spec, &[9090], None), expected);
        }
    }
}
