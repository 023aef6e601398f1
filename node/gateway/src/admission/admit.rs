//! Decides whether a request is admitted: authentication, permissions, and limits of its head.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use http::header::{CONTENT_LENGTH, UPGRADE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Method, Uri};
use muster_api::headers::TCP_UPGRADE;
use muster_api::{ErrorCode, OPENFAAS_NAMESPACE, ProblemSubject};
use muster_core::access::{Denial, Invoker, Via};
use muster_core::accounts::{Action, Role, parse_key};
use muster_core::functions::{Callee, Function, Protocol, Spec, Webhook};
use muster_core::ids::{AccountName, AliasName, FunctionName, NAME_MAX};
use muster_core::instance_key::named_instance;
use muster_core::references::Owner;
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Rejection};
use muster_net::shards::Local;

use crate::admission::aliases::{AliasCalls, Sender};
use crate::admission::credential::Credential;
use crate::admission::tenants;
use crate::admission::webhook::{SignatureCheck, is_signed, unsigned};
use crate::config::Config;
use crate::deps::ControlPlane;
use crate::error::{ErrorKind, InvocationError, Refusal, SOON_S};
use crate::headers::api_key::no_api_key;
use crate::headers::prefix::PREFIX;
use crate::proxy::tcp::open::port_of;
use crate::proxy::tunnel::Client;
use crate::queue::unserved::{fails_to_start, takes_no_requests};

/// The longest path and query. Forwarding to another node adds a prefix, and a request target is limited to 64 KiB.
const TARGET_MAX_BYTES: usize = 32 * 1024;
/// With these headers, `muster-adapter` lets a caller with a key choose the event that a Lambda function receives. Such
/// functions trust their events.
const LAMBDA_EVENT_HEADERS: [&str; 3] = ["x-amz-invocation-type", "x-function-name", "ce-type"];
const SERVICE_WORKER: HeaderName = HeaderName::from_static("service-worker");

/// An admitted request.
pub(crate) struct AdmittedRequest {
    /// It is checked again after the request was queued. `None` for an anonymous caller of a public function or path.
    pub(crate) credential: Option<Credential<'static>>,
    /// The account that the request is billed to: the caller's, or the function's owner if the caller is anonymous.
    pub(crate) account: AccountName,
    pub(crate) callee: Callee,
    /// When the function was created.
    pub(crate) created_at: Timestamp,
    /// Who owns the function at this moment.
    pub(crate) owner: Owner,
    /// The alias that was called. Another of its versions can serve the request, too.
    pub(crate) alias: Option<AliasName>,
    pub(crate) spec: Local<Spec>,
    /// What follows the function's name: path and query as the function sees them.
    pub(crate) target: Uri,
    /// Set if the request must have a valid signature.
    pub(crate) unverified: Option<SignatureCheck>,
    pub(crate) checked: PermissionCheck,
}

/// The state with which permissions were checked, and the last moment at which another check would have the same result.
#[derive(Clone, Default)]
pub(crate) struct PermissionCheck(Option<Arc<(Weak<ClusterState>, Timestamp)>>);

impl PermissionCheck {
    pub(crate) fn new(state: &Arc<ClusterState>, until: Timestamp) -> Self {
        PermissionCheck(Some(Arc::new((Arc::downgrade(state), until))))
    }

    pub(crate) fn holds(&self, control: &dyn ControlPlane) -> bool {
        self.0.as_deref().is_some_and(|(state, until)| control.is_current(state) && control.now() <= *until)
    }
}

