//! One request on a [`Channel`], until the handler has answered or the adapter has taken it over.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use muster_api::ahead::PATIENCE;
use muster_lines::direct::Step;
use muster_lines::frame::response_head;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::ask;
use super::channel::{Answer, Channel};

pub(crate) struct DirectRequest {
    channel: Arc<Channel>,
    id: u64,
    sent_at: Instant,
    /// Whether it may still wait behind another request.
    is_behind: bool,
    answer: oneshot::Receiver<Answer>,
}

pub(crate) enum Reply {
    /// With the time that the handler says it has taken.
    Response(Response<Bytes>, Duration),
    /// The adapter responds to this step with this body.
    AtAdapter(Step<'static>, Bytes),
}

impl DirectRequest {
    /// `write` appends the frame for an id. `None` if the channel takes no more requests.
    pub(crate) fn send(
        channel: Arc<Channel>,
        now: Instant,
        is_behind: bool,
        write: impl FnOnce(u64, &mut Vec<u8>),
    ) -> Option<Self> {
        let (id, answer) = channel.send(write)?;
        Some(DirectRequest { channel, id, sent_at: now, is_behind, answer })
    }

    /// May be cancelled and called again, but not after it has returned.
    pub(crate) async fn reply(&mut self) -> Reply {
        let id = self.id;
        loop {
            let limit =
                if self.is_behind { PATIENCE } else { Duration::from_millis(self.channel.opened.timeout_ms) };
            match timeout_at(self.sent_at + limit, &mut self.answer).await {
                Ok(answer) => return reply_of(id, answer.ok()),
                Err(_elapsed) if self.is_behind => {}
                Err(_elapsed) => {
                    self.channel.retire();
                    return Reply::AtAdapter(Step::Expire { id }, Bytes::new());
                }
            }
            if let Some(reply) = Box::pin(self.withdraw()).await {
                return reply;
            }
            self.is_behind = false;
        }
    }

    /// Takes the request back unless it has started. `None` if the handler may still work on it.
    async fn withdraw(&mut self) -> Option<Reply> {
        let id = self.id;
        let asked = tokio::select! {
            biased;
            answer = &mut self.answer => return Some(reply_of(id, answer.ok())),
            asked = ask(self.channel.adapter, Step::Withdraw { id }) => asked,
        };
        matches!(asked, Ok((StatusCode::SERVICE_UNAVAILABLE, _))).then(|| {
            self.channel.retire();
            reply_of(id, None)
        })
    }
}

impl Drop for DirectRequest {
    fn drop(&mut self) {
        self.channel.leave();
    }
}

fn reply_of(id: u64, answer: Option<Answer>) -> Reply {
    let Some(Answer { prefix, content: mut body }) = answer else {
        return Reply::AtAdapter(Step::Resume { id, ran_us: 0 }, Bytes::new());
    };
    let head = body.split_to(prefix.head_bytes);
    match prefix.kind.and_then(|kind| response_head(kind, &head)) {
        Some(response) => Reply::Response(response.map(|()| body), Duration::from_micros(prefix.ran_us)),
        None => Reply::AtAdapter(Step::Resume { id, ran_us: prefix.ran_us.max(1) }, head),
    }
}
