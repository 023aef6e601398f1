//! Makes a request durable on a majority of the nodes, once for each idempotency key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Uri};
use muster_api::ErrorCode;
use muster_blobs::Hold;
use muster_core::accounts::{NO_KEY, parse_key};
use muster_core::calls::{Authority, CallId, CallKind, Command, KeyDigest, NewCall};
use muster_core::ids::{AccountName, FunctionName, TenantId};
use muster_core::instance_key::named_instance;
use muster_core::units::Timestamp;
use muster_core::{Caller, ClusterState, Command as Any, Rejection, Reply, mutant};
use muster_gateway::BackgroundRequest;
use muster_problem::ApiError;
use tokio::time::timeout;

use crate::Calls;
use crate::message::{Headers, RequestHead, encode};

/// How long a call waits for the registration of a node that has just started.
const REGISTRATION_LIMIT: Duration = Duration::from_secs(5);

/// A call that is to be accepted.
#[derive(Clone, Debug)]
pub struct Draft {
    pub id: CallId,
    pub request: BackgroundRequest,
    pub body: Bytes,
    pub kind: CallKind,
    pub key: Option<KeyDigest>,
    /// Calls with the same ordering key run one after the other.
    pub(crate) order: Option<KeyDigest>,
    /// Where the answer is sent.
    pub(crate) callback: Option<String>,
    pub(crate) not_before: Option<Timestamp>,
    pub(crate) starter: Option<Starter>,
    pub(crate) authority: Option<Authority>,
}

/// The function and the tenant whose instance has sent a call.
#[derive(Clone, Debug)]
pub(crate) struct Starter {
    pub(crate) function: FunctionName,
    pub(crate) tenant: Option<TenantId>,
}

impl Starter {
    pub(crate) fn with_key(state: &ClusterState, key: &str) -> Result<Starter, ApiError> {
        let function = state.calling_instance(key)?.function.clone();
        let instance = named_instance(key).and_then(|id| state.instances.get(id));
        Ok(Starter { function, tenant: instance.and_then(|instance| instance.tenant.clone()) })
    }
}

/// For a request that was admitted with an account's key, and runs for `account`.
pub(crate) fn authority_of(
    state: &ClusterState,
    key: &str,
    account: &AccountName,
    now: Timestamp,
) -> Result<Option<Authority>, ApiError> {
    let holder = state.authenticate(key, now)?.clone();
    let caller = Caller { account: holder, key: parse_key(key).map_or(NO_KEY, |(id, _)| id) };
    Ok(state.authority_of(&state.actor(&caller, Some(account))?))
}

/// What must be equal in requests with the same idempotency key.
type Sent = (Method, Uri, Bytes);

/// A call whose request is stored.
pub(crate) enum Staged {
    /// The first call with the same idempotency key.
    Known(CallId),
    New {
        call: Box<NewCall>,
        sent: Option<Box<Sent>>,
        held: Option<Arc<Hold>>,
    },
}

impl Calls {
    /// Returns once the call is durable on a majority of the nodes, with its id, or with the id of the first call that has
    /// the same idempotency key.
    pub async fn accept(&self, draft: Draft) -> Result<CallId, ApiError> {
        self.commit_staged(self.stage(draft).await?, None).await
    }

    pub(crate) async fn stage(&self, draft: Draft) -> Result<Staged, ApiError> {
        self.registered().await?;
        // Before the request is stored, so that refused ones do not fill the disks.
        let account = &draft.request.account;
        let function = &draft.request.callee.function;
        let first = self.consensus.with_state(|state| {
            let first = draft.key.and_then(|key| state.first_with_key(key));
            if first.is_none() {
                state.check_call_room(account, function, draft.body.len())?;
            }
            Ok(first)
        });
        let first = first.map_err(refused)?;
        if let Some(tenant) = &draft.request.callee.tenant
            && first.is_none()
        {
            let room = self.consensus.with_state(|state| state.check_tenant_room(function, tenant));
            room.map_err(|why| match why {
                Rejection::Limit { .. } => ApiError::new(ErrorCode::TenantLimit, why.to_string()),
                why => why.into(),
            })?;
        }
        let is_sent_by_client =
            matches!(draft.kind, CallKind::Request | CallKind::Qualified(_) | CallKind::Awaited);
        let sent = is_sent_by_client.then(|| {
            Box::new((draft.request.method.clone(), draft.request.target.clone(), draft.body.clone()))
        });
        if let Some(first) = first {
            if let Some(sent) = &sent {
                self.must_match_first_request(first, sent).await?;
            }
            return Ok(Staged::Known(first));
        }
        let (call, held) = self.prepare(draft).await?;
        Ok(Staged::New { call: Box::new(call), sent, held })
    }

