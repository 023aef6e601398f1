//! Calls in the background: accepted on any node, run on the nodes to which the replicated state gives them.
//!
//! * `entry` serves `/async-function/…` and idempotent invocations; `publish` delivers the CloudEvents that `events` reads.
//!   `instance_events` takes those that an instance sends with its key, and `intake` limits those of connectors.
//! * `batch` passes many requests to `entry` at once, and `batch_results` returns many results.
//! * `accept` makes a request durable on a majority and returns the id of its call. `delay` reads when it may begin.
//! * `dispatcher` runs on the leader: it proposes which node runs a waiting call, and gives the calls of lost nodes to others.
//! * `worker` runs the calls that the state gives to this node. `ending` decides what happens after an attempt.
//!   `start` records that it has begun. `results` commits its end and claims as many jobs as `pace` suggests.
//! * `reading` shows the state of a call, and waits for its result.
//! * `scheduler` runs on the leader too: it proposes the runs of schedules when `cron` says that they are due.
//!   `commands` runs those that have a command.
//! * `memory` limits the bodies that an account has in a node's memory.
//! * `contents` keeps requests and answers, in the format of `message`.
//! * `usage_events` runs on the leader too: it sends usage to the receiver outside of the cluster, if there is one.
//! * `notifications` runs on the leader too: it sends accounts their notifications.
//! * `webhook` sends callbacks, usage and notifications, to `public_address`es only. `egress` connects, perhaps through a proxy.

mod accept;
mod attempts;
mod awaited;
mod batch;
mod batch_results;
mod bundles;
mod commands;
mod config;
mod contents;
mod cron;
mod delay;
mod dispatcher;
mod egress;
mod ending;
mod entry;
mod error;
mod events;
mod instance_events;
mod intake;
mod memory;
mod message;
mod notifications;
mod pace;
mod public_address;
mod publish;
mod reading;
mod results;
mod scheduler;
mod slack;
mod start;
mod usage_events;
mod webhook;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Uri};
use muster_agent::commands::Commands;
use muster_api::ErrorCode;
use muster_consensus::Consensus;
use muster_controller::Controller;
use muster_controller::metering::Meter;
use muster_core::calls::{Call, CallId, Command, Content, KeyDigest, Outcome, Phase, WebhookSecret, Worker};
use muster_core::ids::{AccountName, FunctionName, Incarnation, InstanceId, NodeId};
use muster_core::{ClusterState, Command as Any};
use muster_gateway::Gateway;
use muster_identity::secrets::Secrets;
use muster_net::rpc::Router;
use muster_net::tasks::Tasks;
use muster_net::{Body, PeerClient};
use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::timeout;

pub use accept::Draft;
pub(crate) use awaited::IdempotentAnswer;
pub use batch_results::Settled;
pub use config::Callbacks;
pub use contents::Contents;
pub use cron::CronSchedule;
pub use entry::{answer_call, is_call, redirect_cancel, response, web_url};
pub use error::ContentError;
pub use instance_events::answer_instance_events;
pub use message::{AnswerHead, RequestHead};
pub use reading::{INVOCATIONS_PATH, LOOK_AGAIN_AFTER, no_invocation, parse_wait, state_of, status};
pub use usage_events::secret_headers;
pub use webhook::reveal;

use muster_problem::ApiError;
use muster_storage::blobs::Files;
use muster_util::random;

use attempts::Attempts;
use egress::Egress;
use memory::{LONG_WAIT, Memory, ReadError, SHORT_WAIT};
use message::decode;
use muster_util::turns::PerAccount;
use pace::Pace;

/// The largest body of a request and of an answer that is kept.
pub(crate) const BODY_MAX: usize = 6 << 20;
/// How long a client may take to send a request.
const RECEIVE_LIMIT: Duration = Duration::from_secs(60);
/// Callbacks of one account that this node sends at the same time. Each may block a thread while a name server does not
/// answer.
const DELIVERIES_PER_ACCOUNT: usize = 32;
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
        let status = self.head.status;
        let max_mib = BODY_MAX >> 20;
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
        _ if matches!(call.phase, Phase::Cancelled) => "it was cancelled".to_owned(),
        _ => "the function did not respond".to_owned(),
    }
}

fn answer_content(call: &Call) -> Option<&Content> {
    call.last.as_ref()?.answer.as_ref()
}

