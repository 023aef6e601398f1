//! Sends each event to the functions whose filters select it.

use axum::body::Body;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, Uri};
use muster_core::accounts::Action;
use muster_core::calls::{CallId, CallKind};
use muster_core::ids::{AccountName, FunctionName};
use muster_gateway::BackgroundRequest;
use muster_problem::ApiError;

use crate::events::{Event, EventError, read};
use crate::{BODY_MAX, Calls, Draft};

/// Copies of one event that are made at the same time.
const COPIES_MAX_BYTES: usize = 16 << 20;
const TOGETHER_MAX: usize = 1_000;

impl Calls {
    /// Reads the CloudEvents of a request, and accepts an async invocation for each function that selects one and that
    /// the account may invoke.
    pub async fn publish(
        &self,
        account: &AccountName,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Vec<CallId>, ApiError> {
        let body = self.receive(Some(account), body, BODY_MAX).await?;
        let events = read(headers, body).map_err(|error| match error {
            EventError::Malformed(problem) => ApiError::BadRequest(problem),
            EventError::Format(_) => ApiError::UnsupportedMedia(error.to_string()),
        })?;
        // A function may have been deployed through another node a moment ago.
        self.consensus.linearize().await?;
        let digest = |function: &FunctionName, key: &str| self.key_digest(account, function, key.as_bytes());
        let mut drafts = Vec::new();
        for event in events {
            for function in self.receivers(account, &event) {
                let key = format!("\0event {} {}", event.source(), event.id());
                drafts.push(Draft {
                    id: self.new_id(),
                    key: Some(digest(&function, &key)),
                    order: event.partition().map(|key| digest(&function, key)),
                    request: BackgroundRequest {
                        account: account.clone(),
                        callee: function.into(),
                        method: Method::POST,
                        target: Uri::from_static("/"),
                        headers: event.headers(),
                        is_anonymous: false,
                    },
                    body: event.data.clone(),
                    kind: CallKind::Event,
                    callback: None,
                    not_before: None,
                });
            }
        }
        // Many together, so that one log entry accepts them. But each receiver's copy of a large event needs memory.
        let largest = drafts.iter().map(|draft| draft.body.len()).max().unwrap_or_default();
        let together = (COPIES_MAX_BYTES / largest.max(1)).clamp(1, TOGETHER_MAX);
        // Two steps, so that events are proposed in their order even if a later one is stored sooner.
        let staged = stream::iter(drafts).map(|draft| self.stage(draft)).buffered(together);
        staged.map_ok(|staged| self.commit_staged(staged)).try_buffered(together).try_collect().await
    }

    fn receivers(&self, account: &AccountName, event: &Event) -> Vec<FunctionName> {
        self.consensus.with_state(|state| {
            let selects = |name: &FunctionName| {
                let function = state.functions.get(name.as_str());
                let filters = function.map(|function| function.current().spec.background.events.as_slice());
                let mut filters = filters.unwrap_or_default().iter();
                filters.any(|filter| filter.matches(event.source(), event.kind(), event.subject()))
            };
            let names = state.functions.iter().map(|(name, _)| name).filter(|name| selects(name));
            names.filter(|name| state.allows(account, Action::Invoke, name)).cloned().collect()
        })
    }
}
