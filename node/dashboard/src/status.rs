//! The warnings about the cluster at the top of every page.

use axum::body::Body;
use http::{Request, StatusCode};
use maud::{Markup, html};
use muster_api::Cluster;

use crate::layout::live;
use crate::visitor::Visitor;

/// Empty while all is well.
pub(crate) async fn banner(visitor: &Visitor) -> Markup {
    let cluster: Option<Cluster> = visitor.get("/v1/cluster").await.ok();
    live("cluster", html! { @if let Some(cluster) = &cluster { (warnings(cluster)) } })
}

/// The banner of the sign-in page. Without a key, only `/readyz` can be read.
pub(crate) async fn public_banner(visitor: &Visitor) -> Markup {
    let Ok(request) = Request::get("/readyz").body(Body::empty()) else { return html! {} };
    let response = visitor.ask_any(request).await;
    html! {
        @if response.is_ok_and(|response| response.status() == StatusCode::SERVICE_UNAVAILABLE) {
            p.banner.bad role="alert" {
                strong { "No quorum." } " Only an existing API key can sign in, and nothing can be changed."
            }
        }
    }
}

/// "Tolerates 1 node failure."
pub(crate) fn tolerance(cluster: &Cluster) -> Markup {
    html! {
        @if let Some(count) = cluster.failures_tolerated {
            "Tolerates " (count) " node " (if count == 1 { "failure" } else { "failures" }) "."
        }
    }
}

fn warnings(cluster: &Cluster) -> Markup {
    let silence = cluster.silence();
    html! {
        @if !cluster.has_quorum() {
            p.banner.bad role="alert" {
                strong { "No quorum" } @if let Some(silence) = &silence { ": " (silence) } ". "
                "Nothing can be changed, and this page may be stale. " (tolerance(cluster))
            }
        } @else if let Some(silence) = &silence {
            p.banner role="status" { strong { "Degraded" } ": " (silence) ". " (tolerance(cluster)) }
        }
        @if cluster.paused {
            p.banner role="status" {
                strong { "Paused" } ": schedules, async invocations and callbacks wait for "
                code { "muster cluster resume" } "."
            }
        }
    }
}
