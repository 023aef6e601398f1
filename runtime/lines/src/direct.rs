//! A node's own connection to a built-in handler, which carries requests past the adapter.
//!
//! **Opening.** Once responses have offered it with [`HEADER`], the node asks the adapter for [`Step::Open`]. The adapter passes an
//! [`Offer`] to the handler, which listens for one connection and answers with its port.
//! The node connects, and sends the secret as its first line.
//!
//! **Requests** follow as [frames](crate::frame), without waiting for answers. Before the handler starts one, it takes a *ticket*:
//! it adds one to a counter that it shares with the adapter. If that fails, it starts nothing more from this connection. So the
//! adapter can stop the connection's requests at any time and knows which have started, even if the handler is blocked or dead.
//!
//! **Answers** are frames too. An exception, a generator's pieces, and an answer longer than [`ANSWER_MAX_BYTES`] go to the adapter
//! as lines, and their frame only says so.
//!
//! **Everything else is left to the adapter.** In these cases, or if an answer is invalid or the connection ends, the node asks
//! for [`Step::Resume`]. The adapter then responds as it would to the request itself.

use std::fmt;
use std::net::IpAddr;

use serde::Serialize;

/// Has a [`Step`] in a request to the adapter, and [`Opened`] in the response to [`Step::Open`]. On any other response,
/// it says that the handler takes a connection.
pub const HEADER: &str = "muster-direct";
/// Above all ids of the adapter's own requests, and low enough for the numbers of JavaScript.
pub const FIRST_ID: u64 = 1 << 48;
/// The node keeps answers in its own memory.
pub const ANSWER_MAX_BYTES: usize = 128 * 1024;

/// What a node asks of the adapter. If a step's request has not started, it is returned, and the connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Ends the previous connection, which must have no requests left.
    Open { secret: &'a str },
    /// Only asks whether the request has started. Then the response is 204.
    Withdraw { id: u64 },
    /// The body is the head of the answer if that is invalid. The response repeats `ran_us` as the request's duration, unless
    /// that is zero.
    Resume { id: u64, ran_us: u64 },
    /// The request has missed its time limit, so the handler is replaced.
    Expire { id: u64 },
    /// The connection to a replaced handler has no requests left, so the handler may be killed.
    Close,
    /// Interrupts an invocation, if the handler can. This also holds for one that has come through the adapter.
    Cancel { invocation: &'a str },
}

/// A line for the handler.
#[derive(Debug, Serialize)]
pub struct Offer<'a> {
    pub id: u64,
    pub listen: IpAddr,
    pub secret: &'a str,
    pub answer_max_bytes: usize,
}

/// Where the handler listens, and on which terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    pub port: u16,
    /// Requests are numbered from here. A stream of an earlier connection may still have a lower id.
    pub first_id: u64,
    /// How long the handler may take for a request.
    pub timeout_ms: u64,
}

impl<'a> Step<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(' ').unwrap_or((text, "")) {
            ("open", secret) => Some(Step::Open { secret }),
            ("withdraw", id) => Some(Step::Withdraw { id: id.parse().ok()? }),
            ("resume", numbers) => {
                let (id, ran_us) = numbers.split_once(' ')?;
                Some(Step::Resume { id: id.parse().ok()?, ran_us: ran_us.parse().ok()? })
            }
            ("expire", id) => Some(Step::Expire { id: id.parse().ok()? }),
            ("cancel", invocation) => Some(Step::Cancel { invocation }),
            ("close", "") => Some(Step::Close),
            _ => None,
        }
    }
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Open { secret } => write!(f, "open {secret}"),
            Step::Withdraw { id } => write!(f, "withdraw {id}"),
            Step::Resume { id, ran_us } => write!(f, "resume {id} {ran_us}"),
            Step::Expire { id } => write!(f, "expire {id}"),
            Step::Cancel { invocation } => write!(f, "cancel {invocation}"),
            Step::Close => f.write_str("close"),
        }
    }
}

impl Opened {
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ');
        Some(Opened {
            port: numbers.next()?.parse().ok()?,
            first_id: numbers.next()?.parse().ok()?,
            timeout_ms: numbers.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.port, self.first_id, self.timeout_ms)
    }
}
