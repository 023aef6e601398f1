//! The cluster: its members, tokens to join it, the removal of nodes, and the transfer of leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api::{self as api, ErrorCode};
use muster_consensus::TransferError;
use muster_core::accounts::{Right, SECRET_BYTES};
use muster_core::ids::{NodeId, TokenId};
use muster_core::members::{Command as Members, EnrolledNode, TOKEN_LIFETIME_MAX};
use muster_core::nodes::Condition;
use muster_core::units::Millis;
use muster_core::version::Step;
use muster_core::{ClusterState, Command, Reply, membership, mutant};
use muster_identity::join_token::Token;
use muster_problem::ApiError;
use muster_util::random;
use muster_util::time::time;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::nodes::condition;
use super::problems;

/// Enough time to copy a token to another machine.
const TOKEN_LIFETIME: Millis = Millis::from_secs(600);
/// How often a read of the status checks whether the quorum that it waits for is lost.
const QUORUM_CHECK_EVERY: Duration = Duration::from_millis(50);
/// How long the status waits for the first host of a new cluster, which registers just after the cluster was created.
const FIRST_HOST_LIMIT: Duration = Duration::from_secs(1);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(get_cluster))
        .routes(routes!(create_join_token))
        .routes(routes!(remove_node))
        .routes(routes!(transfer_leadership))
}

/// The cluster's health, quorum, leader and members.
///
/// For every account, with the problems that it may see. Addresses and versions of nodes are for those who may read nodes or deploy, and
/// for the members of teams that may deploy. Without a quorum the response is what this node knows, and names no leader.
#[utoipa::path(
    get,
    path = "/v1/cluster",
    params(Read),
    responses((status = 200, description = "The cluster.", body = api::Cluster))
)]
async fn get_cluster(
    State(app): State<App>,
    caller: Caller,
    Params(read): Params<Read>,
) -> Result<Json<api::Cluster>, ApiError> {
    let deadline = Instant::now() + app.controller.health().stalled_after();
    let (applied_by_node, reported) = ask_leader(&app, read, deadline).await;
    let status = settled_status(&app.consensus, deadline).await;
    let published = app.consensus.state();
    let silent = app.silent.borrow().clone();
    let state = &published.state;
    let applied = |id: NodeId| {
        let member = status.members.get(&id)?;
        member.matched.or_else(|| applied_by_node.get(&id).copied())
    };
    let furthest = status.members.keys().filter_map(|id| applied(*id)).max();
    let supported = app.consensus.members_support();
    let member = |id: NodeId, address: &str, role: &str| {
        let known = state.nodes.get(id);
        let is_leaving = state.members.removal(id).is_some() && role != "leader";
        let support = supported.get(&id).copied().flatten();
        api::ClusterNode {
            id: id.0,
            address: known.map_or_else(|| address.to_owned(), |node| node.profile.http.clone()),
            role: if is_leaving { "removing" } else { role }.to_owned(),
            condition: match known.map(|node| node.condition) {
                None => "unknown",
                Some(Condition::Ready | Condition::Draining) if silent.contains(&id) => api::SILENT,
                Some(committed) => condition(committed),
            }
            .to_owned(),
            silent: silent.contains(&id),
            applied: applied(id),
            lag: furthest.zip(applied(id)).map(|(furthest, applied)| furthest - applied),
            version: known.map(|node| node.profile.version.clone()),
            versions: support.map(|support| api::VersionRange {
                oldest: support.range.oldest.0,
                newest: support.range.newest.0,
            }),
        }
    };
    let enrolled: BTreeMap<NodeId, &EnrolledNode> = state.members.enrolled().collect();
    let members = status.members.iter().filter(|(id, _)| !state.members.is_removed(**id));
    let mut nodes: Vec<api::ClusterNode> = members
        .map(|(id, status_of)| {
            let is_joining = enrolled.contains_key(id) && state.nodes.get(*id).is_none();
            let role = match (status.leader == Some(*id), status_of.voter) {
                (true, _) => "leader",
                (false, true) => "voter",
                (false, false) if is_joining => "joining",
                (false, false) => "learner",
            };
            member(*id, &status_of.member.http, role)
        })
        .collect();
    let not_members_yet = enrolled.iter().filter(|(id, _)| !status.members.contains_key(*id));
    nodes.extend(not_members_yet.map(|(id, enrolled)| member(*id, &enrolled.addresses.http, "joining")));
    nodes.sort_by_key(|node| node.id);
    let mut cluster = api::Cluster {
        cluster_id: state.cluster.map(|id| id.to_string()),
        quorum: Some(true),
        paused: state.paused,
        failures_tolerated: Some(app.consensus.failures_tolerated(&silent)),
        leader: status.leader.map(|id| id.0),
        term: status.term,
        version: state.version.0,
        next_version: next_version(app.consensus.next_version()),
        digest: published.digest.map(|digest| api::AppliedDigest {
            index: published.applied_index(),
            digest: digest.to_string(),
        }),
        nodes,
        healthy: None,
        problems: Vec::new(),
        zones: crate::redundancy::nodes_by_zone(state),
        zone_loss_tolerated: crate::redundancy::is_zone_loss_tolerated(&app),
    };
    if !app.consensus.has_quorum() {
        cluster.set_no_quorum();
    }
    if !may_know_nodes(state, &caller) {
        cluster.next_version = None;
        for node in &mut cluster.nodes {
            node.address.clear();
            node.version = None;
            node.versions = None;
        }
    }
    let found = problems::with_known(&app, reported);
    cluster.set_problems(problems::shown_to(&app, &caller.account, found));
    if mutant!("status-always-healthy") {
        cluster.healthy = Some(true);
    }
    Ok(Json(cluster))
}

