//! The REST API under `/system/` that faas-cli uses. `docs/guides/from-openfaas.md` describes it. Invocations need no translation.

mod deployment;
mod logs;
mod namespace;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Json, Router};
use data_encoding::BASE64;
use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, Method, StatusCode};
use muster_api::{ErrorCode, Function, Usage};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use self::deployment::Deployment;
use self::namespace::{NAMESPACE, check_namespace, strip_namespace};
use crate::backend::Backend;
use crate::client::{Client, Refusal, encode, function_path, parameters, parse};

const BODY_MAX_BYTES: usize = 256 << 10;
const BODY_LIMIT: Duration = Duration::from_secs(10);
/// Only browsers send it.
const FETCH_SITE: &str = "sec-fetch-site";

pub(crate) fn router(backend: Arc<dyn Backend>) -> Router {
    Router::new()
        .route("/healthz", get(async || "OK"))
        .route("/system/{*path}", any(answer))
        .with_state(backend)
}

async fn answer(State(backend): State<Arc<dyn Backend>>, request: Request) -> Response {
    let agent = request.headers().get("user-agent").map_or(&b""[..], HeaderValue::as_bytes);
    let is_browser = request.headers().contains_key(FETCH_SITE) || agent.starts_with(b"Mozilla/");
    dispatch(backend, request).await.unwrap_or_else(|refusal| {
        let is_unknown = refusal.status == StatusCode::UNAUTHORIZED;
        let text = if is_unknown { "invalid credentials" } else { &refusal.detail };
        let mut response = refusal.respond_with(text.to_owned());
        // A browser would ask for the key, and send it with the requests of any function's pages.
        if is_unknown && !is_browser {
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Restricted\""));
        }
        response
    })
}

async fn dispatch(backend: Arc<dyn Backend>, request: Request) -> Result<Response, Refusal> {
    let (head, body) = request.into_parts();
    let names = ["authorization", muster_api::headers::KEY, muster_api::headers::AS, FETCH_SITE];
    let credentials = head.headers.iter().filter(|(name, _)| names.contains(&name.as_str()));
    let credentials = credentials.map(|(name, value)| (name.clone(), value.clone())).collect();
    let client = &Client { backend, credentials, extensions: head.extensions };
    // Every account may read this. So it also checks the key, before the body is read.
    let secrets: Vec<muster_api::Secret> = client.get("/v1/secrets").await?;
    let body = timeout(BODY_LIMIT, to_bytes(body, BODY_MAX_BYTES)).await;
    let body = body.map_err(|_| Refusal::new(ErrorCode::RequestTooSlow, "the body arrived too slowly"))?;
    let body = body.map_err(|_| Refusal::invalid("the body is incomplete, or larger than 256 KiB"))?;
    let fields: RequestFields = parse(&body)?;
    parameters(&head.uri, "namespace")
        .chain(fields.namespace.clone())
        .try_for_each(|name| check_namespace(&name))?;
    let has_secret = |name: &str| secrets.iter().any(|secret| secret.name == name);

    let path: Vec<&str> = head.uri.path().split('/').skip(2).filter(|segment| !segment.is_empty()).collect();
    Ok(match (head.method.as_str(), &path[..]) {
        ("GET", ["info"]) => Json(info()).into_response(),
        ("GET", ["functions"]) => {
            let functions: Vec<Function> = client.get("/v1/functions").await?;
            let counts = counts(client, "").await?;
            Json(functions.iter().map(|function| deployment::status(function, &counts)).collect::<Vec<_>>())
                .into_response()
        }
        ("GET", ["function", name]) => {
            let function = client.function(strip_namespace(name)?).await?;
            Json(deployment::status(&function, &counts(client, &function.name).await?)).into_response()
        }
        ("POST", ["functions"]) => {
            let deployment: Deployment = parse(&body)?;
            deployment.check_secrets(has_secret)?;
            client.create(&deployment.service, &deployment.new_spec()?).await?;
            (StatusCode::ACCEPTED, start(client, &deployment.service).await).into_response()
        }
        ("PUT", ["functions"]) => {
            let deployment: Deployment = parse(&body)?;
            let edit = |function: &mut Function| {
                deployment.check_secrets(|name| {
                    has_secret(name) || function.spec.secrets.iter().any(|own| own == name)
                })?;
                deployment.apply(&mut function.spec)
            };
            client.change(&deployment.service, edit).await?;
            start(client, &deployment.service).await.into_response()
        }
        ("DELETE", ["functions"]) => {
            client
                .delete(&function_path(
                    strip_namespace(&required(fields.function_name, "functionName")?)?,
                    "?force",
                ))
                .await?;
            StatusCode::ACCEPTED.into_response()
        }
        ("POST", ["scale-function", name]) => {
            let replicas = required(fields.replicas, "replicas")?;
            let edit = |function: &mut Function| {
                let scaling = &mut function.spec.scaling;
                scaling.min = replicas;
                scaling.max = scaling.max.max(replicas);
                Ok(())
            };
            client.change(strip_namespace(name)?, edit).await?;
            StatusCode::ACCEPTED.into_response()
        }
        // The listener sends `DELETE /async-function/{id}` here.
        ("DELETE", ["calls", id]) => {
            client.delete(&format!("/v1/invocations/{}", encode(id))).await?;
            StatusCode::ACCEPTED.into_response()
        }
        ("GET", ["logs"]) => logs::read(client, &head.uri).await?,
        ("GET", ["secrets"]) => {
            let listed = secrets.iter().map(|secret| json!({ "name": secret.name, "namespace": NAMESPACE }));
            Json(listed.into_iter().collect::<Vec<_>>()).into_response()
        }
        ("POST" | "PUT" | "DELETE", ["secrets"]) => {
            change_secret(client, &head.method, fields, has_secret).await?.into_response()
        }
        ("GET", ["namespaces"]) => Json([NAMESPACE]).into_response(),
        ("GET", ["namespace", name]) => {
            check_namespace(name)?;
            Json(json!({ "name": NAMESPACE, "annotations": { "openfaas": "1" } })).into_response()
        }
        (_, ["namespace", ..]) => {
            let detail = format!(
                "Muster has only the namespace `{NAMESPACE}`: use accounts and grants to separate teams"
            );
            return Err(Refusal::new(ErrorCode::NotImplemented, detail));
        }
        (method, _) => {
            return Err(Refusal::new(
                ErrorCode::NoPath,
                format!("there is no operation `{method} {}`", head.uri.path()),
            ));
        }
    })
}

