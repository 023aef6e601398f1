//! Whether the engine can run instances, and what they can reach.

use futures_util::future::join_all;
use muster_agent::config::EngineChoice;
use muster_agent::{SANDBOX_DIR, isolation};
use muster_engine::{Diagnosis, Probes, SandboxEngine, SandboxSettings};
use nix::unistd::geteuid;

use super::peers::{connect, resolve};
use super::{NodeState, Origin, Outcome, Subject};

/// What the operator wants instances to reach.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) names: Vec<String>,
    /// As `host:port`.
    pub(super) servers: Vec<String>,
}

pub(super) async fn check(subject: &Subject, requests: &Requests, state: NodeState) -> Vec<Outcome> {
    let engine = &subject.config.engine;
    let defaults = SandboxSettings::new(subject.config.data_dir.join(SANDBOX_DIR));
    let adapter = engine.adapter.clone().unwrap_or_else(|| defaults.adapter.clone());
    let mut outcomes = Vec::new();
    if let Some(problem) = if adapter.exists() {
        muster_files::program::problem(&adapter)
    } else {
        Some("it does not exist".into())
    } {
        outcomes.push(Outcome::warning(
            format!("functions without a server need {}, but {problem}", adapter.display()),
            "Install `muster-adapter` beside `muster-node`, or set `engine.adapter`",
        ));
    }
    // The node may have rights that this process lacks.
    let has_its_rights = geteuid().is_root() || (state == NodeState::Stopped && !subject.needs_root());
    if has_its_rights && let Some(obstacle) = isolation::first_obstacle(engine).await {
        let problem = format!("the node refuses instances with this configuration: {}", obstacle.problem);
        outcomes.push(Outcome::finding(true, problem, obstacle.remedy));
    }
    match engine.kind {
        EngineChoice::Sandbox => {
            let network = engine.sandbox_network;
            let host_paths = engine.host_paths.clone();
            let settings =
                SandboxSettings { adapter, network, host_paths, is_trusted: engine.trusted, ..defaults };
            outcomes.extend(sandboxes(subject, settings, requests, state).await);
            return outcomes;
        }
        EngineChoice::Docker | EngineChoice::Both if state.has_reported() => {}
        EngineChoice::Docker | EngineChoice::Both => outcomes.push(docker(subject, state).await),
        EngineChoice::Process => {
            outcomes.push(Outcome::Passed(
                "processes need no sandbox or cgroup, and use the host's DNS and network".into(),
            ));
        }
    }
    outcomes.extend(from_host(requests).await);
    outcomes
}

async fn sandboxes(
    subject: &Subject,
    settings: SandboxSettings,
    requests: &Requests,
    state: NodeState,
) -> Vec<Outcome> {
    if matches!(state, NodeState::Reported { starts_instances: false, .. }) {
        return vec![Outcome::Skipped("the network of sandboxes is tried once the node starts one".into())];
    }
    let mut outcomes = Vec::new();
    let mut probes = Probes { names: requests.names.clone(), ..Probes::default() };
    for resolved in join_all(requests.servers.iter().map(|server| resolve(server))).await {
        match resolved {
            // Sandboxes have IPv4 only.
            Ok(addresses) => {
                probes.targets.extend(addresses.iter().find(|it| it.is_ipv4()).or(addresses.first()))
            }
            Err(unresolved) => outcomes.push(unresolved),
        }
    }
    if subject.needs_root() {
        outcomes.push(Outcome::Skipped(
            "an installed node runs sandboxes as root: the following holds for this user".into(),
        ));
    }
    match SandboxEngine::diagnose(settings, &probes).await {
        Ok(Diagnosis { start, passed, findings }) => {
            if !state.has_reported() {
                outcomes.extend(start.facts.iter().map(|fact| state.tried_outside(fact)));
                outcomes.extend(start.limitations.into_iter().map(Outcome::Warning));
            }
            // Names, routes and the firewall are the same in every unit, but they help only a node that starts sandboxes.
            let of_network = if state == NodeState::Unknown { Outcome::Skipped } else { Outcome::Passed };
            outcomes.extend(passed.into_iter().map(of_network));
            outcomes.extend(findings.into_iter().map(Outcome::Warning));
        }
        Err(finding) if state.has_reported() => {
            outcomes.push(Outcome::Skipped(format!(
                "`doctor` cannot try the network of sandboxes: {}",
                finding.problem
            )));
        }
        Err(finding) if subject.needs_root() => outcomes.push(Outcome::Warning(finding)),
        Err(finding) => outcomes.push(Outcome::Failure(finding)),
    }
    outcomes
}

async fn docker(subject: &Subject, state: NodeState) -> Outcome {
    let socket = subject.config.engine.docker_socket.as_deref();
    if muster_engine::docker_answers(socket).await {
        return state.tried_outside("the Docker Engine responds");
    }
    let user = if subject.origin == Origin::File {
        "add this user to the group `docker`"
    } else {
        "run `doctor` as root"
    };
    Outcome::finding(
        !subject.needs_root(),
        format!("no Docker Engine responds at {}", socket.unwrap_or("its default socket")),
        format!("Install and start Docker, {user}, or correct `engine.docker_socket`"),
    )
}

/// Processes share the host's network. For containers, it is the closest that can be tried without creating one.
async fn from_host(requests: &Requests) -> Vec<Outcome> {
    let lookups = requests.names.iter().map(async |name| {
        let found = resolve(&format!("{name}:53")).await;
        found.map_or_else(
            |_| {
                Outcome::warning(
                    format!("{name} does not resolve on the host"),
                    "Correct the name, or check /etc/resolv.conf",
                )
            },
            |_| Outcome::Passed(format!("{name} resolves on the host")),
        )
    });
    let connections = requests.servers.iter().map(async |server| match resolve(server).await {
        Ok(addresses) => match connect(&addresses).await {
            Ok(_) => Outcome::Passed(format!("the host reaches {server}")),
            Err(error) => Outcome::warning(
                format!("the host does not reach {server}: {error}"),
                "Check that the server runs, the route, and the firewalls on the way",
            ),
        },
        Err(unresolved) => unresolved,
    });
    let (mut outcomes, connections) = tokio::join!(join_all(lookups), join_all(connections));
    outcomes.extend(connections);
    outcomes
}
