//! The HTTP server in every simulated container. It works for the `work_ms` of a request's query, and returns 200.
//!
//! Its connections are tasks in the node's process, so its work pauses and ends with that process.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use muster_core::ids::InstanceId;
use tokio::io::DuplexStream;
use tokio::time::sleep;

use crate::containers::Containers;

/// Serves one connection.
pub(crate) async fn serve(stream: DuplexStream, containers: Containers, instance: InstanceId) {
    let service = service_fn(move |request: Request<Incoming>| {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let work_ms = parameters.find_map(|parameter| parameter.strip_prefix("work_ms=")?.parse().ok());
        let running = containers.serve(instance);
        async move {
            sleep(Duration::from_millis(work_ms.unwrap_or(0))).await;
            drop(running);
            Ok::<_, Infallible>(Response::new("done".to_owned()))
        }
    });
    let _closed_or_broken = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}
