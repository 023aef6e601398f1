//! Sends each event to the functions whose filters select it, or to the one that its sender is bound to.

use std::collections::BTreeMap;

use axum::body::Body;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, Method, Uri};
use muster_core::Actor;
use muster_core::calls::{Authority, CallId, CallKind, KeyDigest};
use muster_core::functions::Callee;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::references::Owner;
use muster_gateway::BackgroundRequest;
use muster_problem::ApiError;

use crate::accept::Staged;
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
        actor: &Actor,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Vec<CallId>, ApiError> {
        let account = &actor.account;
        let authority = self.consensus.with_state(|state| state.authority_of(actor));
        let events = self.receive_events(account, headers, body).await?;
        // A function may have been deployed through another node a moment ago.
        self.consensus.linearize().await?;
        self.accept_events(account, authority, events, CallKind::Event, |event| {
            self.receivers(account, event)
        })
        .await
    }

    pub(crate) async fn receive_events(
        &self,
        account: &AccountName,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Vec<Event>, ApiError> {
        read(headers, self.receive(Some(account), body, BODY_MAX).await?).map_err(|error| match error {
            EventError::Malformed(problem) => ApiError::BadRequest(problem),
            EventError::Format(_) => ApiError::UnsupportedMedia(error.to_string()),
        })
    }

    /// After an error, some events may have been accepted, but none without the earlier ones that have its ordering key.
    /// So the sender keeps their order if it repeats the request.
    pub(crate) async fn accept_events(
        &self,
        account: &AccountName,
        authority: Option<Authority>,
        events: Vec<Event>,
        kind: CallKind,
        receivers: impl Fn(&Event) -> Vec<(Callee, Owner)>,
    ) -> Result<Vec<CallId>, ApiError> {
        let digest = |function: &FunctionName, key: &str| self.key_digest(account, function, key.as_bytes());
        let mut drafts = Vec::new();
        for event in events {
            for (callee, recipient) in receivers(&event) {
                let mut headers = event.headers();
                if matches!(kind, CallKind::Message(_)) {
                    headers.extend(event.compression().map(|coding| (CONTENT_ENCODING, coding)));
                }
                drafts.push(Draft {
                    starter: None,
                    authority: authority.clone(),
                    id: self.new_id(),
                    key: Some(self.event_key(account, &callee.function, &event)),
                    order: event.partition().map(|key| digest(&callee.function, key)),
                    request: BackgroundRequest {
                        account: account.clone(),
                        callee,
                        recipient,
                        method: Method::POST,
                        target: Uri::from_static("/"),
                        headers,
                        is_anonymous: false,
                    },
                    body: event.data.clone(),
                    kind: kind.clone(),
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
        let mut last_by_order = BTreeMap::new();
        let commit = |staged: Staged| {
            let keys = match &staged {
                Staged::New { call, .. } => call.order.zip(call.key),
                _ => None,
            };
            self.commit_staged(staged, keys.and_then(|(order, key)| last_by_order.insert(order, key)))
        };
        staged.map_ok(commit).try_buffered(together).try_collect().await
    }

    /// The idempotency key of an event.
    pub(crate) fn event_key(
        &self,
        account: &AccountName,
        function: &FunctionName,
        event: &Event,
    ) -> KeyDigest {
        self.key_digest(account, function, format!("\0event {} {}", event.source(), event.id()).as_bytes())
    }

    fn receivers(&self, account: &AccountName, event: &Event) -> Vec<(Callee, Owner)> {
        self.consensus.with_state(|state| {
            let selects = |name: &FunctionName| {
                let function = state.functions.get(name.as_str());
                let filters = function.map(|function| function.current().spec.background.events.as_slice());
                let mut filters = filters.unwrap_or_default().iter();
                filters.any(|filter| filter.matches(event.source(), event.kind(), event.subject()))
            };
            let names = state.functions.iter().map(|(name, _)| name).filter(|name| selects(name));
            let allowed = names.filter(|name| state.may_get_events(name, account));
            allowed.filter_map(|name| Some((name.clone().into(), state.owner_of(name)?))).collect()
        })
    }
}
