//! Who sent a request to the admin API, and the checks of its rights.

mod recheck;
mod scope;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::HeaderMap;
use http::request::Parts;
use muster_api::ErrorCode;
use muster_core::accounts::{Action, NO_KEY, Right, Role, Scope, Unauthenticated, parse_key};
use muster_core::consequences::Allowed;
use muster_core::consequences::Consequence;
use muster_core::ids::{AccountName, FunctionName, KeyId};
use muster_core::private::Clearance;
use muster_core::teams::MemberRole;
use muster_core::units::Millis;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{Actor, ClusterState, Command, Rejection, Reply, mutant};
use muster_gateway::{Refusal, no_api_key};
use muster_problem::ApiError;

use self::recheck::ShownKey;
pub(crate) use self::recheck::{LEASE_WAIT, wait_for_lease, while_leased};
use super::app::App;

/// The account whose rights the request has, and the key that it used.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub account: AccountName,
    pub key: KeyId,
    pub admin: bool,
    pub(super) role: Role,
    /// The member or admin whose key it is, with `Muster-As`.
    pub(super) person: Option<AccountName>,
    pub(super) member_role: MemberRole,
    /// The address of the client, for the audit log. `None` in a simulation.
    pub(super) address: Option<IpAddr>,
    /// Set if the key is limited. The caller then has none of its role's rights.
    scope: Option<Arc<Scope>>,
    ticket: Option<muster_core::tickets::Ticket>,
    /// The consequences that the request has named.
    pub(super) allowed: Allowed,
    /// `None` for an identity provider's token, which may expire long before an upload ends.
    shown_key: Option<ShownKey>,
}

/// The address of the client behind trusted proxies, in the extensions of a request.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

impl Caller {
    fn new(state: &ClusterState, actor: Actor) -> Result<Caller, ApiError> {
        let Actor { account, key, person, role: member_role } = actor;
        let role = state.accounts.get(account.as_str()).ok_or(Unauthenticated::Unknown)?.role;
        let scope = state.scope_of(key).cloned();
        Ok(Caller {
            account,
            key,
            admin: role == Role::Admin && scope.is_none(),
            scope,
            role,
            person,
            member_role,
            address: None,
            ticket: None,
            allowed: Allowed::default(),
            shown_key: None,
        })
    }

    pub(crate) fn actor(&self) -> Actor {
        Actor {
            account: self.account.clone(),
            key: self.key,
            person: self.person.clone(),
            role: self.member_role,
        }
    }

    /// For a request that names an account: a member acts as that team, even without `Muster-As`.
    pub(crate) fn in_team(self, app: &App, team: &AccountName) -> Caller {
        let acting = app.consensus.with_state(|state| {
            if self.admin || self.person.is_some() {
                return None;
            }
            state.teams.get(team, &self.account)?;
            Caller::new(state, state.actor(&self.actor().caller(), Some(team)).ok()?).ok()
        });
        match acting {
            Some(acting) => Caller {
                address: self.address,
                ticket: self.ticket,
                allowed: self.allowed,
                shown_key: self.shown_key,
                ..acting
            },
            None => self,
        }
    }

    /// Refuses a viewer the code and data of its team, which may contain credentials.
    pub(crate) fn must_be_developer(&self) -> Result<(), ApiError> {
        Ok(self.actor().must_be_at_least(MemberRole::Developer)?)
    }

    /// For the private parts of a function's spec. A viewer, and a developer of a protected app, reads only its output.
    pub(crate) fn spec_clearance(&self, state: &ClusterState, name: &FunctionName) -> Option<Clearance> {
        let is_open = self.member_role >= MemberRole::Developer
            && state.check_protection_of(&self.actor(), name).is_ok();
        if is_open { state.clearance(&self.account, name) } else { None }
    }

    /// Like [`change`](Self::change), but keeps a forbidden change out of the log. `refusal` says who may make it.
    pub(crate) async fn change_if_allowed(
        &self,
        app: &App,
        command: Command,
        refusal: impl FnOnce() -> String,
    ) -> Result<Reply, ApiError> {
        let is_allowed =
            || app.consensus.with_state(|state| state.check_rights(&self.actor(), &command)).is_ok();
        if !is_allowed() {
            // The permission may have been given through another node a moment ago.
            app.consensus.linearize().await?;
            if !is_allowed() {
                let actor = self.actor();
                let actor = app.consensus.with_state(|state| state.actor(&actor.caller(), actor.acting()))?;
                if let Some(scope) = &self.scope {
                    return Err(scope.refuse("make this change").into());
                }
                app.consensus.with_state(|state| state.check_protection(&actor, &command))?;
                actor.must_be_at_least(MemberRole::Manager)?;
                return Err(self.lacks(Right::ManageAccounts, refusal()));
            }
        }
        self.change(app, command).await
    }

