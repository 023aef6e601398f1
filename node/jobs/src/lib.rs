//! Calls in the background: accepted on any node, run on the nodes to which the replicated state gives them.
//!
//! * `entry` serves `/async-function/…` and idempotent invocations; `publish` delivers the CloudEvents that `events` reads.
//! * [`Calls::accept`] makes a request durable on a majority and returns the id of its call.
//! * `dispatcher` runs on the leader: it proposes which node runs a waiting call, and gives the calls of lost nodes to others.
//! * `worker` runs the calls that the state gives to this node. `ending` decides what happens after an attempt.
//! * `scheduler` runs on the leader too: it proposes the runs of schedules when `cron` says that they are due.
//! * `memory` limits the bodies that an account has in a node's memory.
//! * `contents` keeps requests and answers, in the format of `message`.
//! * `usage_events` runs on the leader too: it sends usage to the receiver outside of the cluster, if there is one.
//! * `webhook` sends callbacks and usage, to `public_address`es only.

mod attempts;
mod awaited;
mod bundles;
mod config;
mod contents;
mod cron;
mod dispatcher;
mod ending;
mod entry;
mod events;
mod memory;
mod message;
mod public_address;
mod publish;
mod scheduler;
mod usage_events;
mod webhook;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Uri};
use hyper::body::Body as HttpBody;
use muster_consensus::Consensus;
use muster_controller::Controller;
use muster_core::calls::{
    Call, CallId, CallKind, Command, Content, KeyDigest, NewCall, Outcome, WebhookSecret, Worker,
};
use muster_core::ids::{AccountName, FunctionName, Incarnation};
use muster_core::{ClusterState, Command as Any, Rejection, Reply, mutant};
use muster_gateway::{BackgroundRequest, Gateway};
use muster_net::rpc::Router;
use muster_net::tasks::Tasks;
use muster_net::{Body, PeerClient};
use muster_tls::WebTls;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

pub(crate) use awaited::IdempotentAnswer;
pub use config::Callbacks;
pub use contents::Contents;
pub use cron::CronSchedule;
pub use entry::{answer_call, is_call, redirect_cancel, response, web_url};
pub use message::{AnswerHead, RequestHead};
pub use webhook::reveal;

use muster_problem::ApiError;
use muster_storage::blobs::Files;
use muster_util::random;

use attempts::Attempts;
use memory::{LONG_WAIT, Memory, PerAccount, ReadError, SHORT_WAIT};
use message::{Headers, decode, encode};

/// The largest body of a request and of an answer that is kept.
pub(crate) const BODY_MAX: usize = 6 << 20;
/// How long a client may take to send a request.
const RECEIVE_LIMIT: Duration = Duration::from_secs(60);
/// Callbacks of one account that this node sends at the same time. Each may block a thread while a name server does not
/// answer.
const DELIVERIES_PER_ACCOUNT: usize = 32;
/// How long a call waits for the registration of a node that has just started.
const REGISTRATION_LIMIT: Duration = Duration::from_secs(5);
/// The BLAKE3 context of [`KeyDigest`].
const KEY_CONTEXT: &str = "Muster 2026-12-22 idempotency keys";

/// The answer to a call.
#[derive(Clone, Debug)]
pub struct CallResponse {
    pub head: AnswerHead,
    pub body: Bytes,
}

impl CallResponse {
    pub fn headers(&self) -> HeaderMap {
        HeaderMap::from(&self.head.headers)
    }

    /// Why the body is missing, if it is.
    pub fn too_large(&self) -> Option<String> {
        let (status, max_mib) = (self.head.status, BODY_MAX >> 20);
        let why = || {
            format!("the function returned {status}, but responses of more than {max_mib} MiB are not kept")
        };
        self.head.is_cut.then(why)
    }
}

/// Why a call that has ended has no answer.
pub fn missing_answer_reason(call: &Call) -> String {
    match call.last.as_deref() {
        Some(Outcome { problem: Some(problem), .. }) => problem.clone(),
        Some(Outcome { status: Some(status), .. }) => {
            format!(
                "the function returned {status}, but the response could not be kept: the disks may be full"
            )
        }
        _ => "the function did not respond".to_owned(),
    }
}

/// An answer, and its body if that is too large to be kept.
type AnswerWithStream = (CallResponse, Option<Body>);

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
}

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Calls {
    own: Worker,
    pub consensus: Consensus,
    pub gateway: Arc<Gateway>,
    pub contents: Contents,
    pub attempts: Arc<Attempts>,
    allow_private: bool,
    tls: WebTls,
    /// Requests that clients send.
    incoming: Memory,
    /// Requests of running calls.
    running: Memory,
    /// Answers of functions, until they are stored.
    answers: Memory,
    /// Requests and answers that clients read.
    outgoing: Memory,
    /// Requests to receivers outside of the cluster.
    deliveries: PerAccount,
    /// Clients that wait for the answer to a call of this node.
    waiting: Arc<Mutex<BTreeMap<CallId, oneshot::Sender<AnswerWithStream>>>>,
}