/// Customers only invoke functions, and have no use for the addresses and versions of the nodes.
fn may_know_nodes(state: &ClusterState, caller: &Caller) -> bool {
    caller.has(Right::ReadNodes)
        || state.may_deploy(&caller.account)
        || state.teams.of(&caller.account).any(|(team, _)| state.may_deploy(team))
}

/// How far each node has applied the log, and the problems that nodes have reported. Operators need the status most when the
/// cluster has no quorum, so this does not wait for one.
async fn ask_leader(
    app: &App,
    read: Read,
    deadline: Instant,
) -> (BTreeMap<NodeId, u64>, Vec<api::ClusterProblem>) {
    let asking = async {
        let lacks_host =
            || app.is_host.get().is_none() && !app.consensus.with_state(|state| state.nodes.any_takes_work());
        let _elapsed = timeout(FIRST_HOST_LIMIT, wait_while(lacks_host)).await;
        if !matches!(timeout_at(deadline, read.consistency.wait_for_state(app)).await, Ok(Ok(()))) {
            return (BTreeMap::new(), vec![problems::not_ready(app, "it cannot read the latest state")]);
        }
        tokio::join!(app.controller.applied_by_node(), problems::reported(app))
    };
    tokio::select! {
        biased;
        () = wait_while(|| app.consensus.has_quorum()) => Default::default(),
        known = asking => known,
    }
}

async fn wait_while(holds: impl Fn() -> bool) {
    while holds() {
        sleep(QUORUM_CHECK_EVERY).await;
    }
}

/// The members, once a change of them that is in progress is committed. Until then a quorum needs the previous voters, so
/// an operator who saw three voters and stopped the leader could lose it.
async fn settled_status(
    consensus: &muster_consensus::Consensus,
    deadline: Instant,
) -> muster_consensus::Status {
    loop {
        let status = consensus.status();
        let raft = consensus.log_metrics();
        let is_joint = raft.membership_config.membership().get_joint_config().len() > 1;
        let is_settled = !is_joint && *raft.membership_config.log_id() <= raft.last_applied;
        if is_settled || !consensus.has_quorum() || Instant::now() >= deadline {
            return status;
        }
        sleep(QUORUM_CHECK_EVERY).await;
    }
}

fn next_version(step: Step) -> Option<api::NextVersion> {
    let Step::Held { to, by } = step else { return None };
    let held_back_by =
        by.into_iter().map(|(node, why)| api::HeldBack { node: node.0, reason: why.to_string() });
    Some(api::NextVersion { version: to.0, held_back_by: held_back_by.collect() })
}