/// Checks the head of a request. The key comes first, so that callers without one learn only of public functions.
pub(crate) fn admit(
    state: &ClusterState,
    now: Timestamp,
    head: &Parts,
    credential: Option<&Credential<'_>>,
    config: &Config,
    address: Option<IpAddr>,
    alias_calls: &AliasCalls,
) -> Result<AdmittedRequest, InvocationError> {
    let caller = credential.map(|credential| credential.account(state, now)).transpose()?;
    let instance_key = credential.and_then(Credential::instance_key);
    let (name, qualifier) = split_version(called(head.uri.path()));
    let refused = |error: InvocationError| match error.kind {
        ErrorKind::Unauthenticated => no_key(&head.headers),
        _ => error,
    };
    let found = FunctionName::new(name).ok().zip(state.functions.get(name));
    let (function, known) = found.ok_or_else(|| refused(missing(caller, name)))?;
    let alias = qualifier.and_then(|qualifier| known.aliases().get_key_value(qualifier));
    let path = called_path(head.uri.path());
    let check = |version: Option<u64>| {
        let called = version.and_then(|number| known.version(number)).unwrap_or(known.current());
        let invoker = invoker(caller, known.webhook_at(called, path).is_some());
        let via = Via::new(alias.map(|(name, _)| name), version);
        // An event can name any path, whichever it is sent to.
        let path = if caller.is_some() && is_lambda_event(head, &called.spec) { "/" } else { path };
        state
            .access(invoker, &function, known, via, Some(path))
            .map_err(|why| denied(state, invoker, &function, why))
    };
    let version = match alias {
        Some((name, alias)) if alias.weights.keys().any(|version| check(Some(*version)).is_ok()) => {
            let chosen = alias_calls.choose(&function, name, alias, Sender { account: caller, address });
            Some(other_version(state, &function, name, chosen, now).unwrap_or(chosen))
        }
        // Requests that are refused anyway must not shift the shares of the others.
        Some((_, alias)) => alias.weights.keys().next().copied(),
        None => qualifier.and_then(|number| number.parse().ok()),
    };
    check(version).map_err(refused)?;
    check_calls(state, instance_key, &function)?;
    check_protection(state, now, credential, &function)?;
    let target = target_of(head)?;
    let tenant = tenants::resolve(state, &function, known, now, credential, &head.headers)?;
    if tenant.is_some() && qualifier.is_some() {
        return Err(tenants::no_versions(&function));
    }
    let called = match &tenant {
        Some(tenant) => state.called(&Callee::of_tenant(function.clone(), tenant.clone()), now),
        None => known.called(version),
    };
    let Some(called) = called else {
        return Err(no_version(&function, qualifier.unwrap_or_default()));
    };
    if !(version.is_some() || qualifier.is_none()) {
        return Err(no_version(&function, qualifier.unwrap_or_default()));
    }
    let version = match version {
        // The instance may have another version by the time the request runs, so the caller must be allowed to use that too.
        Some(number) if known.shares_instance_with(number) => {
            check(None).map_err(refused)?;
            None
        }
        version => version,
    };
    let callee = Callee { function, version, tenant };
    tenants::check_person(state, now, credential, &callee)?;
    let is_event = is_lambda_event(head, &called.version.spec);
    check_scope(state, credential.zip(caller), &callee, if is_event { "/" } else { path })?;
    if callee.version.is_some() {
        let removed = |error: Rejection| {
            InvocationError::not_started(ErrorKind::NoFunction, error.to_string())
                .with_code(ErrorCode::NoPackage)
        };
        state.check_package(&callee.function, called.version).map_err(removed)?;
    }
    check_head(head, config, &callee.function, &called.version.spec)?;
    if is_event
        && let Some(caller) = caller
        && !state.allows(caller, Action::Invoke, &callee.function)
    {
        let detail =
            "only the URL of this function is public: to send it other events, the account needs a grant";
        let cause =
            Refusal::of_action(caller, role_of(state, caller), Action::Invoke, Some(&callee.function));
        return Err(InvocationError::not_started(ErrorKind::Forbidden, detail).with_cause(cause));
    }
    let webhook = known.webhook_at(called.version, path);
    if let Some(webhook) = webhook
        && caller.is_none()
        && !is_signed(webhook.scheme, &head.headers)
    {
        return Err(unsigned(webhook.scheme));
    }
    tenants::check_room(state, &callee)?;
    if let Some(error) = crash_loop(state, &callee, now) {
        let reader = if instance_key.is_none() { caller } else { None };
        return Err(error.disclosed(reader.and_then(|reader| state.clearance(reader, &callee.function))));
    }
    // A caller with a key needs no signature, but an invalid signature is still refused.
    let webhook = webhook.filter(|webhook| caller.is_none() || is_signed(webhook.scheme, &head.headers));
    Ok(AdmittedRequest {
        created_at: known.created_at,
        owner: state.as_owner(&known.owner),
        unverified: webhook
            .map(|webhook| SignatureCheck { owner: known.owner.clone(), webhook: Webhook::clone(webhook) }),
        credential: credential.map(Credential::to_owned),
        account: caller.unwrap_or(&known.owner).clone(),
        callee,
        alias: alias.map(|(name, _)| name.clone()),
        spec: Local::new(Arc::clone(&called.version.spec)),
        target,
        checked: PermissionCheck::default(),
    })
}

