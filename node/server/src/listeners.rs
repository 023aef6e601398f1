//! The two listeners of a node: the public one, and the one for other nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::extract::ConnectInfo;
use axum::response::IntoResponse;
use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use muster_admin::{App, ClientAddress};
use muster_api::{ErrorCode, InvocationState, Problem, headers};
use muster_core::version::FLOOR;
use muster_gateway::{Gateway, Refusal, Routing};
use muster_jobs::{answer_call, is_call, redirect_cancel};
use muster_net::{Body, Caller, Limits, ListenerTls, LogLimiter, with_lingering_close};
use muster_problem::ApiError;
use muster_tls::{PeerTls, PublicTls};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::config::Config;
use crate::open_files::OpenFiles;
use crate::services::Services;

/// Characters of a refused request's path in the log. A function's name has at most 64.
const LOGGED_PATH_MAX: usize = 80;

pub(crate) fn public_tls(config: &Config) -> anyhow::Result<ListenerTls> {
    if !config.is_https() {
        return Ok(ListenerTls::None);
    }
    let tls = match &config.http.tls {
        Some(files) => PublicTls::load(&files.certificate_file, &files.key_file),
        None => PublicTls::without_files(),
    };
    let tls = tls.context("cannot use the certificate of `http.tls`")?;
    if config.http.cluster_tls {
        crate::cluster_tls::begin(config, &tls)?;
    }
    Ok(ListenerTls::Public(tls))
}

pub(crate) async fn serve_peers(listener: TcpListener, tls: PeerTls, services: Services) {
    let Services { peer_server: server, peer_warnings, tasks, .. } = services;
    let tls = ListenerTls::Peers(tls, peer_warnings);
    let stop = tasks.stop_token();
    let handler = move |request: Request<Incoming>, caller: Caller| {
        let connection = Arc::clone(&caller.connection);
        let is_invocation = muster_gateway::is_for_gateway(&request);
        let responding = server.handle(request, caller);
        async move {
            connection.choose_thread(is_invocation).await;
            responding.await
        }
    };
    let limits = Limits::for_peers(OpenFiles::of_process().peer_connections());
    muster_net::serve(listener, tls, handler, limits, stop).await;
}

/// Serves invocations and the admin API on one port. Invocations do not pass through the admin API's router.
pub(crate) async fn serve_public(
    listener: TcpListener,
    tls: ListenerTls,
    gateway: Arc<Gateway>,
    app: App,
    limits: Limits,
    stop: CancellationToken,
) {
    let admin = muster_admin::router(app.clone());
    let service = Arc::new(PublicService { gateway, app, admin, log_limiter: LogLimiter::default() });
    let handler = move |request, caller| Arc::clone(&service).handle(request, caller);
    muster_net::serve(listener, tls, handler, limits, stop).await;
}

struct PublicService {
    gateway: Arc<Gateway>,
    app: App,
    admin: axum::Router,
    log_limiter: LogLimiter,
}