    /// Whether the key is still valid, and still acts with at least its role.
    pub(crate) fn is_valid(&self, state: &ClusterState) -> bool {
        let actor = self.actor();
        state.actor(&actor.caller(), actor.acting()).is_ok_and(|present| present.role >= actor.role)
    }

    /// Commits a change on behalf of the caller. It is refused if the caller has lost the permission by then.
    pub(crate) async fn change(&self, app: &App, command: Command) -> Result<Reply, ApiError> {
        if app.consensus.with_state(|state| state.counts_as_change(&command)) {
            self.must_have_changes_left(app)?;
        }
        crate::app_hosts::check_routes(app, &command).await?;
        if !self.allowed.0.contains(&Consequence::Erase) {
            crate::deployment::note_files(app, &command, self.ticket.is_some()).await;
        }
        let takes_away = command.takes_rights_away();
        let answer = app.consensus.propose(self.request(app, command)?).await?;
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

    /// The command with all that the state machine checks when it applies it.
    fn request(&self, app: &App, command: Command) -> Result<Command, Rejection> {
        let actor = self.actor();
        let request = |command: Command| command.by_actor(&actor, self.address).with_ticket(self.ticket);
        if !command.may_harm() {
            return Ok(request(command));
        }
        let state = app.consensus.cluster_state();
        if state.version >= SAFE_DEFAULTS_SINCE {
            return Ok(request(command).allowing(self.allowed.clone()));
        }
        // During the upgrade, the log has no room for the consequences.
        if let Ok(after) = crate::rehearsal::rehearse(app, vec![request(command.clone())]) {
            self.allowed.check(state.harms(&command, &after, &actor, self.ticket.is_some()))?;
        }
        Ok(request(command))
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
        if self.admin {
            Ok(())
        } else {
            Err(ApiError::caused_by(
                Refusal::of_role(&self.account, |role| role == Role::Admin),
                format!("`{}` is not an admin", self.account),
            ))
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
        self.role.has(right) && self.scope.is_none()
    }

    /// Refuses a caller whose role does not have a right. An endpoint that is about more than the caller's own account and
    /// functions begins with this.
    pub(crate) fn must_have(&self, right: Right) -> Result<(), ApiError> {
        if self.has(right) {
            Ok(())
        } else {
            Err(self.lacks(right, right.denied_to(&self.account, self.role)))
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
        let key = &key(&parts.headers)?.into_owned();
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
        // A session belongs to its person, whichever account the client acts as.
        let acting = acting(&parts.headers)?;
        let acting = if parts.uri.path() == "/v1/sessions/current" { None } else { acting };
        let mut caller = match authenticate(app, key, acting.as_ref()) {
            // The key or the membership may have been created through another node a moment ago.
            Err(ApiError::BadKey(Unauthenticated::Unknown) | ApiError::Rejected(_)) => {
                app.consensus.linearize().await?;
                authenticate(app, key, acting.as_ref())
            }
            decided => decided,
        }?;
        caller.check_route(app, parts).await?;
        // A viewer changes nothing, but may invoke the functions of its team.
        if !parts.method.is_safe() && parts.uri.path() != crate::batches::SUBMIT_PATH {
            caller.must_be_developer()?;
        }
        if let Some(account) = &acting {
            app.consensus.with_state(|state| {
                app.gateway.key_uses().note_acting(state, caller.actor().caller(), account)
            });
        }
        if let Some(connection) = parts.extensions.get::<Arc<muster_net::ClientConnection>>() {
            // An account with too many connections is still served, but this connection may be closed to admit others.
            let _above_share = connection.set_account(&caller.account);
        }
        app.gateway.key_uses().note(key);
        caller.address = parts.extensions.get::<ClientAddress>().map(|client| client.0);
        caller.ticket = super::tickets::of(&parts.headers)?;
        caller.allowed = super::allowed::of(parts.uri.query().unwrap_or_default())?;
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

fn acting(headers: &HeaderMap) -> Result<Option<AccountName>, ApiError> {
    muster_gateway::acting(headers).map_err(ApiError::BadRequest)
}

fn authenticate(app: &App, key: &str, acting: Option<&AccountName>) -> Result<Caller, ApiError> {
    let published = mutant!("admins-kept", kept by ("admin", key) => app.consensus.state());
    let state = &published.state;
    let account = state.authenticate(key, app.consensus.now())?.clone();
    let id = parse_key(key).map(|(id, _)| id);
    let actor = state.actor(&muster_core::Caller { account, key: id.unwrap_or(NO_KEY) }, acting)?;
    let shown_key = id.is_some().then(|| ShownKey(key.into()));
    Ok(Caller { shown_key, ..Caller::new(state, actor)? })
}

/// Authenticates a request again, from this node's present state.
pub(crate) fn caller_of(app: &App, headers: &HeaderMap) -> Result<Caller, ApiError> {
    authenticate(app, &key(headers)?, acting(headers)?.as_ref())
}