fn is_lambda_event(head: &Parts, spec: &Spec) -> bool {
    spec.protocol == Protocol::Lambda
        && LAMBDA_EVENT_HEADERS.iter().any(|name| head.headers.contains_key(*name))
}

/// The path and query for the function, unless no function may get such a request.
pub(super) fn target_of(head: &Parts) -> Result<Uri, InvocationError> {
    let (_, target) = split(head.uri.path_and_query().map_or("", PathAndQuery::as_str));
    if head.method == Method::CONNECT {
        return Err(InvocationError::not_started(ErrorKind::Malformed, "functions do not support CONNECT"));
    }
    if !target.starts_with('/') && head.headers.get(SERVICE_WORKER).is_some_and(|kind| kind == "script") {
        let detail = "a service worker needs a path below its function, such as `/function/NAME/worker.js`: at this one, it would \
                      get the requests to other functions too";
        return Err(InvocationError::not_started(ErrorKind::Malformed, detail));
    }
    if target.len() > TARGET_MAX_BYTES {
        let detail = format!("the path and query are longer than {TARGET_MAX_BYTES} bytes");
        return Err(InvocationError::not_started(ErrorKind::Malformed, detail));
    }
    let malformed = |_| InvocationError::not_started(ErrorKind::Malformed, "the path is not valid");
    Ok(Uri::from(if target.is_empty() {
        PathAndQuery::from_static("/")
    } else if target.starts_with('/') {
        PathAndQuery::try_from(target).map_err(malformed)?
    } else {
        PathAndQuery::try_from(format!("/{target}")).map_err(malformed)?
    }))
}

/// Checks the protocol of a request, and the length of its body.
pub(super) fn check_head(
    head: &Parts,
    config: &Config,
    function: &FunctionName,
    spec: &Spec,
) -> Result<(), InvocationError> {
    let is_tcp = spec.protocol == Protocol::Tcp;
    let wants_tcp = head.headers.get(UPGRADE).is_some_and(|protocol| protocol == TCP_UPGRADE);
    if wants_tcp && port_of(head.uri.query()).is_some() {
        // Only the relay of an instance asks for a port. Anybody else would get around the rules for requests.
        if spec.app.stack.is_none() || !matches!(head.extensions.get(), Some(Client::Instance(_))) {
            let detail = format!("`{function}` takes no connections at that port");
            return Err(InvocationError::not_started(ErrorKind::Malformed, detail));
        }
    } else if is_tcp != wants_tcp {
        return Err(wrong_protocol(function, is_tcp));
    }
    let body_max_bytes = config.body_limit(spec);
    let length = head.headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()).and_then(|v| v.parse().ok());
    if length.is_some_and(|length: u64| length > body_max_bytes) {
        let detail =
            format!("the request's body exceeds the limit of {body_max_bytes} bytes (`body_max_bytes`)");
        return Err(InvocationError::not_started(ErrorKind::BodyTooLarge, detail));
    }
    Ok(())
}

/// The error for a request to a TCP function, or for a connection to another.
pub(crate) fn wrong_protocol(function: &FunctionName, is_tcp: bool) -> InvocationError {
    let detail = if is_tcp {
        format!(
            "`{function}` is a TCP service and takes no HTTP requests: list it in `services`, or run `muster tunnel {function}`"
        )
    } else {
        format!("`{function}` takes no TCP connections: it lacks `protocol = \"tcp\"`")
    };
    InvocationError::not_started(ErrorKind::Malformed, detail)
}

