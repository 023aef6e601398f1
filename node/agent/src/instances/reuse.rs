//! Decides whether the gateway may reuse connections to an instance, and collects the evidence for its version.

use std::net::SocketAddr;
use std::time::Duration;

use muster_core::Command;
use muster_core::functions::{self, Protocol, ReuseConnections, ReuseEvidence};
use muster_core::instances::Instance;
use muster_gateway::Reuse;
use tokio::time::timeout;

use super::actions::engine;
use super::context::Context;

/// The most that the probe adds to a launch.
const PROBE_LIMIT: Duration = Duration::from_secs(1);

/// For a ready instance that gets no requests yet.
pub(super) async fn decide(context: &Context, instance: &Instance, addr: SocketAddr) -> Reuse {
    let function =
        context.consensus.with_state(|state| state.functions.get(instance.function.as_str()).cloned());
    let Some(version) = function.as_ref().and_then(|function| function.version(instance.version)) else {
        return Reuse::Unproven;
    };
    match version.spec.traffic.reuse_connections.unwrap_or_default() {
        ReuseConnections::Never => Reuse::Never,
        ReuseConnections::Always => Reuse::Always,
        ReuseConnections::Auto => {
            match probe(context, instance, version, addr).await.unwrap_or(version.reuse) {
                ReuseEvidence::Safe => Reuse::Probed,
                ReuseEvidence::Missing { .. } | ReuseEvidence::Unsafe => Reuse::Unproven,
            }
        }
    }
}

/// `None` if the instance needs no probe, or may not get one.
async fn probe(
    context: &Context,
    instance: &Instance,
    version: &functions::Version,
    addr: SocketAddr,
) -> Option<ReuseEvidence> {
    let is_allowed = version.spec.protocol == Protocol::Http1 && !version.spec.hosting.skips_probe;
    // An adopted instance may still be busy with requests from before.
    if !(version.reuse.is_wanted() && is_allowed && instance.phase.is_launching()) {
        return None;
    }
    let evidence = match timeout(PROBE_LIMIT, engine(context, instance.engine)?.skips_bodies(addr)).await {
        Ok(true) => ReuseEvidence::Safe,
        Ok(false) => ReuseEvidence::Unsafe,
        Err(_elapsed) => version.reuse.after_timeout(),
    };
    let name = instance.function.clone();
    let change = version.change;
    tracing::info!(function = %name, version = version.number, ?evidence, "probed the reuse of connections");
    let record = functions::Command::RecordReuse { name, change, evidence };
    // If it is lost, the next launch is probed again.
    let _lost = context.consensus.propose_detached(Command::Functions(record));
    Some(evidence)
}
