//! The messages between gateways.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use muster_core::functions::{Callee, UsageDurability};
use muster_core::ids::{AccountName, FunctionName, KeyId, TenantId};
use muster_core::plans::Decimal;
use muster_net::rpc::{Codec, Endpoint};
use serde::{Deserialize, Serialize};

use crate::instance::jobs::TimedJob;

/// A long poll for slots. The response has no tokens if no slot became free in time.
pub(crate) const REQUEST_SLOTS: Endpoint<SlotRequest, SlotResponse> =
    Endpoint::new("/peer/gateway/slots", MESSAGE_MAX_BYTES, Codec::json(), Codec::json());
/// Returns unused slots.
pub(crate) const RELEASE_SLOTS: Endpoint<SlotTokens, ()> =
    Endpoint::new("/peer/gateway/release", MESSAGE_MAX_BYTES, Codec::json(), Codec::EMPTY);
/// Followed by a token, or [`ANY_SLOT`], and the path for the function. Not an [`Endpoint`], because an invocation keeps
/// its method and headers, and streams its bodies.
pub(crate) const INVOKE_PATH: &str = "/peer/gateway/invoke/";
/// In place of a token: run the invocation if a slot is free and the queue is empty, otherwise refuse it. With
/// [`Envelope::wait_key`] it may wait briefly first.
pub(crate) const ANY_SLOT: &str = "any";

/// The largest message, except for bodies of invocations.
pub(crate) const MESSAGE_MAX_BYTES: usize = 64 * 1024;
/// Slots that are granted at a time.
pub(crate) const SLOTS_MAX: u32 = 64;

/// Asks a node for slots of its instances.
#[derive(Serialize, Deserialize)]
pub(crate) struct SlotRequest {
    pub(crate) callee: Callee,
    /// The account whose requests wait. Slots are granted to accounts in turn.
    pub(crate) account: AccountName,
    /// How many they are.
    #[serde(rename = "want")]
    pub(crate) slots: u32,
    /// How long to wait for a free slot.
    pub(crate) wait_ms: u64,
    /// How long its oldest request has been queued.
    pub(crate) waited_us: u64,
    /// Whether their queue is cut for overload.
    #[serde(default)]
    pub(crate) is_cut: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SlotTokens {
    pub(crate) tokens: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SlotResponse {
    pub(crate) tokens: Vec<String>,
    #[serde(default)]
    pub(crate) queue: HostQueue,
}

/// What a host knows about the queue of the whole cluster.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct HostQueue {
    /// Always zero. Release 1.2 decodes the field.
    pub(crate) waiting: u32,
    /// Whether the host, or a node that polls it, cuts the account's queue.
    pub(crate) is_cut: bool,
    /// The host's instances that wait for a slot of their own function.
    #[serde(default)]
    pub(crate) blocked: u32,
    /// Whether one of them is loading its program again.
    #[serde(default)]
    pub(crate) is_loading: bool,
}

/// Describes an attempt to the node that runs it, as JSON in the header
/// [`PEER_INVOCATION`](crate::headers::PEER_INVOCATION).
#[derive(Serialize, Deserialize)]
pub(crate) struct Envelope<'a> {
    #[serde(borrow)]
    pub(crate) invocation: Cow<'a, str>,
    pub(crate) account: AccountName,
    pub(crate) is_anonymous: bool,
    pub(crate) function: FunctionName,
    pub(crate) durability: UsageDurability,
    pub(crate) may_retry: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waited_us: Option<u64>,
    pub(crate) left_ms: u64,
    /// The version that the request names. `None`: the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_result_kept: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<TimedJob>,
    /// Set if the request may wait at the host: the caller's key, which the host checks after the wait. `NO_KEY` if the caller
    /// is anonymous.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait_key: Option<KeyId>,
    /// What the host must reserve of the account's budget or credit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cost: Option<Decimal>,
    /// The longest pause of the response, which replaces `left_ms` once that has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stream_idle_us: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_for_account: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<TenantId>,
}

/// Identifies a slot that a node has promised to another. Random, so that tokens cannot be guessed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Token(u128);

impl Token {
    pub(crate) fn random() -> Self {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the system's random generator works");
        Token(u128::from_le_bytes(bytes))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for Token {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Token)
    }
}

/// Whole microseconds.
pub(crate) fn as_us(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
