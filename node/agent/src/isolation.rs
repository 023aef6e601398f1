//! Whether an engine could keep its instances apart on this host. One that could not is not started, unless `engine.trusted`
//! is set.

use muster_core::functions::EngineKind;
use muster_engine::Finding;

use crate::config::{self, EngineChoice};

/// Why the node would leave out one of its engines. It changes nothing on the host.
pub async fn first_obstacle(settings: &config::Engine) -> Option<Finding> {
    let kinds: &[EngineKind] = match settings.kind {
        EngineChoice::Sandbox => &[EngineKind::Sandbox],
        EngineChoice::Docker => &[EngineKind::Docker],
        EngineChoice::Process => &[EngineKind::Process],
        EngineChoice::Both => &[EngineKind::Docker, EngineKind::Process],
    };
    for kind in kinds {
        if let Some(obstacle) = obstacle(*kind, settings).await {
            return Some(obstacle);
        }
    }
    None
}

/// Why the node leaves out this engine.
pub(crate) async fn obstacle(kind: EngineKind, settings: &config::Engine) -> Option<Finding> {
    if settings.trusted {
        return None;
    }
    let finding = match kind {
        EngineKind::Process => Finding::new(
            "the process engine isolates nothing",
            "Set `engine.kind = \"sandbox\"` and run the node as root",
        ),
        EngineKind::Sandbox if !nix::unistd::geteuid().is_root() => {
            Finding::new("sandboxes are not isolated, because the node is not root", "Run it as root")
        }
        EngineKind::Docker if !settings.firewall => Finding::new(
            "containers can reach the host and the nodes, because `engine.firewall` is off",
            "Remove that setting",
        ),
        EngineKind::Sandbox | EngineKind::Docker => muster_engine::check_firewall().await.err()?,
    };
    Some(finding.or_trust())
}