    /// The call is queued for the log when this is first polled. It is refused unless the call with the idempotency key
    /// `after` is accepted before it.
    pub(crate) async fn commit_staged(
        &self,
        staged: Staged,
        after: Option<KeyDigest>,
    ) -> Result<CallId, ApiError> {
        let (new, sent, _held) = match staged {
            Staged::Known(first) => return Ok(first),
            Staged::New { call, sent, held } => (*call, sent, held),
        };
        let own = new.id;
        if mutant!("call-accepted-before-commit") {
            let consensus = self.consensus.clone();
            tokio::spawn(async move { consensus.propose(Any::Calls(Command::Accept(new))).await });
            return Ok(own);
        }
        let command = match after {
            Some(after) => Command::AcceptAfter { call: new, after },
            None => Command::Accept(new),
        };
        let Reply::Accepted { call } = self.consensus.propose(Any::Calls(command)).await?.map_err(refused)?
        else {
            unreachable!("the reply to an accepted call is its id")
        };
        if let Some(sent) = sent
            && call != own
        {
            self.must_match_first_request(call, &sent).await?;
        }
        Ok(call)
    }

    /// Waits until the cluster knows of this start of the node. Before, the node's calls would count as those of its earlier
    /// run, which are lost.
    async fn registered(&self) -> Result<(), ApiError> {
        let is_known = |state: &ClusterState| {
            state.nodes.get(self.own.node).is_some_and(|node| node.incarnation == self.own.incarnation)
        };
        let mut changes = self.consensus.changes();
        let known = async {
            while !self.consensus.with_state(is_known) {
                if changes.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        let late = || {
            ApiError::Unavailable("this node has just started and is not registered yet: try again".into())
        };
        timeout(REGISTRATION_LIMIT, known).await.map_err(|_elapsed| late())
    }

    /// Refuses a request that differs from the first one with the same idempotency key.
    async fn must_match_first_request(&self, first: CallId, sent: &Sent) -> Result<(), ApiError> {
        // A request that a restore has lost is empty, and cannot be compared.
        let call = self.consensus.with_state(|state| state.calls.get(first));
        let Some(call) = call.filter(|call| call.request.bytes() > 0) else {
            return Ok(());
        };
        let (head, body) = self.read_request(&call, &call.account).await?;
        let (method, target, sent_body) = sent;
        let difference = if head.method != method.as_str() {
            "method"
        } else if head.target != target.to_string() {
            "path or query"
        } else if body != sent_body {
            "body"
        } else {
            return Ok(());
        };
        Err(ApiError::KeyReused(format!(
            "`Idempotency-Key`: the invocation {first} has this key and another {difference}: send each request with a \
             key of its own"
        )))
    }

    /// Stores the request.
    pub(crate) async fn prepare(&self, draft: Draft) -> Result<(NewCall, Option<Arc<Hold>>), ApiError> {
        let Draft { id, request, body, kind, key, order, callback, not_before, starter, authority } = draft;
        let head = RequestHead {
            method: request.method.to_string(),
            target: request.target.to_string(),
            headers: Headers::from(&request.headers),
            version: request.callee.version,
            callback,
            is_anonymous: request.is_anonymous,
        };
        let (content, held) = self.contents.keep(encode(&head, &body)).await?;
        let worker = self.consensus.with_state(|state| match kind {
            CallKind::Awaited => self.own,
            _ => state.first_worker(&request.callee.function, order.is_some(), self.own),
        });
        let (started_by, starter_tenant) = starter.map(|starter| (starter.function, starter.tenant)).unzip();
        let new = NewCall {
            id,
            account: request.account,
            function: request.callee.function,
            kind,
            request: content,
            key,
            worker: Some(worker),
            depth: 0,
            order,
            not_before,
            recipient: Some(request.recipient),
            started_by,
            tenant: request.callee.tenant,
            starter_tenant: starter_tenant.flatten(),
            authority,
        };
        Ok((new, held))
    }
}

fn refused(rejection: Rejection) -> ApiError {
    match rejection {
        Rejection::Limit { what, max } => ApiError::CallsFull { what, max },
        rejection => rejection.into(),
    }
}
