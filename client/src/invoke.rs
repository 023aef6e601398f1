//! Invocations.

use http::header::{CONNECTION, HOST, HeaderMap, HeaderName, HeaderValue, UPGRADE};
use http::{Method, StatusCode};
use muster_api::headers;

use crate::client::route;
use crate::transport::{Call, RetryRule};
use crate::{Body, Client, Error, ResponseBody};

/// The request that a function receives.
#[derive(Debug)]
pub struct Request {
    pub method: Method,
    /// Path and query below the function, such as `/items?page=2`; may be empty.
    pub path: String,
    pub headers: HeaderMap,
    pub body: Body,
    /// Whether executing this twice is harmless. It is then retried even if it may have run already.
    pub idempotent: bool,
}

impl Request {
    pub fn get() -> Self {
        Self::new(Method::GET, Body::empty())
    }

    pub fn post(body: impl Into<Body>) -> Self {
        Self::new(Method::POST, body.into())
    }

    pub fn new(method: Method, body: Body) -> Self {
        Request { method, path: String::new(), headers: HeaderMap::new(), body, idempotent: false }
    }

    #[must_use]
    pub fn path(mut self, path: impl Into<String>) -> Self {
        self.path = path.into();
        self
    }

    #[must_use]
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.append(name, value);
        self
    }

    /// Names the tenant, for a function with `tenants`.
    ///
    /// # Errors
    /// If a header cannot hold `tenant`.
    pub fn tenant(mut self, tenant: &str) -> Result<Self, Error> {
        let value = HeaderValue::from_str(tenant);
        let value = value.map_err(|error| Error::invalid("the tenant", error.to_string()))?;
        self.headers.insert(headers::TENANT, value);
        Ok(self)
    }

    #[must_use]
    pub fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }
}

/// A function's response, with any status. Muster's own errors are an [`Error::Problem`].
#[derive(Debug)]
pub struct Invocation {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub invocation_id: Option<String>,
    /// The node it ran on.
    pub node: Option<String>,
    pub instance: Option<String>,
    /// Whether the request waited for an instance to start.
    pub cold_start: bool,
    pub body: ResponseBody,
}

/// Where a request is sent.
pub(crate) enum InvocationPath {
    /// The URL path of a function. The request's path is appended.
    Function(String),
    Exact(String),
}

impl Client {
    /// Opens a connection to a function with `protocol = "tcp"`.
    pub async fn connect(&self, name: &str) -> Result<reqwest::Upgraded, Error> {
        let request = Request::get()
            .header(CONNECTION, HeaderValue::from_static("upgrade"))
            .header(UPGRADE, HeaderValue::from_static(headers::TCP_UPGRADE));
        self.invoke(name, request).await?.body.upgrade().await
    }

    /// Requests a page of an app through the client's node, so that the app's host name need not resolve here.
    pub async fn get_at_host(&self, host: HeaderValue, path: &str) -> Result<Invocation, Error> {
        self.invoke_at(InvocationPath::Exact(path.to_owned()), Request::get().header(HOST, host)).await
    }

    /// Invokes a function. See [`Client`] for the rules of retries.
    ///
    /// # Errors
    /// [`Error::invocation_state`] tells whether the function may have run.
    pub async fn invoke(&self, function: &str, request: Request) -> Result<Invocation, Error> {
        self.invoke_at(InvocationPath::Function(route(&["function", function], &[])?), request).await
    }

    pub(crate) async fn invoke_at(
        &self,
        root: InvocationPath,
        request: Request,
    ) -> Result<Invocation, Error> {
        let options = &self.transport.options;
        let call = Call {
            method: request.method,
            path: match root {
                InvocationPath::Function(path) => append_path(&path, &request.path)?,
                InvocationPath::Exact(path) => path,
            },
            headers: request.headers,
            body: request.body,
            repeat: if request.idempotent { RetryRule::Harmless } else { RetryRule::IfNotStarted },
            limit: options.invoke_timeout,
            deadline: options.deadline,
            wait_and_retry: options.wait_and_retry,
            head_limit: None,
            streams: true,
            invocation: true,
        };
        let answer = self.transport.send(&call).await?;
        let text = |name: &str| {
            let value = answer.headers.get(name)?.to_str().ok()?;
            (!value.is_empty()).then(|| value.to_owned())
        };
        Ok(Invocation {
            invocation_id: text(headers::INVOCATION_ID),
            node: text(headers::NODE),
            instance: text(headers::INSTANCE),
            cold_start: text(headers::COLD_START).as_deref() == Some("true"),
            status: answer.status,
            headers: answer.headers,
            body: answer.body,
        })
    }
}

/// Appends `path` to the function's URL path. Refuses a path that would leave it.
fn append_path(function: &str, path: &str) -> Result<String, Error> {
    let slash = if path.is_empty() || path.starts_with(['/', '?']) { "" } else { "/" };
    let joined = format!("{function}{slash}{}", path.replace('#', "%23"));
    let refuse = |why: &str| Error::invalid(format!("the path `{path}`"), why);
    let url = reqwest::Url::parse(&format!("http://node{joined}")).map_err(|e| refuse(&e.to_string()))?;
    let kept = url.path().strip_prefix(function).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    if kept { Ok(joined) } else { Err(refuse("it leads outside the function")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_below_its_function() {
        for (path, want) in [
            ("", Some("/function/a")),
            ("/", Some("/function/a/")),
            ("x/y?z=1", Some("/function/a/x/y?z=1")),
            ("?z=1", Some("/function/a?z=1")),
            ("/x#y", Some("/function/a/x%23y")),
            ("/x/../y", Some("/function/a/x/../y")),
            ("/../b", None),
            ("/../../v1/accounts", None),
            ("/%2e%2e/ab", None),
        ] {
            assert_eq!(append_path("/function/a", path).ok().as_deref(), want, "{path}");
        }
    }
}
