//! Sends a person who has signed in back to the private app that they came from.

use axum::extract::{Query, State};
use axum::response::Redirect;
use http::{HeaderMap, Method, Uri};
use muster_api::{BeginVisit, BegunVisit};

use crate::failure::Failure;
use crate::state::Dashboard;
use crate::visitor::{Visitor, parse};

pub(crate) const PATH: &str = "/ui/open";

pub(crate) async fn open(
    State(dashboard): State<Dashboard>,
    uri: Uri,
    headers: HeaderMap,
    visitor: Visitor,
    Query(visit): Query<BeginVisit>,
) -> Result<Redirect, Failure> {
    if !visit.host.ends_with(".localhost") && !visitor.is_https {
        return Err(Failure::NeedsHttps);
    }
    // The API refuses a host that serves no function. The link has no say in the scheme and the port.
    let begun: BegunVisit = parse(&visitor.in_person().send(Method::POST, "/v1/visits", &visit).await?)?;
    Ok(Redirect::to(&(dashboard.settings.origin_of_app(&visit.host, &uri, &headers) + &begun.location)))
}