/// Creates a token with which a node can join.
///
/// For admins and operators. The token can be used once. It reserves an id that no node ever had.
#[utoipa::path(
    post,
    path = "/v1/cluster/tokens",
    request_body(
        content = api::CreateToken,
        description = "How long the token is valid, and which node the new one replaces; may be empty.",
    ),
    responses(
        (status = 201, description = "The token. It is never shown again.", body = api::CreatedToken),
        (status = 404),
        (status = 409),
    )
)]
async fn create_join_token(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::CreateToken>,
) -> Result<(StatusCode, Json<api::CreatedToken>), ApiError> {
    caller.must_have(Right::ManageCluster)?;
    let expires_in = body.expires_in_ms.map_or(TOKEN_LIFETIME, Millis);
    if expires_in == Millis::ZERO || expires_in > TOKEN_LIFETIME_MAX {
        let detail = format!("`expires_in_ms` must be between 1 and {}", TOKEN_LIFETIME_MAX.0);
        return Err(ApiError::BadRequest(detail));
    }
    let Some(authority) = app.peers.authority() else {
        let detail = "the nodes of this cluster have no certificates, so no node can join it";
        return Err(ApiError::Unavailable(detail.into()));
    };
    app.consensus.linearize().await?;
    let replaces = body.replaces.map(NodeId);
    if let Some(old) = replaces {
        must_be_known(&app, old)?;
    }
    // The cluster keeps only a hash of the secret, so this answer is the only one with the token.
    let token = Token::new(TokenId(random::id()), &random::bytes::<SECRET_BYTES>(), authority);
    let status = app.consensus.status();
    let above = status.members.keys().next_back().copied().unwrap_or_default();
    let command = Members::CreateToken { token: token.id, hash: token.hash(), expires_in, above, replaces };
    let Reply::Reserved { node, expires_at } = caller.change(&app, Command::Members(command)).await? else {
        let detail = "the token was created, but the id that it reserves is unknown: create another";
        return Err(ApiError::Unavailable(detail.into()));
    };
    let addresses = status.members.into_iter().filter(|(id, _)| Some(*id) != replaces);
    let created = api::CreatedToken {
        token: token.reveal(),
        node_id: node.0,
        expires_at: time(expires_at),
        addresses: addresses.map(|(_, member)| member.member.peer).collect(),
    };
    Ok((StatusCode::CREATED, Json(created)))
}

#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct RemoveParams {
    /// Remove the node without draining it first. For a node that is dead.
    #[param(default = false)]
    force: bool,
}

/// Removes a node permanently.
///
/// For admins and operators. The node is drained first. It disappears from the cluster's nodes once it has left.
#[utoipa::path(
    delete,
    path = "/v1/cluster/nodes/{id}",
    params(RemoveParams),
    responses((status = 202, description = "The removal has begun."), (status = 404), (status = 409))
)]
async fn remove_node(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<u64>,
    Params(RemoveParams { force }): Params<RemoveParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    app.consensus.linearize().await?;
    let node = NodeId(id);
    must_be_known(&app, node)?;
    let members = app.consensus.status().members.into_iter();
    let voters: BTreeSet<NodeId> = members.filter(|(_, member)| member.voter).map(|(id, _)| id).collect();
    app.consensus
        .with_state(|state| membership::check_removal(state, &voters, node, force))
        .map_err(ApiError::Conflict)?;
    caller.change(&app, Command::Members(Members::Remove { node, force })).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Transfers the leadership to another node.
///
/// For admins and operators.
#[utoipa::path(
    post,
    path = "/v1/cluster/transfer",
    request_body(content = api::Transfer, description = "The new leader; may be empty."),
    responses((status = 200, description = "The current leader.", body = api::Transferred), (status = 404), (status = 409))
)]
async fn transfer_leadership(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Transfer>,
) -> Result<Json<api::Transferred>, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    app.consensus.linearize().await?;
    let to = body.to.map(NodeId);
    if let Some(node) = to {
        must_be_known(&app, node)?;
    }
    caller.must_still_have(Right::ManageCluster, &app).await?;
    match app.consensus.transfer_leadership(to).await {
        Ok(leader) => Ok(Json(api::Transferred { leader: leader.0 })),
        Err(
            error @ (TransferError::NotVoter(_) | TransferError::NoSuccessor | TransferError::InProgress),
        ) => Err(ApiError::Conflict(error.to_string())),
        Err(error) => Err(ApiError::Unavailable(error.to_string())),
    }
}

fn must_be_known(app: &App, node: NodeId) -> Result<(), ApiError> {
    let is_known = app.consensus.with_state(|state| {
        if state.members.is_removed(node) {
            return Err(ApiError::new(ErrorCode::NoNode, format!("node {node} was removed")));
        }
        Ok(state.nodes.get(node).is_some() || state.members.enrolled().any(|(id, _)| id == node))
    })?;
    if is_known || app.consensus.status().members.contains_key(&node) {
        Ok(())
    } else {
        Err(ApiError::new(ErrorCode::NoNode, format!("there is no node `{node}`")))
    }
}
