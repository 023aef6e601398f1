//! Checks a caller again during a request that takes long.
//!
//! A node without a permission lease may not know of a revocation. Such a request then pauses until the lease is back, as it
//! is after an election, and otherwise ends with 503. Only a revocation that the node knows of ends it with 401.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use http_body_util::BodyExt;
use muster_api::ErrorCode;
use muster_core::Rejection;
use muster_core::accounts::Right;
use muster_net::{Body, BoxError};
use muster_problem::ApiError;
use tokio::time::{Instant, sleep};

use super::Caller;
use crate::app::App;

/// Enough for several elections, and well below the time after which clients and proxies give up on a silent connection.
pub(crate) const LEASE_WAIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// The key of a request, with its secret.
#[derive(Clone)]
pub(super) struct ShownKey(pub(super) Arc<str>);

impl std::fmt::Debug for ShownKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ShownKey").finish_non_exhaustive()
    }
}

impl Caller {
    pub(crate) async fn must_still_have_key(&self, app: &App) -> Result<(), ApiError> {
        wait_for_lease(app).await?;
        if self.has_key_locally(app) { Ok(()) } else { Err(Rejection::KeyRevoked.into()) }
    }

    pub(crate) async fn must_still_have(&self, right: Right, app: &App) -> Result<(), ApiError> {
        self.must_still_have_key(app).await?;
        app.consensus.with_state(|state| Caller::new(state, self.actor()))?.must_have(right)
    }

    /// Whether the caller still has its key as far as this node knows, which may have no quorum.
    pub(crate) fn has_key_locally(&self, app: &App) -> bool {
        let now = app.consensus.now();
        app.consensus.with_state(|state| {
            let is_accepted =
                self.shown_key.as_ref().is_none_or(|key| state.authenticate(&key.0, now).is_ok());
            is_accepted && self.is_valid(state)
        })
    }

    /// Like [`has_key_locally`](Self::has_key_locally), and whether it still has a right.
    pub(crate) fn has_locally(&self, right: Right, app: &App) -> bool {
        self.has_key_locally(app)
            && app.consensus.with_state(|state| state.accounts.has(&self.account, right))
    }
}

/// Returns once this node knows of every revocation that was acknowledged.
pub(crate) async fn wait_for_lease(app: &App) -> Result<(), ApiError> {
    let deadline = Instant::now() + LEASE_WAIT;
    while !app.consensus.holds_lease() {
        if Instant::now() >= deadline || app.stop.is_cancelled() {
            let detail =
                "this node has not heard from a leader lately and cannot check permissions: try again";
            return Err(ApiError::new(ErrorCode::NoLease, detail.to_owned()));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// Holds each chunk of a response back until this node has a lease. So a local check of the caller that follows is current.
pub(crate) fn while_leased(app: App, body: Body) -> Body {
    Body::from_chunks(body.into_data_stream().then(move |chunk| {
        let app = app.clone();
        async move { wait_for_lease(&app).await.map_err(BoxError::from).and(chunk) }
    }))
}
