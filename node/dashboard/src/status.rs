//! The gravest problem of the cluster, at the top of every page.

use axum::body::Body;
use http::Request;
use maud::{Html, html};
use muster_api::{Cluster, ErrorCode};

use crate::failure::Failure;
use crate::layout::{live, page};
use crate::visitor::Visitor;

/// The nodes that a page may offer when it has lost its own.
const ADDRESSES_MAX: usize = 5;

/// What a page without live parts polls.
pub(crate) async fn show(visitor: Visitor) -> Result<Html, Failure> {
    Ok(page(&visitor, "", "Status", html! {}).await)
}

/// Empty while all is well, and for a customer.
pub(crate) async fn banner(visitor: &Visitor) -> Html {
    let status: Option<Cluster> =
        if visitor.is_customer() { None } else { visitor.get("/v1/cluster").await.ok() };
    let addresses = status.iter().flat_map(|status| &status.nodes).filter(|node| !node.silent);
    let addresses: Vec<&str> = addresses.map(|node| node.address.as_str()).take(ADDRESSES_MAX).collect();
    live(
        "cluster",
        html! {
            span hidden data-nodes=(addresses.join(" ")) {}
            @if let Some(status) = &status { (gravest_problem(status)) }
        },
    )
}

/// The banner of the sign-in page. Without a key, only `/readyz` can be read.
pub(crate) async fn public_banner(visitor: &Visitor) -> Html {
    let Ok(request) = Request::get("/readyz").body(Body::empty()) else { return html! {} };
    let response = visitor.client.forward(request).await;
    let (header, no_quorum) = ErrorCode::NoQuorum.header();
    html! {
        @if response.headers().get(header).is_some_and(|code| code == no_quorum) {
            p.banner.bad role="alert" {
                strong { "No quorum." } " Only an existing API key can sign in, and nothing can be changed."
            }
        }
    }
}

/// "Tolerates 1 node failure."
pub(crate) fn tolerance(cluster: &Cluster) -> Html {
    html! {
        @if let Some(count) = cluster.failures_tolerated {
            "Tolerates " (count) " node " (if count == 1 { "failure" } else { "failures" }) "."
        }
    }
}

/// The problems of functions and accounts are left to the overview, because they do not concern every page.
fn gravest_problem(cluster: &Cluster) -> Html {
    let gravest = cluster.problems.iter().find(|problem| problem.account.is_none());
    html! {
        @if !cluster.has_quorum() {
            p.banner.bad role="alert" {
                strong { "No quorum" } @if let Some(silence) = cluster.silence() { ": " (silence) } ". "
                "Nothing can be changed, and this page may be stale. " (tolerance(cluster))
            }
        } @else if let Some(problem) = gravest {
            @if problem.failing {
                p.banner.bad role="alert" { strong { "Unhealthy" } ": " (problem.message) }
            } @else {
                p.banner.warn role="status" { strong { "Degraded" } ": " (problem.message) }
            }
        }
    }
}
