//! What a person sees in place of a problem document.
//!
//! A page keeps the status and the headers of its error, so a service worker does not cache it as a page of the app.

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use maud::{DOCTYPE, Html, html};
use muster_core::ids::AccountName;
use muster_net::Body;

use super::navigation::Navigation;
use super::sign_in::{encoded, fits, referring_path, requested_path, sign_in_link};
use super::visits::{is_from_own_page, valid_visit, visit_of};
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::api_key::api_key;
use crate::headers::prefix::RoutePrefix;

const STYLE: &str = ":root { color-scheme: light dark } body { font: 1rem/1.5 system-ui; max-width: 36rem; margin: 12vh auto; padding: 0 1rem }";

/// Replaces the body of an error with a page, if a person has navigated to it.
pub fn page_if_navigation(request: &HeaderMap, error: Response<Body>, detail: &str) -> Response<Body> {
    match Navigation::of(request) {
        Some(_) => error_page(error, html! { p { (detail) } }),
        None => error,
    }
}

impl Gateway {
    /// The response to a navigation that has failed. If the request was admitted first, `head` may have no headers left.
    pub(crate) fn page_for(
        &self,
        navigation: Navigation,
        head: &Parts,
        error: InvocationError,
        invocation: &str,
    ) -> Response<Body> {
        let state = self.control.state();
        let now = self.control.now();
        let visitor = visit_of(&state, now, head).and_then(|visit| state.visitor(visit, now));
        let kind = error.kind;
        let detail = error.detail.clone();
        let response = error.into_response(invocation);
        let has_no_key = matches!(api_key(&head.headers), Ok(None));
        match (kind, visitor) {
            (ErrorKind::Unauthenticated, None) if has_no_key => {
                self.lead_to_sign_in(navigation, head, response)
            }
            (ErrorKind::Forbidden, Some(visitor)) => self.refusal(head, response, visitor, &detail),
            _ => error_page(response, html! { p { (detail) } p { small { "Invocation " (invocation) } } }),
        }
    }

    fn lead_to_sign_in(&self, navigation: Navigation, head: &Parts, error: Response<Body>) -> Response<Body> {
        let Some(prefix) = head.extensions.get::<RoutePrefix>() else {
            let why = "This address needs an API key. A browser can sign in to a private app only at the app's own host name.";
            return error_page(error, html! { p { (why) } });
        };
        let requested = requested_path(head, prefix);
        let is_get = head.method == Method::GET;
        // If the cookie is valid and did not count, another one would not count either.
        if is_get
            && matches!(navigation, Navigation::Tab | Navigation::Unlabeled)
            && fits(head, &requested)
            && valid_visit(&self.control.state(), self.control.now(), head).is_none()
            && let Some(redirect) = self.begin_sign_in(head, &requested).and_then(|begun| begun.redirect())
        {
            return redirect;
        }
        // The sign-in returns with a GET in the whole tab, so it returns to the page that has the form or the frame.
        let referring = referring_path(head).filter(|path| path.starts_with(prefix.as_str()));
        let back = match (is_get, navigation) {
            (true, Navigation::Frame) => referring.or(Some(requested)),
            (true, _) => Some(requested),
            (false, _) => referring,
        };
        let back = back.filter(|path| fits(head, path));
        let is_too_long = is_get && back.is_none();
        let link = sign_in_link(back.as_deref().unwrap_or(prefix.as_str()));
        let content = html! {
            @if is_too_long {
                p { "This address is too long to pass through the sign-in. Sign in in a new tab, then reload this page." }
            } @else if is_get {
                p { "This app is private." }
            } @else if is_from_own_page(head) {
                p { "Your session has ended, so the form was not submitted." }
                p { "To keep what you entered, open the link in a new tab, then reload this page." }
            } @else {
                p { "Another site has sent a form to this private app. It was not submitted." }
            }
            p { a href=(link) target=(if is_too_long { "_blank" } else { "_top" }) { "Sign in" } }
        };
        page(error, "Sign-in required", content)
    }

    fn refusal(
        &self,
        head: &Parts,
        mut error: Response<Body>,
        visitor: &AccountName,
        detail: &str,
    ) -> Response<Body> {
        let requested = head.extensions.get::<RoutePrefix>().map(|prefix| requested_path(head, prefix));
        let begun = self.begin_sign_in(head, &requested.unwrap_or_default());
        let content = html! {
            p { "You are signed in as " strong { (visitor.as_str()) } ", but " (detail) "." }
            @if let Some(begun) = &begun {
                p { a href={ (begun.dashboard) "/ui/sign-out?next=" (encoded(&begun.link)) } target="_top" { "Sign out" } }
            }
        };
        error.headers_mut().extend(begun.map(|begun| (SET_COOKIE, begun.cookie)));
        page(error, "You may not open this app", content)
    }
}

fn error_page(error: Response<Body>, content: Html) -> Response<Body> {
    let title = error.status().to_string();
    page(error, &title, content)
}

/// A page for a step of the sign-in that has failed.
pub(super) fn sign_in_failure(content: Html) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::FORBIDDEN;
    response.headers_mut().insert(muster_api::headers::INTERNAL, HeaderValue::from_static("gateway"));
    page(response, "You are not signed in", content)
}

fn page(mut response: Response<Body>, title: &str, content: Html) -> Response<Body> {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (STYLE) }
            }
            body { h1 { (title) } (content) }
        }
    };
    for (name, value) in [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, "default-src 'none'; img-src 'self'; style-src 'unsafe-inline'"),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    *response.body_mut() = Body::from(document.into_string());
    response
}
