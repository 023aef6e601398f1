//! The startup probe: a version is ready for the first time only when an instance has responded to a request.

use std::net::SocketAddr;

use muster_core::functions::{self, Protocol};
use muster_core::instances::Instance;
use muster_core::{Command, with_causes};
use muster_engine::Engine;
use muster_engine::readiness::PROBE_PATH;
use tokio::time::Instant;

use super::context::Context;
use super::startup::Failure;

/// Many frameworks load a part of an application at its first request, and report an error there with this status. Others
/// respond so to each request that they do not expect. So it counts as a failure only if the working version did better.
const BROKEN: u16 = 500;

/// Does nothing for an instance that needs no probe.
pub(super) async fn run(
    context: &Context,
    engine: &dyn Engine,
    instance: &Instance,
    addr: SocketAddr,
    deadline: Instant,
) -> Result<(), Failure> {
    let function =
        context.consensus.with_state(|state| state.functions.get(instance.function.as_str()).cloned());
    let Some((function, version)) =
        function.as_ref().and_then(|it| Some((it, it.version(instance.version)?)))
    else {
        return Ok(());
    };
    let spec = &version.spec;
    let has_own_check = spec.readiness_path.is_some() || spec.protocol != Protocol::Http1;
    if version.has_worked || !instance.phase.is_launching() || has_own_check || spec.hosting.skips_probe {
        return Ok(());
    }
    let failure = |observed: String, detail: String| Failure {
        reason: format!(
            "{observed}{detail}; `readiness_path` or `startup_probe = false` replaces this check"
        ),
        observed: Some(observed),
    };
    let probe = format!("the startup probe, OPTIONS {PROBE_PATH}");
    match (engine.first_response(addr, deadline).await, function.fallback()) {
        (Err(error), _) => {
            let observed =
                format!("it listens, but did not respond within {} to {probe}", spec.startup_timeout);
            Err(failure(observed, format!(": {}", with_causes(&error.source))))
        }
        (Ok(BROKEN), Some(working))
            if working.version.passed_probe && version.number > working.version.number =>
        {
            let observed =
                format!("it responds with {BROKEN} to {probe}, unlike version {}", working.version.number);
            Err(failure(observed, ": its log says why".to_owned()))
        }
        (Ok(status), _) => {
            if status != BROKEN && !version.passed_probe {
                let passed =
                    functions::Command::PassProbe { name: instance.function.clone(), change: version.change };
                // If it is lost, the next version is only judged more leniently.
                let _lost = context.consensus.propose_detached(Command::Functions(passed));
            }
            Ok(())
        }
    }
}
