//! The listeners of a node that has no usable data. Each serves while some work lasts, and has closed its port afterwards.

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::response::IntoResponse;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use muster_api::{ErrorCode, InvocationState, PROBLEM_JSON, Problem};
use muster_core::ids::NodeId;
use muster_net::rpc::{Router, Server};
use muster_net::socket::listen;
use muster_net::{Body, Limits, ListenerTls, LogLimiter};
use muster_tls::{Authority, Credentials, PeerTls, Validity};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::listeners::public_tls;
use crate::open_files::OpenFiles;

/// No member has this id, so none takes this listener for a member's.
const NOBODY: NodeId = NodeId(0);
/// All responses are immediate, so open connections need not delay the node's start.
const GRACE: Duration = Duration::from_millis(200);

/// Tells a supervisor that the process is alive, and clients to try another node.
pub(super) async fn serve_clients<T>(config: &Config, work: impl Future<Output = T>) -> anyhow::Result<T> {
    let listener = listen(config.http.listen)?;
    let stop = CancellationToken::new();
    let limits = Limits { grace: GRACE, ..config.http.limits(OpenFiles::of_process()) };
    let handler = |request: Request<Incoming>, _| ready(respond(request.method(), request.uri().path()));
    Ok(during(work, muster_net::serve(listener, public_tls(config)?, handler, limits, stop.clone()), stop)
        .await)
}

/// Serves the anonymous endpoints of `router`.
pub(super) async fn serve_peers<T>(
    config: &Config,
    authority: &Authority,
    router: Router,
    work: impl Future<Output = T>,
) -> anyhow::Result<T> {
    let validity = Validity { now: SystemTime::now(), lasts: config.certificate_lasts() };
    let tls = ListenerTls::Peers(
        PeerTls::new(Credentials::issue(authority, NOBODY, validity)?)?,
        LogLimiter::default(),
    );
    let server = Server::new(Arc::new(router), LogLimiter::default(), |_| false);
    let listener = listen(config.peer.listen)?;
    let stop = CancellationToken::new();
    let limits = Limits { grace: GRACE, ..Limits::for_peers(OpenFiles::of_process().peer_connections()) };
    let handler = move |request, caller| server.handle(request, caller);
    Ok(during(work, muster_net::serve(listener, tls, handler, limits, stop.clone()), stop).await)
}

async fn during<T>(
    work: impl Future<Output = T>,
    serving: impl Future<Output = ()>,
    stop: CancellationToken,
) -> T {
    let working = async {
        let _stops_the_listener = stop.drop_guard();
        work.await
    };
    tokio::join!(working, serving).0
}

fn respond(method: &Method, path: &str) -> Response<Body> {
    if path == "/livez" {
        return "ok\n".into_response().map(Body::stream);
    }
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let code = ErrorCode::Unavailable;
    // Clients retry a read anyway, and anything else only if it has not started.
    let is_read = method == Method::GET && path.starts_with("/v1/");
    let id = (!is_read).then(|| format!("{:032x}", u128::from_le_bytes(muster_util::random::bytes())));
    let problem = Problem {
        invocation_id: id.clone(),
        invocation_state: (!is_read).then_some(InvocationState::NotStarted),
        ..Problem::new(
            code,
            "Service Unavailable",
            "this node's data is lost or wrong, and it waits to rebuild itself: see its log",
        )
    };
    let headers = [(header::CONTENT_TYPE, PROBLEM_JSON), (header::RETRY_AFTER, "1")];
    let id = id.map(|id| [(muster_api::headers::INVOCATION_ID, id)]);
    (status, headers, [code.header()], id, Json(problem)).into_response().map(Body::stream)
}