impl Calls {
    pub fn new(
        settings: &Callbacks,
        incarnation: Incarnation,
        consensus: Consensus,
        gateway: Arc<Gateway>,
        peers: PeerClient,
        files: Option<Files>,
    ) -> Self {
        Calls {
            own: Worker { node: consensus.node(), incarnation },
            attempts: Arc::default(),
            contents: Contents::new(consensus.clone(), peers, files),
            consensus,
            gateway,
            allow_private: settings.allow_private,
            tls: WebTls::default(),
            incoming: Memory::new(LONG_WAIT),
            running: Memory::new(SHORT_WAIT),
            answers: Memory::new(SHORT_WAIT),
            outgoing: Memory::new(LONG_WAIT),
            deliveries: PerAccount::new(DELIVERIES_PER_ACCOUNT),
            waiting: Arc::default(),
        }
    }

    /// Adds the endpoints at which other nodes store and read requests and responses.
    pub fn register(&self, router: &mut Router) {
        self.contents.register(router);
    }

    /// Starts the worker, and the tasks that act while this node leads.
    pub fn spawn(&self, controller: Controller, tasks: &Tasks) {
        tasks.spawn("async invocations", self.clone().work());
        // Separate tasks, because ending a lost call may have to read its request from another node.
        tasks.spawn("dispatcher", self.clone().dispatch(controller));
        tasks.spawn("lost invocations", self.clone().reclaim());
        tasks.spawn("schedules", self.clone().schedule());
        tasks.spawn("usage export", self.clone().send_usage());
        tasks.spawn("unused bodies", self.contents.clone().remove_unused());
    }

    /// Refuses a URL to which nothing would be sent, as far as that is known now.
    pub async fn check_receiver(&self, url: &str) -> Result<(), String> {
        let url: Uri = url.parse().map_err(|_| format!("`{url}` is not a URL"))?;
        public_address::check(url.host().unwrap_or_default(), self.allow_private).await
    }

    pub fn new_id(&self) -> CallId {
        CallId::new(self.consensus.now(), u128::from_le_bytes(random::bytes()))
    }

    /// Reads the body of a request. `sender`: the account whose memory it takes. `None` if the gateway has reserved some.
    pub(crate) async fn receive<B>(
        &self,
        sender: Option<&AccountName>,
        mut body: B,
        max_bytes: usize,
    ) -> Result<Bytes, ApiError>
    where
        B: HttpBody<Data = Bytes> + Unpin,
    {
        match timeout(RECEIVE_LIMIT, self.incoming.read(sender, &mut body, max_bytes)).await {
            Ok(Ok((body, false))) => Ok(body),
            Ok(Ok((_, true))) => Err(ApiError::TooLarge { max_bytes }),
            Ok(Err(ReadError::NoMemory(full))) => Err(ApiError::MemoryFull(full.to_string())),
            Ok(Err(ReadError::Body(_))) => Err(ApiError::BadRequest("the body is truncated".into())),
            Err(_elapsed) => Err(ApiError::TooSlow { limit: RECEIVE_LIMIT }),
        }
    }