/// The function of a request that was refused although the caller may invoke the function.
pub(crate) fn permitted_function(
    state: &ClusterState,
    head: &Parts,
    refusal: ErrorKind,
) -> Option<FunctionName> {
    if refusal.may_be_stale() || refusal == ErrorKind::NoLease {
        return None;
    }
    let name = called_name(head.uri.path());
    FunctionName::new(name).ok().filter(|name| state.functions.get(name.as_str()).is_some())
}

/// Checks again whether an admitted request is permitted: its key or grant may have been revoked since, or the function
/// may not be public any more.
pub(crate) fn still_admitted(
    state: &ClusterState,
    now: Timestamp,
    credential: Option<&Credential<'_>>,
    is_signed: bool,
    callee: &Callee,
    via: Via<'_>,
    path: &str,
) -> Result<(), InvocationError> {
    let function = &callee.function;
    let caller = credential.map(|credential| credential.account(state, now)).transpose()?;
    permitted_via(state, invoker(caller, is_signed), callee, via, Some(path))?;
    check_protection(state, now, credential, function)?;
    tenants::check_person(state, now, credential, callee)?;
    check_scope(state, credential.zip(caller), callee, path)?;
    check_calls(state, credential.and_then(Credential::instance_key), function)
}

/// The version of an alias to use if `chosen` fails to start, or is not in use any more: the one with the largest share
/// that does not fail. `None` if `chosen` can serve, or if there is no other.
pub(crate) fn other_version(
    state: &ClusterState,
    function: &FunctionName,
    alias: &AliasName,
    chosen: u64,
    now: Timestamp,
) -> Option<u64> {
    let alias = state.functions.get(function.as_str())?.aliases().get(alias)?;
    let fails = |version: u64| {
        let callee = Callee { function: function.clone(), version: Some(version), tenant: None };
        crash_loop(state, &callee, now).is_some()
            || state
                .functions
                .called(&callee)
                .is_some_and(|called| called.version.release.is_due() || called.version.release.is_waiting())
    };
    let can_serve =
        |version: u64| alias.weights.get(&version).is_some_and(|weight| *weight > 0) && !fails(version);
    if can_serve(chosen) {
        return None;
    }
    let others = alias.weights.iter().filter(|(version, _)| can_serve(**version));
    others.max_by_key(|(_, weight)| **weight).map(|(version, _)| *version)
}

fn no_version(function: &FunctionName, version: &str) -> InvocationError {
    // The client chose the text, so it may be long.
    let shown: String = version.chars().take(2 * NAME_MAX).collect();
    let detail = format!("function `{function}` has no version or alias `{shown}`");
    InvocationError::not_started(ErrorKind::NoFunction, detail).with_code(ErrorCode::NoVersion)
}

/// The error for a callee that keeps failing to start, if it has no instance, none is being launched, and no version
/// that worked before can serve.
pub(crate) fn crash_loop(state: &ClusterState, callee: &Callee, now: Timestamp) -> Option<InvocationError> {
    if callee.tenant.is_some() {
        return crash_loop_of_tenant(state, callee, now);
    }
    let called = state.functions.called(callee)?;
    if let Some(error) = takes_no_requests(state, callee, called, now) {
        Some(error)
    } else if called.health.has_given_up(now) && state.fallback(callee, now).is_none() {
        fails_to_start(state, callee, now)
    } else {
        None
    }
}

/// A tenant has no fallback, and fails alone. But it cannot start before some version has worked for the function itself.
fn crash_loop_of_tenant(state: &ClusterState, callee: &Callee, now: Timestamp) -> Option<InvocationError> {
    let called = state.called(callee, now)?;
    if called.health.has_given_up(now) {
        fails_to_start(state, callee, now)
    } else if called.version.has_worked {
        None
    } else {
        crash_loop(state, &callee.function.clone().into(), now)
    }
}

