//! Keeps what instances may reach up to date: services are added, moved and taken away, and host names get other addresses.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use muster_core::ClusterState;
use muster_core::functions::Spec;
use muster_core::ids::{FunctionName, InstanceId};
use muster_core::instances::Instance;
use muster_core::services::Target;
use muster_engine::{Connector, Reach, Stream};
use muster_gateway::Gateway;
use muster_net::tasks::repeat;
use tokio::time::Instant;

use super::actions::{engine, spec_of};
use super::context::Context;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How often host names are looked up again.
const REPEAT_EVERY: Duration = Duration::from_secs(15);

pub(super) fn of(
    context: &Context,
    state: &ClusterState,
    id: InstanceId,
    instance: &Instance,
    spec: &Spec,
) -> Reach {
    let services = state.service_names(&instance.function, &instance.owner, spec);
    let usable = state.services_of(&instance.owner).map(|(name, _)| name);
    Reach {
        unlisted: usable.filter(|name| !services.contains_key(*name)).cloned().collect(),
        services,
        egress: spec.hosting.egress_rules(),
        connector: Some(Arc::new(ThroughGateway { gateway: Arc::clone(&context.gateway), caller: id })),
    }
}

/// The gateway admits, queues and meters a connection as an invocation by the instance.
#[derive(Debug)]
struct ThroughGateway {
    gateway: Arc<Gateway>,
    caller: InstanceId,
}

impl Connector for ThroughGateway {
    fn carry<'a>(
        &'a self,
        to: &'a FunctionName,
        port: Option<u16>,
        client: &'a mut dyn Stream,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let connected = self.gateway.connect(self.caller, to, port).await;
            let connection = connected.map_err(|why| io::Error::new(ErrorKind::ConnectionRefused, why))?;
            connection.carry(client).await
        })
    }
}

/// Does nothing for an instance without services and `egress`.
pub(super) async fn apply(context: &Context, id: InstanceId, instance: &Instance, reach: &Reach) {
    if let Some(engine) = engine(context, instance.engine)
        && !reach.is_usual()
        && let Err(error) = engine.set_reach(id, reach).await
    {
        tracing::warn!(instance = %id, "{}", error.reason());
    }
}

/// What was last applied to an instance.
struct Applied {
    /// Kept here, because an instance may outlive its version.
    spec: Arc<Spec>,
    services: BTreeMap<String, Option<Target>>,
    at: Instant,
}

pub(super) async fn run(context: Arc<Context>) {
    let mut known: BTreeMap<InstanceId, Applied> = BTreeMap::new();
    repeat(async move || {
        let state = context.consensus.cluster_state();
        let mut before = std::mem::take(&mut known);
        let mut due = Vec::new();
        for (id, instance) in state.instances.on_node(context.node) {
            let last = before.remove(&id);
            let spec = last.as_ref().map(|last| Arc::clone(&last.spec)).or_else(|| spec_of(&state, instance));
            let Some(spec) = spec else { continue };
            let services = state.service_names(&instance.function, &instance.owner, &spec);
            if services.is_empty() && spec.hosting.egress.is_none() {
                continue;
            }
            let applied = last.filter(|last| last.services == services && last.at.elapsed() < REPEAT_EVERY);
            let applied = applied.unwrap_or_else(|| {
                due.push((id, Arc::clone(instance), of(&context, &state, id, instance, &spec)));
                Applied { spec, services, at: Instant::now() }
            });
            known.insert(id, applied);
        }
        join_all(due.iter().map(|(id, instance, reach)| apply(&context, *id, instance, reach))).await;
        CHECK_EVERY
    })
    .await;
}