/// The fields of all small request bodies.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RequestFields {
    namespace: Option<String>,
    function_name: Option<String>,
    replicas: Option<u32>,
    name: Option<String>,
    value: Option<String>,
    raw_value: Option<String>,
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, Refusal> {
    field.ok_or_else(|| Refusal::invalid(format!("`{name}` is missing")))
}

/// Starts an instance, for which `faas-cli ready` waits. Returns a warning if that is not possible.
async fn start(client: &Client, name: &str) -> String {
    client.start(name).await.err().map(|refusal| refusal.detail).unwrap_or_default()
}

fn info() -> Value {
    let version = json!({ "release": env!("CARGO_PKG_VERSION"), "sha": "" });
    let provider = json!({ "provider": "muster", "orchestration": "muster", "version": version });
    json!({ "provider": provider, "version": version, "arch": std::env::consts::ARCH })
}

/// The invocations that the caller may see, by function. An empty `function` selects all.
async fn counts(client: &Client, function: &str) -> Result<BTreeMap<String, u64>, Refusal> {
    let mut counts = BTreeMap::new();
    for row in client.get::<Vec<Usage>>(&format!("/v1/usage?by=total&function={function}")).await? {
        *counts.entry(row.function).or_default() += row.invocations;
    }
    Ok(counts)
}

async fn change_secret(
    client: &Client,
    method: &Method,
    fields: RequestFields,
    exists: impl Fn(&str) -> bool,
) -> Result<StatusCode, Refusal> {
    let name = required(fields.name, "name")?;
    let path = format!("/v1/secrets/{}", encode(&name));
    match (method.as_str(), exists(&name)) {
        // Not 204, which faas-cli takes for an error.
        ("DELETE", _) => client.delete(&format!("{path}?force")).await.map(|()| StatusCode::OK),
        ("POST", true) => {
            Err(Refusal::new(ErrorCode::AlreadyExists, format!("the secret `{name}` already exists")))
        }
        ("PUT", false) => Err(Refusal::new(ErrorCode::NoSecret, format!("there is no secret `{name}`"))),
        _ => {
            let value = match fields.raw_value.filter(|raw| !raw.is_empty()) {
                Some(raw) => {
                    BASE64.decode(raw.as_bytes()).map_err(|_| Refusal::invalid("`rawValue` is not base64"))?
                }
                None => required(fields.value, "value")?.into_bytes(),
            };
            Ok(client.send(Method::PUT, &path, value).await?.status())
        }
    }
}