    /// Returns once the call is durable on a majority of the nodes, with its id, or with the id of the first call that has
    /// the same idempotency key.
    pub async fn accept(&self, draft: Draft) -> Result<CallId, ApiError> {
        self.registered().await?;
        let refused = |rejection| match rejection {
            Rejection::Limit { what, max } => ApiError::CallsFull { what, max },
            rejection => rejection.into(),
        };
        // Before the request is stored, so that refused ones do not fill the disks.
        let (account, function) = (&draft.request.account, &draft.request.callee.function);
        let first = self.consensus.with_state(|state| {
            let first = draft.key.and_then(|key| state.calls.with_key(key));
            if first.is_none() {
                state.check_call_room(account, function, draft.body.len())?;
            }
            Ok(first)
        });
        let first = first.map_err(refused)?;
        let sent = matches!(draft.kind, CallKind::Request | CallKind::Awaited)
            .then(|| (draft.request.method.clone(), draft.request.target.clone(), draft.body.clone()));
        if let Some(first) = first {
            if let Some(sent) = &sent {
                self.must_match_first_request(first, sent).await?;
            }
            return Ok(first);
        }
        let (new, _held) = self.prepare(draft).await?;
        let own = new.id;
        if mutant!("call-accepted-before-commit") {
            let (id, consensus) = (new.id, self.consensus.clone());
            tokio::spawn(async move { consensus.propose(Any::Calls(Command::Accept(new))).await });
            return Ok(id);
        }
        match self.consensus.propose(Any::Calls(Command::Accept(new))).await? {
            Ok(Reply::Accepted { call }) => {
                if let Some(sent) = sent.filter(|_| call != own) {
                    self.must_match_first_request(call, &sent).await?;
                }
                Ok(call)
            }
            Ok(_) => unreachable!("the reply to an accepted call is its id"),
            Err(rejection) => Err(refused(rejection)),
        }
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
    async fn must_match_first_request(
        &self,
        first: CallId,
        sent: &(Method, Uri, Bytes),
    ) -> Result<(), ApiError> {
        // A request that a restore has lost is empty, and cannot be compared.
        let call = self.consensus.with_state(|state| state.calls.get(first));
        let Some(call) = call.filter(|call| call.request.bytes() > 0) else {
            return Ok(());
        };
        let (head, body) = self.read_request(&call, &call.account).await.map_err(ApiError::Unavailable)?;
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
    async fn prepare(
        &self,
        draft: Draft,
    ) -> Result<(NewCall, Option<Arc<muster_storage::blobs::FileGuard>>), ApiError> {
        let Draft { id, request, body, kind, key, order, callback } = draft;
        let head = RequestHead {
            method: request.method.to_string(),
            target: request.target.to_string(),
            headers: Headers::from(&request.headers),
            version: request.callee.version,
            callback,
            is_anonymous: request.is_anonymous,
        };
        let (content, held) =
            self.contents.keep(encode(&head, &body)).await.map_err(ApiError::Unavailable)?;
        let new = NewCall {
            id,
            account: request.account,
            function: request.callee.function,
            kind,
            request: content,
            key,
            worker: Some(self.own),
            depth: 0,
            order,
        };
        Ok((new, held))
    }

    /// Identifies an `Idempotency-Key` or `Ordering-Key`. Equal keys of different accounts or functions have different digests.
    pub(crate) fn key_digest(&self, account: &AccountName, function: &FunctionName, key: &[u8]) -> KeyDigest {
        let created_at =
            |state: &ClusterState| state.accounts.get(account.as_str()).map(|known| known.created_at);
        // A later account with the same name has keys of its own.
        let since = self.consensus.with_state(created_at).unwrap_or_default();
        let mut hasher = blake3::Hasher::new_derive_key(KEY_CONTEXT);
        hasher.update(&since.0.to_le_bytes());
        // Names contain no slash.
        for part in [account.as_str(), "/", function.as_str(), "/"] {
            hasher.update(part.as_bytes());
        }
        let hash = hasher.update(key).finalize();
        KeyDigest(u128::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")))
    }

    /// The request of a call, for an account that asks for it.
    pub async fn read_request(
        &self,
        call: &Call,
        reader: &AccountName,
    ) -> Result<(RequestHead, Bytes), String> {
        decode(&self.read(&call.request, reader, &self.outgoing).await?)
    }

    /// The last answer of a call, for an account that asks for it. `None` if there was none, or it could not be kept.
    pub async fn answer(&self, call: &Call, reader: &AccountName) -> Result<Option<CallResponse>, String> {
        let Some(content) = call.last.as_ref().and_then(|last| last.answer.as_ref()) else { return Ok(None) };
        let (head, body) = decode(&self.read(content, reader, &self.outgoing).await?)?;
        Ok(Some(CallResponse { head, body }))
    }

    /// Reads a content into memory of an account.
    async fn read(&self, content: &Content, account: &AccountName, memory: &Memory) -> Result<Bytes, String> {
        let length = usize::try_from(content.bytes()).unwrap_or(usize::MAX);
        let reserved = memory.reserve(account, length).await.map_err(|full| full.to_string())?;
        let bytes = self.contents.read(content).await?;
        Ok(match reserved {
            Some(reserved) => reserved.hold(bytes),
            None => bytes,
        })
    }

    /// The present secret for an account's callbacks. It is created if the account has none.
    pub async fn webhook_secret(&self, account: &AccountName) -> Result<WebhookSecret, ApiError> {
        let known = || {
            self.consensus
                .with_state(|state| state.calls.webhook_secrets.get(account).map(|known| known.current))
        };
        if let Some(secret) = known() {
            return Ok(secret);
        }
        let secret = WebhookSecret(random::bytes());
        let command = Command::SetWebhookSecret { account: account.clone(), secret, replace: false };
        self.consensus.propose(Any::Calls(command)).await??;
        Ok(known().unwrap_or(secret))
    }
}