impl PublicService {
    async fn handle(self: Arc<Self>, mut request: Request<Incoming>, caller: Caller) -> Response<Body> {
        let PublicService { gateway, app, .. } = &*self;
        if !app.consensus.is_at_floor()
            && let Some(refusal) = refusal_below_floor(app, request.uri())
        {
            return refusal;
        }
        if muster_gateway::is_sign_in(&request) {
            return gateway.sign_in(&request.into_parts().0);
        }
        let is_dashboard = app.dashboard.is_own_host(request.uri(), request.headers());
        let routing = if is_dashboard { Routing::NoRoutes } else { gateway.route(&mut request) };
        redirect_cancel(&app.calls, &mut request);
        let uri = request.uri().clone();
        let remote = caller.address;
        let identified = app.identities.replace_token(request.headers_mut()).await;
        let is_call = is_call(&request);
        let is_invocation = muster_gateway::is_invocation(&request);
        caller.connection.choose_thread(is_invocation && !is_call).await;
        let refuse = |error: ApiError| error.into_response().map(Body::stream);
        let no_route = |headers: &HeaderMap, detail: &str| {
            let error = refuse(ApiError::new(ErrorCode::NoRoute, detail.into()));
            muster_gateway::page_if_navigation(headers, error, detail)
        };
        let mut response = if let Err(error) = identified {
            let response = refuse(error.into());
            if is_call || is_invocation {
                gateway.count_unattempted(request.method(), uri.path(), &response, Duration::ZERO);
            }
            response
        } else if routing == Routing::NoMatch {
            no_route(request.headers(), "no route of this host name matches the path")
        } else if (is_call || is_invocation) && is_dashboard {
            no_route(request.headers(), "functions are not served under the host name of the dashboard")
        } else if is_invocation && !is_call {
            gateway.handle(request, caller).await
        } else {
            // Boxed, so that invocations do not copy its large future.
            Box::pin(self.answer(request, caller)).await
        };
        if routing == Routing::App {
            muster_gateway::confine_cookies(response.headers_mut());
        }
        if !response.status().is_success() {
            self.note_refusal(&response, &uri, remote);
        }
        response
    }

    /// Answers a call in the background, or a request to the admin API.
    async fn answer(&self, mut request: Request<Incoming>, caller: Caller) -> Response<Body> {
        request.extensions_mut().insert(caller.connection);
        if is_call(&request) {
            let request = with_lingering_close(request).map(axum::body::Body::new);
            return answer_call(&self.app.calls, request, caller.address).await;
        }
        if request.method() == Method::OPTIONS && request.uri().path() == "*" {
            // Asks about the server as a whole (RFC 9110, section 9.3.7).
            return no_content();
        }
        let address = self.gateway.client_address(request.headers(), caller.address.ip());
        request.extensions_mut().insert(ClientAddress(address));
        request.extensions_mut().insert(ConnectInfo(caller.address));
        let Ok(response) = self.admin.clone().oneshot(with_lingering_close(request)).await;
        response.map(Body::stream)
    }

    /// Counts and logs the response if Muster has refused the caller.
    fn note_refusal(&self, response: &Response<Body>, uri: &Uri, remote: SocketAddr) {
        let is_from_function = response.headers().contains_key(headers::INSTANCE);
        let reason = response.status().canonical_reason().unwrap_or_default();
        if !is_from_function
            && self.gateway.metrics().count_refusal(response.status())
            && let Some(suppressed) = self.log_limiter.check(remote.ip(), None, reason)
        {
            let path = logged_path(uri);
            let status = response.status().as_u16();
            let why = response.extensions().get::<Refusal>().map(|refusal| refusal.0.as_str());
            tracing::warn!(%remote, path, status, why, suppressed, "a caller was refused at the public port");
        }
    }
}

/// `None` for the probe of liveness, and while this node knows no cluster, because it then has nothing to serve by older rules.
fn refusal_below_floor(app: &App, uri: &Uri) -> Option<Response<Body>> {
    if uri.path() == "/livez" || app.consensus.with_state(|state| state.cluster.is_none()) {
        return None;
    }
    let detail = format!(
        "this node's data has cluster version {}, and is served once a leader has raised that to {FLOOR}: start a majority of the \
         nodes with this release (docs/operations/upgrade.md)",
        app.consensus.version()
    );
    let mut problem = Problem::from(ApiError::new(ErrorCode::NoQuorum, detail));
    problem.invocation_state = Some(InvocationState::NotStarted);
    let mut response = problem.to_response().map(|body| Body::stream(axum::body::Body::from(body)));
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(1));
    Some(response)
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// The first two parts of a path. The rest may be long or contain a function's secrets.
fn logged_path(uri: &Uri) -> String {
    let parts: Vec<&str> = uri.path().split('/').take(3).collect();
    parts.join("/").chars().take(LOGGED_PATH_MAX).collect()
}
