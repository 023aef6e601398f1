//! Why a page cannot be shown, as a page.

use std::fmt::Display;

use axum::body::Body;
use axum::response::{IntoResponse, Redirect};
use http::{Response, StatusCode};
use maud::html;
use muster_api::{Consequence, ErrorCode};
use muster_in_process::Refusal;

use crate::frame::frame;

#[derive(Debug)]
pub(crate) enum Failure {
    /// The person has to sign in, perhaps again.
    SignIn,
    NeedsHttps,
    /// The node has no host name for the dashboard.
    NoHost,
    /// A proxy has replaced the host name that the browser sent.
    HostReplaced,
    /// What the API answered.
    Problem(Refusal),
}

impl Failure {
    fn new(code: ErrorCode, detail: impl Display) -> Self {
        Failure::Problem(Refusal::new(code, detail))
    }

    pub(crate) fn bad_request(why: impl Display) -> Self {
        Failure::new(ErrorCode::InvalidRequest, why)
    }

    pub(crate) fn forbidden(why: impl Display) -> Self {
        Failure::new(ErrorCode::Forbidden, why)
    }

    pub(crate) fn not_found(why: impl Display) -> Self {
        Failure::new(ErrorCode::NotFound, why)
    }

    pub(crate) fn conflict(why: impl Display) -> Self {
        Failure::new(ErrorCode::Conflict, why)
    }

    pub(crate) fn busy(why: impl Display) -> Self {
        Failure::new(ErrorCode::Unavailable, why)
    }

    pub(crate) fn unexpected(why: impl Display) -> Self {
        Failure::new(ErrorCode::NoResponse, format!("the response of the API cannot be shown: {why}"))
    }

    pub(crate) fn is(&self, status: StatusCode) -> bool {
        matches!(self, Failure::Problem(problem) if problem.status == status)
    }

    /// The reason, for a page that is shown without the part that failed. A person who must sign in gets no page.
    pub(crate) fn into_reason(self) -> Result<String, Failure> {
        match self {
            Failure::Problem(problem) => Ok(problem.detail),
            other => Err(other),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal.status {
            StatusCode::UNAUTHORIZED => Failure::SignIn,
            _ => Failure::Problem(refusal),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response<Body> {
        let refusal = match self {
            Failure::SignIn => return Redirect::to("/ui/sign-in").into_response(),
            Failure::NeedsHttps => {
                let text = "The browser would send your key unencrypted. Set `http.tls` in the configuration of the nodes, or \
                            use a proxy with a certificate that is in `gateway.trusted_proxies` and sends \
                            `X-Forwarded-Proto`.";
                Refusal {
                    title: "The dashboard needs HTTPS".to_owned(),
                    ..Refusal::new(ErrorCode::Forbidden, text)
                }
            }
            Failure::NoHost => {
                let text = "Functions are served under this host name, so the dashboard needs one of its own: \
                            `http.dashboard_host` in the configuration of the nodes. A tunnel works too, as \
                            docs/operations/dashboard.md describes.";
                Refusal {
                    title: "The dashboard is not at this address".to_owned(),
                    ..Refusal::new(ErrorCode::WrongHost, text)
                }
            }
            Failure::HostReplaced => {
                let text = "The dashboard is served only under `http.dashboard_host`, and this request came through a \
                            proxy with another `Host`. In nginx, add `proxy_set_header Host $http_host;`.";
                Refusal {
                    title: "A proxy hides the host name".to_owned(),
                    ..Refusal::new(ErrorCode::WrongHost, text)
                }
            }
            Failure::Problem(refusal) => refusal,
        };
        let needed = (!refusal.subject.consequences.is_empty())
            .then(|| Consequence::list(&refusal.subject.consequences));
        let page = html! {
            h1 { (refusal.title) }
            p #failure data-allow=[needed] { (refusal.detail) }
            p { a href="/ui/" { "To the dashboard" } }
        };
        refusal.respond_with(frame(&refusal.title, None, page))
    }
}
