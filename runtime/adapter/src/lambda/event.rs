//! Turns a request into the event that a Lambda function expects.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use data_encoding::BASE64;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use muster_runtime::{ACCOUNT_HEADER, INVOCATION_ID_HEADER, TENANT_HEADER};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::environment::{self, ACCOUNT, function_name};

pub(super) struct Event {
    pub(super) id: String,
    /// Whether the event describes an HTTP request, so that the result describes a response.
    pub(super) is_http: bool,
    /// The headers `Lambda-Runtime-…`.
    pub(super) headers: HeaderMap,
    pub(super) payload: Bytes,
}

impl Event {
    pub(super) fn of(request: &Parts, body: Bytes) -> Event {
        static WITHOUT_ID: AtomicU64 = AtomicU64::new(1);
        let id = header(request, INVOCATION_ID_HEADER).map(str::to_owned);
        let id = id.unwrap_or_else(|| format!("local-{}", WITHOUT_ID.fetch_add(1, Relaxed)));
        // A caller without a key must not choose the event: the function trusts its `requestContext`.
        let direct = header(request, ACCOUNT_HEADER).and_then(|_| direct_event(request, &body));
        let is_http = direct.is_none();
        let payload = direct.unwrap_or_else(|| http_event(request, &id, &body).to_string().into());

        let of_invoke = |name| if is_http { None } else { header(request, name).map(str::to_owned) };
        let called = header(request, "x-forwarded-prefix").and_then(|path| path.rsplit_once("/function/"));
        let called = called.map_or_else(function_name, |(_, called)| called.to_owned());
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("lambda-runtime-aws-request-id", Some(id.clone())),
            ("lambda-runtime-invoked-function-arn", Some(arn(&called))),
            (
                "lambda-runtime-trace-id",
                Some(header(request, "traceparent").and_then(trace_id).unwrap_or_else(new_trace_id)),
            ),
            (
                "lambda-runtime-client-context",
                of_invoke("x-amz-client-context").as_deref().and_then(client_context),
            ),
            ("lambda-runtime-aws-tenant-id", header(request, TENANT_HEADER).map(str::to_owned)),
        ] {
            if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
                headers.insert(name, value);
            }
        }
        Event { id, is_http, headers, payload }
    }
}

fn header<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    request.headers.get(name)?.to_str().ok()
}

fn arn(function: &str) -> String {
    environment::arn("lambda", &format!("function:{function}"))
}

/// At AWS, each invocation has a trace id, even if it is not traced.
fn new_trace_id() -> String {
    let [high, low, parent] = [0, 1, 2].map(|number| RandomState::new().hash_one(number));
    let now = jiff::Timestamp::now().as_second();
    format!("Root=1-{now:08x}-{:08x}{low:016x};Parent={parent:016x};Sampled=0", high >> 32)
}

/// A `traceparent` in the form of AWS X-Ray.
fn trace_id(parent: &str) -> Option<String> {
    let sampled = u8::from_str_radix(parent.get(53..55)?, 16).ok()? & 1;
    Some(format!(
        "Root=1-{}-{};Parent={};Sampled={sampled}",
        parent.get(3..11)?,
        parent.get(11..35)?,
        parent.get(36..52)?
    ))
}

/// The client's context as one line of ASCII, because it is sent in a header.
fn client_context(encoded: &str) -> Option<String> {
    let context: Value = serde_json::from_slice(&BASE64.decode(encoded.as_bytes()).ok()?).ok()?;
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ ..0x7f) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    context.is_object().then(|| context.to_string().encode_utf16().map(escape).collect())
}

