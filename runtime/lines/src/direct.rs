//! A node's own connection to a serial built-in handler, which carries short requests past the adapter.
//!
//! **Opening.** The node asks the adapter for [`Step::Open`]. The adapter passes an [`Offer`] to the handler, which listens for one
//! connection and answers with its port. The node connects, and sends the secret as its first line.
//!
//! **Requests** follow without waiting for answers, numbered from [`FIRST_ID`]. Before the handler starts one, it takes a *ticket*:
//! it adds one to a counter that it shares with the adapter. If that fails, it starts nothing more from this connection. So the
//! adapter can stop the connection's requests at any time and knows which have started, even if the handler is blocked or dead.
//!
//! **Answers** are lines of the form `ID MICROSECONDS JSON`. One that is longer than [`ANSWER_MAX_BYTES`] goes to the adapter
//! instead, and its line has no JSON.
//!
//! **Everything else is left to the adapter.** If an answer is late, long, invalid or an error, or the connection ends, the node asks
//! for [`Step::Resume`]. The adapter then responds as it would to the request itself.

use std::fmt;
use std::net::IpAddr;

use serde::Serialize;

/// Has a [`Step`] in a request to the adapter, and the handler's port in the response to [`Step::Open`].
pub const HEADER: &str = "muster-direct";
/// Above all ids of the adapter's own requests, and low enough for the numbers of JavaScript.
pub const FIRST_ID: u64 = 1 << 48;
/// The node keeps answers in its own memory.
pub const ANSWER_MAX_BYTES: usize = 128 * 1024;

/// What a node asks of the adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Ends the previous connection, which must have no requests left.
    Open { secret: &'a str },
    /// The body is the answer if the node has one. If the request has not started, it is returned, and the connection ends.
    /// The response repeats `ran_us` as the request's duration, unless that is zero.
    Resume { id: u64, ran_us: u64 },
}

/// A line for the handler.
#[derive(Debug, Serialize)]
pub struct Offer<'a> {
    pub id: u64,
    pub listen: IpAddr,
    pub secret: &'a str,
    pub answer_max_bytes: usize,
}

impl<'a> Step<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(' ')? {
            ("open", secret) => Some(Step::Open { secret }),
            ("resume", numbers) => {
                let (id, ran_us) = numbers.split_once(' ')?;
                Some(Step::Resume { id: id.parse().ok()?, ran_us: ran_us.parse().ok()? })
            }
            _ => None,
        }
    }
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Open { secret } => write!(f, "open {secret}"),
            Step::Resume { id, ran_us } => write!(f, "resume {id} {ran_us}"),
        }
    }
}
