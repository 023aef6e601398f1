//! What handlers take as arguments: the caller, names in the path, query parameters, JSON bodies, and read consistency.
//! An invalid one is answered with a problem document that names it.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use bytes::Bytes;
use http::HeaderMap;
use http::request::Parts;
use http_body_util::{BodyExt, Limited};
use muster_api::ErrorCode;
use muster_core::accounts::{Action, NO_KEY, Right, Role, Unauthenticated, parse_key};
use muster_core::ids::{AccountName, KeyId};
use muster_core::units::Millis;
use muster_core::{Command, Rejection, Reply, mutant};
use muster_gateway::{Refusal, no_api_key};
use muster_problem::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::app::App;

/// The largest body of an admin request. The texts of a function's spec have at most 24 KiB.
pub(crate) const BODY_MAX: usize = 256 * 1024;
/// How long a client may take to send the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The account that sent the request, and the key it used.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub account: AccountName,
    pub key: KeyId,
    pub admin: bool,
    pub(super) role: Role,
    /// The address of the client, for the audit log. `None` in a simulation.
    pub(super) address: Option<IpAddr>,
    ticket: Option<muster_core::tickets::Ticket>,
}

/// The address of the client behind trusted proxies, in the extensions of a request.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

impl Caller {
    /// Commits a change on behalf of the caller. It is refused if the caller has lost the permission by then.
    pub(crate) async fn change(&self, app: &App, command: Command) -> Result<Reply, ApiError> {
        let by = muster_core::Caller { account: self.account.clone(), key: self.key };
        if app.consensus.with_state(|state| state.counts_as_change(&command)) {
            self.must_have_changes_left(app)?;
        }
        crate::app_hosts::check_routes(app, &command).await?;
        let takes_away = command.takes_rights_away();
        let answer =
            app.consensus.propose(command.by_client(by, self.address).with_ticket(self.ticket)).await?;
        // Once a revocation is acknowledged, no node may admit the revoked key or grant. "Not found" also acknowledges
        // one: the client may have missed the answer to its first request.
        let acknowledged = match &answer {
            Ok(reply) => *reply == Reply::Revoked,
            Err(rejection) => takes_away && matches!(rejection, Rejection::NotFound { .. }),
        };
        if acknowledged {
            app.consensus.wait_for_revocations().await;
        }
        Ok(answer?)
    }

    /// Checks the caller's key and role again, in a request that takes long.
    pub(crate) fn must_still_have(&self, right: Right, app: &App) -> Result<(), ApiError> {
        match app.consensus.holds_lease() && self.has_locally(right, app) {
            true => Ok(()),
            false => Err(Rejection::KeyRevoked.into()),
        }
    }

    /// Whether the caller still has its key and a right as far as this node knows, which may have no quorum.
    pub(crate) fn has_locally(&self, right: Right, app: &App) -> bool {
        let Caller { account, key, .. } = self;
        app.consensus
            .with_state(|state| state.accounts.has_key(account, *key) && state.accounts.has(account, right))
    }

    /// Checks the caller's key again, in a request that takes long.
    pub(crate) fn must_still_have_key(&self, app: &App) -> Result<(), ApiError> {
        let has_key = || app.consensus.with_state(|state| state.accounts.has_key(&self.account, self.key));
        match app.consensus.holds_lease() && has_key() {
            true => Ok(()),
            false => Err(Rejection::KeyRevoked.into()),
        }
    }

    /// Refuses an account that has used up its changes per minute. The same is checked when a command is applied; this
    /// check saves the work until then.
    pub(crate) fn must_have_changes_left(&self, app: &App) -> Result<(), ApiError> {
        let now = app.consensus.now();
        let exceeded = app.consensus.with_state(|state| {
            let max = state.limits_of(&self.account).changes_per_minute;
            max.filter(|max| state.accounts.changes(&self.account, now) >= *max)
        });
        match exceeded {
            Some(max) => Err(Rejection::Rate { max, retry_after: Millis::from_secs(1) }.into()),
            None => Ok(()),
        }
    }

    pub(crate) fn must_be_admin(&self) -> Result<(), ApiError> {
        match self.admin {
            true => Ok(()),
            false => Err(ApiError::caused_by(
                Refusal::of_role(&self.account, |role| role == Role::Admin),
                format!("`{}` is not an admin", self.account),
            )),
        }
    }

    /// The error for a caller that may not manage any function.
    pub(crate) fn may_not_deploy(&self, detail: String) -> ApiError {
        ApiError::caused_by(Refusal::of_action(&self.account, self.role, Action::Manage, None), detail)
    }

    fn lacks(&self, right: Right, detail: String) -> ApiError {
        ApiError::caused_by(Refusal::of_role(&self.account, |role| role.has(right)), detail)
    }

