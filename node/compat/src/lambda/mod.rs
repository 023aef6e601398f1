//! The API of AWS Lambda, as botocore's service model describes it. `docs/FROM_LAMBDA.md` says what differs.
//!
//! [`auth`] finds the caller's key and reads the body. Then [`dispatch`] chooses the operation: [`invoke`] calls functions,
//! [`functions`] creates and changes them, with [`configuration`] and [`code`], and [`aliases`] and [`settings`] do the rest.

mod aliases;
mod auth;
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

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use self::error::Error;
use crate::Backend;
use crate::client::{Client, Refusal, parameters};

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
const LATEST: &str = "$LATEST";
/// Zip files that are converted at the same time. Each takes a thread, and up to 150 MB.
const CONVERSIONS_MAX: usize = 2;

struct Lambda {
    backend: Arc<dyn Backend>,
    memory: Arc<memory::Memory>,
    conversions: Arc<Semaphore>,
}

/// An authenticated request.
struct Call {
    client: Client,
    head: Parts,
    body: Bytes,
    /// The region that the client has named. ARNs in answers repeat it.
    region: String,
    conversions: Arc<Semaphore>,
}

/// A function, or one of its versions or aliases.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    name: String,
    /// `None` also for `$LATEST`.
    qualifier: Option<String>,
}

pub(crate) fn router(backend: Arc<dyn Backend>) -> Router {
    let lambda =
        Lambda { backend, memory: Arc::default(), conversions: Arc::new(Semaphore::new(CONVERSIONS_MAX)) };
    let add = |router: Router<_>, date| router.route(&format!("/{date}/{{*path}}"), any(answer));
    DATES.into_iter().fold(Router::new(), add).with_state(Arc::new(lambda))
}

async fn answer(State(lambda): State<Arc<Lambda>>, request: Request) -> Result<Response, Error> {
    dispatch(auth::authenticate(&lambda, request).await?).await
}

async fn dispatch(call: Call) -> Result<Response, Error> {
    let (method, uri) = (call.head.method.clone(), call.head.uri.clone());
    let segments = uri.path().split('/').skip(2).filter(|segment| !segment.is_empty());
    let segments: Vec<_> = segments.map(|segment| percent_decode_str(segment).decode_utf8_lossy()).collect();
    let path: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let unknown = || {
        let detail =
            format!("Muster does not have the operation `{method} {}`: see docs/FROM_LAMBDA.md", uri.path());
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

fn ok(body: Value) -> Response {
    Json(body).into_response()
}

fn created(body: Value) -> Response {
    (StatusCode::CREATED, Json(body)).into_response()
}

fn no_content<T>(_done: T) -> Response {
    StatusCode::NO_CONTENT.into_response()
}

impl Call {
    fn parameter(&self, name: &str) -> Option<String> {
        parameters(&self.head.uri, name).next()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    fn arn(&self, function: &str) -> String {
        format!("arn:aws:lambda:{}:000000000000:function:{function}", self.region)
    }

    /// Uses AWS's wording for a 404, because some tools match on it.
    fn not_found(&self, target: &Target, refusal: Refusal) -> Refusal {
        match refusal.status {
            StatusCode::NOT_FOUND => Refusal::missing(format!(
                "Function not found: {} ({})",
                self.arn(&target.called()),
                refusal.detail
            )),
            _ => refusal,
        }
    }

    /// The part of a list that `Marker` and `MaxItems` select.
    fn page(&self, field: &str, items: Vec<Value>) -> Result<Value, Refusal> {
        let number = |name, default: usize| {
            let given = self.parameter(name).map_or(Ok(default), |text| text.parse());
            given.map_err(|_| Refusal::invalid(format!("`{name}` is invalid")))
        };
        let first = number("Marker", 0)?.min(items.len());
        let end = first.saturating_add(number("MaxItems", 50)?.max(1)).min(items.len());
        Ok(json!({ field: items[first..end], "NextMarker": (end < items.len()).then(|| end.to_string()) }))
    }
}

impl Target {
    /// Parses a name, a partial ARN or an ARN, each with or without a qualifier. `given` is the parameter `Qualifier`.
    fn parse(text: &str, given: Option<String>) -> Result<Target, Refusal> {
        let invalid = || {
            Refusal::invalid(format!(
                "`{text:.200}` is not the name or ARN of a function, or its qualifier is invalid"
            ))
        };
        let parts: Vec<&str> = text.split(':').collect();
        let (name, own) = match parts[..] {
            ["arn", _, "lambda", _, _, "function", name] | [_, "function", name] | [name] => (name, None),
            ["arn", _, "lambda", _, _, "function", name, own] | [_, "function", name, own] | [name, own] => {
                (name, Some(own))
            }
            _ => return Err(invalid()),
        };
        if own.zip(given.as_deref()).is_some_and(|(own, given)| own != given) {
            return Err(Refusal::invalid(
                "the function's name has another qualifier than the parameter `Qualifier`",
            ));
        }
        let qualifier = own.map(str::to_owned).or(given).filter(|qualifier| qualifier != LATEST);
        let is_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
        };
        match is_name(name) && qualifier.as_deref().is_none_or(is_name) {
            true => Ok(Target { name: name.to_owned(), qualifier }),
            false => Err(invalid()),
        }
    }

    /// The path segment after `/function/`: the name, with the qualifier if there is one.
    fn called(&self) -> String {
        self.qualifier
            .as_ref()
            .map_or_else(|| self.name.clone(), |qualifier| format!("{}:{qualifier}", self.name))
    }

    fn unqualified(&self) -> Result<&str, Refusal> {
        match self.qualifier {
            Some(_) => {
                Err(Refusal::invalid("this setting belongs to the whole function: leave out the qualifier"))
            }
            None => Ok(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_of_function_names() {
        for (text, qualifier, called) in [
            ("f", Some("$LATEST"), Some("f")),
            ("f:7", Some("7"), Some("f:7")),
            ("123456789012:function:f", Some("live"), Some("f:live")),
            ("arn:aws-cn:lambda:cn-north-1:1:function:f:live", None, Some("f:live")),
            ("f:7", Some("8"), None),
            ("f/../g", None, None),
            ("f", Some("7/admin"), None),
            ("arn:aws:sqs:us-east-1:1:queue", None, None),
        ] {
            let target = Target::parse(text, qualifier.map(str::to_owned));
            assert_eq!(target.ok().map(|target| target.called()).as_deref(), called, "{text}");
        }
    }
}
