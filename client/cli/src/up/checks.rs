//! Looks at an app that is deployed. What it finds is a warning, because the deployment itself has succeeded.

use std::path::Path;
use std::time::Duration;

use http::header::LOCATION;
use http::{HeaderValue, StatusCode, Uri};
use muster_client::api::Protocol;
use muster_client::{Client, Request};
use tokio::time::timeout;

use super::DeployedFunction;
use crate::output::{escaped, note};
use crate::project;

/// A server that streams, or takes longer, is not judged.
const PAGE_LIMIT: Duration = Duration::from_secs(10);
const REDIRECTS_MAX: usize = 5;
const SETTINGS_LIMIT: Duration = Duration::from_secs(30);
const SETTINGS_SCRIPT: &str = include_str!("django_settings.py");
const UNSAFE_SETTINGS: [(&str, &str); 2] = [
    ("DEBUG", "Django runs with `DEBUG = True`, so its error pages show code and settings to every visitor"),
    (
        "SECRET_KEY",
        "Django's SECRET_KEY is in the project's files, so their readers can forge what it signs: let the settings read a \
         variable of `secret_env`",
    ),
];

pub(super) async fn run(client: &Client, dir: &Path, deployed: &DeployedFunction) {
    let DeployedFunction { name, spec, .. } = deployed;
    if spec.protocol != Protocol::Http {
        return;
    }
    // A request would need a tenant, or create one.
    if spec.tenants.is_none()
        && let Ok(Some((path, status))) = timeout(PAGE_LIMIT, first_page(client, deployed)).await
        && status.is_server_error()
        // A server that has no GET at all.
        && status != StatusCode::NOT_IMPLEMENTED
    {
        note(&format!(
            "warning: GET {} returns {status}: `muster logs {name}` shows the app's output",
            escaped(&path)
        ));
    }
    if let Some((root, module)) = project::django_entry(dir)
        && spec.command.is_some()
        && !deployed.unchanged
    {
        let words = ["python3", "-c", SETTINGS_SCRIPT, &root, &module];
        match timeout(SETTINGS_LIMIT, unsafe_settings(client, name, &words)).await.ok().flatten() {
            Some(found) => {
                let named =
                    UNSAFE_SETTINGS.iter().filter(|(name, _)| found.split(' ').any(|word| word == *name));
                named.for_each(|(_, warning)| note(&format!("warning: {warning}")));
            }
            None => note("Django's settings could not be loaded, so DEBUG and SECRET_KEY were not checked"),
        }
    }
}

/// The page that a browser ends at, as long as that is one of the app.
async fn first_page(client: &Client, deployed: &DeployedFunction) -> Option<(String, StatusCode)> {
    let Some(url) = &deployed.app_url else {
        return Some((
            "/".to_owned(),
            client.invoke(&deployed.name, Request::get().path("/")).await.ok()?.status,
        ));
    };
    let host = url.parse::<Uri>().ok()?.authority()?.clone();
    let mut path = "/".to_owned();
    for _ in 0..=REDIRECTS_MAX {
        let page = client.get_at_host(HeaderValue::from_str(host.as_str()).ok()?, &path).await.ok()?;
        let Some(next) = page.headers.get(LOCATION) else {
            return Some((path, page.status));
        };
        if !page.status.is_redirection() {
            return Some((path, page.status));
        }
        let next: Uri = next.to_str().ok()?.parse().ok()?;
        let is_own = next.authority().is_none_or(|other| *other == host)
            && next.scheme_str().is_none_or(|it| url.starts_with(&format!("{it}:")));
        if !is_own {
            return None;
        }
        path = next.path_and_query()?.to_string();
    }
    None
}

/// In an instance, because settings depend on its variables and secrets.
async fn unsafe_settings(client: &Client, name: &str, words: &[&str]) -> Option<String> {
    let execution = client.exec(name, words).await.ok()?;
    let mut printed = Vec::new();
    execution.attach(tokio::io::empty(), &mut printed, tokio::io::sink()).await.ok()?;
    String::from_utf8_lossy(&printed)
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("unsafe:"))
        .map(str::to_owned)
}
