//! Answers the requests that the dashboard and the APIs of other platforms make for their callers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{Extensions, HeaderMap, StatusCode};
use muster_compat::{Backend, DryRun, Unavailable};
use muster_core::ClusterState;
use muster_identity::secrets::Purpose;
use muster_in_process::Api;
use muster_jobs::{answer_call, is_call};
use muster_net::ClientConnection;
use muster_problem::ApiError;
use tower::ServiceExt;

use super::ClientAddress;
use super::app::App;
use super::extract::caller_of;

pub(super) struct InProcess {
    pub(super) app: App,
    pub(super) api: Router,
}

impl InProcess {
    /// Looks again in the latest state if nothing is found: it may have been created through another node a moment ago.
    async fn find<T>(&self, look: impl Fn(&ClusterState) -> Option<T>) -> Result<Option<T>, Unavailable> {
        let consensus = &self.app.consensus;
        if let Some(found) = consensus.with_state(&look) {
            return Ok(Some(found));
        }
        consensus.linearize().await.map_err(|error| Unavailable(error.to_string()))?;
        Ok(consensus.with_state(look))
    }
}

#[async_trait::async_trait]
impl Api for InProcess {
    async fn answer(&self, mut request: Request) -> Response {
        // The caller's router has added its own parameters of the path.
        let from = std::mem::take(request.extensions_mut());
        let to = request.extensions_mut();
        from.get::<ClientAddress>().map(|address| to.insert(*address));
        from.get::<Arc<ClientConnection>>().map(|client| to.insert(Arc::clone(client)));
        let app = &self.app;
        let remote = SocketAddr::new(self.client_address(&from), 0);
        if is_call(&request) {
            return answer_call(&app.calls, request, remote).await.map(Body::new);
        }
        if !muster_gateway::is_invocation(&request) {
            return self.api.clone().oneshot(request).await.unwrap_or_else(|never| match never {});
        }
        let (head, body) = request.into_parts();
        if from.get::<DryRun>().is_some() {
            let admitted = app.gateway.admit_later(head, remote, &app.calls.new_id().to_string()).await;
            return admitted.map(|_| StatusCode::NO_CONTENT).into_response();
        }
        match to_bytes(body, usize::MAX).await {
            Ok(body) => {
                app.gateway.handle_whole(Request::from_parts(head, body), remote).await.map(Body::new)
            }
            Err(error) => ApiError::BadRequest(error.to_string()).into_response(),
        }
    }
}

#[async_trait::async_trait]
impl Backend for InProcess {
    async fn account(&self, key: &str) -> Result<Option<String>, Unavailable> {
        let now = self.app.consensus.now();
        self.find(|state| state.authenticate(key, now).ok().map(ToString::to_string)).await
    }

    async fn signing_key(&self, id: &str) -> Result<Option<String>, Unavailable> {
        let Ok(id) = id.parse() else { return Ok(None) };
        let Some(encrypted) = self.find(|state| state.accounts.key(id)?.encrypted.clone()).await? else {
            return Ok(None);
        };
        let key = self.app.secrets.decrypt(Purpose::SigningKey(id), &encrypted).await;
        key.map(Some).map_err(|error| Unavailable(error.to_string()))
    }

    async fn conversion_turn(&self, credentials: &HeaderMap) -> Result<Box<dyn Send>, Unavailable> {
        let caller = caller_of(&self.app, credentials).map_err(|error| Unavailable(error.to_string()))?;
        Ok(Box::new(self.app.pools.conversions.take(&caller.account).await))
    }

    fn client_address(&self, extensions: &Extensions) -> IpAddr {
        extensions.get::<ClientAddress>().map_or(Ipv4Addr::LOCALHOST.into(), |client| client.0)
    }

    fn is_https(&self) -> bool {
        self.app.dashboard.is_https
    }
}
