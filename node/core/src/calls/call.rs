//! One call: its sender, its request and its progress.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Assignment, CallId, KEEP_DEAD, KEEP_ENDED, KeyDigest, LIFETIME};
use crate::functions::Qualifier;
use crate::ids::{AccountName, FunctionName, Incarnation, KeyId, NodeId, PackageDigest, TenantId};
use crate::layout::Since;
use crate::references::Owner;
use crate::units::{Millis, Timestamp};

/// A request or an answer, as the nodes encode it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// At most [`INLINE_MAX`](super::INLINE_MAX) bytes.
    Inline(#[serde(with = "crate::layout::at_once")] Arc<[u8]>),
    /// A part of a file on the disks of a majority of the nodes.
    File { digest: PackageDigest, offset: u64, bytes: u64 },
}

impl Content {
    pub fn bytes(&self) -> u64 {
        match self {
            Content::Inline(bytes) => bytes.len() as u64,
            Content::File { bytes, .. } => *bytes,
        }
    }
}

impl fmt::Debug for Content {
    /// Without the bytes, which may contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Content::Inline(bytes) => write!(f, "Inline({} bytes)", bytes.len()),
            Content::File { digest, offset, bytes } => write!(f, "File({digest}, {bytes} bytes at {offset})"),
        }
    }
}

/// Why a call was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallKind {
    /// A request to `/async-function/`.
    Request,
    /// A request to `/function/` with an idempotency key. The client waits for the answer, so it starts at once and is
    /// tried only once.
    Awaited,
    /// Sends the answer of another call to a URL. The request contains the URL.
    Callback,
    /// Sends the answer of another call to another function.
    Destination,
    /// A schedule of the function, with the time at which it was due.
    Schedule { name: String, due: Timestamp },
    /// An event that a filter of the function selects.
    Event,
    /// Like `Request`, for a version or an alias that has its own settings for async invocations.
    Qualified(Qualifier),
    /// A broker's message from a [connector](crate::connectors), with the alias that it is for.
    Message(Option<Qualifier>),
}

/// A call as a node proposes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCall {
    pub id: CallId,
    /// The account that the call runs for and that is billed.
    pub account: AccountName,
    /// The called function. For a callback, the function whose answer is sent.
    pub function: FunctionName,
    pub kind: CallKind,
    pub request: Content,
    /// A second call with the same key is not accepted: its sender gets the id of the first.
    pub key: Option<KeyDigest>,
    /// The node that runs the call at once if the function has a free slot for it.
    pub worker: Option<Worker>,
    /// The length of the chain of calls whose answers led to this one.
    pub depth: u8,
    /// Calls with the same ordering key run one after the other.
    pub order: Option<KeyDigest>,
    /// The earliest time of its first attempt.
    #[serde(with = "Since::<3>")]
    pub not_before: Option<Timestamp>,
    /// The owner of `function` whom the sender has chosen. `None` before cluster version 9.
    #[serde(with = "Since::<9>")]
    pub recipient: Option<Owner>,
    /// The function whose instance has sent it, and which may read it.
    #[serde(with = "Since::<14>")]
    pub started_by: Option<FunctionName>,
    /// The tenant of `function` that gets the request.
    #[serde(with = "Since::<19>")]
    pub tenant: Option<TenantId>,
    /// The tenant whose instance has sent it. The other tenants of `started_by` may not read it.
    #[serde(with = "Since::<19>")]
    pub starter_tenant: Option<TenantId>,
    #[serde(with = "Since::<20>")]
    pub authority: Option<Authority>,
}

/// On whose word a call runs, besides that of its account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Authority {
    /// It was sent with a key of the call's account, or of `member`, who acted as that account.
    Key { id: KeyId, member: Option<AccountName> },
    /// It was sent with a team's key that this member had made.
    KeyOfTeam { id: KeyId, maker: AccountName },
    /// Someone who may redrive it has done so, and so answers for it.
    Redrive,
}

/// See [`NewCall::tenant`], [`NewCall::starter_tenant`] and [`NewCall::authority`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "CallTenants")]
pub struct Parties {
    receiver: Option<TenantId>,
    starter: Option<TenantId>,
    #[serde(with = "Since::<20>")]
    pub(super) authority: Option<Authority>,
}

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// The place of a call among those with the same ordering key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub(super) key: KeyDigest,
    /// Calls run in the order of their turns.
    pub(super) turn: u64,
}

/// The due time of a call that waits for other work to end: a call with the same ordering key, or an abandoned attempt.
pub const NOT_YET: Timestamp = Timestamp(u64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Waits for its next attempt, which begins at `due` or later. [`NOT_YET`]: waits for other work.
    Waiting {
        due: Timestamp,
    },
    Running {
        on: Worker,
        since: Timestamp,
    },
    Succeeded,
    /// The last attempt failed.
    Dead,
    Cancelled,
}

impl Phase {
    pub fn is_ended(self) -> bool {
        matches!(self, Phase::Succeeded | Phase::Dead | Phase::Cancelled)
    }
}