/// An answer, and its body if that is too large to be kept.
type AnswerWithStream = (CallResponse, Option<Body>);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Calls {
    own: Worker,
    pub consensus: Consensus,
    pub gateway: Arc<Gateway>,
    pub contents: Contents,
    pub attempts: Arc<Attempts>,
    /// The jobs that are about to become dead letters after an attempt on this node, each with its instance if it is a command. A slow
    /// receiver misses the oldest.
    pub died: broadcast::Sender<(CallId, Option<InstanceId>)>,
    commands: Commands,
    /// The nodes that do not respond to this one.
    silent: watch::Receiver<BTreeSet<NodeId>>,
    peers: PeerClient,
    last_id: Arc<Mutex<CallId>>,
    pace: Arc<Mutex<Pace>>,
    /// From this node's file.
    callbacks: Option<Callbacks>,
    egress: Egress,
    /// Requests that clients send.
    incoming: Memory,
    /// Batches that clients send. They are held while their items wait for `incoming`, so they must not use that up.
    batches: Memory,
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
        callbacks: Option<Callbacks>,
        incarnation: Incarnation,
        consensus: Consensus,
        gateway: Arc<Gateway>,
        peers: PeerClient,
        files: Option<Files>,
        (commands, silent): (Commands, watch::Receiver<BTreeSet<NodeId>>),
    ) -> Self {
        Calls {
            own: Worker { node: consensus.node(), incarnation },
            attempts: Arc::default(),
            died: broadcast::Sender::new(64),
            commands,
            silent,
            contents: Contents::new(consensus.clone(), peers.clone(), files),
            peers,
            last_id: Arc::new(Mutex::new(CallId(0))),
            consensus,
            gateway,
            callbacks,
            egress: Egress::new(Callbacks::default()),
            incoming: Memory::new(LONG_WAIT),
            batches: Memory::new(LONG_WAIT),
            running: Memory::new(SHORT_WAIT),
            answers: Memory::new(SHORT_WAIT),
            outgoing: Memory::new(LONG_WAIT),
            deliveries: PerAccount::new(DELIVERIES_PER_ACCOUNT),
            waiting: Arc::default(),
            pace: Arc::default(),
        }
    }

    /// Adds the endpoints at which other nodes store and read requests and responses.
    pub fn register(&self, router: &mut Router) {
        self.contents.blobs.register(router);
    }

    /// Starts the worker, and the tasks that act while this node leads.
    pub fn spawn(&self, controller: Controller, meter: Meter, secrets: Secrets, tasks: &Tasks) {
        let (reports, reported) = mpsc::unbounded_channel();
        tasks.spawn("async invocations", self.clone().work(reports));
        // Detached, because it may hold usage that is in no journal yet.
        tasks.spawn_detached("async results", self.clone().commit_results(meter, reported));
        // Separate tasks, because ending a lost call may have to read its request from another node.
        tasks.spawn("dispatcher", self.clone().dispatch(controller));
        tasks.spawn("lost invocations", self.clone().reclaim());
        tasks.spawn("abandoned attempts", self.clone().give_up_silent_hosts());
        tasks.spawn("schedules", self.clone().schedule());
        tasks.spawn("notifications", self.clone().send_notifications());
        tasks.spawn("usage export", self.clone().send_usage(secrets));
        self.contents.blobs.spawn(&self.contents, tasks);
    }

    /// Refuses a URL to which nothing would be sent, as far as that is known now.
    pub async fn check_receiver(&self, url: &str) -> Result<(), String> {
        let url: Uri = url.parse().map_err(|_| format!("`{url}` is not a URL"))?;
        self.egress().check(url.host().unwrap_or_default()).await
    }

    fn egress(&self) -> Egress {
        let of_cluster = || self.consensus.with_state(|state| state.settings.callbacks.value.map(Into::into));
        self.egress.with(self.callbacks.or_else(of_cluster).unwrap_or_default())
    }

    /// Greater than the earlier ids of this node in the same millisecond, so that the events of a batch sort by id.
    pub fn new_id(&self) -> CallId {
        let random = u128::from_le_bytes(random::bytes());
        let mut last = self.last_id.lock();
        *last = last.followed_by(self.consensus.now(), random);
        *last
    }

    /// Reads the body of a request. `sender`: the account whose memory it takes. `None` if the gateway has reserved some.
    pub(crate) async fn receive(
        &self,
        sender: Option<&AccountName>,
        body: axum::body::Body,
        max_bytes: usize,
    ) -> Result<Bytes, ApiError> {
        self.receive_into(&self.incoming, sender, body, max_bytes).await
    }

    async fn receive_into(
        &self,
        memory: &Memory,
        sender: Option<&AccountName>,
        mut body: axum::body::Body,
        max_bytes: usize,
    ) -> Result<Bytes, ApiError> {
        let identity = || sender.map(|account| self.consensus.with_state(|state| state.as_owner(account)));
        let admitted = identity();
        match timeout(RECEIVE_LIMIT, memory.read(sender, &mut body, max_bytes)).await {
            // The account was deleted meanwhile. A later one with its name would own the invocation.
            _ if identity() != admitted => Err(muster_core::Rejection::KeyRevoked.into()),
            Ok(Ok((body, false))) => Ok(body),
            Ok(Ok((_, true))) => Err(ApiError::TooLarge { max_bytes }),
            Ok(Err(ReadError::NoMemory(full))) => Err(ApiError::MemoryFull(full.to_string())),
            Ok(Err(ReadError::Body(_))) => {
                Err(ApiError::new(ErrorCode::BodyTruncated, "the body is truncated".into()))
            }
            Err(_elapsed) => Err(ApiError::TooSlow { limit: RECEIVE_LIMIT }),
        }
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
    ) -> Result<(RequestHead, Bytes), ContentError> {
        decode(&self.read(&call.request, reader, &self.outgoing).await?)
    }

    /// The last answer of a call, for an account that asks for it. `None` if there was none, or it could not be kept.
    pub async fn answer(
        &self,
        call: &Call,
        reader: &AccountName,
    ) -> Result<Option<CallResponse>, ContentError> {
        let Some(content) = answer_content(call) else { return Ok(None) };
        let (head, body) = decode(&self.read(content, reader, &self.outgoing).await?)?;
        Ok(Some(CallResponse { head, body }))
    }

    /// Reads a content into memory of an account.
    async fn read(
        &self,
        content: &Content,
        account: &AccountName,
        memory: &Memory,
    ) -> Result<Bytes, ContentError> {
        let length = usize::try_from(content.bytes()).unwrap_or(usize::MAX);
        let reserved = memory.reserve(account, length).await?;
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
