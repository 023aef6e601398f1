//! One invocation on its entry node.
//!
//! An [`Invocation`] comes from a client that waits (`entry`, with its `stages`), or from the node on behalf of an account
//! (`background`). `attempts` then runs it and retries if that is safe, and `routing` finds a slot for each attempt,
//! through `affinity` if the request belongs to a session. `overtime` decides whether a response may outlast its deadline,
//! and `right` says what its caller must keep meanwhile. A `recipient` waits for the response of a stored invocation.
//! `connect` is the entry for the TCP connections of instances.

mod affinity;
mod attempts;
pub(crate) mod background;
pub(crate) mod background_request;
pub(crate) mod connect;
mod entry;
mod overtime;
mod payload;
mod permits;
mod quota;
pub(crate) mod recipient;
mod right;
mod routing;
mod stages;
mod token_limits;
mod waiting;

use std::sync::Arc;

use http::{HeaderMap, Method, Uri};
use muster_core::functions::{Callee, Spec};
use muster_core::ids::{AccountName, AliasName};
use muster_core::plans::Decimal;
use muster_core::references::Owner;
use muster_http1::HeaderLines;
use muster_net::ClientConnection;
use muster_net::shards::Local;
use tokio::time::Instant;

use self::background_request::Waiter;
use self::payload::Payload;
use crate::admission::admit::PermissionCheck;
use crate::admission::credential::Credential;
use crate::gateway::Gateway;
use crate::instance::jobs::TimedJob;
use crate::metrics::traces::TraceRecorder;
use crate::proxy::metering::Billing;
use crate::proxy::tunnel::Upgrade;
use crate::queue::pool::Pool;

/// An admitted invocation.
struct Invocation<'a> {
    gateway: &'a Arc<Gateway>,
    id: &'a str,
    caller: Caller,
    callee: Callee,
    /// The alias that a client has named. Another of its versions can serve the request, too.
    alias: Option<AliasName>,
    spec: Local<Spec>,
    pool: Local<Pool>,
    /// The end of its wait for a slot. Unless it is a job, also that of its run, which its waits postpone.
    deadline: Instant,
    /// What it reserves of the caller's budget or credit.
    cost: Decimal,
    request: FunctionRequest,
    /// Set if the invocation is traced.
    recording: Option<Arc<TraceRecorder>>,
}

/// Who invokes the function.
struct Caller {
    /// The account that is billed.
    account: AccountName,
    /// The owner of the function whom the request is for.
    recipient: Owner,
    origin: Origin,
}

enum Origin {
    /// A client waits for the response. Its key must permit the invocation, unless the function is public.
    Client {
        credential: Option<Credential<'static>>,
        is_signed: bool,
        checked: PermissionCheck,
        connection: Option<Arc<ClientConnection>>,
    },
    /// No client waits. The account itself must have the right to invoke the function.
    Background { is_anonymous: bool, waiter: Waiter },
}

/// The request that each attempt sends to the function.
struct FunctionRequest {
    method: Method,
    /// Path and query, as the function sees them.
    target: Uri,
    headers: HeaderMap,
    /// The headers that this node adds.
    lines: HeaderLines,
    accepts_trailers: bool,
    /// False if another API translates the response.
    accepts_hints: bool,
    upgrade: Option<Box<Upgrade>>,
    payload: Payload,
}

impl<'a> Invocation<'a> {
    /// The function's time limit counts from `arrived`.
    fn new(
        gateway: &'a Arc<Gateway>,
        id: &'a str,
        caller: Caller,
        callee: Callee,
        spec: Local<Spec>,
        request: FunctionRequest,
        arrived: Instant,
    ) -> Self {
        let pool = gateway.instances.pool(&callee);
        let deadline = arrived + spec.time_limit().to_duration();
        Invocation {
            gateway,
            id,
            caller,
            callee,
            alias: None,
            spec,
            pool,
            deadline,
            cost: Decimal::ZERO,
            request,
            recording: None,
        }
    }

    fn billing(&self, may_retry: bool) -> Billing {
        Billing {
            account: self.caller.account.clone(),
            is_anonymous: self.caller.is_anonymous(),
            is_for_account: self.caller.reader().is_some()
                || self.caller.is_background() && !self.caller.is_anonymous(),
            function: self.callee.function.clone(),
            tenant: self.callee.tenant.clone(),
            durability: self.spec.usage_durability,
            may_retry,
            is_result_kept: self.caller.is_background(),
            entry: None,
            cost: self.cost,
            reservation: None,
        }
    }

    fn job(&self) -> Option<TimedJob> {
        match self.caller.origin {
            Origin::Background { waiter: Waiter::Nobody { job, .. }, .. } => {
                Some(TimedJob { job, limit: self.spec.time_limit().to_duration() })
            }
            _ => None,
        }
    }
}

impl Caller {
    fn credential(&self) -> Option<&Credential<'static>> {
        match &self.origin {
            Origin::Client { credential, .. } => credential.as_ref(),
            Origin::Background { .. } => None,
        }
    }

    fn key(&self) -> Option<&str> {
        self.credential()?.key()
    }

    /// The account whose rights decide what an error may say. Anonymous callers and instances only run at the owner's
    /// expense, and the error of an async invocation reaches other accounts and destinations.
    fn reader(&self) -> Option<&AccountName> {
        let reads_itself = match &self.origin {
            Origin::Client { credential, .. } => {
                credential.as_ref().is_some_and(|it| it.instance_key().is_none())
            }
            Origin::Background { is_anonymous, waiter } => {
                !is_anonymous && matches!(waiter, Waiter::Client(_))
            }
        };
        reads_itself.then_some(&self.account)
    }

    fn connection(&self) -> Option<&Arc<ClientConnection>> {
        match &self.origin {
            Origin::Client { connection, .. } => connection.as_ref(),
            Origin::Background { .. } => None,
        }
    }

    /// Whether the function does not learn the account.
    fn is_anonymous(&self) -> bool {
        match &self.origin {
            Origin::Client { credential, .. } => credential.is_none(),
            Origin::Background { is_anonymous, .. } => *is_anonymous,
        }
    }

    fn is_visitor(&self) -> bool {
        matches!(self.credential(), Some(Credential::Visit(_)))
    }

    fn is_background(&self) -> bool {
        matches!(self.origin, Origin::Background { .. })
    }
}

impl FunctionRequest {
    /// A request without headers and with an empty body. Allocates nothing.
    fn new(method: Method, target: Uri) -> Self {
        FunctionRequest {
            method,
            target,
            headers: HeaderMap::new(),
            lines: HeaderLines::default(),
            accepts_trailers: false,
            accepts_hints: false,
            upgrade: None,
            payload: Payload::Unread,
        }
    }
}
