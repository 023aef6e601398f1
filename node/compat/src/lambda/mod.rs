//! The API of AWS Lambda, as botocore's service model describes it. `docs/guides/from-lambda.md` says what differs.
//!
//! [`auth`] finds the caller's key and reads the body, which gives a [`Call`]. Then [`dispatch`] chooses the operation: [`invoke`] calls functions,
//! [`functions`] creates and changes them, with [`configuration`] and [`code`], and [`aliases`] and [`settings`] do the rest.

mod aliases;
mod auth;
mod call;
mod code;
mod configuration;
mod error;
mod event_stream;
mod functions;
mod invoke;
mod memory;
mod settings;
mod signature;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use self::auth::Authenticator;
use self::call::{Call, Target, created, no_content, ok};
use self::error::Error;
use crate::backend::Backend;
use crate::client::Refusal;

/// Each path begins with the date on which AWS has added the operation.
const DATES: [&str; 13] = [
    "2014-11-13",
    "2015-03-31",
    "2016-08-19",
    "2017-03-31",
    "2017-10-31",
    "2018-10-31",
    "2019-09-25",
    "2019-09-30",
    "2020-06-30",
    "2021-07-20",
    "2021-10-31",
    "2021-11-15",
    "2024-08-31",
];

pub(crate) fn router(backend: Arc<dyn Backend>) -> Router {
    let add = |router: Router<_>, date| router.route(&format!("/{date}/{{*path}}"), any(answer));
    DATES.into_iter().fold(Router::new(), add).with_state(Arc::new(Authenticator::new(backend)))
}

async fn answer(
    State(authenticator): State<Arc<Authenticator>>,
    request: Request,
) -> Result<Response, Error> {
    dispatch(authenticator.authenticate(request).await?).await
}

async fn dispatch(call: Call) -> Result<Response, Error> {
    let (method, uri) = (call.head.method.clone(), call.head.uri.clone());
    let segments = uri.path().split('/').skip(2).filter(|segment| !segment.is_empty());
    let segments: Vec<_> = segments.map(|segment| percent_decode_str(segment).decode_utf8_lossy()).collect();
    let path: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let unknown = || {
        let detail = format!(
            "Muster does not have the operation `{method} {}`: see docs/guides/from-lambda.md",
            uri.path()
        );
        Error::named("UnknownOperationException", Refusal::invalid(detail))
    };
    let (target, rest) = match (method.as_str(), &path[..]) {
        ("GET", ["functions"]) => return Ok(ok(functions::list(&call).await?)),
        ("POST", ["functions"]) => return Ok(created(functions::create(&call).await?)),
        ("GET", ["account-settings"]) => return Ok(ok(settings::account(&call).await?)),
        (_, ["tags", arn]) => return Ok(settings::tags(&call, &Target::parse(arn, None)?.name).await?),
        (_, ["functions", name, rest @ ..]) => (&Target::parse(name, call.parameter("Qualifier"))?, rest),
        _ => return Err(unknown()),
    };
    let name = &target.name;
    Ok(match (method.as_str(), rest) {
        ("POST", ["invocations"]) => invoke::invoke(&call, target).await?,
        ("POST", ["invoke-async"]) => invoke::event(&call, target).await?,
        ("POST", ["response-streaming-invocations"]) => invoke::stream(call, target.clone()).await?,
        ("GET", []) => ok(functions::get(&call, target).await?),
        ("GET", ["configuration"]) => ok(functions::get(&call, target).await?["Configuration"].take()),
        ("PUT", ["configuration"]) => {
            ok(functions::update_configuration(&call, target.unqualified()?).await?)
        }
        ("PUT", ["code"]) => ok(functions::update_code(&call, target.unqualified()?).await?),
        ("DELETE", []) => functions::delete(&call, target).await.map(no_content)?,
        ("GET", ["versions"]) => ok(call.page("Versions", functions::versions(&call, name).await?)?),
        ("POST", ["versions"]) => created(functions::publish(&call, name).await?),
        ("GET", ["aliases"]) => ok(aliases::list(&call, name).await?),
        ("POST", ["aliases"]) => created(aliases::create(&call, name).await?),
        ("GET", ["aliases", alias]) => ok(aliases::get(&call, name, alias).await?),
        ("PUT", ["aliases", alias]) => ok(aliases::update(&call, name, alias).await?),
        ("DELETE", ["aliases", alias]) => {
            call.client.delete(&aliases::path(name, alias)).await.map(no_content)?
        }
        (_, ["concurrency"]) => settings::concurrency(&call, name).await?,
        (_, ["provisioned-concurrency"]) => settings::provisioned(&call, target).await?,
        (_, ["event-invoke-config"]) => settings::background(&call, target.unqualified()?).await?,
        (_, ["url"]) => settings::url(&call, target.unqualified()?).await?,
        ("GET", ["event-invoke-config", "list"]) => {
            list_of(&call, name, "FunctionEventInvokeConfigs", settings::background(&call, name).await)
                .await?
        }
        ("GET", ["urls"]) => {
            list_of(&call, name, "FunctionUrlConfigs", settings::url(&call, name).await).await?
        }
        ("GET", ["code-signing-config"]) => {
            ok(json!({ "FunctionName": call.client.function(name).await?.name }))
        }
        ("GET", ["policy"]) => {
            return Err(Refusal::missing("Muster has no policies: use `muster grant`").into());
        }
        _ => return Err(unknown()),
    })
}

/// The list for a setting that a function has at most once. `read` is the answer to its GET.
async fn list_of(
    call: &Call,
    name: &str,
    field: &str,
    read: Result<Response, Refusal>,
) -> Result<Response, Refusal> {
    let items: Vec<Value> = match read {
        Ok(answer) => vec![crate::client::parse(
            &axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap_or_default(),
        )?],
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
            call.client.function(name).await.map(|_| Vec::new())?
        }
        Err(refusal) => return Err(refusal),
    };
    Ok(ok(json!({ field: items })))
}
