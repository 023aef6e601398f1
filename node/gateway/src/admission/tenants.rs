//! Finds the tenant of a request, and checks it again after a wait. The access rule is [`ClusterState::tenant_for`].

use http::header::{CACHE_CONTROL, HeaderMap, VARY};
use muster_api::ErrorCode;
use muster_core::ClusterState;
use muster_core::accounts::Action;
use muster_core::functions::{Callee, Function};
use muster_core::ids::{AccountName, FunctionName, TenantId};
use muster_core::instance_key::{CallingInstance, named_instance};
use muster_core::teams::MemberRole;
use muster_core::tenants::{TenantRefusal, TenantSource};
use muster_core::units::Timestamp;

use crate::admission::credential::Credential;
use crate::error::{ErrorKind, InvocationError};
use crate::headers::TENANT;
use crate::headers::caching::keep_private;
use crate::headers::lists::add_items;

/// Room appears only when a tenant is deleted or expires, or a limit is raised.
const NO_ROOM_RETRY_S: u64 = 60;

/// The tenant that serves a request. `None` if the function has no tenants.
pub(super) fn resolve(
    state: &ClusterState,
    name: &FunctionName,
    function: &Function,
    now: Timestamp,
    credential: Option<&Credential<'_>>,
    headers: &HeaderMap,
) -> Result<Option<TenantId>, InvocationError> {
    // No id has a comma, so a repeated header is invalid.
    let values: Vec<_> =
        headers.get_all(TENANT).iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
    let mut named = (!values.is_empty()).then(|| values.join(","));
    if function.tenancy().is_none() {
        return if named.is_none() { Ok(None) } else { Err(refused(TenantRefusal::NoTenants)) };
    }
    let caller = credential.map(|credential| credential.account(state, now)).transpose()?;
    // An instance's key has the rights of its owner, who may use every tenant.
    let instance_key = credential.and_then(Credential::instance_key);
    let calling = instance_key.and_then(named_instance).and_then(|id| state.instances.get(id));
    if let Some(calling) = calling
        && let Some(own) = &calling.tenant
    {
        // Anyone who may invoke the calling function could have chosen the name of an account.
        if is_by_account(state, name) && !is_by_account(state, &calling.function) {
            let detail = "a tenant that a header has named may not invoke the tenant of an account";
            return Err(InvocationError::not_started(ErrorKind::Forbidden, detail));
        }
        if named.is_some_and(|named| named != own.as_str()) {
            let detail = "the instance of a tenant may not invoke another tenant";
            return Err(InvocationError::not_started(ErrorKind::Forbidden, detail));
        }
        named = Some(own.to_string());
    }
    // Members who act as the app's team would otherwise all share the team's tenant.
    if named.is_none()
        && is_by_account(state, name)
        && let Some((member, team)) = credential.and_then(|credential| credential.acting(state, now))
        && state.teams.get(team, &member.account).is_some()
        && state.allows(team, Action::Manage, name)
    {
        return state.tenant_for(name, Some(&member.account), None).map_err(refused);
    }
    state.tenant_for(name, caller, named.as_deref()).map_err(refused)
}

/// Only a person who may change the function reaches the tenant of another account. A team has that right, but its viewers do
/// not, and neither do its developers if the app is protected.
pub(super) fn check_person(
    state: &ClusterState,
    now: Timestamp,
    credential: Option<&Credential<'_>>,
    callee: &Callee,
) -> Result<(), InvocationError> {
    let Some((tenant, credential)) = callee.tenant.as_ref().zip(credential) else { return Ok(()) };
    let name = &callee.function;
    if !is_by_account(state, name) || credential.account(state, now)?.as_str() == tenant.as_str() {
        return Ok(());
    }
    if let Some(key) = credential.instance_key() {
        return check_instance(state, key, name);
    }
    let actor = credential.actor(state, now)?;
    let is_orphaned = state.tenants.get(name, tenant).is_some_and(|known| known.is_orphaned);
    if !is_orphaned && actor.person.as_ref().is_some_and(|person| person.as_str() == tenant.as_str()) {
        return Ok(());
    }
    let checked =
        actor.must_be_at_least(MemberRole::Developer).and_then(|()| state.check_protection_of(&actor, name));
    checked.map_err(|refusal| InvocationError::not_started(ErrorKind::Forbidden, refusal.to_string()))
}

