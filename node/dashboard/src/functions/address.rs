//! Where a function is reached.

use http::request::Parts;
use maud::{Html, html};
use muster_api::{Cluster, Function, Route, TenantSource};

use crate::failure::Failure;
use crate::layout::copyable;
use crate::state::Dashboard;
use crate::visitor::Visitor;

/// The scheme and host of functions. No function is served under the dashboard's host name, so there it is a node's address.
async fn origin(dashboard: &Dashboard, visitor: &Visitor, request: &Parts) -> Result<String, Failure> {
    if let Some(origin) = dashboard.settings.origin_of_functions(&request.uri, &request.headers) {
        return Ok(origin);
    }
    let cluster: Cluster = visitor.get("/v1/cluster").await?;
    let node = cluster.nodes.iter().filter(|node| !node.address.is_empty()).min_by_key(|node| node.silent);
    let scheme = if dashboard.settings.is_https { "https" } else { "http" };
    // A customer is not told the addresses, and has got its URL with its key.
    Ok(node.map_or_else(|| "$MUSTER_URL".to_owned(), |node| format!("{scheme}://{}", node.address)))
}

/// The function's own host name if it has one, or else its path.
pub(super) async fn url(
    dashboard: &Dashboard,
    visitor: &Visitor,
    request: &Parts,
    function: &Function,
) -> Result<String, Failure> {
    Ok(match function.url.as_deref().and_then(|url| url.split('/').nth(2)) {
        Some(host) => dashboard.settings.origin_of_app(host, &request.uri, &request.headers) + "/",
        None => format!("{}/function/{}", origin(dashboard, visitor, request).await?, function.name),
    })
}

pub(super) fn section(url: &str, function: &Function) -> Html {
    if function.spec.is_worker() {
        return html! { p { "This is a worker. It gets no requests." } };
    }
    if function.spec.is_tcp() {
        let tunnel = format!("muster tunnel {}", function.name);
        return html! { div.panel.addresses { (copyable("Connect", &tunnel)) } };
    }

    let from = function.tenants.map(|tenants| tenants.from);
    let needs_key = !function.spec.is_open() || from.is_some();
    let key = if needs_key { "-H \"Authorization: Bearer $MUSTER_KEY\" " } else { "" };
    let tenant = if from == Some(TenantSource::Header) { "-H \"Muster-Tenant: example\" " } else { "" };
    html! {
        div.panel.addresses {
            (copyable("URL", url))
            @for route in &function.spec.routes { (copyable("Route", &of_route(route))) }
            (copyable("Try it", &format!("curl {key}{tenant}{url}")))
        }
    }
}

/// Without a scheme and port, which a proxy may decide.
pub(super) fn of_route(route: &Route) -> String {
    format!("{}{}", route.host, route.path)
}
