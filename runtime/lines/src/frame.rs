//! The messages of a [direct connection](crate::direct): a prefix of little-endian numbers, a head, and the body as it is.
//!
//! | | prefix | head |
//! |---|---|---|
//! | request | id (8 bytes), lengths of head and body (4 each) | a line each for method, path, query, account, invocation id and every header |
//! | answer | id, microseconds (8 each), kind, lengths of head and body (4 each) | nothing, or `status` and `headers` as JSON |

use http::Response;

use crate::direct::ANSWER_MAX_BYTES;
use crate::message::{Kind, ProgramMessage};

pub const ANSWER_PREFIX_BYTES: usize = 28;

/// A request, for the handler. No text of it has a line break.
#[derive(Clone, Copy, Debug)]
pub struct CallFrame<'a> {
    pub method: &'a str,
    /// The path with its query.
    pub target: &'a str,
    /// Empty for an anonymous caller.
    pub account: &'a str,
    pub invocation: &'a str,
    pub body: &'a [u8],
}

#[derive(Clone, Copy, Debug)]
pub struct AnswerPrefix {
    pub id: u64,
    pub ran_us: u64,
    /// `None` if the adapter has the answer.
    pub kind: Option<Kind>,
    pub head_bytes: usize,
    pub body_bytes: usize,
}

impl CallFrame<'_> {
    /// Appends the frame. The names of `headers` are in lower case.
    pub fn write<'h>(
        self,
        id: u64,
        headers: impl Iterator<Item = (&'h str, &'h [u8])>,
        output: &mut Vec<u8>,
    ) {
        let length = |bytes: usize| u32::try_from(bytes).expect("requests are limited").to_le_bytes();
        output.extend_from_slice(&id.to_le_bytes());
        let head_length_at = output.len();
        output.extend_from_slice(&length(0));
        output.extend_from_slice(&length(self.body.len()));
        let head_at = output.len();
        let (path, query) = self.target.split_once('?').unwrap_or((self.target, ""));
        for line in [self.method, path, query, self.account, self.invocation] {
            output.extend_from_slice(line.as_bytes());
            output.push(b'\n');
        }
        headers.for_each(|(name, value)| {
            output.extend_from_slice(name.as_bytes());
            output.extend_from_slice(b": ");
            output.extend_from_slice(value);
            output.push(b'\n');
        });
        let head_length = length(output.len() - head_at);
        output[head_length_at..][..head_length.len()].copy_from_slice(&head_length);
        output.extend_from_slice(self.body);
    }
}

impl AnswerPrefix {
    /// `None` if the kind is unknown or the answer is too long.
    pub fn parse(prefix: &[u8; ANSWER_PREFIX_BYTES]) -> Option<Self> {
        let long = |at: usize| prefix[at..].first_chunk().copied().map(u64::from_le_bytes);
        let short = |at: usize| usize::try_from(u32::from_le_bytes(*prefix[at..].first_chunk()?)).ok();
        let kinds = [Some(Kind::Empty), Some(Kind::Text), Some(Kind::Json), Some(Kind::Bytes), None];
        let parsed = AnswerPrefix {
            id: long(0)?,
            ran_us: long(8)?,
            kind: *kinds.get(short(16)?)?,
            head_bytes: short(20)?,
            body_bytes: short(24)?,
        };
        (parsed.head_bytes.saturating_add(parsed.body_bytes) <= ANSWER_MAX_BYTES).then_some(parsed)
    }
}

/// The status and the headers of an answer, without `Content-Length`. `None` if they are invalid.
pub fn response_head(kind: Kind, head: &[u8]) -> Option<Response<()>> {
    let message: ProgramMessage =
        if head.is_empty() { ProgramMessage::default() } else { serde_json::from_slice(head).ok()? };
    message.into_head(kind).ok()
}
