//! Requests to the admin API, through the node's router: admins are created and deleted and use their permissions; grants are
//! created and deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use axum::body::{Body, to_bytes};
use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use muster_chaos::chaos::rng::Rng;
use muster_core::ClusterState;
use muster_core::accounts::{KeyHash, Pattern, SECRET_BYTES, format_key, parse_key};
use muster_core::ids::KeyId;
use muster_node::services::Services;
use serde_json::{Value, json};

use crate::host::Host;
use crate::workload::{History, OWNER};

/// Longer than any response of the API.
const ANSWER_MAX: usize = 1 << 20;
/// How many deleted admins are kept, to try their keys again.
const REVOKED_ADMINS_MAX: usize = 6;
/// The function that admins change. It is never invoked.
pub const RULED: &str = "ruled";

/// What responses have guaranteed about permissions. Without accurate clocks, leases guarantee nothing.
#[derive(Debug, Default)]
pub struct Rights {
    admins: BTreeMap<u64, Admin>,
    revoked: VecDeque<Admin>,
    /// Grants that certainly exist, and grants that no node may accept any more.
    grants: BTreeSet<Pattern>,
    withdrawn: BTreeSet<Pattern>,
}

#[derive(Clone, Debug)]
struct Admin {
    account: String,
    id: String,
    key: String,
}

impl Rights {
    /// A deleted grant that this state would still accept.
    pub fn stale_grant(&self, state: &ClusterState) -> Option<&Pattern> {
        let owner = state.accounts.get(OWNER)?;
        self.withdrawn.iter().find(|pattern| owner.grants.contains_key(*pattern))
    }

    /// An acknowledged grant that is missing.
    pub fn lost_grant(&self, state: &ClusterState) -> Option<&Pattern> {
        let owner = state.accounts.get(OWNER)?;
        self.grants.iter().find(|pattern| !owner.grants.contains_key(*pattern))
    }
}

/// The key of the account `root`, and its hash in the cluster's state.
pub fn root_key() -> (KeyId, String, KeyHash) {
    let id = KeyId(u64::MAX);
    let key = format_key(id, &[7; SECRET_BYTES]);
    let hash = KeyHash::of(parse_key(&key).expect("a formatted key parses").1);
    (id, key, hash)
}

/// Starts a random admin request through a node.
pub fn step(host: &Host, services: Services, history: &History, rng: &mut Rng, number: u64) {
    let history = history.clone();
    match rng.below(8) {
        0 => host.spawn(create_admin(services, history, format!("d{number}"))),
        1 => {
            let admin = history.rights(|rights| rights.admins.pop_first());
            if let Some((_, admin)) = admin {
                let whole = rng.chance(50);
                host.spawn(revoke_admin(services, history, admin, whole));
            }
        }
        2..=4 => {
            let changes = rng.chance(50);
            let revoked = history.rights(|rights| rights.revoked.iter().cloned().collect::<Vec<_>>());
            let admin = if revoked.is_empty() { None } else { Some(rng.pick(&revoked).clone()) };
            if let Some(admin) = admin {
                host.spawn(use_revoked_key(services, history, admin, changes, number));
            }
        }
        5 => {
            let admins = history.rights(|rights| rights.admins.values().cloned().collect::<Vec<_>>());
            if !admins.is_empty() {
                let admin = rng.pick(&admins).clone();
                host.spawn(async move {
                    // The checks of valid admins are elsewhere.
                    let _status = use_admin_key(&services, &admin.key, true, number).await;
                });
            }
        }
        6 => host.spawn(grant(services, history, format!("p{number}"))),
        _ => {
            let pattern = history.rights(|rights| rights.grants.pop_first());
            if let Some(pattern) = pattern {
                host.spawn(withdraw(services, history, pattern));
            }
        }
    }
}

