//! Says where a deployed function is reached.

use std::time::{Duration, Instant};

use muster_client::Client;
use muster_client::api::{FunctionSpec, Protocol, TenantSource};

use super::DeployedFunction;
use crate::context::Context;
use crate::human::duration;
use crate::output::note;
use crate::shell::quoted;

/// An order usually takes a few seconds.
const CERTIFICATE_WAIT_MAX: Duration = Duration::from_secs(60);
/// Within this time, every node also serves a certificate that the cluster has stored.
const CERTIFICATE_POLL: Duration = Duration::from_secs(1);

/// The URL that a node has named. It does not know of a proxy that ends TLS without saying so.
pub(super) fn as_reached(client: &Client, url: String) -> String {
    if client.node().starts_with("https://") { url.replacen("http://", "https://", 1) } else { url }
}

/// Tells people what to open in a browser, once that works.
pub(super) async fn announce(client: &Client, deployed: &DeployedFunction) {
    let DeployedFunction { url, app_url, spec, .. } = deployed;
    if spec.is_worker() {
        return;
    }
    if spec.is_tcp() {
        note("it takes TCP connections from the functions that list it in `services`, and from tunnels");
        return;
    }
    if let Some(rest) = app_url.as_ref().and_then(|url| url.strip_prefix("https://"))
        && let Some(why) = missing_certificate(client, rest.split([':', '/']).next().unwrap_or(rest)).await
    {
        note(&format!(
            "warning: its host name has no certificate yet: {why}\n  `muster domains` shows the progress"
        ));
    }
    note(&format!("it is served at {}", app_url.clone().unwrap_or_else(|| format!("{url}/"))));
    for route in &spec.routes {
        note(&format!("  and at its route {}{}", route.host, route.path));
    }
    if app_url.is_none() && spec.routes.is_empty() && spec.protocol == Protocol::Http {
        note(
            "  links that begin with / leave the app there: it needs a route, or `http.apps_domain` on the nodes",
        );
    }
    if spec.tenants.is_some() {
        return announce_tenants(spec);
    }
    if !spec.public_paths.is_empty() {
        note(&format!("  anyone can request {}", spec.public_paths.join(", ")));
    }
    let signed_paths = spec.webhook.as_ref().and_then(|webhook| webhook.paths.as_ref());
    if let Some(paths) = signed_paths {
        note(&format!("  requests for {} need the webhook's signature or an API key", paths.join(", ")));
    }
    if spec.webhook.is_some() && signed_paths.is_none() {
        note("  requests need the webhook's signature or an API key");
    } else if !spec.public && (app_url.is_some() || !spec.routes.is_empty()) {
        note(
            "  programs need an API key, and browsers sign in: `muster grant` admits an account, and --public everyone",
        );
    } else if !spec.public {
        note("  requests need an API key, which a browser does not send: --public admits everyone");
    }
}

/// Names the host of each accessory that has one.
pub(super) async fn announce_accessories(client: &Client, deployed: &DeployedFunction) {
    for (key, _) in deployed.spec.accessories.iter().filter(|(_, accessory)| accessory.publish.is_some()) {
        let name = format!("{}-{key}", deployed.name);
        let Ok(function) = client.function(&name).await else { continue };
        let url = function
            .url
            .map_or_else(|| format!("{}/function/{name}/", client.node()), |url| as_reached(client, url));
        let who = if function.spec.public { "everyone" } else { "those who manage the app" };
        note(&format!("`{name}` is served at {url} to {who}"));
    }
}

fn announce_tenants(spec: &FunctionSpec) {
    note(if needs_tenant_header(spec) {
        "  each request needs an API key, and names its tenant in the header `Muster-Tenant`"
    } else {
        "  each account is a tenant with an instance of its own: `muster grant` admits one"
    });
    if spec.scaling.max == 1 {
        note("  with `scaling.max = 1`, only one tenant runs at a time");
    }
    if let Some(idle_ms) = spec.tenants.and_then(|tenants| tenants.delete_after_ms) {
        note(&format!(
            "  it deletes the tenants that are unused for {}, with their files",
            duration(idle_ms)
        ));
    }
}

fn needs_tenant_header(spec: &FunctionSpec) -> bool {
    spec.tenants.is_some_and(|tenants| tenants.from == TenantSource::Header)
}

/// Commands that try the function, to paste into a shell.
pub(super) fn how_to_call(context: &Context, deployed: &DeployedFunction) -> String {
    let DeployedFunction { name, url, app_url, spec, .. } = deployed;
    if spec.is_worker() {
        return context.access.muster(&format!("logs {name}"));
    }
    if spec.is_tcp() {
        return context.access.muster(&format!("tunnel {name}"));
    }
    let ca = context
        .options
        .ca_file
        .as_ref()
        .map(|file| format!(" --cacert {}", quoted(file)))
        .unwrap_or_default();
    let is_open = spec.is_open() && spec.tenants.is_none();
    if let Some(page) = app_url.as_ref()
        && is_open
        && spec.protocol == Protocol::Http
    {
        return format!("curl {}{ca}", quoted(page));
    }
    let option = if needs_tenant_header(spec) { " --tenant ada" } else { "" };
    let header = if needs_tenant_header(spec) { " -H \"Muster-Tenant: ada\"" } else { "" };
    let invoke = context.access.muster(&format!("invoke {name}{option} -d Ada"));
    let key = if is_open { String::new() } else { format!(" {}", context.access.curl_key()) };
    format!("{invoke}\ncurl {} -d Ada{header}{key}{ca}", quoted(url))
}

/// Waits for a host's first certificate, if the cluster orders one. Returns why there is none.
async fn missing_certificate(client: &Client, host: &str) -> Option<String> {
    let began = Instant::now();
    let mut has_waited = false;
    while began.elapsed() < CERTIFICATE_WAIT_MAX {
        // The deployment has succeeded, whether or not this can be read.
        let domain = client.domains().await.ok()?.into_iter().find(|domain| domain.host == host)?;
        if domain.expires_at.is_some() {
            if has_waited {
                tokio::time::sleep(CERTIFICATE_POLL).await;
            }
            return None;
        }
        if domain.problem.is_some() || domain.next_order_at.is_none() {
            return domain.problem;
        }
        if !std::mem::replace(&mut has_waited, true) {
            note(&format!("waiting for the certificate of {host}"));
        }
        tokio::time::sleep(CERTIFICATE_POLL).await;
    }
    Some("the certificate authority is slow".to_owned())
}