/// Refuses the key of an instance for a function that the instance may not invoke.
fn check_calls(
    state: &ClusterState,
    instance_key: Option<&str>,
    function: &FunctionName,
) -> Result<(), InvocationError> {
    let Some(key) = instance_key else { return Ok(()) };
    let instance = state.calling_instance(key);
    if let Some(instance) = instance.ok().filter(|instance| instance.calls.contains(function)) {
        return state.target_problem(instance.function, function).map(owner_changed).map_or(Ok(()), Err);
    }
    let instance = named_instance(key).and_then(|id| state.instances.get(id));
    if instance.is_some_and(|instance| state.may_connect(instance, function)) {
        return Ok(());
    }
    let detail =
        format!("the instance may not invoke `{function}`: name it in `calls` of the instance's function");
    Err(InvocationError::not_started(ErrorKind::Forbidden, detail).with_code(ErrorCode::NotDeclared))
}

/// Refuses a limited key what only its account may do.
fn check_scope(
    state: &ClusterState,
    caller: Option<(&Credential<'_>, &AccountName)>,
    callee: &Callee,
    path: &str,
) -> Result<(), InvocationError> {
    let Some((credential, account)) = caller else { return Ok(()) };
    let key = credential.key().and_then(parse_key);
    let Some(scope) = key.and_then(|(id, _)| state.scope_of(id)) else { return Ok(()) };
    let checked = state.check_scope_of_request(scope, account, callee, path);
    checked.map_err(|refusal| InvocationError::not_started(ErrorKind::Forbidden, refusal.to_string()))
}

/// Refuses a person's connection to an accessory of a protected app, because it opens the app's data.
fn check_protection(
    state: &ClusterState,
    now: Timestamp,
    credential: Option<&Credential<'_>>,
    function: &FunctionName,
) -> Result<(), InvocationError> {
    let Some(credential) = credential else { return Ok(()) };
    if credential.instance_key().is_some() || !state.functions.is_accessory(function) {
        return Ok(());
    }
    let checked = state.check_protection_of(&credential.actor(state, now)?, function);
    checked.map_err(|refusal| InvocationError::not_started(ErrorKind::Forbidden, refusal.to_string()))
}

/// Refuses a request that was admitted when the function's name belonged to another account.
pub(crate) fn check_owner(
    state: &ClusterState,
    function: &FunctionName,
    admitted_for: &Owner,
) -> Result<(), InvocationError> {
    if state.owner_of(function).is_some_and(|owner| owner != *admitted_for) {
        return Err(owner_changed(format!(
            "`{function}` passed to another account while the request waited"
        )));
    }
    Ok(())
}

fn owner_changed(detail: String) -> InvocationError {
    InvocationError::not_started(ErrorKind::Forbidden, detail).with_code(ErrorCode::OwnerChanged)
}

/// For a request that was admitted before, and whose alias is not known any more.
pub(crate) fn permitted<'a>(
    state: &'a ClusterState,
    caller: Option<&AccountName>,
    callee: &Callee,
    path: Option<&str>,
) -> Result<&'a Function, InvocationError> {
    // The entry node has checked the signature, if one is needed.
    permitted_via(state, invoker(caller, true), callee, Via::admitted(callee.version), path)
}

fn permitted_via<'a>(
    state: &'a ClusterState,
    invoker: Invoker<'_>,
    callee: &Callee,
    via: Via<'_>,
    path: Option<&str>,
) -> Result<&'a Function, InvocationError> {
    let function = &callee.function;
    let known = state
        .functions
        .get(function.as_str())
        .ok_or_else(|| missing(invoker.account(), function.as_str()))?;
    state.access(invoker, function, known, via, path).map_err(|why| denied(state, invoker, function, why))?;
    tenants::check_caller(state, known, invoker.account(), callee)?;
    Ok(known)
}

fn invoker(caller: Option<&AccountName>, is_signed: bool) -> Invoker<'_> {
    caller.map_or(if is_signed { Invoker::Signed } else { Invoker::Anonymous }, Invoker::Account)
}