    /// Whether the caller's role has a right.
    pub(crate) fn has(&self, right: Right) -> bool {
        self.role.has(right)
    }

    /// Refuses a caller whose role does not have a right. An endpoint that is about more than the caller's own account and
    /// functions begins with this.
    pub(crate) fn must_have(&self, right: Right) -> Result<(), ApiError> {
        match self.has(right) {
            true => Ok(()),
            false => Err(self.lacks(right, right.denied_to(&self.account, self.role))),
        }
    }

    /// Refuses to show another account to a caller whose role may not read all accounts.
    pub(crate) fn must_be(&self, account: &AccountName) -> Result<(), ApiError> {
        self.must_be_or_have(account, Right::ReadAccounts)
    }

    /// Refuses a caller that is not this account, unless its role has a right.
    pub(crate) fn must_be_or_have(&self, account: &AccountName, right: Right) -> Result<(), ApiError> {
        if self.account == *account || self.has(right) {
            return Ok(());
        }
        Err(self.lacks(right, format!("`{}` may not read the account `{account}`", self.account)))
    }
}

impl FromRequestParts<App> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ApiError> {
        let key = &key(&parts.headers)?;
        if app.consensus.is_condemned() {
            return Err(ApiError::new(
                ErrorCode::Unavailable,
                "this node's data is wrong: see its log".into(),
            ));
        }
        if !app.consensus.holds_lease() && !may_be_stale(parts) {
            // Without a lease this node may not know of revocations, and a change that it accepts now could be
            // committed later.
            app.consensus.linearize().await?;
        }
        let mut caller = match authenticate(app, key) {
            // The key may have been created through another node a moment ago.
            Err(ApiError::BadKey(Unauthenticated::Unknown)) => {
                app.consensus.linearize().await?;
                authenticate(app, key)
            }
            decided => decided,
        }?;
        if let Some(connection) = parts.extensions.get::<Arc<muster_net::ClientConnection>>() {
            // An account with too many connections is still served, but this connection may be closed to admit others.
            let _above_share = connection.set_account(&caller.account);
        }
        app.gateway.key_uses().note(key);
        caller.address = parts.extensions.get::<ClientAddress>().map(|client| client.0);
        caller.ticket = super::tickets::of(&parts.headers)?;
        Ok(caller)
    }
}

/// Whether the request may be answered, and the caller authenticated, from this node's possibly stale state: the caller
/// chose `?consistency=local`, or reads the cluster's status, which is needed most when there is no quorum.
fn may_be_stale(parts: &Parts) -> bool {
    let local =
        parts.uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "consistency=local"));
    parts.method.is_safe() && (local || parts.uri.path() == "/v1/cluster")
}

fn key(headers: &HeaderMap) -> Result<Cow<'_, str>, ApiError> {
    muster_gateway::api_key(headers)?.ok_or_else(|| ApiError::NoKey(no_api_key(headers)))
}

fn authenticate(app: &App, key: &str) -> Result<Caller, ApiError> {
    let published = mutant!("admins-kept", kept by ("admin", key) => app.consensus.state());
    let state = &published.state;
    let account = state.authenticate(key, app.consensus.now())?;
    let role = state.accounts.get(account.as_str()).ok_or(Unauthenticated::Unknown)?.role;
    let key = parse_key(key).map_or(NO_KEY, |(id, _)| id);
    Ok(Caller {
        account: account.clone(),
        key,
        admin: role == Role::Admin,
        role,
        address: None,
        ticket: None,
    })
}

/// Authenticates a request again, from this node's present state.
pub(crate) fn caller_of(app: &App, headers: &HeaderMap) -> Result<Caller, ApiError> {
    authenticate(app, &key(headers)?)
}

/// The names in a path, percent-decoded.
#[derive(Debug)]
pub(crate) struct Path<T>(pub(crate) T);

impl<T: DeserializeOwned + Send> FromRequestParts<App> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ApiError> {
        let path = axum::extract::Path::<T>::from_request_parts(parts, app).await;
        path.map(|axum::extract::Path(names)| Path(names))
            .map_err(|error| ApiError::BadRequest(format!("the path is invalid: {}", error.body_text())))
    }
}

/// A JSON object as the body. An empty body counts as `{}`.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<App> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, _app: &App) -> Result<Self, ApiError> {
        let bytes = read_body(request, BODY_MAX).await?;
        parse(&bytes).map(JsonBody).map_err(|why| ApiError::new(ErrorCode::InvalidBody, why))
    }
}

