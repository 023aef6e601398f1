//! A header on every answer under `/v1`: how much of the log this node had applied. A client that reads from another
//! node can tell from it whether that node has caught up.

use axum::extract::State;
use axum::response::Response;
use http::{HeaderName, HeaderValue};
use muster_api::headers;

use super::app::App;

/// Adds [`headers::APPLIED`]. The index is at least that of the state which the answer was made from.
pub(super) async fn show(State(app): State<App>, mut response: Response) -> Response {
    let index = HeaderValue::from(app.consensus.state().applied_index());
    response.headers_mut().insert(HeaderName::from_static(headers::APPLIED), index);
    response
}
