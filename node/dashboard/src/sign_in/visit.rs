//! Sends a person who has signed in back to the private app that they came from.

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use http::{HeaderMap, Method, StatusCode, Uri};
use maud::html;
use muster_api::{BeginVisit, BegunVisit};
use serde::Deserialize;

use super::link::Link;
use super::{keep_fragment, sign_out_page};
use crate::failure::Failure;
use crate::forms::encoded;
use crate::frame::frame;
use crate::state::Dashboard;
use crate::visitor::{SESSION_COOKIE, Visitor, cookie, parse};

pub(crate) const PATH: &str = "/ui/open";

/// The BLAKE3 context of [`consent`].
const CONSENT_CONTEXT: &str = "Muster 2027-01-01 consent to a visit";

#[derive(Deserialize)]
pub(crate) struct Params {
    host: String,
    path: String,
    challenge: String,
    #[serde(default)]
    consent: String,
}

impl Params {
    fn of(link: &str) -> Option<Self> {
        let uri = link.parse().ok().filter(|uri: &Uri| uri.path() == PATH)?;
        Query::<Params>::try_from_uri(&uri).ok().map(|Query(params)| params)
    }

    /// Without the consent.
    fn link(&self) -> String {
        let Params { host, path, challenge, .. } = self;
        format!("{PATH}?host={}&challenge={}&path={}", encoded(host), encoded(challenge), encoded(path))
    }
}

/// Proves that the holder of a session has just signed in for this visit, or has agreed to it.
fn consent(token: &str, params: &Params) -> blake3::Hash {
    let text = format!("{token} {} {}", params.host, params.challenge);
    blake3::derive_key(CONSENT_CONTEXT, text.as_bytes()).into()
}

/// Whoever signs in for an app is not asked a second time.
pub(super) fn with_consent(link: &str, token: &str) -> String {
    let (page, fragment) = link.split_at(link.find('#').unwrap_or(link.len()));
    match Params::of(page) {
        Some(params) => format!("{}&consent={}{fragment}", params.link(), consent(token, &params)),
        None => link.to_owned(),
    }
}

/// Whether a link was made for someone who had a session.
pub(super) fn has_consent(link: &str) -> bool {
    Params::of(link).is_some_and(|params| !params.consent.is_empty())
}

pub(crate) async fn open(
    State(dashboard): State<Dashboard>,
    uri: Uri,
    headers: HeaderMap,
    visitor: Visitor,
    Query(params): Query<Params>,
) -> Result<Response, Failure> {
    let token = cookie(&dashboard, &headers, SESSION_COOKIE).ok_or(Failure::SignIn)?;
    let has_agreed =
        blake3::Hash::from_hex(&params.consent).is_ok_and(|sent| sent == consent(token, &params));
    let link = Link::from(params.link());
    let agreed = format!("{}&consent={}", link.next, consent(token, &params));
    let visit = BeginVisit { host: params.host, path: params.path, challenge: params.challenge };
    if !visit.host.ends_with(".localhost") && !visitor.is_https {
        return Err(Failure::NeedsHttps);
    }
    // The API refuses a host that serves no function. The link has no say in the scheme and the port.
    let begun: BegunVisit = match visitor.in_person().send(Method::POST, "/v1/visits", &visit).await {
        Err(Failure::Problem(problem)) if problem.status == StatusCode::FORBIDDEN => {
            let page = sign_out_page(&visitor, "You may not open this app", Some(&problem.detail), &link);
            return Ok(problem.respond_with(page));
        }
        begun => parse(&begun?)?,
    };
    let to = dashboard.settings.origin_of_app(&visit.host, &uri, &headers) + &begun.location;
    let Some(owner) = begun.unknown_owner else {
        return Ok(Redirect::to(&to).into_response());
    };
    if has_agreed {
        return Ok(Redirect::to(&to).into_response());
    }
    let question = html! {
        (keep_fragment())
        div.sign-in.panel {
            h1 { "Open " (visit.host) "?" }
            p { "This app belongs to " strong { (owner) } ". It will learn your account, and your account pays for its requests." }
            p { a.button.primary href=(agreed) data-fragment { "Open the app" } }
        }
    };
    Ok(frame("Open an app", None, question).into_response())
}
