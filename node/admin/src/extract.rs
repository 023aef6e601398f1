//! What handlers take as arguments: the caller, names in the path, query parameters, JSON bodies, and read consistency.
//! An invalid one is answered with a problem document that names it.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use bytes::Bytes;
use http::request::Parts;
use http_body_util::{BodyExt, Limited};
use muster_api::ErrorCode;
use muster_core::mutant;
use muster_problem::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::app::App;
pub use super::caller::ClientAddress;
pub(crate) use super::caller::{Caller, caller_of};

/// The largest body of an admin request. The texts of a function's spec have at most 24 KiB.
pub(crate) const BODY_MAX: usize = 256 * 1024;
/// How long a client may take to send the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The names in a path, percent-decoded.
#[derive(Debug)]
pub(crate) struct Path<T>(pub(crate) T);

impl<T: DeserializeOwned + Send> FromRequestParts<App> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ApiError> {
        let path = axum::extract::Path::<T>::from_request_parts(parts, app).await;
        path.map(|axum::extract::Path(names)| Path(names))
            .map_err(|error| ApiError::BadRequest(format!("the path is invalid: {}", error.body_text())))
    }
}

/// A JSON object as the body. An empty body counts as `{}`.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<App> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, _app: &App) -> Result<Self, ApiError> {
        let bytes = read_body(request, BODY_MAX).await?;
        parse(&bytes).map(JsonBody).map_err(|why| ApiError::new(ErrorCode::InvalidBody, why))
    }
}

/// Reads a body of at most `max_bytes`.
pub(crate) async fn read_body(request: Request<Body>, max_bytes: usize) -> Result<Bytes, ApiError> {
    let reading = tokio::time::timeout(BODY_TIMEOUT, read(request.into_body(), max_bytes));
    reading.await.map_err(|_elapsed| ApiError::TooSlow { limit: BODY_TIMEOUT })?
}

async fn read(body: Body, max_bytes: usize) -> Result<Bytes, ApiError> {
    let collected = Limited::new(body, max_bytes).collect().await;
    let whole =
        collected.map_err(|error| match error.downcast_ref::<http_body_util::LengthLimitError>() {
            Some(_) => ApiError::TooLarge { max_bytes },
            None => ApiError::new(
                ErrorCode::BodyTruncated,
                "the body ended too early: the connection was closed".into(),
            ),
        })?;
    Ok(whole.to_bytes())
}

/// The error names the invalid field.
pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = match bytes.trim_ascii() {
        b"" => b"{}",
        text => text,
    };
    // Serde would also accept an array with the fields in their order.
    if text.first() != Some(&b'{') {
        return Err("the body must be a JSON object".into());
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let field = error.path().to_string();
        match field.as_str() {
            "." | "?" => error.inner().to_string(),
            _ => format!("`{field}`: {}", error.inner()),
        }
    });
    let value = value.map_err(|problem| format!("the body is invalid: {problem}"))?;
    json.end().map_err(|error| format!("the body is invalid: {error}"))?;
    Ok(value)
}

/// Query parameters. Their types refuse unknown ones.
#[derive(Debug)]
pub(crate) struct Params<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<App> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _app: &App) -> Result<Self, ApiError> {
        parse_query(parts.uri.query().unwrap_or_default()).map(Params)
    }
}

pub(crate) fn parse_query<T: DeserializeOwned>(query: &str) -> Result<T, ApiError> {
    let uri = format!("/?{}", plain_query(query));
    let uri =
        uri.parse().map_err(|_| ApiError::new(ErrorCode::InvalidQuery, "the query is invalid".into()))?;
    Query::<T>::try_from_uri(&uri).map(|Query(params)| params).map_err(|error| {
        let reported = error.body_text();
        let problem = reported.strip_prefix("Failed to deserialize query string: ").unwrap_or(&reported);
        ApiError::new(ErrorCode::InvalidQuery, format!("the query is invalid: {problem}"))
    })
}

/// Parameters that are true or false. `?force` and `?force=1` are `?force=true`.
const SWITCHES: [&str; 8] =
    ["all", "follow", "force", "packages", "restart", "session", "use_existing_secrets", "with_workers"];

/// The query without `allow` and the parameters that have no value, and with one spelling for switches.
fn plain_query(query: &str) -> String {
    let plain = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match (SWITCHES.contains(&name), value) {
            _ if name == super::allowed::PARAMETER => None,
            (true, "" | "1") => Some(format!("{name}=true")),
            (true, "0") => Some(format!("{name}=false")),
            (false, "") => None,
            _ => Some(pair.to_owned()),
        }
    };
    query.split('&').filter_map(plain).collect::<Vec<_>>().join("&")
}

/// `?consistency=local|linearizable`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(default = "linearizable")]
pub(crate) enum Consistency {
    #[default]
    Linearizable,
    Local,
}

impl Consistency {
    /// Waits until the state of this node is recent enough.
    pub(crate) async fn wait_for_state(self, app: &App) -> Result<(), ApiError> {
        match self {
            Consistency::Linearizable if mutant!("local-reads") => Ok(()),
            Consistency::Linearizable => Ok(app.consensus.linearize().await?),
            Consistency::Local => Ok(()),
        }
    }
}

/// The query of a request that takes no parameters.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoParams {}

/// The query of a read without other parameters.
#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub(crate) struct Read {
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    pub(crate) consistency: Consistency,
}

#[cfg(test)]
mod tests {
    use muster_api::FunctionSpec;

    use super::*;

    #[test]
    fn errors_name_the_invalid_part_of_a_body() {
        assert!(parse::<FunctionSpec>(b" \n").is_ok(), "an empty body counts as an empty object");
        for (body, named) in [
            (r#"{"scaling":{"max":-1}}"#, "`scaling.max`"),
            (r#"{"scaling":{"mx":1}}"#, "`mx`"),
            (r#"{"command":["a",1]}"#, "`command[1]`"),
            (r#"{"env":{"A":1}}"#, "`env.A`"),
            (r#"{"port":70000}"#, "`port`"),
            (r#"{"payer":"me"}"#, "`payer`"),
            (r#"{"memory":1}"#, "`memory`"),
            (r#"["image"]"#, "JSON object"),
            ("null", "JSON object"),
            ("{", "EOF"),
            ("{} x", "trailing"),
        ] {
            let error = parse::<FunctionSpec>(body.as_bytes()).unwrap_err();
            assert!(error.contains(named), "{body}: {error} does not name {named}");
        }
    }
}
