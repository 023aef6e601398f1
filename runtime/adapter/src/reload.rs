//! Starts a program again as soon as a request shows that it has ended, and keeps further requests away while it loads.
//!
//! Responses tell the node, which then waits at [`LOADED_PATH`]. A request that arrives before the node knows is returned.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, StatusCode};
use muster_api::ahead::{self, LOADED_PATH};
use muster_runtime::{Failure, IntoResponse, Request, Response, read_body};
use tokio::sync::watch;

use crate::INVOCATION_ID;
use crate::lines::BODY_MAX_BYTES;

pub(crate) const MAY_WAIT: HeaderName = HeaderName::from_static(ahead::MAY_WAIT);
pub(crate) const RAN: HeaderName = HeaderName::from_static(ahead::RAN);
pub(crate) const DIRECT: HeaderName = HeaderName::from_static(muster_lines::direct::HEADER);
const LOADING: HeaderName = HeaderName::from_static(ahead::LOADING);

pub(crate) trait Reload: Send + Sync + 'static {
    /// Whether a request would reach the program without waiting for a start.
    fn is_loaded(&self) -> bool;
    /// Starts the program unless it runs, and returns when it has loaded or ended.
    fn load(&self) -> impl Future<Output = ()> + Send;
    /// Starts the program too, if that is needed.
    fn respond(self: Arc<Self>, request: Request) -> impl Future<Output = Result<Response, Failure>> + Send;
}

pub(crate) struct Reloader<P> {
    program: Arc<P>,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Serving,
    Loading,
    /// If the program ends before its first request, it is broken. Until the node replaces the instance, each
    /// request starts it, and gets its error.
    Unproven,
}

impl<P: Reload> Reloader<P> {
    pub(crate) fn new(program: Arc<P>) -> Arc<Self> {
        Arc::new(Reloader { program, state: watch::Sender::new(State::Serving) })
    }

    pub(crate) async fn answer(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        let has = |name| request.headers().contains_key(name);
        if request.uri().path() == LOADED_PATH && !has(INVOCATION_ID) && !has(DIRECT) {
            self.reload();
            self.state.subscribe().wait_for(|state| *state != State::Loading).await?;
            let status =
                if self.program.is_loaded() { StatusCode::NO_CONTENT } else { StatusCode::BAD_GATEWAY };
            return Ok(status.into_response());
        }
        let mut response = if self.reload() && has(MAY_WAIT) {
            // Otherwise the connection may break before the node has read the response.
            read_body(request.into_body(), BODY_MAX_BYTES).await?;
            returned()
        } else {
            if !has(DIRECT) && self.program.is_loaded() && *self.state.borrow() == State::Unproven {
                self.state.send_replace(State::Serving);
            }
            Arc::clone(&self.program).respond(request).await?
        };
        if self.reload() {
            response.headers_mut().insert(LOADING, HeaderValue::from_static("1"))
        } else {
            response.headers_mut().remove(LOADING)
        };
        Ok(response)
    }

    /// Returns whether the program is loading.
    fn reload(self: &Arc<Self>) -> bool {
        if *self.state.borrow() == State::Serving && !self.program.is_loaded() {
            self.state.send_replace(State::Loading);
            let this = Arc::clone(self);
            tokio::spawn(async move {
                this.program.load().await;
                this.state.send_replace(State::Unproven);
            });
        }
        *self.state.borrow() == State::Loading
    }
}

/// The response to a request that the program has not seen, and never will.
pub(crate) fn returned() -> Response {
    let mut response = StatusCode::SERVICE_UNAVAILABLE.into_response();
    response.headers_mut().insert(RAN, HeaderValue::from_static(ahead::RETURNED));
    response
}