/// The event of a request that comes from the Lambda API, a schedule, a CloudEvent, or as another function's result.
fn direct_event(request: &Parts, body: &Bytes) -> Option<Bytes> {
    let get = |name| header(request, name);
    let content = || serde_json::from_slice(body).unwrap_or_else(|_| json!(String::from_utf8_lossy(body)));
    if get("x-amz-invocation-type").is_some() {
        return Some(if body.is_empty() { "{}".into() } else { body.clone() });
    }
    let event = if let Some((function, status)) = get("x-function-name").zip(get("x-function-status")) {
        let has_succeeded = status.parse::<u16>().ok()? < 400;
        let (condition, field) = if has_succeeded {
            ("Success", "responsePayload")
        } else {
            ("RetriesExhausted", "requestPayload")
        };
        json!({
            "version": "1.0",
            "timestamp": jiff::Timestamp::now().to_string(),
            "requestContext": { "requestId": get("x-call-id"), "functionArn": arn(function), "condition": condition },
            "responseContext": { "statusCode": 200, "functionError": (!has_succeeded).then_some("Unhandled") },
            field: content(),
        })
    } else {
        let kind = get("ce-type")?;
        let is_scheduled = kind.starts_with("dev.muster.schedule.");
        if is_scheduled && !body.is_empty() {
            return Some(content().to_string().into());
        }
        let time = get("ce-time").and_then(|time| time.parse().ok()).unwrap_or_else(jiff::Timestamp::now);
        let resource = |subject: &str| {
            if is_scheduled {
                environment::arn("events", &format!("rule/{subject}"))
            } else {
                subject.to_owned()
            }
        };
        // The form of Amazon EventBridge.
        json!({
            "version": "0",
            "id": get("ce-id"),
            "source": if is_scheduled { Some("aws.events") } else { get("ce-source") },
            "account": ACCOUNT,
            "region": environment::region(),
            "time": format!("{time:.0}"),
            "resources": get("ce-subject").into_iter().map(resource).collect::<Vec<_>>(),
            "detail-type": if is_scheduled { "Scheduled Event" } else { kind },
            "detail": if body.is_empty() { json!({}) } else { content() },
        })
    };
    Some(event.to_string().into())
}

/// The event of a function URL: payload format 2.0.
fn http_event(request: &Parts, id: &str, body: &[u8]) -> Value {
    let get = |name| header(request, name).unwrap_or_default();
    let path = request.uri.path();
    let query = request.uri.query().unwrap_or_default();
    let lines = request.headers.iter().map(|(name, value)| (name, String::from_utf8_lossy(value.as_bytes())));
    let (cookies, headers): (Vec<_>, Vec<_>) = lines.partition(|(name, _)| *name == "cookie");
    let cookies: Vec<&str> = cookies.iter().flat_map(|(_, line)| line.split(';')).map(str::trim).collect();
    let host = header(request, "x-forwarded-host").unwrap_or(get("host"));
    let now = jiff::Timestamp::now();
    let mut event = json!({
        "version": "2.0",
        "routeKey": "$default",
        "rawPath": path,
        "rawQueryString": query,
        "headers": joined(headers),
        "isBase64Encoded": false,
        "requestContext": {
            "accountId": header(request, ACCOUNT_HEADER).unwrap_or("anonymous"),
            "apiId": function_name(),
            "domainName": host,
            "domainPrefix": host.split('.').next(),
            "http": {
                "method": request.method.as_str(),
                "path": percent_decode_str(path).decode_utf8_lossy(),
                "protocol": "HTTP/1.1",
                // The node has written the last entry. Callers can write the others.
                "sourceIp": get("x-forwarded-for").rsplit(',').next().map(str::trim),
                "userAgent": get("user-agent"),
            },
            "requestId": id,
            "routeKey": "$default",
            "stage": "$default",
            "time": now.strftime("%d/%b/%Y:%H:%M:%S +0000").to_string(),
            "timeEpoch": now.as_millisecond(),
        },
    });
    if !cookies.is_empty() {
        event["cookies"] = json!(cookies);
    }
    if !query.is_empty() {
        event["queryStringParameters"] = json!(joined(form_urlencoded::parse(query.as_bytes())));
    }
    if !body.is_empty() {
        let kind = get("content-type").split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let is_text =
            kind.starts_with("text/") || ["json", "xml", "javascript"].iter().any(|end| kind.ends_with(end));
        let text =
            if is_text && get("content-encoding").is_empty() { str::from_utf8(body).ok() } else { None };
        event["isBase64Encoded"] = text.is_none().into();
        event["body"] = text.map_or_else(|| BASE64.encode(body), str::to_owned).into();
    }
    event
}

/// Joins the values of each name with commas.
fn joined(pairs: impl IntoIterator<Item = (impl ToString, impl ToString)>) -> BTreeMap<String, String> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in pairs {
        all.entry(name.to_string()).or_default().push(value.to_string());
    }
    all.into_iter().map(|(name, values)| (name, values.join(","))).collect()
}