/// Keeps the tenants of a protected app from code that someone other than its managers may have deployed.
fn check_instance(state: &ClusterState, key: &str, name: &FunctionName) -> Result<(), InvocationError> {
    let Some(function) = state.functions.get(name.as_str()) else { return Ok(()) };
    let is_trusted = |calling: CallingInstance<'_>| {
        let is_managers = *calling.owner == function.owner
            || state.role_as(calling.owner, &function.owner) == Ok(MemberRole::Manager);
        is_managers && state.is_protected(calling.function)
    };
    if !state.is_protected(name) || state.calling_instance(key).is_ok_and(is_trusted) {
        return Ok(());
    }
    let detail =
        format!("`{name}` is protected, so only a protected function of its managers may name its tenants");
    Err(InvocationError::not_started(ErrorKind::Forbidden, detail))
}

fn is_by_account(state: &ClusterState, function: &FunctionName) -> bool {
    state.tenancy(function).is_some_and(|tenancy| tenancy.from == TenantSource::Account)
}

/// All tenants have the same URLs, and their app does not know that. So caches must be told which headers select one.
pub(crate) fn keep_apart(response: &mut HeaderMap) {
    keep_private(response);
    add_items(response, VARY, "cookie, authorization, x-muster-key, muster-as, muster-tenant");
}

/// Makes a browser ask before it reuses a response. [`keep_apart`] is not enough, because the cookie of a visit stays in the browser after
/// a sign-out, until a request replaces it.
pub(crate) fn require_revalidation(response: &mut HeaderMap) {
    add_items(response, CACHE_CONTROL, "no-cache");
}

/// Checks that the caller of an admitted request would still get the same tenant.
pub(super) fn check_caller(
    state: &ClusterState,
    function: &Function,
    caller: Option<&AccountName>,
    callee: &Callee,
) -> Result<(), InvocationError> {
    check_tenancy(function, callee)?;
    let Some(tenant) = &callee.tenant else { return Ok(()) };
    if state.tenant_for(&callee.function, caller, Some(tenant.as_str())).map_err(refused)? != callee.tenant {
        let detail = format!("the caller may not use this tenant of `{callee}` any more");
        return Err(InvocationError::not_started(ErrorKind::Forbidden, detail));
    }
    Ok(())
}

/// Refuses a request if its function has gained or lost `[tenants]` since it was admitted.
pub(crate) fn check_tenancy(function: &Function, callee: &Callee) -> Result<(), InvocationError> {
    match (function.tenancy(), &callee.tenant) {
        (Some(_), None) => Err(refused(TenantRefusal::Missing)),
        (None, Some(_)) => Err(refused(TenantRefusal::NoTenants)),
        (Some(_), Some(_)) | (None, None) => Ok(()),
    }
}

/// Refuses a request for a tenant that does not exist and cannot be created.
pub(crate) fn check_room(state: &ClusterState, callee: &Callee) -> Result<(), InvocationError> {
    let Some(tenant) = &callee.tenant else { return Ok(()) };
    state.check_tenant_room(&callee.function, tenant).map_err(|why| {
        let error = InvocationError::not_started(ErrorKind::RateLimited, why.to_string());
        error.with_code(ErrorCode::TenantLimit).retry_after(NO_ROOM_RETRY_S)
    })
}

/// The error for a request that names a version or an alias.
pub(super) fn no_versions(function: &FunctionName) -> InvocationError {
    invalid(format!("`{function}` has tenants, so its versions and aliases cannot be invoked"))
}

fn refused(why: TenantRefusal) -> InvocationError {
    let detail = why.to_string();
    match why {
        TenantRefusal::NoTenants | TenantRefusal::Missing | TenantRefusal::Invalid(_) => invalid(detail),
        TenantRefusal::Anonymous => {
            InvocationError::not_started(ErrorKind::Unauthenticated, detail).with_code(ErrorCode::NoKey)
        }
        TenantRefusal::Forbidden => InvocationError::not_started(ErrorKind::Forbidden, detail),
        TenantRefusal::Orphaned => InvocationError::not_started(ErrorKind::Conflict, detail),
    }
}

fn invalid(detail: String) -> InvocationError {
    InvocationError::not_started(ErrorKind::Malformed, detail).with_code(ErrorCode::InvalidTenant)
}