/// How the last attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub at: Timestamp,
    /// The status of the answer. `None` if there was none.
    pub status: Option<u16>,
    /// Why the attempt failed.
    pub problem: Option<String>,
    pub answer: Option<Content>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    pub account: AccountName,
    pub function: FunctionName,
    pub kind: CallKind,
    pub request: Content,
    pub key: Option<KeyDigest>,
    pub depth: u8,
    /// Whether the function may have got the request. Known of [`CallKind::Awaited`], and of jobs whose start is tracked.
    pub is_sent: bool,
    pub order: Option<Box<Order>>,
    pub accepted_at: Timestamp,
    /// No attempt begins after this time.
    pub deadline: Timestamp,
    pub phase: Phase,
    /// Attempts so far, including the present one. Reports about an earlier attempt are refused.
    pub attempts: u32,
    /// Attempts that do not count for `retry`: those before the call was sent again, and refused ones.
    pub attempts_before: u32,
    /// Attempts that Muster refused, so that the function did not get the request.
    pub refused: u32,
    /// The time that all attempts took together.
    pub run_time: Millis,
    /// Boxed, because most waiting calls have none, and every node has all calls in memory.
    pub last: Option<Box<Outcome>>,
    /// Calls that deliver the answer.
    pub follow_ups: Box<[CallId]>,
    /// When the call or its last attempt ended. Before that, the time of acceptance.
    pub ended_at: Timestamp,
    /// When a call that is due at [`NOT_YET`] may begin at the earliest.
    #[serde(with = "Since::<3>")]
    pub not_before: Timestamp,
    /// Whether it shares its instance with no other call, because an instance crashed during one of its attempts.
    #[serde(with = "Since::<3>")]
    pub runs_alone: bool,
    /// See [`NewCall::recipient`].
    #[serde(with = "Since::<9>")]
    pub recipient: Option<Box<Owner>>,
    #[serde(with = "Since::<10>")]
    pub assignment: Assignment,
    /// See [`NewCall::started_by`].
    #[serde(with = "Since::<14>")]
    pub started_by: Option<FunctionName>,
    #[serde(rename = "tenants", with = "Since::<19>")]
    pub(crate) parties: Option<Box<Parties>>,
}

impl Call {
    pub(super) fn new(new: &NewCall, now: Timestamp) -> Self {
        let not_before = new.not_before.unwrap_or_default();
        let parties = Parties {
            receiver: new.tenant.clone(),
            starter: new.starter_tenant.clone(),
            authority: new.authority.clone(),
        };
        Call {
            account: new.account.clone(),
            function: new.function.clone(),
            kind: new.kind.clone(),
            request: new.request.clone(),
            key: new.key,
            depth: new.depth,
            is_sent: false,
            order: new.order.map(|key| Box::new(Order { key, turn: 0 })),
            accepted_at: now,
            deadline: now.max(not_before) + LIFETIME,
            phase: Phase::Waiting { due: now },
            attempts: 0,
            attempts_before: 0,
            refused: 0,
            run_time: Millis::ZERO,
            last: None,
            follow_ups: Box::default(),
            ended_at: now,
            not_before,
            runs_alone: false,
            recipient: new.recipient.clone().map(Box::new),
            assignment: Assignment::Untracked,
            started_by: new.started_by.clone(),
            parties: (parties != Parties::default()).then(|| Box::new(parties)),
        }
    }

    /// See [`NewCall::tenant`].
    pub fn tenant(&self) -> Option<&TenantId> {
        self.parties.as_ref()?.receiver.as_ref()
    }

    /// See [`NewCall::starter_tenant`].
    pub fn starter_tenant(&self) -> Option<&TenantId> {
        self.parties.as_ref()?.starter.as_ref()
    }

    pub fn authority(&self) -> Option<&Authority> {
        self.parties.as_ref()?.authority.as_ref()
    }

    pub fn ordering_key(&self) -> Option<KeyDigest> {
        self.order.as_ref().map(|order| order.key)
    }

    /// Whether it invokes a function while no client waits.
    pub fn is_job(&self) -> bool {
        !matches!(self.kind, CallKind::Awaited | CallKind::Callback)
    }

    pub fn is_callback(&self) -> bool {
        self.kind == CallKind::Callback
    }

    /// Whether it failed, is kept, and can be sent again. A client that waited for the answer decides itself what to do.
    pub fn is_dead_letter(&self) -> bool {
        self.phase == Phase::Dead && self.kind != CallKind::Awaited
    }

    /// When it may begin, or when it is removed. `None` while it runs.
    pub(super) fn next_change(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::Waiting { due } => Some(due),
            Phase::Running { .. } => None,
            Phase::Dead if self.is_dead_letter() => Some(self.ended_at + KEEP_DEAD),
            Phase::Succeeded | Phase::Dead | Phase::Cancelled => Some(self.ended_at + KEEP_ENDED),
        }
    }

    /// Whether the call can wait in a block. Calls that are looked up before they are due cannot.
    pub(super) fn is_packable(&self) -> bool {
        self.phase.is_ended() || self.order.is_none() && !matches!(self.kind, CallKind::Schedule { .. })
    }

    /// Attempts that count for `retry`.
    pub fn tries(&self) -> u32 {
        self.attempts - self.attempts_before
    }

    pub(super) fn begin(&mut self, on: Worker, assignment: Assignment, now: Timestamp) {
        self.phase = Phase::Running { on, since: now };
        self.attempts += 1;
        if self.is_job() && assignment != Assignment::Untracked {
            self.is_sent = false;
            if !self.was_lost() {
                self.assignment = assignment;
            }
        }
    }

    /// The present attempt keeps its number, but does not count.
    pub(super) fn refund_attempt(&mut self) {
        self.attempts_before += 1;
        self.refused += 1;
    }

    /// The contents that the call keeps.
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        [Some(&self.request), self.last.as_ref().and_then(|last| last.answer.as_ref())].into_iter().flatten()
    }
}
