//! `muster invoke`: invoke a function and print its response.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method};
use muster_client::{Body, Invocation, Request};
use tokio::io::AsyncReadExt;

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::parse_delay;
use super::output::note;

/// How much of standard input is read before the request is sent. Shorter input is sent with its length and can
/// fail over to another node. Longer input is streamed.
const READ_AHEAD: usize = 1024 * 1024;
const CHUNK: usize = 64 * 1024;
/// The largest file that can be read into memory.
const FILE_MAX: u64 = 256 * 1024 * 1024;

/// Invoke a function and print the body of its response
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function: NAME, NAME:VERSION or NAME:ALIAS
    #[arg(value_name = "NAME", add = completion::functions())]
    name: String,
    /// Request body: a string, @FILE, or - for standard input
    #[arg(long, short, value_name = "DATA", allow_hyphen_values = true)]
    data: Option<String>,
    /// Path and query to append to the function's URL, such as /items?page=2
    #[arg(long, short, default_value = "", hide_default_value = true)]
    path: String,
    /// HTTP method [default: POST with --data, otherwise GET]
    #[arg(long, short = 'X', value_name = "METHOD")]
    request: Option<Method>,
    /// Request header, such as 'Content-Type: text/plain'. May be repeated
    #[arg(long, short = 'H', value_name = "NAME: VALUE", value_parser = parse_header)]
    header: Vec<(HeaderName, HeaderValue)>,
    /// The tenant, for a function with `[tenants]`
    #[arg(long, value_name = "ID", value_parser = super::tenants::parse)]
    tenant: Option<String>,
    /// Print status, invocation, node and instance to standard error
    #[arg(long, short = 'i', visible_short_alias = 'v')]
    verbose: bool,
    /// Invoke the function asynchronously, and print the invocation's id
    #[arg(long = "async")]
    in_background: bool,
    /// Start the async invocation after this time, such as 90s or 2h
    #[arg(long, value_name = "DURATION", value_parser = parse_delay, requires = "in_background")]
    delay: Option<Duration>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, data, path, request: method, header, tenant, verbose, in_background, delay } =
        arguments;
    let method = method.unwrap_or(if data.is_some() { Method::POST } else { Method::GET });
    let mut headers: HeaderMap = header.into_iter().collect();
    if let Some(delay) = delay {
        let value =
            HeaderValue::try_from(format!("{}ms", delay.as_millis())).expect("digits are valid in a header");
        headers.insert(muster_client::api::headers::DELAY, value);
    }
    let body = match data.as_deref() {
        None => Body::empty(),
        Some("-") => standard_input(&mut headers).await?,
        Some(data) => match data.strip_prefix('@') {
            Some(file) => buffered_body(read_file(file)?, &mut headers),
            None => buffered_body(data.to_owned(), &mut headers),
        },
    };
    let doing = format!("invoke function `{name}`");
    let mut request = Request { headers, ..Request::new(method, body).path(path) };
    if let Some(tenant) = &tenant {
        request = request.tenant(tenant).doing(&doing)?;
    }
    if in_background {
        let id = context.client.invoke_async(&name, request).await.changing(&doing)?;
        return context.output.show(&id, || id.clone());
    }
    let mut answer = context.client.invoke(&name, request).await.changing(&doing)?;
    if verbose {
        note(&provenance(&answer));
    }
    let mut stdout = io::stdout().lock();
    while let Some(chunk) = answer.body.chunk().await.changing(&doing)? {
        stdout.write_all(&chunk)?;
        // So that a streamed response is shown while it arrives.
        stdout.flush()?;
    }
    match answer.status.as_u16() {
        ..400 => Ok(()),
        status => Err(Failure::failed(format!("function `{name}` returned {status}"))),
    }
}

fn provenance(answer: &Invocation) -> String {
    let or = |value: &Option<String>| value.clone().unwrap_or_else(|| "unknown".to_owned());
    let start = if answer.cold_start { "cold start" } else { "warm" };
    format!(
        "status {}, invocation {}, node {}, instance {}, {start}",
        answer.status.as_u16(),
        or(&answer.invocation_id),
        or(&answer.node),
        or(&answer.instance)
    )
}

/// A body in memory. JSON gets a `Content-Type`, unless the caller has set one.
fn buffered_body(data: impl Into<Bytes>, headers: &mut HeaderMap) -> Body {
    let data = data.into();
    let is_json = data.len() <= READ_AHEAD && serde_json::from_slice::<serde::de::IgnoredAny>(&data).is_ok();
    if is_json && !headers.contains_key(CONTENT_TYPE) {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    Body::from(data)
}

fn read_file(file: &str) -> Result<Vec<u8>, Failure> {
    let cannot = |why: &dyn std::fmt::Display| Failure::Usage(format!("cannot read {file}: {why}"));
    if std::fs::metadata(file).map_err(|e| cannot(&e))?.len() > FILE_MAX {
        return Err(cannot(&"it is larger than 256 MiB; stream it with `-d - <FILE`"));
    }
    std::fs::read(file).map_err(|e| cannot(&e))
}

async fn standard_input(headers: &mut HeaderMap) -> Result<Body, Failure> {
    let mut stdin = tokio::io::stdin();
    let mut ahead = Vec::new();
    let read = (&mut stdin).take(READ_AHEAD as u64).read_to_end(&mut ahead).await;
    read.map_err(|e| Failure::failed(format!("cannot read standard input: {e}")))?;
    if ahead.len() < READ_AHEAD {
        return Ok(buffered_body(ahead, headers));
    }
    let rest = stream::unfold(stdin, |mut stdin| async move {
        let mut chunk = vec![0; CHUNK];
        match stdin.read(&mut chunk).await {
            Ok(0) => None,
            Ok(count) => {
                chunk.truncate(count);
                Some((Ok(Bytes::from(chunk)), stdin))
            }
            Err(error) => Some((Err(error), stdin)),
        }
    });
    Ok(Body::stream(stream::iter([Ok(Bytes::from(ahead))]).chain(rest)))
}

fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, value) = text.split_once(':').ok_or("expected `Name: value`")?;
    let name = name.trim().parse().map_err(|_| "invalid header name")?;
    let value = HeaderValue::from_str(value.trim()).map_err(|_| "invalid header value")?;
    Ok((name, value))
}