/// Reads a body of at most `max_bytes`.
pub(crate) async fn read_body(request: Request<Body>, max_bytes: usize) -> Result<Bytes, ApiError> {
    let reading = tokio::time::timeout(BODY_TIMEOUT, read(request.into_body(), max_bytes));
    reading.await.map_err(|_elapsed| ApiError::TooSlow { limit: BODY_TIMEOUT })?
}

async fn read(body: Body, max_bytes: usize) -> Result<Bytes, ApiError> {
    let collected = Limited::new(body, max_bytes).collect().await;
    let whole =
        collected.map_err(|error| match error.downcast_ref::<http_body_util::LengthLimitError>() {
            Some(_) => ApiError::TooLarge { max_bytes },
            None => ApiError::new(
                ErrorCode::BodyTruncated,
                "the body ended too early: the connection was closed".into(),
            ),
        })?;
    Ok(whole.to_bytes())
}

/// The error names the invalid field.
pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = match bytes.trim_ascii() {
        b"" => b"{}",
        text => text,
    };
    // Serde would also accept an array with the fields in their order.
    if text.first() != Some(&b'{') {
        return Err("the body must be a JSON object".into());
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let field = error.path().to_string();
        match field.as_str() {
            "." | "?" => error.inner().to_string(),
            _ => format!("`{field}`: {}", error.inner()),
        }
    });
    let value = value.map_err(|problem| format!("the body is invalid: {problem}"))?;
    json.end().map_err(|error| format!("the body is invalid: {error}"))?;
    Ok(value)
}

/// Query parameters. Their types refuse unknown ones.
#[derive(Debug)]
pub(crate) struct Params<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<App> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _app: &App) -> Result<Self, ApiError> {
        parse_query(parts.uri.query().unwrap_or_default()).map(Params)
    }
}

pub(crate) fn parse_query<T: DeserializeOwned>(query: &str) -> Result<T, ApiError> {
    let uri = format!("/?{}", plain_query(query));
    let uri =
        uri.parse().map_err(|_| ApiError::new(ErrorCode::InvalidQuery, "the query is invalid".into()))?;
    Query::<T>::try_from_uri(&uri).map(|Query(params)| params).map_err(|error| {
        let reported = error.body_text();
        let problem = reported.strip_prefix("Failed to deserialize query string: ").unwrap_or(&reported);
        ApiError::new(ErrorCode::InvalidQuery, format!("the query is invalid: {problem}"))
    })
}

/// Parameters that are true or false. `?force` and `?force=1` are `?force=true`.
const SWITCHES: [&str; 6] = ["all", "follow", "force", "packages", "restart", "session"];

/// The query without parameters that have no value, and with one spelling for switches.
fn plain_query(query: &str) -> String {
    let plain = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match (SWITCHES.contains(&name), value) {
            (true, "" | "1") => Some(format!("{name}=true")),
            (true, "0") => Some(format!("{name}=false")),
            (false, "") => None,
            _ => Some(pair.to_owned()),
        }
    };
    query.split('&').filter_map(plain).collect::<Vec<_>>().join("&")
}

/// `?consistency=local|linearizable`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(default = "linearizable")]
pub(crate) enum Consistency {
    #[default]
    Linearizable,
    Local,
}

impl Consistency {
    /// Waits until the state of this node is recent enough.
    pub(crate) async fn wait_for_state(self, app: &App) -> Result<(), ApiError> {
        match self {
            Consistency::Linearizable if mutant!("local-reads") => Ok(()),
            Consistency::Linearizable => Ok(app.consensus.linearize().await?),
            Consistency::Local => Ok(()),
        }
    }
}

/// The query of a request that takes no parameters.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoParams {}

/// The query of a read without other parameters.
#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub(crate) struct Read {
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    pub(crate) consistency: Consistency,
}

#[cfg(test)]
mod tests {
    use muster_wire::FunctionSpec;

    use super::*;

    #[test]
    fn errors_name_the_invalid_part_of_a_body() {
        assert!(parse::<FunctionSpec>(b" \n").is_ok(), "an empty body counts as an empty object");
        for (body, named) in [
            (r#"{"scaling":{"max":-1}}"#, "`scaling.max`"),
            (r#"{"scaling":{"mx":1}}"#, "`mx`"),
            (r#"{"command":["a",1]}"#, "`command[1]`"),
            (r#"{"env":{"A":1}}"#, "`env.A`"),
            (r#"{"port":70000}"#, "`port`"),
            (r#"{"payer":"me"}"#, "`payer`"),
            (r#"{"memory":1}"#, "`memory`"),
            (r#"["image"]"#, "JSON object"),
            ("null", "JSON object"),
            ("{", "EOF"),
            ("{} x", "trailing"),
        ] {
            let error = parse::<FunctionSpec>(body.as_bytes()).unwrap_err();
            assert!(error.contains(named), "{body}: {error} does not name {named}");
        }
    }
}