async fn create_admin(services: Services, history: History, account: String) {
    let (_, root, _) = root_key();
    let body = json!({ "name": account, "role": "admin" });
    if ask(&services, &root, Method::POST, "/v1/accounts", body).await.0 != StatusCode::CREATED {
        return;
    }
    let path = format!("/v1/accounts/{account}/keys");
    let (status, made) = ask(&services, &root, Method::POST, &path, json!({})).await;
    if let StatusCode::CREATED = status
        && let Some(id) = made["id"].as_str()
        && let Some(key) = made["key"].as_str()
    {
        let admin = Admin { account, id: id.to_owned(), key: key.to_owned() };
        history.rights(|rights| {
            let number = rights.admins.last_key_value().map_or(0, |(number, _)| number + 1);
            rights.admins.insert(number, admin);
        });
    }
}

/// Revokes the admin's key, or deletes the whole account.
async fn revoke_admin(services: Services, history: History, admin: Admin, whole: bool) {
    let (_, root, _) = root_key();
    let Admin { account, id, .. } = &admin;
    let path =
        if whole { format!("/v1/accounts/{account}") } else { format!("/v1/accounts/{account}/keys/{id}") };
    if ask(&services, &root, Method::DELETE, &path, Value::Null).await.0 == StatusCode::NO_CONTENT {
        history.withdrew();
        history.rights(|rights| {
            rights.revoked.push_back(admin);
            if rights.revoked.len() > REVOKED_ADMINS_MAX {
                rights.revoked.pop_front();
            }
        });
    }
}

/// Sends a request with a revoked key, which must not be executed.
async fn use_revoked_key(services: Services, history: History, admin: Admin, changes: bool, number: u64) {
    let status = use_admin_key(&services, &admin.key, changes, number).await;
    history.count_revoked_use();
    // Without a quorum or within the timeout, the node may be unable to check the key.
    let refused = status == StatusCode::UNAUTHORIZED || status.is_server_error();
    if !refused {
        let node = services.consensus.node();
        history.wrong_decision(format!(
            "node {node} answered {status} to {}, who is no longer an admin",
            admin.account
        ));
    }
}

async fn use_admin_key(services: &Services, key: &str, changes: bool, number: u64) -> StatusCode {
    let (method, path, body) = if changes {
        let env = json!({ "CHANGE": number.to_string() });
        let spec = json!({ "image": "simulated", "env": env, "scaling": { "min": 0, "max": 1 } });
        (Method::PUT, format!("/v1/functions/{RULED}"), spec)
    } else {
        (Method::GET, "/v1/nodes".to_owned(), Value::Null)
    };
    ask(services, key, method, &path, body).await.0
}

async fn grant(services: Services, history: History, pattern: String) {
    let (_, root, _) = root_key();
    let path = format!("/v1/accounts/{OWNER}/grants/{pattern}");
    let body = json!({ "actions": ["invoke"] });
    if ask(&services, &root, Method::PUT, &path, body).await.0 == StatusCode::OK {
        let pattern = Pattern::new(&pattern).expect("a name is a pattern");
        history.rights(|rights| rights.grants.insert(pattern));
    }
}

async fn withdraw(services: Services, history: History, pattern: Pattern) {
    let (_, root, _) = root_key();
    let path = format!("/v1/accounts/{OWNER}/grants/{pattern}");
    if ask(&services, &root, Method::DELETE, &path, Value::Null).await.0 == StatusCode::NO_CONTENT {
        history.withdrew();
        history.rights(|rights| rights.withdrawn.insert(pattern));
    }
}

/// Returns the status, and the body if it is JSON.
pub(crate) async fn ask(
    services: &Services,
    key: &str,
    method: Method,
    path: &str,
    body: Value,
) -> (StatusCode, Value) {
    let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
    let request = Request::builder().method(method).uri(path).header(AUTHORIZATION, format!("Bearer {key}"));
    send(services, request.body(body).expect("a request made here")).await
}

/// As [`ask`], for any request.
pub(crate) async fn send(services: &Services, request: Request<Body>) -> (StatusCode, Value) {
    let answer = services.answer_admin(request).await;
    let status = answer.status();
    let body = to_bytes(answer.into_body(), ANSWER_MAX).await.unwrap_or_default();
    (status, serde_json::from_slice(&body).unwrap_or_default())
}