fn denied(
    state: &ClusterState,
    invoker: Invoker<'_>,
    function: &FunctionName,
    why: Denial,
) -> InvocationError {
    match (why, invoker.account()) {
        (Denial::StillPrivate, _) => {
            let detail = format!(
                "`{function}` admits this request only once its new version has replaced one that refuses it"
            );
            let error = InvocationError::not_started(ErrorKind::NoCapacity, detail);
            error.with_code(ErrorCode::Unavailable).retry_after(SOON_S)
        }
        (Denial::Path, _) => {
            let detail = format!(
                "this path is not in `allowed_paths` of `{function}`, so only accounts that manage the function may request it"
            );
            InvocationError::not_started(ErrorKind::Forbidden, detail)
        }
        (_, None) => no_key(&HeaderMap::new()),
        (Denial::FormerManager { version }, Some(_)) => {
            let detail = format!(
                "version {version} of `{function}` was deployed by an account that may not manage the function any more"
            );
            InvocationError::not_started(ErrorKind::Forbidden, detail)
        }
        (Denial::BeforeProtection { version }, Some(_)) => {
            let detail = format!(
                "version {version} is from before `{function}` was protected: a manager can roll back to it, or give it an alias"
            );
            InvocationError::not_started(ErrorKind::Forbidden, detail)
        }
        (Denial::Private, Some(account)) => {
            let role = role_of(state, account);
            let no_grant = || {
                if state.is_grant_suspended(account, function) {
                    format!(
                        "the grant of `{account}` on `{function}` was for a deleted function of another owner"
                    )
                } else {
                    format!("the account `{account}` has no grant to invoke `{function}`")
                }
            };
            let detail = role.excludes(Action::Invoke, account).unwrap_or_else(no_grant);
            let cause = Refusal::of_action(account, role, Action::Invoke, Some(function));
            InvocationError::not_started(ErrorKind::Forbidden, detail).with_cause(cause)
        }
    }
}

/// A deleted account is refused like a user without grants.
fn role_of(state: &ClusterState, account: &AccountName) -> Role {
    state.accounts.get(account.as_str()).map_or(Role::User, |known| known.role)
}

pub(crate) fn no_key(headers: &HeaderMap) -> InvocationError {
    InvocationError::not_started(ErrorKind::Unauthenticated, no_api_key(headers)).with_code(ErrorCode::NoKey)
}

/// The error for a function that does not exist. An anonymous caller gets the same as for one that does.
fn missing(caller: Option<&AccountName>, name: &str) -> InvocationError {
    if caller.is_none() {
        return no_key(&HeaderMap::new());
    }
    // The client chose the name, so it may be long.
    let shown: String = name.chars().take(2 * NAME_MAX).collect();
    InvocationError::not_started(ErrorKind::NoFunction, format!("there is no function `{shown}`"))
        .with_cause((ErrorCode::NoFunction, ProblemSubject::default().with_function(shown)))
}

/// The name of the function that a path calls.
pub(crate) fn called_name(path_and_query: &str) -> &str {
    split_version(called(path_and_query)).0
}

/// The version or alias that a path to `/function/` names.
pub fn called_qualifier(path_and_query: &str) -> Option<&str> {
    split_version(called(path_and_query)).1
}

/// What a path calls: the name of a function, perhaps with a version or alias, such as `alpha:live`.
pub(crate) fn called(path_and_query: &str) -> &str {
    let rest = path_and_query.strip_prefix(PREFIX).unwrap_or_default();
    rest.bytes().position(|byte| matches!(byte, b'/' | b'?')).map_or(rest, |end| &rest[..end])
}

/// What follows the function's name in a path to `/function/`.
pub(crate) fn called_path(path: &str) -> &str {
    split(path).1
}

/// Splits off the version or alias. Some clients encode the colon, and faas-cli appends a namespace.
fn split_version(called: &str) -> (&str, Option<&str>) {
    let called =
        called.strip_suffix(OPENFAAS_NAMESPACE).and_then(|name| name.strip_suffix('.')).unwrap_or(called);
    let split = called.bytes().position(|byte| matches!(byte, b':' | b'%')).and_then(|at| {
        let (name, rest) = called.split_at(at);
        Some((name, [":", "%3A", "%3a"].iter().find_map(|colon| rest.strip_prefix(colon))?))
    });
    split.map_or((called, None), |(name, version)| (name, Some(version)))
}

