//! `POST /events` with the key of an instance. All events go to the function that `sends_events_to` names, and no filter
//! is consulted. Those of a connector pass the [`Intake`] first.

use std::collections::BTreeSet;

use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response, StatusCode};
use muster_api::{ErrorCode, ProblemSubject};
use muster_core::ClusterState;
use muster_core::accounts::Action;
use muster_core::calls::CallKind;
use muster_core::functions::{Alias, Callee, Qualifier};
use muster_core::ids::{AccountName, AliasName, FunctionName};
use muster_core::instance_key::named_instance;
use muster_core::references::Owner;
use muster_gateway::{api_key, no_api_key};
use muster_net::Body;
use muster_problem::ApiError;
use muster_util::random;
use serde::Serialize;

use crate::Calls;
use crate::events::Event;
use crate::intake::{Batches, Intake};

/// A connector sends this if it understands [`Batches::Partial`]. Its empty batch asks whether it may begin to read.
const PARTIAL: &str = "muster-partial";
/// The alias of the target that gets a connector's messages.
const ALIAS: &str = "muster-alias";

/// The response of the public `/events`, and what only connectors get.
#[derive(Default, Serialize)]
struct Accepted {
    invocations: Vec<String>,
    /// It shows that this node has not ignored [`ALIAS`].
    #[serde(skip_serializing_if = "Option::is_none")]
    alias: Option<String>,
    /// What the connector's versions read. MQTT cannot list the subscriptions that they have left in a session.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    sources: BTreeSet<String>,
}

/// The function whose instance sends.
struct Sender {
    function: FunctionName,
    /// The account that pays.
    owner: AccountName,
    target: FunctionName,
    is_connector: bool,
}

/// Responds like the public `/events`.
pub async fn answer_instance_events(calls: &Calls, request: Request<axum::body::Body>) -> Response<Body> {
    let response = match publish(calls, request).await {
        Ok(accepted) => {
            let body = serde_json::to_vec(&accepted).expect("strings can be written as JSON");
            (StatusCode::ACCEPTED, [(CONTENT_TYPE, "application/json")], body).into_response()
        }
        Err(error) => error.into_response(),
    };
    response.map(Body::stream)
}

async fn publish(calls: &Calls, request: Request<axum::body::Body>) -> Result<Accepted, ApiError> {
    let (head, body) = request.into_parts();
    let consensus = &calls.consensus;
    let key = api_key(&head.headers)?.ok_or_else(|| ApiError::NoKey(no_api_key(&head.headers)))?;
    let sender = consensus.with_state(|state| Sender::with_key(state, &key))?;
    let mut events = calls.receive_events(&sender.owner, &head.headers, body).await?;
    let batches = if head.headers.contains_key(PARTIAL) { Batches::Partial } else { Batches::Whole };
    let asks_to_begin = batches == Batches::Partial && events.is_empty();
    let intake = Intake { calls, sender: &sender.owner, target: &sender.target, batches };
    let refusal = if sender.is_connector { intake.admit(&mut events).await? } else { None };

    // A node that is cut off may not know that the instance has been replaced, or that a grant was revoked.
    consensus.linearize().await?;
    let mut accepted = Accepted::default();
    let (recipient, alias) = consensus.with_state(|state| {
        state.calling_instance(&key)?;
        if asks_to_begin {
            if let Some(earlier) = named_instance(&key).and_then(|own| state.predecessor(own)) {
                return Err(ApiError::Conflict(format!(
                    "the earlier instance {earlier} has not stopped yet"
                )));
            }
            accepted.sources = state.connector_sources(&sender.function);
        }
        Ok((sender.recipient(state)?, sender.alias(state, &head.headers)?))
    })?;
    let (name, alias) = alias.unzip();
    accepted.alias = name.as_ref().map(ToString::to_string);
    let kind =
        if sender.is_connector { CallKind::Message(name.map(Qualifier::Alias)) } else { CallKind::Event };
    let receiver = |_: &Event| {
        let version = alias.as_ref().map(|alias| alias.version_of_call(random::id()));
        vec![(Callee { function: sender.target.clone(), version, tenant: None }, recipient.clone())]
    };
    let ids = calls.accept_events(&sender.owner, None, events, kind, receiver).await?;
    accepted.invocations = ids.iter().map(ToString::to_string).collect();
    refusal.map_or(Ok(accepted), Err)
}

impl Sender {
    fn with_key(state: &ClusterState, key: &str) -> Result<Sender, ApiError> {
        let instance = state.calling_instance(key)?;
        let Some(target) = instance.events_to else {
            let problem = "the instance may not send events: set `sends_events_to` in its function";
            return Err(ApiError::new(ErrorCode::NotDeclared, problem.to_owned()));
        };
        Ok(Sender {
            function: instance.function.clone(),
            owner: instance.owner.clone(),
            target: target.clone(),
            is_connector: state.is_connector(instance.function),
        })
    }

    /// The owner of the target, if it may get the events.
    fn recipient(&self, state: &ClusterState) -> Result<Owner, ApiError> {
        if let Some(problem) = state.target_problem(&self.function, &self.target) {
            return Err(ApiError::new(ErrorCode::OwnerChanged, problem));
        }
        let recipient =
            if state.may_invoke(&self.owner, &self.target) { state.owner_of(&self.target) } else { None };
        let recipient = recipient.ok_or_else(|| self.no_grant())?;
        if !state.allows_root(&self.owner, &self.target) {
            let problem = format!("events go to `/`, which is not in `allowed_paths` of `{}`", self.target);
            return Err(ApiError::new(ErrorCode::Forbidden, problem));
        }
        if state.tenancy(&self.target).is_some() {
            let problem = format!("`{}` has tenants, and an event names none", self.target);
            return Err(ApiError::new(ErrorCode::InvalidTenant, problem));
        }
        Ok(recipient)
    }

    fn alias(
        &self,
        state: &ClusterState,
        headers: &HeaderMap,
    ) -> Result<Option<(AliasName, Alias)>, ApiError> {
        let Some(name) = headers.get(ALIAS) else { return Ok(None) };
        if !self.is_connector {
            return Ok(None);
        }
        // The other versions of a public function may be private.
        if !state.allows(&self.owner, Action::Invoke, &self.target) {
            return Err(self.no_grant());
        }
        let name = name.to_str().unwrap_or_default();
        let target = &self.target;
        let found = AliasName::new(name).ok().and_then(|name| {
            let alias = state.functions.get(target.as_str())?.aliases().get(&name)?.clone();
            Some((name, alias))
        });
        found
            .map(Some)
            .ok_or_else(|| ApiError::new(ErrorCode::NoAlias, format!("`{target}` has no alias `{name}`")))
    }

    fn no_grant(&self) -> ApiError {
        let Sender { owner, target, .. } = self;
        let subject =
            ProblemSubject::default().with_account(owner).with_function(target).with_action("invoke");
        ApiError::caused_by(
            (ErrorCode::NoGrant, subject),
            format!("the account `{owner}` may not invoke `{target}`, or there is no such function"),
        )
    }
}
