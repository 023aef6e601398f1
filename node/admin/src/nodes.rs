//! The hosts: what they offer to instances, and whether they take new ones.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use muster_api as api;
use muster_api::ErrorCode;
use muster_core::accounts::Right;
use muster_core::ids::{FunctionName, NodeId};
use muster_core::nodes::{Command as Nodes, Condition, Node, Resources};
use muster_core::sleep::STORAGE_LABEL;
use muster_core::{ClusterState, Command, with_causes};
use muster_gateway::Gateway;
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path, Read};
use super::functions::blocked;
use super::paging::{Page, PageParams, Paged};

/// How long another node may take to send its traffic.
const TRAFFIC_LIMIT: Duration = Duration::from_secs(1);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_nodes))
        .routes(routes!(drain_node, undrain_node))
        .routes(routes!(get_traffic))
}

/// The hosts and what they offer to instances.
///
/// For admins, operators and auditors.
#[utoipa::path(
    get,
    path = "/v1/nodes",
    params(Read, PageParams),
    responses((status = 200, description = "The nodes, by id.", body = [api::Node]), (status = 403))
)]
async fn list_nodes(
    State(app): State<App>,
    caller: Caller,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::Node>, ApiError> {
    caller.must_have(Right::ReadNodes)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let state = &published.state;
    Ok(paging.by_key(state.nodes.iter(), |(id, _)| id.0)?.map(|(id, found)| node(state, &caller, id, found)))
}

/// The invocations that have entered at a node, by function.
///
/// For admins, operators and auditors. Any node forwards this request. The response has the node's series of
/// `muster_function_invocations_total`, `muster_function_duration_seconds` and `muster_function_requests_waiting`.
#[utoipa::path(
    get,
    path = "/v1/nodes/{id}/traffic",
    params(Read),
    responses(
        (status = 200, description = "The series, in Prometheus' text format.", body = String),
        (status = 403),
        (status = 404),
    )
)]
async fn get_traffic(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<u64>,
    Params(read): Params<Read>,
) -> Result<Response, ApiError> {
    caller.must_have(Right::ReadNodes)?;
    read.consistency.wait_for_state(&app).await?;
    let node = NodeId(id);
    let text = if node == app.consensus.node() {
        app.gateway.traffic()
    } else {
        let address = app.consensus.with_state(|state| Some(state.nodes.get(node)?.profile.peer.clone()));
        let peer = address.map(|address| app.peers.peer(node, &address));
        let peer =
            peer.ok_or_else(|| ApiError::new(ErrorCode::NoNode, format!("there is no node `{node}`")))?;
        Gateway::traffic_of(&peer, TRAFFIC_LIMIT).await.map_err(|error| {
            ApiError::Unavailable(format!("node {node} does not respond: {}", with_causes(&error)))
        })?
    };
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response())
}

/// Moves a node's instances to other nodes.
///
/// For admins and operators. The node takes no new instances or async invocations until it is undrained, also after a restart.
#[utoipa::path(
    put,
    path = "/v1/nodes/{id}/drain",
    responses((status = 204, description = "The node is draining."), (status = 404), (status = 409))
)]
async fn drain_node(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<u64>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    let reason = format!("drained by `{}`", caller.account);
    set_condition(&app, &caller, NodeId(id), Condition::Draining, reason).await
}

/// Lets a node take instances again.
///
/// For admins and operators. A node that is down takes them when it returns.
#[utoipa::path(
    delete,
    path = "/v1/nodes/{id}/drain",
    responses((status = 204, description = "The node accepts instances."), (status = 404), (status = 409))
)]
async fn undrain_node(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<u64>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    let reason = format!("undrained by `{}`", caller.account);
    set_condition(&app, &caller, NodeId(id), Condition::Ready, reason).await
}

async fn set_condition(
    app: &App,
    caller: &Caller,
    node: NodeId,
    condition: Condition,
    reason: String,
) -> Result<StatusCode, ApiError> {
    app.consensus.linearize().await?;
    let Some(present) = app.consensus.with_state(|state| Some(state.nodes.get(node)?.condition)) else {
        return Err(ApiError::new(ErrorCode::NoNode, format!("there is no node `{node}`")));
    };
    let is_drained = condition == Condition::Draining;
    let command = Nodes::SetDrained { node, is_drained, reason };
    caller.change(app, Command::Nodes(command)).await?;
    if is_drained && present != Condition::Down {
        app.consensus.vote_spared(node).await;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn node(state: &ClusterState, caller: &Caller, id: NodeId, node: &Node) -> api::Node {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let draining = state.instances.on_node(id).filter(|(_, instance)| !instance.phase.is_wanted());
    let mut labels = node.profile.labels.clone();
    let sleep = labels.remove(STORAGE_LABEL);
    api::Node {
        id: id.0,
        address: node.profile.http.clone(),
        peer_address: node.profile.peer.clone(),
        condition: condition(node.condition).to_owned(),
        reason: condition_reason(state, caller, id, node),
        changed_at: time(node.changed_at),
        incarnation: node.incarnation.0,
        engines: node.profile.engines.iter().map(ToString::to_string).collect(),
        labels,
        version: node.profile.version.clone(),
        capacity: resources(node.profile.capacity),
        cpu_overcommit: node.profile.cpu_overcommit,
        reserved: resources(node.reserved),
        instances: count(state.instances.on_node(id).count()),
        draining_instances: count(draining.count()),
        async_invocations: count(state.background_calls_on(id)),
        sleep,
    }
}

/// Why a node is in its condition. For a draining node also why its remaining instances are not moved yet.
fn condition_reason(state: &ClusterState, caller: &Caller, id: NodeId, node: &Node) -> String {
    let reason = match node.impairment {
        Some(impairment) if node.condition == Condition::Ready || impairment.is_out => {
            impairment.cause.to_string()
        }
        _ => node.reason.clone(),
    };
    if node.condition == Condition::Down && node.drain_wanted {
        return format!("{reason}; it stays drained when it returns");
    }
    if node.condition != Condition::Draining {
        return reason;
    }
    let wanted = state.instances.on_node(id).filter(|(_, instance)| instance.phase.is_wanted());
    let functions: BTreeSet<&FunctionName> = wanted.map(|(_, instance)| &instance.function).collect();
    match functions.into_iter().find_map(|name| Some((name, blocked(state, caller, name)?))) {
        Some((name, why)) => format!("{reason}; `{name}` cannot be moved to another node: {why}"),
        None => reason,
    }
}

pub(super) fn condition(condition: Condition) -> &'static str {
    match condition {
        Condition::Ready => "ready",
        Condition::Draining => "draining",
        Condition::Down => "down",
    }
}

fn resources(resources: Resources) -> api::Resources {
    api::Resources { memory_mb: resources.memory_mb, cpu_millis: resources.cpu_millis }
}
