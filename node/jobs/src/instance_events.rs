//! `POST /events` with the key of an instance. All events go to the function that `sends_events_to` names, and no filter
//! is consulted.

use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response, StatusCode};
use muster_api::{ErrorCode, ProblemSubject};
use muster_core::calls::CallId;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::references::Owner;
use muster_gateway::{api_key, no_api_key};
use muster_net::Body;
use muster_problem::ApiError;

use crate::Calls;

/// Responds like the public `/events`.
pub async fn answer_instance_events(calls: &Calls, request: Request<axum::body::Body>) -> Response<Body> {
    let response = match publish(calls, request).await {
        Ok(accepted) => {
            let invocations = accepted.iter().map(ToString::to_string).collect();
            let body = serde_json::to_vec(&muster_api::Deliveries { invocations });
            let body = body.expect("strings can be written as JSON");
            (StatusCode::ACCEPTED, [(CONTENT_TYPE, "application/json")], body).into_response()
        }
        Err(error) => error.into_response(),
    };
    response.map(Body::stream)
}

async fn publish(calls: &Calls, request: Request<axum::body::Body>) -> Result<Vec<CallId>, ApiError> {
    let (head, body) = request.into_parts();
    let (owner, _) = authorize(calls, &head.headers)?;
    let events = calls.receive_events(&owner, &head.headers, body).await?;
    // A node that is cut off may not know that the instance has been replaced, or that a grant was revoked.
    calls.consensus.linearize().await?;
    let (owner, target) = authorize(calls, &head.headers)?;
    calls.accept_events(&owner, events, |_| vec![target.clone()]).await
}

/// The account that pays, and the function that gets the events with its owner.
fn authorize(calls: &Calls, headers: &HeaderMap) -> Result<(AccountName, (FunctionName, Owner)), ApiError> {
    let key = api_key(headers)?.ok_or_else(|| ApiError::NoKey(no_api_key(headers)))?;
    calls.consensus.with_state(|state| {
        let instance = state.calling_instance(&key)?;
        let owner = instance.owner;
        let Some(target) = instance.events_to else {
            let problem = "the instance may not send events: set `sends_events_to` in its function";
            return Err(ApiError::new(ErrorCode::NotDeclared, problem.to_owned()));
        };
        if let Some(problem) = state.target_problem(instance.function, target) {
            return Err(ApiError::new(ErrorCode::OwnerChanged, problem));
        }
        let Some(recipient) = state.owner_of(target).filter(|_| state.may_invoke(owner, target)) else {
            let subject =
                ProblemSubject::default().with_account(owner).with_function(target).with_action("invoke");
            return Err(ApiError::caused_by(
                (ErrorCode::NoGrant, subject),
                format!("the account `{owner}` may not invoke `{target}`, or there is no such function"),
            ));
        };
        Ok((owner.clone(), (target.clone(), recipient)))
    })
}