/// Splits a path into what it calls and the path and query for the function.
fn split(path_and_query: &str) -> (&str, &str) {
    let called = called(path_and_query);
    (called, path_and_query.get(PREFIX.len() + called.len()..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use muster_core::accounts::{self, KeyHash, Role, SECRET_BYTES, format_key};
    use muster_core::functions::{self, Program};
    use muster_core::ids::{ChangeId, ClusterId, Incarnation, KeyId, NodeId};
    use muster_core::{Applied, Command, Entry, ProposalId};

    use super::*;

    #[test]
    fn names_and_targets() {
        for (path, name, target) in [
            ("/function/alpha", "alpha", ""),
            ("/function/alpha/", "alpha", "/"),
            ("/function/alpha?x=1&y", "alpha", "?x=1&y"),
            ("/function/alpha/a%20b//c?x=/", "alpha", "/a%20b//c?x=/"),
            ("/function/", "", ""),
            ("/function//a", "", "/a"),
            ("/function/alpha:7/b:c?d", "alpha:7", "/b:c?d"),
        ] {
            assert_eq!(split(path), (name, target), "{path}");
        }
    }

    #[test]
    fn versions_and_aliases() {
        for (called, name, version) in [
            ("alpha", "alpha", None),
            ("alpha:7", "alpha", Some("7")),
            ("alpha%3Alive", "alpha", Some("live")),
            ("alpha:", "alpha", Some("")),
            ("alpha:a:b", "alpha", Some("a:b")),
        ] {
            assert_eq!(split_version(called), (name, version), "{called}");
        }
    }

    /// Its code could read what the function may read now.
    #[test]
    fn a_version_of_a_former_manager_cannot_be_called_by_its_number() {
        let name = |text: &str| text.parse::<AccountName>().unwrap();
        let id = KeyId(7);
        let key = format_key(KeyId(7), &[7; SECRET_BYTES]);
        let hash = KeyHash::of(parse_key(&key).unwrap().1);
        let create = |account| accounts::Command::Create { name: account, role: Role::User };
        let grant = |account, action| accounts::Command::Grant {
            account,
            pattern: "f".parse().unwrap(),
            actions: [action].into(),
        };
        let put = |by: &str, memory_mb| {
            let spec = Spec { memory_mb, ..Spec::new(Program::Command(vec!["serve".into()]).into()) };
            let name = "f".parse().unwrap();
            let change = ChangeId(memory_mb.into());
            let owner = by.parse().unwrap();
            Command::Functions(functions::Command::Put {
                name,
                spec,
                owner,
                change,
                image: None,
                restart: false,
                if_version: None,
            })
        };
        let key_of_caller = accounts::Command::CreateKey {
            account: name("caller"),
            id,
            hash,
            expires_at: None,
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        };
        let mut state = ClusterState::default();
        let mut apply = |sequence, commands: Vec<Command>| {
            let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence };
            let Applied::Results(results) =
                state.apply(&Entry { at: Timestamp(1), proposal, commands: commands.into() })
            else {
                panic!("a new entry")
            };
            assert!(results.iter().all(Result::is_ok), "{results:?}");
            let called = |path: &str| {
                let (head, ()) = http::Request::get(path).body(()).unwrap().into_parts();
                let admitted = admit(
                    &state,
                    Timestamp(2),
                    &head,
                    Some(&Credential::Key(key.as_str().into())),
                    &Config::default(),
                    None,
                    &AliasCalls::default(),
                );
                admitted.map(drop).map_err(|error| error.kind)
            };
            ["/function/f:1", "/function/f:2", "/function/f"].map(called)
        };
        let accounts = [
            create(name("caller")),
            create(name("manager")),
            key_of_caller,
            grant(name("caller"), Action::Invoke),
            grant(name("manager"), Action::Manage),
        ];
        let mut commands = vec![Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash }];
        commands.extend(accounts.map(Command::Accounts));
        commands.extend([put("root", 10), put("manager", 20), put("root", 30)]);
        assert_eq!(apply(1, commands), [Ok(()), Ok(()), Ok(())]);
        let revoke = accounts::Command::Revoke { account: name("manager"), pattern: "f".parse().unwrap() };
        assert_eq!(apply(2, vec![Command::Accounts(revoke)]), [Ok(()), Err(ErrorKind::Forbidden), Ok(())]);
    }
}
